//! A member under systemd: the notifications that a unit with `Type=notify` and `WatchdogSec=` waits for.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

/// Time for a member to start or stop on a busy machine.
const MESSAGE_TIME_MAX: Duration = Duration::from_secs(60);
/// Upper bound of a message in systemd's protocol.
const MESSAGE_BYTES_MAX: usize = 4_096;

/// Stand-in for systemd: its socket, and a member that was started with it.
struct Unit {
    socket: UnixDatagram,
    member: Child,
}

impl Unit {
    /// Starts a member below `home`. `variables` is the start of a shell command, where `$$` is the member's process id.
    fn start(home: &Path, variables: &str, flags: &[&str]) -> Unit {
        let path = home.join("notify");
        let socket = UnixDatagram::bind(&path).expect("a socket");
        socket
            .set_read_timeout(Some(MESSAGE_TIME_MAX))
            .expect("a timeout");
        let member = Command::new("sh")
            .arg("-c")
            .arg(format!("{variables} exec \"$0\" \"$@\""))
            .arg(env!("CARGO_BIN_EXE_kontiki"))
            .args(["--listen-client-urls=http://127.0.0.1:0"])
            .args(["--advertise-client-urls=http://127.0.0.1:0"])
            .args(["--listen-peer-urls=http://127.0.0.1:0"])
            .arg(format!("--data-dir={}", home.join("data").display()))
            .args(flags)
            .env("NOTIFY_SOCKET", &path)
            .stderr(Stdio::null())
            .spawn()
            .expect("a shell");
        Unit { socket, member }
    }

    /// The messages up to and including the first one with this line.
    fn receive_until(&self, line: &str) -> Vec<String> {
        let mut received = Vec::new();
        loop {
            let mut bytes = [0; MESSAGE_BYTES_MAX];
            let size = self.socket.recv(&mut bytes);
            let size = size.unwrap_or_else(|error| panic!("no {line}: {error}; {received:?}"));
            let message = String::from_utf8_lossy(&bytes[..size]).into_owned();
            let is_last = message.lines().any(|found| found.starts_with(line));
            received.push(message);
            if is_last {
                return received;
            }
        }
    }

    fn terminate(&self) {
        kill_process(Pid::from_child(&self.member), Signal::TERM).expect("it runs");
    }
}

impl Drop for Unit {
    fn drop(&mut self) {
        // Does nothing to a member that has ended and was waited for.
        let _ = self.member.kill();
        let _ = self.member.wait();
    }
}

/// Goal: systemd ended each member after 90 seconds, because it never heard READY=1. It hears that, signs of life,
/// and the beginning of the stop.
#[test]
fn a_unit_of_type_notify_becomes_active_and_stays() {
    let home = tempfile::tempdir().expect("a directory");
    let mut unit = Unit::start(home.path(), "WATCHDOG_USEC=3000000 WATCHDOG_PID=$$", &[]);
    let starting = unit.receive_until("READY=1");
    assert!(
        starting
            .iter()
            .any(|message| message.starts_with("EXTEND_TIMEOUT_USEC=")),
        "{starting:?}"
    );
    let ready = starting.last().expect("the one with READY=1");
    assert!(
        ready.contains("STATUS=Serving clients at 127.0.0.1:"),
        "{ready}"
    );
    unit.receive_until("WATCHDOG=1");
    unit.receive_until("WATCHDOG=1");
    unit.terminate();
    unit.receive_until("STOPPING=1");
    assert!(unit.member.wait().expect("it ends").success());
}

/// Goal: `NOTIFY_SOCKET=@name` means an abstract socket.
#[test]
fn an_abstract_socket_is_notified() {
    let home = tempfile::tempdir().expect("a directory");
    let name = home.path().display().to_string();
    let address = SocketAddr::from_abstract_name(&name).expect("a short name");
    let socket = UnixDatagram::bind_addr(&address).expect("a socket");
    socket
        .set_read_timeout(Some(MESSAGE_TIME_MAX))
        .expect("a timeout");
    let mut unit = Unit::start(home.path(), &format!("NOTIFY_SOCKET='@{name}'"), &[]);
    unit.socket = socket;
    unit.receive_until("READY=1");
}

/// Goal: a watchdog that is meant for another process gets no messages.
#[test]
fn a_watchdog_of_another_process_is_left_alone() {
    let home = tempfile::tempdir().expect("a directory");
    let unit = Unit::start(home.path(), "WATCHDOG_USEC=3000000 WATCHDOG_PID=1", &[]);
    unit.receive_until("READY=1");
    unit.terminate();
    let stopping = unit.receive_until("STOPPING=1");
    assert_eq!(stopping.len(), 1, "{stopping:?}");
}

/// Goal: `systemctl status` shows why a member did not start.
#[test]
fn the_status_names_the_reason_of_a_failed_start() {
    let home = tempfile::tempdir().expect("a directory");
    let file = home.path().join("file");
    std::fs::write(&file, "").expect("written");
    let flag = format!("--wal-dir={}", file.display());
    let unit = Unit::start(home.path(), "", &[&flag]);
    let status = format!("STATUS={}", file.display());
    unit.receive_until(&status);
}

/// Goal: the unit of the package restarts a member without limit, and lets it raise the priority of its log's thread.
/// systemd ignores these settings in another section.
#[test]
fn the_unit_never_gives_up_and_allows_a_priority() {
    let unit = include_str!("../../tools/deploy/kontiki.service");
    let (general, service) = unit.split_once("[Service]").expect("a service");
    assert!(general.contains("\nStartLimitIntervalSec=0\n"));
    assert!(service.contains("\nLimitNICE=-10\n"));
}
