//! Measures the waits of a shard for its disk, its peers, its jobs and a leader, and reports the long ones.
//!
//! Only reads the shard. The cost is per turn and event, and a batch of requests is one event.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::time::Duration;

use kontiki_engine::base::{Index, Instant, MemberId, Term};
use kontiki_engine::raft::Body;
use kontiki_engine::shard::Shard;
use kontiki_engine::shard::activity::{Job, Kind};
use kontiki_engine::shard::event::{Event, PeerMessage};
use kontiki_engine::wal::SegmentSequence;
use kontiki_runtime::io::meters::METERS;
use kontiki_runtime::io::stalls::{self, Report, STALL_MIN};
use kontiki_stalls::{Cause, Id, Leadership, Stall};

/// Shortest wait for a single peer that is reported. A spare follower gets its entries later on purpose.
const PEER_WAIT_MIN: Duration = Duration::from_millis(10);
/// Age from which a wait is reported at each tick, before its end.
const OPEN_WAIT_MIN: Duration = Duration::from_millis(200);
/// Time after which a round trip begins to be forgotten.
const ROUND_TRIP_AGE: Duration = Duration::from_secs(30);
/// Time whose shortest round trip the metrics show.
const RECENT_TIME: Duration = Duration::from_secs(1);
/// Round trips of which the shortest says something about the link.
const ROUND_TRIPS_MIN: u32 = 8;

#[derive(Default)]
pub(super) struct Waits {
    disk: Probe,
    commit: Probe,
    /// The other voters, while this member leads.
    followers: Vec<(MemberId, Probe)>,
    round_trips: RoundTrips,
    job: Option<(Job, Instant)>,
    /// Last leader that has served, with the number of membership changes.
    leadership: Option<(MemberId, u64)>,
    /// Term in which it has served.
    term: Term,
    /// Time of the last sign that it serves.
    led_at: Instant,
    lacks_leader: bool,
}

/// Follows one entry at a time, from its append until an index reaches it.
#[derive(Default)]
struct Probe(Option<(Index, Instant)>);

impl Probe {
    /// Returns the beginning of a wait that has ended.
    fn follow(&mut self, reached: Index, last: Index, now: Instant) -> Option<Instant> {
        // The entry may have been truncated.
        let ended = self.0.take_if(|(index, _)| last.min(*index) <= reached);
        if self.0.is_none() && reached < last {
            self.0 = Some((last, now));
        }
        ended.map(|(_, since)| since)
    }

    fn since(&self) -> Option<Instant> {
        self.0.map(|(_, since)| since)
    }
}

/// Shortest round trip to each follower, in this period and in the one before.
#[derive(Default)]
struct RoundTrips {
    since: Instant,
    /// With the number of round trips.
    periods: [BTreeMap<MemberId, (Duration, u32)>; 2],
    /// Shortest round trip for the metrics, with the beginning of its time.
    recent: BTreeMap<MemberId, (Duration, Instant)>,
}

impl RoundTrips {
    fn add(&mut self, peer: MemberId, sent: Instant, now: Instant) {
        if now.since(self.since) > ROUND_TRIP_AGE {
            self.recent.retain(|id, _| self.periods[0].contains_key(id));
            (self.periods, self.since) =
                ([BTreeMap::new(), std::mem::take(&mut self.periods[0])], now);
        }
        let (shortest, count) = self.periods[0].entry(peer).or_insert((Duration::MAX, 0));
        let round_trip = now.since(sent);
        (*shortest, *count) = (round_trip.min(*shortest), count.saturating_add(1));
        let (shortest, since) = self.recent.entry(peer).or_insert((round_trip, now));
        *shortest = round_trip.min(*shortest);
        if now.since(*since) >= RECENT_TIME {
            let gauge = METERS
                .recent_round_trip
                .with_label_values(&[peer.to_string()]);
            gauge.set(shortest.as_micros() as i64);
            (*shortest, *since) = (round_trip, now);
        }
    }

