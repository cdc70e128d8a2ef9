//! Watches between a shard that the test plays and clients that read slowly, or leave.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use kontiki_engine::base::{Instant, LeaseId, ShardId, Term};
use kontiki_engine::keyspace::read::events::{ChangedKeys, Event};
use kontiki_engine::keyspace::request::KeyValue;
use kontiki_engine::keyspace::revision::Revision;
use kontiki_engine::shard::LeaderLoss;
use kontiki_engine::shard::event::{
    Changes, Header, LeaseResponse, ReadRequest, Refusal, Request, Response,
};
use kontiki_engine::shard::feed::Batch;
use kontiki_etcd::api::pb::etcdserverpb as pb;
use kontiki_etcd::api::pb::etcdserverpb::watch_request::RequestUnion;
use kontiki_replica::driver::demand::{Demand, Offer};
use kontiki_serve::limits::{
    EDGE_FIRST_BYTES_MS_MAX, EDGE_PIECE_PAUSE, EDGE_STALL_MS_SHORT, WATCH_BACKLOG_GRACE,
    WATCH_LEADER_LOOK, WATCH_ROUND_EVENTS_MAX, WATCH_ROUND_PAUSE, WATCH_SLICE_EVENTS_MAX,
    WATCH_SLICE_WATCHES_MAX, WATCH_STREAM_BYTES_MAX, WATCH_WRITE_DELAY_MAX, WATCHES_READING_MAX,
};
use kontiki_serve::rpc::{EdgeConfig, serve_watches};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinHandle;

use super::support::{Core, Reply, call, finish, frame, head, run, settle, with_time};

/// First revision that a test writes.
const FIRST: i64 = 43;
/// Changes in one answer of the shard.
const ANSWER_CHANGES: usize = 50;
/// Bytes that one client may make the core hold here.
const HELD_BYTES_MAX: u64 = 512 << 10;

/// A core whose shard has a history, with one change in each revision.
struct Rig {
    core: Core,
    demand: Arc<Demand>,
    history: Rc<RefCell<Vec<Event>>>,
    /// Set while the shard does not answer questions for older changes.
    is_silent: Rc<Cell<bool>>,
    /// Number of those questions.
    questions: Rc<Cell<usize>>,
}

fn read(history: &[Event], from: i64) -> Changes {
    let after = FIRST + history.len() as i64;
    let place = (from.clamp(FIRST, after) - FIRST) as usize;
    let events: Vec<Event> = history[place..]
        .iter()
        .take(ANSWER_CHANGES)
        .cloned()
        .collect();
    let next = events.last().map_or(after, |last| last.revision.main + 1);
    Changes {
        events,
        next: next.max(from),
        ..Changes::default()
    }
}

fn event(main: i64, key: &'static [u8], value: &Bytes) -> Event {
    Event {
        revision: Revision { main, sub: 0 },
        deleted: false,
        kv: KeyValue {
            key: Bytes::from_static(key),
            value: value.clone().into(),
            mod_revision: main,
            ..KeyValue::default()
        },
        prev_kv: None,
    }
}

impl Rig {
    fn start() -> Rig {
        Rig::start_with(EdgeConfig::default())
    }

    fn start_with(config: EdgeConfig) -> Rig {
        let demand = Arc::clone(&config.demand);
        let history: Rc<RefCell<Vec<Event>>> = Rc::default();
        let is_silent: Rc<Cell<bool>> = Rc::default();
        let (changes, silent) = (Rc::clone(&history), Rc::clone(&is_silent));
        let questions: Rc<Cell<usize>> = Rc::default();
        let asked = Rc::clone(&questions);
        let core = Core::start(config, move |request| {
            let Request::Read(ReadRequest::Changes(wanted)) = request else {
                return Some(Err(Refusal::NoLeader));
            };
            asked.update(|count| count + usize::from(wanted.from != i64::MAX));
            if silent.get() && wanted.from != i64::MAX {
                return None;
            }
            Some(Ok(Response::Changes(Box::new(read(
                &changes.borrow(),
                wanted.from,
            )))))
        });
        tokio::task::spawn_local(serve_watches(Rc::clone(&core.edge)));
        Rig {
            core,
            demand,
            history,
            is_silent,
            questions,
        }
    }

