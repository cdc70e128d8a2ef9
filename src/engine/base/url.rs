//! The URLs of flags and of members: `http://host:port` or `https://host:port`, because ids are computed from their text.
//! Whoever takes one and whoever connects to it read it here, so that they agree.
//!
//! Parsed here and not by a general URL library: such a library rewrites what it reads (case, default
//! ports, a trailing slash), and a member id would change with it.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::fmt;

/// Fault of a URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UrlFault {
    /// No scheme, or one that etcd does not know either.
    #[error("URL scheme must be http, https, unix, or unixs")]
    Scheme,
    /// unix or unixs.
    #[error("only client URLs can be Unix sockets")]
    SchemeNotYet,
    /// A Unix socket without a file.
    #[error("URL must contain the path of the socket")]
    NoFile,
    /// The address is not `host:port`.
    #[error("URL address does not have the form \"host:port\"")]
    HostPort,
    /// Something after the port.
    #[error("URL must not contain a path, a query or a fragment")]
    Path,
    /// User name or password in the address.
    #[error("URL must not contain a user name")]
    User,
    /// A name where the address of an interface is needed.
    #[error("expected an IP address or \"localhost\" in a URL to listen on")]
    NotAnAddress,
}

/// A checked `http://host:port` or `https://host:port`. For clients also a Unix socket, which counts as `localhost:0`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Url {
    /// Text as given, without surrounding blanks. Member ids are computed from it.
    text: String,
    /// Without the brackets of IPv6 addresses.
    host: String,
    /// Zero only in listen URLs, for "any free port".
    port: u16,
    is_secure: bool,
}

impl Url {
    /// Checks `text`, which may have blanks around it.
    pub fn parse(text: &str) -> Result<Url, UrlFault> {
        let text = text.trim();
        let (scheme, rest) = text.split_once("://").ok_or(UrlFault::Scheme)?;
        let is_secure = match scheme.to_ascii_lowercase().as_str() {
            "http" => false,
            "https" => true,
            "unix" | "unixs" => return Err(UrlFault::SchemeNotYet),
            _ => return Err(UrlFault::Scheme),
        };
        if rest.contains(['/', '?', '#']) {
            return Err(UrlFault::Path);
        }
        if rest.contains('@') {
            return Err(UrlFault::User);
        }
        let (host, port) = rest.rsplit_once(':').ok_or(UrlFault::HostPort)?;
        let host = match host.strip_prefix('[') {
            Some(bracketed) => {
                let inside = bracketed.strip_suffix(']').ok_or(UrlFault::HostPort)?;
                inside.parse::<Ipv6Addr>().map_err(|_| UrlFault::HostPort)?;
                inside
            }
            None => host,
        };
        let name_like = host
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"-._:".contains(&b));
        let bare_colon = host.contains(':') && !rest.starts_with('[');
        if host.is_empty() || !name_like || bare_colon {
            return Err(UrlFault::HostPort);
        }
        // `parse` alone would accept a sign.
        if !port.bytes().all(|b| b.is_ascii_digit()) {
            return Err(UrlFault::HostPort);
        }
        let port = port.parse().map_err(|_| UrlFault::HostPort)?;
        Ok(Url {
            text: text.to_owned(),
            host: host.to_owned(),
            port,
            is_secure,
        })
    }

    /// Checks a URL for clients, which may also be `unix://file` or `unixs://file`.
    pub fn parse_for_clients(text: &str) -> Result<Url, UrlFault> {
        match socket_file(text.trim()) {
            None => Url::parse(text),
            Some(("", _)) => Err(UrlFault::NoFile),
            Some((_, is_secure)) => Ok(Url {
                text: text.trim().to_owned(),
                host: "localhost".to_owned(),
                port: 0,
                is_secure,
            }),
        }
    }

    /// Checks the URL of a server, which may lack its scheme. `is_secure` chooses that then.
    pub fn parse_endpoint(text: &str, is_secure: bool) -> Result<Url, UrlFault> {
        let scheme = match (text.contains("://"), is_secure) {
            (true, _) => "",
            (false, true) => "https://",
            (false, false) => "http://",
        };
        Url::parse(&format!("{scheme}{}", text.trim()))
    }

    /// The URL as it was given.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Host name or address, without brackets.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The port.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Whether the scheme asks for TLS.
    #[must_use]
    pub fn is_secure(&self) -> bool {
        self.is_secure
    }

    /// Returns the scheme of a request.
    #[must_use]
    pub fn scheme(&self) -> &'static str {
        if self.is_secure { "https" } else { "http" }
    }

    /// Returns host and port as a request names them.
    #[must_use]
    pub fn authority(&self) -> String {
        match self.host.contains(':') {
            true => format!("[{}]:{}", self.host, self.port),
            false => format!("{}:{}", self.host, self.port),
        }
    }
}

/// Returns the file of a Unix socket, and whether it is for TLS.
pub fn socket_file(url: &str) -> Option<(&str, bool)> {
    let (scheme, file) = url.split_once("://")?;
    let is_secure = scheme.eq_ignore_ascii_case("unixs");
    (is_secure || scheme.eq_ignore_ascii_case("unix")).then_some((file, is_secure))
}

