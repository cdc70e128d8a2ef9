//! Timeouts in force, and the time of the next campaign.
//!
//! ```text
//! last message     first round                    retries of the pre-vote, random and doubling
//! of the leader    by rank
//! |----------------|--|--|.........................|--|----|--------|----------------|
//!     timeout       stagger                                          up to the ceiling
//! ```
//!
//! The timeout in force affects availability only. Lease reads rest on [`LEASE_PROMISE`], and no timeout is shorter
//! while they are on. If a timeout is too short to keep a leader, each member doubles it up to the configured one, so an
//! operator can always commit another.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Raft;
use super::membership::ReadMode;
use super::read::LEASE_PROMISE;
use super::types::Role;
use crate::base::timeouts::PRIORITY_DEFAULT;
use crate::base::{Index, Instant, MemberId};

/// Configured timeouts under one leader after which a back-off ends.
const BACK_OFF_TIMEOUTS: u32 = 10;
const STAGGERS_PER_TIMEOUT: u32 = 10;
/// Largest group in which followers that ask for pre-votes at once cannot both get a majority.
const UNSTAGGERED_VOTERS_MAX: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    pub heartbeat: Duration,
    /// Time for which a follower waits for a silent leader.
    pub election: Duration,
    /// Timeout for the rules that wait for disks, such as a transfer of leadership. At least `election`.
    pub disk: Duration,
}

#[derive(Debug)]
pub(super) struct Timing {
    wanted: Timeouts,
    /// End of the log when `wanted` changed.
    changed_at: Index,
    /// Doublings of the wanted timeouts.
    back_off: u32,
    /// Time of the last change of the leader.
    pub(super) leader_changed: Instant,
    priorities: BTreeMap<MemberId, u32>,
}

impl Timing {
    pub(super) fn new(heartbeat: Duration, election: Duration) -> Timing {
        Timing {
            wanted: Timeouts {
                heartbeat,
                election,
                disk: election,
            },
            changed_at: Index(0),
            back_off: 0,
            leader_changed: Instant(0),
            priorities: BTreeMap::new(),
        }
    }
}

impl Raft {
    /// Sets the timeouts that the end of the log asks for. Heartbeats speed up at once, and slow down only after the
    /// followers have that log.
    pub fn set_timeouts(&mut self, wanted: Timeouts) {
        let before = std::mem::replace(&mut self.timing.wanted, wanted);
        if before == wanted {
            return;
        }
        self.timing.changed_at = self.terms.last_index();
        if wanted.election > before.election {
            self.timing.back_off = 0;
        } else {
            self.leading.excused = self.now;
        }
        if wanted.heartbeat < self.heartbeat_interval {
            self.heartbeat_interval = wanted.heartbeat;
            self.leading.heartbeat_due = self.now;
        }
        if self.role == Role::Follower && self.leader.is_some() {
            self.reset_election_timeout();
        }
    }

    /// Returns the timeouts before a back-off, and before the floor of lease reads.
    pub fn wanted_timeouts(&self) -> Timeouts {
        self.timing.wanted
    }

    /// Sets the priorities at the end of the log. Members with equal logs must agree on them.
    pub fn set_priorities(&mut self, priorities: &BTreeMap<MemberId, u32>) {
        self.timing.priorities.clone_from(priorities);
    }

    pub fn priority(&self, member: MemberId) -> u32 {
        *self
            .timing
            .priorities
            .get(&member)
            .unwrap_or(&PRIORITY_DEFAULT)
    }

    /// Returns the election timeout in force.
    pub fn silence_max(&self) -> Duration {
        self.in_force(self.timing.wanted.election)
    }

    /// Returns [`Timeouts::disk`] in force.
    pub fn disk_timeout(&self) -> Duration {
        self.in_force(self.timing.wanted.disk)
    }

    /// Returns the longest election timeout: the configured one, or a longer one that was set at run time or that lease
    /// reads need. A candidate with a slow disk may exceed it.
    pub fn timeout_ceiling(&self) -> Duration {
        let ceiling = self.election_timeout.max(self.timing.wanted.election);
        match self.membership().read_mode {
            ReadMode::Lease => ceiling.max(LEASE_PROMISE),
            ReadMode::Quorum => ceiling,
        }
    }

