//! Admin.Usage and `kontiki ctl usage` of the real binary.

mod audit;
mod scenario;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;

use kontiki_harness::client::{CallError, Client, block_on, framed};
use kontiki_harness::messages::pb::kontiki::{BusyOrder, PrefixUsage, UsageRequest, UsageResponse};
use kontiki_harness::messages::watch_request::RequestUnion;
use kontiki_harness::messages::{
    AuthenticateRequest, AuthenticateResponse, COMPACT, CompactionRequest, CompactionResponse,
    DELETE_RANGE, DeleteRangeRequest, DeleteRangeResponse, PUT, RANGE, RangeRequest, RangeResponse,
    WATCH, WatchCreateRequest, WatchRequest, WatchResponse,
};
use serde_json::{Value, json};

use self::scenario::{
    Member, USAGE, compare_with_full_scan, fill, new_home, put, put_request, repeat, usage,
};

impl Member {
    /// Runs `kontiki ctl`. Returns its output, or its errors if it fails.
    fn ctl(&self, line: &str) -> Result<String, String> {
        let output = Command::new(&self.options.program)
            .args(["ctl", "--command-timeout=120s", "--dial-timeout=120s"])
            .arg(format!("--endpoints={}", self.options.client_address()))
            .args(line.split(' '))
            .output()
            .expect("a start");
        let text = |bytes| String::from_utf8(bytes).expect("a text");
        match output.status.success() {
            true => Ok(text(output.stdout)),
            false => Err(text(output.stderr)),
        }
    }

    /// Turns authentication on. The user ann may use `/app/`.
    fn enable_auth(&self) {
        for line in [
            "user add root:root-secret",
            "user add ann:ann-secret",
            "role add app",
            "role grant-permission app readwrite /app/ --prefix",
            "user grant-role ann app",
            "auth enable",
        ] {
            self.ctl(line).expect(line);
        }
    }

    /// Calls the JSON gateway. Returns the whole response, and the address of the client.
    fn post(&self, path: &str, token: &str, body: &Value) -> (String, String) {
        let mut stream = TcpStream::connect(self.options.client_address()).expect("a connection");
        let body = body.to_string();
        let head = format!(
            "POST {path} HTTP/1.0\r\nAuthorization: {token}\r\nContent-Length: {}",
            body.len()
        );
        write!(stream, "{head}\r\n\r\n{body}").expect("sent");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("a response");
        (response, stream.local_addr().expect("bound").to_string())
    }
}

async fn log_in(client: &Client, user: &str) -> String {
    let request = AuthenticateRequest {
        name: user.to_owned(),
        password: format!("{user}-secret"),
    };
    let response = client.call("/etcdserverpb.Auth/Authenticate", &request);
    let response: AuthenticateResponse = response.await.expect("a login");
    response.token
}

async fn call_as(
    client: &Client,
    token: &str,
    path: &'static str,
    message: &impl prost::Message,
) -> Result<bytes::Bytes, CallError> {
    let mut head = client.prepare(path);
    head.headers_mut()
        .insert("token", token.parse().expect("ASCII"));
    client.send(head, framed(message)).await
}

/// Goal: the usage equals a full scan, over many legs.
#[test]
fn equals_a_full_scan() {
    check_full_scan(10_000);
}

/// Goal: the same holds for a million keys.
#[test]
#[ignore = "takes long; tools/test scale runs it"]
fn slow_equals_a_full_scan_of_a_million_keys() {
    check_full_scan(1_000_000);
}

fn check_full_scan(count: usize) {
    let member = Member::start(new_home(), &[]);
    block_on(async {
        let client = member.connect().await;
        fill(&client, count).await;
        compare_with_full_scan(&client, count).await;
    });
}

