//! Lookup of a host name that finds every host that etcd finds.
//!
//! The C library tells `a.example` from `a.example.` in the hosts file. Without `multi on` in `host.conf`, it stops at the
//! first line with the name. Go's resolver does neither.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};

use super::fallback;

const HOSTS_FILE: &str = "/etc/hosts";

/// Returns the addresses of `host`, of which there is at least one. Blocks its thread.
///
/// # Errors
/// The resolver's error.
pub fn look_up(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    // If the file is unreadable, only the C library decides.
    let file = std::fs::read(HOSTS_FILE).unwrap_or_default();
    look_up_with(
        &String::from_utf8_lossy(&file),
        host,
        port,
        fallback::look_up,
    )
}

/// Returns the addresses that the C library finds, of which there is at least one. Blocks its thread.
///
/// # Errors
/// The resolver's error.
pub fn ask_system(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let addresses: Vec<_> = (host, port).to_socket_addrs()?.collect();
    if addresses.is_empty() {
        return Err(no_address());
    }
    Ok(addresses)
}

/// Returns the error for a name without an address.
pub(crate) fn no_address() -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, "the name has no address")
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

/// Returns whether an error of [`look_up`] says that the name has no address, and not that the lookup failed. This is
/// reliable only for absolute names: glibc hides the failure in one search domain behind the result of another query.
#[must_use]
pub fn is_unknown_name(error: &io::Error) -> bool {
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

/// The system still chooses between the file and DNS, and orders its addresses. If it has used the file, the addresses of
/// the other lines follow.
fn look_up_with(
    file: &str,
    host: &str,
    port: u16,
    mut system: impl FnMut(&str, u16) -> io::Result<Vec<SocketAddr>>,
) -> io::Result<Vec<SocketAddr>> {
    let entries = file.lines().filter_map(|line| {
        let mut words = line.split('#').next()?.split_whitespace();
        let address = SocketAddr::new(words.next()?.parse().ok()?, port);
        let name = words.find(|name| relative(name).eq_ignore_ascii_case(relative(host)))?;
        Some((name, address))
    });
    let (spellings, listed): (Vec<_>, Vec<_>) = entries.unzip();
    let spelling = spellings.first().copied().unwrap_or(host);
    let mut addresses = match system(spelling, port) {
        Ok(found) if found.iter().any(|one| listed.contains(one)) => found,
        result if spelling.eq_ignore_ascii_case(host) => return result,
        // The result is not from the file. In DNS, the file's spelling may mean another host.
        _ => return system(host, port),
    };
    for address in listed {
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    Ok(addresses)
}

fn relative(name: &str) -> &str {
    name.strip_suffix('.').unwrap_or(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a trailing dot and the number of lines do not matter, and a name that the system takes from DNS is unchanged.
    #[test]
    fn finds_what_go_finds() {
        let file = "10.0.0.1 other a.test # dns.test\n\nbad a.test\n::2 both.test\n10.0.0.2\tBoth.Test.\n\
                    10.0.0.3 dot.test.\n10.0.0.4 moved.test\n";
        let system = |host: &str, port| {
            let address = match host {
                "a.test" => "10.0.0.1",
                "both.test" => "::2",
                "dot.test." => "10.0.0.3",
                "dns.test." | "moved.test" => "10.0.0.9",
                "moved.test." => "10.0.0.8",
                _ => return Err(io::ErrorKind::NotFound.into()),
            };
            Ok(vec![SocketAddr::new(address.parse().unwrap(), port)])
        };
        for (host, expected) in [
            ("a.test", "Ok([10.0.0.1:7])"),
            ("A.test.", "Ok([10.0.0.1:7])"),
            ("dot.test", "Ok([10.0.0.3:7])"),
            ("both.test", "Ok([[::2]:7, 10.0.0.2:7])"),
            ("dns.test.", "Ok([10.0.0.9:7])"),
            ("moved.test", "Ok([10.0.0.9:7])"),
            ("moved.test.", "Ok([10.0.0.8:7])"),
            ("dns.test", "Err(Kind(NotFound))"),
        ] {
            let mut asked = std::collections::BTreeSet::new();
            let found = look_up_with(file, host, 7, |name, port| {
                assert!(asked.insert(name.to_owned()), "second lookup of {name}");
                system(name, port)
            });
            assert_eq!(format!("{found:?}"), expected, "{host}");
        }
    }
}
