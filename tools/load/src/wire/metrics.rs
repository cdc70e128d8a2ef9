//! Facts about a member in its `/metrics`.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_client::metrics::{Metrics, label};

/// Returns the highest bound of a histogram's buckets that an observation since `before` has exceeded.
pub(crate) fn exceeded_since(page: &Metrics, before: &Metrics, buckets: &str) -> Option<f64> {
    let both = page.series(buckets).zip(before.series(buckets));
    let growths =
        Vec::from_iter(both.map(|((labels, count), (_, earlier))| (labels, count - earlier)));
    let all = growths.last()?.1;
    label(growths.iter().rfind(|(_, growth)| *growth < all)?.0, "le")?
        .parse()
        .ok()
}

/// Returns the name and the version of the server. Its status has only the version of the API.
pub(crate) fn program(page: &Metrics) -> Option<(&'static str, &str)> {
    let kontiki = page
        .label("kontiki_version", "version")
        .map(|version| ("kontiki", version));
    kontiki.or_else(|| Some(("etcd", page.label("etcd_server_version", "server_version")?)))
}

/// Returns the same, with the commit if the server names one.
pub(crate) fn build(page: &Metrics) -> Option<(&'static str, String)> {
    let (program, version) = program(page)?;
    Some(match page.label("kontiki_source_commit", "commit") {
        Some(commit) => (program, format!("{version}+{commit}")),
        None => (program, version.to_owned()),
    })
}

/// Returns the member's flags, and the values in force that its flags do not tell. Of these, etcd shows only a few.
pub(crate) fn settings(page: &Metrics) -> BTreeMap<String, String> {
    let flags = page.series("kontiki_flag").filter_map(|(labels, _)| {
        Some((
            format!("--{}", label(labels, "name")?),
            label(labels, "value")?.to_owned(),
        ))
    });
    let number = |name| Some(page.series(name).next()?.1.to_string());
    let text = |metric, name| page.label(metric, name).map(str::to_owned);
    // Adaptive timeouts would differ between any two runs.
    let timeout = |name| {
        text("kontiki_timeout_source", "source")
            .filter(|source| source == "adaptive")
            .or_else(|| number(name))
    };
    let cores = page.series("kontiki_connections").count();
    let in_force = [
        (
            "cores",
            (cores > 0)
                .then(|| cores.to_string())
                .or_else(|| number("go_sched_gomaxprocs_threads")),
        ),
        (
            "election timeout, ms",
            timeout("kontiki_election_timeout_milliseconds"),
        ),
        (
            "heartbeat interval, ms",
            timeout("kontiki_heartbeat_interval_milliseconds"),
        ),
        ("I/O backend", text("kontiki_io_backend", "backend")),
        (
            "quota, bytes",
            number("kontiki_quota_bytes").or_else(|| number("etcd_server_quota_backend_bytes")),
        ),
    ];
    let known = in_force
        .into_iter()
        .filter_map(|(name, value)| Some((name.to_owned(), value?)));
    flags.chain(known).collect()
}

/// Returns the names of the settings that have their defaults. etcd does not tell.
pub(crate) fn defaults(page: &Metrics) -> BTreeSet<String> {
    let default = |(labels, _)| {
        let is_default = label(labels, "default")? == label(labels, "value")?;
        Some(format!(
            "--{}",
            label(labels, "name").filter(|_| is_default)?
        ))
    };
    page.series("kontiki_flag").filter_map(default).collect()
}
