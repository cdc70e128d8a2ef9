//! `kontiki gateway start`: the flags of the TCP gateway, which include those of etcd's.

use std::net::SocketAddr;
use std::num::{NonZeroU64, NonZeroUsize};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::builder::{OsStringValueParser, TypedValueParser as _};
use kontiki_client::flags::{listed, parse_endpoint};
use kontiki_engine::base::url::Url;
use kontiki_gateway::{ADDRESSES_MAX, Settings};
use kontiki_host::dial::dns::look_up_srv;
use kontiki_host::dial::hosts;
use kontiki_host::tls::ClientFiles;
use kontiki_node::config::{EXIT_USAGE, LogFormat, LogLevel, LogOutput, LogSettings};
use kontiki_node::logging;
use kontiki_runtime::io::heap;

use crate::connect::flags::duration;
use crate::terminal::output::{exit, fail, finish};

pub(crate) const LISTEN_ADDRESS_DEFAULT: &str = "127.0.0.1:23790";

const PATIENCE_RANGE: RangeInclusive<Duration> = Duration::from_millis(50)..=Duration::from_mins(1);
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);

#[derive(clap::Subcommand)]
pub(crate) enum Gateway {
    /// Start the TCP gateway
    Start(Box<Start>),
}

#[derive(clap::Parser)]
pub(crate) struct Start {
    /// Members, as host:port or URLs, separated by commas; 127.0.0.1:2379 by default
    #[arg(long)]
    endpoints: Vec<String>,
    /// Address for clients
    #[arg(long, value_name = "HOST:PORT", value_parser = listen_address, default_value = LISTEN_ADDRESS_DEFAULT)]
    pub(crate) listen_addr: Url,
    /// Address for /health and /metrics of the gateway
    #[arg(long, value_name = "HOST:PORT", value_parser = listen_address)]
    metrics_addr: Option<Url>,
    /// Shortest silence of a member after which its connections are reset, which fails their writes in flight
    #[arg(long, value_name = "DURATION", value_parser = patience, default_value = "400ms")]
    min_patience: Duration,
    /// File with the CAs of the members, for probes and for --discovery-srv
    #[arg(long, visible_alias = "cacert", value_name = "FILE", value_parser = OsStringValueParser::new().map(PathBuf::from))]
    trusted_ca_file: Option<PathBuf>,
    /// File with the client certificate of the probes. Clients keep their own
    #[arg(long, value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// File with the key of that certificate
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// Use only members of this cluster, instead of choosing a cluster at the start
    #[arg(long, value_name = "HEX", value_parser = cluster_id)]
    cluster_id: Option<NonZeroU64>,
    /// Connections of clients above which new ones are closed
    #[arg(long, value_name = "NUMBER", default_value = "16384")]
    max_connections: NonZeroUsize,
    /// Pause before credentials that a member has rejected are tried again; at least 1s
    #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "1m")]
    retry_delay: Duration,
    /// Domain whose SRV records name the members
    #[arg(long, value_name = "DOMAIN")]
    discovery_srv: Option<String>,
    /// Suffix of the service in those records
    #[arg(long, value_name = "SUFFIX")]
    discovery_srv_name: Option<String>,
    /// Also accept records of members without a certificate for that domain
    #[arg(long)]
    insecure_discovery: bool,
}

impl Gateway {
    pub(crate) fn run(self) -> ExitCode {
        let Gateway::Start(flags) = self;
        let listed = match flags.listed() {
            Ok(listed) => listed,
            Err(text) => return exit(EXIT_USAGE, text),
        };
        heap::begin_small();
        let log = LogSettings {
            level: LogLevel::Info,
            format: LogFormat::Json,
            outputs: vec![LogOutput::Stderr],
            rotation: None,
            audit: None,
            audits_reads: false,
        };
        let _logging = match logging::start(&log) {
            Ok(logging) => logging,
            Err(error) => return fail(error),
        };
        flags
            .settings(listed)
            .map_or_else(fail, |settings| finish(kontiki_gateway::run(settings)))
    }
}

