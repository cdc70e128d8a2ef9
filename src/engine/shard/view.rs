//! Read-only view of a shard: for its driver, which paces it, for clients, and for checks from outside.

use std::time::Duration;

use super::activity::Job;
use super::cluster::ClusterState;
use super::event::{Member, Status};
use super::{LeaderLoss, Shard};
use crate::base::Instant;
use crate::base::ShardId;
use crate::base::limits::{
    PAGE_SIZE_BYTES, RECLAIM_UNPAID_CHANGES_MAX, SLICE_ARRIVAL_STEPS, SLICE_BACKGROUND_STEPS,
    SLICE_STEPS_MAX, STOP_SECONDS_MAX,
};
use crate::base::planted::Defect;
use crate::keyspace::Keyspace;
use crate::keyspace::steps::Steps;
use crate::raft::{Raft, Role};
use crate::wal::Appender;

/// Bytes that a store without keys has on disk, a page each: the member's identity, the members it knows,
/// the segment's header and the copy of it, the first commit and its seal. Part of every size that clients
/// see, so that etcdctl, which divides by it, never finds zero.
pub(super) const STORE_FIXED_BYTES: u64 = 6 * PAGE_SIZE_BYTES;

impl Shard {
    /// Whether [`Event::Continue`](super::event::Event::Continue) would get something done.
    #[must_use]
    pub fn has_work(&self) -> bool {
        !self.is_fenced() && (self.has_awaited_work() || self.background_count() > 0)
    }

    /// Returns whether work is left that is worth a longer turn. Defragmentation and packing are not, while they keep up with the writes.
    #[must_use]
    pub fn has_pressing_work(&self) -> bool {
        let state = &self.state;
        let can_wait = state.heap.has_pass()
            && self.memory_wait().is_none()
            && !state.keyspace.holds_compacted();
        let packing_can_wait = state.keyspace.has_packing() && !state.keyspace.packing_lags();
        !self.is_fenced()
            && (self.has_awaited_work()
                || self.background_count() > usize::from(can_wait) + usize::from(packing_can_wait))
    }

    /// Returns the most urgent job that the next turn continues.
    #[must_use]
    pub fn unfinished_job(&self) -> Option<Job> {
        let applied = self.state.keyspace.applied_index();
        if self.has_job() {
            Some(Job::Write(self.requests.work.kind, applied))
        } else if self.state.applier.has_work() && !self.holds_applies() {
            Some(Job::Apply(applied))
        } else if self.requests.reads.has_work() {
            Some(Job::Read)
        } else if self.storage.checkpoints.has_work() {
            Some(Job::Checkpoint)
        } else {
            (self.state.reclaiming || self.state.keyspace.has_packing()).then_some(Job::Reclaim)
        }
    }

    /// Whether a commit is in flight, and no client waits for other work.
    #[must_use]
    pub fn waits_for_commit_only(&self) -> bool {
        self.storage.log.in_flight() && !self.has_awaited_work()
    }

    /// Returns the number of writes that wait for their evaluation.
    #[must_use]
    pub fn queued_write_count(&self) -> usize {
        self.requests.writes.len()
    }

    /// Returns whether this member leads others, and has entries that are not committed.
    #[must_use]
    pub fn is_replicating(&self) -> bool {
        self.raft.role() == Role::Leader
            && self.raft.commit() < self.storage.log.last_index()
            && self.state.cluster.members_at_head().count() > 1
    }

    pub(super) fn can_read(&self) -> bool {
        self.has_reads() && self.has_auth() && self.has_keys()
    }

    pub(super) fn has_reads(&self) -> bool {
        self.requests.reads.has_work() || self.has_due_v2_waiters() || self.has_due_local_response()
    }

