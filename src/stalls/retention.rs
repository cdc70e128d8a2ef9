//! Storage of a member's last ten minutes. Each second has the same room, so a bad minute displaces no other.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use crate::cause::Cause;
use crate::recording::{Leadership, Recording, SECOND_US, SECONDS_MAX, Second, SlowCall, Stall};
use crate::stages::{SampledCall, Syncs};

/// Stalls of one second. The shortest are dropped.
pub(crate) const STALLS_MAX: usize = 48;
/// Slow calls of one second. The quickest are dropped.
pub(crate) const CALLS_MAX: usize = 8;
/// Sampled calls of one second. The most similar ones are merged.
pub(crate) const SAMPLED_MAX: usize = 24;
/// Changes of the leader of one shard.
const LEADERS_MAX: usize = 128;
/// Wait from which a peer counts as missing.
const MISSING_PEER_US: u32 = 10_000_000;
/// Longest gap inside a series of waits.
const GAP_US_MAX: i64 = 200;

const SECOND_BYTES_MAX: usize = STALLS_MAX * size_of::<Stall>()
    + CALLS_MAX * size_of::<SlowCall>()
    + SAMPLED_MAX * size_of::<SampledCall>();
const _: () = assert!(SECONDS_MAX * SECOND_BYTES_MAX < 3 << 20);

type Ended = (Second, Vec<Stall>, Vec<SlowCall>, Vec<SampledCall>);

#[derive(Debug, Default)]
pub struct Retained {
    since_us: i64,
    seconds: VecDeque<Ended>,
    syncs: VecDeque<Syncs>,
    /// Stalls, calls and sleeps of the second that has not ended.
    stalls: Vec<Stall>,
    calls: Vec<SlowCall>,
    /// By class and length.
    sampled: Vec<SampledCall>,
    sleeps_us: Vec<u32>,
    leaders: BTreeMap<u32, VecDeque<Leadership>>,
}

impl Retained {
    #[must_use]
    pub fn new(now_us: i64) -> Retained {
        Retained {
            since_us: now_us,
            ..Retained::default()
        }
    }

    /// Adds a stall. It replaces earlier reports of the same stall.
    pub fn add_stall(&mut self, mut new: Stall) {
        let recent = self.seconds.iter_mut().rev().take(2);
        let begin_us = new.span.begin_us;
        let near = recent.filter(|kept| begin_us <= kept.0.end_us + GAP_US_MAX);
        for stalls in near.map(|kept| &mut kept.1).chain([&mut self.stalls]) {
            stalls.retain(|old| !absorb(&mut new, old));
        }
        if self.stalls.len() < STALLS_MAX {
            self.stalls.push(new);
        } else if let Some(least) = self.stalls.iter_mut().min_by_key(|old| worth(old))
            && worth(least) < worth(&new)
        {
            *least = new;
        }
    }

    pub fn add_call(&mut self, mut new: SlowCall) {
        let length_us = |call: &SlowCall| call.span().length_us();
        let group = |call: &SlowCall| (call.class, length_us(call).checked_ilog2());
        if let Some(at) = self.calls.iter().position(|old| group(old) == group(&new)) {
            let old = self.calls.remove(at);
            new = SlowCall {
                count: old.count.saturating_add(new.count),
                ..std::cmp::max_by_key(old, new, length_us)
            };
        }
        self.calls.push(new);
        self.calls.sort_by_key(|call| Reverse(length_us(call)));
        self.calls.truncate(CALLS_MAX);
    }

    pub fn add_sampled(&mut self, new: SampledCall) {
        let (calls, key) = (&mut self.sampled, |it: &SampledCall| {
            (it.class, it.length_us())
        });
        calls.insert(calls.partition_point(|old| key(old) < key(&new)), new);
        if calls.len() <= SAMPLED_MAX {
            return;
        }
        let ratio = |at: &usize| 1_000 * calls[at + 1].length_us() / calls[*at].length_us().max(1);
        let pairs = (0..SAMPLED_MAX).filter(|at| calls[*at].class == calls[at + 1].class);
        let at = pairs.min_by_key(ratio).expect("there are few classes");
        let longer = calls.remove(at + 1);
        calls[at] = SampledCall {
            count: calls[at].count.saturating_add(longer.count),
            ..std::cmp::max_by_key(calls[at], longer, |call| call.count)
        };
    }

    /// Adds the syncs of a second that has ended.
    pub fn add_syncs(&mut self, syncs: Syncs) {
        if self.syncs.len() == SECONDS_MAX {
            self.syncs.pop_front();
        }
        self.syncs.push_back(syncs);
    }

