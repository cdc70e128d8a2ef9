//! Sweep over heartbeat intervals and election timeouts: the time of a failover, and the number of elections without a
//! cause.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::trial::Trials;
use super::{Cell, Spec};
use crate::cluster::{Cluster, ClusterOptions, Settings};
use crate::experiment::check_stop;
use crate::flags::Failure;
use crate::output::note;
use crate::progress::Progress;

/// Shortest election timeout in heartbeats. etcd refuses a shorter one.
const HEARTBEATS_MIN: u64 = 5;
/// Interval of checks for `stop`.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// Runs the trials for every pair of settings, each on a new cluster. A pair that servers refuse, or that fails, becomes
/// a cell with the reason, and the sweep goes on.
pub(super) fn sweep(
    spec: &Spec,
    options: &ClusterOptions,
    cells: &mut Vec<Cell>,
    stop: &AtomicBool,
) -> Result<(), Failure> {
    let ms = |time: &Duration| time.as_millis() as u64;
    let all = spec.elections.iter().flat_map(|election| {
        spec.heartbeats.iter().map(move |heartbeat| Settings {
            heartbeat_ms: ms(heartbeat),
            election_ms: ms(election),
        })
    });
    let is_valid = |both: &Settings| both.election_ms / HEARTBEATS_MIN >= both.heartbeat_ms;
    let valid = all.clone().filter(is_valid).count() as u32;
    let mut progress = Progress::start(spec.setup.quiet);
    progress.plan(valid, counting_time(spec));
    progress.plan(valid * spec.trials(), spec.trial_time());
    for both in all {
        let cell = cells.push_mut(Cell::of(Some(both)));
        if !is_valid(&both) {
            let why = format!("the election timeout is below {HEARTBEATS_MIN} heartbeats");
            cell.refused = Some(why);
            continue;
        }
        if !spec.setup.quiet {
            note(format_args!(
                "heartbeat {} ms, election timeout {} ms",
                both.heartbeat_ms, both.election_ms
            ));
        }
        let mut options = options.clone();
        options.settings = Some(both);
        let error = run_cell(spec, &options, &mut progress, stop, cell).err();
        cell.failed = error.map(|error| error.to_string());
        // Remove the steps that a failed cell has not reached.
        progress.skip(cell.elections_loaded.is_none().into(), counting_time(spec));
        progress.skip(spec.trials() - cell.trials.len() as u32, spec.trial_time());
        check_stop(stop)?;
    }
    Ok(())
}

fn counting_time(spec: &Spec) -> Duration {
    spec.quiet_phase + spec.loaded_phase
}

fn run_cell(
    spec: &Spec,
    options: &ClusterOptions,
    progress: &mut Progress,
    stop: &AtomicBool,
    cell: &mut Cell,
) -> Result<(), Failure> {
    let mut trials = Trials::start(spec, options, progress, stop)?;
    let quiet = elections(&trials.cluster, spec.quiet_phase, stop)?;
    cell.elections_quiet = Some(quiet);
    let load = trials.start_stream("kontiki-load/failover/elections/")?;
    let loaded = elections(&trials.cluster, spec.loaded_phase, stop)?;
    cell.elections_loaded = Some(loaded);
    drop(load);
    let counts = format!("spurious elections: {quiet} without load, {loaded} under load");
    trials.progress.step(counting_time(spec), counts);
    trials.run(&mut cell.trials)
}

/// Counts the elections within `time`.
fn elections(cluster: &Cluster, time: Duration, stop: &AtomicBool) -> Result<u64, Failure> {
    let before = cluster.wait_agreed()?.term();
    let begin = Instant::now();
    while begin.elapsed() < time && !stop.load(Ordering::Relaxed) {
        std::thread::sleep(LOOK_INTERVAL.min(time));
    }
    Ok(cluster.wait_agreed()?.term().saturating_sub(before))
}
