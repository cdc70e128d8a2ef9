//! The operator: adds, promotes and removes members, moves the leader, switches lease reads and changes users and roles,
//! amid all faults.
//!
//! The operator mostly makes one change at a time and knows the members from committed state. A request may be refused,
//! or its outcome may stay unknown. A member that may have been added is started all the same; one that surely was not
//! is given up.

pub mod quotas;
mod rolling;
pub mod runbooks;
mod tenants;
pub mod upgrades;

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_engine::base::MemberId;
use kontiki_engine::base::limits::SIM_MEMBERS_MAX;
use kontiki_engine::base::timeouts::{FixedTimeouts, TimeoutPolicy};
use kontiki_engine::keyspace::auth::{Access, Change, Permission};
use kontiki_engine::raft::ReadMode;
use kontiki_engine::shard::event::{
    Answer, Caller, ClientRequest, LocalRequest, Member as Listed, MembershipRequest, Refusal,
    Request, Response, Ticket, WriteRequest,
};

use super::checker::{Promise, Verdict, broken};
use super::clients::kind_of;
use super::clock::Moment;
use super::cluster::{Cluster, Next};
use super::member::{Member, introduction, member_id, member_number};
use super::trace::What;

/// Core of the operator's requests.
pub(super) const OPERATOR_CORE: u32 = 1;
/// Fewest voters that the operator leaves, if the cluster had as many from the beginning.
const GROUP_MIN: usize = 3;
/// Most requests that an operator without patience sends at once.
const ORDERS_MAX: u64 = 4;

/// Mean time between two changes of users and roles.
const AUTH_INTERVAL: Duration = Duration::from_secs(1);

/// Open requests of the operator.
#[derive(Debug, Default)]
pub(super) struct Operator {
    asked: BTreeMap<u32, Order>,
    next: u32,
    /// Time until which a requested change may still be under way.
    changes_until: Moment,
    /// Member of each removal that was not refused. With several shards, a removal goes on after its request has ended.
    removals: BTreeMap<u32, MemberId>,
}

#[derive(Clone, Copy, Debug)]
struct Order {
    /// Member that was asked.
    at: usize,
    kind: Kind,
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    /// Adds this member.
    Add(usize),
    Remove,
    Change,
    ReadMode,
    Timeouts,
    Transfer,
    Auth,
}

/// Changes that a group allows.
#[derive(Clone, Copy, Debug)]
enum Step {
    AddVoter,
    AddLearner,
    Promote,
    Remove,
    Update,
    ReadMode,
    Timeouts,
}

impl Cluster {
    /// Changes the membership, unless an earlier change may still be under way. An operator that does not wait sends
    /// several changes at once, each as if it were the only one. Returns whether anything was sent.
    pub(super) fn order_changes(&mut self) -> bool {
        let group = self.group.newest().to_vec();
        let Some(at) = self.somebody(&group) else {
            return false;
        };
        if !self.conditions.operator_waits {
            let ordered = (0..self.dice.between(1, ORDERS_MAX))
                .map(|_| self.order_change(at, &group))
                .fold(false, |any, ordered| any | ordered);
            return ordered;
        }
        self.operator.changes_until <= self.now && self.order_change(at, &group)
    }

    fn order_change(&mut self, at: usize, group: &[Listed]) -> bool {
        let Some(step) = self.choose_step(group) else {
            return false;
        };
        self.order_step(at, group, step)
    }

    /// Adds a member at the leader. Returns whether there is one.
    pub(super) fn order_add(&mut self, is_learner: bool) -> bool {
        let step = if is_learner {
            Step::AddLearner
        } else {
            Step::AddVoter
        };
        self.leader()
            .is_some_and(|leader| self.order_step(leader, &[], step))
    }

