//! From the metrics of members to the timeouts that suit them.
//!
//! The advice follows the recent delays of a majority, which leaders report. Without such a leader, as with etcd, it
//! follows the histograms since the start of the members.

use std::fmt;

use kontiki_engine::base::advice::{
    Advice, Latencies, RETRANSMISSION_MS_DEFAULT, TAIL, USUAL, WINDOW_MINUTES,
};

use super::histogram::Histogram;
use crate::metrics::Metrics;

/// With fewer samples, an advice from histograms comes with a warning.
const SAMPLES_ADVISED: u64 = 10_000;
/// Quantiles that are shown for each link and disk.
pub const SHARES: [f64; 3] = [0.5, USUAL, TAIL];

#[derive(Default)]
pub struct Delays {
    /// Delays since the start of the members, each with the caller's name for its link or disk.
    pub links: Vec<(String, Histogram)>,
    pub disks: Vec<(String, Histogram)>,
    /// `None` unless a leader reports such delays.
    pub recent: Option<Recent>,
    retransmission_ms: u64,
}

/// Highest figures among the leaders of all shards.
#[derive(Default, serde::Serialize)]
pub struct Recent {
    pub seconds: f64,
    round_trip_ms_usual: f64,
    round_trip_ms_longest: f64,
    sync_ms_longest: f64,
}

impl fmt::Display for Recent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "Between the leader and a majority, in the last {} s:",
            self.seconds
        )?;
        writeln!(f, "{:10.1} ms  usual round trip", self.round_trip_ms_usual)?;
        writeln!(
            f,
            "{:10.1} ms  longest round trip, or pause of the leader",
            self.round_trip_ms_longest
        )?;
        write!(
            f,
            "{:10.1} ms  longest sync, with its round trip",
            self.sync_ms_longest
        )
    }
}

impl Delays {
    /// Adds the round trips that a member has measured as the leader. `name` gets the id of the peer.
    pub fn add_links(&mut self, page: &Metrics, name: impl Fn(&str) -> String) {
        let links = Histogram::parse(page, "etcd_network_peer_round_trip_time_seconds");
        let named = links.into_iter().map(|(peer, link)| (name(peer), link));
        self.links.extend(named);
        let highest = |name| page.series(name).map(|(_, value)| value).reduce(f64::max);
        let retransmission_ms = highest("kontiki_peer_retransmission_milliseconds");
        let retransmission_ms = retransmission_ms.map_or(RETRANSMISSION_MS_DEFAULT, |ms| ms as u64);
        self.retransmission_ms = self.retransmission_ms.max(retransmission_ms);
        let Some(seconds) =
            highest("kontiki_quorum_window_seconds").filter(|seconds| *seconds > 0.0)
        else {
            return;
        };
        let recent = self.recent.get_or_insert_default();
        recent.seconds = recent.seconds.max(seconds);
        for (ms, name) in [
            (
                &mut recent.round_trip_ms_usual,
                "kontiki_quorum_round_trip_usual_microseconds",
            ),
            (
                &mut recent.round_trip_ms_longest,
                "kontiki_quorum_round_trip_longest_microseconds",
            ),
            (
                &mut recent.sync_ms_longest,
                "kontiki_quorum_sync_longest_microseconds",
            ),
        ] {
            *ms = ms.max(highest(name).unwrap_or(f64::INFINITY) / 1e3);
        }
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
        Advice::new(self.latencies())
    }

    /// Returns the longest round trip or sync, if the advice would be shorter without such delays.
    #[must_use]
    pub fn limiting_ms(&self) -> Option<f64> {
        let all = self.latencies();
        let usual = Advice::new(Latencies {
            round_trip_ms_tail: 0.0,
            sync_ms_tail: 0.0,
            ..all
        })?;
        let limits = self
            .advice()
            .is_none_or(|advice| advice.election_ms > usual.election_ms);
        limits.then_some(all.round_trip_ms_tail.max(all.sync_ms_tail))
    }

    fn latencies(&self) -> Latencies {
        let [round_trip_ms_usual, round_trip_ms_tail, sync_ms_tail] = match &self.recent {
            Some(recent) => [
                recent.round_trip_ms_usual,
                recent.round_trip_ms_longest,
                recent.sync_ms_longest,
            ],
            None => [
                slowest(&self.links, USUAL),
                slowest(&self.links, TAIL),
                slowest(&self.disks, TAIL),
            ],
        };
        Latencies {
            round_trip_ms_usual,
            round_trip_ms_tail,
            sync_ms_tail,
            // A few quiet seconds do not justify the shortest timeouts.
            retransmission_ms: if self.lacks_samples() {
                RETRANSMISSION_MS_DEFAULT
            } else {
                self.retransmission_ms
            },
        }
    }

    /// Returns whether the measurement may have missed rare stalls.
    #[must_use]
    pub fn lacks_samples(&self) -> bool {
        match &self.recent {
            Some(recent) => recent.seconds < 60.0 * (WINDOW_MINUTES - 1) as f64,
            None => self
                .rows()
                .any(|(_, histogram)| histogram.count() < SAMPLES_ADVISED),
        }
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