/// Goal: rows have their keys and history at each depth, also if they span shards. Compactions and limits show.
#[test]
fn rows_and_history() {
    let member = Member::start(new_home(), &["--shard-prefixes=/a/events/"]);
    block_on(async {
        let client = member.connect().await;
        for key in [
            "/0",
            "/a/config/x",
            "/a/events/1",
            "/a/z",
            "/gone/1",
            "b::c::d",
        ] {
            put(&client, key, b"12345").await;
        }
        // More versions than one leg visits.
        repeat(700, 100, async |_| _ = put(&client, "/hot", b"xy").await).await;
        let deletion = DeleteRangeRequest {
            key: "/gone/1".into(),
            ..DeleteRangeRequest::default()
        };
        let _: DeleteRangeResponse = client.call(DELETE_RANGE, &deletion).await.expect("deleted");

        let rows = async |prefix: &'static str, separator: &'static str, depth, limit| {
            let request = UsageRequest {
                prefix: prefix.into(),
                separator: separator.into(),
                depth,
                limit,
                ..UsageRequest::default()
            };
            let response = usage(&client, &request).await;
            let text = |row: &PrefixUsage| {
                let (name, versions) = (row.prefix.escape_ascii(), row.history_versions);
                format!(
                    "{name} {} {} {versions} {}",
                    row.keys, row.bytes, row.history_bytes
                )
            };
            let mut rows: Vec<_> = response.prefixes.iter().map(text).collect();
            rows.extend(response.truncated.then(|| "...".to_owned()));
            rows.push(format!("={}", text(&response.total.expect("a total"))));
            rows.join(", ")
        };
        let (top, total) = ("/hot 1 6 699 1398, /a/ 3 41 0 0", "= 6 66 701 1410");
        assert_eq!(
            rows("", "", 0, 0).await,
            format!("{top}, /gone/ 0 0 2 12, b::c::d 1 12 0 0, /0 1 7 0 0, {total}")
        );
        assert_eq!(rows("", "", 1, 2).await, format!("{top}, ..., {total}"));
        assert_eq!(
            rows("/a", "/", 1, 3).await,
            "/a/config/ 1 16 0 0, /a/events/ 1 16 0 0, /a/z 1 9 0 0, =/a 3 41 0 0"
        );
        assert_eq!(rows("b", "::", 1, 0).await, "b::c:: 1 12 0 0, =b 1 12 0 0");
        assert_eq!(rows("none", "", u32::MAX, u32::MAX).await, "=none 0 0 0 0");

        let compaction = CompactionRequest {
            revision: put(&client, "/last", b"").await,
            physical: true,
        };
        let _: CompactionResponse = client.call(COMPACT, &compaction).await.expect("compacted");
        assert_eq!(rows("/h", "", 1, 0).await, "/hot 1 6 0 0, =/h 1 6 0 0");
        assert_eq!(rows("/gone/", "", 1, 0).await, "=/gone/ 0 0 0 0");
        put(&client, b"/odd/\x1b[2J\xff", b"").await;
    });
    let table = member.ctl("usage /odd/").expect("a table");
    let expected = [
        "PREFIX              KEYS  SIZE  OLD VERSIONS  HISTORY SIZE  STORED",
        r#""/odd/\x1b[2J\xff"     1  10 B             0           0 B    10 B"#,
        "(total)                1  10 B             0           0 B    10 B",
    ];
    assert_eq!(table.lines().take(3).collect::<Vec<_>>(), expected);
    let text = member.ctl("usage /a/ --cluster -w json").expect("JSON");
    let report: Value = serde_json::from_str(&text).expect("JSON");
    assert_eq!(
        report["total"],
        json!({"prefix": "L2Ev", "keys": 3, "bytes": 41, "stored_bytes": 41})
    );
    let error = member.ctl("usage --separator 12345678901234567");
    assert!(error.unwrap_err().contains("separator exceeds 16 bytes"));
}

