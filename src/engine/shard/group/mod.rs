//! The shard's group: consensus, the entries its members exchange, and checkpoints for followers that lag.

pub(crate) mod consensus;
pub(crate) mod install;
pub(crate) mod level;
pub(crate) mod peers;
pub(crate) mod recent;
pub(crate) mod timeouts;
pub(crate) mod transfer;

use std::collections::BTreeSet;

use self::level::AnnouncedLevels;
use self::peers::Sending;
use self::recent::Recent;
use self::transfer::Transfers;
use super::event::{KnownMembers, PeerMessage};
use crate::base::{Index, MemberId};
use crate::raft::{PeerIncarnationsVersion, StateDigest};

/// Knowledge about the other members, and messages to them.
pub(crate) struct Group {
    /// Whether the group has other members.
    pub(crate) has_peers: bool,
    /// Newest contents of the file about known members, stored or not.
    pub(crate) known: KnownMembers,
    /// Whether `known` has changed since the driver was asked to store it.
    pub(crate) store_known_members: bool,
    pub(crate) storing_known_members: bool,
    /// Version of [`Effects::admission`](super::event::Effects::admission) that the driver has.
    pub(crate) admission_version: Option<(u64, PeerIncarnationsVersion, Index)>,
    /// Feature levels of the other members' builds.
    pub(crate) announced: AnnouncedLevels,
    /// Newest entries, for followers.
    pub(crate) recent: Recent,
    /// Messages that wait for older entries.
    pub(crate) sending: Sending,
    /// Followers that need a checkpoint.
    pub(crate) transfers: Transfers,
    /// Messages that leave at the end of this event.
    pub(crate) messages: Vec<(MemberId, PeerMessage)>,
    /// Digest of the leader, at an index that is not committed here yet.
    pub(crate) compare: Option<StateDigest>,
    /// Members whose refusal the driver has already logged.
    pub(crate) refused_peers: BTreeSet<MemberId>,
}

impl Group {
    /// Group of a member that has just started. `stored` is what the file about known members holds, `known`
    /// what it should hold.
    pub(crate) fn new(
        has_peers: bool,
        stored: &KnownMembers,
        known: KnownMembers,
        recent_bytes_max: usize,
    ) -> Group {
        Group {
            has_peers,
            store_known_members: known != *stored,
            known,
            storing_known_members: false,
            admission_version: None,
            announced: AnnouncedLevels::default(),
            recent: Recent::new(recent_bytes_max),
            sending: Sending::default(),
            transfers: Transfers::default(),
            messages: Vec::new(),
            compare: None,
            refused_peers: BTreeSet::new(),
        }
    }
}
