//! Parts common to the tests of the usage and the audit log.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use kontiki_harness::client::Client;
use kontiki_harness::messages::pb::kontiki::{UsageRequest, UsageResponse};
use kontiki_harness::messages::request_op::Request;
use kontiki_harness::messages::{
    PUT, PutRequest, PutResponse, RANGE, RangeRequest, RangeResponse, RequestOp, TXN, TxnRequest,
    TxnResponse,
};
use kontiki_harness::server::{Server, ServerOptions};
use tempfile::TempDir;

pub(crate) const USAGE: &str = "/kontiki.Admin/Usage";
/// Puts of one transaction of [`fill`].
const BATCH: usize = 125;

/// Single member with an empty data directory.
pub(crate) struct Member {
    pub(crate) options: ServerOptions,
    pub(crate) server: Server,
    pub(crate) home: TempDir,
}

pub(crate) fn new_home() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory below target")
}

impl Member {
    /// Starts a member. `{home}` in a flag stands for `home`.
    pub(crate) fn start(home: TempDir, flags: &[&str]) -> Member {
        let program = Path::new(env!("CARGO_BIN_EXE_kontiki"));
        let mut options = ServerOptions::new(program, home.path()).expect("free ports");
        let path = home.path().to_string_lossy();
        options.extra = flags
            .iter()
            .map(|flag| flag.replace("{home}", &path))
            .collect();
        // Raises the server's limit for a request, so that a stalled disk fails none.
        options.extra.push("--election-timeout=30000".to_owned());
        Member {
            server: Server::start(&options).expect("a start"),
            options,
            home,
        }
    }

    pub(crate) async fn connect(&self) -> Client {
        let client = Client::connect(self.options.client_address()).await;
        client.expect("a connection")
    }

    /// Stops the member, which then writes its last lines.
    pub(crate) fn stop(self) -> TempDir {
        let status = self.server.terminate(Duration::from_secs(120));
        assert!(status.expect("an exit").success());
        self.home
    }
}

pub(crate) fn put_request(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> PutRequest {
    PutRequest {
        key: key.into().into(),
        value: value.into().into(),
        ..PutRequest::default()
    }
}

/// Returns the revision of a put.
pub(crate) async fn put(client: &Client, key: impl Into<Vec<u8>>, value: &[u8]) -> i64 {
    let response = client.call(PUT, &put_request(key, value)).await;
    let response: PutResponse = response.expect("a put");
    response.header.expect("a header").revision
}

pub(crate) fn transaction(requests: impl Iterator<Item = Request>) -> TxnRequest {
    let operation = |request| RequestOp {
        request: Some(request),
    };
    TxnRequest {
        success: requests.map(operation).collect(),
        ..TxnRequest::default()
    }
}

/// Runs `call` for each number below `count`, with `parallel` calls in flight.
pub(crate) async fn repeat(count: usize, parallel: usize, call: impl AsyncFn(usize)) {
    let next = Cell::new(0);
    let work = async |_| {
        while next.get() < count {
            call(next.replace(next.get() + 1)).await;
        }
    };
    join_all((0..parallel).map(work)).await;
}

/// Puts `count` keys of the form `/tenant-N/kind-N/N`, with values of different sizes.
pub(crate) async fn fill(client: &Client, count: usize) {
    repeat(count.div_ceil(BATCH), 16, async |batch| {
        let puts = (batch * BATCH..count.min((batch + 1) * BATCH)).map(|number| {
            let key = format!("/tenant-{}/kind-{}/{number}", number % 31, number % 7);
            Request::RequestPut(put_request(key, vec![b'v'; number % 31 * 4 + number % 7]))
        });
        let response = client.call(TXN, &transaction(puts)).await;
        let _: TxnResponse = response.expect("a transaction");
    })
    .await;
}

pub(crate) async fn usage(client: &Client, request: &UsageRequest) -> UsageResponse {
    client.call(USAGE, request).await.expect("the usage")
}

/// Compares the usage of the keys of [`fill`] at depth 2 with the sums of all their pages.
pub(crate) async fn compare_with_full_scan(client: &Client, count: usize) {
    let mut expected = BTreeMap::<Vec<u8>, (u64, u64)>::new();
    let mut page = RangeRequest {
        key: "/tenant-".into(),
        range_end: "/tenant.".into(),
        limit: 10_000,
        ..RangeRequest::default()
    };
    loop {
        let response: RangeResponse = client.call(RANGE, &page).await.expect("a page");
        for pair in &response.kvs {
            let end = pair.key.iter().rposition(|byte| *byte == b'/');
            let row = pair.key[..=end.expect("a slash")].to_vec();
            let sums = expected.entry(row).or_default();
            sums.0 += 1;
            sums.1 += (pair.key.len() + pair.value.len()) as u64;
        }
        match response.kvs.last() {
            Some(last) if response.more => page.key = [&last.key[..], &[0]].concat().into(),
            _ => break,
        }
    }
    let request = UsageRequest {
        prefix: "/tenant-".into(),
        depth: 2,
        limit: 1_000,
        ..UsageRequest::default()
    };
    let response = usage(client, &request).await;
    let rows = response.prefixes.iter();
    let found = rows.map(|row| (row.prefix.to_vec(), (row.keys, row.bytes)));
    assert_eq!(found.collect::<BTreeMap<_, _>>(), expected);
    assert_eq!(response.total.expect("a total").keys, count as u64);
}

/// Returns the lines of all files whose names begin with `audit`, the oldest first.
pub(crate) fn audit_lines(home: &Path) -> Vec<serde_json::Value> {
    let entries = std::fs::read_dir(home).expect("a directory");
    let mut paths: Vec<_> = entries
        .map(|entry| entry.expect("an entry"))
        .filter(|entry| entry.file_name().to_string_lossy().starts_with("audit"))
        .map(|entry| entry.path())
        .collect();
    paths.sort();
    let texts = paths.iter().map(std::fs::read_to_string);
    texts
        .flat_map(|text| parse_lines(&text.expect("a text")))
        .collect()
}

pub(crate) fn parse_lines(text: &str) -> Vec<serde_json::Value> {
    let parse = |line| serde_json::from_str(line).expect(line);
    text.lines().map(parse).collect()
}

/// Checks that the lines are those of one write for each revision from 2 to `last`.
pub(crate) fn check_one_line_each(lines: &[serde_json::Value], last: i64) {
    let revision = |line: &serde_json::Value| line["revision"].as_i64().expect("a revision");
    let mut revisions: Vec<_> = lines.iter().map(revision).collect();
    revisions.sort_unstable();
    assert!(
        revisions.iter().copied().eq(2..=last),
        "{} lines for the revisions from 2 to {last}",
        lines.len()
    );
}
