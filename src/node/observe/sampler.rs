//! Points of the console's charts, from the difference between two readings of the counters.
//!
//! Requests of browsers drive it, so it costs nothing while no console is open. All browsers get the same samples, and
//! keep the history themselves.

use std::time::Duration;

use hdrhistogram::Histogram;
use kontiki_engine::base::Instant;
use kontiki_etcd::api::status::Code;

use super::latencies::{self, CLASSES};
use super::metrics::Metrics;
use crate::io::meters::METERS;

/// Shortest span of a sample. A browser polls twice a second.
const SPAN_MIN: Duration = Duration::from_millis(900);
/// Longest span of a sample. The cores record latencies for this long after a reading.
const SPAN_MAX: Duration = Duration::from_secs(10);
const PERCENTILES: [f64; 3] = [50.0, 99.0, 99.9];

/// Counters since the start of the member, at one time.
#[derive(Debug)]
pub(crate) struct Totals {
    now: Instant,
    pub(crate) wall: Duration,
    /// Successful calls in each of the [`CLASSES`].
    served: [u64; CLASSES.len()],
    failed: u64,
    syncs: u64,
    sync_seconds: f64,
    idle_nanos: Vec<u64>,
}

#[derive(Clone, Debug, serde::Serialize)]
pub(crate) struct Sample {
    /// End of its span, since the Unix epoch.
    time_ms: u64,
    reads_per_second: f64,
    writes_per_second: f64,
    errors_per_second: f64,
    /// The [`PERCENTILES`]; `None` without calls.
    read_ms: Option<[f64; 3]>,
    write_ms: Option<[f64; 3]>,
    /// Mean; `None` without syncs.
    sync_ms: Option<f64>,
    /// Share of the span in which each core has worked.
    core_loads: Vec<f64>,
}

#[derive(Debug, Default)]
pub(crate) struct Sampler {
    totals: Option<Totals>,
    sample: Option<Sample>,
}

impl Totals {
    /// Takes no lock that a core may hold.
    pub(crate) fn read(metrics: &Metrics, now: Instant, wall: Duration) -> Totals {
        let ended =
            |method, code: Code| metrics.sum(|core| &core.of(method).handled[code as usize]);
        let errors = Code::ALL.into_iter().filter(|code| *code != Code::Ok);
        let methods = || CLASSES.into_iter().flatten();
        Totals {
            now,
            wall,
            served: CLASSES.map(|class| class.iter().map(|method| ended(*method, Code::Ok)).sum()),
            failed: errors
                .flat_map(|code| methods().map(move |method| ended(*method, code)))
                .sum(),
            syncs: 0,
            sync_seconds: 0.0,
            idle_nanos: metrics
                .cores()
                .map(|(_, stats)| stats.idle_nanos(now))
                .collect(),
        }
    }
}

impl Sampler {
    /// Returns the newest sample, or `None` until there are two recent readings.
    pub(crate) fn sample(&mut self, mut totals: Totals, metrics: &Metrics) -> Option<Sample> {
        let now = totals.now;
        let span = |before: &Totals| now.since(before.now);
        if self
            .totals
            .as_ref()
            .is_some_and(|before| now < before.now + SPAN_MIN)
        {
            return self.sample.clone();
        }
        // The histogram of syncs has a lock, so a core must not read it.
        totals.syncs = METERS.log_sync.get_sample_count();
        totals.sync_seconds = METERS.log_sync.get_sample_sum();
        let mut recorded = latencies::empty();
        let of_cores = metrics
            .cores()
            .map(|(core, _)| core.latencies.take(now + SPAN_MAX));
        for of_core in of_cores.flatten() {
            for (all, class) in recorded.iter_mut().zip(*of_core) {
                all.add(class).expect("all histograms have the same bounds");
            }
        }
        let before = self.totals.take().filter(|before| span(before) <= SPAN_MAX);
        self.sample = before.map(|before| Sample::between(&before, &totals, &recorded));
        self.totals = Some(totals);
        self.sample.clone()
    }
}

impl Sample {
    fn between(before: &Totals, after: &Totals, recorded: &latencies::Recorded) -> Sample {
        let seconds = after.now.since(before.now).as_secs_f64();
        let rate = |before: u64, after: u64| after.saturating_sub(before) as f64 / seconds;
        let percentiles = |micros: &Histogram<u64>| {
            let at = |percent| micros.value_at_percentile(percent) as f64 / 1e3;
            (!micros.is_empty()).then(|| PERCENTILES.map(at))
        };
        let syncs = after.syncs - before.syncs;
        let idle = before.idle_nanos.iter().zip(&after.idle_nanos);
        Sample {
            time_ms: after.wall.as_millis() as u64,
            reads_per_second: rate(before.served[0], after.served[0]),
            writes_per_second: rate(before.served[1], after.served[1]),
            errors_per_second: rate(before.failed, after.failed),
            read_ms: percentiles(&recorded[0]),
            write_ms: percentiles(&recorded[1]),
            sync_ms: (syncs > 0)
                .then(|| (after.sync_seconds - before.sync_seconds) * 1e3 / syncs as f64),
            core_loads: idle
                .map(|(before, after)| (1.0 - rate(*before, *after) / 1e9).max(0.0))
                .collect(),
        }
    }
}
