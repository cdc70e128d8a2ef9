//! Carries out the outputs of consensus: entries appended and cut, leadership won and lost, commits.
//!
//! Raft decides; log, state and pending requests follow, in the order of its outputs. Its messages go through `peers`.

use std::collections::VecDeque;

use crate::base::limits::SHARD_REFUSED_PEERS_MAX;
use crate::base::planted::Defect;
use crate::base::{Index, MemberId, ShardId};
use crate::frame::Records;
use crate::keyspace::auth;
use crate::raft::{Change, Output, Position, Rebuild, StateDigest};
use crate::shard::Shard;
use crate::shard::event::{EndReason, KnownMembers, Notice, PeerMessage, Refusal};
use crate::shard::state::cluster::ClusterChange;
use crate::shard::state::entry::{ClusterEffect, EntryBody};
use crate::shard::state::replay::EntryFacts;
use crate::wal::{StageError, Staged};

/// Entries of an append, checked.
#[derive(Default)]
pub(crate) struct IncomingEntries {
    pub(crate) batches: Vec<Records>,
    /// Entries that change the cluster, have differences, or were forwarded by this member.
    pub(crate) notable: VecDeque<(Index, EntryFacts)>,
}

impl Shard {
    /// Does what consensus asks for until it asks for nothing more. `incoming` are the entries of the message
    /// that is being handled, in order.
    pub(in crate::shard) fn follow_raft(&mut self, mut incoming: IncomingEntries) {
        while !self.outputs.is_empty() {
            let mut outputs = std::mem::take(&mut self.outputs);
            for output in outputs.drain(..) {
                match output {
                    // Every commit of the log carries it.
                    Output::PersistHardState(_) => {}
                    Output::Send { .. } if self.group.has_unstored_loss => {}
                    Output::Send { to, message } => self.send_raft(to, message),
                    Output::TruncateLog { after } => self.truncate(after),
                    Output::AppendEntries { first, last } => {
                        self.append_incoming(&mut incoming, first, last);
                    }
                    Output::Committed(index) => {
                        self.state.commit(index);
                        self.decide_forwards(index);
                    }
                    Output::BecameLeader { .. } => {
                        self.lead();
                        self.begin_term();
                    }
                    Output::Resumed => self.lead(),
                    Output::SteppedDown(why) => {
                        self.notices.push(Notice::SteppedDown(why));
                        self.step_down();
                    }
                    Output::ReadReady { round, index } => {
                        self.requests.renewals.ended = self.requests.renewals.ended.max(round);
                        let term = self.raft.term();
                        self.requests
                            .reads
                            .round_ended(round, Position { term, index });
                    }
                    Output::CompareDigest(digest) => self.group.compare = Some(digest),
                    Output::LearnIncarnation {
                        member,
                        incarnation,
                    } => {
                        self.group.known.incarnations.insert(member, incarnation);
                        self.group.store_known_members = true;
                    }
                    Output::ForgetIncarnation { member } => {
                        self.group.known.incarnations.remove(&member);
                        self.group.store_known_members = true;
                    }
                    Output::IdentityConfirmed => {
                        self.group.known.confirmed = true;
                        self.group.store_known_members = true;
                    }
                    Output::FollowerLostEntries {
                        member,
                        acknowledged,
                    } => self.notices.push(Notice::FollowerLostEntries {
                        member,
                        acknowledged,
                    }),
                    Output::EntriesLost(rebuild) => self.store_loss(rebuild),
                    Output::IncarnationRejected => self.end = Some(EndReason::OtherDirectory),
                    Output::Removed => self.end = Some(EndReason::Removed),
                    Output::MembershipChanged(membership) => {
                        self.group.has_peers = has_others(self.raft.id(), membership.members());
                        let size_bytes = self.settings.recent_bytes(self.group.has_peers);
                        self.storage.log.keep_recent(size_bytes);
                    }
                    Output::TransferAbandoned { to } => self.move_abandoned(to),
                    Output::LeaderChanged(leader) => {
                        self.counts.leader_changes += u64::from(leader.is_some());
                        if let Some(leader) = leader {
                            self.group.leaderless.end();
                            self.group.preference.note_leader(
                                &self.raft,
                                leader,
                                self.requests.pending.now,
                            );
                        }
                        if leader != Some(self.raft.id()) {
                            self.leases.leader_changed(leader.map(|_| self.raft.term()));
                        }
                        self.reset_budgets(self.requests.pending.now);
                        self.leader_changed();
                    }
                    Output::PeerRejected {
                        member,
                        incarnation,
                        why,
                    } => {
                        // Each of its messages is refused. Invented ids must not fill memory, nor the log.
                        if self.group.refused_peers.len() < SHARD_REFUSED_PEERS_MAX
                            && self.group.refused_peers.insert(member)
                        {
                            self.notices.push(Notice::PeerRejected {
                                member,
                                incarnation,
                                why,
                            });
                        }
                    }
                    Output::NeedsCheckpoint { to } => {
                        self.group.sending.forget(to);
                        self.group
                            .transfers
                            .needs(to, self.storage.checkpoints.last_index());
                    }
                    Output::Rebuilt => {
                        self.group.known.rebuild = None;
                        self.group.store_known_members = true;
                    }
                    Output::ResetLog { base } => self.begin_anew(base),
                }
            }
            if self.outputs.is_empty() {
                // Keeps the allocation.
                self.outputs = outputs;
            }
            self.storage.log.set_hard_state(self.raft.hard_state());
        }
    }

