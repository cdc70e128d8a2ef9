//! `--audit-log` of the real binary.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use futures_util::future::{join_all, select};
use kontiki_harness::client::{Client, block_on};
use kontiki_harness::messages::pb::v3lockpb::LockRequest;
use kontiki_harness::messages::request_op::Request;
use kontiki_harness::messages::watch_request::RequestUnion;
use kontiki_harness::messages::{
    Compare, DeleteRangeRequest, LEASE_GRANT, LeaseGrantRequest, PUT, PutResponse, TXN,
    TxnResponse, WATCH, WatchCreateRequest, WatchRequest, WatchResponse,
};
use kontiki_harness::server::ServerOptions;
use rustix::fs::{CWD, Mode, OFlags};
use rustix::io::Errno;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::scenario::{
    Member, audit_lines, check_one_line_each, new_home, parse_lines, put, put_request, repeat,
    transaction,
};
use super::{call_as, log_in};

const AUDIT_LOG: &str = "--audit-log={home}/audit.log";
const LONG_TIME: Duration = Duration::from_secs(120);

/// Returns the lines that have all fields of `wanted`.
fn find<'a>(lines: &'a [Value], wanted: &Value) -> Vec<&'a Value> {
    let fields = wanted.as_object().expect("an object");
    let matches = |line: &&Value| fields.iter().all(|(name, value)| line[name] == *value);
    lines.iter().filter(matches).collect()
}

/// Goal: writes, denials, logins and administrative calls have one line each, over gRPC, the gateway and a lock. Permitted
/// reads have none, and no line has a value or a secret.
#[test]
fn lines_of_each_kind() {
    let flags = [AUDIT_LOG, "--bcrypt-cost=4", "--shard-prefixes=/app/"];
    let member = Member::start(new_home(), &flags);
    member.enable_auth();
    let (token, address) = block_on(async {
        let client = member.connect().await;
        let token = log_in(&client, "ann").await;
        let first = put_request("/app/a\"\n", "value-secret");
        call_as(&client, &token, PUT, &first).await.expect("a put");
        let mut txn = transaction([Request::RequestPut(put_request(b"/app/\xff", ""))].into_iter());
        txn.compare.push(Compare {
            key: "/app/absent".into(),
            ..Compare::default()
        });
        txn.failure = transaction([Request::RequestPut(first)].into_iter()).success;
        call_as(&client, &token, TXN, &txn).await.expect("a txn");
        let grant = LeaseGrantRequest { id: 26, ttl: 3_600 };
        let granted = call_as(&client, &token, LEASE_GRANT, &grant).await;
        granted.expect("a lease");
        let lock = LockRequest {
            name: "/app/lock".into(),
            lease: 26,
        };
        let locked = call_as(&client, &token, "/v3lockpb.Lock/Lock", &lock).await;
        locked.expect("a lock");
        let create = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest {
                key: "/watched".into(),
                ..WatchCreateRequest::default()
            })),
        };
        let mut stream = client.stream(WATCH, &create).await.expect("a stream");
        assert!(stream.next::<WatchResponse>().await.expect("open").canceled);
        let (_, address) = member.post("/v3/kv/put", &token, &json!({"key": "L2FwcC9i"}));
        (token, address)
    });
    let (ann, root) = ("--user=ann:ann-secret", "--user=root:root-secret");
    member.ctl(&format!("get /app/b {ann}")).expect("permitted");
    member.ctl(&format!("get /other {ann}")).unwrap_err();
    member.ctl(&format!("del /a /app {ann}")).unwrap_err();
    member.ctl("get /app/b --user=ann:bad-secret").unwrap_err();
    member.ctl(&format!("compaction 99 {root}")).unwrap_err();
    // The first use of a token ends it.
    member.ctl(&format!("auth disable {root}")).expect("done");
    let home = member.stop();

    let lines = audit_lines(home.path());
    let key = |op: &str, key: &str| json!([{"op": op, "key": key}]);
    for wanted in [
        json!({"kind": "admin", "method": "/etcdserverpb.Auth/UserAdd", "target_user": "ann", "outcome": "ok"}),
        json!({"role": "app", "access": "ReadWrite", "key": "/app/", "range_end": "/app0"}),
        json!({"kind": "write", "user": "ann", "keys": key("put", "/app/a\"\n"), "revision": 2, "shard": 1}),
        json!({"keys": [{"op": "compare", "key": "/app/absent"}, {"op": "put", "key_base64": "L2FwcC//"}]}),
        json!({"kind": "write", "user": "ann", "lease": "000000000000001a", "outcome": "ok"}),
        json!({"kind": "write", "user": "ann", "method": "/v3lockpb.Lock/Lock", "revision": 4}),
        json!({"keys": key("watch", "/watched"), "user": null, "outcome": "denied"}),
        json!({"keys": key("put", "/app/b"), "user": "ann", "address": address, "revision": 5}),
        json!({"kind": "read", "user": "ann", "keys": key("get", "/other"), "outcome": "denied"}),
        json!({"keys": [{"op": "delete", "key": "/a", "range_end": "/app"}], "error": "etcdserver: permission denied"}),
        json!({"kind": "login", "user": "ann", "outcome": "denied"}),
        json!({"kind": "admin", "user": "root", "compact_revision": 99, "outcome": "failed"}),
        json!({"method": "/etcdserverpb.Auth/AuthDisable", "user": "root", "outcome": "ok"}),
    ] {
        assert_eq!(find(&lines, &wanted).len(), 1, "{wanted} in {lines:#?}");
    }
    let logins = json!({"kind": "login", "user": "ann", "outcome": "ok"});
    assert_eq!(find(&lines, &logins).len(), 4);
    assert!(find(&lines, &json!({"kind": "read", "outcome": "ok"})).is_empty());
    let has_origin = |line: &Value| line["ts"].is_string() && line["address"].is_string();
    assert!(lines.iter().all(has_origin), "{lines:#?}");
    let path = home.path().join("audit.log");
    let text = fs::read_to_string(&path).expect("a text");
    for secret in ["secret", "$2a$", &token] {
        assert!(!text.contains(secret), "{secret} in {text}");
    }
    let mode = path.metadata().expect("a file").permissions().mode();
    assert_eq!(mode & 0o077, 0);
}

