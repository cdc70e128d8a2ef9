//! `kontiki migrate` from one Kontiki to another. Real etcds and clients are in `tests/compat`.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command};

use bytes::Bytes;
use kontiki_engine::shard::event::MigrationStep;
use kontiki_etcd::api::pb::kontiki::{MigrateRequest, MigrateResponse};
use kontiki_harness::client::block_on;
use kontiki_harness::messages::request_op::Request;
use kontiki_harness::messages::*;

use crate::cluster::group::{Group, client_command, eventually, wait_for_text};

mod mismatch;

/// Keys are long, so that a few thousand deletions exceed the largest message.
const KEY_BYTES: usize = 1_000;
const KEY_COUNT: usize = 4_000;

pub(super) struct Migration {
    pub(super) source: Group,
    pub(super) copy: Group,
}

/// A running `kontiki migrate start`, which is killed when this is dropped.
pub(super) struct Start(Child, PathBuf);

impl Drop for Start {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
        if std::thread::panicking() {
            eprintln!("{}", fs::read_to_string(&self.1).unwrap_or_default());
        }
    }
}

fn key(number: usize) -> Bytes {
    format!("{number:0KEY_BYTES$}").into()
}

fn put(number: usize) -> Request {
    Request::RequestPut(PutRequest {
        key: key(number),
        ..PutRequest::default()
    })
}

fn delete(first: usize, end: usize) -> Request {
    Request::RequestDeleteRange(DeleteRangeRequest {
        key: key(first),
        range_end: key(end),
        ..DeleteRangeRequest::default()
    })
}

impl Migration {
    fn new() -> Migration {
        Migration::with_flags(&[])
    }

    /// The flags are for the new member.
    fn with_flags(flags: &[&str]) -> Migration {
        let mut source = Group::prepare("source", 1, &[]);
        let from = format!("--migrate-from=http://{}", source.addresses()[0]);
        let mut copy = Group::prepare("copy", 1, &[&[&*from], flags].concat());
        source.start_missing();
        copy.start_missing();
        Migration { source, copy }
    }

    /// A word `--from=...` replaces the source's address, and `--from=` omits the flag.
    fn command(&self, words: &str) -> Command {
        let from = format!("--from={}", self.source.addresses()[0]);
        let mut command = client_command();
        command
            .arg("migrate")
            .args((!words.contains("--from=")).then_some(from))
            .arg(format!("--endpoints={}", self.copy.addresses()[0]))
            .args(words.split(' ').filter(|word| *word != "--from="));
        command
    }

    /// Returns all that a command has printed, and whether it has succeeded.
    pub(super) fn run(&self, words: &str) -> (String, bool) {
        let output = self.command(words).output().expect("the program runs");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        (text, output.status.success())
    }

    fn spawn(&self, words: &str) -> Start {
        let name = words.split(' ').next().expect("a subcommand");
        let log = self.copy.home().join(format!("{name}.log"));
        let file = File::create(&log).expect("a log");
        let mut command = self.command(words);
        command.stdout(file.try_clone().expect("a second handle"));
        Start(command.stderr(file).spawn().expect("it runs"), log)
    }

    pub(super) fn start(&self) -> Start {
        let start = self.spawn("start");
        wait_for_text(&start.1, "Following from");
        start
    }

    /// Writes transactions of 100 operations at the source. Returns the last revision.
    fn write(&self, operations: impl IntoIterator<Item = Request>) -> i64 {
        let operation = |request| RequestOp {
            request: Some(request),
        };
        let operations: Vec<_> = operations.into_iter().map(operation).collect();
        block_on(async {
            let (client, mut revision) = (self.source.client(0).await, 0);
            for part in operations.chunks(100) {
                let txn = TxnRequest {
                    success: part.to_vec(),
                    ..TxnRequest::default()
                };
                let response: TxnResponse = client.call(TXN, &txn).await.expect("a response");
                revision = response.header.expect("a header").revision;
            }
            revision
        })
    }

    /// Makes the new member hold calls, as a killed `finish` leaves it.
    fn hold(&self) {
        let step = MigrationStep::Hold { alarm_id: 1 }.encode().into();
        let held: Result<MigrateResponse, _> = block_on(async {
            let client = self.copy.client(0).await;
            client
                .call("/kontiki.Admin/Migrate", &MigrateRequest { step })
                .await
        });
        held.expect("it follows");
    }

