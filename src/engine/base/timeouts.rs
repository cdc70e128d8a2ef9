//! Choice of a cluster's heartbeat interval and election timeout, and priorities of leaders.

use std::fmt;

use super::advice::ELECTION_MS_MAX;

/// Fewest heartbeats in an election timeout, as in etcd.
pub const HEARTBEATS_PER_ELECTION_MIN: u64 = 5;
/// Default of `--leader-priority`.
pub const PRIORITY_DEFAULT: u32 = 1;

/// Choice that `kontiki timeouts` has made for the whole cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TimeoutPolicy {
    /// Each member follows its flags.
    #[default]
    Flags,
    /// The leader adapts the timeout, up to that of the flags.
    Auto,
    Fixed(FixedTimeouts),
}

impl fmt::Display for TimeoutPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TimeoutPolicy::Flags => f.write_str("timeouts of the flags"),
            TimeoutPolicy::Auto => f.write_str("adaptive timeouts"),
            TimeoutPolicy::Fixed(fixed) => write!(
                f,
                "heartbeat interval {} ms, election timeout {} ms",
                fixed.heartbeat_ms, fixed.election_ms
            ),
        }
    }
}

/// Valid pair of a heartbeat interval and an election timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FixedTimeouts {
    heartbeat_ms: u64,
    election_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the heartbeat interval must be at least 1 ms, and the election timeout between {HEARTBEATS_PER_ELECTION_MIN} \
     heartbeat intervals and {ELECTION_MS_MAX} ms"
)]
pub struct InvalidTimeouts;

impl FixedTimeouts {
    pub fn new(heartbeat_ms: u64, election_ms: u64) -> Result<FixedTimeouts, InvalidTimeouts> {
        let heartbeats = 1..=election_ms / HEARTBEATS_PER_ELECTION_MIN;
        if !heartbeats.contains(&heartbeat_ms) || election_ms > ELECTION_MS_MAX {
            return Err(InvalidTimeouts);
        }
        Ok(FixedTimeouts {
            heartbeat_ms,
            election_ms,
        })
    }

    pub fn heartbeat_ms(self) -> u64 {
        self.heartbeat_ms
    }

    pub fn election_ms(self) -> u64 {
        self.election_ms
    }
}

/// Timeouts in force at a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeoutStatus {
    pub policy: TimeoutPolicy,
    pub heartbeat_ms: u64,
    pub election_ms: u64,
    pub source: TimeoutSource,
    /// Shortest election timeout that links and disks allow. Only a leader knows it.
    pub shortest_ms: Option<u64>,
    pub priority: u32,
}

/// Origin of the election timeout in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeoutSource {
    Flags,
    Adaptive,
    /// [`TimeoutPolicy::Fixed`].
    Set,
    /// Lease reads forbid a timeout below the flag's.
    LeaseReads,
    /// This member has lost leaders in quick succession.
    BackOff,
}

impl fmt::Display for TimeoutSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            TimeoutSource::Flags => "flags",
            TimeoutSource::Adaptive => "adaptive",
            TimeoutSource::Set => "set",
            TimeoutSource::LeaseReads => "lease-reads",
            TimeoutSource::BackOff => "back-off",
        })
    }
}
