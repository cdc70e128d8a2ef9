//! The process of one generator, as its controller sees it: here, or behind ssh.

use std::io::{self, BufRead as _, BufReader, Read as _};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender, TryRecvError};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};

use kontiki_client::shell::quote;
use kontiki_client::ssh::{self, EXIT_SSH};

use super::protocol::{self, BEAT_INTERVAL, GREETING, Notice, Order, RoundTrips, SILENCE_MAX};
use crate::locked;

/// Longest time from the start of ssh to the generator's first line.
const LOGIN_TIME_MAX: Duration = Duration::from_secs(60);
/// Time for a generator to exit by itself.
const EXIT_TIME_MAX: Duration = Duration::from_secs(3);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Output that a login shell may print before the generator.
const LOGIN_BYTES_MAX: u64 = 1 << 20;
/// Error output that is kept for a message.
const ERROR_BYTES_MAX: usize = 600;
/// Messages that wait for the controller. A generator sends at most three without an order.
const NOTICES_MAX: usize = 8;

/// Place where a generator runs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Place<'a> {
    Here,
    Remote {
        /// Line for a shell, such as `ssh -l admin`.
        ssh: &'a str,
        destination: &'a str,
        program: &'a str,
    },
}

/// Dropping it ends the generator.
#[derive(Debug)]
pub(crate) struct Session {
    pub(super) name: String,
    /// In a group of its own, so that Ctrl-C reaches only the controller.
    process: Child,
    /// `None` once it is closed.
    input: Arc<Mutex<Option<ChildStdin>>>,
    /// Each with the time of its arrival. Ends when the generator does.
    notices: Receiver<(Instant, Notice)>,
    /// Time of the last line; `None` before the greeting.
    heard: Arc<Mutex<Option<Instant>>>,
    /// Returns the end of the error output. `None` once the process has ended.
    errors: Option<JoinHandle<String>>,
}

impl Session {
    /// Starts a generator, and waits for its greeting.
    pub(crate) fn start(name: &str, place: Place<'_>) -> Result<Session, String> {
        let session = Session::spawn(name, place);
        let mut session =
            session.map_err(|error| format!("cannot start a generator on {name}: {error}"))?;
        match session.notices.recv_timeout(LOGIN_TIME_MAX) {
            Ok(_) => return Ok(session),
            Err(RecvTimeoutError::Timeout) => {
                return Err(format!(
                    "the login at {name} timed out; check that host, and ssh"
                ));
            }
            Err(RecvTimeoutError::Disconnected) => {}
        }
        let (code, errors) = session.end();
        let program = match place {
            Place::Here => "kontiki-load",
            Place::Remote { program, .. } => program,
        };
        Err(match code {
            Some(EXIT_SSH) => format!(
                "cannot log in at {name}: {errors}; check the host, and that ssh needs no prompt"
            ),
            Some(126 | 127) => {
                format!("cannot run {program} on {name}: {errors}; install the package there")
            }
            _ => format!(
                "{program} on {name} is not version {}, or cannot start ({errors}); install this version there",
                env!("CARGO_PKG_VERSION")
            ),
        })
    }

    fn spawn(name: &str, place: Place<'_>) -> io::Result<Session> {
        let mut command = match place {
            Place::Here => {
                let mut command = Command::new(std::env::current_exe()?);
                command.arg("generate");
                command
            }
            Place::Remote {
                ssh,
                destination,
                program,
            } => {
                let script = format!("exec {} generate", quote(program));
                ssh::command(ssh, destination, &script)
            }
        };
        let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = piped.stderr(Stdio::piped()).process_group(0).spawn()?;
        let input = Arc::new(Mutex::new(process.stdin.take()));
        let output = BufReader::new(process.stdout.take().expect("it is piped"));
        let errors = process.stderr.take().expect("it is piped");
        let (notices_in, notices) = mpsc::sync_channel(NOTICES_MAX);
        let heard = Arc::default();
        let (beating, hearing) = (Arc::clone(&input), Arc::clone(&heard));
        std::thread::spawn(move || listen(output, &notices_in, &hearing));
        std::thread::spawn(move || {
            while send(&beating, &Order::Beat) {
                std::thread::sleep(BEAT_INTERVAL);
            }
        });
        Ok(Session {
            name: name.to_owned(),
            process,
            input,
            notices,
            heard,
            errors: Some(std::thread::spawn(move || last_lines(errors))),
        })
    }

