//! The comparison of the leases of source and copy. It takes a few round trips, because clients may be waiting.

use std::collections::BTreeSet;

use kontiki_etcd::api::pb::etcdserverpb as pb;

use super::{Copier, ENDED_LEASE_SECONDS};
use crate::changes::stream::{is_from, look_up_leases, read_header, repeat_until_current};
use crate::terminal::failure::Outcome;

impl Copier {
    /// Copies the grants and ends of leases, which the change stream does not carry.
    pub(in crate::migrate) fn copy_leases(&mut self) -> Outcome {
        let ids = |list: pb::LeaseLeasesResponse| -> BTreeSet<i64> {
            list.leases.iter().map(|lease| lease.id).collect()
        };
        // In this order, a lease that only the copy has is known to have ended.
        let copied = ids(self.target.call(&pb::LeaseLeasesRequest {})?);
        let present = ids(self.retry(|source| {
            // etcd lists what the member has applied. Another member could return an older list.
            let member = read_header(source, "")?.member_id;
            repeat_until_current(
                || Ok(source.call(&pb::LeaseLeasesRequest {})?),
                |list| is_from(list.header.as_ref(), member),
            )
        })?);
        let new = Vec::from_iter(present.difference(&copied).copied());
        for lease in self.retry(|source| look_up_leases(source, &new))? {
            let ttl_seconds = lease.ttl_seconds.max(ENDED_LEASE_SECONDS);
            let added = self.target.add_lease(lease.id, ttl_seconds);
            self.settle(added)?;
        }
        self.flush()?;
        let ended = Vec::from_iter(copied.difference(&present).copied());
        self.target.end_leases(&ended)
    }
}