    /// Starts the timers and measurements of a leader.
    fn lead(&mut self) {
        self.delays.lead(&self.raft, self.requests.pending.now);
        if self.settings.shard == ShardId::ROOT {
            self.lead_leases();
        } else {
            self.sharding.following.lead();
        }
        self.leases.begin_tenure(self.raft.term());
    }

    /// Appends the first entries of a term: the no-op that commits earlier entries, and this member's attributes.
    fn begin_term(&mut self) {
        self.requests.closed.clear();
        let appended = self.append(&EntryBody::Noop, 0, None);
        let (index, _) = appended.expect("the log has room for an election's entries");
        self.state.append_changes(index, []);
        let member = self.settings.member.clone();
        self.introduce(&member)
            .expect("the log has room for a member's attributes");
        if self
            .state
            .cluster
            .version_at_head()
            .is_none_or(|version| version < self.settings.version)
        {
            let (major, minor) = self.settings.version;
            let change = ClusterChange::Version { major, minor };
            self.append_cluster_change(change)
                .expect("the log has room for a version");
        }
        self.raise_level();
    }

    /// A member says its name and where its clients reach it, unless that is known.
    pub(in crate::shard) fn introduce(
        &mut self,
        member: &crate::shard::Member,
    ) -> Result<(), Refusal> {
        if self.state.cluster.is_introduced(member) {
            return Ok(());
        }
        let change = ClusterChange::MemberAttributes {
            id: member.id,
            name: member.name.clone(),
            client_urls: member.client_urls.clone(),
        };
        self.append_cluster_change(change).map(drop)
    }

    /// Does a member's periodic work beside consensus: introduces itself, has the group commit the members'
    /// directories, and publishes a digest of its state for comparison.
    pub(in crate::shard) fn tick_membership(&mut self) {
        let committed = self.state.keyspace.committed_index();
        if let Some(digest) = self.state.digest(committed) {
            self.raft.set_digest(StateDigest {
                index: committed,
                digest: digest.0,
            });
        }
        let alone = self.raft.membership().members().count() == 1;
        if self.raft.next_position().is_some() {
            if !alone
                && let Some((id, incarnation)) = self.raft.unrecorded_incarnation()
                && self
                    .raft
                    .check_change(&Change::Incarnation(id, incarnation))
                    .is_ok()
            {
                // Without room now, with the next tick.
                let change = ClusterChange::MemberIncarnation { id, incarnation };
                let _appended = self.append_cluster_change(change);
            }
            self.raise_level();
        } else if let Some(leader) = self.raft.leader()
            && leader != self.raft.id()
        {
            let own = &self.settings.member;
            if self.is_settled() && !self.state.cluster.is_introduced(own) {
                let introduction = PeerMessage::Introduce(own.clone());
                self.group.messages.push((leader, introduction));
            }
        }
    }

    /// Returns whether this member's membership is committed, and durable on its own disk: then it can vote after a
    /// restart. A member with a name counts as started.
    fn is_settled(&self) -> bool {
        let settled = self.state.keyspace.committed_index() <= self.storage.log.durable_index();
        settled && self.state.cluster.is_member(self.raft.id())
    }

    /// Puts an entry at the end of the log. The caller applies it. `saved_bytes` is what its differences save, and
    /// `change` what it means to consensus.
    pub(in crate::shard) fn append(
        &mut self,
        body: &EntryBody,
        saved_bytes: u64,
        change: Option<&Change>,
    ) -> Result<(Index, Staged), Refusal> {
        let (term, index) = self.raft.next_position().ok_or(Refusal::NoLeader)?;
        let staged =
            self.storage
                .log
                .stage_entry(term, index, body)
                .map_err(|error| match error {
                    StageError::Full { .. } => Refusal::TooManyRequests,
                    StageError::Encode(_) => Refusal::TooLarge,
                })?;
        let size_bytes = staged.size_bytes as u64
            + u64::from(!self.settings.planted.has(Defect::StoredSizeCounted)) * saved_bytes;
        if self.group.has_peers {
            self.group.traffic.count_entry(self.requests.pending.now);
        }
        let appended = match change {
            Some(change) => self
                .raft
                .append_change(change, size_bytes, &mut self.outputs),
            None => self.raft.append(size_bytes),
        };
        assert_eq!(
            appended,
            (term, index),
            "raft and log disagree about the next entry"
        );
        Ok((index, staged))
    }

