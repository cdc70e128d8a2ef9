//! Writes: evaluated one after the other against the head, each as one entry or none.
//!
//! ```text
//! request -> refused by alarms or space? -> plan -> no effects:  read the answer ----.
//!                                              `--> effects: append an entry, apply --+-> waiter
//! ```
//!
//! A plan, an apply or a read that does not finish in its slice becomes the shard's [`WriteJob`]; the next
//! write begins when it is done, so the order of the log is the order of evaluation.

use bytes::Bytes;

use super::applier::OwnOutcome;
use super::body::{Body, archived_effects};
use super::cluster::ClusterChange;
use super::entry::{EntryBody, ForwardId, ForwardedEffects};
use super::plan::{Planning, plan};
use crate::base::limits::SHARD_SENT_RESPONSE_BYTES_MAX;
use crate::base::planted::Defect;
use crate::base::{Feature, Index, Term};
use crate::keyspace::request::{KeyspaceError, PutRequest, RequestOp, TxnRequest};
use crate::keyspace::steps::Steps;
use crate::keyspace::write::apply::{Applied, ApplyJob, ApplyResponse};
use crate::keyspace::write::txn::{Plan, PlanJob};
use crate::keyspace::{Keyspace, auth};
use crate::shard::Shard;
use crate::shard::activity::{Kind, Work};
use crate::shard::event::{
    Alarm, AlarmKind, AlarmRequest, LeaseRequest, LeaseResponse, MigrationRefusal, MigrationStep,
    Refusal, Response, WriteRequest,
};
use crate::shard::requests::needs;
use crate::shard::requests::pending::RequestKey;
use crate::shard::requests::size::answer_bytes;
use crate::shard::requests::waiters::{Teller, Waiter};
use crate::shard::requests::writes::QueuedWrite;

/// What etcd counts a new lease at.
const LEASE_COST_BYTES: u64 = 64;
/// What etcd counts a put at, beside its key and value.
const PUT_COST_BYTES: u64 = 256;
/// Steps of planning a write, making its entry and answering it, beside its apply.
const WRITE_STEPS: usize = 2;

/// Write that takes more than one slice.
pub(crate) struct WriteJob {
    recipient: Recipient,
    stage: Stage,
}

impl WriteJob {
    pub(crate) fn forward(&self) -> Option<ForwardId> {
        self.recipient.forward
    }

    /// Returns its apply, once its entry is in the log.
    pub(super) fn apply(&self) -> Option<&ApplyJob> {
        match &self.stage {
            Stage::Apply { apply, .. } => Some(apply),
            Stage::Plan(_) | Stage::Read(_) => None,
        }
    }
}

/// Request that a response is for.
#[derive(Clone, Copy)]
pub(crate) struct Recipient {
    key: RequestKey,
    /// Revision below which a physical compaction must have freed the space before its response leaves.
    reclaim_through: Option<i64>,
    /// Name of the write in the log, if the member that forwarded it looks for it there.
    forward: Option<ForwardId>,
}

impl From<RequestKey> for Recipient {
    fn from(key: RequestKey) -> Recipient {
        Recipient {
            key,
            reclaim_through: None,
            forward: None,
        }
    }
}

impl Recipient {
    /// For a write of the shard itself.
    pub(crate) const NOBODY: Recipient = Recipient {
        key: RequestKey::NOBODY,
        reclaim_through: None,
        forward: None,
    };

    fn of(write: &QueuedWrite) -> Recipient {
        Recipient {
            key: write.key,
            reclaim_through: reclaim_through(&write.request),
            forward: write.forward,
        }
    }
}

enum Stage {
    Plan(PlanJob),
    /// The answer of a plan without effects is being read at the head.
    Read(ApplyJob),
    /// The entry is in the log and being applied. Its body is a copy, because the log releases
    /// its record after the commit.
    Apply {
        index: Index,
        term: Term,
        apply: ApplyJob,
        body: Body,
    },
}

