//! Blocking read of a page at a client port.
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

pub(crate) fn read_page(endpoint: &Endpoint, access: &Access, path: &str) -> io::Result<String> {
    let addresses = endpoint.addresses().map_err(io::Error::other)?;
    let socket = TcpStream::from(kontiki_client::dial::connect(&addresses, WAIT_TIME_MAX)?);
    socket.set_nonblocking(false)?;
    socket.set_read_timeout(Some(WAIT_TIME_MAX))?;
    let Some(config) = access.tls.as_ref().filter(|_| endpoint.tls) else {
        return request(socket, endpoint, path);
    };
    let mut config = ClientConfig::clone(config);
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    let name = ServerName::try_from(endpoint.host.clone()).map_err(io::Error::other)?;
    let session = ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;
    request(StreamOwned::new(session, socket), endpoint, path)
}

fn request(mut stream: impl Read + Write, endpoint: &Endpoint, path: &str) -> io::Result<String> {
    let head = format!(
        "GET {path} HTTP/1.0\r\nHost: {}\r\n\r\n",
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
        Some((head, body)) if head.split(' ').nth(1) == Some("200") => Ok(body.to_owned()),
        _ => Err(io::Error::other("the HTTP status is not 200")),
    }
}
