//! Handshakes: the core moves the bytes, and a background thread computes keys and signatures.

use std::io;
use std::ops::DerefMut;

use futures_lite::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use kontiki_host::tls::explain;
use rustls::ConnectionCommon;

use crate::io::pool::Pool;

/// Size of one read. A hello takes one, and a chain of certificates a few.
const READ_BYTES: usize = 4 << 10;
/// First bytes of the records that may begin a connection: alert and handshake.
const FIRST_RECORDS: [u8; 2] = [21, 22];

/// Drives a new connection of either side to the end of its handshake. The caller limits the time.
pub(super) async fn complete<C, Side>(
    mut connection: C,
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    pool: &Pool,
) -> io::Result<C>
where
    C: DerefMut<Target = ConnectionCommon<Side>> + Send + 'static,
{
    send(&mut connection, stream).await?;
    let mut is_first = true;
    while connection.is_handshaking() {
        let mut received = vec![0; READ_BYTES];
        let count = stream.read(&mut received).await?;
        if count == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if std::mem::take(&mut is_first) && !FIRST_RECORDS.contains(&received[0]) {
            return Err(io::Error::other(
                "the other side sent plain text where TLS is needed: use https on both sides",
            ));
        }
        let work = move || {
            let outcome = take(&mut connection, &received[..count]);
            (connection, outcome)
        };
        let outcome;
        (connection, outcome) = pool.run(work).await.map_err(io::Error::other)?;
        // After an error this is the alert that tells the other side the reason.
        outcome.and(send(&mut connection, stream).await)?;
    }
    Ok(connection)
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
    stream.write_all(&records).await?;
    stream.flush().await
}
