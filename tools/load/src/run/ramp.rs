//! Runs of a ramp, and the figures that decide whether a rate holds.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::{RunError, RunSpec, run, whole_ns};
use crate::output::note;
use crate::progress::time_left;
use crate::report::Unit;
use crate::result::{Generator, OpResult, RampStep, RunResult};
use crate::shape::{Ramp, RampSpec};
use crate::workload::Kind;

/// Searches for the highest rate that holds. Returns the result of the best step, with all steps.
pub fn ramp(spec: &RunSpec, ramp: RampSpec, stop: &Arc<AtomicBool>) -> Result<RunResult, RunError> {
    let mut is_first = true;
    search(ramp, spec.progress, stop, |rate| {
        let step = spec.step(rate, std::mem::take(&mut is_first));
        Ok(Some((run(&step, stop)?, step)))
    })
}

/// Does the same with runs that `measure` plans and makes. It ends the search by returning `None`.
pub(crate) fn search(
    ramp: RampSpec,
    shows_progress: bool,
    stop: &AtomicBool,
    mut measure: impl FnMut(f64) -> Result<Option<(RunResult, RunSpec)>, RunError>,
) -> Result<RunResult, RunError> {
    let mut search = Ramp::new(ramp);
    let mut steps: Vec<RampStep> = Vec::new();
    let mut best: Option<RunResult> = None;
    let (mut last, mut failure, mut has_repeated) = (None, None, false);
    while let Some(rate) = search.next_rate() {
        let (result, spec) = match measure(rate) {
            Ok(Some(measured)) => measured,
            Ok(None) => break,
            Err(error) if steps.is_empty() => return Err(error),
            Err(error) => {
                failure = Some(format!("{rate:.0}/s was not measured: {error}"));
                break;
            }
        };
        // Such a step says nothing about the servers. A virtual machine may pause at any time, so one repeat is worth it.
        if result.generators.iter().any(Generator::was_late)
            && !stop.load(Ordering::Relaxed)
            && !std::mem::replace(&mut has_repeated, true)
        {
            if shows_progress {
                note(format_args!(
                    "{rate:>10.0}/s offered, but a generator was late; repeating"
                ));
            }
            last = Some(result);
            continue;
        }
        has_repeated = false;
        if result.has_reached_quota || result.generators.iter().any(|it| it.fault.is_some()) {
            failure = result
                .partial
                .as_ref()
                .map(|why| format!("at {rate:.0}/s, {why}"));
            last = Some(result);
            break;
        }
        let (count, slowest) = step_figures(&result.operations);
        let latency = &slowest.latency;
        let p99 = Duration::from_nanos(latency.quantile_ns(0.99));
        let achieved = result.per_second(count);
        let in_time = achieved * tail_factor(&result, spec.duration, ramp.p99_max);
        let held = search.holds(rate, in_time, p99, result.errors());
        // One pause anywhere fails a rate, and would end the search far too low. So only a second failure counts.
        let first = steps.pop_if(|step| step.offered_per_second == rate);
        if held || first.is_some() {
            search.tried(rate, held);
        }
        let is_file = spec.workload.stated_rate.is_some();
        if held && is_file && lacks_writes(&result) {
            failure = Some(format!(
                "at {rate:.0}/s, over a tenth of the writes conflict or find no key; raise `keys` in the file"
            ));
            last = Some(result);
            break;
        }
        if shows_progress {
            let sign = match (held, &first) {
                (true, _) => "holds",
                (false, None) => "fails once; repeating",
                (false, Some(_)) => "does not hold",
            };
            let left = search.steps_left().map_or_default(|steps| {
                let time = time_left((spec.warm_up + spec.duration) * steps);
                format!("; the search has about {time}")
            });
            note(format_args!(
                "{rate:>10.0}/s offered, {achieved:>10.0}/s done, p99 {p99:>10.1?}: {sign}{left}"
            ));
        }
        let reason =
            (result.tail.as_ref()).and_then(|tail| tail.main_reason(Kind::name_in(&slowest.name)));
        let reason = reason.filter(|_| !held && p99 > ramp.p99_max);
        steps.push(RampStep {
            offered_per_second: rate,
            achieved_per_second: achieved,
            latency: latency.pack(),
            held,
            obstacle: (!held).then(|| obstacle(&result, &slowest, ramp.p99_max)),
            reason: reason.cloned(),
            first_obstacle: first.and_then(|step| step.why()),
        });
        // After a rate has held, the search tries only higher ones.
        if held {
            best = Some(result);
        } else {
            last = Some(result);
        }
        if stop.load(Ordering::Relaxed) {
            break;
        }
    }
    let mut result = match (best, last) {
        (Some(best), _) => best,
        (None, Some(last)) if steps.is_empty() => last,
        (None, Some(mut last)) => {
            last.notes.push("no rate held".into());
            last.end_early("no rate held");
            last
        }
        (None, None) => return Err(RunError::Preparation("no rate was tried".into())),
    };
    if stop.load(Ordering::Relaxed) {
        result.end_early("interrupted");
    }
    if let Some(why) = failure {
        result.end_early(why);
    }
    result.workload.summary = format!(
        "{}; the highest rate with a p99 below {:?}",
        result.workload.summary, ramp.p99_max
    );
    result.steps = steps;
    result.p99_max_ns = Some(whole_ns(ramp.p99_max));
    Ok(result)
}

