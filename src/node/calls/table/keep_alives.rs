//! Streams of lease renewals: the messages that came while the shard was asked are its next question.

use kontiki_engine::base::LeaseId;
use kontiki_engine::base::limits::{KEEP_ALIVES_AT_ONCE, KEEP_ALIVES_WAITING_MAX};
use kontiki_engine::shard::LeaderLoss;
use kontiki_engine::shard::event::{Answer, LeaseRequest, LeaseResponse, Refusal, Response};
use kontiki_etcd::api::lease;
use kontiki_etcd::api::method::Method;
use kontiki_etcd::api::status;

use super::{Calls, Sink};
use crate::calls::call::{Body, KeepAlives, State};
use crate::observe::counters;
use crate::wire::grpc::{Assembler, Head, RequestFields};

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
        call.state = State::KeepAlives(Box::new(KeepAlives {
            assembler,
            waiting: vec![first],
            is_asking: false,
            body: Body::default(),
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
        while !data.is_empty() {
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
                Ok(_) if stream.waiting.len() >= KEEP_ALIVES_WAITING_MAX => {
                    return self.refuse(slot, "too many pending lease renewals on one stream");
                }
                Ok(id) => stream.waiting.push(id),
                Err(status) => return self.end(slot, &status),
            }
        }
        if self.renewing.last() != Some(&slot) {
            self.renewing.push(slot);
        }
    }

    /// Asks the shard for the next renewals, once the client has the responses to those before. Ends the stream after the
    /// last one.
    pub(super) fn renew(&mut self, slot: u32) {
        let State::KeepAlives(stream) = &mut self.calls[slot as usize].state else {
            return;
        };
        if stream.is_asking || !stream.body.frame.is_empty() {
            return self.hold_keep_alives(slot);
        }
        if stream.waiting.is_empty() {
            return match stream.has_ended {
                true => self.end(slot, &status::OK),
                false => self.hold_keep_alives(slot),
            };
        }
        stream.is_asking = true;
        let count = stream.waiting.len().min(KEEP_ALIVES_AT_ONCE);
        let renewed = stream.waiting.drain(..count).collect();
        self.ask_shard(slot, LeaseRequest::KeepAlive(renewed).into());
        if self.calls.contains(slot as usize) {
            self.hold_keep_alives(slot);
        }
    }

    /// Takes the shard's answer to a question of [`Calls::renew`].
    pub(super) fn take_renewed(&mut self, slot: u32, answer: Answer) {
        let State::KeepAlives(stream) = &mut self.calls[slot as usize].state else {
            return;
        };
        stream.is_asking = false;
        let frames = match answer.result {
            Ok(Response::Lease(LeaseResponse::KeptAlive(leases))) => {
                self.edge
                    .counters()
                    .of(Method::LeaseKeepAlive)
                    .messages_sent
                    .add(leases.len());
                lease::kept_alive(&self.edge.identity, &answer.header, &leases)
            }
            Ok(_) => Err(status::WRONG_ANSWER),
            Err(Refusal::NoLeaderInTime) => Err(status::NO_LEADER),
            Err(Refusal::Auth(error)) => Err(self
                .edge
                .retry_after_promotion(error)
                .unwrap_or(error.into())),
            Err(refusal) => Err(refusal.into()),
        };
        match frames {
            Ok(frame) => {
                stream.body = Body { frame };
                self.hold_keep_alives(slot);
                self.advance(slot);
            }
            Err(status) => self.end(slot, &status),
        }
    }

    /// Counts what a stream of renewals holds.
    fn hold_keep_alives(&mut self, slot: u32) {
        let State::KeepAlives(stream) = &self.calls[slot as usize].state else {
            return;
        };
        let waiting = size_of_val(stream.waiting.as_slice()) + stream.assembler.held_bytes();
        let held = waiting as u64 + stream.body.held_bytes();
        self.hold_or_refuse(slot, held);
    }
}
