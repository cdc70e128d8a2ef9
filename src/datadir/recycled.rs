//! Files of segments that the log does not need, kept for its next segments.
//!
//! Making a segment costs its size in zeros, and removing it costs discards. So a log that keeps growing gets the files of its last
//! checkpoint back. These files have other names than segments, so recovery does not read them.
//!
//! Everything here blocks: call it on the disk thread only.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kontiki_engine::base::Instant;
use kontiki_engine::base::limits::LOG_BYTES_MAX;
use rustix::fs::statvfs;

use super::directory::{files_in, is_out_of_space, may_exist};
use super::{bulk, unreadable};

/// Last part of the name of a recycled file.
const EXTENSION: &str = "free";

/// Time for which a file in memory is kept: enough for the request of a spare that has waited for it.
const KEPT_IN_MEMORY: Duration = Duration::from_millis(500);
/// Recycled segments that are always kept for reuse.
const SEGMENTS_RECYCLED_MIN: usize = 2;
/// Time after which a recycled segment without use is removed.
const RECYCLED_KEPT: Duration = Duration::from_mins(2);
/// Free space of the disk below which recycled segments are removed at once.
const RECYCLED_ROOM_BYTES_MIN: u64 = 2 * LOG_BYTES_MAX;
/// Pause between two steps that free the space of a segment. Some devices accept discards faster than they do them, and then stall.
const RECYCLED_FREE_PAUSE: Duration = Duration::from_millis(10);

/// File for reuse.
pub(super) struct Kept {
    pub(super) path: PathBuf,
    /// Set for a file of an earlier run. The log may have begun anew since, and recovery would report the old commits as lost.
    pub(super) needs_zeros: bool,
    since: Instant,
}

/// Recycled files of one log.
pub(super) struct Recycled {
    directory: PathBuf,
    /// Needless segments that still have their name, the oldest in front.
    leaving: VecDeque<PathBuf>,
    /// Set after a warning about the first of them.
    has_warned: bool,
    /// Files for reuse, the oldest in front.
    kept: VecDeque<Kept>,
    /// File without a name that still takes space.
    removed: Option<File>,
    /// Time at which the log last asked for a file.
    taken_at: Instant,
    is_in_memory: bool,
}

impl Recycled {
    /// Takes over the files of an earlier run.
    pub(super) fn find(directory: &Path, now: Instant) -> Recycled {
        let files = files_in(directory).unwrap_or_default().into_iter();
        let kept = files
            .filter(|path| path.extension().is_some_and(|found| found == EXTENSION))
            .map(|path| Kept {
                path,
                needs_zeros: true,
                since: now,
            });
        Recycled {
            directory: directory.to_owned(),
            leaving: VecDeque::new(),
            has_warned: false,
            kept: kept.collect(),
            removed: None,
            taken_at: now,
            is_in_memory: false,
        }
    }

    /// Sets whether the files take memory. None is kept for long then.
    pub(super) fn in_memory(self, is_in_memory: bool) -> Recycled {
        Recycled {
            is_in_memory,
            ..self
        }
    }

    fn kept_min(&self) -> usize {
        if self.is_in_memory {
            0
        } else {
            SEGMENTS_RECYCLED_MIN
        }
    }

    /// Takes the oldest segment out of the log.
    pub(super) fn add(&mut self, segment: PathBuf, now: Instant) {
        self.leaving.push_back(segment);
        self.rename_leaving(now);
    }

    /// Stops at the first error, because the next start would refuse a gap. A later call tries again.
    fn rename_leaving(&mut self, now: Instant) {
        while let Some(segment) = self.leaving.front() {
            let path = segment.with_extension(EXTENSION);
            let renamed = rename_or_remove(segment, &path);
            if let Err(error) = &renamed {
                if !std::mem::replace(&mut self.has_warned, true) {
                    tracing::warn!(
                        "{}: cannot recycle an old log segment, trying again; the log grows meanwhile: {error}",
                        segment.display()
                    );
                }
                return;
            }
            self.has_warned = false;
            self.leaving.pop_front();
            if !may_exist(&path) {
                continue;
            }
            // A log that began anew may repeat a name of an earlier run.
            self.kept.retain(|kept| kept.path != path);
            self.kept.push_back(Kept {
                path,
                needs_zeros: matches!(renamed, Ok(false)),
                since: now,
            });
        }
    }

