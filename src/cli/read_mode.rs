//! `kontiki read-mode`: prints how members confirm linearizable reads, or changes it.
//!
//! Blocks the main thread and starts no server. `raft` defines the modes, `rpc` the calls.

use std::io::{self, IsTerminal as _};
use std::path::Path;

use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use kontiki_client::flags::parse_endpoint;
use kontiki_client::{self as client, Client, ClientError, Settings};
use kontiki_engine::base::limits::CLIENT_CALL_TIME_MAX;
use kontiki_engine::raft::ReadMode;
use kontiki_host::tls::access::Login;
use kontiki_node::config::{ConfigError, Given, Place, Url};

use crate::connect::flags::Flags;
use crate::terminal::failure::Failure;
use crate::terminal::output::say;

/// Upper bound of `--endpoints`; no cluster has more members.
const ENDPOINTS_MAX: usize = 64;

/// End of the help.
pub(crate) const NOTES: &str = "\
Modes:
  index  Each batch of reads waits until a majority has confirmed the leader. This is the default.
  lease  The leader responds alone while it holds a lease from a majority. Needs clocks (CLOCK_BOOTTIME) that differ in
         speed by less than a tenth and never stop. Do not use it on virtual machines that are paused, restored or
         migrated while they run. Replacing a lost leader always takes --election-timeout, even if its connections close.

The mode is part of the cluster's replicated state, and survives restarts.

Example:
  kontiki read-mode lease --endpoints 10.0.0.1:2379";

#[derive(clap::Args)]
pub struct ReadModeCommand {
    /// Mode to set for the whole cluster. Without it, prints the mode at each endpoint
    #[arg(value_parser = PossibleValuesParser::new(["index", "lease"]).map(mode_named))]
    mode: Option<ReadMode>,
    #[command(flatten)]
    flags: Flags,
}

/// Reason why the mode was not printed or changed.
#[derive(Debug, thiserror::Error)]
pub enum ReadModeError {
    #[error(transparent)]
    Flags(#[from] ConfigError),
    /// The password or the SRV records cannot be read.
    #[error("{0}")]
    Connection(String),
    /// A single member failed.
    #[error("{member}: {source}")]
    Member { member: Url, source: ClientError },
    /// Several members failed; the error of each was printed.
    #[error("{failed} of {asked} members did not respond")]
    Several { failed: usize, asked: usize },
}

impl From<Failure> for ReadModeError {
    fn from(failure: Failure) -> ReadModeError {
        ReadModeError::Connection(failure.to_string())
    }
}

/// Changes the mode through the first member that accepts the call. Without a mode, prints that of each member, because
/// a member that lags may still have the old one.
pub fn run(command: &ReadModeCommand) -> Result<(), ReadModeError> {
    let settings = command.settings()?;
    let members = command.endpoints(settings.prefers_tls)?;
    let asked = members.len();
    let mut failures = Vec::new();
    for member in members {
        let client = Client::new(settings.clone(), &[member.to_string()]);
        let response =
            client
                .map_err(ClientError::from)
                .and_then(|mut client| match command.mode {
                    Some(mode) => client::set_read_mode(&mut client, mode),
                    None => client::read_mode(&mut client),
                });
        match response {
            Ok(mode) if command.mode.is_some() => {
                say!("the whole cluster: {mode}");
                return Ok(());
            }
            Ok(mode) => say!("{member}: {mode}"),
            Err(source) => failures.push(ReadModeError::Member { member, source }),
        }
    }
    let failed = failures.len();
    if failed <= 1 {
        return failures.pop().map_or(Ok(()), Err);
    }
    for failure in failures {
        eprintln!("kontiki: {failure}");
    }
    Err(ReadModeError::Several { failed, asked })
}

impl ReadModeCommand {
    fn settings(&self) -> Result<Settings, ReadModeError> {
        let needs = |flag, path: &Path, needed| ConfigError::Needs {
            given: Given::flag(flag, path.display().to_string()),
            needed,
        };
        let mut flags = self.flags.clone();
        flags.command_timeout.get_or_insert(CLIENT_CALL_TIME_MAX);
        match (&flags.cluster.cert, &flags.cluster.key_file) {
            (Some(cert), None) => return Err(needs("cert", cert, "key").into()),
            (None, Some(key)) => return Err(needs("key", key, "cert").into()),
            _ => {}
        }
        // In a script, a missing password is empty. A prompt would consume the script's input.
        let is_script = !io::stdin().is_terminal() && flags.auth_jwt_token.is_none();
        let user = flags.cluster.login.take_if(|_| is_script);
        let mut settings = flags.settings()?;
        settings.retries = false;
        if let Some(user) = user {
            settings.access.login = Login::of(&user, &flags.cluster.password.unwrap_or_default());
        }
        Ok(settings)
    }

    /// Parses the endpoints, which may lack their scheme.
    fn endpoints(&self, is_secure: bool) -> Result<Vec<Url>, ReadModeError> {
        let listed = self.flags.members()?;
        let count = listed.len();
        if count > ENDPOINTS_MAX {
            return Err(ConfigError::OutOfRange {
                given: Given::flag("endpoints", format!("{count} endpoints")),
                bounds: format!("1 to {ENDPOINTS_MAX}"),
            }
            .into());
        }
        let parse = |text: &String| {
            parse_endpoint(text, is_secure).map_err(|fault| ConfigError::Url {
                place: Place::Flag("endpoints"),
                url: text.to_owned(),
                fault,
            })
        };
        Ok(listed.iter().map(parse).collect::<Result<_, _>>()?)
    }
}

fn mode_named(name: String) -> ReadMode {
    match name.as_str() {
        "lease" => ReadMode::Lease,
        _ => ReadMode::Quorum,
    }
}