    /// Reports a wait for a peer, if there was one and it was long.
    #[inline]
    fn report(
        &self,
        shard: &Shard,
        cause: Cause,
        peer: MemberId,
        since: Option<Instant>,
        now: Instant,
    ) {
        if let Some(stall) = long_wait(shard, cause, Some(peer), since, now) {
            let known = || self.periods.iter().filter_map(|period| period.get(&peer));
            let is_certain = known().any(|(_, count)| *count >= ROUND_TRIPS_MIN);
            let shortest = known()
                .map(|(shortest, _)| shortest.as_micros())
                .min()
                .filter(|_| is_certain);
            let round_trip_us =
                shortest.and_then(|micros| NonZeroU32::new(micros.try_into().ok()?));
            stalls::report(Report::Stall(Stall {
                round_trip_us,
                ..stall
            }));
        }
    }
}

impl Waits {
    /// Returns the member that an event is from, if the event may complete a commit.
    pub(super) fn before_event(
        &mut self,
        event: &Event<'_>,
        shard: &Shard,
        now: Instant,
    ) -> Option<MemberId> {
        match event {
            Event::CommitDurable(_) => Some(shard.raft().id()),
            Event::Peer {
                from,
                message: PeerMessage::Raft { message, .. },
                ..
            } => {
                if self.leader() == Some(*from) && !self.lacks_leader {
                    self.led_at = now;
                } else if let Body::HeartbeatResponse(response) = &message.body
                    && message.term == shard.raft().term()
                    && self.followers.iter().any(|(id, _)| id == from)
                {
                    self.round_trips.add(*from, response.sent, now);
                    self.round_trips
                        .report(shard, Cause::Peer, *from, Some(response.sent), now);
                }
                // A follower may learn of a commit late, if none of its clients waits.
                (!self.followers.is_empty()).then_some(*from)
            }
            _ => None,
        }
    }

    /// Takes the result of [`Waits::before_event`], once the shard has handled the event.
    pub(super) fn after_event(&mut self, from: Option<MemberId>, shard: &Shard, now: Instant) {
        let raft = shard.raft();
        let since = self.commit.follow(raft.commit(), raft.last_index(), now);
        if let Some(from) = from {
            self.round_trips
                .report(shard, Cause::Commit, from, since, now);
        }
    }

    pub(super) fn end_turn(&mut self, shard: &Shard, is_tick: bool, begin: Instant, end: Instant) {
        if shard.is_fenced() {
            return;
        }
        let (raft, last) = (shard.raft(), shard.raft().last_index());
        self.follow_leader(shard, begin);
        // The creation of a new log fills a whole segment, which says nothing about syncs.
        if shard.log().next_segment() > SegmentSequence(1) {
            let since = self.disk.follow(shard.log().durable_index(), last, begin);
            report(shard, Cause::Disk, None, since, begin);
        }
        for (id, probe) in &mut self.followers {
            let matched = raft.progress(*id).map_or(last, |progress| progress.matched);
            let since = probe.follow(matched, last, begin);
            self.round_trips
                .report(shard, Cause::Peer, *id, since, begin);
        }
        let job = shard.unfinished_job();
        if job != self.job.map(|(job, _)| job)
            && let Some((ended, since)) =
                std::mem::replace(&mut self.job, job.map(|job| (job, begin)))
        {
            report(shard, cause_of(ended), None, Some(since), end);
        }
        if is_tick {
            self.report_open(shard, begin);
        }
    }

    fn leader(&self) -> Option<MemberId> {
        self.leadership.map(|(leader, _)| leader)
    }

