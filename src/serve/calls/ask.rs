//! Questions of a future to the shard, one after the other.

use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use kontiki_engine::base::ShardId;
use kontiki_engine::base::limits::LARGE_WRITE_BYTES;
use kontiki_engine::shard::event::{
    Answer, Caller, ClientRequest, Header, Refusal, Request, Response,
};
use kontiki_replica::driver::router::Session;

use super::edge::Edge;
use crate::budget::fairness::Groups;
use crate::observe::observer::Source;

/// Way to the shard for one question after the other.
pub(crate) struct ShardClient {
    edge: Rc<Edge>,
    session: Session,
    pub(crate) caller: Caller,
    pub(crate) source: Source,
    /// Number of the last question.
    last: Cell<u32>,
}

impl ShardClient {
    pub(crate) fn new(edge: Rc<Edge>, caller: Caller) -> ShardClient {
        ShardClient {
            session: edge.router.open(),
            edge,
            caller,
            source: Source::default(),
            last: Cell::new(0),
        }
    }

    /// Names the client and the call of the requests, for the audit log and the busy lists.
    pub(crate) fn serving(self, source: Source) -> ShardClient {
        ShardClient { source, ..self }
    }

    /// Asks the shard that has the keys of the request.
    pub(crate) async fn ask(&self, request: Request) -> Result<(Header, Response), Refusal> {
        self.ask_shard(self.edge.config.prefixes.shard_of(&request)?, request)
            .await
    }

    /// Asks a shard and waits for the response. Drops responses to earlier questions, which were given up.
    pub(crate) async fn ask_shard(
        &self,
        shard: ShardId,
        request: Request,
    ) -> Result<(Header, Response), Refusal> {
        let time_max = self.edge.config.request_timeout;
        self.ask_shard_within(shard, request, time_max).await
    }

    pub(crate) async fn ask_shard_within(
        &self,
        shard: ShardId,
        request: Request,
        time_max: Duration,
    ) -> Result<(Header, Response), Refusal> {
        let number = self.last.get().wrapping_add(1);
        self.last.set(number);
        let ticket = self.session.ticket(number);
        let mut request = ClientRequest {
            booked_bytes: None,
            interest: None,
            group: Groups::of(self.source.address, None).number(),
            ticket,
            deadline: self.edge.clock.now() + time_max,
            caller: self.caller.clone(),
            request,
        };
        // Dropping this future cancels a large write that still waits.
        let _interest =
            (request.write_bytes() >= LARGE_WRITE_BYTES).then(|| request.make_cancellable());
        let source = || self.source.clone();
        if !self.edge.submit(&self.session, shard, request, source) {
            return Err(Refusal::TooManyRequests);
        }
        let mut answers: Vec<Answer> = Vec::new();
        let answer = poll_fn(|cx| {
            while self.session.poll_answers(cx, &mut answers).is_ready() {
                if let Some(answer) = answers.drain(..).find(|answer| answer.ticket == ticket) {
                    return Poll::Ready(answer);
                }
            }
            Poll::Pending
        })
        .await;
        let header = self.edge.public_header(answer.header);
        answer.result.map(|response| (header, response))
    }
}