    pub(in crate::shard) fn append_cluster_change(
        &mut self,
        change: ClusterChange,
    ) -> Result<Index, Refusal> {
        let body = EntryBody::Cluster(vec![ClusterEffect::from(&change)]);
        let (index, _) = self.append(&body, 0, change.raft_change().as_ref())?;
        self.state.append_changes(index, [change]);
        Ok(index)
    }

    /// Takes the leader's entries from `first` to `last` as they are.
    fn append_incoming(&mut self, incoming: &mut IncomingEntries, first: Index, last: Index) {
        assert_eq!(
            first,
            self.storage.log.last_index().next(),
            "a gap in the log"
        );
        for batch in &incoming.batches {
            if let Some(new) = batch.between(first, last) {
                let new = new.compacted(batch.bytes().len());
                self.storage.log.stage_records(&new);
                self.state.applier.push(new);
            }
        }
        assert_eq!(
            self.storage.log.last_index(),
            last,
            "the message lacks entries that it names"
        );
        while let Some((index, mut facts)) =
            incoming.notable.pop_front_if(|(index, _)| *index <= last)
        {
            if index < first {
                continue;
            }
            if self.settings.planted.has(Defect::FollowerKeepsPermission) {
                facts.changes.retain(|change| {
                    !matches!(change, ClusterChange::Auth(auth::Change::Revoke { .. }))
                });
            }
            self.state.applier.note_saved(index, facts.saved_bytes);
            let forwards = &mut self.requests.forwards;
            if let Some(write) = facts
                .forward
                .and_then(|forward| forwards.logged(forward, index))
            {
                self.state.applier.expect_own(index, write);
            }
            let changes_membership = facts.changes.iter().any(ClusterChange::is_membership);
            self.state.change_cluster(index, facts.changes);
            self.require_head_level();
            if changes_membership {
                let membership = self.state.cluster.membership_at_head();
                self.raft
                    .membership_appended(index, membership, &mut self.outputs);
            }
        }
    }

    /// The log ends after `after` now: nothing of what followed has happened here.
    fn truncate(&mut self, after: Index) {
        self.storage
            .log
            .stage_truncate(self.raft.term(), after)
            .expect("there was room when the message came in");
        self.state.truncate(after);
        self.requests.forwards.truncate(after);
        self.truncate_evaluation(after);
        for waiter in self.requests.waiters.truncate(after) {
            self.keep_cut_write(waiter);
        }
    }

    /// This member leads no longer. What it had evaluated without an entry cannot be confirmed any more; what has
    /// an entry may still be committed.
    fn step_down(&mut self) {
        if !self.settings.planted.has(Defect::ExpiredByFormerLeader) {
            self.leases.step_down();
        }
        self.requests.renewals.restart();
        self.abandon_evaluation();
        self.give_back_changes();
        self.give_back_awaiting_root();
        self.refuse_forwarded();
        self.group.sending.clear();
        self.group.transfers.clear();
        if self.settings.planted.has(Defect::RetriedAtStepDown) {
            for waiter in self.requests.waiters.truncate(self.raft.commit()) {
                self.retry_write(waiter.key);
            }
        }
        for key in self.requests.waiters.step_down() {
            self.retry_write(key);
        }
    }

    #[cold]
    fn store_loss(&mut self, rebuild: Rebuild) {
        self.group.known.rebuild = Some(rebuild);
        self.group.known.vote_floor = self.raft.term();
        (self.group.store_known_members, self.group.has_unstored_loss) = (true, true);
        self.notices.push(Notice::EntriesLost(rebuild.through));
    }

    /// Takes the stored file: consensus accepts messages of these members from now on.
    pub(in crate::shard) fn known_members_stored(&mut self, stored: &KnownMembers) {
        self.group.storing_known_members = false;
        self.group.has_unstored_loss &= stored.rebuild.is_none();
        for (&member, &incarnation) in &stored.incarnations {
            self.raft.incarnation_durable(member, incarnation);
        }
    }
}

/// Returns whether `members` has a member other than `own`.
pub(crate) fn has_others(own: MemberId, mut members: impl Iterator<Item = MemberId>) -> bool {
    members.any(|member| member != own)
}
