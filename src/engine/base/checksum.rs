//! CRC-32C (Castagnoli), the one checksum of log, frames and etcd's HashKV.

use crc_fast::{CrcAlgorithm, Digest};

/// The CRC-32C of `bytes`.
#[must_use]
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

/// Castagnoli's polynomial, with the lowest bit first.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// Flips the bit of `bytes` or of `checksum` that makes them agree. Returns false if there is no such bit. Other damage of 64 KiB
/// passes for a flipped bit once in 8,000 times.
pub fn flip_back(bytes: &mut [u8], checksum: &mut u32) -> bool {
    let difference = crc32c(bytes) ^ *checksum;
    if difference.is_power_of_two() {
        *checksum ^= difference;
        return true;
    }
    // The effect of a bit depends only on its distance from the end.
    let mut effect = POLYNOMIAL;
    for bit in (0..8 * bytes.len()).rev() {
        if effect == difference {
            bytes[bit / 8] ^= 1 << (bit % 8);
            return true;
        }
        effect = (effect >> 1) ^ ((effect & 1) * POLYNOMIAL);
    }
    false
}

/// A CRC-32C over several slices, as if they were one.
pub struct Crc32c(Digest);

impl Crc32c {
    /// Starts with nothing read.
    #[must_use]
    pub fn new() -> Crc32c {
        Crc32c(Digest::new(CrcAlgorithm::Crc32Iscsi))
    }

    /// Reads `bytes` as the continuation of what was read before.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// The checksum of everything read.
    #[must_use]
    pub fn finish(&self) -> u32 {
        narrow(self.0.finalize())
    }
}

impl Default for Crc32c {
    fn default() -> Crc32c {
        Crc32c::new()
    }
}

fn narrow(checksum: u64) -> u32 {
    u32::try_from(checksum).expect("a 32-bit CRC fits in 32 bits")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: the polynomial is Castagnoli's, by the check value every catalogue lists.
    #[test]
    fn check_value() {
        assert_eq!(crc32c(b"123456789"), 0xe306_9283);
        let mut pieces = Crc32c::new();
        pieces.update(b"1234");
        pieces.update(b"56789");
        assert_eq!(pieces.finish(), 0xe306_9283);
    }
}
