//! Calls that are passed to the source of a migration. The relay has their messages; here they are received and sent.

use std::task::Context;

use kontiki_engine::shard::event::Caller;
use kontiki_etcd::api::convert::FRAME_PREFIX_BYTES;
use kontiki_etcd::api::method::{Method, Shape};

use super::{CALLS_FULL, Calls, Sink};
use crate::budget::Share;
use crate::calls::call::{Body, State};
use crate::calls::relay::{Output, Relay, is_for_source};
use crate::limits::EDGE_CALL_BYTES;
use crate::observe::counters::count;
use crate::wire::grpc::{Head, RequestFields};

impl<S: Sink> Calls<S> {
    /// Passes a new call on. A call that may wait for memory does that first, unless its token is too large to go uncounted.
    pub(super) fn begin_passing(&mut self, slot: u32, head: Head, fields: &RequestFields) {
        let call = &mut self.calls[slot as usize];
        match call.may_wait
            && fields
                .token
                .as_ref()
                .is_none_or(|token| token.size_bytes() <= EDGE_CALL_BYTES)
        {
            true => call.to_pass = Some(Box::new((head, fields.clone()))),
            false => self.pass_through(slot, head, fields),
        }
    }

    /// Gives a call to the relay, unless this member serves it.
    pub(super) fn pass_through(&mut self, slot: u32, head: Head, fields: &RequestFields) {
        if let Some(source) = self.edge.migration_source()
            && is_for_source(head.method, fields)
        {
            let call = &mut self.calls[slot as usize];
            let new = || Relay::new(&self.edge, &self.client, source);
            self.relay
                .get_or_insert_with(new)
                .open(slot, head, fields, call.began);
            self.has_written |=
                !matches!(head.method, Method::Range | Method::Watch | Method::Status);
            if let State::Receiving(assembler) = &mut call.state {
                call.state = State::Passed(Box::new((std::mem::take(assembler), Body::default())));
            }
        }
    }

    pub(super) fn relay(&mut self) -> &mut Relay {
        self.relay.as_mut().expect("it outlasts its calls")
    }

    /// Takes a part of a request. Only whole messages leave, so that a promotion cannot cut one.
    pub(super) fn receive_passed(&mut self, slot: u32, mut data: &[u8], end: bool) {
        let call = &mut self.calls[slot as usize];
        let (State::Passed(passed), Some(relay)) = (&mut call.state, &mut self.relay) else {
            return;
        };
        let (assembler, is_stream) = (&mut passed.0, call.method.shape() == Shape::BothStreams);
        while !data.is_empty() && (is_stream || relay.lacks_message(slot)) {
            match assembler.take(&mut data, self.edge.message_size_bytes_max()) {
                Ok(Some(message)) => {
                    self.unpacked_bytes += usize::from(assembler.is_gzip()) * message.len();
                    count(&self.edge.counters().of(call.method).messages_received);
                    // The relay counts the message from here on.
                    let booked = std::mem::replace(&mut call.held.1, EDGE_CALL_BYTES);
                    self.held[call.held.0 as usize].release((booked - EDGE_CALL_BYTES) as usize);
                    if !relay.receive(slot, message) {
                        return self.refuse(slot, CALLS_FULL);
                    }
                }
                Ok(None) => {}
                Err(status) => return self.end(slot, &status),
            }
        }
        if end && relay.lacks_message(slot) {
            let status = assembler.end(call.method.without_message());
            return self.end(slot, &status);
        } else if end {
            relay.end_request(slot);
        }
        let held = assembler.held_bytes() as u64;
        if !call.has_booked(Share::Calls, held.saturating_sub(FRAME_PREFIX_BYTES as u64)) {
            self.hold_or_refuse(slot, held);
        }
    }

    /// Runs the relay, and sends the responses that it has. Returns whether anything has happened.
    pub(super) fn poll_relay(&mut self, cx: &mut Context<'_>) -> bool {
        let now = self.now;
        let (progressed, ready) = self.relay().poll(cx, now);
        ready.iter().for_each(|slot| self.advance(*slot));
        self.relay.take_if(|relay| relay.is_over());
        progressed || !ready.is_empty()
    }

    /// Gets a part of a response ready to be sent. Returns false if there is none.
    pub(super) fn take_passed(&mut self, slot: u32) -> bool {
        let call = &mut self.calls[slot as usize];
        let (State::Passed(passed), Some(relay)) = (&mut call.state, &mut self.relay) else {
            return false;
        };
        if !passed.1.frame.is_empty() {
            return true;
        }
        match relay.take(slot) {
            Some(Output::Part(frame)) => {
                passed.1.frame = frame;
                return true;
            }
            Some(Output::End(status)) => self.end(slot, &status),
            Some(Output::Returned {
                mut request,
                has_ended,
                is_authorized,
            }) => {
                if is_authorized {
                    call.caller = Caller::Member;
                }
                request.extend(passed.0.take_partial());
                call.state = State::Receiving(std::mem::take(&mut passed.0));
                self.receive(slot, &request, has_ended);
                self.end_input();
            }
            None => {}
        }
        false
    }
}
