//! Changes of the members, of the read mode, of the timeouts and of the leader, on request.
//!
//! A change is checked against the head and becomes one entry. Its response waits for the commit. One change is in
//! flight at a time (Raft dissertation, section 4.1). Later ones wait here in order, and go to the next leader with the
//! writes when this member steps down. A change that would leave the group without a majority is refused before it is
//! logged.

use std::collections::{BTreeSet, VecDeque};

use super::origin::Origin;
use super::pending::{Awaits, RequestKey};
use super::roll_call::{Attendance, RollCall};
use super::writes::QueuedWrite;
use crate::base::ShardId;
use crate::base::limits::{LEARNERS_MAX, SHARD_MEMBERSHIP_REQUESTS_MAX, SHARD_MOVE_REQUESTS_MAX};
use crate::base::{Index, Instant, MemberId};
use crate::raft::{ChangeError, Membership, Role, TransferError, majority_size};
use crate::shard::Shard;
use crate::shard::event::{
    Member, MembershipRefusal, MembershipRequest, Refusal, Response, WriteRequest,
};
use crate::shard::state::cluster::ClusterChange;
use crate::shard::state::entry::{ClusterEffect, EntryBody};
use crate::shard::state::evaluate::Recipient;

/// Checks before a change of the members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MembershipRules {
    /// `--strict-reconfig-check`: refuses a change that leaves no majority of started and connected voters. A member
    /// votes only once it has the entry that makes it a voter. Without this check a group that adds several voters at
    /// once, and loses its leader, may have no majority to elect another.
    pub strict: bool,
    /// `--max-learners`.
    pub learners_max: usize,
    /// `--auto-promote`: the leader gives learners a vote once they have caught up.
    pub auto_promote: bool,
}

/// Entries that a learner may lack when the leader promotes it by itself. An operator may promote it earlier: when it has
/// nine tenths of the log.
const PROMOTION_LAG_MAX: u64 = 4_096;

impl Default for MembershipRules {
    fn default() -> MembershipRules {
        MembershipRules {
            strict: true,
            learners_max: LEARNERS_MAX,
            auto_promote: false,
        }
    }
}

/// Pending requests for changes of the members or the leader.
#[derive(Debug, Default)]
pub(crate) struct MemberRequests {
    /// Changes that wait until the one before is committed.
    changes: VecDeque<QueuedWrite<MembershipRequest>>,
    /// Removals that wait for the prefix shards.
    removals: Vec<(MemberId, QueuedWrite<MembershipRequest>)>,
    moves: Vec<Move>,
    pub(super) roll_call: Option<RollCall>,
}

/// A request to move the leader.
#[derive(Debug)]
struct Move {
    key: RequestKey,
    to: MemberId,
    /// Whether the transfer was begun.
    begun: bool,
}

impl MemberRequests {
    pub(crate) fn has_moves(&self) -> bool {
        !self.moves.is_empty()
    }

    pub(crate) fn retain(&mut self, keep: impl Fn(RequestKey) -> bool) {
        self.changes.retain(|change| keep(change.key));
        self.removals.retain(|(_, change)| keep(change.key));
        self.moves.retain(|one| keep(one.key));
    }

    pub(crate) fn has_removals(&self) -> bool {
        !self.removals.is_empty()
    }
}

impl Shard {
    /// Takes a change from the queue of writes.
    pub(in crate::shard) fn take_change(&mut self, change: QueuedWrite<MembershipRequest>) {
        if self.requests.members.changes.len() + self.requests.members.removals.len()
            >= SHARD_MEMBERSHIP_REQUESTS_MAX
        {
            return self.finish(change.key, Err(Refusal::TooManyRequests));
        }
        self.requests.members.changes.push_back(change);
    }

