//! Streams of lease renewals: their messages, their way to the shard, and their memory.

use std::mem::take;
use std::task::Context;

use bytes::Bytes;
use kontiki_engine::base::{LeaseId, ShardId};
use kontiki_engine::shard::LeaderLoss;
use kontiki_engine::shard::event::{
    Answer, ClientRequest, LeaseRequest, LeaseResponse, Refusal, Response,
};
use kontiki_engine::shard::renewal_stream::RenewalStream;
use kontiki_etcd::api::method::Method;
use kontiki_etcd::api::status::{self, Status};
use kontiki_etcd::api::{convert, lease};
use kontiki_replica::driver::router::Session;
use slab::Slab;

use super::{Calls, SHARD_FULL, Sink};
use crate::budget::Share;
use crate::calls::call::{Body, KeepAlives, State};
use crate::limits::{EDGE_IDLE_CALLS_MAX, EDGE_RENEWAL_REQUESTS_MAX};
use crate::observe::counters;
use crate::observe::observer::Source;
use crate::wire::grpc::{Assembler, Head, RequestFields};

/// Requests of a connection's streams. Unlike other calls, a stream has many at a time, so they need tickets of their own.
pub(super) struct Lane {
    session: Session,
    /// Slot of the call of each request, by the number in its ticket. It stays until the response, even if the call ends.
    requests: Slab<u32>,
}

/// Returns when to send a call to another member, if it is the renewal stream of a Go client. After an error, that client
/// opens a new stream at its next endpoint. Only `no leader` reaches its application.
pub(super) fn moves_at(head: Head, fields: &RequestFields) -> Option<LeaderLoss> {
    let is_go =
        head.method == Method::LeaseKeepAlive && head.needs_leader && fields.client_minor > 0;
    is_go.then_some(match fields.token {
        // Each new stream costs a hash of the password, so a short gap must not move many at once.
        Some(_) => LeaderLoss::MovesLogins,
        None => LeaderLoss::MovesRenewals,
    })
}

impl<S: Sink> Calls<S> {
    /// Makes a call a stream of renewals, with its first message.
    pub(super) fn open_keep_alives(&mut self, slot: u32, first: LeaseId, assembler: Assembler) {
        let call = &mut self.calls[slot as usize];
        let mut renewals = RenewalStream::default();
        renewals.push(first);
        call.state = State::KeepAlives(Box::new(KeepAlives {
            assembler,
            renewals,
            body: Body::default(),
            whole: Bytes::new(),
            withheld_bytes: 0,
            end: None,
            has_ended: false,
        }));
        self.renew(slot);
    }

    /// Takes messages of a stream of renewals.
    pub(super) fn receive_keep_alives(&mut self, slot: u32, mut data: &[u8], end: bool) {
        let size_max = self.edge.message_size_bytes_max();
        let State::KeepAlives(stream) = &mut self.calls[slot as usize].state else {
            return;
        };
        stream.has_ended |= end;
        while !data.is_empty() && stream.end.is_none() {
            let renewed = match stream.assembler.take(&mut data, size_max) {
                Ok(Some(message)) => lease::renewed_lease(message),
                Ok(None) => break,
                Err(status) => Err(status),
            };
            counters::count(
                &self
                    .edge
                    .counters()
                    .of(Method::LeaseKeepAlive)
                    .messages_received,
            );
            match renewed {
                Ok(id) => stream.renewals.push(id),
                Err(status) => return self.end(slot, &status),
            }
        }
        if self.renewing.last() != Some(&slot) {
            self.renewing.push(slot);
        }
    }

    /// Keeps the window of received bytes while a stream of renewals is full. Returns whether it did.
    pub(crate) fn withhold(&mut self, slot: u32, bytes: usize) -> bool {
        match self
            .calls
            .get_mut(slot as usize)
            .map(|call| &mut call.state)
        {
            Some(State::KeepAlives(stream)) if stream.renewals.is_full() => {
                stream.withheld_bytes += bytes;
                true
            }
            _ => false,
        }
    }

    /// Lets the status of a stream of renewals wait for the rest of a half-sent message. Returns whether it has to.
    pub(super) fn defer_end(&mut self, slot: u32, status: &Status) -> bool {
        let State::KeepAlives(stream) = &mut self.calls[slot as usize].state else {
            return false;
        };
        if stream.end.is_none() {
            let (mut later, unsent) = (take(&mut stream.whole), take(&mut stream.body.frame));
            while later.len() > unsent.len() && convert::next_message(&mut later).is_some() {}
            stream.body.frame = Bytes::copy_from_slice(&unsent[..unsent.len() - later.len()]);
            (stream.renewals, stream.assembler) = Default::default();
            stream.end = Some(status.clone());
        }
        let rest_bytes = stream.body.held_bytes();
        self.hold(slot, Share::Calls, rest_bytes);
        rest_bytes > 0
    }

