//! Reads of the committed keyspace: short ones are answered at once, long ones walk on in slices.
//!
//! A linearizable read waits here until a round that began after it came in has confirmed up to where it must
//! be committed (Raft dissertation, section 6.4), and until that is committed here; on any member. A
//! serializable one needs no round, and waits only briefly at a leader (`lag.rs`). No read delays a write by more than
//! a slice; new reads have half of the slice, so that a short one passes the long ones.

use std::collections::VecDeque;
use std::sync::Arc;

use super::changes::{ChangesJob, Searches};
use super::lag::{Delayed, shows_newest};
use super::lease_list::LeaseList;
use super::origin::Origin;
use super::pending::{Awaits, RequestKey};
use super::{auth, needs};
use crate::base::limits::{
    SHARD_QUEUE_REQUESTS_MAX, SHARD_RANGE_JOBS_MAX, SHARD_READS_BYTES, SHARD_ROUNDS_WAITING_MAX,
    SLICE_STEPS_MAX, URGENT_REQUESTS_MAX,
};
use crate::base::planted::Defect;
use crate::base::{Index, Instant, Term};
use crate::keyspace::index::prefetch::PREFETCH_KEYS_MAX;
use crate::keyspace::read::cursor::{CursorEnded, CursorJob};
use crate::keyspace::read::range::RangeJob;
use crate::keyspace::request::{KeyspaceError, RangeRequest, RequestOp, TxnRequest};
use crate::keyspace::revision::View;
use crate::keyspace::steps::Steps;
use crate::keyspace::v2::ReadKind;
use crate::keyspace::walk::snapshot_scan::SnapshotScan;
use crate::keyspace::walk::version_scan::{ScanJob, ScanRequest, ScanResponse, VersionScan};
use crate::keyspace::write::apply::ApplyJob;
use crate::keyspace::write::txn::PlanJob;
use crate::raft::{Position, Round};
use crate::shard::Shard;
use crate::shard::event::{
    AuthQuery, Caller, LeaseResponse, MigrationRefusal, ReadRequest, Refusal, Response,
};
use crate::shard::state::evaluate;

/// Steps one long read may take before the next one has its turn.
const READ_SLICE_STEPS: usize = SLICE_STEPS_MAX / 8;
/// The same for a snapshot, whose steps are short: it reads no value, and searches no key.
const SNAPSHOT_SLICE_STEPS: usize = SLICE_STEPS_MAX / 2;
/// Steps of taking a read up and answering it, beside its walk.
const READ_STEPS: usize = 2;

/// Read that has not begun.
struct QueuedRead {
    key: RequestKey,
    caller: Caller,
    request: ReadRequest,
}

#[derive(Default)]
pub(crate) struct Reads {
    /// Linearizable reads whose round is not confirmed, with that round. Rounds only grow.
    unconfirmed: VecDeque<(Round, QueuedRead)>,
    /// Reads that may start.
    waiting: VecDeque<QueuedRead>,
    /// Rounds that are confirmed as soon as this index, or an entry of a later term, is committed here.
    confirming: VecDeque<(Round, Position)>,
    /// First of those rounds at the last tick.
    confirming_at_tick: Option<Round>,
    /// Every round up to this one is confirmed.
    confirmed: Round,
    /// Started and not finished, in turn.
    running: VecDeque<Running>,
    /// Token of which the list of leases in progress has a copy.
    lease_list: Arc<()>,
    searches: Searches,
}

/// A read that takes more than one slice.
struct Running {
    key: RequestKey,
    job: Job,
}

enum Job {
    Range(RangeJob),
    Cursor(CursorJob),
    Versions(ScanJob),
    Snapshot(Box<SnapshotScan>),
    Plan(PlanJob),
    Txn(ApplyJob),
    Changes(Box<ChangesJob>),
    Leases(LeaseList),
}

impl Reads {
    fn is_full(&self, lagging: usize, is_urgent: bool) -> bool {
        let reserve = if is_urgent { URGENT_REQUESTS_MAX } else { 0 };
        self.unconfirmed.len() + self.waiting.len() + lagging >= SHARD_QUEUE_REQUESTS_MAX + reserve
    }

