//! Calls that have run out of time. A connection looks for them at each tick, unless all its calls rest.

use kontiki_engine::base::{Instant, ShardId};
use kontiki_engine::shard::event::Caller;
use kontiki_etcd::api::method::{Method, Shape};
use kontiki_etcd::api::status;

use super::{CALLS_FULL, Calls, LISTINGS_FULL, Sink, WRITES_FULL};
use crate::budget::Share;
use crate::budget::stall::{Stall, StallClock};
use crate::calls::call::{Call, State};

/// Last progress of any call of a connection. On a slow link, a single call may wait long for its turn.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) uploads: StallClock,
    pub(super) responses: Instant,
    /// Responses that leave in pieces.
    pub(super) pages: Instant,
    /// Calls that have got their memory after a wait.
    pub(super) admissions: Instant,
}

/// Verdicts on a whole connection, at one tick.
#[derive(Clone, Copy)]
struct Stalls {
    sends_nothing: bool,
    reads_nothing: bool,
    reads_no_page: bool,
}

impl Progress {
    fn stalls(&mut self, now: Instant) -> Stalls {
        Stalls {
            sends_nothing: self.uploads.read(true, now).is_long(),
            reads_nothing: Stall(now.since(self.responses)).is_long(),
            reads_no_page: Stall(now.since(self.pages)).is_long(),
        }
    }
}

impl<S: Sink> Calls<S> {
    /// Returns whether calls may wait for other calls of this connection.
    pub(crate) fn has_waiting(&self) -> bool {
        !self.queues.is_unused()
    }

    /// Returns the time until which the calls need no tick, because each only waits for an event that wakes its connection.
    /// `None` if a call needs ticks. Visits all calls otherwise.
    pub(crate) fn rests_until(&self) -> Option<Instant> {
        let mut until = Instant(u64::MAX);
        for (_, call) in &self.calls {
            if !is_resting(call) || is_named(call) && self.lacks_user() {
                return None;
            }
            until = until.min(call.deadline.unwrap_or(until));
            // Watch streams end by the shards of their watches.
            if call.needs_leader && !matches!(call.state, State::Stream(_)) {
                if self.edge.ends_leaderless_streams(ShardId::ROOT) {
                    return None;
                }
                self.edge.watches.wake_connections_without_leader();
            }
        }
        Some(until)
    }