/// Goal: reads have lines on request, and the member's own reads have none.
#[test]
fn reads_on_request() {
    let member = Member::start(new_home(), &[AUDIT_LOG, "--audit-log-reads"]);
    member.ctl("get /a/ --prefix").expect("a read");
    assert!(page(&member, "/health").contains("true"));
    let lines = audit_lines(member.stop().path());
    let keys = json!([{"op": "get", "key": "/a/", "range_end": "/a0"}]);
    let wanted = json!({"kind": "read", "keys": keys, "revision": 1, "outcome": "ok"});
    assert_eq!(
        (lines.len(), find(&lines, &wanted).len()),
        (1, 1),
        "{lines:?}"
    );
}

/// Goal: compares that fill a line do not hide the key of a write.
#[test]
fn writes_are_never_omitted() {
    let member = Member::start(new_home(), &[AUDIT_LOG]);
    let compare = Compare {
        key: vec![1; 1_024].into(),
        ..Compare::default()
    };
    let mut txn = transaction([Request::RequestPut(put_request("hidden", ""))].into_iter());
    txn.compare = vec![compare; 100];
    let _: TxnResponse =
        block_on(async { member.connect().await.call(TXN, &txn).await }).expect("a transaction");
    let lines = audit_lines(member.stop().path());
    assert!(lines[0]["omitted_keys"].as_u64() > Some(0));
    let last = lines[0]["keys"].as_array().and_then(|keys| keys.last());
    assert_eq!(last, Some(&json!({"op": "put", "key": "hidden"})));
}

