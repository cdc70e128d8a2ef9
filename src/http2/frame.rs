//! Frames (RFC 9113, sections 4 and 6): their header, their numbers, and the bytes of those that have a fixed form.

use std::fmt;

/// First bytes of every client.
pub const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Largest payload that a peer may send. HTTP/2's default, so that a read buffer always holds a whole frame.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 16_384;
/// Size of the header of a frame.
pub(crate) const HEADER_BYTES: usize = 9;
/// Size of the largest frame that a peer may send.
pub const FRAME_BYTES_MAX: usize = HEADER_BYTES + PAYLOAD_BYTES_MAX;

/// Numbers of frames.
pub(crate) mod kind {
    pub(crate) const DATA: u8 = 0;
    pub(crate) const HEADERS: u8 = 1;
    pub(crate) const PRIORITY: u8 = 2;
    pub(crate) const RST_STREAM: u8 = 3;
    pub(crate) const SETTINGS: u8 = 4;
    pub(crate) const PUSH_PROMISE: u8 = 5;
    pub(crate) const PING: u8 = 6;
    pub(crate) const GOAWAY: u8 = 7;
    pub(crate) const WINDOW_UPDATE: u8 = 8;
    pub(crate) const CONTINUATION: u8 = 9;
}

pub(crate) mod flag {
    pub(crate) const ACK: u8 = 0x1;
    pub(crate) const END_STREAM: u8 = 0x1;
    pub(crate) const END_HEADERS: u8 = 0x4;
    pub(crate) const PADDED: u8 = 0x8;
    pub(crate) const PRIORITY: u8 = 0x20;
}

/// Numbers of settings.
pub(crate) mod setting {
    pub(crate) const HEADER_TABLE_SIZE: u16 = 1;
    pub(crate) const ENABLE_PUSH: u16 = 2;
    pub(crate) const MAX_CONCURRENT_STREAMS: u16 = 3;
    pub(crate) const INITIAL_WINDOW_SIZE: u16 = 4;
    pub(crate) const MAX_FRAME_SIZE: u16 = 5;
    pub(crate) const MAX_HEADER_LIST_SIZE: u16 = 6;
}

/// Error code of RST_STREAM and GOAWAY.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reason(pub u32);

impl Reason {
    pub const NO_ERROR: Reason = Reason(0);
    pub const PROTOCOL_ERROR: Reason = Reason(1);
    pub const FLOW_CONTROL_ERROR: Reason = Reason(3);
    pub const STREAM_CLOSED: Reason = Reason(5);
    pub const FRAME_SIZE_ERROR: Reason = Reason(6);
    pub const REFUSED_STREAM: Reason = Reason(7);
    pub const CANCEL: Reason = Reason(8);
    pub const COMPRESSION_ERROR: Reason = Reason(9);
    pub const ENHANCE_YOUR_CALM: Reason = Reason(11);
    pub const INADEQUATE_SECURITY: Reason = Reason(12);
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const NAMES: [&str; 14] = [
            "NO_ERROR",
            "PROTOCOL_ERROR",
            "INTERNAL_ERROR",
            "FLOW_CONTROL_ERROR",
            "SETTINGS_TIMEOUT",
            "STREAM_CLOSED",
            "FRAME_SIZE_ERROR",
            "REFUSED_STREAM",
            "CANCEL",
            "COMPRESSION_ERROR",
            "CONNECT_ERROR",
            "ENHANCE_YOUR_CALM",
            "INADEQUATE_SECURITY",
            "HTTP_1_1_REQUIRED",
        ];
        match NAMES.get(self.0 as usize) {
            Some(name) => f.write_str(name),
            None => write!(f, "error code {}", self.0),
        }
    }
}

/// Whole frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Frame<'a> {
    pub(crate) kind: u8,
    pub(crate) flags: u8,
    pub(crate) stream: u32,
    pub(crate) payload: &'a [u8],
}

/// The announced payload is larger than allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TooLarge;

