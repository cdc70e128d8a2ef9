//! etcd's API as functions: messages, their checks, and the way to and from the shard's types.
//!
//! Owns protobuf, etcd's codes and its texts; no other module knows them. Everything here is a function of
//! bytes that may come from anywhere: it returns a request or a status, and never panics.
//!
//! ```text
//! method             table of methods and table of responses
//! form               checks that need no state            -> status   every error that a client can see
//! convert            etcd's messages from and to the types of `keyspace::request` and `shard::event`
//! forward            writes on their way to the leader, and their responses
//! json               messages and errors as the JSON gateway has them
//! jwt                signed tokens
//! nested             transactions inside transactions, as bytes
//! kv, lease, lock, election, cluster, maintenance, health, auth, admin    one file a service
//! usage              Admin.Usage: its request, and the order of its lists
//! large, range_stream                                     responses that leave in pieces
//! v2                 the v2 API, which is HTTP with forms and JSON
//! pb                 messages, generated from `proto/`
//! ```

pub mod admin;
pub mod auth;
pub mod cluster;
pub mod convert;
mod downgrade;
pub mod election;
pub mod form;
pub mod forward;
pub mod framing;
pub mod health;
pub mod json;
pub mod jwt;
pub mod kv;
pub mod large;
pub mod lease;
pub mod lock;
pub mod maintenance;
pub mod method;
mod migration;
mod nested;
pub mod pb;
pub mod quotas;
pub mod range_stream;
pub mod status;
pub mod timeouts;
pub mod usage;
pub mod v2;
pub mod version;
pub mod watch;

#[cfg(test)]
mod test {
    use std::time::Duration;

    use kontiki_engine::base::MemberId;

    use super::form::FormLimits;
    use super::method::Context;

    /// Context of messages in tests.
    pub(super) const CONTEXT: Context<'static> = Context {
        limits: &FormLimits {
            request_size_bytes_max: 1 << 20,
            transaction_operations_max: 128,
            member: MemberId(1),
        },
        wall: &|| Duration::from_secs(5),
        random: &|| 7,
        stopping: false,
    };
}