/// Returns whether so many writes had no effect that a run was lighter than its workload.
fn lacks_writes(result: &RunResult) -> bool {
    let kinds = [Kind::Put, Kind::Txn, Kind::Create, Kind::Delete].map(Kind::name);
    let writes =
        (result.operations.iter()).filter(|done| kinds.contains(&Kind::name_in(&done.name)));
    let without_effect: u64 = writes
        .clone()
        .map(|done| done.conflicts + done.misses)
        .sum();
    10 * without_effect > writes.map(OpResult::count).sum()
}

/// Says why a rate did not hold.
fn obstacle(result: &RunResult, slowest: &OpResult, p99_max: Duration) -> String {
    let plural = |name: &str| {
        let kind = Kind::name_in(name);
        format!("{kind}s").replace("ys", "ies") + &name[kind.len()..]
    };
    let bound = Unit::Nanoseconds.format_round(whole_ns(p99_max) as f64);
    match result.each_error().next() {
        _ if slowest.latency.quantile_ns(0.99) > whole_ns(p99_max) => {
            format!("{} exceed {bound} at p99", plural(&slowest.name))
        }
        Some((name, code, _)) => format!("{} get errors ({code})", plural(name)),
        None => "the cluster falls behind".to_owned(),
    }
}

/// Returns the figures that decide a step of a ramp: the number of successful requests, and the slowest operation. Events
/// and expiries are not requests: a single put may cause a thousand events, which would hide missing responses and slow
/// requests.
fn step_figures(operations: &[OpResult]) -> (u64, OpResult) {
    let requests = operations
        .iter()
        .filter(|done| Kind::is_request(&done.name));
    // Below 100 samples, p99 is the maximum. With many prefixes, a single slow request would then fail each rate.
    let is_rare =
        |done: &&OpResult| done.latency.count() < 100 && Kind::name_in(&done.name) != done.name;
    let (rare, frequent): (Vec<_>, Vec<_>) = operations.iter().partition(is_rare);
    let mut pooled = OpResult::new("rare operation");
    pooled.latency = rare.iter().map(|done| &done.latency).sum();
    let slowest =
        (frequent.into_iter().chain([&pooled])).max_by_key(|done| done.latency.quantile_ns(0.99));
    (
        requests.map(OpResult::count).sum(),
        slowest.unwrap_or(&pooled).clone(),
    )
}