    /// Ends calls after their deadline, those with stalled clients, and streams that lack the leader that they require.
    ///
    /// `is_alive` is set if the client responds to pings. Only then a stalled call is in the way of its connection's other
    /// calls. A client that pauses as a whole is only in the way of other connections.
    pub(crate) fn end_late(&mut self, is_alive: bool, now: Instant) {
        self.now = now;
        let is_leaderless = self.edge.ends_leaderless_streams(ShardId::ROOT);
        self.restore_windows();
        if let Some(&slot) = self.find(is_named).last() {
            self.find_user(slot);
        }
        let stalls = self.progress.stalls(now);
        for slot in self.find(|_| true) {
            let is_stalled = self.is_stalled(slot, stalls, is_alive);
            let call = &self.calls[slot as usize];
            let is_late = call.deadline.is_some_and(|deadline| deadline <= now);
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
                State::Receiving(_) if is_late => self.end(slot, &status::DEADLINE_EXCEEDED),
                _ if is_stalled => self.park_or_abandon(slot),
                State::Queued(queued) => self.end_if_overdue(slot, queued.share, stalls),
                State::Sending(_) | State::Large(_) | State::Passed(_)
                    if is_late && has_unsent(call) =>
                {
                    self.abandon(slot)
                }
                // The shard or the relay has the deadline.
                State::Waiting | State::Cancelled | State::Passed(_) => {}
                State::Recipe(call) if is_late => call.recipe.end(status::DEADLINE_EXCEEDED),
                _ if is_late => self.end(slot, &status::DEADLINE_EXCEEDED),
                // The watches decide when a client that reads nothing holds too much.
                State::Stream(stream) => {
                    if let Some(status) = self.edge.watches.aborted(stream.number) {
                        self.end(slot, &status);
                    }
                }
                _ => {}
            }
        }
    }

    /// Reads the stall clock of a call. Returns whether its time is over.
    fn is_stalled(&mut self, slot: u32, stalls: Stalls, is_alive: bool) -> bool {
        let (call, now) = (&self.calls[slot as usize], self.now);
        let is_needed =
            |share| self.edge.budget.is_contended(share) || is_alive && self.waits_for(share);
        let relay = self
            .relay
            .as_ref()
            .filter(|_| matches!(call.state, State::Passed(_)));
        let (owes_progress, is_in_the_way, reason) = if has_unsent(call) {
            let is_in_the_way = match call.state {
                _ if call.is_write => false,
                // Reads that wait for a turn of their own connection just keep waiting.
                State::Large(_) => stalls.reads_no_page && is_needed(Share::Listings),
                State::Sending(_) => {
                    stalls.reads_nothing
                        && call.held.0 == Share::Listings
                        && is_needed(Share::Listings)
                }
                _ => relay.is_some_and(|relay| relay.is_full()),
            };
            // A passed watch may stay unread, as any watch. A call in the line waits for its turn on a busy link.
            let owes =
                (relay.is_none() || is_in_the_way) && (!call.in_line || stalls.reads_nothing);
            (owes, is_in_the_way, "a client does not read its responses")
        } else {
            let owes = call.is_uploading()
                || matches!(call.state, State::Receiving(_))
                || relay.is_some_and(|relay| relay.lacks_message(slot));
            let is_in_the_way =
                call.is_uploading() && stalls.sends_nothing && is_needed(Share::Calls);
            (
                owes && !self.is_held_back(),
                is_in_the_way,
                "a client does not send the rest of its request",
            )
        };
        let stall = self.calls[slot as usize].stall.read(owes_progress, now);
        if is_in_the_way && stall.is_long() {
            self.note_overload(reason);
        }
        stall.is_fatal(is_in_the_way)
    }

    /// Ends a queued call at its deadline. Without one, the queues may stand still for as long as a request may take.
    fn end_if_overdue(&mut self, slot: u32, share: Share, stalls: Stalls) {
        let call = &self.calls[slot as usize];
        let is_sending = share == Share::Calls && !stalls.sends_nothing;
        let since = call.asked.max(self.progress.admissions);
        let (end, status) = match call.deadline {
            Some(deadline) => (deadline, status::DEADLINE_EXCEEDED),
            None if is_sending => return,
            None => (
                since + self.edge.config.request_timeout,
                status::TOO_MANY_REQUESTS,
            ),
        };
        if end <= self.now {
            self.note_overload(match share {
                Share::Calls => CALLS_FULL,
                Share::Writes => WRITES_FULL,
                _ => LISTINGS_FULL,
            });
            self.end(slot, &status);
        }
    }

    /// Ends a stalled call. An unused stream stays, but leaves the budget of requests.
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

fn is_named(call: &Call) -> bool {
    matches!(call.caller, Caller::Token(_) | Caller::User(_))
}

/// Returns whether a call has nothing to send, and its client owes nothing.
fn is_resting(call: &Call) -> bool {
    match &call.state {
        State::Stream(stream) => stream.body.frame.is_empty(),
        State::Watching(body) => body.frame.is_empty(),
        State::KeepAlives(stream) => stream.body.frame.is_empty() && stream.renewals.is_empty(),
        State::Recipe(recipe) => recipe.body.frame.is_empty(),
        _ => call.is_unused_stream() && call.held.0 == Share::Watches,
    }
}

/// Returns whether a call has bytes to send. Watches and locks have their own limits.
fn has_unsent(call: &Call) -> bool {
    let body = match &call.state {
        State::Sending(body) => body,
        State::Large(large) => &large.1,
        State::Passed(passed) => &passed.1,
        State::KeepAlives(stream) => &stream.body,
        State::Recipe(recipe) if call.method == Method::Snapshot => &recipe.body,
        _ => return false,
    };
    !body.frame.is_empty()
}