    /// Changes one of a few users, roles and quotas, and plans the next change. Many of these changes are refused.
    pub(super) fn order_auth_change(&mut self) {
        let after = self.dice.around(AUTH_INTERVAL);
        self.plan_in(after, Next::Auth);
        let group = self.group.newest().to_vec();
        let Some(at) = self.somebody(&group) else {
            return;
        };
        let (user, role) = (
            format!("u{}", self.dice.below(2)),
            format!("r{}", self.dice.below(2)),
        );
        let (key, range_end) = (vec![b'a' + self.dice.below(2) as u8], Vec::new());
        let change = match self.dice.below(15) {
            0 | 1 => Change::AddUser {
                user,
                password: None,
            },
            2 | 3 => Change::AddRole { role },
            4 => Change::GrantRole { user, role },
            5 => Change::RevokeRole { user, role },
            6 | 7 => {
                let access = Access::from_number(self.dice.below(3) as i64).expect("three kinds");
                let permission = Permission {
                    access,
                    key,
                    range_end,
                };
                Change::Grant { role, permission }
            }
            8 | 9 => Change::Revoke {
                role,
                key,
                range_end,
            },
            10 => Change::DeleteUser { user },
            11 => Change::DeleteRole { role },
            _ => self.draw_quota_change(),
        };
        let request = Request::Write(WriteRequest::Auth(change));
        self.order(at, request, Kind::Auth, "users and roles", at);
    }

    /// Switches to lease reads, if the leader is without them and no other change is under way.
    pub(super) fn order_lease_reads(&mut self) {
        if !self.conditions.wants_lease_reads {
            return;
        }
        let lacks_them = |&at: &usize| {
            let process = self.members[at].process.as_ref();
            process.is_some_and(|process| {
                process.shard.raft().membership().read_mode == ReadMode::Quorum
            })
        };
        let leader = self.first_leader();
        if let Some(at) = leader.filter(lacks_them).filter(|_| self.is_unchanging()) {
            self.operator.changes_until = self.now.after(self.conditions.patience);
            let request = MembershipRequest::ReadMode(ReadMode::Lease);
            self.order(
                at,
                Request::from(request),
                Kind::ReadMode,
                "lease reads",
                at,
            );
        }
    }

    fn order_step(&mut self, at: usize, group: &[Listed], step: Step) -> bool {
        let learner = group.iter().find(|member| member.is_learner);
        let (what, request, kind) = match step {
            Step::AddVoter | Step::AddLearner => {
                let number = self.members.len();
                let is_learner = matches!(step, Step::AddLearner);
                let request = MembershipRequest::Add {
                    id: member_id(number),
                    peer_urls: introduction(number).peer_urls,
                    is_learner,
                };
                let what = if is_learner {
                    "add learner"
                } else {
                    "add voter"
                };
                (what, request, Kind::Add(number))
            }
            Step::Promote => {
                let Some(learner) = learner else {
                    return false;
                };
                let request = MembershipRequest::Promote(learner.id);
                ("promote", request, Kind::Change)
            }
            Step::Remove => {
                let at_leader = self.dice.below(3) == 0;
                let any = group[self.dice.place(group.len())].id;
                let leader = self.leader().map(member_id);
                let leader = leader.filter(|&id| self.group.contains(id));
                let id = leader.filter(|_| at_leader).unwrap_or(any);
                if self.options.shards > 1 {
                    self.operator.removals.insert(self.operator.next, id);
                }
                ("remove", MembershipRequest::Remove(id), Kind::Remove)
            }
            Step::Update => {
                let id = group[self.dice.place(group.len())].id;
                let port = 2_000 + self.dice.below(1_000);
                let request = MembershipRequest::Update {
                    id,
                    peer_urls: vec![format!("http://m{}:{port}", member_number(id))],
                };
                ("update", request, Kind::Change)
            }
            Step::Timeouts => {
                let request = MembershipRequest::Timeouts {
                    policy: self.draw_timeouts(),
                    force: self.dice.below(4) != 0,
                };
                ("timeouts", request, Kind::Timeouts)
            }
            Step::ReadMode => {
                let (what, mode) = if self.dice.below(2) == 0 {
                    ("index reads", ReadMode::Quorum)
                } else {
                    ("lease reads", ReadMode::Lease)
                };
                (what, MembershipRequest::ReadMode(mode), Kind::ReadMode)
            }
        };
        let about = match &request {
            MembershipRequest::Add { id, .. }
            | MembershipRequest::Replace { id, .. }
            | MembershipRequest::Remove(id)
            | MembershipRequest::Promote(id)
            | MembershipRequest::Update { id, .. } => member_number(*id),
            MembershipRequest::ReadMode(_) | MembershipRequest::Timeouts { .. } => at,
        };
        if let Kind::Add(number) = kind {
            let member = Member::new(number, 0, &self.conditions, &mut self.dice, self.now);
            self.members.push(member);
            let after = self.dice.around(self.conditions.down_max);
            self.plan_in(after, Next::Start(number));
        }
        self.operator.changes_until = self.now.after(self.conditions.patience);
        self.order(at, Request::from(request), kind, what, about);
        true
    }

