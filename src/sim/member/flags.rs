//! Flags of one start of a member.
//!
//! In half of the runs all members have the same flags. In the others each start draws its own, as during a rolling
//! change of the configuration: no guarantee may depend on equal flags.

use std::time::Duration;

use kontiki_engine::base::timeouts::HEARTBEATS_PER_ELECTION_MIN;
use kontiki_engine::raft::Windows;

use crate::conditions::{Conditions, ELECTION_TIMEOUT_MIN};
use crate::dice::Dice;

const HEARTBEATS_PER_ELECTION: u32 = 10;

/// Settings that may differ between members, and between two starts of a member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Flags {
    pub(crate) election_timeout: Duration,
    pub(crate) heartbeat_interval: Duration,
    pub(crate) adapts_timeouts: bool,
    pub(crate) pre_vote: bool,
    pub(crate) lease_checkpoint_interval: Option<Duration>,
    pub(crate) windows: Windows,
}

impl Flags {
    /// Returns the flags of the start with this seed.
    pub(crate) fn of(conditions: &Conditions, seed: u64) -> Flags {
        let common = Flags {
            election_timeout: conditions.election_timeout,
            heartbeat_interval: conditions.election_timeout / HEARTBEATS_PER_ELECTION,
            adapts_timeouts: conditions.adapts_timeouts,
            pre_vote: conditions.pre_vote,
            lease_checkpoint_interval: conditions.lease_checkpoint_interval,
            windows: conditions.windows,
        };
        if conditions.has_mixed_flags {
            common.varied(&mut Dice::new(seed, 11))
        } else {
            common
        }
    }

    fn varied(self, dice: &mut Dice) -> Flags {
        let divisor = [1, 1, 2, 5][dice.place(4)];
        let election_timeout = (self.election_timeout / divisor).max(ELECTION_TIMEOUT_MIN);
        let heartbeats = [HEARTBEATS_PER_ELECTION_MIN as u32, HEARTBEATS_PER_ELECTION];
        Flags {
            election_timeout,
            heartbeat_interval: election_timeout / heartbeats[dice.place(2)],
            adapts_timeouts: dice.below(2) == 0,
            // Most runs keep pre-votes on all members, because lasting faults need them.
            pre_vote: self.pre_vote || dice.below(2) == 0,
            lease_checkpoint_interval: self
                .lease_checkpoint_interval
                .filter(|_| dice.below(2) == 0),
            windows: [self.windows, Windows::default()][dice.place(2)],
        }
    }
}
