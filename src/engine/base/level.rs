//! Feature levels: which kinds of records every member of a cluster reads.
//!
//! A build announces the highest level it knows when it connects. The leader raises the level of the cluster, through
//! the log, once all members have announced it. Only then is anything written that older builds cannot read.

use std::fmt;

/// Level of a build, or of a cluster: the highest that all its members know.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FeatureLevel(pub u8);

impl FeatureLevel {
    /// Level of a log that names none yet.
    pub const FIRST: FeatureLevel = FeatureLevel(0);
    /// Lowest level at which a cluster works. A leader logs it at once, and a downgrade may hold the cluster there.
    pub const OLDEST: FeatureLevel = FeatureLevel(12);
    /// Level of the previous release. Peers with older builds are refused.
    pub const OLDEST_BUILD: FeatureLevel = FeatureLevel(13);
    /// Highest level that this build knows.
    pub const NEWEST: FeatureLevel = FeatureLevel(14);
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Format or behaviour that depends on the level of the cluster.
///
/// A feature below [`Feature::Baseline`] only decides what each member computes alone from a state. All releases must
/// agree on that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Digests that cover users and roles.
    AuthDigest,
    /// All entries and messages that have no later feature.
    Baseline,
    /// Puts that are logged as the difference from the previous value, and packed versions.
    Differences,
    /// Guarded updates that a follower forwards as differences.
    ForwardedDifferences,
    /// Quotas by prefix.
    Quotas,
}

impl Feature {
    /// Returns the level that brings this feature.
    #[must_use]
    pub const fn level(self) -> FeatureLevel {
        match self {
            Feature::AuthDigest => FeatureLevel(7),
            Feature::Baseline => FeatureLevel::OLDEST,
            Feature::Differences => FeatureLevel(13),
            Feature::ForwardedDifferences | Feature::Quotas => FeatureLevel(14),
        }
    }
}
