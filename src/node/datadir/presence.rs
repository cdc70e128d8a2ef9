//! The check that the directories of a running member are still at their paths.
//!
//! Open files keep working after their deletion or a lazy unmount, so nothing else notices before the next log segment.
//! Runs on a thread of its own. Must never end the process, whose memory may hold the last copy of the data.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kontiki_engine::base::ShardId;

use super::directory::{DataDirectory, DirectoryError, failed, may_exist};
use super::identity;
use super::marks::Mark;
use crate::io::background::spawn_background;
use crate::io::clock::pause;
use crate::io::meters::gauges;

/// Gauge with a series for each [`Absence`], in the label `reason`.
pub(crate) const METRIC: &str = "kontiki_data_missing";
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Reason why a directory is not at its path. The worst comes last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Absence {
    Renamed,
    /// Unmounted, hidden by another mount, or gone for an unknown reason.
    Inaccessible,
    Deleted,
}

impl Absence {
    pub(crate) const ALL: [Self; 3] = [Self::Renamed, Self::Inaccessible, Self::Deleted];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Renamed => "renamed",
            Self::Inaccessible => "inaccessible",
            Self::Deleted => "deleted",
        }
    }

    /// Returns what has happened to the member.
    #[must_use]
    pub fn fact(self) -> &'static str {
        match self {
            Self::Renamed => "a directory with its data was renamed while it runs",
            Self::Inaccessible => "a directory with its data is no longer at its path",
            Self::Deleted => "a directory with its data was deleted while it runs",
        }
    }

    #[must_use]
    pub fn remedy(self) -> String {
        const SAVE: &str = "keep the member running, because it may hold the last copy. In its --data-dir, create \
                            shard-N/checkpoints for each shard, owned by the member's user, and run `kontiki backup` \
                            at this member. Then replace the member, or restore that backup";
        let action = match self {
            Self::Renamed => "Rename the directory back, and run `explain` again".to_owned(),
            Self::Inaccessible => {
                format!("Mount its disk, or move the directory back. If the files are lost, {SAVE}")
            }
            Self::Deleted => format!("The files are lost, so {SAVE}"),
        };
        format!("{action}. Act now: the member exits when it cannot create its next log segment.")
    }
}

/// Open handles of the data directory, and of the log and the checkpoints of each shard.
pub(crate) struct Presence(Vec<Watched>);

impl Presence {
    pub(crate) fn open(
        directory: &DataDirectory,
        shards: impl Iterator<Item = ShardId>,
    ) -> Result<Presence, DirectoryError> {
        let mut all = vec![Watched::open(directory.path().into(), Content::Identity)?];
        for shard in shards {
            all.push(Watched::open(directory.log_path(shard), Content::Log)?);
            all.push(Watched::open(
                directory.checkpoint_path(shard),
                Content::Any,
            )?);
        }
        Ok(Presence(all))
    }

    /// Starts the thread that reports each change in the log and in [`METRIC`].
    pub(crate) fn watch(mut self) -> io::Result<()> {
        let help = "1 while a directory of the running member is not at its path.";
        let gauge = gauges(METRIC, help, &["reason"]);
        let series =
            Absence::ALL.map(|absence| (absence, gauge.with_label_values(&[absence.name()])));
        let mut reported = None;
        let check = move || {
            loop {
                pause(CHECK_INTERVAL);
                let worst = self.worst();
                let found = worst.map(|(absence, _)| absence);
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
        spawn_background("presence", check).map(drop)
    }

    /// Returns the worst absence, with its first directory.
    fn worst(&mut self) -> Option<(Absence, &Path)> {
        let last_first = self.0.iter_mut().rev();
        let absent = last_first.filter_map(|one| Some((one.absence()?, one.path.as_path())));
        absent.max_by_key(|(absence, _)| *absence)
    }
}

/// Files that a directory must have.
enum Content {
    Identity,
    Log,
    /// The log's directory was seen empty. A later segment does not bring the log back; only its own files do.
    LostLog,
    Any,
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

    fn absence(&mut self) -> Option<Absence> {
        let Ok(own) = self.handle.metadata() else {
            return Some(Absence::Inaccessible);
        };
        let is_at = |path: &Path| {
            fs::metadata(path)
                .is_ok_and(|found| (found.dev(), found.ino()) == (own.dev(), own.ino()))
        };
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

    fn is_emptied(&mut self) -> bool {
        let is_empty = |mut entries: fs::ReadDir| entries.next().is_none();
        match self.content {
            Content::Identity => !identity::exists(&self.path),
            Content::Log if self.path.read_dir().is_ok_and(is_empty) => {
                self.content = Content::LostLog;
                true
            }
            Content::LostLog => !may_exist(&Mark::OWNER.path(&self.path)),
            Content::Log | Content::Any => false,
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
            fs::write(directory.log_directory(shard).unwrap().join("1.wal"), "").unwrap();
            directory.checkpoint_directory(shard).unwrap();
        }
        fs::write(directory.path().join(identity::FILE), "").unwrap();
        let mut presence = Presence::open(&directory, shards.into_iter()).unwrap();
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
        check(&[(
            "mv data other; rm -r other/shard-1",
            "deleted data/shard-1/checkpoints",
        )]);
        check(&[
            ("rm log/shard-1/wal/*", "deleted log/shard-1/wal"),
            ("touch log/shard-1/wal/2.wal", "deleted log/shard-1/wal"),
            ("touch log/shard-1/wal/owner", ""),
        ]);
    }
}