    fn in_force(&self, wanted: Duration) -> Duration {
        match self.membership().read_mode {
            ReadMode::Lease => self.timeout_ceiling(),
            ReadMode::Quorum => self.doubled(wanted, self.timing.back_off),
        }
    }

    fn doubled(&self, span: Duration, times: u32) -> Duration {
        let span = match times {
            0 => span,
            _ => span.saturating_mul(2_u32.saturating_pow(times)),
        };
        span.min(self.timeout_ceiling())
    }

    /// Returns the time between the campaigns of two ranks, and before the first retry.
    pub(super) fn stagger(&self) -> Duration {
        self.heartbeat_interval
            .min(self.silence_max() / STAGGERS_PER_TIMEOUT)
    }

    /// Returns whether a timer has fired so late that this member itself was paused.
    pub(super) fn was_paused(&self, due: Instant) -> bool {
        self.now.since(due) > self.stagger()
    }

    /// Ends a back-off, and slows heartbeats down, when that is due.
    pub(super) fn tick_timing(&mut self) {
        let tenure = self.now.since(self.timing.leader_changed);
        if self.leader.is_some() && tenure >= BACK_OFF_TIMEOUTS * self.election_timeout {
            self.timing.back_off = 0;
        }
        let mut followers = self.leading.progress.iter();
        if followers.all(|(&id, progress)| {
            progress.matched >= self.timing.changed_at || !self.is_recently_active(id)
        }) {
            self.heartbeat_interval = self.timing.wanted.heartbeat;
        }
    }

    /// Notes that a timeout ends the present leadership. The configured timeout would not have ended it so soon.
    pub(super) fn back_off_after_short_tenure(&mut self) {
        let tenure = self.now.since(self.timing.leader_changed);
        if self.leader.is_some()
            && tenure < self.election_timeout
            && self.silence_max() < self.timeout_ceiling()
        {
            self.timing.back_off += 1;
        }
    }

    /// Schedules the next campaign: after the silence of the leader, or else after the time that an election may take.
    pub(super) fn reset_election_timeout(&mut self) {
        match self.leader.and(self.election.heard) {
            // Pre-votes break ties, so the first round needs no random wait.
            Some(heard) if self.pre_vote => {
                self.election.deadline =
                    Some(heard + self.silence_max() + self.stagger() * self.rank());
            }
            _ => {
                let failed_terms = self.election.leaderless.terms.saturating_sub(1);
                let span = self.doubled(self.silence_max(), failed_terms);
                // The voters' disks may be as slow as this one, and a new term would discard their votes.
                let slow_terms = self.election.leaderless.slow_terms.len() as u32;
                self.campaign_after(span.saturating_mul(2_u32.saturating_pow(slow_terms)));
            }
        }
    }

    /// Schedules the next round of pre-votes. Late responses to this round will still count.
    pub(super) fn schedule_retry(&mut self) {
        let rounds = self.election.leaderless.rounds;
        self.election.leaderless.rounds = rounds.saturating_add(1);
        self.campaign_after(self.doubled(self.stagger(), rounds));
    }

    /// Schedules the next campaign at a random time between one and two of these spans.
    pub(super) fn campaign_after(&mut self, shortest: Duration) {
        self.election.deadline = Some(self.now + shortest + self.random_span(shortest));
    }

    pub(super) fn random_span(&mut self, below: Duration) -> Duration {
        let below = u64::try_from(below.as_nanos()).unwrap_or(u64::MAX).max(1);
        Duration::from_nanos(self.prng.below(below))
    }

    /// Returns the number of followers that campaign before this member when the leader is silent.
    fn rank(&self) -> u32 {
        if self.membership().voters.len() <= UNSTAGGERED_VOTERS_MAX {
            return self.preferred_count();
        }
        self.count_followers(|id| (self.priority(id), id) > (self.priority(self.id), self.id))
    }

    /// Returns the number of followers with a higher priority.
    pub(super) fn preferred_count(&self) -> u32 {
        self.count_followers(|id| self.priority(id) > self.priority(self.id))
    }

    fn count_followers(&self, is_counted: impl Fn(MemberId) -> bool) -> u32 {
        let voters = self.membership().voters.iter();
        voters
            .filter(|&&id| Some(id) != self.leader && is_counted(id))
            .count() as u32
    }
}
