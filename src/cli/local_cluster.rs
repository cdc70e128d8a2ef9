//! `kontiki local-cluster`: a cluster on this machine, every member a process of its own.
//!
//! Owns the members' processes. Starts them in process groups of their own, so that signals from the terminal come
//! here and are forwarded. Waits until the members serve, and reports each member that ends. Never restarts a member,
//! and touches no other process. Blocks; runs on plain threads.

mod probe;

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use kontiki_engine::base::Instant;
use kontiki_node::config::{ConfigError, LocalCluster, LocalMember, LocalShape};
use kontiki_node::io::clock::Clock;
use kontiki_node::io::placement::{self, CoreRequest, PlacementError};
use kontiki_node::tls::{ClientFiles, SelfSigned, TlsError};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use signal_hook::consts::signal::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use signal_hook::iterator::Signals;

use self::probe::Prober;

/// File beside the members' directories that holds the [`LocalShape`].
const SHAPE_FILE: &str = "cluster.json";
/// Time between two probes of the members.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// Time after which a start that is not finished is reported.
const SLOW_START: Duration = Duration::from_mins(1);
/// Time in which a second signal belongs to the same request: `timeout` signals both the process and its group.
const SAME_REQUEST: Duration = Duration::from_millis(500);
/// Time that members get to end after a failed start, before they are killed.
const STOP_TIME_MAX: Duration = Duration::from_secs(10);
/// Log lines shown of a member that failed.
const SHOWN_LINES: usize = 3;

