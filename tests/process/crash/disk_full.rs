//! A disk that fills up under a running member.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use kontiki_harness::client::{CallError, Client, block_on};
use kontiki_harness::messages::{
    ALARM, AlarmRequest, AlarmResponse, COMPACT, CompactionRequest, CompactionResponse,
    DELETE_RANGE, DeleteRangeRequest, DeleteRangeResponse,
};
use kontiki_harness::server::{Server, ServerOptions};
use kontiki_harness::values::seeded_value;

use crate::crash::small_disk::SmallDisk;
use crate::crash::{Scratch, program, put, read, report};

/// Size of the small disk: two segments of 64 MiB, the ballast, and less than two segments more.
const DISK_BYTES: u64 = 384 * 1024 * 1024;
/// Size of a file that is removed to make room for one segment and more.
const BALLAST_BYTES: usize = 144 * 1024 * 1024;
/// Size of a put, so that a few hundred fill the disk.
const VALUE_BYTES: usize = 1024 * 1024;
/// Limit of puts until the disk must be full.
const PUTS_MAX: usize = 400;
/// Longest time until the member uses new space.
const NOTICE_TIME_MAX: Duration = Duration::from_secs(60);
/// Pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Size of a disk with room for three segments of the log.
const TINY_DISK_BYTES: u64 = 256 * 1024 * 1024;
/// Keys that are overwritten again and again: 2 MiB of live data.
const HOT_KEYS: usize = 4;
/// Size of their values.
const HOT_VALUE_BYTES: usize = 512 * 1024;
/// Puts to them: twice what the tiny disk holds.
const HOT_PUTS: usize = 1_000;

/// Action of an alarm request that clears one.
const ALARM_DEACTIVATE: i32 = 2;

/// Goal: on a full disk, writes are refused with etcd's error, and nothing else happens. The process runs, reads work,
/// and writes work again when there is room. A restart finds everything.
#[test]
#[ignore = "needs root; tools/test system runs it"]
fn full_disk_refuses_and_recovers() {
    let scratch = Scratch::new("full");
    let disk = SmallDisk::mount(scratch.path(), DISK_BYTES);
    let mut options = ServerOptions::new(&program(), scratch.path()).expect("free ports");
    options.data_dir = disk.path.join("data");
    let ballast = disk.path.join("ballast");
    let mut server = Server::start(&options).expect("a start");
    fs::write(&ballast, vec![1; BALLAST_BYTES]).expect("room for the ballast");

    let written = block_on(async {
        let client = Client::connect(options.client_address())
            .await
            .expect("a connection");
        let mut revisions = Vec::new();
        let refused = loop {
            match put(&client, &key(revisions.len()), vec![5; VALUE_BYTES]).await {
                Ok(revision) => revisions.push(revision),
                Err(error) => break error,
            }
            assert!(revisions.len() < PUTS_MAX, "the disk never became full");
        };
        check_no_space(&refused);
        // The state does not change by itself.
        for _ in 0..20 {
            let again = put(&client, b"late", vec![5; VALUE_BYTES]).await;
            check_no_space(&again.expect_err("there is still no room"));
        }
        let found = read(&client, &key(0), 0).await.expect("reads work").kvs;
        assert_eq!(found[0].mod_revision, revisions[0]);
        assert!(server.is_running().expect("a child"), "the process lives");

        fs::remove_file(&ballast).expect("the ballast");
        revisions.push(retry_put(&client, revisions.len()).await);
        revisions
    });

    server.kill().expect("a kill");
    let server = Server::start(&options).expect("a restart");
    block_on(async {
        let client = Client::connect(options.client_address())
            .await
            .expect("a connection");
        for (number, revision) in written.iter().enumerate() {
            let found = read(&client, &key(number), 0).await.expect("an answer").kvs;
            assert_eq!(
                found.len(),
                1,
                "put {number} of revision {revision} is lost"
            );
            assert_eq!(found[0].mod_revision, *revision);
        }
    });
    server.kill().expect("a kill");
    drop(disk);
}

/// Goal: a disk that the log of 2 MiB of live data has filled heals by itself, and kill -9 loses nothing. It once refused
/// puts, deletions and compactions until an operator made room.
#[test]
#[ignore = "needs root; tools/test system runs it"]
fn log_of_little_data_fills_the_disk_for_good() {
    let scratch = Scratch::new("log");
    let disk = SmallDisk::mount(scratch.path(), TINY_DISK_BYTES);
    let mut options = ServerOptions::new(&program(), scratch.path()).expect("free ports");
    options.data_dir = disk.path.join("data");
    for round in 0..2 {
        let server = Server::start(&options).expect("a start");
        block_on(async {
            let client = connect(&options).await;
            if round > 0 {
                check_hot_keys(&client).await;
            }
            put_hot_keys(&client).await;
        });
        server.kill().expect("a kill");
    }
    let server = Server::start(&options).expect("a restart");
    block_on(async { check_hot_keys(&connect(&options).await).await });
    server.kill().expect("a kill");
}

