//! Reads numbers from the page `/metrics` of a member.

use super::client::Client;

/// Text of the page. Empty if the endpoint has none.
pub(super) struct Metrics(String);

impl Metrics {
    pub(super) fn fetch(client: &Client) -> Metrics {
        Metrics(
            client
                .page("/metrics")
                .map(|(_, body)| body)
                .unwrap_or_default(),
        )
    }

    /// Returns the labels and the value of each series of a metric.
    pub(super) fn series(&self, name: &str) -> impl Iterator<Item = (&str, f64)> {
        self.0.lines().filter_map(move |line| {
            let (labels, value) = line.strip_prefix(name)?.rsplit_once(' ')?;
            (labels.is_empty() || labels.starts_with('{')).then_some((labels, value.parse().ok()?))
        })
    }

    /// Returns the values of two metrics in the shard in which their ratio is highest.
    pub(super) fn highest_ratio(&self, part: &str, whole: &str) -> Option<(f64, f64)> {
        let pairs = self
            .series(part)
            .zip(self.series(whole))
            .map(|(part, whole)| (part.1, whole.1));
        pairs.max_by(|a, b| (a.0 / a.1).total_cmp(&(b.0 / b.1)))
    }

    /// Returns the sum of all series of a metric, or `None` if there is none.
    pub(super) fn sum(&self, name: &str) -> Option<f64> {
        self.series(name)
            .map(|(_, value)| value)
            .reduce(|sum, value| sum + value)
    }
}
