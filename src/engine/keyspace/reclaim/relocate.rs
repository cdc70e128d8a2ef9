//! Relocation: a pass that moves each small allocation of the keyspace, so that the allocator can free sparse slabs.
//!
//! The allocator serves a size from the oldest slab with room. So the copies fill the holes of some slabs, and leave the
//! others empty. A pass replaces handles and never changes bytes, so it may run between any two slices of other work.
//!
//! The chunks of the history stay: each fills a page, and they are freed in order. The v2 tree stays too: checkpoints and
//! readers share its nodes, so a copy could double it.

use std::collections::VecDeque;

use crate::keyspace::Keyspace;
use crate::keyspace::leases::LeaseRelocation;
use crate::keyspace::revision::Revision;
use crate::keyspace::steps::{RELOCATE_STEPS, Steps};
use crate::keyspace::value::record::{Key, Record};

/// A pass in progress.
#[derive(Debug)]
pub struct Relocation {
    mover: Mover,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// Next key, and its next version if the key itself has moved already.
    Keys(Vec<u8>, Option<Revision>),
    Leases(LeaseRelocation),
}

impl Relocation {
    /// Begins a pass over the allocations below `large_bytes`. The others have pages of their own.
    #[must_use]
    pub fn new(large_bytes: usize) -> Relocation {
        Relocation {
            mover: Mover {
                large_bytes,
                unpaid_steps: 0,
                has_skipped: false,
            },
            stage: Stage::Keys(Vec::new(), None),
        }
    }

    /// Returns whether versions have stayed in place because readers hold them.
    #[must_use]
    pub fn has_skipped(&self) -> bool {
        self.mover.has_skipped
    }

    /// Works for the rest of the slice. Returns whether the pass is complete.
    pub fn run(&mut self, keyspace: &mut Keyspace, steps: &mut Steps) -> bool {
        while !steps.spent() {
            match &mut self.stage {
                Stage::Keys(key, version) => {
                    self.stage = keyspace.relocate_keys(key, *version, &mut self.mover, steps);
                }
                Stage::Leases(progress) => return keyspace.leases.relocate(progress, steps),
            }
        }
        false
    }
}

impl Keyspace {
    /// Moves keys and versions for the rest of the slice. Returns the stage that follows.
    fn relocate_keys(
        &mut self,
        first_key: &[u8],
        first_version: Option<Revision>,
        mover: &mut Mover,
        steps: &mut Steps,
    ) -> Stage {
        let stopped = self
            .keys
            .relocate(first_key, mover, |key, versions, mover| {
                let from = first_version.filter(|_| key.bytes() == first_key);
                if steps.spent() {
                    return Some(Stage::Keys(key.bytes().to_vec(), from));
                }
                let has_other_handles = from.is_some() || key.is_shared();
                // A sorted read holds the keys with their versions.
                if from.is_none() && !versions.newest().is_shared() {
                    mover.key(key);
                    mover.unpaid_steps += self.leases.rebind(versions.newest().lease(), key);
                    versions.relocate_list(mover);
                }
                for record in versions.since_mut(from) {
                    if steps.spent() {
                        return Some(Stage::Keys(key.bytes().to_vec(), Some(record.revision())));
                    }
                    mover.record(record);
                    if has_other_handles && self.history.rebind(record.revision(), key) {
                        mover.unpaid_steps += RELOCATE_STEPS;
                    }
                    steps.take_many(1 + std::mem::take(&mut mover.unpaid_steps));
                }
                None
            });
        stopped.unwrap_or(Stage::Leases(LeaseRelocation::Table(None)))
    }
}

/// Moves single allocations, and counts that work.
#[derive(Debug)]
pub(in crate::keyspace) struct Mover {
    large_bytes: usize,
    unpaid_steps: usize,
    has_skipped: bool,
}

impl Mover {
    pub(in crate::keyspace) fn key(&mut self, key: &mut Key) {
        if self.admit(key.bytes().len()) {
            *key = Key::new(key.bytes());
        }
    }