impl Shard {
    /// Applies what the log holds, and evaluates writes in order behind it, for what `steps` allow.
    pub(in crate::shard) fn evaluate_writes(&mut self, steps: &mut Steps) {
        if let Some(job) = self.requests.job.take() {
            // What was appended since it began stands before the entry that it may make.
            let applies = matches!(job.stage, Stage::Apply { .. });
            let waits = !applies && !self.apply(steps);
            if waits || !self.may_resume(&job) {
                self.requests.job = Some(job);
                return;
            }
            self.activity.begin(self.requests.work);
            self.run_write(job.recipient, job.stage, steps);
        }
        if self.requests.job.is_none() && self.apply(steps) {
            // The head may be changing again at the end of each slice.
            self.run_renewals(steps);
            self.run_lease_timers(steps);
            if self.compactor.is_due() && self.may_evaluate() {
                self.compact_automatically(steps);
            }
        }
        let mut has_done_own = false;
        while self.requests.job.is_none() && self.apply(steps) {
            if steps.spent() {
                break;
            }
            let is_holding = match self.write_wait() {
                Some(wait) if wait.stops_own_work() => break,
                wait => wait.is_some(),
            };
            // Writes of clients alternate with the shard's own work.
            self.requests.work = Kind::Entries.into();
            has_done_own = (!has_done_own || self.requests.writes.is_empty() || is_holding)
                && (self.clear_for_renewal(steps)
                    || self.end_lease(steps)
                    || self.checkpoint_leases(steps)
                    || self.follow_root(steps)
                    || self.has_v2_expiry() && self.expire_v2(steps));
            if has_done_own {
                steps.take_many(WRITE_STEPS);
                continue;
            }
            if is_holding || !self.prepare_first_write(steps) {
                break;
            }
            self.requests.writes.prefetch(&self.state.keyspace);
            let Some(write) = self.requests.next_write() else {
                break;
            };
            steps.take_many(WRITE_STEPS);
            if self.needs_root(&write.request) {
                self.await_root(write);
            } else {
                self.start_write(write, steps);
            }
        }
    }

    /// Returns whether there is a write in the queue that may begin in this slice.
    fn prepare_first_write(&mut self, steps: &mut Steps) -> bool {
        if self.announce_first_write() {
            return false;
        }
        let Some(write) = self.requests.writes.first() else {
            return false;
        };
        self.requests.work = Work::of_write(&write.request);
        self.activity.begin(self.requests.work);
        self.prepare_check(self.auth_at_head(), &write.caller, steps)
    }

    /// Applies what the log holds. Returns whether nothing is left. The responses to writes that this member has forwarded
    /// wait for the commit from then on, like those of a leader.
    #[inline]
    fn apply(&mut self, steps: &mut Steps) -> bool {
        self.activity.begin(Kind::Entries.into());
        !self.state.applier.has_work() || self.apply_queued(steps)
    }

    fn apply_queued(&mut self, steps: &mut Steps) -> bool {
        let done = self.state.apply(steps);
        for outcome in self.state.applier.take_outcomes() {
            let OwnOutcome {
                number,
                index,
                applied,
            } = outcome;
            let Some(write) = self.requests.forwards.write(number) else {
                continue;
            };
            // Without an answer this member cannot tell more than that the write took effect.
            let result = match applied.answer {
                Some(answer) => Ok(response(Some(answer))),
                None => Err(Refusal::TimedOut),
            };
            let recipient = Recipient::of(write);
            self.requests.waiters.push(Waiter {
                teller: Teller::ThisMember(number),
                ..waiter(recipient, index, applied.revision, result)
            });
        }
        done
    }

    /// Whether a write that was begun can go on. A plan is of use only where an entry may follow: not while this member
    /// hands over.
    fn may_resume(&self, job: &WriteJob) -> bool {
        !matches!(job.stage, Stage::Plan(..)) || self.raft.next_position().is_some()
    }

    /// Whether there is a write that was begun and can go on.
    pub(in crate::shard) fn has_job(&self) -> bool {
        self.requests
            .job
            .as_ref()
            .is_some_and(|job| self.may_resume(job))
    }

