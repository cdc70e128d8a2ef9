//! Metrics of the disk and of the connections between members. One process is one member, so they are global.
//!
//! Only the shard's core writes them, so no cache line moves between cores. Counters of calls are per core, in `rpc`.

use std::sync::LazyLock;

use prometheus::core::Collector;
use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts,
    exponential_buckets,
};

use crate::base::MemberId;

pub static METERS: LazyLock<Meters> = LazyLock::new(Meters::new);

/// Names, labels and meanings are etcd's.
pub struct Meters {
    pub log_sync: Histogram,
    pub log_bytes: IntGauge,
    pub checkpoint: Histogram,
    pub round_trip: HistogramVec,
    pub heartbeats_dropped: IntCounter,
    sent_bytes: IntCounterVec,
    received_bytes: IntCounterVec,
    sent_failures: IntCounterVec,
    disconnects: IntCounterVec,
    active: IntGaugeVec,
}

impl Meters {
    fn new() -> Meters {
        let doubling = |name, help, first, count| {
            HistogramOpts::new(name, help)
                .buckets(exponential_buckets(first, 2.0, count).expect("positive numbers"))
        };
        let counters =
            |name, help, labels| register(IntCounterVec::new(Opts::new(name, help), labels));
        let pair = &["Local", "Remote"];
        Meters {
            // etcd's buckets begin at 1 ms. NVMe needs four more below them.
            log_sync: register(Histogram::with_opts(doubling(
                "etcd_disk_wal_fsync_duration_seconds",
                "Time to make a commit durable.",
                0.001 / 16.0,
                18,
            ))),
            log_bytes: register(IntGauge::new(
                "etcd_disk_wal_write_bytes_total",
                "Bytes written to the log.",
            )),
            checkpoint: register(Histogram::with_opts(doubling(
                "etcd_debugging_snap_save_total_duration_seconds",
                "Time to write a checkpoint.",
                0.001,
                18,
            ))),
            round_trip: register(HistogramVec::new(
                doubling(
                    "etcd_network_peer_round_trip_time_seconds",
                    "Time from a heartbeat to its response.",
                    0.0001,
                    16,
                ),
                &["To"],
            )),
            heartbeats_dropped: register(IntCounter::new(
                "etcd_server_heartbeat_send_failures_total",
                "Heartbeats that were dropped.",
            )),
            sent_bytes: counters(
                "etcd_network_peer_sent_bytes_total",
                "Bytes sent to a peer.",
                &["To"],
            ),
            received_bytes: counters(
                "etcd_network_peer_received_bytes_total",
                "Bytes received from a peer.",
                &["From"],
            ),
            sent_failures: counters(
                "etcd_network_peer_sent_failures_total",
                "Messages to a peer that were dropped.",
                &["To"],
            ),
            disconnects: counters(
                "etcd_network_disconnected_peers_total",
                "Times that a peer was lost.",
                pair,
            ),
            active: register(IntGaugeVec::new(
                Opts::new("etcd_network_active_peers", "1 while a peer is connected."),
                pair,
            )),
        }
    }
}

/// Adds a metric to those of the process.
pub fn register<M: Collector + Clone + 'static>(metric: prometheus::Result<M>) -> M {
    let metric = metric.expect("the names are valid");
    prometheus::register(Box::new(metric.clone())).expect("each name is used once");
    metric
}

/// Series of one peer. Dropping them removes them from the page, so their number is bounded as that of the peers.
pub struct PeerMeters {
    /// Ids of this member and of the peer.
    labels: [String; 2],
    pub sent_bytes: IntCounter,
    pub received_bytes: IntCounter,
    pub sent_failures: IntCounter,
    disconnects: IntCounter,
    active: IntGauge,
}

impl PeerMeters {
    #[must_use]
    pub fn new(own: MemberId, peer: MemberId) -> PeerMeters {
        let labels = [own.to_string(), peer.to_string()];
        PeerMeters {
            sent_bytes: METERS.sent_bytes.with_label_values(&labels[1..]),
            received_bytes: METERS.received_bytes.with_label_values(&labels[1..]),
            sent_failures: METERS.sent_failures.with_label_values(&labels[1..]),
            disconnects: METERS.disconnects.with_label_values(&labels),
            active: METERS.active.with_label_values(&labels),
            labels,
        }
    }

    pub fn set_connected(&self, is_connected: bool) {
        if self.active.get() == 1 && !is_connected {
            self.disconnects.inc();
        }
        self.active.set(is_connected.into());
    }
}

impl Drop for PeerMeters {
    fn drop(&mut self) {
        let (pair, peer) = (&self.labels, &self.labels[1..]);
        // Ignore errors: a series that was never used does not exist.
        let _removed = [
            METERS.sent_bytes.remove_label_values(peer),
            METERS.received_bytes.remove_label_values(peer),
            METERS.sent_failures.remove_label_values(peer),
            METERS.round_trip.remove_label_values(peer),
            METERS.disconnects.remove_label_values(pair),
            METERS.active.remove_label_values(pair),
        ];
    }
}
