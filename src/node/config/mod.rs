//! Flags, environment and configuration file, turned into one checked [`Config`].
//!
//! Owns the table of flags. A pure function of the command line, the environment and the file's bytes: it never
//! reads a file, never calls the system and never logs. Remarks are returned as [`Notice`]s. Runs once, before the
//! cores start.

mod args;
mod cores;
mod document;
mod error;
mod file;
mod flag_values;
pub mod flags;
mod founding;
pub mod gates;
mod given;
mod lists;
mod memory;
mod report;
mod settle;
mod sources;
mod stateful_set;
mod value;
mod version;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use args::CommandLine;
pub use cores::CPU_NUMBER_MAX;
pub use document::read_yaml;
pub use error::{ConfigError, ConfigErrors, EXIT_SETTINGS, EXIT_USAGE};
pub use flag_values::FlagValues;
pub use founding::discovered;
pub(crate) use founding::texts;
pub use given::{FileLine, Given, Place, Sources};
pub use kontiki_engine::base::etcd_ids::{cluster_id, member_id};
pub use kontiki_engine::base::url::{ListenUrl, Url, UrlFault};
use kontiki_engine::base::{ClusterId, MemberId};
use kontiki_engine::shard::{AutoCompaction, Prefixes};
pub use lists::tidy_list;
pub(crate) use memory::fit_cores;
pub use memory::{FilesInMemory, FixedMemory, MemoryPlan, MemoryShortage, meminfo_bytes};
use report::Report;
use sources::Settings;
pub use stateful_set::{REPLICAS_MAX, StatefulSet};
pub use value::{Kind, Value, ValueError};
pub use version::{ETCD_VERSION, KONTIKI_VERSION, version};

pub use kontiki_datadir::log::WriteMode as WalWrite;
use kontiki_host::tls::ClientFiles;
use kontiki_host::tls::access::ClientAccess;
pub use kontiki_runtime::io::backend::Backend as IoBackend;
pub use kontiki_runtime::io::placement::CoreRequest as Cores;
pub use kontiki_runtime::tls::TlsSettings;

/// Settings of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Flags that need no check, and so have no field here.
    pub flags: FlagValues,
    /// Name of the member, for operators.
    pub name: String,
    /// Directory of its data.
    pub data_dir: PathBuf,
    /// Whether no setting names that directory.
    pub has_default_data_dir: bool,
    /// Directory of its log; `None`: inside `data_dir`.
    pub wal_dir: Option<PathBuf>,
    /// Addresses to listen on and to advertise.
    pub urls: Urls,
    /// Start of the cluster.
    pub initial: InitialCluster,
    /// Timing of elections.
    pub raft: RaftSettings,
    /// Checks of changes of the membership.
    pub membership: MembershipSettings,
    /// Limits of requests.
    pub limits: Limits,
    /// Pings on client connections.
    pub keepalive: Keepalive,
    /// TLS for clients. `None` if no listen URL wants it.
    pub client_tls: Option<TlsSettings>,
    /// TLS between members. `None` if no peer URL wants it.
    pub peer_tls: Option<TlsSettings>,
    /// Tokens and passwords.
    pub auth: AuthSettings,
    /// Cluster that clients are passed through to until a migration is finished.
    pub migration: Option<MigrationSettings>,
    /// Origins of the foreign web pages that may send requests.
    pub cors: AllowList,
    /// Host names that plain HTTP requests may have.
    pub host_whitelist: AllowList,
    /// Level, format and outputs of log lines.
    pub log: LogSettings,
    /// Whether the durations of calls are measured.
    pub has_extensive_metrics: bool,
    /// Duration above which a unary request is logged; `None`: never.
    pub slow_request: Option<Duration>,
    /// Time after which a watch that wants it gets an empty response.
    pub watch_notify_interval: Duration,
    /// History that automatic compaction keeps; `None`: all of it.
    pub auto_compaction: Option<AutoCompaction>,
    /// Cores, shards, log and checkpoints.
    pub placement: Placement,
    /// Whether the gate `LeaseCheckpoint` is on.
    pub checkpoints_leases: bool,
    /// Bytes of memory above which writes get NOSPACE; `None`: see [`MemoryPlan`].
    pub memory_budget_bytes: Option<u64>,
}

