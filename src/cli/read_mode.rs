//! `kontiki read-mode`: prints how members confirm linearizable reads, or changes it.
//!
//! Blocks the main thread and starts no server. `raft` defines the modes, `rpc` the calls.

use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use kontiki_engine::raft::ReadMode;
use kontiki_node::client::{self, ClientError};
use kontiki_node::config::{ClientAccess, ConfigError, Given, Login, Place, Url, tidy_list};

use crate::connect::flags::plain_endpoint;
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
    /// Client URLs of members, comma-separated
    #[arg(long, default_value = "127.0.0.1:2379")]
    endpoints: String,
    /// CA certificates of the members
    #[arg(long, value_name = "FILE")]
    cacert: Option<String>,
    /// Certificate of this client
    #[arg(long, value_name = "FILE")]
    cert: Option<String>,
    /// Key of that certificate
    #[arg(long, value_name = "FILE")]
    key: Option<String>,
    /// User, or user:password
    #[arg(long)]
    user: Option<String>,
    /// Password of the user
    #[arg(long)]
    password: Option<String>,
}

/// Reason why the mode was not printed or changed.
#[derive(Debug, thiserror::Error)]
pub enum ReadModeError {
    #[error(transparent)]
    Flags(#[from] ConfigError),
    /// A single member failed.
    #[error("{member}: {source}")]
    Member { member: Url, source: ClientError },
    /// Several members failed; the error of each was printed.
    #[error("{failed} of {asked} members did not respond")]
    Several { failed: usize, asked: usize },
}

/// Changes the mode through the first member that accepts the call. Without a mode, prints that of each member, because
/// a member that lags may still have the old one.
pub fn run(command: &ReadModeCommand) -> Result<(), ReadModeError> {
    let access = command.access()?;
    let members = command.endpoints(access.files != Default::default())?;
    let asked = members.len();
    let mut failures = Vec::new();
    for member in members {
        let response = match command.mode {
            Some(mode) => client::set_read_mode(&member, &access, mode),
            None => client::read_mode(&member, &access),
        };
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
    fn access(&self) -> Result<ClientAccess, ConfigError> {
        let needs = |flag, path, needed| ConfigError::Needs {
            given: Given::flag(flag, path),
            needed,
        };
        let [user, password] = [&self.user, &self.password].map(Option::as_deref);
        let mut access = ClientAccess {
            login: Login::of(user.unwrap_or_default(), password.unwrap_or_default()),
            ..ClientAccess::default()
        };
        access.files.ca_file = self.cacert.as_ref().map(Into::into);
        access.files.own = match (&self.cert, &self.key) {
            (Some(cert), Some(key)) => Some((cert.into(), key.into())),
            (Some(cert), None) => return Err(needs("cert", cert, "key")),
            (None, Some(key)) => return Err(needs("key", key, "cert")),
            (None, None) => None,
        };
        Ok(access)
    }

    /// Parses the endpoints, which may lack their scheme.
    fn endpoints(&self, is_secure: bool) -> Result<Vec<Url>, ConfigError> {
        let listed = tidy_list(&self.endpoints);
        let count = listed.split(',').count();
        if count > ENDPOINTS_MAX {
            return Err(ConfigError::OutOfRange {
                given: Given::flag("endpoints", format!("{count} endpoints")),
                bounds: format!("1 to {ENDPOINTS_MAX}"),
            });
        }
        let parse = |text: &str| {
            let plain = plain_endpoint(text);
            Url::parse_endpoint(plain.trim_end_matches('/'), is_secure).map_err(|fault| {
                ConfigError::Url {
                    place: Place::Flag("endpoints"),
                    url: text.to_owned(),
                    fault,
                }
            })
        };
        listed.split(',').map(parse).collect()
    }
}

fn mode_named(name: String) -> ReadMode {
    match name.as_str() {
        "lease" => ReadMode::Lease,
        _ => ReadMode::Quorum,
    }
}
