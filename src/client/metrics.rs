//! Parser for the page `/metrics` of a member, in the text format of Prometheus.

use std::fmt;

/// Text of the page. Malformed lines are skipped.
pub struct Metrics(pub String);

/// Returns the value of a label among the labels of a series.
pub fn label<'a>(labels: &'a str, name: &str) -> Option<&'a str> {
    // A value may contain commas.
    let mut parts = labels.split('"');
    loop {
        let (key, value) = (parts.next()?, parts.next()?);
        if key.trim_start_matches(['{', ',']).strip_suffix('=') == Some(name) {
            return Some(value);
        }
    }
}

/// Limit on space of which a member has used the largest share.
#[derive(Clone, Debug, PartialEq)]
pub struct NearestLimit {
    pub name: String,
    pub used_share: f64,
}

impl fmt::Display for NearestLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.0}% of {}", self.used_share * 100.0, self.name)
    }
}

impl Metrics {
    /// Returns the nearest limit of all shards. etcd and 0.5.0 report none.
    #[must_use]
    pub fn nearest_limit(&self) -> Option<NearestLimit> {
        let series = self.series("kontiki_nearest_limit_used_ratio");
        let (labels, used_share) = series.max_by(|a, b| a.1.total_cmp(&b.1))?;
        let name = crate::shown(label(labels, "limit")?);
        Some(NearestLimit { name, used_share })
    }

    /// Returns the labels and the value of each series of a metric.
    pub fn series<'a>(&'a self, name: &str) -> impl Iterator<Item = (&'a str, f64)> {
        self.0.lines().filter_map(move |line| {
            let (labels, value) = line.strip_prefix(name)?.rsplit_once(' ')?;
            (labels.is_empty() || labels.starts_with('{')).then_some((labels, value.parse().ok()?))
        })
    }

    /// Returns the whole number in the first series of a metric, which is that of the root shard.
    #[must_use]
    pub fn of_root(&self, name: &str) -> Option<u64> {
        Some(self.series(name).next()?.1 as u64)
    }

    /// Returns the value of a label in the first series of a metric.
    #[must_use]
    pub fn label(&self, metric: &str, name: &str) -> Option<&str> {
        label(self.series(metric).next()?.0, name)
    }

    /// Returns the id of the member that has served this page.
    #[must_use]
    pub fn member_id(&self) -> Option<u64> {
        u64::from_str_radix(self.label("etcd_server_id", "server_id")?, 16).ok()
    }

    /// Returns whether the member that has served this page has a connection to a peer.
    pub fn is_connected_to(&self, peer: u64) -> bool {
        let peer = format!("{peer:x}");
        self.series("etcd_network_active_peers")
            .any(|(labels, count)| label(labels, "Remote") == Some(&peer) && count > 0.0)
    }

    /// Returns the values of two metrics in the shard in which their ratio is highest.
    #[must_use]
    pub fn highest_ratio(&self, part: &str, whole: &str) -> Option<(f64, f64)> {
        let pairs = self
            .series(part)
            .zip(self.series(whole))
            .map(|(part, whole)| (part.1, whole.1));
        pairs.max_by(|a, b| (a.0 / a.1).total_cmp(&(b.0 / b.1)))
    }

    /// Returns the sum of all series of a metric, or `None` if there is none or it is not finite.
    #[must_use]
    pub fn sum(&self, name: &str) -> Option<f64> {
        self.series(name)
            .map(|(_, value)| value)
            .reduce(|sum, value| sum + value)
            .filter(|sum| sum.is_finite())
    }
}