/// Goal: each write has exactly one line across rotations, also if its client has disconnected before the response.
#[test]
fn one_line_for_each_write() {
    let rotation = r#"--log-rotation-config-json={"maxsize":1}"#;
    let member = Member::start(new_home(), &[AUDIT_LOG, "--enable-log-rotation", rotation]);
    let key = |number| format!("/{number:0600}");
    // The end of each runtime closes its connection.
    block_on(async {
        let client = member.connect().await;
        repeat(3_000, 200, async |number| {
            put(&client, key(number), b"").await;
        })
        .await;
    });
    for _ in 0..5 {
        block_on(async {
            let client = member.connect().await;
            let request = put_request("/abandoned", "");
            let calls = (0..200).map(|_| client.call::<PutResponse>(PUT, &request));
            put(&client, "/awaited", b"").await;
            // Lets the connection send the calls, and does not wait for their responses.
            let sent = async {
                for _ in 0..10 {
                    tokio::task::yield_now().await;
                }
            };
            select(join_all(calls), Box::pin(sent)).await;
        });
    }
    let last = block_on(async { put(&member.connect().await, "/last", b"").await });
    let home = member.stop();
    let mut lines = audit_lines(home.path());
    let size = home
        .path()
        .join("audit.log")
        .metadata()
        .expect("a file")
        .len();
    assert!(size <= 1 << 20, "no rotation at {size} bytes");
    // Abandoned writes may also follow the last put.
    lines.retain(|line| line["revision"].as_i64().is_some_and(|found| found <= last));
    check_one_line_each(&lines, last);
}

