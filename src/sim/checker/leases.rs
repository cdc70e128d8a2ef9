//! Promises of leases: none ends before its time is over, counted from each acknowledged renewal, and none is renewed after
//! its end. The end of a lease shows in the deletion of its keys.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kontiki_engine::base::LeaseId;
use kontiki_engine::keyspace::read::events::Event;
use kontiki_engine::shard::event::{LeaseRequest, LeaseResponse, Request, Response, WriteRequest};

use super::{Promise, Verdict, broken};
use crate::clock::Moment;

/// Part of a lease's time that must pass by the simulated time, in per cent: a member's clock may be fast by a tenth.
const TIME_PERCENT: u32 = 85;

/// Acknowledged grant or renewal.
#[derive(Clone, Copy, Debug)]
struct Renewal {
    /// Time of the request. The leader counts from a later time.
    asked: Moment,
    ttl: Duration,
    /// Revision of the response.
    revision: i64,
}

/// Renewals and ends of all leases.
#[derive(Clone, Debug, Default)]
pub struct Leases {
    renewals: BTreeMap<LeaseId, Vec<Renewal>>,
    /// Leases that a client may have ended.
    revoked: BTreeSet<LeaseId>,
    /// Time at which each revision with deletions alone was first seen committed.
    deletions: BTreeMap<i64, Moment>,
}

impl Leases {
    /// Notes a client's request.
    pub fn asked(&mut self, request: &Request) {
        if let Request::Write(WriteRequest::Lease(LeaseRequest::Revoke(lease))) = request {
            self.revoked.insert(*lease);
        }
    }

    /// Notes a response to a request that was made at `asked`.
    pub fn answered(&mut self, asked: Moment, revision: i64, response: &Response) {
        let renewed = match response {
            Response::Lease(LeaseResponse::Granted { id, ttl_seconds }) => {
                vec![(*id, *ttl_seconds)]
            }
            Response::Lease(LeaseResponse::KeptAlive(leases)) => leases.clone(),
            _ => return,
        };
        for (lease, ttl_seconds) in renewed.into_iter().filter(|(_, ttl)| *ttl > 0) {
            self.renewals.entry(lease).or_default().push(Renewal {
                asked,
                ttl: Duration::from_secs(ttl_seconds.cast_unsigned()),
                revision,
            });
        }
    }

    /// Notes committed changes.
    pub fn committed(&mut self, now: Moment, events: &[Event]) {
        for revision in events.chunk_by(|one, next| one.revision.main == next.revision.main) {
            if revision.iter().all(|event| event.deleted) {
                self.deletions.insert(revision[0].revision.main, now);
            }
        }
    }

    /// Returns the leases that were granted last, some of which may have ended. Sessions have negative ids, and are left out.
    #[must_use]
    pub fn newest(&self, count: usize) -> Vec<LeaseId> {
        let leases = self.renewals.range(LeaseId(1)..).map(|(id, _)| *id);
        leases.rev().take(count).collect()
    }

    /// Checks the end of a lease by `revision`.
    ///
    /// # Errors
    /// The lease had time left, or was renewed afterwards.
    pub fn ended(&self, lease: LeaseId, revision: i64) -> Verdict {
        let at = self.deletions[&revision];
        for renewal in self.renewals.get(&lease).into_iter().flatten() {
            let Renewal {
                asked,
                ttl,
                revision: renewed_at,
            } = *renewal;
            if renewed_at >= revision {
                return Err(broken(
                    Promise::LeaseTime,
                    format_args!(
                        "lease {lease:?} ended in revision {revision} and was renewed at revision {renewed_at}"
                    ),
                ));
            }
            let passed = at.since(asked);
            if !self.revoked.contains(&lease) && passed < ttl * TIME_PERCENT / 100 {
                return Err(broken(
                    Promise::LeaseTime,
                    format_args!(
                        "lease {lease:?} of {ttl:?} ended in revision {revision}, {passed:?} after a renewal"
                    ),
                ));
            }
        }
        Ok(())
    }
}