    pub(in crate::keyspace) fn list<T>(&mut self, list: &mut Vec<T>) {
        if self.admit(list.capacity() * size_of::<T>()) {
            let mut old = std::mem::replace(list, Vec::with_capacity(list.capacity()));
            list.append(&mut old);
        }
    }

    pub(in crate::keyspace) fn queue<T>(&mut self, queue: &mut VecDeque<T>) {
        if self.admit(queue.capacity() * size_of::<T>()) {
            let mut old = std::mem::replace(queue, VecDeque::with_capacity(queue.capacity()));
            queue.append(&mut old);
        }
    }

    fn record(&mut self, record: &mut Record) {
        if !self.admit(record.stored().len()) {
            return;
        }
        match record.is_shared() {
            // A copy would count against the budget beside the reader's original.
            true => self.has_skipped = true,
            false => *record = record.duplicate(),
        }
    }

    /// Returns whether an allocation is small enough to move, and counts its steps then.
    fn admit(&mut self, size_bytes: usize) -> bool {
        let is_small = size_bytes < self.large_bytes;
        if is_small {
            self.unpaid_steps += RELOCATE_STEPS + Steps::of_bytes(size_bytes);
        }
        is_small
    }
}

#[cfg(test)]
mod tests {
    use std::ops::ControlFlow;

    use super::*;
    use crate::base::limits::SLICE_STEPS_MAX;
    use crate::base::{Index, LeaseId};
    use crate::keyspace::index::span::Span;
    use crate::keyspace::leases::Grant;

    const LARGE_BYTES: usize = 2_000;

    /// Returns a keyspace with several branches, keys with many versions, and leases with few and with many keys.
    fn filled() -> Keyspace {
        let (mut keyspace, mut rng) = (Keyspace::new(), fastrand::Rng::with_seed(1));
        for id in 1..500 {
            let grant = Grant::without_generation(id);
            keyspace.leases.restore(Index(0), LeaseId(id), grant);
        }
        for main in 2..40_000 {
            let key = (rng.u32(..) >> rng.u32(..32)).to_be_bytes();
            let value = vec![main as u8; rng.usize(..2 * LARGE_BYTES) >> rng.u32(..12)];
            let (at, lease) = (Revision { main, sub: 0 }, rng.i64(0..500) >> rng.u32(..10));
            let pushed = keyspace.push_record(&key, Record::put(None, at, &value, lease));
            keyspace.history.push(at, pushed.key, pushed.kind);
        }
        keyspace
    }

    /// Returns the addresses of the key and of the value of each version, and the value's size.
    fn addresses(keyspace: &Keyspace) -> Vec<(*const u8, *const u8, usize)> {
        let mut found = Vec::new();
        keyspace.keys.scan(&Span::ALL, |key, versions| {
            let (address, history) = (key.bytes().as_ptr(), &keyspace.history);
            let attached = keyspace.lease_key_from(versions.newest().lease(), key.bytes());
            assert!(attached.is_none_or(|attached| attached.as_ptr() == address));
            for record in versions.all() {
                let changed = history.key(history.seek(record.revision()));
                assert_eq!(changed.map(|key| key.bytes().as_ptr()), Some(address));
                found.push((address, record.stored().as_ptr(), record.stored().len()));
            }
            ControlFlow::Continue(())
        });
        found
    }

    /// Goal: bounded slices move each key and each small version, and change no content. Each key is still stored once.
    #[test]
    fn moves_everything_small() {
        let mut keyspace = filled();
        let contents = format!("{keyspace:?}");
        for slice in [1, 100] {
            let (before, mut pass) = (addresses(&keyspace), Relocation::new(LARGE_BYTES));
            let mut steps = Steps::new(slice);
            while !pass.run(&mut keyspace, &mut steps) {
                assert!(steps.overdraft() < SLICE_STEPS_MAX, "{steps:?}");
                steps = Steps::new(slice);
            }
            for (old, new) in before.into_iter().zip(addresses(&keyspace)) {
                assert_ne!(old.0, new.0);
                assert_eq!(old.1 == new.1, old.2 >= LARGE_BYTES);
            }
            assert!(!pass.has_skipped() && format!("{keyspace:?}") == contents);
        }
    }
}
