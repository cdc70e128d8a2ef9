//! This member's own disk: checkpoints, damaged segments, a full file system, and syncs that take too long.

pub mod checkpoints;
pub(crate) mod repair;
pub(crate) mod space;
pub(crate) mod stall;

use self::checkpoints::{CheckpointLimits, CheckpointSummary, Checkpoints};
use self::repair::Repair;
use self::space::DiskSpace;
use self::stall::SyncWatch;
use crate::wal::{Appender, PreparedSegment};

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
}

impl Storage {
    /// Storage of a member that has recovered `log`; `last` is its newest checkpoint.
    pub(crate) fn new(
        log: Appender,
        limits: CheckpointLimits,
        last: Option<CheckpointSummary>,
    ) -> Storage {
        Storage {
            log,
            spare: None,
            preparing: false,
            space: DiskSpace::default(),
            checkpoints: Checkpoints::new(limits, last),
            repair: Repair::default(),
            sync: SyncWatch::default(),
        }
    }
}
