//! Puts beside other work of the server, relative to the same puts without it on the same members.

use std::time::Duration;

use super::CompareError;
use super::load::Load;
use super::point::{Connections, Data, FanOut};
use crate::result::{Latency, RampStep, RunResult};
use crate::workload::Kind;

/// Rates of ending leases, tried in turn until two in a row do not hold.
const EXPIRIES_PER_SECOND: [f64; 5] = [500.0, 1_000.0, 5_000.0, 20_000.0, 50_000.0];
/// Highest 99th percentile of puts beside ending leases, relative to that beside lasting ones.
const P99_FACTOR_MAX: f64 = 2.0;
/// Smallest part of the leases that must end in time for a rate to hold.
const ENDED_SHARE_MIN: f64 = 0.95;

/// Runs puts with watchers, between two runs without them.
pub(super) fn watched_puts(
    fan_out: &FanOut,
    connections: Connections,
    data: &Data,
    mut run: impl FnMut(&Load) -> Result<RunResult, CompareError>,
) -> Result<RunResult, CompareError> {
    let alone = Load::of_fan_out(fan_out, connections, false, data);
    let watched = Load::of_fan_out(fan_out, connections, true, data);
    let mut baseline = run(&alone)?.latency_of(Kind::Put.name());
    let mut result = run(&watched)?;
    baseline.add(&run(&alone)?.latency_of(Kind::Put.name()));
    result.baseline = Some(baseline.pack());
    Ok(result)
}

/// Searches for the highest rate of ending leases that holds. Returns the run at that rate, with all steps.
pub(super) fn lease_expiries(
    connections: Connections,
    data: &Data,
    duration: Duration,
    mut run: impl FnMut(&Load) -> Result<RunResult, CompareError>,
) -> Result<RunResult, CompareError> {
    let mut steps = Vec::new();
    let mut best = None;
    for rate in EXPIRIES_PER_SECOND {
        let lasting = run(&Load::of_leases(rate, false, connections, data))?;
        let mut ending = run(&Load::of_leases(rate, true, connections, data))?;
        let baseline = lasting.latency_of(Kind::Put.name());
        let step = step(&baseline, &ending, rate, duration);
        let held = step.held;
        steps.push(step);
        ending.baseline = Some(baseline.pack());
        if held || best.is_none() {
            best = Some(ending);
        }
        // One miss may be a stall of the disk.
        if matches!(&steps[..], [.., before, last] if !before.held && !last.held) {
            break;
        }
    }
    let mut result = best.expect("the first rate was tried");
    if steps.iter().all(|step| !step.held) {
        result.notes.push("no rate held".to_owned());
    }
    result.steps = steps;
    Ok(result)
}

fn step(baseline: &Latency, ending: &RunResult, rate: f64, duration: Duration) -> RampStep {
    let puts = ending.latency_of(Kind::Put.name());
    let ended = ending.count_of(Kind::Expiry.name());
    let achieved = ended as f64 / duration.as_secs_f64();
    let p99 = |latency: &Latency| latency.quantile_ns(0.99) as f64;
    RampStep {
        offered_per_second: rate,
        achieved_per_second: achieved,
        held: ending.is_clean()
            && achieved >= ENDED_SHARE_MIN * rate
            && p99(&puts) <= P99_FACTOR_MAX * p99(baseline),
        latency: puts.pack(),
        ..RampStep::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::judge::tests::result;

    fn data() -> Data {
        Data {
            keys: 1,
            value_bytes: 16,
            range_keys: 1,
            watchers: 1,
            seed: 1,
        }
    }

    /// Runs the search on a server that ends at most `expiries` leases a second, and has slow puts above `quiet`.
    fn search(expiries: f64, quiet: f64) -> RunResult {
        let run = |load: &Load| {
            let crate::shape::Shape::Open { rate, .. } = load.shape else {
                panic!("leases end by time");
            };
            let ends = load.warm_up_min > Duration::ZERO;
            let ended = if ends { expiries.min(rate / 2.0) } else { 0.0 };
            let mut done = result(&[("put", 1), ("lease expiry", ended as u64)]);
            if ended > quiet {
                done.operations[0].latency.record_ns(3_000);
            }
            Ok(done)
        };
        let connections = Connections::Shared(1);
        lease_expiries(connections, &data(), Duration::from_secs(1), run).expect("no error")
    }

    /// Goal: the figure is the highest rate at which all leases end in time and puts stay fast.
    #[test]
    fn highest_rate() {
        let check = |expiries: f64, quiet: f64, expected: &[(f64, bool)]| {
            let found = search(expiries, quiet);
            let steps = found.steps.iter();
            let steps: Vec<(f64, bool)> = steps
                .map(|step| (step.achieved_per_second, step.held))
                .collect();
            assert_eq!(steps, expected);
            let held = expected.iter().rev().find(|(_, held)| *held);
            let highest = held.map(|(rate, _)| *rate);
            assert_eq!(found.expiries_per_second(), highest.or(Some(0.0)));
        };
        let slow_ends = [
            (500.0, true),
            (1_000.0, true),
            (1_100.0, false),
            (1_100.0, false),
        ];
        check(1_100.0, f64::MAX, &slow_ends);
        check(
            f64::MAX,
            600.0,
            &[(500.0, true), (1_000.0, false), (5_000.0, false)],
        );
        check(100.0, f64::MAX, &[(100.0, false); 2]);
    }

    /// Goal: puts with watchers have the same puts without them as their baseline, from before and after.
    #[test]
    fn baseline_around() {
        let fan_out = FanOut {
            keys: 1,
            watchers_per_key: 5,
            puts: crate::compare::point::Pace::PerSecond(1),
        };
        let mut watchers = Vec::new();
        let run = |load: &Load| {
            watchers.push(load.workload.watchers);
            Ok(result(&[("put", 2 + load.workload.watchers)]))
        };
        let found = watched_puts(&fan_out, Connections::Each, &data(), run).expect("no error");
        let baseline = found.baseline.as_ref().expect("measured").summary().count;
        assert_eq!((found.count(), baseline), (7, 4));
        assert_eq!(watchers, [0, 5, 0]);
    }
}
