//! Calls through the whole edge, from HTTP/2 frames to the shard and back.

use super::support::{Core, call, call_raw, finish, frame, head, run, settle, with_time};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kontiki_engine::base::{Instant, LeaseId, MemberId, ShardId, Term};
use kontiki_engine::keyspace::request::{
    KeyValue, KeyspaceError, PutResponse, RangeResponse, ResponseOp, TxnResponse,
};
use kontiki_engine::shard::LeaderLoss;
use kontiki_engine::shard::event::{
    LocalRequest, Member, MembershipRequest, ReadRequest, Refusal, Request, Response, Status,
    WriteRequest,
};
use kontiki_etcd::api::pb::etcdserverpb as pb;
use kontiki_etcd::api::pb::health;
use kontiki_serve::limits::EDGE_PIECE_PAUSE;
use kontiki_serve::rpc::EdgeConfig;
use prost::Message;

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";
const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";

fn put(key: &'static str, size: usize) -> pb::PutRequest {
    pb::PutRequest {
        key: key.into(),
        value: vec![b'v'; size].into(),
        ..pb::PutRequest::default()
    }
}

fn accept(_: &Request) -> Option<Result<Response, Refusal>> {
    Some(Ok(Response::Put(PutResponse::default())))
}

fn header(revision: i64) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader {
        cluster_id: 0xc,
        member_id: 0xb,
        revision,
        raft_term: 7,
    })
}

/// Goal: requests arrive as they were sent, and answers with header, fields and status.
#[test]
fn unary_calls() {
    run(async {
        let core = Core::start(EdgeConfig::default(), |request| {
            Some(Ok(match request {
                Request::Write(WriteRequest::Put(put)) => {
                    assert_eq!(
                        (&*put.key, put.value.len(), put.lease),
                        (&b"k"[..], 300, LeaseId(0))
                    );
                    Response::Put(PutResponse::default())
                }
                Request::Read(ReadRequest::Range(range)) => {
                    assert_eq!((range.limit, range.serializable), (3, true));
                    let kv = KeyValue {
                        key: "k".into(),
                        value: "v".into(),
                        version: 2,
                        ..KeyValue::default()
                    };
                    Response::Range(RangeResponse {
                        kvs: vec![kv],
                        more: true,
                        count: 9,
                        rest: None,
                    })
                }
                Request::Read(ReadRequest::Txn(_)) => Response::Txn(TxnResponse {
                    succeeded: true,
                    responses: vec![
                        ResponseOp::Put {
                            revision: 5,
                            response: PutResponse::default(),
                        },
                        ResponseOp::Txn(TxnResponse::default()),
                    ],
                }),
                Request::Write(WriteRequest::Compact {
                    revision: 4,
                    physical: true,
                }) => Response::Compact,
                Request::Local(LocalRequest::Status) => Response::Status(Box::new(Status {
                    leader: MemberId(0xb),
                    ..Status::default()
                })),
                Request::Read(ReadRequest::MemberList) => Response::MemberList(vec![
                    Member {
                        id: MemberId(9),
                        ..Member::default()
                    },
                    Member {
                        id: MemberId(3),
                        ..Member::default()
                    },
                ]),
                other => panic!("{other:?}"),
            }))
        });
        let (client, _server) = core.client().await;
        let reply: pb::PutResponse = call(&client, PUT, &put("k", 300)).await.message();
        assert_eq!(reply.header, header(42));

        let request = pb::RangeRequest {
            key: "k".into(),
            limit: 3,
            serializable: true,
            ..Default::default()
        };
        let reply: pb::RangeResponse = call(&client, RANGE, &request).await.message();
        assert_eq!(
            (reply.header, reply.more, reply.count),
            (header(42), true, 9)
        );
        assert_eq!((&*reply.kvs[0].value, reply.kvs[0].version), (&b"v"[..], 2));

        let reply: pb::TxnResponse =
            call(&client, "/etcdserverpb.KV/Txn", &pb::TxnRequest::default())
                .await
                .message();
        assert_eq!((reply.header, reply.succeeded), (header(42), true));
        let headers: Vec<_> = reply
            .responses
            .into_iter()
            .map(|op| match op.response {
                Some(pb::response_op::Response::ResponsePut(put)) => put.header,
                Some(pb::response_op::Response::ResponseTxn(txn)) => txn.header,
                other => panic!("{other:?}"),
            })
            .collect();
        let revision = |revision| {
            Some(pb::ResponseHeader {
                revision,
                ..Default::default()
            })
        };
        assert_eq!(headers, [revision(5), revision(0)]);

        let request = pb::CompactionRequest {
            revision: 4,
            physical: true,
        };
        let reply: pb::CompactionResponse = call(&client, "/etcdserverpb.KV/Compact", &request)
            .await
            .message();
        assert_eq!(reply.header, header(42));

        let reply: pb::StatusResponse = call(
            &client,
            "/etcdserverpb.Maintenance/Status",
            &pb::StatusRequest {},
        )
        .await
        .message();
        assert_eq!(
            (&*reply.version, &*reply.storage_version),
            ("3.7.5", "3.7.0")
        );
        assert_eq!(
            (reply.errors.len(), reply.downgrade_info),
            (0, Some(pb::DowngradeInfo::default()))
        );

        let request = pb::MemberListRequest { linearizable: true };
        let reply: pb::MemberListResponse =
            call(&client, "/etcdserverpb.Cluster/MemberList", &request)
                .await
                .message();
        assert_eq!(
            reply.header,
            header(0),
            "the member service knows no revision"
        );
        assert_eq!(
            reply
                .members
                .iter()
                .map(|member| member.id)
                .collect::<Vec<_>>(),
            [3, 9]
        );
    });
}

