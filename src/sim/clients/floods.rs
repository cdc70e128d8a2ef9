//! Clients with many large writes at once: large values, edits of one, or failed compares with large and small responses.
//!
//! Some of them cancel their puts, and then delete the key. If one leader has had all these requests, no cancelled put
//! may follow the deletion. Across a link, an election or a resumption, a write without an effect is tried again, and
//! may be late.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use kontiki_engine::base::Term;
use kontiki_engine::keyspace::request::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, KeyRange, PutRequest, RangeRequest,
    RequestOp, TxnRequest,
};
use kontiki_engine::shard::event::{Answer, Request};

use super::workload::key;
use crate::checker::history::{edit_of, value_of};
use crate::checker::{Promise, Verdict, broken};
use crate::clock::Moment;
use crate::cluster::{Cluster, Next};

/// Size of the values. It is large under all limits but those of production.
const VALUE_BYTES: usize = 2_500;
const REQUESTS_MAX: u64 = 60;
/// Mean time from a flood to its cancel.
const PATIENCE: Duration = Duration::from_millis(2);

/// Last flood whose client cancels.
#[derive(Debug, Default)]
pub(crate) struct Flood {
    calls: Vec<Arc<()>>,
    puts: Range<u32>,
    /// Term of its member, if that was the leader.
    term: Option<Term>,
    /// That member, and its election or last resumption.
    tenure: (usize, Option<Moment>),
    deletion: Option<u32>,
    deleted_at: Option<i64>,
    last_put_at: i64,
}

impl Cluster {
    /// Floods a member. `only_compares` keeps the log short.
    pub(crate) fn flood(&mut self, number: usize, only_compares: bool) -> Verdict {
        let first = self.history.next_operation();
        let term = self
            .shard(number)
            .filter(|_| self.leads(number))
            .map(|shard| shard.raft().term());
        let kind = self.link_dice.below(if only_compares { 1 } else { 3 });
        let (reads, cancels) = (kind == 0, kind == 1 && self.flood.calls.is_empty());
        // Such puts are logged as tiny differences.
        let edited = (self.link_dice.below(3) == 0).then(|| value_of(first, 0, VALUE_BYTES));
        let mut calls = Vec::new();
        for place in 0..self.link_dice.between(2, REQUESTS_MAX) {
            let operation = self.history.next_operation();
            let put = |value| PutRequest {
                key: key(0),
                value,
                ..PutRequest::default()
            };
            let request = match reads && place > 0 {
                true => self.failed_compare(put(value_of(operation, 0, 0)), place % 4 != 0),
                false => put(match &edited {
                    Some(value) => edit_of((operation, 0), value, 0..0, 0),
                    None => value_of(operation, 0, VALUE_BYTES),
                })
                .into(),
            };
            if let Some(mut request) = self.begin_call(number, request, "flood", false) {
                request.group = request.ticket.connection % 2;
                calls.extend(cancels.then(|| request.make_cancellable()));
                self.submit(number, request)?;
            }
        }
        if !calls.is_empty() {
            let puts = first..self.history.next_operation();
            let term = term.filter(|_| self.conditions.bulk.large_bytes <= VALUE_BYTES as u64);
            self.flood = Flood {
                calls,
                puts,
                term,
                tenure: (number, self.leads_since(number)),
                ..Flood::default()
            };
            let after = self.link_dice.around(PATIENCE);
            self.plan_in(after, Next::Cancel(number));
        }
        Ok(())
    }

    fn failed_compare(&self, put: PutRequest, count_only: bool) -> Request {
        let range = self.everything.clone();
        Request::from(TxnRequest {
            compare: vec![Compare {
                range: flooded_key(),
                result: CompareResult::Less,
                target: CompareTarget::Version(0),
            }],
            success: vec![RequestOp::Put(put)],
            failure: vec![RequestOp::Range(RangeRequest {
                range,
                count_only,
                ..RangeRequest::default()
            })],
        })
    }

    pub(crate) fn cancel_flood(&mut self, number: usize) -> Verdict {
        self.flood.calls.clear();
        self.statistics.cancelled += self.asked.range(self.flood.puts.clone()).count() as u64;
        self.flood.deletion = self
            .accepts_calls(number)
            .then(|| self.history.next_operation());
        let deletion = DeleteRangeRequest {
            range: flooded_key(),
            prev_kv: false,
        };
        self.ask(number, deletion.into(), "cancel and delete", false)
    }

    pub(crate) fn flood_answered(&mut self, answer: &Answer) -> Verdict {
        let (leader, since) = self.flood.tenure;
        if self.leads_since(leader) != since {
            return Ok(());
        }
        let (flood, operation, revision) = (
            &mut self.flood,
            answer.ticket.request,
            answer.header.revision,
        );
        if answer.result.is_err() || flood.term != Some(answer.header.term) {
            return Ok(());
        }
        if flood.puts.contains(&operation) {
            flood.last_put_at = flood.last_put_at.max(revision);
        } else if flood.deletion == Some(operation) {
            flood.deleted_at = Some(revision);
        }
        match flood.deleted_at.filter(|at| *at < flood.last_put_at) {
            Some(at) => Err(broken(
                Promise::CancelKept,
                format_args!(
                    "a cancelled put makes revision {}, after the deletion at {at}",
                    flood.last_put_at
                ),
            )),
            None => Ok(()),
        }
    }
}

fn flooded_key() -> KeyRange {
    KeyRange {
        key: key(0),
        ..KeyRange::default()
    }
}
