//! Subcommands that load given servers, except `lease`: their own flags, and their workloads.

use super::load::LoadArguments;
use crate::flags::{Failure, within};
use crate::workload::{KUBE_MIX, Kind, PrefixLoad};

/// Command line of `get`.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct GetArguments {
    /// Allows old data from any member.
    #[arg(long)]
    serializable: bool,
    #[command(flatten)]
    load: LoadArguments,
}

/// Command line of `range`.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct RangeArguments {
    /// Keys of one range.
    #[arg(long, default_value_t = 100)]
    range_keys: u64,
    #[command(flatten)]
    get: GetArguments,
}

/// Command line of `mixed`: how often each operation is chosen, relative to the others.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct MixedArguments {
    /// Puts.
    #[arg(long, default_value_t = 0, value_name = "WEIGHT")]
    put: u32,
    /// Reads of one key.
    #[arg(long, default_value_t = 0, value_name = "WEIGHT")]
    get: u32,
    /// Reads of many keys.
    #[arg(long, default_value_t = 0, value_name = "WEIGHT")]
    range: u32,
    /// Compare-and-swaps.
    #[arg(long, default_value_t = 0, value_name = "WEIGHT")]
    txn: u32,
    /// Deletions.
    #[arg(long, default_value_t = 0, value_name = "WEIGHT")]
    delete: u32,
    #[command(flatten)]
    reads: RangeArguments,
}

/// Command line of `kontiki-load watch`.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct WatchArguments {
    /// Number of watchers, over all connections.
    #[arg(long, default_value_t = 100)]
    watchers: u64,
    /// Number of watched keys. All puts go to them. 0: each watcher watches the whole key space.
    #[arg(long, default_value_t = 1)]
    watched_keys: u64,
    /// Watch streams of one connection.
    #[arg(long, default_value_t = 1)]
    watch_streams: u64,
    #[command(flatten)]
    load: LoadArguments,
}

/// Command line of `kontiki-load kube`.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct KubeArguments {
    /// Watchers of the whole key space, like the caches of the API server.
    #[arg(long, default_value_t = 10)]
    watchers: u64,
    /// Keys of one list.
    #[arg(long, default_value_t = 500)]
    list_keys: u64,
    /// Number of renewed leases.
    #[arg(long, default_value_t = 100)]
    leases: u64,
    #[command(flatten)]
    load: LoadArguments,
}

pub(super) fn write(kind: Kind, load: &LoadArguments) -> Result<(), Failure> {
    let mut workload = load.workload(vec![(kind, 1.0)]);
    // Deletions need existing keys.
    workload.fill |= kind == Kind::Delete;
    load.run(workload)
}

pub(super) fn get(arguments: &GetArguments) -> Result<(), Failure> {
    let mut workload = arguments.load.workload(vec![(Kind::Get, 1.0)]);
    workload.serializable = arguments.serializable;
    arguments.load.run(workload)
}

/// Runs a mix that may contain ranges.
pub(super) fn range(mix: Vec<(Kind, f64)>, arguments: &RangeArguments) -> Result<(), Failure> {
    let mut workload = arguments.get.load.workload(mix);
    workload.serializable = arguments.get.serializable;
    workload.range_keys = arguments.range_keys.max(1);
    arguments.get.load.run(workload)
}

pub(super) fn mixed(arguments: &MixedArguments) -> Result<(), Failure> {
    let mut mix = vec![
        (Kind::Put, arguments.put),
        (Kind::Get, arguments.get),
        (Kind::Range, arguments.range),
        (Kind::Txn, arguments.txn),
        (Kind::Delete, arguments.delete),
    ];
    mix.retain(|(_, weight)| *weight > 0);
    if mix.is_empty() {
        return Err("give the weight of at least one operation, such as --put 20 --get 80".into());
    }
    for (kind, weight) in &mix {
        within(&format!("--{kind}"), *weight, 0..=1_000_000)?;
    }
    let mix = mix.into_iter().map(|(kind, weight)| (kind, weight.into()));
    range(mix.collect(), &arguments.reads)
}

pub(super) fn watch(arguments: &WatchArguments) -> Result<(), Failure> {
    let mut workload = arguments.load.workload(vec![(Kind::Put, 1.0)]);
    workload.watch_streams = arguments.watch_streams.max(1);
    workload.watched_keys = arguments.watched_keys;
    if workload.watched_keys > 0 {
        workload.keys.count = workload.watched_keys;
    }
    arguments.load.run(watched(workload, arguments.watchers))
}

pub(super) fn kube(arguments: &KubeArguments) -> Result<(), Failure> {
    let mut workload = arguments.load.workload(KUBE_MIX.to_vec());
    workload.range_keys = arguments.list_keys.max(1);
    workload.leases = arguments.leases.max(1);
    arguments.load.run(watched(workload, arguments.watchers))
}

/// Adds watchers, and makes room in each value for the planned start of its put.
fn watched(mut workload: PrefixLoad, watchers: u64) -> PrefixLoad {
    workload.watchers = watchers;
    workload.add_room_for_stamps();
    workload
}
