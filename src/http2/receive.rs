//! Received frames, one function for each kind.

use std::time::Duration;

use super::connection::{
    Block, Closed, Connection, Event, Farewell, LAST_PING, Phase, WINDOW_BYTES, WINDOW_BYTES_MAX,
};
use super::fields::{Fields, List, Role};
use super::frame::{self, Frame, PREFACE, Reason, flag, kind, setting};
use super::stream::Ending;

/// A change of the initial window counts as one idle frame for each group of this many open streams.
const STREAMS_PER_IDLE_FRAME: usize = 256;

/// Result of a frame.
type Handled<'a, F> = Result<Option<Event<'a, F>>, Closed>;

/// Payload below which a CONTINUATION counts as a frame without effect.
const SMALL_BLOCK_BYTES: usize = 1_024;

/// Bytes of a GOAWAY's debug data that a client keeps for its error messages. Servers send a few words.
const FAREWELL_BYTES_MAX: usize = 256;

impl<F: Fields> Connection<F> {
    /// Handles whole frames at the front of `input`, up to the first one that the program must know of. Removes from
    /// `input` what was handled. `None`: the rest is incomplete.
    ///
    /// # Errors
    /// The connection is over. The caller sends the output and closes the socket.
    pub fn poll<'a>(&mut self, input: &mut &'a [u8], now: Duration) -> Handled<'a, F> {
        if let Some(reset) = self.next_reset() {
            return Ok(Some(reset));
        }
        let handled = self.handle(input, now);
        if let Err(closed) = handled {
            self.close(closed.reason, closed.text);
        }
        handled
    }

    fn handle<'a>(&mut self, input: &mut &'a [u8], now: Duration) -> Handled<'a, F> {
        if self.phase == Phase::Preface {
            let compared = input.len().min(PREFACE.len());
            if input[..compared] != PREFACE[..compared] {
                return Err(Closed::protocol("invalid preface"));
            }
            if compared < PREFACE.len() {
                return Ok(None);
            }
            *input = &input[compared..];
            self.phase = Phase::Settings;
        }
        while self.phase < Phase::Closed {
            let frame = Frame::take(input).map_err(|frame::TooLarge| Closed {
                reason: Reason::FRAME_SIZE_ERROR,
                text: "frame too large",
            })?;
            let Some(frame) = frame else {
                return Ok(None);
            };
            let event = self.frame(&frame, now)?;
            if event.is_some() {
                return Ok(event);
            }
        }
        *input = &[];
        Ok(None)
    }

    fn frame<'a>(&mut self, frame: &Frame<'a>, now: Duration) -> Handled<'a, F> {
        if let Some(block) = &self.block
            && (frame.kind != kind::CONTINUATION || frame.stream != block.stream)
        {
            return Err(Closed::protocol("frame inside a header block"));
        }
        if self.phase == Phase::Settings && frame.kind != kind::SETTINGS {
            return Err(Closed::protocol("the first frame is not SETTINGS"));
        }
        let needs_stream = matches!(
            frame.kind,
            kind::DATA | kind::HEADERS | kind::PRIORITY | kind::RST_STREAM | kind::CONTINUATION
        );
        let needs_connection = matches!(frame.kind, kind::SETTINGS | kind::PING | kind::GOAWAY);
        if needs_stream && frame.stream == 0 || needs_connection && frame.stream != 0 {
            return Err(Closed::protocol("frame on an invalid stream"));
        }
        match frame.kind {
            kind::DATA => self.data(frame, now),
            kind::HEADERS => self.headers(frame, now),
            kind::CONTINUATION => self.continuation(frame, now),
            kind::RST_STREAM => self.rst_stream(frame, now),
            kind::WINDOW_UPDATE => self.window_update(frame, now),
            kind::SETTINGS => self.peer_settings(frame, now).map(|()| None),
            kind::PING => self.peer_ping(frame, now).map(|()| None),
            kind::GOAWAY => self.goaway(frame),
            kind::PUSH_PROMISE => Err(Closed::protocol("PUSH_PROMISE is not allowed")),
            kind::PRIORITY if frame.payload.len() != 5 => Err(wrong_size()),
            kind::PRIORITY if depends_on(frame.payload, frame.stream) => {
                self.fail_stream(frame.stream, Reason::PROTOCOL_ERROR, now)
            }
            // Priorities, and kinds of later versions.
            _ => self.count_idle_frame(now).map(|()| None),
        }
    }

    fn data<'a>(&mut self, frame: &Frame<'a>, now: Duration) -> Handled<'a, F> {
        let size = frame.payload.len();
        self.receive_window -= size as i64;
        if self.receive_window < 0 {
            return Err(Closed {
                reason: Reason::FLOW_CONTROL_ERROR,
                text: "data beyond the window",
            });
        }
        self.taken += size as u32;
        if self.taken >= self.settings.connection_window_bytes / 2 {
            self.receive_window += i64::from(self.taken);
            let taken = std::mem::take(&mut self.taken);
            frame::put_number(&mut self.out, kind::WINDOW_UPDATE, 0, taken);
        }
        let data = frame
            .unpadded()
            .ok_or(Closed::protocol("padding larger than its frame"))?;
        let end = frame.has(flag::END_STREAM);
        let id = frame.stream;
        let Some(stream) = self.streams.open.get_mut(&id) else {
            return self.late_data(id, data.is_empty(), now);
        };
        stream.receive_window -= size as i64;
        // After an early response, curl ends its request short of the announced length.
        let must_be_whole = end && !(self.is_server && stream.sent_end);
        let error = if stream.received_end {
            Some(Reason::STREAM_CLOSED)
        } else if stream.receive_window < 0 {
            Some(Reason::FLOW_CONTROL_ERROR)
        } else if !stream.take_body(data.len(), must_be_whole) {
            Some(Reason::PROTOCOL_ERROR)
        } else {
            None
        };
        if let Some(reason) = error {
            return self.fail_stream(id, reason, now);
        }
        stream.received_end = end;
        let (token, sent_end) = (stream.token, stream.sent_end);
        if size > data.len() {
            self.release(id, size - data.len());
        }
        if end {
            self.end_receiving(id, sent_end);
        } else if data.is_empty() {
            self.count_idle_frame(now)?;
            return Ok(None);
        }
        let event = Event::Data {
            stream: id,
            token,
            data,
            end,
        };
        Ok(self.reported(event, sent_end))
    }

    /// Returns the event of a stream, unless the program does not know the stream any more. That is so on a server after
    /// the end of the response.
    fn reported<'a>(&self, event: Event<'a, F>, sent_end: bool) -> Option<Event<'a, F>> {
        (!self.is_server || !sent_end).then_some(event)
    }

    /// Ends a stream after its last received frame, if that is possible now.
    fn end_receiving(&mut self, id: u32, sent_end: bool) {
        if sent_end {
            self.streams.close(id, Ending::Regular);
        } else if !self.is_server {
            // The response is complete, so the rest of the request is of no use.
            self.reset(id, Reason::CANCEL);
        }
    }

    /// Handles DATA for a stream that is not open.
    fn late_data<'a>(&mut self, id: u32, is_empty: bool, now: Duration) -> Handled<'a, F> {
        if self.is_idle(id) {
            return Err(Closed::protocol("data on an idle stream"));
        }
        // The peer sends a whole window before it learns of a reset.
        let was_reset = self.streams.ending(id) == Some(Ending::Reset);
        if is_empty || !was_reset {
            self.count_idle_frame(now)?;
        }
        if !was_reset {
            frame::put_number(&mut self.out, kind::RST_STREAM, id, Reason::STREAM_CLOSED.0);
        }
        Ok(None)
    }

    /// Returns whether no frame can have belonged to this stream so far.
    fn is_idle(&self, id: u32) -> bool {
        id > self.last_stream || id.is_multiple_of(2)
    }

    fn headers<'a>(&mut self, frame: &Frame<'a>, now: Duration) -> Handled<'a, F> {
        let malformed = Closed::protocol("padding or priority larger than its frame");
        let mut bytes = frame.unpadded().ok_or(malformed)?;
        let mut depends_on_itself = false;
        if frame.has(flag::PRIORITY) {
            let (priority, rest) = bytes.split_at_checked(5).ok_or(malformed)?;
            depends_on_itself = depends_on(priority, frame.stream);
            bytes = rest;
        }
        let block = Block {
            stream: frame.stream,
            end: frame.has(flag::END_STREAM),
            depends_on_itself,
            bytes: Vec::new(),
        };
        if frame.has(flag::END_HEADERS) {
            return self.fields(&block, bytes, now);
        }
        self.block = Some(Block {
            bytes: bytes.to_vec(),
            ..block
        });
        Ok(None)
    }

    fn continuation<'a>(&mut self, frame: &Frame<'a>, now: Duration) -> Handled<'a, F> {
        let Some(mut block) = self.block.take() else {
            return Err(Closed::protocol("CONTINUATION without HEADERS"));
        };
        block.bytes.extend_from_slice(frame.payload);
        // A list that is somewhat too large costs only its stream.
        if block.bytes.len() > 2 * self.settings.header_list_bytes_max as usize {
            return Err(Closed::excessive_load("header block too large"));
        }
        if frame.has(flag::END_HEADERS) {
            let bytes = std::mem::take(&mut block.bytes);
            return self.fields(&block, &bytes, now);
        }
        self.block = Some(block);
        if frame.payload.len() < SMALL_BLOCK_BYTES {
            self.count_idle_frame(now)?;
        }
        Ok(None)
    }

    /// Handles a complete list of fields.
    fn fields<'a>(&mut self, block: &Block, bytes: &[u8], now: Duration) -> Handled<'a, F> {
        let list = self.decoder.decode(bytes).map_err(|_| Closed {
            reason: Reason::COMPRESSION_ERROR,
            text: "invalid header block",
        })?;
        let id = block.stream;
        let is_too_large = list.bytes > self.settings.header_list_bytes_max as usize;
        let Some(stream) = self.streams.open.get_mut(&id) else {
            if !self.is_server {
                return match self.is_idle(id) {
                    true => Err(Closed::protocol("response on an idle stream")),
                    false => Ok(None),
                };
            }
            return self.request(block, list, is_too_large, now);
        };
        let is_head = !stream.has_head;
        let role = if is_head {
            Role::Response
        } else {
            Role::Trailers
        };
        let is_informational = is_head && list.is_informational();
        // Trailers end their stream, and what precedes a response does not.
        let end_fits = match role {
            Role::Trailers => block.end && stream.take_body(0, true),
            _ => !(is_informational && block.end),
        };
        let error = if stream.received_end {
            Some(Reason::STREAM_CLOSED)
        } else if is_too_large {
            Some(Reason::ENHANCE_YOUR_CALM)
        } else if !list.suits(role) || !end_fits {
            Some(Reason::PROTOCOL_ERROR)
        } else {
            None
        };
        if let Some(reason) = error {
            return self.fail_stream(id, reason, now);
        }
        if is_informational {
            return Ok(None);
        }
        stream.has_head = true;
        stream.received_end = block.end;
        let (token, sent_end) = (stream.token, stream.sent_end);
        if block.end {
            self.end_receiving(id, sent_end);
        }
        let (stream, fields) = (id, list.fields);
        let event = if is_head {
            Event::Head {
                stream,
                token,
                fields,
                end: block.end,
            }
        } else {
            Event::Trailers {
                stream,
                token,
                fields,
            }
        };
        Ok(self.reported(event, sent_end))
    }

    /// Handles the fields of a stream that is not open: a new request, if all is well.
    fn request<'a>(
        &mut self,
        block: &Block,
        list: List<F>,
        is_too_large: bool,
        now: Duration,
    ) -> Handled<'a, F> {
        let id = block.stream;
        if id.is_multiple_of(2) {
            return Err(Closed::protocol("request on a stream of the server"));
        }
        if id <= self.last_stream {
            return match self.streams.ending(id) {
                Some(Ending::Reset) => self.count_idle_frame(now).map(|()| None),
                Some(Ending::Regular) => Err(Closed {
                    reason: Reason::STREAM_CLOSED,
                    text: "request on a closed stream",
                }),
                None => Err(Closed::protocol("streams in the wrong order")),
            };
        }
        self.last_stream = id;
        let mut stream = self.new_stream(0);
        stream.has_head = true;
        stream.received_end = block.end;
        stream.body_left = list.body_bytes;
        let is_full = self.streams.open.len() >= self.settings.streams_max as usize;
        let error = if is_full || self.phase >= Phase::Finished {
            Some(Reason::REFUSED_STREAM)
        } else if is_too_large {
            Some(Reason::ENHANCE_YOUR_CALM)
        } else if block.depends_on_itself
            || !list.suits(Role::Request)
            || block.end && !stream.take_body(0, true)
        {
            Some(Reason::PROTOCOL_ERROR)
        } else {
            None
        };
        if let Some(reason) = error {
            return self.fail_stream(id, reason, now);
        }
        self.streams.open.insert(id, stream);
        Ok(Some(Event::Head {
            stream: id,
            token: 0,
            fields: list.fields,
            end: block.end,
        }))
    }

    fn rst_stream<'a>(&mut self, frame: &Frame<'a>, now: Duration) -> Handled<'a, F> {
        let reason = Reason(frame.number().ok_or(wrong_size())?);
        if self.is_idle(frame.stream) {
            return Err(Closed::protocol("RST_STREAM on an idle stream"));
        }
        // A reset after the response has begun is how clients end a stream, such as one for a single lease renewal.
        let open = self.streams.open.get(&frame.stream);
        let wastes_work = open.is_some_and(|stream| !stream.sent_head);
        if self.is_server && wastes_work && !self.resets_left.spend(now) {
            return Err(Closed::excessive_load("too_many_resets"));
        }
        let stream = self.streams.close(frame.stream, Ending::Regular);
        if stream.is_none() {
            self.streams.remember(frame.stream, Ending::Regular);
        }
        Ok(stream.and_then(|stream| {
            let event = Event::Reset {
                stream: frame.stream,
                token: stream.token,
                reason,
            };
            self.reported(event, stream.sent_end)
        }))
    }

    fn window_update<'a>(&mut self, frame: &Frame<'a>, now: Duration) -> Handled<'a, F> {
        let more = i64::from(frame.number().ok_or(wrong_size())? & 0x7fff_ffff);
        if frame.stream == 0 {
            self.send_window += more;
            if more == 0 {
                return Err(Closed::protocol("WINDOW_UPDATE of 0"));
            }
            if self.send_window > WINDOW_BYTES_MAX {
                return Err(window_too_large());
            }
            return Ok(None);
        }
        if self.is_idle(frame.stream) {
            return Err(Closed::protocol("WINDOW_UPDATE on an idle stream"));
        }
        let Some(stream) = self.streams.open.get_mut(&frame.stream) else {
            return match more {
                0 => self.fail_stream(frame.stream, Reason::PROTOCOL_ERROR, now),
                // The update has crossed the end of its response. It costs no more than one for the connection.
                _ => Ok(None),
            };
        };
        let was_closed = stream.send_window <= 0;
        stream.send_window += more;
        let error = if more == 0 {
            Some(Reason::PROTOCOL_ERROR)
        } else if stream.send_window > WINDOW_BYTES_MAX {
            Some(Reason::FLOW_CONTROL_ERROR)
        } else {
            None
        };
        if let Some(reason) = error {
            return self.fail_stream(frame.stream, reason, now);
        }
        if was_closed && stream.becomes_writable() {
            self.streams.writable.push_back(frame.stream);
        }
        Ok(None)
    }

    fn peer_settings(&mut self, frame: &Frame<'_>, now: Duration) -> Result<(), Closed> {
        if frame.has(flag::ACK) {
            if !frame.payload.is_empty() {
                return Err(wrong_size());
            }
            self.settings_acknowledged();
            return self.count_idle_frame(now);
        }
        let (settings, rest) = frame.payload.as_chunks::<6>();
        if !rest.is_empty() {
            return Err(wrong_size());
        }
        let mut window_bytes = None;
        for &[a, b, value @ ..] in settings {
            let value = u32::from_be_bytes(value);
            match u16::from_be_bytes([a, b]) {
                setting::HEADER_TABLE_SIZE => self.encoder.limit_table(value as usize),
                setting::ENABLE_PUSH if value > 1 || !self.is_server && value > 0 => {
                    return Err(Closed::protocol("invalid SETTINGS_ENABLE_PUSH"));
                }
                setting::MAX_CONCURRENT_STREAMS => self.peer_streams_max = value as usize,
                setting::INITIAL_WINDOW_SIZE if i64::from(value) > WINDOW_BYTES_MAX => {
                    return Err(window_too_large());
                }
                setting::INITIAL_WINDOW_SIZE => window_bytes = Some(i64::from(value)),
                setting::MAX_FRAME_SIZE if !(1 << 14..1 << 24).contains(&value) => {
                    return Err(Closed::protocol("invalid SETTINGS_MAX_FRAME_SIZE"));
                }
                setting::MAX_FRAME_SIZE => self.peer_payload_bytes_max = value as usize,
                _ => {}
            }
        }
        // Only the last of several sizes counts, because each takes a look at all streams.
        if let Some(window_bytes) = window_bytes {
            for _ in 0..self.streams.open.len() / STREAMS_PER_IDLE_FRAME {
                self.count_idle_frame(now)?;
            }
            self.change_windows(window_bytes)?;
        }
        frame::put_header(&mut self.out, 0, kind::SETTINGS, flag::ACK, 0);
        if self.phase == Phase::Settings {
            self.phase = Phase::Open;
            if self.finishes_early {
                self.finish();
            }
        }
        self.count_idle_frame(now)
    }

    /// Reduces the windows of the streams that began with more than the settings allow.
    fn settings_acknowledged(&mut self) {
        if !std::mem::replace(&mut self.is_acknowledged, true) {
            let excess = WINDOW_BYTES.saturating_sub(self.settings.stream_window_bytes);
            for stream in self.streams.open.values_mut() {
                stream.receive_window -= i64::from(excess);
            }
        }
    }

    /// Changes the windows of all streams to the peer's new initial size.
    fn change_windows(&mut self, window_bytes: i64) -> Result<(), Closed> {
        let more = window_bytes - std::mem::replace(&mut self.peer_window_bytes, window_bytes);
        for (id, stream) in &mut self.streams.open {
            let was_closed = stream.send_window <= 0;
            stream.send_window += more;
            if stream.send_window > WINDOW_BYTES_MAX {
                return Err(window_too_large());
            }
            if was_closed && stream.becomes_writable() {
                self.streams.writable.push_back(*id);
            }
        }
        Ok(())
    }

    fn peer_ping(&mut self, frame: &Frame<'_>, now: Duration) -> Result<(), Closed> {
        if frame.payload.len() != 8 {
            return Err(wrong_size());
        }
        if frame.has(flag::ACK) {
            (self.awaits_pong, self.has_pong) = (false, true);
            if self.phase == Phase::Finishing && frame.payload == LAST_PING {
                frame::put_goaway(&mut self.out, self.last_stream, Reason::NO_ERROR, "");
                self.phase = Phase::Finished;
            }
            return Ok(());
        }
        let responded = std::mem::take(&mut self.responded);
        self.had_responded = responded;
        let has_streams = !self.streams.open.is_empty();
        let interval_min = self.settings.ping_interval_min;
        if self.is_server && interval_min.is_zero() {
            if !responded {
                self.count_idle_frame(now)?;
            }
        } else if self.is_server
            && !self
                .ping_rule
                .allows(now, interval_min, has_streams, responded)
        {
            // gRPC's clients know this text, and ping less.
            return Err(Closed::excessive_load("too_many_pings"));
        }
        frame::put_header(&mut self.out, 8, kind::PING, flag::ACK, 0);
        self.out.extend_from_slice(frame.payload);
        Ok(())
    }

    fn goaway<'a>(&mut self, frame: &Frame<'a>) -> Handled<'a, F> {
        let Some((&[a, b, c, d, reason @ ..], text)) = frame.payload.split_first_chunk::<8>()
        else {
            return Err(wrong_size());
        };
        if self.is_server {
            return Ok(None);
        }
        let text = &text[..text.len().min(FAREWELL_BYTES_MAX)];
        self.farewell = Some(Farewell {
            reason: Reason(u32::from_be_bytes(reason)),
            text: String::from_utf8_lossy(text).into_owned(),
        });
        // The peer has not looked at later streams.
        let last = u32::from_be_bytes([a, b, c, d]) & 0x7fff_ffff;
        let mut refused: Vec<u32> = self
            .streams
            .open
            .keys()
            .copied()
            .filter(|id| *id > last)
            .collect();
        refused.sort_unstable();
        for id in refused {
            if let Some(stream) = self.streams.close(id, Ending::Regular) {
                self.resets
                    .push_back((id, stream.token, Reason::REFUSED_STREAM));
            }
        }
        Ok(self.next_reset())
    }

    fn next_reset<'a>(&mut self) -> Option<Event<'a, F>> {
        let (stream, token, reason) = self.resets.pop_front()?;
        Some(Event::Reset {
            stream,
            token,
            reason,
        })
    }

    /// Resets a stream because of an error of the peer.
    fn fail_stream<'a>(&mut self, id: u32, reason: Reason, now: Duration) -> Handled<'a, F> {
        if !self.errors_left.spend(now) {
            return Err(Closed::excessive_load("too many errors"));
        }
        frame::put_number(&mut self.out, kind::RST_STREAM, id, reason.0);
        match self.streams.close(id, Ending::Reset) {
            Some(stream) => {
                let event = Event::Reset {
                    stream: id,
                    token: stream.token,
                    reason,
                };
                Ok(self.reported(event, stream.sent_end))
            }
            None => {
                self.streams.remember(id, Ending::Reset);
                Ok(None)
            }
        }
    }

    fn count_idle_frame(&mut self, now: Duration) -> Result<(), Closed> {
        if self.idle_frames_left.spend(now) {
            return Ok(());
        }
        Err(Closed::excessive_load("too many frames without effect"))
    }
}

/// Returns whether a priority names the stream that it belongs to.
fn depends_on(priority: &[u8], stream: u32) -> bool {
    let parent = priority
        .first_chunk()
        .map(|parent| u32::from_be_bytes(*parent));
    parent.is_some_and(|parent| parent & 0x7fff_ffff == stream)
}

fn wrong_size() -> Closed {
    Closed {
        reason: Reason::FRAME_SIZE_ERROR,
        text: "frame of a wrong size",
    }
}

fn window_too_large() -> Closed {
    Closed {
        reason: Reason::FLOW_CONTROL_ERROR,
        text: "window too large",
    }
}
