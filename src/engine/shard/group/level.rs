//! The cluster's feature level: raised by the leader once every member has announced that its build knows more.
//!
//! Members announce the level of their build with each connection, so a member that was started again with an older
//! build is noticed. Must never lower a level: the log may hold entries that need it.
//!
//! A new cluster and old data begin below [`FeatureLevel::OLDEST`]. No older peer is admitted, so the first
//! leader logs that level without waiting for any member, also during a downgrade.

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

    /// Raises the cluster's level to the highest that all members know. Only for a leader.
    pub(crate) fn raise_level(&mut self) {
        let level_of = |member: &Member| match member.id == self.raft.id() {
            true => Some(self.settings.level),
            false => self.group.announced.0.get(&member.id).copied(),
        };
        let cluster = &self.state.cluster;
        // A silent member has no level, which is less than any.
        let common = cluster.members_at_head().map(level_of).min().flatten();
        let wanted = common.filter(|_| !cluster.is_downgraded_at_head());
        let wanted = wanted.unwrap_or_default().max(FeatureLevel::OLDEST);
        let mut changes = Vec::new();
        if wanted > cluster.feature_level_at_head() {
            changes.push(ClusterChange::FeatureLevel(wanted));
        }
        if cluster.founding_at_head() == 0 {
            let number = Prng::from_seed(self.settings.seed).next_u64().max(1);
            changes.push(ClusterChange::Founding(number));
        }
        if !changes.is_empty() {
            // Without room in the log, the next tick tries again.
            let _appended = self.append_cluster_changes(changes);
            self.require_head_level();
        }
    }

    /// Retries a leader's entry of the oldest level as soon as the log may have room, so that no newer entry comes first.
    pub(crate) fn retry_baseline(&mut self) {
        if !self.may_write(Feature::Baseline) && self.raft.next_position().is_some() {
            self.raise_level();
        }
    }
}
