//! Contents of the files that a host gets.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use ring::digest::SHA256;

use super::certificates::Certificates;
use super::error::Error;
use super::inventory::{Backup, Host, Inventory};

const PACKAGE_SIZE_BYTES_MAX: u64 = 1 << 30;
const PACKAGE_MAGIC: &[u8] = b"!<arch>\ndebian-binary";

/// Returns paths and contents. `host.sh` lists the same paths.
pub(super) fn of_host(
    inventory: &Inventory,
    certificates: &Certificates,
    host: &Host,
) -> Result<Vec<(&'static str, String)>, Error> {
    let mut files = vec![
        ("/etc/kontiki/ca.crt", certificates.clients.pem.clone()),
        ("/etc/kontiki/peer-ca.crt", certificates.peers.pem.clone()),
        ("/etc/kontiki/server.pem", certificates.server(host)?),
        ("/etc/kontiki/peer.pem", certificates.peer(host)?),
        (
            "/etc/systemd/system/kontiki.service.d/deploy.conf",
            drop_in(&inventory.flags(host)),
        ),
    ];
    if let Some(backup) = &inventory.backup {
        files.extend([
            ("/etc/kontiki/backup.pem", certificates.backup(host)?),
            ("/etc/kontiki/backup.sh", include_str!("backup.sh").into()),
            (
                "/etc/systemd/system/kontiki-backup.service",
                backup_service(backup, host),
            ),
            (
                "/etc/systemd/system/kontiki-backup.timer",
                backup_timer(backup),
            ),
        ]);
    }
    Ok(files)
}

/// Returns the variables that a member reads at its first start. `state` is `new` or `existing`.
pub(super) fn first_start<'a>(
    inventory: &Inventory,
    state: &str,
    members: impl Iterator<Item = &'a Host>,
) -> String {
    let members: Vec<String> = members
        .map(|host| format!("{}={}", host.name, host.peer_url()))
        .collect();
    format!(
        "ETCD_INITIAL_CLUSTER={}\nETCD_INITIAL_CLUSTER_STATE={state}\nETCD_INITIAL_CLUSTER_TOKEN={}\n",
        members.join(","),
        inventory.cluster
    )
}

/// Reads the package once, so all hosts get the same bytes.
pub(super) fn read_package(path: &Path) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| {
            file.take(PACKAGE_SIZE_BYTES_MAX + 1)
                .read_to_end(&mut bytes)
        })
        .map_err(Error::file(path))?;
    if !bytes.starts_with(PACKAGE_MAGIC) {
        return Err(Error::NoPackage(path.into()));
    }
    if bytes.len() as u64 > PACKAGE_SIZE_BYTES_MAX {
        return Err(Error::File(path.into(), io::ErrorKind::FileTooLarge.into()));
    }
    Ok(bytes)
}

/// Returns the digest as `sha256sum` prints it.
pub(super) fn digest(bytes: impl AsRef<[u8]>) -> String {
    let digest = ring::digest::digest(&SHA256, bytes.as_ref());
    digest
        .as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

fn drop_in(flags: &[String]) -> String {
    let escape = |flag: &str| {
        flag.replace('\\', "\\\\")
            .replace('"', "\\\"")
            .replace('%', "%%")
            .replace('$', "$$")
    };
    let flags: String = flags
        .iter()
        .map(|flag| format!(" \\\n  \"{}\"", escape(flag)))
        .collect();
    format!(
        "# kontiki deploy overwrites this file. Change the inventory instead.
[Service]
EnvironmentFile=
EnvironmentFile=/etc/kontiki/first-start.env
ExecStart=
ExecStart=/usr/bin/kontiki{flags}
"
    )
}

fn backup_service(backup: &Backup, host: &Host) -> String {
    format!(
        "[Unit]
Description=Snapshot of Kontiki
After=kontiki.service

[Service]
Type=oneshot
TimeoutStartSec=1h
User=kontiki
StateDirectory=kontiki-backups
StateDirectoryMode=0700
ExecStart=/bin/sh /etc/kontiki/backup.sh {} {}
",
        host.client_url(),
        backup.keep
    )
}

fn backup_timer(backup: &Backup) -> String {
    format!(
        "[Timer]
OnCalendar={}
Persistent=true

[Install]
WantedBy=timers.target
",
        backup.schedule
    )
}
