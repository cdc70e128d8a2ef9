//! Real server process: start with flags, wait for the ready line of its log, and end by signals.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};
use std::ops::RangeInclusive;
use std::os::unix::process::{CommandExt as _, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStderr, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{LazyLock, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::process::{Pid, PidfdFlags, Signal};

/// Text of the log line that says that a server is ready.
const READY: &str = "ready to serve client requests";
/// Longest time until a server is ready, with the recovery of a long log.
pub const START_TIME_MAX: Duration = Duration::from_secs(120);
/// Number of shown log lines of a failed server.
const SHOWN_LINES_MAX: usize = 60;

/// Ports of servers and proxies: below the default range of ports of outgoing connections. Those from 30,000 on belong to
/// tests with fixed ports.
const PORTS: RangeInclusive<u16> = 12_000..=20_999;
/// First ports of local clusters. Their members also take the ports 10,000 and 20,000 higher, which must be outside
/// [`PORTS`], and below those of outgoing connections too.
const LOCAL_CLUSTER_PORTS: RangeInclusive<u16> = 1_500..=1_989;
/// Environment variable with another range of ports, as `46000-46999`, for concurrent test runs on one machine.
const PORTS_VARIABLE: &str = "KONTIKI_TEST_PORTS";
/// Limit of attempts to find a free port.
const PORT_ATTEMPTS_MAX: usize = 100;

/// Options of one member, alone or in a cluster.
#[derive(Clone, Debug)]
pub struct ServerOptions {
    /// The member's name.
    pub name: String,
    /// Binary of kontiki or etcd.
    pub program: PathBuf,
    /// The data directory.
    pub data_dir: PathBuf,
    /// Log file; later starts append to it.
    pub log: PathBuf,
    /// Client port on 127.0.0.1.
    pub client_port: u16,
    /// Peer port on 127.0.0.1. A restart must keep it, because it is part of the member's identity.
    pub peer_port: u16,
    /// Port of a proxy in front of the peer port, to which other members connect.
    pub peer_proxy_port: Option<u16>,
    /// Members at the first start, as `name=url,...`; empty for this member alone.
    pub initial_cluster: String,
    /// CPU that the process is bound to.
    pub cpu: Option<usize>,
    /// Whether the kernel kills the process at the end of the thread that started it, even after SIGKILL.
    pub ends_with_starter: bool,
    /// Command that replaces itself by the program, such as `unshare` with its flags.
    pub launcher: Vec<OsString>,
    /// Whether members speak TLS with each other. `extra` has the flags with its files.
    pub has_peer_tls: bool,
    /// Port on 127.0.0.1 for clients with TLS.
    pub tls_port: Option<u16>,
    /// Further flags.
    pub extra: Vec<String>,
}

impl ServerOptions {
    /// Creates options with free ports and all files in `home`.
    pub fn new(program: &Path, home: &Path) -> io::Result<ServerOptions> {
        Ok(ServerOptions {
            name: "default".to_owned(),
            peer_proxy_port: None,
            initial_cluster: String::new(),
            program: program.to_owned(),
            data_dir: home.join("data"),
            log: home.join("server.log"),
            client_port: free_port()?,
            peer_port: free_port()?,
            cpu: None,
            ends_with_starter: false,
            launcher: Vec::new(),
            has_peer_tls: false,
            tls_port: None,
            extra: Vec::new(),
        })
    }

    /// Returns the address for clients.
    pub fn client_address(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.client_port))
    }

    /// Returns the URL for other members, as in the list of initial members.
    pub fn peer_url(&self) -> String {
        let port = self.peer_proxy_port.unwrap_or(self.peer_port);
        format!("{}://127.0.0.1:{port}", self.peer_scheme())
    }

    fn peer_scheme(&self) -> &'static str {
        if self.has_peer_tls { "https" } else { "http" }
    }

    fn command(&self) -> Command {
        let mut client = format!("http://127.0.0.1:{}", self.client_port);
        if let Some(port) = self.tls_port {
            client.push_str(&format!(",https://127.0.0.1:{port}"));
        }
        let peer = format!("{}://127.0.0.1:{}", self.peer_scheme(), self.peer_port);
        let advertised = self.peer_url();
        let members = match self.initial_cluster.as_str() {
            "" => format!("{}={advertised}", self.name),
            members => members.to_owned(),
        };
        // Each program replaces itself by the next one, and the last one is the server. The process id stays.
        let mut words = self.launcher.clone();
        if self.ends_with_starter {
            words.extend(["setpriv", "--pdeathsig", "KILL"].map(OsString::from));
        }
        if let Some(cpu) = self.cpu {
            words.extend(["taskset".into(), "-c".into(), cpu.to_string().into()]);
        }
        words.push(self.program.clone().into());
        let mut command = Command::new(&words[0]);
        if self.ends_with_starter {
            // Ctrl-C then reaches only the starter, which would otherwise wait for a dead server.
            command.process_group(0);
        }
        command
            .args(&words[1..])
            .args(["--name", &self.name, "--logger", "zap"])
            .arg("--data-dir")
            .arg(&self.data_dir)
            .args([
                "--listen-client-urls",
                &client,
                "--advertise-client-urls",
                &client,
            ])
            .args([
                "--listen-peer-urls",
                &peer,
                "--initial-advertise-peer-urls",
                &advertised,
            ])
            .args(["--initial-cluster", &members])
            .args(&self.extra)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        command
    }

    /// Runs a server that should end by itself, and returns its status and its output. Kills it after `time_max`, which
    /// is an error.
    pub fn run_to_end(&self, time_max: Duration) -> io::Result<(ExitStatus, String)> {
        let mut child = self.command().spawn()?;
        let stderr = child.stderr.take().expect("stderr is piped");
        let reader = std::thread::spawn(move || io::read_to_string(stderr));
        let ended = wait_for_exit(&child, time_max)?;
        if !ended {
            child.kill()?;
        }
        let status = child.wait()?;
        let said = reader.join().expect("the reader does not panic")?;
        if ended {
            return Ok((status, said));
        }
        Err(io::Error::new(
            io::ErrorKind::TimedOut,
            format!("the server still runs after {time_max:?}:\n{said}"),
        ))
    }
}

