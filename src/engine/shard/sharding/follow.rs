//! The leader of a prefix shard follows the root shard: it compares views of that with its own state, and logs the differences.
//!
//! A write that names a lease waits for a linearizable view. If the lease exists there, this shard gets a copy without a timer.
//! If a later view lacks the lease, or has another generation of it, an entry ends the copy with its keys. So a key outlives its
//! lease by about a tick, and ends exactly once, whichever leaders fail.
//!
//! A leader begins with a linearizable view, and never goes back to an older view. Otherwise it could end a lease that its
//! replica of the root shard does not know yet.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use super::link::Lane;
use super::root::{RootGroup, RootQuestion, RootView};
use crate::base::limits::{
    ROOT_QUESTION_ITEMS_MAX, SHARD_MEMBERS_WRITES_BYTES_MAX, SHARD_QUEUE_REQUESTS_MAX,
};
use crate::base::{Index, Instant, LeaseId};
use crate::keyspace::leases::{Grant, Lease};
use crate::keyspace::request::{RequestOp, TxnRequest};
use crate::keyspace::steps::Steps;
use crate::shard::Shard;
use crate::shard::event::{Refusal, WriteRequest};
use crate::shard::requests::pending::RequestKey;
use crate::shard::requests::writes::QueuedWrite;
use crate::shard::state::cluster::ClusterChange;
use crate::shard::state::evaluate::Recipient;
use crate::shard::state::revision_pairs::RevisionPair;

/// Time between two pairs of revisions, while this shard is written to.
const PAIR_INTERVAL: Duration = Duration::from_secs(1);

/// State of a leader, until it steps down.
#[derive(Default)]
pub(in crate::shard) struct Following {
    leads: bool,
    /// Index of the newest view.
    seen: Option<Index>,
    pub(super) group: Option<RootGroup>,
    /// Set while the members have not been compared with the newest view.
    pub(super) has_new_group: bool,
    /// Set while all copies of leases are compared, with the last lease that was asked for.
    sweep: Option<Option<LeaseId>>,
    /// Writes for the next check, and their bytes that count towards the limit for other members.
    waiting: VecDeque<QueuedWrite>,
    waiting_bytes: u64,
    /// Questions in flight, by [`Lane`].
    asked: [Option<Asked>; 2],
    /// Work that views have caused, in their order. The leader asks nothing before it is done.
    due: VecDeque<Due>,
    next_pair: Instant,
}

#[derive(Default)]
struct Asked {
    writes: Vec<QueuedWrite>,
    /// Leases that these writes may attach keys to.
    used: BTreeSet<LeaseId>,
    /// Own revision before the question, for a pair.
    revision: Option<i64>,
    /// Index of the root shard that the log named before the question.
    root_auth: Index,
}

enum Due {
    /// Ends the copy of a lease, unless it is that of this grant.
    Compare(LeaseId, Option<Grant>),
    Adopt(LeaseId, Grant),
    Compact(i64),
    Change(ClusterChange),
    Write(QueuedWrite),
}

impl Following {
    pub(in crate::shard) fn lead(&mut self) {
        self.leads = true;
    }

    pub(super) fn retain(&mut self, keep: impl Fn(RequestKey) -> bool) {
        self.waiting.retain(|write| keep(write.key));
        self.waiting_bytes = self.waiting.iter().map(|write| write.member_bytes).sum();
    }

    fn wait(&mut self, write: QueuedWrite) {
        self.waiting_bytes += write.member_bytes;
        self.waiting.push_back(write);
    }

    pub(super) fn question_failed(&mut self, lane: Lane) {
        let Some(asked) = self.asked[lane as usize].take() else {
            return;
        };
        match lane {
            Lane::Poll => self.sweep = Some(None),
            Lane::Check => asked.writes.into_iter().for_each(|write| self.wait(write)),
        }
    }
}