    /// Commits changes, and mails them unless the batch is lost.
    fn commit(&self, count: i64, is_lost: bool) {
        self.commit_values(count, &Bytes::from_static(&[b'v'; 1024]), is_lost);
    }

    fn commit_values(&self, count: i64, value: &Bytes, is_lost: bool) {
        if let Some(offer) = self.offer(b"k", count, value).filter(|_| !is_lost) {
            self.core.router.deliver_changes(offer);
        }
    }

    /// Commits changes of a key. Returns their batch, if the core is to get it.
    fn offer(&self, key: &'static [u8], count: i64, value: &Bytes) -> Option<Offer> {
        let from = self.core.revision.get() + 1;
        let next = from + count;
        let events = Vec::from_iter((from..next).map(|main| event(main, key, value)));
        self.history.borrow_mut().extend(events.iter().cloned());
        self.core.revision.set(next - 1);
        // The core may have sent events a moment ago.
        self.core.clock.advance(WATCH_ROUND_PAUSE);
        let header = Header {
            revision: next - 1,
            term: Term(7),
        };
        let batch = Batch {
            from,
            next,
            header,
            events,
            ..Batch::default()
        };
        let mut offers = Vec::new();
        self.demand.offer(batch, &[], &mut offers);
        offers.pop().map(|(_, offer)| offer)
    }

    /// Commits a revision whose keys are mailed in pieces, one key in each. Its event in the history has the key `k`.
    fn large_revision(&self, keys: &[&[u8]]) -> Vec<Offer> {
        let from = self.core.revision.replace(self.core.revision.get() + 1) + 1;
        let event = event(from, b"k", &Bytes::new());
        self.history.borrow_mut().push(event);
        let mut offers = Vec::new();
        for (sub, key) in keys.iter().enumerate() {
            let mut piece = ChangedKeys::default();
            piece.first_sub = sub as u32;
            piece.push(key);
            let batch = Batch {
                from,
                next: from + i64::from(sub + 1 == keys.len()),
                keys: Some(piece),
                ..Batch::default()
            };
            self.demand.offer(batch, &[], &mut offers);
        }
        offers.into_iter().map(|(_, offer)| offer).collect()
    }

    async fn deliver(&self, offer: Offer) {
        self.core.clock.advance(WATCH_ROUND_PAUSE);
        self.core.router.deliver_changes(offer);
        settle().await;
    }

    /// Opens a stream with some watches, on a connection with HTTP/2's small default windows. It wants a leader.
    async fn watch(&self, start: i64, count: usize) -> Watcher {
        let (stream, _) = self.core.connect(1 << 14);
        let (client, connection) = h2::client::handshake(stream).await.expect("a handshake");
        tokio::task::spawn_local(async move {
            let _ = connection.await;
        });
        let mut client = client.ready().await.expect("an open connection");
        let mut head = head("/etcdserverpb.Watch/Watch");
        head.headers_mut()
            .insert("hasleader", "true".parse().unwrap());
        let (response, mut requests) = client.send_request(head, false).expect("a stream");
        for number in 0..count {
            let create = pb::WatchCreateRequest {
                key: Bytes::from_static(b"k"),
                start_revision: start,
                prev_kv: number % 2 == 1,
                ..Default::default()
            };
            send(&mut requests, RequestUnion::CreateRequest(create));
        }
        let mut watcher = Watcher {
            requests,
            created_at: self.core.revision.get(),
            body: response.await.expect("a response").into_body(),
            unread: BytesMut::new(),
        };
        for _ in 0..count {
            assert!(watcher.next().await.created);
        }
        watcher
    }

    /// Sends a put, which the shard refuses as soon as it gets it.
    async fn put(&self, key: &'static [u8]) -> JoinHandle<Reply> {
        let (client, _) = self.core.client().await;
        let request = pb::PutRequest {
            key: Bytes::from_static(key),
            ..Default::default()
        };
        let put = async move { call(&client, "/etcdserverpb.KV/Put", &request).await };
        let put = tokio::task::spawn_local(put);
        settle().await;
        put
    }

