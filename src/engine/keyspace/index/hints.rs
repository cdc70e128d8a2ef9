//! Likely places of the keys that were prefetched lately, so that the index need not search for them again.
//!
//! Under load a key is looked up several times in a short while: for its compares, its put and its event, or for each
//! version that a compaction frees. Nothing updates a hint when keys move, so the index checks each one.

use std::cell::{Cell, OnceCell};

use xxhash_rust::xxh3::xxh3_64;

/// Enough for the writes between their evaluation and their events, in 32 KiB.
const HINTS_MAX: usize = 4_096;

/// Place of a key: its branch, its leaf in that, and its place in that.
#[derive(Clone, Copy, Debug)]
pub(in crate::keyspace) struct Place {
    pub(in crate::keyspace) branch: usize,
    pub(in crate::keyspace) leaf: usize,
    pub(in crate::keyspace) at: usize,
}

/// Table of places by the hash of their key. A new hint replaces the old one in its slot.
#[derive(Debug, Default)]
pub(in crate::keyspace) struct Hints(OnceCell<Box<[Cell<Hint>]>>);

#[derive(Clone, Copy, Debug, Default)]
struct Hint {
    branch: u32,
    leaf: u8,
    at: u8,
    /// Further bits of the hash. The check of another key's hint would wait for memory.
    tag: u16,
}

impl Hints {
    pub(in crate::keyspace) fn note(&self, key: &[u8], place: Place) {
        let slots = self
            .0
            .get_or_init(|| vec![Cell::default(); HINTS_MAX].into());
        let (slot, tag) = slot_and_tag(key);
        slots[slot].set(Hint {
            branch: place.branch as u32,
            leaf: place.leaf as u8,
            at: place.at as u8,
            tag,
        });
    }

    /// Returns a place that may hold another key by now, or not exist.
    pub(in crate::keyspace) fn place(&self, key: &[u8]) -> Option<Place> {
        let slots = self.0.get()?;
        let (slot, tag) = slot_and_tag(key);
        let hint = slots[slot].get();
        (hint.tag == tag).then_some(Place {
            branch: hint.branch as usize,
            leaf: hint.leaf.into(),
            at: hint.at.into(),
        })
    }
}

fn slot_and_tag(key: &[u8]) -> (usize, u16) {
    let hash = xxh3_64(key);
    (hash as usize % HINTS_MAX, (hash >> 48) as u16)
}
