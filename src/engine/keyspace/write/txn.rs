//! Planning: decides what a request will do, before anything is done.
//!
//! A plan holds effects without conditions for the entry, and a script by which an apply makes the answer.
//! All that depends on state is decided here. Compares (nested ones too) and refusals of ranges see the
//! state before the request; what `ignore_value` keeps and whether a deletion finds anything also depend on
//! the transaction's earlier operations, because etcd lets some of them meet on one key. A plan without
//! effects changes nothing and needs no entry. Changes nothing itself.

pub(in crate::keyspace) mod earlier;
mod usage;

use std::ops::ControlFlow;
use std::vec::IntoIter;

use bytes::Bytes;
use smallvec::SmallVec;

use self::earlier::LazyEarlier;
pub use self::usage::WriteLimit;
use self::usage::{Measurement, Usage};
use super::effects::Effect;
use crate::base::LeaseId;
use crate::base::limits::{ENTRY_SIZE_BYTES_MAX, MOVED_BYTES_MAX};
use crate::keyspace::index::span::Span;
use crate::keyspace::index::versions::Versions;
use crate::keyspace::leases::Grant;
use crate::keyspace::read::answer;
use crate::keyspace::reclaim::compact::Pin;
use crate::keyspace::request::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, KeyRange, KeyspaceError, PutRequest,
    RangeRequest, RequestOp, TxnRequest,
};
use crate::keyspace::revision::{Revision, View};
use crate::keyspace::steps::{COUNT_STEPS, Steps};
use crate::keyspace::value::Value;
use crate::keyspace::value::difference::Built;
use crate::keyspace::value::record::{Form, Key, Record};
use crate::keyspace::{Busy, Keyspace};

/// Steps to take up the next thing to be planned.
const FRAME_STEPS: usize = 1;

/// Plan of a request.
#[derive(Debug)]
pub struct Plan {
    /// For the entry, in order. None: nothing changes, and [`super::apply::ApplyJob::read`] answers.
    pub effects: Vec<Effect>,
    /// Instructions for its response.
    pub script: Script,
}

/// Instructions for the response to a planned request: its operations in order of execution.
#[derive(Debug)]
pub struct Script {
    pub(in crate::keyspace) steps: SmallVec<Step, 1>,
    /// The main revision it was planned against.
    pub(in crate::keyspace) revision: i64,
    /// Keeps what a script without effects reads, until it has run.
    pub(in crate::keyspace) pin: Option<Pin>,
}

const _: () = assert!(size_of::<Plan>() <= MOVED_BYTES_MAX);

/// One operation of a script.
#[derive(Debug)]
pub(in crate::keyspace) enum Step {
    /// A read inside a transaction.
    Range(Box<RangeRequest>),
    /// The next effect, and its version if the leader has built that already.
    Effect {
        prev_kv: bool,
        built: Option<Box<Built>>,
    },
    /// A deletion that finds nothing, and so has no effect.
    NothingDeleted,
    /// A transaction begins.
    Begin { succeeded: bool },
    /// End of the transaction.
    End,
    /// The error of a write of the v2 API.
    V2Failed(Box<crate::keyspace::v2::Reply>),
    /// End of a batch of copied revisions.
    Copied,
}

impl Step {
    pub(in crate::keyspace) fn effect(prev_kv: bool) -> Step {
        Step::Effect {
            prev_kv,
            built: None,
        }
    }

    /// Returns `None` for a step without an effect.
    pub(in crate::keyspace) fn built_mut(&mut self) -> Option<&mut Option<Box<Built>>> {
        match self {
            Step::Effect { built, .. } => Some(built),
            _ => None,
        }
    }
}

impl Keyspace {
    /// Plans a put against the head.
    ///
    /// # Errors
    /// [`KeyspaceError::LeaseNotFound`]; [`KeyspaceError::KeyNotFound`] when there is nothing to keep.
    pub fn plan_put(&self, request: PutRequest) -> Result<Plan, KeyspaceError> {
        self.assert_free();
        assert!(!request.is_difference, "a difference without a guard");
        self.check_lease(request.lease)?;
        let prev_kv = request.prev_kv;
        let effect = put_effect(request, |key| self.kept_at(key, self.head_revision()))?;
        Ok(self.plan_one(effect, prev_kv))
    }

