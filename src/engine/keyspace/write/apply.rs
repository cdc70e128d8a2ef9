//! The apply: applies an entry's effects at the next revision, in slices. Copied versions bring their own revisions.
//!
//! Reads nothing but the archived effects, so a leader, a follower and a replay run the same code and end
//! in the same state. A leader gives the plan's script beside: reads and previous values of the answer are
//! collected between the effects, where the transaction sees them. Decides nothing and refuses nothing.
//!
//! If a difference does not give its value, the apply undoes its entry and never completes: see [`Keyspace::failed_index`].

use std::iter;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::copy::ArchivedVersion;
use super::digest::Digest;
use super::effects::ArchivedEffect;
use super::txn::{Script, Step};
use crate::base::limits::TXN_WHOLE_BYTES_MAX;
use crate::base::planted::Defect;
use crate::base::{Index, LeaseId};
use crate::keyspace::index::history::ChangeKind;
use crate::keyspace::index::span::Span;
use crate::keyspace::index::versions::VersionsMut;
use crate::keyspace::leases::Grant;
use crate::keyspace::leases::lease_of;
use crate::keyspace::read::answer::{self, Packer, Parts};
use crate::keyspace::read::range::Scan;
use crate::keyspace::request::{DeleteRangeResponse, PutResponse, ResponseOp, TxnResponse};
use crate::keyspace::revision::{Revision, View};
use crate::keyspace::steps::{DELETE_STEPS, PUT_STEPS, Steps};
use crate::keyspace::value::difference::ArchivedDifference;
use crate::keyspace::value::record::{Form, Key, Record, packable_bytes};
use crate::keyspace::{Busy, Keyspace, Mark, TruncateJob, VERSION_OVERHEAD_BYTES, key_bytes, v2};

/// Result of an apply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// Main revision for the header: the new one if anything changed, else the one it was run at.
    pub revision: i64,
    /// Whether a version was written.
    pub changed: bool,
    /// The answer, when a script was given.
    pub answer: Option<ApplyResponse>,
}

/// The answer to a request that went through a plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ApplyResponse {
    /// To a put.
    Put(PutResponse),
    /// To a deletion.
    DeleteRange(DeleteRangeResponse),
    /// To a transaction.
    Txn(TxnResponse),
    /// To a compaction.
    Compact,
    /// To a grant of a lease.
    LeaseGranted {
        /// Id of the lease.
        id: LeaseId,
        /// Time to live, in seconds.
        ttl_seconds: i64,
    },
    /// To the end of a lease.
    LeaseEnded,
    /// To checkpoints of leases.
    LeasesCheckpointed,
    /// To a write of the v2 API.
    V2(Box<v2::Reply>),
    /// To a batch of copied revisions.
    Copied,
}

/// An apply, or a script that only reads, under way.
#[derive(Debug)]
pub struct ApplyJob {
    /// None for a script that only reads.
    index: Option<Index>,
    script: Option<Script>,
    /// The main revision before.
    before: i64,
    /// The floor after.
    floor: i64,
    digest: Digest,
    /// Effects and steps of the script done completely.
    effects_done: usize,
    steps_done: usize,
    /// Changes made so far.
    sub: u32,
    /// Memory of the responses to its reads that have a single key.
    read_bytes: u32,
    active: Active,
    /// Answers of the transactions that are open, the outermost first.
    open: Vec<TxnResponse>,
    answer: Option<ApplyResponse>,
}

/// The operation that a slice stopped in.
#[derive(Debug, Default)]
enum Active {
    #[default]
    None,
    Range(Box<Scan>),
    DeleteRange(Box<Deletion>),
    EndLease(LeaseId),
    /// A difference has failed, and the earlier effects of the entry are being taken back.
    Undo(TruncateJob),
}

/// A put without its value, which is whole or a difference.
struct Put<'a> {
    key: &'a [u8],
    value_bytes: u64,
    lease: LeaseId,
    at: Revision,
    prev_kv: bool,
}

#[derive(Debug)]
struct Deletion {
    rest: Span,
    prev_kv: bool,
    packer: Packer,
    response: DeleteRangeResponse,
}

impl ApplyJob {
    /// Applies the entry at `index`, which a plan against this head produced, and answers its request.
    #[must_use]
    pub fn lead(keyspace: &mut Keyspace, index: Index, script: Script) -> ApplyJob {
        assert_eq!(
            script.revision,
            keyspace.head_revision(),
            "planned against another head"
        );
        ApplyJob::start(keyspace, index, Some(script))
    }

