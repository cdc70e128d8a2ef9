//! Entries that are in the log and not yet in the keyspace: applied in the order of the log, in slices.
//!
//! A leader applies what it evaluates itself and leaves only entries without effects here; a follower and a replay leave
//! everything here. The entry of a write that this member forwarded is planned anew first: the plan's script collects
//! the response while the leader's effects are applied. Only they decide about the state. Nothing is evaluated while
//! something is left. Must never decide what belongs to the log: that is consensus, and this follows.

use std::collections::VecDeque;

use bytes::Bytes;
use smallvec::SmallVec;

use super::body::{Body, archived_effects};
use super::plan::{Planning, plan};
use crate::base::Index;
use crate::frame::Records;
use crate::keyspace::index::prefetch::PREFETCH_KEYS_MAX;
use crate::keyspace::steps::Steps;
use crate::keyspace::write::apply::{Applied, ApplyJob};
use crate::keyspace::write::effects::ArchivedEffect;
use crate::keyspace::write::txn::{Plan, PlanJob};
use crate::keyspace::{Keyspace, TruncateJob};
use crate::shard::event::WriteRequest;

/// Steps of taking up an entry, beside its apply.
const ENTRY_STEPS: usize = 2;

/// Entries that are left to apply.
#[derive(Default)]
pub(crate) struct Applier {
    queue: VecDeque<Queued>,
    /// Number and size of the entries in the queue.
    count: u64,
    size_bytes: u64,
    /// Bytes that differences save, for each entry in the queue that has any, and their sum.
    saved: VecDeque<(Index, u64)>,
    saved_bytes: u64,
    /// Writes of entries in the queue, in the order of the log.
    own: VecDeque<(Index, OwnWrite)>,
    job: Option<Job>,
    outcomes: Vec<OwnOutcome>,
}

enum Queued {
    Entries(Records),
    /// Entry of this member that changes no key.
    Nothing(Index),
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

/// Entry that may take several slices.
struct Unapplied {
    index: Index,
    body: Body,
}

enum Job {
    /// With the number of the forward.
    Plan(Box<PlanJob>, Unapplied, u64),
    Apply(Box<ApplyJob>, Unapplied, Option<u64>),
    Truncate(TruncateJob),
}

impl Applier {
    /// Takes the entries after the last one. Their archives are checked.
    pub(crate) fn push(&mut self, records: Records) {
        self.count += records.count() as u64;
        self.size_bytes += records.bytes().len() as u64;
        self.queue.push_back(Queued::Entries(records));
    }

    /// Takes the entry after the last one, which changes no key. It is applied too, so that the keyspace stands at its
    /// index.
    pub(crate) fn push_nothing(&mut self, index: Index) {
        self.count += 1;
        self.queue.push_back(Queued::Nothing(index));
    }

    /// Notes that the queued entry at `index` is that of a write which this member forwarded.
    pub(crate) fn expect_own(&mut self, index: Index, write: OwnWrite) {
        assert!(
            self.own.back().is_none_or(|(last, _)| *last < index),
            "entry {index} is out of order"
        );
        self.own.push_back((index, write));
    }

    /// Notes by how much the queued entry at `index` grows when its differences are rebuilt.
    pub(crate) fn note_saved(&mut self, index: Index, saved_bytes: u64) {
        if saved_bytes > 0 {
            self.saved.push_back((index, saved_bytes));
            self.saved_bytes += saved_bytes;
        }
    }

    /// Returns the memory of the entries that wait.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Returns the size that the waiting entries would have with whole values. It measures the work that is left.
    pub(crate) fn rebuilt_bytes(&self) -> u64 {
        self.size_bytes + self.saved_bytes
    }

