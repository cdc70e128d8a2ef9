//! Lookup of a host name, and the TCP connection to one of its addresses.
//!
//! Members and clients share it, so that they reach every host that etcd's programs reach.

pub mod dns;
mod exchange;
pub mod hosts;
pub mod resolv_conf;

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use socket2::{Domain, Socket, Type};

/// Time after which the next address is tried beside the earlier ones. RFC 8305 recommends it, and gRPC uses it.
pub const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Returns a non-blocking connection to the address that accepts first. A silent address, as with broken IPv6, delays the
/// next by at most 250 ms.
///
/// # Errors
/// A timeout, or the error of the attempt that failed last.
#[expect(
    clippy::disallowed_methods,
    reason = "a blocking call keeps its own deadline"
)]
pub fn connect(addresses: &[SocketAddr], time_max: Duration) -> io::Result<Socket> {
    let began = Instant::now();
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    let (mut untried, mut pending) = (addresses.iter(), Vec::new());
    while untried.len() + pending.len() > 0 {
        let mut wait_max = time_max.saturating_sub(began.elapsed());
        if wait_max.is_zero() {
            return Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "connection timed out",
            ));
        }
        match untried.next().map(begin).transpose() {
            Ok(socket) => pending.extend(socket),
            Err(error) => {
                failure = error;
                continue;
            }
        }
        if untried.len() > 0 {
            // A short deadline must leave time for each address.
            let shares = u32::try_from(untried.len() + 1).unwrap_or(u32::MAX);
            wait_max = ATTEMPT_DELAY.min(wait_max / shares);
        }
        if let Some(position) = first_finished(&pending, wait_max) {
            let socket = pending.remove(position);
            match socket.take_error()? {
                None => return Ok(socket),
                Some(error) => failure = error,
            }
        }
    }
    Err(failure)
}

fn begin(address: &SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(*address), Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    socket.set_tcp_nodelay(true)?;
    match socket.connect(&(*address).into()) {
        Err(error) if Errno::from_io_error(&error) != Some(Errno::INPROGRESS) => Err(error),
        _ => Ok(socket),
    }
}

/// Waits for an attempt that has succeeded or failed, and returns its position.
fn first_finished(pending: &[Socket], wait_max: Duration) -> Option<usize> {
    let mut polled: Vec<_> = pending
        .iter()
        .map(|socket| PollFd::new(socket, PollFlags::OUT))
        .collect();
    // After an interruption the caller waits again.
    poll(&mut polled, Timespec::try_from(wait_max).ok().as_ref()).ok()?;
    polled.iter().position(|one| !one.revents().is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a socket on loopback that does not listen yet, and its address.
    fn bound() -> (Socket, SocketAddr) {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        socket.bind(&any.into()).unwrap();
        let address = socket.local_addr().unwrap().as_socket().unwrap();
        (socket, address)
    }

    /// Goal: addresses that are silent or refuse do not hide one that accepts. Alone, each gives its own error.
    #[test]
    fn skips_silent_and_refusing_addresses() {
        let ((full, silent), (_closed, refusing), (open, accepting)) = (bound(), bound(), bound());
        let long = Duration::from_mins(1);
        open.listen(8).unwrap();
        // Linux drops a SYN while the accept queue is full.
        full.listen(0).unwrap();
        let _queued = connect(&[silent], long).unwrap();
        poll(&mut [PollFd::new(&full, PollFlags::IN)], None).unwrap();

        let socket = connect(&[silent, refusing, silent, accepting], long).unwrap();
        assert_eq!(socket.peer_addr().unwrap().as_socket(), Some(accepting));
        let error = |address, time| connect(&[address], time).unwrap_err().to_string();
        assert!(error(refusing, long).contains("refused"));
        assert!(error(silent, ATTEMPT_DELAY).contains("timed out"));
    }
}
