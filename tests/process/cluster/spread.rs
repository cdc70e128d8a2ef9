//! Connections stay on the shard's core, leave it when it is crowded, and return.

use std::time::{Duration, Instant};

use kontiki_harness::client::{CallStream, Client, block_on};
use kontiki_harness::messages::watch_request::RequestUnion;
use kontiki_harness::messages::*;

use crate::cluster::group::{Group, TIME_MAX, put};

/// Watches that hold more than half of their share of a budget of 128 MiB.
const CROWD: usize = 5_000;
const RENEWAL: LeaseKeepAliveRequest = LeaseKeepAliveRequest { id: 7 };

fn request(request: RequestUnion) -> WatchRequest {
    let request_union = Some(request);
    WatchRequest { request_union }
}

fn create(key: &'static str) -> WatchRequest {
    request(RequestUnion::CreateRequest(WatchCreateRequest {
        key: key.into(),
        ..WatchCreateRequest::default()
    }))
}

/// Opens a stream with some watches of a key that never changes.
async fn quiet_watches(client: &Client, count: usize) -> CallStream {
    let mut stream = client
        .stream(WATCH, &create("quiet"))
        .await
        .expect("a stream");
    (1..count).for_each(|_| stream.send(&create("quiet")).expect("sent"));
    for _ in 0..count {
        let created: WatchResponse = stream.next().await.expect("an open stream");
        assert!(created.created && !created.canceled, "{created:?}");
    }
    stream
}

/// A connection with a watch, a stream of renewals and puts.
struct Busy {
    client: Client,
    watch: CallStream,
    renewals: CallStream,
    /// Revision of the last event.
    revision: i64,
}

impl Busy {
    /// Returns the next response of the watch stream that has no events. Each revision before it must have one event.
    async fn next_without_events(&mut self) -> WatchResponse {
        loop {
            let response: WatchResponse = self.watch.next().await.expect("an open stream");
            if response.events.is_empty() {
                return response;
            }
            for event in response.events {
                self.revision += 1;
                assert_eq!(event.kv.expect("a key").mod_revision, self.revision);
            }
        }
    }

    /// Uses all calls until the connection is on `core`, and a few times more.
    async fn work_until_on(&mut self, group: &Group, core: usize) {
        let start = Instant::now();
        let calls_on_second = || group.metric(0, r#"kontiki_calls_total{core="1"}"#);
        let (mut rounds_there, mut calls) = (0, calls_on_second());
        while rounds_there < 10 {
            assert!(
                start.elapsed() < TIME_MAX,
                "it has not moved to core {core}"
            );
            let progress = request(RequestUnion::ProgressRequest(WatchProgressRequest {}));
            self.watch.send(&progress).expect("sent");
            let header = self.next_without_events().await.header;
            assert_eq!(header.expect("a header").revision, self.revision);
            put(&self.client, "key", "value").await.expect("a put");
            let renewed = self.renewals.next::<LeaseKeepAliveResponse>().await;
            assert!(renewed.expect("an open stream").ttl > 0);
            self.renewals.send(&RENEWAL).expect("sent");
            let is_on_second = std::mem::replace(&mut calls, calls_on_second()) < calls;
            rounds_there += usize::from(is_on_second == (core == 1));
            if is_on_second && core == 0 {
                // On a busy machine, only a member without any load is calm.
                tokio::time::sleep(Duration::from_secs(3)).await;
            }
        }
    }
}

/// Goal: a connection moves with its open streams, while another one writes, and returns. It loses or repeats no
/// event, and no request for progress.
#[test]
fn connection_moves() {
    if std::thread::available_parallelism().map_or(1, usize::from) < 2 {
        return eprintln!("skipped: it needs two CPUs");
    }
    let mut group = Group::prepare(
        "spread",
        1,
        &["--cores=2", "--memory-budget-bytes=134217728"],
    );
    group.options[0].cpu = None;
    group.start_missing();
    let test = async {
        let (client, staying) = (group.client(0).await, group.client(0).await);
        // An election call keeps its connection on its core.
        put(&staying, "election/1", "leader").await.expect("a put");
        let observe = pb::v3electionpb::LeaderRequest {
            name: "election".into(),
        };
        let anchor = staying.stream("/v3electionpb.Election/Observe", &observe);
        let _anchor = anchor.await.expect("a stream");
        let grant = LeaseGrantRequest { id: 7, ttl: 3_600 };
        let granted = client.call::<LeaseGrantResponse>(LEASE_GRANT, &grant).await;
        let mut busy = Busy {
            revision: granted.expect("a lease").header.expect("a header").revision,
            watch: client
                .stream(WATCH, &create("key"))
                .await
                .expect("a stream"),
            renewals: client
                .stream(LEASE_KEEP_ALIVE, &RENEWAL)
                .await
                .expect("a stream"),
            client,
        };
        assert!(busy.next_without_events().await.created);
        busy.work_until_on(&group, 0).await;

        let writer = staying.clone();
        let writing = tokio::spawn(async move {
            loop {
                put(&writer, "key", "value").await.expect("a put");
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        });
        let crowd = quiet_watches(&staying, CROWD).await;
        busy.work_until_on(&group, 1).await;
        assert!(!writing.is_finished());
        writing.abort();
        drop(crowd);
        busy.work_until_on(&group, 0).await;

        busy.watch.send(&create("quiet")).expect("sent");
        assert_eq!(busy.next_without_events().await.watch_id, 1, "ids go on");
    };
    block_on(async { tokio::time::timeout(4 * TIME_MAX, test).await }).expect("no call hangs");
}

/// Goal: each member counts the time in which it orders writes.
#[test]
fn ordering_time_is_counted() {
    let group = Group::start("ordering", &[]);
    block_on(async {
        let client = group.client(0).await;
        for _ in 0..300 {
            put(&client, "key", "value").await.expect("a put");
        }
    });
    let series = "kontiki_core_ordering_seconds_total{core=\"0\"}";
    for member in 0..3 {
        crate::cluster::group::eventually(|| group.metric(member, series) > 0.0);
    }
}
