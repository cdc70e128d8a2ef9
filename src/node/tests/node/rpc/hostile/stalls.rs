//! Clients that hold memory, and stop reading or sending: the budgets hold, and the memory comes back.

use std::time::Duration;

use bytes::Bytes;
use kontiki_engine::keyspace::request::{KeyValue, RangeResponse};
use kontiki_engine::shard::event::{ReadRequest, Request, Response};
use kontiki_etcd::api::pb::etcdserverpb as pb;
use kontiki_serve::limits::EDGE_PIECE_PAUSE;
use kontiki_serve::rpc::EdgeConfig;
use tokio::io::AsyncWriteExt;

use super::{PREFACE, PUT, RANGE, accept, header_block, http2_frame, large, put, still_serves};
use crate::rpc::outcomes::post;
use crate::rpc::support::{Core, call, finish, frame, head, run, settle, with_time};

/// Goal: a client that asks and does not read is refused beyond its budget and closed in the end, at no cost for
/// others.
#[test]
fn slow_reader() {
    run(async {
        let core = Core::start(EdgeConfig::default(), large(1 << 20));
        let (mut slow, server) = core.connect(1 << 16);
        slow.write_all(PREFACE).await.unwrap();
        // A client that claims windows without end, and then does not read.
        slow.write_all(&http2_frame(4, 0, 0, &[0, 4, 0x7f, 0xff, 0xff, 0xff]))
            .await
            .unwrap();
        slow.write_all(&http2_frame(8, 0, 0, &[0x7f, 0, 0, 0]))
            .await
            .unwrap();
        let block = header_block(RANGE);
        let body = frame(&pb::RangeRequest {
            key: "k".into(),
            ..Default::default()
        });
        for number in 0..400_u32 {
            let stream = 2 * number + 1;
            let mut bytes = http2_frame(1, 4, stream, &block);
            bytes.extend(http2_frame(0, 1, stream, &body));
            // Once its own output is stuck, the server stops reading: the rest does not get through.
            let sent = tokio::select! {
                biased;
                sent = slow.write_all(&bytes) => sent.is_ok(),
                () = settle() => false,
            };
            if !sent {
                break;
            }
            settle().await;
        }
        assert!(
            core.edge.held_bytes() < 70 << 20,
            "{} bytes are held",
            core.edge.held_bytes()
        );
        let (client, _server) = core.client().await;
        let request = pb::RangeRequest {
            key: "k".into(),
            ..Default::default()
        };
        let reply: pb::RangeResponse = call(&client, RANGE, &request).await.message();
        assert_eq!(reply.kvs[0].value.len(), 1 << 20);
        core.clock.advance(Duration::from_secs(1));
        settle().await;
        core.clock.advance(Duration::from_secs(60));
        server.await.unwrap();
        assert_eq!(core.edge.held_bytes(), 0);
    });
}

/// Goal: a client that reads its socket but gives an answer no window loses that call, not the others.
#[test]
fn stalled_window() {
    run(async {
        let core = Core::start(EdgeConfig::default(), large(1 << 20));
        let (stream, _server) = core.connect(1 << 16);
        let (client, connection) = h2::client::Builder::new()
            .initial_window_size(1_000)
            .initial_connection_window_size(1 << 24)
            .handshake::<_, Bytes>(stream)
            .await
            .unwrap();
        tokio::task::spawn_local(connection);
        let mut client = client.ready().await.unwrap();
        let (response, mut stream) = client.send_request(head(RANGE), false).unwrap();
        stream
            .send_data(
                frame(&pb::RangeRequest {
                    key: "k".into(),
                    ..Default::default()
                }),
                true,
            )
            .unwrap();
        let mut body = response.await.unwrap().into_body();
        assert_eq!(call(&client, PUT, &put()).await.code, 0);
        assert!(core.edge.held_bytes() > 1_000_000);
        core.clock.advance(Duration::from_secs(60));
        settle().await;
        assert_eq!(core.edge.held_bytes(), 0);
        while let Some(Ok(_)) = body.data().await {}
        assert_eq!(call(&client, PUT, &put()).await.code, 0);
    });
}

/// Lets large responses go on until something has happened.
async fn pass_time_until(core: &Core, happened: impl Fn() -> bool) {
    while !happened() {
        core.clock.advance(EDGE_PIECE_PAUSE);
        settle().await;
    }
}

