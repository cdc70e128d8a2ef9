//! Recent delays at a leader, and the election timeout that they allow.
//!
//! Round trips and commits are those of a majority, so a paused or distant follower does not count. An adapted timeout
//! rises at once and falls in steps.

use std::time::Duration;

use crate::base::advice::{
    Advice, ELECTION_MS_MAX, Latencies, RETRANSMISSION_MS_DEFAULT, TAILS_PER_TIMEOUT,
    WINDOW_MINUTES,
};
use crate::base::{Index, Instant, MemberId};
use crate::raft::{Raft, Role};
use crate::shard::figures::QuorumDelays;

/// Seconds for which a delay counts towards an adapted timeout.
const WINDOW_SECONDS: usize = 20;
/// Seconds with samples that make a median.
const MEDIAN_SECONDS_MIN: usize = 5;
/// Time in which an adapted timeout falls by half at most.
const FALL_INTERVAL: Duration = Duration::from_secs(5);
/// An adapted timeout is a multiple of this, so that small changes are not logged.
const STEP_MS: u64 = 50;
/// Time for which the configured timeout is in force after an election that it would have prevented.
const CAUTION: Duration = Duration::from_mins(10);

#[derive(Default)]
pub(crate) struct Delays {
    term: TermDelays,
    /// Present or previous leader, and the time of its last message. For this member, that of a majority's last response.
    contact: Option<(MemberId, Instant)>,
    cautious_until: Instant,
}

/// Measurements since this member was elected.
#[derive(Default)]
struct TermDelays {
    /// Time of the election or resumption. Responses to earlier heartbeats would measure the outage.
    began: Instant,
    /// Seconds that have begun.
    seconds: u64,
    next_second: Instant,
    next_fall: Instant,
    round_trips: Series,
    /// Delays of this leader's heartbeat timer.
    lateness: Series,
    /// Times until entries were committed, and durable here.
    commits: Series,
    /// Sending time of the last heartbeat that was measured.
    heartbeat: Instant,
    /// Entry that is being measured, and the start of its sync.
    commit: Option<(Index, Instant)>,
    /// Previous leader, if it fell silent, and the start of its silence.
    replaced: Option<(MemberId, Instant)>,
}

#[derive(Default)]
struct Series {
    /// Longest sample of each second, newest first.
    seconds: [Option<Duration>; WINDOW_SECONDS],
    minutes: [Duration; WINDOW_MINUTES],
    last: Duration,
    before_last: Option<Duration>,
}

impl Series {
    fn add(&mut self, sample: Duration) {
        self.seconds[0] = self.seconds[0].max(Some(sample));
        self.minutes[0] = self.minutes[0].max(sample);
        self.before_last = Some(self.last).filter(|last| !last.is_zero());
        self.last = sample;
    }

    fn begin_second(&mut self, second: u64) {
        if second.is_multiple_of(60) {
            self.minutes.rotate_right(1);
            self.minutes[0] = Duration::ZERO;
        }
        self.seconds.rotate_right(1);
        self.seconds[0] = None;
    }

    fn longest_ms(&self) -> f64 {
        self.seconds
            .iter()
            .flatten()
            .max()
            .map_or(0.0, |longest| millis(*longest))
    }

    /// Returns the median of the seconds' maxima. With few of them, returns the shorter of the last two samples.
    fn usual_ms(&self) -> f64 {
        let mut sorted = self.seconds;
        sorted.sort_unstable();
        let count = sorted.iter().flatten().count();
        let median = sorted.iter().flatten().nth(count / 2);
        millis(
            *median
                .filter(|_| count >= MEDIAN_SECONDS_MIN)
                .unwrap_or(&self.last.min(self.before_last.unwrap_or(self.last))),
        )
    }
}

impl Delays {
    /// Begins the measurements of a new leader.
    pub(crate) fn lead(&mut self, raft: &Raft, now: Instant) {
        let was_silent =
            |&(_, at): &(MemberId, Instant)| now.since(at) >= raft.wanted_timeouts().election;
        self.term = TermDelays {
            began: now,
            next_second: now,
            next_fall: now + 2 * FALL_INTERVAL,
            replaced: self.contact.take().filter(was_silent),
            ..TermDelays::default()
        };
    }

    /// Notes a message of consensus that was handled just now.
    pub(crate) fn note_message(&mut self, raft: &Raft, from: MemberId, now: Instant) {
        if raft.leader() == Some(from) {
            self.contact = Some((from, now));
        }
        let is_back = |(id, _): &mut (MemberId, Instant)| [from, raft.id()].contains(id);
        if let Some((_, since)) = self.term.replaced.take_if(is_back)
            && now.since(since) < raft.timeout_ceiling()
        {
            self.cautious_until = now + CAUTION;
        }
    }

