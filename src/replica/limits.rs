//! Limits of the work that a shard's driver does for clients.

/// Threshold of pending requests at which the connections of a core get equal shares. The rest of a larger load waits in the
/// sockets, where it costs no CPU and delays no other client.
pub const EDGE_CONGESTED_REQUESTS: usize = 8_192;
/// Smallest of these shares, so that a few long calls do not stop their connection.
pub(crate) const EDGE_FAIR_REQUESTS_MIN: usize = 8;
/// Steps in which the shard's core reads committed changes for watches, in one turn.
pub(crate) const FEED_STEPS: usize = 2_048;