/// Goal: the calls that change the membership reach the shard, and its members come back without a revision
/// in the header, as from etcd.
#[test]
fn membership_calls() {
    run(async {
        let core = Core::start(EdgeConfig::default(), |request| {
            let member = |id| Member {
                id: MemberId(id),
                ..Member::default()
            };
            let Request::Write(WriteRequest::Membership(change)) = request else {
                panic!("{request:?}");
            };
            Some(Ok(match change {
                MembershipRequest::Add { id, is_learner, .. } => {
                    assert!(is_learner);
                    Response::MemberAdded {
                        member: Box::new(member(id.0)),
                        members: vec![member(id.0), member(1)],
                    }
                }
                MembershipRequest::Remove(MemberId(2)) => Response::MembersChanged(vec![member(1)]),
                MembershipRequest::Promote(MemberId(3)) => {
                    Response::MembersChanged(vec![member(3)])
                }
                MembershipRequest::Update { id, peer_urls } => {
                    assert_eq!(peer_urls, &["http://b:1"]);
                    Response::MembersChanged(vec![member(id.0)])
                }
                other => panic!("{other:?}"),
            }))
        });
        let (client, _server) = core.client().await;
        let call = async |name: &str, request: &[u8]| {
            let path = format!("/etcdserverpb.Cluster/{name}");
            let body = [&[0, 0, 0, 0, u8::try_from(request.len()).unwrap()], request].concat();
            call_raw(&client, head(&path), body.into()).await
        };
        let ids = |members: Vec<pb::Member>| members.iter().map(|one| one.id).collect::<Vec<_>>();

        let request = pb::MemberAddRequest {
            peer_ur_ls: vec!["http://b:1".to_owned()],
            is_learner: true,
        };
        let reply = call("MemberAdd", &request.encode_to_vec()).await;
        let reply: pb::MemberAddResponse = reply.message();
        let added = reply.member.unwrap().id;
        assert_eq!(reply.header, header(0));
        assert_eq!(ids(reply.members), [1, added]);

        let request = pb::MemberRemoveRequest { id: 2 }.encode_to_vec();
        let reply: pb::MemberRemoveResponse = call("MemberRemove", &request).await.message();
        assert_eq!((reply.header, ids(reply.members)), (header(0), vec![1]));

        let request = pb::MemberPromoteRequest { id: 3 }.encode_to_vec();
        let reply: pb::MemberPromoteResponse = call("MemberPromote", &request).await.message();
        assert_eq!((reply.header, ids(reply.members)), (header(0), vec![3]));

        let request = pb::MemberUpdateRequest {
            id: 4,
            peer_ur_ls: vec!["http://b:1".to_owned()],
        };
        let reply = call("MemberUpdate", &request.encode_to_vec()).await;
        let reply: pb::MemberUpdateResponse = reply.message();
        assert_eq!((reply.header, ids(reply.members)), (header(0), vec![4]));
    });
}

