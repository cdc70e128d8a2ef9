//! The slowest percent of the members' own calls by cause, and their longest stalls.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::Serialize;

use crate::blame::{Blame, Moment, Request, dominant};
use crate::cause::Cause;
use crate::recording::{Class, Id, Span, Stall};
use crate::stages::Breakdown;
use crate::timeline::Timeline;

/// Shortest stall that [`Timeline::incidents`] lists.
const INCIDENT_US_MIN: u32 = 10_000;
/// Saturated seconds that make an [`OrderingLimit`]. The estimate for a single second is rough.
const LIMIT_SECONDS_MIN: usize = 5;
/// Share of those seconds, in percent, above which the rest of the core's work matters little.
const LIMIT_PERCENT_MIN: f32 = 70.0;

/// A member measures a call from the time at which it reads it. So calls lack the member's pauses before that.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Summary {
    /// Reads and writes of all members.
    pub calls: u64,
    /// One percent of them, or fewer if the others took less than 2 ms.
    pub slow_calls: u64,
    /// Causes of the slow calls, from the largest share down.
    pub slowest: Vec<Share>,
    /// Sentences about the largest share, with the remedy.
    pub advice: Option<String>,
    /// Result of [`Timeline::incidents`].
    pub stalls: Vec<Incident>,
    /// Stages of typical calls.
    pub stages: Vec<Breakdown>,
    pub ordering_limits: Vec<OrderingLimit>,
}

/// Time in which a member had a saturated core, mostly with work that no further core can take over.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct OrderingLimit {
    pub member: String,
    pub seconds: usize,
    /// Share of that time which the work has taken.
    pub percent: f32,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Share {
    pub cause: Cause,
    pub member: Option<String>,
    /// Words that complete "waited for".
    pub text: String,
    pub percent: f64,
    pub longest_ms: f64,
}

/// Stalls of one member with one cause. They may have delayed no request.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Incident {
    pub cause: Cause,
    pub member: String,
    /// Words that complete "waited for".
    pub text: String,
    pub longest_ms: f64,
    /// Time since the end of the longest stall.
    pub age_seconds: f64,
}

impl Timeline {
    #[must_use]
    pub fn summary(&self, now_us: i64) -> Summary {
        let (mut calls, mut kept) = (0_u64, Vec::new());
        for (id, member) in &self.members {
            // `call_count` leaves out the current second, but the slow calls include it.
            let slow = member.calls.all.iter().map(|call| u64::from(call.count));
            calls = calls.saturating_add(member.call_count.max(slow.sum()));
            kept.extend(member.calls.all.iter().map(|call| (*id, call)));
        }
        kept.sort_by_cached_key(|(_, call)| Reverse(call.span().length_us()));
        let (wanted, mut taken) = (calls.div_ceil(100).max(1), 0);
        let mut groups = BTreeMap::new();
        for (id, call) in kept {
            let count = u64::from(call.count).min(wanted - taken);
            if count > 0 {
                taken += count;
                let group = groups.entry(self.blame_call(id, call));
                group.or_insert((0, call.span().length_us())).0 += count;
            }
        }
        let share = |(blame, (count, longest_us)): (Option<Blame>, (u64, i64))| Share {
            cause: blame.map_or(Cause::Unknown, |blame| blame.cause),
            member: blame.map(|blame| self.name(blame.member)),
            text: self.text(blame),
            percent: 100.0 * count as f64 / taken as f64,
            longest_ms: longest_us as f64 / 1e3,
        };
        let mut slowest: Vec<_> = groups.into_iter().map(share).collect();
        slowest.sort_by(|first, second| second.percent.total_cmp(&first.percent));
        let stalls = self.incidents(now_us);
        let advice = Timeline::advice(&slowest, &stalls);
        Summary {
            calls,
            slow_calls: taken,
            slowest,
            advice,
            stalls,
            stages: self.breakdowns(Span {
                begin_us: i64::MIN,
                end_us: i64::MAX,
            }),
            ordering_limits: self.ordering_limits(),
        }
    }

