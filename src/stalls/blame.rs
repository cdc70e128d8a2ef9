//! The cause of one request's delay.
//!
//! At each moment, a request waits at its member, at the leader, or for the member that will complete the leader's
//! commit. Only stalls on that path count, so a stall of a spare follower gets no blame.
//!
//! ```text
//! put at m3  |------------------------------|
//! m1, leader    |-- commit, by m2 --------|        -> the disk of m2
//! m2             |-- disk ---------------|
//! m4          |-- pause ---------------------|     not on the path
//! ```

use std::collections::BTreeMap;

use crate::cause::Cause;
use crate::recording::{Class, Id, Leadership, SlowCall, Span, Stall};
use crate::timeline::Timeline;

/// Moments at which a request is examined.
const MOMENTS: i64 = 16;
/// Moments that a cause must explain.
const EXPLAINED_MIN: usize = 5;
/// Most [pipelined](Cause::is_pipelined) waits that one request goes through, one after the other.
const PIPELINED_WAITS_MAX: i64 = 6;
/// Most turns of cores that a commit or an election waits for.
const TURNS_MAX: i64 = 12;
/// Shortest wait that may count against a link for lack of another cause. Unrecorded stalls may add up to less.
const LINK_US_MIN: i64 = 20_000;

/// Request on the clock of the timeline.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    /// Member that has received it. Without one, the path begins at the leader.
    pub member: Option<Id>,
    /// Without one, each shard is tried.
    pub shard: Option<u32>,
    pub class: Class,
    pub span: Span,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Blame {
    pub cause: Cause,
    pub member: Id,
    /// The leader's end of a [`Cause::Link`].
    pub peer: Option<Id>,
}

/// Returns the cause that explains most of a span, unless that is only a small part.
pub fn dominant<T: Ord>(span: Span, cause_at: impl FnMut(i64) -> Option<T>) -> Option<T> {
    let middle = |part| span.begin_us + span.length_us() * (2 * part + 1) / (2 * MOMENTS);
    let mut counts = BTreeMap::new();
    for cause in (0..MOMENTS).map(middle).filter_map(cause_at) {
        *counts.entry(cause).or_insert(0) += 1;
    }
    let (cause, count) = counts.into_iter().max_by_key(|(_, count)| *count)?;
    (count >= EXPLAINED_MIN).then_some(cause)
}

impl Timeline {
    /// Returns what a request of a client waited for at one moment.
    #[must_use]
    pub fn blame_at(&self, request: &Request, at_us: i64) -> Option<Blame> {
        let moment = Moment::new(self, request, at_us);
        let Some(own) = request.member.filter(|own| self.covers(*own, at_us)) else {
            return moment.without_member();
        };
        // The member keeps only a few calls. One of a similar length was most likely in the same stage.
        let length_us = request.span.length_us();
        let similar = self.members[&own].calls.at(at_us).find(|call| {
            call.class == request.class
                && (length_us / 2..=length_us * 2).contains(&call.span().length_us())
        });
        moment.at_member(own, similar)
    }

    /// Returns the connection to the request's member, if its recording proves that the request spent most of its time
    /// elsewhere. Only for reads and writes of keys, from the time at which they were sent: members record no other calls.
    #[must_use]
    pub fn blame_connection(&self, request: &Request) -> Option<Blame> {
        let (id, span) = (request.member?, request.span);
        let member = self.members.get(&id)?;
        let is_outside = span.length_us() >= LINK_US_MIN
            && self.covers(id, span.begin_us)
            && self.covers(id, span.end_us)
            && member.missed_us_max(request.shard.unwrap_or(0), span)? + member.call_us_max(span)
                <= span.length_us() / 2;
        is_outside.then(|| Cause::Connection.at(id))
    }

    /// Returns the main cause of a call that `member` has recorded.
    #[must_use]
    pub fn blame_call(&self, member: Id, call: &SlowCall) -> Option<Blame> {
        let request = Request {
            member: Some(member),
            shard: Some(call.shard),
            class: call.class,
            span: call.span(),
        };
        dominant(request.span, |at_us| {
            Moment::new(self, &request, at_us).at_member(member, Some(call))
        })
    }

    /// Returns the words that complete "waited for".
    #[must_use]
    pub fn text(&self, blame: Option<Blame>) -> String {
        let Blame {
            cause,
            member,
            peer,
        } = blame.unwrap_or(Cause::Unknown.at(Id::default()));
        cause.text(&self.name(member), &self.name(peer.unwrap_or(member)))
    }
}

