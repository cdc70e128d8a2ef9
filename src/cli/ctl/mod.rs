//! `kontiki ctl`: the commands of etcdctl and etcdutl, with their flags, output and exit codes, and some of our own.
//!
//! Part of the program and not of the library. Blocks its threads, and starts no server.
//!
//! ```text
//! commands -> flags      global flags and their variables
//!          -> client     endpoints, logins, retries       -> calls   table of requests
//!          -> watches    watches that outlive a member
//!          -> output     simple, table, fields, json, protobuf
//! ```

mod commands;
mod flags;

mod calls;
mod client;
mod watches;

mod failure;
mod keys;
mod metrics;
mod output;
mod quoting;
mod terminal;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Parser;

use self::failure::{Failure, Outcome};

/// The word on the command line.
pub(crate) const CTL: &str = "ctl";

/// Commands of etcdctl and etcdutl, for Kontiki and etcd
#[derive(Parser)]
#[command(name = "kontiki ctl", bin_name = "kontiki ctl")]
struct CommandLine {
    #[command(subcommand)]
    command: commands::Command,
    #[command(flatten)]
    flags: flags::Flags,
}

/// Runs the words after `ctl`. Keys and values among them need not be UTF-8.
pub(crate) fn run(words: impl Iterator<Item = OsString>) -> ExitCode {
    let Err(failure) = parse_and_run(words) else {
        return ExitCode::SUCCESS;
    };
    if !matches!(failure, Failure::Silent(_)) {
        eprintln!("Error: {failure}");
    }
    ExitCode::from(failure.exit_code())
}

fn parse_and_run(words: impl Iterator<Item = OsString>) -> Outcome {
    match flags::parse::<CommandLine>(words) {
        Ok(line) => line.command.run(&line.flags),
        Err(help) if flags::is_help(&help) => terminal::print(help.to_string()),
        Err(error) => Err(error.into()),
    }
}
