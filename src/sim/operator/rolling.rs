//! A rolling restart or upgrade without other faults, which no application may notice.
//!
//! The operator stops one member after the other, and waits until it is ready again. Every request that a ready member
//! accepts must succeed. Clients renew leases at any ready member, and none of these leases may end.

use std::time::Duration;

use kontiki_engine::base::LeaseId;
use kontiki_engine::shard::event::{LeaseRequest, LeaseResponse, Refusal, Response};

use crate::checker::{Promise, Verdict, Violation, broken};
use crate::clients::Asked;
use crate::clock::Moment;
use crate::cluster::Cluster;
use crate::faults::lasting::PATIENCE;

/// Leases that no other client uses.
const LEASES: [LeaseId; 3] = [LeaseId(-1_000), LeaseId(-1_001), LeaseId(-1_002)];
const TTL: Duration = Duration::from_secs(5);
/// Pause of a client after an error.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// State of the procedure.
#[derive(Debug)]
pub(crate) struct Rolling {
    /// Time limit of requests outside it.
    patience: Duration,
    /// Members that are still to be restarted.
    waiting: Vec<usize>,
    /// Member that is being restarted, with the life that ends.
    restarting: Option<(usize, u32)>,
    /// Time since which each member is ready.
    ready_since: Vec<Moment>,
    holders: [Holder; LEASES.len()],
}

/// Client that keeps a lease alive.
#[derive(Clone, Copy, Debug, Default)]
struct Holder {
    pending: Option<u32>,
    due: Moment,
    /// Time of the last successful request; `None` before the grant.
    renewed_at: Option<Moment>,
}

impl Cluster {
    /// Step of a runbook: restarts all members in a random order. It is done when all leases were renewed afterwards.
    pub(crate) fn roll(&mut self) -> Result<bool, Violation> {
        let mut rolling = self.progress.rolling.take().unwrap_or_else(|| Rolling {
            patience: std::mem::replace(&mut self.conditions.patience, PATIENCE),
            waiting: self.serving(),
            restarting: None,
            ready_since: vec![self.now; self.members.len()],
            holders: Default::default(),
        });
        if let Some((number, life)) = rolling.restarting {
            if self.members[number].life > life {
                rolling.ready_since[number] = self.now;
                rolling.restarting.take_if(|_| self.is_ready(number));
            }
        } else if !rolling.waiting.is_empty() {
            let number = rolling
                .waiting
                .swap_remove(self.dice.place(rolling.waiting.len()));
            rolling.restarting = Some((number, self.members[number].life));
            self.upgrade(number);
            self.terminate(number);
        } else {
            let last = rolling.ready_since.iter().copied().max();
            if rolling
                .holders
                .iter()
                .all(|holder| holder.renewed_at > last)
            {
                self.conditions.patience = rolling.patience;
                return Ok(true);
            }
        }
        self.progress.rolling = Some(rolling);
        (0..LEASES.len()).try_for_each(|place| self.keep_alive(place))?;
        Ok(false)
    }

    fn is_ready(&self, number: usize) -> bool {
        self.accepts_calls(number)
            && self
                .shard(number)
                .is_some_and(|shard| shard.has_started() && !shard.status().lacks_vote)
    }

    fn keep_alive(&mut self, place: usize) -> Verdict {
        let (id, number) = (LEASES[place], self.dice.place(self.members.len()));
        let is_ready = self.is_ready(number);
        let holder = &mut self
            .progress
            .rolling
            .as_mut()
            .expect("it has begun")
            .holders[place];
        if holder.pending.is_some() || holder.due > self.now || !is_ready {
            return Ok(());
        }
        holder.pending = Some(self.history.next_operation());
        let ttl_seconds = TTL.as_secs().cast_signed();
        let request = match holder.renewed_at {
            Some(_) => LeaseRequest::KeepAlive(vec![id]),
            None => LeaseRequest::Grant { id, ttl_seconds },
        };
        self.ask(number, request.into(), "keep a session", false)
    }

    /// Checks a response during the procedure.
    pub(crate) fn answered_while_rolling(
        &mut self,
        operation: u32,
        asked: &Asked,
        result: &Result<Response, Refusal>,
    ) -> Verdict {
        let Some(rolling) = &mut self.progress.rolling else {
            return Ok(());
        };
        // A repeated grant may find that its lease exists.
        let is_served = matches!(result, Ok(_) | Err(Refusal::Keyspace(_)));
        let mut holders = rolling.holders.iter_mut();
        if let Some(holder) = holders.find(|holder| holder.pending == Some(operation)) {
            let has_ended = matches!(result, Ok(Response::Lease(LeaseResponse::KeptAlive(leases))) if leases[0].1 == 0);
            if has_ended || holder.renewed_at.is_some_and(|at| self.now.since(at) > TTL) {
                return Err(broken(
                    Promise::SessionKept,
                    format_args!(
                        "a rolling restart ends the session of request {operation}: {result:?}"
                    ),
                ));
            }
            *holder = Holder {
                pending: None,
                due: self.now.after(if is_served {
                    self.dice.around(TTL / 6)
                } else {
                    RETRY_PAUSE
                }),
                renewed_at: is_served.then_some(self.now).or(holder.renewed_at),
            };
        }
        let (number, member) = (asked.member, &self.members[asked.member]);
        let is_starting = rolling
            .restarting
            .is_some_and(|(other, life)| other == number && member.life > life);
        // A checkpoint hides the outcome of a forwarded write.
        let is_excused =
            is_starting || asked.at <= rolling.ready_since[number].max(member.installed_at);
        if is_served || is_excused {
            return Ok(());
        }
        Err(broken(
            Promise::Liveness,
            format_args!(
                "request {operation} fails at member {number} in a rolling restart: {result:?}"
            ),
        ))
    }
}