    /// Makes the next change if the one before is committed. Not called in the middle of a write, because responses
    /// wait in the order of the log.
    pub(in crate::shard) fn change_members(&mut self) {
        while self.requests.job.is_none() && self.raft.may_change() {
            let Some(change) = self.next_change() else {
                return self.make_due_change();
            };
            let recipient = Recipient::from(change.key);
            let attendance = self.call_roll(change.key, &change.request);
            let leaving = self.state.cluster.leaving_at_head();
            match (attendance, &change.request) {
                (Attendance::Enough, _) => {}
                // The removal has begun, so it can no longer be refused.
                (_, &MembershipRequest::Remove(id)) if leaving.contains(&id) => {
                    return self.requests.members.removals.insert(0, (id, change));
                }
                (Attendance::Pending, _) => {
                    return self.requests.members.changes.push_front(change);
                }
                (Attendance::TooFew, _) => {
                    self.wait_at_head(recipient, Err(MembershipRefusal::Unhealthy.into()));
                    continue;
                }
            }
            if let MembershipRequest::Remove(id) = change.request
                && !self.has_left_prefix_shards(id)
            {
                match self.begin_leaving(id) {
                    Ok(()) => self.requests.members.removals.push((id, change)),
                    Err(refusal) => self.wait_at_head(recipient, Err(refusal)),
                }
                continue;
            }
            let request = change.request;
            if let MembershipRequest::ReadMode(mode) = request
                && mode == self.raft.membership().read_mode
            {
                self.wait_at_head(recipient, Ok(Response::ReadMode(mode)));
                continue;
            }
            let changed = self
                .check_change(&request)
                .and_then(|changes| self.append_cluster_changes(changes));
            match changed {
                Ok(index) => {
                    let revision = self.state.keyspace.head_revision();
                    let response = self.changed(&request);
                    self.wait(recipient, index, revision, Ok(response));
                }
                Err(refusal) => self.wait_at_head(recipient, Err(refusal)),
            }
        }
    }

    fn next_change(&mut self) -> Option<QueuedWrite<MembershipRequest>> {
        let mut removals = self.requests.members.removals.iter();
        match removals.position(|(id, _)| self.has_left_prefix_shards(*id)) {
            Some(place) => Some(self.requests.members.removals.remove(place).1),
            None => self.requests.members.changes.pop_front(),
        }
    }

    /// Makes a change that no client asks for now. If it is refused, a later turn tries again.
    fn make_due_change(&mut self) {
        let own = self
            .due_change()
            .filter(|_| self.settings.shard == ShardId::ROOT);
        for request in self.due_changes_among_shards().into_iter().chain(own) {
            if self.awaits_prefix_shards(&request) {
                continue;
            }
            if self.call_roll(RequestKey::NOBODY, &request) != Attendance::Enough {
                return self.repeat_due_changes();
            }
            if let MembershipRequest::Remove(id) = request
                && !self.has_left_prefix_shards(id)
            {
                let _begun = self.begin_leaving(id);
            } else if self
                .check_change(&request)
                .and_then(|changes| self.append_cluster_changes(changes))
                .is_ok()
            {
                return;
            }
        }
    }

    /// The next step of a replacement, or with `--auto-promote` a learner's vote.
    fn due_change(&self) -> Option<MembershipRequest> {
        let replacements = self.state.cluster.replacements_at_head();
        let is_promised =
            |id: &MemberId| self.settings.membership.auto_promote || replacements.contains_key(id);
        let Membership {
            learners, voters, ..
        } = self.raft.membership();
        let learners = learners.iter().copied();
        let mut promised = learners.filter(is_promised);
        if let Some(learner) = promised.find(|&learner| self.has_caught_up(learner)) {
            return Some(MembershipRequest::Promote(learner));
        }
        let mut replaced = replacements.iter().filter(|(new, _)| voters.contains(new));
        let (_, old) = replaced.next()?;
        Some(MembershipRequest::Remove(*old))
    }

