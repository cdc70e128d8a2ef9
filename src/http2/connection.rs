//! One connection: its state, its settings, and what it reports.

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use super::decoder::Decoder;
use super::encoder::Encoder;
use super::fields::Fields;
use super::frame::{self, PREFACE, Reason, flag, kind, setting};
use super::patience::{Allowance, PingRule, Rate};
use super::stream::{Stream, Streams};

/// Initial size of all windows, until settings and updates change them.
pub(crate) const WINDOW_BYTES: u32 = 65_535;
/// Largest window.
pub(crate) const WINDOW_BYTES_MAX: i64 = 0x7fff_ffff;
/// Largest number of a stream.
pub(crate) const STREAM_MAX: u32 = 0x7fff_ffff;

/// Settings of a connection.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Streams that the peer may have open.
    pub streams_max: u32,
    /// Bytes that the peer may send on a stream before they are released.
    pub stream_window_bytes: u32,
    /// Bytes that the peer may send on all streams before this side has taken them from the socket.
    pub connection_window_bytes: u32,
    /// Largest list of fields, as HTTP/2 counts it.
    pub header_list_bytes_max: u32,
    /// Least time between two pings of a client, by gRPC's rule. Zero turns the rule off: pings then count as frames
    /// without effect.
    pub ping_interval_min: Duration,
    /// Streams that the peer may reset before their response has begun.
    pub resets: Rate,
    /// Errors of the peer that end only their stream.
    pub errors: Rate,
    /// Frames of the peer without effect, such as empty data.
    pub idle_frames: Rate,
    /// Seed for the table of streams.
    pub seed: u64,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            streams_max: 128,
            stream_window_bytes: WINDOW_BYTES,
            connection_window_bytes: WINDOW_BYTES,
            header_list_bytes_max: 64 << 10,
            ping_interval_min: Duration::ZERO,
            resets: Rate {
                burst: 16_384,
                per_second: 4_096,
            },
            errors: Rate {
                burst: 1_024,
                per_second: 64,
            },
            idle_frames: Rate {
                burst: 8_192,
                per_second: 1_024,
            },
            seed: 0,
        }
    }
}

/// Event of a connection. The token is the number that the program has given to the stream, 0 at first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event<'a, F> {
    /// Begin of a request, or of a response.
    Head {
        stream: u32,
        token: u64,
        fields: F,
        /// Set if nothing follows.
        end: bool,
    },
    /// Part of a body. Its bytes stay counted in the window of the stream until [`Connection::release`].
    Data {
        stream: u32,
        token: u64,
        data: &'a [u8],
        end: bool,
    },
    /// End of a request or response with further fields.
    Trailers { stream: u32, token: u64, fields: F },
    /// End of a stream before its time. [`Reason::REFUSED_STREAM`] says that the peer has not looked at the request.
    Reset {
        stream: u32,
        token: u64,
        reason: Reason,
    },
}

/// End of a connection, because the peer has broken the protocol or a limit. The frame that tells the peer is the last
/// of [`Connection::output`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}: {text}")]
pub struct Closed {
    pub reason: Reason,
    pub text: &'static str,
}

impl Closed {
    pub(crate) fn protocol(text: &'static str) -> Closed {
        Closed {
            reason: Reason::PROTOCOL_ERROR,
            text,
        }
    }

    /// Error for a peer that causes too much work.
    pub(crate) fn excessive_load(text: &'static str) -> Closed {
        Closed {
            reason: Reason::ENHANCE_YOUR_CALM,
            text,
        }
    }
}

/// Why a connection opens no further streams.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Farewell {
    /// Anything but [`Reason::NO_ERROR`] also ends the open streams.
    pub reason: Reason,
    pub text: String,
}

impl fmt::Display for Farewell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.reason)?;
        if !self.text.is_empty() {
            write!(f, " {}", self.text)?;
        }
        Ok(())
    }
}

/// Progress of a connection, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// The preface of the client is missing.
    Preface,
    /// The first settings of the peer are missing.
    Settings,
    Open,
    /// The peer was asked to open no further streams, and may not know yet.
    Finishing,
    /// Further streams are ignored.
    Finished,
    /// No frame is handled any more.
    Closed,
}

