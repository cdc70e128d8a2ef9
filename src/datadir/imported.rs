//! The file `imported-from-etcd`: which state of etcd's files, in `member` of the same directory, was converted.
//!
//! etcd's files stay as the way back. If etcd runs on them again, the converted data lacks its writes, and must not be
//! served. Every start of etcd commits a transaction of its database before it accepts a write. So the mark has a hash of
//! the first pages, which number the transactions. Unlike a time stamp, the hash survives a copy of the directory.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use kontiki_etcd::backup::digest::FileDigest;

use super::directory::{DirectoryError, check_readable, exists, explain};
use super::identity;
use super::marks::Mark;

/// Directory of etcd's files.
pub const ETCD_FILES: &str = "member";
pub const ETCD_DATABASE: &str = "member/snap/db";
pub const ETCD_WAL: &str = "member/wal";

/// Content of the file while the converted files are written.
const UNFINISHED: &[u8] = b"unfinished\n";
/// Two of bbolt's largest pages.
const HASHED_BYTES: u64 = 2 * 65_536;

/// Relation of a data directory to etcd's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EtcdData {
    /// The directory has no files of etcd, or those that were converted.
    Settled,
    /// The directory has only etcd's data.
    Unconverted,
    /// A conversion was interrupted. No member has started on its files.
    Unfinished,
    /// The directory has data of both stores, and either may have writes that the other lacks.
    Conflicting,
}

/// Examines a data directory, which need not exist.
pub fn examine(directory: &Path) -> Result<EtcdData, DirectoryError> {
    let mark = Mark::IMPORTED.read(directory)?;
    if mark.as_deref() == Some(UNFINISHED) {
        return Ok(EtcdData::Unfinished);
    }
    let has = |name| exists(&directory.join(name));
    if has(ETCD_FILES)? {
        // Unreadable files must not look like missing ones.
        check_readable(&directory.join(ETCD_FILES))?;
    }
    if !has("member/snap")? && !has(ETCD_WAL)? {
        return Ok(EtcdData::Settled);
    }
    Ok(match (mark, identity::exists(directory)) {
        (Some(mark), true) if has(ETCD_DATABASE)? && mark == hash(directory)? => EtcdData::Settled,
        (None, false) if !has("shard-0")? => EtcdData::Unconverted,
        _ => EtcdData::Conflicting,
    })
}

/// Records that the files of a conversion are about to be written.
pub fn begin(directory: &Path) -> Result<(), DirectoryError> {
    Mark::IMPORTED.write(directory, UNFINISHED)
}

/// Records that the conversion is durable. The caller still holds the lock of etcd's database.
pub fn finish(directory: &Path) -> Result<(), DirectoryError> {
    Mark::IMPORTED.write(directory, hash(directory)?)
}

fn hash(directory: &Path) -> Result<Vec<u8>, DirectoryError> {
    let path = directory.join(ETCD_DATABASE);
    let mut digest = FileDigest::default();
    File::open(&path)
        .and_then(|file| io::copy(&mut file.take(HASHED_BYTES), &mut digest))
        .map_err(|source| explain(&path, "read the file", source))?;
    Ok(format!("{digest}\n").into_bytes())
}
