//! Automatic compaction of history, by time or by number of revisions, as etcd schedules it.
//!
//! Every member notes the revisions of the past, so that a new leader knows them. Only the leader compacts, and never as
//! the direct result of a start or an election: clients resume their watches then, perhaps at an old revision.

use std::collections::VecDeque;
use std::time::Duration;

use super::evaluate::Recipient;
use crate::base::Instant;
use crate::keyspace::steps::Steps;
use crate::shard::Shard;
use crate::shard::event::{Notice, WriteRequest};

/// Longest time between two compactions by time.
const INTERVAL_MAX: Duration = Duration::from_hours(1);
/// Looks at the revision between two compactions by time.
const LOOKS: u32 = 10;
/// Time between two compactions by revision.
const REVISIONS_INTERVAL: Duration = Duration::from_mins(5);

/// History that automatic compaction keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// History of this time. More than zero.
    Period(Duration),
    /// This number of revisions. More than zero.
    Revisions(i64),
}

/// Schedule of a member.
#[derive(Debug, Default)]
pub(crate) struct AutoCompactor {
    next_look: Option<Instant>,
    /// Revisions at the last looks, oldest first. They reach back for one period.
    seen: VecDeque<i64>,
    /// Looks since the last compaction by time.
    looks: u32,
    /// Revision of a compaction that has not begun.
    due: Option<i64>,
}

impl AutoCompactor {
    pub(crate) fn is_due(&self) -> bool {
        self.due.is_some()
    }

    /// Looks at the committed revision if it is time to.
    pub(crate) fn tick(&mut self, kept: AutoCompaction, now: Instant, revision: i64, leads: bool) {
        self.due.take_if(|_| !leads);
        if self.next_look.is_some_and(|next| now < next) {
            return;
        }
        let period = match kept {
            AutoCompaction::Period(period) => period,
            AutoCompaction::Revisions(count) => {
                let has_waited = self.next_look.replace(now + REVISIONS_INTERVAL).is_some();
                self.due = (has_waited && leads).then(|| revision.saturating_sub(count));
                return;
            }
        };
        let interval = period.min(INTERVAL_MAX) / LOOKS;
        self.next_look = Some(now + interval);
        self.seen.push_back(revision);
        self.looks = self.looks.saturating_add(1);
        let looks_of_period = period.div_duration_f64(interval).round();
        if self.seen.len() as f64 > looks_of_period {
            let period_ago = self.seen.pop_front();
            if self.looks > LOOKS && leads {
                self.looks = 1;
                self.due = period_ago;
            }
        }
    }
}

impl Shard {
    /// Begins a compaction that is due, by an entry. Called when the head is free.
    #[cold]
    pub(in crate::shard) fn compact_automatically(&mut self, steps: &mut Steps) {
        let Some(revision) = self.compactor.due.take() else {
            return;
        };
        let physical = false;
        let request = WriteRequest::Compact { revision, physical };
        // Nothing new since the last one, or no room: the next look finds the same revision or a later one.
        if self.check_state(&request).is_ok()
            && let Ok(plan) = self.state.keyspace.plan_compact(revision)
        {
            self.notices.push(Notice::Compacting { revision });
            self.carry_out(Recipient::NOBODY, plan, steps);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;

    use super::*;

    /// Revisions to which a member compacts, with the minute. Each minute has one revision. The member
    /// starts at minute zero, and is the leader in the minutes `leading`.
    fn compactions(kept: AutoCompaction, leading: RangeInclusive<u64>) -> Vec<(u64, i64)> {
        let mut compactor = AutoCompactor::default();
        let mut compactions = Vec::new();
        for minute in 0..=*leading.end() {
            let now = Instant(0) + Duration::from_mins(minute);
            let leads = leading.contains(&minute);
            compactor.tick(kept, now, 1 + minute.cast_signed(), leads);
            let due = compactor.due.take_if(|_| leads);
            compactions.extend(due.map(|revision| (minute, revision)));
        }
        compactions
    }

    /// Goal: history of one period is kept, and a compaction comes with each period, but at least once an hour.
    #[test]
    fn by_time() {
        let half_an_hour = AutoCompaction::Period(Duration::from_mins(30));
        let expected = [(30, 1), (60, 31), (90, 61)];
        assert_eq!(compactions(half_an_hour, 0..=100), expected);
        let two_hours = AutoCompaction::Period(Duration::from_hours(2));
        let expected = [(120, 1), (180, 61), (240, 121)];
        assert_eq!(compactions(two_hours, 0..=245), expected);
    }

    /// Goal: the last revisions are kept, with a compaction every five minutes, and none at the start.
    #[test]
    fn by_revisions() {
        let kept = AutoCompaction::Revisions(7);
        let expected = [(5, -1), (10, 4)];
        assert_eq!(compactions(kept, 0..=12), expected);
    }

    /// Goal: a new leader waits for its next look, although a compaction was due while it followed.
    #[test]
    fn not_at_an_election() {
        assert_eq!(
            compactions(AutoCompaction::Revisions(7), 11..=16),
            [(15, 9)]
        );
        let half_an_hour = AutoCompaction::Period(Duration::from_mins(30));
        assert_eq!(compactions(half_an_hour, 40..=72), [(42, 13), (72, 43)]);
    }
}
