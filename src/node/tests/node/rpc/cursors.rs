//! Responses with cursors, of a real keyspace.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kontiki_engine::keyspace::Keyspace;
use kontiki_engine::keyspace::read::cursor::CursorJob;
use kontiki_engine::keyspace::read::range::RangeJob;
use kontiki_engine::keyspace::revision::View;
use kontiki_engine::keyspace::steps::Steps;
use kontiki_engine::keyspace::write::apply::{ApplyJob, ApplyResponse};
use kontiki_engine::keyspace::write::effects::{ArchivedEffect, Effect};
use kontiki_engine::keyspace::write::txn::PlanJob;
use kontiki_engine::shard::event::{ReadRequest, Refusal, Request, Response};
use kontiki_etcd::api::pb::etcdserverpb as pb;
use kontiki_serve::limits::{EDGE_STALL_MS_SHORT, EDGE_TICK_MS};
use kontiki_serve::rpc::EdgeConfig;

use super::support::{Core, call, finish, frame, head, run, settle, with_time};

const RANGE: &str = "/etcdserverpb.KV/Range";
const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
const KEYS: usize = 2_000;
const VALUE_BYTES: usize = 1_000;

fn done<T>(mut slice: impl FnMut(&mut Steps) -> Option<T>) -> T {
    loop {
        if let Some(result) = slice(&mut Steps::new(128)) {
            return result;
        }
    }
}

fn keyspace() -> Keyspace {
    let mut keyspace = Keyspace::new();
    put_keys(&mut keyspace, 0..KEYS);
    keyspace
}

pub(super) fn put_keys(keyspace: &mut Keyspace, numbers: std::ops::Range<usize>) {
    put_values(keyspace, numbers, VALUE_BYTES);
}

fn put_values(keyspace: &mut Keyspace, numbers: std::ops::Range<usize>, value_bytes: usize) {
    let puts = numbers.map(|number| Effect::Put {
        key: format!("{number:05}").into(),
        value: vec![(number % 7) as u8; value_bytes].into(),
        lease: 0,
    });
    let entry = rkyv::to_bytes::<rkyv::rancor::Error>(&puts.collect::<Vec<_>>()).unwrap();
    let effects: &rkyv::vec::ArchivedVec<ArchivedEffect> =
        rkyv::access::<_, rkyv::rancor::Error>(&entry).unwrap();
    let index = keyspace.applied_index().next();
    let mut job = ApplyJob::replay(keyspace, index);
    done(|steps| job.run(keyspace, effects, steps));
    keyspace.commit(index);
}

pub(super) fn read(keyspace: &mut Keyspace, request: Request) -> Result<Response, Refusal> {
    Ok(match request {
        Request::Read(ReadRequest::Range(range)) => {
            let mut job = RangeJob::new(keyspace, range)?;
            Response::Range(done(|steps| job.run(keyspace, steps)).response)
        }
        Request::Read(ReadRequest::Cursor(cursor)) => {
            let mut job = CursorJob::new(cursor);
            Response::Range(
                done(|steps| job.run(keyspace, steps)).map_err(|_| Refusal::LeaderChanged)?,
            )
        }
        Request::Read(ReadRequest::Txn(txn)) => {
            let mut job = PlanJob::txn(keyspace, txn, View::Committed);
            let mut job = ApplyJob::read(done(|steps| job.run(keyspace, steps))?.script);
            match done(|steps| job.run(keyspace, &[], steps)).answer {
                Some(ApplyResponse::Txn(txn)) => Response::Txn(txn),
                other => panic!("{other:?}"),
            }
        }
        other => panic!("{other:?}"),
    })
}

/// Starts a core with this memory for clients.
fn start(held_bytes_max: u64) -> (Core, Rc<RefCell<Keyspace>>) {
    let config = EdgeConfig {
        held_bytes_max,
        ..EdgeConfig::default()
    };
    let keyspace = Rc::new(RefCell::new(keyspace()));
    let shared = Rc::clone(&keyspace);
    let respond = move |request: &Request| Some(read(&mut shared.borrow_mut(), request.clone()));
    (Core::start(config, respond), keyspace)
}

