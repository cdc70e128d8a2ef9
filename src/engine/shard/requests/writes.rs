//! Writes that wait: to be evaluated at the head, or to be sent to the leader.
//!
//! They take their turns in the order of arrival. A write that comes back without an effect, because the leadership has
//! moved, goes ahead of those that arrived later. Owns the limits of the queue.

use std::collections::{BTreeMap, VecDeque};

use super::origin::Origin;
use super::pending::RequestKey;
use super::size::request_cost_bytes;
use crate::base::limits::{SHARD_MEMBERS_WRITES_BYTES_MAX, SHARD_QUEUE_REQUESTS_MAX};
use crate::keyspace::Keyspace;
use crate::keyspace::index::prefetch::PREFETCH_KEYS_MAX;
use crate::shard::event::{Caller, WriteRequest};
use crate::shard::state::entry::ForwardId;

/// Write and the name of its pending request. Not `Clone`: only its owner may queue it again or respond to it.
#[derive(Debug)]
pub(crate) struct QueuedWrite<R = WriteRequest> {
    pub(crate) key: RequestKey,
    pub(crate) caller: Caller,
    pub(crate) request: R,
    /// Name of the write in the log, if the member that forwarded it looks for it there.
    pub(crate) forward: Option<ForwardId>,
    /// Bytes that count towards the limit for other members; zero if the client is one of this member.
    pub(crate) member_bytes: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Writes {
    /// Writes that came back, ahead of all others.
    returned: BTreeMap<RequestKey, QueuedWrite>,
    waiting: VecDeque<QueuedWrite>,
    /// Writes at the front of `waiting` whose keys were prefetched.
    prefetched: usize,
    /// Bytes of the writes that other members forwarded.
    members_bytes: u64,
}

impl Writes {
    pub(crate) fn len(&self) -> usize {
        self.returned.len() + self.waiting.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether one more write may wait. Clients of this member are bounded by what their connections may hold; those of
    /// other members have no connection here. The limit for them is soft: a single write is always accepted.
    pub(crate) fn has_room(&self, origin: &Origin, request: &WriteRequest) -> bool {
        let bytes = self.members_bytes + member_bytes(origin, request);
        let fits = self.members_bytes == 0 || bytes <= SHARD_MEMBERS_WRITES_BYTES_MAX;
        self.len() < SHARD_QUEUE_REQUESTS_MAX && fits
    }

    /// Appends a write that has arrived just now. The caller has checked that there is room.
    pub(crate) fn push(
        &mut self,
        key: RequestKey,
        origin: &Origin,
        caller: Caller,
        request: WriteRequest,
    ) {
        let member_bytes = member_bytes(origin, &request);
        self.members_bytes += member_bytes;
        self.waiting.push_back(QueuedWrite {
            key,
            caller,
            request,
            forward: origin.forward_id(),
            member_bytes,
        });
    }

    /// Takes back a write that has had no effect. There is room for every write that was accepted once.
    pub(crate) fn put_back(&mut self, write: QueuedWrite) {
        self.members_bytes += write.member_bytes;
        let before = self.returned.insert(write.key, write);
        assert!(before.is_none(), "a write came back twice");
    }

    /// Prefetches the keys of the next writes in batches. Called before each evaluation.
    pub(crate) fn prefetch(&mut self, keyspace: &Keyspace) {
        if self.prefetched == 0 && self.waiting.len() > 1 {
            self.prefetched = self.waiting.len().min(PREFETCH_KEYS_MAX);
            let next = self.waiting.range(..self.prefetched);
            keyspace.prefetch(next.filter_map(|write| match &write.request {
                WriteRequest::Put(put) => Some(&put.key[..]),
                WriteRequest::Txn(txn) => Some(&txn.compare.first()?.range.key[..]),
                _ => None,
            }));
        }
        self.prefetched = self.prefetched.saturating_sub(1);
    }

    /// Next write.
    pub(crate) fn first(&self) -> Option<&QueuedWrite> {
        let returned = self.returned.first_key_value().map(|(_, write)| write);
        returned.or_else(|| self.waiting.front())
    }

    #[inline]
    pub(crate) fn pop(&mut self) -> Option<QueuedWrite> {
        self.members_bytes -= self.first()?.member_bytes;
        match self.returned.is_empty() {
            true => self.waiting.pop_front(),
            false => self.returned.pop_first().map(|(_, write)| write),
        }
    }

    /// Removes the writes that other members forwarded, and returns their names.
    pub(crate) fn remove_forwarded(&mut self) -> Vec<RequestKey> {
        if self.members_bytes == 0 {
            return Vec::new();
        }
        let mut removed = Vec::new();
        self.retain(|write| {
            let is_removed = write.member_bytes > 0;
            removed.extend(is_removed.then_some(write.key));
            !is_removed
        });
        removed
    }

    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&QueuedWrite) -> bool) {
        let members_bytes = &mut self.members_bytes;
        let mut keep = |write: &QueuedWrite| {
            let keep = keep(write);
            if !keep {
                *members_bytes -= write.member_bytes;
            }
            keep
        };
        self.returned.retain(|_, write| keep(write));
        self.waiting.retain(keep);
    }
}

