//! Check of a checkpoint's file: every block is read from the disk, and its checksum compared.

use std::fs::File;
use std::io;
use std::path::Path;

use kontiki_engine::base::Index;
use kontiki_engine::base::limits::CHECKPOINT_BLOCK_BYTES;
use kontiki_engine::checkpoint::Block;
use kontiki_engine::frame::PageBuffer;
use rustix::fs::{Advice, fadvise};

use super::load::checkpoints_in;
use super::shared::open_shared;
use crate::bulk;
use crate::media::{self, is_media_error};

const BLOCKS_PER_READ: usize = 16;

/// Returns whether a file holds a whole checkpoint. Reads it from its beginning, past the page cache.
pub(super) fn is_sound(file: &File) -> io::Result<bool> {
    // A cached page says nothing about the disk.
    fadvise(file, 0, None, Advice::DontNeed)?;
    let is_sound = has_all_blocks(file)?;
    fadvise(file, 0, None, Advice::DontNeed)?;
    Ok(is_sound)
}

fn has_all_blocks(file: &File) -> io::Result<bool> {
    let mut buffer = PageBuffer::new();
    buffer.resize(BLOCKS_PER_READ * CHECKPOINT_BLOCK_BYTES, 0);
    let mut ordinal = 0;
    loop {
        let offset = u64::from(ordinal) * CHECKPOINT_BLOCK_BYTES as u64;
        let length = bulk::read_direct(file, &mut buffer, offset)?;
        for bytes in buffer[..length].chunks(CHECKPOINT_BLOCK_BYTES) {
            match Block::check(bytes).filter(|(found, _)| *found == ordinal) {
                None => return Ok(false),
                Some((_, true)) => return Ok(true),
                Some((_, false)) => ordinal += 1,
            }
        }
        if length < buffer.len() {
            return Ok(false);
        }
    }
}

/// Returns the index of the newest checkpoint in a directory if its file is damaged.
#[must_use]
pub fn damaged_checkpoint(directory: &Path) -> Option<Index> {
    let (index, _, path) = checkpoints_in(directory).ok()?.into_iter().next()?;
    // Shared, because the file of an old checkpoint becomes the room for the next one.
    let check = || {
        open_shared(directory, index)?
            .as_ref()
            .map(is_sound)
            .transpose()
    };
    let cause = match media::read(&path, check).transpose()? {
        Ok(true) => return None,
        Ok(false) => "invalid or missing block".to_owned(),
        Err(error) if is_media_error(&error) => error.to_string(),
        // The next pass tries again.
        Err(error) => {
            tracing::warn!("{}: cannot verify the checkpoint: {error}", path.display());
            return None;
        }
    };
    tracing::error!(
        "{}: the checkpoint is damaged: {cause}. This member still has the state in memory, and writes a new \
         checkpoint. Check the disk",
        path.display()
    );
    Some(index)
}