/// Goal: clients that barely read a list of many keys cost neither their own puts nor other clients. Further lists wait,
/// and get etcd's status unless the first ones are read or given up in time.
#[test]
fn unread_lists() {
    run(async {
        let config = EdgeConfig {
            held_bytes_max: 1_000_000,
            ..EdgeConfig::default()
        };
        let keys = |request: &Request| match request {
            Request::Read(ReadRequest::Range(_)) => {
                let kv = |number: u32| KeyValue {
                    key: number.to_be_bytes().to_vec().into(),
                    value: vec![7; 1_024].into(),
                    ..KeyValue::default()
                };
                Some(Ok(Response::Range(RangeResponse {
                    kvs: (0..6_000).map(kv).collect(),
                    more: false,
                    count: 6_000,
                    rest: None,
                })))
            }
            other => accept(other),
        };
        let core = Core::start(config, keys);
        let (stream, _server) = core.connect(1 << 16);
        let (client, connection) = h2::client::Builder::new()
            .initial_window_size(1_000)
            .initial_connection_window_size(1 << 24)
            .handshake::<_, Bytes>(stream)
            .await
            .unwrap();
        tokio::task::spawn_local(connection);
        let request = pb::RangeRequest {
            key: "k".into(),
            ..Default::default()
        };
        let mut sender = client.clone().ready().await.unwrap();
        let (response, mut stream) = sender.send_request(head(RANGE), false).unwrap();
        stream.send_data(frame(&request), true).unwrap();
        let begun = tokio::task::spawn_local(response);
        pass_time_until(&core, || begun.is_finished()).await;
        let mut unread = begun.await.unwrap().unwrap().into_body();
        assert!(core.edge.held_bytes() > 500_000);
        let (other, _other_server) = core.client().await;
        for client in [&client, &other] {
            for _ in 0..100 {
                assert_eq!(call(client, PUT, &put()).await.code, 0);
            }
            let wait = async {
                settle().await;
                // A slow reader is not given up.
                for _ in 0..7 {
                    let part = unread.data().await.unwrap().unwrap();
                    unread.flow_control().release_capacity(part.len()).unwrap();
                    settle().await;
                    core.clock
                        .advance(EdgeConfig::default().request_timeout / 7);
                }
            };
            let (refused, ()) = tokio::join!(call(client, RANGE, &request), wait);
            assert_eq!(
                (refused.code, &*refused.message),
                (2, "etcdserver: too many requests")
            );
        }
        assert_eq!(core.edge.counters().overloaded.get(), 2);
        drop((unread, stream));
        settle().await;
        let listed =
            tokio::task::spawn_local(async move { call(&other, RANGE, &request).await.message() });
        pass_time_until(&core, || listed.is_finished()).await;
        let reply: pb::RangeResponse = listed.await.unwrap();
        assert_eq!(reply.kvs.len(), 6_000);
    });
}

/// Goal: unread responses of a moderate size do not take the memory of other clients' requests.
#[test]
fn unread_gets() {
    run(async {
        let config = EdgeConfig {
            held_bytes_max: 4 << 20,
            ..EdgeConfig::default()
        };
        let core = Core::start(config, large(60_000));
        let (stream, _server) = core.connect(1 << 16);
        let mut builder = h2::client::Builder::new();
        let handshake = builder.initial_window_size(0).handshake::<_, Bytes>(stream);
        let (mut client, connection) = handshake.await.unwrap();
        tokio::task::spawn_local(connection);
        let request = pb::RangeRequest {
            key: "k".into(),
            ..Default::default()
        };
        let mut unread = Vec::new();
        for _ in 0..30 {
            let (response, mut stream) = client.send_request(head(RANGE), false).unwrap();
            stream.send_data(frame(&request), true).unwrap();
            unread.push(response);
            settle().await;
        }
        assert!(core.edge.held_bytes() > 1 << 20);
        still_serves(&core).await;
    });
}

