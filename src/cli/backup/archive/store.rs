//! The place of an archive's objects: a directory or a bucket. Also the claim that keeps a second backup process out.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kontiki_client::{Retry, now};
use kontiki_datadir::directory::{DirectoryError, is_same_file, lock_file, rename_durably};
use kontiki_datadir::paced_writer::PacedWriter;
use kontiki_datadir::private;
use kontiki_engine::base::checksum::Crc32c;
use kontiki_runtime::io::random::random_u64;
use rustix::fs::FlockOperation;

use super::bucket::{Bucket, BucketFlags, RETRY_TIME_MAX};
use super::{ArchiveError, Name, Result, file_error};
use crate::terminal::output::say;

/// Largest object: a segment that ends with the largest revision.
pub(super) const OBJECT_BYTES_MAX: u64 = 1 << 30;
/// File that a backup process locks, or object that it keeps changing.
pub(super) const CLAIM: &str = "follower.lock";
/// Time between two calls of [`Claim::renew`].
pub(crate) const RENEWAL_INTERVAL: Duration = Duration::from_secs(3);
/// Time without a renewal after which the claim of a bucket is free.
const CLAIM_TIME: Duration = Duration::from_secs(12);
const CLAIM_LOOK_INTERVAL: Duration = Duration::from_millis(500);
const TEMPORARY: &str = ".tmp";

pub(crate) enum Store {
    Directory(PathBuf),
    Bucket(Box<Bucket>),
}

/// Checksum of what a listing says about an object. It changes when the object is written.
pub(crate) type Stamp = u32;
/// Receiver of the names of a listing. A stamp is computed on request, because a file needs a system call for it.
pub(super) type Visitor<'a> = dyn FnMut(&str, &dyn Fn() -> Stamp) + 'a;

/// Right to write to an archive. In a bucket, two backup processes may both hold it until their next renewals. That does no
/// harm: the name of a segment says what it has, and a restore accepts segments that overlap.
pub(crate) enum Claim<'a> {
    Directory {
        directory: &'a Path,
        /// File system of the directory at the start.
        device: u64,
        lock: Option<File>,
    },
    Bucket {
        store: &'a Store,
        /// Begin of the object's content. A counter follows.
        id: String,
        renewal_count: u64,
    },
}

impl Store {
    pub(super) fn new(target: &Path, flags: &BucketFlags) -> Result<Store> {
        // The lossy form of a URL that is not UTF-8 is rejected, and must not name a directory.
        Ok(match target.to_string_lossy() {
            url if url.contains("://") => Store::Bucket(Box::new(Bucket::new(&url, flags)?)),
            _ => Store::Directory(target.to_owned()),
        })
    }

    pub(super) fn get(&self, name: &str) -> Result<Option<Vec<u8>>> {
        let path = match self {
            Store::Bucket(bucket) => return Ok(bucket.get(name)?),
            Store::Directory(directory) => directory.join(name),
        };
        let mut bytes = Vec::new();
        match File::open(&path).and_then(|file| file.take(OBJECT_BYTES_MAX).read_to_end(&mut bytes))
        {
            Ok(_) => Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(file_error(&path)(error)),
        }
    }

    /// Stores an object durably, and whole or not at all.
    pub(super) fn put(&self, name: &str, bytes: &[u8]) -> Result<()> {
        // These change every few seconds, also in a quiet cluster.
        let is_periodic = name == CLAIM || matches!(Name::parse(name), Some(Name::Head { .. }));
        let directory = match self {
            Store::Bucket(bucket) if is_periodic => return Ok(bucket.replace(name, bytes)?),
            Store::Bucket(bucket) => return Ok(bucket.put(name, bytes).map(drop)?),
            Store::Directory(directory) => directory,
        };
        let temporary = directory.join(format!("{name}{TEMPORARY}"));
        let write = || {
            let file = private::create(&temporary)?;
            PacedWriter::new(&file).write_all(bytes)?;
            file.sync_all()?;
            rename_durably(&temporary, &directory.join(name))
        };
        // Frees the space on a full disk. Ignore errors: the next start removes the file.
        let written = write().inspect_err(|_| drop(fs::remove_file(&temporary)));
        written.map_err(file_error(directory))
    }

