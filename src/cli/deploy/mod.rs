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
mod recovery;
mod rounds;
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
use rounds::{converge, replace_cluster};
use steps::Deployment;
use survey::Health;

use crate::output::say;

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
    /// Replace the cluster's data with this snapshot or directory of `kontiki backup`. The old data is set aside.
    #[arg(
        long,
        value_name = "BACKUP",
        group = "task",
        conflicts_with = "delete_data"
    )]
    restore: Option<PathBuf>,
    /// After the loss of a majority, make a new cluster from this member's data. Writes that it lacks are lost.
    #[arg(
        long,
        value_name = "NAME",
        group = "task",
        conflicts_with = "delete_data"
    )]
    recover: Option<String>,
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
    if let Some(name) = arguments.rejoin.as_ref().or(arguments.recover.as_ref())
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
        backup: arguments
            .restore
            .as_deref()
            .map(recovery::Backup::open)
            .transpose()?,
    };
    if arguments.status {
        return print_status(&deployment);
    }
    if let Some(warning) = checks::voters(inventory.members().count()).filter(|_| !arguments.remove)
    {
        say!("Warning: {warning}.");
    }
    if arguments.restore.is_some() || arguments.recover.is_some() {
        let has_steps = replace_cluster(&deployment, &arguments)?;
        if has_steps && !arguments.apply {
            return Ok(());
        }
    }
    let states = converge(&deployment, &arguments)?;
    if arguments.apply && !arguments.remove {
        deployment.await_follower(patience)?;
        // Last, because a repeated --restore would now begin again.
        for state in states.iter().filter(|state| !state.host.retired) {
            if state.report.value("restored").is_some() {
                deployment.ssh(state.host).run("finish_restore")?;
            }
        }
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
