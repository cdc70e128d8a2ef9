//! MD5 (RFC 1321) for the header `Content-MD5`, the only checksum that all S3 services accept. Not for security.

const SHIFTS: [[u32; 4]; 4] = [
    [7, 12, 17, 22],
    [5, 9, 14, 20],
    [4, 11, 16, 23],
    [6, 10, 15, 21],
];

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    clippy::cast_precision_loss,
    reason = "the RFC defines its table so"
)]
pub(super) fn md5(bytes: &[u8]) -> Vec<u8> {
    let sines: [u32; 64] =
        std::array::from_fn(|step| (((step + 1) as f64).sin().abs() * 4_294_967_296.0) as u32);
    let (blocks, rest) = bytes.as_chunks::<64>();
    let mut tail = [rest, &[0x80]].concat();
    tail.resize((tail.len() + 8).next_multiple_of(64) - 8, 0);
    tail.extend((bytes.len() as u64 * 8).to_le_bytes());
    let mut state: [u32; 4] = [0x6745_2301, 0xefcd_ab89, 0x98ba_dcfe, 0x1032_5476];
    for block in blocks.iter().chain(tail.as_chunks().0) {
        let (words, [mut a, mut b, mut c, mut d]) = (block.as_chunks().0, state);
        for (step, sine) in sines.iter().enumerate() {
            let (mixed, index) = match step / 16 {
                0 => ((b & c) | (!b & d), step),
                1 => ((d & b) | (!d & c), 5 * step + 1),
                2 => (b ^ c ^ d, 3 * step + 5),
                _ => (c ^ (b | !d), 7 * step),
            };
            let word = u32::from_le_bytes(words[index % 16]);
            let sum = a.wrapping_add(mixed).wrapping_add(*sine).wrapping_add(word);
            let rotated = sum.rotate_left(SHIFTS[step / 16][step % 4]);
            (a, b, c, d) = (d, b.wrapping_add(rotated), b, c);
        }
        state = std::array::from_fn(|index| state[index].wrapping_add([a, b, c, d][index]));
    }
    state.map(u32::to_le_bytes).concat()
}

#[cfg(test)]
mod tests {
    use super::md5;

    /// Goal: every length of the padding gives the digest of another implementation.
    #[test]
    fn matches_the_reference() {
        let bytes = Vec::from_iter(0..200);
        let digests = Vec::from_iter((0..200).flat_map(|size| md5(&bytes[..size])));
        let expected: u128 = 0xeefa_41f0_88d5_89fc_f4e0_f2c1_cfdb_7a3f;
        assert_eq!(md5(&digests), expected.to_be_bytes());
    }
}
