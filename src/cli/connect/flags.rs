//! Global flags, and the rules that make a command line read as etcdctl's does.

use std::ffi::OsString;
use std::time::Duration;

use clap::builder::BoolishValueParser;
use clap::{Arg, Args, Command, FromArgMatches, Parser, ValueEnum};
use kontiki_client::flags::ClusterFlags;
pub(crate) use kontiki_client::flags::variable;
use kontiki_client::{Client, KeepAlive, Settings};
use kontiki_host::tls::access::{ClientAccess, Login};
use kontiki_node::config::{Kind, Value, ValueError};

use super::cobra;
use crate::terminal;
use crate::terminal::failure::{Failure, Outcome};
use crate::terminal::output::print_error;

const COMMAND_TIME_DEFAULT: Duration = Duration::from_secs(5);
const REQUEST_BYTES_DEFAULT: u64 = 2 << 20;
const RESPONSE_BYTES_DEFAULT: u64 = i32::MAX as u64;
/// Least time between pings, as in gRPC for Go. Members close connections that ping too often.
const PING_INTERVAL_MIN: Duration = Duration::from_secs(10);

#[derive(Args, Clone)]
#[command(next_help_heading = "Global flags, also as variables such as ETCDCTL_ENDPOINTS")]
pub(crate) struct Flags {
    #[command(flatten)]
    pub(crate) cluster: ClusterFlags,
    /// Output format
    #[arg(long, short, global = true, default_value = "simple")]
    pub(crate) write_out: Format,
    /// Print keys, values and ids in hexadecimal
    #[arg(long, global = true)]
    pub(crate) hex: bool,
    /// Timeout for connecting to one member
    #[arg(long, global = true, value_parser = duration, default_value = "2s")]
    dial_timeout: Duration,
    /// Timeout for one request; 5s by default, and unlimited for a snapshot
    #[arg(long, global = true, value_parser = duration)]
    pub(crate) command_timeout: Option<Duration>,
    /// Idle time before a ping, at least 10s; 0 for no pings
    #[arg(long, global = true, value_parser = duration, default_value = "10s")]
    keepalive_time: Duration,
    /// Timeout for the response to a ping
    #[arg(long, global = true, value_parser = duration, default_value = "6s")]
    keepalive_timeout: Duration,
    /// Largest request in bytes; 0 for 2 MiB
    #[arg(long, global = true, default_value_t)]
    pub(crate) max_request_bytes: u64,
    /// Largest response in bytes; 0 for 2 GiB
    #[arg(long, global = true, default_value_t)]
    max_recv_bytes: u64,
    /// Token to send instead of logging in
    #[arg(long, global = true)]
    pub(crate) auth_jwt_token: Option<String>,
    #[arg(long, global = true, default_value = "true", hide = true)]
    insecure_discovery: bool,
    /// Shard of a snapshot, a hash, a compaction, a history or an undo, as `kontiki ctl shards` numbers them
    #[arg(long, global = true)]
    pub(crate) shard: Option<u32>,
    /// During a migration, call the new cluster itself and not its source
    #[arg(long, global = true)]
    local: bool,
    /// Print each call and its endpoint to standard error
    #[arg(long, global = true)]
    debug: bool,
    #[arg(long, global = true, hide = true)]
    pub(crate) timeout: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub(crate) enum Format {
    Simple,
    Table,
    Fields,
    Json,
    Protobuf,
}

impl Flags {
    /// Returns a client, which connects at its first call.
    pub(crate) fn client(&self) -> Outcome<Client> {
        Ok(Client::new(self.settings()?, &self.members()?)?)
    }

    /// Returns a client for a command for which etcdctl has no timeout. `--command-timeout` still limits it.
    pub(crate) fn patient_client(&self) -> Outcome<Client> {
        let mut client = self.client()?;
        client.is_patient = self.command_timeout.is_none();
        Ok(client)
    }

    pub(crate) fn settings(&self) -> Outcome<Settings> {
        let files = self.cluster.files()?;
        let call_time = self.command_timeout.unwrap_or(COMMAND_TIME_DEFAULT);
        let size_or = |given, default| if given == 0 { default } else { given };
        Ok(Settings {
            prefers_tls: self.cluster.prefers_tls(),
            access: ClientAccess {
                files,
                login: self.login()?,
                connect_time: if self.dial_timeout.is_zero() {
                    call_time
                } else {
                    self.dial_timeout
                },
                call_time,
            },
            keep_alive: (!self.keepalive_time.is_zero()).then_some(KeepAlive {
                interval: self.keepalive_time.max(PING_INTERVAL_MIN),
                timeout: self.keepalive_timeout,
            }),
            request_bytes_max: size_or(self.max_request_bytes, REQUEST_BYTES_DEFAULT),
            response_bytes_max: size_or(self.max_recv_bytes, RESPONSE_BYTES_DEFAULT),
            first_token: self.auth_jwt_token.clone(),
            fallback: None,
            retries: true,
            log: Some(log),
            logs_calls: self.debug,
            shard: self.shard,
            is_local: self.local,
        })
    }

