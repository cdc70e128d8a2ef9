//! Calls of the program that send something on a stream.

use super::connection::{Connection, Farewell, Phase, STREAM_MAX, WINDOW_BYTES};
use super::encoder::Head;
use super::fields::Fields;
use super::frame::{self, HEADER_BYTES, PAYLOAD_BYTES_MAX, Reason, flag, kind};
use super::stream::{Ending, Stream};

/// Largest payload of a sent frame, even if the peer accepts more.
const SENT_PAYLOAD_BYTES_MAX: usize = 64 * 1024;

impl<F: Fields> Connection<F> {
    /// Opens a stream with a request. `end` is set if it has no body. Returns `None` if the peer takes no further
    /// stream now.
    pub fn open(&mut self, head: &Head<'_>, end: bool, token: u64) -> Option<u32> {
        debug_assert!(!self.is_server, "a server opens no streams");
        if !self.may_open() {
            return None;
        }
        let id = if self.last_stream == 0 {
            1
        } else {
            self.last_stream + 2
        };
        self.last_stream = id;
        if id >= STREAM_MAX - 2 {
            self.farewell = Some(Farewell {
                reason: Reason::NO_ERROR,
                text: "all streams are used up".into(),
            });
        }
        let stream = Stream {
            sent_end: end,
            ..self.new_stream(token)
        };
        self.streams.open.insert(id, stream);
        self.put_head(id, head, end);
        Some(id)
    }

    /// Returns whether [`Connection::open`] would open a stream.
    #[must_use]
    pub fn may_open(&self) -> bool {
        self.farewell.is_none()
            && self.phase < Phase::Finishing
            && self.streams.open.len() < self.peer_streams_max
    }

    pub(crate) fn new_stream(&self, token: u64) -> Stream {
        let mut receive_window = self.settings.stream_window_bytes;
        if !self.is_acknowledged {
            receive_window = receive_window.max(WINDOW_BYTES);
        }
        Stream {
            token,
            send_window: self.peer_window_bytes,
            receive_window: receive_window.into(),
            released: 0,
            body_left: None,
            has_head: false,
            received_end: false,
            sent_head: false,
            sent_end: false,
            waits: false,
            is_queued: false,
        }
    }

    /// Gives a stream the number that its events have from now on.
    pub fn set_token(&mut self, id: u32, token: u64) {
        if let Some(stream) = self.streams.open.get_mut(&id) {
            stream.token = token;
        }
    }

    /// Sends the begin of a response, or the last fields of a stream if `end` is set. Does nothing if the stream has
    /// ended.
    pub fn send_head(&mut self, id: u32, head: &Head<'_>, end: bool) {
        let stream = self.streams.open.get_mut(&id);
        if let Some(stream) = stream.filter(|stream| !stream.sent_end) {
            stream.sent_head = true;
            stream.sent_end = end;
            stream.waits &= !end;
            let received_end = stream.received_end;
            self.put_head(id, head, end);
            if end {
                self.end_sending(id, received_end);
            }
        }
    }

    fn put_head(&mut self, id: u32, head: &Head<'_>, end: bool) {
        self.responded = true;
        let start = self.out.len();
        let end_flag = if end { flag::END_STREAM } else { 0 };
        let flags = flag::END_HEADERS | end_flag;
        frame::put_header(&mut self.out, 0, kind::HEADERS, flags, id);
        self.encoder.encode(head, &mut self.out);
        let size = self.out.len() - start - HEADER_BYTES;
        if size <= PAYLOAD_BYTES_MAX {
            self.out[start + 1..start + 3].copy_from_slice(&(size as u16).to_be_bytes());
            return;
        }
        let block = self.out.split_off(start + HEADER_BYTES);
        self.out.truncate(start);
        let mut frame_kind = kind::HEADERS;
        let mut flags = end_flag;
        let mut parts = block.chunks(PAYLOAD_BYTES_MAX).peekable();
        while let Some(part) = parts.next() {
            if parts.peek().is_none() {
                flags |= flag::END_HEADERS;
            }
            frame::put_header(&mut self.out, part.len(), frame_kind, flags, id);
            self.out.extend_from_slice(part);
            (frame_kind, flags) = (kind::CONTINUATION, 0);
        }
    }

