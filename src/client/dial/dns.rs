//! Queries to name servers, with the order and the time limits of Go's resolver.
//!
//! The C library's `getaddrinfo` lacks SRV records, and misses some addresses that etcd finds.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::ErrorKind::{Interrupted, WouldBlock};
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use simple_dns::rdata::{OPT, RData};
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE, header_buffer};

use super::resolv_conf::ResolvConf;

/// Size of a response over UDP that queries allow, as in Go. Without EDNS it is 512 bytes.
const UDP_RESPONSE_BYTES_MAX: u16 = 1_232;
const HEADER_BYTES: usize = 12;
/// Kind of the error for a server that declines a query. No socket fails with it.
const REFUSED: io::ErrorKind = io::ErrorKind::NotFound;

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
        let results = Vec::from_iter(
            names
                .iter()
                .map(|names| ask_any(&conf, &names[domain], TYPE::SRV, target_of)),
        );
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

/// Returns the addresses of `host` in the first search domain that has any, those of IPv4 first.
pub(crate) fn look_up_addresses(conf: &ResolvConf, host: &str) -> Vec<IpAddr> {
    let in_domain = |name: &String| {
        let ask = |kind| ask_any(conf, name, kind, address_of).unwrap_or_default();
        // Side by side, so that a silent domain costs its timeouts once.
        std::thread::scope(|scope| {
            let v6 = std::thread::Builder::new().spawn_scoped(scope, || ask(TYPE::AAAA));
            let mut addresses = ask(TYPE::A);
            addresses.extend(
                v6.ok()
                    .and_then(|thread| thread.join().ok())
                    .unwrap_or_default(),
            );
            Vec::from_iter(addresses)
        })
    };
    let names = conf.absolute_names(host);
    let found = names.iter().map(in_domain).find(|found| !found.is_empty());
    found.unwrap_or_default()
}

/// Returns whether all failed queries of a lookup were refused. A server without upstream servers refuses unknown names.
#[must_use]
pub fn is_refusal(error: &io::Error) -> bool {
    error.kind() == REFUSED
}

/// Returns the error to report. A refusal never hides another failure.
fn graver(earlier: Option<io::Error>, error: io::Error) -> io::Error {
    earlier
        .filter(|earlier| !is_refusal(earlier))
        .unwrap_or(error)
}

