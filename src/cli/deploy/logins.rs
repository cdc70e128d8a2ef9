//! One ssh login for each host, which all calls of a run share. Firewalls limit the rate of logins.
//!
//! A login ends when its standard input closes, so it never outlives this process. Where sharing is impossible, each call
//! logs in.

use std::collections::BTreeMap;
use std::fs::{File, Permissions};
use std::io::{BufRead, BufReader, Read};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};

use kontiki_client::ssh::{EXIT_SSH, with_destination};
use tempfile::TempDir;

use super::error::Error;
use super::inventory::{Host, Inventory};

/// Line that a login prints once it can be shared.
const READY: &str = "kontiki-deploy-ready";
/// Output that a login shell may print before that line.
const GREETING_BYTES_MAX: u64 = 1 << 20;
/// Longest path of the sockets' parent directory. A socket's path has 107 bytes, and ssh adds a suffix.
const PARENT_BYTES_MAX: usize = 50;
/// Hosts with a shared login, which costs a process and two file descriptors. Members come first.
const SHARED_MAX: usize = 256;

pub(super) struct Logins<'a> {
    options: &'a [String],
    /// By ssh destination.
    hosts: BTreeMap<String, Mutex<Option<Login>>>,
}

enum Login {
    Shared(Master),
    /// The operator's configuration shares connections already, or ssh cannot.
    Unshared,
}

/// Process of ssh that holds a connection.
struct Master {
    process: Child,
    /// Has the socket. Only this user may enter it.
    directory: TempDir,
}

impl<'a> Logins<'a> {
    pub(super) fn new(inventory: &'a Inventory) -> Logins<'a> {
        let hosts = inventory.hosts.iter().chain(&inventory.clients);
        Logins {
            options: &inventory.ssh_options,
            hosts: hosts
                .take(SHARED_MAX)
                .map(|host| (host.destination(), Mutex::default()))
                .collect(),
        }
    }

    /// Returns ssh with all arguments but the remote command. Logs in first, unless the last login still works.
    pub(super) fn command(&self, host: &Host) -> Result<Command, Error> {
        let Some(login) = self.hosts.get(&host.destination()) else {
            return Ok(self.ssh(host, &[]));
        };
        let mut login = login.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(Login::Shared(master)) = &mut *login
            && !matches!(master.process.try_wait(), Ok(None))
        {
            *login = None;
        }
        if login.is_none() {
            *login = Some(self.log_in(host)?);
        }
        Ok(match &*login {
            Some(Login::Shared(master)) => {
                self.ssh(host, &["-oControlMaster=no", &socket_in(&master.directory)])
            }
            _ => self.ssh(host, &[]),
        })
    }

    fn log_in(&self, host: &Host) -> Result<Login, Error> {
        let Some(directory) = self.may_share(host).then(private_directory).flatten() else {
            return Ok(Login::Unshared);
        };
        // A pipe would fill up with `-v`.
        let errors = directory.path().join("errors");
        let options = [
            "-oControlMaster=yes",
            "-oControlPersist=no",
            &socket_in(&directory),
        ];
        let process = self
            .ssh(host, &options)
            .arg(format!("echo {READY}; exec cat"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(File::create(&errors).map_err(Error::file(&errors))?)
            .spawn()
            .map_err(Error::Ssh)?;
        let mut master = Master { process, directory };
        let output = master.process.stdout.as_mut().expect("it is piped");
        let lines = BufReader::new(output.take(GREETING_BYTES_MAX)).split(b'\n');
        if lines
            .map_while(Result::ok)
            .any(|line| line.trim_ascii_end().ends_with(READY.as_bytes()))
        {
            return Ok(Login::Shared(master));
        }
        drop(master.process.stdout.take());
        if master.process.wait().map_err(Error::Ssh)?.code() != Some(EXIT_SSH) {
            return Ok(Login::Unshared);
        }
        let reason = std::fs::read(&errors).map_err(Error::file(&errors))?;
        let reason = String::from_utf8_lossy(&reason).trim().into();
        Err(Error::Unreachable(host.name.clone(), reason))
    }

    /// Returns false if the operator has a `ControlPath`. That connection may be the only way in, as with a second factor.
    fn may_share(&self, host: &Host) -> bool {
        self.ssh(host, &["-G"]).output().is_ok_and(|output| {
            let mut lines = output.stdout.split(|byte| *byte == b'\n');
            output.status.success() && !lines.any(|line| line.starts_with(b"controlpath "))
        })
    }

    fn ssh(&self, host: &Host, options: &[&str]) -> Command {
        let mut command = Command::new("ssh");
        command.args(self.options).args(options);
        with_destination(command, &host.destination())
    }
}

impl Drop for Master {
    fn drop(&mut self) {
        // A host that has gone silent would not close the connection. Ignore errors: the process has exited.
        let _killed = self.process.kill();
        let _status = self.process.wait();
    }
}

fn socket_in(directory: &TempDir) -> String {
    format!("-oControlPath={}/socket", directory.path().display())
}

fn private_directory() -> Option<TempDir> {
    let mut builder = tempfile::Builder::new();
    builder
        .prefix("kontiki-ssh")
        .permissions(Permissions::from_mode(0o700));
    let parents = [std::env::temp_dir(), PathBuf::from("/tmp")];
    let mut usable = parents.iter().filter(|parent| fits_option(parent));
    usable.find_map(|parent| builder.tempdir_in(parent).ok())
}

/// Returns whether ssh takes a path in an option as it is.
fn fits_option(path: &Path) -> bool {
    let bytes = path.as_os_str().as_encoded_bytes();
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"/._-".contains(byte);
    bytes.len() <= PARENT_BYTES_MAX && bytes.iter().all(is_plain)
}