    pub(super) fn remove(&self, name: &str) -> Result<()> {
        let path = match self {
            Store::Bucket(bucket) => return Ok(bucket.remove(name)?),
            Store::Directory(directory) => directory.join(name),
        };
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(file_error(&path)(error)),
            _ => Ok(()),
        }
    }

    /// Tries to remove objects with one request. Returns false if any may be left.
    pub(super) fn remove_batch(&self, names: &[String]) -> bool {
        matches!(self, Store::Bucket(bucket) if bucket.remove_batch(names))
    }

    /// Calls `each` with the name of every object.
    pub(super) fn list(&self, each: &mut Visitor<'_>) -> Result<()> {
        let directory = match self {
            Store::Bucket(bucket) => return Ok(bucket.list(each)?),
            Store::Directory(directory) => directory,
        };
        for entry in directory.read_dir().map_err(file_error(directory))? {
            let entry = entry.map_err(file_error(directory))?;
            each(&entry.file_name().to_string_lossy(), &|| {
                let found = entry.path().metadata().ok();
                stamp(found.map(|found| (found.len(), found.ctime(), found.ctime_nsec())))
            });
        }
        Ok(())
    }

    pub(super) fn scratch_directory(&self) -> PathBuf {
        match self {
            Store::Directory(directory) => directory.clone(),
            Store::Bucket(_) => std::env::temp_dir(),
        }
    }

    pub(super) fn claim(&self, is_cancelled: impl Fn() -> bool) -> Result<Option<Claim<'_>>> {
        if let Store::Directory(directory) = self {
            return self.claim_directory(directory).map(Some);
        }
        let earlier = self.get(CLAIM)?;
        if let Some(other) = &earlier {
            let seconds = CLAIM_TIME.as_secs();
            say!(
                "the archive is claimed: waiting {seconds} s to see whether that backup process runs"
            );
            let mut retry = Retry::every(CLAIM_LOOK_INTERVAL).until(now() + CLAIM_TIME);
            while retry.wait() {
                match self.get(CLAIM)? {
                    _ if is_cancelled() => return Ok(None),
                    Some(renewed) if renewed != *other => return Err(ArchiveError::Taken),
                    Some(_) => {}
                    None => break,
                }
            }
        }
        let random = random_u64().map_err(file_error(Path::new(CLAIM)))?;
        let id = format!("{random:016x} ");
        let written = self.write_claim(&id, &is_cancelled, |found| {
            found == id.as_bytes() || earlier.as_deref() == Some(found)
        });
        if written.is_err() && is_cancelled() {
            return Ok(None);
        }
        written?;
        Ok(Some(Claim::Bucket {
            store: self,
            id,
            renewal_count: 0,
        }))
    }

    /// Reads the claim before each attempt, so that a retry does not overwrite that of another backup process.
    fn write_claim(
        &self,
        text: &str,
        is_cancelled: impl Fn() -> bool,
        may_replace: impl Fn(&[u8]) -> bool,
    ) -> Result<()> {
        let retry = Retry::every(CLAIM_LOOK_INTERVAL).until(now() + RETRY_TIME_MAX);
        retry.run(
            |error| {
                matches!(error, ArchiveError::Bucket(error) if error.is_retryable())
                    && !is_cancelled()
            },
            || match self.get(CLAIM)? {
                Some(found) if !may_replace(&found) => Err(ArchiveError::Taken),
                _ => self.put(CLAIM, text.as_bytes()),
            },
        )
    }

    /// Also removes the temporary files of a killed backup process.
    fn claim_directory<'a>(&self, directory: &'a Path) -> Result<Claim<'a>> {
        let lock = Some(lock_directory(directory)?);
        let mut abandoned = Vec::new();
        self.list(&mut |name, _| {
            let object = name.strip_suffix(TEMPORARY).and_then(Name::parse);
            abandoned.extend(object.map(|_| name.to_owned()));
        })?;
        abandoned.iter().try_for_each(|name| self.remove(name))?;
        Ok(Claim::Directory {
            directory,
            device: directory.metadata().map_err(file_error(directory))?.dev(),
            lock,
        })
    }
}

impl Claim<'_> {
    /// An error that is not transient must end the backup process.
    pub(crate) fn renew(&mut self, is_cancelled: impl Fn() -> bool) -> Result<()> {
        let (store, id, renewal_count) = match self {
            Claim::Directory {
                directory,
                device,
                lock,
            } => return renew_lock(directory, *device, lock),
            Claim::Bucket {
                store,
                id,
                renewal_count,
            } => (*store, id, renewal_count),
        };
        *renewal_count += 1;
        let renewed = store.write_claim(&format!("{id}{renewal_count}\n"), is_cancelled, |found| {
            found.starts_with(id.as_bytes())
        });
        match (renewed, store) {
            (Err(ArchiveError::Bucket(error)), Store::Bucket(bucket))
                if bucket.has_stale_secret(&error) =>
            {
                Err(ArchiveError::StaleSecret(Box::new(error)))
            }
            (renewed, _) => renewed,
        }
    }

    /// Lets the next backup process start at once.
    pub(crate) fn release(self) -> Result<()> {
        match self {
            Claim::Bucket { store, id, .. }
                if store
                    .get(CLAIM)?
                    .is_some_and(|found| found.starts_with(id.as_bytes())) =>
            {
                store.remove(CLAIM)
            }
            _ => Ok(()),
        }
    }
}

pub(super) fn stamp(facts: impl std::fmt::Debug) -> Stamp {
    let mut sum = Crc32c::new();
    sum.update(format!("{facts:?}").as_bytes());
    sum.finish()
}

/// Creates the directory if it is missing, and locks the file of its claim.
fn lock_directory(directory: &Path) -> Result<File> {
    let path = directory.join(CLAIM);
    let lock = private::create_dir_all(directory)
        .and_then(|()| private::open(&path))
        .map_err(file_error(directory))?;
    let operation = FlockOperation::NonBlockingLockExclusive;
    match lock_file(&lock, operation, directory, &path) {
        Ok(()) => Ok(lock),
        Err(DirectoryError::Locked { .. }) => Err(ArchiveError::Taken),
        Err(error) => Err(file_error(&path)(io::Error::other(error))),
    }
}

/// Locks the directory again if its file was removed. Must not create an archive beneath a missing mount.
fn renew_lock(directory: &Path, device: u64, lock: &mut Option<File>) -> Result<()> {
    let held = lock.as_ref().and_then(|lock| lock.metadata().ok());
    match directory.join(CLAIM).metadata() {
        Ok(found) if held.is_some_and(|held| is_same_file(&found, &held)) => return Ok(()),
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(file_error(directory)(error));
        }
        _ => *lock = None,
    }
    let absolute = std::path::absolute(directory).map_err(file_error(directory))?;
    let nearest = absolute.ancestors().find_map(|path| path.metadata().ok());
    if nearest.is_none_or(|found| found.dev() != device) {
        return Err(ArchiveError::Unmounted(directory.to_owned()));
    }
    *lock = Some(lock_directory(directory)?);
    Ok(())
}
