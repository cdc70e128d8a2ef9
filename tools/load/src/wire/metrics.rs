//! Blocking read of `/metrics` at a client port.
//!
//! Uses HTTP/1.0: etcd serves no pages over plain HTTP/2, and a response of this version has no chunks.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use super::{Access, Endpoint};

/// Limit of a page. The rest is ignored.
const PAGE_BYTES_MAX: u64 = 8 << 20;
/// Time limit of the connection attempt, and of each read.
const WAIT_TIME_MAX: Duration = Duration::from_secs(2);

/// Page in the text format of Prometheus.
pub(crate) struct Metrics(pub(crate) String);

impl Metrics {
    pub(crate) fn read(endpoint: &Endpoint, access: &Access) -> io::Result<Metrics> {
        let address = endpoint.address().map_err(io::Error::other)?;
        let socket = TcpStream::connect_timeout(&address, WAIT_TIME_MAX)?;
        socket.set_read_timeout(Some(WAIT_TIME_MAX))?;
        socket.set_nodelay(true)?;
        let Some(config) = access.tls.as_ref().filter(|_| endpoint.tls) else {
            return request(socket, endpoint);
        };
        let mut config = ClientConfig::clone(config);
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        let name = ServerName::try_from(endpoint.host.clone()).map_err(io::Error::other)?;
        let session = ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;
        request(StreamOwned::new(session, socket), endpoint)
    }

    /// Returns the sum of all series of a metric; `None` without any.
    pub(crate) fn sum(&self, name: &str) -> Option<f64> {
        let values = self
            .series(name)
            .filter_map(|rest| rest.rsplit(' ').next()?.parse::<f64>().ok());
        values.reduce(|a, b| a + b).filter(|sum| sum.is_finite())
    }

    /// Returns the name and the version of the server. Its status has only the version of the API.
    pub(crate) fn program(&self) -> Option<(&'static str, &str)> {
        let version = |name| {
            self.series(name)
                .next()?
                .split("version=\"")
                .nth(1)?
                .split('"')
                .next()
        };
        let kontiki = version("kontiki_version").map(|version| ("kontiki", version));
        kontiki.or_else(|| Some(("etcd", version("etcd_server_version")?)))
    }

    pub(crate) fn commit(&self) -> Option<&str> {
        self.series("kontiki_source_commit")
            .next()?
            .split('"')
            .nth(1)
    }

    /// Returns the labels and the value of each series.
    fn series(&self, name: &str) -> impl Iterator<Item = &str> {
        let named = self
            .0
            .lines()
            .filter_map(move |line| line.strip_prefix(name));
        named.filter(|rest| rest.starts_with([' ', '{']))
    }
}

fn request(mut stream: impl Read + Write, endpoint: &Endpoint) -> io::Result<Metrics> {
    let head = format!(
        "GET /metrics HTTP/1.0\r\nHost: {}\r\n\r\n",
        endpoint.authority()
    );
    stream.write_all(head.as_bytes())?;
    let mut response = Vec::new();
    // A server may close the connection without the alert of TLS.
    if let Err(error) = stream.take(PAGE_BYTES_MAX).read_to_end(&mut response)
        && error.kind() != ErrorKind::UnexpectedEof
    {
        return Err(error);
    }
    let response = String::from_utf8_lossy(&response);
    match response.split_once("\r\n\r\n") {
        Some((head, body)) if head.split(' ').nth(1) == Some("200") => Ok(Metrics(body.to_owned())),
        _ => Err(io::Error::other("the HTTP status is not 200")),
    }
}
