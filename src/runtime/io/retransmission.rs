//! TCP's shortest and longest retransmission timeout, which a socket can lower since Linux 6.15.
//!
//! Heartbeats wait behind a lost segment, so the shortest limits how short an election timeout can be. The longest
//! limits how long a connection stays silent after the network is back.
//!
//! The kernel takes the shortest from the route's `rto_min`, else from the socket's option, else from [`SYSCTL`].

use std::os::fd::AsRawFd;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kontiki_engine::base::advice::{RETRANSMISSION_MS_DEFAULT, RETRANSMISSION_MS_SHORT};
use libc::{IPPROTO_TCP, c_int, socklen_t};
use socket2::{Domain, Socket, Type};

use super::route::Route;

/// Shortest timeout of new sockets in microseconds, since Linux 6.11.
pub const SYSCTL: &str = "/proc/sys/net/ipv4/tcp_rto_min_us";

// From `linux/tcp.h`.
const TCP_RTO_MAX_MS: c_int = 44;
const TCP_RTO_MIN_US: c_int = 45;
/// Values that the kernel accepts for [`TCP_RTO_MAX_MS`].
const RTO_MAX_MS_RANGE: (u32, u32) = (1_000, 120_000);

/// Shortest timeout where the route has none. Read at the start, because accepted sockets inherit that of the listener.
static SOCKET_MS: LazyLock<u64> = LazyLock::new(|| {
    let sysctl_ms = || {
        let micros: u64 = std::fs::read_to_string(SYSCTL).ok()?.trim().parse().ok()?;
        Some(micros.div_ceil(1_000))
    };
    option_ms()
        .or_else(sysctl_ms)
        .unwrap_or(RETRANSMISSION_MS_DEFAULT)
});
/// Maximum of the shortest timeouts of all peer connections since the start; 0 before the first.
static PEERS_MS: AtomicU64 = AtomicU64::new(0);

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

/// Lowers the timeout of a socket if the kernel allows it. If so, returns its milliseconds.
///
/// Call it before `connect`, or on the listener. TCP's handshake sets the first timeout, which falls only with traffic.
pub fn shorten(socket: &Socket) -> Option<u64> {
    let mut micros = RETRANSMISSION_MS_SHORT as c_int * 1_000;
    let mut size = size_of_val(&micros) as socklen_t;
    let (fd, value) = (socket.as_raw_fd(), (&raw mut micros).cast::<libc::c_void>());
    // SAFETY: the socket is open, and `value` points to `size` bytes that both calls may read and write.
    let is_set = unsafe {
        libc::setsockopt(fd, IPPROTO_TCP, TCP_RTO_MIN_US, value, size) == 0
            && libc::getsockopt(fd, IPPROTO_TCP, TCP_RTO_MIN_US, value, &raw mut size) == 0
    };
    is_set.then_some(u64::try_from(micros).ok()?.div_ceil(1_000))
}

/// Returns the milliseconds that [`shorten`] sets, if the kernel has the option.
#[must_use]
pub fn option_ms() -> Option<u64> {
    shorten(&Socket::new(Domain::IPV4, Type::STREAM, None).ok()?)
}

/// Includes the route of a peer connection in [`shortest_ms`].
pub fn note_route(socket: &Socket) {
    let ends = [socket.local_addr(), socket.peer_addr()];
    // A connection without addresses has ended.
    if let [Some(from), Some(to)] = ends.map(|end| Some(end.ok()?.as_socket()?.ip())) {
        let route_ms = Route { from, to }.rto_min_ms();
        PEERS_MS.fetch_max(route_ms.map_or(*SOCKET_MS, u64::from), Ordering::Relaxed);
    }
}

/// Returns the shortest timeout in milliseconds that applies to all peers.
#[must_use]
pub fn shortest_ms() -> u64 {
    match PEERS_MS.load(Ordering::Relaxed) {
        0 => *SOCKET_MS,
        peers_ms => peers_ms,
    }
}