    /// Checks that no watch and no memory is left.
    async fn check_empty(&self, after: &str) {
        settle().await;
        assert!(!self.demand.has_watches(ShardId::ROOT), "after {after}");
        assert!(!self.demand.wants_previous(ShardId::ROOT), "after {after}");
        assert_eq!(self.core.edge.held_bytes(), 0, "after {after}");
    }
}

fn send(requests: &mut h2::SendStream<Bytes>, request: RequestUnion) {
    let request = pb::WatchRequest {
        request_union: Some(request),
    };
    requests
        .send_data(frame(&request), false)
        .expect("an open stream");
}

/// Client of one watch stream. It reads only when the test does.
struct Watcher {
    requests: h2::SendStream<Bytes>,
    /// Revision at which its watches were created.
    created_at: i64,
    body: h2::RecvStream,
    unread: BytesMut,
}

impl Watcher {
    /// Asks for a further watch.
    fn create(&mut self, start_revision: i64) {
        let create = pb::WatchCreateRequest {
            key: Bytes::from_static(b"k"),
            start_revision,
            ..Default::default()
        };
        send(&mut self.requests, RequestUnion::CreateRequest(create));
    }

    async fn next(&mut self) -> pb::WatchResponse {
        loop {
            if let Some(prefix) = self.unread.first_chunk::<5>() {
                let size = u32::from_be_bytes(prefix[1..].try_into().unwrap()) as usize;
                if self.unread.len() >= 5 + size {
                    self.unread.advance(5);
                    return pb::WatchResponse::decode(self.unread.split_to(size)).unwrap();
                }
            }
            let chunk = self.body.data().await.expect("an open stream").unwrap();
            let control = self.body.flow_control();
            control.release_capacity(chunk.len()).unwrap();
            self.unread.extend_from_slice(&chunk);
        }
    }

    /// Reads the changes from one revision up to another one. None may be missing or come twice, and only those from
    /// before the watch may share a response.
    async fn check_changes(&mut self, from: i64, next: i64) {
        let mut expected = from;
        while expected < next {
            let response = self.next().await;
            for event in &response.events {
                assert_eq!(event.kv.as_ref().unwrap().mod_revision, expected);
                expected += 1;
            }
            let revision = response.header.unwrap().revision;
            assert!(revision >= expected - 1);
            if revision > self.created_at {
                assert_eq!((revision, response.events.len()), (expected - 1, 1));
            }
        }
        assert_eq!(expected, next);
    }
}

/// Goal: a client that reads nothing costs a bounded buffer. When it reads again, it gets each change once and in order,
/// whichever batches were lost meanwhile.
#[test]
fn unread_watches_catch_up() {
    run(async {
        let rig = Rig::start();
        let mut watcher = rig.watch(0, 1).await;
        for round in 0..1_000 {
            rig.commit(3, round % 5 == 0);
            if round % 20 == 0 {
                settle().await;
                let held = rig.core.edge.held_bytes();
                assert!(held < HELD_BYTES_MAX, "{held} bytes held");
            }
        }
        // The budget of the core has these bytes.
        assert!(rig.core.edge.held_bytes() >= WATCH_STREAM_BYTES_MAX as u64 / 2);
        watcher.check_changes(FIRST, FIRST + 3_000).await;
        rig.commit(2, false);
        watcher.check_changes(FIRST + 3_000, FIRST + 3_002).await;
    });
}

/// Goal: each revision of a batch has its own response, in order across the watches of a stream. They share a DATA frame.
#[test]
fn revisions_were_merged() {
    run(async {
        let rig = Rig::start();
        let mut watcher = rig.watch(0, 1).await;
        watcher.create(0);
        assert!(watcher.next().await.created);
        rig.commit_values(50, &Bytes::new(), false);
        for number in 0..100 {
            let response = watcher.next().await;
            let revision = response.header.unwrap().revision;
            assert_eq!((revision, response.events.len()), (FIRST + number / 2, 1));
            assert_eq!(watcher.unread.is_empty(), number == 99);
        }
    });
}

