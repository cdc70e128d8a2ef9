//! One running member. Internal to Kontiki, without a stable interface.
//!
//! Owns threads, sockets, files and clocks. It feeds events to the engine's shards and performs their effects.
//! Start reading at [`server::run`].
//!
//! ```text
//! server                                 starts and stops everything, in order
//! rpc       gateway                      connections of clients | the TCP gateway, a process of its own
//! web                                    HTTP paths
//! calls     offline     logging          gRPC calls | data of a stopped member | log lines
//! observe   config   transport           metrics and audit | flags | connections of members
//! driver    tls      wire                turns of a shard | handshakes | buffered sockets and gRPC's framing
//! datadir   budget                       identity, log and checkpoints as files | memory of clients
//! io                                     pinned cores, mailboxes, sockets, clock
//! ```

pub mod server;

pub mod gateway;
pub mod rpc;

mod web;

mod calls;
pub mod logging;
pub mod offline;

pub mod config;
pub mod observe;
pub mod transport;

pub mod driver;
pub mod tls;
mod wire;

mod budget;
pub mod datadir;

pub mod io;

pub mod commit;
pub mod limits;

pub use kontiki_client as client;
