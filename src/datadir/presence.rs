//! The check that the directories and files of a running member are still at their paths.
//!
//! Open files keep working after their deletion or a lazy unmount, so nothing else notices before the next log segment.
//! Runs on background threads, periodically and after each deletion in these directories. Deleted files must never end
//! the process, whose memory may hold the last copy of the data.
//!
//! A checkpoint replaces a lost [`NeededFile`], so the shard is told, and keeps accepting writes. Such a file counts as
//! deleted only while checkpoints fail.

use std::cmp::Reverse;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use kontiki_engine::base::limits::SEGMENT_SIZE_BYTES;
use kontiki_engine::base::{Index, ShardId};
use kontiki_engine::checkpoint::{CheckpointId, Source};
use kontiki_engine::wal::SegmentSequence;
use kontiki_host::absence::{Absence, METRIC};
use kontiki_host::clock::pause;
use kontiki_runtime::io::background::spawn_background;
use kontiki_runtime::io::mailbox::Sender;
use kontiki_runtime::io::meters::gauges;
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use rustix::fs::{AtFlags, statat};
use rustix::io::Errno;

use super::directory::{DataDirectory, DirectoryError, failed, leads_to};
use super::identity;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Directories of this process's member, once they are watched.
static WATCHED: OnceLock<Presence> = OnceLock::new();
/// Held during a check, so that an older result never replaces a newer one.
static CHECKING: Mutex<()> = Mutex::new(());
static IS_DELETED: AtomicBool = AtomicBool::new(false);

/// A sealed segment or the last checkpoint of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NeededFile {
    Segment(SegmentSequence),
    Checkpoint { index: Index, size_bytes: u64 },
}

impl NeededFile {
    fn is_segment(self) -> bool {
        matches!(self, NeededFile::Segment(_))
    }
}

/// Sends the lost files of a shard to `losses` from now on.
pub fn subscribe(shard: ShardId, losses: Sender<NeededFile>) {
    if let Some(shard) = find_shard(|watched| watched.id == shard) {
        lock(&shard.needs).losses = Some(losses);
    }
}

/// Sets the files that a restart of a shard needs. The shard must call this before it removes one. Does not block.
pub fn watch_files(shard: ShardId, files: Vec<NeededFile>) {
    if let Some(shard) = find_shard(|watched| watched.id == shard) {
        let mut needs = lock(&shard.needs);
        needs.files = files;
        // A new checkpoint may have the name of a lost one, and be lost again.
        needs.reported.retain(|file| file.is_segment());
    }
}

/// Notes the outcome of a checkpoint in `directory`. Call it before the shard learns that outcome.
pub(super) fn note_checkpoint(directory: &Path, has_failed: bool) {
    if let Some(shard) = find_shard(|watched| watched.checkpoints.path == directory)
        && shard
            .has_checkpoint_failed
            .swap(has_failed, Ordering::Relaxed)
            != has_failed
    {
        check();
    }
}

/// Returns whether the directory for checkpoints that the member has opened at this path is deleted.
pub(super) fn is_directory_deleted(directory: &Path) -> bool {
    let shard = find_shard(|watched| watched.checkpoints.path == directory);
    let own = shard.and_then(|shard| shard.checkpoints.handle.metadata().ok());
    own.is_some_and(|own| own.nlink() == 0)
}

fn find_shard(is_wanted: impl Fn(&&WatchedShard) -> bool) -> Option<&'static WatchedShard> {
    WATCHED.get()?.shards.iter().find(is_wanted)
}

/// Returns whether the last check has found deleted files. Does not block.
#[inline]
pub fn is_deleted() -> bool {
    IS_DELETED.load(Ordering::Relaxed)
}

/// Checks for deleted files now. A thread that has failed to use a path then retries, instead of ending the process.
pub fn check_deleted() -> bool {
    check();
    is_deleted()
}

