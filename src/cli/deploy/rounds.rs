//! The rounds of a run. Each surveys the hosts, makes a plan and prints it. With `--apply`, it also performs the steps.

use super::certificates::Certificates;
use super::error::Error;
use super::inventory::Host;
use super::plan::{Facts, Plan, Step, check_listed};
use super::recovery::Backup;
use super::rotation::Stage;
use super::steps::Deployment;
use super::survey::{Health, State};
use super::{Arguments, checks, founding, gateways, review, status};
use crate::terminal::output::say;
use crate::terminal::progress;

/// A round that replaces expired certificates, a round that brings a majority back, and a round for the rest.
const ROUNDS_MAX: usize = 3;

/// With `--apply`, succeeds once all hosts match the inventory and each member has committed a write. Returns the last
/// survey.
pub(super) fn converge<'a>(
    deployment: &Deployment<'a>,
    arguments: &Arguments,
) -> Result<Vec<State<'a>>, Error> {
    for _ in 0..ROUNDS_MAX {
        let states = deployment.survey()?;
        status::print_table(&states);
        let is_founded = note_founding(deployment, &states, arguments)?;
        if !arguments.remove {
            check_one_cluster(&states, &arguments.rejoin)?;
            if arguments.apply {
                gateways::follow_restore(deployment, &states);
            }
            review::kept_data(&states, &arguments.rejoin)?;
            review::change(deployment, &states)?;
        }
        let plan = Plan::new(
            &facts_of(&states),
            is_founded,
            || deployment.cluster.members(),
            arguments,
        );
        if arguments.apply || plan.is_err() {
            check_reachable(&states)?;
        }
        let plan = plan?;
        execute(deployment, &states, &plan, arguments)?;
        if let Some(fault) = plan.fault {
            return Err(fault);
        }
        if is_founded && arguments.remove && arguments.delete_data {
            if arguments.apply {
                founding::forget(&deployment.certificates.directory)?;
                say!("The next deployment starts an empty cluster.");
            } else {
                say!(
                    "With --apply, this command permits the next deployment to start an empty cluster."
                );
            }
        }
        if !arguments.apply || arguments.remove {
            return Ok(states);
        }
        if !plan.is_partial {
            for host in deployment.inventory.members() {
                deployment.cluster.await_write(host)?;
            }
            return Ok(states);
        }
    }
    Err(Error::Unstable)
}

/// Returns whether the cluster is marked as founded. With `--apply`, first adds the mark if a member has run: the
/// directory may be of an older version, or replace a lost directory.
fn note_founding(
    deployment: &Deployment,
    states: &[State],
    arguments: &Arguments,
) -> Result<bool, Error> {
    let directory = &deployment.certificates.directory;
    let has_run = |state: &State| state.facts.has_data || state.facts.has_started;
    if arguments.apply
        && states.iter().any(has_run)
        && let Err(error) = founding::record(directory)
    {
        // A read-only directory must not prevent a repair.
        say!("Warning: {error}. Without this file, reinstalled hosts can start an empty cluster.");
    }
    founding::is_recorded(directory)
}

/// Runs the first round of `--restore` or `--recover`. Returns whether it had steps.
pub(super) fn replace_cluster(
    deployment: &Deployment,
    arguments: &Arguments,
) -> Result<bool, Error> {
    if deployment.inventory.migrating().is_some() {
        return Err(Error::MigrateFrom);
    }
    let mut states = deployment.survey()?;
    note_founding(deployment, &states, arguments)?;
    let abandoned = abandon_data(&mut states, arguments);
    status::print_table(&states);
    check_reachable(&states)?;
    review::replacement(deployment, &states)?;
    let hosts = facts_of(&states);
    let members = deployment.cluster.members();
    check_listed(&hosts, members.as_deref().unwrap_or_default())?;
    let plan = match &arguments.recover {
        Some(name) => {
            // The longer log of an earlier cluster would pass for the newer log.
            check_one_cluster(&states, &abandoned)?;
            review::kept_data(&states, &abandoned)?;
            Plan::recover(&hosts, name, members.is_ok())?
        }
        None => Plan::restore(&hosts, deployment.backup.as_ref().and_then(Backup::host))?,
    };
    if members.is_err() && !plan.steps.is_empty() {
        gateways::confirm_loss(deployment)?;
    }
    match (&arguments.recover, plan.steps.is_empty()) {
        (Some(_), true) => say!("A majority serves, so its data stays."),
        (None, true) => say!("An interrupted run has restored this backup. Continuing that run."),
        (Some(name), false) => say!(
            "Warning: writes that had not reached {name} are lost, even acknowledged ones. Writes that timed out may take effect."
        ),
        (None, false) => say!("Warning: the cluster loses all writes since this backup."),
    }
    if plan.steps.is_empty() {
        return Ok(false);
    }
    let timeouts = states.iter().find_map(|state| state.timeouts.as_ref());
    if let Some(warning) = checks::lost_timeouts(timeouts) {
        say!("Warning: {warning}.");
    }
    if deployment
        .inventory
        .clients
        .iter()
        .any(|host| !host.retired)
    {
        say!("Once the new cluster serves, each gateway restarts with its id.");
    }
    for (host, _) in hosts.iter().filter(|(_, facts)| facts.is_unreachable) {
        say!(
            "Warning: keep {} off, or clients may reach the old cluster there.",
            host.name
        );
    }
    execute(deployment, &states, &plan, arguments)?;
    Ok(true)
}

