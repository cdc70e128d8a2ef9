//! The inventory file, and its checks. The settings of each host must pass the parser of a member.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};

use kontiki_engine::base::limits::CONFIG_FILE_SIZE_BYTES_MAX;
use kontiki_host::tls::is_valid_server_name;
use kontiki_node::config::{self, Config, ConfigErrors, Invocation, Value};
use serde::Deserialize;

use super::certificates::LOOPBACK_HOSTS;
use super::continuous_backup::ContinuousBackup;
use super::{gateways, setting_files};
use crate::terminal::read_at_most;

/// Path of the password of the user root on a host.
pub(super) const ROOT_PASSWORD_PATH: &str = "/etc/kontiki/root-credentials";
/// Directories that `ProtectSystem=full` makes read-only for a unit.
pub(super) const READ_ONLY_PATHS: [&str; 4] = ["/usr", "/etc", "/boot", "/efi"];
/// Link from the data directory to its log on the log disk. `host.sh` makes it.
pub(super) const LOG_LINK_PATH: &str = "/var/lib/kontiki/data/log";
const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;
const PORT_MIN: u16 = 1024;
const NAME_CHARS_MAX: usize = 63;
const OPTIONAL_FLAG: &str = "client-cert-optional";
/// Prefixes of the flags that would hide a member's data or its cluster from the plan, or that start no member.
const RESERVED: [&str; 7] = [
    "config-file",
    "data-dir",
    "discovery",
    "help",
    "initial-cluster",
    "version",
    "wal-dir",
];

/// Flags of a member, by their names without dashes in front.
pub(super) type Settings = BTreeMap<String, String>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Inventory {
    pub(super) cluster: String,
    pub(super) package: PathBuf,
    pub(super) hosts: Vec<Host>,
    // Defaults for the same keys in `hosts`.
    #[serde(default, deserialize_with = "with_value")]
    client_port: Option<NonZeroU16>,
    #[serde(default, deserialize_with = "with_value")]
    peer_port: Option<NonZeroU16>,
    #[serde(default, deserialize_with = "with_value")]
    log_disk: Option<String>,
    /// Hosts of applications, which get a TCP gateway. Their settings are its flags.
    #[serde(default, deserialize_with = "or_empty")]
    pub(super) clients: Vec<Host>,
    #[serde(default, deserialize_with = "or_empty")]
    pub(super) ssh_options: Vec<String>,
    #[serde(default, deserialize_with = "or_empty")]
    settings: Settings,
    /// Whether the unit runs `kontiki preflight --fix` before each start.
    #[serde(default)]
    pub(super) preflight_fix: bool,
    /// File on this machine. The setting of the same name is a file on the host.
    #[serde(default, deserialize_with = "with_value")]
    pub(super) root_password_file: Option<PathBuf>,
    #[serde(default, deserialize_with = "with_value")]
    client_certificates: Option<ClientCertificates>,
    /// File on this machine, with the CAs of the hosts' `server-cert`.
    #[serde(default, deserialize_with = "with_value")]
    pub(super) server_ca: Option<PathBuf>,
    pub(super) backup: Option<Backup>,
    #[serde(rename = "continuous-backup")]
    pub(super) continuous_backup: Option<ContinuousBackup>,
    /// Path of the inventory itself.
    #[serde(skip)]
    path: PathBuf,
}