/// A server without TLS.
impl From<SocketAddr> for Url {
    fn from(address: SocketAddr) -> Url {
        let (text, host) = (format!("http://{address}"), address.ip().to_string());
        Url {
            text,
            host,
            port: address.port(),
            is_secure: false,
        }
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// A URL to listen on: its host is an address, so that binding needs no name resolution.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenUrl {
    url: Url,
    address: IpAddr,
}

impl ListenUrl {
    /// Checks the host. `localhost` is 127.0.0.1, as where etcd binds it.
    pub fn new(url: Url) -> Result<ListenUrl, UrlFault> {
        let address = if url.host == "localhost" {
            IpAddr::V4(Ipv4Addr::LOCALHOST)
        } else {
            url.host.parse().map_err(|_| UrlFault::NotAnAddress)?
        };
        Ok(ListenUrl { url, address })
    }

    /// Returns the file to bind to, if this is a Unix socket.
    #[must_use]
    pub fn socket_file(&self) -> Option<&str> {
        socket_file(self.as_str()).map(|(file, _)| file)
    }

    /// Returns the address to bind to otherwise.
    #[must_use]
    pub fn socket_address(&self) -> SocketAddr {
        SocketAddr::new(self.address, self.url.port)
    }

    /// The URL as it was given.
    #[must_use]
    pub fn as_str(&self) -> &str {
        self.url.as_str()
    }

    /// Whether the scheme asks for TLS.
    #[must_use]
    pub fn is_secure(&self) -> bool {
        self.url.is_secure
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(text: &str, expected: Result<(&str, u16), UrlFault>) {
        let parsed = Url::parse(text);
        let parsed = parsed
            .as_ref()
            .map(|url| (url.host(), url.port()))
            .map_err(|fault| *fault);
        assert_eq!(parsed, expected, "{text}");
    }

    /// Goal: host and port of every accepted form, and a reason for each refused one.
    #[test]
    fn urls() {
        check("http://localhost:2380", Ok(("localhost", 2380)));
        check(" http://10.0.0.1:1 ", Ok(("10.0.0.1", 1)));
        check("http://[::1]:2379", Ok(("::1", 2379)));
        check("http://a.example-1.org:80", Ok(("a.example-1.org", 80)));
        check("http://etcd.1:2380", Ok(("etcd.1", 2380)));
        check("http://127.1:2380", Ok(("127.1", 2380)));
        check("localhost:2380", Err(UrlFault::Scheme));
        check("ftp://localhost:2380", Err(UrlFault::Scheme));
        check("https://localhost:2380", Ok(("localhost", 2380)));
        let is_secure = |text| Url::parse(text).map(|url| url.is_secure());
        assert_eq!(is_secure("HTTPS://localhost:2380"), Ok(true));
        assert_eq!(is_secure("http://localhost:2380"), Ok(false));
        check("unix://a:1", Err(UrlFault::SchemeNotYet));
        check("http://localhost", Err(UrlFault::HostPort));
        check("http://:2380", Err(UrlFault::HostPort));
        check("http://localhost:", Err(UrlFault::HostPort));
        check("http://localhost:+80", Err(UrlFault::HostPort));
        check("http://localhost:65536", Err(UrlFault::HostPort));
        check("http://::1:2379", Err(UrlFault::HostPort));
        check("http://[::1:2379", Err(UrlFault::HostPort));
        check("http://[a]:2379", Err(UrlFault::HostPort));
        check("http://a b:2379", Err(UrlFault::HostPort));
        check("http://localhost:2380/", Err(UrlFault::Path));
        check("http://localhost:2380?a", Err(UrlFault::Path));
        check("http://user@localhost:2380", Err(UrlFault::User));
        check("", Err(UrlFault::Scheme));
    }

    /// Goal: a member is named as HTTP wants it, however its URL is spelt.
    #[test]
    fn authorities() {
        let check = |url: &str, expected: &str| {
            let url = Url::parse(url).expect("a URL");
            assert_eq!(url.authority(), expected);
        };
        check("http://member:2379", "member:2379");
        check("HTTP://Member:2379", "Member:2379");
        check("http://10.0.0.1:1", "10.0.0.1:1");
        check("http://[::1]:2379", "[::1]:2379");
    }

    /// Goal: only addresses are listened on, and `localhost` is one of them.
    #[test]
    fn listen_urls() {
        let bound = |text| {
            Url::parse(text)
                .and_then(ListenUrl::new)
                .map(|url| url.socket_address().to_string())
        };
        assert_eq!(
            bound("http://localhost:2379"),
            Ok("127.0.0.1:2379".to_owned())
        );
        assert_eq!(bound("http://0.0.0.0:0"), Ok("0.0.0.0:0".to_owned()));
        assert_eq!(bound("http://[::]:2379"), Ok("[::]:2379".to_owned()));
        assert_eq!(
            bound("http://example.org:2379"),
            Err(UrlFault::NotAnAddress)
        );
    }
}
