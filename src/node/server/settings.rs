//! From flags to what the parts of a member are started with.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kontiki_datadir::device::is_in_memory;
use kontiki_datadir::identity::Identity;
use kontiki_engine::base::FeatureLevel;
use kontiki_engine::base::ShardId;
use kontiki_engine::base::limits::{
    CHECKPOINT_PAYLOAD_BYTES_MIN, DESCRIPTORS_RESERVED, LOG_BYTES_MAX, RECENT_ENTRIES_BYTES_MAX,
};
use kontiki_engine::base::planted::Planted;
use kontiki_engine::raft::Windows;
use kontiki_engine::shard::Prefixes;
use kontiki_engine::shard::checkpoints::CheckpointLimits;
use kontiki_engine::shard::event::{self, KnownMembers, Member};
use kontiki_engine::shard::members::MembershipRules;
use kontiki_engine::shard::{Settings, request_time_max};
use kontiki_etcd::api::jwt::{Jwt, KeyError};
use kontiki_host::clock;
use kontiki_host::permission;
use kontiki_host::tls::TlsError;
use kontiki_replica::driver::demand::Demand;
use kontiki_runtime::io::placement;
use kontiki_runtime::io::spread::Loads;
use kontiki_runtime::tls::Connector;
use kontiki_serve::limits::{
    EDGE_CONNECTIONS_DEFAULT, EDGE_CORE_HELD_BYTES_DEFAULT, EDGE_STREAMS_DEFAULT,
    GATEWAY_INLINE_BYTES_MAX,
};
use kontiki_serve::rpc::{
    Allowed, AuditLog, Backups, EdgeConfig, Metrics, MigrationSource, SignedTokens,
};

use super::bootstrap::contact;
use super::{CLUSTER_VERSION, ServerError};
use crate::config::{
    AllowList, Config, FilesInMemory, FixedMemory, JwtSettings, MemoryPlan, texts,
};
use crate::limits::CORE_DESCRIPTORS;

/// Time between two checkpoints of a lease with the gate `LeaseCheckpoint`, as in etcd. Shorter leases get none.
const LEASE_CHECKPOINT_INTERVAL: Duration = Duration::from_mins(5);

/// Bounds the cores of `config` by the memory limit of the process, and returns the budget that they leave.
pub fn plan_memory(config: &mut Config, limit_bytes: u64) -> MemoryPlan {
    let cores = &mut config.placement.cores;
    let core_count = crate::config::fit_cores(cores, placement::available_count(), limit_bytes);
    let prefix_count = super::prefixes_of(config).texts().len();
    let fixed = FixedMemory::new(core_count as u64).with_prefixes(prefix_count);
    let files = files_in_memory(config);
    if files != FilesInMemory::default() {
        tracing::info!(
            log = files.log,
            checkpoints = files.checkpoints,
            "files are on a memory file system; the default memory budget leaves room for them"
        );
    }
    let fixed = fixed.with_files(files, 1 + prefix_count);
    MemoryPlan::new(limit_bytes, fixed, config.memory_budget_bytes)
}

fn files_in_memory(config: &Config) -> FilesInMemory {
    FilesInMemory {
        log: is_in_memory(config.wal_dir.as_ref().unwrap_or(&config.data_dir)),
        checkpoints: is_in_memory(&config.data_dir),
    }
}

