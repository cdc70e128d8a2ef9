//! TCP's shortest retransmission timeout, which a socket can lower since Linux 6.15.
//!
//! Heartbeats wait behind a lost segment, so this time limits how short an election timeout can be.

use std::os::fd::AsRawFd;

use kontiki_engine::base::advice::{RETRANSMISSION_MS_DEFAULT, RETRANSMISSION_MS_SHORT};
use libc::{IPPROTO_TCP, c_int, socklen_t};
use socket2::{Domain, Socket, Type};

/// From `linux/tcp.h`.
const TCP_RTO_MIN_US: c_int = 45;

/// Lowers the timeout of a socket if the kernel allows it. Returns the milliseconds that apply.
///
/// Call it before `connect`, or on the listener. TCP's handshake sets the first timeout, which falls only with traffic.
pub fn shorten(socket: &Socket) -> u64 {
    let mut micros = RETRANSMISSION_MS_SHORT as c_int * 1_000;
    let mut size = size_of_val(&micros) as socklen_t;
    let (fd, value) = (socket.as_raw_fd(), (&raw mut micros).cast::<libc::c_void>());
    // SAFETY: the socket is open, and `value` points to `size` bytes that both calls may read and write.
    let is_set = unsafe {
        libc::setsockopt(fd, IPPROTO_TCP, TCP_RTO_MIN_US, value, size) == 0
            && libc::getsockopt(fd, IPPROTO_TCP, TCP_RTO_MIN_US, value, &raw mut size) == 0
    };
    match u64::try_from(micros) {
        Ok(micros) if is_set => micros.div_ceil(1_000),
        _ => RETRANSMISSION_MS_DEFAULT,
    }
}

/// Returns the milliseconds that connections between members will get.
#[must_use]
pub fn shortest_ms() -> u64 {
    Socket::new(Domain::IPV4, Type::STREAM, None)
        .map_or(RETRANSMISSION_MS_DEFAULT, |socket| shorten(&socket))
}
