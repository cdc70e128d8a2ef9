//! `kontiki deploy`: makes the hosts of an inventory a cluster, over ssh.
//!
//! Keeps no state but certificates, and a mark that the cluster exists. Each run surveys the hosts and the cluster,
//! plans the steps that are missing, and stops at the first failure. So a second run continues an interrupted one.
//! Only `--delete-data` deletes data.

mod checks;
mod continuous_backup;
mod describe;
mod differences;
mod error;
mod inventory;
mod layout;
mod outputs;
mod plan;
mod report;
mod setting_files;

mod authority;
mod certificates;
mod files;
mod founding;
mod issue;
mod rotation;
mod servers;

mod cluster;
mod gateways;
mod logins;
mod margin;
mod racks;
mod recovery;
mod review;
mod rounds;
mod ssh;
mod status;
mod steps;
mod survey;
mod survivors;
mod upgrade;

#[cfg(test)]
mod tests;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use certificates::Certificates;
use cluster::{Cluster, Writes};
use error::Error;
use inventory::Inventory;
use kontiki_client::shell;
use kontiki_host::tls::ClientFiles;
use rounds::{converge, replace_ca, replace_cluster, rotate};
use steps::Deployment;

use crate::terminal::output::{WriteOut, say};

#[derive(clap::Parser)]
pub(crate) struct Arguments {
    /// YAML file with the cluster's name, package and hosts.
    inventory: PathBuf,
    /// Apply the plan.
    #[arg(long)]
    apply: bool,
    /// Only print the state of each host; exit with 1 if a member, a gateway or a backup is not healthy, or if
    /// the loss of one member would stop the cluster.
    #[arg(long, group = "task", conflicts_with_all = ["apply", "delete_data"])]
    status: bool,
    /// Format of --status.
    #[arg(short, long, value_name = "FORMAT", default_value = "simple", requires = "status", conflicts_with_all = ["apply", "delete_data", "rejoin", "restore", "recover", "rotate_ca", "replace_ca", "issue", "remove"])]
    write_out: WriteOut,
    /// Also restart the members that need no update, one at a time and the leader last.
    #[arg(long, group = "task", conflicts_with_all = ["pause", "browser", "write_out"])]
    restart: bool,
    /// If this member does not serve, move its data aside and add it again. Separate several names with commas.
    #[arg(long, value_name = "NAME", value_delimiter = ',', conflicts_with_all = ["status", "restore", "rotate_ca", "replace_ca", "issue", "remove"])]
    rejoin: Vec<String>,
    /// Replace the cluster's data with this snapshot or directory of `kontiki backup`; NAME:/PATH is on a host. The old
    /// data is set aside.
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
    /// Replace both CAs and all certificates, without downtime. Uses the CAs in CLUSTER.pki/next, or makes new ones.
    #[arg(long, group = "task")]
    rotate_ca: bool,
    /// After the loss of CLUSTER.pki, give the hosts new CAs over ssh. All clients then need new certificates.
    #[arg(long, group = "task", conflicts_with_all = ["delete_data", "pause", "browser"])]
    replace_ca: bool,
    /// Stop the rotation while both CAs are trusted, so that clients can get new certificates.
    #[arg(long, requires = "rotate_ca", conflicts_with_all = ["status", "rejoin", "restore", "recover", "issue", "remove"])]
    pause: bool,
    /// Only make a client certificate for this user.
    #[arg(long, value_name = "USER", value_parser = issue::user_name, group = "task", conflicts_with = "delete_data")]
    issue: Option<String>,
    /// Also save that certificate as PKCS#12, for a browser. Needs openssl.
    #[arg(long, requires = "issue", conflicts_with_all = ["status", "rejoin", "restore", "recover", "rotate_ca", "remove"])]
    browser: bool,
    /// Only print the hosts, for kontiki-load.
    #[arg(long, hide = true, group = "task")]
    describe: bool,
    /// Stop the whole cluster and uninstall it. Its data stays.
    #[arg(long, group = "task")]
    remove: bool,
    /// Delete the data of retired hosts; with --remove, that of all hosts, which permits a new cluster. Backups stay.
    #[arg(long)]
    delete_data: bool,
    /// Time for a member to start, to serve or to catch up, and for the first snapshot of a continuous backup.
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    patience: u16,
}