    fn ordering_limits(&self) -> Vec<OrderingLimit> {
        let limits = self.members.iter().map(|(id, member)| {
            let seconds = member.saturated.len();
            OrderingLimit {
                member: self.name(*id),
                seconds,
                percent: 100.0 * (member.saturated.iter().sum::<f32>() / seconds as f32).min(1.0),
            }
        });
        limits
            .filter(|it| it.seconds >= LIMIT_SECONDS_MIN && it.percent >= LIMIT_PERCENT_MIN)
            .collect()
    }

    fn advice(slowest: &[Share], stalls: &[Incident]) -> Option<String> {
        let Share {
            cause,
            text,
            percent,
            ..
        } = slowest.first()?;
        let advice = format!(
            "{percent:.0} % of the slowest requests waited for {text}. {}",
            cause.remedy()
        );
        let unseen = stalls.iter().find(|stall| {
            stall.cause.stops_core()
                && slowest
                    .iter()
                    .all(|share| 2.0 * share.longest_ms < stall.longest_ms)
        });
        Some(match unseen {
            Some(Incident {
                member,
                text,
                longest_ms,
                ..
            }) => format!(
                "Any clients of {member} waited up to {longest_ms:.0} ms for {text}, before it could measure them. \
                 Apart from that, {advice}"
            ),
            None => advice,
        })
    }

    /// Returns the longest stall for each member and cause, from the longest down.
    #[must_use]
    pub fn incidents(&self, now_us: i64) -> Vec<Incident> {
        self.incidents_where(now_us, |_| true)
    }

    /// Returns the incidents among the wanted stalls, so that a longer unwanted stall hides none.
    #[must_use]
    pub fn incidents_where(
        &self,
        now_us: i64,
        is_wanted: impl Fn(&Incident) -> bool,
    ) -> Vec<Incident> {
        let mut stalls = Vec::new();
        for (id, member) in &self.members {
            let long = member
                .stalls
                .all
                .iter()
                .filter(|stall| stall.longest_us >= INCIDENT_US_MIN);
            stalls.extend(long.map(|stall| (*id, stall)));
        }
        stalls.sort_by_key(|(_, stall)| Reverse(stall.longest_us));
        let (mut seen, mut incidents) = (Vec::new(), Vec::new());
        for (id, stall) in stalls {
            if let Some(blame) = own_blame(id, stall)
                && !seen.contains(&blame)
            {
                let incident = Incident {
                    cause: blame.cause,
                    member: self.name(blame.member),
                    text: self.text(Some(blame)),
                    longest_ms: f64::from(stall.longest_us) / 1e3,
                    age_seconds: (now_us - stall.span.end_us).max(0) as f64 / 1e6,
                };
                if is_wanted(&incident) && !self.is_consequence(id, stall) {
                    seen.push(blame);
                    incidents.push(incident);
                }
            }
        }
        incidents
    }

    /// Returns whether a stall was long because its core had stopped for another reason.
    fn is_consequence(&self, id: Id, stall: &Stall) -> bool {
        let request = Request {
            member: Some(id),
            shard: stall.shard,
            class: Class::Local,
            span: stall.span,
        };
        let stopped = dominant(stall.span, |at_us| {
            Moment::new(self, &request, at_us).stopped(id, stall.shard?)
        });
        !matches!(stall.cause, Cause::Pause | Cause::Cpu)
            && stopped
                .is_some_and(|blame| blame.cause != stall.cause && holds_up_writes(blame.cause))
    }
}

/// Returns `None` for waits that are normal, or have their cause at another member.
fn own_blame(id: Id, stall: &Stall) -> Option<Blame> {
    match stall.cause {
        Cause::Election => stall.peer.map(|former| Cause::Election.at(former)),
        cause => holds_up_writes(cause).then(|| cause.at(id)),
    }
}

fn holds_up_writes(cause: Cause) -> bool {
    cause.stops_core()
        || matches!(
            cause,
            Cause::Disk | Cause::LargeDeletion | Cause::LargeWrite | Cause::Apply
        )
}
