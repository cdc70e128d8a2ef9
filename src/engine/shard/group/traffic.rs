//! Whether a leader is busy. Only then may it delay a write or an append to save wakes.

use std::time::Duration;

use crate::base::Instant;

/// Mean time between two entries below which a leader is busy.
const GAP: Duration = Duration::from_millis(1);
/// Entries in close succession that do not make a leader busy.
const BURST_MAX: u32 = 3;
/// Limit of the bucket, and so of the pause after which a leader is still busy.
const BACKLOG_MAX: Duration = Duration::from_millis(20);

/// Leaky bucket of appended entries.
#[derive(Default)]
pub(crate) struct Traffic {
    empty_at: Instant,
}

impl Traffic {
    pub(crate) fn count_entry(&mut self, now: Instant) {
        self.empty_at = (self.empty_at.max(now) + GAP).min(now + BACKLOG_MAX);
    }

    pub(crate) fn is_busy(&self, now: Instant) -> bool {
        self.empty_at > now + GAP * BURST_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: small bursts at a low rate are not busy, a high rate is, and a pause ends that however long it has lasted.
    #[test]
    fn bursts_and_rates() {
        let check = |burst, pause, expected| {
            let (mut traffic, mut now) = (Traffic::default(), Instant(0));
            for _ in 0..1_000 {
                now = now + pause;
                (0..burst).for_each(|_| traffic.count_entry(now));
            }
            assert_eq!(traffic.is_busy(now), expected, "{burst} each {pause:?}");
            assert!(!traffic.is_busy(now + BACKLOG_MAX));
        };
        check(BURST_MAX, 5 * GAP, false);
        check(1, GAP, false);
        check(1, GAP / 2, true);
        check(8, 5 * GAP, true);
    }
}