    fn compact(&self, revision: i64) {
        let compacted = self.source.ctl(0, &format!("compaction {revision}"));
        compacted.expect("a revision");
    }

    /// Waits until the copy has the source's history and floor.
    #[track_caller]
    fn await_same(&self) {
        let hash = |group: &Group| {
            let line = group.ctl(0, "--local endpoint hashkv").expect("a hash");
            line.split_once(", ").expect("fields").1.to_owned()
        };
        let expected = hash(&self.source);
        eventually(|| hash(&self.copy) == expected);
    }
}

/// Goal: the copy equals the source after deletions that exceed a message, and after each kind of compaction that has
/// passed it: one that hides thousands of separate deletions, and one exactly at a large deletion.
#[test]
fn copy_follows_large_deletions_and_compactions() {
    let mut migration = Migration::new();
    migration.write((0..KEY_COUNT).map(put));
    let floor = migration.write((0..KEY_COUNT).step_by(7).map(put));
    migration.compact(floor - 2);
    let start = migration.start();
    migration.await_same();
    migration.write([delete(10, KEY_COUNT - 10)]);
    migration.compact(migration.write((0..KEY_COUNT).map(put)) - 5);
    migration.await_same();

    drop(start);
    let every_other = (0..KEY_COUNT).step_by(2);
    let floor = migration.write(every_other.map(|number| delete(number, number + 1)));
    migration.write((0..KEY_COUNT).step_by(6).map(put));
    migration.compact(floor + 2);
    let start = migration.start();
    migration.await_same();

    drop(start);
    migration.write((0..KEY_COUNT).step_by(2).map(put));
    migration.compact(migration.write([delete(5, KEY_COUNT)]));
    let _start = migration.start();
    migration.await_same();
    // The comparison has made a checkpoint, from which the member now starts.
    migration.copy.kill(0);
    migration.copy.start_missing();
    migration.write([put(1)]);
    migration.await_same();
}

