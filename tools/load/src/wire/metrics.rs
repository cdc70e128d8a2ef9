//! The `/metrics` of a member.

use std::collections::BTreeMap;
use std::io;

use super::{Access, Endpoint, read_page};

/// Page in the text format of Prometheus.
pub(crate) struct Metrics(pub(crate) String);

impl Metrics {
    pub(crate) fn read(endpoint: &Endpoint, access: &Access) -> io::Result<Metrics> {
        read_page(endpoint, access, "/metrics").map(Metrics)
    }

    /// Returns the sum of all series of a metric; `None` without any.
    pub(crate) fn sum(&self, name: &str) -> Option<f64> {
        let values = self
            .series(name)
            .filter_map(|rest| rest.rsplit(' ').next()?.parse::<f64>().ok());
        values.reduce(|a, b| a + b).filter(|sum| sum.is_finite())
    }

    /// Returns the highest bound of a histogram's buckets that an observation since `before` has exceeded.
    pub(crate) fn exceeded_since(&self, before: &Metrics, buckets: &str) -> Option<f64> {
        let parse = |rest: &str| -> Option<(f64, f64)> {
            Some((
                rest.strip_prefix("{le=\"")?
                    .split('"')
                    .next()?
                    .parse()
                    .ok()?,
                rest.rsplit(' ').next()?.parse().ok()?,
            ))
        };
        let both = self
            .series(buckets)
            .filter_map(parse)
            .zip(before.series(buckets).filter_map(parse));
        let growths =
            Vec::from_iter(both.map(|((bound, count), (_, earlier))| (bound, count - earlier)));
        let all = growths.last()?.1;
        Some(growths.iter().rfind(|(_, growth)| *growth < all)?.0)
    }

    /// Returns the name and the version of the server. Its status has only the version of the API.
    pub(crate) fn program(&self) -> Option<(&'static str, &str)> {
        let kontiki = self
            .text("kontiki_version")
            .map(|version| ("kontiki", version));
        kontiki.or_else(|| Some(("etcd", self.text("etcd_server_version")?)))
    }

    pub(crate) fn commit(&self) -> Option<&str> {
        self.text("kontiki_source_commit")
    }

    /// Returns whether the page names another member than `id`, as it may behind a load balancer.
    pub(crate) fn is_foreign_to(&self, id: u64) -> bool {
        self.text("etcd_server_id")
            .is_some_and(|own| u64::from_str_radix(own, 16) != Ok(id))
    }

    /// Returns the member's flags, and the values in force that its flags do not tell. Of these, etcd shows only a few.
    pub(crate) fn settings(&self) -> BTreeMap<String, String> {
        let flags = self.series("kontiki_flag").filter_map(|rest| {
            let mut labels = rest.split('"');
            Some((format!("--{}", labels.nth(1)?), labels.nth(1)?.to_owned()))
        });
        let number = |name| {
            Some(
                self.series(name)
                    .next()?
                    .rsplit(' ')
                    .next()?
                    .parse::<f64>()
                    .ok()?
                    .to_string(),
            )
        };
        let text = |name| self.text(name).map(str::to_owned);
        // Adaptive timeouts would differ between any two runs.
        let timeout = |name| {
            text("kontiki_timeout_source")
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
            ("I/O backend", text("kontiki_io_backend")),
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

    /// Returns the first label of a metric's first series.
    fn text(&self, name: &str) -> Option<&str> {
        self.series(name).next()?.split('"').nth(1)
    }

    /// Returns the labels and the value of each series.
    fn series(&self, name: &str) -> impl Iterator<Item = &str> {
        let named = self
            .0
            .lines()
            .filter_map(move |line| line.strip_prefix(name));
        named.filter(|rest| rest.starts_with([' ', '{']))
    }
}
