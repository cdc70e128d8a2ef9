//! Lookup of a host name that finds every host that etcd finds.
//!
//! The C library tells `a.example` from `a.example.` in the hosts file. Without `multi on` in `host.conf`, it stops at the
//! first line with the name. It also skips the remaining search domains after a refused or unanswered query. Go's resolver
//! does none of this.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};

use crate::resolv_conf::ResolvConf;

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
    let (file, conf) = (String::from_utf8_lossy(&file), ResolvConf::read());
    let found = look_up_with(&file, host, &conf.absolute_names(host), port, ask_system);
    found.map_err(|error| match conf.remedy {
        Some(remedy) => io::Error::other(format!("in /etc/resolv.conf, {remedy}: {error}")),
        None => error,
    })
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

/// Returns the error for a lookup that has missed its caller's deadline.
pub fn timed_out(host: &str) -> io::Error {
    io::Error::other(format!(
        "the lookup of {host} timed out: check the name servers"
    ))
}

/// The system still chooses between the file and DNS, and orders its addresses. If it has used the file, the addresses of
/// the other lines follow. A host that neither finds is tried under its further `absolute_names`.
fn look_up_with(
    file: &str,
    host: &str,
    absolute_names: &[String],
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
    if listed.is_empty() && absolute_names.len() > 1 {
        // The system has tried the first name, which may have cost a timeout.
        return system(host, port).or_else(|error| {
            let mut others = absolute_names[1..].iter();
            let found = others.find_map(|name| system(name, port).ok());
            found.ok_or(error)
        });
    }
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
            let found = look_up_with(file, host, &[], 7, |name, port| {
                assert!(asked.insert(name.to_owned()), "second lookup of {name}");
                system(name, port)
            });
            assert_eq!(format!("{found:?}"), expected, "{host}");
        }
    }

    /// Goal: if the system finds no host, the first further search domain that has it decides.
    #[test]
    fn tries_each_search_domain() {
        let check = |file, known: &[&str], expected| {
            let names = ["a.x.", "a.y.", "a."].map(str::to_owned);
            let mut asked = Vec::new();
            let found = look_up_with(file, "a", &names, 7, |name, port| {
                asked.push(name.to_owned());
                let address = SocketAddr::from(([10, 0, 0, 1], port));
                let addresses = known.contains(&name).then(|| vec![address]);
                addresses.ok_or_else(no_address)
            });
            assert_eq!(asked.join(" "), expected);
            assert_eq!(found.is_ok(), !known.is_empty());
        };
        check("", &["a.y.", "a."], "a a.y.");
        check("10.0.0.1 a", &["a.y.", "a"], "a");
        check("", &["a.y.", "a"], "a");
        check("", &[], "a a.y. a.");
    }
}
