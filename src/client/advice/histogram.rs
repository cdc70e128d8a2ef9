//! Histograms of durations among the metrics of a member.

use std::collections::BTreeMap;

use crate::metrics::{Metrics, label};

#[derive(Default)]
pub struct Histogram {
    /// Upper bounds in seconds, ascending, each with the number of all samples up to it.
    buckets: Vec<(f64, u64)>,
    sum_seconds: Option<f64>,
}

impl Histogram {
    /// Returns the histograms of a metric that have samples, by their label `To`.
    pub(super) fn parse<'a>(page: &'a Metrics, metric: &str) -> BTreeMap<&'a str, Histogram> {
        let bucket = |(labels, count): (&'a str, f64)| {
            let bound = label(labels, "le")?.parse().ok()?;
            Some((label(labels, "To").unwrap_or(""), bound, count as u64))
        };
        let mut histograms = BTreeMap::<_, Histogram>::new();
        for (peer, bound, count) in page.series(&format!("{metric}_bucket")).filter_map(bucket) {
            histograms
                .entry(peer)
                .or_default()
                .buckets
                .push((bound, count));
        }
        for (labels, seconds) in page.series(&format!("{metric}_sum")) {
            let peer = label(labels, "To").unwrap_or("");
            histograms.entry(peer).or_default().sum_seconds = Some(seconds);
        }
        histograms.retain(|_, histogram| histogram.count() > 0);
        histograms
    }

    #[must_use]
    pub fn count(&self) -> u64 {
        self.buckets.last().map_or(0, |&(_, count)| count)
    }

    /// Returns the mean, but at most the bound of the median's bucket. Buckets are coarse, and stalls raise the mean.
    pub(super) fn typical_ms(&self) -> f64 {
        let mean_ms = self.sum_seconds.map(|sum| sum * 1e3 / self.count() as f64);
        self.quantile_ms(0.5).min(mean_ms.unwrap_or(f64::INFINITY))
    }

    /// Returns the upper bound of the bucket with this quantile.
    #[must_use]
    pub fn quantile_ms(&self, share: f64) -> f64 {
        let rank = share * self.count() as f64;
        let bucket = self
            .buckets
            .iter()
            .find(|&&(_, count)| count as f64 >= rank);
        bucket.map_or(f64::INFINITY, |(seconds, _)| seconds * 1e3)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: quantiles round up, and other series do not count.
    #[test]
    fn quantiles() {
        let page = r#"
t_bucket{To="a",le="0.001"} 500
t_bucket{To="a",le="0.002"} 999
t_bucket{To="a",le="+Inf"} 1e+03
t_bucket{To="b",le="+Inf"} 0
t_bucket{To="c",le="soon"} 1
t2_bucket{To="d",le="1"} 1"#;
        let page = Metrics(page.to_owned());
        let found = Histogram::parse(&page, "t");
        assert_eq!(found.len(), 1);
        let quantiles = [0.5, 0.99, 0.9999].map(|share| found["a"].quantile_ms(share));
        assert_eq!(quantiles, [1.0, 2.0, f64::INFINITY]);
    }
}
