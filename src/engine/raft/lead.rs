//! The leader's side of the log: replication to each follower, and commits (Raft paper, sections 5.3 and 5.4.2;
//! dissertation, section 10.2.1 for pipelining).

use std::collections::{BTreeMap, BTreeSet};

use super::Raft;
use super::message::{
    Append, AppendResponse, AppendResult, Body, Entries, Heartbeat, HeartbeatResponse, Matched,
    Standing,
};
use super::progress::{Progress, ProgressState};
use super::quorum::majority_value;
use super::transfer::Transfer;
use super::types::{Output, Position, Role, StepDown};
use crate::base::planted::Defect;
use crate::base::{Index, Instant, MemberId, Term};

/// State of a leader in one term.
#[derive(Debug, Default)]
pub(super) struct Leading {
    /// Index of its first entry of this term.
    pub(super) first_index: Index,
    /// One for every other member, learners included.
    pub(super) progress: BTreeMap<MemberId, Progress>,
    /// Highest index of any durable notice.
    pub(super) notified: Index,
    /// Time of the last commit, or of the first entry after it.
    pub(super) commit_moved: Instant,
    /// Time of the last roll call.
    pub(super) roll_called: Instant,
    pub(super) heartbeat_due: Instant,
    /// End of a time in which followers could not respond in time: this leader was paused, or its heartbeats were slower.
    pub(super) excused: Instant,
    pub(super) has_resumed: bool,
    /// Highest index that could not be read from the log.
    pub(super) unreadable: Index,
    pub(super) transfer: Option<Transfer>,
    /// Members that were asked to take over and did not. Others are asked first.
    pub(super) declined: BTreeSet<MemberId>,
    /// Voters that would lead badly. They come last as successors.
    pub(super) unfit: BTreeSet<MemberId>,
    /// Set once a successor was asked to campaign in this term: the leader's lease is void from then on.
    pub(super) lease_forfeited: bool,
    /// Index of the entry that removes a member, and that member.
    pub(super) leaving: Option<(Index, MemberId)>,
}

impl Leading {
    pub(super) fn new(
        others: impl IntoIterator<Item = MemberId>,
        last: Index,
        now: Instant,
    ) -> Leading {
        let follower = |id| (id, Progress::new(last.next(), now));
        Leading {
            first_index: last.next(),
            progress: others.into_iter().map(follower).collect(),
            commit_moved: now,
            heartbeat_due: now,
            ..Leading::default()
        }
    }
}

impl Raft {
    /// Returns the position of the next entry; `None` unless this member leads and is not handing over.
    #[must_use]
    pub fn next_position(&self) -> Option<(Term, Index)> {
        let appends = self.role == Role::Leader && self.leading.transfer.is_none();
        appends.then(|| (self.hard_state.term, self.terms.last_index().next()))
    }

    /// Appends the entry that the caller has put into the log at [`Self::next_position`]. It becomes durable later, and
    /// is sent with the next [`Self::flush`].
    ///
    /// # Panics When this member does not lead: a follower appends only what its leader sends.
    pub fn append(&mut self, size_bytes: u64) -> (Term, Index) {
        assert_eq!(self.role, Role::Leader, "only a leader appends");
        if self.terms.last_index() == self.hard_state.commit {
            self.leading.commit_moved = self.now;
        }
        let term = self.hard_state.term;
        (term, self.terms.append(term, size_bytes))
    }

    /// Returns whether this leader has uncommitted entries, and has committed none for an election timeout.
    #[must_use]
    pub fn is_commit_stalled(&self) -> bool {
        self.role == Role::Leader
            && self.terms.last_index() > self.hard_state.commit
            && self.now.since(self.leading.commit_moved) >= self.silence_max()
    }

    /// Notes that the log no longer holds the entries up to `index`, because a checkpoint covers them. Followers that
    /// need them get the checkpoint.
    ///
    /// # Panics When they are not committed.
    pub fn log_released(&mut self, index: Index) {
        assert!(
            index <= self.hard_state.commit,
            "released {index} above the commit index {}",
            self.hard_state.commit
        );
        self.terms.release(index);
    }