/// Started server that may not be ready. Dropping it kills it.
#[derive(Debug)]
pub struct Starting {
    server: Server,
    ready: mpsc::Receiver<()>,
}

/// Running server. Dropping it kills it, and prints the end of its log during a panic.
#[derive(Debug)]
pub struct Server {
    child: Child,
    log: PathBuf,
    log_copier: Option<JoinHandle<()>>,
}

impl Server {
    /// Starts a server, and waits until it is ready. An error contains the end of its log.
    pub fn start(options: &ServerOptions) -> io::Result<Server> {
        Starting::begin(options)?.wait()
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal. The process may have ended already.
    pub fn signal(&self, signal: Signal) {
        // The child is reaped only in `end`, so its id cannot belong to another process.
        let _ = rustix::process::kill_process(Pid::from_child(&self.child), signal);
    }

    /// Kills the process with SIGKILL, and waits for its end.
    pub fn kill(mut self) -> io::Result<()> {
        self.signal(Signal::KILL);
        self.end().map(|_| ())
    }

    /// Sends SIGTERM, and waits at most `time_max` for the end.
    pub fn terminate(self, time_max: Duration) -> io::Result<ExitStatus> {
        self.signal(Signal::TERM);
        self.wait(time_max)
    }

    /// Waits at most `time_max` for the end of the process.
    pub fn wait(mut self, time_max: Duration) -> io::Result<ExitStatus> {
        if wait_for_exit(&self.child, time_max)? {
            return self.end();
        }
        let shown = last_lines(&self.log);
        Err(io::Error::new(
            io::ErrorKind::TimedOut,
            format!("the server still runs after {time_max:?}:\n{shown}"),
        ))
    }

    /// Returns whether the process runs.
    pub fn is_running(&mut self) -> io::Result<bool> {
        Ok(self.child.try_wait()?.is_none())
    }

    fn end(&mut self) -> io::Result<ExitStatus> {
        let status = self.child.wait()?;
        if let Some(copier) = self.log_copier.take() {
            copier.join().expect("the log copier does not panic");
        }
        Ok(status)
    }
}

impl Starting {
    /// Starts a server from the calling thread, without waiting.
    pub fn begin(options: &ServerOptions) -> io::Result<Starting> {
        let mut log = File::options()
            .create(true)
            .append(true)
            .open(&options.log)?;
        writeln!(log, "--- start")?;
        let mut command = options.command();
        let mut child = command.spawn().map_err(|error| {
            let program = command.get_program().display();
            io::Error::new(error.kind(), format!("{program}: {error}"))
        })?;
        let stderr = child.stderr.take().expect("stderr is piped");
        let (ready_sender, ready) = mpsc::channel();
        let copier = std::thread::spawn(move || copy_log(stderr, log, &ready_sender));
        let server = Server {
            child,
            log: options.log.clone(),
            log_copier: Some(copier),
        };
        Ok(Starting { server, ready })
    }