/// Reason why a cluster does not start, or why it ended.
#[derive(Debug, thiserror::Error)]
pub enum LocalClusterError {
    /// The certificate cannot be made or read.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The CPUs of this process are not known.
    #[error(transparent)]
    Placement(#[from] PlacementError),
    /// The flags do not fit the cluster that was found.
    #[error(transparent)]
    Flags(#[from] ConfigError),
    /// The file with the cluster's shape cannot be read.
    #[error("{}: {source}", path.display())]
    Shape {
        /// The file.
        path: PathBuf,
        /// The parser's error.
        source: serde_json::Error,
    },
    /// A system call failed.
    #[error("cannot {action}: {source}")]
    System {
        /// The attempted action.
        action: String,
        /// The system's error.
        source: io::Error,
    },
    /// Members ended without a request to stop.
    #[error("{ended} of {members} members ended without a request to stop; their logs say why")]
    Ended {
        /// Number of such members.
        ended: usize,
        /// Members of the cluster.
        members: usize,
    },
}

/// Events that the supervisor handles.
enum Event {
    /// A probe finished; true if all members serve.
    Probed(bool),
    /// A signal asks the cluster to stop.
    StopRequested(Signal),
    /// The process of the member with this index ended.
    Ended(usize, io::Result<ExitStatus>),
}

/// A member that was started.
struct Running {
    plan: LocalMember,
    /// Refers to this process even if its id is reused.
    process: OwnedFd,
    pid: u32,
    alive: bool,
}

/// Runs a cluster until a signal stops it, or until all members have ended.
///
/// # Errors
/// The start failed, or members ended without a request to stop.
pub fn run(mut cluster: LocalCluster) -> Result<(), LocalClusterError> {
    std::fs::create_dir_all(&cluster.data_dir)
        .map_err(system(format!("make {}", cluster.data_dir.display())))?;
    load_or_store_shape(&mut cluster)?;
    let program = std::env::current_exe().map_err(system("find this program"))?;
    let cpus = placement::choose(&CoreRequest::All)?;
    let (sender, events) = channel();
    let tls = cluster.key_pair().map(prepare_tls).transpose()?;
    let prober = Prober::start(sender.clone(), tls).map_err(system("start a thread"))?;
    // Before the first member starts, because a signal must reach all members.
    watch_signals(sender.clone())?;
    let mut starter = Starter {
        program,
        sender,
        members: Vec::new(),
    };
    for plan in cluster.plan(&cpus) {
        if let Err(error) = starter.start(plan) {
            starter.end(&events, STOP_TIME_MAX);
            return Err(error);
        }
    }
    let mut supervisor = Supervisor::begin(starter, prober);
    supervisor.ca_file = cluster.key_pair().map(|(cert, _)| cert);
    supervisor.run(&events)
}

/// Makes the certificate of the members if there is none. Returns the TLS of their client.
fn prepare_tls((cert, key): (PathBuf, PathBuf)) -> Result<Arc<rustls::ClientConfig>, TlsError> {
    let hosts = vec!["127.0.0.1".into(), "localhost".into()];
    SelfSigned { hosts, years: 10 }.ensure(&cert, &key)?;
    ClientFiles {
        ca_file: Some(cert.clone()),
        own: Some((cert, key)),
        ..ClientFiles::default()
    }
    .load(b"http/1.1")
}

/// Resumes an existing cluster with its stored shape, or stores the shape of a new one.
fn load_or_store_shape(cluster: &mut LocalCluster) -> Result<(), LocalClusterError> {
    let path = cluster.data_dir.join(SHAPE_FILE);
    match std::fs::read(&path) {
        Ok(bytes) => {
            let shape: LocalShape = serde_json::from_slice(&bytes)
                .map_err(|source| LocalClusterError::Shape { path, source })?;
            Ok(cluster.resume(shape)?)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let text = serde_json::to_string(&cluster.shape).map_err(|source| {
                let path = path.clone();
                LocalClusterError::Shape { path, source }
            })?;
            std::fs::write(&path, text + "\n").map_err(system(format!("write {}", path.display())))
        }
        Err(error) => Err(system(format!("read {}", path.display()))(error)),
    }
}

struct Starter {
    program: PathBuf,
    sender: Sender<Event>,
    members: Vec<Running>,
}

impl Starter {
    fn start(&mut self, plan: LocalMember) -> Result<(), LocalClusterError> {
        let log = File::options()
            .create(true)
            .append(true)
            .open(&plan.log)
            .map_err(system(format!("open {}", plan.log.display())))?;
        let mut child = Command::new(&self.program)
            .args(&plan.words)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .process_group(0)
            .spawn()
            .map_err(system(format!("start {}", plan.name)))?;
        let pid = child.id();
        let process = match pidfd_open(Pid::from_child(&child), PidfdFlags::empty()) {
            Ok(process) => process,
            Err(errno) => {
                // The member is not in the list yet, so `end` would miss it.
                let _ = child.kill();
                let _ = child.wait();
                return Err(system(format!("watch {}", plan.name))(errno.into()));
            }
        };
        if let Err(error) = self.watch(self.members.len(), child) {
            let _ = pidfd_send_signal(&process, Signal::KILL);
            return Err(error);
        }
        self.members.push(Running {
            plan,
            process,
            pid,
            alive: true,
        });
        Ok(())
    }

    fn watch(&self, index: usize, mut child: Child) -> Result<(), LocalClusterError> {
        let sender = self.sender.clone();
        std::thread::Builder::new()
            .name(format!("member-{}", index + 1))
            .spawn(move || {
                let status = child.wait();
                // The receiver is gone after a failed start.
                let _ = sender.send(Event::Ended(index, status));
            })
            .map(drop)
            .map_err(system("start a thread"))
    }

    /// Stops all members and waits for their end, because a remaining member would hold its port and directory. Kills
    /// members that run for longer than `patience`, or at once when a signal arrives.
    fn end(mut self, events: &Receiver<Event>, patience: Duration) {
        for signal in [Signal::TERM, Signal::KILL] {
            self.signal_alive(signal);
            if self.ends(events, patience) {
                return;
            }
        }
    }

    /// Returns whether all members end within `patience` and before a signal arrives.
    fn ends(&mut self, events: &Receiver<Event>, patience: Duration) -> bool {
        let clock = Clock::new();
        let until = clock.now() + patience;
        while self.members.iter().any(|member| member.alive) {
            match events.recv_timeout(until.since(clock.now())) {
                Ok(Event::Ended(index, _)) => self.members[index].alive = false,
                Ok(Event::Probed(_)) => {}
                Ok(Event::StopRequested(_)) | Err(_) => return false,
            }
        }
        true
    }

    fn signal_alive(&self, signal: Signal) {
        let alive = self.members.iter().filter(|member| member.alive);
        alive.for_each(|member| member.signal(signal));
    }
}

impl Running {
    fn signal(&self, signal: Signal) {
        // Fails only if the process has ended.
        let _ = pidfd_send_signal(&self.process, signal);
    }

    fn address(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.plan.client_port))
    }
}