    /// Returns a client that asks for no password, for the pages that need none.
    pub(crate) fn anonymous_client(&self) -> Outcome<Client> {
        let mut flags = self.clone();
        flags.cluster.login = None;
        flags.client()
    }

    pub(crate) fn members(&self) -> Outcome<Vec<String>> {
        if !self.insecure_discovery
            && self
                .cluster
                .discovery_srv
                .iter()
                .any(|domain| !domain.is_empty())
        {
            return Err(Failure::unsupported(
                "--insecure-discovery=false: certificates are checked for their host, not for the domain; use --endpoints",
            ));
        }
        Ok(self.cluster.members()?)
    }

    /// Passes endpoints and credentials to a child process.
    pub(crate) fn export(&self, command: &mut std::process::Command) -> Outcome {
        Ok(self.cluster.export(self.login()?, command)?)
    }

    fn login(&self) -> Outcome<Option<Login>> {
        match self.auth_jwt_token {
            Some(_) => Ok(None),
            None => self.cluster.login(|| terminal::ask_password("Password: ")),
        }
    }
}

/// Writes a line of JSON, as etcdctl does, so that the same filters remove it.
fn log(level: &str, endpoint: &str, text: &str) {
    print_error(serde_json::json!({"level": level, "endpoint": endpoint, "msg": text}));
}

/// Parses the words of a line of input.
pub(crate) fn parse<P: Parser>(words: Vec<OsString>) -> Result<P, clap::Error> {
    parse_with(with_help_layout(with_etcdctl_rules(P::command())), words)
}

/// Parses the words that follow the name of `command`, as cobra does.
pub(crate) fn parse_with<T: FromArgMatches>(
    command: Command,
    words: Vec<OsString>,
) -> Result<T, clap::Error> {
    let words = cobra::normalize(&command, words);
    T::from_arg_matches(&command.no_binary_name(true).try_get_matches_from(words)?)
}

/// Parses a span of time as Go writes it.
pub(crate) fn duration(text: &str) -> Result<Duration, ValueError> {
    match Value::parse(Kind::Duration, text)? {
        Value::Duration(nanos @ 0..) => Ok(Duration::from_nanos(nanos.unsigned_abs())),
        _ => Err(ValueError::OutOfRange),
    }
}

/// Adds the rules of [`with_cobra_rules`] and the `ETCDCTL_` variables.
pub(crate) fn with_etcdctl_rules(command: Command) -> Command {
    with_variables(with_cobra_rules(command))
}

/// Adds abbreviated commands, repeated flags and Go's values.
pub(crate) fn with_cobra_rules(command: Command) -> Command {
    command
        .infer_subcommands(true)
        .args_override_self(true)
        .mut_args(with_go_values)
        .mut_subcommands(with_cobra_rules)
}

/// Puts each description below its flag, and wraps no line of the help. Wrapped examples could not be copied.
pub(crate) fn with_help_layout(command: Command) -> Command {
    command
        .term_width(0)
        .mut_args(|flag| flag.next_line_help(true))
        .mut_subcommands(with_help_layout)
}

fn with_variables(command: Command) -> Command {
    command
        .mut_args(with_variable)
        .mut_subcommands(with_variables)
}

fn with_variable(flag: Arg) -> Arg {
    let name = format!("ETCDCTL_{}", flag.get_long().unwrap_or_default())
        .replace('-', "_")
        .to_uppercase();
    if flag.is_global_set() && variable(&name).is_some() {
        // The help would show the value, which may be a password.
        return flag.env(&*name.leak()).hide_env(true);
    }
    flag
}

/// Lets a switch take `=true` and `=false`, and other flags a value that begins with a dash.
pub(crate) fn with_go_values(flag: Arg) -> Arg {
    if flag.is_positional() {
        return flag;
    }
    if !cobra::is_switch(&flag) {
        return flag.allow_hyphen_values(true);
    }
    flag.num_args(0..=1)
        .require_equals(true)
        .value_name("BOOL")
        .value_parser(BoolishValueParser::new())
        .hide_possible_values(true)
        .hide_default_value(true)
}
