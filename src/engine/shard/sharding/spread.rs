//! Requests that concern all shards. The root shard carries them out, asks each prefix shard, and merges the responses.
//!
//! Only the client's response depends on this. If the member fails in between, the prefix shards follow by themselves.

use std::collections::{BTreeMap, BTreeSet};

use super::Sharding;
use crate::base::limits::SHARD_QUEUE_REQUESTS_MAX;
use crate::base::{Instant, LeaseId, ShardId};
use crate::keyspace::auth::Change;
use crate::shard::Shard;
use crate::shard::event::{
    Answer, Caller, ClientRequest, LeaseRequest, LeaseResponse, LocalRequest, ReadRequest, Refusal,
    Request, Response, Ticket, WriteRequest,
};

#[derive(Default)]
pub(super) struct Spreads {
    requests: BTreeMap<Ticket, Spread>,
    /// Questions in flight, by their number.
    asked: BTreeMap<u32, (Ticket, ShardId)>,
}

struct Spread {
    client: ClientRequest,
    stage: Stage,
    /// Shards to ask: at the beginning of a stage, or again on the next tick.
    unasked: Vec<ShardId>,
    asked: BTreeSet<u32>,
}

enum Stage {
    /// The prefix shards check the caller's permission for their keys of this lease.
    Permission(LeaseId),
    Root,
    /// The prefix shards add to this response.
    Prefixes(Answer),
}

/// Returns the request that each prefix shard gets after the root shard has responded.
fn sequel(client: &ClientRequest) -> Option<(Caller, Request)> {
    let catch_up = |lease| (Caller::Member, WriteRequest::CatchUp(lease).into());
    Some(match &client.request {
        Request::Write(WriteRequest::Lease(LeaseRequest::Revoke(id))) => catch_up(*id),
        Request::Write(WriteRequest::Auth(Change::Login { .. })) => return None,
        Request::Write(WriteRequest::Auth(_) | WriteRequest::Compact { .. }) => {
            catch_up(LeaseId(0))
        }
        Request::Write(
            WriteRequest::Alarm(_)
            | WriteRequest::Lease(LeaseRequest::TimeToLive { keys: true, .. }),
        ) => (client.caller.clone(), client.request.clone()),
        // Probes ask each shard by themselves.
        Request::Local(LocalRequest::Status | LocalRequest::Shards | LocalRequest::Quotas)
            if client.caller != Caller::Member =>
        {
            (Caller::Member, client.request.clone())
        }
        _ => return None,
    })
}

impl Shard {
    pub(in crate::shard) fn concerns_all_shards(&self, client: &ClientRequest) -> bool {
        !self.settings.prefixes.is_empty() && self.is_root() && sequel(client).is_some()
    }

    pub(in crate::shard) fn spread(&mut self, client: ClientRequest) {
        let ticket = client.ticket;
        if self.sharding.spreads.requests.len() >= SHARD_QUEUE_REQUESTS_MAX {
            return self
                .sharding
                .outbox
                .answers
                .push(Answer::refused(ticket, Refusal::TooManyRequests));
        }
        match client.request {
            Request::Write(WriteRequest::Lease(LeaseRequest::Revoke(id)))
                if client.caller != Caller::Anonymous =>
            {
                self.begin_stage(client, Stage::Permission(id));
                self.sharding.ask_prefix_shards(ticket);
            }
            _ => self.begin_at_root(client),
        }
    }

    fn begin_at_root(&mut self, client: ClientRequest) {
        self.begin_stage(client.clone(), Stage::Root);
        self.take_from_client(client);
    }

    fn begin_stage(&mut self, client: ClientRequest, stage: Stage) {
        let unasked = self.settings.prefixes.shards().skip(1).collect();
        self.sharding.spreads.requests.insert(
            client.ticket,
            Spread {
                client,
                stage,
                unasked,
                asked: BTreeSet::new(),
            },
        );
    }

    /// Takes the response of a prefix shard.
    pub(super) fn gather(&mut self, answer: Answer) {
        let (spreads, number) = (&mut self.sharding.spreads, answer.ticket.request);
        let Some((ticket, shard)) = spreads.asked.remove(&number) else {
            return;
        };
        let spread = spreads
            .requests
            .get_mut(&ticket)
            .expect("questions end with their request");
        spread.asked.remove(&number);
        match (answer.result, &mut spread.stage) {
            (
                Ok(part),
                Stage::Prefixes(Answer {
                    result: Ok(whole), ..
                }),
            ) => merge(whole, part),
            (Ok(_), _) => {}
            // The root shard has applied the request, so an error must not say that nothing was written.
            (
                Err(Refusal::Auth(_)),
                Stage::Prefixes(Answer {
                    result: Ok(Response::Alarm(_)),
                    ..
                }),
            ) => {
                return self.sharding.fail_spread(ticket, Refusal::TimedOut);
            }
            (Err(refusal @ Refusal::Auth(_)), _) => {
                return self.sharding.fail_spread(ticket, refusal);
            }
            // Operators need the status most when a shard has stopped.
            (
                Err(_),
                Stage::Prefixes(Answer {
                    result: Ok(Response::Status(_)),
                    ..
                }),
            ) => {}
            // All questions may be repeated.
            (Err(_), _) => spread.unasked.push(shard),
        }
        if spread.asked.is_empty()
            && spread.unasked.is_empty()
            && let Some(spread) = spreads.requests.remove(&ticket)
        {
            match spread.stage {
                Stage::Prefixes(answer) => self.sharding.outbox.answers.push(answer),
                Stage::Permission(_) | Stage::Root => self.begin_at_root(spread.client),
            }
        }
    }
}

