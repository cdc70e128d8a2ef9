//! Contents of the files that a host gets.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::SHA256;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use kontiki_client::shell::quote;
use kontiki_engine::base::limits::CONFIG_FILE_SIZE_BYTES_MAX;
use kontiki_host::text::decode;
use kontiki_node::server::read_root_password;

use super::certificates::Certificates;
use super::continuous_backup::CREDENTIALS_PATH;
use super::error::Error;
use super::inventory::{Backup, Host, Inventory, LOG_LINK_PATH, ROOT_PASSWORD_PATH};
use super::servers;
use crate::backup::archive::default_profile;
use crate::terminal::read_at_most;

/// Path of the unit with the flags of the member.
pub(super) const DROP_IN_PATH: &str = "/etc/systemd/system/kontiki.service.d/deploy.conf";
pub(super) const BACKUP_PROCESS_PATH: &str = "/etc/systemd/system/kontiki-follower.service";
/// Path of the CAs of clients.
pub(super) const CA_PATH: &str = "/etc/kontiki/ca.crt";
/// Path of the CAs by which backups verify members, if the inventory has a `server-ca`.
pub(super) const SERVER_CA_PATH: &str = "/etc/kontiki/server-ca.crt";
/// Path of the certificate and key of the client port.
pub(super) const SERVER_PATH: &str = "/etc/kontiki/server.pem";
const PACKAGE_SIZE_BYTES_MAX: u64 = 1 << 30;
/// Size of a file that a setting names, such as a long revocation list.
const SETTING_FILE_BYTES_MAX: u64 = 64 << 20;
const DEBIAN_MAGIC: &[u8] = b"!<arch>\ndebian-binary";
const GZIP_MAGIC: &[u8] = b"\x1f\x8b";
const BACKUP_SCRIPT: &str = concat!(include_str!("schedule.sh"), include_str!("backup.sh"));
/// Unit of the Debian package. The release archive has none.
const UNIT: &str = include_str!("../../../tools/deploy/kontiki.service");
const MOUNTED_UNIT: &str = include_str!("../../../tools/deploy/kontiki-mounted.service");

#[derive(Default)]
pub(super) struct Credentials {
    pub(super) s3: Option<String>,
    /// Password of the user root.
    pub(super) root: Option<String>,
    pub(super) server_ca: Option<String>,
    /// Chain and key of each member with a `server-cert`, by its name.
    pub(super) servers: BTreeMap<String, String>,
    /// Files that settings name, by their paths on this machine.
    pub(super) of_settings: BTreeMap<PathBuf, Vec<u8>>,
}

/// Returns the contents of [`SERVER_PATH`].
pub(super) fn server(
    certificates: &Certificates,
    credentials: &Credentials,
    host: &Host,
) -> Result<String, Error> {
    let issued = credentials.servers.get(&host.name).cloned();
    issued.map_or_else(|| certificates.server(host), Ok)
}

/// Returns the call of `host.sh` that replaces a file.
pub(super) fn put_call(path: &str, contents: &[u8]) -> String {
    match str::from_utf8(contents) {
        Ok(text) if !text.contains('\0') => format!("put {path} {}\n", quote(text)),
        _ => format!("put_encoded {path} {}\n", BASE64_STANDARD.encode(contents)),
    }
}

