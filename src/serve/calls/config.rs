//! Settings of the operator for clients, and the state that all cores share for them.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use kontiki_engine::base::limits::{
    REQUEST_SIZE_BYTES_DEFAULT, SHARDS_MAX, TXN_OPERATIONS_DEFAULT,
};
use kontiki_engine::shard::Prefixes;
use kontiki_replica::driver::demand::Demand;
use kontiki_replica::driver::leaders::Leaders;
use kontiki_replica::driver::milestones::Milestones;
use kontiki_runtime::io::spread::Loads;

use super::backups::Backups;
use super::callers::SignedTokens;
use super::recipes::KnownPasswords;
use super::relay::MigrationSource;
use crate::budget::ClientMemory;
use crate::limits::{
    EDGE_CONNECTIONS_DEFAULT, EDGE_CORE_HELD_BYTES_DEFAULT, EDGE_STREAMS_DEFAULT,
    GATEWAY_INLINE_BYTES_MAX,
};
use crate::observe::audit::AuditLog;
use crate::observe::busy::Samples;
use crate::observe::console::Console;
use crate::observe::metrics::Metrics;

/// Names that HTTP/1.1 requests may carry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Allowed {
    /// All.
    #[default]
    Any,
    /// Only these.
    These(Vec<String>),
}

impl Allowed {
    /// Returns whether `matches` holds for an allowed name.
    #[must_use]
    pub fn has(&self, matches: impl Fn(&str) -> bool) -> bool {
        match self {
            Allowed::Any => true,
            Allowed::These(these) => these.iter().any(|this| matches(this)),
        }
    }
}

/// Settings of the operator.
#[derive(Clone, Debug)]
pub struct EdgeConfig {
    /// `--max-request-bytes`.
    pub request_size_bytes_max: u64,
    /// `--max-txn-ops`.
    pub transaction_operations_max: usize,
    /// The server's own limit for a request: 5 s and two election timeouts.
    pub request_timeout: Duration,
    /// `--max-concurrent-streams`, at most `EDGE_STREAMS_MAX`.
    pub streams_per_connection_max: u32,
    /// Client connections of all cores.
    pub connections_max: usize,
    /// Loads of all cores.
    pub loads: Arc<Loads>,
    /// Memory for the clients of all cores, at most. A small memory budget allows less.
    pub held_bytes_max: u64,
    /// Memory that they hold.
    pub memory: Arc<ClientMemory>,
    /// Size up to which a core converts JSON itself.
    pub inline_bytes_max: usize,
    /// `--grpc-keepalive-min-time`: clients that ping more often than this are sent away.
    pub keepalive_min_time: Duration,
    /// `--grpc-keepalive-interval`: a silent client is pinged after this.
    pub keepalive_interval: Duration,
    /// `--grpc-keepalive-timeout`: and closed when it does not answer within this.
    pub keepalive_timeout: Duration,
    /// `--warning-unary-request-duration`: a unary call that is answered later than this is logged.
    pub slow_request: Duration,
    /// `--cors`: web pages of these origins may send requests, beside the member's own.
    pub origins: Allowed,
    /// `--host-whitelist`: host names that HTTP/1.1 requests may be meant for.
    pub hosts: Allowed,
    /// Whether this member is a learner now. Set by the shard's core.
    pub is_learner: Arc<AtomicBool>,
    /// Open watches of all cores. The shard's core reads changes only while there are some.
    pub demand: Arc<Demand>,
    /// Leaders and term. Set by the cores of the shards.
    pub leaders: Arc<Leaders>,
    /// Times of the shards' recent entries.
    pub milestones: Arc<Milestones>,
    /// `--watch-progress-notify-interval`: time after which a watch that wants it gets an empty response.
    pub watch_notify_interval: Duration,
    /// Division of the keys among the shards.
    pub prefixes: Prefixes,
    /// Snapshots and hashes.
    pub backups: Backups,
    /// `--auth-token=jwt`. `None` for simple tokens.
    pub signed_tokens: Option<Arc<SignedTokens>>,
    /// `--client-cert-optional`.
    pub has_optional_certificates: bool,
    /// `--bcrypt-cost`, 4 to 31.
    pub bcrypt_cost: u32,
    pub passwords: Arc<KnownPasswords>,
    /// `--enable-grpc-gateway`.
    pub serves_json: bool,
    /// `--enable-v2`.
    pub serves_v2: bool,
    /// `None` with `--console=false`, and without the gateway.
    pub console: Option<Arc<Console>>,
    /// Counters of all cores.
    pub metrics: Arc<Metrics>,
    /// `--audit-log`.
    pub audit: Option<Arc<AuditLog>>,
    /// Samples of all cores, for the busy lists.
    pub samples: Arc<Samples>,
    /// `--migrate-from`.
    pub migration_source: Option<Arc<MigrationSource>>,
}

impl Default for EdgeConfig {
    /// etcd's defaults where it has them.
    fn default() -> EdgeConfig {
        EdgeConfig {
            request_size_bytes_max: REQUEST_SIZE_BYTES_DEFAULT,
            transaction_operations_max: usize::try_from(TXN_OPERATIONS_DEFAULT)
                .expect("a small number"),
            request_timeout: Duration::from_secs(7),
            streams_per_connection_max: EDGE_STREAMS_DEFAULT,
            connections_max: EDGE_CONNECTIONS_DEFAULT,
            loads: Arc::default(),
            held_bytes_max: EDGE_CORE_HELD_BYTES_DEFAULT,
            memory: Arc::default(),
            inline_bytes_max: GATEWAY_INLINE_BYTES_MAX,
            keepalive_min_time: Duration::from_secs(5),
            keepalive_interval: Duration::from_secs(2 * 60 * 60),
            keepalive_timeout: Duration::from_secs(20),
            slow_request: Duration::from_millis(300),
            origins: Allowed::These(Vec::new()),
            hosts: Allowed::Any,
            is_learner: Arc::default(),
            demand: Arc::new(Demand::new(1, SHARDS_MAX)),
            leaders: Arc::default(),
            milestones: Arc::default(),
            watch_notify_interval: Duration::from_secs(10 * 60),
            backups: Backups::default(),
            prefixes: Prefixes::default(),
            signed_tokens: None,
            has_optional_certificates: false,
            bcrypt_cost: 10,
            passwords: Arc::default(),
            serves_json: true,
            serves_v2: false,
            console: None,
            metrics: Arc::default(),
            audit: None,
            samples: Arc::default(),
            migration_source: None,
        }
    }
}
