//! Responses on their way out: sent as the windows of the client and the room of a turn allow.

use bytes::Bytes;
use kontiki_etcd::api::method::Shape;
use kontiki_etcd::api::status::{self, Status};

use super::{Calls, LISTINGS_FULL, Sink, WRITES_FULL};
use crate::budget::{Share, Urgency};
use crate::calls::call::{Body, Sent, State};
use crate::calls::watches::Output;
use crate::limits::{
    EDGE_CALL_BYTES, EDGE_CONNECTION_HELD_BYTES_MAX, EDGE_STREAM_TURN_BYTES,
    EDGE_WRITE_RESPONSES_FACTOR,
};
use crate::observe::counters::count;

impl<S: Sink> Calls<S> {
    /// Counts a large response, or ends its call and returns false. The limits are soft: one response may exceed them.
    pub(super) fn hold_large(&mut self, slot: u32, bytes: u64) -> bool {
        let (share, has_room, reason) = if self.calls[slot as usize].is_write {
            let has_room = self.calls[slot as usize].has_booked(Share::Writes, bytes / 2)
                || self.edge.budget.admits(Share::Writes, 0, Urgency::High)
                    && self.held[Share::Writes as usize].bytes() as u64
                        <= EDGE_WRITE_RESPONSES_FACTOR * EDGE_CONNECTION_HELD_BYTES_MAX;
            (Share::Writes, has_room, WRITES_FULL)
        } else {
            (
                Share::Listings,
                self.calls[slot as usize].has_booked(Share::Listings, 0)
                    || self.has_room(Share::Listings, 0),
                LISTINGS_FULL,
            )
        };
        if has_room {
            self.hold(slot, share, bytes);
        } else {
            self.note_overload(reason);
            self.drop_response(slot, &status::TOO_MANY_REQUESTS);
        }
        has_room
    }

    /// Ends a call whose response cannot be delivered. Only a read gets `reason`: a client would repeat a rejected write.
    pub(super) fn drop_response(&mut self, slot: u32, reason: &Status) {
        match self.calls[slot as usize].is_write {
            true => self.end(slot, &status::OUTCOME_UNKNOWN),
            false => self.end(slot, reason),
        }
    }

    /// Sends the only message of a call, now if the client's windows allow it.
    pub(super) fn respond(&mut self, slot: u32, frame: Bytes) {
        let call = &mut self.calls[slot as usize];
        let size = frame.len();
        let mut body = Body { frame };
        let output_bytes = self.sink.unsent_bytes();
        let is_small = size <= EDGE_STREAM_TURN_BYTES;
        if is_small && output_bytes < self.output_bytes_max {
            // Small responses do not wait behind large ones.
            call.has_begun = true;
            let stream = call.stream;
            self.sink.head(stream, call.content_type.as_deref());
            let send = |data: &[u8]| self.sink.data(stream, data);
            if body.send(&mut size.max(1), send) == Sent::Done {
                return self.end(slot, &status::OK);
            }
        }
        if is_small && self.fits_beside_requests(size as u64) {
            self.hold(slot, Share::Calls, body.held_bytes());
        } else if !self.hold_large(slot, body.held_bytes()) {
            return;
        }
        let call = &mut self.calls[slot as usize];
        let waits_for_window = call.has_begun;
        call.state = State::Sending(body);
        if !waits_for_window {
            self.advance(slot);
        }
    }

    /// Returns whether a small response counts in the share of calls. Unread responses leave half of it to requests.
    pub(super) fn fits_beside_requests(&self, size: u64) -> bool {
        let own = self.held[Share::Calls as usize].bytes() as u64;
        size <= EDGE_CALL_BYTES
            || own <= self.edge.connection_bytes_max(Share::Calls) / 2
                && !self.edge.budget.is_half_full(Share::Calls)
    }

