//! The file `held` in a shard's directory: the state that log and checkpoints must hold at least.
//!
//! It lies beside their directories, so that it outlives the loss of either. It is far smaller than a sector and always
//! of one length, and is overwritten in place: that needs no free space. Any earlier content with a lower index is true
//! as well, so a running member does not sync it. Blocks: call it on background threads only.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use kontiki_engine::base::{Incarnation, Index};
use kontiki_engine::shard::held::{Fingerprint, Held};
use serde::{Deserialize, Serialize};

use super::checked;
use super::directory::{DirectoryError, explain, read_file, replace_file, sync_directory};
use super::media::is_media_error;
use super::private;

const FILE: &str = "held";
const FORMAT_VERSION: u32 = 1;

/// Record of one shard of one data directory.
#[derive(Clone, Debug)]
pub struct HeldFile {
    path: PathBuf,
    incarnation: Incarnation,
}

/// The JSON object. Numbers are sixteen hexadecimal digits, and zero stands for none.
#[derive(Serialize, Deserialize)]
struct Line {
    format: u32,
    incarnation: String,
    index: String,
    founding: String,
    first_index: String,
    first_hash: String,
}

impl HeldFile {
    /// Returns the record beside this directory of checkpoints.
    #[must_use]
    pub fn beside(checkpoints: &Path, incarnation: Incarnation) -> HeldFile {
        HeldFile {
            path: checkpoints.with_file_name(FILE),
            incarnation,
        }
    }

    /// Reads the record. Earlier versions wrote none; a missing, damaged or foreign one promises nothing.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn load(&self) -> Result<Held, DirectoryError> {
        // A power cut after the first write can leave the file without its content.
        let is_written = |bytes: &Vec<u8>| bytes.iter().any(|byte| *byte != 0);
        let Some(bytes) = read_file(&self.path)?.filter(is_written) else {
            return Ok(Held::default());
        };
        Ok(self.parse(&bytes).unwrap_or_else(|| {
            tracing::warn!(
                "{}: the file is damaged or belongs to another member; ignoring it",
                self.path.display()
            );
            Held::default()
        }))
    }

    /// Writes the record durably.
    ///
    /// # Errors
    /// [`DirectoryError`].
    pub fn store(&self, held: &Held) -> Result<(), DirectoryError> {
        let synced = self.write(held)?.sync_all();
        synced.map_err(|source| explain(&self.path, "sync the file", source))?;
        sync_directory(&self.path.with_file_name("."))
    }

    /// Writes the record without a sync.
    ///
    /// # Errors
    /// [`DirectoryError`].
    pub fn write(&self, held: &Held) -> Result<File, DirectoryError> {
        let bytes = self.render(held);
        let write = || -> io::Result<File> {
            let file = match self.path.try_exists()? {
                true => private::open(&self.path)?,
                false => private::create_for_owner(&self.path)?,
            };
            file.write_all_at(&bytes, 0)?;
            if file.metadata()?.len() > bytes.len() as u64 {
                file.set_len(bytes.len() as u64)?;
            }
            Ok(file)
        };
        let mut written = write();
        // A write of less than a block reads that block first.
        if written.as_ref().is_err_and(is_media_error) {
            replace_file(&self.path, &bytes)?;
            written = File::open(&self.path);
        }
        written.map_err(|source| explain(&self.path, "write the file", source))
    }

    fn render(&self, held: &Held) -> Vec<u8> {
        let text = |number: u64| format!("{number:016x}");
        checked::render(&Line {
            format: FORMAT_VERSION,
            incarnation: self.incarnation.to_string(),
            index: text(held.index.0),
            founding: text(held.founding),
            first_index: text(held.first.map_or(0, |first| first.index.0)),
            first_hash: text(held.first.map_or(0, |first| first.hash)),
        })
    }

    fn parse(&self, bytes: &[u8]) -> Option<Held> {
        let line: Line = checked::parse(bytes, FORMAT_VERSION).ok()?;
        let number = |text: &str| u64::from_str_radix(text, 16).ok();
        let first = Fingerprint {
            index: Index(number(&line.first_index)?),
            hash: number(&line.first_hash)?,
        };
        (line.incarnation == self.incarnation.to_string()).then_some(Held {
            index: Index(number(&line.index)?),
            founding: number(&line.founding)?,
            first: (first.index > Index(0)).then_some(first),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a record is read back by its own member only, replaces any content, and is never absent because of an error.
    #[test]
    fn stored_and_loaded() {
        let root = tempfile::tempdir().expect("a directory");
        let [own, other] =
            [1, 2].map(|id| HeldFile::beside(&root.path().join("checkpoints"), Incarnation(id)));
        assert_eq!(own.load().expect("readable"), Held::default());
        let held = Held {
            index: Index(9),
            founding: u64::MAX,
            first: Some(Fingerprint {
                index: Index(2),
                hash: 5,
            }),
        };
        std::fs::write(&own.path, [7; 4_096]).expect("written");
        own.store(&held).expect("stored");
        assert_eq!(own.load().expect("readable"), held);
        assert_eq!(other.load().expect("readable"), Held::default());
        assert_eq!(own.render(&held).len(), own.render(&Held::default()).len());
        std::fs::remove_file(&own.path).expect("removed");
        std::fs::create_dir(&own.path).expect("made");
        assert!(own.load().is_err());
    }
}
