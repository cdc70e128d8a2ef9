//! Peak memory of a member under many large reads and many connections.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use kontiki_harness::client::{Client, block_on};
use kontiki_harness::messages::*;
use kontiki_harness::values::random_value;

use crate::cluster::group::{Group, put};

const MIB: usize = 1 << 20;
/// Preface of HTTP/2, and empty settings.
const GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// Starts a member with a budget. An etcd, for comparison, gets only a quota.
fn start(name: &str, budget_bytes: usize) -> Group {
    let mut group = Group::prepare(name, 1, &[]);
    let options = &mut group.options[0];
    options.cpu = None;
    options.extra = vec!["--quota-backend-bytes=8000000000".to_owned()];
    if !options.program.ends_with("etcd") {
        options
            .extra
            .push(format!("--memory-budget-bytes={budget_bytes}"));
    }
    group.start_missing();
    group
}

/// Returns a size in the status of a member's process, in bytes.
pub(super) fn memory(group: &Group, member: usize, name: &str) -> usize {
    let pid = group.servers[member].as_ref().expect("it runs").pid();
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    let kib = line.and_then(|line| {
        line.trim_matches([':', '\t', ' ', 'k', 'B'])
            .parse::<usize>()
            .ok()
    });
    kib.expect("a size") << 10
}

/// Writes `count` keys with the prefix `list/`.
async fn fill(client: &Client, count: usize, value_bytes: usize) {
    let value = bytes::Bytes::from(random_value(value_bytes));
    let keys_per_txn = (MIB / value_bytes).clamp(1, 128);
    let writer = async |first: usize| {
        for first in (first * keys_per_txn..count).step_by(8 * keys_per_txn) {
            let puts = (first..count.min(first + keys_per_txn)).map(|number| RequestOp {
                request: Some(request_op::Request::RequestPut(PutRequest {
                    key: format!("list/{number:09}").into(),
                    value: value.clone(),
                    ..PutRequest::default()
                })),
            });
            let txn = TxnRequest {
                success: puts.collect(),
                ..TxnRequest::default()
            };
            client
                .call::<TxnResponse>(TXN, &txn)
                .await
                .expect("room for the data");
        }
    };
    join_all((0..8).map(writer)).await;
}

/// Reads all keys on a connection of its own, and returns the size of the response.
async fn list(address: SocketAddr, sort_target: range_request::SortTarget) -> usize {
    let request = RangeRequest {
        key: "list/".into(),
        range_end: "list0".into(),
        sort_target: sort_target.into(),
        ..RangeRequest::default()
    };
    let client = Client::connect(address).await.expect("a connection");
    let stream = client
        .open(RANGE, &request, true)
        .await
        .expect("a response");
    stream.skip_to_end().await.expect("the whole response")
}

/// Reads all keys as JSON, and returns the end of the text.
fn list_as_json(address: SocketAddr) -> String {
    let body = r#"{"key":"bGlzdC8=","range_end":"bGlzdDA="}"#;
    let mut stream = TcpStream::connect(address).expect("a connection");
    let length = body.len();
    write!(
        stream,
        "POST /v3/kv/range HTTP/1.0\r\nContent-Length: {length}\r\n\r\n{body}"
    )
    .expect("sent");
    let (mut end, mut part) = (Vec::new(), vec![0; 1 << 16]);
    while let size @ 1.. = stream.read(&mut part).expect("a response") {
        end.extend_from_slice(&part[..size]);
        end.drain(..end.len().saturating_sub(200));
    }
    String::from_utf8(end).expect("text")
}

/// Puts one key after the other while `goes_on`. Returns the 99th percentile of their times.
async fn write_while(client: &Client, goes_on: impl Fn(usize) -> bool) -> Duration {
    let mut times = Vec::new();
    while goes_on(times.len()) || times.is_empty() {
        let began = Instant::now();
        put(client, "other", "value")
            .await
            .expect("readers fail no put");
        times.push(began.elapsed());
    }
    times.sort();
    times[times.len() * 99 / 100]
}

