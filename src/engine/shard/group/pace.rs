//! Back-pressure from a follower that applies entries more slowly than its leader writes them.
//!
//! A follower responds to its clients only when it has applied their writes. A majority commits without it, so under
//! overload it would fall behind until these clients time out. Two rules prevent that:
//!
//! - A follower does not acknowledge entries far beyond those that it has applied, and tells its leader so.
//! - While a follower is late, makes progress and has clients that write, the leader writes at half of its speed.
//!
//! A follower that is stopped, has no such clients, or only has a slow disk slows nothing down.

use std::collections::{BTreeMap, VecDeque};

use crate::base::limits::{
    PACE_ENTRIES_MIN, PACE_INTERVAL, PACE_LATE_INTERVALS, REQUEST_TIME, UNAPPLIED_APPENDS_MAX,
};
use crate::base::{Index, Instant, MemberId};
use crate::raft::Raft;
use crate::shard::Shard;
use crate::shard::event::PeerMessage;

/// A leader's limit on new entries.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// Followers that have forwarded a write within [`REQUEST_TIME`].
    followers: BTreeMap<MemberId, Follower>,
    next_sample: Instant,
    /// Index from which on no write begins before the next sample.
    last_max: Option<Index>,
    /// Set on a follower that has withheld an acknowledgement since its last tick.
    has_withheld: bool,
}

#[derive(Debug, Default)]
struct Follower {
    forwarded_at: Instant,
    /// Time until which its last [`PeerMessage::Late`] counts.
    late_until: Instant,
    /// One for each of the last [`PACE_LATE_INTERVALS`], oldest first.
    samples: VecDeque<Sample>,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    commit: Index,
    matched: Index,
}

impl Pace {
    pub(crate) fn note_forward(&mut self, from: MemberId, now: Instant) {
        self.followers.entry(from).or_default().forwarded_at = now;
    }

    pub(crate) fn note_late(&mut self, from: MemberId, now: Instant) {
        if let Some(follower) = self.followers.get_mut(&from) {
            follower.late_until = now + PACE_INTERVAL * PACE_LATE_INTERVALS as u32;
        }
    }

    /// Returns whether a write may follow the entry at `last`.
    pub(crate) fn allows(&self, last: Index) -> bool {
        self.last_max.is_none_or(|last_max| last < last_max)
    }

    /// Sets the limit for the next interval.
    fn tick(&mut self, raft: &Raft, now: Instant) {
        if now < self.next_sample {
            return;
        }
        self.next_sample = now + PACE_INTERVAL;
        let mut entries_max = u64::MAX;
        self.followers.retain(|id, follower| {
            let Some(progress) = raft.progress(*id) else {
                return false;
            };
            let (commit, matched) = (raft.commit(), progress.matched);
            let allowed = follower.entries_max(Sample { commit, matched });
            if now < follower.late_until {
                entries_max = entries_max.min(allowed);
            }
            now < follower.forwarded_at + REQUEST_TIME
        });
        self.last_max = (entries_max < u64::MAX).then(|| Index(raft.last_index().0 + entries_max));
    }
}

impl Follower {
    /// Adds a sample, and returns how many entries the leader may write until the next one.
    fn entries_max(&mut self, sample: Sample) -> u64 {
        self.samples.push_back(sample);
        if self.samples.len() <= PACE_LATE_INTERVALS {
            return u64::MAX;
        }
        let oldest = self.samples.pop_front().expect("it was just counted");
        let progress = sample.matched.0.saturating_sub(oldest.matched.0);
        if sample.matched >= oldest.commit || progress == 0 {
            return u64::MAX;
        }
        (progress / (2 * PACE_LATE_INTERVALS as u64)).max(PACE_ENTRIES_MIN)
    }
}

impl Shard {
    pub(in crate::shard) fn tick_pace(&mut self, now: Instant) {
        self.group.pace.tick(&self.raft, now);
        let own = self.settings.identity.member;
        if std::mem::take(&mut self.group.pace.has_withheld)
            && let Some(leader) = self.raft.leader().filter(|leader| *leader != own)
        {
            self.group.messages.push((leader, PeerMessage::Late));
        }
    }

    /// Lets a follower acknowledge only the entries that it will apply soon. With deleted files it acknowledges only
    /// committed ones, so that no majority depends on it.
    pub(in crate::shard) fn limit_acknowledgements(&mut self) {
        let size_bytes = UNAPPLIED_APPENDS_MAX * self.settings.windows.append_bytes_max;
        let last = self.state.applier.last_within(size_bytes);
        self.group.pace.has_withheld |= last.is_some();
        let committed = self.has_deleted_files().then(|| self.raft.commit());
        let last = last.into_iter().chain(committed).min();
        self.raft.limit_acknowledgements(last, &mut self.outputs);
    }
}
