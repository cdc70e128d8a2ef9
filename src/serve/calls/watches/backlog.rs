//! Back-pressure on writers whose changes cause more events than the core can send.
//!
//! A put costs microseconds, and its events for a thousand watches a millisecond. Without back-pressure these watches would fall
//! behind for as long as the writers go on. So while watches wait for this core, its writes to keys with many watches wait too.
//! Other requests pass them. A client that reads slowly causes no backlog: its watches wait for the client.

use std::cell::Cell;

use kontiki_engine::base::Instant;
use kontiki_engine::keyspace::request::{RequestOp, TxnRequest};
use kontiki_engine::shard::event::WriteRequest;

use super::hub::Hub;
use crate::calls::edge::Edge;
use crate::limits::{WATCH_BACKLOG_GRACE, WATCH_FAN_OUT_MIN, WATCH_WRITE_DELAY_MAX};

/// Events that the core has yet to send to clients with room for them.
#[derive(Default)]
pub(super) struct Backlog {
    state: Cell<State>,
    /// Set while live watches wait for changes that the core has received.
    has_batches: Cell<bool>,
}

#[derive(Clone, Copy, Default)]
enum State {
    #[default]
    Absent,
    /// The backlog began at this time, and may end by itself.
    Young(Instant),
    /// Writes wait, since this time at most.
    Delaying(Instant),
}

impl Backlog {
    /// Returns whether a write has to wait. The first key of a deleted range stands for all.
    pub(super) fn delays(&self, hub: &Hub, write: &WriteRequest) -> bool {
        let is_popular = |key: &[u8]| {
            let live = self
                .has_batches
                .get()
                .then(|| hub.index.count(key, WATCH_FAN_OUT_MIN));
            live.unwrap_or(0) + hub.queued.count(key, WATCH_FAN_OUT_MIN) >= WATCH_FAN_OUT_MIN
        };
        matches!(self.state.get(), State::Delaying(_))
            && match write {
                WriteRequest::Put(put) => is_popular(&put.key),
                WriteRequest::DeleteRange(deletion) => is_popular(&deletion.range.key),
                WriteRequest::Txn(txn) => changes_any(txn, &is_popular),
                _ => false,
            }
    }

    /// Notes whether there is a backlog. Releases the delayed writes if there is none, or if they have waited too long.
    pub(super) fn update(&self, edge: &Edge, hub: &Hub, has_batches: bool) {
        self.has_batches.set(has_batches);
        let is_present = has_batches || !hub.queued.is_empty();
        let next = match (self.state.get(), is_present.then(|| edge.clock.now())) {
            (_, None) => State::Absent,
            (State::Absent, Some(now)) => State::Young(now),
            (State::Young(since), Some(now)) if now.since(since) < WATCH_BACKLOG_GRACE => return,
            (State::Delaying(since), Some(now)) if now.since(since) < WATCH_WRITE_DELAY_MAX => {
                return;
            }
            (_, Some(now)) => State::Delaying(now),
        };
        if let State::Delaying(_) = self.state.replace(next) {
            edge.router.release_delayed();
        }
    }
}

fn changes_any(txn: &TxnRequest, wanted: &impl Fn(&[u8]) -> bool) -> bool {
    let mut operations = txn.success.iter().chain(&txn.failure);
    operations.any(|operation| match operation {
        RequestOp::Range(_) => false,
        RequestOp::Put(put) => wanted(&put.key),
        RequestOp::DeleteRange(deletion) => wanted(&deletion.range.key),
        RequestOp::Txn(nested) => changes_any(nested, wanted),
    })
}