    /// Notes that entries for a follower are still being read from the log, so their acknowledgement is not overdue.
    /// Called with every event for as long as that is so.
    pub fn log_read_in_progress(&mut self, to: MemberId) {
        if let Some(progress) = self.leading.progress.get_mut(&to) {
            progress.is_reading_log = true;
        }
    }

    /// Notes that an entry that a follower needs is damaged on disk. The follower gets a checkpoint instead.
    pub fn log_unreadable(&mut self, to: MemberId, index: Index, outputs: &mut Vec<Output>) {
        self.leading.unreadable = self.leading.unreadable.max(index);
        if let Some(progress) = self.leading.progress.get_mut(&to)
            && progress.state != ProgressState::Checkpoint
        {
            progress.wait_for_checkpoint();
            outputs.push(Output::NeedsCheckpoint { to });
        }
    }

    /// Notes the end of the transfer that [`Output::NeedsCheckpoint`] asked for. `index` is the position of the
    /// installed checkpoint. `None` is a failed transfer, which is asked for again at the next flush.
    pub fn checkpoint_sent(&mut self, to: MemberId, index: Option<Index>) {
        if let Some(progress) = self.leading.progress.get_mut(&to)
            && progress.state == ProgressState::Checkpoint
        {
            let next = index.map_or(progress.next, Index::next);
            progress.probe_from(next);
        }
    }

    /// Returns whether this member leads, and a majority keeps up without the `absent` voters: each of them has the commit
    /// index durable. False during a hand-over, because its successor needs all entries.
    #[must_use]
    pub fn commits_without(&self, absent: impl Fn(MemberId) -> bool) -> bool {
        if self.next_position().is_none() {
            return false;
        }
        let commit = self.hard_state.commit;
        let keeps_up = self.each_voter(self.durable >= commit, |progress| {
            progress.state == ProgressState::Replicate && progress.counted_match() >= commit
        });
        let voters = self.membership().voters.iter().zip(keeps_up);
        majority_value(voters.map(|(&voter, keeps_up)| keeps_up && !absent(voter)))
    }

    /// Starts over with a follower whose connection is new: what was in flight may be lost.
    pub(super) fn on_follower_disconnected(&mut self, peer: MemberId) {
        if let Some(progress) = self.leading.progress.get_mut(&peer)
            && progress.state != ProgressState::Checkpoint
        {
            progress.probe_from(progress.next);
        }
    }

    /// Sends heartbeats, and steps down when no majority follows any more.
    pub(super) fn tick_leader(&mut self, outputs: &mut Vec<Output>) {
        if self.check_quorum && self.has_lost_quorum() {
            return self.on_quorum_lost(outputs);
        }
        if self.has_stalled_links() {
            return self.step_down(StepDown::EntriesStalled, outputs);
        }
        if self.is_blocked_by_own_log() {
            return self.step_down(StepDown::EntryUnreadable, outputs);
        }
        self.abandon_expired_transfer(outputs);
        if self.leading.heartbeat_due <= self.now {
            self.leading.heartbeat_due = self.now + self.heartbeat_interval;
            self.probe_silent_followers(outputs);
            self.send_heartbeats(outputs);
        }
    }

    /// Returns whether no majority responded in time (dissertation, section 6.2): clients must not wait for a leader
    /// without followers. A pause of this leader is excused once.
    fn has_lost_quorum(&mut self) -> bool {
        let heard =
            majority_value(self.each_voter(self.now, |progress| progress.last_heard_counted));
        if self.was_paused(self.leading.heartbeat_due) && self.leading.excused <= heard {
            self.leading.excused = self.now;
        }
        // Followers that miss this leader elect another by themselves. A short timeout would only depose a leader
        // whose round trip has grown.
        self.now.since(heard.max(self.leading.excused)) > self.timeout_ceiling()
    }

    /// Returns the sending time of the newest heartbeat that a majority has answered; zero for none.
    #[must_use]
    pub fn quorum_heartbeat_answered(&self) -> Instant {
        majority_value(self.each_voter(self.now, |progress| progress.heartbeat_answered))
    }