/// Lets responses go on until they wait for their clients.
async fn pass_pauses(core: &Core) {
    for _ in 0..10 {
        with_time(core, settle()).await;
    }
}

/// Moves the clock in steps, so that each retry and each tick runs.
async fn pass_time(core: &Core, span_ms: u64) {
    const STEP_MS: u64 = 50;
    for _ in 0..span_ms / STEP_MS {
        core.clock.advance(Duration::from_millis(STEP_MS));
        settle().await;
    }
}

fn all() -> pb::RangeRequest {
    pb::RangeRequest {
        key: "0".into(),
        range_end: "9".into(),
        ..Default::default()
    }
}

fn by_value() -> pb::RangeRequest {
    pb::RangeRequest {
        sort_target: pb::range_request::SortTarget::Value.into(),
        ..all()
    }
}

/// Goal: a transaction with cursors and whole responses side by side is one valid message.
#[test]
fn transactions_have_cursors() {
    run(async {
        let (core, _) = start(64 << 20);
        let (client, _server) = core.client().await;
        let limited = |limit| pb::RangeRequest { limit, ..all() };
        let reads = [all(), limited(1), by_value(), limited(1_500)];
        let reads = reads.map(|read| pb::RequestOp {
            request: Some(pb::request_op::Request::RequestRange(read)),
        });
        let txn = pb::TxnRequest {
            success: reads.into(),
            ..Default::default()
        };
        let reply = with_time(&core, call(&client, "/etcdserverpb.KV/Txn", &txn)).await;
        let found = reply.message::<pb::TxnResponse>().responses.into_iter();
        let found = found.map(|operation| match operation.response {
            Some(pb::response_op::Response::ResponseRange(range)) => {
                let last = range.kvs.last().expect("keys").key.clone();
                (range.kvs.len(), last, range.more, range.count)
            }
            other => panic!("{other:?}"),
        });
        let expected = [
            (KEYS, "01999", false),
            (1, "00000", true),
            (KEYS, "01994", false),
            (1_500, "01499", true),
        ];
        assert!(found.eq(expected.map(|(count, last, more)| (
            count,
            Bytes::from(last),
            more,
            KEYS as i64
        ))));
        assert_eq!(core.edge.held_bytes(), 0);
    });
}

/// Goal: a reader that stalls holds one page. Another one waits for that memory instead of being rejected, and gets it
/// when the first is cut off.
#[test]
fn stalled_reader_is_cut_off() {
    run(async {
        // Room for one page.
        let (core, _) = start(3 << 19);
        let (stream, _server) = core.connect(1 << 20);
        let (mut stalled, connection) = h2::client::handshake(stream).await.unwrap();
        tokio::task::spawn_local(connection);
        let (response, mut stream) = stalled.send_request(head(RANGE), false).unwrap();
        stream.send_data(frame(&all()), true).unwrap();
        let (client, _server) = core.client().await;
        pass_pauses(&core).await;
        let waiting = tokio::task::spawn_local(async move { call(&client, RANGE, &all()).await });
        pass_pauses(&core).await;
        assert!(!waiting.is_finished());
        assert!((100_000..700_000).contains(&core.edge.held_bytes()));

        pass_time(&core, EDGE_STALL_MS_SHORT + 2 * EDGE_TICK_MS).await;
        let reply = with_time(&core, waiting).await.unwrap();
        assert_eq!(reply.message::<pb::RangeResponse>().kvs.len(), KEYS);
        assert!(finish(response).await.is_err());
    });
}