/// Returns paths and contents. `host.sh` lists the same paths.
pub(super) fn of_host(
    inventory: &Inventory,
    certificates: &Certificates,
    credentials: &Credentials,
    host: &Host,
) -> Result<Vec<(&'static str, String)>, Error> {
    let mut files = vec![
        (CA_PATH, certificates.clients.pem.clone()),
        ("/etc/kontiki/peer-ca.crt", certificates.peers.pem.clone()),
        (SERVER_PATH, server(certificates, credentials, host)?),
        ("/etc/kontiki/peer.pem", certificates.peer(host)?),
        ("/etc/kontiki/guard.sh", include_str!("guard.sh").into()),
        (
            "/etc/systemd/system/kontiki-mounted.service",
            MOUNTED_UNIT.replace("EnvironmentFile=-/etc/default/kontiki\n", ""),
        ),
    ];
    files.extend(
        credentials
            .root
            .clone()
            .map(|text| (ROOT_PASSWORD_PATH, text)),
    );
    let server_ca = credentials.server_ca.as_ref();
    files.extend(server_ca.map(|text| (SERVER_CA_PATH, certificates.with_own_ca(text))));
    // After the files that it names, in case of a crash.
    files.push((DROP_IN_PATH, drop_in(inventory, host)));
    let continuous = inventory.continuous_backup_on(host);
    if inventory.backup.is_some() || continuous.is_some() {
        files.push(("/etc/kontiki/backup.pem", certificates.backup(host)?));
    }
    if let Some(continuous) = continuous {
        files.push((
            BACKUP_PROCESS_PATH,
            backup_process_service(&continuous.arguments(inventory), continuous.directory()),
        ));
        files.extend(credentials.s3.clone().map(|text| (CREDENTIALS_PATH, text)));
    }
    if let Some(backup) = &inventory.backup {
        files.extend([
            ("/etc/kontiki/backup.sh", BACKUP_SCRIPT.into()),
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

/// Returns the variables that a member reads at its first start. Only a new cluster has a `token`: a member that joins
/// would compare it with its cluster's, which a restore changes.
pub(super) fn first_start<'a>(
    token: Option<&str>,
    members: impl Iterator<Item = &'a Host>,
) -> String {
    let members: Vec<String> = members
        .map(|host| format!("{}={}", host.name, host.peer_url()))
        .collect();
    let state = match token {
        Some(token) => format!("new\nETCD_INITIAL_CLUSTER_TOKEN={token}"),
        None => "existing".into(),
    };
    format!(
        "ETCD_INITIAL_CLUSTER={}\nETCD_INITIAL_CLUSTER_STATE={state}\n",
        members.join(",")
    )
}

/// Reads the package once, so all hosts get the same bytes.
pub(super) fn read_package(path: &Path) -> Result<Vec<u8>, Error> {
    let bytes = read(path, PACKAGE_SIZE_BYTES_MAX)?;
    if !bytes.starts_with(DEBIAN_MAGIC) && !bytes.starts_with(GZIP_MAGIC) {
        return Err(Error::NoPackage(path.into()));
    }
    Ok(bytes)
}

/// Returns the call of `host.sh` that installs this kind of package.
pub(super) fn install_call(package: &[u8], digest: &str) -> String {
    match package.starts_with(DEBIAN_MAGIC) {
        true => format!("install_package {digest}"),
        false => format!("install_archive {digest} {}", quote(UNIT)),
    }
}

pub(super) fn read_credentials(inventory: &Inventory) -> Result<Credentials, Error> {
    let (mut servers, mut of_settings) = (BTreeMap::new(), BTreeMap::new());
    for host in inventory.members() {
        servers.extend(servers::read(inventory, host)?.map(|text| (host.name.clone(), text)));
        for (_, path) in inventory.copied_files(host) {
            let bytes = read(&path, SETTING_FILE_BYTES_MAX);
            of_settings.insert(
                path,
                bytes.map_err(|error| Error::SettingFile(host.name.clone(), error.into()))?,
            );
        }
    }
    Ok(Credentials {
        servers,
        of_settings,
        server_ca: inventory
            .server_ca
            .as_deref()
            .map(servers::read_certificates)
            .transpose()?,
        s3: read_s3_profile(inventory)?,
        root: inventory
            .root_password_file
            .as_deref()
            .map(read_root_password)
            .transpose()?,
    })
}

/// Returns the S3 credentials of the continuous backup, if it has any. Other profiles of the file stay on this machine.
fn read_s3_profile(inventory: &Inventory) -> Result<Option<String>, Error> {
    let continuous = inventory.continuous_backup.as_ref();
    let Some(path) = continuous.and_then(|continuous| continuous.credentials.as_ref()) else {
        return Ok(None);
    };
    let bytes = read(path, CONFIG_FILE_SIZE_BYTES_MAX)?;
    let profile = decode(&bytes).ok().and_then(|text| default_profile(&text));
    profile.map(Some).ok_or(Error::Credentials(path.clone()))
}

fn read(path: &Path, size_bytes_max: u64) -> Result<Vec<u8>, Error> {
    File::open(path)
        .and_then(|file| read_at_most(file, size_bytes_max))
        .map_err(Error::file(path))?
        .ok_or_else(|| Error::File(path.into(), io::ErrorKind::FileTooLarge.into()))
}

/// Returns the digest as `sha256sum` prints it.
pub(super) fn digest(bytes: impl AsRef<[u8]>) -> String {
    let digest = aws_lc_rs::digest::digest(&SHA256, bytes.as_ref());
    digest
        .as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

/// Returns the program with its arguments, in the syntax of a unit.
pub(super) fn command_line(arguments: &[String]) -> String {
    let arguments: String = arguments
        .iter()
        .map(|word| format!(" \\\n  {}", unit_word(word).replace('$', "$$")))
        .collect();
    format!("/usr/bin/kontiki{arguments}")
}

/// Quotes a word for a unit file.
fn unit_word(word: &str) -> String {
    let escaped = word.replace('\\', "\\\\").replace('"', "\\\"");
    format!("\"{}\"", escaped.replace('%', "%%"))
}

fn drop_in(inventory: &Inventory, host: &Host) -> String {
    // Runs as root. A finding must not keep the member down.
    let command = "ExecStartPre=-+/usr/bin/kontiki preflight --fix --seconds 0";
    let fix = match (inventory.preflight_fix, &host.log_disk) {
        (true, Some(_)) => format!("{command}\n{command} --data-dir {LOG_LINK_PATH}\n"),
        (true, None) => format!("{command}\n"),
        (false, _) => String::new(),
    };
    let log = host.log_disk.as_ref().map_or("", |_| " log-disk");
    // A shutdown then stops the member before it unmounts the log. `RequiresMountsFor=` would end the retries of a start.
    let order = host.log_disk.as_deref().map_or_else(String::new, |disk| {
        format!("[Unit]\nAfter={}\n\n", mount_unit(disk))
    });
    format!(
        "# kontiki deploy overwrites this file. Change the inventory instead.
{order}[Service]
EnvironmentFile=
EnvironmentFile=/etc/kontiki/first-start.env
ExecStartPre=/bin/sh /etc/kontiki/guard.sh check{log}
{fix}ExecStartPost=+/bin/sh /etc/kontiki/guard.sh started
ExecStart=
ExecStart={}

[Install]
Also=kontiki-mounted.service
",
        command_line(&inventory.flags(host))
    )
}

/// Returns the name of the unit of a mount point, as `systemd-escape --path --suffix mount` does.
pub(super) fn mount_unit(path: &str) -> String {
    let parts = path.split('/').filter(|part| !matches!(*part, "" | "."));
    let path = Vec::from_iter(parts).join("/");
    let escaped = path.bytes().enumerate().map(|(index, byte)| match byte {
        b'/' => "-".to_owned(),
        b'.' if index > 0 => ".".to_owned(),
        b'0'..=b'9' | b'a'..=b'z' | b'A'..=b'Z' | b':' | b'_' => char::from(byte).to_string(),
        _ => format!("\\x{byte:02x}"),
    });
    match String::from_iter(escaped).as_str() {
        "" => "-.mount".into(),
        name => format!("{name}.mount"),
    }
}

/// Returns the backup process's unit. With `Type=notify`, a boot would wait for the cluster and the archive.
fn backup_process_service(arguments: &[String], directory: Option<&str>) -> String {
    // If its mount is missing, the backup process must not begin a new archive beneath it.
    let mounts = directory.map(unit_word).unwrap_or_default();
    format!(
        "[Unit]
Description=Continuous backup of Kontiki
After=kontiki.service local-fs.target remote-fs.target
RequiresMountsFor={mounts}
StartLimitIntervalSec=0

[Service]
Type=exec
NotifyAccess=main
User=kontiki
Environment=TMPDIR=/var/tmp
ExecStart={}
Restart=always
RestartSec=5
NoNewPrivileges=yes
ProtectSystem=full

[Install]
WantedBy=multi-user.target
",
        command_line(arguments)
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
        host.advertised_url(),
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