/// Goal: a request to defragment succeeds once the shard has permitted it, without a header. It once was Unimplemented, and
/// runbooks stopped there, before `alarm disarm`.
#[test]
fn runbooks_stopped_at_defragment() {
    run(async {
        let core = Core::start(EdgeConfig::default(), |_| Some(Ok(Response::Permitted)));
        let (client, _server) = core.client().await;
        let path = "/etcdserverpb.Maintenance/Defragment";
        let reply = call(&client, path, &pb::DefragmentRequest {}).await;
        assert_eq!(reply.message::<pb::DefragmentResponse>().header, None);
    });
}

/// Goal: a request is the same however its bytes are cut into DATA frames.
#[test]
fn frames_cut_anywhere() {
    run(async {
        let core = Core::start(EdgeConfig::default(), accept);
        let (client, _server) = core.client().await;
        let bytes = frame(&put("k", 20));
        for cut in 0..bytes.len() {
            let mut client = client.clone().ready().await.unwrap();
            let (response, mut stream) = client.send_request(head(PUT), false).unwrap();
            stream.send_data(bytes.slice(..cut), false).unwrap();
            settle().await;
            stream.send_data(bytes.slice(cut..), true).unwrap();
            assert_eq!(finish(response).await.unwrap().code, 0, "cut at {cut}");
        }
        let mut client = client.clone().ready().await.unwrap();
        let (response, mut stream) = client.send_request(head(PUT), false).unwrap();
        for byte in 0..bytes.len() {
            stream.send_data(bytes.slice(byte..=byte), false).unwrap();
            settle().await;
        }
        // A unary call is answered when its message is whole, not when the stream ends.
        assert_eq!(finish(response).await.unwrap().code, 0);
        assert_eq!(core.edge.held_bytes(), 0);
    });
}

/// Goal: what cannot be a call is refused with gRPC's codes and texts, and the connection lives on.
#[test]
fn refused_by_framing() {
    run(async {
        let core = Core::start(EdgeConfig::default(), accept);
        let (client, _server) = core.client().await;
        let check = async |path: &str, body: Bytes, code: u32, message: &str| {
            let reply = call_raw(&client, head(path), body).await;
            assert_eq!((reply.code, &*reply.message), (code, message));
        };
        let body = frame(&put("k", 1));
        check(
            "/etcdserverpb.KV/Nope",
            body.clone(),
            12,
            "unknown method Nope for service etcdserverpb.KV",
        )
        .await;
        check(
            "/etcdserverpb.Auth/Nope",
            body.clone(),
            12,
            "unknown method Nope for service etcdserverpb.Auth",
        )
        .await;
        check("/a.B/C", body.clone(), 12, "unknown service a.B").await;
        check("/x", body.clone(), 12, "malformed method name: \"/x\"").await;
        check(
            PUT,
            Bytes::from_static(&[0, 0, 32, 0, 1]),
            8,
            "grpc: received message larger than max (2097153 vs. 2097152)",
        )
        .await;
        check(
            PUT,
            Bytes::from_static(&[1, 0, 0, 0, 0]),
            13,
            "grpc: compressed flag set with identity or empty encoding",
        )
        .await;
        check(PUT, Bytes::new(), 2, "EOF").await;
        check(
            PUT,
            Bytes::from_static(&[0, 0, 0, 0, 9, 1]),
            2,
            "unexpected EOF",
        )
        .await;
        let reply = call_raw(
            &client,
            head(PUT),
            Bytes::from_static(&[0, 0, 0, 0, 1, 0xff]),
        )
        .await;
        assert_eq!(reply.code, 13);
        assert!(
            reply
                .message
                .starts_with("grpc: error unmarshalling request: "),
            "{reply:?}"
        );
        check(
            PUT,
            frame(&put("k", 1_572_864)),
            3,
            "etcdserver: request is too large",
        )
        .await;
        check(
            PUT,
            frame(&put("", 1)),
            3,
            "etcdserver: key is not provided",
        )
        .await;
        check(PUT, body, 0, "").await;
    });
}