    /// Plans a compaction against the head.
    ///
    /// # Errors
    /// [`KeyspaceError::Compacted`] at or below the floor, pending ones included; [`KeyspaceError::FutureRevision`]
    /// above the head.
    pub fn plan_compact(&self, revision: i64) -> Result<Plan, KeyspaceError> {
        self.assert_free();
        if revision <= self.head().floor {
            return Err(KeyspaceError::Compacted);
        }
        if revision > self.head_revision() {
            return Err(KeyspaceError::FutureRevision);
        }
        Ok(self.plan_one(Effect::Compact { revision }, false))
    }

    /// Plans the grant of a lease against the head.
    ///
    /// # Errors
    /// [`KeyspaceError::LeaseExists`].
    pub fn plan_lease_grant(&self, id: LeaseId, ttl_seconds: i64) -> Result<Plan, KeyspaceError> {
        self.assert_free();
        if self.lease(id).is_some() {
            return Err(KeyspaceError::LeaseExists);
        }
        let id = id.0;
        Ok(self.plan_one(Effect::GrantLease { id, ttl_seconds }, false))
    }

    /// Plans the copy of a lease of the root shard. The caller has ended any other lease with this id.
    pub fn plan_lease_adoption(&self, id: LeaseId, grant: Grant) -> Plan {
        self.assert_free();
        self.plan_one(
            Effect::AdoptLease {
                id: id.0,
                ttl_seconds: grant.ttl_seconds,
                generation: grant.generation.0,
            },
            false,
        )
    }

    /// Plans the end of a lease and of its keys against the head.
    ///
    /// # Errors
    /// [`KeyspaceError::LeaseNotFound`].
    pub fn plan_lease_end(&self, id: LeaseId) -> Result<Plan, KeyspaceError> {
        self.assert_free();
        if self.lease(id).is_none() {
            return Err(KeyspaceError::LeaseNotFound);
        }
        Ok(self.plan_one(Effect::EndLease { id: id.0 }, false))
    }

    /// Plans to record the remaining seconds of some leases.
    pub fn plan_lease_checkpoints(&self, leases: &[(LeaseId, i64)]) -> Plan {
        self.assert_free();
        let effect = |&(LeaseId(id), remaining_seconds)| Effect::CheckpointLease {
            id,
            remaining_seconds,
        };
        let steps = leases.iter().map(|_| Step::effect(false));
        Plan {
            effects: leases.iter().map(effect).collect(),
            script: Script {
                steps: steps.collect(),
                revision: self.head_revision(),
                pin: None,
            },
        }
    }

    /// Returns the number of keys that a walk over a range visits at most, deleted keys included.
    #[must_use]
    pub fn held_keys(&self, range: &KeyRange) -> usize {
        if range.range_end.is_empty() {
            1
        } else {
            self.keys.count(&Span::of(range)).held
        }
    }

    /// Checks that the puts of a plan attach no further key to a lease with `keys_max` keys.
    ///
    /// # Errors
    /// [`WriteLimit::LeaseKeys`].
    pub fn check_lease_keys(&self, plan: &Plan, keys_max: usize) -> Result<(), WriteLimit> {
        let is_too_many = |effect: &Effect| {
            matches!(effect, Effect::Put { key, lease, .. } if *lease != 0
                && self.lease_key_count(LeaseId(*lease)) >= keys_max
                && self.lease_key_from(LeaseId(*lease), key) != Some(key))
        };
        if plan.effects.iter().any(is_too_many) {
            return Err(WriteLimit::LeaseKeys);
        }
        Ok(())
    }

    /// Checks that a put may name this lease.
    fn check_lease(&self, lease: LeaseId) -> Result<(), KeyspaceError> {
        if lease == LeaseId(0) || self.lease(lease).is_some() {
            Ok(())
        } else {
            Err(KeyspaceError::LeaseNotFound)
        }
    }

    pub(in crate::keyspace) fn plan_one(&self, effect: Effect, prev_kv: bool) -> Plan {
        self.plan_step(vec![effect], Step::effect(prev_kv))
    }

    #[inline]
    pub(in crate::keyspace) fn plan_step(&self, effects: Vec<Effect>, step: Step) -> Plan {
        let script = Script {
            steps: SmallVec::from([step]),
            revision: self.head_revision(),
            pin: None,
        };
        Plan { effects, script }
    }

    /// Returns what a put of a live key could keep of it at main revision `main`.
    fn kept_at(&self, key: &[u8], main: i64) -> Option<Kept> {
        let versions = self.keys.find(key)?;
        let record = versions.live_at(main)?;
        Some(Kept {
            value: answer::value(record, || versions.after(record)),
            lease: record.lease().0,
        })
    }

