//! The work that follows an event: consensus, writes, reads, reclaim, checkpoints, the log and responses.
//!
//! At everyday rates this code is cold at each wake, so a visit to an idle part costs about as much as real work. Most
//! parts are called only if their queue is not empty. No flag is kept for that, so none can be stale.

use super::Shard;
use super::activity::Kind;
use super::event::{Effects, LogEffect, PeerMessage, Refusal};
use super::group::consensus::IncomingEntries;
use super::requests::origin::Origin;
use super::workers::take_pack_jobs;
use crate::base::limits::{
    RECLAIM_UNPAID_CHANGES_MAX, SLICE_AWAITED_CHECKPOINT_STEPS, SLICE_CHECKPOINT_STEPS,
    SLICE_READS_STEPS, SLICE_RECLAIM_STEPS,
};
use crate::base::planted::Defect;
use crate::base::{Index, Instant};
use crate::keyspace::steps::Steps;
use crate::wal::CommitStep;

impl Shard {
    /// Follows each event that was not queued, in phases. Each phase needs the results of those before it.
    ///
    /// Writes, reads, reclaim and checkpoints share the turn, so none stops the others for longer than a turn.
    pub(super) fn upkeep(&mut self, now: Instant, steps: &mut Steps, effects: &mut Effects) {
        self.flush_consensus(now);
        if self.can_identify() {
            self.identify_waiting();
        }
        let [for_reclaim, for_checkpoint, for_reads] = self.reserve_steps(steps);
        // Packing a version takes about twice the steps of its put.
        let for_packing = steps.part(share(
            self.state.keyspace.packing_lags(),
            steps.left() * 3 / 4,
        ));
        self.advance_head(now, steps);
        self.check_rebuilds(now, effects);
        if self.is_fenced() {
            return;
        }
        // What was appended leaves in this turn, and what was evaluated without an entry asks for its round.
        self.flush_consensus(now);
        steps.put_back(for_reads);
        if self.has_reads() {
            self.activity.begin(Kind::Read.into());
            self.run_reads(steps);
            self.activity.end();
        }
        steps.put_back(for_reclaim);
        if self.state.keyspace.holds_compacted() {
            self.end_costly_cursors(now);
        }
        self.follow_quotas();
        self.state.reclaim(steps);
        if self.state.keyspace.snapshot_count() > 0 || self.memory.awaits_snapshots {
            self.limit_snapshots(now);
        }
        steps.put_back(for_packing);
        self.state.pack(steps, &mut effects.jobs);
        steps.put_back(for_checkpoint);
        self.drive_checkpoints(now, steps, effects);
        if self.group.compare.is_some() {
            self.compare_digest(now, effects);
        }
        if self.is_fenced() {
            return;
        }
        let settled = self.raft.commit().min(self.storage.log.durable_index());
        self.delays.note_settled(settled, now);
        self.drive_log(now, effects);
        self.release();
        if !self.is_root() {
            self.ask_root();
        }
        let earlier = effects.answers.len();
        self.deliver(now, effects);
        self.requests.bulk.observe(&effects.answers[earlier..], now);
    }

    /// Carries out the decisions of consensus.
    fn flush_consensus(&mut self, now: Instant) {
        self.raft.flush(now, &mut self.outputs);
        if !self.outputs.is_empty() {
            self.follow_raft(IncomingEntries::default());
        }
        self.follow_timing();
        self.settle_reads();
    }

    /// Sets steps aside for reclaim, for the checkpoint and for reads, so that writes cannot take them all.
    fn reserve_steps(&mut self, steps: &mut Steps) -> [Steps; 3] {
        let checkpoints = &self.storage.checkpoints;
        // What a checkpoint keeps from being freed grows with every write.
        let is_awaited = self.state.keyspace.changes_pinned() > RECLAIM_UNPAID_CHANGES_MAX
            && checkpoints.is_pinned_lowest(&mut self.state.keyspace);
        let checkpoint_steps = if is_awaited || checkpoints.is_outrun(&self.state.keyspace) {
            SLICE_AWAITED_CHECKPOINT_STEPS
        } else {
            SLICE_CHECKPOINT_STEPS
        };
        [
            share(self.state.reclaiming, SLICE_RECLAIM_STEPS),
            share(checkpoints.has_work(), checkpoint_steps),
            share(self.can_read(), SLICE_READS_STEPS),
        ]
        .map(|share| steps.part(share))
    }

    /// Turns queued writes into entries at a leader, and into forwards at a follower.
    fn advance_head(&mut self, now: Instant, steps: &mut Steps) {
        self.retry_baseline();
        if self.storage.repair.is_due() {
            self.repair_log();
        }
        // Before any lease can expire.
        self.run_renewals(steps);
        if !self.holds_applies() {
            self.evaluate_writes(steps);
        }
        self.activity.end();
        self.decide_cut_writes();
        self.limit_acknowledgements();
        if self.raft.may_change() {
            self.change_members();
        }
        if self.requests.members.has_moves() {
            self.move_leader(now);
        }
        // Responses that leave make room for what is forwarded.
        if self.requests.forwards.has_answered() {
            self.release_forwards();
        }
        self.retry_closed_forwards();
        if !self.requests.writes.is_empty() {
            self.forward_writes(now);
        }
    }

