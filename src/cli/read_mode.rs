//! `kontiki read-mode`: prints how members confirm linearizable reads, or changes it.
//!
//! Blocks the main thread and starts no server. `raft` defines the modes, `rpc` the calls.

use std::io::{self, Write as _};

use kontiki_engine::base::url::Url;
use kontiki_engine::raft::ReadMode;
use kontiki_node::config::{ClientAccess, ReadModeCommand};
use kontiki_node::rpc::client::{self, ClientError};

/// Reason why members did not answer or did not change the mode.
#[derive(Debug, thiserror::Error)]
pub enum ReadModeError {
    /// A single member failed.
    #[error("{member}: {source}")]
    Member {
        /// Client URL of the member.
        member: Url,
        /// The error of the call.
        source: ClientError,
    },
    /// Several members failed; the error of each was printed.
    #[error("{failed} of {asked} members did not answer")]
    Several {
        /// Number of members that failed.
        failed: usize,
        /// Number of members that were called.
        asked: usize,
    },
}

/// Runs the command and prints the responses.
///
/// # Errors
/// See [`ReadModeError`].
pub fn run(command: &ReadModeCommand) -> Result<(), ReadModeError> {
    match command.wanted {
        None => show(&command.endpoints, &command.access),
        Some(mode) => change(&command.endpoints, &command.access, mode),
    }
}

/// Prints the mode of each member, because a member that lags may still have the old one.
fn show(members: &[Url], access: &ClientAccess) -> Result<(), ReadModeError> {
    let mut failures = Vec::new();
    for member in members {
        match client::read_mode(member, access) {
            Ok(mode) => say(&format!("{member}: {mode}")),
            Err(source) => failures.push(ReadModeError::Member {
                member: member.clone(),
                source,
            }),
        }
    }
    fail(failures, members.len())
}

/// Changes the mode through the first member that accepts the call.
fn change(members: &[Url], access: &ClientAccess, wanted: ReadMode) -> Result<(), ReadModeError> {
    let mut failures = Vec::new();
    for member in members {
        match client::set_read_mode(member, access, wanted) {
            Ok(mode) => {
                say(&format!("the whole cluster: {mode}"));
                return Ok(());
            }
            Err(source) => failures.push(ReadModeError::Member {
                member: member.clone(),
                source,
            }),
        }
    }
    fail(failures, members.len())
}

/// Returns a single failure as it is. Prints several, and returns their number.
fn fail(mut failures: Vec<ReadModeError>, asked: usize) -> Result<(), ReadModeError> {
    let failed = failures.len();
    match failures.pop() {
        None => Ok(()),
        Some(only) if failed == 1 => Err(only),
        Some(last) => {
            for failure in failures.iter().chain([&last]) {
                eprintln!("kontiki: {failure}");
            }
            Err(ReadModeError::Several { failed, asked })
        }
    }
}

/// Prints a line. Ignores errors, because a reader such as `head` may close early.
fn say(line: &str) {
    let _ = writeln!(io::stdout().lock(), "{line}");
}
