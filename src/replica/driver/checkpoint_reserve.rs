//! Schedule of the disk space that is reserved for the next checkpoint: ahead of the state as it grows, and again after
//! each checkpoint.
//!
//! Runs on the shard's core. The checkpoint thread allocates the space.

use std::time::Duration;

use kontiki_engine::base::Instant;
use kontiki_engine::base::limits::CHECKPOINT_RESERVE_HEADROOM_BYTES;

/// Pause between two attempts on a full disk.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// State of the reserve, as last reported by the checkpoint thread.
#[derive(Debug)]
pub(super) struct CheckpointReserve {
    /// Size of the reserve; `None` while it is unknown.
    held_bytes: Option<u64>,
    /// Size of the request in flight.
    requested_bytes: Option<u64>,
    /// Earliest time of the next request, if the disk had no room for the last one.
    retry_at: Option<Instant>,
    /// Whether the next checkpoint fits, as last reported to the shard.
    has_room: bool,
}

impl Default for CheckpointReserve {
    fn default() -> CheckpointReserve {
        CheckpointReserve {
            held_bytes: None,
            requested_bytes: None,
            retry_at: None,
            has_room: true,
        }
    }
}

impl CheckpointReserve {
    /// Returns the size to request, if the reserve must grow or shrink. `needed_bytes` comes from
    /// [`kontiki_engine::shard::Shard::next_checkpoint_bytes`].
    pub(super) fn next_request(&mut self, needed_bytes: u64, now: Instant) -> Option<u64> {
        let wanted = needed_bytes + 2 * CHECKPOINT_RESERVE_HEADROOM_BYTES;
        let is_enough = self.held_bytes.is_some_and(|held| {
            held >= needed_bytes + CHECKPOINT_RESERVE_HEADROOM_BYTES && held <= 2 * wanted
        });
        let must_wait = self.retry_at.is_some_and(|at| now < at);
        if self.requested_bytes.is_some() || is_enough || must_wait {
            return None;
        }
        self.requested_bytes = Some(wanted);
        Some(wanted)
    }

    /// Stores the size of the reserve after a request.
    pub(super) fn responded(&mut self, held_bytes: u64, now: Instant) {
        let is_short = self.requested_bytes.take() > Some(held_bytes);
        self.held_bytes = Some(held_bytes);
        self.retry_at = is_short.then_some(now + RETRY_PAUSE);
    }

    /// Returns whether the next checkpoint fits, when that has changed. A state that grows faster than its reserve still fits,
    /// unless the disk had no room for the last request.
    pub(super) fn changed_room(&mut self, needed_bytes: u64) -> Option<bool> {
        let has_room = self.held_bytes? >= needed_bytes || self.retry_at.is_none();
        (std::mem::replace(&mut self.has_room, has_room) != has_room).then_some(has_room)
    }

    /// Forgets the reserve, because a checkpoint was written into it or has failed.
    pub(super) fn used(&mut self) {
        self.held_bytes = None;
        self.retry_at = None;
    }
}

#[cfg(test)]
mod tests {
    use kontiki_engine::base::limits::MIB;

    use super::*;

    const HEADROOM: u64 = CHECKPOINT_RESERVE_HEADROOM_BYTES;

    /// Goal: the reserve grows before the state needs it, and a full disk is asked once a second. The shard is told
    /// changes only.
    #[test]
    fn follows_the_state() {
        let mut reserve = CheckpointReserve::default();
        let mut now = Instant(1);
        let first = MIB + 2 * HEADROOM;
        assert_eq!(reserve.next_request(MIB, now), Some(first));
        assert_eq!(reserve.next_request(MIB, now), None, "one is in flight");
        assert_eq!(reserve.changed_room(MIB), None, "nothing is known");
        reserve.responded(first, now);
        assert_eq!(reserve.changed_room(MIB), None);
        assert_eq!(reserve.next_request(MIB + HEADROOM, now), None);
        let grown = 2 * MIB + HEADROOM;
        assert_eq!(reserve.next_request(grown, now), Some(grown + 2 * HEADROOM));
        // The disk is full.
        reserve.responded(first, now);
        assert_eq!(reserve.changed_room(grown), None, "it still fits");
        assert_eq!(reserve.changed_room(first + 1), Some(false));
        assert_eq!(reserve.next_request(first + 1, now), None);
        now = now + RETRY_PAUSE;
        assert!(reserve.next_request(first + 1, now).is_some());
        assert_eq!(reserve.changed_room(first + 1), None, "nothing is new");
        reserve.responded(first, now);
        assert_eq!(
            reserve.changed_room(MIB),
            Some(true),
            "the state has shrunk"
        );
        reserve.used();
        assert_eq!(reserve.next_request(MIB, now), Some(first));
    }

    /// Goal: puts were refused for a full disk when they came faster than the reserve grew.
    #[test]
    fn fast_growth_is_no_full_disk() {
        let mut reserve = CheckpointReserve::default();
        let now = Instant(1);
        let first = reserve.next_request(MIB, now).expect("none is held");
        reserve.responded(first, now);
        let grown = 2 * first;
        assert_eq!(reserve.changed_room(grown), None);
        let second = reserve.next_request(grown, now).expect("it must grow");
        assert_eq!(reserve.changed_room(2 * second), None, "one is in flight");
        reserve.responded(second, now);
        assert_eq!(reserve.changed_room(2 * second), None);
    }
}