/// Watches the segment that takes the commits of its log from now on. Does not wait for a check in progress.
pub(super) fn watch_segment(path: &Path, file: &File) {
    if let Some(presence) = WATCHED.get() {
        presence.watch_segment(path, file);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the worst absence, with its first directory.
fn check() -> Option<(Absence, &'static Path)> {
    let _checking = lock(&CHECKING);
    let worst = WATCHED.get()?.worst();
    IS_DELETED.store(
        matches!(worst, Some((Absence::Deleted, _))),
        Ordering::Relaxed,
    );
    worst
}

/// Open handles of the data directory, and of the log and the checkpoints of each shard.
pub struct Presence {
    data: Watched,
    shards: Vec<WatchedShard>,
}

impl Presence {
    pub fn open(
        directory: &DataDirectory,
        shards: impl Iterator<Item = ShardId>,
    ) -> Result<Presence, DirectoryError> {
        let open = |shard| {
            Ok(WatchedShard {
                id: shard,
                log: Watched::open(directory.log_path(shard))?,
                checkpoints: Watched::open(directory.checkpoint_path(shard))?,
                segment: Mutex::default(),
                needs: Mutex::default(),
                has_checkpoint_failed: AtomicBool::new(false),
            })
        };
        Ok(Presence {
            data: Watched::open(directory.path().into())?,
            shards: shards.map(open).collect::<Result<_, DirectoryError>>()?,
        })
    }

    /// Starts the thread that reports each change in the log and in [`METRIC`].
    pub fn watch(self) -> io::Result<()> {
        let help = "1 while a directory of the running member is not at its path.";
        let gauge = gauges(METRIC, help, &["reason"]);
        let series =
            Absence::ALL.map(|absence| (absence, gauge.with_label_values(&[absence.name()])));
        let mut reported = None;
        // A user may have no inotify instance left.
        let deletions = self.deletions().ok();
        assert!(WATCHED.set(self).is_ok(), "a process has one member");
        if let Some(deletions) = deletions {
            spawn_background("deletions", move || check_after(&deletions))?;
        }
        let report = move || {
            loop {
                pause(CHECK_INTERVAL);
                let worst = check();
                let found = worst.map(|(absence, _)| absence);
                match worst {
                    _ if found == reported => continue,
                    Some((absence, path)) => tracing::error!(
                        "{}: the member cannot start again, because {}. {}",
                        path.display(),
                        absence.fact(),
                        absence.remedy()
                    ),
                    None => tracing::info!("the member's data is complete again, and at its paths"),
                }
                for (absence, gauge) in &series {
                    gauge.set((found == Some(*absence)).into());
                }
                reported = found;
            }
        };
        spawn_background("presence", report).map(drop)
    }

    fn watch_segment(&self, path: &Path, file: &File) {
        let is_owner = |shard: &&WatchedShard| path.parent() == Some(&shard.log.path);
        if let Some(shard) = self.shards.iter().find(is_owner) {
            let size_bytes = file.metadata().map_or(0, |found| found.len());
            let segment = file
                .try_clone()
                .ok()
                .map(|file| Arc::new((file, size_bytes)));
            let _closed_without_the_lock = std::mem::replace(&mut *lock(&shard.segment), segment);
        }
    }

    /// Returns a descriptor that is readable after a file is deleted, moved or truncated in one of the directories.
    fn deletions(&self) -> io::Result<OwnedFd> {
        let events = inotify::init(CreateFlags::CLOEXEC)?;
        let of_shards = self.shards.iter().flat_map(|it| [&it.log, &it.checkpoints]);
        for one in std::iter::once(&self.data).chain(of_shards) {
            // A truncation shows when its file is closed. `MODIFY` would wake the thread for each commit.
            let flags = WatchFlags::DELETE | WatchFlags::MOVED_FROM | WatchFlags::CLOSE_WRITE;
            inotify::add_watch(&events, &one.path, flags)?;
        }
        Ok(events)
    }

    /// Returns the worst absence, with its first directory.
    fn worst(&self) -> Option<(Absence, &Path)> {
        let data = self.data.absence(|| !identity::exists(&self.data.path));
        let all = std::iter::once(data).chain(self.shards.iter().flat_map(WatchedShard::absences));
        all.flatten().min_by_key(|(absence, _)| Reverse(*absence))
    }
}

/// Checks after each deletion, so that writes stop before the next periodic check.
fn check_after(deletions: &OwnedFd) {
    let await_some = || rustix::io::read(deletions, &mut [0; 4_096]);
    while rustix::io::retry_on_intr(await_some).is_ok() {
        check();
    }
}

struct WatchedShard {
    id: ShardId,
    log: Watched,
    checkpoints: Watched,
    /// The segment that takes commits, with its size, once the log is open. No file call is made under this lock.
    segment: Mutex<Option<Arc<(File, u64)>>>,
    /// No file call is made under this lock, because the shard's core takes it.
    needs: Mutex<Needs>,
    /// Whether the last attempt to write a checkpoint has failed.
    has_checkpoint_failed: AtomicBool,
}

#[derive(Default)]
struct Needs {
    files: Vec<NeededFile>,
    /// Files whose loss the shard knows of.
    reported: Vec<NeededFile>,
    losses: Option<Sender<NeededFile>>,
}

impl WatchedShard {
    fn absences(&self) -> [Option<(Absence, &Path)>; 2] {
        let lost = self.report_losses();
        let has_failed = self.has_checkpoint_failed.load(Ordering::Relaxed);
        let is_final = |in_log| has_failed && lost.iter().any(|file| file.is_segment() == in_log);
        [
            self.log
                .absence(|| self.has_lost_segment() || is_final(true)),
            self.checkpoints.absence(|| is_final(false)),
        ]
    }

    fn segment(&self) -> Option<Arc<(File, u64)>> {
        lock(&self.segment).clone()
    }

    fn has_lost_segment(&self) -> bool {
        self.segment().is_some_and(|segment| {
            let (file, size_bytes) = &*segment;
            // Meanwhile the log may have moved on, and deleted this segment itself.
            file.metadata()
                .is_ok_and(|found| found.nlink() == 0 || found.len() < *size_bytes)
                && self
                    .segment()
                    .is_some_and(|now| Arc::ptr_eq(&now, &segment))
        })
    }

    /// Returns the needed files that are missing or truncated, and sends each to the shard once.
    fn report_losses(&self) -> Vec<NeededFile> {
        let mut lost = lock(&self.needs).files.clone();
        lost.retain(|file| self.has_lost(*file));
        let (mut needs, mut sent) = (lock(&self.needs), Vec::new());
        // Meanwhile the shard may have recycled a file.
        lost.retain(|file| needs.files.contains(file));
        needs.reported.retain(|file| lost.contains(file));
        for &file in &lost {
            if !needs.reported.contains(&file)
                && needs
                    .losses
                    .as_ref()
                    .is_some_and(|to| to.send(file).is_ok())
            {
                needs.reported.push(file);
                sent.push(file);
            }
        }
        drop(needs);
        for file in sent {
            let (directory, [.., name]) = self.place(file);
            tracing::warn!(
                "{}: the file was deleted or truncated, and a restart needs it. Keep the member running until it has \
                 written a checkpoint that replaces the file",
                directory.path.join(name).display()
            );
        }
        lost
    }

    fn has_lost(&self, file: NeededFile) -> bool {
        let (directory, names) = self.place(file);
        let size_bytes_min = match file {
            NeededFile::Segment(_) => SEGMENT_SIZE_BYTES,
            NeededFile::Checkpoint { size_bytes, .. } => size_bytes,
        };
        // By the handle, so that the files of a renamed directory are found.
        names.iter().all(
            |name| match statat(&directory.handle, name, AtFlags::empty()) {
                Ok(found) => found.st_size.unsigned_abs() < size_bytes_min,
                Err(error) => error == Errno::NOENT,
            },
        )
    }

    /// Returns the directory of a file, and its first and last name. A received checkpoint is renamed once.
    fn place(&self, file: NeededFile) -> (&Watched, [String; 2]) {
        match file {
            NeededFile::Segment(sequence) => (&self.log, [(); 2].map(|()| sequence.file_name())),
            NeededFile::Checkpoint { index, .. } => {
                let name = |source| CheckpointId::file_name(index, source);
                (&self.checkpoints, [Source::Member, Source::Log].map(name))
            }
        }
    }
}

struct Watched {
    path: PathBuf,
    handle: File,
}

impl Watched {
    fn open(path: PathBuf) -> Result<Watched, DirectoryError> {
        let handle =
            File::open(&path).map_err(|source| failed(&path, "open the directory", source))?;
        Ok(Watched { path, handle })
    }

    /// `is_emptied` tells whether the directory, which is at its path, lacks a file that it must have.
    fn absence(&self, is_emptied: impl FnOnce() -> bool) -> Option<(Absence, &Path)> {
        let absence = match self.handle.metadata() {
            Ok(own) if leads_to(&self.path, &own) => is_emptied().then_some(Absence::Deleted)?,
            Ok(own) if own.nlink() == 0 => Absence::Deleted,
            Ok(own) if self.present_path().is_ok_and(|now| leads_to(&now, &own)) => {
                Absence::Renamed
            }
            _ => Absence::Inaccessible,
        };
        Some((absence, &self.path))
    }

    /// Returns the path that the kernel knows for the handle.
    fn present_path(&self) -> io::Result<PathBuf> {
        fs::read_link(format!("/proc/self/fd/{}", self.handle.as_raw_fd()))
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Runs each script beside the directories `data` and `log`, and compares the worst absence after it.
    #[track_caller]
    fn check(steps: &[(&str, &str)]) {
        let root = tempfile::tempdir().unwrap();
        let directory = DataDirectory::open(&root.path().join("data")).unwrap();
        let directory = directory
            .with_wal_dir(Some(&root.path().join("log")))
            .unwrap();
        let shards = [ShardId(0), ShardId(1)];
        for shard in shards {
            directory.log_directory(shard).unwrap();
            directory.checkpoint_directory(shard).unwrap();
        }
        fs::write(directory.path().join(identity::FILE), "").unwrap();
        let presence = Presence::open(&directory, shards.into_iter()).unwrap();
        for shard in shards {
            let [active, spare] =
                ["1.wal", "2.wal"].map(|name| directory.log_path(shard).join(name));
            fs::write(&active, "commits").unwrap();
            presence.watch_segment(&active, &File::open(&active).unwrap());
            fs::write(spare, "").unwrap();
        }
        for (script, expected) in steps {
            let status = Command::new("sh")
                .args(["-ec", script])
                .current_dir(&root)
                .status();
            assert!(status.unwrap().success(), "{script}");
            let found = presence.worst().map(|(absence, path)| {
                format!(
                    "{} {}",
                    absence.name(),
                    path.strip_prefix(&root).unwrap().display()
                )
            });
            assert_eq!(found.unwrap_or_default(), *expected, "{script}");
        }
    }

    /// Goal: a directory that has only moved never counts as deleted, and its return ends the report.
    #[test]
    fn renamed_directory_is_intact() {
        check(&[
            ("true", ""),
            ("mv data other", "renamed data"),
            ("cp -a other data", "renamed data"),
            ("rm -r data; ln -s other data", ""),
            ("mv log/shard-0/wal/*.wal .", ""),
            ("mv log/shard-1 moved", "renamed log/shard-1/wal"),
        ]);
    }

    /// Goal: each way to delete the data is noticed, and new files in its place do not hide it.
    #[test]
    fn deletions_are_noticed() {
        check(&[("cp -a data copy; rm -r data; mv copy data", "deleted data")]);
        check(&[
            ("rm data/identity", "deleted data"),
            ("touch data/identity", ""),
        ]);
        check(&[(": > log/shard-0/wal/1.wal", "deleted log/shard-0/wal")]);
        check(&[(
            "mv data other; rm -r other/shard-1",
            "deleted data/shard-1/checkpoints",
        )]);
        check(&[
            ("cp -a log/shard-1/wal copy", ""),
            ("rm log/shard-1/wal/1.wal", "deleted log/shard-1/wal"),
            ("cp copy/* log/shard-1/wal", "deleted log/shard-1/wal"),
        ]);
    }
}
