//! Writes large files in small steps, so that a commit of the log waits for one step at most.
//!
//! Everything here blocks: call it on background threads only.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};

/// Writes past the page cache, if the file system allows that for the alignment of `bytes` and `offset`.
pub(super) fn write_direct(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    directly(file, || file.write_all_at(bytes, offset))
}

/// Does `work` with direct I/O on the file. If the file system refuses that, does it through the page cache.
pub(super) fn directly<T>(file: &File, mut work: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let flags = fcntl_getfl(file)?;
    if fcntl_setfl(file, flags | OFlags::DIRECT).is_err() {
        return work();
    }
    let result = work();
    fcntl_setfl(file, flags)?;
    match result {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => work(),
        result => result,
    }
}