/// Waits for members and forwards signals to them.
struct Supervisor {
    members: Vec<Running>,
    program: PathBuf,
    clock: Clock,
    prober: Prober,
    /// Certificate that clients must trust.
    ca_file: Option<PathBuf>,
    /// State of the start; `None` once all members serve or a stop was requested.
    wait: Option<Wait>,
    /// Time of the last request to stop.
    stop_requested_at: Option<Instant>,
    /// Number of members that ended without a request to stop.
    failed: usize,
}

/// Wait for the members to serve.
#[derive(Clone, Copy, Debug)]
struct Wait {
    since: Instant,
    /// Time of the next probe; `None` while a probe is in flight.
    probe_at: Option<Instant>,
    /// Set once the slow start was reported.
    reported: bool,
}

impl Wait {
    /// Deadline of the next timer.
    fn due(&self) -> Option<Instant> {
        let patience = (!self.reported).then(|| self.since + SLOW_START);
        self.probe_at.into_iter().chain(patience).min()
    }

    /// Returns true once, when the start takes longer than [`SLOW_START`].
    fn is_long(&mut self, now: Instant) -> bool {
        let long = !self.reported && now.since(self.since) >= SLOW_START;
        self.reported |= long;
        long
    }
}

impl Supervisor {
    fn begin(starter: Starter, prober: Prober) -> Supervisor {
        let clock = Clock::new();
        let now = clock.now();
        Supervisor {
            members: starter.members,
            program: starter.program,
            clock,
            prober,
            ca_file: None,
            wait: Some(Wait {
                since: now,
                probe_at: Some(now + PROBE_INTERVAL),
                reported: false,
            }),
            stop_requested_at: None,
            failed: 0,
        }
    }

    fn run(mut self, events: &Receiver<Event>) -> Result<(), LocalClusterError> {
        while self.members.iter().any(|member| member.alive) {
            let event = match self.wait.and_then(|wait| wait.due()) {
                Some(due) => events.recv_timeout(due.since(self.clock.now())),
                None => events.recv().map_err(|_| RecvTimeoutError::Disconnected),
            };
            match event {
                Ok(Event::StopRequested(signal)) => {
                    self.wait = None;
                    self.forward_signal(signal);
                }
                Ok(Event::Ended(index, status)) => self.ended(index, status),
                Ok(Event::Probed(all_serve)) => self.probed(all_serve),
                Err(RecvTimeoutError::Timeout) => self.timer_expired(),
                Err(RecvTimeoutError::Disconnected) => {
                    unreachable!("the thread of the signals never ends")
                }
            }
        }
        if self.failed == 0 {
            return Ok(());
        }
        Err(LocalClusterError::Ended {
            ended: self.failed,
            members: self.members.len(),
        })
    }

    fn timer_expired(&mut self) {
        let now = self.clock.now();
        let addresses: Vec<SocketAddr> = self.alive().map(Running::address).collect();
        let Some(wait) = &mut self.wait else {
            return;
        };
        if wait.probe_at.is_some_and(|at| at <= now) {
            wait.probe_at = None;
            self.prober.probe(addresses);
        }
        if wait.is_long(now) {
            say("the cluster does not serve yet; see the members' logs for the reason");
        }
    }

    fn probed(&mut self, all_serve: bool) {
        let now = self.clock.now();
        let Some(wait) = &mut self.wait else {
            return;
        };
        wait.probe_at = Some(now + PROBE_INTERVAL);
        if all_serve {
            self.wait = None;
            self.print_endpoints();
        }
    }

