//! WebSockets by hand: the upgrade, control frames, and clients that exceed a limit.

use std::time::Duration;

use futures_lite::future::or;
use kontiki_engine::shard::event::{Caller, Response};
use kontiki_serve::limits::EDGE_STALL_MS_MAX;
use kontiki_serve::rpc::{Allowed, EdgeConfig, serve_watches};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

use super::support::{Core, run, settle};

const TEXT: u8 = 0x81;
const CLOSE: u8 = 0x88;
const PING: u8 = 0x89;
const PONG: u8 = 0x8a;
const WATCH: &[u8] = br#"{"create_request":{"key":"YQ=="}}"#;

fn start(config: EdgeConfig) -> Core {
    let core = Core::start(config, |_| None);
    tokio::task::spawn_local(serve_watches(core.edge.clone()));
    core
}

/// Returns a client's frame. Its mask is zero.
fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
    let size = u8::try_from(payload.len()).unwrap();
    [&[first, 0x80 | size, 0, 0, 0, 0], payload].concat()
}

/// Returns the first byte and the payload of the server's next frame.
async fn receive(client: &mut DuplexStream) -> (u8, String) {
    let first = client.read_u8().await.unwrap();
    let size = match client.read_u8().await.unwrap() {
        126 => client.read_u16().await.unwrap(),
        size => size.into(),
    };
    let mut payload = vec![0; size.into()];
    client.read_exact(&mut payload).await.unwrap();
    (first, String::from_utf8_lossy(&payload).into_owned())
}

/// Sends an upgrade with further headers and the first frames. Returns the connection and the head of the response.
async fn upgrade(core: &Core, headers: &str, frames: &[u8]) -> (DuplexStream, String) {
    let (mut client, _server) = core.connect(1 << 16);
    let head = format!(
        "GET /v3/watch HTTP/1.1\r\nHost: own:1\r\nConnection: keep-alive, Upgrade\r\nUpgrade: WebSocket\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n{headers}\r\n"
    );
    let request = [head.as_bytes(), frames].concat();
    client.write_all(&request).await.unwrap();
    let mut response = String::new();
    while !response.ends_with("\r\n\r\n") {
        response.push(client.read_u8().await.unwrap().into());
    }
    (client, response)
}

const VERSION: &str = "Sec-WebSocket-Version: 13\r\n";

/// Goal: a message may follow the upgrade at once, in fragments around a ping. A close is echoed, and leaves nothing.
#[test]
fn fragments_ping_and_close() {
    run(async {
        let core = start(EdgeConfig::default());
        let (begin, rest) = WATCH.split_at(9);
        let frames = [frame(0x01, begin), frame(PING, b"hi"), frame(0x80, rest)].concat();
        let (mut client, head) = upgrade(&core, VERSION, &frames).await;
        assert!(head.contains("s3pPLMBiTxaQ9kYGzzhZRbK+xOo="), "{head}");
        assert_eq!(receive(&mut client).await, (PONG, "hi".to_owned()));
        settle().await;
        core.answer_oldest(Ok(Response::Changes(Box::default())));
        let (kind, text) = receive(&mut client).await;
        assert!(
            kind == TEXT && text.ends_with(r#""created":true}}"#),
            "{text}"
        );
        client.write_all(&frame(CLOSE, &[])).await.unwrap();
        assert_eq!(receive(&mut client).await.0, CLOSE);
        assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
        assert_eq!(core.edge.held_bytes(), 0);
    });
}

/// Goal: a foreign web page gets a WebSocket only by `--cors`, and with `*` never the use of the browser's cookie.
#[test]
fn origins_and_cookies() {
    let check = |origins: &[&str], origin: &str, status: &str, has_token: bool| {
        run(async {
            let origins = match origins {
                ["*"] => Allowed::Any,
                these => Allowed::These(these.iter().map(|&this| this.to_owned()).collect()),
            };
            let core = start(EdgeConfig {
                origins,
                ..EdgeConfig::default()
            });
            let headers = format!("{VERSION}Origin: {origin}\r\nCookie: token=t\r\n");
            let (_client, head) = upgrade(&core, &headers, &frame(TEXT, WATCH)).await;
            assert!(head.starts_with(&format!("HTTP/1.1 {status}")), "{head}");
            settle().await;
            let asked = core.unanswered.borrow();
            // A new token adds a request for the name of its user.
            let count = usize::from(status == "101") + usize::from(has_token);
            assert_eq!(asked.len(), count);
            let mut callers = asked.iter().map(|request| &request.caller);
            let is_token = |caller: &Caller| matches!(caller, Caller::Token(_));
            assert_eq!(callers.any(is_token), has_token, "{origin}");
        });
    };
    check(&[], "http://own:1", "101", true);
    check(&[], "http://foreign", "403", false);
    check(&["*"], "http://own:1", "101", true);
    check(&["*"], "http://foreign", "101", false);
    check(&["http://listed"], "http://listed", "101", true);
    check(&["http://listed"], "http://foreign", "403", false);
    check(&["http://listed"], "http://f\u{f6}reign", "403", false);
}

/// Goal: an invalid upgrade, an invalid frame and a message above a limit get an error.
#[test]
fn invalid_input() {
    run(async {
        let core = start(EdgeConfig {
            held_bytes_max: 200_000,
            ..EdgeConfig::default()
        });
        let (_, head) = upgrade(&core, "Sec-WebSocket-Version: 8\r\n", &[]).await;
        assert!(head.starts_with("HTTP/1.1 400"), "{head}");
        let announce = |size: u64| [&[TEXT, 0xff][..], &size.to_be_bytes(), &[0; 4]].concat();
        for (sent, error) in [
            (vec![TEXT, 1, b'x'], "unmasked"),
            (announce(1 << 30), "too long"),
            (announce(1 << 20), "too many requests"),
            // A fragment, and the header of the next one.
            (
                [
                    &[0x01, 0xfe, 0x75, 0x30, 0, 0, 0, 0],
                    &[b' '; 30_000][..],
                    &[0x80, 0xfe, 0x75, 0x30, 0, 0, 0, 0],
                ]
                .concat(),
                "too many requests",
            ),
        ] {
            let (mut client, _) = upgrade(&core, VERSION, &[]).await;
            client.write_all(&sent).await.unwrap();
            let (_, text) = receive(&mut client).await;
            assert!(text.contains(error), "{text}");
            assert_eq!(receive(&mut client).await.0, CLOSE);
        }
        assert_eq!(core.edge.held_bytes(), 0);
    });
}

/// Goal: a client that asks and does not read is no longer read either, and is closed in the end.
#[test]
fn client_that_does_not_read() {
    run(async {
        let core = Core::start(EdgeConfig::default(), |_| {
            Some(Ok(Response::Changes(Box::default())))
        });
        tokio::task::spawn_local(serve_watches(core.edge.clone()));
        let (mut client, _) = upgrade(&core, VERSION, &[]).await;
        let request = frame(TEXT, WATCH);
        let is_blocked = async || {
            settle().await;
            false
        };
        while or(
            async { client.write_all(&request).await.is_ok() },
            is_blocked(),
        )
        .await
        {
            assert!(core.edge.held_bytes() < 4 << 20);
        }
        for _ in 0..3 {
            settle().await;
            core.clock.advance(Duration::from_millis(EDGE_STALL_MS_MAX));
        }
        settle().await;
        assert_eq!(core.edge.connection_count(), 0);
        assert_eq!(core.edge.held_bytes(), 0);
    });
}
