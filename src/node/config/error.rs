//! Reasons to refuse a configuration. Each names the option as typed and says what to do.

use std::fmt;

use kontiki_engine::base::limits::RAFT_MEMBERS_MAX;
use kontiki_engine::base::url::{Url, UrlFault};
use kontiki_engine::shard::PrefixError;

use super::given::{Given, Place, Sources};
use super::value::ValueError;

/// Exit code for a command line that cannot be read, and for features that are not built.
pub const EXIT_USAGE: u8 = 2;
/// Exit code for settings that are well formed and still cannot work.
pub const EXIT_SETTINGS: u8 = 1;

const UTF8_REMEDY: &str = "convert the value, or reach a path through a symbolic link";

/// All errors of a configuration, at least one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigErrors(Vec<ConfigError>);

/// Error in a configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    #[error("flag provided but not defined: -{name}")]
    UnknownFlag { name: String },
    /// A word such as `---x` or `--=x`.
    #[error("bad flag syntax: {text}")]
    BadSyntax { text: String },
    #[error("flag needs an argument: -{name}")]
    MissingValue { name: &'static str },
    #[error("\"{text}\" is not a valid flag")]
    StrayText { text: String },
    /// A flag with dashes that a word processor replaced.
    #[error("\"{text}\" begins with a typographic dash: type - instead")]
    TypographicDash { text: String },
    /// Text after a boolean flag, which takes its value only after `=`.
    #[error("\"{text}\" is not a valid flag: write --{flag}={text}")]
    DetachedBool { text: String, flag: &'static str },
    #[error("argument {position} of the command line is not UTF-8: {UTF8_REMEDY}")]
    NotUtf8 { position: usize },
    #[error(
        "the variable {name} is not UTF-8: {UTF8_REMEDY}. If an earlier Kontiki has run with this value, it has used \
         U+FFFD for the invalid bytes: keep its files"
    )]
    VariableNotUtf8 { name: String },
    #[error("invalid value \"{}\" for {}: {reason}", given.text, given.place)]
    InvalidValue { given: Given, reason: ValueError },
    /// A value with quotes that no shell removed.
    #[error(
        "{given} still has its quotes: write the value without them (docker --env-file and most loops over an \
         environment file pass quotes on)"
    )]
    Quoted { given: Given },
    #[error(
        "conflicting environment variable \"{variable}\" is shadowed by command-line flag \"--{name}\": \
         unset the variable or drop the flag"
    )]
    Shadowed {
        name: &'static str,
        variable: String,
    },
    #[error("{place} would be ignored, because {reason}, or remove it")]
    Ignored { place: Place, reason: String },
    #[error("{given} is not supported by this version of kontiki: {remedy}")]
    NotYet { given: Given, remedy: &'static str },
    #[error("{}: \"{}\" is not one of {choices}", given.place, given.text)]
    NotAChoice { given: Given, choices: &'static str },
    #[error("cannot read the configuration file {path}: {reason}")]
    FileUnreadable { path: String, reason: String },
    #[error("cannot parse the configuration file {path}: {reason}")]
    FileMalformed { path: String, reason: String },
    #[error("{place}: {fault}: \"{url}\"{}", corrected(url, *fault))]
    Url {
        place: Place,
        url: String,
        fault: UrlFault,
    },
    #[error("{place} must name at least one URL")]
    NoUrl { place: Place },
    /// The default client URL would be advertised, although the member listens on other addresses.
    #[error(
        "--advertise-client-urls is required when --listen-client-urls is set explicitly{sources}"
    )]
    AdvertiseClientUrlsRequired { sources: Sources },
    #[error("--{flag} must be >0 (set to 0ms){sources}")]
    ZeroInterval {
        flag: &'static str,
        sources: Sources,
    },
    /// Followers would start elections between two heartbeats.
    #[error(
        "--election-timeout[{election_ms}ms] should be at least as 5 times as \
         --heartbeat-interval[{heartbeat_ms}ms]{sources}"
    )]
    ElectionTooShort {
        election_ms: u64,
        heartbeat_ms: u64,
        sources: Sources,
    },
    /// The cluster would stay without a leader for minutes.
    #[error(
        "--election-timeout[{election_ms}ms] is too long, and should be set less than 50000ms{sources}"
    )]
    ElectionTooLong { election_ms: u64, sources: Sources },
    #[error("{given}: {fault}")]
    Prefixes {
        given: Given,
        fault: Box<PrefixError>,
    },
    #[error("{given} is out of range: it must be {bounds}")]
    OutOfRange { given: Given, bounds: String },
    #[error("{place}: \"{text}\" does not have the form name=url")]
    InitialClusterForm { place: Place, text: String },
    #[error(
        "{place}: couldn't find local name \"{name}\" in the initial cluster configuration: add \
         \"{name}=<its peer URL>\" or change --name"
    )]
    NotInInitialCluster { place: Place, name: String },
    #[error(
        "--initial-cluster gives this member the peer URLs \"{listed}\", --initial-advertise-peer-urls \"{advertised}\": \
         {reason}"
    )]
    PeerUrlsDiffer {
        listed: String,
        advertised: String,
        reason: String,
    },
    #[error("initial cluster {listed} has duplicate url {url}")]
    DuplicateUrl { listed: String, url: String },
    #[error(
        "{place}: member exists with identical ID: \"{one}\" and \"{other}\"; change a URL or \
         --initial-cluster-token"
    )]
    SameMemberId {
        place: Place,
        one: String,
        other: String,
    },
    #[error("{place} names {count} members; a cluster has at most {RAFT_MEMBERS_MAX}")]
    TooManyMembers { place: Place, count: usize },
    /// An option that means nothing without another one.
    #[error("{given} needs --{needed}")]
    Needs { given: Given, needed: &'static str },
    #[error("{given} does not work with {other}: remove one of them")]
    Conflict { given: Given, other: Box<Given> },
    #[error(
        "{url} requires no client certificate, so {given} would open the source of the migration to any client: use \
         https with --trusted-ca-file, and --listen-metrics-urls for probes. If the migration is finished, remove the \
         --migrate- flags. If the source needs no certificate, remove --migrate-cert-file and --migrate-key-file"
    )]
    OpensSource { given: Given, url: String },
    #[error(
        "client certificates are optional, so {0} would open the source of the migration to any client: require \
         them until the migration is finished. If the source needs no certificate, remove --migrate-cert-file and \
         --migrate-key-file"
    )]
    OptionalOpensSource(Given),
    #[error(
        "multiple discovery or bootstrap flags are set: choose one of --initial-cluster, --discovery-srv and \
         --discovery-endpoints{sources}"
    )]
    SeveralBootstraps { sources: Sources },
    #[error("discovery runs only at the first start: list the members in --initial-cluster")]
    Undiscovered,
    #[error("{place}: \"{text}\" is not a known gate with =true or =false")]
    FeatureGate { place: Place, text: String },
}