pub(crate) fn run(arguments: Arguments) -> Result<(), Error> {
    let path = &arguments.inventory;
    let file = lock(path)?;
    let inventory =
        Inventory::read(&file, path).map_err(|fault| Error::Inventory(path.clone(), fault))?;
    let mut named = arguments.rejoin.iter().chain(&arguments.recover);
    if let Some(name) = named.find(|name| !inventory.members().any(|host| host.name == **name)) {
        return Err(Error::UnknownName(name.clone()));
    }
    let directory = path.with_file_name(format!("{}.pki", inventory.cluster));
    if (arguments.issue.is_some() || arguments.rotate_ca || arguments.describe)
        && !Certificates::exist(&directory)
    {
        return Err(Error::NoCertificates(directory));
    }
    // An editor may replace the inventory, and a cluster may have several.
    let mut held = directory.exists().then(|| lock(&directory)).transpose()?;
    if arguments.describe {
        let certificates = Certificates::preview(&directory)?;
        let operator = certificates.trust_servers(&inventory, certificates.operator()?)?;
        say!("{}", describe::json(&inventory, &operator));
        return Ok(());
    }
    if let Some(user) = &arguments.issue {
        return issue::run(
            &inventory,
            &Certificates::open(&directory)?,
            user,
            arguments.browser,
        );
    }
    let (package, credentials) = match arguments.remove || arguments.status {
        true => Default::default(),
        false => (
            files::read_package(&inventory.package)?,
            files::read_credentials(&inventory)?,
        ),
    };
    let certificates = Certificates::preview(&directory)?;
    let client = certificates.operator()?;
    let patience = Duration::from_secs(arguments.patience.into());
    let logins = logins::Logins::new(&inventory);
    let backup = arguments.restore.as_deref();
    let backup = backup
        .map(|source| recovery::Backup::open(source, &inventory, &logins))
        .transpose()?;
    let mut deployment = Deployment {
        inventory: &inventory,
        logins,
        cluster: Cluster::new(&inventory, client, patience),
        certificates,
        package_digest: files::digest(&package),
        package,
        credentials,
        replaces_ca: arguments.replace_ca,
        backup,
    };
    if arguments.status {
        return status::run(&deployment, arguments.write_out);
    }
    if deployment.certificates.stage.is_some() && !arguments.rotate_ca {
        say!("Warning: {}.", status::UNFINISHED_ROTATION);
    }
    if arguments.remove {
        converge(&deployment, &arguments)?;
        return gateways::converge(&deployment, &arguments);
    }
    if arguments.apply {
        if !Certificates::exist(&directory) {
            // The certificates may be lost. New CAs are saved only if the survey accepts all hosts.
            rounds::check_reachable(&deployment.survey()?)?;
        }
        if held.is_none() {
            std::fs::create_dir_all(&directory).map_err(Error::file(&directory))?;
            held.replace(lock(&directory)?);
        }
        deployment.certificates = Certificates::open(&directory)?;
        deployment.certificates.operator()?;
    }
    deploy(&mut deployment, &arguments)
}

/// Opens a file or directory, and excludes other runs from it.
fn lock(path: &Path) -> Result<File, Error> {
    let file = File::open(path).map_err(Error::file(path))?;
    match file.try_lock() {
        Err(std::fs::TryLockError::WouldBlock) => Err(Error::Locked(path.into())),
        _ => Ok(file),
    }
}

fn deploy(deployment: &mut Deployment, arguments: &Arguments) -> Result<(), Error> {
    servers::check_lookups(deployment.inventory)?;
    if let Some(warning) = checks::voters(deployment.inventory.members().count()) {
        say!("Warning: {warning}.");
    }
    if let Some(warning) = racks::risk(deployment.inventory) {
        say!("Warning: {warning}.");
    }
    if let Some(warning) = checks::users(deployment.inventory, arguments.restore.is_some()) {
        say!("Warning: {warning}.");
    }
    if arguments.restore.is_some() || arguments.recover.is_some() {
        let has_steps = replace_cluster(deployment, arguments)?;
        if has_steps && !arguments.apply {
            return Ok(());
        }
    }
    if arguments.replace_ca && replace_ca(deployment, arguments)? && !arguments.apply {
        return Ok(());
    }
    if arguments.replace_ca && arguments.apply {
        gateways::replace_ca(deployment);
    }
    // Also completes the current stage of a rotation.
    let states = converge(deployment, arguments)?;
    if arguments.rotate_ca {
        rotate(deployment, arguments)?;
    }
    if let Some(warning) = status::overridden_timeouts(deployment.inventory, &states) {
        say!("Warning: {warning}.");
    }
    if !arguments.apply {
        return gateways::converge(deployment, arguments);
    }
    let inventory = deployment.inventory;
    let host = inventory.migrating().or(inventory.members().next());
    let writes = deployment
        .cluster
        .await_write(host.expect("an inventory has a member"))?;
    if !matches!(writes, Writes::BeforeMigration | Writes::CopiedWithoutRoot) {
        deployment.await_backup_process()?;
    }
    // Last, because a repeated command would now begin again.
    for state in states.iter().filter(|state| !state.host.retired) {
        if state.report.value("restored").is_some() {
            deployment.ssh(state.host).run("finish_restore")?;
        }
    }
    if arguments.pause {
        say!(
            "The rotation is paused. Give each client ca.crt and a certificate from --issue, then run --rotate-ca again."
        );
    } else if arguments.rotate_ca {
        rotation::finish(&deployment.certificates.directory)?;
    }
    let outcome = match writes {
        Writes::BeforeMigration => "rejects clients and backups until `kontiki migrate start`",
        Writes::Copied => "is a copy until `kontiki migrate finish`",
        Writes::CopiedWithoutRoot => {
            "is a copy until `kontiki migrate finish`. Until then its backups fail, because the members have no \
             certificate (migrate-cert-file) that the source accepts as root. Keep the source's own backups. \
             Commands need --user meanwhile"
        }
        _ => "serves",
    };
    let certificates = &deployment.certificates;
    let operator = certificates.trust_servers(inventory, certificates.operator()?)?;
    say!("The cluster {outcome}. For etcdctl, kontiki ctl, kontiki tune and kontiki-load:");
    print_variables(inventory, &operator);
    gateways::converge(deployment, arguments)
}

fn print_variables(inventory: &Inventory, client: &ClientFiles) {
    let urls: Vec<String> = inventory.members().map(|host| host.endpoint()).collect();
    say!("export ETCDCTL_ENDPOINTS={}", shell::quote(&urls.join(",")));
    if let (Some(ca), Some((cert, key))) = (&client.ca_file, &client.own) {
        for (name, path) in [("CACERT", ca), ("CERT", cert), ("KEY", key)] {
            say!("export ETCDCTL_{name}={}", shell::quote_path(path));
        }
    }
}