    /// Draws timeouts, some too short for the links and disks, and some longer than those of the flags.
    fn draw_timeouts(&mut self) -> TimeoutPolicy {
        let election_ms = match self.dice.below(6) {
            0 => return TimeoutPolicy::Flags,
            1 => return TimeoutPolicy::Auto,
            2 | 3 => self.dice.between(50, 200),
            _ => self.dice.between(200, 1_500),
        };
        let fixed = FixedTimeouts::new(election_ms / 5, election_ms);
        TimeoutPolicy::Fixed(fixed.expect("five heartbeats are valid"))
    }

    /// Returns whether no request of the operator may still take effect.
    pub(super) fn is_unchanging(&self) -> bool {
        let mut asked = self.operator.asked.values();
        self.operator.changes_until <= self.now
            && asked.all(|order| matches!(order.kind, Kind::Auth))
    }

    fn choose_step(&mut self, group: &[Listed]) -> Option<Step> {
        let learners = group.iter().filter(|member| member.is_learner).count();
        let leaving = |order: &&Order| matches!(order.kind, Kind::Remove);
        let leaving = self.operator.asked.values().filter(leaving).count();
        let may_leave =
            |member: &&Listed| self.operator.removals.values().any(|id| *id == member.id);
        let leaving = leaving.max(group.iter().filter(may_leave).count());
        let voters = group.len() - learners;
        let smallest = GROUP_MIN.min(self.options.members);
        let room = group.len() < self.conditions.group_max && self.members.len() < SIM_MEMBERS_MAX;
        // Without strict checks, members without data or votes might form a majority.
        let strict = self.conditions.membership.strict;
        let all_whole = self
            .present()
            .into_iter()
            .all(|of| self.members[of].is_whole());
        let weight = |possible: bool, weight: u32| if possible { weight } else { 0 };
        self.dice.weighted(&[
            (weight(room && strict, 3), Step::AddVoter),
            (weight(room, 3), Step::AddLearner),
            (weight(learners > 0, 6), Step::Promote),
            (
                weight(voters > smallest + leaving && (strict || all_whole), 5),
                Step::Remove,
            ),
            (weight(!group.is_empty(), 1), Step::Update),
            (weight(self.conditions.read_modes, 4), Step::ReadMode),
            (weight(self.conditions.sets_timeouts, 10), Step::Timeouts),
        ])
    }

    /// Moves the leader. Returns whether a leader could be asked.
    pub(super) fn order_transfer(&mut self, not_to: &[usize]) -> bool {
        let mut group = self.group.newest().to_vec();
        group.retain(|member| !not_to.contains(&member_number(member.id)));
        let Some(leader) = self.leader() else {
            return false;
        };
        if group.is_empty() {
            return false;
        }
        let to = group[self.dice.place(group.len())].id;
        let about = member_number(to);
        self.order(
            leader,
            Request::from(LocalRequest::MoveLeader(to)),
            Kind::Transfer,
            "move leader",
            about,
        );
        true
    }

    /// Returns a member that leads, or believes so.
    fn leader(&mut self) -> Option<usize> {
        let leaders: Vec<usize> = (0..self.members.len())
            .filter(|&number| self.leads(number))
            .collect();
        let count = leaders.len();
        (count > 0).then(|| leaders[self.dice.place(count)])
    }

    /// Picks a running member of the group, often a leader.
    fn somebody(&mut self, group: &[Listed]) -> Option<usize> {
        if self.dice.below(3) == 0
            && let Some(leader) = self.leader()
        {
            return Some(leader);
        }
        let running: Vec<usize> = group
            .iter()
            .map(|member| member_number(member.id))
            .filter(|&number| self.members[number].process.is_some())
            .collect();
        let count = running.len();
        (count > 0).then(|| running[self.dice.place(count)])
    }

