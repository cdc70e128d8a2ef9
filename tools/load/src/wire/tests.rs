//! Tests of connections with all bytes that a server could send, without a server.

use super::*;

/// Kinds, flags and settings of HTTP/2.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 0x1;
const END_HEADERS: u8 = 0x4;
const MAX_CONCURRENT_STREAMS: u8 = 3;
const INITIAL_WINDOW_SIZE: u8 = 4;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let [_, size @ ..] = (payload.len() as u32).to_be_bytes();
    let stream = stream.to_be_bytes();
    [&size[..], &[kind, flags], &stream, payload].concat()
}

fn setting(id: u8, value: u32) -> Vec<u8> {
    let payload = [&[0, id][..], &value.to_be_bytes()].concat();
    frame(SETTINGS, 0, 0, &payload)
}

fn connection() -> Connection {
    Connection::new(&CallOptions {
        auth_token: None,
        scheme: "http",
        authority: "127.0.0.1:2379".into(),
        timeout: None,
    })
}

/// Returns a connection after the server's `settings`, without unsent bytes.
fn ready(settings: &[u8]) -> Connection {
    let mut connection = connection();
    connection.receive(settings, &mut |_| {}).expect("settings");
    assert!(connection.is_ready());
    connection.out().clear();
    connection
}

fn received(connection: &mut Connection, bytes: &[u8]) -> (Vec<String>, Result<(), String>) {
    let mut seen = Vec::new();
    let result = connection.receive(bytes, &mut |event| seen.push(format!("{event:?}")));
    (seen, result)
}

/// Returns the unsent frames as (kind, stream, payload size, flags).
fn sent(connection: &mut Connection) -> Vec<(u8, u32, usize, u8)> {
    let out = std::mem::take(connection.out());
    let mut rest = &out[..];
    let mut frames = Vec::new();
    while !rest.is_empty() {
        let size = usize::from(rest[0]) << 16 | usize::from(rest[1]) << 8 | usize::from(rest[2]);
        let stream = u32::from_be_bytes(rest[5..9].try_into().expect("four bytes"));
        frames.push((rest[3], stream, size, rest[4]));
        rest = &rest[9 + size..];
    }
    frames
}

fn answer(stream: u32, message: &[u8]) -> Vec<u8> {
    let size = (message.len() as u32).to_be_bytes();
    let message = [&[0], &size[..], message].concat();
    let trailer = b"\x00\x0bgrpc-status\x010";
    [
        frame(HEADERS, END_HEADERS, stream, &[0x88]),
        frame(DATA, 0, stream, &message),
        frame(HEADERS, END_HEADERS | END_STREAM, stream, trailer),
    ]
    .concat()
}

/// Goal: an answer is the same however its bytes are cut.
#[test]
fn answers_in_pieces() {
    let bytes = answer(1, b"hello");
    let expected = ["Message(9, [104, 101, 108, 108, 111])", "Ended(9, Ok)"];
    for size in 1..=bytes.len() {
        let mut connection = ready(&setting(INITIAL_WINDOW_SIZE, 65_535));
        assert_eq!(connection.start(Method::Put, b"x", true, 9), Some(1));
        let mut seen = Vec::new();
        for piece in bytes.chunks(size) {
            let (events, result) = received(&mut connection, piece);
            assert_eq!(result, Ok(()));
            seen.extend(events);
        }
        assert_eq!(seen, expected, "pieces of {size}");
        connection.fail("over", &mut |event| panic!("no call is open: {event:?}"));
    }
}