/// Goal: after another program has renamed or removed a log, later lines reach a new file. SIGHUP creates the files at
/// once. Lines that no file can take are counted.
#[test]
fn logs_are_reopened() {
    let home = new_home();
    let directory = home.path().join("logs");
    fs::create_dir(&directory).expect("made");
    let flags = [
        "--audit-log={home}/logs/audit.log",
        "--log-outputs=stderr,{home}/logs/member.log",
    ];
    let member = Member::start(home, &flags);
    let [audit, ordinary] = ["audit.log", "member.log"].map(|name| directory.join(name));
    let expect = async |path: &Path, text: &str| {
        let has_text = || fs::read_to_string(path).is_ok_and(|found| found.contains(text));
        await_condition(text, has_text).await;
    };
    block_on(async {
        let client = member.connect().await;
        for key in ["renamed", "removed"] {
            for path in [&audit, &ordinary] {
                match key {
                    "renamed" => fs::rename(path, path.with_extension("1")).expect(key),
                    _ => fs::remove_file(path).expect(key),
                }
            }
            put(&client, key, b"").await;
            member.server.signal(Signal::USR2);
            expect(&audit, key).await;
            expect(&ordinary, "log level changed").await;
        }
        fs::remove_dir_all(&directory).expect("removed");
        put(&client, "lost", b"").await;
        await_dropped(&member, 1).await;
        fs::create_dir(&directory).expect("made");
        expect(&audit, r#""kind":"dropped","lines":1"#).await;

        fs::remove_file(&audit).expect("removed");
        member.server.signal(Signal::HUP);
        expect(&ordinary, "reopened the log files").await;
        put(&client, "last", b"").await;
        expect(&audit, "last").await;
    });
    let mode = audit.metadata().expect("a file").permissions().mode();
    assert_eq!(mode & 0o077, 0);
    member.stop();
}

/// Goal: a full disk under the audit log fails no request. The log and a metric report the lost lines.
#[test]
fn full_disk() {
    let member = Member::start(new_home(), &["--audit-log=/dev/full"]);
    block_on(async {
        let client = member.connect().await;
        repeat(500, 100, async |_| _ = put(&client, "key", b"").await).await;
        await_dropped(&member, 500).await;
    });
    let log = member.options.log.clone();
    let _home = member.stop();
    let text = fs::read_to_string(log).expect("a text");
    assert_eq!(
        text.matches("cannot write the audit log").count(),
        1,
        "{text}"
    );
}

/// Goal: an output that fails and then blocks delays no request. Marks account for exactly the missing lines.
#[test]
fn gaps_are_marked() {
    const FAILED: u64 = 10;
    const LARGE: u64 = 200;
    let home = new_home();
    let path = home.path().join("audit.log");
    rustix::fs::mkfifoat(CWD, &path, Mode::RWXU).expect("a pipe");
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let first_reader = rustix::fs::open(&path, flags, Mode::empty()).expect("opened");
    let member = Member::start(home, &[AUDIT_LOG]);
    drop(first_reader);
    let reader = block_on(async {
        await_no_reader(&path).await;
        let client = member.connect().await;
        repeat(FAILED as usize, 1, async |_| {
            put(&client, "key", b"").await;
        })
        .await;
        await_dropped(&member, FAILED).await;
        let reader = File::open(&path).expect("opened");
        repeat(LARGE as usize, 4, async |_| delete_long_keys(&client).await).await;
        reader
    });
    let reading = std::thread::spawn(move || io::read_to_string(reader));
    member.stop();
    let lines = parse_lines(&reading.join().expect("no panic").expect("a text"));
    let marks = find(&lines, &json!({"kind": "dropped"}));
    let dropped: u64 = marks.iter().filter_map(|mark| mark["lines"].as_u64()).sum();
    assert_eq!(lines[0]["lines"], FAILED);
    assert!(dropped > FAILED, "the queue has no limit");
    assert_eq!((lines.len() - marks.len()) as u64 + dropped, FAILED + LARGE);
    let first = &lines[1]["keys"][0];
    assert_eq!(first["key"].as_str().map(str::len), Some(1_024));
    assert_eq!(first["key_bytes"], 1_100);
}

/// Goal: a member does not start without the audit log that it was told to write.
#[test]
fn invalid_settings() {
    let home = new_home();
    let program = env!("CARGO_BIN_EXE_kontiki").as_ref();
    let mut options = ServerOptions::new(program, home.path()).expect("free ports");
    for (flags, expected) in [
        ("--audit-log={home}/absent/a", "--audit-log: cannot open"),
        ("--audit-log-reads", "needs --audit-log"),
        (
            "--audit-log={home}/a --log-outputs={home}/a",
            "remove one of them",
        ),
    ] {
        let flag = |flag: &str| flag.replace("{home}", &home.path().to_string_lossy());
        options.extra = flags.split(' ').map(flag).collect();
        let (status, output) = options.run_to_end(LONG_TIME).expect("an exit");
        assert!(!status.success() && output.contains(expected), "{output}");
    }
}

/// Makes a request with a line of 128 KiB.
async fn delete_long_keys(client: &Client) {
    let deletions = (0..128).map(|number| {
        Request::RequestDeleteRange(DeleteRangeRequest {
            key: format!("{number:01100}").into(),
            ..DeleteRangeRequest::default()
        })
    });
    let response = client.call(TXN, &transaction(deletions)).await;
    let _: TxnResponse = response.expect("a transaction");
}

/// Waits until a pipe has no reader. A process that another test starts holds copies of all descriptors until its `exec`.
async fn await_no_reader(pipe: &Path) {
    let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let is_closed = || rustix::fs::open(pipe, flags, Mode::empty()).err() == Some(Errno::NXIO);
    await_condition("the pipe has no reader", is_closed).await;
}

async fn await_dropped(member: &Member, lines: u64) {
    let series = format!("\nkontiki_audit_log_dropped_lines_total {lines}\n");
    let is_counted = || page(member, "/metrics").contains(&series);
    await_condition("the metric counts all lost lines", is_counted).await;
}

async fn await_condition(expected: &str, condition: impl Fn() -> bool) {
    let met = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(LONG_TIME, met).await.expect(expected);
}

fn page(member: &Member, path: &str) -> String {
    let mut stream = TcpStream::connect(member.options.client_address()).expect("a connection");
    write!(stream, "GET {path} HTTP/1.0\r\n\r\n").expect("sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    response
}
