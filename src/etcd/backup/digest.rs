//! The SHA-256 at the end of a snapshot. AWS-LC has assembly also for CPUs without the SHA extensions.

use std::fmt;
use std::io;

use aws_lc_rs::digest::{Context, SHA256};

#[derive(Clone)]
pub struct FileDigest(Context);

impl FileDigest {
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Returns the digest of the bytes so far.
    #[must_use]
    pub fn bytes(&self) -> [u8; 32] {
        self.0
            .clone()
            .finish()
            .as_ref()
            .try_into()
            .expect("the size of SHA-256")
    }
}

impl Default for FileDigest {
    fn default() -> FileDigest {
        FileDigest(Context::new(&SHA256))
    }
}

/// Hexadecimal, as manifests have it.
impl fmt::Display for FileDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.bytes()
            .iter()
            .try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl io::Write for FileDigest {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