    /// A generator that is gone shows in [`Session::poll`].
    pub(super) fn order(&self, order: &Order) {
        send(&self.input, order);
    }

    /// Returns the next message, if one has arrived. An error says how the generator was lost.
    pub(super) fn poll(&mut self) -> Result<Option<(Instant, Notice)>, String> {
        if self.errors.is_none() {
            return Err("was lost".to_owned());
        }
        let heard = *locked(&self.heard);
        match self.notices.try_recv() {
            Ok(notice) => Ok(Some(notice)),
            Err(TryRecvError::Empty) if heard.is_some_and(|at| at.elapsed() < SILENCE_MAX) => {
                Ok(None)
            }
            Err(TryRecvError::Empty) => {
                self.end();
                Err(format!("was lost: it was silent for {SILENCE_MAX:?}"))
            }
            Err(TryRecvError::Disconnected) => Err(match self.end() {
                (_, errors) if errors.is_empty() => "was lost: it has exited".to_owned(),
                (_, errors) => format!("was lost: {errors}"),
            }),
        }
    }

    /// Measures the round trip from the generator's host to each address.
    pub(crate) fn links(&mut self, addresses: Vec<SocketAddr>) -> Result<RoundTrips, String> {
        self.order(&Order::Links(addresses));
        loop {
            match self.poll().map_err(|why| format!("{} {why}", self.name))? {
                Some((_, Notice::Links(found))) => return Ok(found),
                _ => std::thread::sleep(POLL_INTERVAL),
            }
        }
    }

    /// Ends the process. Returns its exit code and its last errors, the first time.
    fn end(&mut self) -> (Option<i32>, String) {
        let Some(errors) = self.errors.take() else {
            return Default::default();
        };
        drop(locked(&self.input).take());
        let closed = Instant::now();
        let mut runs = || matches!(self.process.try_wait(), Ok(None));
        while runs() && closed.elapsed() < EXIT_TIME_MAX {
            std::thread::sleep(POLL_INTERVAL);
        }
        if runs() {
            // Its id is still its own, because it is not reaped. Ignore errors: it has just exited.
            let _killed = kill_process_group(Pid::from_child(&self.process), Signal::KILL);
        }
        let code = self.process.wait().ok().and_then(|status| status.code());
        // A shared connection of ssh may keep the pipe open.
        while !errors.is_finished() && closed.elapsed() < EXIT_TIME_MAX {
            std::thread::sleep(POLL_INTERVAL);
        }
        let errors = errors.is_finished().then(|| errors.join().ok());
        (code, errors.flatten().unwrap_or_default())
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.end();
    }
}

/// Returns whether the pipe has taken the order.
fn send(input: &Mutex<Option<ChildStdin>>, order: &Order) -> bool {
    let mut input = locked(input);
    (input.as_mut()).is_some_and(|pipe| protocol::send(pipe, order).is_ok())
}

/// Passes on a beat for the greeting, and then all other messages.
fn listen(
    mut output: impl io::BufRead,
    notices: &SyncSender<(Instant, Notice)>,
    heard: &Mutex<Option<Instant>>,
) {
    let hear = || *locked(heard).insert(Instant::now());
    let lines = (&mut output).take(LOGIN_BYTES_MAX).split(b'\n');
    let name = GREETING.trim_end_matches(env!("CARGO_PKG_VERSION"));
    let mut texts = lines
        .map_while(Result::ok)
        .map(|line| String::from_utf8_lossy(&line).into_owned());
    let greeting = texts.find(|line| line.contains(name));
    if !greeting.is_some_and(|line| line.ends_with(GREETING)) {
        return;
    }
    let mut is_open = notices.send((hear(), Notice::Beat)).is_ok();
    while is_open && let Ok(notice) = protocol::receive(&mut output) {
        let at = hear();
        is_open = matches!(notice, Notice::Beat) || notices.send((at, notice)).is_ok();
    }
}

/// Reads to the end, and returns the last bytes as one line.
fn last_lines(from: impl io::Read) -> String {
    let mut last = std::collections::VecDeque::new();
    for byte in BufReader::new(from).bytes().map_while(Result::ok) {
        last.push_back(byte);
        last.drain(..last.len().saturating_sub(ERROR_BYTES_MAX));
    }
    let text = String::from_utf8_lossy(last.make_contiguous());
    text.replace(char::is_control, " ").trim().to_owned()
}
