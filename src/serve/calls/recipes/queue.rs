//! Queue of a lock or an election: one key for each lease, of which the oldest has its turn.
//!
//! A search for the oldest key, or for the next older one, reads the whole queue. But any older key proves that a call has
//! to wait. So a new call first waits for the key of the previous call on its core, and searches only once that is gone.

use std::collections::btree_map::Entry;

use bytes::Bytes;
use futures_lite::future::or;
use kontiki_engine::base::LeaseId;
use kontiki_engine::keyspace::request::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, KeyRange, KeyValue, PutRequest,
    RangeRequest, RequestOp, ResponseOp, SortOrder, SortTarget, TxnRequest, TxnResponse,
};
use kontiki_engine::shard::event::{Header, LeaseRequest, Request};
use kontiki_etcd::api::lease;
use kontiki_etcd::api::pb::etcdserverpb::watch_create_request::FilterType;
use kontiki_etcd::api::status::{self, Status};

use super::{Run, transaction_response};
use crate::calls::ask::ShardClient;
use crate::limits::{RECIPE_LEASE_SECONDS, RECIPE_LEAVE_TIME_MAX, RECIPE_RENEWAL};

/// Place in a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Place {
    queue: KeyRange,
    pub(super) key: Bytes,
    /// Revision that created the key.
    pub(super) revision: i64,
    /// Value that the key had before, if the lease was in the queue already.
    pub(super) value_before: Option<Bytes>,
    /// Set if no older key was in the queue.
    is_first: bool,
    /// Key of the previous call on this core, if it was in the queue at `revision`.
    previous: Option<Bytes>,
}

/// Lease of a call.
pub(super) struct CallLease {
    pub(super) id: LeaseId,
    /// Way to the shard for the renewals, if the client has left the lease to the server.
    renewals: Option<ShardClient>,
}

/// Returns the keys of a queue: all below `name/`.
pub(super) fn queue(name: &[u8]) -> KeyRange {
    KeyRange {
        key: [name, b"/"].concat().into(),
        // The character after the slash.
        range_end: [name, b"0"].concat().into(),
    }
}

/// Returns the key of a lease in a queue. Clients compute it, too.
fn key(queue: &KeyRange, lease: LeaseId) -> Bytes {
    let sign = if lease.0 < 0 { "-" } else { "" };
    let lease = format!("{sign}{:x}", lease.0.unsigned_abs());
    [&*queue.key, lease.as_bytes()].concat().into()
}

pub(super) fn only(key: &Bytes) -> KeyRange {
    KeyRange {
        key: key.clone(),
        range_end: Bytes::new(),
    }
}

/// Returns the request for the oldest key of a queue.
pub(super) fn oldest(queue: &KeyRange) -> RangeRequest {
    RangeRequest {
        range: queue.clone(),
        limit: 1,
        sort_order: SortOrder::Ascend,
        sort_target: SortTarget::Create,
        ..RangeRequest::default()
    }
}

/// Returns a transaction with one change that takes effect if a key was created by this revision, and still exists.
pub(super) fn if_created(key: &Bytes, revision: i64, change: RequestOp) -> TxnRequest {
    TxnRequest {
        compare: vec![created_by(key, revision)],
        success: vec![change],
        failure: Vec::new(),
    }
}

fn created_by(key: &Bytes, revision: i64) -> Compare {
    Compare {
        range: only(key),
        result: CompareResult::Equal,
        target: CompareTarget::CreateRevision(revision),
    }
}

pub(super) fn deletion(key: &Bytes) -> DeleteRangeRequest {
    DeleteRangeRequest {
        range: only(key),
        prev_kv: false,
    }
}

/// Returns the transaction that puts a key into a queue, unless it is there. It reads the oldest key, or for a new one
/// the key `previous`.
fn joining(
    queue: &KeyRange,
    key: &Bytes,
    previous: Option<&Bytes>,
    lease: LeaseId,
    value: Bytes,
) -> TxnRequest {
    let read = |key| RangeRequest {
        range: only(key),
        ..RangeRequest::default()
    };
    let (own, older) = (read(key), previous.map_or_else(|| oldest(queue), read));
    let put = PutRequest {
        key: key.clone(),
        value,
        lease,
        ..PutRequest::default()
    };
    TxnRequest {
        // Zero for a key that does not exist.
        compare: vec![created_by(key, 0)],
        success: vec![RequestOp::Put(put), RequestOp::Range(older)],
        failure: vec![RequestOp::Range(own), RequestOp::Range(oldest(queue))],
    }
}

