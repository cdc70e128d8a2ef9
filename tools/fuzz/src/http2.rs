//! HTTP/2 in both roles, with any frames of the peer: the same events and responses however the bytes are cut, and memory
//! and output within their limits.
//!
//! The input is the role, the size of the pieces, and steps: frames of the peer, and calls of the program between them.

use std::fmt::Write;
use std::time::Duration;

use kontiki_http2::{
    Connection, Event, FRAME_BYTES_MAX, Field, Fields, Head, PREFACE, Rate, Reason, Settings,
};

use crate::HEAP;

/// Small limits, which short inputs reach.
const SETTINGS: Settings = Settings {
    streams_max: 8,
    stream_window_bytes: 1_000,
    connection_window_bytes: 70_000,
    header_list_bytes_max: 2_000,
    ping_interval_min: Duration::from_millis(100),
    resets: RATE,
    errors: RATE,
    idle_frames: RATE,
    seed: 1,
};
const RATE: Rate = Rate {
    burst: 1_000,
    per_second: 100,
};
/// Memory of a connection: the tables of both sides and the open streams, and a header block of at most one frame or twice
/// the allowed list. Vectors are up to twice as large as their content.
const HELD_BYTES_MAX: usize = 40 * 1024 + FRAME_BYTES_MAX + 2 * 2_000;
/// Parts of a response.
static BODY: [u8; 30_000] = [7; 30_000];

/// Set in the kind of a frame whose payload is repeated, so that short inputs have large frames.
const REPEATED: u8 = 0x20;
const REPETITIONS: usize = 100;
/// First number of a call of the program.
const CALLS: u8 = 0x40;

pub(crate) fn check(data: &[u8]) {
    let Some((&[role, piece], steps)) = data.split_first_chunk() else {
        return;
    };
    let is_server = role & 1 == 0;
    let whole = Run::new(is_server, usize::MAX).follow(steps);
    let cut = Run::new(is_server, 1 + usize::from(piece)).follow(steps);
    assert_eq!(whole.events, cut.events);
    assert!(
        whole.sent == cut.sent,
        "the same frames after {}",
        whole.events
    );
}

/// Size and checksum of a list of fields.
#[derive(Clone, Debug, Default)]
struct Digest {
    bytes: usize,
    sum: u32,
}

impl Fields for Digest {
    fn add(&mut self, name: &[u8], value: &[u8]) {
        self.bytes += name.len() + value.len() + 32;
        for byte in name.iter().chain(value) {
            self.sum = self.sum.wrapping_mul(31).wrapping_add((*byte).into());
        }
    }
}

/// Connection that gets its bytes in pieces of one size.
struct Run {
    is_server: bool,
    connection: Connection<Digest>,
    piece_bytes: usize,
    now: Duration,
    /// Allocated bytes before the connection began.
    heap_bytes: usize,
    /// Bytes that are not handled yet.
    received: Vec<u8>,
    events: String,
    sent: Vec<u8>,
}

impl Run {
    fn new(is_server: bool, piece_bytes: usize) -> Run {
        let now = Duration::from_secs(1);
        let heap_bytes = HEAP.allocated();
        let connection = if is_server {
            Connection::server(SETTINGS, now)
        } else {
            Connection::client(SETTINGS, now)
        };
        Run {
            is_server,
            connection,
            piece_bytes,
            now,
            heap_bytes,
            received: Vec::new(),
            events: String::new(),
            sent: Vec::new(),
        }
    }

    fn follow(mut self, mut steps: &[u8]) -> Run {
        let mut bytes = if self.is_server {
            PREFACE.to_vec()
        } else {
            Vec::new()
        };
        // The first settings, which change nothing, and the response to this side's.
        bytes.extend([0, 0, 0, 4, 0, 0, 0, 0, 0]);
        bytes.extend([0, 0, 0, 4, 1, 0, 0, 0, 0]);
        while let Some((&[kind, flags, a, b, size], rest)) = steps.split_first_chunk() {
            steps = rest;
            let stream = [0, 0, a, b];
            if kind < CALLS {
                let payload = steps.split_off(..steps.len().min(size.into()));
                let repetitions = if kind & REPEATED == 0 { 1 } else { REPETITIONS };
                let payload = payload.unwrap_or_default().repeat(repetitions);
                bytes.extend(&(payload.len() as u32).to_be_bytes()[1..]);
                bytes.extend([kind & !REPEATED, flags]);
                bytes.extend(stream);
                bytes.extend(payload);
                continue;
            }
            if !self.receive(std::mem::take(&mut bytes)) {
                return self;
            }
            self.call(kind, flags & 1 != 0, u32::from_be_bytes(stream), size);
            self.sent.append(self.connection.output());
        }
        self.receive(bytes);
        self
    }

