//! Stages of typical requests, and the time that each stage takes.
//!
//! A member keeps a real call for each range of latencies, with the number of calls that it stands for. The percentiles of
//! single stages would not add up. So a reader averages the whole calls around a percentile.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::recording::{Class, Id, Span};
use crate::timeline::Timeline;

/// Parts of a call's critical path, in their order.
pub const STAGES: [&str; 6] = ["queue", "evaluation", "sync", "peer", "apply", "send"];
/// Number of values of [`bucket`].
pub const BUCKETS: usize = 240;

/// Percentiles that a reader shows.
const PERCENTS: [f64; 3] = [50.0, 99.0, 99.9];
/// Calls above a percentile without which it is left out.
const CALLS_ABOVE_MIN: f64 = 3.0;
/// Distance from a percentile within which calls are averaged, as a part of the calls above it.
const BAND: f64 = 0.2;

/// Successful call with its critical path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SampledCall {
    pub class: Class,
    pub end_us: i64,
    /// Number of calls of its second with about this length.
    pub count: u32,
    /// Member that it waited for last.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer: Option<Id>,
    /// Lengths of the [`STAGES`]. While a sync and a peer overlap, the time counts for the sync, if the call needed that.
    pub stages_us: [u32; STAGES.len()],
}

/// Syncs of the log in about one second.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Syncs {
    pub end_us: i64,
    /// Lengths, within 6 %, each with its number of syncs.
    pub counts: Vec<(u32, u32)>,
}

/// Mean of the calls around one percentile.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Breakdown {
    pub class: Class,
    pub percent: f64,
    /// Lengths of the [`STAGES`].
    pub stages_us: [f64; STAGES.len()],
    /// Name of the member that these calls have waited for most.
    pub peer: Option<String>,
}

/// Returns the number of a range of lengths. Each power of two has eight.
#[inline]
#[must_use]
pub fn bucket(micros: u32) -> usize {
    let shift = (micros | 8).ilog2() - 3;
    (8 * shift + (micros >> shift)) as usize
}

/// Returns the middle of a [`bucket`].
#[must_use]
pub fn bucket_us(bucket: usize) -> u32 {
    let shift = (bucket / 8).saturating_sub(1);
    (((bucket - 8 * shift) << shift) + (1 << shift) / 2) as u32
}

impl SampledCall {
    #[must_use]
    pub fn length_us(&self) -> u64 {
        self.stages_us.into_iter().map(u64::from).sum()
    }
}

impl Breakdown {
    #[must_use]
    pub fn length_us(&self) -> f64 {
        self.stages_us.iter().sum()
    }

    /// Returns a name such as `write p99`.
    #[must_use]
    pub fn name(&self) -> String {
        let class = match self.class {
            Class::Write => "write",
            Class::Read | Class::Local => "read",
        };
        format!("{class} p{}", self.percent)
    }
}

impl Timeline {
    /// Returns the stages of the writes and the reads of all members that have ended within `span`.
    #[must_use]
    pub fn breakdowns(&self, span: Span) -> Vec<Breakdown> {
        let of_class = |class| {
            let all = self.members.values().flat_map(|member| &member.sampled);
            let calls = ordered(all, class, span);
            PERCENTS.map(|percent| self.around(class, percent, &calls))
        };
        let all = [Class::Write, Class::Read].into_iter().flat_map(of_class);
        all.flatten().collect()
    }

    /// Returns the stages of one member's median write.
    #[must_use]
    pub fn typical_write(&self, id: Id, span: Span) -> Option<Breakdown> {
        let calls = ordered(&self.members.get(&id)?.sampled, Class::Write, span);
        self.around(Class::Write, PERCENTS[0], &calls)
    }

    /// Returns whether a member has sampled a call.
    #[must_use]
    pub fn has_sampled_calls(&self, id: Id) -> bool {
        (self.members.get(&id)).is_some_and(|member| !member.sampled.is_empty())
    }

    /// Returns the lengths of a member's syncs in the seconds that have ended within `span`, with their numbers.
    pub fn syncs(&self, id: Id, span: Span) -> impl Iterator<Item = (u32, u32)> {
        let seconds = self.members.get(&id).into_iter().flat_map(|it| &it.syncs);
        let within = seconds.filter(move |second| span.contains(second.end_us));
        within.flat_map(|second| second.counts.iter().copied())
    }

