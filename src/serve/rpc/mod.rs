//! Client connections: HTTP/2 with gRPC, and HTTP/1.1 for people and probes, on one port.
//!
//! One task per connection, on the core that `io::spread` chooses. Re-exports what a server needs to serve clients.
//!
//! ```text
//! serve   finds the protocol
//! http2   reads all, has `calls` and `web` work, and sends with one write
//! http1   one request at a time, for `web`
//! ```

mod http1;
mod http2;
mod serve;

pub use crate::budget::ClientMemory;
pub use crate::calls::backups::Backups;
pub use crate::calls::callers::SignedTokens;
pub use crate::calls::config::{Allowed, EdgeConfig};
pub use crate::calls::connections::{Client, Offer};
pub use crate::calls::edge::Edge;
pub use crate::calls::recipes::{hash_password, is_password, serve_recipes};
pub use crate::calls::relay::MigrationSource;
pub use crate::calls::watches::{catch_up, report_future_starts, serve_watches};
pub use crate::observe::audit::AuditLog;
pub use crate::observe::busy::Samples;
pub use crate::observe::console::Console;
pub use crate::observe::counters::{EdgeCounters, EdgeReading};
pub use crate::observe::metrics::Metrics;
pub use http2::Moving;
pub use serve::{serve_connection, speaks_tls};
