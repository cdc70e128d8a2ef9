//! Lookup of a host name as in etcd's static builds: in `/etc/hosts`, and then in DNS.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use hickory_resolver::Hosts;
use hickory_resolver::proto::op::Query;
use hickory_resolver::proto::rr::Name;

use super::dns::{ADDRESS_TYPES, look_up_addresses};

const HOSTS_FILE: &str = "/etc/hosts";

/// Returns the addresses of `host`, those of IPv4 first. There is at least one. Blocks its thread.
pub fn look_up(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    let file = std::fs::read(HOSTS_FILE).unwrap_or_default();
    let name = host.trim_end_matches('.').to_ascii_lowercase();
    // Only the name as typed may mean this machine (RFC 6761), never one that a search domain completes.
    let loopback = vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    let found = match listed(&file, host) {
        Some(found) => found,
        None if name == "localhost" => loopback,
        None if name.ends_with(".localhost") => look_up_addresses(host).unwrap_or(loopback),
        None => look_up_addresses(host)?,
    };
    Ok(found.iter().map(|ip| SocketAddr::new(*ip, port)).collect())
}

#[derive(Debug, thiserror::Error)]
#[error("the lookup of {0} timed out: check the name servers")]
struct TimedOut(String);

/// Returns the error for a lookup that has missed its caller's deadline.
pub fn timed_out(host: &str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, TimedOut(host.to_owned()))
}

/// Returns whether an error is one of [`timed_out`].
#[must_use]
pub fn has_timed_out(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<TimedOut>())
}

/// Returns the addresses of `host` in a hosts file, if it has any.
fn listed(file: &[u8], host: &str) -> Option<Vec<IpAddr>> {
    let text = String::from_utf8_lossy(file).to_ascii_lowercase();
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    let mut hosts = Hosts::default();
    // The file may be a long block list, and the parser logs each line that it cannot read.
    for line in text.lines().filter(|line| line.contains(&host)) {
        hosts.read_hosts_conf(line.as_bytes()).ok()?;
    }
    let name = Name::from_ascii(host).ok()?;
    let found =
        ADDRESS_TYPES.map(|kind| hosts.lookup_static_host(&Query::query(name.clone(), kind)));
    let records = found.iter().flatten().flat_map(|found| found.answers());
    let addresses = Vec::from_iter(records.filter_map(|record| record.data.ip_addr()));
    (!addresses.is_empty()).then_some(addresses)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: case, a trailing dot, the number of lines and the encoding of comments do not matter.
    #[test]
    fn finds_what_go_finds() {
        let file = b"\xef\xbb\xbf10.0.0.1 other a.test # dns.test caf\xe9\r\n\nbad a.test\n::2 both.test\n\
                     10.0.0.2\tBoth.Test.\n10.0.0.3 dot.test. my_db_1 db.1 both.test\r\n";
        for (host, expected) in [
            ("a.test", "Some([10.0.0.1])"),
            ("A.test.", "Some([10.0.0.1])"),
            ("dot.test", "Some([10.0.0.3])"),
            ("my_db_1", "Some([10.0.0.3])"),
            ("db.1", "Some([10.0.0.3])"),
            ("both.test", "Some([10.0.0.2, 10.0.0.3, ::2])"),
            ("dns.test", "None"),
            ("test", "None"),
        ] {
            assert_eq!(format!("{:?}", listed(file, host)), expected, "{host}");
        }
    }
}