    /// `calls` are ordered by length.
    fn around(&self, class: Class, percent: f64, calls: &[&SampledCall]) -> Option<Breakdown> {
        let total: f64 = calls.iter().map(|call| f64::from(call.count)).sum();
        let above = total * (100.0 - percent) / 100.0;
        if above < CALLS_ABOVE_MIN {
            return None;
        }
        let (from, until) = (total - above * (1.0 + BAND), total - above * (1.0 - BAND));
        let (mut rank, mut stages_us, mut peers) = (0.0, [0.0; STAGES.len()], BTreeMap::new());
        for call in calls {
            let first = rank;
            rank += f64::from(call.count);
            let share = (rank.min(until) - first.max(from)) / (until - from);
            if share > 0.0 {
                for (sum, micros) in stages_us.iter_mut().zip(call.stages_us) {
                    *sum += share * f64::from(micros);
                }
                *peers.entry(call.peer).or_insert(0.0) += share;
            }
        }
        let (peer, _) = peers.into_iter().max_by(|a, b| a.1.total_cmp(&b.1))?;
        Some(Breakdown {
            class,
            percent,
            stages_us,
            peer: peer.map(|id| self.name(id)),
        })
    }
}

/// Returns the calls of a class that have ended within `span`, by length.
fn ordered<'a>(
    all: impl IntoIterator<Item = &'a SampledCall>,
    class: Class,
    span: Span,
) -> Vec<&'a SampledCall> {
    let is_meant = |call: &&SampledCall| call.class == class && span.contains(call.end_us);
    let mut calls = Vec::from_iter(all.into_iter().filter(is_meant));
    calls.sort_by_key(|call| call.length_us());
    calls
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::retention::{Retained, SAMPLED_MAX};

    const ALL: Span = Span {
        begin_us: 0,
        end_us: 9,
    };

    fn write(count: u32, peer: u64, stages_us: [u32; 6]) -> SampledCall {
        SampledCall {
            class: Class::Write,
            end_us: 5,
            count,
            peer: Some(Id(peer)),
            stages_us,
        }
    }

    fn timeline(calls: impl IntoIterator<Item = SampledCall>) -> Timeline {
        let (mut retained, mut timeline) = (Retained::new(0), Timeline::default());
        calls.into_iter().for_each(|it| retained.add_sampled(it));
        // A reader may get the same calls twice.
        timeline.add(retained.recording(9, 1), 0);
        timeline.add(retained.recording(9, 1), 0);
        timeline
    }

    /// Goal: buckets are ordered, and their middles are within 6.25 % of each value.
    #[test]
    fn buckets() {
        for micros in (0..70_000).chain([u32::MAX - 1]) {
            assert!(bucket(micros + 1) - bucket(micros) <= 1);
            assert!(bucket_us(bucket(micros)).abs_diff(micros) <= micros / 16 + 1);
        }
        assert_eq!(bucket(u32::MAX), BUCKETS - 1);
    }

    /// Goal: each percentile shows the stages of its own calls, although other calls have longer ones.
    #[test]
    fn stages_of_real_calls() {
        let calls = [
            write(40, 2, [0, 0, 0, 900, 0, 0]),
            write(5_000, 2, [10, 0, 100, 20, 0, 0]),
            write(160, 3, [0, 0, 500, 0, 0, 0]),
            write(4_800, 2, [30, 0, 100, 20, 0, 0]),
        ];
        let found = timeline(calls).breakdowns(ALL);
        let typical = [0, 1].map(|id| timeline(calls).typical_write(Id(id), ALL));
        assert_eq!(typical, [Some(found[0].clone()), None]);
        let found = found.iter().map(|it| {
            let stages_us = it.stages_us.map(|micros| micros.round() as u32);
            (it.name(), stages_us, it.peer.clone().unwrap())
        });
        let expected = [
            ("write p50", [20, 0, 100, 20, 0, 0], "2"),
            ("write p99", [0, 0, 500, 0, 0, 0], "3"),
            ("write p99.9", [0, 0, 0, 900, 0, 0], "2"),
        ];
        let expected = expected.map(|(name, stages, peer)| (name.into(), stages, peer.into()));
        assert_eq!(Vec::from_iter(found), expected);
        assert_eq!(timeline([write(200, 2, [1; 6])]).breakdowns(ALL).len(), 1);
    }

    /// Goal: a second keeps a bounded number of calls, which still stand for all, and include an outlier.
    #[test]
    fn bounded_second() {
        let usual = (100..400).map(|micros| write(10, 2, [0, 0, micros, 0, 0, 0]));
        let timeline = timeline(
            [write(1, 2, [90_000, 0, 0, 0, 0, 0])]
                .into_iter()
                .chain(usual),
        );
        let kept = &timeline.members[&Id(0)].sampled;
        assert_eq!(kept.len(), SAMPLED_MAX);
        assert_eq!(kept.iter().map(|call| call.count).sum::<u32>(), 3_001);
        assert!(kept.iter().any(|call| call.length_us() == 90_000));
        assert!((timeline.breakdowns(ALL)[0].length_us() - 250.0).abs() < 25.0);
    }
}