/// Goal: concurrent reads of all keys complete, over gRPC and the gateway, and take a small part of the memory of their
/// responses. No put fails meanwhile.
///
/// `KONTIKI_LISTS` makes it a measurement: MiB of values, bytes of a value, MiB of the budget, lists over gRPC, and lists
/// over the gateway.
#[test]
fn lists_keep_the_budget() {
    let sizes = std::env::var("KONTIKI_LISTS").unwrap_or("8,900,96,24,2".to_owned());
    let sizes: Vec<usize> = sizes
        .split(',')
        .map(|size| size.parse().expect("a number"))
        .collect();
    let [data_mib, value_bytes, budget_mib, lists, json_lists] = sizes[..] else {
        panic!("KONTIKI_LISTS needs five numbers");
    };
    let group = start("lists", budget_mib * MIB);
    let (address, count) = (
        group.options[0].client_address(),
        data_mib * MIB / value_bytes,
    );
    block_on(async {
        let client = group.client(0).await;
        fill(&client, count, value_bytes).await;
        let calm = write_while(&client, |done| done < 1_000).await;
        let (before, began) = (memory(&group, 0, "VmHWM"), Instant::now());
        let is_reading = Arc::new(AtomicBool::new(true));
        let goes_on = Arc::clone(&is_reading);
        // On a thread of its own, so that its times do not contain the work of the readers.
        let writer = std::thread::spawn(move || {
            block_on(async {
                let client = Client::connect(address).await.expect("a connection");
                write_while(&client, |_| goes_on.load(Ordering::Relaxed)).await
            })
        });
        let as_json = || tokio::task::spawn_blocking(move || list_as_json(address));
        let as_json: Vec<_> = (0..json_lists).map(|_| as_json()).collect();
        let targets = [
            range_request::SortTarget::Key,
            range_request::SortTarget::Mod,
        ];
        // One in a dozen is sorted by another field.
        let sizes = join_all(
            (1..=lists).map(|number| list(address, targets[usize::from(number % 12 == 0)])),
        )
        .await;
        assert!(
            sizes.iter().all(|size| *size > count * value_bytes),
            "{sizes:?}"
        );
        for end in join_all(as_json).await {
            let end = end.expect("no panic");
            assert!(
                end.ends_with(&format!(r#"}}],"count":"{count}"}}"#)),
                "{end}"
            );
        }
        is_reading.store(false, Ordering::Relaxed);
        let busy = writer.join().expect("no put fails");
        let peak = memory(&group, 0, "VmHWM");
        println!(
            "{lists} + {json_lists} lists of {data_mib} MiB took {:.1?}; peak RSS {} MiB, before them {} MiB; \
             p99 of puts {busy:.2?}, before them {calm:.2?}",
            began.elapsed(),
            peak / MIB,
            before / MIB,
        );
        assert!(
            peak - before < budget_mib * MIB / 2,
            "{before} and then {peak} bytes"
        );
    });
}

/// Goal: an idle connection takes at most 16 KiB, also after a large response.
#[test]
fn idle_connections_are_small() {
    const COUNT: usize = 400;
    let group = start("idle", 310 * MIB);
    let address = group.options[0].client_address();
    block_on(async {
        fill(&group.client(0).await, 60, 1_000).await;
        let connect = async || {
            let mut greeted = TcpStream::connect(address).expect("a connection");
            greeted.write_all(GREETING).expect("sent");
            greeted.read_exact(&mut [0; 9]).expect("settings");
            let used = group.client(0).await;
            let request = RangeRequest {
                key: "list/".into(),
                range_end: "list0".into(),
                ..RangeRequest::default()
            };
            used.call::<RangeResponse>(RANGE, &request)
                .await
                .expect("a response");
            (greeted, used)
        };
        let mut open = vec![connect().await];
        let before = memory(&group, 0, "RssAnon");
        for _ in 0..COUNT / 2 {
            open.push(connect().await);
        }
        let each = memory(&group, 0, "RssAnon").saturating_sub(before) / COUNT;
        println!("{each} bytes for each connection");
        assert!(each <= 16 << 10, "{each} bytes for each connection");
    });
}

/// Goal: an operator sees that puts fail for the memory budget: in the health check, the status, a metric, `explain`, and
/// one line of the log.
#[test]
fn full_budget_is_visible() {
    let group = start("budget", 64 * MIB);
    block_on(async {
        let (client, value) = (group.client(0).await, random_value(MIB));
        // The first rejections may pass, when the member frees other memory.
        let (mut number, mut rejected) = (0, 0);
        while rejected < 20 {
            assert!(number < 70, "the budget has no effect");
            match put(&client, &format!("{number}"), &value).await {
                Ok(_) => (number, rejected) = (number + 1, 0),
                Err(_) => rejected += 1,
            }
        }
    });
    assert!(group.page(0, "/health").contains("NOSPACE"));
    assert!(group.metric(0, "kontiki_memory_rejected_writes_total") > 0.0);
    let text = |words| group.ctl(0, words).unwrap_or_else(|text| text);
    assert!(text("endpoint status").contains("NOSPACE"));
    assert!(
        text("explain").contains("its memory budget is exhausted"),
        "{}",
        text("explain")
    );
    assert_eq!(
        group
            .log(0)
            .matches("the memory budget is exhausted")
            .count(),
        1
    );
}
