//! Large responses to forwarded transactions that changed nothing. They would fill the link from the leader.
//!
//! The leader names the revision of its evaluation. Once that is committed here, the follower repeats compares and reads
//! at that revision. At a newer revision, a compare might choose the branch that writes. If the revision is compacted by then,
//! the transaction has had no effect, and is forwarded again. One response is built at a time, as at a leader.

use std::collections::BTreeMap;

use crate::base::Index;
use crate::base::planted::Defect;
use crate::keyspace::Keyspace;
use crate::keyspace::steps::Steps;
use crate::keyspace::write::apply::ApplyJob;
use crate::keyspace::write::txn::PlanJob;
use crate::shard::Shard;
use crate::shard::event::{Response, WriteRequest};
use crate::shard::requests::pending::RequestKey;
use crate::shard::requests::writes::QueuedWrite;
use crate::shard::state::evaluate::response;

/// Responses to build, by the index that must be committed first and by the number of the forward.
#[derive(Debug, Default)]
pub(crate) struct LocalResponses(BTreeMap<(Index, u64), Building>);

#[derive(Debug)]
struct Building {
    write: QueuedWrite,
    revision: i64,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Waiting,
    Plan(Box<PlanJob>),
    Read(Box<ApplyJob>),
}

enum Outcome {
    Built(Response),
    Unreadable,
}

impl LocalResponses {
    pub(super) fn insert(&mut self, place: (Index, u64), write: QueuedWrite, revision: i64) {
        self.0.insert(
            place,
            Building {
                write,
                revision,
                stage: Stage::Waiting,
            },
        );
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Forgets the work so far, because another state replaces the keyspace.
    pub(crate) fn restart(&mut self) {
        self.0.values_mut().for_each(|it| it.stage = Stage::Waiting);
    }

    pub(super) fn retain(&mut self, keep: impl Fn(RequestKey) -> bool) {
        self.0.retain(|_, it| keep(it.write.key));
    }
}

impl Building {
    /// Works for the rest of the slice. `None` if that was not enough.
    fn run(&mut self, keyspace: &mut Keyspace, steps: &mut Steps) -> Option<Outcome> {
        loop {
            self.stage = match &mut self.stage {
                Stage::Waiting
                    if let WriteRequest::Txn(txn) = &self.write.request
                        && let Some(plan) =
                            PlanJob::repeat(keyspace, txn.clone(), self.revision) =>
                {
                    Stage::Plan(Box::new(plan))
                }
                Stage::Waiting => return Some(Outcome::Unreadable),
                Stage::Plan(plan) => match plan.run(keyspace, steps)? {
                    Ok(plan) if plan.effects.is_empty() => {
                        Stage::Read(Box::new(ApplyJob::read(plan.script)))
                    }
                    _ => return Some(Outcome::Unreadable),
                },
                Stage::Read(read) => {
                    let read = read.run(keyspace, &[], steps)?;
                    return Some(Outcome::Built(response(read.answer)));
                }
            };
        }
    }
}

impl Shard {
    pub(in crate::shard) fn has_due_local_response(&self) -> bool {
        let first = self.requests.forwards.local.0.first_key_value();
        first.is_some_and(|((index, _), _)| *index <= self.state.keyspace.committed_index())
    }

    pub(in crate::shard) fn build_local_responses(&mut self, steps: &mut Steps) {
        if self.settings.planted.has(Defect::ResponseBuiltAtNewest) {
            for it in self
                .requests
                .forwards
                .local
                .0
                .values_mut()
                .filter(|it| matches!(it.stage, Stage::Waiting))
            {
                it.revision = it.revision.max(self.state.keyspace.committed_revision());
            }
        }
        while self.has_due_local_response()
            && let Some(mut first) = self.requests.forwards.local.0.first_entry()
            && let Some(outcome) = first.get_mut().run(&mut self.state.keyspace, steps)
        {
            let Building {
                write, revision, ..
            } = first.remove();
            match outcome {
                Outcome::Built(response) => self.finish_at(write.key, revision, Ok(response)),
                Outcome::Unreadable => self.requests.put_back(write),
            }
        }
        self.forward_writes(self.requests.pending.now);
    }
}
