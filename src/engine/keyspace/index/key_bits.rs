//! One bit for each key of a leaf, which moves with its key when other keys come and go.

use super::branch::PARTS_MAX;

const _: () = assert!(PARTS_MAX == u128::BITS as usize);

/// Bit n belongs to key n.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::keyspace) struct KeyBits(u128);

impl KeyBits {
    pub(in crate::keyspace) fn contains(self, at: usize) -> bool {
        self.0 >> at & 1 == 1
    }

    /// Counts the set bits of the keys before the one at `at`.
    pub(super) fn count_before(self, at: usize) -> usize {
        (self.0 & before(at)).count_ones() as usize
    }

    pub(in crate::keyspace) fn set(&mut self, at: usize, bit: bool) {
        self.0 = self.0 & !(1 << at) | u128::from(bit) << at;
    }

    /// Inserts the bit of a new key. The leaf must not be full.
    pub(in crate::keyspace) fn insert(&mut self, at: usize, bit: bool) {
        self.0 = self.0 & before(at) | u128::from(bit) << at | (self.0 & !before(at)) << 1;
    }

    pub(in crate::keyspace) fn remove(&mut self, at: usize) {
        self.0 = self.0 & before(at) | self.0 >> 1 & !before(at);
    }

    /// Takes the bits of all keys from a place on away.
    pub(in crate::keyspace) fn split_off(&mut self, at: usize) -> KeyBits {
        let right = self.0.checked_shr(at as u32).unwrap_or_default();
        self.0 &= before(at);
        KeyBits(right)
    }

    /// Adds the bits of keys that follow the `count` keys here.
    pub(in crate::keyspace) fn append(&mut self, count: usize, right: KeyBits) {
        self.0 |= right.0.checked_shl(count as u32).unwrap_or_default();
    }
}

/// Returns a mask of the keys before the one at `at`.
fn before(at: usize) -> u128 {
    u128::MAX
        .checked_shr((PARTS_MAX - at) as u32)
        .unwrap_or_default()
}
