//! Lookups in DNS. They block their thread, and have no cache.
//!
//! The resolver gets one absolute name and one server at a time. Its own loops would hide a failure in one search domain
//! behind an absence in the next, and would not try the next server after a refusal or a timeout.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};

use futures_util::future::join_all;
use hickory_resolver::Resolver;
use hickory_resolver::config::{NameServerConfig, ResolveHosts, ResolverConfig};
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::op::ResponseCode;
use hickory_resolver::proto::rr::{Name, RData, RecordType};

use super::resolv_conf::ResolvConf;
use super::sockets::Sockets;

/// Records of addresses, in the order in which they are tried.
pub(super) const ADDRESS_TYPES: [RecordType; 2] = [RecordType::A, RecordType::AAAA];

/// Hosts and ports of a service.
pub type Targets = BTreeSet<(String, u16)>;

/// Returns the targets of each service of one domain, such as those with and without TLS. `server` replaces the system's
/// configuration.
///
/// The first search domain with records of any service decides about all services. Failures in other domains count only
/// if no domain has records. [`is_refusal`] tells an error that every attempt will meet from one that may hide targets.
#[must_use]
pub fn look_up_srv(services: &[String], server: Option<SocketAddr>) -> Vec<io::Result<Targets>> {
    let conf = server.map_or_else(ResolvConf::read, ResolvConf::of_server);
    let names = Vec::from_iter(services.iter().map(|name| conf.absolute_names(name)));
    let mut nothing = Vec::from_iter(services.iter().map(|_| Ok(Targets::new())));
    for domain in 0..names.iter().map(Vec::len).min().unwrap_or(0) {
        let results = Vec::from_iter(names.iter().map(|names| {
            let records = ask_any(&conf, &names[domain], &[RecordType::SRV])?;
            Ok(Targets::from_iter(records.iter().filter_map(target_of)))
        }));
        if results.iter().flatten().any(|found| !found.is_empty()) {
            return results;
        }
        let merge = |(earlier, result): (io::Result<_>, io::Result<_>)| match result {
            Ok(_) => earlier,
            Err(error) => Err(graver(earlier.err(), error)),
        };
        nothing = nothing.into_iter().zip(results).map(merge).collect();
    }
    nothing
}

/// Returns the addresses of `host` in the first search domain that has any. Does not read the hosts file.
pub fn look_up_addresses(host: &str) -> io::Result<Vec<IpAddr>> {
    let conf = ResolvConf::read();
    let mut failure = unknown_name(host);
    for name in conf.absolute_names(host) {
        match ask_any(&conf, &name, &ADDRESS_TYPES) {
            Ok(records) if records.is_empty() => {}
            Ok(records) => return Ok(records.iter().filter_map(RData::ip_addr).collect()),
            Err(error) => failure = graver(Some(failure), error),
        }
    }
    Err(failure)
}

/// Returns the error for a name without an address.
#[must_use]
pub fn unknown_name(host: &str) -> io::Error {
    Cause::Absent.error(format!("{host} has no address in /etc/hosts or DNS"))
}

/// Returns whether a lookup has proved that the name has no address in any search domain.
#[must_use]
pub fn is_unknown_name(error: &io::Error) -> bool {
    Cause::of(error) == Cause::Absent
}

/// Returns whether all failed queries of a lookup were refused. A server without upstream servers refuses unknown names.
#[must_use]
pub fn is_refusal(error: &io::Error) -> bool {
    Cause::of(error) == Cause::Refused
}

/// Reason why a lookup has no records. Of several reasons, the one that comes last here is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    Absent,
    Refused,
    Failed,
    Silent,
}

#[derive(Debug, thiserror::Error)]
#[error("{1}")]
struct LookupError(Cause, String);

impl Cause {
    fn of(error: &io::Error) -> Cause {
        let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
        inner.map_or(Cause::Failed, |LookupError(cause, _)| *cause)
    }

    fn error(self, text: String) -> io::Error {
        let kind = match self {
            Cause::Silent => io::ErrorKind::TimedOut,
            _ => io::ErrorKind::Other,
        };
        io::Error::new(kind, LookupError(self, text))
    }
}

fn graver(earlier: Option<io::Error>, error: io::Error) -> io::Error {
    let earlier = earlier.filter(|earlier| Cause::of(earlier) >= Cause::of(&error));
    earlier.unwrap_or(error)
}

