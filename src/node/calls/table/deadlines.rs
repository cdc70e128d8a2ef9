//! Calls that have run out of time. A connection looks for them at each tick.

use std::time::Duration;

use kontiki_engine::base::{Instant, ShardId};
use kontiki_engine::shard::event::Caller;
use kontiki_etcd::api::method::Shape;
use kontiki_etcd::api::status;

use super::{Calls, Sink};
use crate::budget::Share;
use crate::budget::semaphore::Semaphore;
use crate::calls::call::{Call, State};
use crate::limits::{EDGE_STALL_MS_MAX, EDGE_STALL_MS_SHORT};

impl<S: Sink> Calls<S> {
    /// Ends calls after their deadline, those with stalled clients, and streams that lack the leader that they require.
    pub(crate) fn end_late(&mut self, now: Instant) {
        self.now = now;
        let stall = Duration::from_millis(EDGE_STALL_MS_MAX);
        let is_leaderless = self.edge.ends_leaderless_streams(ShardId::ROOT);
        let is_upload_in_the_way = self.edge.budget.is_half_full(Share::Calls)
            && !self.is_held_back()
            && now.since(self.windows.last_large) >= Duration::from_millis(EDGE_STALL_MS_SHORT);
        // On a slow link, a response may wait long for its turn although the client reads.
        let reads_nothing = now.since(self.last_sent) >= Duration::from_millis(EDGE_STALL_MS_SHORT);
        let is_contended = self.edge.turns.is_contended()
            || self
                .page_turns
                .as_deref()
                .is_some_and(Semaphore::is_contended);
        let is_hoarding = reads_nothing && self.edge.budget.is_contended(Share::Listings, now);
        self.restore_windows();
        let is_named = |call: &Call| matches!(call.caller, Caller::Token(_) | Caller::User(_));
        if let Some(&slot) = self.find(is_named).last() {
            self.find_user(slot);
        }
        for slot in self.find(|_| true) {
            let call = &self.calls[slot as usize];
            let is_late = call.deadline.is_some_and(|deadline| deadline <= now);
            let is_stalled = now.since(call.touched) >= stall;
            let is_slow = now.since(call.touched) >= Duration::from_millis(EDGE_STALL_MS_SHORT);
            let is_in_the_way = is_slow && (is_contended || is_hoarding) && !call.is_write;
            let lacks_leader =
                is_leaderless && call.needs_leader && call.method.shape() != Shape::Unary;
            let should_move = call
                .moves_at
                .is_some_and(|loss| self.edge.config.leaders.has_reached(ShardId::ROOT, loss));
            match &call.state {
                // Watch streams end by the shards of their watches.
                State::Receiving(_) | State::Watching(_) if lacks_leader => {
                    self.end(slot, &status::NO_LEADER);
                }
                State::KeepAlives(stream) if lacks_leader && stream.body.frame.is_empty() => {
                    self.end(slot, &status::NO_LEADER);
                }
                State::KeepAlives(stream) if should_move && stream.renewals.is_asking() => {
                    self.end(slot, &status::RENEW_ELSEWHERE);
                }
                State::Recipe(call) if lacks_leader => call.recipe.end(status::NO_LEADER),
                // The shard has the deadline, and responds.
                State::Waiting | State::Cancelled => {}
                State::Queued(queued) => self.end_if_overdue(slot, queued.share),
                State::Receiving(assembler)
                    if is_slow && is_upload_in_the_way && assembler.received_bytes() > 0 =>
                {
                    self.note_overload("a client does not send the rest of its request");
                    self.abandon(slot);
                }
                // The relay has the deadline.
                State::Passed(passed) => {
                    let is_unread = !passed.1.frame.is_empty()
                        && (is_late
                            || is_slow && self.relay.as_ref().is_some_and(|relay| relay.is_full()));
                    let is_unsent = (is_stalled
                        || is_slow && is_upload_in_the_way && passed.0.received_bytes() > 0)
                        && self
                            .relay
                            .as_ref()
                            .is_some_and(|relay| relay.lacks_message(slot));
                    if is_unread || is_unsent {
                        self.abandon(slot);
                    }
                }
                State::Large(large)
                    if !large.1.frame.is_empty() && (is_late || is_stalled || is_in_the_way) =>
                {
                    self.abandon(slot);
                }
                State::Large(_) if is_late => self.end(slot, &status::DEADLINE_EXCEEDED),
                State::Large(_) => {}
                State::Stream(_) if is_late => self.end(slot, &status::DEADLINE_EXCEEDED),
                // The watches decide when a client that reads nothing holds too much.
                State::Stream(stream) => {
                    if let Some(status) = self.edge.watches.aborted(stream.number) {
                        self.end(slot, &status);
                    }
                }
                State::KeepAlives(_) if is_late => self.end(slot, &status::DEADLINE_EXCEEDED),
                State::KeepAlives(stream) if !stream.body.frame.is_empty() && is_stalled => {
                    self.abandon(slot);
                }
                State::KeepAlives(_) => {}
                State::Recipe(call) if is_late => call.recipe.end(status::DEADLINE_EXCEEDED),
                State::Recipe(_) => {}
                // The shard has the deadline.
                State::Backup(backup) if backup.messages.is_none() => {}
                State::Backup(_) if is_late => self.end(slot, &status::DEADLINE_EXCEEDED),
                State::Backup(backup) if !backup.body.frame.is_empty() && is_stalled => {
                    self.abandon(slot);
                }
                State::Backup(_) => {}
                State::Sending(_) if is_slow && is_hoarding && call.held.0 == Share::Listings => {
                    self.note_overload("a client does not read its responses");
                    self.abandon(slot);
                }
                State::Sending(_) if is_late || is_stalled => self.abandon(slot),
                State::Receiving(_) if !is_late && is_stalled => self.park_or_abandon(slot),
                State::Receiving(_) | State::Watching(_) if is_late => {
                    self.end(slot, &status::DEADLINE_EXCEEDED);
                }
                State::Receiving(_) | State::Watching(_) | State::Sending(_) => {}
            }
        }
    }

    /// Ends a call whose message does not come. An unused stream stays, but leaves the budget of requests.
    fn park_or_abandon(&mut self, slot: u32) {
        let call = &self.calls[slot as usize];
        let is_parked = matches!(call.held.0, Share::Watches);
        if !call.is_unused_stream() {
            self.abandon(slot);
        } else if is_parked || self.has_room(Share::Watches, call.held.1) {
            self.account(slot, Share::Watches, call.held.1);
        } else {
            self.refuse(
                slot,
                "watches and unused streams exceed their memory budget",
            );
        }
    }
}