    pub(in crate::keyspace) fn assert_free(&self) {
        assert_eq!(
            self.busy,
            Busy::Free,
            "planned against a head that is changing"
        );
    }
}

/// Values that `ignore_value` and `ignore_lease` keep.
struct Kept {
    value: Value,
    lease: i64,
}

/// The effect of a put whose lease is known to exist, with what it keeps filled in. `present` looks up
/// what is there when the put is executed.
fn put_effect(
    request: PutRequest,
    present: impl FnOnce(&[u8]) -> Option<Kept>,
) -> Result<Effect, KeyspaceError> {
    let PutRequest {
        key,
        mut value,
        lease: LeaseId(mut lease),
        ..
    } = request;
    if request.ignore_value || request.ignore_lease {
        let kept = present(&key).ok_or(KeyspaceError::KeyNotFound)?;
        if request.ignore_value {
            value = kept.value.expand();
        }
        if request.ignore_lease {
            lease = kept.lease;
        }
    }
    Ok(Effect::Put { key, value, lease })
}

/// A plan under way, of a deletion or a transaction. Until it is complete the head must stay as it is,
/// when it is planned against the head.
#[derive(Debug)]
pub struct PlanJob {
    view: View,
    /// The main revision evaluated against, and the oldest that a range may name.
    revision: i64,
    floor: i64,
    pin: Option<Pin>,
    effects: Vec<Effect>,
    steps: SmallVec<Step, 1>,
    /// Operations left to plan, the innermost last.
    frames: SmallVec<Frame, 1>,
    probe: Option<Probe>,
    earlier: LazyEarlier,
    /// `--max-write-keys`. `None` if the plan has no limits.
    keys_max: Option<usize>,
    usage: Usage,
    measurement: Option<Box<Measurement>>,
}

#[derive(Debug)]
enum Frame {
    /// A transaction's conditions, then one of its branches.
    Compares {
        left: IntoIter<Compare>,
        success: Vec<RequestOp>,
        failure: Vec<RequestOp>,
    },
    /// The operations of the branch taken.
    Operations(IntoIter<RequestOp>),
    /// A deletion on its own.
    Deletion(DeleteRangeRequest),
}

impl From<TxnRequest> for Frame {
    fn from(request: TxnRequest) -> Frame {
        Frame::Compares {
            left: request.compare.into_iter(),
            success: request.success,
            failure: request.failure,
        }
    }
}

/// A walk over an interval to decide whether all its live keys satisfy a compare.
#[derive(Debug)]
struct Probe {
    rest: Span,
    compare: Compare,
    /// Whether a live key has been seen.
    found: bool,
}

impl PlanJob {
    /// Plans a deletion against the head.
    #[must_use]
    pub fn delete_range(keyspace: &Keyspace, request: DeleteRangeRequest) -> PlanJob {
        keyspace.assert_free();
        PlanJob::start(keyspace, View::Head, Frame::Deletion(request))
    }

    /// Plans a transaction. One that may write is planned against the head.
    #[must_use]
    pub fn txn(keyspace: &mut Keyspace, request: TxnRequest, view: View) -> PlanJob {
        if view == View::Head {
            keyspace.assert_free();
        } else {
            assert!(
                request.is_read_only(),
                "writes are planned against the head"
            );
        }
        let mut job = PlanJob::start(keyspace, view, request.into());
        if view == View::Committed {
            job.pin = Some(keyspace.pins.pin(job.revision));
        }
        job
    }

    /// Plans a transaction again that changed nothing at `revision`. `None` if that revision is not readable.
    #[must_use]
    pub fn repeat(keyspace: &mut Keyspace, request: TxnRequest, revision: i64) -> Option<PlanJob> {
        let job = PlanJob::start(keyspace, View::Committed, request.into());
        (job.floor..=job.revision)
            .contains(&revision)
            .then(|| PlanJob {
                revision,
                pin: Some(keyspace.pins.pin(revision)),
                ..job
            })
    }

    /// Makes the plan fail with a [`WriteLimit`] if the write reads more than `keys_max` keys, or if its response could
    /// be too large. The effects of a plan that succeeds stay the same.
    pub fn limit(&mut self, keys_max: usize) {
        self.keys_max = Some(keys_max);
    }