/// Goal: refusals of the shard reach the client as etcd's errors.
#[test]
fn refusals() {
    run(async {
        let core = Core::start(EdgeConfig::default(), |_| {
            Some(Err(Refusal::Keyspace(KeyspaceError::Compacted)))
        });
        let (client, _server) = core.client().await;
        let request = pb::RangeRequest {
            key: "k".into(),
            revision: 1,
            ..Default::default()
        };
        let reply = call(&client, RANGE, &request).await;
        assert_eq!((reply.http_status, reply.code), (200, 11));
        assert_eq!(
            reply.message,
            "etcdserver: mvcc: required revision has been compacted"
        );
        let reply = call(&client, RANGE_STREAM, &request).await;
        assert_eq!((reply.code, reply.body.len()), (11, 0));
    });
}

/// Goal: many calls in flight on one connection are answered, each with its own answer.
#[test]
fn calls_do_not_mix() {
    run(async {
        let core = Core::start(EdgeConfig::default(), |request| match request {
            Request::Read(ReadRequest::Range(range)) => {
                let count = range.limit;
                Some(Ok(Response::Range(RangeResponse {
                    count,
                    ..RangeResponse::default()
                })))
            }
            _ => None,
        });
        let (client, _server) = core.client().await;
        let mut responses = Vec::new();
        for limit in 0..1_000 {
            let mut client = client.clone().ready().await.unwrap();
            let (response, mut stream) = client.send_request(head(RANGE), false).unwrap();
            let request = pb::RangeRequest {
                key: "k".into(),
                limit,
                ..Default::default()
            };
            stream.send_data(frame(&request), true).unwrap();
            responses.push((limit, response));
        }
        for (limit, response) in responses {
            let reply: pb::RangeResponse = finish(response).await.unwrap().message();
            assert_eq!(reply.count, limit);
        }
        assert_eq!(core.edge.held_bytes(), 0);
    });
}

/// A shard with `count` keys of `size` bytes that answers pages.
fn pages(count: usize, size: usize) -> impl FnMut(&Request) -> Option<Result<Response, Refusal>> {
    move |request| {
        let Request::Read(ReadRequest::Range(range)) = request else {
            return None;
        };
        let first = range.range.key[..]
            .try_into()
            .map_or(0, |key| u32::from_be_bytes(key) as usize);
        // A page's key is the last one with a zero byte behind it.
        let first = if range.range.key.len() == 5 {
            u32::from_be_bytes(range.range.key[..4].try_into().unwrap()) as usize + 1
        } else {
            first
        };
        let last = count.min(first + usize::try_from(range.limit).unwrap());
        let kvs = (first..last).map(|number| KeyValue {
            key: u32::try_from(number).unwrap().to_be_bytes().to_vec().into(),
            value: vec![0; size].into(),
            ..KeyValue::default()
        });
        let kvs: Vec<_> = kvs.collect();
        Some(Ok(Response::Range(RangeResponse {
            count: kvs.len() as i64,
            more: last < count,
            kvs,
            rest: None,
        })))
    }
}

fn all_keys() -> pb::RangeRequest {
    pb::RangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        ..Default::default()
    }
}

