//! `kontiki preflight`: checks a host, names the remedies, and measures its disk.
//!
//! Checks only read. `--fix` writes kernel settings that risk neither data nor security, and that a reboot resets.

mod finding;
mod machine;

mod network;
mod storage;
mod system;

mod sync;

#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use finding::{Finding, Verdict};
use kontiki_host::permission;
use kontiki_runtime::io::retransmission;
use machine::Machine;

use crate::terminal::Interrupt;
use crate::terminal::failure::Failure;
use crate::terminal::output::say;

/// Longest measurement.
const SECONDS_MAX: u64 = 3_600;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Data directory of the member. If it does not exist, its nearest parent counts.
    #[arg(long, value_name = "DIRECTORY", default_value = "/var/lib/kontiki")]
    data_dir: PathBuf,
    /// Change the kernel settings that are safe to change, until the next boot. Needs root.
    #[arg(long)]
    fix: bool,
    /// Fail on warnings, too.
    #[arg(long)]
    strict: bool,
    /// Duration of each of the two measurements; 0 skips them.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(..=SECONDS_MAX))]
    seconds: u64,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("cannot use {0}: {1}; name a writable directory with --data-dir")]
    Directory(PathBuf, io::Error),
    #[error("this host does not pass: {}", .0.join(", "))]
    Unfit(Vec<&'static str>),
    #[error(transparent)]
    Signal(#[from] Failure),
}

pub(crate) fn run(arguments: Arguments) -> Result<(), Error> {
    let unusable = |error| {
        let path = &arguments.data_dir;
        Error::Directory(path.clone(), permission::explain(path, error))
    };
    let directory = nearest_directory(&arguments.data_dir).map_err(unusable)?;
    let machine = Machine::at(Path::new("/"));
    let mut findings = vec![system::io_uring()];
    findings.push(network::retransmission(
        &machine,
        retransmission::option_ms(),
    ));
    findings.extend(check_settings(&machine, &directory));
    let space = rustix::fs::statvfs(&directory).map_err(|error| unusable(error.into()))?;
    let space = storage::space(space.f_bavail.saturating_mul(space.f_frsize));
    let has_room = space.verdict != Verdict::Failure;
    findings.push(space);
    for finding in &mut findings {
        if arguments.fix {
            finding.fix(&machine);
        }
        say!("{finding}");
    }
    if arguments.seconds > 0 && has_room {
        let show = |finding| {
            say!("{finding}");
            findings.push(finding);
        };
        // A measurement removes its files before the command exits.
        let interrupt = Interrupt::catch()?;
        let duration = Duration::from_secs(arguments.seconds);
        let measured = sync::check(&directory, duration, &interrupt, show);
        if interrupt.is_raised() {
            return Err(Failure::error("a signal has interrupted the measurement").into());
        }
        measured.map_err(unusable)?;
    }
    let failed: Vec<_> = findings
        .iter()
        .filter(|finding| {
            finding.verdict == Verdict::Failure
                || arguments.strict && finding.verdict == Verdict::Warning
        })
        .map(|finding| finding.topic)
        .collect();
    if failed.is_empty() {
        Ok(())
    } else {
        Err(Error::Unfit(failed))
    }
}

/// Runs all checks that need only `/proc` and `/sys`.
fn check_settings(machine: &Machine, directory: &Path) -> Vec<Finding> {
    let mut findings = system::check(machine);
    findings.extend(storage::check(machine, directory));
    findings
}

/// Returns the longest part of `path` that exists, without symbolic links.
fn nearest_directory(path: &Path) -> io::Result<PathBuf> {
    for ancestor in std::path::absolute(path)?.ancestors() {
        match ancestor.canonicalize() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Ok(found) if !found.is_dir() => break,
            found => return found,
        }
    }
    Err(io::ErrorKind::NotADirectory.into())
}
