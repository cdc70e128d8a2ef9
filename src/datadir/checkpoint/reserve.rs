//! Room on the disk for the next checkpoint.
//!
//! The reserve is the file that the next checkpoint is written to, allocated ahead. So a checkpoint that makes room on
//! a full disk needs no room itself. The file of an old checkpoint becomes the next reserve. On btrfs the file is marked
//! to be overwritten in place. Other copy-on-write file systems reserve nothing this way.

use std::fs::File;
use std::io;
use std::path::Path;

use kontiki_engine::base::limits::MIB;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

use crate::directory::is_out_of_space;
use crate::{bulk, private};

/// Name of a checkpoint that is not complete, and of the room for it.
pub(super) const UNFINISHED: &str = "unfinished.tmp";

/// Opens the reserve to write a checkpoint into it.
pub(super) fn open(path: &Path) -> io::Result<File> {
    let file = private::open(path)?;
    if file.metadata()?.len() == 0 {
        // Otherwise a checkpoint on btrfs would need room beside its reserve.
        bulk::disable_copy_on_write(&file);
    }
    Ok(file)
}

/// Returns whether the file of an old checkpoint can be a reserve. On btrfs, the files of older versions cannot.
pub(super) fn is_usable(file: &File) -> bool {
    !bulk::is_on_btrfs(file).unwrap_or(false) || bulk::is_copy_on_write_disabled(file)
}

/// Grows or shrinks the reserve to `wanted_bytes`, or to the available space. Returns its size.
pub(super) fn allocate(path: &Path, wanted_bytes: u64) -> io::Result<u64> {
    let file = match open(path) {
        Err(error) if is_out_of_space(&error) => return Ok(0),
        opened => opened?,
    };
    let mut held = file.metadata()?.len();
    if held > wanted_bytes {
        // The state has shrunk.
        bulk::shrink(&file, wanted_bytes)?;
        return Ok(wanted_bytes);
    }
    let mut piece = wanted_bytes - held;
    while held < wanted_bytes && piece > 0 {
        piece = piece.min(wanted_bytes - held);
        match fallocate(&file, FallocateFlags::empty(), held, piece) {
            Ok(()) => held += piece,
            // This file system cannot reserve. The checkpoint will use the space that is free then.
            Err(Errno::OPNOTSUPP) => return Ok(wanted_bytes),
            Err(errno) if is_out_of_space(&errno.into()) => {
                file.set_len(held)?;
                piece = if piece > MIB { piece / 2 } else { 0 };
            }
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(held)
}
