//! Requests with the header `Origin`, as browsers send them for web pages.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::process::Stdio;

use kontiki_harness::client::block_on;
use kontiki_harness::server::free_port;

use crate::cluster::group::{Group, client_command, wait_for};

const FOREIGN: &str = "http://app.example";
/// Deletes the key `a`.
const DELETE: &str = "POST /v3/kv/deleterange";
const BODY: &str = r#"{"key":"YQ=="}"#;

/// Returns the status of a request over HTTP/1.1. `headers` are whole lines.
fn http1(port: u16, line: &str, host: &str, origin: &str, headers: &str) -> u16 {
    let body = if line.starts_with("POST") { BODY } else { "" };
    let request = format!(
        "{line} HTTP/1.1\r\nHost: {host}\r\nOrigin: {origin}\r\n{headers}Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = wait_for(|| TcpStream::connect(("127.0.0.1", port)));
    stream.write_all(request.as_bytes()).expect("sent");
    let mut status = String::new();
    BufReader::new(stream)
        .read_line(&mut status)
        .expect("a response");
    status["HTTP/1.1 ".len()..][..3].parse().expect("a status")
}

/// Returns the status of a request over HTTP/2.
fn http2(port: u16, line: &str, host: &str, origin: &str) -> u16 {
    let (verb, path) = line.split_once(' ').expect("a method and a path");
    let request = http::Request::builder()
        .method(verb)
        .uri(format!("http://{host}{path}"))
        .header("origin", origin.as_bytes());
    block_on(async {
        let stream = tokio::net::TcpStream::connect(("127.0.0.1", port)).await;
        let handshake = h2::client::handshake(stream.expect("a connection"));
        let (mut client, connection) = handshake.await.expect("a handshake");
        tokio::task::spawn_local(connection);
        let sent = client.send_request(request.body(()).expect("a request"), verb != "POST");
        let (response, mut body) = sent.expect("sent");
        if verb == "POST" {
            body.send_data(BODY.into(), true).expect("sent");
        }
        response.await.expect("a response").status().as_u16()
    })
}

/// Goal: by default, a foreign page gets 403 on every path and changes nothing, also if its name leads to the member.
#[test]
fn foreign_pages_are_rejected() {
    let metrics = free_port().expect("a port");
    let flag = format!("--listen-metrics-urls=http://127.0.0.1:{metrics}");
    let mut group = Group::prepare("origins", 1, &["--enable-v2", &flag]);
    group.start_missing();
    group.ctl(0, "put a kept").expect("a put");
    let client = group.options[0].client_port;
    let upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Key: a\r\nSec-WebSocket-Version: 13\r\n";
    for (host, origin) in [
        ("localhost:1", FOREIGN),
        ("localhost:1", "null"),
        ("localhost:1", "http://\u{e4}.example"),
        ("app.example", FOREIGN),
    ] {
        for (port, line) in [
            (client, DELETE),
            (client, "POST /v3beta/watch"),
            (client, "OPTIONS /etcdserverpb.KV/DeleteRange"),
            (client, "POST /v2/keys/a?value=b"),
            (client, "GET /v2/keys"),
            (client, "GET /ui/state"),
            (client, "GET /debug/vars"),
            (metrics, "GET /metrics"),
        ] {
            let statuses = [
                http1(port, line, host, origin, ""),
                http2(port, line, host, origin),
            ];
            assert_eq!(statuses, [403; 2], "{line} from {origin}");
        }
        assert_eq!(http1(client, "GET /v3/watch", host, origin, upgrade), 403);
    }
    assert_eq!(group.ctl(0, "get a").expect("a get"), "a\nkept\n");

    let (host, own) = ("localhost:1", "http://localhost:1");
    assert_eq!(http1(client, "GET /v3/watch", host, own, upgrade), 101);
    assert_eq!(http1(client, DELETE, host, own, ""), 200);
    assert_eq!(http2(client, DELETE, host, own), 200);
    assert_eq!(group.ctl(0, "get a").expect("a get"), "");

    for flag in [
        "--cors=*",
        "--cors=http://app.example",
        "--host-whitelist=app.example",
    ] {
        group.kill(0);
        group.options[0].extra = vec!["--cores=1".to_owned(), flag.to_owned()];
        group.start_missing();
        assert_eq!(
            http1(client, DELETE, "app.example", FOREIGN, ""),
            200,
            "{flag}"
        );
    }
}

/// Goal: origins are compared by scheme, host and port, however `--cors` and `Host` spell them.
#[test]
fn spelling_of_origins() {
    let flag =
        "--cors=https://ui.test:443,HTTP://Two.test/,http://three.test:8080,moz-extension://a";
    let mut group = Group::prepare("origins-spelt", 1, &[flag]);
    group.start_missing();
    let port = group.options[0].client_port;
    for (origin, expected) in [
        ("https://ui.test", 200),
        ("https://ui.test:443", 200),
        ("http://two.test", 200),
        ("moz-extension://a", 200),
        ("http://localhost", 200),
        ("https://localhost", 403),
        ("http://ui.test", 403),
        ("http://ui.test:443", 403),
        ("https://ui.test:8443", 403),
        ("http://three.test", 403),
        ("moz-extension://b", 403),
    ] {
        let status = http1(port, DELETE, "localhost:80", origin, "");
        assert_eq!(status, expected, "{origin}");
    }
}

/// Goal: a listener beyond loopback does not turn off the check of `Host` for connections to loopback.
#[test]
fn host_is_checked_beside_other_listeners() {
    let port = free_port().expect("a port");
    let flag = format!("--listen-client-http-urls=http://0.0.0.0:{port}");
    let mut group = Group::prepare("origins-any", 1, &[&flag]);
    group.start_missing();
    assert_eq!(http1(port, DELETE, "app.example", FOREIGN, ""), 403);
    assert_eq!(http2(port, DELETE, "app.example", FOREIGN), 403);
    let (host, own) = ("localhost:1", "http://localhost:1");
    assert_eq!(http1(port, DELETE, host, own, ""), 200);
}

/// Goal: the status port of the TCP gateway, which a continuous backup has too, follows the same rule.
#[test]
fn status_port_rejects_foreign_pages() {
    let [port, listened, endpoint] = [(); 3].map(|()| free_port().expect("a port"));
    let mut gateway = client_command()
        .args(["gateway", "start"])
        .arg(format!("--endpoints=127.0.0.1:{endpoint}"))
        .arg(format!("--listen-addr=127.0.0.1:{listened}"))
        .arg(format!("--metrics-addr=0.0.0.0:{port}"))
        .stderr(Stdio::null())
        .spawn()
        .expect("the program runs");
    let statuses = [
        ("localhost:1", FOREIGN),
        ("app.example", FOREIGN),
        ("localhost:1", "http://localhost:1"),
    ]
    .map(|(host, origin)| http1(port, "GET /metrics", host, origin, ""));
    gateway.kill().expect("killed");
    gateway.wait().expect("an exit");
    assert_eq!(statuses, [403, 403, 200]);
}
