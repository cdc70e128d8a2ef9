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

/// All errors of a configuration, at least one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigErrors(Vec<ConfigError>);

/// Error in a configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The command line names a flag that does not exist.
    #[error("flag provided but not defined: -{name}")]
    UnknownFlag {
        /// The name, without dashes.
        name: String,
    },
    /// A word such as `---x` or `--=x`.
    #[error("bad flag syntax: {text}")]
    BadSyntax {
        /// The word.
        text: String,
    },
    /// The last flag of the line has no value.
    #[error("flag needs an argument: -{name}")]
    MissingValue {
        /// The flag.
        name: &'static str,
    },
    /// Text without a flag.
    #[error("\"{text}\" is not a valid flag")]
    StrayText {
        /// The text.
        text: String,
    },
    /// A flag with dashes that a word processor replaced.
    #[error("\"{text}\" begins with a typographic dash: type - instead")]
    TypographicDash {
        /// The text.
        text: String,
    },
    /// Text after a boolean flag, which takes its value only after `=`.
    #[error("\"{text}\" is not a valid flag: write --{flag}={text}")]
    DetachedBool {
        /// The text.
        text: String,
        /// The flag before it.
        flag: &'static str,
    },
    /// A word of the command line is not UTF-8.
    #[error("argument {position} of the command line is not UTF-8")]
    NotUtf8 {
        /// Counted from one.
        position: usize,
    },
    /// A value of the wrong kind.
    #[error("invalid value \"{}\" for {}: {reason}", given.text, given.place)]
    InvalidValue {
        /// The option.
        given: Given,
        /// The fault.
        reason: ValueError,
    },
    /// A value with quotes that no shell removed.
    #[error(
        "{given} still has its quotes: write the value without them (docker --env-file and most loops over an \
         environment file pass quotes on)"
    )]
    Quoted {
        /// The option.
        given: Given,
    },
    /// A flag and its environment variable are both set.
    #[error(
        "conflicting environment variable \"{variable}\" is shadowed by command-line flag \"--{name}\": \
         unset the variable or drop the flag"
    )]
    Shadowed {
        /// The flag.
        name: &'static str,
        /// The variable.
        variable: String,
    },
    /// A feature of etcd that this version does not have.
    #[error("{given} asks for what this version of kontiki does not do yet: {remedy}")]
    NotYet {
        /// The option.
        given: Given,
        /// Advice to the operator.
        remedy: &'static str,
    },
    /// The value is none of the words that the option knows.
    #[error("{}: \"{}\" is not one of {choices}", given.place, given.text)]
    NotAChoice {
        /// The option.
        given: Given,
        /// The words.
        choices: &'static str,
    },
    /// The configuration file could not be read.
    #[error("cannot read the configuration file {path}: {reason}")]
    FileUnreadable {
        /// The path.
        path: String,
        /// The system's error.
        reason: String,
    },
    /// The configuration file is no valid YAML or JSON, or not a mapping.
    #[error("cannot parse the configuration file {path}: {reason}")]
    FileMalformed {
        /// The path.
        path: String,
        /// The fault, with its line.
        reason: String,
    },
    /// A URL that cannot be used.
    #[error("{place}: {fault}: \"{url}\"{}", corrected(url, *fault))]
    Url {
        /// The option with the URL.
        place: Place,
        /// The URL.
        url: String,
        /// The fault.
        fault: UrlFault,
    },
    /// A list of URLs that is empty.
    #[error("{place} must name at least one URL")]
    NoUrl {
        /// The option.
        place: Place,
    },
    /// The default client URL would be advertised, although the member listens on other addresses.
    #[error(
        "--advertise-client-urls is required when --listen-client-urls is set explicitly{sources}"
    )]
    AdvertiseClientUrlsRequired {
        /// The addresses to listen on.
        sources: Sources,
    },
    /// A number of milliseconds that is zero.
    #[error("--{flag} must be >0 (set to 0ms){sources}")]
    ZeroInterval {
        /// The flag.
        flag: &'static str,
        /// The option.
        sources: Sources,
    },
    /// Followers would start elections between two heartbeats.
    #[error(
        "--election-timeout[{election_ms}ms] should be at least as 5 times as \
         --heartbeat-interval[{heartbeat_ms}ms]{sources}"
    )]
    ElectionTooShort {
        /// In milliseconds.
        election_ms: u64,
        /// In milliseconds.
        heartbeat_ms: u64,
        /// The two options, as far as they are set.
        sources: Sources,
    },
    /// The cluster would stay without a leader for minutes.
    #[error(
        "--election-timeout[{election_ms}ms] is too long, and should be set less than 50000ms{sources}"
    )]
    ElectionTooLong {
        /// In milliseconds.
        election_ms: u64,
        /// The option.
        sources: Sources,
    },
    /// `--shard-prefixes` does not divide the keys.
    #[error("{given}: {fault}")]
    Prefixes {
        given: Given,
        fault: Box<PrefixError>,
    },
    /// A number outside its range.
    #[error("{given} is out of range: it must be {bounds}")]
    OutOfRange {
        /// The option.
        given: Given,
        /// The range in words.
        bounds: String,
    },
    /// `--initial-cluster` is not `name=url,name=url`.
    #[error("{place}: \"{text}\" does not have the form name=url")]
    InitialClusterForm {
        /// The option.
        place: Place,
        /// The offending part.
        text: String,
    },
    /// This member is not in `--initial-cluster`.
    #[error(
        "{place}: couldn't find local name \"{name}\" in the initial cluster configuration: add \
         \"{name}=<its peer URL>\" or change --name"
    )]
    NotInInitialCluster {
        /// The option with the list.
        place: Place,
        /// `--name`.
        name: String,
    },
    /// `--initial-cluster` and `--initial-advertise-peer-urls` disagree about this member.
    #[error(
        "{place} gives this member the peer URLs \"{listed}\", --initial-advertise-peer-urls \"{advertised}\": \
         they must be the same, letter by letter"
    )]
    PeerUrlsDiffer {
        /// The option with the list.
        place: Place,
        /// From `--initial-cluster`.
        listed: String,
        /// From `--initial-advertise-peer-urls`.
        advertised: String,
    },
    /// `--initial-cluster` gives two members the same URL.
    #[error("initial cluster {listed} has duplicate url {url}")]
    DuplicateUrl {
        /// The list.
        listed: String,
        /// The URL.
        url: String,
    },
    /// Two members of `--initial-cluster` have the same id.
    #[error(
        "{place}: member exists with identical ID: \"{one}\" and \"{other}\"; change a URL or \
         --initial-cluster-token"
    )]
    SameMemberId {
        /// The option with the list.
        place: Place,
        /// One name.
        one: String,
        /// The other.
        other: String,
    },
    /// More members than a cluster can have.
    #[error("{place} names {count} members; a cluster has at most {RAFT_MEMBERS_MAX}")]
    TooManyMembers {
        /// The option with the list.
        place: Place,
        /// Members in the list.
        count: usize,
    },
    /// An option that means nothing without another one.
    #[error("{given} needs --{needed}")]
    Needs {
        /// The option.
        given: Given,
        /// What is missing.
        needed: &'static str,
    },
    /// More than one way to find the first members.
    #[error(
        "multiple discovery or bootstrap flags are set: choose one of --initial-cluster, --discovery-srv and \
         --discovery-endpoints{sources}"
    )]
    SeveralBootstraps { sources: Sources },
    /// Discovery runs only at the first start of a member.
    #[error("the first members are not discovered: name them with --initial-cluster")]
    Undiscovered,
    /// `kontiki restore` without a file.
    #[error("name the snapshot: kontiki restore FILE --data-dir DIRECTORY")]
    NoSnapshot,
    /// Only one of two flags that belong together.
    #[error(
        "--bump-revision and --mark-compacted are needed together: without the compaction, clients could see two states \
         of one revision"
    )]
    BumpWithoutCompaction,
    /// `--feature-gates` is not `Name=true,Name=false`, or names an unknown gate.
    #[error("{place}: \"{text}\" is not a known gate with =true or =false")]
    FeatureGate {
        /// The option.
        place: Place,
        /// The offending part.
        text: String,
    },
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
