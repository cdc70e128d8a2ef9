//! Requests of a connection that wait for memory, and may block its other streams.
//!
//! Flow control covers one hop. A proxy takes the bytes of waiting streams until its buffer is full, and then neither booked
//! messages nor renewals arrive. So if uploads stall, each waiting request gets a window, or is rejected.
//!
//! A ping rules out a slow link or a paused peer: a blocked proxy responds with no upload bytes ahead of the pong.

use std::task::Context;
use std::time::Duration;

use kontiki_engine::base::Instant;
use kontiki_runtime::io::core_clock::Sleep;

use super::pages::PageStreams;
use super::streams::Connection;
use crate::budget::Share;
use crate::budget::fairness::Groups;
use crate::calls::edge::Edge;
use crate::calls::table::Calls;
use crate::limits::EDGE_LOAN_DELAY;

/// Uploaded bytes from which a round is no stall. One slow client of a proxy must not hide a blocked one.
const ROUND_BYTES_MIN: usize = 128 << 10;
/// Successive stalled rounds after which a connection is blocked.
const BLOCKED_ROUNDS: u32 = 10;
/// Time for which it counts as blocked. Further requests of the same burst would block it again.
const BLOCKED_TIME: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Backlog {
    /// End of the present round.
    timer: Option<Sleep>,
    /// Bytes of this round for large requests that have their memory.
    uploaded_bytes: usize,
    /// Set from a ping until such bytes arrive ahead of its pong.
    is_link_idle: bool,
    stalled_rounds: u32,
    blocked_until: Instant,
    /// Set if waiting requests borrow. New ones do so at once: in HAProxy, each of them blocks all others.
    pub(super) lends: bool,
    /// Set if a request gets its window even without a loan.
    pub(super) drains: bool,
}

impl Backlog {
    pub(super) fn note_upload(&mut self, size: usize, connection: &Connection) {
        self.uploaded_bytes += size;
        self.is_link_idle &= !connection.awaits_pong();
    }

    pub(super) fn poll(
        &mut self,
        edge: &Edge,
        calls: &mut Calls<Connection>,
        pages: &mut PageStreams,
        cx: &mut Context<'_>,
    ) {
        let has_waiting = calls.waits_for(Share::Calls) || pages.has_waiting();
        let mut is_first = self.timer.is_none();
        if is_first && !has_waiting && self.uploaded_bytes == 0 {
            return;
        }
        while is_first || edge.clock.fires(&mut self.timer, EDGE_LOAN_DELAY, cx) {
            let now = edge.clock.now();
            let address = edge.budget.uploads(Groups::of(calls.client.address, None));
            if self.uploaded_bytes > 0 {
                address.advanced.store(now);
            }
            if !std::mem::take(&mut is_first) {
                let is_uploading = calls.is_uploading() || pages.is_uploading();
                if !(has_waiting || is_uploading && edge.budget.is_contended(Share::Calls)) {
                    *self = Backlog::default();
                    return;
                }
                self.end_round(is_uploading, &mut calls.sink);
            }
            if self.stalled_rounds >= BLOCKED_ROUNDS && self.lends {
                self.blocked_until = now + BLOCKED_TIME;
                // A connection with a single waiting request cannot see the stall that it causes.
                if now.since(address.advanced.load()) >= BLOCKED_ROUNDS * EDGE_LOAN_DELAY {
                    address.blocked_until.store(self.blocked_until);
                }
            }
            let waiting = Vec::from_iter(calls.queued(Share::Calls));
            self.drains = now < self.blocked_until
                || waiting.len() <= 1 && now < address.blocked_until.load();
            self.lends |= self.drains;
            for (slot, size) in waiting.into_iter().filter(|_| self.lends) {
                if self.stalled_rounds == 0 || !calls.pass_stalled(slot, size) {
                    calls.lend(slot, self.drains);
                }
            }
        }
        if self.lends {
            pages.lend(&mut calls.sink, self.drains);
        }
    }

    fn end_round(&mut self, is_uploading: bool, connection: &mut Connection) {
        let is_slow = std::mem::take(&mut self.uploaded_bytes) < ROUND_BYTES_MIN;
        self.lends = is_slow && (!is_uploading || self.is_link_idle && !connection.awaits_pong());
        if !(is_slow && is_uploading && self.is_link_idle) {
            self.stalled_rounds = 0;
        }
        self.stalled_rounds += u32::from(self.lends && is_uploading);
        if !connection.awaits_pong() {
            self.is_link_idle = is_uploading;
        }
        if is_uploading {
            connection.probe();
        }
    }
}