    fn start(keyspace: &Keyspace, view: View, frame: Frame) -> PlanJob {
        let mark = match view {
            View::Head => keyspace.head(),
            View::Committed => &keyspace.committed,
        };
        PlanJob {
            view,
            revision: mark.main,
            floor: mark.floor,
            pin: None,
            effects: Vec::new(),
            steps: SmallVec::new(),
            frames: SmallVec::from([frame]),
            probe: None,
            earlier: LazyEarlier::default(),
            keys_max: None,
            usage: Usage::default(),
            measurement: None,
        }
    }

    /// Works for what is left of the slice; the plan, or why there is none, when it is complete.
    pub fn run(
        &mut self,
        keyspace: &mut Keyspace,
        steps: &mut Steps,
    ) -> Option<Result<Plan, KeyspaceError>> {
        if self.view == View::Head {
            keyspace.assert_free();
            assert_eq!(
                self.revision,
                keyspace.head_revision(),
                "the head changed during a plan"
            );
        }
        loop {
            if let Some(keys_max) = self.keys_max
                && let Err(limit) = self.usage.check(keyspace, keys_max)
            {
                return Some(Err(limit.into()));
            }
            if let Some(probe) = &mut self.probe {
                let holds = probe.run(keyspace, self.revision, &mut self.usage, steps)?;
                self.probe = None;
                if !holds {
                    self.enter(false);
                }
            } else if let Some(measurement) = &mut self.measurement {
                if !measurement.run(keyspace, &mut self.usage, steps) {
                    return None;
                }
                self.measurement = None;
            } else if self.frames.is_empty() {
                return Some(self.finish(keyspace));
            } else if !steps.take_many(FRAME_STEPS) {
                return None;
            } else if let Err(refusal) = self.advance(keyspace, steps) {
                return Some(Err(refusal));
            }
        }
    }

    /// Takes up the next thing to be planned.
    fn advance(&mut self, keyspace: &mut Keyspace, steps: &mut Steps) -> Result<(), KeyspaceError> {
        match self.frames.last_mut() {
            Some(Frame::Compares { left, .. }) => match left.next() {
                Some(compare) => {
                    let rest = Span::of(&compare.range);
                    self.probe = Some(Probe {
                        rest,
                        compare,
                        found: false,
                    });
                }
                None => self.enter(true),
            },
            Some(Frame::Operations(left)) => match left.next() {
                Some(operation) => return self.operation(keyspace, operation, steps),
                None => {
                    self.frames.pop();
                    self.steps.push(Step::End);
                }
            },
            Some(Frame::Deletion(_)) => {
                if let Some(Frame::Deletion(request)) = self.frames.pop() {
                    self.deletion(keyspace, request, steps);
                }
            }
            None => {}
        }
        Ok(())
    }

    fn operation(
        &mut self,
        keyspace: &mut Keyspace,
        operation: RequestOp,
        steps: &mut Steps,
    ) -> Result<(), KeyspaceError> {
        match operation {
            RequestOp::Range(request) => {
                match request.revision {
                    0 => {}
                    at if at > self.revision => {
                        return Err(KeyspaceError::FutureRevision);
                    }
                    at if at < self.floor.max(keyspace.readable_from(self.view)) => {
                        return Err(KeyspaceError::Compacted);
                    }
                    at => self.keep_readable(keyspace, at),
                }
                if self.keys_max.is_some() {
                    let follows_deletion = self.earlier.of(&self.effects, steps).has_deletions();
                    if let Some(read) =
                        Measurement::of_read(&request, self.revision, follows_deletion)
                    {
                        self.measure(keyspace, read, steps);
                    }
                }
                self.steps.push(Step::Range(Box::new(request)));
            }
            RequestOp::Put(request) => {
                let prev_kv = request.prev_kv;
                keyspace.check_lease(request.lease)?;
                if prev_kv && self.keys_max.is_some() {
                    let range = KeyRange {
                        key: request.key.clone(),
                        range_end: Bytes::new(),
                    };
                    self.measure(keyspace, Measurement::of_all(&range, self.revision), steps);
                }
                let (keeps_value, is_difference) = (request.ignore_value, request.is_difference);
                let mut effect = put_effect(request, |key| self.kept(keyspace, key, steps))?;
                let mut built = None;
                if let Effect::Put { key, value, lease } = &mut effect
                    && (keeps_value || is_difference)
                {
                    if is_difference {
                        let at = Revision::of_effect(self.revision, self.effects.len());
                        let version =
                            keyspace.build_forwarded((key, value), (at, *lease), steps)?;
                        *value = built.insert(version).value();
                    }
                    // Each kept value may be an expanded copy, so the plan must fail before the entry does.
                    self.usage.kept_bytes += value.len() as u64;
                    if self.usage.kept_bytes > ENTRY_SIZE_BYTES_MAX && self.keys_max.is_some() {
                        return Err(KeyspaceError::TooLarge);
                    }
                }
                self.effects.push(effect);
                self.steps.push(Step::Effect { prev_kv, built });
            }
            // Only a repeated transaction has deletions in this view.
            RequestOp::DeleteRange(_) if self.view == View::Committed => {
                self.steps.push(Step::NothingDeleted)
            }
            RequestOp::DeleteRange(request) => self.deletion(keyspace, request, steps),
            RequestOp::Txn(request) => self.frames.push(request.into()),
        }
        Ok(())
    }