    pub(in crate::shard) fn start_write(&mut self, write: QueuedWrite, steps: &mut Steps) {
        if self.refuses_for_deleted_files(&write.request) {
            // Not at the head, which may never be committed.
            return self.finish(write.key, Err(Refusal::FilesDeleted));
        }
        if self.group.has_peers {
            // The next leader may have to evaluate it again.
            self.requests.pending.keep_write(&write);
        }
        let recipient = Recipient::of(&write);
        let table = self.auth_at_head();
        let permitted = self.authorize(table, &write.caller, steps, |check| {
            needs::of_write(&write.request, check)
        });
        if let Err(refusal) = permitted.and_then(|()| self.check_state(&write.request)) {
            return self.reject(recipient, refusal, steps);
        }
        let QueuedWrite {
            key,
            caller,
            request,
            forward,
            member_bytes,
        } = write;
        match plan(&mut self.state.keyspace, request) {
            Planning::Complete(Ok(plan)) => self.carry_out(recipient, plan, steps),
            Planning::Complete(Err(refusal)) => self.wait_at_head(recipient, Err(refusal.into())),
            Planning::UnderWay(mut plan) => {
                plan.limit(self.settings.write_keys_max);
                self.run_write(recipient, Stage::Plan(plan), steps);
            }
            Planning::Lease(request) => self.answer_lease(recipient, request, steps),
            Planning::Auth(change) => self.change_auth(recipient, change),
            Planning::Downgrade(step) => self.downgrade(recipient, step),
            Planning::Migrate(step) => self.migrate(recipient, *step, steps),
            Planning::CatchUp => self.wait_at_head(recipient, Ok(Response::Permitted)),
            Planning::Alarm(alarm) => self.change_alarm(recipient, alarm),
            Planning::Membership(request) => self.take_change(QueuedWrite {
                key,
                caller,
                request,
                forward,
                member_bytes,
            }),
        }
    }

    /// Rejects the write that began last. It pays for its size, because it was checked and is freed without slices.
    fn reject(&mut self, recipient: Recipient, refusal: Refusal, steps: &mut Steps) {
        steps.take_many(Steps::of_bytes(self.requests.work.size_bytes as usize));
        self.wait_at_head(recipient, Err(refusal));
    }

    /// Gives a write a slice; what is left of it becomes the job.
    fn run_write(&mut self, recipient: Recipient, mut stage: Stage, steps: &mut Steps) {
        match &mut stage {
            Stage::Plan(plan) => match plan.run(&mut self.state.keyspace, steps) {
                Some(Ok(plan)) => return self.carry_out(recipient, plan, steps),
                // Peers know this error in only one form.
                Some(Err(KeyspaceError::TooLarge)) => {
                    return self.reject(recipient, Refusal::TooLarge, steps);
                }
                Some(Err(refusal)) => return self.reject(recipient, refusal.into(), steps),
                None => {}
            },
            Stage::Read(read) => {
                if let Some(applied) = read.run(&mut self.state.keyspace, &[], steps) {
                    return self.wait_at_head(recipient, Ok(response(applied.answer)));
                }
            }
            Stage::Apply {
                index, apply, body, ..
            } => {
                if let Some(applied) = body.run(apply, &mut self.state.keyspace, steps) {
                    let index = *index;
                    return self.respond_at(recipient, index, applied);
                }
            }
        }
        self.requests.job = Some(WriteJob { recipient, stage });
    }