impl Sharding {
    pub(in crate::shard) fn is_spread(&self, ticket: Ticket) -> bool {
        self.spreads.requests.contains_key(&ticket)
    }

    pub(in crate::shard) fn root_answered(&mut self, answer: Answer) {
        let ticket = answer.ticket;
        // An error such as "lease not found" may answer the retry of a request that the prefix shards have not followed yet.
        if let Ok(_) | Err(Refusal::Keyspace(_) | Refusal::Auth(_) | Refusal::Quota(_)) =
            answer.result
            && let Some(spread) = self.spreads.requests.get_mut(&ticket)
        {
            spread.stage = Stage::Prefixes(answer);
            return self.ask_prefix_shards(ticket);
        }
        self.spreads.requests.remove(&ticket);
        self.outbox.answers.push(answer);
    }

    fn ask_prefix_shards(&mut self, ticket: Ticket) {
        let spread = self
            .spreads
            .requests
            .get_mut(&ticket)
            .expect("the caller has seen it");
        let (caller, request) = match spread.stage {
            Stage::Permission(id) => (
                spread.client.caller.clone(),
                ReadRequest::MayRevoke(id).into(),
            ),
            Stage::Root | Stage::Prefixes(_) => {
                sequel(&spread.client).expect("the request concerns all shards")
            }
        };
        for shard in spread.unasked.drain(..) {
            let number = self.outbox.ask(
                shard,
                spread.client.deadline,
                caller.clone(),
                request.clone(),
            );
            spread.asked.insert(number);
            self.spreads.asked.insert(number, (ticket, shard));
        }
    }

    fn fail_spread(&mut self, ticket: Ticket, refusal: Refusal) {
        for number in self
            .spreads
            .requests
            .remove(&ticket)
            .into_iter()
            .flat_map(|spread| spread.asked)
        {
            self.spreads.asked.remove(&number);
        }
        self.outbox.answers.push(Answer::refused(ticket, refusal));
    }

    /// Repeats failed questions, and ends late requests. The root shard has the deadline of its own stage.
    pub(super) fn tick_spreads(&mut self, now: Instant) {
        let elsewhere = self
            .spreads
            .requests
            .values()
            .filter(|spread| !matches!(spread.stage, Stage::Root));
        let due =
            elsewhere.filter(|spread| spread.client.deadline <= now || !spread.unasked.is_empty());
        let due: Vec<_> = due
            .map(|spread| (spread.client.ticket, spread.client.deadline))
            .collect();
        for (ticket, deadline) in due {
            if deadline <= now {
                self.fail_spread(ticket, Refusal::TimedOut);
            } else {
                self.ask_prefix_shards(ticket);
            }
        }
    }
}

fn merge(whole: &mut Response, part: Response) {
    match (whole, part) {
        (Response::Alarm(alarms), Response::Alarm(more)) => unite(alarms, more),
        (
            Response::Lease(LeaseResponse::TimeToLive {
                keys,
                left_seconds: Some(_),
                ..
            }),
            Response::Lease(LeaseResponse::TimeToLive { keys: more, .. }),
        ) => unite(keys, more),
        (Response::Status(status), Response::Status(more)) => {
            status.db_size_bytes += more.db_size_bytes;
            status.db_size_in_use_bytes += more.db_size_in_use_bytes;
            status.db_size_quota_bytes = status
                .db_size_quota_bytes
                .saturating_add(more.db_size_quota_bytes);
            status.lacks_vote |= more.lacks_vote;
            unite(&mut status.alarms, more.alarms);
        }
        (Response::Quotas(quotas), Response::Quotas(more)) => {
            quotas.extend(more);
            quotas.sort_by(|one, other| one.quota.prefix.cmp(&other.quota.prefix));
        }
        (Response::Shards(shards), Response::Shards(more)) => {
            shards.extend(more);
            shards.sort_by_key(|shard| shard.id);
        }
        _ => {}
    }
}

fn unite<T: Ord>(all: &mut Vec<T>, more: Vec<T>) {
    all.extend(more);
    all.sort();
    all.dedup();
}