    /// Stops leading without a new term, and lets the other members campaign first.
    pub(super) fn step_down(&mut self, why: StepDown, outputs: &mut Vec<Output>) {
        self.role = Role::Follower;
        self.leading = Leading::default();
        self.reads.abandon();
        outputs.push(Output::SteppedDown(why));
        self.set_leader(None, outputs);
        self.campaign_after(2 * self.disk_timeout());
    }

    /// Returns a value for each voter: `own` for this member, `of` its progress for the others.
    pub(super) fn each_voter<'a, T: Copy + Default + 'a>(
        &'a self,
        own: T,
        of: impl Fn(&Progress) -> T + 'a,
    ) -> impl Iterator<Item = T> + 'a {
        self.membership().voters.iter().map(move |id| {
            if *id == self.id {
                own
            } else {
                self.leading.progress.get(id).map_or_else(T::default, &of)
            }
        })
    }

    /// Asks each follower that acknowledged nothing since the last heartbeat, with entries in flight, whether it has
    /// them. If they were lost, it rejects this probe and they are sent again.
    fn probe_silent_followers(&mut self, outputs: &mut Vec<Output>) {
        for to in self.others() {
            let progress = self.progress_of(to);
            let moved = progress.has_progressed || progress.is_reading_log;
            let silent =
                progress.state == ProgressState::Replicate && progress.is_waiting() && !moved;
            progress.has_progressed = false;
            progress.is_reading_log = false;
            if !silent {
                continue;
            }
            let prev = Index(progress.next.0 - 1);
            let Some(term) = self.terms.term_at(prev) else {
                // The follower may lack entries that were released meanwhile: probe from where the log begins now.
                let first = self.terms.base().index.next();
                self.progress_of(to).probe_from(first);
                continue;
            };
            let append = Append {
                prev: Position { term, index: prev },
                entries: Entries::default(),
                commit: self.hard_state.commit,
                probe: true,
            };
            self.send(to, Body::Append(append), outputs);
        }
    }

    /// Sends a heartbeat to every follower, with the read round in progress.
    pub(super) fn send_heartbeats(&mut self, outputs: &mut Vec<Output>) {
        for (&to, progress) in &self.leading.progress {
            let commit = if self.planted.has(Defect::CommitUnverified) {
                self.hard_state.commit
            } else {
                heartbeat_commit(progress, self.hard_state.commit)
            };
            let heartbeat = Heartbeat {
                commit,
                sent: self.now,
                context: self.reads.context(),
                digest: self.digest.filter(|digest| digest.index <= commit),
            };
            self.send(to, Body::Heartbeat(heartbeat), outputs);
        }
    }

    /// Sends every follower as many entries as its window allows, or a new commit index alone.
    pub(super) fn send_appends(&mut self, outputs: &mut Vec<Output>) {
        let last = self.terms.last_index();
        let commit = self.hard_state.commit;
        let is_informed = |progress: &Progress| {
            progress.has_all(last, commit) && self.due_notice(progress).is_none()
        };
        if self.leading.progress.values().all(is_informed) {
            return;
        }
        for to in self.others() {
            while self.send_append(to, last, commit, outputs) {}
            self.send_durable_notice(to, outputs);
        }
    }

    /// Sends one message, and returns whether there may be more to send.
    fn send_append(
        &mut self,
        to: MemberId,
        last: Index,
        commit: Index,
        outputs: &mut Vec<Output>,
    ) -> bool {
        let windows = self.windows;
        let progress = self.progress_of(to);
        let Some(budget_bytes) = progress.budget_bytes(&windows) else {
            return false;
        };
        let probe = progress.state != ProgressState::Replicate;
        if progress.has_all(last, commit) {
            return false;
        }
        let withheld = probe && progress.lost_entries;
        let is_repeated = probe && progress.has_probed;
        let mut prev = Index(progress.next.0 - 1);
        if withheld {
            // The log is not kept for this follower. Any later position can also tell whether its entries are back.
            prev = prev.max(self.terms.base().index);
        }
        let Some(term) = self.terms.term_at(prev) else {
            self.progress_of(to).wait_for_checkpoint();
            outputs.push(Output::NeedsCheckpoint { to });
            return false;
        };
        let entries = if withheld || is_repeated {
            Entries::default()
        } else {
            self.terms.entries_after(prev, budget_bytes)
        };
        let append = Append {
            prev: Position { term, index: prev },
            entries,
            commit,
            probe,
        };
        let progress = self.progress_of(to);
        progress.sent(append.last(), append.entries.size_bytes);
        progress.sent_commit = commit;
        let more = !probe && progress.next <= last;
        self.send(to, Body::Append(append), outputs);
        more
    }

    pub(super) fn on_append_response(
        &mut self,
        from: MemberId,
        response: AppendResponse,
        outputs: &mut Vec<Output>,
    ) {
        if !self.note_response(from, response.standing) {
            return;
        }
        match response.result {
            AppendResult::Accepted(matched) => self.on_accepted(from, matched, outputs),
            AppendResult::Rejected { prev, hint } => self.on_rejected(from, prev, hint, outputs),
        }
    }

    /// Notes the response of a follower, and returns whether it is one. A follower that rebuilds its damaged log no
    /// longer has what it acknowledged before.
    fn note_response(&mut self, from: MemberId, standing: Standing) -> bool {
        let now = self.now;
        let Some(progress) = self.leading.progress.get_mut(&from) else {
            return false;
        };
        progress.last_heard = now;
        let counts = standing == Standing::Whole;
        if progress.is_counted && !counts {
            progress.matched = Index(0);
            progress.heartbeat_acked = Instant(0);
            progress.lost_entries = false;
        }
        progress.is_counted = counts;
        progress.has_responded = counts;
        if counts {
            progress.last_heard_counted = now;
        }
        true
    }

    fn on_accepted(&mut self, from: MemberId, matched: Matched, outputs: &mut Vec<Output>) {
        let (base, last) = (self.terms.base().index, self.terms.last_index());
        // Agreement cannot reach beyond the end of the log.
        if matched.durable.max(matched.verified) > last {
            return;
        }
        let progress = self.progress_of(from);
        if progress.state == ProgressState::Checkpoint {
            if matched.verified < base {
                return;
            }
            progress.probe_from(matched.verified.next());
        }
        progress.accepted(matched);
        self.advance_commit(outputs);
    }

    /// Tries again before the last position at which the two logs can agree. Skips whole terms (Raft paper, end of
    /// section 5.3).
    fn on_rejected(
        &mut self,
        from: MemberId,
        prev: Index,
        hint: Position,
        outputs: &mut Vec<Output>,
    ) {
        let agree = if hint.index < self.terms.base().index {
            hint.index
        } else {
            self.terms.last_not_above(hint).index
        };
        let progress = self.progress_of(from);
        if !progress.is_counted {
            // Acknowledgements that do not count may be lost again.
            progress.matched = progress.matched.min(Index(prev.0.saturating_sub(1)));
        }
        let stale = match progress.state {
            // A follower takes back an acknowledgement only if its disk lied or an older copy of its directory is in
            // place. It gets no entries until it rebuilds. An empty append asks it again after the next heartbeat;
            // asking at once would loop as fast as the link allows.
            ProgressState::Probe { .. } => {
                prev.next() != progress.next || prev <= progress.matched || progress.lost_entries
            }
            ProgressState::Replicate => prev <= progress.matched,
            ProgressState::Checkpoint => true,
        };
        if !stale {
            progress.probe_from(agree.next().min(prev));
        }
        // Whether this responds to the latest probe and not to an older one.
        let asked =
            matches!(progress.state, ProgressState::Probe { .. }) && prev.next() == progress.next;
        let acknowledged = progress.matched;
        if asked && prev <= acknowledged && !std::mem::replace(&mut progress.lost_entries, true) {
            outputs.push(Output::FollowerLostEntries {
                member: from,
                acknowledged,
            });
            // The follower learns of its loss from a heartbeat, and this leader may fail before the next one.
            self.send_heartbeats(outputs);
        }
    }

    pub(super) fn on_heartbeat_response(
        &mut self,
        from: MemberId,
        response: HeartbeatResponse,
        outputs: &mut Vec<Output>,
    ) {
        if !self.note_response(from, response.standing) {
            return;
        }
        // Only an entry of this term proves that the follower's log ends like this one. Behind a shorter common part it
        // may have another membership in force, without leases.
        let lease_since = self.memberships.index().max(self.leading.first_index);
        let (now, roll_called) = (self.now, self.leading.roll_called);
        let progress = self.progress_of(from);
        progress.is_present = progress.is_counted && response.sent >= roll_called;
        if let ProgressState::Probe { waiting } = &mut progress.state {
            *waiting &= progress.is_reading_log;
        }
        progress.heartbeat_answered = progress.heartbeat_answered.max(response.sent.min(now));
        // A follower promises not to vote only if it knows that leases are on.
        if progress.is_counted && progress.matched >= lease_since && response.sent <= now {
            progress.heartbeat_acked = progress.heartbeat_acked.max(response.sent);
        }
        progress.verified = response.matched.verified;
        let known = progress.matched;
        if response.matched.durable > known {
            self.on_accepted(from, response.matched, outputs);
        } else if response.matched.verified < known
            && progress.state == ProgressState::Replicate
            && response.sent >= progress.matched_at
        {
            // The follower restarted and has not compared its log with this one yet. An earlier heartbeat proves
            // nothing, because acknowledgements can overtake its response.
            progress.probe_from(known.next());
        }
        // The follower may have begun to count with this response.
        self.advance_commit(outputs);
        if let Some(context) = response.context {
            self.on_read_confirmation(from, context, response.matched.verified, outputs);
        }
    }

    /// Commits what a majority has durable. Only an entry of the present term is committed by counting, and commits all
    /// entries before it (Raft paper, section 5.4.2).
    pub(super) fn advance_commit(&mut self, outputs: &mut Vec<Output>) {
        let index = self.majority_durable();
        if index > self.hard_state.commit && self.is_of_own_term(index) {
            self.leading.commit_moved = self.now;
            self.commit_to(index, outputs);
        }
    }

    /// Returns the highest index that a majority of voters has durable. This member counts if it is a voter, with its
    /// own durable log.
    fn majority_durable(&self) -> Index {
        if self.planted.has(Defect::CommittedByOne) {
            return self.durable;
        }
        majority_value(self.each_voter(self.durable, Progress::counted_match))
            .max(self.durable_alone())
    }

    /// Highest index that this member commits by itself because it is the only committed voter. That includes the entry
    /// that gives a second member a vote: no log without that entry can win an election. The new voter has entries of
    /// this member or none, and is not elected without this member's vote. So the request is answered before the new
    /// voter has started, and `etcdctl member add` can print how to start it.
    fn durable_alone(&self) -> Index {
        let voters = &self.memberships.committed(self.hard_state.commit).voters;
        if voters.len() == 1 && voters.contains(&self.id) {
            self.durable.min(self.memberships.index())
        } else {
            Index(0)
        }
    }

    /// Returns whether this leader has committed in its term, and is a majority together with one follower.
    pub(super) fn is_quorum_with(&self, follower: MemberId) -> bool {
        let voters = self.membership().voters.iter();
        self.has_committed_in_term()
            && majority_value(voters.map(|voter| [self.id, follower].contains(voter)))
    }

    pub(super) fn is_of_own_term(&self, index: Index) -> bool {
        self.terms.term_at(index) == Some(self.hard_state.term)
            || self.planted.has(Defect::OlderTermCommitted)
    }

    /// Adds and drops followers by the membership in force.
    pub(super) fn sync_progress_with_membership(&mut self) {
        if self.role != Role::Leader {
            return;
        }
        let others = self.others();
        self.leading.progress.retain(|id, _| others.contains(id));
        let next = self.terms.last_index().next();
        for id in others {
            let now = self.now;
            let joins = || Progress::new(next, now);
            self.leading.progress.entry(id).or_insert_with(joins);
        }
    }

    pub(super) fn progress_of(&mut self, id: MemberId) -> &mut Progress {
        self.leading
            .progress
            .get_mut(&id)
            .expect("a leader knows every other member")
    }
}

/// Returns the commit index for a heartbeat. Heartbeats overtake appends, so it never exceeds the entries that the
/// follower is known to have. The follower also relies on that to [notice a loss](super::rebuild).
fn heartbeat_commit(progress: &Progress, commit: Index) -> Index {
    commit.min(progress.matched)
}