#[derive(Clone, Copy, Deserialize, PartialEq)]
#[serde(rename_all = "kebab-case")]
enum ClientCertificates {
    Required,
    Optional,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Host {
    pub(super) name: String,
    pub(super) address: IpAddr,
    /// Further hosts of the certificate of the client port.
    #[serde(default, deserialize_with = "or_empty")]
    pub(super) names: Vec<String>,
    /// First DNS name of `names` that no other member has.
    #[serde(skip)]
    pub(super) own_name: Option<String>,
    /// Whether the inventory has a `server-ca`, whose certificates may lack the address.
    #[serde(skip)]
    is_dialed_by_name: bool,
    /// Files on this machine, for the client port.
    #[serde(default, deserialize_with = "with_value")]
    pub(super) server_cert: Option<PathBuf>,
    #[serde(default, deserialize_with = "with_value")]
    pub(super) server_key: Option<PathBuf>,
    /// Address in a separate network for peers.
    #[serde(default, deserialize_with = "with_value")]
    pub(super) peer_address: Option<IpAddr>,
    #[serde(default, deserialize_with = "with_value")]
    client_port: Option<NonZeroU16>,
    #[serde(default, deserialize_with = "with_value")]
    peer_port: Option<NonZeroU16>,
    /// Mount point of a separate disk for the log.
    #[serde(default, deserialize_with = "with_value")]
    pub(super) log_disk: Option<String>,
    /// Name of the hosts that may fail together.
    #[serde(default, deserialize_with = "with_value")]
    pub(super) rack: Option<String>,
    /// Destination for ssh, if it is not the address.
    ssh: Option<String>,
    #[serde(default)]
    pub(super) retired: bool,
    #[serde(default, deserialize_with = "or_empty")]
    pub(super) settings: Settings,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Backup {
    /// Calendar expression of systemd.
    pub(super) schedule: String,
    pub(super) keep: NonZeroU16,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Fault {
    #[error(transparent)]
    Unreadable(#[from] io::Error),
    #[error("it is larger than {CONFIG_FILE_SIZE_BYTES_MAX} bytes")]
    Large,
    #[error("{0}")]
    Form(String),
    #[error("the key `{0}` is missing: add it, without indentation")]
    Missing(&'static str),
    #[error(
        "{0:?} is not a valid name: use up to {NAME_CHARS_MAX} letters, digits, dots and dashes, and begin with a letter or digit"
    )]
    Name(String),
    #[error(
        "host {0}: {1:?} is neither a DNS name nor an IP address; write `names` as in [etcd.example.com, 10.0.0.9]"
    )]
    HostName(String, String),
    #[error(
        "with `client-certificates: optional`, clients need passwords; add `root-password-file`, which enables authentication"
    )]
    NoPassword,
    #[error("{0:?} has a control character")]
    Control(String),
    #[error("hosts {0} and {1} have the same name, address or ssh destination")]
    Twice(String, String),
    #[error("{0} is not the address of one host")]
    Address(IpAddr),
    #[error("it needs a host that is not retired; --remove uninstalls a whole cluster")]
    Empty,
    #[error("the setting {0} is reserved for kontiki deploy")]
    Reserved(String),
    #[error("the setting {0} is reserved for kontiki deploy; use {1} outside `settings`")]
    HasKey(String, &'static str),
    #[error("host {0}: {1}")]
    Layout(String, &'static str),
    #[error("force-new-cluster is reserved; after the loss of a majority, use --recover")]
    Force,
    #[error("settings of {0}: {1}")]
    Settings(String, ConfigErrors),
    #[error("continuous-backup: {0}")]
    ContinuousBackup(String),
    #[error("settings of {0}: {1}")]
    Gateway(String, String),
}

impl Inventory {
    /// Reads and checks the file. The paths of files on this machine are relative to `path`.
    pub(super) fn read(file: impl Read, path: &Path) -> Result<Inventory, Fault> {
        let bytes = read_at_most(file, CONFIG_FILE_SIZE_BYTES_MAX)?.ok_or(Fault::Large)?;
        let mut inventory: Inventory = config::read_yaml(&bytes).map_err(form_fault)?;
        inventory.path = path.into();
        let continuous = inventory.continuous_backup.iter_mut();
        let of_hosts = inventory
            .hosts
            .iter_mut()
            .flat_map(|host| [&mut host.server_cert, &mut host.server_key]);
        let files = continuous
            .map(|continuous| &mut continuous.credentials)
            .chain([&mut inventory.root_password_file, &mut inventory.server_ca])
            .chain(of_hosts);
        for file in files.flatten().chain([&mut inventory.package]) {
            *file = path.with_file_name(&file);
        }
        for host in &mut inventory.hosts {
            host.names
                .iter_mut()
                .for_each(|name| name.make_ascii_lowercase());
            host.is_dialed_by_name = inventory.server_ca.is_some();
            host.client_port = host.client_port.or(inventory.client_port);
            host.peer_port = host.peer_port.or(inventory.peer_port);
            host.log_disk = host.log_disk.take().or(inventory.log_disk.clone());
        }
        for index in 0..inventory.hosts.len() {
            inventory.hosts[index].own_name = inventory.own_name(&inventory.hosts[index]);
        }
        inventory.check()?;
        Ok(inventory)
    }

    fn own_name(&self, host: &Host) -> Option<String> {
        let is_own = |name: &&String| {
            let mut others = self.members().filter(|other| other.name != host.name);
            name.parse::<IpAddr>().is_err()
                && !LOOPBACK_HOSTS.contains(&name.as_str())
                && others.all(|other| !other.names.contains(name))
        };
        host.names.iter().find(is_own).cloned()
    }

    /// Returns the files that a host gets for its settings: the path there, and the path on this machine.
    pub(super) fn copied_files(&self, host: &Host) -> Vec<(String, PathBuf)> {
        let mut settings = self.given_settings(host);
        settings.extend(
            self.continuous_backup_on(host)
                .into_iter()
                .flat_map(|backup| backup.settings.clone()),
        );
        let files = settings
            .iter()
            .flat_map(|(name, value)| setting_files::locate(name, value).1);
        files
            .filter_map(|file| Some((file.host_path, self.path.with_file_name(file.source?))))
            .collect()
    }

    /// Returns the hosts that are not retired.
    pub(super) fn members(&self) -> impl Iterator<Item = &Host> {
        self.hosts.iter().filter(|host| !host.retired)
    }

    /// Returns a member with the setting `migrate-from`.
    pub(super) fn migrating(&self) -> Option<&Host> {
        self.members()
            .find(|host| self.config(host).migration.is_some())
    }

    /// Returns the continuous backup if this host runs it.
    pub(super) fn continuous_backup_on(&self, host: &Host) -> Option<&ContinuousBackup> {
        let continuous = self.continuous_backup.as_ref();
        continuous.filter(|continuous| continuous.host == host.name)
    }

    /// Returns the command line of a member. It names no other host, so a change of the members restarts none.
    pub(super) fn flags(&self, host: &Host) -> Vec<String> {
        let mut settings = self.settings_of(host);
        settings.extend(self.fixed_settings(host));
        settings
            .iter()
            .map(|(name, value)| format!("--{name}={value}"))
            .collect()
    }

    /// Returns the operator's settings for a member, in the syntax of flags.
    pub(super) fn settings_of(&self, host: &Host) -> Settings {
        let mut settings = self.given_settings(host);
        for (name, value) in &mut settings {
            *value = flag_value(name, &setting_files::locate(name, value).0);
        }
        settings
    }

    fn given_settings(&self, host: &Host) -> Settings {
        let mut settings = self.settings.clone();
        settings.extend(host.settings.clone());
        settings
    }

    pub(super) fn config(&self, host: &Host) -> Box<Config> {
        self.parse(host)
            .expect("the check of the inventory has parsed it")
    }

    /// Returns the flags that `settings` must not have.
    fn fixed_settings(&self, host: &Host) -> Settings {
        let mut settings = host.fixed_settings();
        if self.root_password_file.is_some() {
            settings.insert("root-password-file".into(), ROOT_PASSWORD_PATH.into());
        }
        if self.client_certificates == Some(ClientCertificates::Optional) {
            settings.insert(OPTIONAL_FLAG.into(), "true".into());
        }
        settings
    }

    fn check(&self) -> Result<(), Fault> {
        check_name(&self.cluster)?;
        self.members().next().ok_or(Fault::Empty)?;
        if let Some(backup) = &self.backup {
            check_line(&backup.schedule)?;
        }
        let all = || self.hosts.iter().chain(&self.clients);
        for (index, host) in all().enumerate() {
            check_name(&host.name)?;
            if let Some(address) = host
                .addresses()
                .find(|address| address.is_unspecified() || address.is_multicast())
            {
                return Err(Fault::Address(address));
            }
            if let Some(twin) = all().take(index).find(|other| host.collides_with(other)) {
                return Err(Fault::Twice(twin.name.clone(), host.name.clone()));
            }
            if index < self.hosts.len() {
                host.check_layout()?;
                host.check_certificate()?;
                self.check_settings(host)?;
            } else if host.has_layout() {
                let reason = "a client host takes no peer-address, client-port, peer-port, log-disk, rack, names, server-cert or server-key";
                return Err(Fault::Layout(host.name.clone(), reason));
            } else {
                gateways::listen_address(self, host)?;
            }
        }
        // A member would connect to those peers from an address that its certificate lacks.
        if self.members().any(|host| host.peer_address.is_some())
            && let Some(host) = self.members().find(|host| host.peer_address.is_none())
        {
            return Err(Fault::Layout(
                host.name.clone(),
                "add a peer-address, because other members have one",
            ));
        }
        let continuous = self.continuous_backup.as_ref();
        continuous.map_or(Ok(()), |continuous| continuous.check(self))
    }

    fn check_settings(&self, host: &Host) -> Result<(), Fault> {
        let fixed = self.fixed_settings(host);
        for (name, value) in self.settings.iter().chain(&host.settings) {
            check_name(name)?;
            check_line(value)?;
            if name.starts_with("force-new-cluster") {
                return Err(Fault::Force);
            }
            if fixed.contains_key(name)
                || name == OPTIONAL_FLAG
                || RESERVED.iter().any(|prefix| name.starts_with(prefix))
            {
                return Err(reserved(name));
            }
        }
        let auth = self.parse(host)?.auth;
        match auth.has_optional_certificates && auth.root_password_file.is_none() {
            true => Err(Fault::NoPassword),
            false => Ok(()),
        }
    }

    fn parse(&self, host: &Host) -> Result<Box<Config>, Fault> {
        match config::parse(&self.flags(host), &[], None) {
            Ok(Invocation::Run(config, _)) => Ok(config),
            Ok(_) => Err(Fault::Reserved("help or version".into())),
            Err(errors) => Err(Fault::Settings(host.name.clone(), errors)),
        }
    }
}

impl Host {
    pub(super) fn client_socket(&self) -> SocketAddr {
        SocketAddr::new(
            self.address,
            self.client_port.map_or(CLIENT_PORT, u16::from),
        )
    }

    pub(super) fn peer_socket(&self) -> SocketAddr {
        SocketAddr::new(
            self.peer_address.unwrap_or(self.address),
            self.peer_port.map_or(PEER_PORT, u16::from),
        )
    }

    pub(super) fn client_url(&self) -> String {
        format!("https://{}", self.client_socket())
    }

    /// Returns the URL for applications.
    pub(super) fn endpoint(&self) -> String {
        match &self.own_name {
            Some(name) => format!("https://{name}:{}", self.client_socket().port()),
            None => self.client_url(),
        }
    }

    /// Returns the URL in the list of members, which backups and gateways use too.
    pub(super) fn advertised_url(&self) -> String {
        match self.is_dialed_by_name {
            true => self.endpoint(),
            false => self.client_url(),
        }
    }

    pub(super) fn peer_url(&self) -> String {
        format!("https://{}", self.peer_socket())
    }

    pub(super) fn destination(&self) -> String {
        self.ssh.clone().unwrap_or_else(|| self.address.to_string())
    }

    fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        [self.address].into_iter().chain(self.peer_address)
    }

    fn has_layout(&self) -> bool {
        self.peer_address.is_some()
            || self.client_port.or(self.peer_port).is_some()
            || self.log_disk.is_some()
            || self.rack.is_some()
            || !self.names.is_empty()
            || self.server_cert.is_some()
            || self.server_key.is_some()
    }

    fn check_certificate(&self) -> Result<(), Fault> {
        let is_valid = |name: &&String| {
            name.parse::<IpAddr>().is_ok() || is_valid_server_name(name) && !name.ends_with('.')
        };
        if let Some(name) = self.names.iter().find(|name| !is_valid(name)) {
            return Err(Fault::HostName(self.name.clone(), name.clone()));
        }
        let reason = match (&self.server_cert, &self.server_key) {
            (Some(_), Some(_)) if !self.is_dialed_by_name => {
                "server-cert needs the key `server-ca`, without indentation"
            }
            (Some(_), None) | (None, Some(_)) => {
                "set both server-cert and server-key; they may name one file"
            }
            _ => return Ok(()),
        };
        Err(Fault::Layout(self.name.clone(), reason))
    }

    fn check_layout(&self) -> Result<(), Fault> {
        let invalid = |reason| Err(Fault::Layout(self.name.clone(), reason));
        let (client, peer) = (self.client_socket(), self.peer_socket());
        if client == peer {
            return invalid("client-port and peer-port must differ");
        }
        if client.port().min(peer.port()) < PORT_MIN {
            return invalid("a member does not run as root, so use ports from 1024 on");
        }
        if let Some(rack) = &self.rack {
            check_line(rack)?;
            if rack.trim().is_empty() {
                return invalid("rack needs a name; add one, or remove the key");
            }
        }
        let Some(disk) = &self.log_disk else {
            return Ok(());
        };
        check_line(disk)?;
        let disk = Path::new(disk);
        let mut unfit = READ_ONLY_PATHS.iter().chain(&["/dev", "/var/lib/kontiki"]);
        if !disk.is_absolute()
            || disk.iter().any(|part| part == "..")
            || unfit.any(|root| disk.join("kontiki").starts_with(root))
        {
            return invalid(
                "log-disk must be the absolute path of a mount point, such as /mnt/log, outside /var/lib/kontiki and the system's directories",
            );
        }
        Ok(())
    }

    fn collides_with(&self, other: &Host) -> bool {
        self.name == other.name
            || self
                .addresses()
                .any(|own| other.addresses().any(|others| own == others))
            || self.destination() == other.destination()
    }

    fn fixed_settings(&self) -> Settings {
        [
            ("name", self.name.as_str()),
            ("listen-client-urls", &self.client_url()),
            ("advertise-client-urls", &self.advertised_url()),
            ("listen-peer-urls", &self.peer_url()),
            ("initial-advertise-peer-urls", &self.peer_url()),
            ("client-cert-auth", "true"),
            ("trusted-ca-file", "/etc/kontiki/ca.crt"),
            ("cert-file", "/etc/kontiki/server.pem"),
            ("key-file", "/etc/kontiki/server.pem"),
            ("peer-trusted-ca-file", "/etc/kontiki/peer-ca.crt"),
            ("peer-cert-file", "/etc/kontiki/peer.pem"),
            ("peer-key-file", "/etc/kontiki/peer.pem"),
        ]
        .into_iter()
        .chain(self.log_disk.as_ref().map(|_| ("wal-dir", LOG_LINK_PATH)))
        .map(|(name, value)| (name.into(), value.into()))
        .collect()
    }
}