    fn alive(&self) -> impl Iterator<Item = &Running> {
        self.members.iter().filter(|member| member.alive)
    }

    /// Forwards the signal. A second request reaches the members too, and they stop at once.
    fn forward_signal(&mut self, signal: Signal) {
        let now = self.clock.now();
        if self
            .stop_requested_at
            .is_some_and(|earlier| now.since(earlier) < SAME_REQUEST)
        {
            return;
        }
        self.stop_requested_at = Some(now);
        for member in &self.members {
            member.signal(signal);
        }
    }

    /// Prints the members and a command that uses the cluster.
    fn print_endpoints(&self) {
        for member in self.alive() {
            say(&format!(
                "{} (pid {}) serves at {}; log: {}",
                member.plan.name,
                member.pid,
                member.address(),
                member.plan.log.display()
            ));
        }
        let endpoints: Vec<String> = self
            .members
            .iter()
            .map(|member| member.address().to_string())
            .collect();
        let trust = self
            .ca_file
            .as_ref()
            .map(|path| format!(" --cacert {}", path.display()))
            .unwrap_or_default();
        say(&format!(
            "etcdctl --endpoints {}{trust} endpoint status -w table",
            endpoints.join(",")
        ));
    }

    fn ended(&mut self, index: usize, status: io::Result<ExitStatus>) {
        let member = &mut self.members[index];
        member.alive = false;
        let how = match status {
            Ok(status) => status.to_string(),
            Err(error) => error.to_string(),
        };
        let (name, pid) = (&member.plan.name, member.pid);
        if self.stop_requested_at.is_some() {
            say(&format!("{name} (pid {pid}) ended: {how}"));
            return;
        }
        self.failed += 1;
        say(&format!(
            "{name} (pid {pid}) ended by itself: {how}; the other members go on"
        ));
        for line in last_lines(&member.plan.log) {
            say(&format!("  {line}"));
        }
        say(&format!(
            "to start it again: {} {}",
            self.program.display(),
            member.plan.words.join(" ")
        ));
    }
}

fn watch_signals(sender: Sender<Event>) -> Result<(), LocalClusterError> {
    let mut wanted = vec![SIGTERM, SIGINT, SIGQUIT];
    // Closing the terminal stops the cluster, unless it runs under `nohup`.
    if !ignores_hangups() {
        wanted.push(SIGHUP);
    }
    let mut signals = Signals::new(wanted).map_err(system("watch signals"))?;
    std::thread::Builder::new()
        .name("signals".into())
        .spawn(move || {
            for number in signals.forever() {
                let signal = match number {
                    SIGINT => Signal::INT,
                    _ => Signal::TERM,
                };
                if sender.send(Event::StopRequested(signal)).is_err() {
                    return;
                }
            }
        })
        .map(drop)
        .map_err(system("start a thread"))
}

/// Returns whether this process was started with SIGHUP ignored.
fn ignores_hangups() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask >> (SIGHUP - 1) & 1 == 1)
}

/// Last lines of a member's log.
fn last_lines(log: &Path) -> Vec<String> {
    /// Size of a few lines and a backtrace.
    const TAIL_BYTES: u64 = 32 * 1_024;
    let read = || -> io::Result<String> {
        let mut file = File::open(log)?;
        let size = file.metadata()?.len();
        io::Seek::seek(
            &mut file,
            io::SeekFrom::Start(size.saturating_sub(TAIL_BYTES)),
        )?;
        let mut bytes = Vec::new();
        file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    };
    let text = read().unwrap_or_default();
    // Indented lines belong to a backtrace; the line above says more.
    let lines: Vec<&str> = text
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with(' '))
        .collect();
    let shown = lines.len().saturating_sub(SHOWN_LINES);
    lines[shown..]
        .iter()
        .map(|line| (*line).to_owned())
        .collect()
}

/// Prints a line. Ignores errors, because a closed standard output must not end the cluster.
fn say(line: &str) {
    let _ = writeln!(io::stdout().lock(), "{line}");
}

