//! Frames by hand: what each rule of the protocol allows, and how a breach ends.

use std::time::Duration;

use super::encoder::{Field, Head};
use super::frame::{self, Frame, PREFACE, Reason, flag, kind, setting};
use super::{Connection, Event, Fields, Settings};

const NOW: Duration = Duration::from_secs(1);

/// Fields as text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Text(String);

impl Fields for Text {
    fn add(&mut self, name: &[u8], value: &[u8]) {
        let (name, value) = (
            String::from_utf8_lossy(name),
            String::from_utf8_lossy(value),
        );
        self.0.push_str(&format!("{name}={value} "));
    }
}

/// Server's side with a client whose frames are written by hand.
struct Pair {
    server: Connection<Text>,
}

impl Pair {
    fn new(settings: Settings) -> Pair {
        let mut pair = Pair {
            server: Connection::server(settings, NOW),
        };
        pair.sends(PREFACE);
        pair.sends(&raw(kind::SETTINGS, 0, 0, &[]));
        assert!(pair.server.is_ready());
        pair.server.output().clear();
        pair
    }

    /// Handles the client's bytes, and returns the events as text.
    fn sends(&mut self, bytes: &[u8]) -> String {
        let mut input = bytes;
        let mut seen = String::new();
        loop {
            match self.server.poll(&mut input, NOW) {
                Ok(Some(event)) => seen.push_str(&show(&event)),
                Ok(None) => return seen,
                Err(closed) => return format!("{seen}closed {closed}"),
            }
        }
    }

    /// Returns the frames of the server as text.
    fn receives(&mut self) -> String {
        let out = std::mem::take(self.server.output());
        let mut input = &out[..];
        let mut seen = String::new();
        while let Some(frame) = Frame::take(&mut input).expect("frames are small") {
            let Frame {
                kind,
                flags,
                stream,
                payload,
            } = frame;
            let number = frame.number().filter(|_| payload.len() == 4);
            let end = if kind <= 1 && frame.has(flag::END_STREAM) {
                " end"
            } else {
                ""
            };
            seen.push_str(&match kind {
                kind::DATA => format!("{stream} data {}{end};", payload.len()),
                kind::HEADERS => format!("{stream} head{end};"),
                kind::RST_STREAM => {
                    format!("{stream} reset {};", Reason(number.expect("a number")))
                }
                kind::WINDOW_UPDATE => format!("{stream} window {};", number.expect("a number")),
                kind::GOAWAY => format!("goaway {} {};", payload[3], payload[7]),
                _ => format!("frame {kind}/{flags};"),
            });
        }
        assert!(input.is_empty(), "frames are whole");
        seen
    }
}

fn show(event: &Event<'_, Text>) -> String {
    let end = |end: &bool| if *end { " end" } else { "" };
    match event {
        Event::Head {
            stream,
            fields,
            end: last,
            ..
        } => format!("{stream} head {}{};", fields.0.trim(), end(last)),
        Event::Data {
            stream,
            data,
            end: last,
            ..
        } => format!("{stream} data {}{};", data.len(), end(last)),
        Event::Trailers { stream, fields, .. } => format!("{stream} trailers {};", fields.0.trim()),
        Event::Reset { stream, reason, .. } => format!("{stream} reset {reason};"),
    }
}

fn raw(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame::put_header(&mut bytes, payload.len(), kind, flags, stream);
    bytes.extend_from_slice(payload);
    bytes
}

/// Block of `:method: POST`, `:scheme: http`, `:path: /`.
const POST: [u8; 3] = [0x83, 0x86, 0x84];

fn post(stream: u32, flags: u8) -> Vec<u8> {
    raw(kind::HEADERS, flag::END_HEADERS | flags, stream, &POST)
}

/// Goal: `sent` by a client with one open stream, number 1, has these events, and the server sends these frames.
#[track_caller]
fn check(sent: &[u8], events: &str, frames: &str) {
    let mut pair = Pair::new(Settings::default());
    pair.sends(&post(1, 0));
    assert_eq!(pair.sends(sent), events);
    assert_eq!(pair.receives(), frames);
    let _ = pair.sends(&post(101, 0));
}

