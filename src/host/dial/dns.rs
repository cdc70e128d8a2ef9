//! Lookups in DNS. They block their thread, and have no cache.
//!
//! The library only encodes and decodes messages. Its resolver would hide a failure in one search domain behind an absence
//! in the next, and would invent addresses in the search domain `localhost`.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};

use futures_util::future::join_all;
use hickory_resolver::proto::op::{DnsRequest, DnsRequestOptions, Query, ResponseCode};
use hickory_resolver::proto::rr::{Name, RData, Record, RecordType};

use super::exchange::exchange;
use super::resolv_conf::ResolvConf;

/// Queries to one server for one name: for the targets of its aliases, and without EDNS.
const ROUNDS_MAX: usize = 9;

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
    // A search domain may make a name too long to exist. Like Go, never reveal a name of Tor (RFC 7686).
    let is_public = !name.to_ascii_lowercase().ends_with(".onion.");
    let Some(name) = Name::from_ascii(name).ok().filter(|_| is_public) else {
        return Ok(Vec::new());
    };
    let ask_all = || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build()?;
        let mut failure = None;
        for &server in (0..conf.attempts).flat_map(|_| &conf.servers) {
            let (cause, text) = match runtime.block_on(ask(conf, server, name.clone(), types)) {
                Ok(records) => return Ok(records),
                Err(failure) => failure,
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

/// Asks one server for all types side by side. Returns no records only if its responses prove that there are none.
async fn ask(
    conf: &ResolvConf,
    server: SocketAddr,
    mut name: Name,
    types: &[RecordType],
) -> Result<Vec<RData>, (Cause, String)> {
    use ResponseCode::{FormErr, NXDomain, NoError, NotImp, Refused};
    let mut options = DnsRequestOptions::default();
    'round: for _ in 0..ROUNDS_MAX {
        let exchanges = types.iter().map(|kind| {
            let request = DnsRequest::from_query(Query::query(name.clone(), *kind), options);
            exchange(conf, server, request.into_parts().0)
        });
        let results = join_all(exchanges).await;
        let responses = results.iter().flatten();
        let valid = responses.filter(|response| response.response_code == NoError);
        // As in Go, the name of a record does not matter: a rewrite of CoreDNS leaves that of its target.
        let answers = valid.flat_map(|response| &response.answers);
        let (records, others): (Vec<_>, Vec<_>) = answers
            .map(|record| record.data.clone())
            .partition(|data| types.contains(&data.record_type()));
        if !records.is_empty() {
            return Ok(records);
        }
        // An SOA record proves only that its own type is absent.
        let (mut is_absent, mut absent_count) = (false, 0);
        for result in &results {
            let response = result.as_ref().map_err(|error| match error.kind() {
                io::ErrorKind::TimedOut => (Cause::Silent, "request timed out".into()),
                _ => (Cause::Failed, error.to_string()),
            })?;
            let mut authorities = response.authorities.iter().map(Record::record_type);
            match response.response_code {
                NXDomain => is_absent = true,
                NoError => absent_count += usize::from(authorities.any(RecordType::is_soa)),
                // A server without EDNS rejects the option.
                FormErr | NotImp if options.use_edns => {
                    options.use_edns = false;
                    continue 'round;
                }
                Refused => return Err((Cause::Refused, "the query was refused".into())),
                code => return Err((Cause::Failed, format!("error response: {code}"))),
            }
        }
        if is_absent || absent_count == types.len() {
            return Ok(records);
        }
        let Some(RData::CNAME(target)) = others.last() else {
            let text = "the response is empty: the name has no such record, or the server offers no recursion";
            return Err((Cause::Refused, text.into()));
        };
        name = target.0.clone();
    }
    Err((Cause::Failed, "too many aliases".into()))
}

fn target_of(record: &RData) -> Option<(String, u16)> {
    let RData::SRV(srv) = record else {
        return None;
    };
    // The target "." says that there is no such service.
    let host = srv.target.to_lowercase().to_ascii();
    (!srv.target.is_root()).then(|| (host.trim_end_matches('.').to_owned(), srv.port))
}
