//! Entries that are in the log and not yet in the keyspace: applied in the order of the log, in slices.
//!
//! A leader applies what it evaluates itself and leaves only entries without effects here; a follower and a replay leave
//! everything here. The entry of a write that this member forwarded is planned anew first: the plan's script collects
//! the response while the leader's effects are applied. Only they decide about the state. Nothing is evaluated while
//! something is left. Must never decide what belongs to the log: that is consensus, and this follows.

use std::collections::VecDeque;

use bytes::Bytes;

use super::body::Body;
use super::plan::{Planning, plan};
use crate::base::Index;
use crate::base::limits::RAFT_APPEND_BYTES_MAX;
use crate::keyspace::apply::{Applied, ApplyJob};
use crate::keyspace::effects::ArchivedEffect;
use crate::keyspace::prefetch::PREFETCH_KEYS_MAX;
use crate::keyspace::steps::Steps;
use crate::keyspace::txn::{Plan, PlanJob};
use crate::keyspace::{Keyspace, TruncateJob};
use crate::shard::event::WriteRequest;

/// Steps of taking up an entry, beside its apply.
const ENTRY_STEPS: usize = 2;

/// Entries that are left to apply.
#[derive(Default)]
pub(crate) struct Applier {
    queue: VecDeque<Unapplied>,
    /// Bytes of the bodies in the queue.
    size_bytes: u64,
    job: Option<Job>,
    outcomes: Vec<OwnOutcome>,
    /// Entries at the front of the queue whose keys were prefetched.
    prefetched: usize,
}

/// Write that this member forwarded and whose entry is in the log.
pub(crate) struct OwnWrite {
    /// Number of the forward.
    pub(crate) number: u64,
    pub(crate) request: WriteRequest,
}

/// Outcome of an [`OwnWrite`], true as soon as its entry is committed.
pub(crate) struct OwnOutcome {
    pub(crate) number: u64,
    pub(crate) index: Index,
    /// Has no answer if the entry is not what the request asks for here. Then only the leader knows it.
    pub(crate) applied: Applied,
}

struct Unapplied {
    index: Index,
    body: Body,
    own: Option<Box<OwnWrite>>,
}

enum Job {
    /// With the number of the forward.
    Plan(Box<PlanJob>, Unapplied, u64),
    Apply(Box<ApplyJob>, Unapplied, Option<u64>),
    Truncate(TruncateJob),
}

impl Applier {
    /// Takes the entry after the last one. Its archive is one and says what this build knows. `own` is its write, if this
    /// member forwarded that.
    ///
    /// The body is copied when more than one append waits already: the memory that it came in may be many times as long,
    /// and what waits is bounded by the length of the archives.
    pub(crate) fn push(&mut self, index: Index, body: Bytes, own: Option<OwnWrite>) {
        let body = if self.size_bytes > RAFT_APPEND_BYTES_MAX {
            Bytes::copy_from_slice(&body)
        } else {
            body
        };
        self.size_bytes += body.len() as u64;
        let (body, own) = (Body::new(body), own.map(Box::new));
        self.queue.push_back(Unapplied { index, body, own });
    }

    /// Takes the entry after the last one, which changes no key. It is applied too, so that the keyspace stands at its
    /// index.
    pub(crate) fn push_nothing(&mut self, index: Index) {
        self.push(index, Bytes::new(), None);
    }

    /// Bytes of the entries that wait.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Returns about the last entry within the first `size_bytes` of those that wait. `None` if all are within.
    pub(crate) fn last_within(&self, size_bytes: u64) -> Option<Index> {
        if self.size_bytes <= size_bytes {
            return None;
        }
        let count = self.queue.len() as u64 * size_bytes / self.size_bytes;
        Some(Index(self.queue.front()?.index.0 + count))
    }

    /// Whether an entry is left.
    pub(crate) fn has_work(&self) -> bool {
        self.job.is_some() || !self.queue.is_empty()
    }

    /// Outcomes of this member's forwards since the last call, in the order of the log.
    pub(crate) fn take_outcomes(&mut self) -> Vec<OwnOutcome> {
        std::mem::take(&mut self.outcomes)
    }

    /// Forgets the entries after `after`, where the log ends now. What was applied of them is taken back.
    pub(crate) fn truncate(&mut self, keyspace: &mut Keyspace, after: Index) {
        while let Some(cut) = self.queue.pop_back_if(|entry| entry.index > after) {
            self.size_bytes -= cut.body.size_bytes();
        }
        // A plan has changed nothing.
        self.job
            .take_if(|job| matches!(job, Job::Plan(_, entry, _) if entry.index > after));
        let applies_cut = match &self.job {
            Some(Job::Apply(_, entry, _)) => entry.index > after,
            Some(Job::Truncate(_)) => true,
            Some(Job::Plan(..)) | None => false,
        };
        if applies_cut || keyspace.applied_index() > after {
            self.job = Some(Job::Truncate(TruncateJob::new(keyspace, after)));
        }
    }

    /// Takes back an apply that the leader's evaluation had begun, and whose entry was cut off after `after`.
    pub(crate) fn give_up_apply(&mut self, keyspace: &mut Keyspace, after: Index) {
        self.job = Some(Job::Truncate(TruncateJob::new(keyspace, after)));
    }