/// Marks and returns the hosts of `--rejoin` that have no log, or another cluster than the survivor of `--recover`.
fn abandon_data(states: &mut [State], arguments: &Arguments) -> Vec<String> {
    let survivor = states
        .iter()
        .find(|state| arguments.recover.as_ref() == Some(&state.host.name));
    let own = survivor.and_then(|state| state.report.identity());
    let mut names = Vec::new();
    for state in states {
        let identities = own.as_ref().zip(state.report.identity());
        let is_other = identities.is_some_and(|(own, other)| own.cluster != other.cluster);
        if arguments.rejoin.contains(&state.host.name) && (is_other || state.facts.lacks_log) {
            state.facts.is_abandoned = true;
            names.push(state.host.name.clone());
        }
    }
    names
}

/// Runs the first round of `--replace-ca`. Returns whether it had steps.
pub(super) fn replace_ca(deployment: &Deployment, arguments: &Arguments) -> Result<bool, Error> {
    let states = deployment.survey()?;
    check_reachable(&states)?;
    let foreign = states
        .iter()
        .filter(|state| deployment.has_own_ca(&state.report) == Some(false));
    let plan = Plan {
        steps: foreign.map(|state| (state.host, Step::Certify)).collect(),
        is_partial: true,
        fault: None,
    };
    if plan.steps.is_empty() {
        say!("No host has an unknown CA. --rotate-ca replaces the present CAs.");
        return Ok(false);
    }
    say!(
        "Warning: each client is locked out until it has the new ca.crt and a certificate from --issue."
    );
    execute(deployment, &states, &plan, arguments)?;
    Ok(true)
}

/// Runs the remaining stages of a rotation. All members must have completed the current stage.
pub(super) fn rotate(deployment: &mut Deployment, arguments: &Arguments) -> Result<(), Error> {
    let (directory, current) = (
        deployment.certificates.directory.clone(),
        deployment.certificates.stage,
    );
    let last = if arguments.pause {
        Stage::Clients
    } else {
        Stage::Distrust
    };
    for stage in Stage::ALL
        .into_iter()
        .filter(|stage| Some(*stage) > current && *stage <= last)
    {
        say!(
            "Rotation, stage {} of {}: {}.",
            stage as u8,
            Stage::ALL.len(),
            stage.description()
        );
        if arguments.apply {
            stage.enter(&directory)?;
            deployment.certificates = Certificates::open(&directory)?;
            deployment.certificates.operator()?;
            converge(deployment, arguments)?;
        }
    }
    if !arguments.apply {
        say!("No CA was changed. Add --apply to run these stages.");
    }
    Ok(())
}

fn execute(
    deployment: &Deployment,
    states: &[State],
    plan: &Plan,
    arguments: &Arguments,
) -> Result<(), Error> {
    let count = plan.steps.len();
    for (number, &(host, step)) in (1..).zip(&plan.steps) {
        say!("{number:2}/{count} {}: {}", host.name, step.description());
        if arguments.apply {
            let status = &format!("step {number} of {count} on {}", host.name);
            progress::show(status, || deployment.perform(states, host, step))?;
        }
    }
    check_reachable(states)?;
    if plan.is_partial {
        say!("Further steps are planned once a majority serves.");
    }
    if count == 0 && !arguments.rotate_ca {
        let has_clients = !deployment.inventory.clients.is_empty();
        say!(
            "Nothing to do{}.",
            if has_clients { " for the members" } else { "" }
        );
    } else if count > 0 && !arguments.apply {
        say!("No host was changed. Add --apply to run this plan.");
    }
    Ok(())
}

fn facts_of<'a>(states: &[State<'a>]) -> Vec<(&'a Host, Facts)> {
    states
        .iter()
        .map(|state| (state.host, state.facts))
        .collect()
}

pub(super) fn check_one_cluster(states: &[State], rejoin: &[String]) -> Result<(), Error> {
    let hosts = states
        .iter()
        .map(|state| (state.host, state.facts, &state.report));
    checks::one_cluster(&hosts.collect::<Vec<_>>(), rejoin)
}

pub(super) fn check_reachable(states: &[State]) -> Result<(), Error> {
    states.iter().try_for_each(|state| match &state.health {
        Health::Unreachable(reason) if !state.host.retired => {
            Err(Error::Unreachable(state.host.name.clone(), reason.clone()))
        }
        _ => Ok(()),
    })
}
