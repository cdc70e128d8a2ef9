//! Requests of the simulated clients, and the hand-over of responses to the checkers.

pub(crate) mod floods;
pub(crate) mod sessions;
pub(crate) mod snapshots;
pub(crate) mod v2;
pub(crate) mod watchers;
pub(crate) mod workload;

use std::ops::Range;
use std::time::Duration;

use kontiki_engine::base::limits::RENEWAL_LAG_MAX;
use kontiki_engine::base::{Instant, LeaseId};
use kontiki_engine::shard::event::{
    Answer, Caller, ClientRequest, Event, LeaseResponse, Refusal, Request, Response, Ticket,
};

use self::snapshots::SNAPSHOT_CORE;
use self::v2::V2_CORE;
use self::workload::LEASES_USED;
use super::checker::history::Outcome;
use super::checker::{Promise, Verdict, broken};
use super::clock::Moment;
use super::cluster::{Cluster, Next, Phase};
use super::operator::OPERATOR_CORE;
use super::siblings::{SIBLING_CORE, lease_of};
use super::trace::What;
use crate::faults::hung::CALM_HANG_BEGINS;
use crate::faults::lasting;

/// Grace period after the faults end; from then on every request must succeed.
pub(super) const CALM_GRACE: Duration = Duration::from_secs(10);

/// Seconds of each cycle in which all clients use the leader. Only followers without clients get held appends.
const LEADER_ONLY_SECONDS: Range<u64> = 180..220;

/// Request without a response.
#[derive(Clone, Copy, Debug)]
pub(super) struct Asked {
    pub(super) member: usize,
    pub(super) must_succeed: bool,
    /// Whether it was made during lasting faults.
    pub(super) is_lasting: bool,
    /// Time of the request.
    pub(super) at: Moment,
    deadline: Instant,
    /// Lease that the request uses or revokes.
    lease: Option<LeaseId>,
}

impl Cluster {
    pub(super) fn burst(&mut self) -> Verdict {
        if matches!(self.phase, Phase::Quiet | Phase::Drain) {
            return Ok(());
        }
        let after = self.dice.around(self.conditions.burst_interval);
        self.plan_in(after, Next::Burst);
        // A disk that hangs in the calm may cost the leader, and so an election. If a member keeps no recent entries in
        // memory, the leader first waits for its disk for some timeouts.
        let grace = match self.hung_in_calm {
            Some(_) => CALM_GRACE + CALM_HANG_BEGINS + 2 * self.conditions.election_timeout,
            None => CALM_GRACE,
        };
        let must_succeed =
            matches!(self.phase, Phase::Calm { since } if self.now.since(since) > grace);
        // In the calm only current members must serve.
        let members = match self.phase {
            Phase::Runbook | Phase::Faults => self.endpoints(),
            Phase::Calm { .. } | Phase::Lasting | Phase::Quiet | Phase::Drain => self.serving(),
        };
        for _ in 0..self.dice.between(1, self.conditions.burst_max) {
            let member = members[self.dice.place(members.len())];
            let must_succeed = must_succeed && !self.is_excused(member);
            let leases = self
                .siblings
                .root_leases
                .clone()
                .unwrap_or_else(|| self.leases.newest(LEASES_USED));
            let (request, kind) = self.workload.next(&self.history, &leases);
            self.ask(member, request, kind, must_succeed)?;
        }
        Ok(())
    }

    /// Returns the members that clients choose among while there are faults.
    pub(super) fn endpoints(&self) -> Vec<usize> {
        let second = self.now.since(Moment(0)).as_secs() % LEADER_ONLY_SECONDS.end;
        let is_leader_only = self.phase == Phase::Faults && LEADER_ONLY_SECONDS.contains(&second);
        let leader = self.first_leader().filter(|_| is_leader_only);
        leader.map_or_else(|| self.present(), |leader| vec![leader])
    }

    /// Returns whether a member need not serve: its disk hangs, or all disks are slow, or that ended a moment ago.
    fn is_excused(&self, number: usize) -> bool {
        let slow = self.slow_in_calm;
        self.hung_in_calm
            .is_some_and(|(hung, until)| hung == number && self.now < until)
            || slow.is_some_and(|slow| self.now < slow.excused_until())
    }

    pub(super) fn ask(
        &mut self,
        number: usize,
        request: Request,
        kind: &'static str,
        must_succeed: bool,
    ) -> Verdict {
        let request = self.begin_call(number, request, kind, must_succeed);
        request.map_or(Ok(()), |request| self.submit(number, request))
    }

    /// Records a request, and returns it as its connection would submit it. `None` if the member accepts no calls.
    pub(super) fn begin_call(
        &mut self,
        number: usize,
        request: Request,
        kind: &'static str,
        must_succeed: bool,
    ) -> Option<ClientRequest> {
        if !self.accepts_calls(number) {
            return None;
        }
        let operation = self.history.next_operation();
        self.history.asked(&request);
        self.leases.asked(&request);
        self.statistics.operations += 1;
        self.line(number, What::Asked { operation, kind });
        let is_lasting = self.phase == Phase::Lasting;
        let patience = if is_lasting {
            lasting::PATIENCE
        } else {
            self.conditions.patience
        };
        let deadline = self.members[number].clock.read(self.now) + patience;
        let asked = Asked {
            deadline,
            member: number,
            must_succeed,
            is_lasting,
            at: self.now,
            lease: lease_of(&request),
        };
        self.asked.insert(operation, asked);
        let ticket = Ticket {
            core: 0,
            connection: 0,
            generation: 0,
            request: operation,
        };
        let may_book = matches!(request, Request::Write(_)) && operation.is_multiple_of(2);
        Some(ClientRequest {
            booked_bytes: may_book.then_some(0),
            interest: None,
            group: 0,
            caller: Caller::Anonymous,
            ticket,
            deadline,
            request,
        })
    }