    /// Submits the renewals that have arrived.
    pub(super) fn renew(&mut self, slot: u32) {
        let call = &mut self.calls[slot as usize];
        let State::KeepAlives(stream) = &mut call.state else {
            return;
        };
        let lane = self.renewal_lane.get_or_insert_with(|| {
            // The next pass registers the waker.
            self.has_new_awaited = true;
            Box::new(Lane {
                session: self.edge.router.open(),
                requests: Slab::new(),
            })
        });
        let own = self.now + self.edge.config.request_timeout;
        while let number = lane.requests.vacant_key() as u32
            && let Some(leases) = stream.renewals.next_request(number)
        {
            let request = ClientRequest {
                booked_bytes: None,
                interest: None,
                group: 0,
                ticket: lane.session.ticket(number),
                deadline: call.deadline.map_or(own, |deadline| deadline.min(own)),
                caller: call.caller.clone(),
                request: LeaseRequest::KeepAlive(leases).into(),
            };
            let source = || Source::new(Method::LeaseKeepAlive.path(), self.client.address);
            if lane.requests.len() >= EDGE_RENEWAL_REQUESTS_MAX
                || !self
                    .edge
                    .submit(&lane.session, ShardId::ROOT, request, source)
            {
                return self.refuse(slot, SHARD_FULL);
            }
            lane.requests.insert(slot);
        }
        self.advance(slot);
    }

    /// Takes the shard's responses to renewals, through the empty buffer `answers`. Returns whether there were any.
    pub(super) fn take_renewal_answers(
        &mut self,
        cx: &mut Context<'_>,
        answers: &mut Vec<Answer>,
    ) -> bool {
        let Some(mut lane) = self.renewal_lane.take() else {
            return false;
        };
        let are_ready = lane.session.poll_answers(cx, answers).is_ready();
        for answer in answers.drain(..) {
            if let Some(slot) = lane.requests.try_remove(answer.ticket.request as usize)
                && let Some(call) = self.calls.get_mut(slot as usize)
                && let State::KeepAlives(stream) = &mut call.state
            {
                stream.renewals.answered(answer);
                self.advance(slot);
            }
        }
        // Frees the capacity left by a burst, or by streams that have ended.
        let is_needless = lane.requests.is_empty()
            && (self.renewal_streams == 0 || lane.requests.capacity() > EDGE_IDLE_CALLS_MAX);
        self.renewal_lane = (!is_needless).then_some(lane);
        are_ready
    }

    /// Encodes the next response, once the last has left. Returns whether the stream has bytes to send. Ends the stream
    /// after its last response, or at an error.
    pub(super) fn take_renewed(&mut self, slot: u32) -> bool {
        let call = &mut self.calls[slot as usize];
        let State::KeepAlives(stream) = &mut call.state else {
            return false;
        };
        if !stream.body.frame.is_empty() {
            return true;
        }
        stream.whole = Bytes::new();
        if let Some(status) = stream.end.clone() {
            self.end(slot, &status);
            return false;
        }
        let Some(answer) = stream.renewals.next_response() else {
            match stream.has_ended && stream.renewals.is_empty() {
                true => self.end(slot, &status::OK),
                false => self.hold_keep_alives(slot),
            }
            return false;
        };
        if stream.withheld_bytes > 0 && !stream.renewals.is_full() {
            let bytes = take(&mut stream.withheld_bytes);
            self.sink.extend_window(call.stream, bytes);
        }
        let header = self.edge.public_header(answer.header);
        let frames = match answer.result {
            Ok(Response::Lease(LeaseResponse::KeptAlive(leases))) => {
                self.edge
                    .counters()
                    .of(Method::LeaseKeepAlive)
                    .messages_sent
                    .add(leases.len());
                lease::kept_alive(&self.edge.identity, &header, &leases)
            }
            Ok(_) => Err(status::WRONG_ANSWER),
            Err(Refusal::NoLeaderInTime) => Err(status::NO_LEADER),
            Err(Refusal::Auth(error)) => Err(self
                .edge
                .retry_after_promotion(error)
                .unwrap_or(error.into())),
            Err(refusal) => Err(refusal.into()),
        };
        let encoded =
            frames.map(|frame| (stream.whole, stream.body) = (frame.clone(), Body { frame }));
        encoded.map_err(|status| self.end(slot, &status)).is_ok()
    }

    /// Counts what a stream of renewals holds.
    pub(super) fn hold_keep_alives(&mut self, slot: u32) {
        let State::KeepAlives(stream) = &self.calls[slot as usize].state else {
            return;
        };
        let waiting = stream.renewals.held_bytes() + stream.assembler.held_bytes();
        let held = waiting as u64 + stream.body.held_bytes();
        self.hold_or_refuse(slot, held);
    }
}