/// Returns the records of the first useful response, as far as `read` takes them.
fn ask_any<T: Ord>(
    conf: &ResolvConf,
    name: &str,
    kind: TYPE,
    read: fn(&RData<'_>) -> Option<T>,
) -> io::Result<BTreeSet<T>> {
    let mut failure = None;
    for &server in (0..conf.attempts).flat_map(|_| &conf.servers) {
        match ask(conf, server, name, kind).and_then(|bytes| records_of(&bytes, read)) {
            Ok(found) => return Ok(found),
            Err(error) => {
                let text = format!("name server {server}, asked for {name}: {error}");
                failure = Some(graver(failure, io::Error::new(error.kind(), text)));
            }
        }
    }
    Err(failure.expect("there is a server and an attempt"))
}

fn ask(conf: &ResolvConf, server: SocketAddr, name: &str, kind: TYPE) -> io::Result<Vec<u8>> {
    let mut query = Packet::new_query(random_id()?);
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    query.questions.push(Question::new(
        Name::new(name).map_err(io::Error::other)?,
        kind.into(),
        CLASS::IN.into(),
        false,
    ));
    *query.opt_mut() = Some(OPT {
        opt_codes: Vec::new(),
        udp_packet_size: UDP_RESPONSE_BYTES_MAX,
        version: 0,
    });
    let mut bytes = exchange(conf, server, &query)?;
    // A server without EDNS rejects the option.
    if let Ok(RCODE::FormatError | RCODE::NotImplemented) = header_buffer::rcode(&bytes) {
        *query.opt_mut() = None;
        bytes = exchange(conf, server, &query)?;
    }
    Ok(bytes)
}

fn records_of<T: Ord>(bytes: &[u8], read: fn(&RData<'_>) -> Option<T>) -> io::Result<BTreeSet<T>> {
    let response = Packet::parse(bytes).map_err(io::Error::other)?;
    // The server neither has the zone nor asks other servers, so its empty response proves nothing.
    let is_referral = response.answers.is_empty()
        && response.additional_records.is_empty()
        && response.opt().is_none()
        && !response.has_flags(PacketFlag::AUTHORITATIVE_ANSWER)
        && !response.has_flags(PacketFlag::RECURSION_AVAILABLE);
    match response.rcode() {
        RCODE::Refused => return Err(io::Error::new(REFUSED, "the query was refused")),
        RCODE::NoError if is_referral => {
            return Err(io::Error::new(REFUSED, "the server offers no recursion"));
        }
        RCODE::NoError | RCODE::NameError => {}
        code => return Err(io::Error::other(format!("{code:?}"))),
    }
    Ok(response
        .answers
        .iter()
        .filter_map(|record| read(&record.rdata))
        .collect())
}

fn target_of(record: &RData<'_>) -> Option<(String, u16)> {
    let RData::SRV(srv) = record else {
        return None;
    };
    // The target "." says that there is no such service.
    let host = srv.target.to_string().to_lowercase();
    (!host.is_empty()).then_some((host, srv.port))
}

fn address_of(record: &RData<'_>) -> Option<IpAddr> {
    match record {
        RData::A(v4) => Some(Ipv4Addr::from(v4.address).into()),
        RData::AAAA(v6) => Some(Ipv6Addr::from(v6.address).into()),
        _ => None,
    }
}

/// Returns the response to a query. A truncated response is fetched again over TCP.
fn exchange(conf: &ResolvConf, server: SocketAddr, query: &Packet<'_>) -> io::Result<Vec<u8>> {
    if !conf.is_tcp_only {
        let response = over_udp(server, query, conf.timeout)?;
        if !header_buffer::has_flags(&response, PacketFlag::TRUNCATION).unwrap_or(false) {
            return Ok(response);
        }
    }
    over_tcp(server, query, conf.timeout)
}

/// Only the header is checked: a truncated response may end anywhere, and an error may lack the question.
fn is_response_to(query: &Packet<'_>, bytes: &[u8]) -> bool {
    bytes.len() >= HEADER_BYTES
        && header_buffer::id(bytes).is_ok_and(|id| id == query.id())
        && header_buffer::has_flags(bytes, PacketFlag::RESPONSE).unwrap_or(false)
}

#[expect(
    clippy::disallowed_methods,
    reason = "a blocking call keeps its own deadline"
)]
fn over_udp(server: SocketAddr, query: &Packet<'_>, timeout: Duration) -> io::Result<Vec<u8>> {
    let any: IpAddr = if server.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(server)?;
    socket.send(&query.build_bytes_vec().map_err(io::Error::other)?)?;
    let mut response = vec![0; u16::MAX.into()];
    let began = Instant::now();
    loop {
        let time_left = timeout.saturating_sub(began.elapsed());
        if time_left.is_zero() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        socket.set_read_timeout(Some(time_left))?;
        match socket.recv(&mut response) {
            Ok(size) if is_response_to(query, &response[..size]) => {
                response.truncate(size);
                return Ok(response);
            }
            // The kernel never restarts a read that has a timeout.
            Err(error) if !matches!(error.kind(), Interrupted | WouldBlock) => return Err(error),
            _ => {}
        }
    }
}

fn over_tcp(server: SocketAddr, query: &Packet<'_>, timeout: Duration) -> io::Result<Vec<u8>> {
    let question = query.build_bytes_vec().map_err(io::Error::other)?;
    let mut stream = TcpStream::connect_timeout(&server, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    let mut size = u16::try_from(question.len())
        .map_err(io::Error::other)?
        .to_be_bytes();
    stream.write_all(&[size.as_slice(), &question].concat())?;
    stream.read_exact(&mut size)?;
    let mut response = vec![0; u16::from_be_bytes(size).into()];
    stream.read_exact(&mut response)?;
    if !is_response_to(query, &response) {
        return Err(io::Error::other("the response does not match the query"));
    }
    Ok(response)
}

fn random_id() -> io::Result<u16> {
    let mut bytes = [0; 2];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(u16::from_ne_bytes(bytes))
}