/// Connection as one of its sides sees it. `F` is what the program keeps of a list of fields.
#[derive(Debug)]
pub struct Connection<F> {
    pub(crate) is_server: bool,
    pub(crate) phase: Phase,
    pub(crate) settings: Settings,
    /// Window of a new stream as it was last announced. The largest one so far is in `settings`, and is enforced.
    pub(crate) stream_window_bytes: u32,
    /// Set once the peer has acknowledged the settings. Until then it may fill the initial windows.
    pub(crate) is_acknowledged: bool,
    pub(crate) decoder: Decoder<F>,
    pub(crate) encoder: Encoder,
    pub(crate) streams: Streams,
    /// Incomplete list of fields.
    pub(crate) block: Option<Block>,
    /// Frames to send.
    pub(crate) out: Vec<u8>,
    /// Highest stream that the client has opened.
    pub(crate) last_stream: u32,
    pub(crate) send_window: i64,
    pub(crate) receive_window: i64,
    /// Received bytes that the peer does not know to be taken.
    pub(crate) taken: u32,
    /// Resets that are not reported yet.
    pub(crate) resets: VecDeque<(u32, u64, Reason)>,
    pub(crate) peer_window_bytes: i64,
    pub(crate) peer_payload_bytes_max: usize,
    pub(crate) peer_streams_max: usize,
    /// Set if no stream is wanted, and the peer has not introduced itself yet.
    pub(crate) finishes_early: bool,
    /// Reason why no further stream can be opened.
    pub(crate) farewell: Option<Farewell>,
    pub(crate) ping_rule: PingRule,
    /// Set from a [`Connection::probe`] until its response.
    pub(crate) awaits_pong: bool,
    pub(crate) has_pong: bool,
    /// Set if a stream was sent something since the last ping of the peer.
    pub(crate) responded: bool,
    /// Set if a stream was sent something between the peer's last two pings.
    pub(crate) had_responded: bool,
    pub(crate) resets_left: Allowance,
    pub(crate) errors_left: Allowance,
    pub(crate) idle_frames_left: Allowance,
}

/// Incomplete list of fields.
#[derive(Debug)]
pub(crate) struct Block {
    pub(crate) stream: u32,
    /// Set if the list is the last of its stream.
    pub(crate) end: bool,
    /// Set if the stream's priority is invalid.
    pub(crate) depends_on_itself: bool,
    pub(crate) bytes: Vec<u8>,
}

impl<F: Fields> Connection<F> {
    /// Creates the server's side. Its first input is the client's preface.
    #[must_use]
    pub fn server(settings: Settings, now: Duration) -> Connection<F> {
        let mut connection = Connection::new(settings, now, true);
        let Settings {
            streams_max,
            stream_window_bytes,
            header_list_bytes_max,
            ..
        } = connection.settings;
        frame::put_settings(
            &mut connection.out,
            &[
                (setting::MAX_CONCURRENT_STREAMS, streams_max),
                (setting::INITIAL_WINDOW_SIZE, stream_window_bytes),
                (setting::MAX_HEADER_LIST_SIZE, header_list_bytes_max),
            ],
        );
        connection.put_connection_window();
        connection
    }

    /// Creates the client's side.
    #[must_use]
    pub fn client(settings: Settings, now: Duration) -> Connection<F> {
        let mut connection = Connection::new(settings, now, false);
        connection.phase = Phase::Settings;
        connection.out.extend_from_slice(PREFACE);
        let window = connection.settings.stream_window_bytes;
        frame::put_settings(
            &mut connection.out,
            &[
                (setting::ENABLE_PUSH, 0),
                (setting::INITIAL_WINDOW_SIZE, window),
            ],
        );
        connection.put_connection_window();
        connection
    }

    fn new(settings: Settings, now: Duration, is_server: bool) -> Connection<F> {
        Connection {
            is_server,
            phase: Phase::Preface,
            stream_window_bytes: settings.stream_window_bytes,
            is_acknowledged: false,
            decoder: Decoder::new(settings.header_list_bytes_max as usize),
            encoder: Encoder::new(),
            streams: Streams::new(settings.seed),
            block: None,
            out: Vec::new(),
            last_stream: 0,
            send_window: i64::from(WINDOW_BYTES),
            receive_window: i64::from(WINDOW_BYTES.max(settings.connection_window_bytes)),
            taken: 0,
            resets: VecDeque::new(),
            peer_window_bytes: i64::from(WINDOW_BYTES),
            peer_payload_bytes_max: frame::PAYLOAD_BYTES_MAX,
            peer_streams_max: usize::MAX,
            finishes_early: false,
            farewell: None,
            ping_rule: PingRule::default(),
            awaits_pong: false,
            has_pong: false,
            responded: false,
            had_responded: false,
            resets_left: Allowance::new(settings.resets, now),
            errors_left: Allowance::new(settings.errors, now),
            idle_frames_left: Allowance::new(settings.idle_frames, now),
            settings,
        }
    }

