//! Limits of a shard's driver and of peer connections.

use std::time::Duration;

use kontiki_engine::base::limits::{KIB, MIB};

/// Threshold of pending requests at which the connections of a core get equal shares. The rest of a larger load waits in the
/// sockets, where it costs no CPU and delays no other client.
pub const EDGE_CONGESTED_REQUESTS: usize = 8_192;
/// Smallest of these shares, so that a few long calls do not stop their connection.
pub(crate) const EDGE_FAIR_REQUESTS_MIN: usize = 8;
/// Steps in which the shard's core reads committed changes for watches, in one turn.
pub(crate) const FEED_STEPS: usize = 2_048;
/// Bytes received over one connection that the shard has not looked at. Soft by one buffer or frame.
pub const PEER_RECEIVED_BYTES_MAX: usize = 8 * MIB as usize;
/// Receive buffer of a connection; larger for a longer frame.
pub(crate) const PEER_RECEIVE_BUFFER_BYTES: usize = 64 * KIB as usize;
/// Connections to the peer port without a greeting yet.
pub const PEER_HANDSHAKES_MAX: usize = 64;
/// Timeout for TLS, and for the greeting after it.
pub const PEER_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Duration from which a handshake is slow. The dialing side then begins another one, and a crowded listener closes it.
pub const PEER_HANDSHAKE_SLOW: Duration = Duration::from_secs(1);
/// Longest pause between two attempts to connect.
pub(crate) const PEER_RECONNECT_MAX: Duration = Duration::from_millis(250);
