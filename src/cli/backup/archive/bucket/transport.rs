//! The HTTP client of a bucket: timeouts, the proxy, and TLS with the certificate rules of a member's ports.

use std::io::{self, Read as _, Write as _};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use kontiki_host::dial::hosts;
use kontiki_host::tls::{explain, for_host};
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use ureq::config::Config;
use ureq::http::Uri;
use ureq::unversioned::resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{
    Buffers, ConnectProxyConnector, ConnectionDetails, Connector, Either, LazyBuffers, NextTimeout,
    TcpConnector, Transport, TransportAdapter,
};
use ureq::{Agent, Error, Proxy, ProxyProtocol};

use super::variable;
use crate::backup::archive::replay::READ_AHEAD_COUNT;

const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);
const SILENCE_MAX: Duration = Duration::from_secs(20);
const REQUEST_TIME_MAX: Duration = Duration::from_mins(10);

/// Returns a client for one host.
pub(super) fn agent(host: &str, port: u16, tls: Option<Arc<ClientConfig>>) -> Agent {
    let exempt = ["NO_PROXY", "no_proxy"].into_iter().find_map(variable);
    let exempt = exempt.unwrap_or_default();
    let proxy = Proxy::try_from_env().filter(|_| !is_exempt(&exempt, host, port));
    let config = Agent::config_builder()
        .proxy(proxy.map(|proxy| with_tunnel(proxy, &exempt)))
        .http_status_as_error(false)
        .max_redirects(0)
        .max_idle_connections_per_host(READ_AHEAD_COUNT)
        .timeout_connect(Some(CONNECT_TIME_MAX))
        .timeout_per_read(Some(SILENCE_MAX))
        .timeout_per_write(Some(SILENCE_MAX))
        .timeout_global(Some(REQUEST_TIME_MAX));
    let connector = ().chain(ConnectProxyConnector::default());
    let connector = connector.chain(TcpConnector::default()).chain(Tls(tls));
    Agent::with_parts(config.build(), connector, Hosts)
}

/// Makes a proxy use `CONNECT` for plain HTTP too, so that it neither caches responses nor rewrites signed requests.
fn with_tunnel(proxy: Proxy, exempt: &str) -> Proxy {
    if !matches!(proxy.protocol(), ProxyProtocol::Http | ProxyProtocol::Https) {
        return proxy;
    }
    let mut builder = Proxy::builder(proxy.protocol())
        .host(proxy.host())
        .port(proxy.port());
    if let Some(username) = proxy.username() {
        builder = builder.username(username);
    }
    if let Some(password) = proxy.password() {
        builder = builder.password(password);
    }
    // ureq matches prefixes of hosts, such as `10.*`. `10.` means the same.
    for entry in exempt.split(',').map(str::trim) {
        let wildcard = if entry.ends_with('.') { "*" } else { "" };
        builder = builder.no_proxy(&format!("{entry}{wildcard}"));
    }
    builder.force_tunnel(true).build().unwrap_or(proxy)
}

/// Returns whether a list in the format of `NO_PROXY` has the host, as Go or curl read it.
fn is_exempt(list: &str, host: &str, port: u16) -> bool {
    let host = host.trim_matches(['[', ']', '.']);
    let list = list.to_ascii_lowercase();
    list.split([',', ' ', '\t', '\n']).any(|entry| {
        let entry = entry.strip_suffix(&format!(":{port}")).unwrap_or(entry);
        let name = entry.trim_start_matches("*.").trim_matches(['[', ']', '.']);
        match host.parse() {
            _ if entry == "*" => true,
            Ok(address) => is_in_range(address, name) == Some(true),
            Err(_) => host == name || host.ends_with(&format!(".{name}")),
        }
    })
}