    /// Handles bytes of the peer. Returns false at the end of the connection.
    fn receive(&mut self, bytes: Vec<u8>) -> bool {
        for piece in bytes.chunks(self.piece_bytes) {
            let mut received = std::mem::take(&mut self.received);
            received.extend_from_slice(piece);
            let mut input = &received[..];
            let is_over = loop {
                match self.connection.poll(&mut input, self.now) {
                    Ok(Some(event)) => self.handle(&event),
                    Ok(None) => break false,
                    Err(closed) => {
                        let _ = writeln!(self.events, "{closed}");
                        break true;
                    }
                }
            };
            let left = input.len();
            assert!(
                is_over || left < FRAME_BYTES_MAX,
                "{left} bytes are whole frames"
            );
            let sent = self.connection.unsent_bytes();
            assert!(
                sent <= 100 + 4 * received.len(),
                "{sent} bytes for {}",
                received.len()
            );
            received.drain(..received.len() - left);
            self.received = received;
            self.sent.append(self.connection.output());
            self.check_memory(bytes.capacity());
            if is_over {
                return false;
            }
        }
        true
    }

    fn handle(&mut self, event: &Event<'_, Digest>) {
        let events = &mut self.events;
        let _ = match event {
            Event::Head {
                stream,
                token,
                fields,
                end,
            } => {
                assert!(fields.bytes <= SETTINGS.header_list_bytes_max as usize);
                self.connection.set_token(*stream, u64::from(*stream) + 7);
                writeln!(events, "{stream} {token} head {} {end}", fields.sum)
            }
            Event::Data {
                stream,
                token,
                data,
                end,
            } => {
                // Some streams stay full.
                if stream % 4 == 1 {
                    self.connection.release(*stream, data.len());
                }
                writeln!(events, "{stream} {token} data {} {end}", data.len())
            }
            Event::Trailers {
                stream,
                token,
                fields,
            } => {
                assert!(fields.bytes <= SETTINGS.header_list_bytes_max as usize);
                writeln!(events, "{stream} {token} trailers {}", fields.sum)
            }
            Event::Reset {
                stream,
                token,
                reason,
            } => {
                writeln!(events, "{stream} {token} reset {reason}")
            }
        };
    }

    /// A call of the program.
    fn call(&mut self, number: u8, end: bool, stream: u32, size: u8) {
        let connection = &mut self.connection;
        let field = |name, value, repeats| Field {
            name,
            value,
            repeats,
        };
        let size = usize::from(size);
        match number - CALLS {
            0 => {
                let value = &BODY[..size];
                let fields = [field(":status", b"200", true), field("x", value, !end)];
                let head = Head {
                    fields: &fields,
                    number: None,
                };
                connection.send_head(stream, &head, end);
            }
            1 => {
                connection.send_data(stream, &BODY[..size * 100], end);
            }
            2 => {
                while let Some((stream, _)) = connection.next_writable() {
                    connection.send_data(stream, &BODY[..size * 100], end);
                    if size == 0 {
                        break;
                    }
                }
            }
            3 => connection.reset(stream, Reason::CANCEL),
            // The program decides how many streams a client has. The bound of memory assumes as many as a server admits.
            4 if !self.is_server && connection.stream_count() < SETTINGS.streams_max as usize => {
                let fields = [field(":method", b"POST", true), field(":path", b"/a", true)];
                let head = Head {
                    fields: &fields,
                    number: Some(size % Head::NUMBERS),
                };
                connection.open(&head, end, size as u64);
            }
            5 => connection.finish(),
            6 => connection.ping(),
            _ => self.now += Duration::from_millis(10) * size as u32,
        }
    }

