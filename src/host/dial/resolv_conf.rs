//! The settings of `/etc/resolv.conf`, with the defaults and limits of Go's resolver, which etcd uses.
//!
//! `rotate` only spreads load, and is ignored like all unknown options.

use std::net::SocketAddr;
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
        let (file, _ignored) = resolv_conf::Config::parse_with_errors(text.as_bytes());
        let servers = file
            .get_nameservers_or_local()
            .into_iter()
            .take(SERVERS_MAX);
        let mut search = domains(file.get_last_search_or_domain().map(String::as_str));
        if search.is_empty() {
            search = domains(host_name.splitn(2, '.').skip(1));
        }
        // Go also takes the BSDs' names of `use-vc`.
        let options = text.lines().filter_map(|line| line.strip_prefix("options"));
        let mut options = options.flat_map(str::split_whitespace);
        ResolvConf {
            servers: servers.map(|ip| SocketAddr::new(ip.into(), PORT)).collect(),
            search,
            ndots: file.ndots.min(NDOTS_MAX) as usize,
            timeout: Duration::from_secs(file.timeout.max(1).into()),
            attempts: file.attempts.max(1),
            is_tcp_only: file.use_vc || options.any(|option| matches!(option, "usevc" | "tcp")),
        }
    }
}

fn domains<'a>(words: impl Iterator<Item = &'a str>) -> Vec<String> {
    let relative = words.map(|word| word.trim_end_matches('.').to_owned());
    relative.filter(|domain| !domain.is_empty()).collect()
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
            ("search x\noptions unknown ndots:0", "a", "a. a.x."),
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
                "nameserver x\nnameserver ::2 y\nnameserver ::3\nnameserver ::4\nnameserver ::5",
                "[[::2]:53, [::3]:53, [::4]:53] 5s 2 false",
            ),
            (
                "nameserver ::2\noptions timeout:40\noptions attempts:7 use-vc",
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
