//! Limits on the time without a leader, for calls and streams that require one.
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
/// Configured timeouts of silence after which etcd may end a stream, and so cause a login.
const LOGIN_TIMEOUTS: u32 = 3;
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
    /// An election has had a configured timeout, so this member may be cut off. Clients that lose nothing by it should
    /// renew their leases at another member.
    MovesRenewals,
    /// New calls are rejected.
    RejectsCalls,
    /// Renewals move even if the client must log in again.
    MovesLogins,
    /// Open streams end too.
    EndsStreams,
}

/// Time without a leader, and the silence before it was missed.
#[derive(Debug, Default)]
pub(crate) struct Leaderless {
    span: Duration,
    silence: Duration,
    /// Time of the last tick without a leader.
    ticked: Option<Instant>,
}

impl Leaderless {
    pub(crate) fn tick(&mut self, raft: &Raft, now: Instant) {
        if raft.leader().is_some() {
            return;
        }
        match self.ticked.replace(now) {
            Some(last) => self.span += now.since(last).min(GAP_MAX),
            None => self.silence = raft.leader_silence().min(raft.wanted_timeouts().election),
        }
    }

    /// Notes that a leader is known.
    pub(crate) fn end(&mut self) {
        *self = Leaderless::default();
    }

    pub(crate) fn loss(&self, raft: &Raft) -> LeaderLoss {
        if raft.leader().is_some() {
            return LeaderLoss::None;
        }
        if self.silence + self.span >= STREAM_TIMEOUTS * raft.timeout_ceiling() {
            LeaderLoss::EndsStreams
        } else if self.silence + self.span >= LOGIN_TIMEOUTS * raft.timeout_ceiling() {
            LeaderLoss::MovesLogins
        } else if self.silence + self.span >= CALL_TIMEOUTS * raft.timeout_ceiling() {
            LeaderLoss::RejectsCalls
        } else if self.span >= raft.timeout_ceiling() {
            LeaderLoss::MovesRenewals
        } else {
            LeaderLoss::Brief
        }
    }
}