/// Goal: errors of one stream end that stream only.
#[test]
fn stream_errors() {
    let post_head = ":method=POST :scheme=http :path=/";
    check(&post(3, 0), &format!("3 head {post_head};"), "");
    check(
        &post(3, flag::END_STREAM),
        &format!("3 head {post_head} end;"),
        "",
    );
    check(&raw(kind::DATA, 0, 1, b"abc"), "1 data 3;", "");
    check(
        &raw(kind::DATA, flag::PADDED, 1, &[2, b'a', 0, 0]),
        "1 data 1;",
        "",
    );
    let end = flag::END_STREAM;
    let twice = [raw(kind::DATA, end, 1, b"a"), raw(kind::DATA, end, 1, b"a")].concat();
    check(
        &twice,
        "1 data 1 end;1 reset STREAM_CLOSED;",
        "1 reset STREAM_CLOSED;",
    );
    // Trailers without an end, and with a pseudo-field.
    let error = "1 reset PROTOCOL_ERROR;";
    check(
        &raw(kind::HEADERS, flag::END_HEADERS, 1, &[0x90]),
        error,
        error,
    );
    check(&post(1, end), error, error);
    check(&raw(kind::WINDOW_UPDATE, 0, 1, &[0; 4]), error, error);
    let error = "1 reset FLOW_CONTROL_ERROR;";
    check(
        &raw(kind::WINDOW_UPDATE, 0, 1, &[0x7f, 0xff, 0xff, 0xff]),
        error,
        error,
    );
    check(
        &raw(kind::RST_STREAM, 0, 1, &[0, 0, 0, 8]),
        "1 reset CANCEL;",
        "",
    );
    // Requests that break a rule: a missing path, a capital letter, fields in the wrong order, a wrong length.
    let error = "3 reset PROTOCOL_ERROR;";
    for block in [
        &[0x83, 0x86][..],
        &[0x83, 0x86, 0x84, 0, 1, b'A', 0],
        &[0x83, 0x86, 0x90, 0x84],
        &[0x83, 0x83, 0x86, 0x84],
        &[0x83, 0x86, 0x84, 0x0f, 0x0d, 1, b'7'],
        &[0x83, 0x86, 0x84, 0, 2, b't', b'e', 1, b'x'],
    ] {
        check(
            &raw(kind::HEADERS, flag::END_HEADERS | end, 3, block),
            "",
            error,
        );
    }
}

/// Goal: errors that concern all streams end the connection, with the right code.
#[test]
fn connection_errors() {
    let check = |sent: &[u8], events: &str, code: u32| {
        check(sent, events, &format!("goaway 1 {code};"));
    };
    check(
        &raw(kind::DATA, 0, 0, &[]),
        "closed PROTOCOL_ERROR: frame on an invalid stream",
        1,
    );
    check(
        &raw(kind::DATA, 0, 3, &[]),
        "closed PROTOCOL_ERROR: data on an idle stream",
        1,
    );
    check(
        &post(2, 0),
        "closed PROTOCOL_ERROR: request on a stream of the server",
        1,
    );
    check(
        &raw(kind::PING, 0, 0, &[0; 7]),
        "closed FRAME_SIZE_ERROR: frame of a wrong size",
        6,
    );
    check(
        &[0, 0x40, 1, 0, 0, 0, 0, 0, 1],
        "closed FRAME_SIZE_ERROR: frame too large",
        6,
    );
    let block = raw(kind::HEADERS, flag::END_HEADERS, 3, &[0x80]);
    check(&block, "closed COMPRESSION_ERROR: invalid header block", 9);
    let inside = [
        raw(kind::HEADERS, 0, 3, &POST),
        raw(kind::PING, 0, 0, &[0; 8]),
    ]
    .concat();
    check(
        &inside,
        "closed PROTOCOL_ERROR: frame inside a header block",
        1,
    );
    let settings = [0, setting::INITIAL_WINDOW_SIZE as u8, 0xff, 0, 0, 0];
    check(
        &raw(kind::SETTINGS, 0, 0, &settings),
        "closed FLOW_CONTROL_ERROR: window too large",
        3,
    );
    check(
        &raw(kind::WINDOW_UPDATE, 0, 0, &[0x7f, 0xff, 0xff, 0xff]),
        "closed FLOW_CONTROL_ERROR: window too large",
        3,
    );
}