    /// Applies for what is left of the slice. Returns whether nothing is left.
    pub(crate) fn run(&mut self, keyspace: &mut Keyspace, steps: &mut Steps) -> bool {
        loop {
            let goes_on = match self.job.take() {
                Some(Job::Truncate(mut truncate)) => {
                    let done = truncate.run(keyspace, steps);
                    if !done {
                        self.job = Some(Job::Truncate(truncate));
                    }
                    done
                }
                Some(Job::Plan(plan, entry, number)) => {
                    self.plan(keyspace, plan, entry, number, steps)
                }
                Some(Job::Apply(apply, entry, number)) => {
                    self.apply(keyspace, *apply, entry, number, steps)
                }
                None if self.queue.is_empty() => return true,
                None => steps.take_many(ENTRY_STEPS) && self.begin(keyspace, steps),
            };
            if !goes_on {
                return false;
            }
        }
    }

    /// Takes up the next entry. Returns whether it was applied in this slice.
    fn begin(&mut self, keyspace: &mut Keyspace, steps: &mut Steps) -> bool {
        if self.prefetched == 0 {
            self.prefetched = self.queue.len().min(PREFETCH_KEYS_MAX);
            keyspace.prefetch(
                self.queue
                    .range(..self.prefetched)
                    .filter_map(Unapplied::put_key),
            );
        }
        self.prefetched -= 1;
        let mut entry = self.queue.pop_front().expect("the caller has looked");
        self.size_bytes -= entry.body.size_bytes();
        let Some(own) = entry.own.take() else {
            // The usual entry ends in this slice and needs no memory.
            let mut apply = ApplyJob::replay(keyspace, entry.index);
            let done = entry.body.run(&mut apply, keyspace, steps).is_some();
            if !done {
                self.job = Some(Job::Apply(Box::new(apply), entry, None));
            }
            return done;
        };
        let OwnWrite { number, request } = *own;
        let plan = match plan(keyspace, request) {
            Planning::UnderWay(plan) => {
                return self.plan(keyspace, Box::new(plan), entry, number, steps);
            }
            Planning::Complete(plan) => plan.ok(),
            Planning::Lease(_)
            | Planning::Alarm(_)
            | Planning::Downgrade(_)
            | Planning::CatchUp
            | Planning::Migrate(_)
            | Planning::Membership(_)
            | Planning::Auth(_) => None,
        };
        let apply = apply_planned(keyspace, &entry, plan);
        self.apply(keyspace, apply, entry, Some(number), steps)
    }

    fn plan(
        &mut self,
        keyspace: &mut Keyspace,
        mut plan: Box<PlanJob>,
        entry: Unapplied,
        number: u64,
        steps: &mut Steps,
    ) -> bool {
        match plan.run(keyspace, steps) {
            None => {
                self.job = Some(Job::Plan(plan, entry, number));
                false
            }
            Some(plan) => {
                let apply = apply_planned(keyspace, &entry, plan.ok());
                self.apply(keyspace, apply, entry, Some(number), steps)
            }
        }
    }

    fn apply(
        &mut self,
        keyspace: &mut Keyspace,
        mut apply: ApplyJob,
        mut entry: Unapplied,
        number: Option<u64>,
        steps: &mut Steps,
    ) -> bool {
        let Some(applied) = entry.body.run(&mut apply, keyspace, steps) else {
            self.job = Some(Job::Apply(Box::new(apply), entry, number));
            return false;
        };
        self.outcomes.extend(number.map(|number| OwnOutcome {
            number,
            index: entry.index,
            applied,
        }));
        true
    }
}

/// Begins to apply an entry with the plan of its write. The plan gives the response only if its effects are those of
/// the entry.
fn apply_planned(keyspace: &mut Keyspace, entry: &Unapplied, plan: Option<Plan>) -> ApplyJob {
    match plan.filter(|plan| entry.body.effects() == plan.effects.as_slice()) {
        Some(plan) => ApplyJob::lead(keyspace, entry.index, plan.script),
        None => ApplyJob::replay(keyspace, entry.index),
    }
}

