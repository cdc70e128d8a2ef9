//! From the round trips and syncs in the metrics of members to the timeouts that suit them.

use kontiki_engine::base::advice::{Advice, Latencies, TAIL, USUAL};

use super::histogram::Histogram;
use super::metrics::Metrics;

/// With fewer samples, the advice comes with a warning.
pub const SAMPLES_ADVISED: u64 = 10_000;
/// Quantiles that are shown for each link and disk.
pub const SHARES: [f64; 3] = [0.5, USUAL, TAIL];

/// Delays since the start of the members, each with the caller's name for its link or disk.
#[derive(Default)]
pub struct Delays {
    pub links: Vec<(String, Histogram)>,
    pub disks: Vec<(String, Histogram)>,
}

impl Delays {
    /// Adds the round trips that a member has measured as the leader. `name` gets the id of the peer.
    pub fn add_links(&mut self, page: &Metrics, name: impl Fn(&str) -> String) {
        let links = Histogram::parse(page, "etcd_network_peer_round_trip_time_seconds");
        let named = links.into_iter().map(|(peer, link)| (name(peer), link));
        self.links.extend(named);
    }

    /// Adds the syncs of a member. Returns false if it reports none.
    pub fn add_disk(&mut self, page: &Metrics, name: String) -> bool {
        let syncs = Histogram::parse(page, "etcd_disk_wal_fsync_duration_seconds").remove("");
        let has_syncs = syncs.is_some();
        self.disks.extend(syncs.map(|syncs| (name, syncs)));
        has_syncs
    }

    pub fn rows(&self) -> impl Iterator<Item = &(String, Histogram)> {
        self.links.iter().chain(&self.disks)
    }

    /// Returns `None` if no valid timeout is long enough.
    #[must_use]
    pub fn advice(&self) -> Option<Advice> {
        Advice::new(Latencies {
            round_trip_ms_usual: slowest(&self.links, USUAL),
            round_trip_ms_tail: slowest(&self.links, TAIL),
            sync_ms_tail: slowest(&self.disks, TAIL),
        })
    }

    /// Returns whether a link or a disk has fewer than [`SAMPLES_ADVISED`] samples.
    #[must_use]
    pub fn lacks_samples(&self) -> bool {
        self.rows()
            .any(|(_, histogram)| histogram.count() < SAMPLES_ADVISED)
    }

    /// Returns the sum of the medians of the slowest link and the slowest disk.
    #[must_use]
    pub fn commit_ms(&self) -> f64 {
        slowest(&self.links, 0.5) + slowest(&self.disks, 0.5)
    }
}

fn slowest(rows: &[(String, Histogram)], share: f64) -> f64 {
    rows.iter()
        .map(|(_, histogram)| histogram.quantile_ms(share))
        .fold(0.0, f64::max)
}