/// Goal: a response waits for the windows of its stream and of the connection, and loses nothing.
#[test]
fn windows() {
    const CONTENT_TYPE: Head<'_> = Head {
        fields: &[Field {
            name: ":status",
            value: b"200",
            repeats: false,
        }],
        number: Some(0),
    };
    let mut pair = Pair::new(Settings::default());
    pair.sends(&post(1, flag::END_STREAM));
    pair.sends(&post(3, flag::END_STREAM));
    pair.server.set_token(3, 33);
    let body = [7; 70_000];
    for stream in [1, 3] {
        pair.server.send_head(stream, &CONTENT_TYPE, false);
    }
    assert_eq!(pair.server.send_data(1, &body, true), 65_535);
    assert_eq!(pair.server.send_data(3, &body, true), 0);
    let frames = "1 data 16384;1 data 16384;1 data 16384;1 data 16383;";
    assert_eq!(pair.receives(), format!("1 head;3 head;{frames}"));
    assert_eq!(pair.server.next_writable(), None);
    pair.sends(&raw(kind::WINDOW_UPDATE, 0, 0, &10_000_u32.to_be_bytes()));
    assert_eq!(pair.server.next_writable(), Some((3, 33)));
    assert_eq!(pair.server.send_data(3, &body, true), 10_000);
    pair.sends(&raw(kind::WINDOW_UPDATE, 0, 0, &90_000_u32.to_be_bytes()));
    assert_eq!(pair.server.next_writable(), Some((3, 33)));
    assert_eq!(
        pair.server.next_writable(),
        None,
        "the other stream has no window of its own"
    );
    assert_eq!(pair.server.send_data(3, &body[10_000..], true), 55_535);
    pair.receives();
    pair.sends(&raw(kind::WINDOW_UPDATE, 0, 1, &10_000_u32.to_be_bytes()));
    assert_eq!(pair.server.next_writable(), Some((1, 0)));
    assert_eq!(pair.server.send_data(1, &body[65_535..], true), 4_465);
    assert_eq!(pair.receives(), "1 data 4465 end;");
    assert_eq!(pair.server.stream_count(), 1);
    // Smaller windows of the peer may become negative.
    let settings = [0, setting::INITIAL_WINDOW_SIZE as u8, 0, 0, 0, 0];
    pair.sends(&raw(kind::SETTINGS, 0, 0, &settings));
    pair.sends(&raw(kind::WINDOW_UPDATE, 0, 3, &1_000_u32.to_be_bytes()));
    assert_eq!(pair.server.next_writable(), None);
    pair.sends(&raw(kind::WINDOW_UPDATE, 0, 3, &70_000_u32.to_be_bytes()));
    assert_eq!(pair.server.next_writable(), Some((3, 33)));
}

/// Goal: responses that wait for a window are forgotten with their streams, however many a client resets.
#[test]
fn reset_while_waiting() {
    let mut pair = Pair::new(Settings::default());
    pair.sends(&post(1, flag::END_STREAM));
    pair.server.send_data(1, &[7; 70_000], true);
    for stream in (3..2_000).step_by(2) {
        pair.sends(&post(stream, flag::END_STREAM));
        assert_eq!(pair.server.send_data(stream, &[7; 10], true), 0);
        pair.sends(&raw(kind::RST_STREAM, 0, stream, &[0; 4]));
    }
    assert!(pair.server.streams.writable.len() <= 2);
}

/// Goal: a change of the initial window counts by the streams that it touches.
#[test]
fn window_changes_of_many_streams() {
    let mut pair = Pair::new(Settings {
        streams_max: 4_096,
        ..Settings::default()
    });
    for stream in 0..4_096 {
        pair.sends(&post(2 * stream + 1, 0));
    }
    let change = raw(kind::SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 9]);
    let seen = pair.sends(&change.repeat(1_000));
    assert!(seen.contains("too many frames without effect"), "{seen}");
}

