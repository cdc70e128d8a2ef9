//! Lookup of a member's addresses and the TCP connection to one of them, each with a deadline.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crossbeam::channel::bounded;
use kontiki_engine::base::Instant;
use kontiki_engine::base::url::{Url, socket_file};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use socket2::{Domain, Socket, Type};

use super::{ClientError, now, time_left};
use crate::io::background::spawn_background;
use crate::io::hosts;

/// Time after which the next address is tried beside the earlier ones. RFC 8305 recommends it, and gRPC uses it.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Returns the addresses of a URL. A Unix socket has none.
pub(super) fn look_up(url: &Url, due: Instant) -> Result<Vec<SocketAddr>, ClientError> {
    if socket_file(url.as_str()).is_some() {
        return Ok(Vec::new());
    }
    let (host, port) = (url.host().to_owned(), url.port());
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    let wait_max = time_left(due)?;
    // The C library takes no deadline. After a timeout, the thread exits when the resolver returns.
    let (sender, receiver) = bounded(1);
    spawn_background("resolver", move || {
        let _sent = sender.send(hosts::look_up(&host, port));
    })?;
    let late = |_| {
        let text = format!(
            "the lookup of {} timed out: check the name servers",
            url.host()
        );
        io::Error::other(text)
    };
    Ok(receiver.recv_timeout(wait_max).map_err(late)??)
}

/// Returns a non-blocking connection to the address that accepts first. A silent address, as with broken IPv6, delays the
/// next only by [`ATTEMPT_DELAY`].
pub(super) fn connect(addresses: &[SocketAddr], due: Instant) -> Result<Socket, ClientError> {
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    let (mut untried, mut pending) = (addresses.iter(), Vec::new());
    while untried.len() + pending.len() > 0 {
        let mut wait_max = due.since(now());
        if wait_max.is_zero() {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "connection timed out").into());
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
    Err(failure.into())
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
        let later = || now() + Duration::from_mins(1);
        open.listen(8).unwrap();
        // Linux drops a SYN while the accept queue is full.
        full.listen(0).unwrap();
        let _queued = connect(&[silent], later()).unwrap();
        poll(&mut [PollFd::new(&full, PollFlags::IN)], None).unwrap();

        let socket = connect(&[silent, refusing, silent, accepting], later()).unwrap();
        assert_eq!(socket.peer_addr().unwrap().as_socket(), Some(accepting));
        let error = |address, due| connect(&[address], due).unwrap_err().to_string();
        assert!(error(refusing, later()).contains("refused"));
        assert!(error(silent, now() + ATTEMPT_DELAY).contains("timed out"));
    }
}
