//! gRPC client without blocking calls.
//!
//! A [`Connection`] is the protocol without a socket: received bytes go in, events come out, and unsent bytes collect
//! until the end of a turn. A [`Socket`] transfers them, plain or through TLS. All buffers have limits, and no byte of a
//! server causes a panic.
//!
//! Runs on the thread that owns the connection. Must never block, except in [`call()`], [`Access`], the
//! lookup of an [`Endpoint`] and the read of metrics.

mod access;
mod call;
mod connection;
mod endpoint;
mod metrics;
mod page;
mod response;
mod socket;
mod tls;

pub(crate) use access::rejects_token;
pub use access::{Access, Login};
pub use call::{CallError, call};
pub use connection::{CallOptions, Connection, Event, Fault, Method, Started};
pub use endpoint::{Endpoint, EndpointError};
pub(crate) use metrics::Metrics;
pub(crate) use page::read_page;
pub use response::End;
pub use socket::{Received, Sent, Socket};
pub use tls::{TlsError, TlsOptions, client_config};

/// Size of one read from a socket.
pub const READ_BYTES: usize = 64 * 1024;
/// Limit of unsent bytes of one connection. Above it no call is started.
pub const UNSENT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Largest message of a response. A larger one ends its call.
pub const MESSAGE_BYTES_MAX: usize = 256 * 1024 * 1024;

#[cfg(test)]
mod tests;
