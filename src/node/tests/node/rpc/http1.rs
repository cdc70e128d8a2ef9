//! HTTP/1.1 on the client port, byte by byte. `tests/compat/go/wire` compares the same requests with a real etcd.

use std::io::{Read, Write};
use std::rc::Rc;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use kontiki_engine::base::CoreId;
use kontiki_engine::keyspace::request::RangeResponse;
use kontiki_engine::shard::event::{
    LeaseResponse, LocalRequest, ReadRequest, Refusal, Request, Response, Status,
};
use kontiki_host::clock::Clock;
use kontiki_replica::driver::router::{Doorbell, Outbound, Router};
use kontiki_runtime::io::client_stream::ClientStream;
use kontiki_runtime::io::core_clock::CoreClock;
use kontiki_runtime::io::executor::{self, Queue};
use kontiki_runtime::io::net::{self, Sharing};
use kontiki_serve::limits::{
    EDGE_HTTP1_BODY_BYTES_MAX, EDGE_HTTP1_HEAD_BYTES_MAX, EDGE_HTTP1_HEADERS_MAX,
    EDGE_HTTP1_IDLE_MS_MAX, EDGE_HTTP1_LINGER_BYTES_MAX, EDGE_HTTP1_LINGER_MS_MAX,
};
use kontiki_serve::rpc::{self, Allowed, Edge, EdgeConfig, serve_connection, serve_watches};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::task::JoinHandle;

use super::support::{Core, IDENTITY, run, settle};

const VERSION: &str = "GET /version HTTP/1.1\r\nHost: h\r\n\r\n";
const VERSION_BODY: &str = r#"{"etcdserver":"3.7.5","etcdcluster":"3.7.0","storage":"3.7.0"}"#;

/// A shard of a healthy member.
fn healthy(request: &Request) -> Option<Result<Response, Refusal>> {
    Some(Ok(match request {
        Request::Local(LocalRequest::Status) => Response::Status(Box::new(Status {
            leader: IDENTITY.member,
            ..Status::default()
        })),
        Request::Read(ReadRequest::Range(_)) => Response::Range(RangeResponse::default()),
        Request::Read(ReadRequest::Changes(_)) => Response::Changes(Box::default()),
        Request::Write(_) => Response::Lease(LeaseResponse::KeptAlive(vec![Default::default()])),
        other => panic!("{other:?}"),
    }))
}

/// A connection that speaks HTTP/1.1.
struct Client {
    stream: DuplexStream,
    /// Received behind the last response.
    received: Vec<u8>,
    server: JoinHandle<()>,
}

/// One response: status line and headers, and the body by its length.
#[derive(Debug)]
struct Page {
    head: String,
    body: String,
}

impl Client {
    /// Connects with buffers so small that a server that stops reading is noticed.
    fn connect(core: &Core) -> Client {
        Client::connect_as(core, rpc::Client::default())
    }

    fn connect_as(core: &Core, known: rpc::Client) -> Client {
        let (stream, server) = core.connect_as(known, 4_096);
        Client {
            stream,
            received: Vec::new(),
            server,
        }
    }

    async fn send(&mut self, request: impl AsRef<[u8]>) {
        let request = request.as_ref();
        self.stream
            .write_all(request)
            .await
            .expect("the server reads");
    }

