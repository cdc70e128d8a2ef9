//! List of the commands. Each family has a file with its flags, its calls and its simple output.

mod kv;
mod txn;
mod watch;

mod copy_v2;
mod lease;
mod lock;
mod mirror;

mod endpoint;
mod maintenance;
mod member;
mod snapshot;
mod snapshot_file;

mod role;
mod user;

mod etcdutl;

mod check;
mod explain;
mod shards;
mod top;
mod usage;

use clap::{Args, Subcommand};
use kontiki_node::config::{ETCD_VERSION, KONTIKI_VERSION};

pub(super) use self::etcdutl::Etcdutl;
pub(super) use self::explain::Explain;
use crate::backup::save::Backup;
use crate::connect::flags::Flags;
use crate::terminal::failure::{Failure, Outcome};
use crate::terminal::print;

const TIMEOUT_WARNING: &str = "Warning: --timeout has no effect: snapshots are read without a lock";

#[derive(Subcommand)]
pub(super) enum Command {
    #[command(flatten)]
    Kv(kv::Operation),
    /// Run a transaction from standard input: comparisons, requests for success, requests for failure
    Txn(txn::Txn),
    /// Discard the history before a revision
    Compaction(kv::Compaction),
    /// Print the changes of keys as they happen
    Watch(watch::Watch),
    /// Grant, renew, show and revoke leases
    #[command(subcommand)]
    Lease(lease::Lease),
    /// Hold a lock while a command runs, or until a signal
    Lock(lock::Lock),
    /// Take part in an election, or print its leaders
    Elect(lock::Elect),
    /// Copy keys to another cluster, and keep them current
    MakeMirror(mirror::Mirror),
    /// Copy the keys of the v2 API to another cluster, with their TTLs
    CopyV2(copy_v2::CopyV2),
    /// Show and change the members
    #[command(subcommand)]
    Member(member::Member),
    /// Print the health, status or hash of each endpoint
    Endpoint(endpoint::Endpoint),
    /// Show and clear alarms
    #[command(subcommand)]
    Alarm(maintenance::Alarm),
    /// Defragment each endpoint; a member of Kontiki has nothing to do
    Defrag(maintenance::Defrag),
    /// Transfer the leadership to a member
    MoveLeader(member::MoveLeader),
    /// Prepare the cluster for an older version
    #[command(subcommand)]
    Downgrade(maintenance::Downgrade),
    /// Save, inspect and restore snapshots
    #[command(subcommand)]
    Snapshot(snapshot::Snapshot),
    /// Print the hash of the history in a snapshot
    Hashkv(snapshot_file::HashKv),
    /// Turn authentication on and off
    #[command(subcommand)]
    Auth(user::Auth),
    /// Show and change users
    #[command(subcommand)]
    User(user::User),
    /// Show and change roles
    #[command(subcommand)]
    Role(role::Role),
    /// Run a load test against the cluster
    #[command(subcommand)]
    Check(check::Check),
    /// Show the shards, as a member sees them
    Shards,
    /// Save a snapshot of each shard in a new directory, for `kontiki restore`
    Backup(Backup),
    /// Show the live activity of the members
    Top(top::Top),
    /// Show the sizes by prefix, and the busiest prefixes, keys and clients
    Usage(usage::Usage),
    /// Explain why a member is not ready, or why requests were slow
    Explain(Explain),
    /// Print the versions of this program
    Version,
    #[command(hide = true)]
    Options,
    #[command(hide = true)]
    Migrate(Ignored),
    #[command(hide = true)]
    Completion(Ignored),
}

#[derive(Args)]
pub(super) struct Ignored {
    #[arg(allow_hyphen_values = true)]
    words: Vec<String>,
}

impl Command {
    pub(super) fn run(self, flags: &Flags, usage: fn() -> String) -> Outcome {
        warn_of_timeout(flags);
        let out = flags.printer();
        match self {
            Command::Kv(command) => command.run(flags.client()?, out),
            Command::Txn(command) => command.run(flags.patient_client()?, out),
            Command::Compaction(command) => command.run(flags.client()?),
            Command::Watch(command) => command.run(flags.client()?, out),
            Command::Lease(
                command @ (lease::Lease::Grant { .. } | lease::Lease::Revoke { .. }),
            ) => command.run(flags.client()?, out),
            Command::Lease(command) => command.run(flags.patient_client()?, out),
            Command::Lock(command) => command.run(flags.patient_client()?, out),
            Command::Elect(command) => command.run(flags.patient_client()?, out),
            Command::MakeMirror(command) => command.run(flags),
            Command::CopyV2(command) => command.run(flags),
            Command::Member(command) => command.run(flags.client()?, out),
            Command::Endpoint(command) => command.run(flags.client()?, out),
            Command::Alarm(command) => command.run(flags.client()?, out),
            Command::Defrag(command) => command.run(flags.client()?),
            Command::MoveLeader(command) => command.run(flags.client()?, out),
            Command::Downgrade(command) => command.run(flags.client()?, out),
            Command::Snapshot(command) => command.run(flags),
            Command::Hashkv(command) => command.run(out),
            Command::Auth(command) => command.run(flags.client()?, out),
            Command::User(command) => command.run(flags.patient_client()?, out),
            Command::Role(command) => command.run(flags.patient_client()?, out),
            Command::Check(command) => command.run(flags.client()?),
            Command::Shards => shards::show(flags.client()?, out),
            Command::Backup(backup) => backup.run(flags),
            Command::Top(command) => command.run(flags.client()?, out),
            Command::Usage(command) => command.run(flags),
            Command::Explain(command) => command.run(flags.client()?, out),
            Command::Version => print_version("etcdctl"),
            Command::Options => print(usage()),
            Command::Migrate(_) => Err(no_migration()),
            Command::Completion(_) => Err(no_completion()),
        }
    }
}

pub(super) fn warn_of_timeout(flags: &Flags) {
    if flags.timeout.is_some() {
        eprintln!("{TIMEOUT_WARNING}");
    }
}

fn print_version(program: &str) -> Outcome {
    let (api, _patch) = ETCD_VERSION
        .rsplit_once('.')
        .expect("a version has three parts");
    print(format!(
        "{program} version: {ETCD_VERSION}\nAPI version: {api}\nKontiki release: {KONTIKI_VERSION}\n"
    ))
}

fn no_migration() -> Failure {
    Failure::unsupported(
        "migrate changes a data directory of etcd, which Kontiki does not use; `snapshot restore` imports its data",
    )
}

fn no_completion() -> Failure {
    Failure::unsupported(
        "completion: shells complete whole programs, and `kontiki completion` prints the script for this one",
    )
}
