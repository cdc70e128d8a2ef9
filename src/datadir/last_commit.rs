//! The file `last-commit` in a log's directory: the [`CommitNote`] of the last synced commit with entries.
//!
//! The log's thread stores each note into a mapping of the file, so a commit needs no further system call. Must never
//! sync the file, or fail a commit.

use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use kontiki_engine::base::limits::PAGE_SIZE_BYTES;
use kontiki_engine::wal::CommitNote;
use kontiki_runtime::io::mmap::MappedSegment;

use super::directory::{DirectoryError, read_file};
use super::private;

const FILE: &str = "last-commit";

/// Reads the note through the page cache, which may be the only place that has it.
pub(super) fn load(log_directory: &Path) -> Result<Option<CommitNote>, DirectoryError> {
    let bytes = read_file(&log_directory.join(FILE))?;
    Ok(bytes.as_deref().and_then(CommitNote::parse))
}

pub(super) struct NoteWriter {
    path: PathBuf,
    /// `None` before the first note, and while the kernel refuses the page, as on a full copy-on-write disk.
    map: Option<MappedSegment>,
    has_warned: bool,
}

impl NoteWriter {
    pub(super) fn beside(segment: &Path) -> NoteWriter {
        NoteWriter {
            path: segment.with_file_name(FILE),
            map: None,
            has_warned: false,
        }
    }

    pub(super) fn store(&mut self, note: CommitNote) {
        let bytes = note.to_bytes();
        let copied = self.map.take().map(|map| map.copy_in(0, [&bytes[..]]));
        let stored = copied
            .and_then(Result::ok)
            .map_or_else(|| self.write(&bytes), Ok);
        if let Err(error) = &stored
            && !std::mem::replace(&mut self.has_warned, true)
        {
            tracing::warn!(
                "{}: cannot write the file, and will try again with each commit: {error}",
                self.path.display()
            );
        }
        self.map = stored.ok();
    }

    /// Writes a whole page, which needs no read of a bad sector, and maps it.
    fn write(&self, note: &[u8]) -> io::Result<MappedSegment> {
        let mut page = note.to_vec();
        page.resize(PAGE_SIZE_BYTES as usize, 0);
        let file = private::open(&self.path)?;
        file.write_all_at(&page, 0)?;
        MappedSegment::map(&file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: each note is in the file at once. A page that the kernel refuses ends neither the process nor the notes.
    #[test]
    fn refused_page() {
        let root = tempfile::tempdir().expect("a directory");
        let mut writer = NoteWriter::beside(&root.path().join("1.wal"));
        assert_eq!(load(root.path()).expect("readable"), None);
        for byte in 1..=4 {
            if byte == 3 {
                private::create(&writer.path).expect("emptied");
            }
            let note = CommitNote::parse(&[byte; 24]).expect("a note");
            writer.store(note);
            assert_eq!(load(root.path()).expect("readable"), Some(note));
        }
    }
}
