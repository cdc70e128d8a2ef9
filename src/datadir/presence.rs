//! The check that the directories of a running member are still at their paths.
//!
//! Open files keep working after their deletion or a lazy unmount, so nothing else notices before the next log segment.
//! Runs on background threads, periodically and after each deletion in these directories. Deleted files must never end
//! the process, whose memory may hold the last copy of the data.

use std::cell::Cell;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kontiki_client::advice::absence::{Absence, METRIC};
use kontiki_engine::base::ShardId;
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};

use super::checkpoint::checkpoints_in;
use super::directory::{DataDirectory, DirectoryError, failed, leads_to};
use super::identity;
use kontiki_client::clock::pause;
use kontiki_runtime::io::background::spawn_background;
use kontiki_runtime::io::meters::gauges;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Directories of this process's member, once they are watched.
static WATCHED: Mutex<Presence> = Mutex::new(Presence(Vec::new()));
static IS_DELETED: AtomicBool = AtomicBool::new(false);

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

/// Watches the segment that takes the commits of its log from now on.
pub(super) fn watch_segment(path: &Path, file: &File) {
    watched().watch_segment(path, file);
}

fn watched() -> MutexGuard<'static, Presence> {
    WATCHED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the worst absence, with its first directory.
fn check() -> Option<(Absence, PathBuf)> {
    let presence = watched();
    let worst = presence.worst();
    IS_DELETED.store(
        matches!(worst, Some((Absence::Deleted, _))),
        Ordering::Relaxed,
    );
    worst.map(|(absence, path)| (absence, path.to_owned()))
}

/// Open handles of the data directory, and of the log and the checkpoints of each shard.
pub struct Presence(Vec<Watched>);

impl Presence {
    pub fn open(
        directory: &DataDirectory,
        shards: impl Iterator<Item = ShardId>,
    ) -> Result<Presence, DirectoryError> {
        let mut all = vec![Watched::open(directory.path().into(), Content::Identity)?];
        for shard in shards {
            all.push(Watched::open(
                directory.log_path(shard),
                Content::Log(None),
            )?);
            all.push(Watched::open(
                directory.checkpoint_path(shard),
                Content::Any,
            )?);
        }
        Ok(Presence(all))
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
        *watched() = self;
        if let Some(deletions) = deletions {
            spawn_background("deletions", move || check_after(&deletions))?;
        }
        let report = move || {
            loop {
                pause(CHECK_INTERVAL);
                let worst = check();
                let found = worst.as_ref().map(|(absence, _)| *absence);
                match worst {
                    _ if found == reported => continue,
                    Some((absence, path)) => tracing::error!(
                        "{}: the member cannot start again, because {}. {}",
                        path.display(),
                        absence.fact(),
                        absence.remedy()
                    ),
                    None => tracing::info!("the member's directories are back at their paths"),
                }
                for (absence, gauge) in &series {
                    gauge.set((found == Some(*absence)).into());
                }
                reported = found;
            }
        };
        spawn_background("presence", report).map(drop)
    }

    fn watch_segment(&mut self, path: &Path, file: &File) {
        let mut all = self.0.iter_mut();
        let log = all.find(|log| path.parent() == Some(&log.path));
        if let Some((log, checkpoints)) = log.zip(all.next()) {
            log.content = Content::Log(file.try_clone().ok());
            if matches!(checkpoints.content, Content::Any) {
                let has_one =
                    checkpoints_in(&checkpoints.path).is_ok_and(|found| !found.is_empty());
                checkpoints.content = Content::Checkpoints(Cell::new(has_one));
            }
        }
    }

    /// Returns a descriptor that is readable after a deletion in one of the directories.
    fn deletions(&self) -> io::Result<OwnedFd> {
        let events = inotify::init(CreateFlags::CLOEXEC)?;
        for one in &self.0 {
            inotify::add_watch(&events, &one.path, WatchFlags::DELETE)?;
        }
        Ok(events)
    }

    /// Returns the worst absence, with its first directory.
    fn worst(&self) -> Option<(Absence, &Path)> {
        let last_first = self.0.iter().rev();
        let absent = last_first.filter_map(|one| Some((one.absence()?, one.path.as_path())));
        absent.max_by_key(|(absence, _)| *absence)
    }
}

/// Checks after each deletion, so that writes stop before the next periodic check.
fn check_after(deletions: &OwnedFd) {
    let await_some = || rustix::io::read(deletions, &mut [0; 4_096]);
    while rustix::io::retry_on_intr(await_some).is_ok() {
        check();
    }
}

/// Files that a directory must have.
enum Content {
    Identity,
    /// The segment that takes commits, once it is open.
    Log(Option<File>),
    Any,
    /// At least one, if there has been one since the log was opened. Before that, recovery may set all aside.
    Checkpoints(Cell<bool>),
}

struct Watched {
    path: PathBuf,
    handle: File,
    content: Content,
}

impl Watched {
    fn open(path: PathBuf, content: Content) -> Result<Watched, DirectoryError> {
        let handle =
            File::open(&path).map_err(|source| failed(&path, "open the directory", source))?;
        Ok(Watched {
            path,
            handle,
            content,
        })
    }

    fn absence(&self) -> Option<Absence> {
        let Ok(own) = self.handle.metadata() else {
            return Some(Absence::Inaccessible);
        };
        let is_at = |path: &Path| leads_to(path, &own);
        if is_at(&self.path) {
            self.is_emptied().then_some(Absence::Deleted)
        } else if own.nlink() == 0 {
            Some(Absence::Deleted)
        } else if self.present_path().is_ok_and(|path| is_at(&path)) {
            Some(Absence::Renamed)
        } else {
            Some(Absence::Inaccessible)
        }
    }

    fn is_emptied(&self) -> bool {
        match &self.content {
            Content::Identity => !identity::exists(&self.path),
            Content::Log(Some(segment)) => segment.metadata().is_ok_and(|found| found.nlink() == 0),
            Content::Log(None) | Content::Any => false,
            Content::Checkpoints(had_one) => checkpoints_in(&self.path).is_ok_and(|found| {
                had_one.set(had_one.get() || !found.is_empty());
                had_one.get() && found.is_empty()
            }),
        }
    }

    /// Returns the path that the kernel knows for the handle.
    fn present_path(&self) -> io::Result<PathBuf> {
        fs::read_link(format!("/proc/self/fd/{}", self.handle.as_raw_fd()))
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use kontiki_engine::base::Index;
    use kontiki_engine::checkpoint::{CheckpointId, Source};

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
        let mut presence = Presence::open(&directory, shards.into_iter()).unwrap();
        for shard in shards {
            let [active, spare] =
                ["1.wal", "2.wal"].map(|name| directory.log_path(shard).join(name));
            presence.watch_segment(&active, &File::create(&active).unwrap());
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
        let name = CheckpointId::file_name(Index(2), Source::Log);
        let write = format!("touch data/shard-0/checkpoints/{name}");
        check(&[
            (&write, ""),
            (
                "rm data/shard-0/checkpoints/*",
                "deleted data/shard-0/checkpoints",
            ),
            (&write, ""),
        ]);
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
