//! Reads without a round, at a leader that may lag behind a follower.
//!
//! A follower may commit a write and respond before its leader knows of the commit (`raft/durable_notice.rs`). A leader
//! of etcd never lags, so clients expect it to have every acknowledged write: in a serializable read, in a hash, and
//! before a watch from "now". These requests wait until the leader has committed its notices.
//!
//! A leader that is cut off never learns of the commit. So a request waits for one heartbeat interval at most, and then
//! sees what is committed here. Probes and status never wait.

use std::collections::VecDeque;

use super::pending::RequestKey;
use crate::base::{Index, Instant};
use crate::keyspace::walk::version_scan::ScanRequest;
use crate::shard::Shard;
use crate::shard::event::{Caller, LocalRequest, ReadRequest};

/// Requests that wait, in the order of their arrival. They count towards the limit of waiting reads.
#[derive(Default)]
pub(crate) struct DelayedReads(VecDeque<Waiting>);

struct Waiting {
    index: Index,
    until: Instant,
    key: RequestKey,
    caller: Caller,
    request: Delayed,
}

pub(super) enum Delayed {
    Read(ReadRequest),
    Backup(LocalRequest),
}

impl DelayedReads {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the time at which the first request stops waiting.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.0.front().map(|first| first.until)
    }

    pub(super) fn retain(&mut self, keep: impl Fn(RequestKey) -> bool) {
        self.0.retain(|waiting| keep(waiting.key));
    }
}

/// Returns whether a read without a round shows a client the newest state.
pub(super) fn shows_newest(request: &ReadRequest, caller: &Caller) -> bool {
    match request {
        ReadRequest::Range(_) | ReadRequest::Txn(_) | ReadRequest::V2(_) => {
            !request.is_probe(caller)
        }
        // Only the first request of a watch asks for the far future.
        ReadRequest::Changes(changes) => changes.from == i64::MAX,
        ReadRequest::Versions(request) => matches!(request, ScanRequest::Begin(_)),
        _ => false,
    }
}

impl Shard {
    /// Starts a request as soon as this member has committed what a follower may have.
    pub(super) fn start_after_lag(&mut self, key: RequestKey, caller: Caller, request: Delayed) {
        let index = self.raft.notified();
        // New watches get their responses in order.
        if index <= self.state.keyspace.committed_index() && self.requests.lagging.0.is_empty() {
            return self.start_delayed(key, caller, request);
        }
        self.requests.lagging.0.push_back(Waiting {
            index,
            until: self.requests.pending.now + self.raft.wanted_timeouts().heartbeat,
            key,
            caller,
            request,
        });
    }

    /// Starts the requests whose index is committed, or whose time is over.
    pub(in crate::shard) fn end_lag(&mut self) {
        let (committed, now) = (
            self.state.keyspace.committed_index(),
            self.requests.pending.now,
        );
        let is_due = |first: &mut Waiting| first.index <= committed || first.until <= now;
        while let Some(first) = self.requests.lagging.0.pop_front_if(is_due) {
            self.start_delayed(first.key, first.caller, first.request);
        }
    }

    fn start_delayed(&mut self, key: RequestKey, caller: Caller, request: Delayed) {
        match request {
            Delayed::Read(read) => self.requests.reads.start(key, caller, read),
            Delayed::Backup(request) => self.start_backup(key, caller, request),
        }
    }
}
