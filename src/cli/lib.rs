//! The command line: runs a member, or a command for operators. Internal to Kontiki, without a stable interface.
//!
//! Owns arguments, terminal output and exit codes. Start reading at `command`, which lists all commands. clap parses
//! them. A member's flags follow Go's rules, so `kontiki_node::config` parses those.

mod command;
mod etcd_names;
pub mod help;
mod syntax;

mod archive;
mod changes;
mod ctl;
mod deploy;
pub mod local_cluster;
mod member;
mod offline;
mod preflight;
pub mod read_mode;
mod restore;
mod tune;

mod limits;
mod output;
mod progress;

use kontiki_node::rpc::advice::metrics;

/// Runs the command that the arguments of this process name.
pub fn run() -> std::process::ExitCode {
    let words = std::env::args_os().skip(1).collect();
    command::run(etcd_names::Program::current(), words)
}