/// Rejects an optional key without a value. Its default would be unsafe, or could not be corrected after the first start.
fn with_value<'de, D: serde::Deserializer<'de>, T: Deserialize<'de>>(
    input: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(input).map(Some)
}

/// Reads a list or a map. Its key stays without a value when all items are commented out.
pub(super) fn or_empty<'de, D: serde::Deserializer<'de>, T: Deserialize<'de> + Default>(
    input: D,
) -> Result<T, D::Error> {
    Option::deserialize(input).map(Option::unwrap_or_default)
}

fn reserved(name: &str) -> Fault {
    let keys = match name {
        "wal-dir" => "the key log-disk",
        "client-cert-auth" | OPTIONAL_FLAG => "the key client-certificates",
        "cert-file" | "key-file" => "the keys server-ca, server-cert and server-key",
        _ if name.ends_with("-client-urls") => "the keys address and client-port",
        _ if name.ends_with("-peer-urls") => "the keys peer-address and peer-port",
        _ => return Fault::Reserved(name.into()),
    };
    Fault::HasKey(name.into(), keys)
}

/// The parser blames the last line that it has read for a missing key. At the top level, that line is unrelated.
fn form_fault(text: String) -> Fault {
    let mut keys = ["cluster", "package", "hosts"].into_iter();
    let missing = keys.find(|key| text.contains(&format!("missing field `{key}`")));
    missing.map_or(Fault::Form(text), Fault::Missing)
}

