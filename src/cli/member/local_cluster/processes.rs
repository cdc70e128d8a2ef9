//! Processes of the members of a local cluster, and the signals that stop them.
//!
//! Each member has a process group of its own, so signals from the terminal come here and are forwarded. A member is
//! signalled only before it is reaped, so its pid cannot belong to another process.

use std::fmt;
use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use kontiki_engine::base::Instant;
use kontiki_host::clock::{Clock, pause};
use rustix::process::{Pid, Signal, kill_process};
use signal_hook::consts::signal::{SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use signal_hook::iterator::Signals;

use super::{LocalClusterError, LocalMember, PROBE_INTERVAL, file_error};

/// Time in which a second signal belongs to the same request: `timeout` signals both the process and its group.
const SAME_REQUEST: Duration = Duration::from_millis(500);
/// Time for members to exit after a failed start, before they are killed.
const STOP_TIME_MAX: Duration = Duration::from_secs(10);
/// Log lines shown of a member that failed.
const SHOWN_LINES: usize = 3;
/// Size of a few log lines and a backtrace.
const TAIL_BYTES: u64 = 32 * 1_024;

/// Members that are not reaped yet. Dropping this stops them.
pub(super) struct Processes {
    pub(super) program: PathBuf,
    pub(super) running: Vec<Process>,
    signals: Signals,
    clock: Clock,
    /// Time of the last request to stop.
    stop_requested_at: Option<Instant>,
}

pub(super) struct Process {
    pub(super) plan: LocalMember,
    child: Child,
    /// Size of the log before this start.
    log_start: u64,
}

impl Processes {
    /// Catches signals before the first member starts, because a signal must reach all members.
    pub(super) fn new(program: PathBuf) -> io::Result<Processes> {
        // Closing the terminal stops the cluster, unless it runs under `nohup`.
        let hangup = (!ignores_hangups()).then_some(SIGHUP);
        let caught = [SIGTERM, SIGINT, SIGQUIT, SIGCHLD];
        Ok(Processes {
            program,
            running: Vec::new(),
            signals: Signals::new(caught.into_iter().chain(hangup))?,
            clock: Clock::new(),
            stop_requested_at: None,
        })
    }

    pub(super) fn start(&mut self, plan: LocalMember) -> Result<(), LocalClusterError> {
        let log = File::options().create(true).append(true).open(&plan.log);
        let log = log.map_err(file_error("open", &plan.log))?;
        let log_start = log.metadata()?.len();
        let child = Command::new(&self.program)
            .args(&plan.words)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .process_group(0)
            .spawn()
            .map_err(file_error("start", &self.program))?;
        self.running.push(Process {
            plan,
            child,
            log_start,
        });
        Ok(())
    }

    /// Removes a member that has exited, if there is one.
    pub(super) fn reap(&mut self) -> io::Result<Option<(Process, ExitStatus)>> {
        for index in 0..self.running.len() {
            if let Some(status) = self.running[index].child.try_wait()? {
                return Ok(Some((self.running.remove(index), status)));
            }
        }
        Ok(None)
    }

    /// Forwards pending requests to stop, and returns whether there was one. After a second request members exit at
    /// once. With `blocks`, first waits for a signal or for the exit of a member.
    pub(super) fn forward_signals(&mut self, blocks: bool) -> bool {
        let pending = match blocks {
            true => self.signals.wait(),
            false => self.signals.pending(),
        };
        let signal = match pending.filter(|number| *number != SIGCHLD).min() {
            None => return false,
            Some(SIGINT) => Signal::INT,
            Some(_) => Signal::TERM,
        };
        let now = self.clock.now();
        let last = self.stop_requested_at;
        if last.is_none_or(|last| now.since(last) >= SAME_REQUEST) {
            self.stop_requested_at = Some(now);
            self.signal(signal);
        }
        true
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stop_requested_at.is_some()
    }

    /// Stops all members and waits for their exit, because a remaining member would hold its ports and directory. Kills
    /// them after `timeout`, or when a signal arrives.
    fn stop(&mut self, timeout: Duration) {
        self.signal(Signal::TERM);
        let deadline = self.clock.now() + timeout;
        while !self.running.is_empty() && self.clock.now() < deadline {
            if self.forward_signals(false) {
                break;
            }
            if !matches!(self.reap(), Ok(Some(_))) {
                pause(PROBE_INTERVAL);
            }
        }
        self.signal(Signal::KILL);
        for mut member in self.running.drain(..) {
            let _ = member.child.wait();
        }
    }

    fn signal(&self, signal: Signal) {
        for member in &self.running {
            // Cannot fail for a child that is not reaped.
            let _ = kill_process(Pid::from_child(&member.child), signal);
        }
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        self.stop(STOP_TIME_MAX);
    }
}

impl Process {
    /// Returns the last lines that this process has logged, each indented and after a line break.
    pub(super) fn last_log_lines(&self) -> String {
        let mut bytes = Vec::new();
        // An unreadable log has no lines to show.
        let _ = File::open(&self.plan.log).and_then(|mut file| {
            let tail = file.metadata()?.len().saturating_sub(TAIL_BYTES);
            file.seek(io::SeekFrom::Start(tail.max(self.log_start)))?;
            file.take(TAIL_BYTES).read_to_end(&mut bytes)
        });
        // Indented lines belong to a backtrace; the line above says more.
        let lines: Vec<String> = String::from_utf8_lossy(&bytes)
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with(' '))
            .map(|line| format!("\n  {line}"))
            .collect();
        lines[lines.len().saturating_sub(SHOWN_LINES)..].concat()
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (pid {})", self.plan.name, self.child.id())
    }
}

/// Returns whether this process was started with SIGHUP ignored.
fn ignores_hangups() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask >> (SIGHUP - 1) & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: after a failed start no member is left, not even a member that ignores SIGTERM, so the next start finds
    /// ports and directories free.
    #[test]
    fn no_member_is_left_of_a_failed_start() {
        let home = tempfile::tempdir().expect("a directory");
        let mut members = Processes::new("sh".into()).expect("signals are caught");
        let ignores_term = home.path().join("ignores-term");
        let script = format!(
            "trap '' TERM; : > {}; while :; do sleep 1; done",
            ignores_term.display()
        );
        let plan = |log: &str| LocalMember {
            name: "m".into(),
            endpoint: String::new(),
            words: vec!["-c".into(), script.clone()],
            log: home.path().join(log),
        };
        members.start(plan("m1.log")).expect("it starts");
        let second = members.start(plan("missing/m2.log"));
        second.expect_err("its log cannot be created");
        while !ignores_term.exists() {
            std::thread::yield_now();
        }
        let pid = members.running[0].child.id();
        assert!(members.reap().expect("a child").is_none(), "it still runs");
        members.stop(Duration::from_millis(50));
        let left = PathBuf::from(format!("/proc/{pid}"));
        assert!(!left.exists(), "{} is left", left.display());
    }
}
