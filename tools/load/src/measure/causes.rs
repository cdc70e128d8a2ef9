//! Joins the slowest requests with the stalls of the generator and of the members. Pure.
//!
//! Must never guess: without a recorded stall, the cause is unknown. Metrics tell only what else happened meanwhile.

use std::collections::BTreeMap;
use std::ops::Range;

use kontiki_stalls::{Blame, Cause, Class, Id, Request, Span, Timeline, dominant};

use super::slowest::{Slowest, Timed};
use super::stalls::{Stall, Stalls};
use crate::result::{Latency, OpResult, Reason, RunResult, Spike, Tail, TailShare};
use crate::workload::Kind;

/// Lowest latency of a spike, as a multiple of its operation's median.
const SPIKE_FACTOR: u64 = 4;
/// Latency that is a spike in any run. A long stall in a short run raises the median too.
const SPIKE_NS_CERTAIN: u64 = 250_000_000;
/// Uncertainty of the begin of a pause, which a sleeping thread notices late.
const PAUSE_MARGIN_US: i64 = 10_000;

/// Records of one run, on its clock.
#[derive(Debug, Default)]
pub(crate) struct Evidence {
    /// Begin of the measured part.
    pub(crate) from_ns: u64,
    /// End of the time that all recordings cover, if that is before the end of the load.
    pub(crate) recorded_until_ns: Option<u64>,
    pub(crate) has_serializable_reads: bool,
    pub(crate) has_small_values: bool,
    /// Shard of the keys, if it is known.
    pub(crate) shard: Option<u32>,
    /// By endpoint.
    pub(crate) members: Vec<Server>,
    pub(crate) timeline: Timeline,
    pub(crate) coincidences: Vec<Coincidence>,
    /// One for each thread.
    slowest: Vec<Slowest>,
    /// By thread, in the order of time.
    stalls: BTreeMap<usize, Vec<Stall>>,
}

/// Member behind an endpoint.
#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) name: String,
    pub(crate) id: Id,
    pub(crate) has_recording: bool,
    /// Whether it runs on the generator's machine.
    pub(crate) is_local: bool,
}

/// Event between two reads of a member's metrics.
#[derive(Debug)]
pub(crate) struct Coincidence {
    pub(crate) between_ns: Range<u64>,
    /// Highest latency that the event could explain.
    pub(crate) latency_ns_max: u64,
    pub(crate) text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Origin {
    Generator(Cause),
    /// The generator and most members paused together.
    Machine,
    Member(Blame),
}

impl Evidence {
    pub(crate) fn add_thread(&mut self, thread: usize, slowest: Slowest, mut stalls: Stalls) {
        stalls.kept.sort_by_key(|stall| stall.span_ns.end);
        self.stalls.insert(thread, stalls.kept);
        self.slowest.push(slowest);
    }

    pub(crate) fn tail(&self, operations: &[OpResult]) -> Tail {
        // A kept request has no prefix, so the fastest prefix decides.
        let median_ns = |kind: Kind| {
            let own = operations
                .iter()
                .filter(|done| Kind::name_in(&done.name) == kind.name());
            own.filter(|done| done.count() > 0)
                .map(|done| done.latency.quantile_ns(0.5))
                .min()
        };
        let medians_ns = Kind::ALL.map(median_ns);
        let mut peaks = Slowest::spikes(&self.slowest);
        peaks.retain(|peak| {
            medians_ns[peak.kind as usize].is_none_or(|median_ns| {
                peak.latency_ns() >= SPIKE_NS_CERTAIN.min(SPIKE_FACTOR * median_ns)
            })
        });
        Tail {
            slowest: Kind::ALL
                .into_iter()
                .flat_map(|kind| self.shares(kind, &peaks))
                .collect(),
            spikes: peaks.iter().map(|peak| self.spike(peak)).collect(),
            recorded_seconds: self
                .recorded_until_ns
                .map(|ns| ns.saturating_sub(self.from_ns) as f64 / 1e9),
            recorded: self.recorded().map(|member| member.name.clone()).collect(),
        }
    }

    /// Adds the members' syncs and stages within the `measured` time. Stages of only some members would mislead.
    pub(crate) fn add_stages(&self, measured: Span, result: &mut RunResult) {
        let mut is_complete = true;
        for (member, server) in result.members.iter_mut().zip(&self.members) {
            let mut syncs = Latency::new();
            for (micros, count) in self.timeline.syncs(server.id, measured) {
                syncs.record_many_ns(u64::from(micros) * 1_000, count.into());
            }
            member.syncs = (syncs.count() > 0).then(|| syncs.pack());
            let typical = self.timeline.typical_write(server.id, measured);
            member.write_stages_us = typical.map(|it| it.stages_us);
            is_complete &=
                member.requests.count() == 0 || self.timeline.has_sampled_calls(server.id);
        }
        if is_complete {
            result.stages = self.timeline.breakdowns(measured);
        }
    }

    fn recorded(&self) -> impl Iterator<Item = &Server> {
        self.members.iter().filter(|member| member.has_recording)
    }

