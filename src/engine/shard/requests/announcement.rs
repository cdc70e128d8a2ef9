//! A leader's notice to a follower that it begins a large forwarded write.
//!
//! A follower sends its forwards without an entry to the next leader. If one of them caused the failure, it would stop
//! that leader too. So the notice leaves one turn before the evaluation, and the follower does not send that write
//! again. Writes of a few keys cost no notice: their work has a small bound.

use super::pending::RequestKey;
use crate::base::Index;
use crate::base::limits::UNANNOUNCED_KEYS_MAX;
use crate::keyspace::Keyspace;
use crate::keyspace::request::{RequestOp, TxnRequest};
use crate::shard::Shard;
use crate::shard::event::{Header, LeaseRequest, PeerMessage, Refusal, WriteRequest};

/// Weight of one operation, beside its keys.
const OPERATION_KEYS: usize = 15;

/// The last write that was announced.
#[derive(Debug, Default)]
pub(crate) struct Announcement {
    key: Option<RequestKey>,
    /// Set until the end of the turn, when the driver sends the notice.
    is_unsent: bool,
}

impl Announcement {
    pub(crate) fn is_unsent(&self) -> bool {
        self.is_unsent
    }

    pub(crate) fn end_turn(&mut self) {
        self.is_unsent = false;
    }
}

impl Shard {
    /// Announces the first write of the queue if it needs that. Returns whether it must wait for the next turn.
    pub(in crate::shard) fn announce_first_write(&mut self) -> bool {
        let Some(write) = self.requests.writes.first() else {
            return false;
        };
        let Some(forward) = write.forward else {
            return false;
        };
        if self.requests.announcement.key == Some(write.key)
            || weight(&self.state.keyspace, &write.request) <= UNANNOUNCED_KEYS_MAX
        {
            return false;
        }
        self.requests.announcement = Announcement {
            key: Some(write.key),
            is_unsent: true,
        };
        let notice = PeerMessage::Forwarded {
            request: forward.number,
            index: Index(0),
            header: Header::default(),
            result: Err(Refusal::LeaderFailedInEvaluation),
        };
        self.group.messages.push((forward.member, notice));
        true
    }
}

/// Returns the number of keys that a write may touch, with [`OPERATION_KEYS`] for each operation of a transaction.
fn weight(keyspace: &Keyspace, write: &WriteRequest) -> usize {
    match write {
        WriteRequest::Txn(txn) => txn_weight(keyspace, txn),
        WriteRequest::DeleteRange(deletion) => keyspace.held_keys(&deletion.range),
        WriteRequest::Lease(
            LeaseRequest::Revoke(id) | LeaseRequest::TimeToLive { id, keys: true },
        ) => keyspace.lease_key_count(*id),
        _ => 0,
    }
}

/// Stops counting above [`UNANNOUNCED_KEYS_MAX`].
fn txn_weight(keyspace: &Keyspace, txn: &TxnRequest) -> usize {
    let compares = txn.compare.iter();
    let compares = compares.map(|compare| keyspace.held_keys(&compare.range));
    let operations = txn.success.iter().chain(&txn.failure);
    let operations = operations.map(|operation| match operation {
        RequestOp::Put(_) => 1,
        RequestOp::Range(read) => keyspace.held_keys(&read.range),
        RequestOp::DeleteRange(deletion) => keyspace.held_keys(&deletion.range),
        RequestOp::Txn(nested) => txn_weight(keyspace, nested),
    });
    let mut weight = 0;
    for keys in compares.chain(operations) {
        weight += OPERATION_KEYS + keys;
        if weight > UNANNOUNCED_KEYS_MAX {
            break;
        }
    }
    weight
}