    fn put_connection_window(&mut self) {
        let more = self
            .settings
            .connection_window_bytes
            .saturating_sub(WINDOW_BYTES);
        if more > 0 {
            frame::put_number(&mut self.out, kind::WINDOW_UPDATE, 0, more);
        }
    }

    /// Frees the room that many streams have left behind.
    pub fn shrink(&mut self) {
        self.streams.open.shrink_to_fit();
        self.streams.writable.shrink_to_fit();
        self.resets.shrink_to_fit();
    }

    /// Returns the bytes to send. The caller removes those that it has sent.
    pub fn output(&mut self) -> &mut Vec<u8> {
        &mut self.out
    }

    /// Returns whether the peer has sent its settings, and so speaks HTTP/2.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.phase > Phase::Settings
    }

    /// Returns the number of bytes in [`Connection::output`].
    #[must_use]
    pub fn unsent_bytes(&self) -> usize {
        self.out.len()
    }

    /// Returns the number of open streams.
    #[must_use]
    pub fn stream_count(&self) -> usize {
        self.streams.open.len()
    }

    /// Returns why no further stream can ever be opened: the last words of the peer, or that all numbers are used up.
    #[must_use]
    pub fn farewell(&self) -> Option<&Farewell> {
        self.farewell.as_ref()
    }

    /// Asks the peer to open no further streams. Those that are open go on.
    pub fn finish(&mut self) {
        if self.phase < Phase::Open {
            self.finishes_early = true;
        } else if self.phase < Phase::Finishing {
            // The response to the ping says that the peer has read the request before it.
            frame::put_goaway(&mut self.out, STREAM_MAX, Reason::NO_ERROR, "");
            frame::put_header(&mut self.out, 8, kind::PING, 0, 0);
            self.out.extend_from_slice(&LAST_PING);
            self.phase = Phase::Finishing;
        }
    }

    /// Returns whether all streams have ended after [`Connection::finish`], and no further one can begin.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        let is_done = |stream: &Stream| self.is_server && stream.sent_end;
        self.phase >= Phase::Finished && self.streams.open.values().all(is_done)
    }

    /// Returns whether the output is nothing but the response to a ping that has followed data. gRPC's clients measure
    /// the bandwidth with such pings, and do not wait for them.
    #[must_use]
    pub fn has_only_a_measuring_pong(&self) -> bool {
        self.had_responded
            && self.out.len() == frame::HEADER_BYTES + 8
            && self.out[3..5] == [kind::PING, flag::ACK]
    }

    /// Sends a ping. Any received byte shows that the peer is there, so its response is not reported.
    pub fn ping(&mut self) {
        frame::put_header(&mut self.out, 8, kind::PING, 0, 0);
        self.out.extend_from_slice(&[0; 8]);
    }

    /// Sends a ping, unless the last one has no response yet.
    pub fn probe(&mut self) {
        if !std::mem::replace(&mut self.awaits_pong, true) {
            self.ping();
        }
    }

    #[must_use]
    pub fn awaits_pong(&self) -> bool {
        self.awaits_pong
    }

    /// Returns whether a ping has got its response since the last call.
    pub fn take_pong(&mut self) -> bool {
        std::mem::take(&mut self.has_pong)
    }

    /// Ends all streams after the loss of the connection. Returns them with their tokens, oldest first.
    pub fn abandon(&mut self) -> Vec<(u32, u64)> {
        let streams = self.streams.open.drain();
        let mut streams: Vec<_> = streams.map(|(id, stream)| (id, stream.token)).collect();
        streams.sort_unstable();
        streams
    }

    /// Ends the connection with a last frame.
    pub fn close(&mut self, reason: Reason, text: &str) {
        if self.phase < Phase::Closed {
            frame::put_goaway(&mut self.out, self.last_stream, reason, text);
            self.phase = Phase::Closed;
        }
    }
}

/// Content of the ping that ends [`Phase::Finishing`].
pub(crate) const LAST_PING: [u8; 8] = *b"finished";