/// Goal: a batch with more events than one slice reaches every watch once and in order, and a watch that begins between two
/// slices as well.
#[test]
fn slices_of_a_batch() {
    const WATCHES: usize = 100;
    const CHANGES: i64 = 100;
    const { assert!(WATCHES * CHANGES as usize > 2 * WATCH_SLICE_EVENTS_MAX) };
    run(async {
        let rig = Rig::start();
        let mut watcher = rig.watch(0, WATCHES).await;
        rig.commit(CHANGES, false);
        settle().await;
        // The clock stands still, so the second slice waits.
        let mut late = rig.watch(FIRST + CHANGES / 2, 1).await;
        let clock = Rc::clone(&rig.core.clock);
        tokio::task::spawn_local(async move {
            loop {
                clock.advance(EDGE_PIECE_PAUSE);
                tokio::task::yield_now().await;
            }
        });
        late.check_changes(FIRST + CHANGES / 2, FIRST + CHANGES)
            .await;
        let mut read = [FIRST; WATCHES];
        while read.iter().any(|next| *next < FIRST + CHANGES) {
            let response = watcher.next().await;
            let next = &mut read[response.watch_id as usize];
            for event in &response.events {
                assert_eq!(event.kv.as_ref().unwrap().mod_revision, *next);
                *next += 1;
            }
        }
        assert_eq!(read, [FIRST + CHANGES; WATCHES]);
    });
}

/// Goal: many watches of one stream do not all read older changes for a client that does not read. Each once did, without a bound.
#[test]
fn many_watches_filled_the_memory() {
    const WATCHES: usize = 8 * WATCHES_READING_MAX;
    run(async {
        let rig = Rig::start();
        let mut watcher = rig.watch(0, WATCHES).await;
        rig.commit(ANSWER_CHANGES as i64, true);
        rig.commit(1, false);
        for _ in 0..WATCHES {
            settle().await;
        }
        let held = rig.core.edge.held_bytes() as usize;
        let answer_bytes = ANSWER_CHANGES * 1_100;
        assert!(held < 2 * WATCHES_READING_MAX * answer_bytes, "{held}");
        let mut left = WATCHES * (ANSWER_CHANGES + 1);
        while left > 0 {
            left -= watcher.next().await.events.len();
        }
    });
}

/// Goal: the key of a watch counts in the budget of the core for as long as the watch exists.
#[test]
fn long_keys_are_counted() {
    const KEY_BYTES: u64 = 100_000;
    run(async {
        let rig = Rig::start();
        let mut watcher = rig.watch(0, 1).await;
        let create = pb::WatchCreateRequest {
            key: vec![b'k'; KEY_BYTES as usize].into(),
            ..Default::default()
        };
        send(&mut watcher.requests, RequestUnion::CreateRequest(create));
        let watch_id = watcher.next().await.watch_id;
        assert!(rig.core.edge.held_bytes() > KEY_BYTES);
        let cancel = pb::WatchCancelRequest { watch_id };
        send(&mut watcher.requests, RequestUnion::CancelRequest(cancel));
        assert!(watcher.next().await.canceled);
        assert!(rig.core.edge.held_bytes() < KEY_BYTES);
    });
}

/// Goal: while a core has events left to send, writes to a key with many watches wait, and other writes do not. The wait ends
/// with the backlog, or at its limit.
#[test]
fn writers_wait_for_the_core() {
    const WATCHES: usize = 100;
    // Four slices.
    const CHANGES: i64 = 150;
    for is_endless in [false, true] {
        run(async {
            let rig = Rig::start();
            let mut watchers = Vec::new();
            for _ in 0..WATCHES {
                watchers.push(rig.watch(0, 1).await);
            }
            // The clock stands still, so the second slice waits.
            rig.commit(CHANGES, false);
            settle().await;
            assert!(rig.put(b"k").await.is_finished(), "the backlog is young");
            rig.core.clock.advance(WATCH_BACKLOG_GRACE);
            settle().await;
            let popular = rig.put(b"k").await;
            let other = rig.put(b"other").await;
            assert!(other.is_finished() && !popular.is_finished());
            if is_endless {
                rig.core.clock.advance(WATCH_WRITE_DELAY_MAX);
            } else {
                rig.core.clock.advance(EDGE_PIECE_PAUSE);
                settle().await;
                assert!(!popular.is_finished(), "a slice is left");
                rig.core.clock.advance(EDGE_PIECE_PAUSE);
            }
            settle().await;
            assert!(popular.is_finished());
        });
    }
}