/// Goal: a streamed read delivers everything once, and only the last piece has a header.
#[test]
fn streamed_reads() {
    run(async {
        let core = Core::start(EdgeConfig::default(), pages(3_000, 1_000));
        let (client, _server) = core.client().await;
        let reply = with_time(&core, call(&client, RANGE_STREAM, &all_keys())).await;
        assert_eq!(reply.code, 0);
        let pieces: Vec<pb::RangeStreamResponse> = reply.messages();
        let mut pieces: Vec<_> = pieces
            .into_iter()
            .map(|piece| piece.range_response.unwrap())
            .collect();
        let keys: Vec<_> = pieces
            .iter()
            .flat_map(|piece| &piece.kvs)
            .map(|kv| kv.key.clone())
            .collect();
        assert_eq!(keys.len(), 3_000);
        assert!(keys.is_sorted());
        let last = pieces.pop().unwrap();
        assert_eq!(
            (last.header, last.more, last.count),
            (header(42), false, 3_000)
        );
        assert!(
            pieces
                .iter()
                .all(|piece| piece.header.is_none() && piece.count == 0)
        );
        assert_eq!(core.edge.held_bytes(), 0);
    });
}

/// Goal: a streamed read asks for no page beyond what its client takes.
#[test]
fn streamed_reads_wait_for_the_client() {
    run(async {
        let asked = std::rc::Rc::new(std::cell::Cell::new(0));
        let counter = std::rc::Rc::clone(&asked);
        let mut store = pages(100_000, 10_000);
        let core = Core::start(EdgeConfig::default(), move |request| {
            counter.set(counter.get() + 1);
            store(request)
        });
        let (stream, _server) = core.connect(1 << 20);
        let (client, connection) = h2::client::handshake(stream).await.unwrap();
        tokio::task::spawn_local(connection);
        let mut client = client.ready().await.unwrap();
        let (response, mut stream) = client.send_request(head(RANGE_STREAM), false).unwrap();
        stream.send_data(frame(&all_keys()), true).unwrap();
        let mut body = response.await.unwrap().into_body();
        settle().await;
        let before = asked.get();
        settle().await;
        assert_eq!(asked.get(), before, "the window is full");
        assert!(
            before < 4,
            "64 KiB of window, {before} pages of 100 KB and more"
        );
        // Another call on the same core is not held up.
        let (other, _other_server) = core.client().await;
        let request = pb::RangeRequest {
            key: "k".into(),
            limit: 1,
            ..Default::default()
        };
        assert_eq!(call(&other, RANGE, &request).await.code, 0);
        let chunk = body.data().await.unwrap().unwrap();
        assert!(!chunk.is_empty());
        // The client loses interest: everything it held is given back.
        stream.send_reset(h2::Reason::CANCEL);
        settle().await;
        assert_eq!(core.edge.held_bytes(), 0);
    });
}

/// Goal: the health service answers, and its watch stays open until the server stops.
#[test]
fn health_service() {
    run(async {
        let core = Core::start(EdgeConfig::default(), accept);
        let (client, server) = core.client().await;
        let whole = health::HealthCheckRequest::default();
        let reply: health::HealthCheckResponse =
            call(&client, "/grpc.health.v1.Health/Check", &whole)
                .await
                .message();
        assert_eq!(reply.status, 1);
        let unknown = health::HealthCheckRequest {
            service: "x".to_owned(),
        };
        let reply = call(&client, "/grpc.health.v1.Health/Check", &unknown).await;
        assert_eq!((reply.code, &*reply.message), (5, "unknown service"));
        let mut client = client.clone().ready().await.unwrap();
        let (response, mut stream) = client
            .send_request(head("/grpc.health.v1.Health/Watch"), false)
            .unwrap();
        stream.send_data(frame(&unknown), true).unwrap();
        settle().await;
        core.edge.stop();
        let reply = finish(response).await.unwrap();
        assert_eq!(reply.messages::<health::HealthCheckResponse>()[0].status, 3);
        assert_eq!(
            (reply.code, &*reply.message),
            (14, "etcdserver: server stopped")
        );
        server.await.unwrap();
    });
}

