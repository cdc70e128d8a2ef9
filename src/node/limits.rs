//! Limits of the member's ports and mailboxes.

use std::time::Duration;

/// Descriptors that client connections leave to the rings of each core beyond the second.
pub(crate) const CORE_DESCRIPTORS: u64 = 8;
/// Clients of one core that begin a TLS connection at the same time.
pub(crate) const HANDSHAKES_MAX: usize = 2_048;
/// Addresses that it takes to fill that number: each may have its share of it.
pub(crate) const HANDSHAKE_SOURCES_MIN: usize = 4;
/// Time for the handshake of a client. The Go client waits as long, and a busy client needs it.
pub(crate) const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(20);
/// Time for a handshake while half of the places for handshakes are taken.
pub(crate) const HANDSHAKE_CROWDED_TIME_MAX: Duration = Duration::from_secs(5);
/// Pause between two checks of the places by a handshake that has exceeded that time.
pub(crate) const HANDSHAKE_CHECK_PAUSE: Duration = Duration::from_secs(1);
/// Batches in one mailbox between two cores.
pub(crate) const MAILBOX_BATCHES_MAX: usize = 1_024;
/// Timeout for each step of a join question that is optional or repeated: connection, TLS and response.
pub(crate) const PEER_PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);