/// Goal: writes wait for watches that queue to catch up, and never for a client that does not read.
#[test]
fn writers_do_not_wait_for_clients() {
    run(async {
        let rig = Rig::start();
        let _watcher = rig.watch(0, 2 * WATCHES_READING_MAX).await;
        rig.is_silent.set(true);
        rig.commit(10, true);
        rig.commit(1, false);
        settle().await;
        rig.core.clock.advance(WATCH_LEADER_LOOK);
        settle().await;
        let put = rig.put(b"k").await;
        assert!(!put.is_finished());
        // These responses fill the stream.
        while !rig.core.unanswered.borrow().is_empty() {
            let changes = read(&rig.history.borrow(), FIRST);
            rig.core
                .answer_oldest(Ok(Response::Changes(Box::new(changes))));
            settle().await;
        }
        assert!(put.is_finished() && rig.put(b"k").await.is_finished());
        // Neither do they wait when new watches queue beside that client.
        let _late = rig.watch(FIRST, 2 * WATCHES_READING_MAX).await;
        rig.core.clock.advance(WATCH_LEADER_LOOK);
        settle().await;
        assert!(rig.put(b"k").await.is_finished());
    });
}

/// Goal: a lost batch costs a reading client nothing, neither does it show changes before its start revision.
#[test]
fn lost_batches() {
    run(async {
        let rig = Rig::start();
        let mut present = rig.watch(0, 1).await;
        let start = FIRST + 101;
        let mut future = rig.watch(start, 1).await;
        let mut read = FIRST;
        for round in 0..100 {
            rig.commit(1, round % 3 == 0);
            rig.commit(2, round % 7 == 0);
            // Only a batch that arrives tells of those that did not.
            rig.commit(1, false);
            let next = rig.core.revision.get() + 1;
            present.check_changes(read, next).await;
            future.check_changes(read.max(start), next.max(start)).await;
            read = next;
        }
    });
}

/// Goal: a large revision makes only the watches of its keys read from the shard, or all after a lost piece. Each gets every
/// event once and in order.
#[test]
fn large_revision_paused_all_watches() {
    for (middle, lost, reads) in [
        (b"x", None, false),
        (b"k", None, true),
        (b"k", Some(1), true),
        (b"x", Some(0), true),
        (b"x", Some(2), true),
    ] {
        run(async {
            let rig = Rig::start();
            let mut watcher = rig.watch(0, 1).await;
            let pieces = rig.large_revision(&[b"a", middle, b"z"]);
            for (place, piece) in pieces.into_iter().enumerate() {
                if Some(place) != lost {
                    rig.deliver(piece).await;
                }
            }
            rig.commit(2, false);
            let first = if reads { FIRST } else { FIRST + 1 };
            watcher.check_changes(first, FIRST + 3).await;
            assert_eq!(rig.questions.get(), usize::from(reads), "{lost:?}");
        });
    }
}

/// Goal: a watch whose response from the shard is older than a large revision does not become live between its pieces.
#[test]
fn no_watch_joins_between_pieces() {
    run(async {
        let rig = Rig::start();
        rig.commit(1, false);
        rig.is_silent.set(true);
        let mut watcher = rig.watch(FIRST, 1).await;
        let older = read(&rig.history.borrow(), FIRST);
        let mut pieces = rig.large_revision(&[b"k", b"z"]);
        rig.deliver(pieces.remove(0)).await;
        rig.is_silent.set(false);
        rig.core.revision.set(FIRST);
        rig.core
            .answer_oldest(Ok(Response::Changes(Box::new(older))));
        rig.core.revision.set(FIRST + 1);
        settle().await;
        rig.deliver(pieces.remove(0)).await;
        rig.commit(1, false);
        watcher.check_changes(FIRST, FIRST + 3).await;
    });
}

