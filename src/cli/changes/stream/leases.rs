//! The TTLs of a source's leases, which its events do not carry.
//!
//! Each lease costs a call. A source may grant many leases in one round trip, so the calls must never wait for each other.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kontiki_client::{Client, now};
use kontiki_engine::base::Instant;
use kontiki_etcd::api::pb::etcdserverpb::LeaseTimeToLiveRequest;
use kontiki_etcd::api::pb::mvccpb::KeyValue;

use crate::changes::{Lease, Revision};
use crate::terminal::failure::Outcome;

/// Remembered TTLs, and their age. A lease id may be granted again, with another TTL.
const LEASES_MAX: usize = 100_000;
const LEASE_AGE_MAX: Duration = Duration::from_mins(1);

/// Returns the granted TTL of each lease, in the order of `ids`. It is zero for a lease that has ended.
pub(crate) fn look_up_leases(source: &mut Client, ids: &[i64]) -> Outcome<Vec<Lease>> {
    let request = |&id| LeaseTimeToLiveRequest { id, keys: false };
    let responses = source.call_each(&Vec::from_iter(ids.iter().map(request)))?;
    let leases = ids.iter().zip(responses).map(|(&id, response)| Lease {
        id,
        ttl_seconds: response.granted_ttl.max(0),
    });
    Ok(leases.collect())
}

/// Results of the recent lookups.
#[derive(Default)]
pub(super) struct KnownLeases {
    ttls: BTreeMap<i64, i64>,
    /// Time at which `ttls` is cleared.
    due: Instant,
    /// Leases that had ended at the last lookup.
    ended: BTreeSet<i64>,
    /// Newest revision of that lookup. A later revision may use the id of an ended lease again.
    revision: i64,
}

impl KnownLeases {
    /// Returns the leases of a revision that have not ended, by their ids. Returns `None` if one needs a lookup.
    pub(super) fn find(&self, revision: &Revision) -> Option<Vec<Lease>> {
        let mut leases = Vec::new();
        for id in ids(revision.changes.iter()) {
            match self.ttls.get(&id) {
                Some(&ttl_seconds) => leases.push(Lease { id, ttl_seconds }),
                None if revision.number <= self.revision && self.ended.contains(&id) => {}
                None => return None,
            }
        }
        Some(leases)
    }

    /// Forgets all TTLs if they are too old or too many.
    pub(super) fn expire(&mut self, revision: i64) {
        // The revisions of the last lookup must not lose its results.
        if revision > self.revision && (self.ttls.len() >= LEASES_MAX || now() >= self.due) {
            (self.ttls, self.due) = (BTreeMap::new(), now() + LEASE_AGE_MAX);
        }
    }

    /// Looks up the unknown leases of changes that the source has sent.
    pub(super) fn learn<'a>(
        &mut self,
        source: &mut Client,
        changes: impl Iterator<Item = &'a KeyValue> + Clone,
    ) -> Outcome {
        let mut unknown = ids(changes.clone());
        unknown.retain(|id| !self.ttls.contains_key(id));
        let leases = look_up_leases(source, &Vec::from_iter(unknown))?;
        self.ended.clear();
        self.revision = changes.map(|change| change.mod_revision).max().unwrap_or(0);
        for Lease { id, ttl_seconds } in leases {
            if ttl_seconds > 0 {
                self.ttls.insert(id, ttl_seconds);
            } else {
                self.ended.insert(id);
            }
        }
        Ok(())
    }
}

fn ids<'a>(changes: impl Iterator<Item = &'a KeyValue>) -> BTreeSet<i64> {
    let ids = changes.map(|change| change.lease);
    ids.filter(|id| *id != 0).collect()
}