    /// Returns about the last entry within the first `rebuilt_bytes` of those that wait. `None` if all are within.
    pub(crate) fn last_within(&self, rebuilt_bytes: u64) -> Option<Index> {
        if self.rebuilt_bytes() <= rebuilt_bytes {
            return None;
        }
        let count = self.count * rebuilt_bytes / self.rebuilt_bytes();
        Some(Index(self.queue.front()?.indexes().0.0 + count))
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
        while let Some(cut) = self.queue.pop_back_if(|queued| queued.indexes().1 > after) {
            self.uncount(&cut);
            if let Queued::Entries(records) = cut
                && let Some(kept) = records.between(Index(0), after)
            {
                self.push(kept);
            }
        }
        self.own.retain(|(index, _)| *index <= after);
        while let Some((_, saved_bytes)) = self.saved.pop_back_if(|(index, _)| *index > after) {
            self.saved_bytes -= saved_bytes;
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
                None => !steps.spent() && self.begin(keyspace, steps),
            };
            if !goes_on {
                return false;
            }
        }
    }

    /// Takes up the next entries. Returns whether they were applied in this slice.
    fn begin(&mut self, keyspace: &mut Keyspace, steps: &mut Steps) -> bool {
        assert!(self.job.is_none(), "one entry at a time");
        let queue = std::mem::take(&mut self.queue);
        let (mut begun, goes_on) = self.begin_entries(keyspace, &queue, steps);
        self.queue = queue;
        while begun > 0 {
            let first = self.queue.pop_front().expect("its entry has begun");
            self.uncount(&first);
            let Queued::Entries(records) = first else {
                begun -= 1;
                continue;
            };
            let count = begun.min(records.count());
            begun -= count;
            if let Some(rest) = records.skip(count) {
                self.count += rest.count() as u64;
                self.size_bytes += rest.bytes().len() as u64;
                self.queue.push_front(Queued::Entries(rest));
            }
        }
        goes_on
    }

    fn uncount(&mut self, queued: &Queued) {
        match queued {
            Queued::Entries(records) => {
                self.count -= records.count() as u64;
                self.size_bytes -= records.bytes().len() as u64;
            }
            Queued::Nothing(_) => self.count -= 1,
        }
    }

    /// Applies as many entries as one prefetch covers. Returns how many it has begun, and whether the slice goes on.
    fn begin_entries(
        &mut self,
        keyspace: &mut Keyspace,
        queue: &VecDeque<Queued>,
        steps: &mut Steps,
    ) -> (usize, bool) {
        let (mut entries, mut effect_count) = (SmallVec::<_, PREFETCH_KEYS_MAX>::new(), 0);
        'gathering: for queued in queue {
            let records = match queued {
                Queued::Entries(records) => records,
                &Queued::Nothing(index) if entries.is_empty() => {
                    steps.take_many(ENTRY_STEPS);
                    return (1, self.replay(keyspace, index, &[], Bytes::new, steps));
                }
                Queued::Nothing(_) => break,
            };
            for record in records.iter() {
                let effects = archived_effects(record.body);
                entries.push((record.header.index, records, record.body, effects));
                // Each access checks all effects. The next slice repeats that for the entries that this one leaves.
                effect_count += effects.len().max(1);
                if effect_count >= PREFETCH_KEYS_MAX {
                    break 'gathering;
                }
            }
        }
        keyspace.prefetch(entries.iter().filter_map(|(.., effects)| put_key(effects)));
        for (place, &(index, records, body, effects)) in entries.iter().enumerate() {
            if !steps.take_many(ENTRY_STEPS) {
                return (place, false);
            }
            if let Some((_, saved_bytes)) = self.saved.pop_front_if(|(saved, _)| *saved == index) {
                self.saved_bytes -= saved_bytes;
            }
            let body = || records.bytes().slice_ref(body);
            let is_done = match self.own.pop_front_if(|(own, _)| *own == index) {
                Some((_, write)) => {
                    let body = Body::new(body());
                    self.begin_own(keyspace, Unapplied { index, body }, write, steps)
                }
                None => self.replay(keyspace, index, effects, body, steps),
            };
            if !is_done {
                return (place + 1, false);
            }
        }
        (entries.len(), true)
    }

    /// Applies an entry without a response. The usual one ends in this slice, and needs no handle of its `body`.
    fn replay(
        &mut self,
        keyspace: &mut Keyspace,
        index: Index,
        effects: &[ArchivedEffect],
        body: impl FnOnce() -> Bytes,
        steps: &mut Steps,
    ) -> bool {
        let mut apply = ApplyJob::replay(keyspace, index);
        let is_done = apply.run(keyspace, effects, steps).is_some();
        if !is_done {
            let body = Body::new(body());
            self.job = Some(Job::Apply(Box::new(apply), Unapplied { index, body }, None));
        }
        is_done
    }

    fn begin_own(
        &mut self,
        keyspace: &mut Keyspace,
        entry: Unapplied,
        OwnWrite { number, request }: OwnWrite,
        steps: &mut Steps,
    ) -> bool {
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
    let logged = entry.body.effects();
    let is_logged = |plan: &Plan| {
        let mut pairs = logged.iter().zip(&plan.effects);
        logged.len() == plan.effects.len()
            && pairs.all(|(logged, planned)| logged.is_logged_form_of(planned))
    };
    match plan.filter(is_logged) {
        Some(plan) => ApplyJob::lead(keyspace, entry.index, plan.script),
        None => ApplyJob::replay(keyspace, entry.index),
    }
}