    /// Logs what a plan changes and applies it, or reads the answer of one that changes nothing.
    pub(in crate::shard) fn carry_out(
        &mut self,
        recipient: Recipient,
        mut plan: Plan,
        steps: &mut Steps,
    ) {
        if plan.effects.is_empty() {
            return self.run_write(recipient, Stage::Read(ApplyJob::read(plan.script)), steps);
        }
        let keyspace = &self.state.keyspace;
        if let Err(limit) = keyspace.check_lease_keys(&plan, self.settings.write_keys_max) {
            return self.wait_at_head(recipient, Err(Refusal::Keyspace(limit.into())));
        }
        if let Err(refusal) = self.check_quotas(&plan, steps) {
            return self.reject(recipient, refusal, steps);
        }
        let saved_bytes = match self.may_write(Feature::Differences) {
            true => self.state.keyspace.make_differences(&mut plan, steps),
            false => 0,
        };
        let body = match recipient.forward {
            None => EntryBody::Effects(plan.effects),
            Some(ForwardId {
                member,
                number,
                term,
            }) => {
                assert_eq!(
                    term,
                    self.raft.term(),
                    "a forward outlived the term it was sent in"
                );
                EntryBody::Forwarded(Box::new(ForwardedEffects {
                    member: member.0,
                    number,
                    effects: plan.effects,
                }))
            }
        };
        let (index, staged) = match self.append(&body, saved_bytes, None) {
            Ok(appended) => appended,
            Err(refusal) => return self.wait_at_head(recipient, Err(refusal)),
        };
        if let Some(forward) = recipient.forward {
            self.raft.await_commit_at(forward.member, index);
        }
        let mut apply = ApplyJob::lead(&mut self.state.keyspace, index, plan.script);
        let body = self.storage.log.just_staged(&staged).body;
        let effects = archived_effects(body);
        // The usual entry is applied here and now, straight from its staged record.
        match apply.run(&mut self.state.keyspace, effects, steps) {
            Some(applied) => self.respond_at(recipient, index, applied),
            None => {
                let stage = Stage::Apply {
                    index,
                    term: self.raft.term(),
                    apply,
                    body: Body::new(Bytes::copy_from_slice(body)),
                };
                self.requests.job = Some(WriteJob { recipient, stage });
            }
        }
    }

    /// Responds to a write once its entry is committed.
    fn respond_at(&mut self, recipient: Recipient, index: Index, applied: Applied) {
        if let Some(ApplyResponse::LeaseGranted { id, .. }) = applied.answer {
            self.begin_lease(id);
        }
        let result = Ok(response(applied.answer));
        self.wait(recipient, index, applied.revision, result);
    }

    fn change_alarm(&mut self, recipient: Recipient, request: AlarmRequest) {
        let change = match request {
            AlarmRequest::List(kind) => {
                let raised = self.state.cluster.alarms_at_head(kind);
                let alarms = self.with_own_alarm(raised, kind);
                return self.wait_at_head(recipient, Ok(Response::Alarm(alarms)));
            }
            AlarmRequest::Nothing => {
                return self.wait_at_head(recipient, Ok(Response::Alarm(Vec::new())));
            }
            AlarmRequest::Activate(member, kind) => {
                let alarm = Alarm { member, kind };
                if self.state.cluster.is_raised_at_head(alarm) {
                    return self.wait_at_head(recipient, Ok(Response::Alarm(vec![alarm])));
                }
                (alarm, ClusterChange::AlarmRaised(alarm))
            }
            AlarmRequest::Deactivate(member, kind) => {
                let alarm = Alarm { member, kind };
                if !self.state.cluster.is_raised_at_head(alarm) {
                    return self.wait_at_head(recipient, Ok(Response::Alarm(Vec::new())));
                }
                (alarm, ClusterChange::AlarmCleared(alarm))
            }
        };
        let (alarm, change) = change;
        match self.append_cluster_change(change) {
            Ok(index) => {
                let revision = self.state.keyspace.head_revision();
                self.wait(recipient, index, revision, Ok(Response::Alarm(vec![alarm])));
            }
            Err(refusal) => self.wait_at_head(recipient, Err(refusal)),
        }
    }

    /// Refuses by alarms, quota, memory and disk. What raises the first two is what would grow the
    /// keyspace; whatever frees space goes on.
    pub(in crate::shard) fn check_state(&mut self, request: &WriteRequest) -> Result<(), Refusal> {
        if self.state.cluster.migration_at_head().is_copy() && !suits_copy(request) {
            return Err(MigrationRefusal::IsCopy.into());
        }
        if matches!(
            request,
            WriteRequest::Alarm(_)
                | WriteRequest::Membership(_)
                | WriteRequest::CatchUp(_)
                | WriteRequest::Lease(LeaseRequest::TimeToLive { .. })
        ) {
            return Ok(());
        }
        let is_abort =
            matches!(request, WriteRequest::Migrate(step) if **step == MigrationStep::Abort);
        if is_abort || matches!(request, WriteRequest::Auth(_)) {
            // Operators must log in to clear an alarm, and must be able to return to the source of a migration.
            return self.storage.check_room(0);
        }
        let cost = cost_bytes(request, &self.state.keyspace);
        self.check_writable(cost)?;
        if cost == 0 {
            return Ok(());
        }
        if self.state.cluster.in_force(AlarmKind::NoSpace) {
            return Err(Refusal::NoSpace);
        }
        self.check_memory(cost)
    }