    fn follow_leader(&mut self, shard: &Shard, now: Instant) {
        let (raft, former) = (shard.raft(), self.leader());
        let leads = raft.leader() == Some(raft.id());
        let is_new = self.lacks_leader || raft.leader() != former;
        let serves =
            !leads || raft.transfer_target().is_none() && (!is_new || raft.has_committed_in_term());
        let leader = raft.leader().filter(|_| serves);
        // Only a long silence belongs to the election. A short one is the pause between two heartbeats.
        if !self.lacks_leader
            && leader != former
            && (former == Some(raft.id()) || now.since(self.led_at) < raft.silence_max() / 2)
        {
            self.led_at = now;
        }
        let Some(leader) = leader else {
            self.lacks_leader = true;
            return;
        };
        if is_new {
            report(
                shard,
                self.cause_of_loss(shard),
                former,
                former.and(Some(self.led_at)),
                now,
            );
            (self.lacks_leader, self.led_at) = (false, now);
        }
        self.term = raft.term();
        let leadership = Some((leader, shard.membership_changes()));
        if std::mem::replace(&mut self.leadership, leadership) != leadership {
            let voters = &raft.membership().voters;
            let others = voters.iter().filter(|id| leads && **id != leader);
            self.followers = others.map(|id| (*id, Probe::default())).collect();
            stalls::report(Report::Leadership(Leadership {
                at_us: stalls::micros(now),
                shard: shard.id().0,
                leader: Id(leader.0),
                voters: voters.len(),
            }));
        }
    }

    /// A follower that misses its leader within a term may only be cut off.
    fn cause_of_loss(&self, shard: &Shard) -> Cause {
        match shard.raft().term() == self.term && self.leader() != Some(shard.raft().id()) {
            true => Cause::Peer,
            false => Cause::Election,
        }
    }

    fn report_open(&self, shard: &Shard, now: Instant) {
        let raft = shard.raft();
        let open = |cause, peer, since: Option<Instant>| {
            let since = since.filter(|since| now.since(*since) >= OPEN_WAIT_MIN);
            report(shard, cause, peer, since, now);
        };
        open(Cause::Disk, None, self.disk.since());
        for (id, probe) in &self.followers {
            // Without writes, a follower that is down lacks no entry. Reads cannot count on it either.
            let heard = raft.progress(*id).map(|progress| progress.last_heard);
            let silent = heard.filter(|heard| now.since(*heard) > raft.silence_max());
            open(Cause::Peer, Some(*id), probe.since().or(silent));
        }
        if let Some((job, since)) = self.job {
            open(cause_of(job), None, Some(since));
        }
        if self.lacks_leader && self.leadership.is_some() {
            open(self.cause_of_loss(shard), self.leader(), Some(self.led_at));
        }
    }
}

fn cause_of(job: Job) -> Cause {
    match job {
        Job::Write(Kind::DeleteRange | Kind::LeaseRevoke, _) => Cause::LargeDeletion,
        Job::Write(..) => Cause::LargeWrite,
        Job::Apply(_) => Cause::Apply,
        Job::Read => Cause::LargeRead,
        Job::Checkpoint => Cause::Checkpoint,
        Job::Reclaim => Cause::Compaction,
    }
}

/// Reports a wait, if there was one and it was long.
#[inline]
fn report(
    shard: &Shard,
    cause: Cause,
    peer: Option<MemberId>,
    since: Option<Instant>,
    now: Instant,
) {
    if let Some(stall) = long_wait(shard, cause, peer, since, now) {
        stalls::report(Report::Stall(stall));
    }
}

#[inline]
fn long_wait(
    shard: &Shard,
    cause: Cause,
    peer: Option<MemberId>,
    since: Option<Instant>,
    now: Instant,
) -> Option<Stall> {
    let length_min = match cause {
        Cause::Peer => PEER_WAIT_MIN,
        _ => STALL_MIN,
    };
    let since = since.filter(|since| now >= *since + length_min)?;
    Some(Stall {
        shard: Some(shard.id().0),
        peer: peer.map(|peer| Id(peer.0)),
        ..stalls::between(cause, since, now)
    })
}
