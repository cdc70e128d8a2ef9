//! `kontiki deploy`: makes the hosts of an inventory a cluster, over ssh.
//!
//! Keeps no state but certificates. Each run surveys the hosts and the cluster, plans the steps that are missing, and
//! stops at the first failure. So a second run continues an interrupted one. Only `--delete-data` deletes data.

mod error;
mod follower;
mod inventory;
mod plan;

mod certificates;
mod files;

mod cluster;
mod ssh;
mod steps;

#[cfg(test)]
mod tests;

use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

use certificates::Certificates;
use cluster::Cluster;
use error::Error;
use inventory::Inventory;
use plan::Plan;
use steps::Deployment;

use crate::output::say;
use crate::progress;

#[derive(clap::Parser)]
pub(crate) struct Arguments {
    /// YAML file with the cluster's name, package and hosts.
    inventory: PathBuf,
    /// Apply the plan.
    #[arg(long)]
    apply: bool,
    /// If this member does not serve, move its data aside and add it again.
    #[arg(long, value_name = "NAME", conflicts_with = "remove")]
    rejoin: Option<String>,
    /// Stop the whole cluster and uninstall it. Its data stays.
    #[arg(long)]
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
    let (package, credentials) = match arguments.remove {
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
    if converge(&deployment, &arguments)?.is_partial
        && arguments.apply
        && converge(&deployment, &arguments)?.is_partial
    {
        return Err(Error::Unstable);
    }
    if let (Some(ca), Some((cert, key))) = (client.ca_file, client.own)
        && arguments.apply
        && !arguments.remove
    {
        deployment.await_follower(patience)?;
        let urls: Vec<String> = inventory.members().map(|host| host.client_url()).collect();
        say!("The cluster serves. For etcdctl, kontiki ctl and kontiki tune:");
        say!("export ETCDCTL_ENDPOINTS={}", ssh::quote(&urls.join(",")));
        for (name, path) in [("CACERT", ca), ("CERT", cert), ("KEY", key)] {
            say!(
                "export ETCDCTL_{name}={}",
                ssh::quote(&path.to_string_lossy())
            );
        }
    }
    Ok(())
}

/// Makes one plan and prints it. With `--apply`, performs each step after its line.
fn converge<'a>(deployment: &Deployment<'a>, arguments: &Arguments) -> Result<Plan<'a>, Error> {
    let hosts = deployment.inventory.hosts.iter();
    let hosts = hosts
        .map(|host| {
            let status = || format!("surveying {}", host.name);
            Ok((host, progress::show(status, || deployment.survey(host))?))
        })
        .collect::<Result<Vec<_>, Error>>()?;
    let plan = Plan::new(&hosts, || deployment.cluster.members(), arguments)?;
    for (number, &(host, step)) in (1..).zip(&plan.steps) {
        say!(
            "{number:2}/{} {}: {}",
            plan.steps.len(),
            host.name,
            step.description()
        );
        if arguments.apply {
            let status = || format!("step {number} of {} on {}", plan.steps.len(), host.name);
            progress::show(status, || deployment.perform(host, step))?;
        }
    }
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
