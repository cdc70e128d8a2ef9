//! The command line: runs a member, or a command for operators. Internal to Kontiki, without a stable interface.
//!
//! Owns arguments, terminal output and exit codes. Start reading at `command`, which lists all commands. clap parses
//! them. A member's flags follow Go's rules, so `kontiki_node::config` parses those.
//!
//! A module uses only those in the groups below its own.

/// Replaces the standard macro in all commands, because that panics if standard error is a closed pipe or a full disk.
macro_rules! eprintln {
    ($($format:tt)+) => {
        $crate::terminal::output::print_error(format_args!($($format)+))
    };
}

mod command;

mod deploy;
mod tune;

mod ctl;
mod history;

mod backup;
mod gateway;
mod member;
mod migrate;
mod preflight;
pub mod read_mode;

mod changes;
mod connect;

mod etcd_names;
mod terminal;

pub use self::command::help;
pub use self::member::local_cluster;

/// Runs the command that the arguments of this process name.
pub fn run() -> std::process::ExitCode {
    let words = std::env::args_os().skip(1).collect();
    terminal::output::check_output(command::run(etcd_names::Program::current(), words))
}
