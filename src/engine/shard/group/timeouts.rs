//! From the flags and the log to the timeouts in force.
//!
//! The log holds the policy of `kontiki timeouts`, and the timeout that a leader has adapted. Both act when they are appended.

use std::time::Duration;

use crate::base::Instant;
use crate::base::advice::TAILS_PER_TIMEOUT;
use crate::base::timeouts::{TimeoutPolicy, TimeoutSource, TimeoutStatus};
use crate::raft::{ReadMode, Role, Timeouts};
use crate::shard::Shard;
use crate::shard::event::Refusal;
use crate::shard::state::cluster::ClusterChange;

/// Longest heartbeat interval while timeouts adapt. Two fit into the shortest adapted timeout.
const HEARTBEAT_MAX: Duration = Duration::from_millis(100);

impl Shard {
    /// Returns where the election timeout in force comes from.
    pub fn timeout_source(&self) -> TimeoutSource {
        if self.raft.silence_max() != self.raft.wanted_timeouts().election {
            return match self.raft.membership().read_mode {
                ReadMode::Lease => TimeoutSource::LeaseReads,
                ReadMode::Quorum => TimeoutSource::BackOff,
            };
        }
        match self.state.cluster.timeout_policy_at_head() {
            TimeoutPolicy::Fixed(_) => TimeoutSource::Set,
            _ if self.adapts_timeouts() => TimeoutSource::Adaptive,
            _ => TimeoutSource::Flags,
        }
    }

    pub fn timeout_status(&self) -> TimeoutStatus {
        let leads = self.raft.role() == Role::Leader;
        TimeoutStatus {
            policy: self.state.cluster.timeout_policy_at_head(),
            heartbeat_ms: self.raft.wanted_timeouts().heartbeat.as_millis() as u64,
            election_ms: self.raft.silence_max().as_millis() as u64,
            source: self.timeout_source(),
            shortest_ms: leads.then(|| self.delays.shortest_ms(self.settings.retransmission_ms)),
            priority: self.raft.priority(self.raft.id()),
        }
    }

    /// Replaces the retransmission timeout of the settings. It depends on routes, which are known once peers connect.
    pub fn set_retransmission_ms(&mut self, retransmission_ms: u64) {
        self.settings.retransmission_ms = retransmission_ms;
    }

    /// Rejects a timeout that the links or disks cannot hold. Raising the timeout in force is always allowed.
    pub(in crate::shard) fn check_timeouts(&self, policy: TimeoutPolicy) -> Result<(), Refusal> {
        let shortest_ms = self.delays.shortest_ms(self.settings.retransmission_ms);
        let present_ms = self.raft.wanted_timeouts().election.as_millis() as u64;
        match policy {
            TimeoutPolicy::Fixed(fixed) if fixed.election_ms() < shortest_ms.min(present_ms) => {
                Err(Refusal::TimeoutTooShort)
            }
            _ => Ok(()),
        }
    }

    fn adapts_timeouts(&self) -> bool {
        match self.state.cluster.timeout_policy_at_head() {
            TimeoutPolicy::Flags => self.settings.adapts_timeouts,
            TimeoutPolicy::Auto => true,
            TimeoutPolicy::Fixed(_) => false,
        }
    }

    /// Logs another adapted timeout, if this member leads and that is due.
    pub(in crate::shard) fn adapt_timeouts(&mut self, now: Instant) {
        if self.raft.next_position().is_none() {
            return;
        }
        let configured_ms = self.settings.election_timeout.as_millis() as u64;
        let present_ms = self.wanted_timeouts().election.as_millis() as u64;
        let adapts = self.adapts_timeouts() && self.raft.membership().voters.len() > 1;
        let next_ms = adapts.then(|| self.delays.adapted_ms(present_ms, now));
        let next_ms = next_ms.filter(|ms| *ms < configured_ms).unwrap_or(0);
        if next_ms != self.state.cluster.silence_ms_at_head() && self.storage.check_room(0).is_ok()
        {
            // Without room in the log, a later tick tries again.
            let _appended = self.append_cluster_change(ClusterChange::Silence(next_ms));
        }
    }

    /// Hands the timeouts and priorities at the end of the log to consensus, if they may have changed.
    pub(in crate::shard) fn follow_timing(&mut self) {
        let changes = self.state.cluster.head_changes();
        if self.group.timing_for.replace(changes) != Some(changes) {
            self.raft
                .set_priorities(self.state.cluster.priorities_at_head());
            self.raft.set_timeouts(self.wanted_timeouts());
        }
    }

    fn wanted_timeouts(&self) -> Timeouts {
        let (heartbeat, election) = match self.state.cluster.timeout_policy_at_head() {
            TimeoutPolicy::Fixed(fixed) => (
                Duration::from_millis(fixed.heartbeat_ms()),
                Duration::from_millis(fixed.election_ms()),
            ),
            _ => (
                self.settings.heartbeat_interval,
                self.settings.election_timeout,
            ),
        };
        if !self.adapts_timeouts() {
            return Timeouts {
                heartbeat,
                election,
                disk: election,
            };
        }
        let adapted = match self.state.cluster.silence_ms_at_head() {
            0 => election,
            ms => election.min(Duration::from_millis(ms)),
        };
        Timeouts {
            heartbeat: heartbeat.min(HEARTBEAT_MAX),
            election: adapted,
            // Disks stall too rarely for the window of the measurements.
            disk: election.min(TAILS_PER_TIMEOUT * adapted),
        }
    }
}
