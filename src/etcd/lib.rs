//! etcd's API and snapshot format as pure functions. Internal to Kontiki, without a stable interface.
//!
//! Owns protobuf, etcd's status codes and texts, and the bbolt file format. Like the engine, it does no I/O and reads no
//! clock. Start reading at [`api::method`], the table of all calls.
//!
//! ```text
//! api        etcd's messages and checks, from and to the engine's requests and responses
//! backup     the state in etcd's snapshot format, from and to a keyspace
//! migration  the state in the data directory of a stopped etcd
//! ```

pub mod api;
pub mod backup;
pub mod migration;