    /// Checks what the connection holds, beside the bytes that this test itself keeps.
    fn check_memory(&mut self, input_bytes: usize) {
        let own = self.received.capacity() + self.events.capacity() + self.sent.capacity();
        let own = own + self.connection.output().capacity();
        let held = HEAP.allocated() - self.heap_bytes - own - input_bytes;
        assert!(held <= HELD_BYTES_MAX, "{held} bytes are held");
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let step = |kind: u8, flags: u8, stream: u8, payload: &[u8]| {
        [&[kind, flags, 0, stream, payload.len() as u8], payload].concat()
    };
    let call =
        |number: u8, end: u8, stream: u8, size: u8| vec![CALLS + number, end, 0, stream, size];
    // POST http / with a field that enters the table, and `:status: 200`.
    let post = b"\x83\x86\x84\x40\x01x\x03abc";
    let status = b"\x88";
    let trailers = b"\x40\x0bgrpc-status\x010";
    let settings = |id: u8, value: u32| {
        let payload = [&[0, id][..], &value.to_be_bytes()].concat();
        step(4, 0, 0, &payload)
    };
    let servers: [&[Vec<u8>]; 6] = [
        // Calls: one whole, one with a body in parts and trailers, each with a response that waits for a window.
        &[
            step(1, 5, 1, post),
            call(0, 0, 1, 3),
            call(1, 1, 1, 255),
            step(8, 0, 1, &[0, 0, 100, 0]),
            step(8, 0, 0, &[0, 0, 100, 0]),
            call(2, 1, 0, 255),
        ],
        &[
            step(1, 4, 1, post),
            step(0, 0, 1, b"abc"),
            step(REPEATED, 0, 1, b"abcdef"),
            step(0, 8, 1, b"\x02abc"),
            step(1, 5, 1, trailers),
            call(0, 1, 1, 3),
        ],
        // A header block in parts, with priority and padding.
        &[
            step(1, 0x28, 1, b"\x02\0\0\0\0\x10\x83\x86xx"),
            step(9, 0, 1, b"\x84"),
            step(
                9,
                4,
                1,
                b"\x40\x01x\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff",
            ),
            call(3, 0, 1, 0),
            step(0, 1, 1, b"late"),
        ],
        &[
            settings(4, 10),
            settings(1, 0),
            settings(5, 20_000),
            step(6, 0, 0, b"12345678"),
            call(5, 0, 0, 0),
            step(6, 1, 0, b"finished"),
            step(1, 5, 3, post),
        ],
        // Too large, too many, and too late.
        &[
            step(1 | REPEATED, 5, 1, b"\x83\x86\x84\x90"),
            step(1, 4, 3, post),
            step(3, 0, 3, &[0, 0, 0, 8]),
            call(7, 0, 0, 100),
            step(0, 0, 3, b"late"),
            step(REPEATED, 0, 5, &[7; 200]),
        ],
        &[step(1, 4, 1, post), step(2, 0, 1, &[0, 0, 0, 1, 0])],
    ];
    let open = call(4, 1, 0, 1);
    let clients: [&[Vec<u8>]; 3] = [
        &[
            open.clone(),
            open.clone(),
            step(1, 4, 1, status),
            step(0, 0, 1, b"\0\0\0\0\x01a"),
            step(1, 5, 1, trailers),
            step(1, 5, 3, b"\x88\xbe"),
        ],
        &[
            call(4, 0, 0, 1),
            call(1, 0, 1, 255),
            step(8, 0, 1, &[0, 0, 100, 0]),
            step(3, 0, 1, &[0, 0, 0, 7]),
            call(6, 0, 0, 0),
        ],
        &[
            open.clone(),
            open.clone(),
            open,
            step(7, 0, 0, b"\0\0\0\x01\0\0\0\0bye"),
            step(1, 5, 1, status),
        ],
    ];
    let servers = servers.iter().map(|steps| (0, steps));
    let clients = clients.iter().map(|steps| (1, steps));
    let seed = |(role, steps): (u8, &&[Vec<u8>])| [&[role, 4], &steps.concat()[..]].concat();
    servers.chain(clients).map(seed).collect()
}
