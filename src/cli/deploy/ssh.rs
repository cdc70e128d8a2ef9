//! Calls to the functions of `host.sh`, through the operator's own `ssh`.
//!
//! Keys travel on standard input, and never in a command line.

use std::io::{self, Read};
use std::process::{Command, Stdio};

use super::error::Error;
use super::inventory::Host;

const FUNCTIONS: &str = include_str!("host.sh");
/// Longest script. A start may have to read a long log.
const SCRIPT_SECONDS_MAX: u32 = 1_800;
/// Exit code of ssh for its own errors.
const EXIT_SSH: i32 = 255;
/// Placed after the options of the inventory, because ssh takes the first value of each.
const DEFAULT_OPTIONS: [&str; 4] = [
    "-T",
    "-oBatchMode=yes",
    "-oConnectTimeout=15",
    "-oServerAliveInterval=15",
];

pub(super) struct Ssh<'a> {
    pub(super) host: &'a Host,
    pub(super) options: &'a [String],
}

impl Ssh<'_> {
    /// Runs `calls` as root, and returns their output.
    pub(super) fn run(&self, calls: &str) -> Result<String, Error> {
        // With the braces, a script that was cut off runs not at all.
        self.shell(
            "",
            format!("{{\n{FUNCTIONS}{calls}\n}} </dev/null\n").as_bytes(),
        )
    }

    /// Runs a call that reads `input`.
    pub(super) fn feed(&self, call: &str, input: impl Read + Send) -> Result<String, Error> {
        self.shell(
            &format!("-c {}", quote(&format!("{FUNCTIONS}{call}"))),
            input,
        )
    }

    fn shell(&self, arguments: &str, mut input: impl Read + Send) -> Result<String, Error> {
        let command = format!(
            "$([ $(id -u) = 0 ] || echo sudo -n) timeout {SCRIPT_SECONDS_MAX} sh {arguments}"
        );
        let mut child = Command::new("ssh")
            .args(self.options)
            .args(DEFAULT_OPTIONS)
            .args(["--", &self.host.destination(), &command])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(Error::Ssh)?;
        let mut pipe = child.stdin.take().expect("standard input is piped");
        let output = std::thread::scope(|scope| {
            // Ignore errors: if ssh closes the pipe, its exit code has the reason. The host verifies checksums.
            scope.spawn(move || io::copy(&mut input, &mut pipe));
            child.wait_with_output().map_err(Error::Ssh)
        })?;
        let [out, errors] =
            [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        let name = self.host.name.clone();
        match output.status.code() {
            Some(0) => Ok(out.into()),
            Some(EXIT_SSH) => Err(Error::Unreachable(name, errors.trim().into())),
            _ => Err(Error::Script(
                name,
                output.status,
                (out + errors).trim().into(),
            )),
        }
    }
}

/// Makes a text one word of a shell.
pub(super) fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}
