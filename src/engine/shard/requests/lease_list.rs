//! The list of all leases, made in slices.
//!
//! It is no snapshot: a lease that begins or ends meanwhile may be missing. A shard makes one list at a time.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;

use super::needs;
use crate::base::LeaseId;
use crate::keyspace::steps::{EMIT_STEPS, SORT_STEPS, Steps};
use crate::shard::Shard;
use crate::shard::event::{Caller, Refusal};

pub(super) struct LeaseList {
    caller: Caller,
    /// Copy of the shard's token, once this list has begun.
    turn: Option<Arc<()>>,
    /// Last lease that was visited.
    last: Option<LeaseId>,
    has_all: bool,
    /// Leases with their ends. Only the leader knows these.
    found: BinaryHeap<Reverse<(u64, LeaseId)>>,
    sorted: Vec<LeaseId>,
}

impl LeaseList {
    pub(super) fn new(caller: Caller) -> LeaseList {
        LeaseList {
            caller,
            turn: None,
            last: None,
            has_all: false,
            found: BinaryHeap::new(),
            sorted: Vec::new(),
        }
    }

    /// Works for the rest of the slice. Returns the leases when they are complete, the earliest end first.
    pub(super) fn run(
        &mut self,
        shard: &Shard,
        token: &Arc<()>,
        steps: &mut Steps,
    ) -> Result<Option<Vec<LeaseId>>, Refusal> {
        if self.turn.is_none() && Arc::strong_count(token) > 1 || !shard.has_auth() {
            steps.take();
            return Ok(None);
        }
        self.turn.get_or_insert_with(|| Arc::clone(token));
        let (keyspace, table) = (&shard.state.keyspace, shard.auth());
        while !self.has_all && shard.prepare_check(table, &self.caller, steps) {
            let count = steps.left().div_ceil(SORT_STEPS);
            let (leases, last) = keyspace.committed_leases_behind(self.last, count);
            (self.last, self.has_all) = (last, last.is_none());
            steps.take_many(1 + leases.len() * SORT_STEPS);
            shard.authorize(table, &self.caller, steps, |check| {
                needs::of_listed_leases(&leases, check)
            })?;
            let end = |id| Reverse((shard.leases.end_ms(keyspace, id), id));
            self.found.extend(leases.into_iter().map(end));
        }
        while self.has_all && steps.take_many(EMIT_STEPS) {
            match self.found.pop() {
                Some(Reverse((_, id))) => self.sorted.push(id),
                None => return Ok(Some(std::mem::take(&mut self.sorted))),
            }
        }
        Ok(None)
    }
}
