//! The private file with the plan of a running undo. It lets a repeat finish after the cluster has compacted the old values.
//!
//! ```text
//! | magic | number of finished entries, 8 bytes | a record with the plan's revision | one for each entry | one without a key |
//! ```

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read as _, Seek as _, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{SHA256, digest};
use kontiki_client::shell::quote_path;
use kontiki_datadir::directory::rename_durably;
use kontiki_datadir::private;
use tempfile::TempPath;

use super::plan::Entry;
use crate::history::spool::{read_record, write_record};
use crate::terminal::failure::{Failure, Outcome};

const MAGIC: [u8; 16] = *b"kontiki-undo-1\n\0";

/// File that is being written. It is removed unless it is published.
pub(super) struct Draft {
    out: BufWriter<File>,
    temporary: TempPath,
    path: PathBuf,
}

pub(super) struct PlanFile {
    file: File,
    pub(super) path: PathBuf,
}

/// Returns the name of the file for the undo that `identity` describes.
pub(super) fn name(identity: &str) -> String {
    let id = digest(&SHA256, identity.as_bytes());
    let id = id.as_ref().first_chunk().expect("a digest has 32 bytes");
    format!("kontiki-undo-{:016x}", u64::from_be_bytes(*id))
}

impl Draft {
    /// `revision` is that of the cluster when the plan reads it.
    pub(super) fn create(path: &Path, revision: i64) -> Outcome<Draft> {
        let create = || {
            let temporary = std::path::absolute(path.with_extension("part"))?;
            remove(&temporary)?;
            let mut out = BufWriter::new(private::create_new(&temporary)?);
            let temporary = TempPath::try_from_path(temporary)?;
            out.write_all(&[&MAGIC[..], &0_u64.to_le_bytes()].concat())?;
            write_record(&mut out, &revision)?;
            let path = path.to_owned();
            Ok(Draft {
                out,
                temporary,
                path,
            })
        };
        create().map_err(write_error(path))
    }

    pub(super) fn push(&mut self, entry: &Entry) -> Outcome {
        write_record(&mut self.out, entry).map_err(write_error(&self.path))
    }

    /// Makes the file durable, in place of that of an earlier attempt.
    pub(super) fn publish(mut self) -> Outcome<PlanFile> {
        self.push(&Entry::default())?;
        let publish = || {
            let file = self.out.into_inner()?;
            file.sync_all()?;
            rename_durably(&self.temporary, &self.path).map(|()| file)
        };
        let file = publish().map_err(write_error(&self.path))?;
        Ok(PlanFile {
            file,
            path: self.path,
        })
    }
}

impl PlanFile {
    /// Returns the file of an earlier attempt, if there is one.
    pub(super) fn open(path: &Path) -> Outcome<Option<PlanFile>> {
        if !path.exists() {
            return Ok(None);
        }
        let file = File::open(path).map_err(read_error(path))?;
        // Otherwise any user who may write to the directory could choose the writes.
        if file.metadata().map_err(read_error(path))?.uid() != rustix::process::geteuid().as_raw() {
            return Err(read_error(path)(io::Error::other(
                "it belongs to another user",
            )));
        }
        let path = path.to_owned();
        Ok(Some(PlanFile { file, path }))
    }

    /// Returns the cluster's revision at the time of the plan.
    pub(super) fn revision(&self) -> Outcome<i64> {
        Ok(self.read_head()?.2)
    }

    /// Returns the rest of the file, the number of finished entries, and the revision.
    fn read_head(&self) -> Outcome<(BufReader<&File>, u64, i64)> {
        let (mut input, mut magic, mut finished) =
            (BufReader::new(&self.file), [0; MAGIC.len()], [0; 8]);
        let read = || {
            input.rewind()?;
            input.read_exact(&mut magic)?;
            input.read_exact(&mut finished)?;
            if magic != MAGIC {
                return Err(io::Error::other("unknown format"));
            }
            let revision = read_record(&mut input)?;
            Ok((input, u64::from_le_bytes(finished), revision))
        };
        read().map_err(read_error(&self.path))
    }

    /// Returns all entries. The finished ones stay, because a key that is wrong again has changed since.
    pub(super) fn entries(&self) -> Outcome<impl Iterator<Item = Outcome<Entry>>> {
        let (mut input, finished, _) = self.read_head()?;
        let entries = (0_u64..).map_while(move |index| match read_record::<Entry>(&mut input) {
            Ok(entry) if entry.key.is_empty() => None,
            Ok(mut entry) => {
                entry.stays |= index < finished;
                Some(Ok(entry))
            }
            Err(error) => Some(Err(read_error(&self.path)(error))),
        });
        Ok(entries.fuse())
    }

    /// Notes that the first `count` entries need no further write.
    pub(super) fn note_finished(&self, count: u64) -> Outcome {
        let written = self
            .file
            .write_all_at(&count.to_le_bytes(), MAGIC.len() as u64);
        written.map_err(write_error(&self.path))
    }

    pub(super) fn remove(self) -> Outcome {
        remove(&self.path).map_err(|error| {
            Failure::error(format!(
                "the undo is finished, but cannot remove {}: {error}",
                quote_path(&self.path)
            ))
        })
    }
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn write_error(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| {
        Failure::error(format!(
            "cannot save the old values in {}: {error}. Pass --work-dir with a writable directory that has room",
            quote_path(path)
        ))
    }
}

fn read_error(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| {
        Failure::error(format!(
            "cannot use the old values in {}: {error}. Move the file away to read them from their source again",
            quote_path(path)
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a file that is cut or changed anywhere is rejected, or at worst lets its keys stay.
    #[test]
    fn damage_causes_no_write() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(name(""));
        let entries = ["a", "b"].map(|key| Entry::new(key.into(), None));
        let mut draft = Draft::create(&path, 7).unwrap();
        entries.iter().for_each(|entry| draft.push(entry).unwrap());
        draft.publish().unwrap();
        let whole = fs::read(&path).unwrap();
        let read = |bytes: &[u8]| {
            fs::write(&path, bytes).unwrap();
            PlanFile::open(&path)?
                .unwrap()
                .entries()?
                .collect::<Outcome<Vec<_>>>()
        };
        assert_eq!(read(&whole).unwrap(), entries);
        for at in 0..whole.len() {
            assert!(read(&whole[..at]).is_err(), "{at}");
            let mut changed = whole.clone();
            changed[at] ^= 0x80;
            let is_harmless =
                |found: Vec<Entry>| found.len() == 2 && found.iter().all(|entry| entry.stays);
            assert!(read(&changed).map_or(true, is_harmless), "{at}");
        }
    }
}