    /// Refuses by what stops even the writes that free space: corruption, and a full disk.
    pub(in crate::shard) fn check_writable(&self, cost_bytes: u64) -> Result<(), Refusal> {
        if self.state.cluster.in_force(AlarmKind::Corrupt) {
            return Err(Refusal::Corrupt);
        }
        self.storage.check_room(cost_bytes)
    }

    /// An answer that changed nothing is a read at the head: it leaves when the head is committed and this
    /// member's leadership confirmed.
    pub(in crate::shard) fn wait_at_head(
        &mut self,
        recipient: Recipient,
        result: Result<Response, Refusal>,
    ) {
        let revision = self.state.keyspace.head_revision();
        let is_local = recipient.forward.is_some()
            && matches!(result, Ok(Response::Txn(_)))
            && answer_bytes(&result) > SHARD_SENT_RESPONSE_BYTES_MAX;
        let result = if is_local {
            Err(Refusal::RespondLocally)
        } else {
            result
        };
        let waiter = waiter(recipient, self.raft.last_index(), revision, result);
        if self
            .settings
            .planted
            .has(Defect::FailedCompareAnsweredAtOnce)
        {
            return self.requests.physical.push((i64::MIN, waiter));
        }
        if self.settings.planted.has(Defect::FailedCompareUnconfirmed) {
            return self.requests.waiters.push(waiter);
        }
        let round = self.raft.read();
        self.requests.waiters.push_unlogged(round, waiter);
    }

    /// Returns the last index of the log and its revision, unless an entry that is not applied yet may change that
    /// revision or a lease. An apply that has changed a key can only end the lease that [`ApplyJob::ends`] names.
    pub(in crate::shard) fn settled_head(&self) -> Option<(Index, i64)> {
        let revision = match self.requests.job.as_ref().and_then(WriteJob::apply) {
            Some(apply) => apply.new_revision()?,
            None => self.state.keyspace.head_revision(),
        };
        (!self.state.applier.has_work()).then(|| (self.raft.last_index(), revision))
    }

    pub(in crate::shard) fn wait(
        &mut self,
        recipient: Recipient,
        index: Index,
        revision: i64,
        result: Result<Response, Refusal>,
    ) {
        let teller = match recipient.forward {
            Some(forward) => Teller::Member(forward.member),
            None => Teller::Leader(self.raft.log().term_at(index)),
        };
        self.requests.waiters.push(Waiter {
            teller,
            ..waiter(recipient, index, revision, result)
        });
    }

    /// Leaves the write in evaluation to the next leader. An apply continues, because its entry is in the log.
    pub(in crate::shard) fn abandon_evaluation(&mut self) {
        let Some(WriteJob { recipient, stage }) = self.requests.job.take() else {
            return;
        };
        match stage {
            Stage::Plan(_) | Stage::Read(_) => self.retry_write(recipient.key),
            Stage::Apply { .. } => self.requests.job = Some(WriteJob { recipient, stage }),
        }
    }

    /// Another state takes the place of this one. An entry of this write may be in the log of others.
    pub(in crate::shard) fn drop_evaluation(&mut self) {
        if let Some(job) = self.requests.job.take() {
            self.finish(job.recipient.key, Err(Refusal::TimedOut));
        }
    }

    /// The log ends after `after` now.
    pub(in crate::shard) fn truncate_evaluation(&mut self, after: Index) {
        let is_cut =
            |job: &mut WriteJob| matches!(job.stage, Stage::Apply { index, .. } if index > after);
        if let Some(job) = self.requests.job.take_if(is_cut)
            && let Stage::Apply { index, term, .. } = job.stage
        {
            // The response is incomplete, so the client gets none if another leader commits the entry.
            let revision = self.state.keyspace.committed_revision();
            self.keep_cut_write(Waiter {
                teller: Teller::Leader(job.recipient.forward.is_none().then_some(term)),
                ..waiter(job.recipient, index, revision, Err(Refusal::TimedOut))
            });
            self.state
                .applier
                .give_up_apply(&mut self.state.keyspace, after);
        }
    }
}