    /// Returns the newest file, so that the files which the log does not use grow old.
    pub(super) fn take(&mut self, now: Instant) -> Option<Kept> {
        self.rename_leaving(now);
        self.taken_at = now;
        self.kept.pop_back()
    }

    /// Returns the free space of the disk, plus that of the files for reuse.
    pub(super) fn room_bytes(&self, segment_size_bytes: u64) -> u64 {
        let kept_bytes = self.kept.len() as u64 * segment_size_bytes;
        self.free_bytes().saturating_add(kept_bytes)
    }

    fn free_bytes(&self) -> u64 {
        statvfs(&self.directory).map_or(0, |space| space.f_bavail.saturating_mul(space.f_frsize))
    }

    /// Frees the rest of a removed file at once. Returns whether there was such a file.
    pub(super) fn free_now(&mut self) -> bool {
        self.removed.take().is_some()
    }

    /// Returns whether [`Self::free_step`] has nothing to do, now or later, until another segment is added.
    pub(super) fn is_settled(&self) -> bool {
        self.kept.len() <= self.kept_min() && self.removed.is_none() && self.leaving.is_empty()
    }

    /// Frees a part of a surplus file. Returns the pause before the next step, or `None` if no file is surplus.
    pub(super) fn free_step(&mut self, now: Instant) -> Option<Duration> {
        self.rename_leaving(now);
        if self.kept.len() <= self.kept_min() && self.removed.is_none() {
            return None;
        }
        self.free_step_with(self.free_bytes(), now)
    }

    fn free_step_with(&mut self, room_bytes: u64, now: Instant) -> Option<Duration> {
        let is_urgent = room_bytes < RECYCLED_ROOM_BYTES_MIN;
        if let Some(file) = &self.removed {
            // After an error, closing the file frees the rest.
            if !bulk::shrink_step(file, 0).unwrap_or(false) {
                self.removed = None;
            }
        } else {
            let has_spare = self.kept.len() > self.kept_min();
            let age_max = match (self.is_in_memory, is_urgent) {
                (true, _) => KEPT_IN_MEMORY,
                (false, true) => Duration::ZERO,
                (false, false) => RECYCLED_KEPT,
            };
            // A long log needs a long time to use its files again. While it does, they age only until the last recycling.
            let is_busy = !self.is_in_memory && now.since(self.taken_at) < RECYCLED_KEPT;
            let newest = self.kept.back().filter(|_| is_busy);
            let until = newest.map_or(now, |newest| newest.since);
            let is_surplus = |kept: &mut Kept| has_spare && until.since(kept.since) >= age_max;
            let oldest = self.kept.pop_front_if(is_surplus)?;
            self.remove(&oldest.path);
        }
        Some(if is_urgent || self.is_in_memory {
            Duration::ZERO
        } else {
            RECYCLED_FREE_PAUSE
        })
    }

    fn remove(&mut self, path: &Path) {
        match bulk::unlink(path) {
            Ok(file) => self.removed = file,
            Err(error) => tracing::warn!(
                "{}: cannot remove an old log segment, which takes disk space until the next start: {error}",
                path.display()
            ),
        }
    }
}

