//! A request with its response, flattened to operations on keys.

use kontiki_engine::keyspace::request::{
    KeyRange, KeyValue, PutRequest, RequestOp, ResponseOp, TxnRequest, TxnResponse,
};
use kontiki_engine::keyspace::v2::{Found, ReadKind, Verb};
use kontiki_engine::shard::event::{ReadRequest, Request, Response, WriteRequest};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Compare,
    Get,
    Put,
    Delete,
    Watch,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Operation<'a> {
    pub(crate) action: Action,
    pub(crate) key: &'a [u8],
    pub(crate) range_end: &'a [u8],
    /// Size of the key and the value of a put.
    pub(crate) written_bytes: usize,
    /// Keys that a read has returned.
    pub(crate) found: &'a [KeyValue],
}

/// Visits the operations that a request has executed. Without a response, these are both branches of a transaction.
pub(crate) fn operations<'a>(
    request: &'a Request,
    response: Option<&'a Response>,
    visit: &mut dyn FnMut(Operation<'a>),
) {
    match request {
        Request::Write(WriteRequest::Put(put)) => visit(of_put(put)),
        Request::Write(WriteRequest::DeleteRange(deletion)) => {
            visit(of_range(Action::Delete, &deletion.range, &[]));
        }
        Request::Read(ReadRequest::Range(read)) => {
            let found = match response {
                Some(Response::Range(response)) => &response.kvs[..],
                _ => &[],
            };
            visit(of_range(Action::Get, &read.range, found));
        }
        Request::Read(ReadRequest::Changes(changes)) => {
            visit(of_range(Action::Watch, &changes.range, &[]));
        }
        Request::Write(WriteRequest::Txn(txn)) | Request::Read(ReadRequest::Txn(txn)) => {
            let response = match response {
                Some(Response::Txn(response)) => Some(response),
                _ => None,
            };
            visit_txn(txn, response, visit);
        }
        Request::Write(WriteRequest::V2(write)) => {
            let action = if write.verb == Verb::Delete {
                Action::Delete
            } else {
                Action::Put
            };
            // An in-order key gets its name from the shard.
            let path = match response {
                Some(Response::V2(reply)) if let Ok(Found::Changed(event)) = &reply.outcome => {
                    &event.change.item.path
                }
                _ => &write.path,
            };
            visit(of_key(action, path, write.path.len() + write.value.len()));
        }
        Request::Read(ReadRequest::V2(read)) => {
            let waits = matches!(read.kind, ReadKind::BeginWait(_));
            visit(of_key(
                if waits { Action::Watch } else { Action::Get },
                &read.path,
                0,
            ));
        }
        _ => {}
    }
}

fn of_key(action: Action, key: &[u8], written_bytes: usize) -> Operation<'_> {
    Operation {
        action,
        key,
        range_end: &[],
        written_bytes,
        found: &[],
    }
}

/// The depth is at most `TXN_NESTING_MAX`.
fn visit_txn<'a>(
    txn: &'a TxnRequest,
    response: Option<&'a TxnResponse>,
    visit: &mut dyn FnMut(Operation<'a>),
) {
    let branches: [&[RequestOp]; 2] = match response {
        Some(response) if response.succeeded => [&txn.success, &[]],
        Some(_) => [&txn.failure, &[]],
        None => [&txn.success, &txn.failure],
    };
    for compare in &txn.compare {
        visit(of_range(Action::Compare, &compare.range, &[]));
    }
    for (index, operation) in branches.into_iter().flatten().enumerate() {
        let result = response.and_then(|response| response.responses.get(index));
        match (operation, result) {
            (RequestOp::Put(put), _) => visit(of_put(put)),
            (RequestOp::DeleteRange(deletion), _) => {
                visit(of_range(Action::Delete, &deletion.range, &[]));
            }
            (RequestOp::Range(read), Some(ResponseOp::Range { response, .. })) => {
                visit(of_range(Action::Get, &read.range, &response.kvs));
            }
            (RequestOp::Range(read), _) => visit(of_range(Action::Get, &read.range, &[])),
            (RequestOp::Txn(nested), Some(ResponseOp::Txn(response))) => {
                visit_txn(nested, Some(response), visit);
            }
            (RequestOp::Txn(nested), _) => visit_txn(nested, None, visit),
        }
    }
}

fn of_put(put: &PutRequest) -> Operation<'_> {
    of_key(Action::Put, &put.key, put.key.len() + put.value.len())
}

fn of_range<'a>(action: Action, range: &'a KeyRange, found: &'a [KeyValue]) -> Operation<'a> {
    Operation {
        action,
        key: &range.key,
        range_end: &range.range_end,
        written_bytes: 0,
        found,
    }
}
