//! The cluster's feature level: raised by the leader once every member has announced that its build knows more.
//!
//! Members announce the level of their build with each connection, so a member that was started again with an older
//! build is noticed. Must never lower a level: the log may hold entries that need it.

use std::collections::BTreeMap;

use crate::base::prng::Prng;
use crate::base::{Feature, FeatureLevel, Incarnation, MemberId};
use crate::shard::Shard;
use crate::shard::cluster::ClusterChange;
use crate::shard::event::{DowngradeRequest, Member, Refusal, Response};
use crate::shard::state::evaluate::Recipient;

/// Levels that connected members have announced.
#[derive(Debug, Default)]
pub(crate) struct AnnouncedLevels(BTreeMap<MemberId, FeatureLevel>);

impl AnnouncedLevels {
    /// Forgets a member after its connection ended: it may return with another build.
    pub(crate) fn forget(&mut self, member: MemberId) {
        self.0.remove(&member);
    }
}

impl Shard {
    /// Returns whether the next entry of the log may hold this: all members can read it.
    #[must_use]
    pub fn may_write(&self, feature: Feature) -> bool {
        self.state.cluster.feature_level_at_head() >= feature.level()
    }

    /// Returns whether a connected member's build lacks a feature that this build has.
    pub(super) fn has_older_build(&self, member: MemberId, feature: Feature) -> bool {
        let announced = self.group.announced.0.get(&member);
        self.settings.level >= feature.level()
            && announced.is_some_and(|level| *level < feature.level())
    }

    /// Returns whether this member has yet to learn the level of a new cluster, and knows of no older build.
    pub(crate) fn awaits_first_level(&self) -> bool {
        let mut levels = self
            .group
            .announced
            .0
            .values()
            .chain([&self.settings.level]);
        self.state.cluster.feature_level_at_head() == FeatureLevel::default()
            && self.state.keyspace.head_revision() == 1
            && levels.all(|level| *level >= FeatureLevel::NEWEST)
    }

    /// Takes the writes that have waited for the first level, once it is known.
    pub(crate) fn take_early_writes(&mut self) {
        if self.awaits_first_level() && !self.stopping {
            return;
        }
        for (key, caller, write) in std::mem::take(&mut self.requests.early_writes) {
            if let Some(pending) = self.requests.pending.remove(key) {
                self.take(pending.origin, pending.deadline, caller, write.into());
            }
        }
    }

    /// Notes what a member's connection announces. Connections of other directories than the member's do not count.
    pub(crate) fn note_level(
        &mut self,
        member: MemberId,
        incarnation: Incarnation,
        level: FeatureLevel,
    ) {
        let is_known = self.group.announced.0.get(&member) == Some(&level);
        if !is_known && self.accepts_from(member, incarnation) && self.is_member_at_head(member) {
            self.group.announced.0.insert(member, level);
        }
    }

    pub(super) fn is_member_at_head(&self, id: MemberId) -> bool {
        self.state
            .cluster
            .members_at_head()
            .any(|member| member.id == id)
    }

    /// Evaluates a step of a downgrade.
    pub(crate) fn downgrade(&mut self, recipient: Recipient, step: DowngradeRequest) {
        let was_enabled = self.state.cluster.is_downgraded_at_head();
        let (major, minor) = self.settings.version;
        let minor = minor - u32::from(was_enabled);
        let is_enabled = match step {
            DowngradeRequest::Cancel => Ok(false),
            DowngradeRequest::Validate(target) | DowngradeRequest::Enable(target)
                if target != (major, minor - 1) =>
            {
                Err(Refusal::DowngradeTarget)
            }
            _ if was_enabled => Err(Refusal::Downgraded),
            DowngradeRequest::Validate(_) => Ok(false),
            DowngradeRequest::Enable(_) => Ok(true),
        };
        let response = Response::Downgrade((major, minor));
        if is_enabled != Ok(!was_enabled) {
            return self.wait_at_head(recipient, is_enabled.map(|_| response));
        }
        match self.append_cluster_change(ClusterChange::Downgraded(!was_enabled)) {
            Ok(index) => self.wait(
                recipient,
                index,
                self.state.keyspace.head_revision(),
                Ok(response),
            ),
            Err(refusal) => self.wait_at_head(recipient, Err(refusal)),
        }
    }

    /// Returns whether the cluster was founded without this first member. It must not keep the cluster from having leases
    /// and users, so it has to start with a build as new as the others.
    fn is_missing_founder(&self, member: &Member) -> bool {
        let mut first = self.settings.initial_members.iter();
        member.name.is_empty()
            && self.raft.incarnation_of(member.id).is_none()
            && first.any(|first| first.id == member.id)
    }

    /// Raises the cluster's level to the highest that all members know. Only for a leader.
    pub(crate) fn raise_level(&mut self) {
        let own = self.raft.id();
        let level_of = |member: &Member| {
            let announced = self.group.announced.0.get(&member.id).copied();
            if member.id == own || announced.is_none() && self.is_missing_founder(member) {
                return self.settings.level;
            }
            announced.unwrap_or_default()
        };
        let members = self.state.cluster.members_at_head();
        let Some(common) = members.map(level_of).min() else {
            return;
        };
        // Older builds cannot be members of a cluster with prefixes.
        let common = if self.settings.prefixes.is_empty() {
            common
        } else {
            common.max(Feature::Shards.level())
        };
        let cluster = &self.state.cluster;
        let mut level = cluster.feature_level_at_head();
        let mut changes = Vec::new();
        if common > level && !cluster.is_downgraded_at_head() {
            level = common;
            changes.push(ClusterChange::FeatureLevel(level));
        }
        // A restored state may have this level from the start.
        if level >= Feature::Founding.level() && cluster.founding_at_head() == 0 {
            let number = Prng::from_seed(self.settings.seed).next_u64().max(1);
            changes.push(ClusterChange::Founding(number));
        }
        if !changes.is_empty() {
            // Without room in the log, the next tick tries again.
            let _appended = self.append_cluster_changes(changes);
        }
    }
}