/// Source of a migration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MigrationSettings {
    /// Its client URLs; never empty.
    pub urls: Vec<Url>,
    /// Files of each certificate, or only the CAs if there is none. Empty if no URL uses https.
    pub files: Vec<ClientFiles>,
}

/// Tokens and passwords.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthSettings {
    /// `None` for simple tokens.
    pub jwt: Option<JwtSettings>,
    /// Time after its last use at which a simple token expires.
    pub token_ttl: Duration,
    /// 4 to 31.
    pub bcrypt_cost: u32,
    /// Whether the common name in a client's certificate counts as its user.
    pub certificates_name_users: bool,
    /// Whether a client without a certificate may connect. It then needs a login, so authentication must be on.
    pub has_optional_certificates: bool,
    /// File with the password that the user root must have.
    pub root_password_file: Option<PathBuf>,
    /// File with the password that root gets when this pod bootstraps an empty cluster. `None` with `--migrate-from`.
    pub initial_root_password_file: Option<PathBuf>,
}

/// Options of `--auth-token=jwt`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JwtSettings {
    pub method: String,
    pub private_key: Option<PathBuf>,
    pub public_key: Option<PathBuf>,
    pub ttl: Duration,
}

/// Addresses of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Urls {
    /// Addresses that accept clients.
    pub listen_client: Vec<ListenUrl>,
    /// Further addresses for health pages.
    pub listen_metrics: Vec<ListenUrl>,
    /// Addresses for pages and JSON. Empty if `listen_client` serves them.
    pub listen_http: Vec<ListenUrl>,
    /// Addresses that accept other members.
    pub listen_peer: Vec<ListenUrl>,
    /// Client URLs to advertise, sorted.
    pub advertise_client: Vec<Url>,
    /// Peer URLs to advertise, sorted.
    pub advertise_peer: Vec<Url>,
}

/// Start of the cluster. Ignored by a member that has its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialCluster {
    /// Whether this member is one of the first or joins.
    pub state: ClusterState,
    /// Part of all ids, to tell clusters with equal URLs apart.
    pub token: String,
    /// New cluster of these settings. The error counts only for an empty data directory, as in etcd.
    pub founding: Result<Founding, ConfigError>,
    /// Way to find the first members. `founding` is an error until they are found.
    pub discovery: Option<Discovery>,
    /// StatefulSet whose pods manage their membership. `founding` is then an error.
    pub stateful_set: Option<StatefulSet>,
}

/// Way to find the first members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Discovery {
    /// SRV records of a domain, from the system's name servers or from `server`.
    Srv {
        domain: String,
        suffix: String,
        server: Option<SocketAddr>,
    },
    /// Keys in another cluster.
    Service {
        token: String,
        endpoints: Vec<Url>,
        access: Box<ClientAccess>,
    },
}

/// New cluster, as computed by each of its first members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Founding {
    /// Id of the cluster.
    pub cluster_id: ClusterId,
    /// Id of this member.
    pub member_id: MemberId,
    /// All first members, sorted by id.
    pub members: Vec<FirstMember>,
}

/// First member of a new cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FirstMember {
    /// Id, computed from the peer URLs and the token.
    pub id: MemberId,
    /// Name in `--initial-cluster`.
    pub name: String,
    /// Peer URLs, sorted; never empty.
    pub peer_urls: Vec<Url>,
}

/// `--initial-cluster-state`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterState {
    /// The member is one of the first of its cluster.
    New,
    /// The member joins a running cluster.
    Existing,
}

/// Timing of elections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftSettings {
    /// Time without a heartbeat until an election; five heartbeats to 50 seconds.
    pub election_timeout: Duration,
    /// Time between two heartbeats of a leader; more than zero.
    pub heartbeat_interval: Duration,
    /// Whether a member asks for pre-votes before it starts an election.
    pub pre_vote: bool,
    /// Whether the leader shortens the election timeout by what it measures.
    pub adapts_timeouts: bool,
    pub leader_priority: u32,
}

