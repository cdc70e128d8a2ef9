//! Records of real servers: clients and watches of a small session, recorded as a generator would.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use fastrand::Rng;
use kontiki_harness::client::{Client, block_on};
use kontiki_harness::messages::{
    Compare, DELETE_RANGE, DeleteRangeRequest, PUT, PutRequest, RANGE, RangeRequest, RequestOp,
    TXN, TxnRequest, WATCH, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
    compare, request_op, watch_request,
};
use kontiki_harness::server::{Server, ServerOptions};
use kontiki_load::history::{
    Answer, Base, Entry, Operation, Outcome, RecordBuffer, RecordWriter, WATCH_ALL, WatchEntry,
    WatchNotice,
};
use prost::Message;

const CLIENTS: u32 = 4;
const OPERATIONS: usize = 150;
const KEYS: usize = 6;

/// Range of all keys.
const ALL: (Bytes, Bytes) = (Bytes::from_static(b"\0"), Bytes::from_static(b"\0"));

/// Runs a session against a server of this binary, and gives the record's bytes.
pub(crate) fn record(program: &Path, watches: bool) -> Vec<u8> {
    let home = tempfile::tempdir().expect("a directory");
    let options = ServerOptions::new(program, home.path()).expect("free ports");
    let _server = Server::start(&options).expect("it starts");
    let writer = RecordWriter::new(Vec::new(), &super::HEADER).expect("a Vec takes everything");
    let session = Rc::new(Session {
        options,
        clock: Instant::now(),
        recorder: RefCell::new(writer.recorder()),
    });
    block_on(run(Rc::clone(&session), watches));
    drop(Rc::into_inner(session).expect("all tasks are over"));
    writer.finish().expect("no recorder is left")
}

struct Session {
    options: ServerOptions,
    clock: Instant,
    recorder: RefCell<RecordBuffer<Vec<u8>>>,
}

impl Session {
    async fn connect(&self) -> Client {
        let client = Client::connect(self.options.client_address()).await;
        client.expect("it listens")
    }

    /// Calls the server, and records the operation.
    async fn call(
        &self,
        client: &Client,
        number: u32,
        path: &'static str,
        message: &impl Message,
    ) -> Operation {
        let operation = Operation::call(client, number, self.clock, path, message).await;
        self.recorder.borrow_mut().operation(&operation);
        operation
    }

    fn notice(&self, stream: u32, response: WatchResponse, create: &WatchCreateRequest) {
        // Progress is told to all watches of a stream.
        let watch = match response.created || !response.events.is_empty() {
            true => response.watch_id,
            false => WATCH_ALL,
        };
        let entry = WatchEntry {
            stream,
            watch,
            at: u64::try_from(self.clock.elapsed().as_nanos()).expect("minutes"),
            notice: WatchNotice::of_response(response, || create.clone().into()),
        };
        self.recorder.borrow_mut().entry(&Entry::Watch(entry));
    }
}

async fn run(session: Rc<Session>, watches: bool) {
    let client = session.connect().await;
    let everything = range(ALL);
    let base = Operation::call(&client, 0, session.clock, RANGE, &everything).await;
    let Outcome::Ok {
        revision,
        answer: Answer::Range(answer),
    } = base.outcome
    else {
        panic!("the base cannot be read");
    };
    session.recorder.borrow_mut().entry(&Entry::Base(Base {
        revision,
        kvs: answer.kvs,
    }));
    let mut watching = Vec::new();
    if watches {
        for stream in 0..2 {
            watching.push(watch(Rc::clone(&session), stream).await);
        }
    }
    let working: Vec<_> = (0..CLIENTS)
        .map(|number| tokio::task::spawn_local(work(Rc::clone(&session), number)))
        .collect();
    for task in working {
        task.await.expect("no client panics");
    }
    let last = session.call(&client, CLIENTS, RANGE, &everything).await;
    for (end, task) in watching {
        // The watches are over once they have seen everything.
        end.send(last.revision().expect("the dump is answered"))
            .expect("it waits");
        task.await.expect("no watch panics");
    }
}

async fn work(session: Rc<Session>, number: u32) {
    let mut rng = Rng::with_seed(u64::from(number));
    let rng = &mut rng;
    let client = session.connect().await;
    let mut newest = 0;
    for _ in 0..OPERATIONS {
        let operation = match rng.u8(..12) {
            0..=3 => session.call(&client, number, PUT, &put(rng)).await,
            4..=7 => {
                let range = RangeRequest {
                    limit: rng.i64(..4),
                    revision: if rng.u8(..4) == 0 { newest } else { 0 },
                    serializable: rng.u8(..4) == 0,
                    count_only: rng.u8(..8) == 0,
                    ..range(interval(rng))
                };
                session.call(&client, number, RANGE, &range).await
            }
            8 => {
                let delete = delete(interval(rng), rng.bool());
                session.call(&client, number, DELETE_RANGE, &delete).await
            }
            _ => session.call(&client, number, TXN, &txn(newest, rng)).await,
        };
        newest = operation.revision().unwrap_or(newest);
    }
}