fn waiter(
    recipient: Recipient,
    index: Index,
    revision: i64,
    result: Result<Response, Refusal>,
) -> Waiter {
    let Recipient {
        key,
        reclaim_through,
        ..
    } = recipient;
    Waiter {
        index,
        key,
        teller: Teller::Leader(None),
        revision,
        reclaim_through: reclaim_through.filter(|_| result.is_ok()),
        result,
    }
}

/// Returns whether a cluster accepts a write while it is the copy of another one.
fn suits_copy(write: &WriteRequest) -> bool {
    matches!(
        write,
        WriteRequest::Migrate(_)
            | WriteRequest::Alarm(_)
            | WriteRequest::Membership(_)
            | WriteRequest::Downgrade(_)
            | WriteRequest::Auth(auth::Change::Login { .. })
    )
}

/// Revision below which the space must be free before a write is answered.
fn reclaim_through(write: &WriteRequest) -> Option<i64> {
    match write {
        WriteRequest::Compact {
            revision,
            physical: true,
        } => Some(*revision),
        _ => None,
    }
}

/// A planned request's answer as a shard's.
pub(crate) fn response(answer: Option<ApplyResponse>) -> Response {
    match answer.expect("a script was given, so there is an answer") {
        ApplyResponse::Put(response) => Response::Put(response),
        ApplyResponse::DeleteRange(response) => Response::DeleteRange(response),
        ApplyResponse::Txn(response) => Response::Txn(response),
        ApplyResponse::Compact => Response::Compact,
        ApplyResponse::V2(reply) => Response::V2(reply),
        ApplyResponse::LeaseGranted { id, ttl_seconds } => {
            Response::Lease(LeaseResponse::Granted { id, ttl_seconds })
        }
        ApplyResponse::LeasesCheckpointed | ApplyResponse::Copied => Response::Permitted,
        ApplyResponse::LeaseEnded => Response::Lease(LeaseResponse::Revoked),
    }
}

/// Returns the bytes that a write may add; zero for a write that needs no space.
#[inline]
pub(in crate::shard) fn cost_bytes(request: &WriteRequest, keyspace: &Keyspace) -> u64 {
    match request {
        WriteRequest::Put(put) => put_cost_bytes(put, keyspace),
        WriteRequest::Txn(txn) => txn_cost_bytes(txn, keyspace),
        WriteRequest::V2(write) => write.cost_bytes(),
        WriteRequest::Lease(LeaseRequest::Grant { .. }) => LEASE_COST_BYTES,
        WriteRequest::Migrate(step) if let MigrationStep::Copy { batch, .. } = &**step => {
            batch.size_bytes() as u64
        }
        _ => 0,
    }
}

/// Returns what etcd counts a put at, and the value that it keeps: the new version has a copy of that.
#[inline]
fn put_cost_bytes(put: &PutRequest, keyspace: &Keyspace) -> u64 {
    let value_bytes = match put.ignore_value {
        true => keyspace.value_bytes(&put.key, keyspace.head_revision()),
        false => put.value_bytes() as u64,
    };
    PUT_COST_BYTES + put.key.len() as u64 + value_bytes
}

/// What etcd counts a transaction at: the dearer branch, nested ones included.
fn txn_cost_bytes(txn: &TxnRequest, keyspace: &Keyspace) -> u64 {
    let branch = |operations: &[RequestOp]| -> u64 {
        let cost = |operation: &RequestOp| match operation {
            RequestOp::Put(put) => put_cost_bytes(put, keyspace),
            RequestOp::Txn(txn) => txn_cost_bytes(txn, keyspace),
            RequestOp::Range(_) | RequestOp::DeleteRange(_) => 0,
        };
        operations.iter().map(cost).sum()
    };
    branch(&txn.success).max(branch(&txn.failure))
}
