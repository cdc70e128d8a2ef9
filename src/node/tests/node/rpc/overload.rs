//! More load than the shard takes.

use std::time::Duration;

use bytes::Bytes;
use h2::client::ResponseFuture;
use kontiki_engine::keyspace::request::{DeleteRangeResponse, KeyValue};
use kontiki_engine::shard::event::{LeaseResponse, ReadRequest, Request, Response, WriteRequest};
use kontiki_etcd::api::pb::etcdserverpb as pb;
use kontiki_replica::limits::EDGE_CONGESTED_REQUESTS;
use kontiki_serve::limits::{EDGE_STALL_MS_MAX, EDGE_STREAMS_MAX};
use kontiki_serve::rpc::EdgeConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::support::{Core, call, finish, frame, head, run, settle, with_time};

const PUT: &str = "/etcdserverpb.KV/Put";

fn put(key: &'static str) -> pb::PutRequest {
    pb::PutRequest {
        key: key.into(),
        ..Default::default()
    }
}

/// Starts a core whose shard leaves puts of the key `flood` pending.
fn congested(config: EdgeConfig) -> Core {
    Core::start(config, |request| {
        Some(Ok(match request {
            Request::Write(WriteRequest::Put(put)) if put.key == "flood" => return None,
            Request::Write(WriteRequest::Put(_)) => Response::Put(Default::default()),
            Request::Write(_) => {
                Response::Lease(LeaseResponse::KeptAlive(vec![Default::default()]))
            }
            _ => Response::Status(Box::default()),
        }))
    })
}

/// Sends puts on one connection until `pending` have reached the shard. Returns their codes to come.
async fn flood(core: &Core, count: usize, pending: usize) -> Vec<tokio::task::JoinHandle<u32>> {
    let (client, _) = core.client().await;
    let send = |_| {
        let client = client.clone();
        tokio::task::spawn_local(async move { call(&client, PUT, &put("flood")).await.code })
    };
    let codes = (0..count).map(send).collect();
    while core.unanswered.borrow().len() < pending {
        settle().await;
    }
    settle().await;
    codes
}

/// Goal: a flood waits in its socket without an error, and another connection is served meanwhile.
#[test]
fn a_flood_gets_its_share() {
    run(async {
        let core = congested(EdgeConfig {
            streams_per_connection_max: EDGE_STREAMS_MAX,
            ..EdgeConfig::default()
        });
        let codes = flood(
            &core,
            EDGE_CONGESTED_REQUESTS + 3_000,
            EDGE_CONGESTED_REQUESTS,
        )
        .await;
        assert_eq!(
            call(&core.client().await.0, PUT, &put("modest")).await.code,
            0
        );
        assert_eq!(core.unanswered.borrow().len(), EDGE_CONGESTED_REQUESTS);
        for _ in &codes {
            while core.unanswered.borrow().is_empty() {
                settle().await;
            }
            core.answer_oldest(Ok(Response::Put(Default::default())));
        }
        for code in codes {
            assert_eq!(code.await.unwrap(), 0);
        }
    });
}

/// Goal: renewals and Status are served while the budget refuses puts.
#[test]
fn renewals_and_probes_have_a_reserve() {
    run(async {
        let core = congested(EdgeConfig {
            held_bytes_max: 64 << 10,
            ..EdgeConfig::default()
        });
        // One after the other, until no room is left for any call.
        for _ in 0..20 {
            flood(&core, 1, 1).await;
        }
        let (client, _) = core.client().await;
        let wait = async {
            settle().await;
            core.clock.advance(EdgeConfig::default().request_timeout);
        };
        let modest = put("modest");
        let (refused, ()) = tokio::join!(call(&client, PUT, &modest), wait);
        assert_eq!(refused.message, "etcdserver: too many requests");
        call(
            &client,
            "/etcdserverpb.Lease/LeaseKeepAlive",
            &pb::LeaseKeepAliveRequest { id: 1 },
        )
        .await
        .message::<pb::LeaseKeepAliveResponse>();
        call(
            &client,
            "/etcdserverpb.Maintenance/Status",
            &pb::StatusRequest {},
        )
        .await
        .message::<pb::StatusResponse>();
    });
}

