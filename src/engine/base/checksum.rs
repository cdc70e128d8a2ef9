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

/// Returns the CRC-32C of two slices in a row, from that of each and the size of the second.
#[must_use]
pub fn crc32c_joined(first: u32, second: u32, second_bytes: u64) -> u32 {
    let digits = second_bytes.to_le_bytes().into_iter().zip(&SHIFTS);
    let shifts = digits
        .filter(|(digit, _)| *digit != 0)
        .map(|(digit, shifts)| shifts[usize::from(digit)]);
    shifts.fold(first, multiply) ^ second
}

/// The polynomial 1.
const ONE: u32 = 1 << 31;

/// `SHIFTS[place][digit]` is the factor by which `digit << 8 * place` further bytes change a checksum.
static SHIFTS: [[u32; 256]; 8] = {
    let (mut shifts, mut unit) = ([[ONE; 256]; 8], ONE >> 8);
    let mut place = 0;
    while place < shifts.len() {
        let mut digit = 1;
        while digit < 256 {
            shifts[place][digit] = multiply(shifts[place][digit - 1], unit);
            digit += 1;
        }
        unit = multiply(shifts[place][255], unit);
        place += 1;
    }
    shifts
};

/// Multiplies two polynomials modulo [`POLYNOMIAL`].
const fn multiply(mut first: u32, mut second: u32) -> u32 {
    let mut product = 0;
    while first != 0 {
        product ^= (first >> 31) * second;
        second = (second >> 1) ^ ((second & 1) * POLYNOMIAL);
        first <<= 1;
    }
    product
}

/// A CRC-32C over several slices, as if they were one.
#[derive(Clone, Debug)]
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

    /// Goal: joined checksums equal that of the whole, for sizes with up to three digits.
    #[test]
    fn joins() {
        let bytes = Vec::from_iter((0..200_000_u32).map(|at| (at * 7 + at / 251) as u8));
        for size in [0, 1, 255, 256, 257, 65_536, 70_001, bytes.len()] {
            let (first, second) = bytes.split_at(bytes.len() - size);
            assert_eq!(
                crc32c_joined(crc32c(first), crc32c(second), size as u64),
                crc32c(&bytes),
                "{size}"
            );
        }
    }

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