    /// Returns the next response; one to `HEAD` has no body.
    async fn response(&mut self, has_body: bool) -> Page {
        let head_end = loop {
            let end = self
                .received
                .windows(4)
                .position(|bytes| bytes == b"\r\n\r\n");
            if let Some(end) = end {
                break end + 4;
            }
            self.receive().await;
        };
        let head: Vec<u8> = self.received.drain(..head_end).collect();
        let head = String::from_utf8(head).unwrap();
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("Content-Length: "));
        let length: usize = length.expect("a length").parse().unwrap();
        let length = if has_body { length } else { 0 };
        while self.received.len() < length {
            self.receive().await;
        }
        let body = self.received.drain(..length).collect();
        let body = String::from_utf8(body).unwrap();
        Page { head, body }
    }

    async fn receive(&mut self) {
        let count = self.stream.read_buf(&mut self.received).await.unwrap();
        assert!(
            count > 0,
            "closed after {:?}",
            String::from_utf8_lossy(&self.received)
        );
    }

    /// Returns what has arrived, once it contains `text`.
    async fn receive_until(&mut self, text: &str) -> String {
        while !String::from_utf8_lossy(&self.received).contains(text) {
            // One read takes all that has arrived.
            self.received.reserve(4_096);
            self.receive().await;
        }
        String::from_utf8_lossy(&std::mem::take(&mut self.received)).into_owned()
    }

    /// Sends a request and returns its response.
    async fn ask(&mut self, request: impl AsRef<[u8]>) -> Page {
        self.send(request).await;
        self.response(true).await
    }

    /// Asserts that the connection serves further requests.
    async fn is_kept(&mut self) {
        let page = self.ask(VERSION).await;
        assert!(page.head.starts_with("HTTP/1.1 200 OK\r\n"), "{page:?}");
        assert!(!page.head.contains("Connection: "), "{page:?}");
        assert_eq!(page.body, VERSION_BODY);
    }

    /// Returns what is left until the server ends its side, then ends the client's and waits for the server.
    async fn rest(mut self) -> String {
        self.stream.read_to_end(&mut self.received).await.unwrap();
        drop(self.stream);
        self.server.await.unwrap();
        String::from_utf8(self.received).unwrap()
    }
}

/// Runs a test with a core that serves a healthy member.
fn with_core(test: impl AsyncFnOnce(Core)) {
    run(async { test(Core::start(EdgeConfig::default(), healthy)).await });
}

/// Goal: a recording is refused while more than half of the connections' buffers are in use, and only then.
#[test]
fn recordings_need_free_buffers() {
    const STALLS: &str = "GET /debug/stalls HTTP/1.1\r\nHost: h\r\n\r\n";
    // The preface of HTTP/2, empty settings, and the header of a frame of 16 KiB.
    const BEGIN: &[u8] =
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\x40\0\x01\x04\0\0\0\x01";
    run(async {
        let config = EdgeConfig {
            held_bytes_max: 16 << 20,
            ..EdgeConfig::default()
        };
        let core = Core::start(config, healthy);
        // Their incomplete frames hold about 6 of the 8 MiB for buffers.
        let mut holders = Vec::from_iter((0..300).map(|_| core.connect(1 << 16)));
        for (stream, _) in &mut holders {
            stream.write_all(BEGIN).await.unwrap();
            stream.write_all(&[0; 16_000]).await.unwrap();
        }
        settle().await;
        let mut client = Client::connect(&core);
        let page = client.ask(STALLS).await;
        assert!(page.head.starts_with("HTTP/1.1 503 "), "{page:?}");
        client.is_kept().await;

        drop(holders);
        settle().await;
        let page = client.ask(STALLS).await;
        assert!(page.head.starts_with("HTTP/1.1 200 "), "{page:?}");
    });
}

