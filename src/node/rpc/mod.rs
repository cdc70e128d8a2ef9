//! The client edge: HTTP/2 with gRPC, and HTTP/1.1 for people and probes, on one port.
//!
//! One task per connection, on the core that `spread` chooses. `api` decodes and checks requests; here
//! they are passed to the shard, and its responses are sent. Must never change state.
//!
//! ```text
//! serve  -> wire     the socket behind buffers; one send per turn
//!        -> http2    calls: read all, ask the shard, respond to all   -> call, grpc
//!        -> http1    one request at a time                    -> pages, http
//!        -> relay    during a migration: to the source, or to `http2`  -> pipe, ask
//! recipes             locks and elections, with the requests that clients have     -> ask
//! pages               /health, /livez, /readyz, /version and /metrics over both   -> metrics
//! gateway             /v3/...: JSON and WebSockets, as a client of `http2` within the core
//! v2                  /v2/...: the API of etcd 2                                   -> ask
//! console             /ui: its files, and the state that they show                  -> advice
//! large               responses that are made as fast as their client reads         -> ask, room
//! edge                state that the connections of a core share                    -> memory
//! observer            requests with their responses, for the audit log and samples  -> audit, busy
//! client              calls to another member, for commands of operators
//! identity            the cluster behind a new connection of the relay or a command -> client
//! ```

mod ask;
mod audit;
mod backups;
mod busy;
mod call;
mod callers;
mod config;
mod connections;
mod console;
mod console_state;
mod counters;
mod edge;
mod gateway;
mod grpc;
mod http;
mod http1;
mod http2;
mod large;
mod latencies;
mod memory;
mod metrics;
mod notes;
mod observer;
mod pages;
mod recipes;
mod relay;
mod room;
mod sampler;
mod serve;
mod spread;
mod v2;
mod watches;
mod wire;

pub mod advice;
pub mod client;
pub mod identity;

pub use crate::io::core_clock::{Clock, CoreClock};
pub(crate) use audit::AuditEntry;
pub use audit::AuditLog;
pub use backups::Backups;
pub use busy::Samples;
pub use callers::SignedTokens;
pub use config::{Allowed, EdgeConfig};
pub use connections::{Client, Offer};
pub use console_state::Console;
pub use counters::{EdgeCounters, EdgeReading};
pub use edge::Edge;
pub use http2::Moving;
pub use memory::ClientMemory;
pub use metrics::Metrics;
pub use recipes::serve_recipes;
pub use relay::MigrationSource;
pub use serve::{serve_connection, speaks_tls};
pub use spread::Loads;
pub use watches::{catch_up, serve_watches};