fn member_bytes(origin: &Origin, request: &WriteRequest) -> u64 {
    match origin {
        Origin::Client(_) => 0,
        Origin::Member { .. } => request_cost_bytes(request),
    }
}

#[cfg(test)]
mod tests {
    use super::super::pending::{Awaits, Pending, PendingRequest};
    use super::*;
    use crate::base::{Instant, MemberId};
    use crate::shard::event::AlarmRequest;

    const WRITE: WriteRequest = WriteRequest::Alarm(AlarmRequest::Nothing);
    const ORIGIN: Origin = Origin::Member {
        member: MemberId(1),
        request: 1,
        term: None,
    };

    /// Goal: a write that comes back has its place again, whatever the order in which writes do, and the bytes that count
    /// are those of the writes that wait.
    #[test]
    fn writes_keep_their_order() {
        let mut pending = Pending::default();
        let mut keys = || {
            pending.insert(PendingRequest {
                begun: Default::default(),
                origin: ORIGIN,
                deadline: Instant(1),
                awaits: Awaits::Evaluation,
            })
        };
        let keys: Vec<RequestKey> = (0..6).map(|_| keys()).collect();
        let mut writes = Writes::default();
        for &key in &keys[..5] {
            writes.push(key, &ORIGIN, Caller::Anonymous, WRITE);
        }
        let mut taken = [writes.pop(), writes.pop(), writes.pop()];
        writes.push(keys[5], &ORIGIN, Caller::Anonymous, WRITE);
        for back in [1, 2, 0] {
            writes.put_back(taken[back].take().unwrap());
        }
        assert_eq!(writes.first().map(|write| write.key), Some(keys[0]));
        writes.retain(|write| write.key > keys[1]);
        assert_eq!(writes.members_bytes, 4 * member_bytes(&ORIGIN, &WRITE));
        let popped: Vec<RequestKey> = std::iter::from_fn(|| writes.pop())
            .map(|write| write.key)
            .collect();
        assert_eq!(popped, keys[2..]);
        assert!(writes.is_empty());
        assert_eq!(writes.members_bytes, 0);
    }

    /// Goal: the writes that other members forwarded can be taken out, and those of own clients stay.
    #[test]
    fn forwarded_writes_can_be_removed() {
        let mut pending = Pending::default();
        let own = Origin::Client(crate::shard::event::Ticket {
            core: 0,
            connection: 0,
            generation: 0,
            request: 0,
        });
        let mut writes = Writes::default();
        let mut keys = Vec::new();
        for origin in [own, ORIGIN, own] {
            let key = pending.insert(PendingRequest {
                begun: Default::default(),
                origin,
                deadline: Instant(1),
                awaits: Awaits::Evaluation,
            });
            writes.push(key, &origin, Caller::Anonymous, WRITE);
            keys.push(key);
        }
        assert_eq!(writes.remove_forwarded(), [keys[1]]);
        assert_eq!(writes.remove_forwarded(), []);
        assert_eq!(writes.pop().map(|write| write.key), Some(keys[0]));
    }
}