/// Goal: an operator connects, inspects the member and frees space, while an unread response exceeds all shares together.
#[test]
fn unread_response_locked_operators_out() {
    const DELETE: &str = "/etcdserverpb.KV/DeleteRange";
    run(async {
        let config = EdgeConfig {
            held_bytes_max: 16 << 20,
            ..EdgeConfig::default()
        };
        let core = Core::start(config, |request| {
            Some(Ok(match request {
                Request::Write(WriteRequest::DeleteRange(deletion)) => {
                    let kv = KeyValue {
                        value: vec![7; 1 << 20].into(),
                        ..KeyValue::default()
                    };
                    Response::DeleteRange(DeleteRangeResponse {
                        deleted: 60,
                        prev_kvs: vec![kv; if deletion.prev_kv { 60 } else { 0 }],
                    })
                }
                Request::Write(WriteRequest::Compact { .. }) => Response::Compact,
                Request::Write(_) => Response::Alarm(Vec::new()),
                Request::Read(ReadRequest::Range(_)) => Response::Range(Default::default()),
                _ => Response::Status(Box::default()),
            }))
        });
        let deletion = |prev_kv| pb::DeleteRangeRequest {
            key: "a".into(),
            range_end: "z".into(),
            prev_kv,
        };
        let (mut greedy, _) = core.client().await;
        let (_unread, mut stream) = greedy.send_request(head(DELETE), false).unwrap();
        stream.send_data(frame(&deletion(true)), true).unwrap();
        settle().await;

        for path in ["/metrics", "/health?serializable=true"] {
            let (mut stream, _) = core.connect(1 << 16);
            let (request, mut page) = (format!("GET {path} HTTP/1.0\r\n\r\n"), String::new());
            stream.write_all(request.as_bytes()).await.unwrap();
            stream.read_to_string(&mut page).await.unwrap();
            assert!(page.starts_with("HTTP/1.0 200"), "{path}: {page}");
        }
        let (client, _) = core.client().await;
        for reply in [
            call(&client, "/etcdserverpb.Maintenance/Status", &()).await,
            call(&client, "/etcdserverpb.Maintenance/Alarm", &()).await,
            call(&client, "/etcdserverpb.KV/Compact", &()).await,
            call(&client, DELETE, &deletion(false)).await,
        ] {
            assert_eq!(reply.code, 0, "{reply:?}");
        }
        assert!(core.edge.held_bytes() > 48 << 20);
    });
}

/// Goal: large puts above the budget wait by their streams' windows, on one connection and on many. Meanwhile the same
/// connection renews leases and writes small values. All puts succeed, within the budget.
#[test]
fn large_puts_wait() {
    const PUTS: usize = 48;
    const HELD_BYTES_MAX: u64 = 16 << 20;
    for connections in [1, PUTS] {
        run(async {
            let core = congested(EdgeConfig {
                held_bytes_max: HELD_BYTES_MAX,
                ..EdgeConfig::default()
            });
            let mut clients = Vec::new();
            for _ in 0..connections {
                clients.push(core.client().await.0);
            }
            let large = pb::PutRequest {
                value: vec![7; 500_000].into(),
                ..put("flood")
            };
            let send = |number: usize| {
                let (client, large) = (clients[number % connections].clone(), large.clone());
                tokio::task::spawn_local(async move { call(&client, PUT, &large).await.code })
            };
            let codes = Vec::from_iter((0..PUTS).map(send));
            for _ in 0..PUTS {
                settle().await;
                while core.unanswered.borrow().is_empty() {
                    assert_eq!(core.edge.counters().overloaded.get(), 0);
                    settle().await;
                }
                let held = core.edge.held_bytes();
                assert!(held < HELD_BYTES_MAX / 4 * 3, "{held} bytes");
                assert_eq!(call(&clients[0], PUT, &put("modest")).await.code, 0);
                let renewal = pb::LeaseKeepAliveRequest { id: 1 };
                let renewed = call(&clients[0], "/etcdserverpb.Lease/LeaseKeepAlive", &renewal);
                assert_eq!(renewed.await.code, 0);
                core.answer_oldest(Ok(Response::Put(Default::default())));
            }
            for code in codes {
                assert_eq!(code.await.unwrap(), 0);
            }
            assert_eq!(core.edge.held_bytes(), 0);
        });
    }
}

/// Goal: stalled uploads that fill the memory of a connection do not stop its other requests, long before their reset.
#[test]
fn requests_pass_stalled_uploads() {
    run(async {
        let core = congested(EdgeConfig {
            held_bytes_max: 64 << 20,
            ..EdgeConfig::default()
        });
        let (mut client, _server) = core.client().await;
        let large = pb::PutRequest {
            value: vec![7; 1_000_000].into(),
            ..put("large")
        };
        let _stalled = [(); 10].map(|()| {
            let (response, mut upload) = client.send_request(head(PUT), false).unwrap();
            upload.send_data(frame(&large).slice(..100), false).unwrap();
            (response, upload)
        });
        let later = tokio::task::spawn_local(async move { call(&client, PUT, &large).await });
        while !later.is_finished() {
            core.clock.advance(Duration::from_millis(50));
            settle().await;
        }
        assert_eq!(
            (
                later.await.unwrap().code,
                core.edge.counters().overloaded.get()
            ),
            (0, 0)
        );
    });
}