    pub(super) fn submit(&mut self, number: usize, request: ClientRequest) -> Verdict {
        if self.members[number].paused_until > self.now {
            let life = self.members[number].life;
            let request = Next::Request(number, life, Box::new(request));
            self.schedule.plan(self.now, request);
            return Ok(());
        }
        self.hand_in(number, Event::Requests(&mut vec![request]))
    }

    pub(super) fn answered(&mut self, number: usize, answer: &Answer) -> Verdict {
        let operation = answer.ticket.request;
        if answer.ticket.core == SIBLING_CORE {
            self.siblings.answer(number, answer.clone());
            return Ok(());
        }
        if answer.ticket.core == V2_CORE {
            return self.answered_v2(answer);
        }
        if answer.ticket.core == SNAPSHOT_CORE {
            return self.answered_snapshot(number, answer);
        }
        if answer.ticket.core == OPERATOR_CORE {
            return self.obeyed(number, answer);
        }
        if let Err(Refusal::NeedsRoom(size)) = answer.result {
            self.statistics.bookings += 1;
            let booked = ClientRequest {
                booked_bytes: Some(size),
                interest: None,
                group: 0,
                caller: Caller::Anonymous,
                ticket: answer.ticket,
                deadline: self.asked[&operation].deadline,
                request: self.history.open_request(operation).clone(),
            };
            self.schedule.plan(
                self.now,
                Next::Request(number, self.members[number].life, Box::new(booked)),
            );
            return Ok(());
        }
        let Some(asked) = self.asked.remove(&operation) else {
            return Err(broken(
                Promise::OnceAndWhole,
                format_args!("request {operation} is answered again: {:?}", answer.result),
            ));
        };
        let revision = answer.header.revision;
        self.siblings.note_lease(asked.lease, &answer.result);
        if matches!(answer.result, Err(Refusal::NoSpace)) {
            self.statistics.no_space += 1;
            self.check_no_space()?;
        }
        self.read_slowly(&answer.result);
        self.answered_while_rolling(operation, &asked, &answer.result)?;
        let kind = kind_of(&answer.result);
        self.line(
            number,
            What::Answered {
                operation,
                revision,
                kind,
            },
        );
        if let Ok(response) = &answer.result {
            self.leases.answered(asked.at, revision, response);
        }
        self.session_answered(number, answer);
        self.flood_answered(answer)?;
        // The leader's clock may be fast.
        if matches!(
            answer.result,
            Ok(Response::Lease(LeaseResponse::KeptAlive(_)))
        ) && self.now.since(asked.at) >= RENEWAL_LAG_MAX * 9 / 10
        {
            self.history.renewal_has_waited(operation);
        }
        let was_connected = self.was_connected_for(&asked);
        self.statistics.connected_requests += u64::from(was_connected);
        match self.history.answer(operation, revision, &answer.result)? {
            Outcome::Done => self.statistics.done += 1,
            Outcome::Declined => self.statistics.declined += 1,
            Outcome::Refused if matches!(answer.result, Err(Refusal::Quota(_))) => {
                self.statistics.over_quota += 1;
            }
            outcome @ (Outcome::Refused | Outcome::Unknown) => {
                if asked.must_succeed {
                    return Err(broken(
                        Promise::Liveness,
                        format_args!(
                            "request {operation} is refused though the faults have ended: {:?}",
                            answer.result
                        ),
                    ));
                }
                if was_connected {
                    return Err(broken(
                        Promise::Liveness,
                        format_args!(
                            "request {operation} fails at connected member {number}: {:?}",
                            answer.result
                        ),
                    ));
                }
                if outcome == Outcome::Refused {
                    self.statistics.refused += 1;
                } else {
                    self.statistics.unknown += 1;
                }
            }
        }
        if matches!(answer.result, Ok(Response::Compact)) {
            self.statistics.compactions += 1;
        }
        Ok(())
    }
}

pub(super) fn kind_of(result: &Result<Response, Refusal>) -> &'static str {
    match result {
        Ok(_) => "done",
        Err(Refusal::Keyspace(_)) => "declined",
        Err(Refusal::NoLeader) => "no leader",
        Err(Refusal::LeaderChanged) => "leader changed",
        Err(Refusal::LeaderFailedInEvaluation) => "leader failed in evaluation",
        Err(Refusal::TimedOut) => "timed out",
        Err(Refusal::TimedOutBy(_)) => "timed out by an outage",
        Err(Refusal::Migration(_)) => "migrating",
        Err(Refusal::DowngradeTarget | Refusal::Downgraded) => "no downgrade",
        Err(Refusal::Auth(_)) => "not permitted",
        Err(Refusal::NoLeaderInTime) => "no leader in time",
        Err(Refusal::TooManyRequests) => "too many requests",
        Err(Refusal::NoSpace) => "no space",
        Err(Refusal::Quota(_)) => "over quota",
        Err(Refusal::NeedsRoom(_)) => "needs room",
        Err(Refusal::SpansShards(..)) => "several shards",
        Err(Refusal::RespondLocally) => panic!("a message between members has reached a client"),
        Err(Refusal::Corrupt | Refusal::FilesDeleted) => "corrupt",
        Err(Refusal::TooLarge) => "too large",
        Err(Refusal::Stopped) => "stopped",
        Err(Refusal::Membership(_) | Refusal::TimeoutTooShort | Refusal::NoCheckpoint) => "not so",
    }
}
