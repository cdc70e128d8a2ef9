//! Randomness from the kernel, for identities and seeds.

use std::io;

/// Returns eight random bytes from the kernel.
///
/// # Errors
/// The kernel has no random source.
pub fn random_u64() -> io::Result<u64> {
    random_bytes().map(u64::from_ne_bytes)
}

/// Does the same with sixteen bytes, for an incarnation.
pub fn random_u128() -> io::Result<u128> {
    random_bytes().map(u128::from_ne_bytes)
}

fn random_bytes<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| io::Error::other(error.to_string()))?;
    Ok(bytes)
}