    /// Lowers the size up to which the response to one of a request's `range_count` ranges is built whole, so that all
    /// running reads together stay small. The caller of a streamed read has reserved the memory of its pages.
    fn share_memory(&self, range: &mut RangeRequest, range_count: usize) {
        if let Some(bytes) = &mut range.whole_bytes_max
            && !range.count_skipped
        {
            let share = SHARD_READS_BYTES / (self.running.len() as u32 + 1);
            *bytes = share.min(*bytes) / range_count as u32;
        }
    }

    /// Every round up to `round` is confirmed when `at` is committed here.
    pub(crate) fn round_ended(&mut self, round: Round, at: Position) {
        // A later round with a lower index answers the reads of earlier rounds too.
        while self.confirming.pop_back_if(|last| last.1 > at).is_some() {}
        if self.confirming.len() == SHARD_ROUNDS_WAITING_MAX
            && let Some(last) = self.confirming.back_mut()
        {
            // Where the commit lags for long, a read of an earlier round may wait a little longer than it must.
            *last = (last.0.max(round), last.1.max(at));
            return;
        }
        self.confirming.push_back((round, at));
    }

    /// Everything up to `committed` is committed here: lets go what that makes linearizable.
    pub(crate) fn settle(&mut self, committed: Index, its_term: impl Fn() -> Option<Term>) {
        let settled = |&mut (_, at): &mut (Round, Position)| {
            at.index <= committed || Some(at.term) < its_term()
        };
        while let Some((round, _)) = self.confirming.pop_front_if(settled) {
            self.confirmed = self.confirmed.max(round);
        }
        let confirmed = self.confirmed;
        while let Some((_, read)) = self
            .unconfirmed
            .pop_front_if(|(round, _)| *round <= confirmed)
        {
            self.waiting.push_back(read);
        }
    }

    /// Every round up to this one is confirmed.
    pub(crate) fn confirmed(&self) -> Round {
        self.confirmed
    }

    /// Takes a read that needs no round, or no further one.
    pub(super) fn start(&mut self, key: RequestKey, caller: Caller, request: ReadRequest) {
        self.waiting.push_back(QueuedRead {
            key,
            caller,
            request,
        });
    }

    pub(crate) fn running_count(&self) -> usize {
        self.running.len()
    }

    pub(crate) fn has_work(&self) -> bool {
        !self.running.is_empty() || !self.waiting.is_empty()
    }

    /// Gives up the reads that have begun, and returns their names. Called when the keyspace is replaced.
    pub(crate) fn drop_running(&mut self) -> Vec<RequestKey> {
        self.searches = Searches::default();
        self.running.drain(..).map(|running| running.key).collect()
    }

    pub(crate) fn retain(&mut self, keep: impl Fn(RequestKey) -> bool) {
        self.unconfirmed.retain(|(_, read)| keep(read.key));
        self.waiting.retain(|read| keep(read.key));
        self.running.retain(|running| keep(running.key));
    }
}

impl Shard {
    /// Runs reads for what is left of the turn: new ones first, because most are short, with at most half
    /// of it; then those under way, one after the other.
    #[inline(never)]
    pub(in crate::shard) fn run_reads(&mut self, steps: &mut Steps) {
        if !self.has_keys() {
            return;
        }
        if self.has_due_local_response() {
            let mut half = steps.half();
            self.build_local_responses(&mut half);
            steps.put_back(half);
        }
        if self.has_due_v2_waiters() {
            let mut half = steps.half();
            self.wake_v2_waiters(&mut half);
            steps.put_back(half);
        }
        let under_way = self.requests.reads.running.len();
        let mut for_new = if under_way == 0 {
            steps.part(usize::MAX)
        } else {
            steps.half()
        };
        self.start_reads(&mut for_new);
        steps.put_back(for_new);
        for _ in 0..under_way {
            if steps.spent() {
                return;
            }
            let running = self
                .requests
                .reads
                .running
                .pop_front()
                .expect("counted before");
            self.run_read(running, steps);
        }
    }