impl Shard {
    /// Returns whether a write has to wait for a view of the root shard.
    pub(in crate::shard) fn needs_root(&self, write: &WriteRequest) -> bool {
        !self.is_root()
            && (matches!(write, WriteRequest::CatchUp(_)) || !leases_of(write).is_empty())
    }

    pub(in crate::shard) fn await_root(&mut self, write: QueuedWrite) {
        let following = &mut self.sharding.following;
        if following.waiting.len() >= SHARD_QUEUE_REQUESTS_MAX
            || following.waiting_bytes >= SHARD_MEMBERS_WRITES_BYTES_MAX
        {
            return self.finish(write.key, Err(Refusal::TooManyRequests));
        }
        following.wait(write);
    }

    /// Returns the writes that wait for the root shard to the queue, when this member leads no longer.
    pub(in crate::shard) fn give_back_awaiting_root(&mut self) {
        let Following {
            waiting,
            asked,
            due,
            ..
        } = std::mem::take(&mut self.sharding.following);
        let asked = asked.into_iter().flatten().flat_map(|asked| asked.writes);
        let due = due.into_iter().filter_map(|due| match due {
            Due::Write(write) => Some(write),
            _ => None,
        });
        for write in due.chain(asked).chain(waiting) {
            self.requests.put_back(write);
        }
    }

    /// Returns whether the keyspace has all leases that earlier views and earlier leaders have brought.
    fn leader_may_ask(&self, lane: Lane) -> bool {
        let following = &self.sharding.following;
        following.leads
            && following.due.is_empty()
            && match lane {
                Lane::Poll => {
                    following.seen.is_some()
                        && (following.sweep.is_none()
                            || !self.state.applier.has_work() && self.requests.job.is_none())
                }
                Lane::Check => true,
            }
    }

    pub(super) fn leader_has_question(&self, lane: Lane) -> bool {
        let following = &self.sharding.following;
        self.leader_may_ask(lane)
            && match lane {
                Lane::Poll => following.sweep.is_some(),
                Lane::Check => {
                    following.seen.is_none()
                        || !following.waiting.is_empty()
                        || self.revision_to_pair().is_some()
                }
            }
    }

    /// Returns whether a linearizable view lacks entries that this log names. Then an operator has accepted their loss.
    pub(super) fn has_root_lost_entries(&self, view: &RootView) -> bool {
        self.sharding.following.asked[Lane::Check as usize]
            .as_ref()
            .is_some_and(|asked| view.index < asked.root_auth)
    }

    fn revision_to_pair(&self) -> Option<i64> {
        let paired = self
            .state
            .cluster
            .revisions_at_head()
            .all()
            .last()
            .map_or(1, |pair| pair.own);
        let revision = self.state.keyspace.committed_revision();
        (revision > paired && self.requests.pending.now >= self.sharding.following.next_pair)
            .then_some(revision)
    }

    pub(super) fn add_leader_question(&mut self, lane: Lane, question: &mut RootQuestion) {
        if !self.leader_may_ask(lane) {
            return;
        }
        let mut asked = Asked {
            revision: self.revision_to_pair().filter(|_| lane == Lane::Check),
            root_auth: self.state.cluster.root_auth_at_head(),
            ..Asked::default()
        };
        let following = &mut self.sharding.following;
        if asked.revision.is_some() {
            following.next_pair = self.requests.pending.now + PAIR_INTERVAL;
        }
        if lane == Lane::Poll
            && let Some(last) = following.sweep
        {
            question.leases = self
                .state
                .keyspace
                .leases_behind(last, ROOT_QUESTION_ITEMS_MAX);
            following.sweep = question.leases.last().copied().map(Some);
        }
        while lane == Lane::Check
            && question.leases.len() + asked.used.len() < ROOT_QUESTION_ITEMS_MAX
            && let Some(write) = following.waiting.pop_front()
        {
            following.waiting_bytes -= write.member_bytes;
            match &write.request {
                WriteRequest::CatchUp(id) => question.leases.push(*id),
                other => asked.used.extend(leases_of(other)),
            }
            asked.writes.push(write);
        }
        question.leases.extend(&asked.used);
        question.since = following.seen;
        following.asked[lane as usize] = Some(asked);
    }