/// The shard's settings; `seed` decides its random choices, `known` is what is stored beside its log, and `contacts`
/// are the members that an empty log gets its first entries from.
pub(super) fn shard_settings(
    config: &Config,
    identity: &Identity,
    shard: ShardId,
    contacts: Vec<Member>,
    known: KnownMembers,
    seed: u64,
) -> Settings {
    let first_members = identity.first_members.iter().map(contact);
    let own = identity
        .first_members
        .iter()
        .find(|first| first.id == identity.member);
    // A member that joined takes even the first entry of the log from the leader.
    let initial_members = match own {
        Some(_) => first_members.collect(),
        None => Vec::new(),
    };
    let files = files_in_memory(config);
    let budget_bytes = config.memory_budget_bytes.unwrap_or(u64::MAX);
    let shard_budget_bytes = budget_bytes / identity.prefixes.shards().count() as u64;
    Settings {
        shard,
        prefixes: identity.prefixes.clone(),
        identity: event::Identity {
            cluster: identity.cluster,
            member: identity.member,
        },
        initial_members,
        contacts,
        membership: MembershipRules {
            strict: config.membership.is_strict,
            learners_max: config.membership.learners_max,
            auto_promote: config.membership.auto_promote,
        },
        member: Member {
            id: identity.member,
            name: config.name.clone(),
            peer_urls: own.map_or_else(
                || texts(&config.urls.advertise_peer),
                |own| own.peer_urls.clone(),
            ),
            client_urls: texts(&config.urls.advertise_client),
            is_learner: false,
        },
        incarnation: identity.incarnation,
        restored_from: identity.restored_from,
        bootstraps_with_majority: config.membership.bootstraps_with_majority,
        known,
        version: CLUSTER_VERSION,
        level: FeatureLevel::NEWEST,
        stored_level: identity.level,
        quota_bytes: config.limits.quota_bytes,
        write_keys_max: config.limits.write_keys_max,
        auto_compaction: config.auto_compaction,
        memory_budget_bytes: budget_bytes,
        plain_bytes_max: u64::MAX,
        election_timeout: config.raft.election_timeout,
        heartbeat_interval: config.raft.heartbeat_interval,
        adapts_timeouts: config.raft.adapts_timeouts,
        leader_priority: config.raft.leader_priority,
        retransmission_ms: kontiki_runtime::io::retransmission::shortest_ms(),
        pre_vote: config.raft.pre_vote,
        windows: Windows::default(),
        recent_bytes_max: RECENT_ENTRIES_BYTES_MAX,
        checkpoints: CheckpointLimits {
            payload_bytes_min: config.placement.checkpoint_payload_bytes,
            log_bytes_max: files
                .log_bytes_max(config.placement.checkpoint_log_bytes, shard_budget_bytes),
            grows_with_state: !files.log
                && config.placement.checkpoint_log_bytes == LOG_BYTES_MAX
                && config.placement.checkpoint_payload_bytes == CHECKPOINT_PAYLOAD_BYTES_MIN,
            states_bytes_max: budget_bytes,
            is_log_in_memory: files.log,
        },
        lease_checkpoint_interval: config
            .checkpoints_leases
            .then_some(LEASE_CHECKPOINT_INTERVAL),
        token_ttl: config.auth.token_ttl,
        has_optional_certificates: config.auth.has_optional_certificates,
        seed,
        planted: Planted::NOTHING,
    }
}

/// Client connections of all cores, so that the log never lacks a descriptor because of them.
fn connections_max(descriptors: Option<u64>, core_count: usize, shard_count: usize) -> usize {
    let reserved = DESCRIPTORS_RESERVED * shard_count as u64
        + CORE_DESCRIPTORS * core_count.saturating_sub(2) as u64;
    let for_clients = descriptors.map_or(u64::MAX, |all| all - reserved.min(all / 4 * 3));
    usize::try_from(for_clients)
        .unwrap_or(usize::MAX)
        .clamp(1, EDGE_CONNECTIONS_DEFAULT * core_count)
}

