//! This member's own disk: checkpoints, damaged segments, deleted files, a full file system, and slow syncs.

pub mod checkpoints;
mod deleted;
pub(crate) mod repair;
pub(crate) mod space;
pub(crate) mod stall;
mod stored_level;

use self::checkpoints::{CheckpointLimits, CheckpointSummary, Checkpoints};
use self::repair::Repair;
use self::space::DiskSpace;
use self::stall::SyncWatch;
use self::stored_level::StoredLevel;
use super::event::LogEffect;
use crate::base::{FeatureLevel, Instant};
use crate::wal::{Appender, Commit, Durable, PreparedSegment, SegmentOpening};

/// The log and the checkpoints of this member.
pub(crate) struct Storage {
    pub(crate) log: Appender,
    /// Segment that is ready to follow the active one.
    pub(crate) spare: Option<PreparedSegment>,
    /// Whether the driver is preparing a spare.
    pub(crate) preparing: bool,
    /// Room on the file system.
    pub(crate) space: DiskSpace,
    pub(crate) checkpoints: Checkpoints,
    /// Damage in sealed segments, and what is done about it.
    pub(crate) repair: Repair,
    /// Duration of the sync in flight.
    pub(crate) sync: SyncWatch,
    pub(crate) level: StoredLevel,
    /// Time since which files of this member are deleted.
    deleted_since: Option<Instant>,
}

impl Storage {
    /// Storage of a member that has recovered `log`; `last` is its newest checkpoint.
    pub(crate) fn new(
        log: Appender,
        limits: CheckpointLimits,
        last: Option<CheckpointSummary>,
        stored_level: FeatureLevel,
    ) -> Storage {
        Storage {
            log,
            spare: None,
            preparing: false,
            space: DiskSpace::default(),
            checkpoints: Checkpoints::new(limits, last),
            repair: Repair::default(),
            sync: SyncWatch::default(),
            level: StoredLevel::new(stored_level),
            deleted_since: None,
        }
    }

    pub(crate) fn commit_durable(&mut self, commit: Commit) -> Durable {
        self.sync.end();
        self.log.durable(commit)
    }

    pub(crate) fn segment_opened(&mut self, opening: SegmentOpening) {
        self.sync.end();
        self.log.segment_opened(opening);
    }

    pub(crate) fn segment_prepared(&mut self, prepared: PreparedSegment) {
        self.preparing = false;
        self.space.lacks_segment = false;
        self.spare = Some(prepared);
    }

    /// Returns the request for the next segment, unless there is a spare or one is being made. While a segment is being
    /// opened, the next sequence is not known yet.
    pub(crate) fn request_segment(&mut self) -> Option<LogEffect> {
        if self.spare.is_some() || self.preparing || self.log.is_opening() {
            return None;
        }
        // In memory, the spare waits for the file that the next checkpoint frees, while the active segment has room.
        if self.checkpoints.limits().is_log_in_memory
            && self.log.segments().nth(1).is_some()
            && self.log.room_bytes() > self.log.segment_size_bytes() / 2
        {
            return None;
        }
        self.preparing = true;
        Some(LogEffect::PrepareSegment(self.log.next_segment()))
    }
}