/// Goal: if a revision has too many events for one round, only its own watches read from the shard.
#[test]
fn crowded_round_paused_all_watches() {
    const WATCHES: usize = 64;
    run(async {
        let rig = Rig::start();
        let mut other = rig.watch(0, 1).await;
        let mut crowd = rig.watch(0, 1).await;
        for _ in 0..WATCHES {
            let create = pb::WatchCreateRequest {
                key: Bytes::from_static(b"crowd"),
                ..Default::default()
            };
            send(&mut crowd.requests, RequestUnion::CreateRequest(create));
            assert!(crowd.next().await.created);
        }
        let mut events =
            vec![event(FIRST, b"crowd", &Bytes::new()); WATCH_ROUND_EVENTS_MAX / WATCHES + 2];
        events.push(event(FIRST + 1, b"k", &Bytes::new()));
        let batch = Batch {
            from: FIRST,
            next: FIRST + 2,
            events,
            ..Batch::default()
        };
        let mut offers = Vec::new();
        rig.demand.offer(batch, &[], &mut offers);
        rig.is_silent.set(true);
        rig.deliver(offers.remove(0).1).await;
        with_time(&rig.core, other.check_changes(FIRST + 1, FIRST + 2)).await;
        assert_eq!(rig.questions.get(), WATCHES);
    });
}

/// Goal: idle connections with a watch or a stream of renewals set no timer in each second, and still end without a leader.
#[test]
fn idle_connections_woke_each_second() {
    const SECONDS: u64 = 50;
    run(async {
        let config = EdgeConfig::default();
        let leaders = Arc::clone(&config.leaders);
        let core = Core::start(config, |request| {
            Some(Ok(match request {
                Request::Read(_) => Response::Changes(Box::new(read(&[], FIRST))),
                _ => Response::Lease(LeaseResponse::KeptAlive(vec![(LeaseId(1), 60)])),
            }))
        });
        tokio::task::spawn_local(serve_watches(Rc::clone(&core.edge)));
        let watch = frame(&pb::WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(Default::default())),
        });
        let renewal = frame(&pb::LeaseKeepAliveRequest { id: 1 });
        let mut streams = Vec::new();
        for (path, message) in [("Watch/Watch", watch), ("Lease/LeaseKeepAlive", renewal)] {
            // Only a small table of calls is checked in each turn.
            for count in [1, 1, 1, 20] {
                let (mut client, _) = core.client().await;
                for _ in 0..count {
                    let mut head = head(&format!("/etcdserverpb.{path}"));
                    head.headers_mut()
                        .insert("hasleader", "true".parse().unwrap());
                    let (response, mut requests) = client.send_request(head, false).unwrap();
                    requests.send_data(message.clone(), false).unwrap();
                    streams.push((requests, tokio::task::spawn_local(finish(response))));
                    client = client.ready().await.unwrap();
                }
            }
        }
        let (mut json, _server) = core.connect(1 << 16);
        let body = r#"{"create_request":{"key":"YQ=="}}"#;
        let request = format!(
            "POST /v3/watch HTTP/1.1\r\nHost: h\r\nGrpc-Metadata-Hasleader: true\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        json.write_all(request.as_bytes()).await.unwrap();
        let pass = async |seconds| {
            settle().await;
            for _ in 0..seconds {
                core.clock.advance(Duration::from_secs(1));
                settle().await;
            }
            core.clock.timers.get()
        };
        // Each connection began with a timer for its first bytes.
        let before = pass(EDGE_FIRST_BYTES_MS_MAX / 1_000 + 1).await;
        // The watches of the core have one timer.
        assert_eq!(pass(SECONDS).await - before, SECONDS);
        leaders.observe(ShardId::ROOT, Term(7), LeaderLoss::EndsStreams, Instant(1));
        pass(1).await;
        for (_, reply) in streams {
            let reply = reply.await.unwrap().unwrap();
            assert_eq!(reply.message, "etcdserver: no leader");
        }
        let mut text = Vec::new();
        while !String::from_utf8_lossy(&text).contains("etcdserver: no leader") {
            assert_ne!(json.read_buf(&mut text).await.unwrap(), 0);
        }
    });
}

