//! Randomness from the kernel, for identities and seeds.

use std::fs::File;
use std::io::{self, Read};

/// Returns eight random bytes from the kernel.
///
/// # Errors
/// The kernel has no random source.
pub fn random_u64() -> io::Result<u64> {
    let mut bytes = [0; 8];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(u64::from_ne_bytes(bytes))
}
