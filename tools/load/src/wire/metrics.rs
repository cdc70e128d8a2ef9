//! Blocking read of `/metrics` at a client port.
//!
//! Uses HTTP/1.0: etcd serves no pages over plain HTTP/2, and a response of this version has no chunks.

use std::collections::BTreeMap;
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
        let kontiki = self
            .text("kontiki_version")
            .map(|version| ("kontiki", version));
        kontiki.or_else(|| Some(("etcd", self.text("etcd_server_version")?)))
    }

    pub(crate) fn commit(&self) -> Option<&str> {
        self.text("kontiki_source_commit")
    }

    /// Returns whether the page names another member than `id`, as it may behind a load balancer.
    pub(crate) fn is_foreign_to(&self, id: u64) -> bool {
        self.text("etcd_server_id")
            .is_some_and(|own| u64::from_str_radix(own, 16) != Ok(id))
    }

    /// Returns the member's flags, and the values in force that its flags do not tell. Of these, etcd shows only a few.
    pub(crate) fn settings(&self) -> BTreeMap<String, String> {
        let flags = self.series("kontiki_flag").filter_map(|rest| {
            let mut labels = rest.split('"');
            Some((format!("--{}", labels.nth(1)?), labels.nth(1)?.to_owned()))
        });
        let number = |name| {
            Some(
                self.series(name)
                    .next()?
                    .rsplit(' ')
                    .next()?
                    .parse::<f64>()
                    .ok()?
                    .to_string(),
            )
        };
        let text = |name| self.text(name).map(str::to_owned);
        // Adaptive timeouts would differ between any two runs.
        let timeout = |name| {
            text("kontiki_timeout_source")
                .filter(|source| source == "adaptive")
                .or_else(|| number(name))
        };
        let cores = self.series("kontiki_connections").count();
        let in_force = [
            (
                "cores",
                (cores > 0)
                    .then(|| cores.to_string())
                    .or_else(|| number("go_sched_gomaxprocs_threads")),
            ),
            (
                "election timeout, ms",
                timeout("kontiki_election_timeout_milliseconds"),
            ),
            (
                "heartbeat interval, ms",
                timeout("kontiki_heartbeat_interval_milliseconds"),
            ),
            ("I/O backend", text("kontiki_io_backend")),
            (
                "quota, bytes",
                number("kontiki_quota_bytes").or_else(|| number("etcd_server_quota_backend_bytes")),
            ),
        ];
        let known = in_force
            .into_iter()
            .filter_map(|(name, value)| Some((name.to_owned(), value?)));
        flags.chain(known).collect()
    }

    /// Returns the first label of a metric's first series.
    fn text(&self, name: &str) -> Option<&str> {
        self.series(name).next()?.split('"').nth(1)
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