    /// Applies the entry at `index`. An entry without effects is applied too, so that it has its digest.
    #[must_use]
    pub fn replay(keyspace: &mut Keyspace, index: Index) -> ApplyJob {
        ApplyJob::start(keyspace, index, None)
    }

    /// Runs the script of a plan without effects: nothing is changed, and no entry needed.
    #[must_use]
    pub fn read(script: Script) -> ApplyJob {
        ApplyJob {
            index: None,
            before: script.revision,
            script: Some(script),
            floor: 0,
            digest: Digest::default(),
            effects_done: 0,
            steps_done: 0,
            sub: 0,
            read_bytes: 0,
            active: Active::None,
            open: Vec::new(),
            answer: None,
        }
    }

    #[inline]
    fn start(keyspace: &mut Keyspace, index: Index, script: Option<Script>) -> ApplyJob {
        let head = *keyspace.head();
        assert_eq!(keyspace.busy, Busy::Free, "one apply at a time");
        assert!(index > head.index, "apply of {index} after {}", head.index);
        keyspace.busy = Busy::Applying;
        ApplyJob {
            index: Some(index),
            script,
            before: head.main,
            floor: head.floor,
            digest: head.digest,
            effects_done: 0,
            steps_done: 0,
            sub: 0,
            read_bytes: 0,
            active: Active::None,
            open: Vec::new(),
            answer: None,
        }
    }

    /// Works for what is left of the slice; the result when it is complete. `effects` are the same in
    /// every call.
    pub fn run(
        &mut self,
        keyspace: &mut Keyspace,
        effects: &[ArchivedEffect],
        steps: &mut Steps,
    ) -> Option<Applied> {
        self.run_with(keyspace, effects.len(), &|place| &effects[place], steps)
    }