    /// Takes a read, now or after a round.
    pub(in crate::shard) fn take_read(
        &mut self,
        origin: Origin,
        deadline: Instant,
        caller: Caller,
        request: ReadRequest,
    ) {
        let (reads, lagging) = (&self.requests.reads, self.requests.lagging.len());
        if reads.is_full(lagging, request.is_probe(&caller)) {
            return self.refuse(origin, Refusal::TooManyRequests);
        }
        // A watch is checked once and lasts. A member that has just started may not know yet that authentication is on.
        let is_early_watch = matches!(request, ReadRequest::Changes(_))
            && caller != Caller::Member
            && self.requests.reads.confirmed == Round::default();
        // A member that is being rebuilt may lack keys that it has served, and even its users. Probes show no data.
        let is_probe = matches!(request, ReadRequest::Range(_)) && caller == Caller::Member;
        let lacks_state = self.state.keyspace.committed_index() < self.lost_through() && !is_probe;
        let is_local_login = self.checks_passwords_locally()
            && matches!(request, ReadRequest::Auth(AuthQuery::Password(_)));
        let is_linearizable =
            (is_linearizable(&request) && !is_local_login) || is_early_watch || lacks_state;
        let key = self.requests.add(origin, deadline, Awaits::Read);
        if is_linearizable {
            let read = QueuedRead {
                key,
                caller,
                request,
            };
            let round = self.raft.read();
            self.requests.reads.unconfirmed.push_back((round, read));
        } else if shows_newest(&request, &caller) {
            self.start_after_lag(key, caller, Delayed::Read(request));
        } else {
            self.requests.reads.start(key, caller, request);
        }
    }

    /// Asks for another round if the index of an earlier one is late. After a stalled notice, the next may be lower.
    pub(in crate::shard) fn tick_reads(&mut self) {
        let reads = &mut self.requests.reads;
        let first = reads.confirming.front().map(|&(round, _)| round);
        let before = std::mem::replace(&mut reads.confirming_at_tick, first);
        if first.is_some() && first == before {
            self.raft.read();
        }
    }

    fn start_reads(&mut self, steps: &mut Steps) {
        let mut started = 0;
        while !steps.spent()
            && self.has_auth()
            && self.requests.reads.running.len() < SHARD_RANGE_JOBS_MAX
            && let Some(first) = self.requests.reads.waiting.front()
            && self.prepare_check(self.auth(), &first.caller, steps)
            && let Some(read) = self.requests.reads.waiting.pop_front()
        {
            if started % PREFETCH_KEYS_MAX == 0 {
                let next = self.requests.reads.waiting.iter().take(PREFETCH_KEYS_MAX);
                let keys = next.filter_map(|read| match &read.request {
                    ReadRequest::Range(request) => Some(&request.range.key[..]),
                    _ => None,
                });
                self.state.keyspace.prefetch_values(keys);
            }
            started += 1;
            self.start_read(read, steps);
        }
    }