/// Goal: on a disk that other files have filled completely, deleting and compacting helps, also after kill -9. The
/// member then works within its room.
#[test]
#[ignore = "needs root; tools/test system runs it"]
fn deleting_and_compacting_ends_a_full_disk() {
    let scratch = Scratch::new("delete");
    let disk = SmallDisk::mount(scratch.path(), DISK_BYTES);
    let mut options = ServerOptions::new(&program(), scratch.path()).expect("free ports");
    options.data_dir = disk.path.join("data");
    let server = Server::start(&options).expect("a start");
    block_on(async {
        let client = connect(&options).await;
        put(&client, b"kept", vec![1]).await.expect("a put");
        wait_for_spare_segment(&options.data_dir).await;
    });
    fill(&disk.path.join("ballast"));
    let count = block_on(async {
        let client = connect(&options).await;
        let mut count = 0;
        let refused = loop {
            match put(&client, &key(count), vec![5; VALUE_BYTES]).await {
                Ok(_) => count += 1,
                Err(error) => break error,
            }
            assert!(count < PUTS_MAX, "the disk never became full");
        };
        check_no_space(&refused);
        let listed: AlarmResponse = client
            .call(ALARM, &AlarmRequest::default())
            .await
            .expect("alarms can be listed");
        assert_eq!(listed.alarms.len(), 1, "NOSPACE is shown");
        count
    });
    server.kill().expect("a kill");

    let server = Server::start(&options).expect("a restart on a full disk");
    block_on(async {
        let client = connect(&options).await;
        for number in 0..count {
            let found = read(&client, &key(number), 0).await.expect("an answer").kvs;
            assert_eq!(found.len(), 1, "put {number} is lost");
        }
        delete(&client, b"full/", b"full0").await;
        compact(&client).await;
        put_hot_keys(&client).await;
    });
    server.kill().expect("a kill");
    let server = Server::start(&options).expect("a restart");
    block_on(async {
        let client = connect(&options).await;
        check_hot_keys(&client).await;
        let kept = read(&client, b"kept", 0).await.expect("an answer").kvs;
        assert_eq!(kept.len(), 1);
    });
    server.kill().expect("a kill");
}

async fn connect(options: &ServerOptions) -> Client {
    let client = Client::connect(options.client_address()).await;
    client.expect("a ready server accepts")
}

/// Waits until the log has a segment to go on with. A member that never had a second one can only wait for room.
async fn wait_for_spare_segment(data_dir: &Path) {
    let spare = data_dir.join("shard-0/wal/0000000000000002.wal");
    let start = Instant::now();
    while !spare.exists() {
        assert!(start.elapsed() < NOTICE_TIME_MAX, "no spare segment");
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Writes a file until the disk has no room for more.
fn fill(path: &Path) {
    let mut file = File::create(path).expect("a file");
    for piece in [1 << 20, 4_096] {
        let piece = vec![1; piece];
        while file.write_all(&piece).is_ok() {}
    }
    file.sync_all().expect("written");
}

/// Overwrites the hot keys, with some compactions. NOSPACE errors must end by themselves.
async fn put_hot_keys(client: &Client) {
    let mut refusals = 0;
    for number in 0..HOT_PUTS {
        let key = [(number % HOT_KEYS) as u8];
        let value = seeded_value(number as u64, HOT_VALUE_BYTES).into_bytes();
        let start = Instant::now();
        while let Err(error) = put(client, &key, value.clone()).await {
            check_no_space(&error);
            refusals += 1;
            assert!(
                start.elapsed() < NOTICE_TIME_MAX,
                "put {number} is refused for good"
            );
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        if number % 10 == 9 {
            compact(client).await;
        }
    }
    report(&format!("{HOT_PUTS} puts, {refusals} refused meanwhile"));
}

/// Checks that every hot key has its last value.
async fn check_hot_keys(client: &Client) {
    for number in HOT_PUTS - HOT_KEYS..HOT_PUTS {
        let key = [(number % HOT_KEYS) as u8];
        let found = read(client, &key, 0).await.expect("an answer").kvs;
        assert!(found[0].value == seeded_value(number as u64, HOT_VALUE_BYTES));
    }
}

async fn compact(client: &Client) {
    let revision = read(client, b"none", 0).await.expect("an answer");
    let request = CompactionRequest {
        revision: revision.header.expect("a header").revision,
        physical: true,
    };
    let answer = client.call::<CompactionResponse>(COMPACT, &request).await;
    answer.expect("a compaction works on a full disk");
}

async fn delete(client: &Client, key: &'static [u8], range_end: &'static [u8]) {
    let request = DeleteRangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        ..DeleteRangeRequest::default()
    };
    let answer = client
        .call::<DeleteRangeResponse>(DELETE_RANGE, &request)
        .await;
    answer.expect("a deletion works on a full disk");
}

/// Clears the alarm like an operator, and puts until it succeeds. Returns the revision.
async fn retry_put(client: &Client, number: usize) -> i64 {
    let start = Instant::now();
    loop {
        clear_alarms(client).await;
        match put(client, &key(number), vec![6; VALUE_BYTES]).await {
            Ok(revision) => return revision,
            Err(error) => check_no_space(&error),
        }
        assert!(
            start.elapsed() < NOTICE_TIME_MAX,
            "there is room for {NOTICE_TIME_MAX:?}, writes are still refused"
        );
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn clear_alarms(client: &Client) {
    let listed: AlarmResponse = client
        .call(ALARM, &AlarmRequest::default())
        .await
        .expect("alarms can be listed");
    for alarm in listed.alarms {
        let request = AlarmRequest {
            action: ALARM_DEACTIVATE,
            member_id: alarm.member_id,
            alarm: alarm.alarm,
        };
        let cleared: Result<AlarmResponse, _> = client.call(ALARM, &request).await;
        cleared.expect("an alarm can be cleared");
    }
}

fn key(number: usize) -> Vec<u8> {
    format!("full/{number:04}").into_bytes()
}

/// Checks for etcd's error about missing space.
fn check_no_space(error: &CallError) {
    let expected = CallError::Refused {
        code: 8,
        message: "etcdserver: mvcc: database space exceeded".into(),
    };
    assert_eq!(*error, expected);
}