    fn shares(&self, kind: Kind, peaks: &[Timed]) -> Vec<TailShare> {
        let mut groups = BTreeMap::new();
        for (request, share) in Slowest::percent(&self.slowest, kind) {
            groups
                .entry(self.origin(&request))
                .or_insert((0.0, request.latency_ns()))
                .0 += share;
        }
        // The sample may lack the slowest request of a cause.
        for peak in peaks.iter().filter(|peak| peak.kind == kind) {
            if let Some((_, longest_ns)) = groups.get_mut(&self.origin(peak)) {
                *longest_ns = peak.latency_ns().max(*longest_ns);
            }
        }
        let mut shares =
            Vec::from_iter(
                groups
                    .into_iter()
                    .map(|(origin, (share, longest_ns))| TailShare {
                        operation: kind.name().to_owned(),
                        reason: self.reason(origin),
                        share,
                        longest_ns,
                    }),
            );
        shares.sort_by(|a, b| b.share.total_cmp(&a.share));
        shares
    }

    fn spike(&self, peak: &Timed) -> Spike {
        let origin = self.origin(peak);
        let events = self.coincidences.iter().filter(|event| {
            origin.is_none()
                && event.between_ns.start < peak.end_ns
                && peak.due_ns < event.between_ns.end
                && peak.latency_ns() <= event.latency_ns_max
        });
        let mut coincidences = Vec::from_iter(events.map(|event| event.text.clone()));
        coincidences.sort();
        coincidences.dedup();
        Spike {
            operation: peak.kind.name().to_owned(),
            sent_to: peak.member.map(|member| self.members[member].name.clone()),
            at_seconds: (peak.due_ns - self.from_ns) as f64 / 1e9,
            latency_ns: peak.latency_ns(),
            lateness_ns: peak.sent_ns.saturating_sub(peak.due_ns),
            reason: self.reason(origin),
            coincidences,
        }
    }

    fn origin(&self, timed: &Timed) -> Option<Origin> {
        let request = Request {
            member: timed.member.map(|member| self.members[member].id),
            shard: self.shard,
            class: match timed.kind {
                Kind::Get | Kind::Range if self.has_serializable_reads => Class::Local,
                Kind::Get | Kind::Range | Kind::Renew => Class::Read,
                _ => Class::Write,
            },
            span: span(&(timed.due_ns..timed.end_ns)),
        };
        let sent = Request {
            span: span(&(timed.sent_ns..timed.end_ns)),
            ..request
        };
        let is_recorded = matches!(
            timed.kind,
            Kind::Put | Kind::Get | Kind::Range | Kind::Txn | Kind::Delete
        );
        let connection = self
            .timeline
            .blame_connection(&sent)
            .filter(|_| is_recorded);
        dominant(request.span, |at_us| {
            let at_member = || self.timeline.blame_at(&request, at_us).map(Origin::Member);
            let Some(stall) = self.own_stall(timed.thread, at_us as u64 * 1_000) else {
                let connection = connection.filter(|_| sent.span.contains(at_us));
                return at_member().or(connection.map(Origin::Member));
            };
            let own = Some(Origin::Generator(stall.cause));
            // Any other stall of the generator has passed while the request waited for the members anyway.
            let has_delayed = [timed.sent_ns, timed.end_ns]
                .iter()
                .any(|ns| stall.span_ns.contains(ns));
            let ends_soon_after =
                timed.end_ns < stall.span_ns.end + (stall.span_ns.end - stall.span_ns.start);
            match stall.cause {
                // A thread that was ready to run sees a pause of the machine as a wait for a CPU.
                Cause::Pause | Cause::Cpu if self.have_members_paused(span(&stall.span_ns)) => {
                    Some(Origin::Machine)
                }
                _ if has_delayed => own,
                // The thread may need further turns to catch up, and members on its machine may have paused unnoticed.
                Cause::Pause if ends_soon_after => at_member().or(own),
                _ => at_member(),
            }
        })
    }

    fn own_stall(&self, thread: usize, at_ns: u64) -> Option<&Stall> {
        let stalls = &self.stalls[&thread];
        let next = stalls.get(stalls.partition_point(|stall| stall.span_ns.end <= at_ns));
        next.filter(|stall| stall.span_ns.contains(&at_ns))
    }

    /// Returns whether most members are on this machine, and have paused for about this span.
    fn have_members_paused(&self, span: Span) -> bool {
        let paused = self.recorded().filter(|member| {
            let request = Request {
                member: Some(member.id),
                shard: None,
                class: Class::Local,
                span,
            };
            let pause_at = |at_us| {
                self.timeline
                    .blame_at(&request, at_us)
                    .filter(|blame| blame.cause == Cause::Pause)
            };
            let margin_us = span.length_us() + PAUSE_MARGIN_US;
            let is_longer = pause_at(span.begin_us - margin_us)
                .or(pause_at(span.end_us + margin_us))
                .is_some();
            member.is_local && dominant(span, pause_at).is_some() && !is_longer
        });
        2 * paused.count() > self.recorded().count()
    }