/// Goal: a call that wants a leader is refused while there is none, and otherwise goes its way.
#[test]
fn leader_wanted() {
    run(async {
        let config = EdgeConfig::default();
        let leaders = Arc::clone(&config.leaders);
        let set_loss = |loss| leaders.observe(ShardId::ROOT, Term(7), loss, Instant(1));
        set_loss(LeaderLoss::RejectsCalls);
        let core = Core::start(config, move |request| {
            Some(Ok(match request {
                Request::Write(WriteRequest::Put(_)) => Response::Put(PutResponse::default()),
                Request::Read(ReadRequest::Range(_)) => Response::Range(RangeResponse::default()),
                other => panic!("{other:?}"),
            }))
        });
        let (client, _server) = core.client().await;
        let ask = async |path: &str, wants: &str, body: Bytes| {
            let mut request = head(path);
            let headers = request.headers_mut();
            headers.insert("hasleader", wants.parse().unwrap());
            let reply = call_raw(&client, request, body).await;
            (reply.code, reply.message)
        };
        let range = || {
            frame(&pb::RangeRequest {
                key: "k".into(),
                ..Default::default()
            })
        };
        let no_leader = (14, "etcdserver: no leader".to_owned());
        let fine = (0, String::new());
        assert_eq!(ask(PUT, "true", frame(&put("k", 1))).await, no_leader);
        assert_eq!(ask(RANGE_STREAM, "true", range()).await, no_leader);
        assert_eq!(ask(PUT, "false", frame(&put("k", 1))).await, fine);
        set_loss(LeaderLoss::None);
        assert_eq!(ask(PUT, "true", frame(&put("k", 1))).await, fine);
        assert_eq!(ask(RANGE_STREAM, "true", range()).await, fine);
        assert_eq!(core.edge.held_bytes(), 0);
    });
}

/// Goal: a stream that wants a leader outlasts an election. Without one it ends, or is rejected, before its first message too.
#[test]
fn streams_that_want_a_leader() {
    const SECOND: Duration = Duration::from_secs(1);
    for path in ["Watch/Watch", "Lease/LeaseKeepAlive"] {
        run(async {
            let config = EdgeConfig::default();
            let leaders = Arc::clone(&config.leaders);
            let core = Core::start(config, accept);
            let (mut client, _server) = core.client().await;
            let mut open = |wants: &str| {
                let mut request = head(&format!("/etcdserverpb.{path}"));
                let headers = request.headers_mut();
                headers.insert("hasleader", wants.parse().unwrap());
                let (response, stream) = client.send_request(request, false).unwrap();
                tokio::task::spawn_local(async {
                    let _open = stream;
                    finish(response).await.unwrap().message
                })
            };
            let set_loss = |loss| leaders.observe(ShardId::ROOT, Term(7), loss, Instant(1));
            set_loss(LeaderLoss::Brief);
            let during_election = open("true");
            settle().await;
            set_loss(LeaderLoss::RejectsCalls);
            core.clock.advance(2 * SECOND);
            let (later, indifferent) = (open("true"), open("false"));
            settle().await;
            assert_eq!(later.await.unwrap(), "etcdserver: no leader");
            assert!(!during_election.is_finished());
            set_loss(LeaderLoss::EndsStreams);
            core.clock.advance(2 * SECOND);
            assert_eq!(during_election.await.unwrap(), "etcdserver: no leader");
            settle().await;
            assert!(!indifferent.is_finished());
        });
    }
}

