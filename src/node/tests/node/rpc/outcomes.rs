//! Large responses to writes: a write that the shard has applied is never reported as rejected.

use std::cell::Cell;
use std::future::Future;
use std::rc::Rc;

use bytes::Bytes;
use h2::client::{ResponseFuture, SendRequest};
use kontiki_engine::keyspace::request::{
    DeleteRangeResponse, KeyValue, PutResponse, RangeResponse, ResponseOp, TxnResponse,
};
use kontiki_engine::shard::event::{Refusal, Request, Response, WriteRequest};
use kontiki_etcd::api::pb::etcdserverpb as pb;
use kontiki_etcd::api::pb::etcdserverpb::request_op::Request as Operation;
use kontiki_etcd::api::pb::etcdserverpb::response_op::Response as Outcome;
use kontiki_serve::rpc::EdgeConfig;
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::support::{Core, call, finish, frame, head, run, settle, with_time};

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";
const DELETE_RANGE: &str = "/etcdserverpb.KV/DeleteRange";
const TXN: &str = "/etcdserverpb.KV/Txn";
const UNKNOWN: &str = "kontiki: outcome unknown";

fn kvs(count: usize, value_bytes: usize) -> Vec<KeyValue> {
    let kv = KeyValue {
        key: "k".into(),
        value: vec![7; value_bytes].into(),
        ..KeyValue::default()
    };
    vec![kv; count]
}

fn previous(value_bytes: usize) -> Response {
    Response::Put(PutResponse {
        prev_kv: kvs(1, value_bytes).pop().map(Box::new),
    })
}

fn list(count: usize, value_bytes: usize) -> RangeResponse {
    RangeResponse {
        kvs: kvs(count, value_bytes),
        ..RangeResponse::default()
    }
}

fn put(prev_kv: bool) -> pb::PutRequest {
    pb::PutRequest {
        key: "k".into(),
        prev_kv,
        ..Default::default()
    }
}

fn range() -> pb::RangeRequest {
    pb::RangeRequest {
        key: "k".into(),
        ..Default::default()
    }
}

/// Gives large responses to reads 500 KB, and those to writes as much.
fn small_budget() -> EdgeConfig {
    EdgeConfig {
        held_bytes_max: 1_000_000,
        ..EdgeConfig::default()
    }
}

/// Connects a client with a small window: the server holds each response until the test reads it.
async fn slow_client(core: &Core) -> SendRequest<Bytes> {
    let (client, connection) = h2::client::Builder::new()
        .initial_window_size(10_000)
        .initial_connection_window_size(1 << 24)
        .handshake(core.connect(1 << 16).0)
        .await
        .unwrap();
    tokio::task::spawn_local(connection);
    client
}

async fn send(client: &SendRequest<Bytes>, path: &str, message: &impl Message) -> ResponseFuture {
    let mut client = client.clone().ready().await.unwrap();
    let (response, mut stream) = client.send_request(head(path), false).unwrap();
    stream.send_data(frame(message), true).unwrap();
    settle().await;
    response
}

