//! Figures of a shard for the metrics. Nothing here decides anything.

use std::fmt;

use super::Shard;
use super::event::Status;
use super::view::STORE_FIXED_BYTES;
use crate::base::timeouts::TimeoutStatus;
use crate::base::{FeatureLevel, MemberId};
use crate::keyspace::Tally;
use crate::keyspace::quota::QuotaFigures;

/// Most that further values are expected to gain by packing.
const EXPECTED_GAIN_MAX: f64 = 32.0;

/// Events since the start.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub leader_changes: u64,
    /// Writes and reads whose deadline has passed.
    pub late_writes: u64,
    pub late_reads: u64,
    pub writes_above_budget: u64,
    /// Defragmentations that have begun, and ticks in which writes have used up their room beside one.
    pub heap_passes: u64,
    pub heap_delays: u64,
    pub leases_renewed: u64,
    pub leases_expired: u64,
    pub appends_sent: u64,
    pub appends_received: u64,
}

/// Recent delays between a leader and a majority. Zero at other members.
#[derive(Clone, Copy, Debug, Default)]
pub struct QuorumDelays {
    /// Time that the longest delays cover.
    pub seconds: u64,
    pub round_trip_us_usual: u64,
    pub round_trip_us_longest: u64,
    pub commit_us_longest: u64,
}

/// State of a shard at one moment.
#[derive(Clone, Debug)]
pub struct Figures {
    pub status: Status,
    pub counts: Counts,
    pub tally: Tally,
    /// Size of the keyspace with packed values at their stored size.
    pub stored_bytes: u64,
    /// Size of the values that packing has not tried, and the share of it that a sample expects to remain.
    pub untried_bytes: u64,
    pub sampled_share: f64,
    pub quotas: Vec<QuotaFigures>,
    /// Writes that wait for their entry, and entries that wait for their commit.
    pub pending_writes: u64,
    pub pending_requests: u64,
    pub long_reads: u64,
    pub is_receiving: bool,
    pub has_heap_pass: bool,
    pub heap_hole_bytes: u64,
    pub revision: u64,
    pub compacted_revision: u64,
    pub auth_revision: u64,
    pub is_auth_enabled: bool,
    pub keys: u64,
    pub leases: u64,
    pub level: FeatureLevel,
    pub delays: QuorumDelays,
    pub timeouts: TimeoutStatus,
    pub retransmission_ms: u64,
    pub memory_used_bytes: u64,
    pub memory_budget_bytes: u64,
    /// Whether this leader rejects writes for the budgets of its followers.
    pub are_followers_full: bool,
    /// All members. A leader knows the number of entries that each follower lacks.
    pub members: Vec<(MemberId, Option<u64>)>,
    pub removed: Vec<MemberId>,
}

/// Limit that ends the growth of a keyspace, or of a prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpaceLimit {
    ClusterQuota,
    MemoryBudget,
    /// With the number of the quota.
    PrefixBytes(u16),
    PrefixKeys(u16),
}

impl fmt::Display for SpaceLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SpaceLimit::ClusterQuota => f.write_str("--quota-backend-bytes"),
            SpaceLimit::MemoryBudget => f.write_str("--memory-budget-bytes"),
            SpaceLimit::PrefixBytes(number) => write!(f, "the bytes of quota {number}"),
            SpaceLimit::PrefixKeys(number) => write!(f, "the keys of quota {number}"),
        }
    }
}

impl Figures {
    /// Returns the size that the keyspace is expected to reach here: the quota, or less if the memory budget ends before it.
    /// Untried values are expected to pack like their sample, and further values like all present ones.
    #[must_use]
    pub fn size_bytes_max(&self) -> u64 {
        let freeable_bytes = self.untried_bytes as f64 * (1.0 - self.sampled_share);
        let packed_bytes = (STORE_FIXED_BYTES + self.stored_bytes) as f64 - freeable_bytes;
        let gain =
            (self.status.db_size_bytes as f64 / packed_bytes.max(1.0)).min(EXPECTED_GAIN_MAX);
        self.size_bytes_with(((self.free_memory_bytes() as f64 + freeable_bytes) * gain) as u64)
    }