    /// Notes the work that a view causes. The writes that have waited for it come last.
    pub(super) fn plan_following(&mut self, lane: Lane, view: RootView) {
        let following = &mut self.sharding.following;
        if following.seen > Some(view.index) {
            return self.question_failed(lane);
        }
        let Some(asked) = following.asked[lane as usize].take() else {
            return;
        };
        following.seen = Some(view.index);
        following.group = Some(view.group);
        following.has_new_group = true;
        if !view.has_all_ended {
            following.sweep = Some(None);
        }
        let (due, cluster, floor) = (
            &mut following.due,
            &self.state.cluster,
            self.state.keyspace.compacted_revision(),
        );
        if view.auth_changed_at > cluster.root_auth_at_head() {
            due.push_back(Due::Change(ClusterChange::RootAuth(view.auth_changed_at)));
        }
        if view.is_downgraded != cluster.is_downgraded_at_head() {
            due.push_back(Due::Change(ClusterChange::Downgraded(view.is_downgraded)));
        }
        due.extend(
            cluster
                .revisions_at_head()
                .before(view.floor)
                .filter(|own| *own > floor)
                .map(Due::Compact),
        );
        if let Some(own) = asked.revision {
            due.push_back(Due::Change(ClusterChange::Revisions {
                pair: RevisionPair {
                    root: view.revision,
                    own,
                },
                floor,
            }));
        }
        for (id, grant) in view.leases {
            due.push_back(Due::Compare(id, grant));
            due.extend(
                grant
                    .filter(|_| asked.used.contains(&id))
                    .map(|grant| Due::Adopt(id, grant)),
            );
        }
        due.extend(asked.writes.into_iter().map(Due::Write));
    }

    pub(in crate::shard) fn can_follow_root(&self) -> bool {
        !self.sharding.following.due.is_empty() && self.storage.check_room(0).is_ok()
    }

    /// Does the next part of the work that views have caused. Called when the head is free. Returns false if there is none.
    pub(in crate::shard) fn follow_root(&mut self, steps: &mut Steps) -> bool {
        if !self.can_follow_root() {
            return false;
        }
        let keyspace = &self.state.keyspace;
        let plan = match self.sharding.following.due.pop_front().expect("just seen") {
            Due::Compare(id, grant) if keyspace.lease(id).map(Lease::grant) == grant => None,
            Due::Compare(id, _) => keyspace.plan_lease_end(id).ok(),
            Due::Adopt(id, grant) => keyspace
                .lease(id)
                .is_none()
                .then(|| keyspace.plan_lease_adoption(id, grant)),
            Due::Compact(revision) => keyspace.plan_compact(revision).ok(),
            Due::Change(change) => {
                self.append_cluster_change(change)
                    .expect("a head that takes writes has room for a small entry");
                None
            }
            Due::Write(write) => {
                if self.requests.pending.contains(write.key) {
                    self.start_write(write, steps);
                }
                None
            }
        };
        if let Some(plan) = plan {
            self.carry_out(Recipient::NOBODY, plan, steps);
        }
        true
    }
}

/// Returns the leases that a write may attach keys to.
fn leases_of(write: &WriteRequest) -> Vec<LeaseId> {
    match write {
        WriteRequest::Put(put) if put.lease != LeaseId(0) => vec![put.lease],
        WriteRequest::Txn(txn) => leases_of_txn(txn),
        _ => Vec::new(),
    }
}

fn leases_of_txn(txn: &TxnRequest) -> Vec<LeaseId> {
    let leases = |operation: &RequestOp| match operation {
        RequestOp::Put(put) if put.lease != LeaseId(0) => vec![put.lease],
        RequestOp::Txn(nested) => leases_of_txn(nested),
        _ => Vec::new(),
    };
    txn.success
        .iter()
        .chain(&txn.failure)
        .flat_map(leases)
        .collect()
}
