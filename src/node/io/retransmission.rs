//! TCP's shortest and longest retransmission timeout, which a socket can lower since Linux 6.15.
//!
//! Heartbeats wait behind a lost segment, so the shortest limits how short an election timeout can be. The longest
//! limits how long a connection stays silent after the network is back.

use std::os::fd::AsRawFd;
use std::time::Duration;

use kontiki_engine::base::advice::{RETRANSMISSION_MS_DEFAULT, RETRANSMISSION_MS_SHORT};
use libc::{IPPROTO_TCP, c_int, socklen_t};
use socket2::{Domain, Socket, Type};

// From `linux/tcp.h`.
const TCP_RTO_MAX_MS: c_int = 44;
const TCP_RTO_MIN_US: c_int = 45;
/// Values that the kernel accepts for [`TCP_RTO_MAX_MS`].
const RTO_MAX_MS_RANGE: (u32, u32) = (1_000, 120_000);

/// State of a connection's retransmission timer.
#[derive(Clone, Copy, Debug, Default)]
pub struct Backoff {
    /// Consecutive timeouts without an acknowledgement.
    pub count: u8,
    /// Timeout for the next retransmission.
    pub timeout: Duration,
}

/// Returns the back-off of a connection. While there is one, limits it to a second if the kernel allows that. A long
/// round trip gets a higher limit, because every segment would time out otherwise.
pub fn limit_backoff(socket: &Socket) -> Backoff {
    let fd = socket.as_raw_fd();
    let mut size = size_of::<libc::tcp_info>() as socklen_t;
    // SAFETY: the structure has only integers, and the call writes at most `size` bytes to it. An error leaves zeros.
    let info = unsafe {
        let mut info: libc::tcp_info = std::mem::zeroed();
        libc::getsockopt(
            fd,
            IPPROTO_TCP,
            libc::TCP_INFO,
            (&raw mut info).cast(),
            &raw mut size,
        );
        info
    };
    if info.tcpi_retransmits > 0 {
        let usual_ms = info.tcpi_rtt / 1_000 + 4 * (info.tcpi_rttvar / 1_000);
        let limit_ms = (2 * usual_ms).clamp(RTO_MAX_MS_RANGE.0, RTO_MAX_MS_RANGE.1);
        let (value, size) = (
            (&raw const limit_ms).cast(),
            size_of_val(&limit_ms) as socklen_t,
        );
        // SAFETY: the socket is open, and `value` points to `size` bytes. An older kernel refuses the option.
        unsafe { libc::setsockopt(fd, IPPROTO_TCP, TCP_RTO_MAX_MS, value, size) };
    }
    Backoff {
        count: info.tcpi_retransmits,
        timeout: Duration::from_micros(info.tcpi_rto.into()),
    }
}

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