/// Goal: a member without a leader sends pending renewals of Go clients away early, and ends their sessions no sooner.
#[test]
fn go_clients_renew_elsewhere() {
    let (go, token) = (
        ("client-api-version", "3.7"),
        ("token", "abcdefghijklmnop.9"),
    );
    let (moves, ends) = (Some("at another endpoint"), Some("etcdserver: no leader"));
    for (loss, fields, has_renewal, expected) in [
        (LeaderLoss::Brief, &[go][..], true, None),
        (LeaderLoss::MovesRenewals, &[], true, None),
        (LeaderLoss::MovesRenewals, &[go], false, None),
        (LeaderLoss::MovesRenewals, &[go], true, moves),
        (LeaderLoss::RejectsCalls, &[go], true, moves),
        (LeaderLoss::RejectsCalls, &[go, token], true, None),
        (LeaderLoss::MovesLogins, &[go, token], true, moves),
        (LeaderLoss::EndsStreams, &[go], true, ends),
    ] {
        run(async {
            let config = EdgeConfig::default();
            config
                .leaders
                .observe(ShardId::ROOT, Term(7), loss, Instant(1));
            let core = Core::start(config, |_| None);
            let (mut client, _server) = core.client().await;
            let mut request = head("/etcdserverpb.Lease/LeaseKeepAlive");
            for &(name, value) in fields.iter().chain(&[("hasleader", "true")]) {
                request.headers_mut().insert(name, value.parse().unwrap());
            }
            let (response, mut stream) = client.send_request(request, false).unwrap();
            if has_renewal {
                let renewal = frame(&pb::LeaseKeepAliveRequest { id: 7 });
                stream.send_data(renewal, false).unwrap();
            }
            let ended = tokio::task::spawn_local(finish(response));
            settle().await;
            core.clock.advance(Duration::from_secs(2));
            settle().await;
            assert_eq!(
                ended.is_finished(),
                expected.is_some(),
                "{loss:?} {fields:?}"
            );
            if let Some(text) = expected {
                let reply = ended.await.unwrap().unwrap();
                assert!(
                    reply.code == 14 && reply.message.ends_with(text),
                    "{loss:?}"
                );
            }
        });
    }
}

/// A shard that answers reads of "large" with that many keys of 1 KiB, and all others with nothing.
fn many_keys(count: usize) -> impl FnMut(&Request) -> Option<Result<Response, Refusal>> {
    move |request| match request {
        Request::Read(ReadRequest::Range(range)) => {
            let count = if &*range.range.key == b"large" {
                count
            } else {
                0
            };
            let kv = |number: usize| KeyValue {
                key: format!("{number:08}").into(),
                value: vec![b'v'; 1_024].into(),
                ..KeyValue::default()
            };
            Some(Ok(Response::Range(RangeResponse {
                kvs: (0..count).map(kv).collect(),
                more: false,
                count: count as i64,
                rest: None,
            })))
        }
        other => accept(other),
    }
}

/// Goal: a large answer leaves a piece at a time, each after a pause in which other connections are
/// served, and arrives as a whole.
#[test]
fn large_answers_leave_in_pieces() {
    const COUNT: usize = 20_000;
    run(async {
        let core = Core::start(EdgeConfig::default(), many_keys(COUNT));
        let (client, _server) = core.client().await;
        let (other, _other_server) = core.client().await;
        let ask = |key: &'static str| pb::RangeRequest {
            key: key.into(),
            range_end: "z".into(),
            ..Default::default()
        };
        let large = tokio::task::spawn_local(async move {
            let reply = call(&client, RANGE, &ask("large")).await;
            reply.message::<pb::RangeResponse>()
        });
        let (mut pauses, mut peak_bytes) = (0, 0);
        while !large.is_finished() {
            let reply: pb::RangeResponse = call(&other, RANGE, &ask("small")).await.message();
            assert_eq!(reply.kvs.len(), 0);
            settle().await;
            peak_bytes = peak_bytes.max(core.edge.held_bytes());
            core.clock.advance(EDGE_PIECE_PAUSE);
            settle().await;
            pauses += 1;
        }
        assert!(pauses > COUNT / 1_024, "{pauses} pauses");
        // The list of keys, and the values that it keeps allocated, but no encoded copy of them.
        let list_bytes = peak_bytes.checked_sub(COUNT as u64 * 1_024);
        assert!(
            list_bytes.is_some_and(|bytes| bytes < 4 << 20),
            "{peak_bytes} bytes held"
        );
        let reply = large.await.unwrap();
        assert_eq!((reply.header, reply.count), (header(42), COUNT as i64));
        assert_eq!(reply.kvs.len(), COUNT);
        for (number, kv) in reply.kvs.iter().enumerate() {
            assert_eq!(kv.key, format!("{number:08}"));
            assert_eq!(kv.value.len(), 1_024);
        }
        assert_eq!(core.edge.held_bytes(), 0);
    });
}