pub(super) fn edge_config(
    config: &Config,
    descriptors: Option<u64>,
    loads: Loads,
    prefixes: &Prefixes,
    signed_tokens: Option<SignedTokens>,
    audit: Option<Arc<AuditLog>>,
) -> EdgeConfig {
    const NEVER: Duration = Duration::from_secs(u32::MAX as u64);
    let core_count = loads.core_count();
    let mut metrics = Metrics::new(core_count, config.has_extensive_metrics, clock::wall());
    metrics.flags = config.flags.published();
    metrics.commit = crate::commit::known();
    EdgeConfig {
        loads: Arc::new(loads),
        request_size_bytes_max: config.limits.request_size_bytes_max,
        transaction_operations_max: usize::try_from(config.limits.txn_operations_max)
            .unwrap_or(usize::MAX),
        request_timeout: request_time_max(config.raft.election_timeout),
        // etcd's default is no limit at all; every stream costs memory here.
        streams_per_connection_max: match config.limits.concurrent_streams_max {
            u32::MAX => EDGE_STREAMS_DEFAULT,
            asked => asked,
        },
        connections_max: connections_max(descriptors, core_count, prefixes.shard_count()),
        held_bytes_max: core_count as u64 * EDGE_CORE_HELD_BYTES_DEFAULT,
        memory: Arc::clone(&metrics.client_memory),
        metrics: Arc::new(metrics),
        audit,
        samples: Arc::default(),
        inline_bytes_max: GATEWAY_INLINE_BYTES_MAX,
        keepalive_min_time: config.keepalive.min_time,
        keepalive_interval: config.keepalive.interval.unwrap_or(NEVER),
        keepalive_timeout: config.keepalive.timeout.unwrap_or(NEVER),
        slow_request: config.slow_request.unwrap_or(NEVER),
        origins: allowed(&config.cors),
        hosts: allowed(&config.host_whitelist),
        is_learner: Arc::default(),
        demand: Arc::new(Demand::new(core_count, prefixes.shard_count())),
        leaders: Arc::default(),
        passwords: Arc::default(),
        milestones: Arc::default(),
        serves_json: config.flags.is_on("enable-grpc-gateway"),
        serves_v2: config.flags.is_on("enable-v2"),
        console: (config.flags.is_on("console") && config.flags.is_on("enable-grpc-gateway")).then(
            || {
                Arc::new(kontiki_serve::rpc::Console::new(
                    config.raft.election_timeout,
                ))
            },
        ),
        signed_tokens: signed_tokens.map(Arc::new),
        has_optional_certificates: config.auth.has_optional_certificates,
        bcrypt_cost: config.auth.bcrypt_cost,
        watch_notify_interval: config.watch_notify_interval,
        backups: Backups::new(config.data_dir.clone()),
        prefixes: prefixes.clone(),
        migration_source: None,
    }
}

/// Reads the certificates for `--migrate-from`.
pub(super) fn migration_source(config: &Config) -> Result<Option<Arc<MigrationSource>>, TlsError> {
    let Some(settings) = &config.migration else {
        return Ok(None);
    };
    let connectors: Result<_, _> = settings.files.iter().map(Connector::load).collect();
    Ok(Some(Arc::new(MigrationSource::new(
        &settings.urls,
        connectors?,
    ))))
}

fn allowed(list: &AllowList) -> Allowed {
    match list {
        AllowList::Any => Allowed::Any,
        AllowList::Only(these) => Allowed::These(these.clone()),
    }
}

/// Reads the keys of `--auth-token=jwt`.
pub(super) fn signed_tokens(settings: &JwtSettings) -> Result<SignedTokens, ServerError> {
    let read = |path: &PathBuf| {
        std::fs::read(path).map_err(|source| ServerError::TokenFile {
            path: path.clone(),
            source: permission::explain(path, source),
        })
    };
    let private = settings.private_key.as_ref().map(read).transpose()?;
    let public = settings.public_key.as_ref().map(read).transpose()?;
    let jwt = Jwt::new(&settings.method, private.as_deref(), public.as_deref());
    let jwt = jwt.map_err(
        |error| match (&error, &settings.private_key, &settings.public_key) {
            (KeyError::Private(_), Some(path), _) | (KeyError::Public(_), _, Some(path)) => {
                ServerError::TokenFile {
                    path: path.clone(),
                    source: std::io::Error::other(error),
                }
            }
            _ => error.into(),
        },
    )?;
    Ok(SignedTokens {
        jwt,
        ttl: settings.ttl,
    })
}

/// Warns if one shard can use up the memory of all shards before it reaches its quota.
pub(super) fn warn_of_quotas(config: &Config, prefixes: &Prefixes) {
    let quota_bytes = config.limits.quota_bytes.unwrap_or(u64::MAX);
    let shards = prefixes.shard_count() as u64;
    if let Some(budget_bytes) = config.memory_budget_bytes
        && shards > 1
        && quota_bytes.saturating_mul(shards) > budget_bytes
    {
        tracing::warn!(
            shards,
            budget_bytes,
            "the quotas of all shards exceed the memory budget, so one shard can stop the writes of all: lower --quota-backend-bytes"
        );
    }
}
