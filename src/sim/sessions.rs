//! Sessions during lasting faults: at each member, a client keeps one lease alive.
//!
//! As on a stream, the next renewal leaves only after the response to the last. A session is lost when its lease has
//! ended, or when no renewal has succeeded for the lease's time. That must not happen at a connected member.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_engine::base::LeaseId;
use kontiki_engine::shard::event::{LeaseRequest, LeaseResponse, Refusal, Request, Response};

use super::checker::{Promise, Verdict, broken};
use super::cluster::{Cluster, Next, Phase};
use super::lasting::LOOK_INTERVAL;

const TTL: Duration = Duration::from_secs(10);
/// Pause after an error. It is that of etcd's Go client, like the renewal after a third of the lease's time.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Sessions, by member.
pub(super) type Sessions = BTreeMap<usize, Session>;

#[derive(Debug, Default)]
pub(super) struct Session {
    /// Number of the pending request.
    operation: u32,
    /// Time that the member has been connected since the last renewal.
    unrenewed: Duration,
    /// Whether a leader could not be reached from the member since the last renewal.
    was_cut_off: bool,
}

impl Cluster {
    pub(super) fn open_sessions(&mut self) -> Verdict {
        for number in self.serving() {
            let grant = LeaseRequest::Grant {
                id: lease_at(number),
                ttl_seconds: TTL.as_secs().cast_signed(),
            };
            self.ask_for_session(number, grant, "open a session")?;
        }
        Ok(())
    }

    pub(super) fn renew_session(&mut self, number: usize) -> Verdict {
        if self.phase != Phase::Lasting {
            return Ok(());
        }
        let renewal = LeaseRequest::KeepAlive(vec![lease_at(number)]);
        self.ask_for_session(number, renewal, "renew a session")
    }

    fn ask_for_session(
        &mut self,
        number: usize,
        request: LeaseRequest,
        kind: &'static str,
    ) -> Verdict {
        self.sessions.entry(number).or_default().operation = self.history.next_operation();
        // A stopped member takes no request, so the number goes to another one.
        if self.members[number].process.is_none() {
            self.sessions.remove(&number);
        }
        self.ask(number, Request::from(request), kind, false)
    }

    /// Takes a member's response, if it is one to its session.
    pub(super) fn session_answered(
        &mut self,
        number: usize,
        operation: u32,
        result: &Result<Response, Refusal>,
    ) -> Verdict {
        let session = self.sessions.get_mut(&number);
        let Some(session) = session.filter(|session| session.operation == operation) else {
            return Ok(());
        };
        let pause = match result {
            Ok(Response::Lease(LeaseResponse::KeptAlive(leases))) if leases[0].1 == 0 => {
                return self.lose_session(number, "its lease has ended");
            }
            Ok(_) => {
                *session = Session {
                    operation,
                    ..Session::default()
                };
                self.statistics.session_renewals += 1;
                // The first pause is random, so that faults meet sessions at any point of their period.
                match result {
                    Ok(Response::Lease(LeaseResponse::Granted { .. })) => {
                        self.link_dice.around(TTL / 6)
                    }
                    _ => TTL / 3,
                }
            }
            Err(_) => RETRY_PAUSE,
        };
        self.plan_in(pause, Next::Renew(number));
        Ok(())
    }

    /// Returns whether the leader has to commit an entry before it responds to a renewal: that of the lease's checkpoint.
    pub(super) fn renewal_needs_entry(&self, leader: usize, number: usize) -> bool {
        self.members[leader]
            .process
            .as_ref()
            .is_some_and(|process| {
                let lease = process.shard.keyspace().lease(lease_at(number));
                lease.is_some_and(|lease| lease.logged() > process.shard.raft().commit())
            })
    }

    /// Notes whether a member's renewals can reach the present leader.
    pub(super) fn look_at_session(&mut self, number: usize, is_connected: bool) -> Verdict {
        let Some(session) = self.sessions.get_mut(&number) else {
            return Ok(());
        };
        session.was_cut_off |= !is_connected;
        session.unrenewed += LOOK_INTERVAL * u32::from(is_connected);
        if session.unrenewed > TTL {
            return self.lose_session(number, "no renewal has succeeded in time");
        }
        Ok(())
    }

    fn lose_session(&mut self, number: usize, why: &str) -> Verdict {
        let session = self.sessions.remove(&number);
        if session.is_some_and(|session| session.was_cut_off && session.unrenewed <= TTL) {
            return Ok(());
        }
        Err(broken(
            Promise::SessionKept,
            format_args!("the session at connected member {number} is lost: {why}"),
        ))
    }
}

/// Returns the lease of the session at a member. Other clients use only positive ids, and -1.
fn lease_at(number: usize) -> LeaseId {
    LeaseId(-2 - number as i64)
}
