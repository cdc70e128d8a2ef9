//! The shard's group: consensus, the entries its members exchange, and checkpoints for followers that lag.

pub(crate) mod admission;
pub(crate) mod consensus;
pub(crate) mod delays;
pub(crate) mod fence;
mod held;
pub(crate) mod install;
pub(crate) mod leaderless;
pub(crate) mod level;
mod pace;
pub(crate) mod peers;
mod priority;
mod timeouts;
mod traffic;
pub(crate) mod transfer;

use std::collections::BTreeSet;

use self::fence::Fence;
use self::held::HeldAppends;
use self::leaderless::Leaderless;
use self::level::AnnouncedLevels;
use self::pace::Pace;
use self::peers::Sending;
use self::priority::Preference;
use self::traffic::Traffic;
use self::transfer::Transfers;
use super::event::{KnownMembers, PeerMessage};
use crate::base::{Index, Instant, MemberId};
use crate::raft::{PeerIncarnationsVersion, Raft, StateDigest};

/// Knowledge about the other members, and messages to them.
pub(crate) struct Group {
    /// Whether the group has other members.
    pub(crate) has_peers: bool,
    /// Newest contents of the file about known members, stored or not.
    pub(crate) known: KnownMembers,
    /// Whether `known` has changed since the driver was asked to store it.
    pub(crate) store_known_members: bool,
    pub(crate) storing_known_members: bool,
    /// Set from [`Output::EntriesLost`](crate::raft::Output::EntriesLost) until the file has that loss.
    has_unstored_loss: bool,
    /// Version of [`Effects::admission`](super::event::Effects::admission) that the driver has.
    pub(crate) admission_version: Option<(u64, PeerIncarnationsVersion, Index)>,
    /// Feature levels of the other members' builds.
    pub(crate) announced: AnnouncedLevels,
    /// Messages that wait for older entries.
    pub(crate) sending: Sending,
    /// Followers that need a checkpoint.
    pub(crate) transfers: Transfers,
    /// Messages that leave at the end of this event.
    pub(crate) messages: Vec<(MemberId, PeerMessage)>,
    pub(crate) leaderless: Leaderless,
    pub(crate) pace: Pace,
    pub(crate) traffic: Traffic,
    held: HeldAppends,
    /// Number of changes of the members when `held` was last reset.
    held_for: u64,
    /// Number of those changes when consensus last got its timeouts and priorities.
    timing_for: Option<u64>,
    pub(crate) preference: Preference,
    /// Digest of the leader, at an index that is not committed here yet.
    pub(crate) compare: Option<StateDigest>,
    /// Set once the state differs from the leader's.
    pub(crate) fence: Option<Fence>,
    /// Members whose refusal the driver has already logged.
    pub(crate) refused_peers: BTreeSet<MemberId>,
}

impl Group {
    /// Group of a member that has just started. `stored` is what the file about known members holds, `known`
    /// what it should hold.
    pub(crate) fn new(has_peers: bool, stored: &KnownMembers, known: KnownMembers) -> Group {
        Group {
            has_peers,
            store_known_members: known != *stored,
            known,
            storing_known_members: false,
            has_unstored_loss: false,
            admission_version: None,
            announced: AnnouncedLevels::default(),
            sending: Sending::default(),
            transfers: Transfers::default(),
            messages: Vec::new(),
            compare: None,
            fence: None,
            leaderless: Leaderless::default(),
            pace: Pace::default(),
            traffic: Traffic::default(),
            held: HeldAppends::default(),
            held_for: 0,
            timing_for: None,
            preference: Preference::default(),
            refused_peers: BTreeSet::new(),
        }
    }

    /// Forgets what was in flight to a member, and its build. Consensus starts over with it.
    pub(crate) fn peer_disconnected(&mut self, peer: MemberId) {
        self.announced.forget(peer);
        self.transfers.peer_disconnected(peer);
        self.sending.forget(peer);
    }

    /// Returns the file of known members if it has changed, and no write of it is in flight.
    pub(crate) fn begin_storing(&mut self) -> Option<KnownMembers> {
        if !self.store_known_members || self.storing_known_members {
            return None;
        }
        (self.store_known_members, self.storing_known_members) = (false, true);
        Some(self.known.clone())
    }

    /// Sends or holds the messages of this event.
    pub(crate) fn send(
        &mut self,
        raft: &Raft,
        membership_changes: u64,
        now: Instant,
        sent: &mut Vec<(MemberId, PeerMessage)>,
    ) {
        if std::mem::replace(&mut self.held_for, membership_changes) != membership_changes {
            self.held.reset(now, sent);
        }
        for message in self.messages.drain(..) {
            self.held.pass(
                message,
                now,
                |absent| self.traffic.is_busy(now) && raft.commits_without(absent),
                sent,
            );
        }
    }

    /// Sends the held messages that are due. Returns the deadline of the others.
    pub(crate) fn release_held(
        &mut self,
        raft: &Raft,
        now: Instant,
        sent: &mut Vec<(MemberId, PeerMessage)>,
    ) -> Option<Instant> {
        self.held.release(
            raft.commit(),
            now,
            |absent| raft.commits_without(absent),
            sent,
        )
    }
}