/// Goal: nothing is sent beyond either window, and all of it when they grow.
#[test]
fn windows() {
    let mut connection = ready(&setting(INITIAL_WINDOW_SIZE, 10));
    connection.start(Method::Put, &[7; 20], true, 1);
    assert_eq!(sent(&mut connection)[1..], [(DATA, 1, 10, 0)]);
    let raise = frame(WINDOW_UPDATE, 0, 1, &[0, 0, 0, 5]);
    assert_eq!(received(&mut connection, &raise).1, Ok(()));
    assert_eq!(sent(&mut connection), [(DATA, 1, 5, 0)]);
    let more = setting(INITIAL_WINDOW_SIZE, 100_000);
    assert_eq!(received(&mut connection, &more).1, Ok(()));
    assert_eq!(sent(&mut connection)[1..], [(DATA, 1, 10, END_STREAM)]);
    // The connection's window of 65535 bytes has 25 less now.
    connection.start(Method::Put, &[7; 70_000], true, 2);
    let data: usize = sent(&mut connection)[1..].iter().map(|frame| frame.2).sum();
    assert_eq!(data, 65_535 - 25);
}

/// Goal: no call is started beyond what the server admits, or after its farewell; those it excludes are not taken.
#[test]
fn limits_and_farewell() {
    let mut connection = ready(&setting(MAX_CONCURRENT_STREAMS, 2));
    assert_eq!(connection.start(Method::Put, b"", true, 1), Some(1));
    assert_eq!(connection.start(Method::Put, b"", true, 2), Some(3));
    assert_eq!(connection.start(Method::Put, b"", true, 3), None);
    let farewell = frame(GOAWAY, 0, 0, &[0, 0, 0, 1, 0, 0, 0, 0]);
    let (seen, result) = received(&mut connection, &farewell);
    assert_eq!(
        seen,
        ["Ended(2, NotTaken(\"the connection takes no further calls: NO_ERROR\"))"]
    );
    assert_eq!(result, Ok(()));
    assert_eq!(connection.start(Method::Put, b"", true, 3), None);
    let (seen, result) = received(&mut connection, &answer(1, b""));
    assert_eq!(seen.len(), 2);
    assert!(result.is_err(), "the last call has ended");
}

/// Goal: after a farewell calls and renewals end with their answers, and an open watch does not hold the connection.
#[test]
fn farewell_with_open_streams() {
    let mut connection = ready(&setting(INITIAL_WINDOW_SIZE, 65_535));
    let open = |connection: &mut Connection, method, last, token| {
        let Some(stream) = connection.start(method, b"", last, token) else {
            panic!("nothing limits it");
        };
        stream
    };
    let watch = open(&mut connection, Method::Watch, false, 1);
    let renewals = open(&mut connection, Method::LeaseKeepAlive, false, 2);
    let put = open(&mut connection, Method::Put, true, 3);
    sent(&mut connection);
    let farewell = frame(GOAWAY, 0, 0, &[0x7f, 0xff, 0xff, 0xff, 0, 0, 0, 0]);
    // A server may say it twice: a warning, then the last stream.
    assert_eq!(received(&mut connection, &farewell.repeat(2)).1, Ok(()));
    let half = [(DATA, renewals, 0, END_STREAM)];
    assert_eq!(sent(&mut connection), half);
    connection.send(renewals, b"too late");
    assert!(connection.out().is_empty());
    assert_eq!(received(&mut connection, &answer(put, b"")).1, Ok(()));
    let (seen, result) = received(&mut connection, &answer(renewals, b""));
    assert_eq!(seen, ["Message(2, [])", "Ended(2, Ok)"]);
    assert!(result.is_err(), "only stream {watch} is left");
    let mut ended = Vec::new();
    connection.fail("over", &mut |event| ended.push(format!("{event:?}")));
    assert_eq!(ended, ["Ended(1, Broken(\"over\"))"]);
}

