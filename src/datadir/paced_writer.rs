//! Writes the large files of commands, which may share their disk with the log of a member.
//!
//! A commit waits for all bytes that one sync of another file has queued. So these files are synced in small steps.

use std::fs::File;
use std::io::{self, Write};

use kontiki_engine::base::limits::MIB;

const STEP_BYTES: usize = MIB as usize;

/// Writer that syncs after each step. The caller syncs the last one.
#[derive(Debug)]
pub struct PacedWriter<'a> {
    file: &'a File,
    unsynced_bytes: usize,
}

impl PacedWriter<'_> {
    #[must_use]
    pub fn new(file: &File) -> PacedWriter<'_> {
        PacedWriter {
            file,
            unsynced_bytes: 0,
        }
    }
}

impl Write for PacedWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced_bytes == STEP_BYTES {
            self.file.sync_data()?;
            self.unsynced_bytes = 0;
        }
        let size = bytes.len().min(STEP_BYTES - self.unsynced_bytes);
        let written = self.file.write(&bytes[..size])?;
        self.unsynced_bytes += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: writes of any size arrive whole, and at most a step stays unsynced.
    #[test]
    fn writes_across_steps() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let bytes = Vec::from_iter((0..3 * STEP_BYTES + 7).map(|at| (at % 251) as u8));
        let mut writer = PacedWriter::new(file.as_file());
        for part in [&bytes[..5], &bytes[5..]] {
            writer.write_all(part).expect("written");
        }
        assert_eq!(writer.unsynced_bytes, 7);
        assert!(std::fs::read(file.path()).expect("read") == bytes);
    }
}