/// Returns a setting in the syntax of a flag, which lacks YAML's `yes`, `off` and `8e9`.
fn flag_value(name: &str, text: &str) -> String {
    let kind = config::flags::find(name).map(|flag| flag.kind);
    let has_separator = text.contains('_') && !text.starts_with('0');
    // A value has one spelling, so that a plan shows no change between `FALSE` and `false`, or `1_000` and `1000`.
    let kind = kind.filter(|kind| {
        has_separator || matches!(Value::parse(*kind, text), Ok(Value::Bool(_)) | Err(_))
    });
    match kind.map(|kind| Value::parse_yaml(kind, text)) {
        Some(Ok(Value::Bool(value))) => value.to_string(),
        Some(Ok(Value::Int(number))) => number.to_string(),
        Some(Ok(Value::Uint(number))) => number.to_string(),
        // A duration without a unit stays an error: YAML's nanoseconds are never meant.
        _ => text.to_owned(),
    }
}

pub(super) fn check_name(name: &str) -> Result<(), Fault> {
    let is_name = name.len() <= NAME_CHARS_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name
            .chars()
            .all(|letter| letter.is_ascii_alphanumeric() || ".-".contains(letter));
    if is_name {
        Ok(())
    } else {
        Err(Fault::Name(name.into()))
    }
}

/// Checks a text that becomes a part of one line in a unit.
pub(super) fn check_line(text: &str) -> Result<(), Fault> {
    match text.contains(char::is_control) {
        true => Err(Fault::Control(text.into())),
        false => Ok(()),
    }
}
