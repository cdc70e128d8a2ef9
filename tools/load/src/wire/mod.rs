//! gRPC client without blocking calls.
//!
//! A [`Connection`] is the protocol without a socket: received bytes go in, events come out, and unsent bytes collect
//! until the end of a turn. A [`Socket`] transfers them, plain or through TLS. All buffers have limits, and no byte of a
//! server causes a panic.
//!
//! Runs on the thread that owns the connection. Must never block, except in [`Access`], which uses the client of all commands.

mod access;
mod connection;
pub(crate) mod metrics;
mod response;
mod socket;

pub use access::{Access, CallError};
pub(crate) use access::{address, rejects_token};
pub use connection::{CallOptions, Connection, Event, Method};
pub use kontiki_client::Url as Endpoint;
pub(crate) use kontiki_client::metrics::Metrics;
pub use response::End;
pub use socket::{Received, Sent, Socket};

/// Size of one read from a socket.
pub const READ_BYTES: usize = 64 * 1024;
/// Limit of unsent bytes of one connection. Above it no call is started.
pub const UNSENT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Largest message of a response. A larger one ends its call.
pub const MESSAGE_BYTES_MAX: usize = 256 * 1024 * 1024;

#[cfg(test)]
mod tests;