impl Start {
    fn settings(&self, listed: Vec<Url>) -> Result<Settings, String> {
        let domain = self
            .discovery_srv
            .as_ref()
            .filter(|domain| !domain.is_empty());
        let (endpoints, domain) = match domain.map(|domain| self.discover(domain)) {
            Some(Ok(found)) => (found, domain.filter(|_| !self.insecure_discovery)),
            Some(Err(text)) if self.endpoints.is_empty() => return Err(text),
            Some(Err(text)) => {
                tracing::warn!("using --endpoints: {text}");
                (listed, None)
            }
            None => (listed, None),
        };
        let listen = resolve(&self.listen_addr)?;
        Ok(Settings {
            listen,
            dialed_host: (!listen.ip().is_unspecified())
                .then(|| self.listen_addr.host().to_owned()),
            metrics: self.metrics_addr.as_ref().map(resolve).transpose()?,
            endpoints,
            domain: domain.cloned(),
            files: ClientFiles {
                trusts_all: !self.has_tls_files() && domain.is_none(),
                ..self.files()
            },
            cluster: self.cluster_id.map(NonZeroU64::get),
            patience_min: self.min_patience,
            retry_delay: self.retry_delay.max(RETRY_DELAY_MIN),
            connections_max: self.max_connections.get(),
        })
    }

    fn files(&self) -> ClientFiles {
        ClientFiles {
            ca_file: self
                .trusted_ca_file
                .clone()
                .filter(|path| !path.as_os_str().is_empty()),
            own: self.cert.clone().zip(self.key.clone()),
            ..ClientFiles::default()
        }
    }

    fn has_tls_files(&self) -> bool {
        self.files() != ClientFiles::default()
    }

    fn listed(&self) -> Result<Vec<Url>, String> {
        let parse = |text: &String| {
            parse_endpoint(text, self.has_tls_files()).map_err(|_| {
                format!("--endpoints: {text:?} is not valid; use host:port, http://host:port or https://host:port")
            })
        };
        let mut urls = listed(&self.endpoints)
            .iter()
            .map(parse)
            .collect::<Result<Vec<_>, _>>()?;
        urls.sort();
        urls.dedup();
        if urls.len() > ADDRESSES_MAX {
            return Err(format!(
                "--endpoints has more than {ADDRESSES_MAX} entries; name each member once"
            ));
        }
        Ok(urls)
    }

    fn discover(&self, domain: &str) -> Result<Vec<Url>, String> {
        let name = self
            .discovery_srv_name
            .as_ref()
            .filter(|name| !name.is_empty());
        let suffix = name.map(|name| format!("-{name}")).unwrap_or_default();
        let plain = self.insecure_discovery.then_some("etcd-client");
        let services = ["etcd-client-ssl"].into_iter().chain(plain);
        let names = Vec::from_iter(services.map(|name| format!("_{name}{suffix}._tcp.{domain}")));
        let results = look_up_srv(&names, None);
        let (mut found, mut faults) = (Vec::new(), Vec::new());
        for ((name, is_secure), result) in names.iter().zip([true, false]).zip(results) {
            let parse =
                |(host, port)| Url::parse_endpoint(&format!("{host}:{port}"), is_secure).ok();
            match result {
                Ok(targets) => {
                    found.extend(targets.into_iter().filter_map(parse));
                    faults.push(format!("{name} has no SRV records"));
                }
                Err(error) => faults.push(error.to_string()),
            }
        }
        if found.is_empty() {
            return Err(format!(
                "{}; check --discovery-srv and the DNS",
                faults.join(", ")
            ));
        }
        found.truncate(ADDRESSES_MAX);
        Ok(found)
    }
}

fn listen_address(text: &str) -> Result<Url, &'static str> {
    let host = if text.starts_with(':') { "0.0.0.0" } else { "" };
    let url = Url::parse_endpoint(&format!("{host}{text}"), false).ok();
    url.filter(|url| !url.is_secure())
        .ok_or("use host:port, such as 127.0.0.1:23790")
}

/// Prefers IPv4, as Go does.
fn resolve(url: &Url) -> Result<SocketAddr, String> {
    let found = hosts::look_up(url.host(), url.port()).unwrap_or_default();
    let address = found.into_iter().min_by_key(SocketAddr::is_ipv6);
    address.ok_or_else(|| {
        format!(
            "cannot listen on {}: the name has no address; use an IP address",
            url.host()
        )
    })
}

fn patience(text: &str) -> Result<Duration, String> {
    let (shortest, longest) = PATIENCE_RANGE.into_inner();
    let span = duration(text)
        .ok()
        .filter(|span| PATIENCE_RANGE.contains(span));
    span.ok_or_else(|| format!("use a duration from {shortest:?} to {longest:?}, with its unit"))
}

fn cluster_id(text: &str) -> Result<NonZeroU64, &'static str> {
    let id = u64::from_str_radix(text, 16).ok().and_then(NonZeroU64::new);
    id.ok_or("use the hexadecimal id that the gateway logs, such as cdf818194e3a8c32")
}
