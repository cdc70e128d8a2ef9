//! Connections stay on the shard's core, leave it when it is crowded, and return.

use std::time::{Duration, Instant};

use kontiki_harness::client::{CallStream, Client, block_on};
use kontiki_harness::messages::watch_request::RequestUnion;
use kontiki_harness::messages::*;

use crate::cluster::group::{Group, TIME_MAX, put};

/// Watches that hold more than half of their share of a budget of 128 MiB.
const CROWD: i64 = 8_000;

fn create(key: &'static str) -> WatchRequest {
    WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest {
            key: key.into(),
            ..WatchCreateRequest::default()
        })),
    }
}

/// A connection with a watch, a stream of renewals and puts.
struct Busy {
    client: Client,
    watch: CallStream,
    renewals: CallStream,
    revision: i64,
}

impl Busy {
    /// Uses all calls until the connection is on `core`, and a few times more. Each put must have one event.
    async fn work_until_on(&mut self, group: &Group, core: usize) {
        let start = Instant::now();
        let (mut rounds_there, mut calls) = (0, None);
        while rounds_there < 3 {
            assert!(
                start.elapsed() < TIME_MAX,
                "it has not moved to core {core}"
            );
            let put = || put(&self.client, "key", "value");
            let (first, second) = tokio::join!(put(), put());
            let last = first.expect("a put").max(second.expect("a put"));
            while self.revision < last {
                let response: WatchResponse = self.watch.next().await.expect("an open stream");
                for event in response.events {
                    self.revision += 1;
                    assert_eq!(event.kv.expect("a key").mod_revision, self.revision);
                }
            }
            let renewed: LeaseKeepAliveResponse =
                self.renewals.next().await.expect("an open stream");
            assert!(renewed.ttl > 0);
            self.renewals
                .send(&LeaseKeepAliveRequest { id: 7 })
                .expect("sent");
            // The requests for metrics are no calls.
            let now = group.metric(0, &format!("kontiki_calls_total{{core=\"{core}\"}}"));
            rounds_there += usize::from(calls.replace(now).is_some_and(|before| before < now));
            // The load of a calm member.
            tokio::time::sleep(Duration::from_millis(30)).await;
        }
    }
}

/// Goal: a connection moves with its open streams, there and back, and loses or repeats no event.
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
    block_on(async {
        let client = group.client(0).await;
        let grant = LeaseGrantRequest { id: 7, ttl: 3_600 };
        let granted = client.call::<LeaseGrantResponse>(LEASE_GRANT, &grant).await;
        let revision = granted.expect("a lease").header.expect("a header").revision;
        let renewal = LeaseKeepAliveRequest { id: 7 };
        let mut busy = Busy {
            watch: client
                .stream(WATCH, &create("key"))
                .await
                .expect("a stream"),
            renewals: client
                .stream(LEASE_KEEP_ALIVE, &renewal)
                .await
                .expect("a stream"),
            client,
            revision,
        };
        busy.work_until_on(&group, 0).await;

        let mut crowd = busy
            .client
            .stream(WATCH, &create("other"))
            .await
            .expect("a stream");
        for _ in 0..CROWD {
            crowd.send(&create("other")).expect("sent");
            let created: WatchResponse = crowd.next().await.expect("an open stream");
            assert!(created.created && !created.canceled, "{created:?}");
        }
        busy.work_until_on(&group, 1).await;
        let last: WatchResponse = crowd.next().await.expect("an open stream");
        assert_eq!(last.watch_id, CROWD, "ids go on after a move");

        drop(crowd);
        busy.work_until_on(&group, 0).await;
    });
}