    fn has_awaited_work(&self) -> bool {
        let has_writes = self.has_job()
            || self.state.applier.has_work()
            || (!self.requests.writes.is_empty() && self.write_wait().is_none())
            || self.can_follow_root() && self.may_evaluate();
        has_writes && !self.holds_applies()
            || self.requests.bulk.is_due()
            || !self.requests.writes.is_empty() && self.can_forward()
            || self.can_renew()
            || self.can_read()
            || self.can_identify()
    }

    /// Counts the kinds of work that go on without a client.
    fn background_count(&self) -> usize {
        let has_timers = (self.leases.has_work() || self.has_v2_expiry())
            && !self.stopping
            && self.may_evaluate();
        usize::from(has_timers)
            + usize::from(self.state.reclaiming)
            + usize::from(self.state.keyspace.has_packing())
            + usize::from(self.storage.checkpoints.has_work())
    }

    /// Returns the steps of a turn for this many new requests and messages. Background work takes all that they leave, and each
    /// put waits for several turns. So turns with such work are short while the shard keeps up with its clients.
    pub fn turn_steps(&self, arrivals: usize) -> Steps {
        let background = self.background_count();
        // A checkpoint that holds up reclaim reserves more than a short turn has.
        let is_hurried = self.state.keyspace.changes_pinned() > RECLAIM_UNPAID_CHANGES_MAX
            && self.storage.checkpoints.has_work();
        if background == 0 || is_hurried || self.has_awaited_work() {
            return Steps::new(SLICE_STEPS_MAX);
        }
        Steps::new(
            SLICE_STEPS_MAX
                .min(background * SLICE_BACKGROUND_STEPS + arrivals * SLICE_ARRIVAL_STEPS),
        )
    }

    /// Whether the last commit is durable and nothing on disk says so yet: a seal is due after
    /// [`crate::base::limits::SEAL_IDLE`].
    #[must_use]
    pub fn needs_seal(&self) -> bool {
        self.storage.log.needs_seal() && !self.is_fenced()
    }