    /// Returns the size that the keyspace can reach here even if packing gains nothing more.
    #[must_use]
    pub fn safe_size_bytes(&self) -> u64 {
        self.size_bytes_with(self.free_memory_bytes())
    }

    /// Returns the limit of which the largest share is used, with that share.
    #[must_use]
    pub fn nearest_limit(&self) -> (SpaceLimit, f64) {
        let size_bytes_max = self.size_bytes_max();
        let limit = match size_bytes_max < self.status.db_size_quota_bytes.unsigned_abs() {
            true => SpaceLimit::MemoryBudget,
            false => SpaceLimit::ClusterQuota,
        };
        let share = self.status.db_size_bytes as f64 / size_bytes_max.max(1) as f64;
        let of_prefixes = self.quotas.iter().flat_map(|figures| {
            let number = figures.quota.number;
            let limits = [
                SpaceLimit::PrefixBytes(number),
                SpaceLimit::PrefixKeys(number),
            ];
            limits.into_iter().zip(figures.used_shares())
        });
        of_prefixes.fold((limit, share), |nearest, (limit, share)| match share {
            Some(share) if share > nearest.1 => (limit, share),
            _ => nearest,
        })
    }

    fn free_memory_bytes(&self) -> u64 {
        self.memory_budget_bytes
            .saturating_sub(self.memory_used_bytes)
    }

    fn size_bytes_with(&self, room_bytes: u64) -> u64 {
        let size_bytes = self.status.db_size_bytes.unsigned_abs();
        let quota_bytes = self.status.db_size_quota_bytes.unsigned_abs();
        quota_bytes.min(size_bytes.saturating_add(room_bytes))
    }
}

impl Shard {
    #[must_use]
    pub fn figures(&self) -> Figures {
        let (keyspace, cluster) = (&self.state.keyspace, &self.state.cluster);
        let last = self.raft.last_index().0;
        let lag = |id| {
            self.raft
                .progress(id)
                .filter(|_| id != self.raft.id())
                .map(|progress| last.saturating_sub(progress.matched.0))
        };
        Figures {
            status: self.status(),
            removed: cluster.removed().iter().copied().collect(),
            counts: self.counts,
            long_reads: self.requests.reads.running_count() as u64,
            is_receiving: self.checkpoint_sender().is_some(),
            has_heap_pass: self.state.heap.has_pass(),
            heap_hole_bytes: self.state.heap.usage.hole_bytes,
            tally: keyspace.tally(),
            stored_bytes: keyspace.stored_bytes(),
            untried_bytes: keyspace.untried_bytes(),
            sampled_share: keyspace.sampled_share(),
            quotas: self.quota_figures(),
            pending_writes: self.requests.writes.len() as u64
                + last.saturating_sub(self.raft.commit().0),
            pending_requests: self.requests.pending.len() as u64,
            revision: keyspace.committed_revision().unsigned_abs(),
            compacted_revision: keyspace.compacted_revision().max(0).unsigned_abs(),
            auth_revision: cluster.auth().revision(),
            is_auth_enabled: cluster.auth().is_enabled(),
            keys: keyspace.key_count() as u64,
            leases: keyspace.lease_count() as u64,
            level: cluster.feature_level(),
            delays: self.delays.figures(&self.raft),
            timeouts: self.timeout_status(),
            retransmission_ms: self.settings.retransmission_ms,
            memory_used_bytes: self.memory_used_bytes(),
            are_followers_full: self.memory.has_exhausted_followers(),
            memory_budget_bytes: self.settings.memory_budget_bytes,
            members: cluster
                .members_at_head()
                .map(|member| (member.id, lag(member.id)))
                .collect(),
        }
    }
}