impl Cause {
    pub(crate) fn at(self, member: Id) -> Blame {
        Blame {
            cause: self,
            member,
            peer: None,
        }
    }
}

/// One moment of a request.
pub(crate) struct Moment<'a> {
    timeline: &'a Timeline,
    request: &'a Request,
    at_us: i64,
    /// Stalls of all members that are in progress, and long enough to matter.
    stalls: Vec<(Id, &'a Stall)>,
}

impl<'a> Moment<'a> {
    pub(crate) fn new(timeline: &'a Timeline, request: &'a Request, at_us: i64) -> Moment<'a> {
        let matters = |stall: &&Stall| {
            !stall.cause.is_pipelined()
                || i64::from(stall.longest_us) * PIPELINED_WAITS_MAX >= request.span.length_us()
        };
        let mut stalls = Vec::new();
        for (id, member) in &timeline.members {
            stalls.extend(
                member
                    .stalls
                    .at(at_us)
                    .filter(matters)
                    .map(|stall| (*id, stall)),
            );
        }
        // A commit or an election needs only a few turns of a core. Far shorter stalls of cores have not made it long.
        let waits = stalls
            .iter()
            .filter(|(_, stall)| matches!(stall.cause, Cause::Commit | Cause::Election));
        let wait_us = waits
            .map(|(_, wait)| i64::from(wait.longest_us))
            .max()
            .unwrap_or(0);
        let core_us_min = wait_us.min(request.span.length_us()) / TURNS_MAX;
        stalls.retain(|(_, stall)| {
            !stall.cause.stops_core() || stall.span.length_us() >= core_us_min
        });
        Moment {
            timeline,
            request,
            at_us,
            stalls,
        }
    }

    fn at_member(&self, own: Id, call: Option<&SlowCall>) -> Option<Blame> {
        let stage = call.map(|call| call.stage_at(self.at_us));
        let leaders = || self.leaders(own);
        let in_shard = || match stage {
            Some(Some(cause @ Cause::Memory)) => Some(cause.at(own)),
            Some(Some(Cause::Transfer)) => None,
            _ => leaders().find_map(|leadership| self.in_shard(own, leadership)),
        };
        let missing_leader = || {
            leaders()
                .find(|leadership| !self.timeline.covers(leadership.leader, self.at_us))
                .map(|leadership| Cause::Peer.at(leadership.leader))
        };
        let by_stage = || match stage? {
            // A follower's writes also stay in its queue while the leader does not respond.
            Some(Cause::Queue) => missing_leader().or(Some(Cause::Queue.at(own))),
            Some(cause) => Some(cause.at(own)),
            None => missing_leader(),
        };
        self.paused(own)
            .or_else(in_shard)
            // The connection may be on any core.
            .or_else(|| self.core(own, |stall| stall.cause.stops_core()))
            .or_else(|| self.core(own, |stall| stall.cause == Cause::Busy))
            .or_else(by_stage)
    }

    /// A member without a recording may have been down, or merely not asked. So only an election counts for it.
    fn without_member(&self) -> Option<Blame> {
        let members = self.timeline.members.keys();
        let mut views =
            members.flat_map(|id| self.leaders(*id).map(|leadership| (*id, leadership)));
        views.find_map(|(id, leadership)| match self.request.member {
            None if leadership.leader == id => self.at_member(id, None),
            Some(own) if leadership.leader != own => None,
            _ => self.election(id, leadership.shard),
        })
    }

    fn leaders(&self, id: Id) -> impl Iterator<Item = Leadership> {
        let Request { shard, class, .. } = *self.request;
        let member = self
            .timeline
            .members
            .get(&id)
            .filter(|_| class != Class::Local);
        let all = member
            .into_iter()
            .flat_map(|member| member.leaders_at(self.at_us));
        all.filter(move |leadership| shard.is_none_or(|shard| shard == leadership.shard))
    }

    fn in_shard(&self, own: Id, leadership: Leadership) -> Option<Blame> {
        let Leadership { shard, leader, .. } = leadership;
        let own_link = || {
            let mut waits = self.all(leader, shard, Cause::Peer);
            self.for_peer(leader, waits.find(|wait| wait.peer == Some(own))?)
        };
        // While the commit waits for a follower's disk, stalls of other cores delay nothing.
        let follower_disk = || {
            self.commit(leader, shard)
                .filter(|blame| blame.cause == Cause::Disk && blame.member != leader)
        };
        self.job(leader, shard)
            .or_else(|| self.job(own, shard))
            .or_else(|| self.paused(leader))
            .or_else(follower_disk)
            .or_else(|| self.stopped(own, shard))
            .or_else(|| self.election(own, shard))
            .or_else(|| self.stopped(leader, shard))
            .or_else(|| self.election(leader, shard))
            .or_else(|| self.replacement(leader, shard))
            .or_else(|| self.commit(own, shard))
            .or_else(|| self.commit(leader, shard))
            .or_else(|| self.majority(leadership))
            .or_else(own_link)
            .or_else(|| self.busy(leader, shard))
    }

    /// An election during a pause of the leader, or without a majority, has that cause.
    fn election(&self, id: Id, shard: u32) -> Option<Blame> {
        let former = self.all(id, shard, Cause::Election).next()?.peer?;
        self.stopped(former, shard)
            .or_else(|| self.absent_majority(id))
            .or(Some(Cause::Election.at(former)))
    }

    /// Returns a member that is paused or down, if too few others are left to elect a leader.
    fn absent_majority(&self, id: Id) -> Option<Blame> {
        let covers = |id, at_us| self.timeline.covers(id, at_us);
        let election = self.of(id).find(|stall| stall.cause == Cause::Election)?;
        let absent = Vec::from_iter(self.timeline.members.keys().filter_map(|&other| {
            let was_down = !covers(other, self.at_us) && covers(other, election.span.end_us);
            self.paused(other)
                .or(was_down.then(|| Cause::Peer.at(other)))
        }));
        let voters = self.leaders(id).next()?.voters;
        absent
            .first()
            .copied()
            .filter(|_| absent.len() >= voters.div_ceil(2))
    }

    /// An isolated leader learns late that its peers are electing another one.
    fn replacement(&self, leader: Id, shard: u32) -> Option<Blame> {
        let has_replaced = self.timeline.members.iter().any(|(id, member)| {
            let elections = self
                .all(*id, shard, Cause::Election)
                .filter(|election| election.peer == Some(leader));
            elections
                .flat_map(|election| member.leaders_at(election.span.end_us))
                .any(|next| next.shard == shard && next.leader != leader)
        });
        has_replaced.then(|| Cause::Election.at(leader))
    }

    /// Returns the job that holds up later writes. It includes short absences of its core, but not one that has made it long.
    fn job(&self, id: Id, shard: u32) -> Option<Blame> {
        let mut causes = [Cause::LargeDeletion, Cause::LargeWrite, Cause::Apply].into_iter();
        let job = causes.find_map(|cause| self.all(id, shard, cause).next())?;
        let is_absent = self.of(id).any(|stall| {
            matches!(stall.cause, Cause::Pause | Cause::Cpu)
                && stall.longest_us > job.longest_us / 2
        });
        match job.cause {
            _ if is_absent => None,
            Cause::Apply => self.applied_write(id, job).or(Some(Cause::Apply.at(id))),
            cause => Some(cause.at(id)),
        }
    }

    /// Returns the large write that the leader has executed just before a follower's long apply.
    fn applied_write(&self, follower: Id, apply: &Stall) -> Option<Blame> {
        let leader = self
            .leaders(follower)
            .find(|leadership| Some(leadership.shard) == apply.shard)?
            .leader;
        let stalls = &self.timeline.members.get(&leader)?.stalls;
        let before =
            (0..MOMENTS).map(|part| apply.span.begin_us - apply.span.length_us() / MOMENTS * part);
        let write = before.flat_map(|at_us| stalls.at(at_us)).find(|stall| {
            stall.shard == apply.shard
                && matches!(stall.cause, Cause::LargeDeletion | Cause::LargeWrite)
        })?;
        Some(write.cause.at(leader))
    }

    fn commit(&self, id: Id, shard: u32) -> Option<Blame> {
        let wait = self.all(id, shard, Cause::Commit).next()?;
        self.for_peer(id, wait)
    }

    /// Covers reads, and commits that have not ended: so many voters are late that the first of them is needed.
    fn majority(&self, leadership: Leadership) -> Option<Blame> {
        let Leadership {
            shard,
            leader,
            voters,
            ..
        } = leadership;
        let own_disk = self
            .all(leader, shard, Cause::Disk)
            .filter(|_| self.request.class == Class::Write);
        let waits = self.all(leader, shard, Cause::Peer).chain(own_disk);
        let late: BTreeMap<_, _> = waits.map(|wait| (wait.peer, wait)).collect();
        let first = late.values().min_by_key(|wait| wait.span.end_us)?;
        self.for_peer(leader, first)
            .filter(|_| late.len() >= voters.div_ceil(2))
    }

    /// Returns the reason why `id` has waited for a peer, or for its own disk.
    fn for_peer(&self, id: Id, wait: &Stall) -> Option<Blame> {
        let (peer, shard) = (wait.peer.unwrap_or(id), wait.shard?);
        let disk = || self.find(peer, shard, Cause::Disk);
        if peer == id {
            return disk();
        }
        if !self.timeline.covers(peer, self.at_us) {
            return Some(Cause::Peer.at(peer));
        }
        let link = || {
            let blame = Blame {
                peer: Some(id),
                ..Cause::Link.at(peer)
            };
            self.is_link_slow([id, peer], shard, wait).then_some(blame)
        };
        self.job(peer, shard)
            .or_else(|| self.stopped(peer, shard))
            .or_else(disk)
            .or_else(|| self.busy(peer, shard))
            .or_else(|| self.busy(id, shard))
            .or_else(link)
            .or(Some(Cause::Peer.at(peer)))
    }

    /// Returns whether even the quickest round trip explains a wait, or both ends have provably run for half of it.
    fn is_link_slow(&self, ends: [Id; 2], shard: u32, wait: &Stall) -> bool {
        let length_us = i64::from(wait.longest_us);
        let around = Span {
            begin_us: wait.span.begin_us.max(self.at_us - length_us),
            end_us: wait.span.end_us.min(self.at_us + length_us),
        };
        // A member that has started during the wait had to recover first.
        let missed_us = |id: &Id| {
            let member = self
                .timeline
                .members
                .get(id)
                .filter(|_| self.timeline.covers(*id, self.at_us - length_us))?;
            member.missed_us_max(shard, around)
        };
        let is_proven = || {
            ends.iter()
                .map(missed_us)
                .sum::<Option<i64>>()
                .is_some_and(|sum| sum <= length_us / 2)
        };
        wait.round_trip_us
            .is_some_and(|round_trip| round_trip.get() >= wait.longest_us / 2)
            || length_us >= LINK_US_MIN && is_proven()
    }

    /// A pause counts for the whole member, because an idle core does not notice it.
    fn paused(&self, id: Id) -> Option<Blame> {
        self.core(id, |stall| {
            stall.cause == Cause::Pause && stall.shard.is_some()
        })
    }

    /// Returns the reason why the core of a shard serves no request.
    pub(crate) fn stopped(&self, id: Id, shard: u32) -> Option<Blame> {
        self.core_of(id, shard, Cause::stops_core)
            .or_else(|| self.paused(id))
    }

    fn busy(&self, id: Id, shard: u32) -> Option<Blame> {
        self.core_of(id, shard, |cause| cause == Cause::Busy)
    }

    fn core_of(&self, id: Id, shard: u32, is_wanted: fn(Cause) -> bool) -> Option<Blame> {
        let member = self.timeline.members.get(&id)?;
        self.core(id, |stall| {
            is_wanted(stall.cause) && member.is_on_core_of(stall, shard)
        })
    }

    /// Returns the cause of a core's stall. If the core has worked, that is the job of its shard.
    fn core(&self, id: Id, is_wanted: impl Fn(&Stall) -> bool) -> Option<Blame> {
        let stall = self.of(id).find(|stall| is_wanted(stall))?;
        let has_worked = matches!(stall.cause, Cause::LongTurn | Cause::Steal | Cause::Busy);
        let job = stall.shard.filter(|_| has_worked).and_then(|shard| {
            let mut others = [Cause::LargeRead, Cause::Checkpoint, Cause::Compaction].into_iter();
            self.job(id, shard)
                .or_else(|| others.find_map(|cause| self.find(id, shard, cause)))
        });
        job.or(Some(stall.cause.at(id)))
    }

    fn find(&self, id: Id, shard: u32, cause: Cause) -> Option<Blame> {
        self.all(id, shard, cause).next().map(|_| cause.at(id))
    }

    fn all(&self, id: Id, shard: u32, cause: Cause) -> impl Iterator<Item = &'a Stall> {
        self.of(id)
            .filter(move |stall| (stall.cause, stall.shard) == (cause, Some(shard)))
    }

    fn of(&self, id: Id) -> impl Iterator<Item = &'a Stall> {
        let own = self.stalls.iter().filter(move |(member, _)| *member == id);
        own.map(|(_, stall)| *stall)
    }
}
