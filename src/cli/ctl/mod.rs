//! `kontiki ctl`: the commands of etcdctl and etcdutl, with their flags, output and exit codes, and some of our own.
//!
//! Blocks its threads, and starts no server.
//!
//! ```text
//! commands -> flags      global flags and their variables
//!          -> client     endpoints, logins, retries       -> calls   table of requests
//!          -> watches    watches that outlive a member
//!          -> output     simple, table, fields, json, protobuf
//! ```

mod commands;
mod examples;
mod flags;

mod calls;
mod client;
mod watches;

mod failure;
mod keys;
mod output;
mod quoting;
mod terminal;

use std::process::ExitCode;

use clap::Args;
use clap::error::ErrorKind;

pub(crate) use self::examples::with_examples;
use self::failure::{Failure, Outcome};
pub(crate) use self::flags::with_etcdctl_rules;

#[derive(Args)]
pub(crate) struct CommandLine {
    #[command(subcommand)]
    command: commands::Command,
    #[command(flatten)]
    flags: flags::Flags,
}

// `kontiki backup` is short for `kontiki ctl backup`.
#[derive(Args)]
#[group(skip)]
pub(crate) struct Backup {
    #[command(flatten)]
    backup: commands::Backup,
    #[command(flatten)]
    flags: flags::Flags,
}

impl CommandLine {
    pub(crate) fn run(self) -> ExitCode {
        finish(self.command.run(&self.flags))
    }
}

impl Backup {
    pub(crate) fn run(self) -> ExitCode {
        finish(commands::Command::Backup(self.backup).run(&self.flags))
    }
}

/// Prints the help that was requested, or the error in the command line.
pub(crate) fn reject(error: clap::Error) -> ExitCode {
    finish(match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            terminal::print(error.to_string())
        }
        _ => Err(error.into()),
    })
}

fn finish(outcome: Outcome) -> ExitCode {
    let Err(failure) = outcome else {
        return ExitCode::SUCCESS;
    };
    if !matches!(failure, Failure::Silent(_)) {
        eprintln!("Error: {failure}");
    }
    ExitCode::from(failure.exit_code())
}