    /// Appends one entry with these changes, of which at most one concerns consensus.
    pub(in crate::shard) fn append_cluster_changes(
        &mut self,
        changes: Vec<ClusterChange>,
    ) -> Result<Index, Refusal> {
        let body = EntryBody::Cluster(changes.iter().map(ClusterEffect::from).collect());
        let raft_change = changes.iter().find_map(ClusterChange::raft_change);
        let (index, _) = self.append(&body, 0, raft_change.as_ref())?;
        self.state.append_changes(index, changes);
        Ok(index)
    }

    pub(in crate::shard) fn has_caught_up(&self, learner: MemberId) -> bool {
        let last = self.raft.log().last_index();
        let progress = self.raft.progress(learner);
        let lacks_little = progress.is_some_and(|of| of.matched.0 + PROMOTION_LAG_MAX >= last.0);
        lacks_little && self.raft.is_recently_active(learner)
    }

    /// Returns waiting changes to the queue of writes, ahead of later ones, when this member leads no longer.
    pub(in crate::shard) fn give_back_changes(&mut self) {
        self.requests.members.roll_call = None;
        let removals = std::mem::take(&mut self.requests.members.removals)
            .into_iter()
            .map(|(_, change)| change);
        for change in removals.chain(std::mem::take(&mut self.requests.members.changes)) {
            self.requests.put_back(QueuedWrite {
                key: change.key,
                caller: change.caller,
                request: WriteRequest::Membership(change.request),
                forward: change.forward,
                member_bytes: change.member_bytes,
            });
        }
    }

    fn changed(&self, request: &MembershipRequest) -> Response {
        let members: Vec<Member> = self.state.cluster.members_at_head().cloned().collect();
        let id = match request {
            MembershipRequest::Add { id, .. } | MembershipRequest::Replace { id, .. } => id,
            MembershipRequest::ReadMode(mode) => return Response::ReadMode(*mode),
            MembershipRequest::Timeouts { .. } => return Response::TimeoutsSet,
            MembershipRequest::Remove(_)
            | MembershipRequest::Promote(_)
            | MembershipRequest::Update { .. } => return Response::MembersChanged(members),
        };
        let added = members.iter().find(|member| member.id == *id);
        let member = added.cloned().expect("the change was applied just now");
        Response::MemberAdded {
            member: Box::new(member),
            members,
        }
    }

    /// Returns the changes for a request, if it is allowed.
    pub(in crate::shard) fn check_change(
        &self,
        request: &MembershipRequest,
    ) -> Result<Vec<ClusterChange>, Refusal> {
        let change = match request {
            MembershipRequest::Add {
                id,
                peer_urls,
                is_learner,
            } => {
                self.check_add(*id, peer_urls, *is_learner)?;
                ClusterChange::MemberAdded(Member {
                    id: *id,
                    peer_urls: peer_urls.clone(),
                    is_learner: *is_learner,
                    ..Member::default()
                })
            }
            MembershipRequest::Replace { id, peer_urls, old } => {
                self.member(*old).ok_or(MembershipRefusal::NotFound)?;
                self.check_add(*id, peer_urls, true)?;
                ClusterChange::MemberAdded(Member {
                    id: *id,
                    peer_urls: peer_urls.clone(),
                    is_learner: true,
                    ..Member::default()
                })
            }
            MembershipRequest::Remove(id) => {
                self.check_remove(*id)?;
                ClusterChange::MemberRemoved(*id)
            }
            MembershipRequest::Promote(id) => ClusterChange::MemberPromoted(*id),
            MembershipRequest::Update { id, peer_urls } => {
                self.member(*id).ok_or(MembershipRefusal::NotFound)?;
                self.check_urls(*id, peer_urls)?;
                ClusterChange::MemberUpdated {
                    id: *id,
                    peer_urls: peer_urls.clone(),
                }
            }
            MembershipRequest::ReadMode(mode) => ClusterChange::ReadMode(*mode),
            &MembershipRequest::Timeouts { policy, force } => {
                if !force {
                    self.check_timeouts(policy)?;
                }
                ClusterChange::Timeouts(policy)
            }
        };
        if let Some(raft_change) = change.raft_change() {
            self.raft.check_change(&raft_change).map_err(refusal)?;
        }
        if let MembershipRequest::Promote(id) = request {
            // The learner is in sync, so it has started, even if it has not reported its name.
            let others = self.started_voters(*id) + 1;
            self.check_started(others, self.voters(*id) + 1)?;
        }
        let mut changes = vec![change];
        if let MembershipRequest::Replace { id, old, .. } = request {
            changes.push(ClusterChange::MemberReplaces { id: *id, old: *old });
        }
        Ok(changes)
    }