impl Unapplied {
    /// Returns the key of the first effect, if that is a put.
    fn put_key(&self) -> Option<&[u8]> {
        match self.body.effects().first()? {
            ArchivedEffect::Put { key, .. } => Some(key),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::apply::ApplyResponse;
    use crate::keyspace::effects::Effect;
    use crate::keyspace::request::{
        Compare, CompareResult, CompareTarget, KeyRange, PutRequest, RequestOp, ResponseOp,
        TxnRequest,
    };
    use crate::shard::state::entry::EntryBody;

    fn body(effects: Vec<Effect>) -> Bytes {
        let body = EntryBody::Effects(effects);
        rkyv::to_bytes::<rkyv::rancor::Error>(&body)
            .expect("memory suffices")
            .to_vec()
            .into()
    }

    /// Goal: an apply that a slice stops in goes on in the next one as if nothing had been, and is taken back when the log
    /// is cut before its entry and only then.
    #[test]
    fn apply_over_slices() {
        const KEYS: u8 = 100;
        let puts = (0..KEYS).map(|letter| Effect::Put {
            key: Bytes::copy_from_slice(&[b'k', letter]),
            value: Bytes::new(),
            lease: 0,
        });
        let puts = body(puts.collect());
        let delete = body(vec![Effect::DeleteRange {
            key: Bytes::from_static(b"k"),
            range_end: Bytes::from_static(b"l"),
        }]);
        let run = |slice: usize, cut: Option<Index>| {
            let mut applier = Applier::default();
            let mut keyspace = Keyspace::new();
            applier.push(Index(1), puts.clone(), None);
            assert!(applier.run(&mut keyspace, &mut Steps::new(1_000_000)));
            applier.push(Index(2), delete.clone(), None);
            let mut done = applier.run(&mut keyspace, &mut Steps::new(slice));
            if let Some(after) = cut {
                assert!(!done && applier.has_work() && applier.size_bytes() == 0);
                applier.truncate(&mut keyspace, after);
            }
            for _ in 0..1_000 {
                if done {
                    let applied = keyspace.applied_index();
                    return (applied, keyspace.digest(applied));
                }
                done = applier.run(&mut keyspace, &mut Steps::new(slice));
            }
            panic!("slices of {slice} steps do not end")
        };
        let whole = run(1_000_000, None);
        assert_eq!(whole.0, Index(2));
        for slice in [ENTRY_STEPS, ENTRY_STEPS + 1, ENTRY_STEPS + 30] {
            assert_eq!(run(slice, None), whole, "{slice}");
            assert_eq!(run(slice, Some(Index(2))), whole, "{slice}");
            let (applied, digest) = run(slice, Some(Index(1)));
            assert_eq!(applied, Index(1));
            assert_ne!(digest, whole.1);
        }
    }

    /// Goal: a write that this member forwarded gets its response from the apply of its entry, in slices too; and none when the
    /// entry is not what the write asks for.
    #[test]
    fn outcomes_of_own_writes() {
        let key = Bytes::from_static(b"k");
        let entry = |value: &'static [u8]| {
            body(vec![Effect::Put {
                key: key.clone(),
                value: Bytes::from_static(value),
                lease: 0,
            }])
        };
        let exists = Compare {
            range: KeyRange {
                key: key.clone(),
                range_end: Bytes::new(),
            },
            result: CompareResult::Greater,
            target: CompareTarget::Version(0),
        };
        let put = PutRequest {
            key: key.clone(),
            value: Bytes::from_static(b"new"),
            prev_kv: true,
            ..PutRequest::default()
        };
        let txn = TxnRequest {
            compare: vec![exists; 20],
            success: vec![RequestOp::Put(put.clone())],
            failure: Vec::new(),
        };
        let outcome = |request: &WriteRequest, written: &'static [u8], slice: usize| {
            let mut applier = Applier::default();
            let mut keyspace = Keyspace::new();
            applier.push(Index(1), entry(b"old"), None);
            let own = OwnWrite {
                number: 7,
                request: request.clone(),
            };
            applier.push(Index(2), entry(written), Some(own));
            while !applier.run(&mut keyspace, &mut Steps::new(slice)) {}
            assert_eq!(keyspace.applied_index(), Index(2));
            let outcomes = applier.take_outcomes();
            let [outcome] = outcomes.as_slice() else {
                panic!("{} outcomes of one write", outcomes.len());
            };
            assert_eq!((outcome.number, outcome.index), (7, Index(2)));
            outcome.applied.answer.clone()
        };
        let shown = |answer: Option<ApplyResponse>| match answer {
            Some(ApplyResponse::Put(put)) => put.prev_kv.map(|kv| kv.value),
            Some(ApplyResponse::Txn(txn)) => match txn.responses.into_iter().next() {
                Some(ResponseOp::Put { response, .. }) => response.prev_kv.map(|kv| kv.value),
                _ => None,
            },
            _ => None,
        };
        for request in [WriteRequest::Put(put), WriteRequest::Txn(txn)] {
            for slice in [ENTRY_STEPS + 5, 1_000_000] {
                let old = shown(outcome(&request, b"new", slice));
                assert_eq!(old.as_deref(), Some(&b"old"[..]), "{slice}");
                assert_eq!(outcome(&request, b"another", slice), None);
            }
        }
    }

    /// Goal: what waits is counted through arrivals, a cut and the apply, so that a follower's room comes back.
    #[test]
    fn bytes_of_what_waits() {
        let mut applier = Applier::default();
        let mut keyspace = Keyspace::new();
        applier.push_nothing(Index(1));
        for index in 2..5 {
            applier.push(Index(index), Bytes::from_static(&[0; 100]), None);
        }
        assert_eq!(applier.size_bytes(), 300);
        applier.truncate(&mut keyspace, Index(2));
        assert_eq!(applier.size_bytes(), 100);
        applier.truncate(&mut keyspace, Index(1));
        assert!(applier.run(&mut keyspace, &mut Steps::new(100)));
        assert_eq!(
            (applier.size_bytes(), keyspace.applied_index()),
            (0, Index(1))
        );
    }
}
