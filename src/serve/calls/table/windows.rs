//! Window with which the streams of a connection begin. It limits the bytes that arrive before their memory is booked.
//!
//! A booked message gets a window of its own, which costs a round trip. So a few connections that send large messages
//! get a wide window. While requests of a connection wait for memory, its window is narrow.

use std::sync::Arc;
use std::time::Duration;

use kontiki_engine::base::Instant;

use super::{Calls, Sink};
use crate::budget::Share;
use crate::budget::stall::StallClock;
use crate::calls::call::State;
use crate::limits::{
    EDGE_CALL_BYTES, EDGE_LIGHT_BYTES_MAX, EDGE_STREAM_WINDOW_BYTES,
    EDGE_STREAM_WINDOW_BYTES_NARROW, EDGE_STREAM_WINDOW_BYTES_WIDE,
};

/// Size of a frame that is taken for a part of a large message.
const LARGE_FRAME_BYTES: usize = 8 << 10;
/// Time after the last such frame for which a window stays wide.
const WIDE_TIME: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Windows {
    is_narrow: bool,
    /// Permission for a wide window.
    wide: Option<Arc<()>>,
    /// Time of the last large frame.
    last_large: Instant,
}

impl Windows {
    fn bytes(&self) -> u32 {
        match (self.is_narrow, &self.wide) {
            (true, _) => EDGE_STREAM_WINDOW_BYTES_NARROW,
            (false, Some(_)) => EDGE_STREAM_WINDOW_BYTES_WIDE,
            (false, None) => EDGE_STREAM_WINDOW_BYTES,
        }
    }
}

impl<S: Sink> Calls<S> {
    /// Notes a frame with data of a call, before the call receives it. Returns whether it continues a large upload.
    pub(crate) fn note_frame(&mut self, slot: u32, size: usize) -> bool {
        if size >= LARGE_FRAME_BYTES {
            let windows = &mut self.windows;
            windows.last_large = self.now;
            if windows.wide.is_none() {
                windows.wide = self.edge.budget.wide_window();
                self.sink.set_stream_windows(windows.bytes());
            }
        }
        let call = &mut self.calls[slot as usize];
        if call.is_uploading() {
            call.stall.note(size, self.now);
            self.progress.uploads.note(size, self.now);
        } else if matches!(call.state, State::Receiving(_)) && size > 0 {
            call.stall = StallClock::started(self.now);
        }
        call.is_uploading() && call.held.1 > EDGE_CALL_BYTES + EDGE_LIGHT_BYTES_MAX
    }

    /// Returns whether [`Self::restore_windows`] has nothing left to do.
    pub(crate) fn has_usual_windows(&self) -> bool {
        self.windows.bytes() == EDGE_STREAM_WINDOW_BYTES
    }

    /// Makes room for the rest of a booked message, in its buffer and in its stream's window.
    pub(super) fn expect_message(&mut self, slot: u32, size: u64) {
        let call = &mut self.calls[slot as usize];
        if let State::Receiving(assembler) = &mut call.state {
            assembler.reserve(size as usize);
        }
        if size >= u64::from(self.windows.bytes() / 2) {
            self.sink.extend_window(call.stream, size as usize);
        }
    }

    pub(super) fn narrow_windows(&mut self) {
        if std::mem::replace(&mut self.windows.is_narrow, true) {
            return;
        }
        self.sink.set_stream_windows(self.windows.bytes());
        for (_, call) in &self.calls {
            if let (State::Receiving(_) | State::Passed(_), (Share::Calls, bytes)) =
                (&call.state, call.held)
            {
                let booked = bytes.saturating_sub(EDGE_CALL_BYTES);
                self.sink.extend_window(call.stream, booked as usize);
            }
        }
    }

    /// Ends a narrow or wide window that is no longer needed. Called at each tick, because each change costs both sides
    /// a pass over all streams.
    pub(super) fn restore_windows(&mut self) {
        self.windows.is_narrow = self.waits_for(Share::Calls);
        let windows = &mut self.windows;
        if self.now.since(windows.last_large) >= WIDE_TIME {
            windows.wide = None;
        }
        self.sink.set_stream_windows(windows.bytes());
    }
}
