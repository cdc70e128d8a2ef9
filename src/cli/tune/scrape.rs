//! One request for `/metrics`. HTTP/1.0, so the body has no chunks and ends with the connection.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs as _};

use kontiki_engine::base::limits::{CLIENT_CALL_TIME_MAX, CLIENT_CONNECT_TIME_MAX};
use kontiki_node::config::Url;
use kontiki_node::tls::ClientFiles;
use rustls::{ClientConnection, StreamOwned};

const PAGE_SIZE_BYTES_MAX: u64 = 16 << 20;
/// Characters that an error shows of an unexpected response.
const STATUS_CHARS_MAX: usize = 80;

pub(super) fn metrics(url: &Url, files: &ClientFiles) -> io::Result<String> {
    let stream = connect(url)?;
    stream.set_read_timeout(Some(CLIENT_CALL_TIME_MAX))?;
    stream.set_write_timeout(Some(CLIENT_CALL_TIME_MAX))?;
    if !url.is_secure() {
        return request(stream, url);
    }
    let config = files.load(b"http/1.1").map_err(io::Error::other)?;
    let name = url.host().to_owned().try_into().map_err(io::Error::other)?;
    let session = ClientConnection::new(config, name).map_err(io::Error::other)?;
    request(StreamOwned::new(session, stream), url)
}

fn connect(url: &Url) -> io::Result<TcpStream> {
    let mut stream = Err(io::ErrorKind::AddrNotAvailable.into());
    for address in (url.host(), url.port()).to_socket_addrs()? {
        stream = stream.or_else(|_| TcpStream::connect_timeout(&address, CLIENT_CONNECT_TIME_MAX));
    }
    stream
}

fn request(mut stream: impl Read + Write, url: &Url) -> io::Result<String> {
    let authority = url.as_str().split('/').nth(2).unwrap_or_default();
    stream.write_all(format!("GET /metrics HTTP/1.0\r\nhost: {authority}\r\n\r\n").as_bytes())?;
    let response = match io::read_to_string(stream.take(PAGE_SIZE_BYTES_MAX + 1)) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Err(io::ErrorKind::TimedOut.into())
        }
        Ok(text) if text.len() as u64 > PAGE_SIZE_BYTES_MAX => {
            Err(io::ErrorKind::FileTooLarge.into())
        }
        response => response,
    }?;
    let status = response.lines().next().unwrap_or_default();
    if status.split(' ').nth(1) != Some("200") {
        let status: String = status.chars().take(STATUS_CHARS_MAX).collect();
        return Err(io::Error::other(format!(
            "the response is {status:?}; check the port and the scheme"
        )));
    }
    Ok(response)
}