/// Returns the place that a transaction of [`joining`] has found or made.
fn joined(
    queue: KeyRange,
    key: Bytes,
    previous: Option<Bytes>,
    header: &Header,
    response: TxnResponse,
) -> Option<Place> {
    let [own, older] = response.responses.try_into().ok()?;
    let (older, previous) = (first(older), previous.filter(|_| response.succeeded));
    let created = older.map(|older| older.create_revision);
    let (revision, value_before) = if response.succeeded {
        (header.revision, None)
    } else {
        let own = first(own)?;
        (own.create_revision, Some(own.value.expand()))
    };
    Some(Place {
        queue,
        key,
        revision,
        value_before,
        is_first: previous.is_none() && created.is_none_or(|created| created == revision),
        previous: previous.filter(|_| created.is_some()),
    })
}

/// Returns the first key of the response to a read.
fn first(response: ResponseOp) -> Option<KeyValue> {
    match response {
        ResponseOp::Range { response, .. } => response.kvs.into_iter().next(),
        _ => None,
    }
}

/// Returns the transaction that reads the next older key in the queue, and the place itself.
fn looking(place: &Place) -> TxnRequest {
    let older = RangeRequest {
        range: place.queue.clone(),
        limit: 1,
        sort_order: SortOrder::Descend,
        sort_target: SortTarget::Create,
        max_create_revision: place.revision - 1,
        keys_only: true,
        ..RangeRequest::default()
    };
    let own = RangeRequest {
        range: only(&place.key),
        keys_only: true,
        ..RangeRequest::default()
    };
    TxnRequest {
        success: vec![RequestOp::Range(older), RequestOp::Range(own)],
        ..TxnRequest::default()
    }
}

impl Run {
    /// Runs a call with its lease: that of the client, or a new one, which ends if the call fails.
    pub(super) async fn with_lease<T>(
        &self,
        id: i64,
        call: impl AsyncFnOnce(&CallLease) -> Result<T, Status>,
    ) -> Result<T, Status> {
        let lease = self.lease(id).await?;
        let result = call(&lease).await;
        if let Some((queue, key)) = self.queued.take()
            && let Entry::Occupied(last) = self.edge.recipes.last_in_queue.borrow_mut().entry(queue)
            && *last.get() == key
        {
            last.remove();
        }
        if result.is_err() && lease.renewals.is_some() {
            self.clean_up(LeaseRequest::Revoke(lease.id).into()).await;
        }
        result
    }

    async fn lease(&self, id: i64) -> Result<CallLease, Status> {
        if id != 0 {
            return Ok(CallLease {
                id: LeaseId(id),
                renewals: None,
            });
        }
        let id = lease::random_id(self.edge.random());
        let grant = LeaseRequest::Grant {
            id,
            ttl_seconds: RECIPE_LEASE_SECONDS,
        };
        self.ask(grant.into()).await?;
        Ok(CallLease {
            id,
            renewals: Some(
                ShardClient::new(self.edge.clone(), self.shard.caller.clone())
                    .serving(self.shard.source.clone()),
            ),
        })
    }

    /// Joins a queue, or finds the place of the lease there.
    pub(super) async fn join(
        &self,
        name: &[u8],
        lease: &CallLease,
        value: Bytes,
    ) -> Result<(Header, Place), Status> {
        let queue = queue(name);
        let key = key(&queue, lease.id);
        let last = &self.edge.recipes.last_in_queue;
        let previous = last.borrow_mut().insert(queue.key.clone(), key.clone());
        let previous = previous.filter(|previous| *previous != key);
        self.queued.set(Some((queue.key.clone(), key.clone())));
        let transaction = joining(&queue, &key, previous.as_ref(), lease.id, value);
        let (header, response) = self.change(transaction).await?;
        let place = joined(queue, key, previous, &header, response);
        Ok((header, place.ok_or(status::WRONG_ANSWER)?))
    }

    /// Waits for the turn of a place. Returns none if it was the first one from the start, otherwise the header of the last
    /// read, and whether the place is still there. Leaves the queue if the call ends before.
    pub(super) async fn take_turn(
        &self,
        place: &Place,
        lease: &CallLease,
    ) -> Result<Option<(Header, bool)>, Status> {
        let turn = self.until_ended(async {
            if place.is_first {
                return Ok(None);
            }
            let waiting = async { self.wait(place).await.map(Some) };
            or(self.keep_alive(lease), waiting).await
        });
        let turn = turn.await;
        // A lease that had its turn before this call keeps it. The end of the server's own lease takes the place away.
        let had_turn = place.is_first && place.value_before.is_some();
        if turn.is_err() && !had_turn && lease.renewals.is_none() {
            self.leave(place).await;
        }
        turn
    }