    fn check_add(
        &self,
        id: MemberId,
        peer_urls: &[String],
        is_learner: bool,
    ) -> Result<(), MembershipRefusal> {
        // The root shard has made these checks.
        if self.settings.shard != ShardId::ROOT {
            return Ok(());
        }
        let (voters, started) = (self.voters(id), self.started_voters(id));
        // A cluster of one must be able to grow.
        let lone = voters == 1 && started == 1;
        if !is_learner && !lone {
            self.check_started(started, voters + 1)?;
        }
        if self.settings.membership.strict && !lone {
            let heard = self.heard_voters();
            if heard < majority_size(voters + 1) {
                return Err(MembershipRefusal::Unhealthy);
            }
        }
        if self.member(id).is_some() || self.state.cluster.is_removed_at_head(id) {
            return Err(MembershipRefusal::Exists);
        }
        self.check_urls(id, peer_urls)?;
        let learners = self.state.cluster.members_at_head();
        let learners = learners.filter(|member| member.is_learner).count();
        if is_learner && learners >= self.settings.membership.learners_max {
            return Err(MembershipRefusal::TooManyLearners);
        }
        Ok(())
    }

    fn check_remove(&self, id: MemberId) -> Result<(), MembershipRefusal> {
        let member = self.member(id).ok_or(MembershipRefusal::NotFound)?;
        if member.is_learner {
            return Ok(());
        }
        let left = self.voters(id);
        self.check_started(self.started_voters(id), left)?;
        let strict = self.settings.membership.strict;
        // Voters that are not connected count for no majority.
        if strict
            && self.raft.is_recently_active(id)
            && self.heard_voters() - 1 < majority_size(left)
        {
            return Err(MembershipRefusal::Unhealthy);
        }
        Ok(())
    }

    fn check_urls(&self, id: MemberId, peer_urls: &[String]) -> Result<(), MembershipRefusal> {
        let mut others = self
            .state
            .cluster
            .members_at_head()
            .filter(|member| member.id != id);
        let wanted: BTreeSet<&String> = peer_urls.iter().collect();
        let used = |member: &Member| member.peer_urls.iter().any(|url| wanted.contains(url));
        if self.settings.shard == ShardId::ROOT && others.any(used) {
            return Err(MembershipRefusal::PeerUrlExists);
        }
        Ok(())
    }

    /// Checks that a majority of `voters` has started.
    fn check_started(&self, started: usize, voters: usize) -> Result<(), MembershipRefusal> {
        if self.settings.membership.strict && started < majority_size(voters) {
            return Err(MembershipRefusal::NotEnoughStarted);
        }
        Ok(())
    }

    fn member(&self, id: MemberId) -> Option<&Member> {
        let mut members = self.state.cluster.members_at_head();
        members.find(|member| member.id == id)
    }

    /// Returns the number of voters without one member.
    fn voters(&self, but: MemberId) -> usize {
        self.count_voters(|member| member.id != but)
    }

    /// Returns the number of these that have reported their name, as a member does when it starts.
    fn started_voters(&self, but: MemberId) -> usize {
        self.count_voters(|member| member.id != but && !member.name.is_empty())
    }

    fn heard_voters(&self) -> usize {
        self.count_voters(|member| self.raft.is_recently_active(member.id))
    }

