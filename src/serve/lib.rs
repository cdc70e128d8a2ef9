//! The clients of a member, from their sockets to the shards. Internal to Kontiki, without a stable interface.
//!
//! Must never change state itself, or know a flag. Start reading at [`rpc::serve_connection`].
//!
//! ```text
//! rpc       connections of clients
//! web       HTTP paths
//! calls     gRPC calls
//! observe   metrics and audit
//! wire      buffered sockets and gRPC's framing
//! budget    memory of clients
//! ```

pub mod rpc;

mod web;

mod calls;

pub mod observe;

mod wire;

mod budget;

pub mod limits;
