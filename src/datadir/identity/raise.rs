//! Raises the format of a running member's identity, so that older versions refuse its directory.
//!
//! The copy is written first. So a raised identity file implies a raised copy, and no version repairs the file to an older
//! format. After a crash between the two, the file still has the old format, and nothing of the new level is stored.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use kontiki_engine::base::FeatureLevel;

use super::{COPY, FILE, Identity, render};
use crate::directory::{DataDirectory, DirectoryError, exists, failed, replace_file};

/// Identity file and its copy. The shards of a member share them.
#[derive(Debug)]
pub struct IdentityFiles {
    directory: PathBuf,
    /// Content of both files. Only background threads lock it.
    stored: Mutex<Identity>,
}

impl IdentityFiles {
    #[must_use]
    pub fn new(directory: &DataDirectory, stored: Identity) -> IdentityFiles {
        IdentityFiles {
            directory: directory.path().to_owned(),
            stored: Mutex::new(stored),
        }
    }

    /// Makes both files allow `level`, durably. Blocks, so it must not run on a core.
    pub fn raise(&self, level: FeatureLevel) -> Result<(), DirectoryError> {
        let mut stored = self.stored.lock().expect("a panic ends the process");
        if stored.level >= level {
            return Ok(());
        }
        // A new identity would hide that the member's files were deleted.
        if !super::exists(&self.directory) {
            let (path, source) = (self.directory.join(FILE), std::io::ErrorKind::NotFound);
            return Err(failed(&path, "replace the file", source.into()));
        }
        let raised = Identity {
            level,
            ..stored.clone()
        };
        let bytes = render(&raised);
        for name in [COPY, FILE] {
            let path = self.directory.join(name);
            match replace_file(&path, &bytes) {
                // A full disk may have had no room for a copy at the start either.
                Err(error) if error.is_out_of_space() && name == COPY && !exists(&path)? => {}
                Err(error) if error.is_out_of_space() && exists(&path)? => {
                    overwrite(&path, &bytes)?
                }
                replaced => replaced?,
            }
        }
        *stored = raised;
        Ok(())
    }
}

/// Writes a file in place, which needs no free block. Otherwise a full disk would stop the log, and with it the deletions
/// that make room. If a crash tears the file, the next start repairs it from the other one.
fn overwrite(path: &Path, bytes: &[u8]) -> Result<(), DirectoryError> {
    let write = || {
        let file = OpenOptions::new().write(true).open(path)?;
        file.write_all_at(bytes, 0)?;
        file.set_len(bytes.len() as u64)?;
        file.sync_all()
    };
    write().map_err(|source| failed(path, "write the file", source))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::super::tests::identity;
    use super::super::{Line, keep_copy, load, restore_from_copy, store, store_owner};
    use super::*;
    use crate::checked;

    /// Format at the oldest feature level.
    const OLD_FORMAT: u32 = 6;

    fn member() -> (tempfile::TempDir, DataDirectory, IdentityFiles) {
        let root = tempfile::tempdir().expect("a directory");
        let directory = DataDirectory::open(root.path()).expect("opened");
        let identity = identity();
        store_owner(root.path(), identity.incarnation).expect("written");
        store(&directory, &identity).expect("written");
        keep_copy(&directory, &identity).expect("written");
        let files = IdentityFiles::new(&directory, identity);
        (root, directory, files)
    }

    /// Returns whether the file, and its copy, have the old format.
    fn is_old(directory: &DataDirectory) -> [bool; 2] {
        [FILE, COPY].map(|name| {
            let bytes = fs::read(directory.path().join(name)).expect("a file");
            checked::parse::<Line>(&bytes, OLD_FORMAT).is_ok()
        })
    }

    /// Goal: both files change with the first new level, in nothing but their format, and a repair keeps that format.
    #[test]
    fn raises_both_files() {
        let (root, directory, files) = member();
        let mut expected = load(&directory).expect("readable").expect("a member");
        files.raise(FeatureLevel::OLDEST).expect("nothing to do");
        assert_eq!(is_old(&directory), [true, true]);
        files.raise(FeatureLevel::NEWEST).expect("raised");
        assert_eq!(is_old(&directory), [false, false]);
        fs::write(root.path().join(FILE), "damage").expect("written");
        restore_from_copy(&directory, root.path()).expect("repaired");
        expected.level = FeatureLevel::NEWEST;
        assert_eq!(load(&directory).expect("readable"), Some(expected));
    }

    /// Goal: if the copy cannot be written, the file keeps the old format, so the next start raises both again.
    #[test]
    fn copy_is_raised_first() {
        let (root, directory, files) = member();
        let copy = root.path().join(COPY);
        fs::remove_file(&copy).expect("removed");
        fs::create_dir(&copy).expect("created");
        files.raise(FeatureLevel::NEWEST).expect_err("a directory");
        let stored = load(&directory).expect("readable").expect("a member");
        assert_eq!(stored.level, FeatureLevel::OLDEST);
    }

    /// Goal: after a crash between the two files, a start finds the old level.
    #[test]
    fn crash_between_the_files() {
        let (root, directory, files) = member();
        let old = load(&directory).expect("readable").expect("a member");
        files.raise(FeatureLevel::NEWEST).expect("raised");
        store(&directory, &old).expect("written");
        restore_from_copy(&directory, root.path()).expect("nothing to repair");
        assert_eq!(load(&directory).expect("readable"), Some(old));
    }

    /// Goal: a deleted identity is not written again.
    #[test]
    fn deleted_files_stay_deleted() {
        let (root, _directory, files) = member();
        for name in [FILE, COPY] {
            fs::remove_file(root.path().join(name)).expect("removed");
        }
        files.raise(FeatureLevel::NEWEST).expect_err("no files");
        assert!(!super::super::exists(root.path()));
    }
}
