//! Global flags, and the rules that make a command line read as etcdctl's does.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::BoolishValueParser;
use clap::{Arg, Args, Command, FromArgMatches, Parser, ValueEnum};
use kontiki_client::tls::ClientFiles;
use kontiki_client::{Client, KeepAlive, Settings};
use kontiki_node::config::{ClientAccess, Kind, Login, Value, ValueError, tidy_list};
use kontiki_node::io::dns::look_up_srv;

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
    /// Members to call: host:port, or URLs with http, https, unix or unixs
    #[arg(
        long,
        global = true,
        value_delimiter = ',',
        default_value = "127.0.0.1:2379"
    )]
    pub(crate) endpoints: Vec<String>,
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
    max_request_bytes: u64,
    /// Largest response in bytes; 0 for 2 GiB
    #[arg(long, global = true, default_value_t)]
    max_recv_bytes: u64,
    /// File with the CAs of the members, instead of those of the system
    #[arg(long, global = true)]
    pub(crate) cacert: Option<PathBuf>,
    /// File with the certificate of this client
    #[arg(long, global = true)]
    pub(crate) cert: Option<PathBuf>,
    /// File with the key of that certificate
    #[arg(long = "key", global = true)]
    pub(crate) key_file: Option<PathBuf>,
    /// If false, endpoints without a scheme use TLS even without these files
    #[arg(long, global = true, default_value = "true")]
    pub(crate) insecure_transport: bool,
    /// Do not verify the members' certificates
    #[arg(long, global = true)]
    pub(crate) insecure_skip_tls_verify: bool,
    /// User, or user:password; prompts for a missing password
    #[arg(long = "user", global = true)]
    pub(crate) login: Option<String>,
    /// Password of the user
    #[arg(long, global = true)]
    pub(crate) password: Option<String>,
    /// Token to send instead of logging in
    #[arg(long, global = true)]
    pub(crate) auth_jwt_token: Option<String>,
    /// Domain whose SRV records name the endpoints
    #[arg(long, short, global = true)]
    pub(crate) discovery_srv: Option<String>,
    /// Suffix of the service in those records
    #[arg(long, global = true)]
    discovery_srv_name: Option<String>,
    #[arg(long, global = true, default_value = "true", hide = true)]
    insecure_discovery: bool,
    /// Shard for compactions, hashes and snapshots; the root shard by default
    #[arg(long, global = true)]
    shard: Option<u32>,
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
        client.settings.is_patient = self.command_timeout.is_none();
        Ok(client)
    }

    pub(crate) fn settings(&self) -> Outcome<Settings> {
        if self.cert.is_some() != self.key_file.is_some() {
            return Err(Failure::arguments(
                "a certificate and its key must be given together",
            ));
        }
        let files = ClientFiles {
            ca_file: self.cacert.clone(),
            crl_file: None,
            own: self.cert.clone().zip(self.key_file.clone()),
            trusts_all: self.insecure_skip_tls_verify,
        };
        let call_time = self.command_timeout.unwrap_or(COMMAND_TIME_DEFAULT);
        let size_or = |given, default| if given == 0 { default } else { given };
        Ok(Settings {
            prefers_tls: !self.insecure_transport || files != ClientFiles::default(),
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
            token: self.auth_jwt_token.clone(),
            fallback: None,
            retries: true,
            is_patient: false,
            log: Some(log),
            logs_calls: self.debug,
            shard: self.shard,
            is_local: self.local,
        })
    }

    /// Returns a client that asks for no password, for the pages that need none.
    pub(crate) fn anonymous_client(&self) -> Outcome<Client> {
        Flags {
            login: None,
            ..self.clone()
        }
        .client()
    }

    /// Passes endpoints and credentials to a child process as variables, which other users cannot read.
    pub(crate) fn export(&self, command: &mut std::process::Command) -> Outcome {
        let endpoints = self.members()?.join(",");
        let (user, password) = self
            .login()?
            .map(|login| (login.user, login.password))
            .unwrap_or_default();
        let texts = [
            ("ENDPOINTS", endpoints),
            ("USER", user),
            ("PASSWORD", password),
            ("INSECURE_TRANSPORT", self.insecure_transport.to_string()),
            (
                "INSECURE_SKIP_TLS_VERIFY",
                self.insecure_skip_tls_verify.to_string(),
            ),
        ];
        let files = [
            ("CACERT", &self.cacert),
            ("CERT", &self.cert),
            ("KEY", &self.key_file),
        ];
        command.envs(texts.map(|(name, text)| (format!("ETCDCTL_{name}"), text)));
        command.envs(
            files.map(|(name, file)| (format!("ETCDCTL_{name}"), file.clone().unwrap_or_default())),
        );
        Ok(())
    }

    /// Returns the endpoints of `--discovery-srv`, or else of `--endpoints`.
    pub(crate) fn members(&self) -> Outcome<Vec<String>> {
        let listed = tidy_list(&self.endpoints.join(","));
        match self.discovery_srv.as_deref() {
            None | Some("") => Ok(listed.split(',').map(plain_endpoint).collect()),
            Some(domain) => self.discover(domain),
        }
    }

    fn login(&self) -> Outcome<Option<Login>> {
        let user = self.login.as_deref().unwrap_or_default();
        if user.is_empty() || self.auth_jwt_token.is_some() {
            return Ok(None);
        }
        let mut password = self.password.clone().unwrap_or_default();
        if password.is_empty() && !user.contains(':') {
            password = terminal::ask_password("Password: ")?;
        }
        Ok(Login::of(user, &password).filter(|login| !login.password.is_empty()))
    }

    fn discover(&self, domain: &str) -> Outcome<Vec<String>> {
        if !self.insecure_discovery {
            return Err(Failure::unsupported(
                "--insecure-discovery=false: certificates are checked for their host, not for the domain; use --endpoints",
            ));
        }
        let suffix = self
            .discovery_srv_name
            .as_ref()
            .map(|name| format!("-{name}"))
            .unwrap_or_default();
        let names = ["etcd-client-ssl", "etcd-client"]
            .map(|service| format!("_{service}{suffix}._tcp.{domain}"));
        let (mut endpoints, mut failure) = (Vec::new(), None);
        for (scheme, result) in ["https", "http"].into_iter().zip(look_up_srv(&names, None)) {
            let url = |(host, port)| format!("{scheme}://{host}:{port}");
            match result {
                Ok(targets) => endpoints.extend(targets.into_iter().map(url)),
                Err(error) => failure = Some(error.to_string()),
            }
        }
        // Unlike a member, a command needs no complete list.
        if endpoints.is_empty() {
            return Err(Failure::error(failure.unwrap_or_else(|| {
                format!("{domain} has no SRV records of etcd-client{suffix}")
            })));
        }
        Ok(endpoints)
    }
}

/// Removes what etcdctl ignores in an endpoint: quotes, a URL's user and path, and brackets around a host that needs none.
pub(crate) fn plain_endpoint(text: &str) -> String {
    let text = text.trim_matches('"');
    let (scheme, rest) = text.split_at(text.find("://").map_or(0, |index| index + 3));
    let address = match scheme.to_ascii_lowercase().as_str() {
        "" => rest,
        "http://" | "https://" => {
            let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
            authority.rsplit('@').next().unwrap_or_default()
        }
        _ => return text.to_owned(),
    };
    match address.rsplit_once(':') {
        Some(("", port)) if !scheme.is_empty() => format!("{scheme}localhost:{port}"),
        Some((host, port))
            if host.starts_with('[') && host.ends_with(']') && !host.contains(':') =>
        {
            format!("{scheme}{}:{port}", host.trim_matches(['[', ']']))
        }
        // The output names an endpoint as it was typed, if the client accepts that.
        _ if rest.trim_end_matches('/') == address => text.to_owned(),
        _ => format!("{scheme}{address}"),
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

/// Returns a variable of the environment. An empty variable counts as missing.
pub(crate) fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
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