/// Checks of changes of the membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MembershipSettings {
    /// Whether a change that would leave no running quorum is rejected.
    pub is_strict: bool,
    /// Learners that the cluster may have at a time.
    pub learners_max: usize,
    /// Whether learners are promoted once they have caught up.
    pub auto_promote: bool,
    /// Whether a bare majority of the first members may found the cluster.
    pub bootstraps_with_majority: bool,
}

/// Limits of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Bytes of the keyspace above which writes get NOSPACE; `None`: no quota.
    pub quota_bytes: Option<u64>,
    /// Operations in one transaction.
    pub txn_operations_max: u64,
    /// Keys that one write reads, and keys of one lease.
    pub write_keys_max: usize,
    /// Bytes of one request; below [`kontiki_engine::base::limits::ENTRY_SIZE_BYTES_MAX`].
    pub request_size_bytes_max: u64,
    /// Open streams of one connection, more than zero; the edge has a tighter bound of its own.
    pub concurrent_streams_max: u32,
}

/// Pings on client connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keepalive {
    /// Least time between two pings of a client; zero: no limit.
    pub min_time: Duration,
    /// Idle time after which the server pings; `None`: never.
    pub interval: Option<Duration>,
    /// Time to answer the ping; `None`: no limit.
    pub timeout: Option<Duration>,
}

/// List of allowed values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AllowList {
    /// Allows every value.
    Any,
    /// Allows these values.
    Only(Vec<String>),
}

/// Level, format and outputs of log lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSettings {
    /// Least severe level that is written.
    pub level: LogLevel,
    /// Format of a line.
    pub format: LogFormat,
    /// Outputs that each get every line; distinct, never empty.
    pub outputs: Vec<LogOutput>,
    /// Rules for the outputs that are files. Without any, they grow.
    pub rotation: Option<LogRotation>,
    /// `--audit-log`.
    pub audit: Option<LogOutput>,
    /// `--audit-log-reads`.
    pub audits_reads: bool,
}

/// Rules for rotating log files, and for keeping the old ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogRotation {
    /// Size of one file.
    pub size_bytes_max: u64,
    /// Time for which an old file is kept.
    pub age_max: Option<Duration>,
    /// Number of old files that are kept.
    pub files_max: Option<usize>,
    /// Whether old files are compressed with gzip.
    pub compresses: bool,
}

/// The severity of a log line. etcd's `panic` and `fatal` are `Error` here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    /// Details for developers.
    Debug,
    /// Events of normal operation.
    Info,
    /// Conditions that an operator should check.
    Warn,
    /// Failures.
    Error,
}

/// Format of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// One JSON object per line, with etcd's keys.
    Json,
    /// Columns, for reading.
    Console,
}

/// Output of log lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogOutput {
    /// Standard error.
    Stderr,
    /// Standard output.
    Stdout,
    /// File that lines are appended to.
    File(PathBuf),
}

/// Cores, shards, log and checkpoints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    /// CPUs that run an executor.
    pub cores: Cores,
    /// Prefixes of the shards of a new cluster.
    pub prefixes: Prefixes,
    /// Kernel interface in which the cores wait. `None`: the best that this machine allows.
    pub io_backend: Option<IoBackend>,
    /// Method of log writes. `None`: the best for the file system.
    pub wal_write: Option<WalWrite>,
    /// Size of log entries after which a checkpoint is taken.
    pub checkpoint_payload_bytes: u64,
    /// Size of log files at which a checkpoint is taken.
    pub checkpoint_log_bytes: u64,
}

/// Log line for the start of the member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// [`LogLevel::Info`] or [`LogLevel::Warn`].
    pub level: LogLevel,
    /// Message of the line.
    pub message: &'static str,
    /// Fields of the line.
    pub fields: Vec<(&'static str, String)>,
}