/// Goal: pages say what etcd's say, one after the other on one connection.
#[test]
fn pages() {
    with_core(async |core| {
        let mut client = Client::connect(&core);
        client.is_kept().await;
        let mut ask = async |line: &str| {
            client
                .ask(format!("{line} HTTP/1.1\r\nHost: h\r\n\r\n"))
                .await
        };
        let health = ask("GET /health").await;
        assert_eq!(health.body, r#"{"health":"true","reason":""}"#);
        assert!(
            !health.head.contains("Access-Control-Allow-Origin"),
            "{health:?}"
        );
        let ready = ask("GET /readyz?verbose").await.body;
        assert!(
            ready.ends_with("[+]linearizable_read ok\n[+]non_learner ok\nok\n"),
            "{ready}"
        );
        let refused = ask("DELETE /health").await.head;
        assert!(
            refused.starts_with("HTTP/1.1 405 Method Not Allowed\r\n"),
            "{refused}"
        );
        assert!(refused.contains("Allow: GET\r\n"), "{refused}");
        assert!(ask("GET /nothing").await.head.starts_with("HTTP/1.1 404"));
        let options = ask("OPTIONS /v3/kv/put").await;
        assert!(
            options.head.starts_with("HTTP/1.1 200 OK\r\n"),
            "{options:?}"
        );
        assert_eq!(options.body, "");
    });
}

/// Goal: over HTTP/1.1 only listed hosts are served.
#[test]
fn listed_hosts() {
    run(async {
        let config = EdgeConfig {
            hosts: Allowed::These(vec!["listed".to_owned()]),
            ..EdgeConfig::default()
        };
        let core = Core::start(config, healthy);
        let mut client = Client::connect(&core);
        for (request, expected) in [
            (
                "GET /version HTTP/1.1\r\nHost: listed:2379\r\n\r\n",
                "HTTP/1.1 200",
            ),
            (
                "GET /version HTTP/1.1\r\nHost: evil\r\n\r\n",
                "HTTP/1.1 421",
            ),
            ("OPTIONS / HTTP/1.1\r\nHost: evil\r\n\r\n", "HTTP/1.1 421"),
            (
                "GET http://listed/version HTTP/1.1\r\nHost: evil\r\n\r\n",
                "HTTP/1.1 200",
            ),
            ("GET /version HTTP/1.0\r\n\r\n", "HTTP/1.0 421"),
        ] {
            let page = client.ask(request).await;
            assert!(page.head.starts_with(expected), "{request}: {page:?}");
        }
    });
}

/// Goal: a body on any route is read and dropped, and the connection serves on.
#[test]
fn bodies_are_read() {
    with_core(async |core| {
        let mut client = Client::connect(&core);
        let largest = "b".repeat(usize::try_from(EDGE_HTTP1_BODY_BYTES_MAX).unwrap() - 1);
        for body in ["", "GET /version HTTP/1.1\r\n\r\n", &largest] {
            let length = body.len();
            let chunk = if body.is_empty() {
                String::new()
            } else {
                format!("{length:x}\r\n{body}\r\n")
            };
            for framed in [
                format!("Content-Length: {length}\r\n\r\n{body}"),
                format!("Transfer-Encoding: chunked\r\n\r\n{chunk}0\r\nTrailer: t\r\n\r\n"),
            ] {
                for (line, status) in [
                    ("GET /health", "200"),
                    ("POST /health", "405"),
                    ("POST /v2/keys", "404"),
                    ("OPTIONS /version", "200"),
                ] {
                    let page = client
                        .ask(format!("{line} HTTP/1.1\r\nHost: h\r\n{framed}"))
                        .await;
                    assert!(
                        page.head.starts_with(&format!("HTTP/1.1 {status}")),
                        "{line}: {page:?}"
                    );
                }
            }
        }
        client.is_kept().await;
    });
}

/// Goal: a body above the limit costs the connection and nothing else: the client sends all of it and reads the response.
#[test]
fn large_bodies_close_in_stages() {
    with_core(async |core| {
        let body = "b".repeat(4 * usize::try_from(EDGE_HTTP1_BODY_BYTES_MAX).unwrap());
        let length = body.len();
        for framed in [
            format!("Content-Length: {length}\r\n\r\n{body}"),
            format!("Transfer-Encoding: chunked\r\n\r\n{length:x}\r\n{body}\r\n0\r\n\r\n"),
        ] {
            let mut client = Client::connect(&core);
            let page = client
                .ask(format!("POST /health HTTP/1.1\r\nHost: h\r\n{framed}"))
                .await;
            assert!(page.head.starts_with("HTTP/1.1 405"), "{page:?}");
            assert!(page.head.contains("Connection: close\r\n"), "{page:?}");
            assert_eq!(client.rest().await, "");
        }
    });
}

/// Goal: after the last response the server reads for a limited time.
#[test]
fn lingering_has_a_time() {
    with_core(async |core| {
        let mut client = Client::connect(&core);
        let length = EDGE_HTTP1_BODY_BYTES_MAX;
        client
            .ask(format!(
                "POST /health HTTP/1.1\r\nHost: h\r\nContent-Length: {length}\r\n\r\n"
            ))
            .await;
        settle().await;
        core.clock
            .advance(Duration::from_millis(EDGE_HTTP1_LINGER_MS_MAX - 1));
        settle().await;
        assert!(!client.server.is_finished(), "the client may still send");
        core.clock.advance(Duration::from_millis(1));
        client.server.await.unwrap();
    });
}

/// Goal: after the last response the server reads a limited amount.
#[test]
fn lingering_has_a_size() {
    with_core(async |core| {
        let mut client = Client::connect(&core);
        client
            .send("POST /health HTTP/1.1\r\nHost: h\r\nContent-Length: 1000000000000\r\n\r\n")
            .await;
        let chunk = [b'b'; 4_096];
        let mut sent = 0;
        while client.stream.write_all(&chunk).await.is_ok() {
            sent += chunk.len();
        }
        client.server.await.unwrap();
        let most = EDGE_HTTP1_LINGER_BYTES_MAX + (1 << 20);
        assert!(
            (EDGE_HTTP1_LINGER_BYTES_MAX..most).contains(&sent),
            "{sent}"
        );
    });
}

/// Goal: a client that asks before it sends a body gets its response at once, and need not send it.
#[test]
fn expect_continue() {
    with_core(async |core| {
        let request = "POST /health HTTP/1.1\r\nHost: h\r\nExpect: 100-continue\r\n";
        let mut client = Client::connect(&core);
        let page = client
            .ask(format!("{request}Content-Length: 5\r\n\r\n"))
            .await;
        assert!(page.head.starts_with("HTTP/1.1 405"), "{page:?}");
        assert!(page.head.contains("Connection: close\r\n"), "{page:?}");
        // Some send it all the same.
        client.send("abcde").await;
        assert_eq!(client.rest().await, "");
        let mut client = Client::connect(&core);
        client.ask(format!("{request}\r\n")).await;
        client.is_kept().await;
    });
}

/// Goal: what is no request is refused in etcd's words, and ends the connection.
#[test]
fn refusals() {
    with_core(async |core| {
        const MALFORMED: &str = "400 Bad Request";
        for (request, status) in [
            (
                "GET /version HTTP/1.1\r\n\r\n",
                "400 Bad Request: missing required Host header",
            ),
            (
                "GET /version HTTP/1.1\r\nHost: a b\r\n\r\n",
                "400 Bad Request: malformed Host header",
            ),
            (
                "GET /version HTTP/1.1\r\nHost: h\r\nHost: h\r\n\r\n",
                MALFORMED,
            ),
            ("nonsense\r\n\r\n", MALFORMED),
            ("\x16\x03\x01\x02\0\x01", MALFORMED),
            (
                "GET /version HTTP/1.1\r\nHost: h\r\nno colon\r\n\r\n",
                MALFORMED,
            ),
            (
                "POST / HTTP/1.1\r\nHost: h\r\nContent-Length: x\r\n\r\n",
                MALFORMED,
            ),
        ] {
            for pipelined in [false, true] {
                let mut client = Client::connect(&core);
                if pipelined {
                    client.send([VERSION, request].concat()).await;
                    assert_eq!(client.response(true).await.body, VERSION_BODY);
                } else {
                    client.send(request).await;
                }
                let expected = format!(
                    "HTTP/1.1 {status}\r\nContent-Type: text/plain; charset=utf-8\r\nConnection: close\r\n\r\n{status}"
                );
                assert_eq!(client.rest().await, expected, "{request}");
            }
        }
        assert_eq!(core.edge.counters().expelled.get(), 14);
    });
}

/// Goal: a head of 64 KiB is served, whatever it is made of. A larger one, or one of too many headers, is refused in
/// etcd's words, and the client can send all of it.
#[test]
fn heads() {
    with_core(async |core| {
        let mut client = Client::connect(&core);
        let start = VERSION.strip_suffix("\r\n").unwrap();
        let room = EDGE_HTTP1_HEAD_BYTES_MAX - VERSION.len();
        let one = format!("{start}a: {}\r\n\r\n", "b".repeat(room - 5));
        let many = format!(
            "{start}{}\r\n",
            format!("a: {}\r\n", "b".repeat(27)).repeat(room / 32)
        );
        let path = VERSION.replace("version", &format!("version?{}", "a".repeat(room - 1)));
        for head in [&one, &many, &path] {
            assert!(
                (EDGE_HTTP1_HEAD_BYTES_MAX - 32..=EDGE_HTTP1_HEAD_BYTES_MAX).contains(&head.len())
            );
            assert_eq!(client.ask(head).await.body, VERSION_BODY);
        }
        for head in [
            one.replacen('b', "bb", 1),
            one.replacen('b', &"b".repeat(1 << 20), 1),
            format!("{start}{}\r\n", "a:\r\n".repeat(EDGE_HTTP1_HEADERS_MAX)),
        ] {
            let mut client = Client::connect(&core);
            client.send(head).await;
            let refused = client.rest().await;
            assert!(
                refused.starts_with("HTTP/1.1 431 Request Header Fields Too Large\r\n"),
                "{refused}"
            );
            assert!(
                refused.ends_with("\r\n\r\n431 Request Header Fields Too Large"),
                "{refused}"
            );
        }
    });
}

/// Goal: connections are kept and closed as the client asks, in HTTP/1.0 too.
#[test]
fn keep_alive() {
    with_core(async |core| {
        let mut client = Client::connect(&core);
        client.send(VERSION.repeat(40)).await;
        for _ in 0..40 {
            assert_eq!(client.response(true).await.body, VERSION_BODY);
        }
        client.send(VERSION.replace("GET", "HEAD")).await;
        let head = client.response(false).await.head;
        assert!(head.contains("Content-Length: 19\r\n"), "{head}");
        let old = "GET /version HTTP/1.0\r\n";
        let page = client
            .ask(format!("{old}Connection: keep-alive\r\n\r\n"))
            .await;
        assert!(page.head.starts_with("HTTP/1.0 200 OK\r\n"), "{page:?}");
        assert!(page.head.contains("Connection: keep-alive\r\n"), "{page:?}");
        client.is_kept().await;
        let page = client.ask(format!("{old}\r\n")).await;
        assert_eq!(page.body, VERSION_BODY);
        assert_eq!(client.rest().await, "");

        let mut client = Client::connect(&core);
        let last = VERSION.replace("Host", "Connection: close\r\nHost");
        let page = client.ask([&last, VERSION].concat()).await;
        assert!(page.head.contains("Connection: close\r\n"), "{page:?}");
        assert_eq!(
            client.rest().await,
            "",
            "nothing is served behind the last request"
        );
    });
}

/// Goal: a client that ends its sending side after the request gets the response.
#[test]
fn half_closed() {
    with_core(async |core| {
        let mut client = Client::connect(&core);
        client.send("GET /health HTTP/1.1\r\nHost: h\r\n\r\n").await;
        client.stream.shutdown().await.unwrap();
        let health = client.rest().await;
        assert!(health.starts_with("HTTP/1.1 200 OK\r\n"), "{health}");
        let mut client = Client::connect(&core);
        client.send("GET /health HTTP/1.1\r\nHo").await;
        client.stream.shutdown().await.unwrap();
        assert!(
            client
                .rest()
                .await
                .starts_with("HTTP/1.1 400 Bad Request\r\n")
        );
    });
}

/// Goal: an idle connection stays as in etcd, and its next request gets the full time. It ends once connections are scarce.
#[test]
fn idle_connections_stay() {
    run(async {
        let config = EdgeConfig {
            connections_max: 2,
            ..EdgeConfig::default()
        };
        let core = Core::start(config, healthy);
        let pass = async |seconds| {
            for _ in 0..seconds / 10 {
                settle().await;
                core.clock.advance(Duration::from_secs(10));
            }
            settle().await;
        };
        let mut client = Client::connect(&core);
        client.is_kept().await;
        pass(600).await;
        client.send(&VERSION[..5]).await;
        pass(20).await;
        client.send(&VERSION[5..]).await;
        assert_eq!(client.response(true).await.body, VERSION_BODY);
        pass(600).await;

        let mut other = Client::connect(&core);
        other.is_kept().await;
        pass(30).await;
        assert!(client.server.is_finished());
        other.is_kept().await;
    });
}

/// Goal: half-sent heads and half-sent bodies end by the clock.
#[test]
fn stalled_requests_end() {
    with_core(async |core| {
        let idle = Duration::from_millis(EDGE_HTTP1_IDLE_MS_MAX);
        for half in [
            "GET / HTTP/1.1\r\n",
            "POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 5\r\n\r\nab",
        ] {
            let mut client = Client::connect(&core);
            client.is_kept().await;
            client.send(half).await;
            settle().await;
            core.clock.advance(idle);
            settle().await;
            assert!(!client.server.is_finished(), "it was busy until now");
            core.clock.advance(idle);
            assert_eq!(client.rest().await, "");
        }
    });
}

/// Goal: a client that waits for the server has not stalled. A late request ends if its client has gone.
#[test]
fn late_responses_arrive() {
    run(async {
        let config = EdgeConfig {
            request_timeout: Duration::from_mins(10),
            ..EdgeConfig::default()
        };
        let core = Core::start(config, |request| {
            matches!(request, Request::Local(_)).then(|| Ok(Response::Status(Box::default())))
        });
        for request in [
            "GET /livez HTTP/1.1\r\nHost: h\r\n\r\n",
            "GET /livez HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\n\r\nab",
            "POST /v3/kv/range HTTP/1.1\r\nHost: h\r\nContent-Length: 14\r\n\r\n{\"key\":\"YQ==\"}",
        ] {
            let mut client = Client::connect(&core);
            client.send(request).await;
            settle().await;
            let mut gone = Client::connect(&core);
            gone.send(request).await;
            settle().await;
            drop(gone.stream);
            for _ in 0..3 {
                core.clock
                    .advance(Duration::from_millis(EDGE_HTTP1_IDLE_MS_MAX));
                settle().await;
            }
            assert!(gone.server.is_finished());
            for _ in 0..2 {
                core.answer_oldest(Ok(Response::Range(RangeResponse::default())));
            }
            let page = client.response(true).await;
            assert!(page.head.starts_with("HTTP/1.1 200 OK\r\n"), "{page:?}");
        }
    });
}

/// Memory for the connections of [`small_core`]. Their requests may take a quarter more.
const SHARE_BYTES: u64 = 16 << 20;

fn small_core() -> (Core, Arc<rpc::ClientMemory>) {
    let config = EdgeConfig {
        held_bytes_max: SHARE_BYTES,
        ..EdgeConfig::default()
    };
    let memory = Arc::clone(&config.memory);
    (Core::start(config, healthy), memory)
}

fn post(path: &str, headers: &str, body: &str) -> String {
    let size = body.len();
    format!("POST {path} HTTP/1.1\r\nHost: h\r\n{headers}Content-Length: {size}\r\n\r\n{body}")
}

/// Goal: a pod of 512 MiB has room for 4,000 quiet connections with TLS, and for their events. This core has a fifth of
/// its memory.
#[test]
fn quiet_connections_were_refused() {
    const COUNT: usize = 810;
    const WATCH: &str = r#"{"create_request":{"key":"YQ=="}}"#;
    let upgrade = "GET /v3/watch HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                   Sec-WebSocket-Key: k\r\nSec-WebSocket-Version: 13\r\n\r\n";
    let frame_header = [0x81, 0x80 | WATCH.len() as u8, 0, 0, 0, 0];
    let websocket = [upgrade.as_bytes(), &frame_header, WATCH.as_bytes()].concat();
    for (request, expected) in [
        (
            post("/v3/watch", "", WATCH).into_bytes(),
            r#""created":true}}"#,
        ),
        (websocket, r#""created":true}}"#),
        (VERSION.into(), VERSION_BODY),
    ] {
        run(async {
            let (core, _) = small_core();
            tokio::task::spawn_local(serve_watches(Rc::clone(&core.edge)));
            let known = rpc::Client {
                has_tls: true,
                ..rpc::Client::default()
            };
            let mut clients = Vec::new();
            for _ in 0..COUNT {
                let mut client = Client::connect_as(&core, known.clone());
                client.send(&request).await;
                let response = client.receive_until("}").await;
                assert!(response.contains(expected), "{response}");
                clients.push(client);
            }
            assert_eq!(core.edge.connection_count(), COUNT);
            // Half of the share of watches.
            assert!(core.edge.held_bytes() < SHARE_BYTES / 8);
        });
    }
}

/// Goal: leaked watches are refused before they take the room of an operator's connection.
#[test]
fn leaked_watches_locked_operators_out() {
    run(async {
        let (core, _) = small_core();
        tokio::task::spawn_local(serve_watches(Rc::clone(&core.edge)));
        let known = rpc::Client {
            has_tls: true,
            ..rpc::Client::default()
        };
        let watch = post("/v3/watch", "", r#"{"create_request":{"key":"YQ=="}}"#);
        let mut leaked = Vec::new();
        loop {
            let mut client = Client::connect_as(&core, known.clone());
            client.send(&watch).await;
            if client
                .receive_until("\r\n")
                .await
                .starts_with("HTTP/1.1 429")
            {
                break;
            }
            leaked.push(client);
        }
        assert!(leaked.len() > 900, "{}", leaked.len());
        assert_eq!(Client::connect(&core).ask(VERSION).await.body, VERSION_BODY);
    });
}

/// Goal: an empty line after a request leaves its connection idle, which no timer closes.
#[test]
fn empty_line_began_a_request() {
    with_core(async |core| {
        let mut client = Client::connect(&core);
        assert_eq!(
            client.ask(format!("{VERSION}\r\n")).await.body,
            VERSION_BODY
        );
        for _ in 0..3 {
            settle().await;
            core.clock
                .advance(Duration::from_millis(EDGE_HTTP1_IDLE_MS_MAX));
        }
        settle().await;
        assert_eq!(client.ask(VERSION).await.body, VERSION_BODY);
    });
}

/// Goal: the buffer for a large head counts, and so does the map for many headers. Connections without room are closed.
#[test]
fn large_heads_were_not_counted() {
    let long = format!("GET / HTTP/1.1\r\nA: {}", "a".repeat(60_000));
    let many = post("/", &"a:\r\n".repeat(1_000), "body").replace("body", "");
    for incomplete in [long, many] {
        run(async {
            let (core, _) = small_core();
            let mut clients = Vec::from_iter((0..300).map(|_| core.connect(1 << 16).0));
            for client in &mut clients {
                client.write_all(incomplete.as_bytes()).await.unwrap();
            }
            settle().await;
            // Ends the requests that wait for room, and the rejected ones.
            core.clock.advance(EdgeConfig::default().request_timeout);
            settle().await;
            let held_bytes_min = core.edge.connection_count() as u64 * 100_000;
            let expected = SHARE_BYTES / 4..SHARE_BYTES / 4 * 5;
            assert!(expected.contains(&held_bytes_min), "{held_bytes_min}");
        });
    }
}

/// Goal: if more idle connections begin a request than there is room for, the further requests wait.
#[test]
fn requests_wait_for_room() {
    run(async {
        let (core, memory) = small_core();
        let mut clients = Vec::from_iter((0..1_500).map(|_| Client::connect(&core)));
        settle().await;
        let (begin, end) = VERSION.split_at(10);
        for client in &mut clients {
            client.send(begin).await;
        }
        settle().await;
        // Half a share is for buffers.
        assert!(memory.held_bytes() < SHARE_BYTES / 4 * 7);
        for client in &mut clients {
            client.send(end).await;
        }
        for client in &mut clients {
            assert_eq!(client.response(true).await.body, VERSION_BODY);
        }
    });
}

/// Goal: the end of a stream keeps or closes its connection as the request asks, and no pipelined byte is lost.
#[test]
fn requests_after_streams() {
    const END: &str = "}\n\r\n0\r\n\r\n";
    let renewal = |headers| post("/v3/lease/keepalive", headers, r#"{"ID":1}"#);
    with_core(async |core| {
        let mut client = Client::connect(&core);
        for place in [0, 10, VERSION.len() - 1] {
            let (early, late) = VERSION.split_at(place);
            client.send(renewal("") + early).await;
            assert!(client.receive_until(END).await.ends_with(END));
            assert_eq!(client.ask(late).await.body, VERSION_BODY);
        }
        client.send(renewal("") + "no request\r\n\r\n").await;
        let rest = client.rest().await;
        assert_eq!(rest.matches("HTTP/1.1 400").count(), 1, "{rest}");
        for (request, end) in [
            (renewal("Connection: close\r\n"), END),
            (
                renewal("Connection: keep-alive\r\n").replace("1.1", "1.0"),
                "}\n",
            ),
        ] {
            let mut client = Client::connect(&core);
            client.send(request + VERSION).await;
            let rest = client.rest().await;
            assert!(rest.ends_with(end), "{rest}");
        }
    });
}

/// Goal: a stop of the core lets a response under way end, and closes idle connections.
#[test]
fn stop() {
    run(async {
        let core = Core::start(EdgeConfig::default(), |request| {
            matches!(request, kontiki_engine::shard::event::Request::Local(_))
                .then(|| Ok(Response::Status(Box::default())))
        });
        let mut idle = Client::connect(&core);
        idle.is_kept().await;
        let mut busy = Client::connect(&core);
        busy.send("GET /livez HTTP/1.1\r\nHost: h\r\n\r\n").await;
        settle().await;
        core.edge.stop();
        idle.server.await.unwrap();
        settle().await;
        core.answer_oldest(Ok(Response::Range(RangeResponse::default())));
        let page = busy.response(true).await;
        assert!(page.head.contains("Connection: close\r\n"), "{page:?}");
        assert_eq!(page.body, "ok\n");
        busy.server.await.unwrap();
    });
}

/// Goal: over TCP no reset reaches a client that sends a large body before it reads.
#[test]
fn no_reset() {
    let (address, told) = mpsc::channel();
    let core = std::thread::spawn(move || {
        let serve = async move {
            let listener = net::open("127.0.0.1:0".parse().unwrap(), Sharing::Exclusive).unwrap();
            address.send(listener.local_addr()).unwrap();
            let outbound = Rc::new(Outbound::new(Rc::new(Doorbell::default())));
            let router = Router::new(CoreId(0), vec![outbound]);
            let edge = Edge::new(
                IDENTITY,
                EdgeConfig::default(),
                router,
                Rc::new(CoreClock(Clock::new())),
            );
            let (ended, one_ended) = tokio::sync::oneshot::channel::<()>();
            let mut ended = Some(ended);
            let accept = listener.serve(move |accepted| {
                let connection = serve_connection(
                    ClientStream::from(accepted),
                    Rc::clone(&edge),
                    Default::default(),
                );
                let ended = ended.take();
                let connection = async move {
                    connection.await;
                    drop(ended);
                };
                executor::spawn_local(Queue::Connections, connection).detach();
            });
            let accept = executor::spawn_local(Queue::Connections, accept);
            let _ = one_ended.await;
            accept.cancel().await;
        };
        executor::run(serve).unwrap();
    });
    let mut client = std::net::TcpStream::connect(told.recv().unwrap()).unwrap();
    let length = EDGE_HTTP1_LINGER_BYTES_MAX / 2;
    let head = format!("POST /version HTTP/1.1\r\nHost: h\r\nContent-Length: {length}\r\n\r\n");
    client.write_all(head.as_bytes()).unwrap();
    client.write_all(&vec![b'b'; length]).unwrap();
    let mut response = String::new();
    client.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 405"), "{response}");
    assert!(
        response.ends_with("\r\n\r\nMethod Not Allowed\n"),
        "{response}"
    );
    drop(client);
    core.join().unwrap();
}
