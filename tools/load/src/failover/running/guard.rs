//! Change that is undone even if this program is killed.
//!
//! A shell in a process group of its own, here or behind ssh, makes the change and undoes it when its input ends.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use crate::flags::Failure;

/// Running shell. Dropping it undoes the change, and waits for that.
pub(crate) struct Guard {
    shell: Child,
    output: BufReader<ChildStdout>,
    /// Name of the change in errors.
    what: String,
}

impl Guard {
    /// Returns the arguments of `sh` for two commands. After `time_max` the change is undone in any case.
    pub(super) fn arguments(change: &str, undo: &str, time_max: Option<Duration>) -> [String; 6] {
        let seconds = time_max.map_or(0, |time| time.as_secs().max(1)).to_string();
        [
            "-c",
            include_str!("guard.sh"),
            "guard",
            change,
            undo,
            &seconds,
        ]
        .map(str::to_owned)
    }

    /// Starts a command that runs `sh` with [`Guard::arguments`]. Changes nothing yet.
    pub(super) fn start(command: &mut Command, what: String) -> Result<Guard, Failure> {
        let started = command
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn();
        let mut shell = started.map_err(|error| format!("cannot run sh for {what}: {error}"))?;
        let output = BufReader::new(shell.stdout.take().expect("it is piped"));
        let mut guard = Guard {
            shell,
            output,
            what,
        };
        guard.wait_for("guard:ready")?;
        Ok(guard)
    }

    /// Makes the change.
    pub(in crate::failover) fn begin(&mut self) -> Result<(), Failure> {
        // Ignore errors: a shell that has exited prints nothing.
        let _ = self
            .shell
            .stdin
            .as_mut()
            .expect("it is piped")
            .write_all(b"\n");
        self.wait_for("guard:begun")
    }

    /// Undoes the change.
    pub(crate) fn end(mut self) -> Result<(), Failure> {
        // `wait` closes the input.
        let is_undone = self.shell.wait()?.success();
        is_undone.ok_or_else(|| format!("cannot undo {}; do that by hand", self.what).into())
    }

    fn wait_for(&mut self, mark: &str) -> Result<(), Failure> {
        // A login shell may print lines of its own.
        let mut lines = (&mut self.output).split(b'\n').map_while(Result::ok);
        let what = &self.what;
        (lines.any(|line| line.ends_with(mark.as_bytes())))
            .ok_or_else(|| format!("the command for {what} failed; see its output above").into())
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        // Ignore errors: the shell has printed them.
        let _ = self.shell.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a change is undone after an error, and at the time limit while the input is open, as after a lost network.
    #[test]
    fn undoes_without_a_request() {
        for (change, begins) in [("false", false), ("true", true)] {
            let home = tempfile::tempdir().expect("a directory");
            let mut command = Command::new("sh");
            command.current_dir(&home).args(Guard::arguments(
                change,
                "touch undone",
                Some(Duration::ZERO),
            ));
            let mut guard = Guard::start(&mut command, String::new()).expect("a shell");
            assert_eq!(guard.begin().is_ok(), begins);
            guard.wait_for("more").expect_err("the shell exits");
            assert!(home.path().join("undone").exists());
        }
    }
}
