//! The program against running members of Kontiki, as a user runs it.

mod access;
mod captures;
mod causes;
mod failover;
mod files;
mod hosts;
mod results;
mod steady;
mod workloads;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Output};

use kontiki_harness::cluster::Members;
use kontiki_harness::server::{free_port, kontiki_program};
use kontiki_load::result::{ResultFile, RunResult};

const PASSWORD: &str = "s3cret:'x";

struct Cluster {
    members: Members,
    /// Variables of etcdctl that lead to the members.
    variables: Vec<(&'static str, String)>,
}

impl Cluster {
    fn start(count: usize) -> Cluster {
        Cluster::start_with(count, false, &[])
    }

    /// Starts members with TLS and passwords.
    fn start_secure(count: usize) -> Cluster {
        let mut cluster = Cluster::start_with(count, true, &[]);
        exits(
            0,
            cluster
                .kontiki("ctl user add root --new-user-password")
                .arg(PASSWORD),
        );
        exits(0, &mut cluster.kontiki("ctl auth enable"));
        cluster.variables.extend([
            ("ETCDCTL_USER", "root".into()),
            ("ETCDCTL_PASSWORD", PASSWORD.into()),
        ]);
        cluster
    }

    fn start_with(count: usize, has_tls: bool, flags: &[&str]) -> Cluster {
        Cluster::start_program(&kontiki_program(), count, has_tls, flags)
    }

    fn start_program(program: &Path, count: usize, has_tls: bool, flags: &[&str]) -> Cluster {
        let home = tempfile::tempdir().expect("a directory");
        let mut members = Members::prepare(program, home, count).expect("free ports");
        // Empty variables count as missing.
        let mut pem = String::new();
        if has_tls {
            pem = members.home().join("server.pem").display().to_string();
            let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])
                .expect("a certificate");
            std::fs::write(&pem, made.cert.pem() + &made.signing_key.serialize_pem())
                .expect("written");
            for member in &mut members.options {
                member.tls_port = Some(free_port().expect("a port"));
                member.extra.extend([
                    format!("--cert-file={pem}"),
                    format!("--key-file={pem}"),
                    "--bcrypt-cost=4".into(),
                ]);
            }
        }
        for member in &mut members.options {
            member.extra.extend(flags.iter().map(ToString::to_string));
        }
        members.start_missing().expect("members start");
        let ports = members
            .options
            .iter()
            .map(|member| member.tls_port.unwrap_or(member.client_port));
        let endpoints = Vec::from_iter(ports.map(|port| format!("127.0.0.1:{port}"))).join(",");
        Cluster {
            members,
            variables: vec![("ETCDCTL_ENDPOINTS", endpoints), ("ETCDCTL_CACERT", pem)],
        }
    }

    /// Returns a command for this cluster. Blanks separate the arguments.
    fn command(&self, program: impl AsRef<std::ffi::OsStr>, line: &str) -> Command {
        let mut command = Command::new(program);
        command
            .current_dir(self.members.home())
            .args(line.split(' '))
            .envs(self.variables.clone());
        command
    }

    fn load(&self, line: &str) -> Command {
        self.command(env!("CARGO_BIN_EXE_kontiki-load"), line)
    }

    fn kontiki(&self, line: &str) -> Command {
        self.command(kontiki_program(), line)
    }

    fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.members.home().join(file)).expect(file)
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

    /// Returns the first member's response to a method and a path.
    fn page(&self, request: &str) -> String {
        let mut socket = TcpStream::connect(self.members.addresses()[0]).expect("a connection");
        socket
            .write_all(format!("{request} HTTP/1.0\r\n\r\n").as_bytes())
            .expect("sent");
        let mut page = String::new();
        socket.read_to_string(&mut page).expect("a page");
        page
    }

    /// Returns a metric of the first member.
    fn metric(&self, name: &str) -> u64 {
        let page = self.page("GET /metrics");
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
    // The line breaks of a sentence depend on its figures.
    let [joined, part] = [text, part].map(|lines| lines.replace('\n', " "));
    assert!(joined.contains(&part), "{part:?} is not in:\n{text}");
}