/// Returns the URL that was probably meant, as the end of a message.
fn corrected(url: &str, fault: UrlFault) -> String {
    let url = url.trim();
    let corrected = match fault {
        UrlFault::Scheme if !url.contains("://") => format!("http://{url}"),
        UrlFault::Path => url.trim_end_matches('/').to_owned(),
        _ => return String::new(),
    };
    match Url::parse(&corrected) {
        Ok(corrected) => format!("; write \"{corrected}\""),
        Err(_) => String::new(),
    }
}

impl ConfigError {
    /// Returns the exit code for this error.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        match self {
            ConfigError::UnknownFlag { .. }
            | ConfigError::BadSyntax { .. }
            | ConfigError::MissingValue { .. }
            | ConfigError::StrayText { .. }
            | ConfigError::TypographicDash { .. }
            | ConfigError::DetachedBool { .. }
            | ConfigError::NotUtf8 { .. }
            | ConfigError::VariableNotUtf8 { .. }
            | ConfigError::InvalidValue { .. }
            | ConfigError::Quoted { .. }
            | ConfigError::NotYet { .. } => EXIT_USAGE,
            _ => EXIT_SETTINGS,
        }
    }
}

impl ConfigErrors {
    /// Wraps `errors`; `None` if there are none.
    pub(super) fn of(errors: Vec<ConfigError>) -> Option<ConfigErrors> {
        (!errors.is_empty()).then_some(ConfigErrors(errors))
    }

    /// Returns the errors in their order.
    #[must_use]
    pub fn as_slice(&self) -> &[ConfigError] {
        &self.0
    }

    /// Returns the exit code of the process, the highest of all errors.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        let codes = self.0.iter().map(ConfigError::exit_code);
        codes.max().unwrap_or(EXIT_SETTINGS)
    }
}

impl From<ConfigError> for ConfigErrors {
    fn from(error: ConfigError) -> ConfigErrors {
        ConfigErrors(vec![error])
    }
}

impl std::error::Error for ConfigErrors {}

impl fmt::Display for ConfigErrors {
    /// One error is a sentence. Several are a list, in which options with the same remedy stand together.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let [error] = self.0.as_slice() {
            return error.fmt(f);
        }
        write!(f, "the configuration has {} errors", self.0.len())?;
        let mut told: Vec<&str> = Vec::new();
        for error in &self.0 {
            let ConfigError::NotYet { remedy, .. } = error else {
                write!(f, "\n- {error}")?;
                continue;
            };
            if told.contains(remedy) {
                continue;
            }
            told.push(remedy);
            write!(f, "\n- {remedy}:")?;
            for error in &self.0 {
                if let ConfigError::NotYet { given, remedy: own } = error
                    && own == remedy
                {
                    write!(f, "\n    {given}")?;
                }
            }
        }
        Ok(())
    }
}