/// Goal: streams and connections that end leave no watch, no memory, and no place among those that read.
#[test]
fn ended_streams_leave_nothing() {
    run(async {
        let rig = Rig::start();
        let mut watcher = rig.watch(0, 2).await;
        for watch_id in [0, 1] {
            let cancel = pb::WatchCancelRequest { watch_id };
            send(&mut watcher.requests, RequestUnion::CancelRequest(cancel));
            assert!(watcher.next().await.canceled);
        }
        watcher.requests.send_reset(h2::Reason::CANCEL);
        drop(watcher);
        rig.check_empty("cancelled watches").await;

        let mut watcher = rig.watch(0, 3).await;
        rig.commit(200, false);
        settle().await;
        watcher.requests.send_reset(h2::Reason::CANCEL);
        drop(watcher);
        rig.check_empty("a stream with unread changes").await;

        // These ask for older changes, and end before the answers.
        rig.is_silent.set(true);
        let watcher = rig.watch(FIRST, 2 * WATCHES_READING_MAX).await;
        settle().await;
        assert_eq!(rig.core.unanswered.borrow().len(), WATCHES_READING_MAX);
        drop(watcher);
        rig.check_empty("watches that read").await;
        rig.is_silent.set(false);
        for _ in 0..WATCHES_READING_MAX {
            let changes = read(&rig.history.borrow(), FIRST);
            rig.core
                .answer_oldest(Ok(Response::Changes(Box::new(changes))));
        }
        let mut watcher = rig.watch(FIRST, 1).await;
        watcher.check_changes(FIRST, FIRST + 200).await;
    });
}

/// Goal: one large event for many stalled clients stays within the share of watches. When a reading client waits for that
/// memory, the stalled streams end, and it gets its event.
#[test]
fn stalled_clients_held_an_event_each() {
    const SHARE_BYTES: u64 = 4 << 20;
    const VALUE_BYTES: usize = 1 << 20;
    run(async {
        let rig = Rig::start_with(EdgeConfig {
            held_bytes_max: 4 * SHARE_BYTES,
            ..EdgeConfig::default()
        });
        let mut stalled = Vec::new();
        for _ in 0..8 {
            stalled.push(rig.watch(0, 1).await);
        }
        let mut reading = rig.watch(0, 1).await;
        rig.commit_values(1, &vec![b'v'; VALUE_BYTES].into(), false);
        let read = tokio::task::spawn_local(async move {
            reading.check_changes(FIRST, FIRST + 1).await;
        });
        let mut waited = Duration::ZERO;
        while !read.is_finished() {
            settle().await;
            let held = rig.core.edge.held_bytes();
            assert!(held <= SHARE_BYTES, "{held} bytes held");
            assert!(waited < 5 * Duration::from_millis(EDGE_STALL_MS_SHORT));
            rig.core.clock.advance(WATCH_LEADER_LOOK);
            waited += WATCH_LEADER_LOOK;
        }
        read.await.expect("the event");
        assert!(
            waited > Duration::from_millis(EDGE_STALL_MS_SHORT),
            "{waited:?}"
        );
        let body = &mut stalled[0].body;
        while body.data().await.is_some() {}
        let trailers = body.trailers().await.unwrap().expect("an end");
        assert_eq!(trailers["grpc-status"], "14");
    });
}

/// Goal: while unread events fill their share, a new watch is accepted, and a client that reads slowly keeps its stream.
#[test]
fn full_share_spares_other_clients() {
    run(async {
        let rig = Rig::start_with(EdgeConfig {
            held_bytes_max: 16 << 20,
            ..EdgeConfig::default()
        });
        let mut slow = rig.watch(0, 1).await;
        let mut stalled = Vec::new();
        for _ in 0..40 {
            stalled.push(rig.watch(0, 1).await);
        }
        for _ in 0..100 {
            rig.commit(4, false);
            settle().await;
        }
        assert!(rig.core.edge.held_bytes() > 3 << 20);
        let mut new = rig.watch(0, 1).await;
        rig.commit(1, false);
        let read = tokio::task::spawn_local(async move {
            new.check_changes(FIRST + 400, FIRST + 401).await;
        });
        let mut events = 0;
        while events < 400 {
            let goal = 400.min(events + 12);
            while events < goal {
                events += slow.next().await.events.len();
            }
            rig.core.clock.advance(WATCH_LEADER_LOOK);
            settle().await;
        }
        read.await.expect("the event");
    });
}

