//! The page `/metrics`. Names that begin with `kontiki_` are ours; all others have etcd's labels and meanings.
//!
//! A background thread makes the page of the shard's figures, the counters of all cores, and `io::meters`.

mod calls;
mod coarse;
mod limits;
mod process;
mod rare;

use std::collections::BTreeMap;
use std::fmt::{Display, Write as _};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;

use kontiki_engine::base::{CoreId, MemberId, ShardId};
use kontiki_engine::shard::event::AlarmKind;
use kontiki_engine::shard::figures::Figures;
use kontiki_etcd::api::method::{Method, Shape};
use kontiki_etcd::api::status::Code;
use kontiki_etcd::api::version;
use prometheus::core::Collector as _;
use prometheus::proto::MetricType::{self, COUNTER, GAUGE};
use prometheus::{HistogramOpts, HistogramVec, TextEncoder};

use self::calls::CallSeries;
use self::coarse::Coarse;
pub(crate) use self::rare::RARE;
use super::counters::{Counter, EdgeCounters};
use super::recording::Recent;
use crate::budget::{ClientMemory, Share};
use kontiki_replica::driver::elections::has_replaced_silent_leader;
use kontiki_runtime::io::backend::Backend;
use kontiki_runtime::io::meters::{METERS, register};
use kontiki_runtime::io::stats::CoreStats;

const CALL_LABELS: [&str; 3] = ["grpc_method", "grpc_service", "grpc_type"];

/// Durations of calls. All cores write it, so it is only for `--metrics=extensive`.
static HANDLING: LazyLock<HistogramVec> = LazyLock::new(|| {
    let buckets = [
        &[0.0001, 0.00025, 0.0005, 0.001, 0.0025][..],
        prometheus::DEFAULT_BUCKETS,
    ]
    .concat();
    let options = HistogramOpts::new(
        "grpc_server_handling_seconds",
        "Time from the begin of a call to its end.",
    );
    register(HistogramVec::new(options.buckets(buckets), &CALL_LABELS))
});