/// Goal: unread responses are given up before a read that waits for their memory times out.
#[test]
fn unread_gets_make_room() {
    run(async {
        let config = EdgeConfig {
            held_bytes_max: 400_000,
            ..EdgeConfig::default()
        };
        let core = Core::start(config, large(150_000));
        let (stream, _server) = core.connect(1 << 16);
        let mut builder = h2::client::Builder::new();
        let handshake = builder.initial_window_size(0).handshake::<_, Bytes>(stream);
        let (mut client, connection) = handshake.await.unwrap();
        tokio::task::spawn_local(connection);
        let request = pb::RangeRequest {
            key: "k".into(),
            ..Default::default()
        };
        let (_unread, mut stream) = client.send_request(head(RANGE), false).unwrap();
        stream.send_data(frame(&request), true).unwrap();
        let (other, _other_server) = core.client().await;
        settle().await;
        let wait = async {
            while core.edge.counters().overloaded.get() == 0 {
                settle().await;
                core.clock.advance(Duration::from_millis(100));
            }
        };
        let json = post(&core, "range", r#"{"key":"aw=="}"#).await;
        let (reply, json, ()) = tokio::join!(
            with_time(&core, call(&other, RANGE, &request)),
            with_time(&core, json),
            wait
        );
        assert!(
            json.starts_with("HTTP/1.1 200") && json.len() > 200_000,
            "{json:.300}"
        );
        assert_eq!((reply.code, core.edge.counters().overloaded.get()), (0, 1));
    });
}

/// Goal: half-sent messages are counted, time out, and their memory comes back.
#[test]
fn half_messages() {
    run(async {
        let config = EdgeConfig {
            held_bytes_max: 400_000,
            ..EdgeConfig::default()
        };
        let core = Core::start(config, accept);
        let (client, _server) = core.client().await;
        let part = Bytes::from([&[0, 0, 1, 0, 0][..], &[1; 40_000]].concat());
        let mut streams = Vec::new();
        for _ in 0..3 {
            let mut client = client.clone().ready().await.unwrap();
            let (response, mut stream) = client.send_request(head(PUT), false).unwrap();
            stream.send_data(part.clone(), false).unwrap();
            settle().await;
            streams.push((response, stream));
        }
        // One message is booked whole. The second waits with its part, and the third with a narrow window.
        let held = core.edge.held_bytes();
        assert!((109_000..115_000).contains(&held), "{held}");
        core.clock.advance(EdgeConfig::default().request_timeout);
        let (refused, _) = streams.pop().unwrap();
        let reply = finish(refused).await.unwrap();
        assert_eq!(
            (reply.code, &*reply.message),
            (2, "etcdserver: too many requests")
        );
        core.clock.advance(Duration::from_secs(60));
        settle().await;
        assert_eq!(core.edge.held_bytes(), 0);
        assert_eq!(call(&client, PUT, &put()).await.code, 0);
    });
}

/// Goal: incomplete messages on open watch streams stay within the share of watches.
#[test]
fn half_watch_requests() {
    run(async {
        let config = EdgeConfig {
            held_bytes_max: 4 << 20,
            ..EdgeConfig::default()
        };
        let core = Core::start(config, accept);
        let (mut client, _server) = core.client().await;
        // An empty message, and a part of the next one.
        let sent = Bytes::from([&[0, 0, 0, 0, 0, 0, 0, 16, 0, 0][..], &[1; 200_000]].concat());
        let mut streams = Vec::new();
        for _ in 0..30 {
            let (response, mut stream) = client
                .send_request(head("/etcdserverpb.Watch/Watch"), false)
                .unwrap();
            stream.send_data(sent.clone(), false).unwrap();
            streams.push((response, stream));
            settle().await;
        }
        let held = core.edge.held_bytes();
        assert!((200_000..2 << 20).contains(&held), "{held}");
    });
}

/// Goal: a stream that a client opens for later watches stays open, and ends with the server. It once was reset after a minute.
#[test]
fn unused_stream_stays_open() {
    run(async {
        let core = Core::start(EdgeConfig::default(), accept);
        let (mut client, _server) = core.client().await;
        let watch = head("/etcdserverpb.Watch/Watch");
        let (response, _stream) = client.send_request(watch, false).unwrap();
        settle().await;
        core.clock.advance(Duration::from_secs(600));
        settle().await;
        core.edge.stop();
        assert_eq!(response.await.unwrap().headers()["grpc-status"], "14");
    });
}

/// Goal: unused streams count with their tokens, and do not keep the budget of requests for ever.
#[test]
fn unused_streams_make_room() {
    run(async {
        let config = EdgeConfig {
            held_bytes_max: 400_000,
            ..EdgeConfig::default()
        };
        let core = Core::start(config, accept);
        let (client, _server) = core.client().await;
        let mut streams = Vec::new();
        let mut open = async || {
            let mut watch = head("/etcdserverpb.Watch/Watch");
            let token = "t".repeat(8_000).parse().unwrap();
            watch.headers_mut().insert("token", token);
            let mut sender = client.clone().ready().await.unwrap();
            streams.push(sender.send_request(watch, false).unwrap());
            settle().await;
            core.edge.held_bytes()
        };
        let mut held = 0;
        for _ in 0..20 {
            held = open().await;
        }
        assert!((80_000..=100_000).contains(&held), "{held}");
        assert_eq!(open().await, held);
        core.clock.advance(Duration::from_secs(600));
        settle().await;
        assert!(open().await > held);
    });
}