/// Goal: a client of a proxy pauses in a burst that has used up the loans. That costs no call.
#[test]
fn pause_behind_a_proxy_rejects_nothing() {
    run(async {
        let message = frame(&pb::PutRequest {
            value: vec![7; 1_000_000].into(),
            ..put("large")
        });
        let (_core, responses) = paused_burst(head(PUT), message).await;
        for response in responses {
            assert_eq!(finish(response).await.unwrap().message, "");
        }
    });
}

/// Goal: the same holds for JSON, with and without a declared size.
#[test]
fn pause_behind_a_proxy_rejects_no_json() {
    let body = format!(r#"{{"key":"YQ==","value":"{}"}}"#, "A".repeat(1_000_000));
    let post = || http::Request::post("http://server/v3/kv/put");
    for head in [post().header("content-length", body.len()), post()] {
        run(async {
            let (_core, responses) =
                paused_burst(head.body(()).unwrap(), body.clone().into()).await;
            for response in responses {
                assert_eq!(response.await.unwrap().status(), 200);
            }
        });
    }
}

/// Sends a request of 1 MB on each of more connections than get a loan, with a pause of 2 s after the first bytes.
async fn paused_burst(head: http::Request<()>, body: Bytes) -> (Core, Vec<ResponseFuture>) {
    let core = congested(EdgeConfig {
        held_bytes_max: 16 << 20,
        ..EdgeConfig::default()
    });
    let mut calls = Vec::new();
    for _ in 0..18 {
        let (mut client, _server) = core.client().await;
        let (response, mut upload) = client.send_request(head.clone(), false).unwrap();
        upload.send_data(body.slice(..5_000), false).unwrap();
        calls.push((response, upload));
    }
    for _ in 0..40 {
        settle().await;
        core.clock.advance(Duration::from_millis(50));
    }
    let responses = calls.into_iter().map(|(response, mut upload)| {
        upload.send_data(body.slice(5_000..), true).unwrap();
        response
    });
    (core, responses.collect())
}

/// Goal: a JSON upload that waits behind another one of its connection has not stalled.
#[test]
fn queued_uploads_stay() {
    run(async {
        let core = congested(EdgeConfig {
            held_bytes_max: 16 << 20,
            request_timeout: Duration::from_mins(10),
            ..EdgeConfig::default()
        });
        let large = pb::PutRequest {
            value: vec![7; 500_000].into(),
            ..put("flood")
        };
        for _ in 0..48 {
            let (client, large) = (core.client().await.0, large.clone());
            tokio::task::spawn_local(async move { call(&client, PUT, &large).await });
            settle().await;
        }
        let (mut client, _server) = core.client().await;
        settle().await;
        let body = format!(r#"{{"key":"YQ==","value":"{}"}}"#, "A".repeat(800_000));
        let uploads = [(); 2].map(|()| {
            let head = http::Request::post("http://server/v3/kv/put");
            let head = head.header("content-length", body.len()).body(()).unwrap();
            let (response, mut upload) = client.send_request(head, false).unwrap();
            upload.send_data(body.clone().into(), true).unwrap();
            tokio::task::spawn_local(response)
        });
        settle().await;
        core.clock.advance(Duration::from_millis(EDGE_STALL_MS_MAX));
        settle().await;
        assert!(!uploads.iter().any(|upload| upload.is_finished()));
        with_time(&core, async {
            while !uploads.iter().all(|upload| upload.is_finished()) {
                if !core.unanswered.borrow().is_empty() {
                    core.answer_oldest(Ok(Response::Put(Default::default())));
                }
                settle().await;
            }
        })
        .await;
        for upload in uploads {
            assert_eq!(upload.await.unwrap().unwrap().status(), 200);
        }
    });
}

/// Goal: after an early response, a client can send the rest of a large request, although the stream's window is small.
#[test]
fn rejected_upload_can_finish() {
    run(async {
        let core = congested(EdgeConfig::default());
        let (mut client, _server) = core.client().await;
        let (response, mut upload) = client.send_request(head("/no.such/Method"), false).unwrap();
        let _rejected = response.await.unwrap();
        upload.reserve_capacity(200_000);
        settle().await;
        assert_eq!(upload.capacity(), 200_000);
    });
}
