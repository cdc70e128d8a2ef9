//! Metrics of the disk and of the connections between members. One process is one member, so they are global.
//!
//! All shards add to the same series, a few times a turn. Counters of calls are per core, in `rpc`.

use std::sync::LazyLock;

use kontiki_engine::base::{MemberId, ShardId};
use prometheus::core::Collector;
use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts,
    exponential_buckets,
};

pub static METERS: LazyLock<Meters> = LazyLock::new(Meters::new);

/// Names, labels and meanings are etcd's.
pub struct Meters {
    pub log_sync: Histogram,
    pub log_bytes: IntGauge,
    pub log_write: Histogram,
    pub checkpoint: Histogram,
    pub checkpoint_sync: Histogram,
    pub received_checkpoint: Histogram,
    pub received_checkpoint_sync: Histogram,
    pub compaction_millis: Histogram,
    pub last_compaction: IntGauge,
    pub sending: TransferMeters,
    pub receiving: TransferMeters,
    received_failures: IntCounterVec,
    pub round_trip: HistogramVec,
    /// Not one of etcd's.
    pub recent_round_trip: IntGaugeVec,
    pub heartbeats_dropped: IntCounter,
    sent_bytes: IntCounterVec,
    received_bytes: IntCounterVec,
    sent_failures: IntCounterVec,
    disconnects: IntCounterVec,
    active: IntGaugeVec,
}

/// Transfers of checkpoints in one direction, by peer.
pub struct TransferMeters {
    pub in_flight: IntGaugeVec,
    pub successes: IntCounterVec,
    pub failures: IntCounterVec,
    pub seconds: HistogramVec,
}

impl Meters {
    #[rustfmt::skip]
    fn new() -> Meters {
        let gauge = |name, help| register(IntGauge::new(name, help));
        let pair = &["Local", "Remote"];
        // etcd's buckets begin at 1 ms. NVMe needs four more below them.
        let of_disk = |name, help| histogram(name, help, 0.001 / 16.0, 18);
        Meters {
            log_sync: of_disk("etcd_disk_wal_fsync_duration_seconds", "Time to make a commit durable."),
            log_write: of_disk("etcd_disk_wal_write_duration_seconds", "Time to write a commit to the log. Equals the fsync time, because writes are synchronous."),
            log_bytes: gauge("etcd_disk_wal_write_bytes_total", "Bytes written to the log."),
            checkpoint: histogram("etcd_debugging_snap_save_total_duration_seconds", "Time to write a checkpoint.", 0.001, 18),
            checkpoint_sync: histogram("etcd_snap_fsync_duration_seconds", "Time to sync a checkpoint and read it back.", 0.001, 18),
            received_checkpoint: histogram("etcd_snap_db_save_total_duration_seconds", "Time to write a received checkpoint.", 0.1, 12),
            received_checkpoint_sync: histogram("etcd_snap_db_fsync_duration_seconds", "Time to sync a received checkpoint and read it back.", 0.001, 18),
            compaction_millis: histogram("etcd_debugging_mvcc_db_compaction_total_duration_milliseconds", "Time that a compaction takes to free history.", 100.0, 14),
            last_compaction: gauge("etcd_debugging_mvcc_db_compaction_last", "Unix time at which the last compaction finished."),
            sending: TransferMeters::new("send", "To"),
            receiving: TransferMeters::new("receive", "From"),
            round_trip: histograms("etcd_network_peer_round_trip_time_seconds", "Time from a heartbeat to its response.", 0.0001, "To"),
            recent_round_trip: gauges("kontiki_peer_recent_round_trip_microseconds", "Shortest round trip to a follower in about the last second of leadership.", &["To"]),
            heartbeats_dropped: register(IntCounter::new("etcd_server_heartbeat_send_failures_total", "Heartbeats that were dropped.")),
            sent_bytes: counters("etcd_network_peer_sent_bytes_total", "Bytes sent to a peer.", &["To"]),
            received_bytes: counters("etcd_network_peer_received_bytes_total", "Bytes received from a peer.", &["From"]),
            sent_failures: counters("etcd_network_peer_sent_failures_total", "Messages to a peer that were dropped.", &["To"]),
            received_failures: counters("etcd_network_peer_received_failures_total", "Connections from a peer that ended.", &["From"]),
            disconnects: counters("etcd_network_disconnected_peers_total", "Disconnections from a peer.", pair),
            active: gauges("etcd_network_active_peers", "1 while a peer is connected.", pair),
        }
    }

