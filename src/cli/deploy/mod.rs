//! `kontiki deploy`: makes the hosts of an inventory a cluster, over ssh.
//!
//! Keeps no state but certificates. Each run surveys the hosts and the cluster, plans the steps that are missing, and
//! stops at the first failure. So a second run continues an interrupted one. Only `--delete-data` deletes data.

mod checks;
mod differences;
mod error;
mod follower;
mod inventory;
mod plan;
mod report;

mod certificates;
mod files;

mod cluster;
mod ssh;
mod steps;
mod survey;

#[cfg(test)]
mod tests;

use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

use certificates::Certificates;
use cluster::Cluster;
use error::Error;
use inventory::Inventory;
use kontiki_node::tls::ClientFiles;
use plan::Plan;
use steps::Deployment;
use survey::{Health, State};

use crate::output::say;
use crate::progress;

#[derive(clap::Parser)]
pub(crate) struct Arguments {
    /// YAML file with the cluster's name, package and hosts.
    inventory: PathBuf,
    /// Apply the plan.
    #[arg(long)]
    apply: bool,
    /// Only print the state of each host; exit with 1 unless all members are healthy.
    #[arg(long, group = "task", conflicts_with_all = ["apply", "delete_data"])]
    status: bool,
    /// If this member does not serve, move its data aside and add it again.
    #[arg(long, value_name = "NAME", group = "task")]
    rejoin: Option<String>,
    /// Stop the whole cluster and uninstall it. Its data stays.
    #[arg(long, group = "task")]
    remove: bool,
    /// Delete the data of retired hosts; with --remove, that of all hosts. Backups stay.
    #[arg(long)]
    delete_data: bool,
    /// Time for a member to serve after its start or to catch up, and for the first snapshot of a continuous backup.
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    patience: u16,
}

pub(crate) fn run(arguments: Arguments) -> Result<(), Error> {
    let path = &arguments.inventory;
    let file = File::open(path).map_err(Error::file(path))?;
    if let Err(std::fs::TryLockError::WouldBlock) = file.try_lock() {
        return Err(Error::Locked(path.clone()));
    }
    let inventory =
        Inventory::read(&file, path).map_err(|fault| Error::Inventory(path.clone(), fault))?;
    if let Some(name) = &arguments.rejoin
        && !inventory.members().any(|host| host.name == *name)
    {
        return Err(Error::UnknownName(name.clone()));
    }
    let (package, credentials) = match arguments.remove || arguments.status {
        true => (Vec::new(), None),
        false => (
            files::read_package(&inventory.package)?,
            files::read_credentials(&inventory)?,
        ),
    };
    let certificates =
        Certificates::open(&path.with_file_name(format!("{}.pki", inventory.cluster)))?;
    let client = certificates.operator()?;
    let patience = Duration::from_secs(arguments.patience.into());
    let deployment = Deployment {
        inventory: &inventory,
        cluster: Cluster::new(&inventory, client.clone(), patience),
        certificates: &certificates,
        package_digest: files::digest(&package),
        package,
        credentials,
    };
    if arguments.status {
        return print_status(&deployment);
    }
    if let Some(warning) = checks::voters(inventory.members().count()).filter(|_| !arguments.remove)
    {
        say!("Warning: {warning}.");
    }
    converge(&deployment, &arguments)?;
    if arguments.apply && !arguments.remove {
        deployment.await_follower(patience)?;
        print_variables(&inventory, &client);
    }
    Ok(())
}

fn print_status(deployment: &Deployment) -> Result<(), Error> {
    let states = deployment.survey()?;
    survey::print_table(&states);
    let mut members = states.iter().filter(|state| !state.host.retired);
    match members.find(|state| state.health != Health::Healthy) {
        Some(state) => Err(Error::Unhealthy(state.host.name.clone())),
        None => Ok(()),
    }
}

fn print_variables(inventory: &Inventory, client: &ClientFiles) {
    let urls: Vec<String> = inventory.members().map(|host| host.client_url()).collect();
    say!("The cluster serves. For etcdctl, kontiki ctl and kontiki tune:");
    say!("export ETCDCTL_ENDPOINTS={}", ssh::quote(&urls.join(",")));
    if let (Some(ca), Some((cert, key))) = (&client.ca_file, &client.own) {
        for (name, path) in [("CACERT", ca), ("CERT", cert), ("KEY", key)] {
            say!(
                "export ETCDCTL_{name}={}",
                ssh::quote(&path.to_string_lossy())
            );
        }
    }
}

/// With `--apply`, succeeds once all hosts match the inventory and each member has committed a write.
fn converge(deployment: &Deployment, arguments: &Arguments) -> Result<(), Error> {
    if run_plan(deployment, arguments)?.is_partial
        && arguments.apply
        && run_plan(deployment, arguments)?.is_partial
    {
        return Err(Error::Unstable);
    }
    if arguments.apply && !arguments.remove {
        for host in deployment.inventory.members() {
            deployment.cluster.await_write(host)?;
        }
    }
    Ok(())
}

/// Makes one plan and prints it. With `--apply`, performs each step after its line.
fn run_plan<'a>(deployment: &Deployment<'a>, arguments: &Arguments) -> Result<Plan<'a>, Error> {
    let states = deployment.survey()?;
    survey::print_table(&states);
    if !arguments.remove {
        review(deployment.inventory, &states)?;
    }
    let hosts: Vec<_> = states
        .iter()
        .map(|state| (state.host, state.facts))
        .collect();
    let plan = Plan::new(&hosts, || deployment.cluster.members(), arguments);
    if arguments.apply || plan.is_err() {
        check_reachable(&states)?;
    }
    let plan = plan?;
    for (number, &(host, step)) in (1..).zip(&plan.steps) {
        say!(
            "{number:2}/{} {}: {}",
            plan.steps.len(),
            host.name,
            step.description()
        );
        if arguments.apply {
            let state = states.iter().find(|state| state.host.name == host.name);
            let state = state.expect("a plan has only surveyed hosts");
            let status = || format!("step {number} of {} on {}", plan.steps.len(), host.name);
            progress::show(status, || deployment.perform(state, step))?;
        }
    }
    check_reachable(&states)?;
    if plan.is_partial {
        say!("Further steps are planned once a majority serves.");
    }
    if plan.steps.is_empty() {
        say!("Nothing to do.");
    } else if !arguments.apply {
        say!("No host was changed. Add --apply to run this plan.");
    }
    Ok(plan)
}

/// Prints the old and new values of each member, and checks the new ones.
fn review(inventory: &Inventory, states: &[State]) -> Result<(), Error> {
    let statuses = states.iter().filter_map(|state| state.status.as_ref());
    let data_bytes = statuses.map(|status| status.db_size.unsigned_abs()).max();
    for state in states.iter().filter(|state| !state.host.retired) {
        if state.facts.is_installed {
            for line in &state.differences {
                say!("{}: {line}", state.host.name);
            }
        }
        checks::limits(
            inventory,
            state.host,
            &state.report,
            data_bytes.unwrap_or(0),
        )?;
        for serving in states.iter().filter(|state| state.facts.serves) {
            checks::prefixes(inventory, state.host, &serving.report)?;
        }
    }
    Ok(())
}

fn check_reachable(states: &[State]) -> Result<(), Error> {
    states.iter().try_for_each(|state| match &state.health {
        Health::Unreachable(reason) if !state.host.retired => {
            Err(Error::Unreachable(state.host.name.clone(), reason.clone()))
        }
        _ => Ok(()),
    })
}
