//! Limits and intervals of the TCP gateway. Those that follow `--min-patience` are in [`super::roster::Timing`].

use std::time::Duration;

/// Bytes of one read. A connection keeps at most this much for each direction, and only while the receiver is slow.
pub(super) const BUFFER_BYTES: usize = 128 << 10;
/// Reads of one direction before other connections get a turn.
pub(super) const READS_PER_TURN_MAX: usize = 4;
/// Idle time before TCP checks that the other host still has the connection, and the time between its checks.
pub(super) const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// Age of a member's last sign of life above which a new connection waits for a probe.
pub(super) const FRESH_AGE_MAX: Duration = Duration::from_millis(20);
/// Time between two checks whether the client of a held connection has left.
pub(super) const HANG_UP_INTERVAL: Duration = Duration::from_secs(1);
/// Longest wait for a client to close, after its member has.
pub(super) const LINGER_TIME_MAX: Duration = Duration::from_secs(5);

/// Addresses that are probed. Each has two threads.
pub const ADDRESSES_MAX: usize = 64;
/// File descriptors that are not for clients: probes, lookups, listeners and pages.
pub(super) const DESCRIPTORS_RESERVED: u64 = 200;
/// Reports of probes that wait for the core.
pub(super) const REPORTS_MAX: usize = 4 * ADDRESSES_MAX;
/// Size of a response to a probe.
pub(super) const RESPONSE_BYTES_MAX: u64 = 256 << 10;
/// Time for a probe or a handshake, unless the longest patience is longer.
pub(super) const PROBE_TIME: Duration = Duration::from_secs(3);
/// Time between two probes of a learner, and between two lookups that fail.
pub(super) const SLOW_INTERVAL: Duration = Duration::from_secs(1);
/// Time between two lists of members, two lookups of a name, and two uses of an idle probe connection. Also the
/// longest pause after a failed handshake.
pub(super) const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// Time between two log lines about a lasting fault.
pub(super) const LOG_INTERVAL: Duration = Duration::from_mins(1);
