//! A full disk: which requests are refused, which go on, and how this member makes room by itself.
//!
//! When no further segment fits on the file system, a checkpoint is taken at once, so that the segments before it can be
//! used again. Until then the end of the active segment is a reserve:
//!
//! ```text
//! | ......... every request ......... | requests that free space | elections, checkpoint marks |
//!                                     1/16 of the segment left   1/64 left
//! ```
//!
//! The next checkpoint needs room too. The driver reserves it while there is some; when it cannot, requests that add data
//! are refused until deletions and a compaction have made the state small enough, or the disk has room again. All of this
//! concerns one member: the other members go on.

use std::time::Duration;

use crate::base::{Index, Instant};
use crate::shard::Shard;
use crate::shard::event::{Alarm, AlarmKind, Notice, Refusal};
use crate::shard::storage::Storage;

/// Part of a segment that only requests which free space may use on a full disk.
const RESERVE_DIVISOR: u64 = 16;
/// Part of a segment that no request may use on a full disk.
const LAST_RESERVE_DIVISOR: u64 = 64;
/// Shortest time between two reports of a full disk.
const REPORT_INTERVAL: Duration = Duration::from_mins(10);

/// What the driver has reported about the file system.
#[derive(Debug, Default)]
pub(crate) struct DiskSpace {
    /// Set while the next segment does not fit.
    pub(in crate::shard) lacks_segment: bool,
    /// Set while the next checkpoint does not fit.
    pub(in crate::shard) lacks_checkpoint: bool,
    /// Size at which the log would fill the disk; zero while it is unknown.
    pub(in crate::shard) log_capacity_bytes: u64,
    /// Time since which requests that add data are refused.
    full_since: Option<Instant>,
    /// Whether leadership was handed over since then.
    handed_over: bool,
    /// Time of the last report.
    reported_at: Option<Instant>,
    /// Whether the end of the reported state is still to be reported.
    is_reported: bool,
}

impl Storage {
    /// Refuses a request that the disk has no room for, or any if the files are deleted. `added_bytes` is zero for a request that frees space.
    pub(in crate::shard) fn check_room(&self, added_bytes: u64) -> Result<(), Refusal> {
        if self.deleted_since.is_some() {
            return Err(Refusal::FilesDeleted);
        }
        let is_refused = if added_bytes > 0 {
            self.is_full() || !self.has_room_for_entries(added_bytes)
        } else {
            !self.has_room_for_entries(0)
        };
        if is_refused {
            Err(Refusal::NoSpace)
        } else {
            Ok(())
        }
    }

    /// Whether the disk has no room for requests that add data.
    pub(in crate::shard) fn is_full(&self) -> bool {
        let reserve = self.log.segment_size_bytes() / RESERVE_DIVISOR;
        let log_is_full = self.space.lacks_segment && self.log.room_bytes() < reserve;
        self.space.lacks_checkpoint || log_is_full
    }

    /// Whether entries with this many bytes can become durable on this disk.
    ///
    /// What does not fit into the active segment would wait, and with it the checkpoint that makes room.
    pub(in crate::shard) fn has_room_for_entries(&self, size_bytes: u64) -> bool {
        let last_reserve = self.log.segment_size_bytes() / LAST_RESERVE_DIVISOR;
        !self.space.lacks_segment || self.log.room_bytes() >= last_reserve + size_bytes
    }

    /// Whether a checkpoint at `index` gives back a segment that a full disk needs.
    pub(in crate::shard) fn needs_checkpoint(&self, index: Index) -> bool {
        self.space.lacks_segment && !self.log.recyclable(index).is_empty()
    }
}

impl Shard {
    /// Notes the bytes by which the log could grow on its disk now.
    pub fn set_log_room(&mut self, room_bytes: u64) {
        let size_bytes = self.storage.log.log_size_bytes();
        let measured = size_bytes.saturating_add(room_bytes);
        let capacity = &mut self.storage.space.log_capacity_bytes;
        // A transfer is paced to end within the limit that it began with.
        if measured > *capacity || self.group.transfers.oldest().is_none() {
            *capacity = measured;
        }
    }

    /// The alarms that this member shows: those of the cluster, and NOSPACE while its own disk or memory is full.
    ///
    /// That alarm is not replicated: it goes when there is room again, without a request.
    pub(in crate::shard) fn with_own_alarm(
        &self,
        mut alarms: Vec<Alarm>,
        wanted: Option<AlarmKind>,
    ) -> Vec<Alarm> {
        let alarm = Alarm {
            member: self.settings.identity.member,
            kind: AlarmKind::NoSpace,
        };
        let is_wanted = wanted.is_none_or(|kind| kind == AlarmKind::NoSpace);
        let is_full = self.storage.is_full() || self.memory.is_exhausted();
        if is_wanted && is_full && !alarms.contains(&alarm) {
            alarms.push(alarm);
        }
        alarms
    }

    /// Reports a full disk and its end. A leader whose disk stays full hands over, once: the other members may have room.
    pub(in crate::shard) fn watch_disk_space(&mut self, now: Instant) {
        let is_full = self.storage.is_full();
        let Some(since) = self.storage.space.full_since.filter(|_| is_full) else {
            self.storage.space.full_since = is_full.then_some(now);
            self.storage.space.handed_over = false;
            self.report_disk_space(is_full, now);
            return;
        };
        let is_lasting = now.since(since) >= self.raft.disk_timeout();
        if is_lasting && !self.storage.space.handed_over && self.may_hand_over() {
            self.storage.space.handed_over = true;
            // Without a successor this member goes on leading.
            let _handing_over = self.raft.transfer_leader(None, now);
        }
    }

    fn report_disk_space(&mut self, is_full: bool, now: Instant) {
        let space = &mut self.storage.space;
        let is_recent = |at: Instant| now.since(at) < REPORT_INTERVAL;
        if is_full && !space.reported_at.is_some_and(is_recent) {
            space.reported_at = Some(now);
            space.is_reported = true;
            self.notices.push(Notice::DiskFull);
        } else if !is_full && std::mem::take(&mut space.is_reported) {
            self.notices.push(Notice::DiskHasRoom);
        }
    }
}
