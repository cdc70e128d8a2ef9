//! Calls for locks between a shard that the test plays and clients that wait, or leave.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use h2::client::ResponseFuture;
use kontiki_engine::keyspace::request::{
    KeyValue, PutResponse, RangeResponse, RequestOp, ResponseOp, TxnResponse,
};
use kontiki_engine::shard::event::{
    Changes, LeaseRequest, LeaseResponse, ReadRequest, Refusal, Request, Response, WriteRequest,
};
use kontiki_etcd::api::pb::v3electionpb::{LeaderRequest, LeaderResponse};
use kontiki_etcd::api::pb::v3lockpb::{LockRequest, LockResponse};
use kontiki_replica::driver::demand::Demand;
use kontiki_serve::limits::{RECIPE_PAUSE, RECIPE_RENEWAL};
use kontiki_serve::rpc::{EdgeConfig, serve_recipes, serve_watches};
use prost::Message;

use super::support::{Core, finish, frame, head, run, settle};

/// What the shard has for a client that waits for a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Queue {
    /// Another key is older.
    Held,
    /// The client's key is the oldest one.
    Free,
    /// There is no leader to ask.
    Unknown,
}

/// Core whose shard has one lock.
struct Rig {
    core: Core,
    demand: Arc<Demand>,
    queue: Rc<Cell<Queue>>,
    /// Revision of the leader's last value in an election. Watches on it find their begin compacted.
    leader: Rc<Cell<i64>>,
    /// Requests since the last look, without those of watches.
    asked: Rc<RefCell<Vec<&'static str>>>,
}

fn range(count: usize) -> ResponseOp {
    ResponseOp::Range {
        revision: 42,
        response: RangeResponse {
            kvs: vec![
                KeyValue {
                    key: "l/other".into(),
                    create_revision: 7,
                    ..KeyValue::default()
                };
                count
            ],
            ..RangeResponse::default()
        },
    }
}

fn respond(queue: Queue, request: &Request) -> (&'static str, Result<Response, Refusal>) {
    let transaction = |responses: [ResponseOp; 2]| {
        Ok(Response::Txn(TxnResponse {
            succeeded: true,
            responses: responses.into(),
        }))
    };
    let lease = |response| Ok(Response::Lease(response));
    match request {
        Request::Write(WriteRequest::Lease(request)) => match request {
            LeaseRequest::Grant { id, ttl_seconds } => {
                let (id, ttl_seconds) = (*id, *ttl_seconds);
                ("grant", lease(LeaseResponse::Granted { id, ttl_seconds }))
            }
            LeaseRequest::KeepAlive(leases) => {
                let leases = leases.iter().map(|id| (*id, 60)).collect();
                ("renew", lease(LeaseResponse::KeptAlive(leases)))
            }
            LeaseRequest::Revoke(_) => ("revoke", lease(LeaseResponse::Revoked)),
            LeaseRequest::TimeToLive { .. } => panic!("{request:?}"),
        },
        Request::Write(WriteRequest::Txn(txn)) => {
            let reads_one = matches!(&txn.success[1], RequestOp::Range(read) if read.range.range_end.is_empty());
            let put = ResponseOp::Put {
                revision: 42,
                response: PutResponse::default(),
            };
            (
                if reads_one { "join behind" } else { "join" },
                transaction([put, range(1)]),
            )
        }
        Request::Read(ReadRequest::Txn(_)) => {
            let found = match queue {
                Queue::Held => transaction([range(1), range(1)]),
                Queue::Free => transaction([range(0), range(1)]),
                Queue::Unknown => Err(Refusal::NoLeaderInTime),
            };
            ("look", found)
        }
        other => panic!("{other:?}"),
    }
}

impl Rig {
    fn start(queue: Queue) -> Rig {
        let queue = Rc::new(Cell::new(queue));
        let asked: Rc<RefCell<Vec<&str>>> = Rc::default();
        let (now, log) = (Rc::clone(&queue), Rc::clone(&asked));
        let leader = Rc::new(Cell::new(7));
        let value = Rc::clone(&leader);
        let config = EdgeConfig::default();
        let demand = Arc::clone(&config.demand);
        let core = Core::start(config, move |request| {
            if let Request::Read(ReadRequest::Changes(wanted)) = request {
                return Some(Ok(Response::Changes(Box::new(Changes {
                    next: wanted.from.max(43),
                    floor: if wanted.range.key == "e/1" { 100 } else { 0 },
                    ..Changes::default()
                }))));
            }
            if let Request::Read(ReadRequest::Range(_)) = request {
                log.borrow_mut().push("leader");
                let leader = KeyValue {
                    key: "e/1".into(),
                    mod_revision: value.get(),
                    ..KeyValue::default()
                };
                return Some(Ok(Response::Range(RangeResponse {
                    kvs: vec![leader],
                    ..RangeResponse::default()
                })));
            }
            let (name, response) = respond(now.get(), request);
            log.borrow_mut().push(name);
            Some(response)
        });
        tokio::task::spawn_local(serve_watches(Rc::clone(&core.edge)));
        tokio::task::spawn_local(serve_recipes(Rc::clone(&core.edge)));
        Rig {
            core,
            demand,
            queue,
            leader,
            asked,
        }
    }

