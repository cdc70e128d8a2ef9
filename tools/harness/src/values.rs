//! Values that a member can neither compress much nor log as a difference, for tests that fill a log, a link or a disk.

/// Returns fresh random ASCII.
#[must_use]
pub fn random_value(size: usize) -> String {
    seeded_value(fastrand::u64(..), size)
}

/// Returns random ASCII that depends only on the arguments.
#[must_use]
pub fn seeded_value(seed: u64, size: usize) -> String {
    let mut bytes = vec![0; size];
    fastrand::Rng::with_seed(seed).fill(&mut bytes);
    for byte in &mut bytes {
        *byte &= 0x7f;
    }
    String::from_utf8(bytes).expect("ASCII is valid")
}
