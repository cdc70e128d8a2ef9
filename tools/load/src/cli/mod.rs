//! Command line: the subcommands, the flags of loads, and the destinations of results.

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use rustix::process::{Resource, getrlimit, setrlimit};

use crate::output::note;
use crate::workload::Kind;
use crate::{benchmark, capture, compare, elections, failover, generators, slow};

use load::LoadArguments;
use outputs::{Outputs, RunOutputs};

mod against;
mod check;
mod clean;
mod cluster;
mod hosts;
mod lease;
mod load;
mod operations;
mod outputs;
mod report;
mod require;
mod run;

/// Load generator for any etcd v3 endpoint. Measures latency, errors, and the cost of the servers.
#[derive(Debug, Parser)]
#[command(name = "kontiki-load", version, max_term_width = 100)]
struct CommandLine {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Writes keys.
    Put(LoadArguments),
    /// Reads keys one by one.
    Get(operations::GetArguments),
    /// Reads ranges of keys.
    Range(operations::RangeArguments),
    /// Compare-and-swap: writes a key if it has not changed since the last read, else reads it.
    Txn(LoadArguments),
    /// Deletes keys.
    Delete(LoadArguments),
    /// Several kinds of operations with weights.
    Mixed(operations::MixedArguments),
    /// Writes watched keys, and measures the latency of the events.
    Watch(operations::WatchArguments),
    /// Grants or renews leases, or measures their expiry.
    Lease(lease::Arguments),
    /// A mix like that of a Kubernetes API server: guarded updates, reads, lists, watches, leases.
    Kube(operations::KubeArguments),
    /// Observes a cluster, and prints its workload as a file for `run`. Only reads.
    Capture(capture::Spec),
    /// Runs the workload of a file, at its rates or at a multiple of them.
    Run(LoadArguments<run::FileArguments>),
    /// Deletes the keys that loads have written.
    Clean(clean::Arguments),
    /// Measures a deployed cluster and its hosts, and writes one report.
    Benchmark {
        #[command(flatten)]
        both: WithOutputs<benchmark::Spec, Outputs>,
        #[command(flatten)]
        guard: require::Guard,
    },
    #[command(hide = true)]
    Generate,
    /// Compares kontiki with etcd in alternating runs.
    Compare(WithOutputs<compare::Spec, RunOutputs>),
    /// Kills, stops or isolates members under load, and measures the recovery.
    Failover(WithOutputs<failover::Spec, Outputs>),
    #[command(hide = true)]
    AfterFailover(failover::Restore),
    /// Counts spurious elections under puts, compactions and a busy machine.
    Elections(WithOutputs<elections::Spec, Outputs>),
    /// Slows or stops a follower, and measures the effect on the other members.
    SlowFollower(WithOutputs<slow::Spec, Outputs>),
    /// Checks a recorded history for linearizability.
    Check(check::Arguments),
    /// Renders saved results.
    Report(report::Arguments),
}

#[derive(Debug, clap::Args)]
struct WithOutputs<S: clap::Args, O: clap::Args> {
    #[command(flatten)]
    spec: S,
    #[command(flatten)]
    outputs: O,
}

/// Runs the subcommand. A failure is one line on stderr and exit code 1; a wrong command line is exit code 2.
pub fn main() -> ExitCode {
    raise_descriptor_limit();
    let mut code = ExitCode::SUCCESS;
    let done = match CommandLine::parse().command {
        Command::Put(arguments) => operations::write(Kind::Put, &arguments),
        Command::Get(arguments) => operations::get(&arguments),
        Command::Range(arguments) => operations::range(vec![(Kind::Range, 1.0)], &arguments),
        Command::Txn(arguments) => operations::write(Kind::Txn, &arguments),
        Command::Delete(arguments) => operations::write(Kind::Delete, &arguments),
        Command::Mixed(arguments) => operations::mixed(&arguments),
        Command::Watch(arguments) => operations::watch(&arguments),
        Command::Lease(arguments) => lease::run(&arguments),
        Command::Kube(arguments) => operations::kube(&arguments),
        Command::Capture(spec) => {
            load::stop_at_signals().and_then(|stop| capture::run(&spec, &stop))
        }
        Command::Run(arguments) => run::run(arguments),
        Command::Benchmark { both, guard } => cluster::benchmark(&both.spec, both.outputs, &guard),
        Command::Generate => generators::serve(),
        Command::Compare(both) => cluster::compare(&both.spec, &both.outputs),
        Command::Failover(both) => cluster::failover(&both.spec, &both.outputs),
        Command::AfterFailover(restore) => restore.run(),
        Command::Elections(both) => cluster::experiment(&both.spec, &both.outputs),
        Command::SlowFollower(both) => cluster::experiment(&both.spec, &both.outputs),
        Command::Clean(arguments) => clean::run(&arguments),
        Command::Check(arguments) => check::run(&arguments).map(|own| code = own),
        Command::Report(arguments) => report::run(&arguments),
    };
    match done {
        Ok(()) => code,
        Err(failure) => {
            note(format_args!("kontiki-load: {failure}"));
            ExitCode::FAILURE
        }
    }
}

/// Each connection needs a file descriptor, and the usual soft limit is 1,024.
fn raise_descriptor_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    let _a_failed_connection_shows_a_refusal = setrlimit(Resource::Nofile, limit);
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    /// Goal: no subcommand has a flag twice, or refers to a missing one.
    #[test]
    fn flags_are_consistent() {
        super::CommandLine::command().debug_assert();
    }
}