    /// What a put at this place of the transaction could keep of a key: etcd checks only the state before
    /// the transaction, and stops the whole server when an earlier deletion has taken the key since.
    fn kept(&mut self, keyspace: &Keyspace, key: &[u8], steps: &mut Steps) -> Option<Kept> {
        let earlier = self.earlier.of(&self.effects, steps);
        let Some(put) = earlier.put_of(key) else {
            let held = keyspace
                .keys
                .find(key)
                .and_then(|versions| versions.live_at(self.revision));
            steps.take_many(held.map_or(0, |record| record.expand_steps()));
            let kept = keyspace.kept_at(key, self.revision);
            return kept.filter(|_| !earlier.is_deleted(key));
        };
        // The API rejects two puts of one key, so no client causes this search.
        for effect in self.effects[put..].iter().rev() {
            match effect {
                Effect::Put {
                    key: put,
                    value,
                    lease,
                } if put == key => {
                    let value = value.clone().into();
                    return Some(Kept {
                        value,
                        lease: *lease,
                    });
                }
                Effect::DeleteRange {
                    key: start,
                    range_end,
                } if Span::new(start.clone(), range_end.clone()).contains(key) => return None,
                _ => {}
            }
        }
        None
    }

    /// Begins a measurement, with the keys that earlier operations put into its range.
    fn measure(&mut self, keyspace: &Keyspace, mut measurement: Measurement, steps: &mut Steps) {
        let span = measurement.rest.clone();
        let mut count = 0;
        for place in self.earlier.of(&self.effects, steps).puts_in(&span) {
            if let Effect::Put { key, value, .. } = &self.effects[place] {
                measurement.add(key, value.len(), &mut self.usage);
                count += 1;
            }
        }
        steps.take_many(count / 2);
        if !measurement.run(keyspace, &mut self.usage, steps) {
            self.measurement = Some(Box::new(measurement));
        }
    }

    /// Keeps the versions readable that a script without effects will read at revision `at`, however
    /// long that takes.
    fn keep_readable(&mut self, keyspace: &mut Keyspace, at: i64) {
        if at > 0 && self.pin.as_ref().is_none_or(|pin| at < pin.revision()) {
            self.pin = Some(keyspace.pins.pin(at));
        }
    }

    /// Plans a deletion. It is always planned against the head, where the index knows the number of live keys.
    fn deletion(&mut self, keyspace: &Keyspace, request: DeleteRangeRequest, steps: &mut Steps) {
        let DeleteRangeRequest { range, prev_kv } = request;
        let span = Span::of(&range);
        let (is_found, held) = if let Some(key) = span.point() {
            steps.take();
            let versions = keyspace.keys.find(key);
            let record = versions.and_then(|versions| versions.live_at(self.revision));
            (record.is_some(), 0)
        } else {
            steps.take_many(COUNT_STEPS);
            let count = keyspace.keys.count(&span);
            (count.live > 0, count.held)
        };
        let put_count = self.earlier.of(&self.effects, steps).puts_in(&span).count();
        if !is_found && put_count == 0 {
            return self.steps.push(Step::NothingDeleted);
        }
        if prev_kv && self.keys_max.is_some() {
            self.measure(keyspace, Measurement::of_all(&range, self.revision), steps);
        } else {
            steps.take_many(put_count / 2);
            self.usage.passed += held + put_count;
        }
        self.effects.push(Effect::DeleteRange {
            key: range.key,
            range_end: range.range_end,
        });
        self.steps.push(Step::effect(prev_kv));
    }

    /// Goes on with the branch that the innermost transaction takes.
    fn enter(&mut self, succeeded: bool) {
        let Some(Frame::Compares {
            success, failure, ..
        }) = self.frames.pop()
        else {
            unreachable!("only a transaction's conditions choose a branch");
        };
        let branch = if succeeded { success } else { failure };
        self.steps.push(Step::Begin { succeeded });
        self.frames.push(Frame::Operations(branch.into_iter()));
    }

