//! Subcommands that control their servers: `benchmark`, `compare`, and the three experiments.

use super::load::stop_at_signals;
use super::outputs::{Outputs, RunOutputs};
use super::require::Guard;
use crate::cluster::Cluster;
use crate::experiment::{Experiment, Found, Outcome};
use crate::flags::{Failure, confirm};
use crate::{benchmark, compare, failover};

pub(super) fn benchmark(
    spec: &benchmark::Spec,
    mut files: Outputs,
    guard: &Guard,
) -> Result<(), Failure> {
    files.keep_in(benchmark::OUT_DEFAULT);
    let outputs = RunOutputs {
        files,
        ..RunOutputs::default()
    };
    let saved = guard.baseline(false, &outputs)?;
    let saved = saved.map(|path| benchmark::read(&path)).transpose()?;
    let prepared = benchmark::Prepared::new(spec)?;
    let failover = prepared.failover_spec();
    let failover = prepared.show_plan(failover.as_ref())?;
    confirm(spec.yes)?;
    outputs.prepare()?;
    let mut outcome = prepared.measure(failover, &stop_at_signals()?)?;
    let found = &mut outcome.found;
    found.set_label(&guard.label);
    guard.check_benchmark(found, saved.as_ref().map(|it| &it.found));
    outcome.found.baseline = saved.map(|saved| benchmark::Baseline::of(&outcome, &saved));
    deliver(&outcome, &outputs.files)
}

pub(super) fn compare(spec: &compare::Spec, outputs: &RunOutputs) -> Result<(), Failure> {
    let sides = spec.sides()?;
    outputs.prepare()?;
    spec.servers.bind_generator()?;
    let mut outcome = compare::compare(spec, &sides, &stop_at_signals()?);
    let failure = outcome.failure();
    if let Some(first) = outcome.runs.first_mut() {
        // The report must also tell of runs that are missing.
        let note = |why| format!("{}: {why}", crate::result::COMPARISON_FAILED);
        first.notes.extend(failure.as_ref().map(note));
        outputs.deliver(outcome.runs, &[])?;
    }
    ended(failure)
}

pub(super) fn experiment<E: Experiment>(spec: &E, outputs: &Outputs) -> Result<(), Failure> {
    let cluster = spec.cluster()?;
    outputs.prepare()?;
    // An experiment may copy the members' logs there before it has a result.
    outputs.set_aside(&Cluster::log_names())?;
    if E::BINDS_GENERATOR {
        spec.setup().servers.bind_generator()?;
    }
    let outcome = Outcome::measure(spec, &cluster, outputs.out.as_deref(), &stop_at_signals()?)?;
    deliver(&outcome, outputs)
}

pub(super) fn failover(spec: &failover::Spec, outputs: &Outputs) -> Result<(), Failure> {
    if !spec.has_running_cluster() {
        return experiment(spec, outputs);
    }
    outputs.prepare()?;
    let cluster = failover::Running::prepare(spec)?;
    deliver(&cluster.measure(&*stop_at_signals()?)?, outputs)
}

fn deliver<F: Found>(outcome: &Outcome<F>, outputs: &Outputs) -> Result<(), Failure> {
    let failure = outcome.failure();
    match failure {
        None => outputs.deliver(outcome)?,
        Some(_) => outputs.after_failure().deliver(outcome)?,
    }
    ended(failure)
}

fn ended(failure: Option<String>) -> Result<(), Failure> {
    failure.map_or(Ok(()), |failure| Err(failure.into()))
}
