//! The program against running members of Kontiki, as a user runs it.

#![allow(
    clippy::disallowed_methods,
    reason = "a test of real processes uses real sockets and clocks"
)]

mod workloads;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Command, Output};

use kontiki_harness::cluster::Members;
use kontiki_harness::server::kontiki_program;
use kontiki_load::result::{ResultFile, RunResult};

struct Cluster {
    members: Members,
    endpoints: String,
}

impl Cluster {
    fn start(count: usize) -> Cluster {
        let home = tempfile::tempdir().expect("a directory");
        let mut members = Members::prepare(&kontiki_program(), home, count).expect("free ports");
        members.start_missing().expect("members start");
        let endpoints =
            Vec::from_iter(members.addresses().iter().map(ToString::to_string)).join(",");
        Cluster { members, endpoints }
    }

    /// Returns a command of `kontiki-load` for this cluster. Blanks separate the arguments.
    fn load(&self, line: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_kontiki-load"));
        command
            .current_dir(self.members.home())
            .args(line.split(' '));
        command.args(["--endpoints", &self.endpoints]);
        command
    }

    /// Runs a load that must succeed, and returns its first run and its output.
    #[track_caller]
    fn measure(&self, line: &str) -> (RunResult, String) {
        let text = exits(
            0,
            self.load(line)
                .args(["--json=result.json", "--timeout=60s"]),
        );
        let file = ResultFile::read(&self.members.home().join("result.json"));
        (file.expect("a result").runs.remove(0), text)
    }

    /// Returns a metric of the first member.
    fn metric(&self, name: &str) -> u64 {
        let mut socket = TcpStream::connect(self.members.addresses()[0]).expect("a connection");
        socket
            .write_all(b"GET /metrics HTTP/1.0\r\n\r\n")
            .expect("sent");
        let mut page = String::new();
        socket.read_to_string(&mut page).expect("a page");
        let value = |line: &str| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok();
        page.lines().find_map(value).expect(name)
    }
}

/// Checks the exit code of a command, and returns its stderr and stdout.
#[track_caller]
fn exits(code: i32, command: &mut Command) -> String {
    let Output {
        status,
        stdout,
        stderr,
    } = command.output().expect("the program runs");
    let text = String::from_utf8([stderr, stdout].concat()).expect("text");
    assert_eq!(status.code(), Some(code), "{command:?}: {text}");
    text
}

#[track_caller]
fn contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in:\n{text}");
}