    fn reason(&self, origin: Option<Origin>) -> Reason {
        let own = |cause, text: &str| Reason {
            cause,
            member: None,
            text: text.to_owned(),
        };
        match origin {
            None => own(Cause::Unknown, &self.timeline.text(None)),
            Some(Origin::Machine) => own(Cause::Pause, "a pause of the whole machine"),
            Some(Origin::Generator(Cause::Pause)) => {
                own(Cause::Pause, "a pause of the generator or its machine")
            }
            Some(Origin::Generator(Cause::Cpu)) => own(Cause::Cpu, "a CPU for the generator"),
            Some(Origin::Generator(cause)) => own(cause, "other work of the generator"),
            // A small write spans turns only at the end of a full one, and is slow only if the next turn comes late.
            Some(Origin::Member(blame))
                if blame.cause == Cause::LargeWrite && self.has_small_values =>
            {
                let member = self.timeline.name(blame.member);
                Reason {
                    cause: Cause::Cpu,
                    text: format!("a CPU for {member}, unless another client wrote large values"),
                    member: Some(member),
                }
            }
            Some(Origin::Member(blame)) => Reason {
                cause: blame.cause,
                member: Some(self.timeline.name(blame.member)),
                text: self.timeline.text(Some(blame)),
            },
        }
    }
}

fn span(span_ns: &Range<u64>) -> Span {
    Span {
        begin_us: (span_ns.start / 1_000) as i64,
        end_us: (span_ns.end / 1_000) as i64,
    }
}

#[cfg(test)]
mod tests {
    use kontiki_stalls::Recording;

    use super::super::slowest::tests::put;
    use super::*;

    const MS: u64 = 1_000_000;

    /// Returns the spike of a put from 100 to 200 ms, with a stall of the generator and perhaps a pause of the member.
    fn spike(sent_ms: u64, cause: Cause, stall_ms: Range<u64>, has_member_paused: bool) -> Spike {
        let mut evidence = Evidence::default();
        let (mut slowest, mut stalls) = (Slowest::default(), Stalls::default());
        slowest.add(Timed {
            sent_ns: sent_ms * MS,
            ..put(100, 100)
        });
        stalls.kept.push(Stall {
            cause,
            span_ns: stall_ms.start * MS..stall_ms.end * MS,
        });
        evidence.add_thread(0, slowest, stalls);
        let (id, name) = (Id(1), "m1".to_owned());
        evidence.members.push(Server {
            name: name.clone(),
            id,
            has_recording: true,
            is_local: true,
        });
        let pause = kontiki_stalls::Stall::new(Cause::Pause, span(&(100 * MS..199 * MS)));
        let stalls = Vec::from_iter(has_member_paused.then_some(pause));
        evidence.timeline.add(
            Recording {
                id,
                name,
                now_us: 1_000_000,
                stalls,
                ..Recording::default()
            },
            0,
        );
        for (from_ms, latency_ms_max, text) in
            [(0, 100, "long"), (0, 99, "short"), (200, 100, "later")]
        {
            evidence.coincidences.push(Coincidence {
                between_ns: from_ms * MS..900 * MS,
                latency_ns_max: latency_ms_max * MS,
                text: text.into(),
            });
        }
        evidence.tail(&[]).spikes.remove(0)
    }

    /// Goal: the generator gets the blame for a late send or receipt, and not for a stall that has delayed nothing.
    #[test]
    fn generator_or_member() {
        for (sent_ms, cause, stall_ms, has_member_paused, expected) in [
            (190, Cause::Cpu, 90..191, false, "a CPU for the generator"),
            (
                100,
                Cause::Busy,
                110..201,
                false,
                "other work of the generator",
            ),
            (
                100,
                Cause::Pause,
                102..198,
                false,
                "a pause of the generator or its machine",
            ),
            (
                100,
                Cause::Pause,
                102..198,
                true,
                "a pause of the whole machine",
            ),
            (100, Cause::Pause, 150..160, true, "a pause of m1"),
            (100, Cause::Busy, 110..190, true, "a pause of m1"),
            (100, Cause::Pause, 102..145, false, "an unknown cause"),
        ] {
            let spike = spike(sent_ms, cause, stall_ms, has_member_paused);
            assert_eq!(
                (spike.reason.text.as_str(), spike.latency_ns),
                (expected, 100 * MS)
            );
            assert_eq!(
                spike.coincidences.is_empty(),
                spike.reason.cause != Cause::Unknown
            );
        }
    }

    /// Goal: a load of small values is not told to split its writes.
    #[test]
    fn small_writes_are_not_large() {
        let blame = Blame {
            cause: Cause::LargeWrite,
            member: Id(1),
            peer: None,
        };
        for (has_small_values, expected) in [(true, Cause::Cpu), (false, Cause::LargeWrite)] {
            let evidence = Evidence {
                has_small_values,
                ..Evidence::default()
            };
            assert_eq!(evidence.reason(Some(Origin::Member(blame))).cause, expected);
        }
    }

    /// Goal: metrics never make a cause. A spike mentions only events of its time and size.
    #[test]
    fn unknown_stays_unknown() {
        let spike = spike(100, Cause::Cpu, 110..190, false);
        assert_eq!(spike.reason.cause, Cause::Unknown);
        assert_eq!(spike.coincidences, ["long"]);
    }
}