    pub(crate) fn note_heartbeat_response(&mut self, raft: &Raft, now: Instant) {
        if raft.role() != Role::Leader {
            return;
        }
        let sent = raft.quorum_heartbeat_answered();
        if sent > self.term.heartbeat && sent >= self.term.began {
            self.term.heartbeat = sent;
            self.term.round_trips.add(now.since(sent));
            self.contact = Some((raft.id(), now));
        }
    }

    /// Notes that `member` has disconnected or handed over, so no timeout is the cause of the next election.
    pub(crate) fn forget(&mut self, member: MemberId) {
        self.contact.take_if(|(id, _)| *id == member);
        self.term.replaced.take_if(|(id, _)| *id == member);
    }

    pub(crate) fn commit_begins(&mut self, raft: &Raft, now: Instant) {
        if raft.role() == Role::Leader && raft.commit() < raft.last_index() {
            self.term.commit.get_or_insert((raft.last_index(), now));
        }
    }

    /// Notes that the entries up to `settled` are committed, and durable here.
    pub(crate) fn note_settled(&mut self, settled: Index, now: Instant) {
        if let Some((_, began)) = self.term.commit.take_if(|(index, _)| *index <= settled) {
            self.term.commits.add(now.since(began));
        }
    }

    /// Moves the window. Called before the tick of consensus.
    pub(crate) fn tick(&mut self, raft: &Raft, now: Instant) {
        // A member without followers has no heartbeat timer.
        if raft.role() != Role::Leader
            || self.term.heartbeat == Instant(0)
            || raft.membership().members().count() == 1
        {
            self.term.next_second = now;
            return;
        }
        let term = &mut self.term;
        if now >= term.next_second {
            term.next_second = (term.next_second + Duration::from_secs(1)).max(now);
            term.seconds += 1;
            for series in [&mut term.round_trips, &mut term.lateness, &mut term.commits] {
                series.begin_second(term.seconds);
            }
        }
        term.lateness
            .add(now.since(raft.next_deadline().unwrap_or(now)));
    }

    /// Returns the adapted timeout that follows `present_ms`.
    pub(crate) fn adapted_ms(&mut self, present_ms: u64, now: Instant) -> u64 {
        if now < self.cautious_until {
            return ELECTION_MS_MAX;
        }
        let term = &mut self.term;
        let needed_ms = advised_ms(Latencies {
            round_trip_ms_usual: term.round_trips.usual_ms(),
            round_trip_ms_tail: term
                .round_trips
                .longest_ms()
                .max(term.lateness.longest_ms()),
            // The timeout for disks is longer than an adapted one by this factor.
            sync_ms_tail: term.commits.longest_ms() / f64::from(TAILS_PER_TIMEOUT),
            // Gives the floor of 250 ms. A shorter timeout would need more heartbeats while the cluster is idle.
            retransmission_ms: RETRANSMISSION_MS_DEFAULT,
        });
        let mut shortest_ms = present_ms;
        if now >= term.next_fall {
            term.next_fall = now + FALL_INTERVAL;
            shortest_ms /= 2;
        }
        needed_ms.max(shortest_ms).next_multiple_of(STEP_MS)
    }

    pub(crate) fn figures(&self, raft: &Raft) -> QuorumDelays {
        let term = &self.term;
        if raft.role() != Role::Leader || term.heartbeat == Instant(0) {
            return QuorumDelays::default();
        }
        let longest_us = |series: &Series| {
            series
                .minutes
                .into_iter()
                .fold(series.last, Duration::max)
                .as_micros() as u64
        };
        QuorumDelays {
            seconds: term
                .seconds
                .min(60 * (WINDOW_MINUTES as u64 - 1) + term.seconds % 60),
            round_trip_us_usual: (term.round_trips.usual_ms() * 1e3) as u64,
            round_trip_us_longest: longest_us(&term.round_trips).max(longest_us(&term.lateness)),
            commit_us_longest: longest_us(&term.commits),
        }
    }

    /// Returns the shortest timeout that the usual delays allow. Rare delays may still cause an election.
    pub(crate) fn shortest_ms(&self, retransmission_ms: u64) -> u64 {
        advised_ms(Latencies {
            round_trip_ms_usual: self.term.round_trips.usual_ms(),
            round_trip_ms_tail: self.term.lateness.usual_ms(),
            // Without the margin of an advice.
            sync_ms_tail: self.term.commits.usual_ms() / 2.0,
            retransmission_ms,
        })
    }
}

fn advised_ms(latencies: Latencies) -> u64 {
    Advice::new(latencies).map_or(ELECTION_MS_MAX, |advice| advice.election_ms)
}

fn millis(span: Duration) -> f64 {
    span.as_secs_f64() * 1e3
}