fn system(action: impl Into<String>) -> impl FnOnce(io::Error) -> LocalClusterError {
    let action = action.into();
    |source| LocalClusterError::System { action, source }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    /// Goal: a slow start is reported once, after a minute, however long a probe takes.
    #[test]
    fn a_slow_start_is_reported_once() {
        let since = Instant::default() + Duration::from_secs(5);
        let mut wait = Wait {
            since,
            probe_at: None,
            reported: false,
        };
        assert_eq!(
            wait.due(),
            Some(since + SLOW_START),
            "during a probe as well"
        );
        assert!(!wait.is_long(since + (SLOW_START - PROBE_INTERVAL)));
        assert!(wait.is_long(since + SLOW_START));
        assert!(!wait.is_long(since + 2 * SLOW_START));
        assert_eq!(wait.due(), None);
        wait.probe_at = Some(since);
        assert_eq!(wait.due(), Some(since));
    }

    /// Goal: a signal reaches the members while a probe hangs, because a member accepts the connection and answers a
    /// byte at a time.
    #[test]
    #[expect(
        clippy::disallowed_methods,
        reason = "a port of a test that only has to accept a connection"
    )]
    fn a_signal_during_a_probe() {
        let home = tempfile::tempdir().expect("a directory");
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let (sender, events) = channel();
        let mut starter = Starter {
            program: "sleep".into(),
            sender: sender.clone(),
            members: Vec::new(),
        };
        let plan = LocalMember {
            name: "m1".into(),
            client_port: listener.local_addr().expect("bound").port(),
            words: vec!["600".into()],
            log: home.path().join("m1.log"),
        };
        starter.start(plan).expect("it starts");
        let ended = Arc::new(AtomicBool::new(false));
        let member = {
            let ended = Arc::clone(&ended);
            std::thread::spawn(move || {
                let (mut stream, _) = listener.accept().expect("a probe");
                sender
                    .send(Event::StopRequested(Signal::TERM))
                    .expect("the supervisor receives it");
                let pause = Duration::from_millis(100);
                let pauses = (0..600).take_while(|_| {
                    std::thread::park_timeout(pause);
                    !ended.load(Ordering::Acquire) && stream.write_all(b"H").is_ok()
                });
                // Without the signal it would go on for a minute.
                pauses.count() < 600
            })
        };
        let prober = Prober::start(starter.sender.clone(), None).expect("a thread");
        let attended = Supervisor::begin(starter, prober).run(&events);
        ended.store(true, Ordering::Release);
        assert!(attended.is_ok(), "{attended:?}");
        assert!(
            member.join().expect("no panic"),
            "the signal waited for the probe"
        );
    }

    /// Goal: after a failed start no member is left, not even a member that ignores SIGTERM, so the next start finds
    /// ports and directories free.
    #[test]
    fn no_member_is_left_of_a_failed_start() {
        let home = tempfile::tempdir().expect("a directory");
        let (sender, events) = channel();
        let mut starter = Starter {
            program: "sh".into(),
            sender,
            members: Vec::new(),
        };
        let ignores_term = home.path().join("ignores-term");
        let script = format!(
            "trap '' TERM; : > {}; while :; do sleep 1; done",
            ignores_term.display()
        );
        let plan = |name: &str, log: PathBuf| LocalMember {
            name: name.into(),
            client_port: 1,
            words: vec!["-c".into(), script.clone()],
            log,
        };
        let first = plan("m1", home.path().join("m1.log"));
        starter.start(first).expect("it starts");
        let second = plan("m2", home.path().join("nowhere/m2.log"));
        starter.start(second).expect_err("its log has no place");
        while !ignores_term.exists() {
            std::thread::yield_now();
        }
        let pid = starter.members[0].pid;
        let ended = events.try_recv();
        assert!(ended.is_err(), "it still runs");
        starter.end(&events, Duration::from_millis(50));
        let left = PathBuf::from(format!("/proc/{pid}"));
        assert!(!left.exists(), "{} is left", left.display());
    }
}
