//! Requests of the load, and the relevant fields of their responses.
//!
//! Requests are the generated messages. Responses are read in place instead: the generated decoder copies every key and
//! value, and one response may have thousands.

use bytes::Bytes;
use kontiki_harness::messages::compare::{CompareTarget, TargetUnion};
use kontiki_harness::messages::watch_request::RequestUnion;
use kontiki_harness::messages::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    WatchCreateRequest, WatchRequest, request_op,
};

use super::Kind;
use super::proto::{Content, each_field};

pub(crate) fn put(key: &[u8], value: &[u8], lease: i64) -> PutRequest {
    PutRequest {
        key: Bytes::copy_from_slice(key),
        value: Bytes::copy_from_slice(value),
        lease,
        ..PutRequest::default()
    }
}

/// Returns a read of `[key, end)`, or of `key` alone if `end` is empty.
pub(crate) fn range(key: &[u8], end: &[u8], serializable: bool) -> RangeRequest {
    RangeRequest {
        key: Bytes::copy_from_slice(key),
        range_end: Bytes::copy_from_slice(end),
        serializable,
        ..RangeRequest::default()
    }
}

/// Returns a compare-and-swap: a put if the key was last modified at `revision` (zero: does not exist), else a read.
pub(crate) fn swap(key: &[u8], value: &[u8], revision: i64) -> TxnRequest {
    let only = |request| {
        vec![RequestOp {
            request: Some(request),
        }]
    };
    TxnRequest {
        compare: vec![Compare {
            target: CompareTarget::Mod.into(),
            key: Bytes::copy_from_slice(key),
            target_union: Some(TargetUnion::ModRevision(revision)),
            ..Compare::default()
        }],
        success: only(request_op::Request::RequestPut(put(key, value, 0))),
        failure: only(request_op::Request::RequestRange(range(key, &[], false))),
    }
}

/// Returns a request for a watcher of `[key, end)`, or of `key` alone if `end` is empty.
pub(crate) fn watch(key: &[u8], end: &[u8], prev_kv: bool) -> WatchRequest {
    let create = WatchCreateRequest {
        key: Bytes::copy_from_slice(key),
        range_end: Bytes::copy_from_slice(end),
        prev_kv,
        ..WatchCreateRequest::default()
    };
    WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    }
}

/// Returns the first key after all keys with a prefix. A zero byte stands for the end of all keys.
pub(crate) fn prefix_end(prefix: impl AsRef<[u8]>) -> Vec<u8> {
    match prefix.as_ref() {
        [front @ .., 0xff] => prefix_end(front),
        [front @ .., last] => [front, &[last + 1]].concat(),
        [] => vec![0],
    }
}

pub(crate) fn delete_prefix(prefix: &str) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: Bytes::copy_from_slice(prefix.as_bytes()),
        range_end: prefix_end(prefix).into(),
        prev_kv: false,
    }
}

/// Relevant fields of a response; zero if the message type lacks them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Answer {
    pub(crate) revision: i64,
    /// Number of found or deleted keys.
    pub(crate) count: u64,
    /// Modification revision of the first found key.
    pub(crate) modified: i64,
    /// Whether the condition of a transaction held.
    pub(crate) succeeded: bool,
    /// Granted or renewed lease.
    pub(crate) lease: i64,
    /// Time to live of the lease; zero if it does not exist.
    pub(crate) ttl_seconds: i64,
}

impl Answer {
    /// Returns whether the operation has made a revision.
    pub(crate) fn has_written(&self, kind: Kind) -> bool {
        match kind {
            Kind::Put | Kind::Create => true,
            Kind::Txn => self.succeeded,
            Kind::Delete => self.count > 0,
            _ => false,
        }
    }
}

/// Decodes the response to an operation; `None` if it is malformed.
pub(crate) fn answer(message: &[u8], kind: Kind) -> Option<Answer> {
    let mut answer = Answer::default();
    each_field(message, |number, content| {
        match (kind, number, content) {
            (_, 1, Content::Bytes(header)) => answer.revision = third(header)?,
            (Kind::Get | Kind::Range, 2, Content::Bytes(pair)) => {
                if answer.count == 0 {
                    answer.modified = third(pair)?;
                }
                answer.count += 1;
            }
            (Kind::Delete, 2, Content::Number(deleted)) => answer.count = deleted as u64,
            (Kind::Txn, 2, Content::Number(succeeded)) => answer.succeeded = succeeded != 0,
            // The read of the failure branch returns the current revision of the key.
            (Kind::Txn, 3, Content::Bytes(op)) => each_field(op, |number, content| {
                if let (1, Content::Bytes(read)) = (number, content) {
                    answer.modified = self::answer(read, Kind::Get)?.modified;
                }
                Some(())
            })?,
            (Kind::Grant | Kind::Renew, 2, Content::Number(id)) => answer.lease = id,
            (Kind::Grant | Kind::Renew, 3, Content::Number(ttl)) => answer.ttl_seconds = ttl,
            _ => {}
        }
        Some(())
    })?;
    Some(answer)
}

/// Returns field 3: the revision of a header, or the modification revision of a key.
fn third(message: &[u8]) -> Option<i64> {
    let mut revision = 0;
    each_field(message, |number, content| {
        if let (3, Content::Number(found)) = (number, content) {
            revision = found;
        }
        Some(())
    })?;
    Some(revision)
}

/// Message of a watch stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct WatchAnswer<'a> {
    /// Id of the watcher.
    pub(crate) watcher: i64,
    /// Set in the first message of a watcher.
    pub(crate) created: bool,
    pub(crate) cancelled: bool,
    /// Reason of a cancellation.
    pub(crate) reason: &'a [u8],
    /// Events in order.
    pub(crate) events: Vec<WatchEvent<'a>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WatchEvent<'a> {
    /// Set for a deletion.
    pub(crate) deleted: bool,
    /// Revision of the change.
    pub(crate) modified: i64,
    pub(crate) key: &'a [u8],
    /// New value.
    pub(crate) value: &'a [u8],
}

/// Decodes a message of a watch stream; `None` if it is malformed.
pub(crate) fn watch_answer(message: &[u8]) -> Option<WatchAnswer<'_>> {
    let mut answer = WatchAnswer::default();
    each_field(message, |number, content| {
        match (number, content) {
            (2, Content::Number(watcher)) => answer.watcher = watcher,
            (3, Content::Number(set)) => answer.created = set != 0,
            (4, Content::Number(set)) => answer.cancelled = set != 0,
            (6, Content::Bytes(reason)) => answer.reason = reason,
            (11, Content::Bytes(event)) => answer.events.push(watch_event(event)?),
            _ => {}
        }
        Some(())
    })?;
    Some(answer)
}

fn watch_event(message: &[u8]) -> Option<WatchEvent<'_>> {
    let (mut event, mut pair) = (WatchEvent::default(), &[][..]);
    each_field(message, |number, content| {
        match (number, content) {
            (1, Content::Number(kind)) => event.deleted = kind != 0,
            (2, Content::Bytes(bytes)) => pair = bytes,
            _ => {}
        }
        Some(())
    })?;
    each_field(pair, |number, content| {
        match (number, content) {
            (1, Content::Bytes(key)) => event.key = key,
            (3, Content::Number(revision)) => event.modified = revision,
            (5, Content::Bytes(value)) => event.value = value,
            _ => {}
        }
        Some(())
    })?;
    Some(event)
}
