//! Tables by the numbers that a core gives to its watches and streams.
//!
//! Events visit watches in the order of their numbers, and most of that time went into waiting for memory. So neighbouring
//! numbers get neighbouring places.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

pub(super) type ByNumber<T> = HashMap<u32, T, BuildHasherDefault<NumberHasher>>;

/// Numbers that stay together.
const RUN: u64 = 32;
/// 2^64 divided by the golden ratio, which spreads a sequence evenly.
const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;

#[derive(Default)]
pub(super) struct NumberHasher(u64);

impl Hasher for NumberHasher {
    fn write(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.0 = self.0 << 8 | u64::from(byte);
        }
    }

    fn write_u32(&mut self, number: u32) {
        self.0 = number.into();
    }

    fn finish(&self) -> u64 {
        // The table takes the place from the low bits, and tells neighbours apart by the highest seven.
        let place = ((self.0 / RUN).wrapping_mul(SPREAD) >> 32) * RUN + self.0 % RUN;
        self.0.wrapping_mul(SPREAD) & (0x7f << 57) | place
    }
}
