//! Command line of `kontiki read-mode`. Pure, like the rest of the configuration.

use std::collections::BTreeMap;

use kontiki_engine::base::url::Url;
use kontiki_engine::raft::ReadMode;

use super::error::ConfigError;
use super::given::{Given, Place};
use super::{ClientAccess, Login};

/// The word on the command line.
pub const READ_MODE: &str = "read-mode";
const FLAGS: [&str; 6] = ["endpoints", "cacert", "cert", "key", "user", "password"];
/// etcdctl's default.
const ENDPOINT: &str = "127.0.0.1:2379";
/// Upper bound of `--endpoints`; no cluster has more members.
const ENDPOINTS_MAX: usize = 64;

/// Text of `--help`.
const USAGE: &str = "\
Usage:
  kontiki read-mode [flags]
    Print how linearizable reads are confirmed, as each of these members knows it.
  kontiki read-mode index|lease [flags]
    Change it for the whole cluster, through the first of these members that accepts it. The mode is part of
    the cluster's replicated state and survives restarts.

    index  each batch of reads waits until a majority has confirmed the leader (the default)
    lease  the leader answers alone while it holds a lease from a majority. Needs clocks (CLOCK_BOOTTIME) that
           differ in speed by less than a tenth and never stop. Do not use it on virtual machines that are
           paused, restored or moved while they run. A lost leader is always replaced after
           --election-timeout, even if its connections close at once.

  --endpoints '127.0.0.1:2379'
    Client URLs of members, comma-separated.
  --cacert FILE, --cert FILE, --key FILE, --user NAME[:PASSWORD], --password PASSWORD
    As for etcdctl.
";

/// Request of a command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadModeInvocation {
    /// Print this text.
    Print(&'static str),
    /// Send this to members.
    Run(ReadModeCommand),
}

/// Request to members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadModeCommand {
    /// Mode to set; `None` to print the current mode.
    pub wanted: Option<ReadMode>,
    /// Client URLs of the members, at least one.
    pub endpoints: Vec<Url>,
    /// Certificates and user.
    pub access: Box<ClientAccess>,
}

/// Parses the words after `read-mode`.
///
/// # Errors
/// Unknown flags or modes, and malformed endpoints.
pub fn parse_read_mode(words: &[String]) -> Result<ReadModeInvocation, ConfigError> {
    let mut wanted = None;
    let mut values = BTreeMap::new();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let Some(flag) = word.strip_prefix("--").or_else(|| word.strip_prefix('-')) else {
            let mode = [ReadMode::Quorum, ReadMode::Lease]
                .into_iter()
                .find(|mode| mode.to_string() == *word);
            match mode {
                Some(mode) if wanted.is_none() => wanted = Some(mode),
                _ => return Err(ConfigError::StrayText { text: word.clone() }),
            }
            continue;
        };
        let (name, given) = match flag.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (flag, None),
        };
        if matches!(name, "h" | "help") {
            return Ok(ReadModeInvocation::Print(USAGE));
        }
        let known = FLAGS.into_iter().find(|flag| *flag == name);
        let name = known.ok_or_else(|| ConfigError::UnknownFlag {
            name: name.to_owned(),
        })?;
        let value = given.or_else(|| words.next().cloned());
        values.insert(name, value.ok_or(ConfigError::MissingValue { name })?);
    }
    let access = access(&values)?;
    let is_secure = access.files != Default::default();
    let endpoints = values.get("endpoints").map_or(ENDPOINT, String::as_str);
    let count = endpoints.split(',').count();
    if count > ENDPOINTS_MAX {
        return Err(ConfigError::OutOfRange {
            given: Given::flag("endpoints", format!("{count} endpoints")),
            bounds: format!("1 to {ENDPOINTS_MAX}"),
        });
    }
    let endpoints: Result<Vec<Url>, ConfigError> = endpoints
        .split(',')
        .map(|text| endpoint(text, is_secure))
        .collect();
    Ok(ReadModeInvocation::Run(ReadModeCommand {
        wanted,
        endpoints: endpoints?,
        access: Box::new(access),
    }))
}

/// Parses a client URL, which may lack its scheme.
fn endpoint(text: &str, is_secure: bool) -> Result<Url, ConfigError> {
    Url::parse_endpoint(text, is_secure).map_err(|fault| ConfigError::Url {
        place: Place::Flag("endpoints"),
        url: text.to_owned(),
        fault,
    })
}

fn access(values: &BTreeMap<&str, String>) -> Result<ClientAccess, ConfigError> {
    let text = |flag| values.get(flag).map_or("", String::as_str);
    let path = |flag| values.get(flag).map(Into::into);
    for (flag, needed) in [("cert", "key"), ("key", "cert")] {
        if values.contains_key(flag) && !values.contains_key(needed) {
            return Err(ConfigError::Needs {
                given: Given::flag(flag, text(flag)),
                needed,
            });
        }
    }
    let mut access = ClientAccess {
        login: Login::of(text("user"), text("password")),
        ..ClientAccess::default()
    };
    access.files.ca_file = path("cacert");
    access.files.own = path("cert").zip(path("key"));
    Ok(access)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<ReadModeInvocation, ConfigError> {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        parse_read_mode(&words)
    }

    /// Goal: both modes, etcdctl's default endpoint, and endpoints with and without a scheme.
    #[test]
    fn words() {
        let check = |line: &str, wanted: Option<ReadMode>, endpoints: &[&str]| {
            let Ok(ReadModeInvocation::Run(command)) = parse(line) else {
                panic!("{line}: {:?}", parse(line));
            };
            let found: Vec<String> = command.endpoints.iter().map(Url::to_string).collect();
            assert_eq!(
                (command.wanted, found),
                (
                    wanted,
                    endpoints.iter().map(|url| (*url).to_owned()).collect()
                )
            );
        };
        check("", None, &["http://127.0.0.1:2379"]);
        check("lease", Some(ReadMode::Lease), &["http://127.0.0.1:2379"]);
        check(
            "--endpoints a:1,http://[::1]:2 index",
            Some(ReadMode::Quorum),
            &["http://a:1", "http://[::1]:2"],
        );
        assert!(matches!(parse("-h"), Ok(ReadModeInvocation::Print(_))));
    }

    /// Goal: a refusal names the wrong word.
    #[test]
    fn refused() {
        let check = |line: &str, message: &str| {
            let refused = parse(line).expect_err(line).to_string();
            assert!(refused.contains(message), "{line}: {refused}");
        };
        check("quorum", "\"quorum\" is not a valid flag");
        check("lease index", "\"index\" is not a valid flag");
        check("--endpoint=a:1", "not defined: -endpoint");
        check("--endpoints", "needs an argument: -endpoints");
        check("--endpoints=a", "--endpoints: URL address");
        check("--cert=c", "needs --key");
        check("--endpoints=a:1,", "--endpoints: URL address");
    }
}