/// Sources of the metrics, shared by all cores.
#[derive(Debug, Default)]
pub struct Metrics {
    cores: Vec<OnceLock<(Arc<EdgeCounters>, Arc<CoreStats>)>>,
    pub client_memory: Arc<ClientMemory>,
    is_extensive: bool,
    /// Start of the process, since the Unix epoch.
    pub(crate) started: Duration,
    pub(super) recent: Recent,
    pub(super) coarse: Coarse,
    /// Sizes in the list of shards. No core may wait for the lock of `coarse`, which is held for a whole page.
    pub(crate) shard_list: Coarse,
    /// Flags with their values and defaults, without secrets.
    pub flags: Vec<(&'static str, [String; 2])>,
    /// Commit that the program was built from.
    pub commit: Option<&'static str>,
}

/// Type, name, help and value of a series.
type Row = (MetricType, &'static str, &'static str, u64);

/// Text of one page, by the name of its series. The library's structures would cost a dozen allocations for each line.
#[derive(Default)]
struct Sheet(BTreeMap<&'static str, String>);

impl Metrics {
    #[must_use]
    pub fn new(core_count: usize, is_extensive: bool, started: Duration) -> Metrics {
        Metrics {
            cores: vec![OnceLock::new(); core_count],
            client_memory: Arc::default(),
            is_extensive,
            started,
            recent: Recent::default(),
            coarse: Coarse::default(),
            shard_list: Coarse::default(),
            flags: Vec::new(),
            commit: None,
        }
    }

    pub fn add_core(&self, core: CoreId, clients: &Arc<EdgeCounters>, turns: &Arc<CoreStats>) {
        self.cores[core.0 as usize].get_or_init(|| (Arc::clone(clients), Arc::clone(turns)));
    }

    pub(crate) fn observe(&self, method: Method, took: Duration) {
        if self.is_extensive {
            HANDLING
                .with_label_values(&call_labels(method))
                .observe(took.as_secs_f64());
        }
    }

    /// Returns the page. Reads files of `/proc`, so it must not run on a core. A shard that is overloaded gives no figures.
    pub(crate) fn page(&self, own: MemberId, figures: &mut [(ShardId, Figures)]) -> String {
        self.coarse
            .figures(figures.iter_mut().map(|(shard, it)| (*shard, it)));
        let mut sheet = self.sheet(own, figures);
        sheet.add_all(&[], self.client_rows());
        for (share, name) in Share::ALL {
            let (help, bytes) = (
                "Memory that clients hold, beside the budget.",
                self.client_memory.share_bytes(share),
            );
            sheet.add(
                GAUGE,
                "kontiki_client_memory_bytes",
                help,
                &[("use", name)],
                bytes as f64,
            );
        }
        CallSeries {
            metrics: self,
            sheet: &mut sheet,
        }
        .add_all();
        for (core, (clients, turns)) in self.cores().enumerate() {
            sheet.add_core_time(core, turns);
            if let Some((address, reason)) = clients.last_rejected.load() {
                let (core, address) = (core.to_string(), address.to_string());
                let labels = [("address", &*address), ("core", &*core), ("reason", reason)];
                let help = "1, for the client of the last logged rejection.";
                sheet.add(GAUGE, "kontiki_rejected_client", help, &labels, 1.0);
            }
        }
        sheet.add_process(self.started);
        for (name, label, value) in [
            ("etcd_server_version", "server_version", version::SERVER),
            (
                "etcd_cluster_version",
                "cluster_version",
                version::cluster(
                    figures
                        .first()
                        .is_some_and(|(_, figures)| figures.status.is_downgraded),
                )
                .trim_end_matches(".0"),
            ),
            ("kontiki_version", "version", env!("CARGO_PKG_VERSION")),
            ("kontiki_io_backend", "backend", Backend::current().name()),
        ] {
            sheet.add_text(name, label, value);
        }
        for (name, [value, default]) in &self.flags {
            let labels = [("name", *name), ("value", value), ("default", default)];
            sheet.add(
                GAUGE,
                "kontiki_flag",
                "1, with a flag's value in the label.",
                &labels,
                1.0,
            );
        }
        if let Some(commit) = self.commit {
            sheet.add_text("kontiki_source_commit", "commit", commit);
        }
        self.coarse.page(sheet.encode())
    }

    /// Returns the series that [`kontiki_client::advice`] reads. They are a small part of the page.
    /// `figures` must have passed [`Coarse::figures`].
    pub(crate) fn summary(&self, own: MemberId, figures: &[(ShardId, Figures)]) -> String {
        self.coarse.page(self.sheet(own, figures).encode())
    }

    fn sheet(&self, own: MemberId, figures: &[(ShardId, Figures)]) -> Sheet {
        let mut sheet = Sheet::default();
        for (shard, figures) in figures {
            let number = shard.to_string();
            // The root shard has the series of etcd, without a further label.
            let label = (*shard != ShardId::ROOT).then_some(("shard", number.as_str()));
            sheet.add_all(label.as_slice(), shard_rows(own, figures));
            let source = figures.timeouts.source.to_string();
            let row = (
                GAUGE,
                "kontiki_timeout_source",
                "Origin of the election timeout in force.",
                1,
            );
            sheet.add_all(
                &[label.as_slice(), &[("source", &source)]].concat(),
                vec![row],
            );
            sheet.add_members(own, label.as_slice(), figures);
            sheet.add_limits(label.as_slice(), figures);
        }
        for (core, (clients, turns)) in self.cores().enumerate() {
            sheet.add_all(&[("core", &core.to_string())], core_rows(clients, turns));
        }
        let row = (
            GAUGE,
            "kontiki_silent_leader_replaced",
            "1 for nine minutes after an election that followed a leader's silence.",
            has_replaced_silent_leader().into(),
        );
        sheet.add_all(&[], vec![row]);
        sheet.add_text("etcd_server_id", "server_id", &own.to_string());
        sheet
    }

    pub fn cores(&self) -> impl Iterator<Item = &(Arc<EdgeCounters>, Arc<CoreStats>)> {
        self.cores.iter().filter_map(OnceLock::get)
    }

    pub(crate) fn sum(&self, counter: impl Fn(&EdgeCounters) -> &Counter) -> u64 {
        self.cores()
            .map(|(clients, _)| counter(clients).get())
            .sum()
    }

    #[rustfmt::skip]
    fn client_rows(&self) -> Vec<Row> {
        let served = |method| self.sum(|core| &core.of(method).handled[Code::Ok as usize]);
        vec![
            (COUNTER, "etcd_network_client_grpc_received_bytes_total", "Bytes from clients.", self.sum(|core| &core.received_bytes)),
            (COUNTER, "etcd_network_client_grpc_sent_bytes_total", "Bytes to clients.", self.sum(|core| &core.sent_bytes)),
            (COUNTER, "etcd_mvcc_range_total", "Range calls served.", served(Method::Range) + served(Method::RangeStream)),
            (COUNTER, "etcd_mvcc_txn_total", "Txn calls served.", served(Method::Txn)),
            (COUNTER, "etcd_server_learner_promote_successes", "MemberPromote calls served.", served(Method::MemberPromote)),
            (COUNTER, "etcd_server_health_success", "Good responses of /health.", self.sum(|core| &core.healthy)),
            (COUNTER, "etcd_server_health_failures", "Bad responses of /health.", self.sum(|core| &core.unhealthy)),
            (COUNTER, "etcd_debugging_mvcc_events_total", "Events sent to watches.", self.sum(|core| &core.watch_events)),
            (GAUGE, "etcd_debugging_mvcc_watch_stream_total", "Open watch streams.", self.sum(|core| &core.watch_streams)),
            (GAUGE, "etcd_debugging_mvcc_watcher_total", "Open watches.", self.sum(|core| &core.watches)),
            (GAUGE, "etcd_debugging_mvcc_slow_watcher_total", "Watches that have not caught up.", self.sum(|core| &core.slow_watches)),
            (GAUGE, "etcd_debugging_mvcc_pending_events_total", "Responses that watchers have not read.", self.sum(|core| &core.unread_watch_responses)),
            (COUNTER, "etcd_server_slow_apply_total", "Writes that were executed in more than 100 ms.", self.sum(|core| &core.slow_writes)),
            (COUNTER, "etcd_server_slow_read_indexes_total", "Reads that were executed in more than 500 ms.", self.sum(|core| &core.slow_reads)),
            (GAUGE, "etcd_disk_defrag_inflight", "Always 0: there is no database file to defragment.", 0),
            (COUNTER, "kontiki_password_checks_total", "Logins that needed bcrypt.", self.sum(|core| &core.password_checks)),
            (COUNTER, "kontiki_failed_logins_total", "Logins with a wrong user or password.", self.sum(|core| &core.failed_logins)),
        ]
    }
}

#[rustfmt::skip]
fn shard_rows(own: MemberId, figures: &Figures) -> Vec<Row> {
    let Figures { status, counts, tally, .. } = figures;
    vec![
        (GAUGE, "etcd_server_has_leader", "1 while a leader is known.", (status.leader != MemberId(0)).into()),
        (GAUGE, "etcd_server_is_leader", "1 while this member leads.", (status.leader == own).into()),
        (GAUGE, "etcd_server_is_learner", "1 while this member is a learner.", status.is_learner.into()),
        (COUNTER, "etcd_server_leader_changes_seen_total", "New leaders seen.", counts.leader_changes),
        (GAUGE, "etcd_server_proposals_committed_total", "Highest committed index.", status.raft_index),
        (GAUGE, "etcd_server_proposals_applied_total", "Highest applied index.", status.raft_applied_index),
        (GAUGE, "etcd_server_proposals_pending", "Writes that wait for their commit.", figures.pending_writes),
        (COUNTER, "etcd_server_proposals_failed_total", "Writes that timed out.", counts.late_writes),
        (COUNTER, "etcd_server_read_indexes_failed_total", "Reads that timed out.", counts.late_reads),
        (GAUGE, "etcd_server_quota_backend_bytes", "Size that the keyspace is expected to reach within the quota and the memory budget.", figures.size_bytes_max()),
        (GAUGE, "kontiki_quota_bytes", "Quota of the keyspace, as configured.", status.db_size_quota_bytes.unsigned_abs()),
        (GAUGE, "etcd_mvcc_db_total_size_in_bytes", "Size of the keyspace.", status.db_size_bytes.unsigned_abs()),
        (GAUGE, "etcd_mvcc_db_total_size_in_use_in_bytes", "Size of the keyspace.", status.db_size_in_use_bytes.unsigned_abs()),
        (GAUGE, "kontiki_keyspace_stored_bytes", "Size of the keyspace as memory and checkpoints hold it, with packed values.", figures.stored_bytes),
        (COUNTER, "etcd_mvcc_put_total", "Puts applied.", tally.puts),
        (COUNTER, "etcd_mvcc_delete_total", "Deletions applied.", tally.deletions),
        (GAUGE, "etcd_debugging_mvcc_total_put_size_in_bytes", "Keys and values of the applied puts.", tally.put_bytes),
        (COUNTER, "kontiki_value_put_bytes_total", "Values of the applied puts.", tally.value_bytes),
        (COUNTER, "kontiki_value_logged_bytes_total", "The same values as the log has them: whole, or as differences.", tally.value_bytes - tally.saved_bytes),
        (GAUGE, "etcd_debugging_mvcc_keys_total", "Live keys.", figures.keys),
        (GAUGE, "etcd_debugging_mvcc_current_revision", "Current revision.", figures.revision),
        (GAUGE, "etcd_debugging_mvcc_compact_revision", "Revision of the last compaction.", figures.compacted_revision),
        (GAUGE, "etcd_debugging_auth_revision", "Revision of users and roles.", figures.auth_revision),
        (COUNTER, "etcd_debugging_lease_granted_total", "Leases granted.", tally.leases_granted),
        (COUNTER, "etcd_debugging_lease_revoked_total", "Leases revoked or expired.", tally.leases_ended),
        (COUNTER, "etcd_debugging_lease_renewed_total", "Renewals as the leader.", counts.leases_renewed),
        (COUNTER, "etcd_debugging_server_lease_expired_total", "Leases that this leader let expire.", counts.leases_expired),
        (COUNTER, "etcd_debugging_mvcc_db_compaction_keys_total", "Versions that compactions have freed.", tally.reclaimed),
        (GAUGE, "etcd_mvcc_db_open_read_transactions", "Reads that take several turns.", figures.long_reads),
        (GAUGE, "etcd_server_snapshot_apply_in_progress_total", "1 while a checkpoint is received.", figures.is_receiving.into()),
        (GAUGE, "kontiki_heap_fragmented_bytes", "Free memory between allocations, which the kernel counts as used.", figures.heap_hole_bytes),
        (GAUGE, "kontiki_heap_defragmenting", "1 while the heap is being defragmented.", figures.has_heap_pass.into()),
        (COUNTER, "kontiki_heap_defragmentations_total", "Defragmentations that have begun.", counts.heap_passes),
        (COUNTER, "kontiki_heap_write_delays_total", "Times that writes were held for a defragmentation, each for up to 100 ms.", counts.heap_delays),
        (GAUGE, "kontiki_leases", "Leases.", figures.leases),
        (GAUGE, "kontiki_election_timeout_milliseconds", "Election timeout in force.", figures.timeouts.election_ms),
        (GAUGE, "kontiki_heartbeat_interval_milliseconds", "Heartbeat interval in force.", figures.timeouts.heartbeat_ms),
        (GAUGE, "kontiki_peer_retransmission_milliseconds", "Shortest retransmission timeout of TCP between members.", figures.retransmission_ms),
        (GAUGE, "kontiki_quorum_window_seconds", "Time that the other kontiki_quorum series cover; 0 unless this member leads.", figures.delays.seconds),
        (GAUGE, "kontiki_quorum_round_trip_usual_microseconds", "Median of each second's longest round trip to a majority.", figures.delays.round_trip_us_usual),
        (GAUGE, "kontiki_quorum_round_trip_longest_microseconds", "Longest round trip to a majority, or pause of this leader.", figures.delays.round_trip_us_longest),
        (GAUGE, "kontiki_quorum_sync_longest_microseconds", "Longest time until this leader and a majority had synced an entry.", figures.delays.commit_us_longest),
        (GAUGE, "kontiki_leader_priority", "Priority of this member as a leader.", figures.timeouts.priority.into()),
        (GAUGE, "kontiki_term", "Current term.", status.raft_term),
        (GAUGE, "kontiki_feature_level", "Feature level of the cluster.", figures.level.0.into()),
        (GAUGE, "kontiki_pending_requests", "Requests without a response.", figures.pending_requests),
        (GAUGE, "kontiki_memory_used_bytes", "Allocated memory, without that of clients.", figures.memory_used_bytes),
        (GAUGE, "kontiki_memory_budget_bytes", "Memory above which writes are refused.", figures.memory_budget_bytes),
        (GAUGE, "kontiki_memory_followers_full", "1 while this leader rejects writes for the budgets of its followers.", figures.are_followers_full.into()),
        (COUNTER, "kontiki_memory_rejected_writes_total", "Writes rejected for the memory budget.", counts.writes_above_budget),
    ]
}

#[rustfmt::skip]
fn core_rows(clients: &EdgeCounters, turns: &CoreStats) -> Vec<Row> {
    let turns = turns.read();
    vec![
        (COUNTER, "kontiki_core_turns_total", "Turns of a shard on this core.", turns.turns),
        (COUNTER, "kontiki_core_long_turns_total", "Turns that took longer than they should.", turns.stalls),
        (COUNTER, "kontiki_core_freezes_total", "Times that the core made no progress for 330 ms.", turns.freezes),
        (COUNTER, "kontiki_core_mail_total", "Batches received from other cores.", turns.mail),
        (COUNTER, "kontiki_core_ring_calls_total", "Calls of io_uring that received from clients or sent to them.", turns.ring_calls),
        (COUNTER, "kontiki_core_ring_operations_total", "Receives and sends in those calls.", turns.ring_operations),
        (GAUGE, "kontiki_connections", "Open client connections.", clients.connections.get()),
        (COUNTER, "kontiki_connections_refused_total", "Connections refused, failed handshakes included.", clients.refused.get()),
        (COUNTER, "kontiki_connections_expelled_total", "Connections closed for breaking a rule.", clients.expelled.get()),
        (COUNTER, "kontiki_calls_total", "Calls begun.", clients.calls.get()),
        (COUNTER, "kontiki_calls_overloaded_total", "Calls refused for a full budget or queue.", clients.overloaded.get()),
        (COUNTER, "kontiki_calls_slow_total", "Calls above --warning-unary-request-duration.", clients.slow.get()),
    ]
}

fn call_labels(method: Method) -> [&'static str; 3] {
    let (service, name) = method.names();
    let shape = match method.shape() {
        Shape::Unary => "unary",
        Shape::ServerStream => "server_stream",
        Shape::BothStreams => "bidi_stream",
    };
    [name, service, shape]
}

impl Sheet {
    /// Returns these series, and those that all threads share.
    fn encode(self) -> String {
        LazyLock::force(&METERS);
        LazyLock::force(&RARE);
        let mut families = prometheus::gather();
        // etcd's alerts and dashboards watch the commits of its database. Here the log is all that a write commits to.
        for mut commits in METERS.log_sync.collect() {
            commits.set_name("etcd_disk_backend_commit_duration_seconds".into());
            families.push(commits);
        }
        let mut texts = Vec::from_iter(self.0.into_values());
        let shared = TextEncoder::new().encode_to_string(&families);
        texts.push(shared.expect("each family has a name and a series"));
        texts.concat()
    }

    fn add_text(&mut self, name: &'static str, label: &str, value: &str) {
        let help = "1, with the value in the label.";
        self.add(GAUGE, name, help, &[(label, value)], 1.0);
    }

    fn add_members(&mut self, own: MemberId, shard: &[(&str, &str)], figures: &Figures) {
        for (id, lag) in &figures.members {
            let (own, id) = (own.to_string(), id.to_string());
            self.add(
                GAUGE,
                "etcd_network_known_peers",
                "1 for each member.",
                &[&[("Local", &*own), ("Remote", &*id)], shard].concat(),
                1.0,
            );
            if let Some(lag) = *lag {
                self.add(
                    GAUGE,
                    "kontiki_follower_lag_entries",
                    "Entries that a follower lacks.",
                    &[&[("To", &*id)], shard].concat(),
                    lag as f64,
                );
            }
        }
        for alarm in &figures.status.alarms {
            let kind = match alarm.kind {
                AlarmKind::NoSpace => "NOSPACE",
                AlarmKind::Corrupt => "CORRUPT",
            };
            self.add(
                GAUGE,
                "etcd_debugging_server_alarms",
                "1 for each alarm.",
                &[
                    &[
                        ("alarm_type", kind),
                        ("server_id", &*alarm.member.to_string()),
                    ],
                    shard,
                ]
                .concat(),
                1.0,
            );
        }
    }

    fn add_all(&mut self, labels: &[(&str, &str)], rows: Vec<Row>) {
        for (kind, name, help, value) in rows {
            self.add(kind, name, help, labels, value as f64);
        }
    }

    fn add(
        &mut self,
        kind: MetricType,
        name: &'static str,
        help: &str,
        labels: &[(&str, &str)],
        value: f64,
    ) {
        write_line(self.family(kind, name, help), [name, ""], labels, value);
    }

    /// Returns the text of the series with one name.
    fn family(&mut self, kind: MetricType, name: &'static str, help: &str) -> &mut String {
        self.0.entry(name).or_insert_with(|| {
            let kind = format!("{kind:?}").to_lowercase();
            format!("# HELP {name} {help}\n# TYPE {name} {kind}\n")
        })
    }
}

/// Appends a sample in Prometheus' text format. `name` ends with the suffix of a histogram's part.
fn write_line(text: &mut String, name: [&str; 2], labels: &[(&str, &str)], value: impl Display) {
    text.extend(name);
    for (at, (label, value)) in labels.iter().enumerate() {
        text.extend([if at == 0 { "{" } else { "," }, label, "=\""]);
        if value
            .bytes()
            .any(|byte| matches!(byte, b'\\' | b'"' | b'\n'))
        {
            let value = value.replace('\\', r"\\").replace('"', "\\\"");
            text.push_str(&value.replace('\n', r"\n"));
        } else {
            text.push_str(value);
        }
        text.push('"');
    }
    text.push_str(if labels.is_empty() { " " } else { "} " });
    writeln!(text, "{value}").expect("a string takes all text");
}

#[cfg(test)]
mod tests {
    use prometheus::{GaugeVec, Opts};

    use super::*;

    /// Goal: the text of a series equals the library's, whatever its labels contain.
    #[test]
    fn same_text_as_the_library() {
        for value in ["", "plain", "a\\n\"b\"\né"] {
            let gauge = GaugeVec::new(Opts::new("name", "Help."), &["a", "b"]).unwrap();
            gauge.with_label_values(&[value, "2"]).set(0.25);
            let expected = TextEncoder::new().encode_to_string(&gauge.collect());
            let mut sheet = Sheet::default();
            sheet.add(GAUGE, "name", "Help.", &[("a", value), ("b", "2")], 0.25);
            assert_eq!(sheet.0["name"], expected.unwrap());
        }
    }
}
