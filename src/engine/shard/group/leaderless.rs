//! Patience of calls and streams that require a leader.
//!
//! A short timeout in force starts elections, and must not cost a client anything. So the limits follow the configured
//! timeout, and are the longest that etcd allows: it misses a silent leader after one or two timeouts, and ends streams
//! within three more.

use std::time::Duration;

use crate::base::Instant;
use crate::base::limits::TICK_MILLIS;
use crate::raft::Raft;

/// Configured timeouts of silence after which new calls are rejected.
const CALL_TIMEOUTS: u32 = 2;
/// Configured timeouts of silence after which open streams end.
const STREAM_TIMEOUTS: u32 = 5;
/// Longest time between two ticks that counts. A paused member could not look for a leader.
const GAP_MAX: Duration = Duration::from_millis(2 * TICK_MILLIS);

/// Effect of the absence of a leader on calls that require one, from mildest to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeaderLoss {
    /// A leader is known.
    None,
    /// Calls wait for the next leader.
    Brief,
    /// New calls are rejected.
    RejectsCalls,
    /// Open streams end too.
    EndsStreams,
}

/// Time without a leader, with the silence before it was missed.
#[derive(Debug, Default)]
pub(crate) struct Leaderless {
    span: Duration,
    /// Time of the last tick without a leader.
    ticked: Option<Instant>,
}

impl Leaderless {
    pub(crate) fn tick(&mut self, raft: &Raft, now: Instant) {
        if raft.leader().is_some() {
            return;
        }
        self.span += match self.ticked.replace(now) {
            Some(last) => now.since(last).min(GAP_MAX),
            None => raft.leader_silence().min(raft.wanted_timeouts().election),
        };
    }

    /// Notes that a leader is known.
    pub(crate) fn end(&mut self) {
        *self = Leaderless::default();
    }

    pub(crate) fn loss(&self, raft: &Raft) -> LeaderLoss {
        if raft.leader().is_some() {
            return LeaderLoss::None;
        }
        if self.span >= STREAM_TIMEOUTS * raft.timeout_ceiling() {
            LeaderLoss::EndsStreams
        } else if self.span >= CALL_TIMEOUTS * raft.timeout_ceiling() {
            LeaderLoss::RejectsCalls
        } else {
            LeaderLoss::Brief
        }
    }
}