impl<'a> Frame<'a> {
    /// Takes the first frame off the front of `input`. Returns `None` while it is incomplete.
    pub(crate) fn take(input: &mut &'a [u8]) -> Result<Option<Frame<'a>>, TooLarge> {
        let Some((&[a, b, c, kind, flags, stream @ ..], rest)) =
            input.split_first_chunk::<HEADER_BYTES>()
        else {
            return Ok(None);
        };
        let size = usize::from(a) << 16 | usize::from(b) << 8 | usize::from(c);
        if size > PAYLOAD_BYTES_MAX {
            return Err(TooLarge);
        }
        let Some((payload, rest)) = rest.split_at_checked(size) else {
            return Ok(None);
        };
        *input = rest;
        Ok(Some(Frame {
            kind,
            flags,
            stream: u32::from_be_bytes(stream) & 0x7fff_ffff,
            payload,
        }))
    }

    pub(crate) fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// Returns the payload of DATA or HEADERS without padding. `None` if the padding is longer than the payload.
    pub(crate) fn unpadded(&self) -> Option<&'a [u8]> {
        if !self.has(flag::PADDED) {
            return Some(self.payload);
        }
        let (&padding, rest) = self.payload.split_first()?;
        rest.get(..rest.len().checked_sub(usize::from(padding))?)
    }

    /// Returns the number in RST_STREAM or WINDOW_UPDATE. `None` if the payload has another size.
    pub(crate) fn number(&self) -> Option<u32> {
        Some(u32::from_be_bytes(self.payload.try_into().ok()?))
    }
}

/// Appends the header of a frame.
pub(crate) fn put_header(out: &mut Vec<u8>, size: usize, kind: u8, flags: u8, stream: u32) {
    debug_assert!(size < 1 << 24, "{size} bytes are no payload");
    let [_, a, b, c] = (size as u32).to_be_bytes();
    let [d, e, f, g] = stream.to_be_bytes();
    out.extend_from_slice(&[a, b, c, kind, flags, d, e, f, g]);
}

/// Appends a frame with one number as payload.
pub(crate) fn put_number(out: &mut Vec<u8>, kind: u8, stream: u32, number: u32) {
    put_header(out, 4, kind, 0, stream);
    out.extend_from_slice(&number.to_be_bytes());
}

/// Appends a SETTINGS frame.
pub(crate) fn put_settings(out: &mut Vec<u8>, settings: &[(u16, u32)]) {
    put_header(out, settings.len() * 6, kind::SETTINGS, 0, 0);
    for (id, value) in settings {
        out.extend_from_slice(&id.to_be_bytes());
        out.extend_from_slice(&value.to_be_bytes());
    }
}

/// Appends a GOAWAY frame with a text for the log of the peer.
pub(crate) fn put_goaway(out: &mut Vec<u8>, last_stream: u32, reason: Reason, text: &str) {
    put_header(out, 8 + text.len(), kind::GOAWAY, 0, 0);
    out.extend_from_slice(&last_stream.to_be_bytes());
    out.extend_from_slice(&reason.0.to_be_bytes());
    out.extend_from_slice(text.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checked parts of a frame: kind, stream, payload.
    type Seen<'a> = (u8, u32, &'a [u8]);

    #[track_caller]
    fn check(bytes: &[u8], expected: Result<Option<Seen<'_>>, TooLarge>, left: usize) {
        let mut input = bytes;
        let frame = Frame::take(&mut input);
        let seen = frame.map(|found| found.map(|frame| (frame.kind, frame.stream, frame.payload)));
        assert_eq!((seen, input.len()), (expected, left));
    }

    /// Goal: whole frames are taken, incomplete ones stay, and too large ones are an error.
    #[test]
    fn frames() {
        let mut bytes = Vec::new();
        put_number(&mut bytes, kind::WINDOW_UPDATE, 5, 7);
        bytes.push(0);
        check(&bytes[..8], Ok(None), 8);
        check(&bytes[..12], Ok(None), 12);
        let seen: Seen<'_> = (kind::WINDOW_UPDATE, 5, &[0, 0, 0, 7]);
        check(&bytes, Ok(Some(seen)), 1);
        check(&[0, 0x40, 1, 0, 0, 0, 0, 0, 1], Err(TooLarge), 9);
    }

    /// Goal: padding is taken off, and false lengths are found.
    #[test]
    fn padding() {
        let content = |payload| {
            let frame = Frame {
                kind: kind::DATA,
                flags: flag::PADDED,
                stream: 1,
                payload,
            };
            frame.unpadded()
        };
        assert_eq!(content(&[2, b'x', 0, 0]), Some(&b"x"[..]));
        assert_eq!(content(&[0]), Some(&b""[..]));
        assert_eq!(content(&[4, b'x', 0, 0]), None);
        assert_eq!(content(&[]), None);
    }
}
