//! The digest: a hash of everything the apply ever did, chained from index to index.
//!
//! Covers results (versions written, floors moved), not effects, so members that evaluated or applied
//! differently differ here; and it does not depend on what was reclaimed since. It is a check against our
//! own bugs and bad memory, not against an adversary.

use xxhash_rust::xxh3::xxh3_64;

use crate::base::{Index, LeaseId};
use crate::keyspace::v2::{Event, Node};
use crate::keyspace::value::record::Record;

/// The digest after an index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest(pub u64);

const KIND_VERSION: u64 = 1;
const KIND_FLOOR: u64 = 2;
const KIND_INDEX: u64 = 3;
const KIND_LEASE: u64 = 4;
const KIND_REMAINING: u64 = 5;
const KIND_V2: u64 = 6;

impl Digest {
    /// Adds a version that was written.
    pub(in crate::keyspace) fn version(&mut self, key: &[u8], record: &Record) {
        let revision = record.revision();
        self.chain([
            KIND_VERSION,
            revision.main as u64,
            u64::from(revision.sub),
            record.create() as u64,
            record.version() as u64,
            record.lease().0 as u64,
            xxh3_64(key),
            record.checksum(),
        ]);
    }

    /// Adds a floor that was set.
    pub(in crate::keyspace) fn floor(&mut self, revision: i64) {
        self.chain([KIND_FLOOR, revision as u64, 0, 0, 0, 0, 0, 0]);
    }

    /// Adds a lease that was granted; with a time to live of zero one that ended.
    pub(in crate::keyspace) fn lease(&mut self, id: LeaseId, ttl_seconds: i64) {
        self.chain([KIND_LEASE, id.0 as u64, ttl_seconds as u64, 0, 0, 0, 0, 0]);
    }

    /// Adds the recorded remaining time of a lease.
    pub(super) fn lease_remaining(&mut self, id: LeaseId, seconds: i64) {
        self.chain([KIND_REMAINING, id.0 as u64, seconds as u64, 0, 0, 0, 0, 0]);
    }

    /// Adds a change of the v2 store, with the tree after it.
    pub(in crate::keyspace) fn v2(&mut self, event: &Event, root: &Node) {
        let item = &event.change.item;
        self.chain([
            KIND_V2,
            item.modified,
            item.created,
            item.deadline.unwrap_or(0),
            event.previous.as_ref().map_or(0, |item| item.modified),
            root.content_bytes(),
            xxh3_64(&item.path),
            item.value.as_deref().map_or(0, xxh3_64),
        ]);
    }

    /// Ends an entry, with the main revision after it.
    pub(in crate::keyspace) fn index(&mut self, index: Index, main: i64) {
        self.chain([KIND_INDEX, index.0, main as u64, 0, 0, 0, 0, 0]);
    }

    fn chain(&mut self, words: [u64; 8]) {
        let mut bytes = [0; 72];
        bytes[..8].copy_from_slice(&self.0.to_le_bytes());
        for (slot, word) in bytes[8..].as_chunks_mut().0.iter_mut().zip(words) {
            *slot = word.to_le_bytes();
        }
        self.0 = xxh3_64(&bytes);
    }
}
