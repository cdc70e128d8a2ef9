//! Sweep over heartbeat intervals and election timeouts: the time of a failover, and the number of elections without a
//! cause.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::subject::{Source, Subject};
use super::trial::Trials;
use super::{Cell, Spec};
use crate::cluster::Settings;
use crate::experiment::check_stop;
use crate::flags::Failure;
use crate::output::note;
use crate::progress::Progress;

/// Shortest election timeout in heartbeats. etcd refuses a shorter one.
const HEARTBEATS_MIN: u64 = 5;
/// Interval of checks for `stop`.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// Runs the trials for every pair of settings. A pair that servers reject, or that fails, becomes a cell with the reason.
/// Only a failure of a running cluster ends the sweep; other cells each have a new cluster.
pub(super) fn sweep(
    spec: &Spec,
    source: Source<'_>,
    cells: &mut Vec<Cell>,
    stop: &AtomicBool,
) -> Result<(), Failure> {
    let valid = settings(spec).filter(is_valid).count() as u32;
    let mut progress = Progress::start(spec.setup.quiet);
    progress.plan(valid, counting_time(spec));
    progress.plan(valid * spec.trials(), spec.trial_time());
    for both in settings(spec) {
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
        let error = run_cell(spec, source, &mut progress, stop, cell).err();
        if let Some(why) = &cell.refused {
            note(format_args!("skipping {} ms: {why}", both.election_ms));
        }
        match (error, source) {
            (Some(error), Source::Running(_)) => return Err(error),
            (error, _) => cell.failed = error.map(|error| error.to_string()),
        }
        // Remove the steps that a failed cell has not reached.
        progress.skip(cell.elections_loaded.is_none().into(), counting_time(spec));
        progress.skip(spec.trials() - cell.trials.len() as u32, spec.trial_time());
        check_stop(stop)?;
    }
    Ok(())
}

pub(super) fn settings(spec: &Spec) -> impl Iterator<Item = Settings> {
    let ms = |time: &Duration| time.as_millis() as u64;
    spec.elections.iter().flat_map(move |election| {
        spec.heartbeats.iter().map(move |heartbeat| Settings {
            heartbeat_ms: ms(heartbeat),
            election_ms: ms(election),
        })
    })
}

pub(super) fn is_valid(both: &Settings) -> bool {
    both.election_ms / HEARTBEATS_MIN >= both.heartbeat_ms
}

fn counting_time(spec: &Spec) -> Duration {
    spec.quiet_phase + spec.loaded_phase
}

fn run_cell(
    spec: &Spec,
    source: Source<'_>,
    progress: &mut Progress,
    stop: &AtomicBool,
    cell: &mut Cell,
) -> Result<(), Failure> {
    let mut trials = match source.open(cell.settings)? {
        Ok(cluster) => Trials::new(spec, cluster, progress, stop)?,
        Err(why) => {
            cell.refused = Some(why);
            return Ok(());
        }
    };
    let quiet = elections(&trials.cluster, spec.quiet_phase, stop)?;
    cell.elections_quiet = Some(quiet);
    let load = trials.start_stream(&trials.prefix("elections"))?;
    let loaded = elections(&trials.cluster, spec.loaded_phase, stop)?;
    cell.elections_loaded = Some(loaded);
    drop(load);
    let counts = format!("spurious elections: {quiet} without load, {loaded} under load");
    trials.progress.step(counting_time(spec), counts);
    trials.run(&mut cell.trials)
}

/// Counts the elections within `time`.
fn elections(cluster: &Subject<'_>, time: Duration, stop: &AtomicBool) -> Result<u64, Failure> {
    let before = cluster.wait_agreed()?.term();
    let begin = Instant::now();
    while begin.elapsed() < time && !stop.load(Ordering::Relaxed) {
        std::thread::sleep(LOOK_INTERVAL.min(time));
    }
    cluster.check_policy()?;
    Ok(cluster.wait_agreed()?.term().saturating_sub(before))
}