    /// Sends what waits for windows or room.
    pub(crate) fn send_waiting(&mut self, room: usize) {
        self.room = room;
        while self.room > 0
            && let Some(slot) = self.sink.next_writable()
        {
            if self.calls.contains(slot as usize) {
                self.advance(slot);
            }
        }
        while self.room > 0
            && let Some(slot) = self.waiting_for_room.pop_front()
        {
            // The call may have ended, and its slot may have another one.
            if let Some(call) = self.calls.get_mut(slot as usize)
                && std::mem::take(&mut call.in_line)
            {
                self.advance(slot);
            }
        }
    }

    /// Does for a call what can be done now.
    pub(super) fn advance(&mut self, slot: u32) {
        while self.send_message(slot) {}
    }

    /// Sends what a call has to send. Returns true if the call is a stream that may have a further message.
    fn send_message(&mut self, slot: u32) -> bool {
        let may_have_message = match self.calls[slot as usize].state {
            State::Recipe(_) => self.take_recipe_message(slot),
            State::Passed(_) => self.take_passed(slot),
            State::KeepAlives(_) => self.take_renewed(slot),
            _ => true,
        };
        if !may_have_message {
            return false;
        }
        let call = &mut self.calls[slot as usize];
        let body = match &mut call.state {
            State::Sending(body) | State::Watching(body) => body,
            State::Large(large) if !large.1.frame.is_empty() => &mut large.1,
            State::KeepAlives(stream) => &mut stream.body,
            State::Passed(passed) => &mut passed.1,
            State::Stream(stream) => {
                if stream.body.frame.is_empty() {
                    match self.edge.watches.take(&self.edge, stream.number) {
                        Output::Frame(frame) => stream.body.frame = frame,
                        Output::End(status) => {
                            self.end(slot, &status);
                            return false;
                        }
                        Output::Nothing => {
                            self.rest_stream(slot);
                            return false;
                        }
                    }
                }
                &mut stream.body
            }
            State::Recipe(call) => &mut call.body,
            _ => return false,
        };
        if !std::mem::replace(&mut call.has_begun, true) {
            self.sink.head(call.stream, call.content_type.as_deref());
        }
        let share = self.room.min(EDGE_STREAM_TURN_BYTES);
        let mut room = share;
        let stream = call.stream;
        let sent = body.send(&mut room, |data| self.sink.data(stream, data));
        self.room -= share - room;
        call.stall.note(share - room, self.now);
        let held = body.held_bytes();
        if room < share && matches!(call.held.0, Share::Listings | Share::Writes) {
            self.progress.responses = self.now;
            if matches!(call.state, State::Large(_)) {
                self.progress.pages = self.now;
            }
        }
        // Responses that leave in pieces count their own messages.
        if sent == Sent::Done
            && room < share
            && call.method.shape() == Shape::ServerStream
            && !matches!(call.state, State::Large(_) | State::Passed(_))
        {
            count(&self.edge.counters().of(call.method).messages_sent);
        }
        match sent {
            Sent::NoRoom if !std::mem::replace(&mut call.in_line, true) => {
                self.waiting_for_room.push_back(slot);
            }
            Sent::NoRoom | Sent::Blocked => {}
            Sent::Done => return self.finish_message(slot),
        }
        match self.calls[slot as usize].state {
            State::Stream(ref stream) => {
                if room < share {
                    self.edge.watches.note_reading(stream.number);
                }
                self.hold_stream(slot);
            }
            State::Recipe(_) => self.hold_recipe(slot),
            State::KeepAlives(_) => self.hold_keep_alives(slot),
            // Counted from the beginning.
            State::Large(_) | State::Passed(_) => {}
            _ => {
                let share = self.calls[slot as usize].held.0;
                self.hold(slot, share, held);
            }
        }
        false
    }

    /// Goes on after a message was sent. Returns true if the call may have a further one.
    fn finish_message(&mut self, slot: u32) -> bool {
        self.calls[slot as usize].stall = Default::default();
        match self.calls[slot as usize].state {
            State::Stream(_) | State::Recipe(_) | State::Passed(_) | State::KeepAlives(_) => {
                return true;
            }
            State::Watching(_) => {}
            State::Large(_) => self.await_piece(slot),
            _ => self.end(slot, &status::OK),
        }
        false
    }
}
