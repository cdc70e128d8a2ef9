//! Backups in etcd's format: a snapshot file made of a state, and a state made of such a file.
//!
//! etcd keeps its data in one bbolt file, and a snapshot is a copy of it. Owns that format in both directions, and
//! etcd's hashes over it. Must never open a file: callers hand in what can be read. Runs on threads beside the cores,
//! because it takes as long as reading the whole state.
//!
//! ```text
//! keyspace -> export -> bbolt::Writer -> snapshot        snapshot -> bbolt::File -> import -> keyspace
//! keyspace -> hash
//! ```

pub mod auth;
pub mod bbolt;
mod buckets;
pub mod check;
pub mod digest;
pub mod export;
pub mod hash;
pub mod import;
mod order;
pub mod part;
pub mod quotas;
pub mod records;
#[cfg(test)]
mod tests;
pub mod v2;

use std::io;

/// File that can be read at any place.
pub trait ReadAt {
    /// Fills `into` with the bytes from `offset` on.
    ///
    /// # Errors
    /// The file ends before, or cannot be read.
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()>;
}

impl ReadAt for [u8] {
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let begin = usize::try_from(offset).ok();
        let rest = begin.and_then(|begin| self.get(begin..));
        let part = rest.and_then(|rest| rest.get(..into.len()));
        into.copy_from_slice(part.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }
}