    /// Sends, receives and writes checkpoints, and releases the log that they cover.
    fn drive_checkpoints(&mut self, now: Instant, steps: &mut Steps, effects: &mut Effects) {
        self.drive_transfers(now);
        if self.storage.checkpoints.incoming.is_receiving() {
            self.receive_checkpoint(now, steps);
            if let Some(received) = self.storage.checkpoints.incoming.keyspace_mut() {
                take_pack_jobs(received, &mut effects.jobs);
            }
        }
        self.write_checkpoint(steps, effects);
        self.release_log(now, effects);
        if !self.requests.backups.is_empty() {
            self.answer_backups();
        }
    }

    /// Starts reads whose round is confirmed and whose index is committed here.
    fn settle_reads(&mut self) {
        let committed = if self.settings.planted.has(Defect::ReadBeforeCaughtUp) {
            Index(u64::MAX)
        } else {
            self.state.keyspace.committed_index()
        };
        let its_term = || self.raft.log().term_at(committed);
        self.requests.reads.settle(committed, its_term);
        self.end_lag();
    }

    fn drive_log(&mut self, now: Instant, effects: &mut Effects) {
        if self.awaits_stored_level() && !self.settings.planted.has(Defect::StoredBeforeIdentity) {
            self.waits_for_file(now);
        } else if !self.storage.log.in_flight() {
            match self.storage.log.commit() {
                CommitStep::Nothing => {}
                CommitStep::Commit(commit) => {
                    if self.settings.planted.has(Defect::AcknowledgedBeforeSync) {
                        self.raft.log_durable(commit.last_index, &mut self.outputs);
                        self.follow_raft(IncomingEntries::default());
                    }
                    self.sync_begins(now);
                    effects.log.push(LogEffect::Commit(commit));
                }
                CommitStep::OpenSegment(_) => match self.storage.spare.take() {
                    Some(spare) => {
                        self.sync_begins(now);
                        let opening = self.storage.log.open_segment(spare);
                        effects.log.push(LogEffect::OpenSegment(opening));
                    }
                    // After a cut, the first durable commit must be the one with which the log begins anew.
                    None if self.storage.space.lacks_segment
                        && !self.group.known.just_cut
                        && let Some(seal) = self.storage.log.overtaking_seal() =>
                    {
                        self.sync_begins(now);
                        effects.log.push(LogEffect::Commit(seal));
                    }
                    None => self.waits_for_file(now),
                },
            }
        }
        effects.log.extend(self.storage.request_segment());
    }

    /// Sends the responses that nothing holds up any more.
    pub(super) fn release(&mut self) {
        let keyspace = &self.state.keyspace;
        let (committed, reclaimed) = (keyspace.committed_index(), keyspace.reclaimed_through());
        let raft = &self.raft;
        let has = |member, index| {
            let progress = raft.progress(member);
            progress.is_some_and(|progress| progress.matched >= index)
        };
        self.requests
            .release(committed, reclaimed, raft.term(), has);
        self.release_renewals();
        // A checkpoint that came in this turn may hold the index that some of these wait for.
        if self.requests.forwards.has_answered() {
            self.release_forwards();
        }
    }

    /// Hands the responses and messages of this event to the driver.
    fn deliver(&mut self, now: Instant, effects: &mut Effects) {
        if !self.requests.outgoing.is_empty() {
            self.route_responses(effects);
        }
        self.sharding.deliver(effects);
        if self.group.sending.has_lagging() {
            self.send_lagging(&mut effects.log_reads);
        }
        let admission_version = (
            self.membership_changes(),
            self.raft.peer_incarnations_version(),
            self.state.cluster.changed_at(),
        );
        if self.group.admission_version != Some(admission_version) {
            self.group.admission_version = Some(admission_version);
            effects.admission = Some(self.admission());
        }
        let changes = self.membership_changes();
        self.group
            .send(&self.raft, changes, now, &mut effects.messages);
        if !self.notices.is_empty() {
            effects.notices.append(&mut self.notices);
        }
        if let Some(known) = self.group.begin_storing() {
            effects.known_members = Some(known);
        }
        if self.awaits_stored_level()
            && let Some(level) = self.storage.level.begin_storing()
        {
            effects.store_level = Some(level);
        }
        effects.end = self.end;
    }

    fn route_responses(&mut self, effects: &mut Effects) {
        let now = self.requests.pending.now;
        for response in self.requests.outgoing.drain(..) {
            match response.to {
                Origin::Client(ticket) if self.sharding.is_spread(ticket) => self
                    .sharding
                    .root_answered(response.into_answer(ticket, now)),
                Origin::Client(ticket) => effects.answers.push(response.into_answer(ticket, now)),
                // That member finds the outcome in its log, or another leader's.
                Origin::Member { term: Some(_), .. }
                    if matches!(
                        response.result,
                        Err(Refusal::TimedOut | Refusal::TimedOutBy(_))
                    ) => {}
                Origin::Member {
                    member, request, ..
                } => {
                    // A removed member gets no more entries, so its response must not wait for an entry.
                    // The request may be its own removal.
                    let is_removed = self.state.cluster.is_removed(member);
                    let result = match response.result {
                        // The refusal speaks of this member, and the client has reached another.
                        Err(Refusal::FilesDeleted) => Err(Refusal::Corrupt),
                        result => result,
                    };
                    let message = PeerMessage::Forwarded {
                        request,
                        index: if is_removed { Index(0) } else { response.index },
                        header: response.header,
                        result,
                    };
                    self.group.messages.push((member, message));
                }
            }
        }
    }
}

/// Returns the steps reserved for a kind of work; zero while there is none.
fn share(has_work: bool, steps: usize) -> usize {
    if has_work { steps } else { 0 }
}