/// Goal: many streamed lists survive a long pause of their clients, while their pages fit into the memory.
#[test]
fn paused_streams_were_reset() {
    const STREAMS: usize = 40;
    // Larger values are shared with the keyspace, and smaller ones are copied.
    for (connection_count, value_bytes) in
        [(STREAMS, 1_000), (STREAMS, 10_000), (1, 1_000), (1, 10_000)]
    {
        run(async {
            // That of a budget of 702 MiB.
            let (core, keyspace) = start(175 << 20);
            let key_count = 3_000_000 / value_bytes;
            keyspace.replace(Keyspace::new());
            put_values(&mut keyspace.borrow_mut(), 0..key_count, value_bytes);
            core.revision.set(2);
            let mut responses = Vec::new();
            for _ in 0..connection_count {
                // The window ends in a page of full size.
                let (mut client, connection) = h2::client::Builder::new()
                    .initial_window_size(1_500_000)
                    .initial_connection_window_size(1 << 30)
                    .handshake::<_, Bytes>(core.connect(1 << 20).0)
                    .await
                    .unwrap();
                tokio::task::spawn_local(connection);
                for _ in 0..STREAMS / connection_count {
                    let (response, mut stream) =
                        client.send_request(head(RANGE_STREAM), false).unwrap();
                    stream.send_data(frame(&all()), true).unwrap();
                    responses.push(response);
                }
            }
            for _ in 0..50 {
                pass_pauses(&core).await;
            }
            pass_time(&core, 3 * EDGE_STALL_MS_SHORT).await;
            let readers = responses.into_iter().map(finish);
            for reader in Vec::from_iter(readers.map(tokio::task::spawn_local)) {
                let reply = with_time(&core, reader).await.unwrap().expect("no reset");
                assert_eq!(reply.message, "");
                assert!(reply.body.len() > key_count * value_bytes);
            }
            assert_eq!(core.edge.held_bytes(), 0);
        });
    }
}

/// Goal: a single list does not wait until stalled readers of many lists are cut off.
#[test]
fn light_reader_passes_stalled_ones() {
    run(async {
        let (core, _) = start(16 << 20);
        let mut unread = Vec::new();
        for _ in 0..3 {
            let (mut stalled, connection) = h2::client::handshake(core.connect(1 << 20).0)
                .await
                .unwrap();
            tokio::task::spawn_local(connection);
            for _ in 0..5 {
                let (response, mut stream) = stalled.send_request(head(RANGE), false).unwrap();
                stream.send_data(frame(&all()), true).unwrap();
                unread.push(response);
                pass_pauses(&core).await;
            }
        }
        let (client, _server) = core.client().await;
        let listed = tokio::task::spawn_local(async move { call(&client, RANGE, &all()).await });
        for _ in 0..50 {
            pass_pauses(&core).await;
        }
        assert!(listed.is_finished());
        assert_eq!(
            listed
                .await
                .unwrap()
                .message::<pb::RangeResponse>()
                .kvs
                .len(),
            KEYS
        );
    });
}

/// Goal: a response whose cursor has ended fails with the shard's error, and is not taken for complete.
#[test]
fn ended_cursor_fails_its_call() {
    run(async {
        let (core, shared) = start(64 << 20);
        let (stream, _server) = core.connect(1 << 20);
        let (mut client, connection) = h2::client::handshake(stream).await.unwrap();
        tokio::task::spawn_local(connection);
        let (response, mut stream) = client.send_request(head(RANGE), false).unwrap();
        stream.send_data(frame(&all()), true).unwrap();
        pass_pauses(&core).await;
        shared.replace(keyspace());
        let reply = with_time(&core, finish(response)).await.unwrap();
        assert_eq!(reply.message, "etcdserver: leader changed");
        assert!((1..KEYS * VALUE_BYTES).contains(&reply.body.len()));
    });
}

/// Goal: a sorted read that can never fit gets an error with a remedy.
#[test]
fn sorted_reads_have_a_budget() {
    const SORT_BYTES: u64 = 96 * KEYS as u64;
    run(async {
        let (core, _) = start(SORT_BYTES - 1);
        let (client, _server) = core.client().await;
        let reply = with_time(&core, call(&client, RANGE, &by_value())).await;
        assert!(
            reply.message.contains("set a limit, sort by key"),
            "{reply:?}"
        );
    });
}

/// Goal: a sorted read whose filter drops most keys needs memory only for the others.
#[test]
fn filtered_sorts_count_their_matches() {
    run(async {
        let (core, shared) = start(96 * 4 * KEYS as u64);
        put_keys(&mut shared.borrow_mut(), KEYS..9 * KEYS);
        let (client, _server) = core.client().await;
        let request = pb::RangeRequest {
            max_mod_revision: 2,
            ..by_value()
        };
        let reply = with_time(&core, call(&client, RANGE, &request)).await;
        assert_eq!(reply.message::<pb::RangeResponse>().kvs.len(), KEYS);
    });
}