/// Goal: a client may send as much again as the program has released, and no byte more.
#[test]
fn release() {
    let mut pair = Pair::new(Settings {
        stream_window_bytes: 1_000,
        connection_window_bytes: 1 << 20,
        ..Settings::default()
    });
    pair.sends(&raw(kind::SETTINGS, flag::ACK, 0, &[]));
    pair.sends(&post(1, 0));
    let data = |bytes| raw(kind::DATA, 0, 1, &vec![7; bytes]);
    assert_eq!(pair.sends(&data(1_000)), "1 data 1000;");
    pair.server.release(1, 400);
    assert_eq!(pair.receives(), "");
    pair.server.release(1, 200);
    assert_eq!(pair.receives(), "1 window 600;");
    assert_eq!(pair.sends(&data(600)), "1 data 600;");
    assert_eq!(pair.sends(&data(1)), "1 reset FLOW_CONTROL_ERROR;");
}

/// Goal: a client that does not know of a small window yet may fill the initial one, and gets no more before that is
/// released.
#[test]
fn data_before_settings() {
    let mut pair = Pair::new(Settings {
        stream_window_bytes: 1_000,
        connection_window_bytes: 1 << 20,
        ..Settings::default()
    });
    let data = |bytes| raw(kind::DATA, 0, 1, &vec![7; bytes]);
    pair.sends(&post(1, 0));
    assert_eq!(pair.sends(&data(10_000)), "1 data 10000;");
    pair.sends(&raw(kind::SETTINGS, flag::ACK, 0, &[]));
    pair.server.release(1, 10_000);
    assert_eq!(pair.sends(&data(1_000)), "1 data 1000;");
    assert_eq!(pair.sends(&data(1)), "1 reset FLOW_CONTROL_ERROR;");
}

/// Goal: a server that finishes lets calls end, and refuses later ones once the client knows.
#[test]
fn finish() {
    let mut pair = Pair::new(Settings::default());
    pair.sends(&post(1, flag::END_STREAM));
    pair.server.finish();
    assert_eq!(pair.receives(), "goaway 255 0;frame 6/0;");
    assert!(pair.sends(&post(3, flag::END_STREAM)).starts_with("3 head"));
    pair.sends(&raw(kind::PING, flag::ACK, 0, b"finished"));
    assert_eq!(pair.receives(), "goaway 3 0;");
    pair.sends(&post(5, flag::END_STREAM));
    assert_eq!(pair.receives(), "5 reset REFUSED_STREAM;");
    assert!(!pair.server.is_finished());
    for stream in [1, 3] {
        pair.server.send_data(stream, &[], true);
    }
    assert!(pair.server.is_finished());
}

/// Goal: a client opens streams up to the largest number, and then says that it is used up. All of them are abandoned.
#[test]
fn used_up() {
    const HEAD: Head<'_> = Head {
        fields: &[],
        number: None,
    };
    let mut client = Connection::<Text>::client(Settings::default(), NOW);
    assert_eq!(client.open(&HEAD, false, 7), Some(1));
    client.last_stream = 0x7fff_fff9;
    assert_eq!(client.open(&HEAD, true, 8), Some(0x7fff_fffb));
    assert!(client.may_open() && client.farewell().is_none());
    assert_eq!(client.open(&HEAD, true, 9), Some(0x7fff_fffd));
    assert!(!client.may_open() && client.farewell().is_some());
    let streams = [(1, 7), (0x7fff_fffb, 8), (0x7fff_fffd, 9)];
    assert_eq!(client.abandon(), streams);
    assert_eq!(client.stream_count(), 0);
}

/// Goal: a client keeps only the beginning of a long GOAWAY, even if invalid bytes triple its size as text.
#[test]
fn long_farewell() {
    let mut client = Connection::<Text>::client(Settings::default(), NOW);
    let payload = [&[0; 8][..], b"bye", &[0xff; 16_000]].concat();
    let frames = [
        raw(kind::SETTINGS, 0, 0, &[]),
        raw(kind::GOAWAY, 0, 0, &payload),
    ]
    .concat();
    assert!(matches!(client.poll(&mut &frames[..], NOW), Ok(None)));
    let text = &client.farewell().expect("the frame is valid").text;
    assert!(
        text.starts_with("bye") && text.len() < 1_024,
        "{}",
        text.len()
    );
}