    /// Returns the number and the total seconds of the round trips to a peer, and the number of dropped messages.
    pub fn heartbeats_to(&self, peer: MemberId) -> (u64, f64, u64) {
        let label = [peer.to_string()];
        let trips = self.round_trip.with_label_values(&label);
        let dropped = self.sent_failures.with_label_values(&label).get();
        (trips.get_sample_count(), trips.get_sample_sum(), dropped)
    }
}

impl TransferMeters {
    #[rustfmt::skip]
    fn new(direction: &str, label: &str) -> TransferMeters {
        let name = |end| format!("etcd_network_snapshot_{direction}_{end}");
        TransferMeters {
            in_flight: gauges(&name("inflights_total"), "1 during the transfer of a checkpoint.", &[label]),
            successes: counters(&name("success"), "Checkpoint transfers that succeeded.", &[label]),
            failures: counters(&name("failures"), "Checkpoint transfers that failed.", &[label]),
            seconds: histograms(&name("total_duration_seconds"), "Duration of successful checkpoint transfers.", 0.1, label),
        }
    }
}

pub fn counters(name: &str, help: &str, labels: &[&str]) -> IntCounterVec {
    register(IntCounterVec::new(Opts::new(name, help), labels))
}

pub fn gauges(name: &str, help: &str, labels: &[&str]) -> IntGaugeVec {
    register(IntGaugeVec::new(Opts::new(name, help), labels))
}

/// Registers a histogram with `count` bounds that double from `first` on.
pub fn histogram(name: &str, help: &str, first: f64, count: usize) -> Histogram {
    register(Histogram::with_opts(doubling(name, help, first, count)))
}

fn histograms(name: &str, help: &str, first: f64, label: &str) -> HistogramVec {
    register(HistogramVec::new(doubling(name, help, first, 16), &[label]))
}

fn doubling(name: &str, help: &str, first: f64, count: usize) -> HistogramOpts {
    HistogramOpts::new(name, help)
        .buckets(exponential_buckets(first, 2.0, count).expect("positive numbers"))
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
    /// Whether these series follow the connections of the root shard. Other shards only add their traffic.
    is_root: bool,
    pub sent_bytes: IntCounter,
    pub received_bytes: IntCounter,
    pub sent_failures: IntCounter,
    disconnects: IntCounter,
    active: IntGauge,
}

impl PeerMeters {
    #[must_use]
    pub fn new(own: MemberId, peer: MemberId, shard: ShardId) -> PeerMeters {
        let labels = [own.to_string(), peer.to_string()];
        PeerMeters {
            is_root: shard == ShardId::ROOT,
            sent_bytes: METERS.sent_bytes.with_label_values(&labels[1..]),
            received_bytes: METERS.received_bytes.with_label_values(&labels[1..]),
            sent_failures: METERS.sent_failures.with_label_values(&labels[1..]),
            disconnects: METERS.disconnects.with_label_values(&labels),
            active: METERS.active.with_label_values(&labels),
            labels,
        }
    }

    pub fn set_connected(&self, is_connected: bool) {
        if !self.is_root {
            return;
        }
        if self.active.get() == 1 && !is_connected {
            self.disconnects.inc();
            METERS
                .received_failures
                .with_label_values(&self.labels[1..])
                .inc();
        }
        self.active.set(is_connected.into());
    }
}

impl Drop for PeerMeters {
    fn drop(&mut self) {
        if !self.is_root {
            return;
        }
        let (pair, peer) = (&self.labels, &self.labels[1..]);
        // Ignore errors: a series that was never used does not exist.
        let _removed = [
            METERS.sent_bytes.remove_label_values(peer),
            METERS.received_bytes.remove_label_values(peer),
            METERS.sent_failures.remove_label_values(peer),
            METERS.round_trip.remove_label_values(peer),
            METERS.recent_round_trip.remove_label_values(peer),
            METERS.received_failures.remove_label_values(peer),
            METERS.disconnects.remove_label_values(pair),
            METERS.active.remove_label_values(pair),
        ];
    }
}
