//! Calls to the functions of `host.sh`, through the operator's own `ssh`.
//!
//! Keys travel on standard input, and never in a command line.

use std::io::{self, Read};
use std::process::Stdio;

use kontiki_client::shell::quote;
use kontiki_client::ssh::{AS_ROOT, EXIT_SSH, for_any_shell};

use super::error::Error;
use super::inventory::Host;
use super::logins::Logins;

const FUNCTIONS: &str = concat!(include_str!("schedule.sh"), include_str!("host.sh"));
/// Longest script. A start may have to read a long log.
const SCRIPT_SECONDS_MAX: u32 = 1_800;

pub(super) struct Ssh<'a> {
    pub(super) host: &'a Host,
    pub(super) logins: &'a Logins<'a>,
}

impl Ssh<'_> {
    /// Runs `calls` as root, and returns their output.
    pub(super) fn run(&self, calls: &str) -> Result<String, Error> {
        self.shell(
            "",
            format!("{} </dev/null\n", self.script(calls)).as_bytes(),
        )
    }

    /// Runs a call that reads `input`. The call must have no secret.
    pub(super) fn feed(&self, call: &str, input: impl Read + Send) -> Result<String, Error> {
        let script = self.script(call);
        // With larger blocks, dd could take bytes of the input.
        let arguments = format!(r#"-c "$(dd bs=1 count={} 2>/dev/null)""#, script.len());
        self.shell(&arguments, script.as_bytes().chain(input))
    }

    /// With the braces, a script that was cut off runs not at all.
    fn script(&self, calls: &str) -> String {
        let log_disk = quote(self.host.log_disk.as_deref().unwrap_or_default());
        format!("{{\nlog_disk={log_disk}\n{FUNCTIONS}{calls}\n}}")
    }

    fn shell(&self, arguments: &str, mut input: impl Read + Send) -> Result<String, Error> {
        let script = format!("{AS_ROOT} timeout {SCRIPT_SECONDS_MAX} sh {arguments}");
        let mut child = self
            .logins
            .command(self.host)?
            .arg(for_any_shell(&script))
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
