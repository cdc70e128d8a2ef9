//! Detection of a disk that completes no sync, or prepares no segment.
//!
//! The other members commit without this one, receive its heartbeats and follow it, so only this check notices. A
//! leader on such a disk would take writes until memory is full. So it hands over, if a majority with better disks
//! exists without it, and logs the reason. If the hand-over fails, it steps down. A sync without entries (a seal, a new
//! term) counts like any other. Raft judges the disks of the others by the entries that they have made durable since.

use std::time::Duration;

use crate::base::{Index, Instant};
use crate::raft::SyncStall;
use crate::shard::Shard;
use crate::shard::event::Notice;

/// Shortest time between two reports of a slow disk, unless leadership moves because of it.
const REPORT_INTERVAL: Duration = Duration::from_mins(1);

/// Last request to the disk.
#[derive(Debug, Default)]
pub(crate) struct SyncWatch {
    under_way: Option<Sync>,
    /// Duration of the last commit.
    pub(crate) last_commit: Duration,
    /// Time of the last report of a stall.
    reported_at: Option<Instant>,
}

/// Request that the disk has not completed.
#[derive(Debug)]
struct Sync {
    began: Instant,
    /// Time of the last check.
    looked: Instant,
    /// End of the log at that check.
    mark: Index,
    /// Whether it was said to be stalled.
    said: bool,
    /// Whether an attempt to hand over was begun since.
    handed_over: bool,
}

impl SyncWatch {
    /// Measures the commit that has just become durable.
    pub(crate) fn measure(&mut self, now: Instant) {
        if let Some(sync) = &self.under_way {
            self.last_commit = now.since(sync.began);
        }
    }

    /// Notes that the disk has completed the request.
    pub(crate) fn end(&mut self) {
        self.under_way = None;
    }
}

impl Shard {
    /// The driver is asked to write and sync.
    pub(in crate::shard) fn sync_begins(&mut self, now: Instant) {
        self.delays.commit_begins(&self.raft, now);
        self.storage.sync.under_way = Some(Sync {
            began: now,
            looked: now,
            mark: self.raft.last_index(),
            said: false,
            handed_over: false,
        });
    }

    /// The log goes on only with a segment or an identity that the driver is still writing. Making the first segment takes
    /// a while on any disk.
    pub(in crate::shard) fn waits_for_file(&mut self, now: Instant) {
        let is_first = self.storage.log.segments().next().is_none();
        let is_full = self.storage.space.lacks_segment;
        if self.storage.sync.under_way.is_none() && !is_full && !is_first {
            self.sync_begins(now);
        }
    }

    /// The next segment does not fit on the disk. That is no stall.
    pub(in crate::shard) fn segment_refused(&mut self) {
        self.storage.space.lacks_segment = true;
        if !self.storage.log.in_flight() {
            self.storage.sync.end();
        }
    }

    /// Looks whether the disk still completes its syncs: half an election timeout is long for one. Followers would wait
    /// as long for a leader that is gone.
    pub(in crate::shard) fn watch_sync(&mut self, now: Instant) {
        let Some(sync) = &mut self.storage.sync.under_way else {
            return;
        };
        let between_looks = self.raft.disk_timeout() / 4;
        let since = now.since(sync.looked);
        if since < between_looks {
            return;
        }
        sync.looked = now;
        let mark = std::mem::replace(&mut sync.mark, self.raft.last_index());
        let span = now.since(sync.began);
        // Of a time in which this process itself did not run it cannot judge.
        let is_late = since >= 3 * between_looks;
        if is_late || span < 2 * between_looks || self.raft.transfer_target().is_some() {
            return;
        }
        let again = sync.handed_over;
        let stall = SyncStall {
            span,
            mark,
            is_full: !self.has_room_for_entries(),
            again,
        };
        self.raft.sync_stalled(stall, now, &mut self.outputs);
        let to = self.raft.transfer_target();
        let Some(sync) = &mut self.storage.sync.under_way else {
            return;
        };
        sync.handed_over |= to.is_some();
        let is_news = !std::mem::replace(&mut sync.said, true);
        let reported_at = &mut self.storage.sync.reported_at;
        let is_recent = reported_at.is_some_and(|at| now.since(at) < REPORT_INTERVAL);
        if is_news && !is_recent || to.is_some() {
            *reported_at = Some(now);
            self.notices.push(Notice::SyncStalled { span, to });
        }
    }
}
