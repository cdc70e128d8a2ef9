//! The recordings of a cluster on the reader's clock, indexed by time.

use std::collections::BTreeMap;

use crate::recording::{Id, Leadership, Recording, SECOND_US, SECONDS_MAX, SlowCall, Span, Stall};
use crate::stages::{SampledCall, Syncs};

/// Bound for the times of a member, so that no arithmetic on them overflows.
const TIME_US_MAX: i64 = 1 << 54;
/// Load from which a core has no time to spare.
const SATURATED_LOAD: f32 = 0.9;

#[derive(Debug, Default)]
pub struct Timeline {
    pub(crate) members: BTreeMap<Id, Member>,
}

#[derive(Debug, Default)]
pub(crate) struct Member {
    name: String,
    cores: u32,
    recorded: Vec<Span>,
    /// In the order of time.
    leaders: Vec<Leadership>,
    pub(crate) stalls: BySecond<Stall>,
    pub(crate) calls: BySecond<SlowCall>,
    pub(crate) call_count: u64,
    /// Highest [`Second::ordering_loads`](crate::Second::ordering_loads) of the saturated cores, in each second with any.
    pub(crate) saturated: Vec<f32>,
    pub(crate) sampled: Vec<SampledCall>,
    pub(crate) syncs: Vec<Syncs>,
    /// Each recorded second, with its [`Second::sleeps_us`](crate::Second::sleeps_us).
    seconds: BySecond<(Span, Vec<u32>)>,
}

/// Items with a span.
#[derive(Debug)]
pub(crate) struct BySecond<T> {
    pub(crate) all: Vec<T>,
    places: BTreeMap<i64, Vec<(Span, usize)>>,
}

impl Timeline {
    /// Adds a recording with its [`Recording::offset_us`]. Add the recordings of one member from old to new. They may
    /// overlap.
    pub fn add(&mut self, recording: Recording, offset_us: i64) {
        let shifted = |at_us: i64| {
            at_us
                .saturating_add(offset_us)
                .clamp(-TIME_US_MAX, TIME_US_MAX)
        };
        let member = self.members.entry(recording.id).or_default();
        let known_us = member.recorded.last().map_or(i64::MIN, |span| span.end_us);
        let end_us = shifted(recording.now_us);
        let begin_us = shifted(recording.since_us).max(end_us - SECONDS_MAX as i64 * SECOND_US);
        let recorded = Span { begin_us, end_us };
        (member.name, member.cores) = (recording.name, recording.cores);
        member.recorded.push(recorded);
        for mut change in recording.leaders {
            change.at_us = shifted(change.at_us);
            member.leaders.push(change);
        }
        member.leaders.sort_by_key(|change| change.at_us);
        for mut stall in recording.stalls {
            stall.span.begin_us = shifted(stall.span.begin_us);
            stall.span.end_us = shifted(stall.span.end_us);
            member.stalls.add(stall, stall.span, recorded);
        }
        for mut call in recording.calls {
            call.end_us = shifted(call.end_us);
            if call.end_us > known_us {
                member.calls.add(call, call.span(), recorded);
            }
        }
        for mut call in recording.sampled {
            call.end_us = shifted(call.end_us);
            member
                .sampled
                .extend((call.end_us > known_us).then_some(call));
        }
        for mut syncs in recording.syncs {
            syncs.end_us = shifted(syncs.end_us);
            member
                .syncs
                .extend((syncs.end_us > known_us).then_some(syncs));
        }
        let mut begin_us = begin_us;
        let mut add_second = |end_us: i64, sleeps_us| {
            let span = Span {
                begin_us: std::mem::replace(&mut begin_us, end_us),
                end_us,
            };
            member.seconds.add((span, sleeps_us), span, recorded);
        };
        for second in recording.seconds {
            if shifted(second.end_us) > known_us {
                member.call_count = member.call_count.saturating_add(second.calls);
                let loads = second.core_loads.iter().zip(&second.ordering_loads);
                let saturated = loads.filter(|(load, _)| **load >= SATURATED_LOAD);
                let ordering = saturated.map(|(_, ordering)| *ordering).reduce(f32::max);
                member.saturated.extend(ordering);
            }
            add_second(shifted(second.end_us), second.sleeps_us);
        }
        add_second(end_us, recording.sleeps_us);
    }