    /// Whether everything that was taken is answered, and durable and sealed as far as the disk has
    /// room: what waits for a segment that cannot be made was never acknowledged.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.is_answered() && self.is_at_rest()
    }

    /// Returns whether the process may exit, this long after the stop. Requests that need other members get a limited
    /// time, because those may be gone.
    #[must_use]
    pub fn may_exit(&self, waited: Duration) -> bool {
        self.is_drained()
            || waited.as_secs() >= STOP_SECONDS_MAX && !self.is_alone() && self.is_at_rest()
    }

    /// Returns whether this is the only member of its group.
    #[must_use]
    pub fn is_alone(&self) -> bool {
        matches!(&self.members_at_head()[..], [only] if only.id == self.raft.id())
    }

    /// Returns whether no request is pending.
    #[must_use]
    pub fn is_answered(&self) -> bool {
        self.requests.pending.is_empty() && self.requests.bulk.is_empty()
    }

    /// Whether everything that was appended is durable and sealed, as far as the disk has room and the files exist.
    #[must_use]
    pub fn is_at_rest(&self) -> bool {
        let stuck = self.storage.space.lacks_segment && self.storage.spare.is_none();
        let at_rest = stuck || !(self.storage.log.has_work() || self.storage.log.needs_seal());
        (at_rest && !self.storage.log.in_flight()) || self.has_deleted_files()
    }

    /// Returns whether nothing depends on prompt ticks: a lone leader without requests, leases or periodic work.
    #[must_use]
    pub fn is_dormant(&self) -> bool {
        let settings = &self.settings;
        !self.group.has_peers
            && self.raft.role() == Role::Leader
            && self.state.keyspace.lease_count() == 0
            && self.state.keyspace.v2().earliest_deadline().is_none()
            && self.is_at_rest()
            && self.is_answered()
            && !self.has_work()
            && settings.prefixes.is_empty()
            && settings.auto_compaction.is_none()
    }

    /// Returns whether requests can be answered: this member leads and has committed an entry of its term, or it knows
    /// the leader.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        match self.raft.role() {
            Role::Leader => self.raft.has_committed_in_term(),
            _ => self.raft.leader().is_some(),
        }
    }

    /// Returns whether a member that has started may announce it: it serves, and the member list shows its name. A
    /// learner can be promoted by then, because it has acknowledged the entry with its name.
    #[must_use]
    pub fn has_started(&self) -> bool {
        let is_acknowledged = self.state.cluster.changed_at() <= self.storage.log.durable_index();
        self.is_serving()
            && self.is_listed()
            && (self.raft.role() != Role::Learner || is_acknowledged)
    }

    /// Returns the latest time for the next [`Event::Tick`](super::event::Event::Tick); `None` if any time will do.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        let deadlines = [self.raft.next_deadline(), self.requests.lagging.deadline()];
        let first = deadlines.into_iter().flatten().min();
        first.filter(|_| !self.is_fenced())
    }

    pub fn id(&self) -> ShardId {
        self.settings.shard
    }

    /// Returns how the absence of a leader affects calls that require one.
    #[must_use]
    pub fn leader_loss(&self) -> LeaderLoss {
        self.group.leaderless.loss(&self.raft)
    }

    /// Consensus, for checks from outside.
    #[must_use]
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// Whether leadership is on its way to another member, which may need this one's vote yet.
    #[must_use]
    pub fn is_handing_over(&self) -> bool {
        self.raft.transfer_target().is_some() || self.raft.waits_for_successor()
    }

    /// Whether this member leads others and hands over to none of them.
    #[must_use]
    pub fn may_hand_over(&self) -> bool {
        self.group.has_peers && self.raft.role() == Role::Leader && !self.is_handing_over()
    }

    /// The members of the group, by id, as far as this log goes.
    #[must_use]
    pub fn members_at_head(&self) -> Vec<Member> {
        let members: Vec<Member> = self.state.cluster.members_at_head().cloned().collect();
        // An empty log names no member to get entries from.
        if members.is_empty() {
            let first = self.settings.initial_members.iter();
            return first.chain(&self.settings.contacts).cloned().collect();
        }
        members
    }

    /// Another number whenever they, or where they are, may have changed.
    #[must_use]
    pub fn membership_changes(&self) -> u64 {
        self.state.cluster.head_changes()
    }

    /// This member's own view.
    #[must_use]
    pub fn status(&self) -> Status {
        let size = STORE_FIXED_BYTES + self.state.keyspace.size_bytes();
        let size = i64::try_from(size).unwrap_or(i64::MAX);
        let quota = self
            .settings
            .quota_bytes
            .map_or(i64::MAX, |quota| i64::try_from(quota).unwrap_or(i64::MAX));
        Status {
            db_size_bytes: size,
            db_size_in_use_bytes: size,
            db_size_quota_bytes: quota,
            leader: self.raft.leader().unwrap_or_default(),
            raft_index: self.raft.commit().0,
            raft_term: self.raft.term().0,
            raft_applied_index: self.state.keyspace.committed_index().0,
            alarms: self.with_own_alarm(self.state.cluster.alarms(), None),
            is_learner: self.raft.role() == Role::Learner,
            lacks_vote: !self.raft.may_vote()
                && !self.settings.planted.has(Defect::ReadyWithoutVote),
            is_downgraded: self.state.cluster.is_downgraded(),
        }
    }

    /// The committed keyspace, for checks from outside.
    #[must_use]
    pub fn keyspace(&self) -> &Keyspace {
        &self.state.keyspace
    }

    /// See [`Keyspace::corrupt_value`].
    pub fn corrupt_value(&mut self, key: &[u8], bit: usize) -> bool {
        self.state.keyspace.corrupt_value(key, bit)
    }

    /// Members, alarms and version, for checks from outside.
    #[must_use]
    pub fn cluster(&self) -> &ClusterState {
        &self.state.cluster
    }

    /// The log's end, for checks from outside.
    #[must_use]
    pub fn log(&self) -> &Appender {
        &self.storage.log
    }
}