/// Goal: a client that leaves in the middle of a large answer leaves nothing behind.
#[test]
fn large_answers_are_given_up() {
    run(async {
        let core = Core::start(EdgeConfig::default(), many_keys(20_000));
        for pauses in [0, 1, 12, 20] {
            let (client, _server) = core.client().await;
            let mut sender = client.clone().ready().await.unwrap();
            let (response, mut stream) = sender.send_request(head(RANGE), false).unwrap();
            let request = pb::RangeRequest {
                key: "large".into(),
                ..Default::default()
            };
            stream.send_data(frame(&request), true).unwrap();
            settle().await;
            for _ in 0..pauses {
                core.clock.advance(EDGE_PIECE_PAUSE);
                settle().await;
            }
            drop((response, stream));
            settle().await;
            core.clock.advance(EDGE_PIECE_PAUSE);
            settle().await;
            assert_eq!(core.edge.held_bytes(), 0, "after {pauses} pauses");
            let reply = call(&client, PUT, &put("k", 1)).await;
            assert_eq!(reply.code, 0);
        }
    });
}

/// Goal: unary calls that the shard answers late are noted, by the operator's measure.
#[test]
fn slow_calls_are_noted() {
    run(async {
        let config = EdgeConfig {
            slow_request: Duration::from_millis(250),
            ..EdgeConfig::default()
        };
        let core = Core::start(config, |_| None);
        let (client, _server) = core.client().await;
        for (millis, noted) in [(250, 0), (251, 1), (0, 1), (900, 2)] {
            let client = client.clone();
            let call =
                tokio::task::spawn_local(async move { call(&client, PUT, &put("k", 1)).await });
            settle().await;
            core.clock.advance(Duration::from_millis(millis));
            core.answer_oldest(Ok(Response::Put(PutResponse::default())));
            assert_eq!(call.await.unwrap().code, 0);
            assert_eq!(core.edge.counters().read().slow, noted, "after {millis} ms");
        }
    });
}

/// Goal: pages come over HTTP/2 as well, since clients that speak TLS mostly choose it.
#[test]
fn pages_over_http2() {
    run(async {
        let core = Core::start(EdgeConfig::default(), |request| {
            Some(Ok(match request {
                Request::Local(LocalRequest::Status) => Response::Status(Box::new(Status {
                    leader: super::support::IDENTITY.member,
                    ..Status::default()
                })),
                _ => Response::Range(RangeResponse::default()),
            }))
        });
        let (client, _server) = core.client().await;
        let get = async |verb: &str, path: &str| {
            let request = http::Request::builder()
                .method(verb)
                .uri(format!("http://server{path}"))
                .body(())
                .unwrap();
            let mut client = client.clone().ready().await.unwrap();
            let (response, _) = client.send_request(request, true).unwrap();
            let (parts, mut stream) = response.await.unwrap().into_parts();
            let mut body = Vec::new();
            while let Some(chunk) = stream.data().await {
                body.extend_from_slice(&chunk.unwrap());
            }
            (parts.status.as_u16(), String::from_utf8(body).unwrap())
        };
        let healthy = r#"{"health":"true","reason":""}"#.to_owned();
        assert_eq!(
            get("GET", "/health?serializable=true").await,
            (200, healthy)
        );
        assert_eq!(get("DELETE", "/health").await.0, 405);
        assert_eq!(get("GET", "/readyz").await, (200, "ok\n".to_owned()));
        assert_eq!(get("GET", "/nothing").await.0, 404);
        assert!(get("GET", "/version").await.1.contains("etcdserver"));
    });
}