/// Returns the factor that removes the wait for the last response from a rate. The measured part of an open loop ends
/// with its last success, and in a short run that wait is much of the time. Counts at most `p99_max`.
fn tail_factor(result: &RunResult, asked: Duration, p99_max: Duration) -> f64 {
    let tail = result.duration.saturating_sub(asked).min(p99_max);
    let rest = result.duration.saturating_sub(tail).as_secs_f64();
    if rest > 0.0 {
        result.duration.as_secs_f64() / rest
    } else {
        1.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::result::GeneratorFault;
    use crate::shape::Shape;
    use crate::workload::PrefixLoad;

    /// Goal: a search repeats a rate once after a late generator or a failure, and ends at any other fault of a generator.
    #[test]
    fn repeats_a_rate_once() {
        let check = |faults: &[Option<&GeneratorFault>], slow: &[usize], expected: &[f64]| {
            let ramp = RampSpec {
                start_rate: 100.0,
                rate_max: 200.0,
                growth: 2.0,
                precision: 1.0,
                p99_max: Duration::from_secs(1),
            };
            let mut rates = Vec::new();
            let measure = |rate| {
                let workload = PrefixLoad::puts("k", 1, 1, 1);
                let spec = RunSpec::new(Vec::new(), workload, Shape::steady(rate));
                let (mut run, mut puts) = (RunResult::begin(""), OpResult::new(Kind::Put.name()));
                let ns = if slow.contains(&rates.len()) {
                    2e9
                } else {
                    1e3
                };
                puts.latency.record_many_ns(ns as u64, rate as u64);
                (run.duration, run.operations) = (Duration::from_secs(1), vec![puts]);
                let fault = faults.get(rates.len()).copied().flatten().cloned();
                run.generators = vec![Generator::of("host", None, None, fault)];
                rates.push(rate);
                Ok(Some((run, spec)))
            };
            let found =
                search(ramp, false, &AtomicBool::new(false), measure).expect("a rate was tried");
            assert_eq!(rates, expected);
            Vec::from_iter(
                found
                    .steps
                    .iter()
                    .map(|it| (it.held, it.first_obstacle.is_some())),
            )
        };
        let late = GeneratorFault::Late(String::new());
        let (late, twice) = (Some(&late), [100.0, 100.0, 200.0, 200.0]);
        check(&[late, None, late, None], &[], &twice);
        check(&[late, late], &[], &twice[..2]);
        check(
            &[Some(&GeneratorFault::Failed("was late".into()))],
            &[],
            &[100.0],
        );
        assert_eq!(
            check(&[], &[0, 2, 3], &twice),
            [(true, true), (false, true)]
        );
    }

    /// Goal: neither the number nor the speed of events makes a ramp believe that requests were answered in time.
    #[test]
    fn events_are_no_requests() {
        let operation = |kind: Kind, count, latency_ns| {
            let mut operation = OpResult::new(kind.name());
            for _ in 0..count {
                operation.latency.record_ns(latency_ns);
            }
            operation
        };
        let check = |operations: &[OpResult], expected: (u64, u64)| {
            let (count, OpResult { latency, .. }) = step_figures(operations);
            // Histograms keep two digits at least.
            let millis = (latency.quantile_ns(0.99) as f64 / 1e6).round() as u64;
            assert_eq!((count, millis), expected);
        };
        let at_prefix = |count, ns| OpResult {
            name: Kind::Put.name_at("/a/"),
            ..operation(Kind::Put, count, ns)
        };
        check(
            &[
                at_prefix(1, 80_000_000),
                at_prefix(99, 1_000_000),
                at_prefix(99, 1_000_000),
            ],
            (199, 1),
        );
        check(
            &[at_prefix(100, 80_000_000), at_prefix(99_000, 1_000_000)],
            (99_100, 80),
        );
        let puts = operation(Kind::Put, 10, 80_000_000);
        let gets = operation(Kind::Get, 5, 1_000_000);
        let events = |latency_ns| operation(Kind::Event, 10_000, latency_ns);
        check(&[puts.clone(), gets, events(2_000_000)], (15, 80));
        check(&[puts.clone(), events(200_000_000)], (10, 200));
        check(&[puts, operation(Kind::Expiry, 50, 1_000_000)], (10, 80));
        check(&[], (0, 0));
    }
}