/// Goal: floods of each kind end the connection.
#[test]
fn floods() {
    let flood = |frame: &dyn Fn(u32) -> Vec<u8>| {
        let mut pair = Pair::new(Settings {
            ping_interval_min: NOW,
            ..Settings::default()
        });
        pair.sends(&post(1, 0));
        (1..30_000_u32)
            .map(|number| pair.sends(&frame(2 * number + 1)))
            .find(|seen| seen.contains("closed"))
            .map(|seen| seen.rsplit(": ").next().unwrap_or_default().to_owned())
    };
    let reset = |stream| [post(stream, 0), raw(kind::RST_STREAM, 0, stream, &[0; 4])].concat();
    assert_eq!(flood(&reset).as_deref(), Some("too_many_resets"));
    assert_eq!(
        flood(&|_| raw(kind::PING, 0, 0, &[0; 8])).as_deref(),
        Some("too_many_pings")
    );
    let idle = Some("too many frames without effect");
    assert_eq!(flood(&|_| raw(kind::SETTINGS, 0, 0, &[])).as_deref(), idle);
    assert_eq!(flood(&|_| raw(kind::DATA, 0, 1, &[])).as_deref(), idle);
    assert_eq!(flood(&|_| raw(0xfa, 0, 0, &[])).as_deref(), idle);
    let malformed = |stream| raw(kind::HEADERS, flag::END_HEADERS, stream, &[0x83]);
    assert_eq!(flood(&malformed).as_deref(), Some("too many errors"));
    let mut pair = Pair::new(Settings::default());
    let pings = raw(kind::PING, 0, 0, &[0; 8]).repeat(5_000);
    assert_eq!(pair.sends(&pings), "", "without gRPC's rule");
    assert!(pair.sends(&pings).contains("without effect"));
    let mut pair = Pair::new(Settings::default());
    pair.sends(&raw(kind::HEADERS, 0, 1, &POST));
    let seen = pair.sends(&raw(kind::CONTINUATION, 0, 1, &[0; 1]).repeat(10_000));
    assert!(seen.contains("without effect"), "{seen}");
}

/// Goal: frames that ordinary clients send for each call are no flood, at any rate. They once ended the connection.
#[test]
fn frames_that_cross_the_end_of_a_call() {
    const HEAD: Head<'_> = Head {
        fields: &[],
        number: None,
    };
    let check = |serve: fn(&mut Connection<Text>, u32), flags, kind, payload: &[u8]| {
        let mut pair = Pair::new(Settings::default());
        for stream in (1..40_000).step_by(2) {
            pair.sends(&post(stream, flags));
            serve(&mut pair.server, stream);
            let seen = pair.sends(&raw(kind, 0, stream, payload));
            assert!(!seen.contains("closed"), "stream {stream}: {seen}");
        }
    };
    let begin = |server: &mut Connection<Text>, stream| server.send_head(stream, &HEAD, false);
    let end = |server: &mut Connection<Text>, stream| server.send_head(stream, &HEAD, true);
    let reset = |server: &mut Connection<Text>, stream| server.reset(stream, Reason::CANCEL);
    check(end, flag::END_STREAM, kind::WINDOW_UPDATE, &[0, 0, 64, 0]);
    check(end, flag::END_STREAM, kind::RST_STREAM, &[0, 0, 0, 8]);
    check(begin, 0, kind::RST_STREAM, &[0, 0, 0, 8]);
    check(reset, 0, kind::DATA, b"rest");
}

/// Goal: after an early response the rest of the request is checked, and has no events.
#[test]
fn early_response() {
    let respond = |sent: &[u8]| {
        let mut pair = Pair::new(Settings::default());
        pair.sends(&post(1, 0));
        pair.server.send_data(1, b"no", true);
        pair.receives();
        let events = pair.sends(sent);
        (events, pair.receives(), pair.server.stream_count())
    };
    let ended = |frames: &str, streams| (String::new(), frames.to_owned(), streams);
    assert_eq!(respond(&raw(kind::DATA, 0, 1, b"a")), ended("", 1));
    assert_eq!(
        respond(&raw(kind::DATA, flag::END_STREAM, 1, b"a")),
        ended("", 0)
    );
    assert_eq!(respond(&raw(kind::RST_STREAM, 0, 1, &[0; 4])), ended("", 0));
    assert_eq!(respond(&post(1, 0)), ended("1 reset PROTOCOL_ERROR;", 0));
}