    async fn wait(&self, place: &Place) -> Result<(Header, bool), Status> {
        if let Some(previous) = &place.previous {
            self.next_changes(only(previous), place.revision + 1, &[FilterType::Noput])
                .await?;
        }
        loop {
            let looked = self.insist(looking(place).into()).await?;
            let (header, response) = transaction_response(looked)?;
            let [older, own] = <[ResponseOp; 2]>::try_from(response.responses)
                .map_err(|_| status::WRONG_ANSWER)?;
            let Some(older) = first(older) else {
                return Ok((header, first(own).is_some()));
            };
            // Only the next older key: its end wakes one call, and not all that wait.
            let range = only(&older.key);
            self.next_changes(range, header.revision + 1, &[FilterType::Noput])
                .await?;
        }
    }

    /// Renews a lease that the client has left to the server, until the call has its turn.
    async fn keep_alive<T>(&self, lease: &CallLease) -> T {
        let Some(shard) = &lease.renewals else {
            return std::future::pending().await;
        };
        loop {
            self.edge.clock.sleep(RECIPE_RENEWAL).await;
            // The next renewal makes up for a failed one.
            let _ = shard
                .ask(LeaseRequest::KeepAlive(vec![lease.id]).into())
                .await;
        }
    }

    /// Takes a place out of its queue.
    pub(super) async fn leave(&self, place: &Place) {
        let deletion = RequestOp::DeleteRange(deletion(&place.key));
        // Another call may have joined with the same lease since.
        let transaction = if_created(&place.key, place.revision, deletion);
        self.clean_up(transaction.into()).await;
    }

    /// Asks for a change that no client waits for. Without success within a limited time, the end of the lease makes up for it.
    async fn clean_up(&self, request: Request) {
        let late = async {
            self.edge.clock.sleep(RECIPE_LEAVE_TIME_MAX).await;
        };
        let cleaning = async {
            let _ = self.insist(request).await;
        };
        or(cleaning, late).await;
    }
}

#[cfg(test)]
mod tests {
    use kontiki_engine::keyspace::request::RangeResponse;

    use super::*;

    /// Goal: keys are those that client libraries compute, and all of a queue are in its range.
    #[test]
    fn keys() {
        let check = |name: &[u8], lease: i64, expected: &[u8]| {
            let queue = queue(name);
            let key = key(&queue, LeaseId(lease));
            assert_eq!(key, expected);
            assert!(queue.key < key && key < queue.range_end);
        };
        check(b"l", 0x4770_a1fb_5ed2_c406, b"l/4770a1fb5ed2c406");
        check(b"", 1, b"/1");
        check(b"\xff", -5, b"\xff/-5");
        check(b"l/m", i64::MIN, b"l/m/-8000000000000000");
    }

    /// Goal: the oldest key has its turn, and a lease that joins again keeps the place that it had.
    #[test]
    fn places() {
        let header = Header {
            revision: 9,
            ..Header::default()
        };
        let range = |created: &[i64]| ResponseOp::Range {
            revision: 9,
            response: RangeResponse {
                kvs: (created.iter())
                    .map(|create_revision| KeyValue {
                        create_revision: *create_revision,
                        value: "v".into(),
                        ..KeyValue::default()
                    })
                    .collect(),
                ..RangeResponse::default()
            },
        };
        let check = |succeeded: bool, own: &[i64], oldest: i64, expected: (i64, bool, bool)| {
            let response = TxnResponse {
                succeeded,
                responses: vec![range(own), range(&[oldest])],
            };
            let place = joined(queue(b"l"), Bytes::new(), None, &header, response).unwrap();
            let was_there = place.value_before.is_some();
            assert_eq!((place.revision, was_there, place.is_first), expected);
        };
        check(true, &[], 9, (9, false, true));
        check(true, &[], 7, (9, false, false));
        check(false, &[7], 7, (7, true, true));
        check(false, &[7], 5, (7, true, false));
        // Without the previous key, other older ones may still exist. A lease that joins again has read the oldest.
        for (succeeded, older, expected) in [
            (true, &[8][..], (false, true)),
            (true, &[], (false, false)),
            (false, &[7], (true, false)),
        ] {
            let response = TxnResponse {
                succeeded,
                responses: vec![range(&[7]), range(older)],
            };
            let previous = Some("l/1".into());
            let place = joined(queue(b"l"), Bytes::new(), previous, &header, response).unwrap();
            assert_eq!((place.is_first, place.previous.is_some()), expected);
        }
        let nothing = TxnResponse::default();
        assert_eq!(
            joined(queue(b"l"), Bytes::new(), None, &header, nothing),
            None
        );
    }
}