    fn finish(&mut self, keyspace: &mut Keyspace) -> Result<Plan, KeyspaceError> {
        let effects = std::mem::take(&mut self.effects);
        let steps = std::mem::take(&mut self.steps);
        let reads = steps.iter().any(|step| matches!(step, Step::Range(_)));
        if effects.is_empty() && reads {
            self.keep_readable(keyspace, self.revision);
        } else {
            // With effects it runs before anything can move the floor past what it reads.
            self.pin = None;
        }
        let script = Script {
            steps,
            revision: self.revision,
            pin: self.pin.take(),
        };
        Ok(Plan { effects, script })
    }
}

impl Keyspace {
    /// The oldest main revision that a new read of `view` may name.
    fn readable_from(&self, view: View) -> i64 {
        match view {
            View::Head => self.head().floor,
            View::Committed => self.committed.floor,
        }
    }
}

impl Probe {
    /// Walks on; the answer when it is known.
    fn run(
        &mut self,
        keyspace: &Keyspace,
        main: i64,
        usage: &mut Usage,
        steps: &mut Steps,
    ) -> Option<bool> {
        let Probe {
            rest,
            compare,
            found,
        } = self;
        let value_steps = match &compare.target {
            CompareTarget::Value(given) => Steps::of_bytes(given.len()),
            _ => 0,
        };
        if let Some(key) = rest.point() {
            if !steps.take() {
                return None;
            }
            let versions = keyspace.keys.find(key);
            let live = versions.and_then(|versions| Some((versions, versions.live_at(main)?)));
            return Some(holds(compare, live, usage, steps));
        }
        let mut stopped: Option<Key> = None;
        let mut all_hold = true;
        keyspace.keys.scan(rest, |key, versions| {
            if !steps.take() {
                stopped = Some(key.clone());
                return ControlFlow::Break(());
            }
            let Some(record) = versions.live_at(main) else {
                usage.passed += 1;
                return ControlFlow::Continue(());
            };
            let value_steps = value_steps.min(Steps::of_bytes(record.value_bytes()));
            steps.take_many(value_steps);
            usage.read += 1 + value_steps;
            *found = true;
            all_hold = holds(compare, Some((versions, record)), usage, steps);
            if all_hold {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        });
        if let Some(key) = stopped {
            rest.resume_at(key.bytes());
            return None;
        }
        Some(all_hold && (*found || holds(compare, None, usage, steps)))
    }
}

/// Whether one key, or a missing one, satisfies a condition.
fn holds(
    compare: &Compare,
    live: Option<(Versions<'_>, &Record)>,
    usage: &mut Usage,
    steps: &mut Steps,
) -> bool {
    let record = live.map(|(_, record)| record);
    let number = |of: fn(&Record) -> i64, given: &i64| record.map_or(0, of).cmp(given);
    let order = match &compare.target {
        CompareTarget::Version(given) => number(Record::version, given),
        CompareTarget::CreateRevision(given) => number(Record::create, given),
        CompareTarget::ModRevision(given) => number(Record::main, given),
        CompareTarget::Lease(given) => number(|record| record.lease().0, given),
        CompareTarget::Value(given) => match live {
            Some((_, record))
                if !needs_value(compare.result, record.value_bytes(), given.len()) =>
            {
                record.value_bytes().cmp(&given.len())
            }
            Some((versions, record)) => {
                if record.form() != Form::Plain {
                    // A compare reads only the shorter of two values, but expands all of a packed one.
                    usage.read += Steps::of_bytes(record.value_bytes().saturating_sub(given.len()));
                    steps.take_many(record.expand_steps());
                }
                versions.plain(record).value().cmp(given.as_ref())
            }
            // No value compares to anything, not even as different.
            None => return false,
        },
    };
    match compare.result {
        CompareResult::Equal => order.is_eq(),
        CompareResult::Greater => order.is_gt(),
        CompareResult::Less => order.is_lt(),
        CompareResult::NotEqual => order.is_ne(),
        CompareResult::Unknown => true,
    }
}

/// Returns whether the sizes of two values leave the result of their compare open.
fn needs_value(result: CompareResult, size_bytes: usize, given_bytes: usize) -> bool {
    match result {
        CompareResult::Equal | CompareResult::NotEqual => size_bytes == given_bytes,
        CompareResult::Greater | CompareResult::Less => given_bytes > 0,
        CompareResult::Unknown => false,
    }
}