    fn start_read(&mut self, read: QueuedRead, steps: &mut Steps) {
        steps.take_many(READ_STEPS);
        let QueuedRead {
            key,
            caller,
            request,
        } = read;
        let table = self.auth();
        if let Err(refusal) = self.authorize(table, &caller, steps, |check| {
            needs::of_read(&request, check)
        }) {
            return self.finish(key, Err(refusal));
        }
        let migration = self.state.cluster.migration();
        if migration.is_copy() && caller != Caller::Member && needs_newest_keys(&request) {
            return self.finish(key, Err(MigrationRefusal::IsCopy.into()));
        }
        let job = match request {
            ReadRequest::Migration => {
                let floor = self.state.keyspace.compacted_revision();
                return self.finish(key, Ok(Response::Migration { migration, floor }));
            }
            ReadRequest::Auth(query) => {
                let answer = auth::answer(table, &query);
                return self.finish(key, answer.map(Response::Auth).map_err(Refusal::Auth));
            }
            ReadRequest::V2(read) => return self.read_v2(key, caller, *read, steps),
            ReadRequest::Range(range) => self.start_range(range),
            ReadRequest::Cursor(cursor) => Ok(Job::Cursor(CursorJob::new(cursor))),
            ReadRequest::Usage(scan) => {
                let page = scan.run(&self.state.keyspace, steps);
                return self.finish(key, page.map(Response::Usage).map_err(cursor_error));
            }
            ReadRequest::Versions(ScanRequest::Begin(hashed)) => {
                let (_, auth) = self.state.cluster.shared_auth();
                let begun = VersionScan::begin(&self.state.keyspace, hashed, auth);
                let begun = begun.map(|(scope, scan)| Box::new(ScanResponse::Begun(scope, scan)));
                return self.finish(key, begun.map(Response::Versions).map_err(Refusal::from));
            }
            ReadRequest::Versions(ScanRequest::Next(scan)) => Ok(Job::Versions(ScanJob::new(scan))),
            ReadRequest::Versions(ScanRequest::Snapshot(scan)) => Ok(Job::Snapshot(scan)),
            ReadRequest::MayRevoke(_) => return self.finish(key, Ok(Response::Permitted)),
            ReadRequest::Root(question) => {
                let view = self.root_view(*question, steps);
                return self.finish(key, Ok(Response::Root(Box::new(view))));
            }
            ReadRequest::Txn(txn) => Ok(self.start_txn(txn)),
            ReadRequest::Changes(changes) => {
                let job = ChangesJob::new(changes, caller.user().cloned(), &self.state.keyspace);
                Ok(Job::Changes(Box::new(job)))
            }
            ReadRequest::Leases => Ok(Job::Leases(LeaseList::new(caller))),
            ReadRequest::MemberList => {
                let members = Response::MemberList(self.state.cluster.members());
                return self.finish(key, Ok(members));
            }
        };
        match job {
            Ok(job) => self.run_read(Running { key, job }, steps),
            Err(refusal) => self.finish(key, Err(refusal)),
        }
    }

    fn start_range(&mut self, mut range: RangeRequest) -> Result<Job, Refusal> {
        self.requests.reads.share_memory(&mut range, 1);
        Ok(Job::Range(RangeJob::new(&mut self.state.keyspace, range)?))
    }

    fn start_txn(&mut self, mut txn: TxnRequest) -> Job {
        for branch in [&mut txn.success, &mut txn.failure] {
            let count = branch.len();
            for operation in branch {
                if let RequestOp::Range(range) = operation {
                    self.requests.reads.share_memory(range, count);
                }
            }
        }
        let view = if self.settings.planted.has(Defect::UncommittedRead) {
            View::Head
        } else {
            View::Committed
        };
        Job::Plan(PlanJob::txn(&mut self.state.keyspace, txn, view))
    }

