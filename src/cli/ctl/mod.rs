//! `kontiki ctl`: the commands of etcdctl and etcdutl, with their flags, output and exit codes, and some of our own.
//!
//! Blocks its threads, and starts no server. `commands` makes the calls, and `output` has the formats.

mod commands;
mod examples;
pub(crate) mod timeouts;

mod output;
pub(crate) mod quota;
mod quoting;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{Args, CommandFactory as _};

use self::commands::Etcdutl;
pub(crate) use self::examples::with_examples;
pub(crate) use self::output::Table;
use crate::backup::follow;
use crate::connect::flags;
use crate::terminal;
use crate::terminal::failure::{Failure, finish};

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
    backup: crate::backup::save::Backup,
    #[command(flatten)]
    follow: follow::FollowFlags,
    #[command(flatten)]
    flags: flags::Flags,
}

// `kontiki explain` is short for `kontiki ctl explain`.
#[derive(Args)]
#[group(skip)]
pub(crate) struct Explain {
    #[command(flatten)]
    explain: commands::Explain,
    #[command(flatten)]
    flags: flags::Flags,
}

impl CommandLine {
    /// `usage` returns the help of `ctl`.
    pub(crate) fn run(self, usage: fn() -> String) -> ExitCode {
        finish(self.command.run(&self.flags, usage))
    }
}

impl Explain {
    pub(crate) fn run(self, usage: fn() -> String) -> ExitCode {
        finish(commands::Command::Explain(self.explain).run(&self.flags, usage))
    }
}

impl Backup {
    pub(crate) fn run(self) -> ExitCode {
        if self.follow.follow {
            return finish(self.follow.run(&self.backup.directory, &self.flags));
        }
        commands::warn_of_timeout(&self.flags);
        finish(self.backup.run(&self.flags))
    }
}

/// Runs the command line of the program under the name `etcdctl`.
pub(crate) fn run_as_etcdctl(
    tree: &clap::Command,
    words: Vec<OsString>,
    usage: fn() -> String,
) -> ExitCode {
    // A script for the v2 API would read and write other keys, without an error.
    if flags::variable("ETCDCTL_API").is_some_and(|api| api == "2") {
        return finish(Err(Failure::unsupported(
            "ETCDCTL_API=2: this etcdctl has only the v3 API, whose keys are separate. Unset the variable, or use the \
             etcdctl of etcd 3.5 with members that have --enable-v2",
        )));
    }
    let ctl = tree.find_subcommand("ctl").expect("a known command");
    flags::parse_with(ctl.clone().bin_name("etcdctl"), words)
        .map_or_else(reject, |line: CommandLine| line.run(usage))
}

/// Runs the command line of the program under the name `etcdutl`.
pub(crate) fn run_as_etcdutl(words: Vec<OsString>) -> ExitCode {
    let command = flags::with_cobra_rules(Etcdutl::command().bin_name("etcdutl"));
    let command = flags::with_help_layout(command);
    flags::parse_with(command, words).map_or_else(reject, |line: Etcdutl| finish(line.run()))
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