    /// Works like [`ApplyJob::run`] on `count` effects, which `effect` returns by their place.
    pub fn run_with<'e>(
        &mut self,
        keyspace: &mut Keyspace,
        count: usize,
        effect: &dyn Fn(usize) -> &'e ArchivedEffect,
        steps: &mut Steps,
    ) -> Option<Applied> {
        assert!(self.index.is_some() || count == 0, "effects need an index");
        loop {
            let done = match &self.script {
                Some(script) => self.steps_done == script.steps.len(),
                None => self.effects_done == count,
            };
            if done {
                assert_eq!(self.effects_done, count, "effects of another plan");
                return Some(self.finish(keyspace));
            }
            if steps.spent() || !self.advance(keyspace, effect, steps) {
                return None;
            }
        }
    }

    /// Returns the revision that this apply makes, once it has changed a key.
    #[must_use]
    pub fn new_revision(&self) -> Option<i64> {
        (self.sub > 0).then(|| self.revision())
    }

    /// Returns whether this apply is deleting the keys of a lease, which ends with the last one.
    #[must_use]
    pub fn ends(&self, lease: LeaseId) -> bool {
        matches!(self.active, Active::EndLease(id) if id == lease)
    }

    /// Does the next step, or as much of it as the slice allows; whether it is complete.
    fn advance<'e>(
        &mut self,
        keyspace: &mut Keyspace,
        effect: &dyn Fn(usize) -> &'e ArchivedEffect,
        steps: &mut Steps,
    ) -> bool {
        let step = self
            .script
            .as_ref()
            .map(|script| &script.steps[self.steps_done]);
        match step {
            Some(Step::Range(request)) => {
                let mut scan = match std::mem::take(&mut self.active) {
                    Active::Range(scan) => scan,
                    _ => {
                        let at = if request.revision > 0 {
                            request.revision
                        } else {
                            self.revision()
                        };
                        let mut scan = Box::new(Scan::new((**request).clone(), at));
                        if self.read_bytes > TXN_WHOLE_BYTES_MAX {
                            scan.limit_single_key();
                        }
                        scan
                    }
                };
                let Some(response) = scan.run(keyspace, steps) else {
                    self.active = Active::Range(scan);
                    return false;
                };
                if let [single] = &response.kvs[..] {
                    self.read_bytes = self.read_bytes.saturating_add(single.held_bytes() as u32);
                }
                let revision = self.revision();
                self.respond(ResponseOp::Range { revision, response });
            }
            Some(Step::Begin { succeeded }) => {
                steps.take();
                self.open.push(TxnResponse {
                    succeeded: *succeeded,
                    responses: Vec::new(),
                });
            }
            Some(Step::End) => {
                let response = self.open.pop().expect("every end has its beginning");
                self.respond(ResponseOp::Txn(response));
            }
            Some(Step::V2Failed(reply)) => self.answer = Some(ApplyResponse::V2(reply.clone())),
            Some(Step::Copied) => self.answer = Some(ApplyResponse::Copied),
            Some(Step::NothingDeleted) => {
                steps.take();
                let response = DeleteRangeResponse::default();
                self.respond(ResponseOp::DeleteRange {
                    revision: self.revision(),
                    response,
                });
            }
            Some(Step::Effect { prev_kv, .. }) => {
                let prev_kv = *prev_kv;
                return self.apply_effect(keyspace, effect(self.effects_done), prev_kv, steps);
            }
            None => return self.apply_effect(keyspace, effect(self.effects_done), false, steps),
        }
        self.steps_done += 1;
        true
    }

    /// Applies the next effect, or as much of it as the slice allows; whether it is complete.
    fn apply_effect(
        &mut self,
        keyspace: &mut Keyspace,
        effect: &ArchivedEffect,
        prev_kv: bool,
        steps: &mut Steps,
    ) -> bool {
        match effect {
            ArchivedEffect::Put { key, value, lease } => {
                let charge = keyspace.reclaim.charge();
                steps.take_many(PUT_STEPS + Steps::of_bytes(value.len()) + charge);
                let (at, lease) = (self.next_revision(), LeaseId(lease.to_native()));
                let put = Put {
                    key,
                    value_bytes: value.len() as u64,
                    lease,
                    at,
                    prev_kv,
                };
                self.put(keyspace, put, steps, |newest| {
                    Record::put(newest, at, value, lease.0)
                });
            }
            ArchivedEffect::Difference(difference) => {
                if !self.put_difference(keyspace, difference, prev_kv, steps) {
                    return false;
                }
            }
            ArchivedEffect::DeleteRange { key, range_end } => {
                let mut deletion = match std::mem::take(&mut self.active) {
                    Active::DeleteRange(deletion) => deletion,
                    _ => Box::new(Deletion {
                        rest: Span::new(
                            Bytes::copy_from_slice(key),
                            Bytes::copy_from_slice(range_end),
                        ),
                        prev_kv,
                        packer: Packer::default(),
                        response: DeleteRangeResponse::default(),
                    }),
                };
                if !self.delete(keyspace, &mut deletion, steps) {
                    self.active = Active::DeleteRange(deletion);
                    return false;
                }
                let response = deletion.response;
                self.respond(ResponseOp::DeleteRange {
                    revision: self.revision(),
                    response,
                });
                keyspace.tally.deletions += 1;
            }
            ArchivedEffect::Compact { revision } => {
                steps.take();
                let replayed = self.script.is_none();
                if !(replayed && keyspace.planted.has(Defect::CompactionNotReplayed)) {
                    self.floor = self.floor.max(revision.to_native());
                }
                if self.floor > keyspace.head_revision() {
                    keyspace.copied_floor = self.floor;
                }
                self.digest.floor(self.floor);
                self.answer(ApplyResponse::Compact);
            }
            ArchivedEffect::GrantLease { id, ttl_seconds }
            | ArchivedEffect::AdoptLease {
                id, ttl_seconds, ..
            } => {
                steps.take();
                let (id, ttl_seconds) = (LeaseId(id.to_native()), ttl_seconds.to_native());
                let index = self.index.expect("effects need an index");
                let generation = match effect {
                    ArchivedEffect::AdoptLease { generation, .. } => Index(generation.to_native()),
                    _ => {
                        keyspace.tally.leases_granted += 1;
                        index
                    }
                };
                keyspace.leases.grant(
                    index,
                    id,
                    Grant {
                        ttl_seconds,
                        generation,
                    },
                );
                self.digest.lease(id, ttl_seconds);
                self.answer(ApplyResponse::LeaseGranted { id, ttl_seconds });
            }
            ArchivedEffect::CheckpointLease {
                id,
                remaining_seconds,
            } => {
                steps.take();
                let (id, seconds) = (LeaseId(id.to_native()), remaining_seconds.to_native());
                let index = self.index.expect("effects need an index");
                keyspace.leases.checkpoint(index, id, seconds);
                self.digest.lease_remaining(id, seconds);
                self.answer(ApplyResponse::LeasesCheckpointed);
            }
            ArchivedEffect::EndLease { id } => {
                let id = LeaseId(id.to_native());
                while let Some(key) = keyspace.leases.first_key(id).cloned() {
                    if !steps.take_many(DELETE_STEPS + keyspace.reclaim.charge()) {
                        self.active = Active::EndLease(id);
                        return false;
                    }
                    self.delete_leased(keyspace, &key, id);
                }
                let index = self.index.expect("effects need an index");
                keyspace.leases.end(index, id);
                keyspace.tally.leases_ended += 1;
                self.digest.lease(id, 0);
                self.answer(ApplyResponse::LeaseEnded);
            }
            ArchivedEffect::V2(change) => self.change_v2(keyspace, change, steps),
            ArchivedEffect::Copy(version) => self.copy(keyspace, version, steps),
        }

        self.effects_done += 1;
        self.steps_done += 1;
        true
    }

    #[inline(never)]
    fn change_v2(
        &mut self,
        keyspace: &mut Keyspace,
        change: &v2::ArchivedChange,
        steps: &mut Steps,
    ) {
        let index = self.index.expect("effects need an index");
        let event = keyspace.v2.apply(index, change, steps);
        keyspace.tally.v2_expired += u64::from(event.change.action == v2::Action::Expire);
        self.digest.v2(&event, keyspace.v2.root(View::Head));
        self.answer(ApplyResponse::V2(Box::new(v2::Reply {
            index: event.index(),
            log_index: index.0,
            outcome: Ok(v2::Found::Changed(event)),
        })));
    }

    #[inline(never)]
    fn copy(&mut self, keyspace: &mut Keyspace, version: &ArchivedVersion, steps: &mut Steps) {
        let ArchivedVersion { key, value, .. } = version;
        steps.take_many(PUT_STEPS + Steps::of_bytes(value.len()) + keyspace.reclaim.charge());
        (self.before, self.sub) = (version.main.to_native() - 1, version.sub.to_native());
        let at = self.next_revision();
        let numbers = (version.create.to_native(), version.version.to_native());
        let record = Record::restored(
            at,
            numbers,
            LeaseId(version.lease.to_native()),
            (Form::Plain, value),
        );
        self.digest.version(key, &record);
        let pushed = keyspace.push_record(key, record);
        keyspace.history.push_any(at, pushed.key, pushed.kind);
    }

    /// Keeps the response to a request that is no operation of a transaction.
    fn answer(&mut self, answer: ApplyResponse) {
        if self.script.is_some() {
            self.answer = Some(answer);
        }
    }

    /// Writes the version that `make` makes of the key's newest one.
    #[inline]
    fn put(
        &mut self,
        keyspace: &mut Keyspace,
        put: Put<'_>,
        steps: &mut Steps,
        make: impl FnOnce(Option<&Record>) -> Record,
    ) {
        let Put {
            key,
            value_bytes,
            lease,
            at,
            prev_kv,
        } = put;
        let mut response = PutResponse::default();
        let digest = &mut self.digest;
        let mut left = LeaseId(0);
        let pushed = keyspace.keys.push(key, |newest| {
            left = lease_of(newest);
            if prev_kv && let Some(live) = newest.filter(|newest| newest.is_live()) {
                steps.take_many(live.expand_steps());
                let key = Bytes::copy_from_slice(key);
                response.prev_kv =
                    Some(Box::new(answer::single(key, live, Parts::ALL, iter::empty)));
            }
            let record = make(newest);
            digest.version(key, &record);
            keyspace.quota_counts.add(key, newest, &record);
            record
        });
        keyspace.size_bytes +=
            value_bytes + VERSION_OVERHEAD_BYTES + if pushed.is_new { key_bytes(key) } else { 0 };
        keyspace
            .packing
            .add_untried(at.main, packable_bytes(value_bytes as usize));
        keyspace.tally.puts += 1;
        keyspace.tally.put_bytes += key.len() as u64 + value_bytes;
        keyspace.tally.value_bytes += value_bytes;
        keyspace.leases.moved(&pushed.key, left, lease);
        keyspace.history.push(at, pushed.key, pushed.kind);
        let revision = self.revision();
        self.respond(ResponseOp::Put { revision, response });
    }

    /// Rebuilds a value and writes it. Returns false if that has failed; the calls from then on undo the entry.
    #[inline(never)]
    fn put_difference(
        &mut self,
        keyspace: &mut Keyspace,
        difference: &ArchivedDifference,
        prev_kv: bool,
        steps: &mut Steps,
    ) -> bool {
        if !matches!(self.active, Active::Undo(_)) {
            let at = self.next_revision();
            let step = self
                .script
                .as_mut()
                .map(|it| &mut it.steps[self.steps_done]);
            let built = step.and_then(|step| step.built_mut()?.take());
            if let Some((record, previous)) = keyspace.rebuild(difference, at, built, steps) {
                let size = record.value_bytes();
                steps.take_many(PUT_STEPS + keyspace.reclaim.charge());
                keyspace.tally.differences += 1;
                keyspace.tally.saved_bytes += (size - difference.frame.len()) as u64;
                let put = Put {
                    key: &difference.key,
                    value_bytes: size as u64,
                    lease: record.lease(),
                    at,
                    prev_kv,
                };
                self.put(keyspace, put, steps, |_| record);
                let (_, key) = keyspace.history.newest().expect("the put is a change");
                keyspace
                    .packing
                    .note_update(key.clone(), at, previous, true);
                return true;
            }
            (self.active, self.sub) = (Active::Undo(TruncateJob::to_head(keyspace)), 0);
        }
        if let Active::Undo(undo) = &mut self.active
            && undo.run(keyspace, steps)
        {
            keyspace.busy = Busy::Failed(self.index.expect("effects need an index"));
        }
        false
    }

    /// Deletes a key because its lease ends.
    fn delete_leased(&mut self, keyspace: &mut Keyspace, key: &Key, lease: LeaseId) {
        let at = self.next_revision();
        let record = Record::tombstone(at);
        self.digest.version(key.bytes(), &record);
        let pushed = keyspace.keys.push(key.bytes(), |newest| {
            keyspace.quota_counts.add(key.bytes(), newest, &record);
            record
        });
        keyspace.size_bytes += VERSION_OVERHEAD_BYTES;
        keyspace.tally.deletions += 1;
        keyspace.leases.moved(key, lease, LeaseId(0));
        keyspace.history.push(at, pushed.key, pushed.kind);
    }

    /// Deletes for what is left of the slice; whether the interval is done.
    fn delete(
        &mut self,
        keyspace: &mut Keyspace,
        deletion: &mut Deletion,
        steps: &mut Steps,
    ) -> bool {
        let Keyspace {
            keys,
            history,
            reclaim,
            size_bytes,
            leases,
            quota_counts,
            ..
        } = keyspace;
        let Deletion {
            rest,
            prev_kv,
            packer,
            response,
        } = deletion;
        let mut stopped: Option<Key> = None;
        keys.scan_mut(rest, |key: &Key, versions: &mut VersionsMut<'_>| {
            if !steps.take() {
                stopped = Some(key.clone());
                return ControlFlow::Break(());
            }
            if versions.newest().is_live() {
                steps.take_many(DELETE_STEPS - 1 + reclaim.charge());
                if *prev_kv {
                    let newest = versions.newest();
                    steps.take_many(newest.expand_steps());
                    response.prev_kvs.push(packer.pack(
                        key.bytes(),
                        newest,
                        Parts::ALL,
                        iter::empty,
                    ));
                }
                let at = self.next_revision();
                let record = Record::tombstone(at);
                self.digest.version(key.bytes(), &record);
                leases.moved(key, versions.newest().lease(), LeaseId(0));
                quota_counts.add(key.bytes(), Some(versions.newest()), &record);
                versions.push(record);
                *size_bytes += VERSION_OVERHEAD_BYTES;
                history.push(at, key.clone(), ChangeKind::Deleted);
                response.deleted += 1;
            }
            ControlFlow::Continue(())
        });
        match stopped {
            Some(key) => rest.resume_at(key.bytes()),
            None => return true,
        }
        false
    }

    /// The main revision as the transaction sees it now.
    fn revision(&self) -> i64 {
        self.before + i64::from(self.sub > 0)
    }

    fn next_revision(&mut self) -> Revision {
        let at = Revision {
            main: self.before + 1,
            sub: self.sub,
        };
        self.sub = self
            .sub
            .checked_add(1)
            .expect("fewer than 2^32 keys fit in memory");
        at
    }

    /// Gives an operation's answer to the transaction around it, or to the caller.
    fn respond(&mut self, response: ResponseOp) {
        if let Some(txn) = self.open.last_mut() {
            txn.responses.push(response);
        } else if self.script.is_some() {
            self.answer = Some(match response {
                ResponseOp::Put { response, .. } => ApplyResponse::Put(response),
                ResponseOp::DeleteRange { response, .. } => ApplyResponse::DeleteRange(response),
                ResponseOp::Txn(response) => ApplyResponse::Txn(response),
                ResponseOp::Range { .. } => {
                    unreachable!("a range is planned only inside a transaction")
                }
            });
        }
    }

    fn finish(&mut self, keyspace: &mut Keyspace) -> Applied {
        let revision = self.revision();
        if let Some(script) = &mut self.script {
            script.pin = None;
        }
        if let Some(index) = self.index {
            self.digest.index(index, revision);
            keyspace.marks.push_back(Mark {
                index,
                main: revision,
                floor: self.floor,
                digest: self.digest,
            });
            keyspace.busy = Busy::Free;
            keyspace.advance();
        }
        Applied {
            revision,
            changed: self.sub > 0,
            answer: self.answer.take(),
        }
    }
}