impl Queued {
    /// Returns the first and the last index.
    fn indexes(&self) -> (Index, Index) {
        match self {
            Queued::Entries(records) => (records.first_index(), records.last_index()),
            Queued::Nothing(index) => (*index, *index),
        }
    }
}

/// Returns the key of the first effect, if that is a put.
fn put_key(effects: &[ArchivedEffect]) -> Option<&[u8]> {
    match effects.first()? {
        ArchivedEffect::Put { key, .. } => Some(key),
        ArchivedEffect::Difference(difference) => Some(&difference.key),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::request::{
        Compare, CompareResult, CompareTarget, KeyRange, PutRequest, RequestOp, ResponseOp,
        TxnRequest,
    };
    use crate::keyspace::write::apply::ApplyResponse;
    use crate::keyspace::write::effects::Effect;
    use crate::shard::state::entry::EntryBody;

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
        let puts = EntryBody::Effects(puts.collect());
        let delete = EntryBody::Effects(vec![Effect::DeleteRange {
            key: Bytes::from_static(b"k"),
            range_end: Bytes::from_static(b"l"),
        }]);
        let (puts, delete) = (Records::of(1, &[puts]), Records::of(2, &[delete]));
        let run = |slice: usize, cut: Option<Index>| {
            let mut applier = Applier::default();
            let mut keyspace = Keyspace::new();
            applier.push(puts.clone());
            assert!(applier.run(&mut keyspace, &mut Steps::new(1_000_000)));
            applier.push(delete.clone());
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
            EntryBody::Effects(vec![Effect::Put {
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
            applier.push(Records::of(1, &[entry(b"old"), entry(written)]));
            let own = OwnWrite {
                number: 7,
                request: request.clone(),
            };
            applier.expect_own(Index(2), own);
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
            Some(ApplyResponse::Put(put)) => put.prev_kv.map(|kv| kv.value.expand()),
            Some(ApplyResponse::Txn(txn)) => match txn.responses.into_iter().next() {
                Some(ResponseOp::Put { response, .. }) => {
                    response.prev_kv.map(|kv| kv.value.expand())
                }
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
        let records = Records::of(2, &[EntryBody::Noop, EntryBody::Noop, EntryBody::Noop]);
        let size_bytes = records.first().bytes.len() as u64;
        applier.push(records);
        assert_eq!((applier.count, applier.size_bytes()), (4, 3 * size_bytes));
        applier.truncate(&mut keyspace, Index(2));
        assert_eq!((applier.count, applier.size_bytes()), (2, size_bytes));
        applier.truncate(&mut keyspace, Index(1));
        assert!(applier.run(&mut keyspace, &mut Steps::new(100)));
        assert_eq!(
            (applier.size_bytes(), keyspace.applied_index()),
            (0, Index(1))
        );
    }
}
