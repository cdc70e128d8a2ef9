//! Sweep over heartbeat intervals and election timeouts: the time of a failover, and the number of elections without a
//! cause.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kontiki_harness::messages::pb::kontiki::TimeoutsResponse;

use super::subject::{Source, Subject};
use super::trial::Trials;
use super::{Cell, Failovers, Spec, conclusion};
use crate::cluster::Settings;
use crate::experiment::{Found as _, check_stop};
use crate::flags::Failure;
use crate::output::note;
use crate::progress::Progress;
use crate::wire::Method;

/// Shortest election timeout in heartbeats. etcd refuses a shorter one.
const HEARTBEATS_MIN: u64 = 5;
/// Time in which the adaptive timeout of new members falls from its initial value.
const ADAPTATION_TIME: Duration = Duration::from_secs(20);

/// Runs the trials for every pair of settings. A pair that servers reject, or that fails, becomes a cell with the reason.
/// Only a failure of a running cluster ends the sweep; other cells each have a new cluster.
pub(super) fn sweep(
    spec: &Spec,
    source: Source<'_>,
    found: &mut Failovers,
    stop: &AtomicBool,
) -> Result<(), Failure> {
    let valid = settings(spec).filter(is_valid).count() as u32 + u32::from(spec.present.is_some());
    let mut progress = Progress::start(spec.setup.quiet);
    progress.plan(valid, counting_time(spec));
    progress.plan(valid * spec.trials(), spec.trial_time());
    if let Some(times) = &spec.present {
        if !spec.setup.quiet {
            note("timeouts in force");
        }
        let given = times
            .as_array()
            .map(|&[heartbeat, election]| Settings::new(heartbeat, election));
        let cell = found.cells.push_mut(Cell {
            present_source: Some(String::new()),
            ..Cell::of(given)
        });
        run_cell(spec, source, &mut progress, stop, cell)?;
    }
    for both in settings(spec) {
        let cell = found.cells.push_mut(Cell::of(Some(both)));
        if !is_valid(&both) {
            let why = format!("the election timeout is below {HEARTBEATS_MIN} heartbeats");
            cell.refused = Some(why);
            continue;
        }
        if !spec.setup.quiet {
            note(both.named());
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
    if found.failures().is_empty() {
        let place = match source {
            Source::Local(_) => "local members, without your network",
            Source::Running(_) => "the cluster",
        };
        let method = format!(
            "measured on {place}, with elections counted for {:?}",
            counting_time(spec)
        );
        found.conclusion = conclusion::sentence(found, &method);
    }
    Ok(())
}

pub(super) fn settings(spec: &Spec) -> impl Iterator<Item = Settings> {
    let with = |&election| {
        spec.heartbeats
            .iter()
            .map(move |&it| Settings::new(it, election))
    };
    spec.elections.iter().flat_map(with)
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
        Ok(cluster) => Trials::new(spec, cluster, progress, stop),
        Err(why) => {
            cell.refused = Some(why);
            return Ok(());
        }
    };
    if let (Source::Local(_), None) = (source, cell.settings) {
        // Waits for the adaptation. These elections do not count.
        elections(&trials.cluster, ADAPTATION_TIME, stop)?;
    }
    let quiet = elections(&trials.cluster, spec.quiet_phase, stop)?;
    cell.elections_quiet = Some(quiet);
    let load = trials.start_stream(&trials.prefix("elections"))?;
    let loaded = elections(&trials.cluster, spec.loaded_phase, stop)?;
    cell.elections_loaded = Some(loaded);
    drop(load);
    if cell.present_source.is_some() {
        // By now an adaptive timeout has had time to fall.
        let member = &trials.members[0];
        let now: TimeoutsResponse = member
            .access
            .call(&member.endpoint, Method::Timeouts, &(), spec.recovery_max)
            .map_err(|error| {
                format!("cannot read the timeouts in force: {error}; --present needs Kontiki")
            })?;
        cell.settings = Some(Settings {
            heartbeat_ms: now.heartbeat_ms,
            election_ms: now.election_ms,
        });
        cell.present_source = Some(now.source);
    }
    let counts = format!("spurious elections: {quiet} without load, {loaded} under load");
    trials.progress.step(counting_time(spec), counts);
    trials.run(&mut cell.trials)
}

/// Counts the elections within `time`.
fn elections(cluster: &Subject<'_>, time: Duration, stop: &AtomicBool) -> Result<u64, Failure> {
    let before = cluster.wait_agreed()?.term();
    kontiki_client::wait(time, || stop.load(Ordering::Relaxed));
    cluster.check_policy()?;
    Ok(cluster.wait_agreed()?.term().saturating_sub(before))
}
