//! Feature levels: which kinds of records every member of a cluster reads.
//!
//! A build announces the highest level it knows when it connects. The leader raises the level of the cluster, through
//! the log, once all members have announced it. Only then is anything written that older builds cannot read.

use std::fmt;

/// Level of a build, or of a cluster: the highest that all its members know.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FeatureLevel(pub u8);

impl FeatureLevel {
    /// Level of the first release, which announces none.
    pub const FIRST: FeatureLevel = FeatureLevel(0);
    /// Lowest level that this build works with. It refuses older peers, and as a leader it logs this level at once.
    pub const OLDEST: FeatureLevel = FeatureLevel(12);
    /// Highest level that this build knows.
    pub const NEWEST: FeatureLevel = FeatureLevel(12);
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Contents of the log, of checkpoints, of messages and of files that came after the first release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// The cluster's level itself, as an entry of the log.
    Level,
    /// Entries that say which member forwarded the write, and under which number.
    WriteOrigin,
    /// Members that join in place of another one.
    Replacement,
    /// Leases.
    Leases,
    /// Users and roles, and forwards that name a user.
    Auth,
    /// The switch of Maintenance.Downgrade.
    Downgrade,
    /// Entries by which prefix shards follow the root shard, and generations of leases.
    Shards,
    /// The timeout that a leader has measured.
    AdaptiveTimeouts,
    /// The founding number of a history id.
    Founding,
    /// Digests that cover users and roles.
    AuthDigest,
    /// Errors for the limits of a write, in responses to forwards.
    WriteLimits,
    /// A leader's notice that it begins a large forwarded write.
    Announcements,
    /// The remaining time of a lease.
    LeaseCheckpoints,
    /// A follower's notice that it applies entries late.
    LateFollowers,
    /// The store of the v2 API.
    V2,
    /// The migration from another cluster, and its copied revisions.
    Migration,
    /// The version without a key that marks a bumped revision.
    BumpMarker,
    /// A leader's notice that lets a follower commit by itself.
    DurableNotices,
    /// The policy of `kontiki timeouts`.
    TimeoutPolicy,
    /// Priorities of leaders.
    Priorities,
    /// Checkpoints of leases after a short term. Every build of this level limits their time to the TTL.
    ElectionCheckpoints,
    /// Pings on idle peer connections.
    PeerPings,
    /// A follower's query for overdue forwards, and the leader's response.
    OverdueForwards,
    /// Followers whose promise for a read lease has a fixed length, and that report their whole log to a read round.
    ReadPromises,
    /// A leader's response that only names the revision at which the follower builds it.
    LocalResponses,
    /// A follower's report of its memory budget.
    MemoryReports,
    /// A leader's request to resume its term after a lost quorum.
    Resumption,
}

impl Feature {
    /// Returns the level that brings this feature.
    #[must_use]
    pub const fn level(self) -> FeatureLevel {
        match self {
            Feature::Level | Feature::WriteOrigin => FeatureLevel(1),
            Feature::Replacement => FeatureLevel(2),
            Feature::Leases => FeatureLevel(3),
            Feature::Auth => FeatureLevel(4),
            Feature::Downgrade => FeatureLevel(5),
            Feature::Shards | Feature::AdaptiveTimeouts => FeatureLevel(6),
            Feature::Founding
            | Feature::AuthDigest
            | Feature::WriteLimits
            | Feature::Announcements
            | Feature::LeaseCheckpoints
            | Feature::LateFollowers
            | Feature::V2
            | Feature::Migration => FeatureLevel(7),
            Feature::BumpMarker => FeatureLevel(8),
            Feature::DurableNotices => FeatureLevel(9),
            Feature::TimeoutPolicy | Feature::Priorities | Feature::ElectionCheckpoints => {
                FeatureLevel(10)
            }
            Feature::PeerPings | Feature::OverdueForwards | Feature::ReadPromises => {
                FeatureLevel(11)
            }
            Feature::LocalResponses | Feature::MemoryReports | Feature::Resumption => {
                FeatureLevel(12)
            }
        }
    }
}
