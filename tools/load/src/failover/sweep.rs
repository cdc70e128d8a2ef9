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
    for election_ms in spec.elections.iter().map(ms) {
        for heartbeat_ms in spec.heartbeats.iter().map(ms) {
            let mut options = options.clone();
            options.settings = Some(Settings {
                heartbeat_ms,
                election_ms,
            });
            let cell = cells.push_mut(Cell::of(options.settings));
            if election_ms / HEARTBEATS_MIN < heartbeat_ms {
                let why = format!("the election timeout is below {HEARTBEATS_MIN} heartbeats");
                cell.refused = Some(why);
                continue;
            }
            if !spec.setup.quiet {
                note(format_args!(
                    "heartbeat {heartbeat_ms} ms, election timeout {election_ms} ms"
                ));
            }
            let error = run_cell(spec, &options, stop, cell).err();
            cell.failed = error.map(|error| error.to_string());
            check_stop(stop)?;
        }
    }
    Ok(())
}

fn run_cell(
    spec: &Spec,
    options: &ClusterOptions,
    stop: &AtomicBool,
    cell: &mut Cell,
) -> Result<(), Failure> {
    let mut trials = Trials::start(spec, options, stop)?;
    let quiet = elections(&trials.cluster, spec.quiet_phase, stop)?;
    cell.elections_quiet = Some(quiet);
    let load = trials.start_stream("kontiki-load/failover/elections/")?;
    let loaded = elections(&trials.cluster, spec.loaded_phase, stop)?;
    cell.elections_loaded = Some(loaded);
    drop(load);
    if !spec.setup.quiet {
        note(format_args!(
            "  spurious elections: {quiet} without load, {loaded} under load"
        ));
    }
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