    /// Waits until the server is ready. An error contains the end of its log.
    pub fn wait(self) -> io::Result<Server> {
        let what = match self.ready.recv_timeout(START_TIME_MAX) {
            Ok(()) => return Ok(self.server),
            Err(mpsc::RecvTimeoutError::Timeout) => "is not ready in time",
            Err(mpsc::RecvTimeoutError::Disconnected) => "exited before it was ready",
        };
        let shown = last_lines(&self.server.log);
        Err(io::Error::other(format!("the server {what}:\n{shown}")))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Has no effect after the child was reaped.
        let _ = self.child.kill();
        let status = self.end();
        if std::thread::panicking() {
            let end = status.ok().and_then(|status| status.signal());
            let shown = last_lines(&self.log);
            // A second panic would abort the process.
            let _ = writeln!(
                io::stderr(),
                "server {} (ended by signal {end:?}), its log:\n{shown}",
                self.pid()
            );
        }
    }
}

/// Returns the path of kontiki for tests of other crates: `KONTIKI_BIN`, or the debug build of this checkout. Panics if
/// there is none.
pub fn kontiki_program() -> PathBuf {
    let built = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/debug/kontiki");
    program("KONTIKI_BIN", built, "cargo build")
}

/// Returns the path of a real etcd: `ETCD_BIN`, or the binary of `tools/fetch-etcd`. Panics if there is none.
pub fn etcd_program() -> PathBuf {
    let fetched = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/etcd/usr/bin/etcd");
    program("ETCD_BIN", fetched, "tools/fetch-etcd")
}

fn program(variable: &str, usual: PathBuf, remedy: &str) -> PathBuf {
    let path = std::env::var_os(variable).map_or(usual, PathBuf::from);
    let shown = path.display();
    assert!(
        path.exists(),
        "{shown} is missing: run {remedy}, or set {variable}"
    );
    path
}

/// Returns a free port of 127.0.0.1, below the range of outgoing connections. Otherwise a client could take the port of
/// a member between its end and its restart.
pub fn free_port() -> io::Result<u16> {
    Ok(free_listener()?.local_addr()?.port())
}

/// Returns the free ports of a local cluster of three: the client port and the peer port of each member in turn.
pub fn free_local_cluster_ports() -> io::Result<[u16; 6]> {
    let is_free = |port: &u16| TcpListener::bind(("127.0.0.1", *port)).is_ok();
    (0..PORT_ATTEMPTS_MAX)
        .map(|_| next_port(&LOCAL_CLUSTER_PORTS))
        .map(|first| [0, 1, 10_000, 10_001, 20_000, 20_001].map(|distance| first + distance))
        .find(|ports| ports.iter().all(is_free))
        .ok_or_else(|| io::Error::other("no free ports"))
}

/// Listens on a port as of [`free_port`].
pub fn free_listener() -> io::Result<TcpListener> {
    let ports = match std::env::var(PORTS_VARIABLE) {
        Ok(text) => parse_ports(&text)?,
        Err(_) => PORTS,
    };
    (0..PORT_ATTEMPTS_MAX)
        .find_map(|_| TcpListener::bind(("127.0.0.1", next_port(&ports))).ok())
        .ok_or_else(|| io::Error::other("no free port"))
}

/// Returns ports in turn, so that this process does not give out a port again before its first user has bound it.
fn next_port(ports: &RangeInclusive<u16>) -> u16 {
    static NEXT: LazyLock<AtomicUsize> = LazyLock::new(|| AtomicUsize::new(fastrand::usize(..)));
    // Every other port is left out, because a local cluster also takes the port after its first one.
    let offset = NEXT.fetch_add(2, Ordering::Relaxed) % ports.len();
    ports.start() + offset as u16
}

fn parse_ports(text: &str) -> io::Result<RangeInclusive<u16>> {
    let ends = text.split_once('-');
    let ends = ends.and_then(|(first, last)| Some((first.parse().ok()?, last.parse().ok()?)));
    let ports = ends.map(|(first, last): (u16, u16)| first..=last);
    ports
        .filter(|ports| *ports.start() > 0 && !ports.is_empty())
        .ok_or_else(|| {
            let text =
                format!("{PORTS_VARIABLE}={text} is not a range of ports such as 46000-46999");
            io::Error::new(io::ErrorKind::InvalidInput, text)
        })
}

/// Copies the server's log to its file, and reports the ready line once.
fn copy_log(stderr: ChildStderr, mut log: File, ready: &mpsc::Sender<()>) {
    for line in BufReader::new(stderr).split(b'\n') {
        let Ok(mut line) = line else { break };
        if line
            .windows(READY.len())
            .any(|part| part == READY.as_bytes())
        {
            // The receiver waits only for the first ready line.
            let _ = ready.send(());
        }
        line.push(b'\n');
        if log.write_all(&line).is_err() {
            break;
        }
    }
}

/// Waits for the end of a child, without polling. Returns whether it ended within `time_max`.
fn wait_for_exit(child: &Child, time_max: Duration) -> io::Result<bool> {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    let process = rustix::process::pidfd_open(Pid::from_child(child), PidfdFlags::empty())?;
    let timeout = Timespec::try_from(time_max).map_err(io::Error::other)?;
    let ready = poll(&mut [PollFd::new(&process, PollFlags::IN)], Some(&timeout))?;
    Ok(ready > 0)
}

fn last_lines(log: &Path) -> String {
    let Ok(file) = File::open(log) else {
        return format!("(no log at {})", log.display());
    };
    let mut lines = VecDeque::new();
    for line in BufReader::new(file).split(b'\n').map_while(Result::ok) {
        if lines.len() == SHOWN_LINES_MAX {
            lines.pop_front();
        }
        lines.push_back(String::from_utf8_lossy(&line).into_owned());
    }
    Vec::from(lines).join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: members that are not started yet never get the same port.
    #[test]
    fn ports_differ() {
        let ports = (0..200).map(|_| free_port().expect("a port"));
        assert_eq!(ports.collect::<std::collections::BTreeSet<_>>().len(), 200);
    }

    /// Goal: a range of ports is read as it is written, and anything else is refused instead of ignored.
    #[test]
    fn ranges_of_ports() {
        let check = |text: &str, expected: Option<RangeInclusive<u16>>| {
            assert_eq!(parse_ports(text).ok(), expected, "{text}");
        };
        check("46000-46999", Some(46_000..=46_999));
        check("7-7", Some(7..=7));
        for wrong in ["", "46000", "0-9", "9-8", "1-65536", "a-b"] {
            check(wrong, None);
        }
    }
}