/// Returns the records of the first server that has some, or proves that there are none.
fn ask_any(conf: &ResolvConf, name: &str, types: &[RecordType]) -> io::Result<Vec<RData>> {
    // A search domain may make a name too long to exist.
    let Ok(name) = Name::from_ascii(name) else {
        return Ok(Vec::new());
    };
    let ask_all = || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build()?;
        let mut failure = None;
        for &server in (0..conf.attempts).flat_map(|_| &conf.servers) {
            let (cause, text) = match runtime.block_on(ask(conf, server, &name, types, true)) {
                Ok(Some(records)) => return Ok(records),
                Ok(None) => (
                    Cause::Refused,
                    "the response is empty: the name has no such record, or the server offers no recursion".into(),
                ),
                Err(NetError::Dns(DnsError::ResponseCode(ResponseCode::Refused))) => {
                    (Cause::Refused, "the query was refused".into())
                }
                Err(error @ NetError::Timeout) => (Cause::Silent, error.to_string()),
                Err(error) => (Cause::Failed, error.to_string()),
            };
            let text = format!("name server {server}, asked for {name}: {text}");
            failure = Some(graver(failure, cause.error(text)));
        }
        Err(failure.expect("there is a server and an attempt"))
    };
    // The caller's thread may have a runtime already.
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("resolver".into());
        let asking = thread.spawn_scoped(scope, ask_all)?;
        asking.join().expect("no lookup panics")
    })
}

/// Asks one server for all types side by side. Returns `None` if its responses are empty and prove nothing, as those of
/// a server that neither has the zone nor asks other servers.
async fn ask(
    conf: &ResolvConf,
    server: SocketAddr,
    name: &Name,
    types: &[RecordType],
    uses_edns: bool,
) -> Result<Option<Vec<RData>>, NetError> {
    let resolver = resolver(conf, server, uses_edns)?;
    let lookups = types
        .iter()
        .map(|kind| resolver.lookup(name.clone(), *kind));
    let results = join_all(lookups).await;
    let answers = results.iter().flatten().flat_map(|found| found.answers());
    let wanted = answers.filter(|record| types.contains(&record.record_type()));
    let records = Vec::from_iter(wanted.map(|record| record.data.clone()));
    if !records.is_empty() {
        return Ok(Some(records));
    }
    // An SOA record proves only that its own type is absent.
    let (mut is_absent, mut absent_count) = (false, 0);
    for error in results.into_iter().filter_map(Result::err) {
        match error {
            NetError::Dns(DnsError::NoRecordsFound(none)) => {
                is_absent |= none.response_code == ResponseCode::NXDomain;
                absent_count += usize::from(none.soa.is_some());
            }
            // A server without EDNS rejects the option.
            NetError::Dns(DnsError::ResponseCode(ResponseCode::FormErr | ResponseCode::NotImp))
                if uses_edns =>
            {
                return Box::pin(ask(conf, server, name, types, false)).await;
            }
            error => return Err(error),
        }
    }
    Ok((is_absent || absent_count == types.len()).then_some(records))
}

fn resolver(
    conf: &ResolvConf,
    server: SocketAddr,
    uses_edns: bool,
) -> Result<Resolver<Sockets>, NetError> {
    let mut config = match conf.is_tcp_only {
        true => NameServerConfig::tcp(server.ip()),
        false => NameServerConfig::udp_and_tcp(server.ip()),
    };
    for connection in &mut config.connections {
        connection.port = server.port();
    }
    let config = ResolverConfig::from_name_servers(vec![config]);
    let mut builder = Resolver::builder_with_config(config, Sockets::default());
    let options = builder.options_mut();
    options.timeout = conf.timeout;
    options.attempts = 0;
    options.edns0 = uses_edns;
    options.cache_size = 0;
    options.use_hosts_file = ResolveHosts::Never;
    options.os_port_selection = true;
    builder.build()
}

fn target_of(record: &RData) -> Option<(String, u16)> {
    let RData::SRV(srv) = record else {
        return None;
    };
    // The target "." says that there is no such service.
    let host = srv.target.to_lowercase().to_ascii();
    (!srv.target.is_root()).then(|| (host.trim_end_matches('.').to_owned(), srv.port))
}
