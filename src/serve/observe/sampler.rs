//! Load and latency by second, from the difference between two readings of the counters. Must not run on a core.

use std::time::Duration;

use hdrhistogram::Histogram;
use kontiki_engine::base::Instant;
use kontiki_etcd::api::status::Code;
use kontiki_runtime::io::meters::METERS;
use kontiki_runtime::io::stalls;
use kontiki_stalls::{BUCKETS, Second, Syncs, bucket_us};

use super::latencies::{self, CLASSES, Durations};
use super::metrics::Metrics;

const PERCENTILES: [f64; 3] = [50.0, 99.0, 99.9];

pub(super) struct Sampler {
    totals: Totals,
    /// Empty between two samples.
    durations: Durations,
}

/// Counters since the start of the member, at one time.
struct Totals {
    now: Instant,
    /// Successful calls in each of the [`CLASSES`].
    served: [u64; CLASSES.len()],
    failed: u64,
    syncs: u64,
    sync_seconds: f64,
    sync_buckets: [u64; BUCKETS],
    idle_nanos: Vec<u64>,
    ordering: Vec<Duration>,
}

impl Sampler {
    pub(super) fn new(metrics: &Metrics, now: Instant) -> Sampler {
        Sampler {
            totals: Totals::read(metrics, now),
            durations: latencies::empty(),
        }
    }

    /// Returns the sample of the time since the last one.
    pub(super) fn sample(
        &mut self,
        metrics: &Metrics,
        now: Instant,
        wall: Duration,
    ) -> (Second, Syncs) {
        let before = std::mem::replace(&mut self.totals, Totals::read(metrics, now));
        let after = &self.totals;
        for (core, _) in metrics.cores() {
            core.latencies.take_durations(&mut self.durations);
        }
        let seconds = now.since(before.now).as_secs_f32();
        let rate = |before: u64, after: u64| after.saturating_sub(before) as f32 / seconds;
        let syncs = after.syncs - before.syncs;
        let idle = before.idle_nanos.iter().zip(&after.idle_nanos);
        let counts = (0..BUCKETS).filter_map(|at| {
            let count = after.sync_buckets[at] - before.sync_buckets[at];
            (count > 0).then(|| (bucket_us(at), count as u32))
        });
        let (end_us, counts) = (stalls::micros(now), counts.collect());
        let second = Second {
            sleeps_us: Vec::new(),
            end_us,
            time_ms: wall.as_millis() as u64,
            calls: self.durations.iter().map(Histogram::len).sum(),
            reads_per_second: rate(before.served[0], after.served[0]),
            writes_per_second: rate(before.served[1], after.served[1]),
            errors_per_second: rate(before.failed, after.failed),
            read_ms: take_percentiles(&mut self.durations[0]),
            write_ms: take_percentiles(&mut self.durations[1]),
            sync_ms: (syncs > 0)
                .then(|| (after.sync_seconds - before.sync_seconds) as f32 * 1e3 / syncs as f32),
            core_loads: idle
                .map(|(before, after)| (1.0 - rate(*before, *after) / 1e9).max(0.0))
                .collect(),
            ordering_loads: (before.ordering.iter().zip(&after.ordering))
                .map(|(before, after)| (*after - *before).as_secs_f32() / seconds)
                .collect(),
        };
        (second, Syncs { end_us, counts })
    }
}

impl Totals {
    fn read(metrics: &Metrics, now: Instant) -> Totals {
        let ended =
            |method, code: Code| metrics.sum(|core| &core.of(method).handled[code as usize]);
        let errors = Code::ALL.into_iter().filter(|code| *code != Code::Ok);
        let methods = || CLASSES.into_iter().flatten();
        Totals {
            now,
            served: CLASSES.map(|class| class.iter().map(|method| ended(*method, Code::Ok)).sum()),
            failed: errors
                .flat_map(|code| methods().map(move |method| ended(*method, code)))
                .sum(),
            ordering: Vec::from_iter(metrics.cores().map(|(_, stats)| stats.read().ordering)),
            syncs: METERS.log_sync.get_sample_count(),
            sync_seconds: METERS.log_sync.get_sample_sum(),
            sync_buckets: std::array::from_fn(|at| {
                metrics.cores().map(|(_, stats)| stats.sync_count(at)).sum()
            }),
            idle_nanos: metrics
                .cores()
                .map(|(_, stats)| stats.idle_nanos(now))
                .collect(),
        }
    }
}

fn take_percentiles(micros: &mut Histogram<u32>) -> Option<[f32; 3]> {
    if micros.is_empty() {
        return None;
    }
    let found = PERCENTILES.map(|percent| micros.value_at_percentile(percent) as f32 / 1e3);
    micros.reset();
    Some(found)
}