/// Sends a request to the JSON gateway, and returns the future of the whole HTTP response.
pub(crate) async fn post(
    core: &Core,
    path: &str,
    body: &str,
) -> impl Future<Output = String> + use<> {
    let (mut stream, _server) = core.connect(1 << 16);
    let request = format!(
        "POST /v3/kv/{path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    settle().await;
    async move {
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        response
    }
}

/// Goal: a transaction that deletes or reads more than a connection may hold gets its whole response.
#[test]
fn transactions_of_80_megabytes() {
    run(async {
        let core = Core::start(EdgeConfig::default(), |request| {
            let operation = match request {
                Request::Write(_) => ResponseOp::DeleteRange {
                    revision: 1,
                    response: DeleteRangeResponse {
                        deleted: 80,
                        prev_kvs: kvs(80, 1 << 20),
                    },
                },
                _ => ResponseOp::Range {
                    revision: 1,
                    response: list(80, 1 << 20),
                },
            };
            Some(Ok(Response::Txn(TxnResponse {
                succeeded: true,
                responses: vec![operation],
            })))
        });
        let (client, _server) = core.client().await;
        let deletion = Operation::RequestDeleteRange(pb::DeleteRangeRequest {
            key: "k".into(),
            prev_kv: true,
            ..Default::default()
        });
        for operation in [deletion, Operation::RequestRange(range())] {
            let txn = pb::TxnRequest {
                success: vec![pb::RequestOp {
                    request: Some(operation),
                }],
                ..Default::default()
            };
            let reply = with_time(&core, call(&client, TXN, &txn)).await;
            assert_eq!(reply.message, "");
            let kvs = match reply
                .message::<pb::TxnResponse>()
                .responses
                .remove(0)
                .response
            {
                Some(Outcome::ResponseDeleteRange(deleted)) => deleted.prev_kvs,
                Some(Outcome::ResponseRange(found)) => found.kvs,
                _ => panic!("another kind of response"),
            };
            assert_eq!(kvs.len(), 80);
            assert!(kvs.iter().all(|kv| kv.value.len() == 1 << 20));
        }
        assert_eq!(core.edge.held_bytes(), 0);
    });
}

/// Goal: an unread list that fills the budget of reads costs no write its response, over gRPC or JSON.
#[test]
fn writes_beside_an_unread_list() {
    run(async {
        let core = Core::start(small_budget(), |_| None);
        let client = slow_client(&core).await;
        let _unread = send(&client, RANGE, &range()).await;
        let by_grpc = send(&client, PUT, &put(true)).await;
        let by_json = post(&core, "put", r#"{"key":"aw=="}"#).await;
        core.answer_oldest(Ok(Response::Range(list(10_000, 1))));
        settle().await;
        assert!(core.edge.held_bytes() > 500_000);
        core.answer_oldest(Ok(previous(100_000)));
        core.answer_oldest(Ok(Response::Put(PutResponse::default())));
        let reply: pb::PutResponse = finish(by_grpc).await.unwrap().message();
        assert_eq!(reply.prev_kv.unwrap().value.len(), 100_000);
        let response = by_json.await;
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    });
}

/// Goal: a client that reads nothing holds bounded memory. Its writes in flight get their response or an unknown outcome,
/// and later ones wait before the shard sees them. Writes that return no values go on.
#[test]
fn unread_responses_to_writes() {
    run(async {
        let applied = Rc::new(Cell::new(0));
        let counted = Rc::clone(&applied);
        let core = Core::start(small_budget(), move |request| match request {
            Request::Write(WriteRequest::Put(put)) if put.prev_kv => {
                counted.update(|count| count + 1);
                None
            }
            _ => Some(Ok(Response::Put(PutResponse::default()))),
        });
        let client = slow_client(&core).await;
        let mut in_flight = Vec::new();
        for _ in 0..30 {
            in_flight.push(send(&client, PUT, &put(true)).await);
        }
        for _ in 0..30 {
            core.answer_oldest(Ok(previous(100_000)));
        }
        settle().await;
        assert!(core.edge.held_bytes() < 1_200_000);
        let later = send(&client, PUT, &put(true)).await;
        assert_eq!(applied.get(), 30);
        assert_eq!(call(&client, PUT, &put(false)).await.code, 0);
        let mut delivered = 0;
        for response in in_flight {
            let reply = finish(response).await.unwrap();
            assert!(
                reply.code == 0 || reply.message.starts_with(UNKNOWN),
                "{reply:?}"
            );
            delivered += usize::from(reply.code == 0);
        }
        assert!((10..30).contains(&delivered), "{delivered}");
        core.answer_oldest(Ok(previous(100_000)));
        assert_eq!(finish(later).await.unwrap().code, 0);
        assert_eq!(core.edge.held_bytes(), 0);
    });
}

/// Goal: the values in an unread response to a write count. While they fill the budget, other connections still write
/// single keys. A write that returns a range waits.
#[test]
fn writes_beside_an_unread_deletion() {
    run(async {
        let core = Core::start(small_budget(), |request| {
            Some(Ok(match request {
                Request::Write(WriteRequest::Put(_)) => previous(100),
                _ => Response::DeleteRange(DeleteRangeResponse {
                    deleted: 200,
                    prev_kvs: kvs(200, 10_000),
                }),
            }))
        });
        let deletion = pb::DeleteRangeRequest {
            key: "a".into(),
            range_end: "z".into(),
            prev_kv: true,
        };
        let slow = slow_client(&core).await;
        let unread = send(&slow, DELETE_RANGE, &deletion).await;
        assert!(core.edge.held_bytes() > 1_500_000);
        let (other, _server) = core.client().await;
        assert_eq!(call(&other, PUT, &put(true)).await.code, 0);
        let held = core.edge.held_bytes();
        let waiting = send(&other, DELETE_RANGE, &deletion).await;
        assert!(core.edge.held_bytes() < held + 10_000);
        for response in [unread, waiting] {
            assert_eq!(with_time(&core, finish(response)).await.unwrap().code, 0);
        }
    });
}

/// Goal: a write that returns a large value does not wait for the unread response of another connection.
#[test]
fn booked_write_beside_an_unread_response() {
    run(async {
        let count = Cell::new(0);
        let core = Core::start(small_budget(), move |_| {
            Some(match count.replace(count.get() + 1) {
                0 => Ok(previous(700_000)),
                1 => Err(Refusal::NeedsRoom(100_000)),
                _ => Ok(previous(100_000)),
            })
        });
        let slow = slow_client(&core).await;
        let _unread = with_time(&core, send(&slow, PUT, &put(true))).await;
        let (other, _server) = core.client().await;
        assert_eq!(call(&other, PUT, &put(true)).await.code, 0);
    });
}

/// Goal: a response that is too large for JSON, or for gRPC, is an unknown outcome for a write. A read waits for
/// room, and may then exceed its share.
#[test]
fn responses_that_cannot_be_delivered() {
    run(async {
        // A larger response would be converted in parts, and fit.
        const VALUE_BYTES: usize = 60_000;
        let config = EdgeConfig {
            held_bytes_max: VALUE_BYTES as u64,
            ..EdgeConfig::default()
        };
        let core = Core::start(config, |request| {
            Some(Ok(match request {
                Request::Write(WriteRequest::Put(_)) => previous(VALUE_BYTES),
                Request::Write(_) => Response::DeleteRange(DeleteRangeResponse {
                    deleted: 3_000,
                    prev_kvs: kvs(3_000, 1 << 20),
                }),
                _ => Response::Range(list(1, VALUE_BYTES)),
            }))
        });
        for (path, status, text) in [
            ("put", "HTTP/1.1 500", UNKNOWN),
            ("deleterange", "HTTP/1.1 500", UNKNOWN),
            ("range", "HTTP/1.1 200", r#"BwcH"}]}"#),
        ] {
            let response = post(&core, path, r#"{"key":"aw=="}"#).await;
            let response = with_time(&core, response).await;
            assert!(
                response.starts_with(status) && response.contains(text),
                "{response}"
            );
        }
    });
}