    fn count_voters(&self, wanted: impl Fn(&Member) -> bool) -> usize {
        let members = self.state.cluster.members_at_head();
        members
            .filter(|member| !member.is_learner && wanted(member))
            .count()
    }

    /// Returns whether the member list shows this member's name and client URLs.
    #[must_use]
    pub fn is_listed(&self) -> bool {
        let Member {
            id,
            name,
            client_urls,
            ..
        } = &self.settings.member;
        let members = self.state.cluster.members();
        let mut members = members.iter().filter(|member| member.id == *id);
        members.any(|member| member.name == *name && member.client_urls == *client_urls)
    }

    /// Takes a request that `to` leads.
    pub(in crate::shard) fn take_move(&mut self, origin: Origin, deadline: Instant, to: MemberId) {
        if self.requests.members.moves.len() >= SHARD_MOVE_REQUESTS_MAX {
            return self.refuse(origin, Refusal::TooManyRequests);
        }
        let key = self.requests.add(origin, deadline, Awaits::LeaderMove);
        self.requests.members.moves.push(Move {
            key,
            to,
            begun: false,
        });
    }

    /// Begins requested transfers, and responds to those that are complete.
    #[cold]
    pub(in crate::shard) fn move_leader(&mut self, now: Instant) {
        for mut one in std::mem::take(&mut self.requests.members.moves) {
            if !one.begun {
                match self.begin_move(one.to, now) {
                    Ok(()) => one.begun = true,
                    Err(refusal) => {
                        self.finish(one.key, Err(refusal));
                        continue;
                    }
                }
            }
            if self.raft.leader() == Some(one.to) {
                self.finish(one.key, Ok(Response::LeaderMoved));
            } else {
                self.requests.members.moves.push(one);
            }
        }
    }

    fn begin_move(&mut self, to: MemberId, now: Instant) -> Result<(), Refusal> {
        if self.raft.role() != Role::Leader {
            return Err(MembershipRefusal::NotLeader.into());
        }
        match self.raft.transfer_leader(Some(to), now) {
            Ok(_) | Err(TransferError::LeadsAlready) => Ok(()),
            Err(TransferError::InProgress) if self.raft.transfer_target() == Some(to) => Ok(()),
            Err(TransferError::InProgress) => Err(Refusal::TooManyRequests),
            Err(TransferError::NotLeader) => Err(MembershipRefusal::NotLeader.into()),
            Err(TransferError::NotVoter | TransferError::NoSuccessor) => {
                Err(MembershipRefusal::BadTransferee.into())
            }
        }
    }

    /// Refuses the requests for a transfer that consensus has given up.
    pub(in crate::shard) fn move_abandoned(&mut self, to: MemberId) {
        let abandoned = |one: &mut Move| one.begun && one.to == to;
        let abandoned = self
            .requests
            .members
            .moves
            .extract_if(.., abandoned)
            .collect::<Vec<_>>();
        for one in abandoned {
            self.finish(one.key, Err(MembershipRefusal::TransferTimedOut.into()));
        }
    }
}

/// Returns the reason of a request for an error of consensus. The error for a change in flight cannot occur here.
fn refusal(refusal: ChangeError) -> MembershipRefusal {
    match refusal {
        ChangeError::Exists | ChangeError::OtherIncarnation => MembershipRefusal::Exists,
        ChangeError::NotFound | ChangeError::Removed => MembershipRefusal::NotFound,
        ChangeError::NotLearner => MembershipRefusal::NotLearner,
        ChangeError::LearnerNotReady => MembershipRefusal::LearnerNotReady,
        ChangeError::LastVoter => MembershipRefusal::NotEnoughStarted,
        ChangeError::TooMany => MembershipRefusal::TooMany,
        ChangeError::NotLeader | ChangeError::NotReady | ChangeError::InProgress => {
            unreachable!("it was asked whether a change may be made")
        }
    }
}
