//! Segments with pages that the disk cannot read: the log stops using their blocks.
//!
//! A write does not fix every bad sector. And a log that later ends right before one cannot prove its end. So a start
//! replaces such a segment with a copy, and a running member does not recycle it. The old file stays as `*.unreadable`,
//! so that the file system does not hand out its blocks again. Blocks: call it on background threads only.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write as _};
use std::path::Path;

use kontiki_engine::base::limits::{MIB, PAGE_SIZE_BYTES};
use kontiki_engine::wal::{SegmentSource, UnreadablePages};

use super::bulk;
use super::directory::{DirectoryError, explain, rename_durably};
use super::private;
use super::read::{copy_of, read_segment};
use super::segments::UNFINISHED;

const EXTENSION: &str = "unreadable";

/// Returns the file and its unreadable pages, as text for an operator.
pub fn describe(segment: &Path, pages: &BTreeSet<u64>) -> String {
    let (count, first) = (pages.len(), pages.first().unwrap_or(&0));
    format!(
        "{}: disk read error in {count} of its pages, first at offset {first}",
        segment.display()
    )
}

/// Reads the unreadable pages of a log again, right before a cut is recorded. A probe misses an outage of only a part
/// of the disk, which may have ended while the rest of the log was read.
///
/// # Errors
/// A page is readable now, or the disk fails. The caller must not cut the log.
pub fn confirm(directory: &Path, pages: &UnreadablePages) -> Result<(), DirectoryError> {
    for (segment, pages) in pages {
        let path = directory.join(segment.file_name());
        let are_lost = read_segment(&path, |file| {
            pages.iter().all(|page| {
                file.read(*page, PAGE_SIZE_BYTES as usize);
                file.unreadable().contains(page)
            })
        })?;
        if !are_lost {
            let cause = "a disk read error was temporary; check the disk, and try again";
            return Err(explain(&path, "recover the log", io::Error::other(cause)));
        }
    }
    Ok(())
}

/// Replaces a segment, durably, with a copy that has zeros for the pages that recovery could not read.
///
/// # Errors
/// [`DirectoryError`]. The segment is the old file or the whole copy.
pub fn replace(segment: &Path, pages: &BTreeSet<u64>) -> Result<(), DirectoryError> {
    let copy = segment.with_file_name(UNFINISHED);
    let failed = |source| explain(segment, "replace the file after a disk read error", source);
    let copied = read_segment(segment, |file| write_copy(file, &copy, pages));
    if let Err(error) = copied.and_then(|written| written.map_err(failed)) {
        let _ = fs::remove_file(&copy);
        return Err(error);
    }
    retire(segment, pages);
    rename_durably(&copy, segment).map_err(failed)
}

fn write_copy(file: &mut dyn SegmentSource, path: &Path, pages: &BTreeSet<u64>) -> io::Result<()> {
    let mut copy = private::create_for_owner(path)?;
    bulk::disable_copy_on_write(&copy);
    for offset in (0..file.size_bytes()).step_by(MIB as usize) {
        copy.write_all(&copy_of(file, offset, MIB as usize))?;
    }
    // Zeros in another page could pass for the end of the log.
    if !file.unreadable().is_subset(pages) {
        return Err(io::Error::other(
            "more pages have become unreadable; check the disk, and try again",
        ));
    }
    copy.sync_all()
}

/// Reports the pages, and keeps the blocks of the segment from being reused.
pub fn retire(segment: &Path, pages: &BTreeSet<u64>) {
    let (found, kept) = (describe(segment, pages), segment.with_extension(EXTENSION));
    // Without the link, a later write to the blocks is left to the device.
    match fs::hard_link(segment, &kept) {
        Ok(()) => tracing::warn!(
            "{found}. Check the disk. {} keeps these blocks out of use until you remove it",
            kept.display()
        ),
        Err(_) => tracing::warn!("{found}. Check the disk"),
    }
}

/// Returns whether a segment of this name had unreadable pages.
pub(super) fn is_retired(segment: &Path) -> bool {
    segment.with_extension(EXTENSION).exists()
}