/// Goal: clients reach the source through the new member until `finish`, and the new cluster afterwards. The revisions
/// continue, and only one side accepts writes.
#[test]
fn cut_over() {
    let migration = Migration::new();
    let Migration { source, copy } = &migration;
    source.ctl(0, "put a 1").expect("a put");
    let mut start = migration.start();
    copy.ctl(0, "put a 2").expect("it is passed through");
    assert_eq!(source.ctl(0, "get a").as_deref(), Ok("a\n2\n"));
    let rejected = copy.ctl(0, "--local put a 3").expect_err("it is a copy");
    assert!(rejected.contains("is a copy of another"), "{rejected}");
    let check = |words, expected: &str, succeeds| {
        let (text, has_succeeded) = migration.run(words);
        assert!(text.contains(expected), "{words}: {text}");
        assert_eq!(has_succeeded, succeeds, "{words}: {text}");
    };
    check("status", ": passes clients through", true);
    block_on(async {
        let mut streams = Vec::new();
        for group in [copy, copy, source] {
            assert!(!migration.run("finish").0.contains("have not moved"));
            let client = group.client(0).await;
            let renewal = LeaseKeepAliveRequest { id: 1 };
            let mut stream = client
                .stream(LEASE_KEEP_ALIVE, &renewal)
                .await
                .expect("a stream");
            assert!(stream.next::<LeaseKeepAliveResponse>().await.is_some());
            streams.push((client, stream));
        }
        check("finish", "about 1 watch or keep-alive streams", false);
    });
    check("finish", "Add --yes", false);
    check("finish --yes --force", "the source still serves", false);
    // The source's leases still expire, so renewals must pass.
    source.ctl(0, "lease grant 1000").expect("a lease");
    migration.hold();
    let leases = source.ctl(0, "lease list").expect("a list");
    let renewal = format!(
        "lease keep-alive --once {}",
        leases.lines().last().expect("a lease")
    );
    copy.ctl(0, &renewal).expect("it passes");
    let held = copy
        .ctl(0, "put a 3 --command-timeout=200ms")
        .expect_err("it is held");
    assert!(held.contains("deadline exceeded"), "{held}");
    check("status", "the members hold calls", false);
    check(
        "finish --yes --force --from=",
        "the source still serves",
        false,
    );
    check("finish --yes", "after revision 3 of the source", true);
    assert!(start.0.wait().expect("it ends").success());
    copy.ctl(0, &renewal).expect("the lease is copied");
    let put = copy
        .ctl(0, "put a 3 -w json")
        .expect("the new cluster serves");
    assert!(put.contains(r#""revision":4"#), "{put}");
    let rejected = source.ctl(0, "put a 4").expect_err("it has the alarm");
    assert!(rejected.contains("corrupt cluster"), "{rejected}");
    check("finish --yes", "The new cluster serves", true);
    check("abort", "the migration is finished", false);
}

/// Returns a migration between two members that serve the v2 API.
fn with_v2() -> Migration {
    let mut migration = Migration::with_flags(&["--enable-v2"]);
    let source = &mut migration.source;
    source.kill(0);
    source.options[0].extra.push("--enable-v2".to_owned());
    source.start_missing();
    migration
}

#[track_caller]
fn put_v2(group: &Group, target: &str, status: &str) {
    let page = group.exchange(0, &format!("PUT /v2/keys/{target} HTTP/1.0\r\n\r\n"));
    assert!(page.contains(status), "{target}: {page}");
}

/// Goal: `start` notices a v2 key that no listing shows.
#[test]
fn hidden_v2_keys_stop_the_start() {
    let migration = with_v2();
    put_v2(&migration.source, "_locks/a?value=1", "201 Created");
    wait_for_text(&migration.spawn("start").1, "add --without-v2");
}

/// Goal: `finish` notices v2 keys that were written after `start`. `copy-v2` then copies hidden keys, TTLs and all bytes.
#[test]
fn late_v2_keys_stop_the_cut_over() {
    const KEYS: [&str; 3] = ["_locks/a", "app/_hidden", "app/%FE"];
    let migration = with_v2();
    let Migration { source, copy } = &migration;
    let _start = migration.start();
    for key in KEYS {
        put_v2(source, &format!("{key}?value=%FF&ttl=90000"), "201 Created");
    }
    let (text, has_succeeded) = migration.run("finish --yes --max-hold=5m");
    assert!(
        !has_succeeded && text.contains("add --without-v2"),
        "{text}"
    );
    copy.ctl(0, "put a 1").expect("no call is held");
    let (text, has_succeeded) = migration.run("finish --yes --max-hold=5m --without-v2");
    assert!(has_succeeded, "{text}");

    let command = format!("copy-v2 {}", copy.addresses()[0]);
    let copied = source.ctl(0, &format!("{command} --path=app/"));
    assert_eq!(copied.as_deref(), Ok("copied 3 keys and directories\n"));
    let copied = source.ctl(0, &command);
    assert_eq!(copied.as_deref(), Ok("copied 5 keys and directories\n"));
    for key in KEYS {
        assert!(
            copy.page(0, &format!("/v2/keys/{key}"))
                .contains(r#""ttl":"#)
        );
        put_v2(copy, &format!("{key}?prevValue=%FF&value=1"), "200 OK");
    }
}

/// Goal: `finish` fails if the first v2 key is written while calls are held, but it lets the new cluster serve.
#[test]
fn v2_keys_during_the_cut_over_are_reported() {
    let migration = with_v2();
    let _start = migration.start();
    migration.hold();
    put_v2(&migration.source, "a?value=1", "201 Created");
    let (text, has_succeeded) = migration.run("finish --yes");
    assert!(!has_succeeded && text.contains("ctl copy-v2"), "{text}");
    migration.copy.ctl(0, "put a 1").expect("it serves");
}

/// Goal: a user other than root cannot find the hidden keys of a Kontiki, so `copy-v2` needs a flag.
#[test]
fn v2_copy_without_root_fails() {
    let source = with_v2().source;
    put_v2(&source, "app/_hidden?value=1", "201 Created");
    for line in [
        "user add root:r",
        "user grant-role root root",
        "user add ann:a",
        "role add app",
        "role grant-permission app readwrite /app/ --prefix",
        "user grant-role ann app",
        "auth enable",
    ] {
        source.ctl(0, line).expect(line);
    }
    let line = format!("--user=ann:a copy-v2 {} --path=/app", source.addresses()[0]);
    let error = source.ctl(0, &line).expect_err("it may miss keys");
    assert!(error.contains("--without-hidden"), "{error}");
}