/// Goal: only a status in the server's trailers is the server's; what this side makes of anything else is told apart.
#[test]
fn whose_status() {
    // Literal fields without indexing: the length of the name, the name, the length of the value, the value.
    let field = |name: &str, value: &str| {
        let mut field = vec![0, name.len() as u8];
        field.extend_from_slice(name.as_bytes());
        field.push(value.len() as u8);
        field.extend_from_slice(value.as_bytes());
        field
    };
    let check = |frames: &[(u8, u8, Vec<u8>)], expected: &str| {
        let mut connection = ready(&setting(INITIAL_WINDOW_SIZE, 65_535));
        connection.start(Method::Put, b"", true, 1);
        let frames = frames.iter();
        let frames = frames.map(|(kind, flags, payload)| frame(*kind, *flags, 1, payload));
        let bytes = frames.collect::<Vec<_>>().concat();
        let (seen, _) = received(&mut connection, &bytes);
        assert!(seen[0].starts_with(expected), "{seen:?}");
    };
    let (more, last) = (END_HEADERS, END_HEADERS | END_STREAM);
    let ok = (HEADERS, more, vec![0x88]);
    let status = |code| (HEADERS, last, field("grpc-status", code));
    check(&[ok.clone(), status("8")], "Ended(1, Status(8, ");
    for (http, code) in [("401", 16), ("403", 7), ("404", 12), ("503", 14)] {
        let head = (HEADERS, last, field(":status", http));
        check(&[head], &format!("Ended(1, NoStatus({code}, "));
    }
    let silent = (HEADERS, last, field("x", "y"));
    check(&[ok.clone(), silent], "Ended(1, NoStatus(2, ");
    let oversized = (DATA, 0, vec![0, 0xff, 0xff, 0xff, 0xff]);
    check(&[ok.clone(), oversized], "Ended(1, NoStatus(8, ");
    let cut = (DATA, END_STREAM, Vec::new());
    check(&[ok, cut], "Ended(1, NoStatus(13, ");
}

/// Goal: each way to end a stream is told apart.
#[test]
fn ends() {
    let check = |code: u32, expected: &str| {
        let mut connection = ready(&setting(INITIAL_WINDOW_SIZE, 65_535));
        connection.start(Method::Put, b"", true, 1);
        let reset = frame(RST_STREAM, 0, 1, &code.to_be_bytes());
        let (seen, _) = received(&mut connection, &reset);
        assert!(seen[0].starts_with(expected), "{seen:?}");
    };
    check(7, "Ended(1, NotTaken(");
    check(8, "Ended(1, NoStatus(1, ");
    check(11, "Ended(1, NoStatus(8, ");
    check(2, "Ended(1, NoStatus(13, ");
}

/// Goal: a server that ends the connection with an error ends its calls, and its reason is told.
#[test]
fn hostile_farewell() {
    let mut connection = ready(&setting(INITIAL_WINDOW_SIZE, 65_535));
    connection.start(Method::Put, b"", true, 1);
    let farewell = b"\x00\x00\x00\x01\x00\x00\x00\x0btoo_many_pings";
    let (seen, result) = received(&mut connection, &frame(GOAWAY, 0, 0, farewell));
    assert!(seen.is_empty(), "{seen:?}");
    let fault = result.expect_err("the connection is over");
    assert!(
        fault.ends_with("ENHANCE_YOUR_CALM too_many_pings"),
        "{fault}"
    );
}

/// Goal: whatever a server sends, the client neither panics nor waits for ever for bytes that are there.
#[test]
fn hostile_bytes() {
    let mut random = fastrand::Rng::with_seed(11);
    for _ in 0..3_000 {
        let mut connection = ready(&setting(INITIAL_WINDOW_SIZE, 65_535));
        for token in 0..3 {
            connection.start(Method::Range, b"abc", token != 2, token);
        }
        let mut bytes = Vec::new();
        for _ in 0..random.usize(1..12) {
            let size = random.usize(0..40);
            let payload: Vec<u8> = (0..size).map(|_| random.u8(..)).collect();
            let (kind, flags, stream) = (random.u8(0..11), random.u8(..), random.u32(0..8));
            bytes.extend(frame(kind, flags, stream, &payload));
        }
        let mut ended = 0;
        let mut count = |event: Event<'_>| ended += usize::from(matches!(event, Event::Ended(..)));
        let _ = connection.receive(&bytes, &mut count);
        connection.fail("over", &mut count);
        assert_eq!(ended, 3, "every call ends exactly once");
    }
}
