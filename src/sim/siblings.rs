//! Traffic between the shards of a member, and what the checks across shards need to know of responses.

use std::collections::BTreeSet;
use std::time::Duration;

use kontiki_engine::base::LeaseId;
use kontiki_engine::keyspace::request::KeyspaceError;
use kontiki_engine::shard::event::{
    Answer, ClientRequest, LeaseRequest, LeaseResponse, Question, Refusal, Request, Response,
    Ticket, WriteRequest,
};

use super::clock::Moment;
use super::cluster::{Cluster, Next};
use crate::faults::cuts::Cuts;

/// Core in the tickets of shards. Their connection is the shard, and their generation is the life of its replica.
pub(super) const SIBLING_CORE: u32 = 3;
/// Time of mail between two cores.
pub(super) const MAIL_TIME: Duration = Duration::from_micros(30);

#[derive(Default)]
pub(super) struct Siblings {
    pub(super) news: Vec<News>,
    /// Newest leases of the root shard, for the clients of a prefix shard.
    pub(super) root_leases: Option<Vec<LeaseId>>,
    /// Lasting faults that the root shard has drawn, for a prefix shard.
    pub(super) root_cuts: Option<Cuts>,
    /// Whether every shard can commit under its lasting faults.
    pub(super) all_commit: bool,
    /// Questions of other shards without a response, with their member.
    open: BTreeSet<(usize, Ticket)>,
}

/// Event that concerns other shards. A number names a member.
pub(super) enum News {
    Question(usize, Question),
    Answer(usize, Answer),
    /// A client was told that this lease is revoked.
    Revoked(LeaseId),
    /// A client was told that this lease does not exist.
    NotFound(LeaseId),
    /// All shards begin their lasting faults, or else the end of the run.
    CalmOver,
    Cuts(Cuts),
}

impl Siblings {
    pub(super) fn answer(&mut self, member: usize, answer: Answer) {
        assert!(
            self.open.remove(&(member, answer.ticket)),
            "a shard is answered twice"
        );
        self.news.push(News::Answer(member, answer));
    }

    /// Refuses the questions that a replica had when it died.
    pub(super) fn refuse_open(&mut self, member: usize) {
        for (_, ticket) in self.open.extract_if(.., |(at, _)| *at == member) {
            self.news.push(News::Answer(
                member,
                Answer::refused(ticket, Refusal::Stopped),
            ));
        }
    }

    pub(super) fn note_lease(
        &mut self,
        lease: Option<LeaseId>,
        result: &Result<Response, Refusal>,
    ) {
        self.news.extend(match result {
            Ok(Response::Lease(LeaseResponse::Revoked)) => lease.map(News::Revoked),
            Err(Refusal::Keyspace(KeyspaceError::LeaseNotFound)) => lease.map(News::NotFound),
            _ => None,
        });
    }
}

impl Cluster {
    /// Plans the arrival of another shard's question.
    pub(super) fn take_question(
        &mut self,
        number: usize,
        mut request: ClientRequest,
        patience: Duration,
        now: Moment,
    ) {
        let member = &self.members[number];
        self.siblings.open.insert((number, request.ticket));
        if member.process.is_none() {
            return self.siblings.refuse_open(number);
        }
        request.deadline = member.clock.read(now) + patience;
        self.schedule.plan(
            now.after(MAIL_TIME),
            Next::Request(number, member.life, Box::new(request)),
        );
    }
}

pub(super) fn lease_of(request: &Request) -> Option<LeaseId> {
    match request {
        Request::Write(WriteRequest::Put(put)) => Some(put.lease),
        Request::Write(WriteRequest::Lease(LeaseRequest::Revoke(id))) => Some(*id),
        _ => None,
    }
}
