//! Facts about a member in its `/metrics`.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_client::metrics::{Metrics, label};

pub(crate) trait MemberFacts {
    /// Returns the highest bound of a histogram's buckets that an observation since `before` has exceeded.
    fn exceeded_since(&self, before: &Metrics, buckets: &str) -> Option<f64>;
    /// Returns the name and the version of the server. Its status has only the version of the API.
    fn program(&self) -> Option<(&'static str, &str)>;
    /// Returns the same, with the commit if the server names one.
    fn build(&self) -> Option<(&'static str, String)>;
    /// Returns the member's flags, and the values in force that its flags do not tell. Of these, etcd shows only a few.
    fn settings(&self) -> BTreeMap<String, String>;
    /// Returns the names of the settings that have their defaults. etcd does not tell.
    fn defaults(&self) -> BTreeSet<String>;
}

impl MemberFacts for Metrics {
    fn exceeded_since(&self, before: &Metrics, buckets: &str) -> Option<f64> {
        let both = self.series(buckets).zip(before.series(buckets));
        let growths =
            Vec::from_iter(both.map(|((labels, count), (_, earlier))| (labels, count - earlier)));
        let all = growths.last()?.1;
        label(growths.iter().rfind(|(_, growth)| *growth < all)?.0, "le")?
            .parse()
            .ok()
    }

    fn program(&self) -> Option<(&'static str, &str)> {
        let kontiki = self
            .label("kontiki_version", "version")
            .map(|version| ("kontiki", version));
        kontiki.or_else(|| Some(("etcd", self.label("etcd_server_version", "server_version")?)))
    }

    fn build(&self) -> Option<(&'static str, String)> {
        let (program, version) = self.program()?;
        Some(match self.label("kontiki_source_commit", "commit") {
            Some(commit) => (program, format!("{version}+{commit}")),
            None => (program, version.to_owned()),
        })
    }

    fn settings(&self) -> BTreeMap<String, String> {
        let flags = self.series("kontiki_flag").filter_map(|(labels, _)| {
            Some((
                format!("--{}", label(labels, "name")?),
                label(labels, "value")?.to_owned(),
            ))
        });
        let number = |name| Some(self.series(name).next()?.1.to_string());
        let text = |metric, name| self.label(metric, name).map(str::to_owned);
        // Adaptive timeouts would differ between any two runs.
        let timeout = |name| {
            text("kontiki_timeout_source", "source")
                .filter(|source| source == "adaptive")
                .or_else(|| number(name))
        };
        let cores = self.series("kontiki_connections").count();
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

    fn defaults(&self) -> BTreeSet<String> {
        let default = |(labels, _)| {
            let is_default = label(labels, "default")? == label(labels, "value")?;
            Some(format!(
                "--{}",
                label(labels, "name").filter(|_| is_default)?
            ))
        };
        self.series("kontiki_flag").filter_map(default).collect()
    }
}
