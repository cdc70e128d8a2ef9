//! Watches of a real member beside large revisions, compactions and clients that read late.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use kontiki_harness::client::{CallStream, Client, block_on};
use kontiki_harness::messages::watch_request::RequestUnion;
use kontiki_harness::messages::*;

use super::group::{Group, put};

/// Keys whose deletion exceeds a batch of the feed.
const KEYS: usize = 12_000;
const TRANSACTION_KEYS: usize = 100;

/// Revision and key.
type Change = (i64, String);

async fn watch(group: &Group, prefix: &str, start_revision: i64) -> CallStream {
    let create = WatchCreateRequest {
        key: prefix.to_owned().into(),
        range_end: format!("{prefix}~").into(),
        start_revision,
        ..WatchCreateRequest::default()
    };
    let request_union = Some(RequestUnion::CreateRequest(create));
    let client = group.client(0).await;
    let request = WatchRequest { request_union };
    let mut stream = client.stream(WATCH, &request).await.expect("a stream");
    let created: WatchResponse = stream.next().await.expect("a response");
    assert!(created.created && !created.canceled);
    stream
}

/// Reads the changes of a prefix, and checks each. Returns false if a compaction has ended the watch before the last one.
async fn read(mut stream: CallStream, prefix: &str, changes: &[Change]) -> bool {
    let wanted = changes.iter().filter(|(_, key)| key.starts_with(prefix));
    let mut wanted = wanted.peekable();
    while wanted.peek().is_some() {
        let response = stream.next::<WatchResponse>().await;
        let Some(response) = response.filter(|response| !response.canceled) else {
            return false;
        };
        for kv in response.events.into_iter().filter_map(|event| event.kv) {
            let (revision, key) = wanted.next().expect("no further event");
            assert_eq!((kv.mod_revision, &*kv.key), (*revision, key.as_bytes()));
        }
    }
    true
}

async fn put_all(client: &Client, keys: &[String]) -> i64 {
    let put = |key: &String| RequestOp {
        request: Some(request_op::Request::RequestPut(PutRequest {
            key: key.clone().into(),
            ..PutRequest::default()
        })),
    };
    let txn = TxnRequest {
        success: keys.iter().map(put).collect(),
        ..TxnRequest::default()
    };
    let response: TxnResponse = client.call(TXN, &txn).await.expect("a transaction");
    response.header.expect("a header").revision
}

/// Goal: a quiet watch over HTTP/1.1 keeps no buffer of its request, however large that was.
#[test]
fn quiet_watches_kept_their_request_buffers() {
    const COUNT: usize = 200;
    let mut group = Group::prepare("quiet-watches", 1, &[]);
    group.start_missing();
    let body = r#"{"create_request":{"key":"YQ=="}}"#;
    let (padding, size) = ("a".repeat(60_000), body.len());
    let request = format!(
        "POST /v3/watch HTTP/1.1\r\nHost: h\r\nA: {padding}\r\nContent-Length: {size}\r\n\r\n{body}"
    );
    let watch = |_| {
        let mut stream = TcpStream::connect(group.options[0].client_address()).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        let mut lines = BufReader::new(&stream).lines();
        assert!(lines.any(|line| line.unwrap().contains(r#""created":true"#)));
        stream
    };
    let resident = || group.metric(0, "process_resident_memory_bytes");
    // The first requests load code, and fill the allocator's caches.
    let (_first, _) = (Vec::from_iter((0..20).map(watch)), resident());
    let before = resident();
    let _watches = Vec::from_iter((0..COUNT).map(watch));
    let growth = (resident() - before) as usize / COUNT;
    assert!(growth < 20_000, "{growth} bytes for each watch");
}

/// Goal: live and resumed watches get each event once and in order, whether a large revision has all, some or none of their
/// keys. Their clients read only afterwards. A compaction may end only the watches that it overtakes.
#[test]
fn events_around_large_revisions() {
    let mut group = Group::prepare("large-revisions", 1, &[]);
    group.start_missing();
    block_on(async {
        let client = group.client(0).await;
        for compacts in [false, true] {
            let prefixes = ["a/", "a/0007", "a/11999", "b/", "b/"];
            let mut streams = Vec::new();
            for prefix in prefixes {
                streams.push((prefix, watch(&group, prefix, 0).await));
            }
            let keys = Vec::from_iter((0..KEYS).map(|number| format!("a/{number:05}")));
            let mut changes = Vec::new();
            let put_one = async |key: &str| (put(&client, key, "").await.unwrap(), key.to_owned());
            changes.push(put_one("b/before").await);
            for keys in keys.chunks(TRANSACTION_KEYS) {
                let revision = put_all(&client, keys).await;
                changes.extend(keys.iter().map(|key| (revision, key.clone())));
            }
            let deletion = DeleteRangeRequest {
                key: "a/".into(),
                range_end: "a0".into(),
                ..DeleteRangeRequest::default()
            };
            let deleted = client.call::<DeleteRangeResponse>(DELETE_RANGE, &deletion);
            let revision = deleted.await.unwrap().header.unwrap().revision;
            changes.extend(keys.into_iter().map(|key| (revision, key)));
            changes.push(put_one("b/after").await);
            for prefix in prefixes {
                streams.push((prefix, watch(&group, prefix, changes[0].0).await));
            }
            if compacts {
                let compaction = CompactionRequest {
                    revision: revision + 1,
                    physical: true,
                };
                let compacted = client.call::<CompactionResponse>(COMPACT, &compaction);
                compacted.await.expect("a compaction");
            }
            for key in ["a/00070", "a/11999", "b/last"] {
                changes.push(put_one(key).await);
            }
            for (prefix, stream) in streams {
                let is_complete = read(stream, prefix, &changes).await;
                // A client that stalls for 5 s loses its pins, which a busy machine may cause.
                assert!(is_complete || compacts && prefix == "a/", "{prefix}");
            }
            let emptied = client.call::<DeleteRangeResponse>(DELETE_RANGE, &deletion);
            emptied.await.expect("a deletion");
        }
    });
}