    pub fn add_leadership(&mut self, leadership: Leadership) {
        let changes = self.leaders.entry(leadership.shard).or_default();
        let state = |change: &Leadership| (change.leader, change.voters);
        if changes.back().map(state) == Some(state(&leadership)) {
            return;
        }
        if changes.len() == LEADERS_MAX {
            changes.pop_front();
        }
        changes.push_back(leadership);
    }

    /// Notes a sleep of a core that may hide a pause. A reader trusts only cores with such a note, even of zero.
    pub fn add_sleep(&mut self, core: usize, length_us: u32) {
        self.sleeps_us.resize(self.sleeps_us.len().max(core + 1), 0);
        self.sleeps_us[core] = self.sleeps_us[core].max(length_us);
    }

    pub fn end_second(&mut self, mut second: Second) {
        second.sleeps_us = std::mem::take(&mut self.sleeps_us);
        if self.seconds.len() == SECONDS_MAX
            && let Some((oldest, ..)) = self.seconds.pop_front()
        {
            self.since_us = oldest.end_us;
        }
        // The copies have no spare capacity.
        let (stalls, calls) = (self.stalls.clone(), self.calls.clone());
        self.seconds
            .push_back((second, stalls, calls, self.sampled.clone()));
        self.sampled.clear();
        self.stalls.clear();
        self.calls.clear();
    }

    #[must_use]
    pub fn last_second(&self) -> Option<&Second> {
        self.seconds.back().map(|(second, ..)| second)
    }

    /// Returns what has ended in the last `seconds`, without the member's id and name.
    #[must_use]
    pub fn recording(&self, now_us: i64, seconds: usize) -> Recording {
        let span_us = seconds.min(SECONDS_MAX) as i64 * SECOND_US;
        let since_us = self.since_us.max(now_us - span_us);
        let kept = || self.seconds.iter().filter(|kept| kept.0.end_us > since_us);
        let stalls = kept().flat_map(|kept| &kept.1).chain(&self.stalls);
        let calls = kept().flat_map(|kept| &kept.2).chain(&self.calls);
        let sampled = kept().flat_map(|kept| &kept.3).chain(&self.sampled);
        let syncs = self.syncs.iter().filter(|syncs| syncs.end_us > since_us);
        let leaders = self.leaders.values().flat_map(|changes| {
            let before = changes.partition_point(|change| change.at_us <= since_us);
            changes.range(before.saturating_sub(1)..)
        });
        let mut leaders: Vec<_> = leaders.copied().collect();
        leaders.sort_by_key(|change| change.at_us);
        Recording {
            since_us,
            now_us,
            leaders,
            seconds: kept().map(|kept| kept.0.clone()).collect(),
            stalls: stalls
                .filter(|stall| stall.span.end_us > since_us)
                .copied()
                .collect(),
            calls: calls
                .filter(|call| call.end_us > since_us)
                .copied()
                .collect(),
            sampled: sampled
                .filter(|call| call.end_us > since_us)
                .copied()
                .collect(),
            syncs: syncs.cloned().collect(),
            sleeps_us: self.sleeps_us.clone(),
            ..Recording::default()
        }
    }
}

/// Extends `new` by `old` if they are the same wait, or a series of similar ones. Returns whether it did.
fn absorb(new: &mut Stall, old: &Stall) -> bool {
    let joins = (new.cause, new.shard, new.peer) == (old.cause, old.shard, old.peer)
        && new.span.begin_us <= old.span.end_us + GAP_US_MAX
        && old.span.begin_us <= new.span.end_us + GAP_US_MAX
        && (new.span.begin_us == old.span.begin_us
            || new.longest_us.checked_ilog2() == old.longest_us.checked_ilog2());
    if joins {
        new.span.begin_us = new.span.begin_us.min(old.span.begin_us);
        new.span.end_us = new.span.end_us.max(old.span.end_us);
        new.longest_us = new.longest_us.max(old.longest_us);
    }
    joins
}

/// Returns the rank by which stalls are kept. A cause ranks above the slightly longer waits that it has caused, which
/// would otherwise get the blame.
fn worth(stall: &Stall) -> i64 {
    let factor = match stall.cause {
        // Each shard reports a missing peer at each tick.
        Cause::Peer if stall.longest_us > MISSING_PEER_US => 0,
        Cause::Commit | Cause::Peer | Cause::Busy => 1,
        Cause::Disk => 2,
        _ => 4,
    };
    factor * stall.span.length_us()
}
