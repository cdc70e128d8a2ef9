//! Protobuf messages of etcd's API and of our own calls, generated from `proto/` and checked in.
//!
//! Never edited by hand: `REWRITE=1 cargo test --test generated` in `tests/compat/clients-rust` writes them, and a
//! plain run compares. Below `api` nothing names these types: requests are `keyspace::request` and `shard::event`.

#[rustfmt::skip]
pub mod authpb;
#[rustfmt::skip]
pub mod etcdserverpb;
#[rustfmt::skip]
pub mod health;
#[rustfmt::skip]
pub mod kontiki;
#[rustfmt::skip]
pub mod mvccpb;
#[rustfmt::skip]
pub mod v3electionpb;
#[rustfmt::skip]
pub mod v3lockpb;

pub use prost::Message;