    /// Gives one read a slice, and puts it at the end of the line when it is not finished.
    fn run_read(&mut self, running: Running, steps: &mut Steps) {
        let Running { key, mut job } = running;
        let mut slice = steps.part(match job {
            Job::Snapshot(_) => SNAPSHOT_SLICE_STEPS,
            _ => READ_SLICE_STEPS,
        });
        let done = match &mut job {
            Job::Range(range) => range
                .run(&self.state.keyspace, &mut slice)
                .map(|answer| (answer.revision, Ok(Response::Range(answer.response)))),
            Job::Cursor(leg) => leg.run(&self.state.keyspace, &mut slice).map(|page| {
                let page = page.map(Response::Range).map_err(cursor_error);
                (self.state.keyspace.committed_revision(), page)
            }),
            Job::Versions(leg) => leg.run(&self.state.keyspace, &mut slice).map(|next| {
                let next = next.map(|(batch, scan)| Box::new(ScanResponse::Next(batch, scan)));
                (
                    self.state.keyspace.committed_revision(),
                    next.map(Response::Versions).map_err(cursor_error),
                )
            }),
            Job::Snapshot(scan) => scan.run(&mut self.state.keyspace, &mut slice).map(|batch| {
                let next = batch.map(|batch| Box::new(ScanResponse::Snapshot(batch, scan.clone())));
                // The snapshot's handle has the reason.
                let next = next.map(Response::Versions).map_err(|_| Refusal::Stopped);
                (self.state.keyspace.committed_revision(), next)
            }),
            Job::Plan(plan) => match plan.run(&mut self.state.keyspace, &mut slice) {
                None => None,
                Some(Err(refusal)) => Some((
                    self.state.keyspace.committed_revision(),
                    Err(refusal.into()),
                )),
                Some(Ok(plan)) => {
                    assert!(
                        plan.effects.is_empty(),
                        "a read-only transaction changes something"
                    );
                    steps.put_back(slice);
                    let job = Job::Txn(ApplyJob::read(plan.script));
                    return self.run_read(Running { key, job }, steps);
                }
            },
            Job::Changes(changes) => changes
                .run(
                    &mut self.requests.reads.searches,
                    &self.state.keyspace,
                    &mut slice,
                )
                .map(|mut changes| {
                    changes.auth = self.current_auth();
                    let revision = self.state.keyspace.committed_revision();
                    (revision, Ok(Response::Changes(Box::new(changes))))
                }),
            Job::Leases(list) => {
                let leases = list.run(self, &self.requests.reads.lease_list, &mut slice);
                leases.transpose().map(|leases| {
                    let leases = leases.map(LeaseResponse::Leases).map(Response::Lease);
                    (self.state.keyspace.committed_revision(), leases)
                })
            }
            Job::Txn(apply) => apply
                .run(&mut self.state.keyspace, &[], &mut slice)
                .map(|applied| (applied.revision, Ok(evaluate::response(applied.answer)))),
        };
        steps.put_back(slice);
        match done {
            Some((revision, result)) => self.finish_at(key, revision, result),
            None => self.requests.reads.running.push_back(Running { key, job }),
        }
    }
}

fn cursor_error(ended: CursorEnded) -> Refusal {
    match ended {
        CursorEnded::Compacted => KeyspaceError::Compacted.into(),
        CursorEnded::Replaced => Refusal::LeaderChanged,
    }
}

fn needs_newest_keys(request: &ReadRequest) -> bool {
    matches!(request, ReadRequest::Range(_) | ReadRequest::Txn(_)) && is_linearizable(request)
}

fn is_linearizable(request: &ReadRequest) -> bool {
    match request {
        ReadRequest::Range(range) => !range.serializable,
        ReadRequest::Txn(txn) => !txn.is_serializable(),
        ReadRequest::MemberList
        | ReadRequest::Auth(_)
        | ReadRequest::Leases
        | ReadRequest::Migration
        | ReadRequest::MayRevoke(_) => true,
        ReadRequest::Root(question) => question.is_linearizable,
        ReadRequest::V2(read) => read.kind == ReadKind::Quorum,
        ReadRequest::Changes(_)
        | ReadRequest::Cursor(_)
        | ReadRequest::Usage(_)
        | ReadRequest::Versions(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: while the commit lags, the rounds that wait for it stay bounded, and none is confirmed before its index is
    /// committed.
    #[test]
    fn rounds_that_wait_are_bounded() {
        let mut reads = Reads::default();
        let most = SHARD_ROUNDS_WAITING_MAX as u64;
        for number in 1..=3 * most {
            reads.round_ended(
                Round(number),
                Position {
                    term: Term(1),
                    index: Index(10 + number),
                },
            );
        }
        assert_eq!(reads.confirming.len(), SHARD_ROUNDS_WAITING_MAX);
        let mut check = |committed: u64, confirmed: u64| {
            reads.settle(Index(committed), || Some(Term(1)));
            assert_eq!(reads.confirmed(), Round(confirmed), "at {committed}");
        };
        check(10, 0);
        check(15, 5);
        check(10 + most, most - 1);
        check(9 + 3 * most, most - 1);
        check(10 + 3 * most, 3 * most);
    }
}
