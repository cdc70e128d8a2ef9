//! Series of calls: the counters of all cores, added up.

use std::sync::LazyLock;

use kontiki_etcd::api::method::Method;
use kontiki_etcd::api::status::Code;
use prometheus::proto::MetricType;

use super::{CALL_LABELS, COUNTER, Metrics, Sheet, call_labels, write_line};
use crate::observe::counters::{Counter, Durations, EdgeCounters, Stages};

type Labels<'a> = &'a [(&'a str, &'a str)];

/// Methods with a histogram of their own.
const TIMED: [(Method, &str); 4] = [
    (Method::Hash, "etcd_mvcc_hash_duration_seconds"),
    (Method::HashKv, "etcd_mvcc_hash_rev_duration_seconds"),
    (
        Method::Snapshot,
        "etcd_disk_backend_snapshot_duration_seconds",
    ),
    (
        Method::Defragment,
        "etcd_disk_backend_defrag_duration_seconds",
    ),
];

/// Upper bounds of the buckets, as labels.
static BOUNDS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let seconds = |at| ((Durations::FIRST_BOUND_MICROS << at) as f64 / 1e6).to_string();
    let finite = (0..Durations::BOUNDS).map(seconds);
    finite.chain(["+Inf".to_owned()]).collect()
});

/// Page that is being filled from the counters.
pub(super) struct CallSeries<'a> {
    pub(super) metrics: &'a Metrics,
    pub(super) sheet: &'a mut Sheet,
}

#[rustfmt::skip]
impl CallSeries<'_> {
    pub(super) fn add_all(&mut self) {
        for &method in Method::ALL {
            self.add_counts(method);
            self.add_durations(method);
        }
        for (method, name) in TIMED {
            self.histogram(name, "Time of calls that have succeeded.", &[], |core| &core.of(method).durations[1]);
        }
        for (at, stage) in Stages::NAMES.into_iter().enumerate() {
            self.histogram("kontiki_call_stage_seconds", "Time of unary calls in a stage.", &[("stage", stage)], |core| &core.stages[at]);
        }
        for (at, kind) in ["unary", "stream"].into_iter().enumerate() {
            for minor in 0..10 {
                let version = if minor == 0 { "unknown".to_owned() } else { format!("3.{minor}") };
                let labels = [("client_api_version", version.as_str()), ("type", kind)];
                self.counter("etcd_server_client_requests_total", "Calls begun.", &labels, |core| &core.by_client[at][minor]);
            }
        }
        for (method, api) in [(Method::Watch, "watch"), (Method::LeaseKeepAlive, "lease-keepalive")] {
            self.failures("etcd_network_server_stream_failures_total", &[("API", api), ("Type", "receive")], method);
        }
        self.failures("etcd_server_learner_promote_failures", &[("Reason", "any")], Method::MemberPromote);
    }

    fn add_counts(&mut self, method: Method) {
        let labels: Vec<_> = CALL_LABELS.into_iter().zip(call_labels(method)).collect();
        self.counter("grpc_server_started_total", "Calls begun.", &labels, |core| &core.of(method).started);
        self.counter("grpc_server_msg_received_total", "Messages received.", &labels, |core| &core.of(method).messages_received);
        self.counter("grpc_server_msg_sent_total", "Messages sent.", &labels, |core| &core.of(method).messages_sent);
        // Zeros too: a rate misses the first value of a series.
        for code in Code::ALL {
            let name = if code == Code::Ok { "OK".to_owned() } else { format!("{code:?}") };
            let labels = [&[("grpc_code", name.as_str())], &labels[..]].concat();
            self.counter("grpc_server_handled_total", "Calls ended.", &labels, |core| &core.of(method).handled[code as usize]);
        }
    }

    fn add_durations(&mut self, method: Method) {
        if method.may_last() || self.metrics.sum(|core| &core.of(method).started) == 0 {
            return;
        }
        let name = if method == Method::Compact { "Compaction" } else { method.names().1 };
        for (at, success) in [("success", "false"), ("success", "true")].into_iter().enumerate() {
            self.histogram("etcd_server_request_duration_seconds", "Time of calls.", &[success, ("type", name)], |core| &core.of(method).durations[at]);
            let (family, labels) = match method {
                Method::Range => ("etcd_server_range_duration_seconds", vec![success]),
                _ if method.may_write() => ("etcd_server_apply_duration_seconds", vec![("op", name), success, ("version", "v3")]),
                _ => continue,
            };
            self.histogram(family, "Time from the end of the queue to the response.", &labels, |core| &core.of(method).executions[at]);
        }
    }
}

impl CallSeries<'_> {
    fn counter(
        &mut self,
        name: &'static str,
        help: &str,
        labels: Labels<'_>,
        of: impl Fn(&EdgeCounters) -> &Counter,
    ) {
        let text = self.sheet.family(COUNTER, name, help);
        write_line(text, [name, ""], labels, self.metrics.sum(of));
    }

    fn failures(&mut self, name: &'static str, labels: Labels<'_>, method: Method) {
        let errors = Code::ALL
            .into_iter()
            .filter(|code| !matches!(code, Code::Ok | Code::Canceled));
        let count: u64 = errors
            .map(|code| {
                self.metrics
                    .sum(|core| &core.of(method).handled[code as usize])
            })
            .sum();
        if count > 0 {
            self.sheet.add(
                COUNTER,
                name,
                "Calls that ended with an error.",
                labels,
                count as f64,
            );
        }
    }

    fn histogram(
        &mut self,
        name: &'static str,
        help: &str,
        labels: Labels<'_>,
        of: impl Fn(&EdgeCounters) -> &Durations,
    ) {
        let text = self.sheet.family(MetricType::HISTOGRAM, name, help);
        let (mut count, mut with_bound) = (0, [labels, &[("le", "")]].concat());
        for (at, bound) in BOUNDS.iter().enumerate() {
            count += self.metrics.sum(|core| &of(core).buckets[at]);
            with_bound[labels.len()].1 = bound;
            write_line(text, [name, "_bucket"], &with_bound, count);
        }
        let seconds = self.metrics.sum(|core| &of(core).sum_micros) as f64 / 1e6;
        write_line(text, [name, "_sum"], labels, seconds);
        write_line(text, [name, "_count"], labels, count);
    }
}