    fn order(&mut self, at: usize, request: Request, kind: Kind, what: &'static str, about: usize) {
        let number = self.operator.next;
        self.operator.next += 1;
        self.operator.asked.insert(number, Order { at, kind });
        self.line(
            at,
            What::Orders {
                number,
                what,
                about,
            },
        );
        let deadline = self.members[at].clock.read(self.now) + self.conditions.patience;
        let request = ClientRequest {
            booked_bytes: None,
            interest: None,
            group: 0,
            caller: Caller::Anonymous,
            ticket: Ticket {
                core: OPERATOR_CORE,
                connection: 0,
                generation: 0,
                request: number,
            },
            deadline,
            request,
        };
        let life = self.members[at].life;
        let request = Next::Request(at, life, Box::new(request));
        self.schedule.plan(self.now, request);
    }

    /// Handles a response to the operator.
    pub(super) fn obeyed(&mut self, number: usize, answer: &Answer) -> Verdict {
        let order = answer.ticket.request;
        let Some(Order { kind, .. }) = self.operator.asked.remove(&order) else {
            return Err(broken(
                Promise::OnceAndWhole,
                format_args!("order {order} is answered again: {:?}", answer.result),
            ));
        };
        let result = kind_of(&answer.result);
        self.line(
            number,
            What::Obeys {
                number: order,
                kind: result,
            },
        );
        match (&answer.result, kind) {
            (Ok(Response::Auth(_)), Kind::Auth) => self.statistics.auth_changes += 1,
            (Ok(Response::LeaderMoved), Kind::Transfer) => self.statistics.transfers += 1,
            (Ok(Response::MemberAdded { .. }), Kind::Add(_))
            | (Ok(Response::MembersChanged(_)), Kind::Change | Kind::Remove) => {
                self.statistics.membership_changes += 1;
                self.operator.changes_until = self.now;
            }
            (Ok(Response::TimeoutsSet), Kind::Timeouts) => {
                self.statistics.timeout_changes += 1;
                self.operator.changes_until = self.now;
            }
            (Ok(Response::ReadMode(mode)), Kind::ReadMode) => {
                if *mode == ReadMode::Lease {
                    self.statistics.lease_switches += 1;
                }
                self.operator.changes_until = self.now;
            }
            (Err(Refusal::TimedOut | Refusal::TimedOutBy(_) | Refusal::NoLeader), _)
            | (Err(_), Kind::Transfer | Kind::Auth) => {}
            (Err(_), Kind::Add(joining)) => {
                self.retire(joining);
                self.operator.changes_until = self.now;
            }
            (Err(_), Kind::Change | Kind::Remove | Kind::ReadMode | Kind::Timeouts) => {
                self.operator.removals.remove(&order);
                self.operator.changes_until = self.now
            }
            (Ok(response), kind) => {
                return Err(broken(
                    Promise::OnceAndWhole,
                    format_args!("{kind:?} is answered with {response:?}"),
                ));
            }
        }
        Ok(())
    }

    /// Drops the requests that died with a member.
    pub(super) fn operator_forgets(&mut self, number: usize) {
        self.operator.asked.retain(|_, order| order.at != number);
    }

    /// # Errors
    /// A request of the operator got no response.
    pub(super) fn operator_is_answered(&self) -> Verdict {
        match self.operator.asked.first_key_value() {
            None => Ok(()),
            Some((number, order)) => Err(broken(
                Promise::Liveness,
                format_args!("order {number} at member {} was never answered", order.at),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: with several shards, a removal that has timed out still counts, so a second removal cannot leave two voters.
    #[test]
    fn timed_out_removal_counts() {
        let removes_again = |error| {
            let mut cluster = Cluster::scripted(4);
            cluster.options.shards = 3;
            let group = [0, 1, 2, 3].map(introduction);
            let ticket = Ticket {
                core: OPERATOR_CORE,
                connection: 0,
                generation: 0,
                request: cluster.operator.next,
            };
            assert!(cluster.order_step(0, &group, Step::Remove));
            assert_eq!(cluster.obeyed(0, &Answer::refused(ticket, error)), Ok(()));
            (0..1_000).any(|_| matches!(cluster.choose_step(&group), Some(Step::Remove)))
        };
        assert!(removes_again(Refusal::TooManyRequests));
        assert!(!removes_again(Refusal::TimedOut));
    }
}