/// Goal: the busy lists name a noisy user, its hot key, a reader and a watcher. Only root gets them, also as JSON.
#[test]
fn names_the_busiest() {
    const COUNT: usize = 2_000;
    const WATCHES: usize = 8;
    let member = Member::start(new_home(), &["--bcrypt-cost=4"]);
    block_on(async {
        let (quiet, noisy) = (member.connect().await, member.connect().await);
        // Before authentication is on, so these clients have no user.
        put(&quiet, "/large/value", &[0; 4_096]).await;
        let read = RangeRequest {
            key: "/large/value".into(),
            ..RangeRequest::default()
        };
        repeat(COUNT / 4, 50, async |_| {
            let _: RangeResponse = quiet.call(RANGE, &read).await.expect("a value");
        })
        .await;
        let create = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest {
                key: "/app/".into(),
                range_end: "/app0".into(),
                ..WatchCreateRequest::default()
            })),
        };
        let mut streams = Vec::new();
        for _ in 0..WATCHES {
            let mut stream = quiet.stream(WATCH, &create).await.expect("a stream");
            assert!(stream.next::<WatchResponse>().await.expect("open").created);
            streams.push(stream);
        }
        member.enable_auth();
        let (ann, root) = (log_in(&noisy, "ann").await, log_in(&quiet, "root").await);
        repeat(COUNT, 200, async |number| {
            let key = match number % 2 {
                0 => "/app/hot".to_owned(),
                _ => format!("/app/cold/{number}"),
            };
            let response = call_as(&noisy, &ann, PUT, &put_request(key, "v")).await;
            response.expect("a put");
        })
        .await;
        for mut stream in streams {
            let mut events = 0;
            while events < COUNT {
                events += stream
                    .next::<WatchResponse>()
                    .await
                    .expect("open")
                    .events
                    .len();
            }
        }

        let busiest = async |token: &str, order: BusyOrder| {
            let request = UsageRequest {
                skip_scan: true,
                order: order.into(),
                ..UsageRequest::default()
            };
            let response = call_as(&quiet, token, USAGE, &request).await?;
            Ok::<UsageResponse, CallError>(prost::Message::decode(response).expect("valid"))
        };
        let writes = busiest(&root, BusyOrder::Writes).await.expect("permitted");
        assert_eq!(writes.total, None);
        assert_eq!(writes.busy_keys[0].name, "/app/hot");
        assert_eq!(writes.busy_prefixes[0].name, "/app/");
        let writer = &writes.busy_clients[0];
        assert!(writer.name.starts_with(b"ann@127.0.0.1"), "{writer:?}");
        let is_about = |count: u64, real: usize| (real / 2..real * 2).contains(&(count as usize));
        assert!(is_about(writer.writes, COUNT), "{writer:?}");
        let events = busiest(&root, BusyOrder::WatchEvents)
            .await
            .expect("permitted");
        assert_eq!(events.busy_keys[0].name, "/app/hot");
        let watcher = &events.busy_clients[0];
        assert!(watcher.name.starts_with(b"127.0.0.1"), "{watcher:?}");
        assert!(
            is_about(watcher.watch_events, WATCHES * COUNT),
            "{watcher:?}"
        );
        let bytes = busiest(&root, BusyOrder::Bytes).await.expect("permitted");
        assert_eq!(bytes.busy_keys[0].name, "/large/value");

        let denied = busiest(&ann, BusyOrder::Load).await;
        assert!(matches!(denied, Err(CallError::Refused { code: 7, .. })));
        let request = json!({"prefix": "L2FwcC8=", "limit": 1});
        let post = |token| member.post("/v3/kontiki/usage", token, &request).0;
        assert!(post(&ann).starts_with("HTTP/1.0 403"));
        let response = post(&root);
        let (_, body) = response.split_once("\r\n\r\n").expect("a body");
        let report: Value = serde_json::from_str(body).expect(body);
        assert_eq!(report["total"]["keys"], "1001");
        assert_eq!(report["total"]["history_versions"], "999");
        assert_eq!(report["truncated"], true);
        assert_eq!(report["busy_keys"][0]["name"], "L2FwcC9ob3Q=");
    });
    let error = member.ctl("usage").unwrap_err();
    assert!(error.contains("user name is empty"), "{error}");
    let table = member.ctl("usage --user root:root-secret --skip-scan --cluster -w table");
    assert!(table.expect("a table").contains("│ ann@127.0.0.1"));
}
