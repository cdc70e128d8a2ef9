//! The hosts of an inventory, as `kontiki deploy --describe` tells them, and their preflight.

use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use kontiki_client::shell::{join, quote};
use kontiki_client::ssh::{self, AS_ROOT, EXIT_SSH};
use serde::Deserialize;

use super::Preflight;
use crate::connect::ConnectFlags;
use crate::generators::Place;

/// Lines of a script that tell its outcome, whatever a login shell has printed.
const IS_MEMBER: &str = "kontiki-load: member";
const IS_OTHER: &str = "kontiki-load: no member";
/// Longest time of the scripts on one host.
const SCRIPT_SECONDS_MAX: u32 = 120;

#[derive(Debug, Deserialize)]
pub(super) struct Site {
    pub(super) members: Vec<Member>,
    pub(super) clients: Vec<Client>,
    pub(super) rack_risk: Option<String>,
    ssh_options: Vec<String>,
    ca_file: PathBuf,
    /// Certificate and key of the user root.
    certificate_file: PathBuf,
    /// Line for a shell.
    #[serde(skip)]
    pub(super) ssh: String,
}

#[derive(Debug, Deserialize)]
pub(super) struct Member {
    pub(super) name: String,
    pub(super) destination: String,
    pub(super) client_address: SocketAddr,
    /// Has the name in its certificate, which may lack the address.
    client_url: String,
    pub(super) peer_address: SocketAddr,
    /// Mount points of its data, and of its log if that has its own.
    disks: Vec<String>,
    /// Command that succeeds only on the host of this member.
    check: String,
}

#[derive(Debug, Deserialize)]
pub(super) struct Client {
    pub(super) name: String,
    pub(super) destination: String,
}

impl Site {
    /// Has `kontiki` read an inventory. That touches no host.
    pub(super) fn read(kontiki: &Path, inventory: &Path) -> Result<Site, String> {
        let mut command = Command::new(kontiki);
        command.args(["deploy", "--describe", "--"]).arg(inventory);
        let mut site: Site = json_of(&mut command)?;
        site.ssh = format!("ssh {}", join(&site.ssh_options));
        Ok(site)
    }

    pub(super) fn connect(&self) -> ConnectFlags {
        let urls = (self.members.iter()).map(|member| member.client_url.clone());
        ConnectFlags::deployed(urls.collect(), &self.ca_file, &self.certificate_file)
    }

    pub(super) fn place<'a>(&'a self, destination: &'a str) -> Place<'a> {
        Place::Remote {
            ssh: &self.ssh,
            destination,
            program: "/usr/bin/kontiki-load",
        }
    }

    /// Returns the output of `kontiki preflight` for each disk of a member. Loads them for twice `seconds`.
    pub(super) fn preflight(&self, member: &Member, seconds: u32) -> Result<Preflight, String> {
        let Member {
            name,
            destination,
            check,
            ..
        } = member;
        let disks = join(&member.disks);
        // Preflight fails on an unfit host, and says why.
        let script = format!(
            "{check} || {{ echo {IS_OTHER}; exit; }}
            [ -x /usr/bin/kontiki ] || {{ echo /usr/bin/kontiki is missing >&2; exit 1; }}
            echo {IS_MEMBER}
            for disk in {disks}; do
                printf '%s:\\n' \"$disk\"
                /usr/bin/kontiki preflight --data-dir \"$disk\" --seconds {seconds} 2>&1 || true
            done"
        );
        let script = format!(
            "{AS_ROOT} timeout {SCRIPT_SECONDS_MAX} sh -c {}",
            quote(&script)
        );
        // With its own group, Ctrl-C lets the script end, and does not leave it behind.
        let mut command = ssh::command(&self.ssh, destination, &script);
        let output = command.stdin(Stdio::null()).process_group(0).output();
        let output = output.map_err(|error| format!("cannot run ssh: {error}"))?;
        let [out, errors] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
        let errors = errors.trim().replace(char::is_control, " ");
        match (output.status.code(), out.split_once(IS_MEMBER)) {
            (Some(0), Some((_, text))) => Ok(Preflight {
                member: name.clone(),
                output: text.trim().to_owned(),
            }),
            (Some(0), None) if out.contains(IS_OTHER) => Err(format!(
                "the host at {destination} does not run the member {name} at {}; check the inventory, or deploy it",
                member.client_address
            )),
            (Some(EXIT_SSH), _) => Err(format!(
                "cannot log in at {name}: {errors}; check the host, and that ssh needs no prompt"
            )),
            _ => Err(format!(
                "cannot run preflight on {name} ({}): {errors}; that needs the package, and root or sudo without a password",
                output.status
            )),
        }
    }
}

/// Runs a command of `kontiki` that prints JSON.
pub(super) fn json_of<T: serde::de::DeserializeOwned>(command: &mut Command) -> Result<T, String> {
    let program = command.get_program().display().to_string();
    let output = command.stdin(Stdio::null()).output();
    let output =
        output.map_err(|error| format!("cannot run {program}: {error}; name it with --kontiki"))?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        let errors = errors.trim().trim_start_matches("kontiki: ");
        return Err(match errors.is_empty() {
            true => format!("{program} has failed ({})", output.status),
            false => errors.replace(char::is_control, " "),
        });
    }
    serde_json::from_slice(&output.stdout).map_err(|error| {
        format!("cannot read the output of {program}: {error}; name this version with --kontiki")
    })
}