    /// Sends as much of a body as the windows allow, and returns the number of bytes sent. `end` is set if `data` is the
    /// last of the stream.
    ///
    /// If something is left, [`Connection::next_writable`] returns the stream once there is a window for it. If the
    /// stream has ended, all bytes count as sent.
    pub fn send_data(&mut self, id: u32, data: &[u8], end: bool) -> usize {
        let Some(stream) = self.streams.open.get_mut(&id) else {
            return data.len();
        };
        if stream.sent_end {
            return data.len();
        }
        let window = self.send_window.min(stream.send_window).max(0) as usize;
        let sent = data.len().min(window);
        let is_whole = sent == data.len();
        self.send_window -= sent as i64;
        stream.send_window -= sent as i64;
        stream.waits = !is_whole;
        stream.sent_end = end && is_whole;
        let received_end = stream.received_end;
        if stream.becomes_writable() {
            self.streams.writable.push_back(id);
        }
        let mut rest = &data[..sent];
        while !rest.is_empty() || (end && is_whole) {
            let size = rest
                .len()
                .min(self.peer_payload_bytes_max.min(SENT_PAYLOAD_BYTES_MAX));
            let (part, after) = rest.split_at(size);
            rest = after;
            let is_last = end && is_whole && rest.is_empty();
            let flags = if is_last { flag::END_STREAM } else { 0 };
            frame::put_header(&mut self.out, size, kind::DATA, flags, id);
            self.out.extend_from_slice(part);
            self.responded = true;
            if is_last {
                self.end_sending(id, received_end);
                break;
            }
        }
        sent
    }

    /// Returns a stream that has waited for a window and has one now, and its token.
    pub fn next_writable(&mut self) -> Option<(u32, u64)> {
        while self.send_window > 0 {
            let id = self.streams.writable.pop_front()?;
            let Some(stream) = self.streams.open.get_mut(&id) else {
                continue;
            };
            stream.is_queued = false;
            if stream.waits && stream.send_window > 0 {
                stream.waits = false;
                return Some((id, stream.token));
            }
        }
        None
    }

    /// Ends a stream after its last sent frame, if that is possible now.
    fn end_sending(&mut self, id: u32, received_end: bool) {
        // Otherwise a server's stream stays until the client has ended it as well, and has no further events.
        if received_end {
            self.streams.close(id, Ending::Regular);
        } else if self.is_server {
            // Some clients send their whole request before they look at the response. Its rest is dropped.
            let window_bytes = self.settings.connection_window_bytes;
            self.extend_window(
                id,
                window_bytes.saturating_sub(self.stream_window_bytes) as usize,
            );
        }
    }

    /// Ends a stream at once. No event of it follows.
    pub fn reset(&mut self, id: u32, reason: Reason) {
        if self.streams.close(id, Ending::Reset).is_some() {
            frame::put_number(&mut self.out, kind::RST_STREAM, id, reason.0);
        }
    }

    /// Lets the peer send as many bytes again on a stream, because the program keeps them no longer.
    pub fn release(&mut self, id: u32, bytes: usize) {
        self.add_to_window(id, bytes, self.stream_window_bytes / 2);
    }

    /// Lets the peer send `bytes` more on a stream, and tells it at once.
    pub fn extend_window(&mut self, id: u32, bytes: usize) {
        self.add_to_window(id, bytes, 0);
    }

    /// Changes the window of all streams, open and future. The peer is not held to a smaller window than before.
    pub fn set_stream_windows(&mut self, bytes: u32) {
        if std::mem::replace(&mut self.stream_window_bytes, bytes) == bytes {
            return;
        }
        frame::put_settings(
            &mut self.out,
            &[(frame::setting::INITIAL_WINDOW_SIZE, bytes)],
        );
        let more = bytes.saturating_sub(self.settings.stream_window_bytes);
        self.settings.stream_window_bytes += more;
        for stream in self.streams.open.values_mut() {
            stream.receive_window += i64::from(more);
        }
        // Released bytes that the peer does not know of may exceed the new window.
        for id in Vec::from_iter(self.streams.open.keys().copied()) {
            self.release(id, 0);
        }
    }

    fn add_to_window(&mut self, id: u32, bytes: usize, update_bytes_min: u32) {
        let Some(stream) = self.streams.open.get_mut(&id) else {
            return;
        };
        stream.released += bytes as u32;
        if stream.released >= update_bytes_min.max(1) && !stream.received_end {
            stream.receive_window += i64::from(stream.released);
            let released = std::mem::take(&mut stream.released);
            frame::put_number(&mut self.out, kind::WINDOW_UPDATE, id, released);
        }
    }
}
