//! One running member. Internal to Kontiki, without a stable interface.
//!
//! Owns threads, sockets, files and clocks. It feeds events to the engine's shards and performs their effects.
//! Start reading at [`server::run`].
//!
//! ```text
//! server                     starts and stops everything, in order
//! logging                    log lines as etcd writes them
//! config   rpc   transport   flags | connections of clients | connections of members
//! driver   tls               turns of a shard on its core | certificates and handshakes
//! datadir                    identity, log and checkpoints as files
//! io                         pinned cores, mailboxes, sockets, clock
//! ```

pub mod server;

pub mod logging;

pub mod config;
pub mod rpc;
pub mod transport;

pub mod driver;
pub mod tls;

pub mod datadir;

pub mod io;