    /// Names a member, which may have no recording.
    pub fn set_name(&mut self, id: Id, name: &str) {
        name.clone_into(&mut self.members.entry(id).or_default().name);
    }

    /// Returns the name of a member, or else its id.
    #[must_use]
    pub fn name(&self, id: Id) -> String {
        match self.members.get(&id) {
            Some(member) if !member.name.is_empty() => member.name.clone(),
            _ => id.to_string(),
        }
    }

    /// Returns whether a member's recordings cover this time.
    #[must_use]
    pub fn covers(&self, id: Id, at_us: i64) -> bool {
        let covers = |member: &Member| member.recorded.iter().any(|span| span.contains(at_us));
        self.members.get(&id).is_some_and(covers)
    }
}

impl Member {
    /// Returns whether a stall is one of the core that runs `shard`.
    pub(crate) fn is_on_core_of(&self, stall: &Stall, shard: u32) -> bool {
        let core = |shard: u32| shard.checked_rem(self.cores);
        stall.shard.is_some_and(|own| core(own) == core(shard))
    }

    /// Returns the longest pause within `span` that the core of `shard` may have missed; `None` if that is not recorded.
    pub(crate) fn missed_us_max(&self, shard: u32, span: Span) -> Option<i64> {
        let core = shard.checked_rem(self.cores).unwrap_or(0) as usize;
        let mut sleeps = self
            .seconds
            .during(span)
            .map(|(_, sleeps_us)| sleeps_us.get(core).map(|sleep| i64::from(*sleep)));
        let first = sleeps.next()??;
        sleeps.try_fold(first, |longest, sleep| Some(longest.max(sleep?)))
    }

    /// Returns the length that no call within `span` has exceeded. Each call stands for similar ones of its second.
    pub(crate) fn call_us_max(&self, span: Span) -> i64 {
        let seconds = self
            .seconds
            .during(span)
            .fold(span, |all, (second, _)| Span {
                begin_us: all.begin_us.min(second.begin_us),
                end_us: all.end_us.max(second.end_us),
            });
        let may_be_within = |call: &&SlowCall| {
            call.span().overlaps(span)
                || call.count > 1 && call.span().length_us() < 2 * span.length_us()
        };
        let calls = self.calls.during(seconds).filter(may_be_within);
        calls.map(|call| call.span().length_us()).max().unwrap_or(0)
    }

    /// Returns the last leader of each shard that this member knew at that time.
    pub(crate) fn leaders_at(&self, at_us: i64) -> impl Iterator<Item = Leadership> + use<> {
        let before = self
            .leaders
            .iter()
            .take_while(|change| change.at_us <= at_us);
        let mut last = BTreeMap::new();
        last.extend(before.map(|change| (change.shard, *change)));
        last.into_values()
    }
}

impl<T> Default for BySecond<T> {
    fn default() -> BySecond<T> {
        BySecond {
            all: Vec::new(),
            places: BTreeMap::new(),
        }
    }
}

impl<T> BySecond<T> {
    fn add(&mut self, item: T, span: Span, recorded: Span) {
        let first = span
            .begin_us
            .max(recorded.end_us - SECONDS_MAX as i64 * SECOND_US);
        for second in first / SECOND_US..=span.end_us.min(recorded.end_us) / SECOND_US {
            self.places
                .entry(second)
                .or_default()
                .push((span, self.all.len()));
        }
        self.all.push(item);
    }

    /// Returns the items that overlap a span, some of them more than once.
    fn during(&self, span: Span) -> impl Iterator<Item = &T> {
        let near = self.places.range(span.begin_us / SECOND_US..);
        near.take_while(move |(second, _)| **second <= span.end_us / SECOND_US)
            .flat_map(|(_, places)| places)
            .filter(move |(own, _)| own.overlaps(span))
            .map(|(_, place)| &self.all[*place])
    }

    pub(crate) fn at(&self, at_us: i64) -> impl Iterator<Item = &T> {
        let near = self.places.get(&(at_us / SECOND_US)).into_iter().flatten();
        near.filter(move |(span, _)| span.contains(at_us))
            .map(|(_, place)| &self.all[*place])
    }
}
