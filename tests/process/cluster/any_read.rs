//! Calls that return values, over gRPC or the JSON gateway, from a client that stalls until it is told to finish.

use bytes::Bytes;
use kontiki_etcd::backup::digest::FileDigest;
use kontiki_harness::client::{CallError, CallStream};
use kontiki_harness::messages::*;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, DuplexStream};

use super::datasets::found_by;
use super::group::Group;
use super::slow_snapshots::SNAPSHOT;
use super::stalled_client::{self, Resume, StalledCall, read_each, read_to_end};

const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
const HASH_KV: &str = "/etcdserverpb.Maintenance/HashKV";
const BASE64: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Grpc,
    Json,
}

pub(super) enum Read {
    Range(RangeRequest),
    /// The gateway has no such call, and gets a range instead.
    RangeStream(RangeRequest),
    Txn(TxnRequest),
    Put(PutRequest),
    Delete(DeleteRangeRequest),
    /// Ends after this many keys, counting the previous ones.
    Watch(WatchCreateRequest, usize),
    Hash,
    Snapshot,
}

pub(super) enum BegunRead {
    Grpc(StalledCall),
    Json(BufReader<DuplexStream>, Resume),
}

impl Read {
    /// Sends the request. Returns when the response has begun, or the call has failed.
    pub(super) async fn begin(&self, group: &Group, protocol: Protocol) -> BegunRead {
        if protocol == Protocol::Grpc {
            return BegunRead::Grpc(self.begin_grpc(group).await);
        }
        let (connection, resume) = stalled_client::connect(group.options[0].client_address()).await;
        let (mut connection, (path, body)) = (BufReader::new(connection), self.as_json());
        let body = body.to_string();
        let request = format!(
            "POST /v3/{path} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        // After an error, the response is incomplete.
        let _ = connection.write_all(request.as_bytes()).await;
        let _ = connection.fill_buf().await;
        BegunRead::Json(connection, resume)
    }

    /// Reads the rest of the response, and collects its keys, also those before an error. An event has its key first,
    /// and then the previous one.
    pub(super) async fn finish(
        &self,
        begun: BegunRead,
        keys: &mut Vec<KeyValue>,
    ) -> Result<(), CallError> {
        match begun {
            BegunRead::Grpc(call) => self.finish_grpc(call.resume()?, keys).await,
            BegunRead::Json(connection, resume) => {
                resume.resume();
                self.finish_json(connection, keys).await
            }
        }
    }

    async fn begin_grpc(&self, group: &Group) -> StalledCall {
        match self {
            Read::Range(range) => StalledCall::begin(group, RANGE, range).await,
            Read::RangeStream(range) => StalledCall::begin(group, RANGE_STREAM, range).await,
            Read::Txn(txn) => StalledCall::begin(group, TXN, txn).await,
            Read::Put(put) => StalledCall::begin(group, PUT, put).await,
            Read::Delete(deletion) => StalledCall::begin(group, DELETE_RANGE, deletion).await,
            Read::Watch(create, _) => {
                let request_union =
                    Some(watch_request::RequestUnion::CreateRequest(create.clone()));
                StalledCall::begin(group, WATCH, &WatchRequest { request_union }).await
            }
            Read::Hash => StalledCall::begin(group, HASH_KV, &HashKvRequest::default()).await,
            Read::Snapshot => StalledCall::begin(group, SNAPSHOT, &SnapshotRequest {}).await,
        }
    }

    async fn finish_grpc(
        &self,
        stream: CallStream,
        keys: &mut Vec<KeyValue>,
    ) -> Result<(), CallError> {
        match self {
            Read::Range(_) => read_each(stream, |got: RangeResponse| keys.extend(got.kvs)).await,
            Read::RangeStream(_) => {
                let of = |got: RangeStreamResponse| got.range_response.expect("a piece").kvs;
                read_each(stream, |got| keys.extend(of(got))).await
            }
            Read::Txn(_) => read_each(stream, |got| keys.extend(found_by(got))).await,
            Read::Put(_) => read_each(stream, |got: PutResponse| keys.extend(got.prev_kv)).await,
            Read::Delete(_) => {
                read_each(stream, |got: DeleteRangeResponse| keys.extend(got.prev_kvs)).await
            }
            Read::Watch(_, count) => read_events(stream, *count, keys).await,
            Read::Hash => read_each(stream, drop::<HashKvResponse>).await,
            Read::Snapshot => read_to_end(stream).await.map(check_digest),
        }
    }

    fn as_json(&self) -> (&'static str, Value) {
        match self {
            Read::Range(range) | Read::RangeStream(range) => ("kv/range", range_as_json(range)),
            Read::Txn(txn) => ("kv/txn", txn_as_json(txn)),
            Read::Put(put) => ("kv/put", put_as_json(put)),
            Read::Delete(deletion) => {
                let (key, range_end) = (base64(&deletion.key), base64(&deletion.range_end));
                (
                    "kv/deleterange",
                    json!({"key": key, "range_end": range_end, "prev_kv": deletion.prev_kv}),
                )
            }
            Read::Watch(create, _) => {
                let create = json!({
                    "key": base64(&create.key), "range_end": base64(&create.range_end),
                    "start_revision": create.start_revision, "prev_kv": create.prev_kv,
                });
                ("watch", json!({"create_request": create}))
            }
            Read::Hash => ("maintenance/hashkv", json!({})),
            Read::Snapshot => ("maintenance/snapshot", json!({})),
        }
    }

    /// Reads a response with one line for each message. Of a snapshot, it checks only that the last blob arrives.
    async fn finish_json(
        &self,
        connection: BufReader<DuplexStream>,
        keys: &mut Vec<KeyValue>,
    ) -> Result<(), CallError> {
        let mut lines = connection.lines();
        let mut next_line = async || {
            lines
                .next_line()
                .await
                .ok()
                .flatten()
                .ok_or_else(ended_early)
        };
        while !next_line().await?.is_empty() {}
        loop {
            let message: Value = match serde_json::from_str(&next_line().await?) {
                // An error in the middle of a message follows on a line of its own.
                Err(error) if error.is_eof() => continue,
                message => message.expect("JSON"),
            };
            let result = &message["result"];
            if result["canceled"] == true {
                return Err(cancelled(
                    result["compact_revision"].is_string(),
                    &result["cancel_reason"],
                ));
            }
            if message["error"] != Value::Null || message["code"] != Value::Null {
                return Err(CallError::Refused {
                    code: 2,
                    message: message.to_string(),
                });
            }
            collect_keys(&message, keys);
            match self {
                Read::Watch(_, count) if keys.len() < *count => {}
                Read::Watch(_, count) => {
                    keys.truncate(*count);
                    return Ok(());
                }
                Read::Snapshot if result["remaining_bytes"].is_string() => {}
                _ => return Ok(()),
            }
        }
    }
}

async fn read_events(
    mut stream: CallStream,
    count: usize,
    keys: &mut Vec<KeyValue>,
) -> Result<(), CallError> {
    while keys.len() < count {
        let Some(response) = stream.next::<WatchResponse>().await else {
            return Err(stream.skip_to_end().await.expect_err("a watch has no end"));
        };
        if response.canceled {
            return Err(cancelled(
                response.compact_revision > 0,
                response.cancel_reason,
            ));
        }
        keys.extend(
            response
                .events
                .into_iter()
                .flat_map(|event| [event.kv, event.prev_kv])
                .flatten(),
        );
    }
    keys.truncate(count);
    Ok(())
}

/// Checks the last message of a snapshot against the others.
fn check_digest(mut responses: Vec<SnapshotResponse>) {
    let (last, mut digest) = (responses.pop().expect("a digest"), FileDigest::default());
    responses
        .iter()
        .for_each(|response| digest.update(&response.blob));
    assert_eq!(last.blob, digest.bytes()[..]);
}

fn ended_early() -> CallError {
    CallError::Broken("the response ended early".to_owned())
}

fn cancelled(is_compacted: bool, reason: impl ToString) -> CallError {
    let message = match is_compacted {
        true => "the revision has been compacted".to_owned(),
        false => reason.to_string(),
    };
    CallError::Refused { code: 1, message }
}

fn range_as_json(range: &RangeRequest) -> Value {
    json!({
        "key": base64(&range.key), "range_end": base64(&range.range_end), "revision": range.revision,
        "limit": range.limit, "sort_target": range.sort_target, "sort_order": range.sort_order,
    })
}

fn put_as_json(put: &PutRequest) -> Value {
    json!({"key": base64(&put.key), "value": base64(&put.value), "prev_kv": put.prev_kv, "ignore_value": put.ignore_value})
}

fn txn_as_json(txn: &TxnRequest) -> Value {
    let compares = txn.compare.iter().map(|compare| {
        let Some(compare::TargetUnion::Value(value)) = &compare.target_union else {
            panic!("only values are compared");
        };
        json!({
            "key": base64(&compare.key), "range_end": base64(&compare.range_end),
            "result": compare.result, "target": compare.target, "value": base64(value),
        })
    });
    let operations = txn
        .success
        .iter()
        .map(|operation| match &operation.request {
            Some(request_op::Request::RequestRange(range)) => {
                json!({"request_range": range_as_json(range)})
            }
            Some(request_op::Request::RequestPut(put)) => json!({"request_put": put_as_json(put)}),
            _ => panic!("only ranges and puts are converted"),
        });
    json!({"compare": Vec::from_iter(compares), "success": Vec::from_iter(operations)})
}

/// Adds the keys that a message has at any depth, with their versions and values.
fn collect_keys(json: &Value, keys: &mut Vec<KeyValue>) {
    let text = |name| json[name].as_str().expect("a field of a key");
    match json {
        Value::Object(fields) if fields.contains_key("mod_revision") => keys.push(KeyValue {
            key: from_base64(text("key")),
            value: from_base64(text("value")),
            version: text("version").parse().expect("a number"),
            ..KeyValue::default()
        }),
        Value::Object(fields) => fields.values().for_each(|field| collect_keys(field, keys)),
        Value::Array(items) => items.iter().for_each(|item| collect_keys(item, keys)),
        _ => {}
    }
}

fn base64(bytes: &[u8]) -> String {
    let mut text = String::new();
    for group in bytes.chunks(3) {
        let bits = (0..3).fold(0, |bits, at| {
            bits << 8 | usize::from(*group.get(at).unwrap_or(&0))
        });
        text.extend((0..=group.len()).map(|at| char::from(BASE64[bits >> (18 - 6 * at) & 63])));
        text.push_str(&"=="[..3 - group.len()]);
    }
    text
}

fn from_base64(text: &str) -> Bytes {
    let mut digits = [0; 256];
    (0..64).for_each(|digit| digits[usize::from(BASE64[usize::from(digit)])] = digit);
    let mut bytes = vec![0; text.len() / 4 * 3];
    let (mut from, mut to) = (text.as_bytes(), &mut bytes[..]);
    // Patterns instead of iterators, which are slow in a debug build.
    while let ([a, b, c, d, rest @ ..], [x, y, z, room @ ..]) = (from, to) {
        let (a, b): (u8, u8) = (digits[*a as usize], digits[*b as usize]);
        let (c, d): (u8, u8) = (digits[*c as usize], digits[*d as usize]);
        (*x, *y, *z) = (a << 2 | b >> 4, b << 4 | c >> 2, c << 6 | d);
        (from, to) = (rest, room);
    }
    bytes.truncate(text.trim_end_matches('=').len() * 3 / 4);
    bytes.into()
}
