//! Probes members over HTTP.
//!
//! Owns the thread that does so, because a member that accepts a connection and stays silent makes a probe last seconds.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::mpsc::{Sender, SyncSender, sync_channel};
use std::time::Duration;

use rustls::{ClientConfig, ClientConnection, StreamOwned};

use super::Event;

/// Timeout for one connection, and for each part of its response.
const PROBE_TIME_MAX: Duration = Duration::from_secs(1);
/// Bytes read of one response.
const PROBE_BYTES_MAX: u64 = 4_096;

/// Handle of the probing thread.
pub(super) struct Prober {
    /// Addresses to probe; one probe is in flight at a time.
    requests: SyncSender<Vec<SocketAddr>>,
}

impl Prober {
    /// Starts the thread. It ends when this handle is dropped.
    pub(super) fn start(
        events: Sender<Event>,
        tls: Option<Arc<ClientConfig>>,
    ) -> io::Result<Prober> {
        let (requests, received) = sync_channel::<Vec<SocketAddr>>(1);
        std::thread::Builder::new()
            .name("probe".into())
            .spawn(move || {
                for addresses in received {
                    let all_serve = addresses
                        .into_iter()
                        .all(|address| serves(address, tls.as_ref()));
                    if events.send(Event::Probed(all_serve)).is_err() {
                        return;
                    }
                }
            })?;
        Ok(Prober { requests })
    }

    /// Probes all of these. [`Event::Probed`] has the result; no other probe may start before it.
    pub(super) fn probe(&self, addresses: Vec<SocketAddr>) {
        let sent = self.requests.try_send(addresses);
        assert!(sent.is_ok(), "one probe is in flight at a time");
    }
}

/// Returns whether a member reports that it is healthy: it knows a leader and can read.
fn serves(address: SocketAddr, tls: Option<&Arc<ClientConfig>>) -> bool {
    let ask = || -> io::Result<String> {
        let stream = TcpStream::connect_timeout(&address, PROBE_TIME_MAX)?;
        stream.set_read_timeout(Some(PROBE_TIME_MAX))?;
        stream.set_write_timeout(Some(PROBE_TIME_MAX))?;
        let Some(tls) = tls else {
            return health(stream, address);
        };
        let connection = ClientConnection::new(Arc::clone(tls), address.ip().into());
        health(
            StreamOwned::new(connection.map_err(io::Error::other)?, stream),
            address,
        )
    };
    ask().is_ok_and(|answer| answer.starts_with("HTTP/1.1 200 "))
}

fn health(mut stream: impl Read + Write, address: SocketAddr) -> io::Result<String> {
    let request = format!("GET /health HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    let mut answer = String::new();
    stream.take(PROBE_BYTES_MAX).read_to_string(&mut answer)?;
    Ok(answer)
}
