//! Watch streams among the calls of a connection: their messages, and their memory.

use kontiki_etcd::api::method::Method;
use kontiki_etcd::api::pb::etcdserverpb::WatchRequest;
use kontiki_etcd::api::pb::etcdserverpb::watch_request::RequestUnion;
use kontiki_etcd::api::{form, status};

use super::{Calls, Sink};
use crate::budget::Share;
use crate::calls::call::{Body, State, Stream};
use crate::limits::{EDGE_LIGHT_BYTES_MAX, EDGE_SPENT_STREAMS_MAX, WATCH_BYTES};
use crate::observe::counters::count;
use crate::observe::observer::Source;
use crate::wire::grpc::Assembler;

const WATCHES_FULL: &str = "watches exceed their memory budget";

impl<S: Sink> Calls<S> {
    /// Takes messages of a watch stream. Its watches go on after the last one.
    pub(super) fn receive_stream(&mut self, slot: u32, mut data: &[u8], end: bool) {
        let size_max = self.edge.message_size_bytes_max();
        let call = &self.calls[slot as usize];
        if let (State::Stream(stream), Some(token)) = (&call.state, &call.token) {
            let caller = self.edge.caller(Some(token), None);
            self.edge.watches.set_caller(stream.number, caller);
        }
        while !data.is_empty() {
            let State::Stream(stream) = &mut self.calls[slot as usize].state else {
                return;
            };
            let request = match stream.assembler.take(&mut data, size_max) {
                Ok(Some(message)) => form::decode(message),
                Ok(None)
                    if stream.assembler.held_bytes() as u64 <= EDGE_LIGHT_BYTES_MAX
                        || self.held[Share::Watches as usize].has_fair_room(0) =>
                {
                    break;
                }
                Ok(None) => return self.refuse(slot, WATCHES_FULL),
                Err(status) => Err(status),
            };
            count(&self.edge.counters().of(Method::Watch).messages_received);
            let number = stream.number;
            match request {
                Ok(request) => self.receive_watch_request(slot, number, request),
                Err(status) => return self.end(slot, &status),
            }
        }
        self.hold_stream(slot);
        if end && let State::Stream(stream) = &mut self.calls[slot as usize].state {
            stream.has_ended = true;
            self.inbox.push(slot);
        }
    }

    /// Counts what a watch stream holds. Without room its watches wait, so that is no reason to end it.
    pub(super) fn hold_stream(&mut self, slot: u32) {
        let call = &self.calls[slot as usize];
        if let State::Stream(stream) = &call.state {
            let watches = self.edge.watches.held_bytes(stream.number) + call.token_bytes();
            let held = watches + stream.body.held_bytes() + stream.assembler.held_bytes() as u64;
            self.hold(slot, Share::Watches, held);
        }
    }

    /// Opens a watch stream with its first message.
    pub(super) fn open_stream(&mut self, slot: u32, request: WatchRequest, assembler: Assembler) {
        let call = &mut self.calls[slot as usize];
        if let Some(token) = &call.token {
            call.caller = self.edge.caller(Some(token), None);
        }
        let watches = &self.edge.watches;
        let source = Source::new(Method::Watch.path(), self.client.address);
        let client = (
            call.caller.clone(),
            self.edge.observer.with_user(source, &call.caller),
        );
        let number = watches.open(&self.inbox, slot, call.needs_leader, client);
        call.state = State::Stream(Box::new(Stream {
            number,
            assembler,
            body: Body::default(),
            has_ended: false,
        }));
        self.receive_watch_request(slot, number, request);
    }

    /// Handles a stream that has sent all its responses.
    ///
    /// Some clients leave a stream behind for each watch: they cancel the watch, and end only their side. etcd keeps such
    /// streams for ever. Here they would reach the limit of streams, and block all further calls.
    pub(super) fn rest_stream(&mut self, slot: u32) {
        let call = &self.calls[slot as usize];
        let is_crowded =
            self.calls.len() > EDGE_SPENT_STREAMS_MAX.min(self.edge.streams_max as usize / 2);
        match &call.state {
            State::Stream(stream)
                if stream.has_ended
                    && is_crowded
                    && self.edge.watches.held_bytes(stream.number) == 0 =>
            {
                self.end(slot, &status::OK);
            }
            _ => self.hold_stream(slot),
        }
    }

    fn receive_watch_request(&mut self, slot: u32, stream: u32, request: WatchRequest) {
        let is_new = matches!(request.request_union, Some(RequestUnion::CreateRequest(_)));
        let has_room = !is_new || self.held[Share::Watches as usize].has_fair_room(WATCH_BYTES);
        if !has_room {
            self.note_overload(WATCHES_FULL);
        }
        self.edge
            .watches
            .receive(&self.edge, stream, request, has_room);
        self.hold_stream(slot);
    }
}