fn key(rng: &mut Rng) -> Bytes {
    super::model::key(rng.usize(..KEYS))
}

fn interval(rng: &mut Rng) -> (Bytes, Bytes) {
    match rng.u8(..3) {
        0 => (key(rng), Bytes::from_static(b"\0")),
        1 => (super::model::key(0), key(rng)),
        _ => (key(rng), Bytes::new()),
    }
}

fn range((key, range_end): (Bytes, Bytes)) -> RangeRequest {
    RangeRequest {
        key,
        range_end,
        ..RangeRequest::default()
    }
}

fn delete((key, range_end): (Bytes, Bytes), prev_kv: bool) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key,
        range_end,
        prev_kv,
    }
}

fn put(rng: &mut Rng) -> PutRequest {
    PutRequest {
        key: key(rng),
        // Few values, so that the same one is written again.
        value: format!("value {}", rng.u8(..20)).into(),
        prev_kv: rng.bool(),
        ..PutRequest::default()
    }
}

fn txn(newest: i64, rng: &mut Rng) -> TxnRequest {
    use request_op::Request::{RequestDeleteRange, RequestPut, RequestRange};
    let compared = key(rng);
    let written = PutRequest {
        key: compared.clone(),
        ..put(rng)
    };
    let other = PutRequest {
        key: Bytes::from_static(b"other"),
        ..put(rng)
    };
    let read = range(interval(rng));
    let gone = delete((key(rng), Bytes::new()), true);
    let relation = match rng.bool() {
        true => compare::CompareResult::Greater,
        false => compare::CompareResult::Equal,
    };
    let ops = |requests: Vec<request_op::Request>| {
        let op = |request| RequestOp {
            request: Some(request),
        };
        requests.into_iter().map(op).collect()
    };
    TxnRequest {
        compare: vec![Compare {
            result: relation.into(),
            target: compare::CompareTarget::Mod.into(),
            key: compared,
            range_end: Bytes::new(),
            target_union: Some(compare::TargetUnion::ModRevision(rng.i64(..=newest))),
        }],
        success: ops(vec![
            RequestPut(written),
            RequestPut(other),
            RequestRange(read.clone()),
        ]),
        failure: ops(vec![RequestRange(read), RequestDeleteRange(gone)]),
    }
}

type Watching = (
    tokio::sync::oneshot::Sender<i64>,
    tokio::task::JoinHandle<()>,
);

/// Watches everything on one stream, half of it on another, and asks for progress now and then. Ends when it has
/// a bookmark at or above the revision it is sent.
async fn watch(session: Rc<Session>, stream: u32) -> Watching {
    let (key, range_end) = match stream {
        0 => ALL,
        _ => (super::model::key(0), super::model::key(3)),
    };
    let create = WatchCreateRequest {
        key,
        range_end,
        prev_kv: stream == 0,
        ..WatchCreateRequest::default()
    };
    let request = |union| WatchRequest {
        request_union: Some(union),
    };
    let first = request(watch_request::RequestUnion::CreateRequest(create.clone()));
    let client = session.connect().await;
    let mut watch = client.stream(WATCH, &first).await.expect("a stream");
    let first: WatchResponse = watch.next().await.expect("created");
    assert!(first.created && !first.canceled, "{first:?}");
    session.notice(stream, first, &create);
    let (end, mut ended) = tokio::sync::oneshot::channel();
    let task = tokio::task::spawn_local(async move {
        let mut ask = tokio::time::interval(Duration::from_millis(3));
        let progress = watch_request::RequestUnion::ProgressRequest(WatchProgressRequest {});
        let progress = request(progress);
        let mut upto = i64::MAX;
        loop {
            tokio::select! {
                _ = ask.tick() => watch.send(&progress).expect("it is open"),
                Ok(revision) = &mut ended, if upto == i64::MAX => upto = revision,
                response = watch.next::<WatchResponse>() => {
                    let response = response.expect("the stream lives");
                    assert!(!response.canceled, "nothing is compacted");
                    let bookmark = response.events.is_empty().then(|| {
                        response.header.map_or(0, |header| header.revision)
                    });
                    session.notice(stream, response, &create);
                    if bookmark.is_some_and(|bookmark| bookmark >= upto) {
                        return;
                    }
                }
            }
        }
    });
    (end, task)
}
