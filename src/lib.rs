//! Kontiki: a strongly consistent, replicated key-value store that speaks etcd's v3 API.
//!
//! The product is the program `kontiki`. Its crates are internal, without a stable interface. This one re-exports their
//! modules; ARCHITECTURE.md has the map.

pub use kontiki_cli::{local_cluster, read_mode};
pub use kontiki_engine::{checkpoint, frame, keyspace, raft, shard, wal};
pub use kontiki_etcd::{api, backup};
pub use kontiki_node::{logging, rpc, server, transport};
pub use kontiki_sim as sim;

/// The engine's basic types.
pub mod base {
    pub use kontiki_engine::base::*;

    /// The limits of the engine and of the node.
    pub mod limits {
        pub use kontiki_engine::base::limits::*;
        pub use kontiki_node::limits::*;
    }
}

/// The node's configuration, with the settings and help texts of the commands.
pub mod config {
    pub use kontiki_cli::help::{completion, manual, usage};
    pub use kontiki_cli::local_cluster::{
        LOCAL_MEMBERS_MAX, LocalCluster, LocalMember, LocalShape,
    };
    pub use kontiki_cli::read_mode::ReadModeCommand;
    pub use kontiki_node::config::*;
    pub use kontiki_node::server::RestoreCommand;
}

/// The node's modules `io`, `datadir`, `driver` and `tls`, under one name.
pub mod runtime {
    pub use kontiki_node::datadir::{self as disk, survey};
    pub use kontiki_node::driver::*;
    pub use kontiki_node::io::*;
    pub use kontiki_node::tls::{self, access};
    pub use kontiki_node::transport::peer_socket;
}