/// Goal: events for more watches than a slice has, and the end of their stream, take several slices. A request for
/// progress between two slices reports no revision below an event that was sent.
#[test]
fn many_watches_in_slices() {
    const WATCHES: usize = WATCH_SLICE_WATCHES_MAX + 1;
    run(async {
        let rig = Rig::start();
        let mut early = rig.watch(0, 1).await;
        let mut many = rig.watch(0, WATCHES).await;
        let mut late = rig.watch(0, 1).await;
        // The first batch begins with a gap.
        rig.commit(0, false);
        for _ in 0..2 {
            settle().await;
            rig.core.clock.advance(EDGE_PIECE_PAUSE);
        }
        rig.commit_values(1, &Bytes::new(), false);
        early.check_changes(FIRST, FIRST + 1).await;
        let progress = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
        send(&mut early.requests, progress);
        let late = tokio::task::spawn_local(async move { late.next().await });
        settle().await;
        assert!(!late.is_finished(), "the second slice waits");
        rig.core.clock.advance(EDGE_PIECE_PAUSE);
        assert_eq!(late.await.unwrap().events.len(), 1);
        let progress = early.next().await;
        assert_eq!(
            (progress.watch_id, progress.header.unwrap().revision),
            (-1, FIRST)
        );

        many.requests.send_reset(h2::Reason::CANCEL);
        drop((early, many));
        settle().await;
        assert!(rig.core.edge.held_bytes() > 0, "the second slice waits");
        rig.core.clock.advance(EDGE_PIECE_PAUSE);
        rig.check_empty("two slices").await;
    });
}

/// Goal: a core gets no changes of other keys. It still reports their revisions, and its watches never read them from the
/// shard, which may have compacted them.
#[test]
fn quiet_core_keeps_up() {
    run(async {
        let rig = Rig::start();
        let mut watcher = rig.watch(0, 1).await;
        rig.is_silent.set(true);
        rig.commit(1, false);
        watcher.check_changes(FIRST, FIRST + 1).await;
        let skip = || assert!(rig.offer(b"other", 10, &Bytes::new()).is_none());
        let progress = || RequestUnion::ProgressRequest(pb::WatchProgressRequest {});

        skip();
        send(&mut watcher.requests, progress());
        assert_eq!(watcher.next().await.header.unwrap().revision, FIRST + 10);

        // Each request for progress waits for a batch in flight.
        skip();
        let in_flight = rig.offer(b"k", 1, &Bytes::new()).unwrap();
        skip();
        send(&mut watcher.requests, progress());
        send(&mut watcher.requests, progress());
        settle().await;
        rig.core.router.deliver_changes(in_flight);
        watcher.check_changes(FIRST + 21, FIRST + 22).await;
        for _ in 0..2 {
            assert_eq!(watcher.next().await.header.unwrap().revision, FIRST + 31);
        }

        skip();
        let cancel = pb::WatchCancelRequest { watch_id: 0 };
        send(&mut watcher.requests, RequestUnion::CancelRequest(cancel));
        assert_eq!(watcher.next().await.header.unwrap().revision, FIRST + 41);
    });
}

/// Goal: a request for progress is answered after all events before it: right behind a new watch, behind several batches,
/// and on a full stream.
#[test]
fn requests_for_progress_were_dropped() {
    run(async {
        let rig = Rig::start();
        let mut watcher = rig.watch(0, 1).await;
        let progress = || RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
        let check = |response: pb::WatchResponse| {
            let found = (response.watch_id, response.header.unwrap().revision);
            assert_eq!(found, (-1, rig.core.revision.get()));
        };
        for count in [1, 300] {
            let from = rig.core.revision.get() + 1;
            let in_flight = [0, 1].map(|_| rig.offer(b"k", count, &vec![0; 1024].into()));
            send(&mut watcher.requests, progress());
            settle().await;
            for offer in in_flight {
                rig.core.router.deliver_changes(offer.unwrap());
            }
            settle().await;
            send(&mut watcher.requests, progress());
            // A full stream ends the slice, and the next one follows after a pause.
            with_time(&rig.core, watcher.check_changes(from, from + 2 * count)).await;
            check(with_time(&rig.core, watcher.next()).await);
            check(watcher.next().await);
        }
        watcher.create(0);
        send(&mut watcher.requests, progress());
        assert!(watcher.next().await.created);
        check(watcher.next().await);
    });
}