/// Configuration file in memory.
#[derive(Clone, Copy, Debug)]
pub struct ConfigFile<'a> {
    /// Path, for messages.
    pub path: &'a str,
    /// Content of the file.
    pub bytes: &'a [u8],
}

/// Request of a command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Invocation {
    /// Print the help and exit with zero.
    Help,
    /// Print this text on standard output and exit with zero.
    Print(String),
    /// Run a member; log the notices first.
    Run(Box<Config>, Vec<Notice>),
}

/// Returns the variables with a member's prefixes as text. `words` is the command line without the program's name.
///
/// # Errors
/// Each variable that takes effect and is not UTF-8. Its text would name another directory, or be another password.
pub fn environment(
    words: &[String],
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> Result<Vec<(String, String)>, ConfigErrors> {
    let (mut texts, mut invalid) = (Vec::new(), Vec::new());
    for (name, value) in variables {
        let name = name.to_string_lossy().into_owned();
        if name.starts_with("ETCD_") || name.starts_with("KONTIKI_") {
            invalid.extend(value.to_str().is_none().then(|| name.clone()));
            texts.push((name, value.to_string_lossy().into_owned()));
        }
    }
    invalid.retain(|name| match name.as_str() {
        "ETCD_CONFIG_FILE" => config_file(words, &[]).is_none(),
        name => flags::find_variable(name).is_some() && config_file(words, &texts).is_none(),
    });
    let errors = invalid
        .into_iter()
        .map(|name| ConfigError::VariableNotUtf8 { name });
    ConfigErrors::of(errors.collect()).map_or(Ok(texts), Err)
}

/// Returns the path of the configuration file that [`parse`] needs.
///
/// `words` is the command line without the program's name. [`parse`] reports its mistakes.
#[must_use]
pub fn config_file(words: &[String], environment: &[(String, String)]) -> Option<String> {
    let line = CommandLine::split(words);
    sources::config_file(&line, environment).map(ToOwned::to_owned)
}

/// Parses a command line without the program's name, the environment, and the file that [`config_file`] names.
///
/// # Errors
/// All errors of the configuration.
pub fn parse(
    words: &[String],
    environment: &[(String, String)],
    file: Option<&ConfigFile<'_>>,
) -> Result<Invocation, ConfigErrors> {
    let line = CommandLine::split(words);
    let is_asked = |name| {
        line.last(name).map(|text| Value::parse(Kind::Bool, text)) == Some(Ok(Value::Bool(true)))
    };
    if line.errors.is_empty() && is_asked("help") {
        return Ok(Invocation::Help);
    }
    // etcd ignores `-v` and starts a member. If nothing else configures a member, the user wants the version.
    let configures = |(name, value): &(String, String)| {
        !value.is_empty() && flags::find_variable(name).is_some()
    };
    let is_lone_v = matches!(words, [word] if ["-v", "--v", "-V"].contains(&word.as_str()))
        && file.is_none()
        && !environment.iter().any(configures);
    if is_lone_v || line.errors.is_empty() && is_asked("version") {
        return Ok(Invocation::Print(version()));
    }
    let mut report = Report::default();
    let settings = Settings::gather(line, environment, file, &mut report);
    let config = settle::settle(&settings, &mut report);
    match ConfigErrors::of(report.errors) {
        Some(errors) => Err(errors),
        None => Ok(Invocation::Run(Box::new(config), report.notices)),
    }
}

impl Notice {
    fn new(level: LogLevel, message: &'static str, fields: &[(&'static str, &str)]) -> Notice {
        let fields = fields
            .iter()
            .map(|(name, value)| (*name, (*value).to_owned()))
            .collect();
        Notice {
            level,
            message,
            fields,
        }
    }

    fn info(message: &'static str, fields: &[(&'static str, &str)]) -> Notice {
        Notice::new(LogLevel::Info, message, fields)
    }

    fn warning(message: &'static str, fields: &[(&'static str, &str)]) -> Notice {
        Notice::new(LogLevel::Warn, message, fields)
    }
}
