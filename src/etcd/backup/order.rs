//! Base versions of a checkpoint in the order of their revisions.
//!
//! A checkpoint has them in the order of their keys, etcd in that of their revisions. There may be more than memory
//! holds, so each round takes the lowest revisions above those of the round before.

use std::collections::BinaryHeap;

use kontiki_engine::checkpoint::scan::{Place, version_bytes};
use kontiki_engine::keyspace::revision::Revision;
use kontiki_engine::keyspace::state::StateVersion;

/// Place of a version in the checkpoint. Revisions differ, so the order is that of the first field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry {
    pub(super) revision: Revision,
    pub(super) place: Place,
    /// Bytes of the item in the checkpoint.
    pub(super) item_bytes: u32,
    /// Bytes of the record in etcd's bucket.
    pub(super) record_bytes: u32,
    /// Hash of the key, for [`super::hash`].
    pub(super) key_hash: u64,
}

impl Entry {
    pub(super) fn new(version: &StateVersion<'_>, place: Place, record_bytes: usize) -> Entry {
        let size = |bytes: usize| u32::try_from(bytes).expect("a version is far below 4 GiB");
        Entry {
            revision: version.revision,
            place,
            item_bytes: size(version_bytes(version)),
            record_bytes: size(record_bytes),
            key_hash: 0,
        }
    }
}

/// The entries with the lowest revisions above a given one.
pub(super) struct Lowest {
    after: Option<Revision>,
    count_max: usize,
    /// The highest is on top.
    entries: BinaryHeap<Entry>,
    /// Whether some had no room.
    is_cut: bool,
}

impl Lowest {
    pub(super) fn new(after: Option<Revision>, count_max: usize) -> Lowest {
        Lowest {
            after,
            count_max,
            entries: BinaryHeap::new(),
            is_cut: false,
        }
    }

    pub(super) fn offer(&mut self, entry: Entry) {
        if self.after.is_some_and(|after| entry.revision <= after) {
            return;
        }
        if self.entries.len() < self.count_max {
            return self.entries.push(entry);
        }
        self.is_cut = true;
        if let Some(mut highest) = self.entries.peek_mut()
            && entry < *highest
        {
            *highest = entry;
        }
    }

    /// Whether a further round is needed.
    pub(super) fn is_cut(&self) -> bool {
        self.is_cut
    }

    /// Takes the entries out, in their order.
    pub(super) fn take(&mut self) -> Vec<Entry> {
        std::mem::take(&mut self.entries).into_sorted_vec()
    }
}
