//! The command line of `etcdutl`: the commands for files. Unlike etcdctl, it reads no variables.

use std::path::PathBuf;

use clap::{Parser, Subcommand};

use super::{Ignored, maintenance, no_migration, print_version, snapshot, snapshot_file};
use crate::ctl::output::{Format, Printer};
use crate::terminal::failure::{Failure, Outcome};

/// Works on snapshots and data directories. This is Kontiki under the name of etcd's tool
#[derive(Parser)]
#[command(name = "etcdutl")]
pub(crate) struct Etcdutl {
    #[command(subcommand)]
    command: Command,
    /// Output format
    #[arg(long, short, global = true, default_value = "simple")]
    write_out: Format,
    #[arg(long, global = true, hide = true)]
    timeout: Option<String>,
}

#[derive(Subcommand)]
enum Command {
    /// Inspect and restore snapshots
    #[command(subcommand)]
    Snapshot(Snapshot),
    /// Print the hash of the history in a snapshot
    Hashkv(snapshot_file::HashKv),
    /// Accept a data directory of Kontiki, which has no database file to defragment
    Defrag {
        /// Data directory of a member
        #[arg(long, value_name = "DIRECTORY")]
        data_dir: PathBuf,
    },
    /// Print the versions of this program
    Version,
    #[command(hide = true)]
    Migrate(Ignored),
    #[command(hide = true)]
    Backup(Ignored),
    #[command(hide = true)]
    Check(Ignored),
    #[command(hide = true)]
    Completion(Ignored),
}

#[derive(Subcommand)]
enum Snapshot {
    /// Print hash, revision, number of keys and size of a file
    Status { file: PathBuf },
    /// Create the data directory of a new Kontiki member from a file
    Restore(Box<snapshot::Restore>),
}

impl Etcdutl {
    pub(in crate::ctl) fn run(self) -> Outcome {
        if self.timeout.is_some() {
            eprintln!("{}", super::TIMEOUT_WARNING);
        }
        let out = Printer {
            format: self.write_out,
            is_hex: false,
        };
        match self.command {
            Command::Snapshot(Snapshot::Status { file }) => snapshot_file::status(&file, out),
            Command::Snapshot(Snapshot::Restore(restore)) => restore.run(),
            Command::Hashkv(command) => command.run(out),
            Command::Defrag { data_dir } => maintenance::defrag_directory(&data_dir),
            Command::Version => print_version("etcdutl"),
            Command::Migrate(_) => Err(no_migration()),
            Command::Backup(_) => Err(Failure::unsupported(
                "backup copies etcd's own files; `kontiki backup --data-dir` saves snapshots of a stopped member",
            )),
            Command::Check(_) => Err(Failure::unsupported(
                "check examines etcd's v2 store, which Kontiki does not have; `kontiki verify` checks a data directory",
            )),
            Command::Completion(_) => Err(super::no_completion()),
        }
    }
}
