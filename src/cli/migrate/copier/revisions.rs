//! Collects the revisions of the change stream into batches, and decides when a batch is sent.

use std::time::Duration;

use kontiki_client::now;
use kontiki_engine::base::Instant;
use kontiki_engine::keyspace::write::copy::Version;
use kontiki_etcd::api::pb::mvccpb::KeyValue;

use super::{Copier, ENDED_LEASE_SECONDS};
use crate::changes::Revision;
use crate::changes::stream::ChangeStream;
use crate::migrate::target::Setback;

/// Time for which revisions are collected before they are sent.
const BATCH_TIME: Duration = Duration::from_millis(20);

impl Copier {
    pub(super) fn collect(&mut self, revision: Option<Revision>, goal: i64) -> Result<(), Setback> {
        if let Some(revision) = revision.filter(|revision| revision.number > self.target.last()) {
            for change in revision.changes.iter().filter(|change| change.lease != 0) {
                let found = revision
                    .leases
                    .binary_search_by_key(&change.lease, |lease| lease.id);
                let ttl = found.map_or(ENDED_LEASE_SECONDS, |at| revision.leases[at].ttl_seconds);
                self.target.add_lease(change.lease, ttl)?;
            }
            self.target.add(versions(revision))?;
            self.batch_due.get_or_insert(now() + BATCH_TIME);
        }
        // Each batch costs a round trip, so a copy that lags must fill its batches.
        let lags = self.stream.as_ref().is_some_and(ChangeStream::has_backlog);
        let is_due = |due: &mut Instant| now() >= *due && !lags || self.target.last() >= goal;
        match self.batch_due.take_if(is_due) {
            Some(_) => self.target.flush(),
            None => Ok(()),
        }
    }
}

fn versions(revision: Revision) -> Vec<Version> {
    let version = |(sub, change): (u32, KeyValue)| Version {
        main: revision.number,
        sub,
        key: change.key,
        value: change.value,
        create: change.create_revision,
        version: change.version,
        lease: change.lease,
    };
    (0..).zip(revision.changes).map(version).collect()
}
