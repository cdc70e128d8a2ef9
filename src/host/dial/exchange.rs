//! One query to one name server: over UDP, and over TCP if the response is truncated.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hickory_resolver::proto::op::{Message, MessageType};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{sleep, timeout};

use super::resolv_conf::ResolvConf;

/// A datagram is sent again, so that its loss does not use up the time of a command.
const SENDS_MAX: usize = 3;
const RESEND_DELAY: Duration = Duration::from_millis(333);

/// Returns the complete response of `server`.
pub(super) async fn exchange(
    conf: &ResolvConf,
    server: SocketAddr,
    query: Message,
) -> io::Result<Message> {
    if !conf.is_tcp_only {
        let response = timeout(conf.timeout, over_udp(server, &query)).await??;
        if !response.truncation {
            return Ok(response);
        }
    }
    let response = timeout(conf.timeout, over_tcp(server, &query)).await??;
    let complete = (!response.truncation).then_some(response);
    complete.ok_or_else(|| io::Error::other("the response is truncated"))
}

async fn over_udp(server: SocketAddr, query: &Message) -> io::Result<Message> {
    let socket = match server {
        SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?,
        SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).await?,
    };
    // The kernel then drops datagrams of other senders, and reports a stopped server at once.
    socket.connect(server).await?;
    let bytes = query.to_vec().map_err(io::Error::other)?;
    let send = async {
        for _ in 0..SENDS_MAX {
            socket.send(&bytes).await?;
            sleep(RESEND_DELAY).await;
        }
        std::future::pending().await
    };
    let receive = async {
        let mut buffer = vec![0; u16::MAX.into()];
        loop {
            let size = socket.recv(&mut buffer).await?;
            let response = response_to(query, &buffer[..size]);
            if let Some(response) = response.filter(|found| found.queries == query.queries) {
                return Ok(response);
            }
        }
    };
    tokio::select! { error = send => error, response = receive => response }
}

async fn over_tcp(server: SocketAddr, query: &Message) -> io::Result<Message> {
    let mut stream = TcpStream::connect(server).await?;
    let bytes = query.to_vec().map_err(io::Error::other)?;
    let framed = [&(bytes.len() as u16).to_be_bytes(), &bytes[..]].concat();
    stream.write_all(&framed).await?;
    loop {
        let mut bytes = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut bytes).await?;
        if let Some(response) = response_to(query, &bytes) {
            return Ok(response);
        }
    }
}

fn response_to(query: &Message, bytes: &[u8]) -> Option<Message> {
    let message = Message::from_vec(bytes).ok()?;
    (message.id == query.id && message.message_type == MessageType::Response).then_some(message)
}
