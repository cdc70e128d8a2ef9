//! The settings of `/etc/resolv.conf`, with the syntax, defaults and limits of Go's resolver, which etcd uses.
//!
//! `rotate` only spreads load, and is ignored like all unknown options.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

const FILE: &str = "/etc/resolv.conf";
const PORT: u16 = 53;
const SERVERS_MAX: usize = 3;
const NDOTS_MAX: u32 = 15;

/// Name servers, and the rules for asking them.
#[derive(Debug)]
pub struct ResolvConf {
    /// Never empty.
    pub servers: Vec<SocketAddr>,
    /// Domains that complete a relative name, without a trailing dot.
    pub search: Vec<String>,
    /// A name with fewer dots is tried in the search domains first.
    ndots: usize,
    /// Time for one response.
    pub timeout: Duration,
    /// Queries to each server before a lookup fails. At least 1.
    pub attempts: u32,
    pub is_tcp_only: bool,
}

impl ResolvConf {
    /// Reads the file. An unreadable file counts as empty.
    #[must_use]
    pub fn read() -> ResolvConf {
        let text = std::fs::read(FILE).unwrap_or_default();
        let system = rustix::system::uname();
        let host_name = system.nodename().to_string_lossy();
        ResolvConf::parse(&String::from_utf8_lossy(&text), &host_name)
    }

    /// Returns the default settings for one server, without search domains.
    #[must_use]
    pub fn of_server(server: SocketAddr) -> ResolvConf {
        ResolvConf {
            servers: vec![server],
            ..ResolvConf::parse("", "")
        }
    }

    /// Returns the absolute names that `name` may stand for, in the order in which to try them.
    #[must_use]
    pub fn absolute_names(&self, name: &str) -> Vec<String> {
        if name.ends_with('.') {
            return vec![name.to_owned()];
        }
        let completed = self.search.iter().map(|domain| format!("{name}.{domain}."));
        let mut names = Vec::from_iter(completed);
        let is_short = name.matches('.').count() < self.ndots;
        names.insert(if is_short { names.len() } else { 0 }, format!("{name}."));
        names
    }

    fn parse(text: &str, host_name: &str) -> ResolvConf {
        let mut conf = ResolvConf {
            servers: Vec::new(),
            search: Vec::new(),
            ndots: 1,
            timeout: Duration::from_secs(5),
            attempts: 2,
            is_tcp_only: false,
        };
        for line in text.split('\n') {
            let mut words = line.split_ascii_whitespace();
            match words.next() {
                Some("nameserver") => {
                    conf.servers.extend(words.next().and_then(server_address));
                }
                Some("domain") => conf.search = domains(words.take(1)),
                Some("search") => conf.search = domains(words),
                Some("options") => words.for_each(|option| conf.set(option)),
                _ => {}
            }
        }
        conf.servers.truncate(SERVERS_MAX);
        if conf.servers.is_empty() {
            let local: [IpAddr; 2] = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
            conf.servers = local.map(|ip| SocketAddr::new(ip, PORT)).into();
        }
        if conf.search.is_empty() {
            conf.search = domains(host_name.splitn(2, '.').skip(1));
        }
        conf
    }

    fn set(&mut self, option: &str) {
        let (name, value) = option.split_once(':').unwrap_or((option, ""));
        let digits = value.split(|c: char| !c.is_ascii_digit()).next();
        let number: u32 = digits.and_then(|digits| digits.parse().ok()).unwrap_or(0);
        match name {
            "ndots" => self.ndots = number.min(NDOTS_MAX) as usize,
            "timeout" => self.timeout = Duration::from_secs(number.max(1).into()),
            "attempts" => self.attempts = number.max(1),
            "use-vc" | "usevc" | "tcp" => self.is_tcp_only = true,
            _ => {}
        }
    }
}

fn domains<'a>(words: impl Iterator<Item = &'a str>) -> Vec<String> {
    let relative = words.map(|word| word.trim_end_matches('.').to_owned());
    relative.filter(|domain| !domain.is_empty()).collect()
}

/// Parses an address. One of IPv6 may have a zone: the name or number of an interface.
fn server_address(text: &str) -> Option<SocketAddr> {
    let Some((address, zone)) = text.split_once('%') else {
        return Some(SocketAddr::new(text.parse().ok()?, PORT));
    };
    let by_name =
        || rustix::net::netdevice::name_to_index(UnixDatagram::unbound().ok()?, zone).ok();
    let index = by_name().or_else(|| zone.parse().ok()).unwrap_or(0);
    Some(SocketAddrV6::new(address.parse().ok()?, PORT, 0, index).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: the search domains, the host's own domain and `ndots` give the names that Go tries, in its order.
    #[test]
    fn orders_names_as_go() {
        for (text, name, expected) in [
            ("", "a", "a.own.test. a."),
            ("search .", "a.b", "a.b. a.b.own.test."),
            ("search x y.\n#search z", "a", "a.x. a.y. a."),
            ("search x y", "a.", "a."),
            ("search x y\n domain z w\r\n", "a", "a.z. a."),
            ("domain z\nsearch x\noptions ndots:2", "a.b", "a.b.x. a.b."),
            ("search x\noptions a:b:c ndots:none", "a", "a. a.x."),
        ] {
            let names = ResolvConf::parse(text, "host.own.test").absolute_names(name);
            assert_eq!(names.join(" "), expected, "{text}");
        }
    }

    /// Goal: servers and options have Go's defaults and limits.
    #[test]
    fn reads_servers_and_options_as_go() {
        for (text, expected) in [
            ("", "[127.0.0.1:53, [::1]:53] 5s 2 false"),
            (
                "nameserver x\nnameserver ::2 y\nnameserver fe80::1%lo\nnameserver fe80::1%77777\nnameserver ::3",
                "[[::2]:53, [fe80::1%1]:53, [fe80::1%77777]:53] 5s 2 false",
            ),
            (
                "nameserver ::2\noptions timeout:40s\noptions attempts:7 use-vc",
                "[[::2]:53] 40s 7 true",
            ),
            (
                "nameserver ::2\noptions timeout:0 attempts:0",
                "[[::2]:53] 1s 1 false",
            ),
            ("nameserver ::2\noptions tcp", "[[::2]:53] 5s 2 true"),
            ("nameserver ::2\r\n", "[[::2]:53] 5s 2 false"),
        ] {
            let conf = ResolvConf::parse(text, "host");
            let (servers, timeout, attempts) = (conf.servers, conf.timeout, conf.attempts);
            let found = format!("{servers:?} {timeout:?} {attempts} {}", conf.is_tcp_only);
            assert_eq!(found, expected, "{text}");
        }
    }
}