    /// Begins a call for the lock, without a lease.
    async fn lock(&self) -> ResponseFuture {
        let name = Bytes::from_static(b"l");
        let request = LockRequest { name, lease: 0 };
        self.call("/v3lockpb.Lock/Lock", &request).await
    }

    async fn call(&self, path: &str, message: &impl Message) -> ResponseFuture {
        let (client, _) = self.core.client().await;
        let mut client = client.ready().await.expect("an open connection");
        let (response, mut request) = client.send_request(head(path), false).expect("a stream");
        request
            .send_data(frame(message), true)
            .expect("an open stream");
        response
    }

    /// Checks what the shard was asked since the last check.
    async fn check_asked(&self, expected: &[&str]) {
        settle().await;
        assert_eq!(self.asked.take(), expected);
    }
}

/// Goal: the server renews its own lease while a call waits, and ends it with the call. No memory and no watch is left.
#[test]
fn lease_of_the_server() {
    run(async {
        let rig = Rig::start(Queue::Held);
        let waiting = rig.lock().await;
        rig.check_asked(&["grant", "join", "look"]).await;
        for _ in 0..3 {
            rig.core.clock.advance(RECIPE_RENEWAL);
            rig.check_asked(&["renew"]).await;
        }
        assert!(rig.core.edge.held_bytes() > 0);
        drop(waiting);
        rig.check_asked(&["revoke"]).await;
        rig.core.clock.advance(RECIPE_RENEWAL);
        rig.check_asked(&[]).await;
        assert_eq!(rig.core.edge.held_bytes(), 0);
        assert!(!rig.demand.has_watches(kontiki_engine::base::ShardId::ROOT));
    });
}

/// Goal: a call behind another one of its core does not search the queue. Once that call has gone, the next one does.
#[test]
fn each_waiter_read_the_whole_queue() {
    run(async {
        let rig = Rig::start(Queue::Held);
        let _first = rig.lock().await;
        rig.check_asked(&["grant", "join", "look"]).await;
        let second = rig.lock().await;
        rig.check_asked(&["grant", "join behind"]).await;
        drop(second);
        rig.check_asked(&["revoke"]).await;
        let _third = rig.lock().await;
        rig.check_asked(&["grant", "join", "look"]).await;
    });
}

/// Goal: a call that waits outlives the time without a leader, and then gets the lock.
#[test]
fn no_leader() {
    run(async {
        let rig = Rig::start(Queue::Unknown);
        let waiting = rig.lock().await;
        rig.check_asked(&["grant", "join", "look"]).await;
        rig.core.clock.advance(RECIPE_PAUSE);
        rig.check_asked(&["look"]).await;
        rig.queue.set(Queue::Free);
        rig.core.clock.advance(RECIPE_PAUSE);
        let locked: LockResponse = finish(waiting).await.expect("a response").message();
        assert!(locked.key.starts_with(b"l/"));
        rig.check_asked(&["look"]).await;
    });
}

/// Goal: an observer that cannot watch the leader reads it again, and gets each value once.
#[test]
fn observer_without_watch() {
    run(async {
        let rig = Rig::start(Queue::Free);
        let name = Bytes::from_static(b"e");
        let request = LeaderRequest { name };
        let observing = rig.call("/v3electionpb.Election/Observe", &request).await;
        let mut values = observing.await.expect("a response").into_body();
        for revision in [7, 8] {
            rig.leader.set(revision);
            rig.core.clock.advance(RECIPE_PAUSE);
            let message = values
                .data()
                .await
                .expect("an open stream")
                .expect("a value");
            let message = LeaderResponse::decode(&message[5..]).expect("one message");
            assert_eq!(message.kv.expect("a key").mod_revision, revision);
            // Further looks find the same value.
            settle().await;
            rig.asked.take();
            for _ in 0..2 {
                rig.core.clock.advance(RECIPE_PAUSE);
                rig.check_asked(&["leader"]).await;
            }
        }
    });
}
