//! Handshakes: the core moves the bytes, and a background thread computes keys and signatures.

use std::io;
use std::ops::DerefMut;

use futures_lite::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use rustls::{ClientConnection, ConnectionCommon};

use super::rejection::explain;
use crate::io::pool::Pool;

/// Size of one read. A hello takes one, and a chain of certificates a few.
const READ_BYTES: usize = 4 << 10;
/// First bytes of the records that may begin a connection: alert and handshake.
const FIRST_RECORDS: [u8; 2] = [21, 22];

/// Does the whole handshake of a client. The caller limits the time.
pub(super) async fn connect(
    mut connection: ClientConnection,
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    pool: &Pool,
) -> io::Result<ClientConnection> {
    send(&mut connection, stream).await?;
    let received = receive_first(stream).await?;
    complete(connection, received, stream, pool).await
}

/// Returns the first bytes of the other side.
pub(super) async fn receive_first(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let received = receive(stream).await?;
    if !FIRST_RECORDS.contains(&received[0]) {
        return Err(io::Error::other(
            "the other side sent plain text where TLS is needed: use https on both sides",
        ));
    }
    Ok(received)
}

/// Drives a connection of either side from its first received bytes to the end of its handshake. The caller limits the time.
pub(super) async fn complete<C, Side>(
    mut connection: C,
    mut received: Vec<u8>,
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    pool: &Pool,
) -> io::Result<C>
where
    C: DerefMut<Target = ConnectionCommon<Side>> + Send + 'static,
{
    loop {
        let work = move || {
            let outcome = take(&mut connection, &received);
            (connection, outcome)
        };
        let outcome;
        (connection, outcome) = pool.run(work).await.map_err(io::Error::other)?;
        // After an error this is the alert that tells the other side the reason.
        outcome.and(send(&mut connection, stream).await)?;
        if !connection.is_handshaking() {
            return Ok(connection);
        }
        received = receive(stream).await?;
    }
}

async fn receive(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut received = vec![0; READ_BYTES];
    let count = stream.read(&mut received).await?;
    if count == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    received.truncate(count);
    Ok(received)
}

fn take<Side>(connection: &mut ConnectionCommon<Side>, mut received: &[u8]) -> io::Result<()> {
    while !received.is_empty() && connection.read_tls(&mut received)? > 0 {
        connection.process_new_packets().map_err(explain)?;
    }
    Ok(())
}

async fn send<Side>(
    connection: &mut ConnectionCommon<Side>,
    stream: &mut (impl AsyncWrite + Unpin),
) -> io::Result<()> {
    let mut records = Vec::new();
    while connection.wants_write() {
        connection.write_tls(&mut records)?;
    }
    stream.write_all(&records).await
}
