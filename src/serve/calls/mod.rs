//! A gRPC call from its head to its status, whichever protocol its client speaks.
//!
//! `api` decodes and checks requests. Here they are passed to the shards, and their responses are encoded. Must never
//! change state, nor know a client's socket.
//!
//! ```text
//! table      the calls of one client: inputs, states, and a sink for responses   -> call
//! watches    streams of events
//! recipes    locks, elections and logins, with the requests that clients have    -> ask
//! large      responses that are made as fast as their client reads               -> ask
//! backups    limits of snapshots and hashes
//! relay      during a migration: calls for the source cluster                    -> ask
//! edge       state that the clients of a core share                              -> config, connections, callers
//! ```

pub(crate) mod ask;
pub(crate) mod backups;
mod call;
pub(crate) mod callers;
pub(crate) mod config;
pub(crate) mod connections;
pub(crate) mod edge;
mod large;
pub(crate) mod recipes;
pub(crate) mod relay;
pub(crate) mod table;
pub(crate) mod watches;
