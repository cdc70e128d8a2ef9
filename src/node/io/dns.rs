//! Lookup of addresses and of SRV records.
//!
//! The C library's `getaddrinfo` lacks SRV records. Their lookup blocks its thread, and so runs before the cores start.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE, header_buffer};

use super::background::run_background;
use super::hosts;
use super::random::random_u64;

const RESOLV_CONF: &str = "/etc/resolv.conf";
const PORT: u16 = 53;
/// Time for one response.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Questions to each server before a lookup fails.
const ATTEMPTS: usize = 2;
/// Kind of the error for the response code REFUSED. No socket fails with it.
const REFUSED: io::ErrorKind = io::ErrorKind::NotFound;

/// Hosts and ports of a service.
pub type Targets = BTreeSet<(String, u16)>;

/// Name servers, and the domains that complete a short name.
pub struct Resolver {
    servers: Vec<SocketAddr>,
    search: Vec<String>,
}

impl Resolver {
    /// Uses `server`, or else the configuration of the system.
    pub fn new(server: Option<SocketAddr>) -> io::Result<Resolver> {
        if let Some(server) = server {
            return Ok(Resolver {
                servers: vec![server],
                search: Vec::new(),
            });
        }
        let text = std::fs::read(RESOLV_CONF)
            .map_err(|error| io::Error::other(format!("{RESOLV_CONF}: {error}")))?;
        let (config, _unknown_lines) = resolv_conf::Config::parse_with_errors(&text);
        let servers = config.get_nameservers_or_local().into_iter();
        Ok(Resolver {
            servers: servers
                .map(|server| SocketAddr::new(server.into(), PORT))
                .collect(),
            search: config.get_last_search_or_domain().cloned().collect(),
        })
    }

    /// Returns the targets of a service. They are empty only if a server has said that there are none.
    ///
    /// # Errors
    /// [`is_refusal`] tells an error that every attempt will meet from one that may hide targets.
    pub fn srv(&self, name: &str) -> io::Result<Targets> {
        let search = self.search.iter().filter(|_| !name.ends_with('.'));
        let mut nothing = Ok(Targets::new());
        for name in [name.to_owned()]
            .into_iter()
            .chain(search.map(|domain| format!("{name}.{domain}")))
        {
            match self.ask_any(&name) {
                Ok(found) if !found.is_empty() => return Ok(found),
                Ok(_) => {}
                Err(error) => nothing = Err(graver(nothing.err(), error)),
            }
        }
        nothing
    }

    fn ask_any(&self, name: &str) -> io::Result<Targets> {
        let mut failure = None;
        for server in self.servers.repeat(ATTEMPTS) {
            match ask(server, name) {
                Ok(found) => return Ok(found),
                Err(error) => {
                    let text = format!("name server {server}: {error}");
                    failure = Some(graver(failure, io::Error::new(error.kind(), text)));
                }
            }
        }
        Err(failure.unwrap_or_else(|| io::Error::other("no name server is configured")))
    }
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

fn ask(server: SocketAddr, name: &str) -> io::Result<Targets> {
    let mut query = Packet::new_query(random_u64()? as u16);
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    query.questions.push(Question::new(
        Name::new(name).map_err(io::Error::other)?,
        TYPE::SRV.into(),
        CLASS::IN.into(),
        false,
    ));
    let question = query.build_bytes_vec().map_err(io::Error::other)?;
    let mut bytes = over_udp(server, &question)?;
    if header_buffer::has_flags(&bytes, PacketFlag::TRUNCATION).map_err(io::Error::other)? {
        bytes = over_tcp(server, &question)?;
    }
    let response = Packet::parse(&bytes).map_err(io::Error::other)?;
    if response.id() != query.id() || !response.has_flags(PacketFlag::RESPONSE) {
        return Err(io::Error::other("the response does not match the query"));
    }
    if response.rcode() == RCODE::Refused {
        return Err(io::Error::new(REFUSED, "the query was refused"));
    }
    if !matches!(response.rcode(), RCODE::NoError | RCODE::NameError) {
        return Err(io::Error::other(format!("{:?}", response.rcode())));
    }
    let targets = response
        .answers
        .iter()
        .filter_map(|record| match &record.rdata {
            RData::SRV(srv) => Some((srv.target.to_string().to_lowercase(), srv.port)),
            _ => None,
        });
    // The target "." says that there is no such service.
    Ok(targets.filter(|(host, _)| !host.is_empty()).collect())
}

fn over_udp(server: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
    let any: IpAddr = if server.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(server)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.send(question)?;
    let mut response = vec![0; u16::MAX.into()];
    let size = loop {
        match socket.recv(&mut response) {
            // The kernel never restarts a read that has a timeout.
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                return Err(io::ErrorKind::TimedOut.into());
            }
            result => break result?,
        }
    };
    // Shorter than a header.
    if size < 12 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    response.truncate(size);
    Ok(response)
}

fn over_tcp(server: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect_timeout(&server, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut size = u16::try_from(question.len())
        .map_err(io::Error::other)?
        .to_be_bytes();
    stream.write_all(&[&size, question].concat())?;
    stream.read_exact(&mut size)?;
    let mut response = vec![0; u16::from_be_bytes(size).into()];
    stream.read_exact(&mut response)?;
    Ok(response)
}

/// Returns the addresses of `host`, in the resolver's order. A background thread resolves the name anew each time.
///
/// # Errors
/// The resolver's error.
pub async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    let host = host.to_owned();
    run_background("resolver", move || hosts::look_up(&host, port)).await?
}

/// Looks up an absolute name with the C library only, so that a relative name in the hosts file does not match.
pub(crate) async fn find_absolute(name: String) -> io::Result<()> {
    run_background("resolver", move || hosts::ask_system(&name, 0).map(drop)).await?
}

/// Returns the domains that complete a short name. There are none without a readable configuration, as in the C library.
pub(crate) async fn search_domains() -> io::Result<Vec<String>> {
    let read = || Resolver::new(None).map(|system| system.search);
    Ok(run_background("resolver", read).await?.unwrap_or_default())
}

/// Returns whether an error of [`resolve`] says that the name has no address, and not that the lookup failed. This is
/// reliable only for absolute names: glibc hides the failure in one search domain behind the result of another query.
#[must_use]
pub(crate) fn is_unknown_name(error: &io::Error) -> bool {
    // The standard library keeps only the text of `EAI_NONAME` and `EAI_NODATA`. These are glibc's and musl's.
    let texts = [
        "Name or service not known",
        "No address associated with hostname",
        "Name does not resolve",
        "Name has no usable address",
    ];
    let text = error.to_string();
    texts.iter().any(|known| text.ends_with(known))
}
