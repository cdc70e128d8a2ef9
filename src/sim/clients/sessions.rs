//! Sessions during lasting faults: at each member, a client keeps one lease alive through the product's own stream.
//!
//! A lease must not end while its renewals can reach the leader, even if nothing commits. And unless the leader has to
//! commit an entry first, a renewal must succeed within the lease's time, because etcd's Go client gives up then.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_engine::base::LeaseId;
use kontiki_engine::base::planted::Defect;
use kontiki_engine::shard::event::{Answer, LeaseRequest, LeaseResponse, Response};
use kontiki_engine::shard::renewal_stream::RenewalStream;

use crate::checker::{Promise, Verdict, broken};
use crate::clock::Moment;
use crate::cluster::{Cluster, Next, Phase};
use crate::faults::lasting::LOOK_INTERVAL;

/// Time between two renewals until one succeeds. It is that of the Go client, like the pause of a third of the TTL then.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Sessions, by member.
pub(crate) type Sessions = BTreeMap<usize, Session>;

#[derive(Debug, Default)]
pub(crate) struct Session {
    lease: LeaseId,
    ttl: Duration,
    is_granted: bool,
    stream: RenewalStream,
    /// Time of the next renewal.
    due: Moment,
    /// Time for which the leader has owed a response since the last one.
    unrenewed: Duration,
    /// Time until which the lease may end, because renewals could not reach the leader.
    excused_until: Moment,
}

impl Cluster {
    pub(crate) fn open_sessions(&mut self, ttl: Duration) -> Verdict {
        self.sessions.clear();
        for number in self.serving() {
            // Other clients use positive ids, and small negative ones.
            let lease = LeaseId(i64::from(i32::MIN) - i64::from(self.history.next_operation()));
            self.sessions.insert(
                number,
                Session {
                    lease,
                    ttl,
                    ..Session::default()
                },
            );
            let grant = LeaseRequest::Grant {
                id: lease,
                ttl_seconds: ttl.as_secs().cast_signed(),
            };
            self.ask(number, grant.into(), "open a session", false)?;
        }
        Ok(())
    }

    pub(crate) fn renew_session(&mut self, number: usize) -> Verdict {
        if self.phase != Phase::Lasting || !self.accepts_calls(number) {
            self.sessions.remove(&number);
        }
        let session = self.sessions.get_mut(&number);
        let Some(session) = session.filter(|session| session.due == self.now) else {
            return Ok(());
        };
        session.due = self.now.after(RETRY_PAUSE);
        self.schedule.plan(session.due, Next::Renew(number));
        session.stream.push(session.lease);
        if self.options.planted.has(Defect::RenewalHeldByStream) && session.stream.is_asking() {
            return Ok(());
        }
        match session.stream.next_request(self.history.next_operation()) {
            Some(leases) => self.ask(
                number,
                LeaseRequest::KeepAlive(leases).into(),
                "renew a session",
                false,
            ),
            None => Ok(()),
        }
    }

    /// Takes a member's response, if it is one to its session.
    pub(crate) fn session_answered(&mut self, number: usize, answer: &Answer) {
        let Some(session) = self.sessions.get_mut(&number) else {
            return;
        };
        let mut pause = None;
        if matches!(answer.result, Ok(Response::Lease(LeaseResponse::Granted { id, .. })) if id == session.lease)
        {
            session.is_granted = true;
            // Faults meet sessions at any point of their period.
            pause = Some(self.link_dice.around(session.ttl / 6));
        }
        session.stream.answered(answer.clone());
        while let Some(response) = session.stream.next_response() {
            match response.result {
                Ok(Response::Lease(LeaseResponse::KeptAlive(leases))) if leases[0].1 > 0 => {
                    pause = Some(session.ttl / 3)
                }
                _ => session.stream = RenewalStream::default(),
            }
        }
        if let Some(pause) = pause {
            self.statistics.session_renewals += 1;
            session.excused_until = Moment(0);
            (session.unrenewed, session.due) = (Duration::ZERO, self.now.after(pause));
            self.schedule.plan(session.due, Next::Renew(number));
        }
    }

    /// Checks the session at a member. `is_heard` is whether it reaches the leader, `commits` whether that can commit.
    pub(crate) fn look_at_session(
        &mut self,
        (leader, number): (usize, usize),
        is_heard: bool,
        commits: bool,
    ) -> Verdict {
        let (Some(session), Some(leader)) = (
            self.sessions.get_mut(&number),
            &self.members[leader].process,
        ) else {
            return Ok(());
        };
        let (raft, lease) = (
            leader.shard.raft(),
            leader.shard.keyspace().lease(session.lease),
        );
        let needs_entry = !raft.has_committed_in_term()
            || !session.is_granted
            || lease.is_some_and(|lease| lease.logged() > raft.commit());
        if !is_heard {
            session.excused_until = self.now.after(session.ttl);
        } else if commits || !needs_entry {
            session.unrenewed += LOOK_INTERVAL;
        }
        let why = match lease {
            None if self.now <= session.excused_until => {
                self.sessions.remove(&number);
                return Ok(());
            }
            None if session.is_granted => "its lease has ended",
            _ if session.unrenewed > session.ttl => "no renewal has succeeded in time",
            _ => return Ok(()),
        };
        Err(broken(
            Promise::SessionKept,
            format_args!("the session at connected member {number} is lost: {why}"),
        ))
    }
}