/// Frees the name `from` durably. Returns whether this call gave its file the name `to`.
fn rename_or_remove(from: &Path, to: &Path) -> io::Result<bool> {
    let freed = if unreadable::is_retired(from) {
        std::fs::remove_file(from).map(|()| false)
    } else {
        std::fs::rename(from, to).map(|()| true)
    };
    let is_renamed = match freed {
        Ok(is_renamed) => is_renamed,
        Err(error) if error.kind() == io::ErrorKind::NotFound => false,
        // A full btrfs may refuse a new name, and still remove files.
        Err(error) if is_out_of_space(&error) => std::fs::remove_file(from).map(|()| false)?,
        Err(error) => return Err(error),
    };
    File::open(to.parent().expect("a file is in a directory"))?.sync_all()?;
    Ok(is_renamed)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Recycles `count` files, and compares the number that is left after `age` with `room_bytes` of free space.
    #[track_caller]
    fn check(count: usize, age: Duration, room_bytes: u64, expected: usize) {
        let root = tempfile::tempdir().expect("a directory");
        let start = Instant::default();
        let mut recycled = Recycled::find(root.path(), start);
        for number in 0..count {
            let path = root.path().join(format!("{number}.wal"));
            std::fs::write(&path, "commits").expect("written");
            recycled.add(path, start);
        }
        while recycled.free_step_with(room_bytes, start + age).is_some() {}
        assert_eq!(files_in(root.path()).expect("listed").len(), expected);
        let newest = recycled.take(start).expect("some are always kept");
        assert!(newest.path.ends_with(format!("{}.free", count - 1)));
    }

    /// Goal: files stay while they are young and the disk has room. Otherwise only the least number stays.
    #[test]
    fn surplus_is_removed() {
        let least = SEGMENTS_RECYCLED_MIN;
        check(8, RECYCLED_KEPT / 2, RECYCLED_ROOM_BYTES_MIN, 8);
        check(8, RECYCLED_KEPT, RECYCLED_ROOM_BYTES_MIN, least);
        check(8, Duration::ZERO, RECYCLED_ROOM_BYTES_MIN - 1, least);
        check(1, RECYCLED_KEPT, 0, 1);
    }

    /// Goal: a log that takes a file now and then keeps them all. Those that its next checkpoint finds unused are removed.
    #[test]
    fn busy_log_keeps_its_files() {
        let root = tempfile::tempdir().expect("a directory");
        let mut now = Instant::default();
        let mut recycled = Recycled::find(root.path(), now);
        for numbers in [0..50, 50..62] {
            let count = numbers.len();
            for number in numbers {
                let path = root.path().join(format!("{number}.wal"));
                std::fs::write(&path, "commits").expect("written");
                recycled.add(path, now);
            }
            for taken in 1..=6 {
                now = now + RECYCLED_KEPT / 2;
                while recycled.free_step_with(u64::MAX, now).is_some() {}
                recycled.take(now).expect("kept");
                assert_eq!(recycled.kept.len(), count - taken);
            }
        }
    }

    /// Goal: a file in memory waits for a moment, however little room there is, and is then removed.
    #[test]
    fn none_stays_in_memory() {
        let root = tempfile::tempdir().expect("a directory");
        let (path, start) = (root.path().join("1.wal"), Instant::default());
        std::fs::write(&path, "commits").expect("written");
        let mut recycled = Recycled::find(root.path(), start).in_memory(true);
        recycled.add(path, start);
        assert!(recycled.free_step_with(0, start).is_none() && !recycled.is_settled());
        while recycled.free_step(start + KEPT_IN_MEMORY).is_some() {}
        assert!(recycled.is_settled() && files_in(root.path()).expect("listed").is_empty());
    }

    /// Goal: a segment with an unreadable page leaves the log, and is not reused.
    #[test]
    fn unreadable_is_not_reused() {
        let root = tempfile::tempdir().expect("a directory");
        let (path, now) = (root.path().join("1.wal"), Instant::default());
        std::fs::write(&path, "commits").expect("written");
        unreadable::retire(&path, &[0].into());
        let mut recycled = Recycled::find(root.path(), now);
        recycled.add(path, now);
        assert!(recycled.take(now).is_none());
        assert_eq!(
            files_in(root.path()).expect("listed"),
            [root.path().join("1.unreadable")]
        );
    }

    /// Goal: a segment that cannot be renamed keeps the later ones in the log, until it can.
    #[test]
    fn no_gap_after_an_error() {
        let root = tempfile::tempdir().expect("a directory");
        let path = |name: &str| root.path().join(name);
        let now = Instant::default();
        let mut recycled = Recycled::find(root.path(), now);
        std::fs::create_dir(path("1.free")).expect("made");
        for name in ["1.wal", "2.wal"] {
            std::fs::write(path(name), "commits").expect("written");
            recycled.add(path(name), now);
        }
        assert!(recycled.take(now).is_none() && path("2.wal").exists());
        std::fs::remove_dir(path("1.free")).expect("removed");
        recycled.free_step(now);
        let files = files_in(root.path()).expect("listed");
        assert_eq!(files, [path("1.free"), path("2.free")]);
    }
}