/// Returns `None` unless `range` is an address or a CIDR range of the same family.
fn is_in_range(address: IpAddr, range: &str) -> Option<bool> {
    let Some((network, bit_count)) = range.split_once('/') else {
        return Some(range.parse() == Ok(address));
    };
    let shared_count = match (address, network.parse().ok()?) {
        (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
        (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
        _ => return None,
    };
    Some(shared_count >= bit_count.parse().ok()?)
}

/// Replaces the resolver of ureq, so that buckets are found as members are.
#[derive(Debug)]
struct Hosts;

impl Resolver for Hosts {
    fn resolve(&self, uri: &Uri, _: &Config, _: NextTimeout) -> Result<ResolvedSocketAddrs, Error> {
        let parts = uri.scheme().zip(uri.authority());
        let socket = parts.and_then(|(scheme, host)| DefaultResolver::host_and_port(scheme, host));
        let socket = socket.as_deref().and_then(|text| text.rsplit_once(':'));
        let (host, port) = socket.ok_or(Error::HostNotFound)?;
        let port = port.parse().map_err(|_| Error::HostNotFound)?;
        let mut addresses = self.empty();
        for address in hosts::look_up(host.trim_matches(['[', ']']), port)? {
            // Ignore errors: the list is full.
            let _pushed = addresses.try_push(address);
        }
        Ok(addresses)
    }
}

/// Replaces the TLS of ureq, which takes no other verifier of certificates.
#[derive(Debug)]
struct Tls(Option<Arc<ClientConfig>>);

struct TlsTransport {
    stream: StreamOwned<ClientConnection, TransportAdapter>,
    buffers: LazyBuffers,
}

impl<In: Transport> Connector<In> for Tls {
    type Out = Either<In, TlsTransport>;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        inner: Option<In>,
    ) -> Result<Option<Self::Out>, Error> {
        let inner = inner.ok_or(Error::ConnectionFailed)?;
        if !details.needs_tls() {
            return Ok(Some(Either::A(inner)));
        }
        let config = self
            .0
            .as_ref()
            .ok_or(Error::Tls("an https proxy needs an https endpoint"))?;
        let host = details.uri.host().unwrap_or_default();
        let (config, name) = for_host(config, host.trim_matches(['[', ']']))
            .map_err(|_| Error::Tls("invalid host name"))?;
        let mut connection = ClientConnection::new(config, name)?;
        let mut socket = TransportAdapter::new(inner.boxed(), Arc::clone(&details.current_time));
        socket.set_timeout(details.timeout);
        connection
            .complete_io(&mut socket)
            .map_err(handshake_error)?;
        let sizes = details.config;
        Ok(Some(Either::B(TlsTransport {
            stream: StreamOwned::new(connection, socket),
            buffers: LazyBuffers::new(sizes.input_buffer_size(), sizes.output_buffer_size()),
        })))
    }
}

/// A rejection becomes [`io::ErrorKind::PermissionDenied`], which is not retried.
fn handshake_error(error: io::Error) -> io::Error {
    match error.downcast() {
        Ok(rejection) => io::Error::new(io::ErrorKind::PermissionDenied, explain(rejection)),
        Err(error) => error,
    }
}

impl Transport for TlsTransport {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, size: usize, timeout: NextTimeout) -> Result<(), Error> {
        self.stream.sock.set_timeout(timeout);
        self.stream.write_all(&self.buffers.output()[..size])?;
        Ok(self.stream.flush()?)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        self.stream.sock.set_timeout(timeout);
        let size = self.stream.read(self.buffers.input_append_buf())?;
        self.buffers.input_appended(size);
        Ok(size > 0)
    }

    fn is_open(&mut self) -> bool {
        self.stream.sock.get_mut().is_open()
    }

    fn is_tls(&self) -> bool {
        true
    }
}

impl std::fmt::Debug for TlsTransport {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.stream.conn.fmt(out)
    }
}

#[cfg(test)]
mod tests {
    /// Goal: `NO_PROXY` matches subdomains, ranges and ports, and no host that only looks alike.
    #[test]
    fn reads_no_proxy() {
        let check = |host, matching: &str, others| {
            for entry in matching.split(' ') {
                assert!(
                    super::is_exempt(&format!("a, {entry} ,"), host, 443),
                    "{entry}"
                );
            }
            assert!(!super::is_exempt(others, host, 443), "{others}");
        };
        check(
            "s3.corp.test",
            "* Corp.Test .corp.test *.test s3.corp.test. corp.test:443",
            ",., orp.test corp corp.test:80 0.0.0.0/0",
        );
        check(
            "10.1.2.3",
            "10.1.2.3 10.1.2.3:443 10.0.0.0/15 0.0.0.0/0",
            "2.3 10.0.0.0/16 10.1.2.3/33 10.1.2.3/ ::/0",
        );
        check("[fd00::1]", "fd00:0::1 [fd00::1]:443 fc00::/7", "fc00::/8");
    }
}
