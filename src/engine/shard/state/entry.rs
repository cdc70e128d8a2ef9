//! Body of a log entry, as an rkyv archive: the same bytes in staging, on disk and between members.
//!
//! An archived type never changes once it is released. A new meaning is a new record version
//! ([`crate::frame::header::RECORD_VERSION`]), so that old logs stay readable.

use rkyv::rancor::Infallible;
use rkyv::{Archive, Serialize};

use super::migration::Migration;
use super::revision_pairs::RevisionPair;
use crate::base::timeouts::{FixedTimeouts, InvalidTimeouts, TimeoutPolicy};
use crate::base::{FeatureLevel, Incarnation, Index, MemberId, Term};
use crate::keyspace::auth;
use crate::keyspace::write::effects::{ArchivedEffect, Effect};
use crate::raft::ReadMode;
use crate::shard::cluster::ClusterChange;
use crate::shard::event::{Alarm, AlarmKind, Member};

/// Body of one entry.
#[derive(Archive, Serialize, Debug, Clone, PartialEq, Eq)]
pub(crate) enum EntryBody {
    /// First entry of a term. With it the leader commits the entries before it (Raft paper, section 8).
    Noop,
    /// Effects of one client write, which has one revision.
    Effects(
        /// In order of execution.
        Vec<Effect>,
    ),
    /// Changes of members, alarms or the cluster version; no revision.
    Cluster(
        /// In order of execution.
        Vec<ClusterEffect>,
    ),
    /// Effects of a write that another member forwarded.
    Forwarded(Box<ForwardedEffects>),
}

/// Effects of a forwarded write, and the name by which the member that forwarded it finds them in the log.
#[derive(Archive, Serialize, Debug, Clone, PartialEq, Eq)]
pub(crate) struct ForwardedEffects {
    pub(crate) member: u64,
    /// Number that the member gave the forward.
    pub(crate) number: u64,
    /// In order of execution.
    pub(crate) effects: Vec<Effect>,
}

/// Name of a forwarded write in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ForwardId {
    pub(crate) member: MemberId,
    pub(crate) number: u64,
    /// Term in which the entry may be written, and in no other.
    pub(crate) term: Term,
}

/// Stored form of a [`ClusterChange`]. Texts are UTF-8 bytes.
#[derive(Archive, Serialize, Debug, Clone, PartialEq, Eq)]
pub(crate) enum ClusterEffect {
    /// A member joins.
    MemberAdded {
        /// Id of the member.
        id: u64,
        /// Peer URLs.
        peer_urls: Vec<Vec<u8>>,
        /// Whether it has no vote.
        is_learner: bool,
    },
    /// A member has started, and reports its name and client URLs.
    MemberAttributes {
        /// Id of the member.
        id: u64,
        /// Name.
        name: Vec<u8>,
        /// Client URLs.
        client_urls: Vec<Vec<u8>>,
    },
    /// A member leaves for good.
    MemberRemoved {
        /// Id of the member.
        id: u64,
    },
    /// A learner gets a vote.
    MemberPromoted {
        /// Id of the member.
        id: u64,
    },
    /// A member id belongs to a data directory from now on.
    MemberIncarnation {
        /// Id of the member.
        id: u64,
        /// Incarnation, as little-endian bytes.
        incarnation: [u8; 16],
    },
    /// The read mode of the cluster changes.
    ReadMode {
        /// Whether the leader relies on a lease, and not on a majority for each read.
        lease: bool,
    },
    /// The cluster version changes.
    Version {
        /// Major version.
        major: u32,
        /// Minor version.
        minor: u32,
    },
    /// An alarm is raised or cleared.
    Alarm {
        /// Id of the member.
        member: u64,
        /// Etcd's number of the alarm type: 1 NOSPACE, 2 CORRUPT.
        kind: u8,
        /// Whether the alarm is raised, and not cleared.
        raised: bool,
    },
    /// A member has other peer URLs from now on.
    MemberUpdated {
        /// Id of the member.
        id: u64,
        /// Peer URLs.
        peer_urls: Vec<Vec<u8>>,
    },
    /// The feature level of the cluster rises.
    FeatureLevel {
        /// The level.
        level: u8,
    },
    /// A member has joined in place of another one.
    MemberReplaces {
        /// Its id.
        id: u64,
        /// Member that leaves once the new one has a vote.
        old: u64,
    },
    /// Users or roles change.
    Auth {
        /// Archive of an [`auth::Change`], which is larger than a variant may be.
        change: Vec<u8>,
    },
    /// A downgrade is enabled or cancelled.
    Downgraded {
        is_enabled: bool,
    },
    MemberLeaves {
        id: u64,
    },
    RootAuth {
        index: u64,
    },
    Revisions {
        root: i64,
        own: i64,
        floor: i64,
    },
    Silence {
        ms: u64,
    },
    Founding {
        number: u64,
    },
    Migration(Box<Migration>),
    TimeoutsOfFlags,
    TimeoutsAuto,
    TimeoutsFixed {
        heartbeat_ms: u64,
        election_ms: u64,
    },
    Priority {
        id: u64,
        priority: u32,
    },
}

// Archives of earlier builds are read with these types.
const _: () = assert!(size_of::<ArchivedClusterEffect>() == 25);
const _: () = assert!(size_of::<ArchivedEntryBody>() == 9);
const _: () = assert!(size_of::<ArchivedEffect>() == 25);

const ALARM_NO_SPACE: u8 = 1;
const ALARM_CORRUPT: u8 = 2;

impl From<&ClusterChange> for ClusterEffect {
    fn from(change: &ClusterChange) -> ClusterEffect {
        let alarm = |alarm: &Alarm, raised| ClusterEffect::Alarm {
            member: alarm.member.0,
            kind: match alarm.kind {
                AlarmKind::NoSpace => ALARM_NO_SPACE,
                AlarmKind::Corrupt => ALARM_CORRUPT,
            },
            raised,
        };
        match change {
            ClusterChange::MemberAdded(member) => ClusterEffect::MemberAdded {
                id: member.id.0,
                peer_urls: texts_to_bytes(&member.peer_urls),
                is_learner: member.is_learner,
            },
            ClusterChange::MemberAttributes {
                id,
                name,
                client_urls,
            } => ClusterEffect::MemberAttributes {
                id: id.0,
                name: name.clone().into_bytes(),
                client_urls: texts_to_bytes(client_urls),
            },
            ClusterChange::MemberRemoved(id) => ClusterEffect::MemberRemoved { id: id.0 },
            ClusterChange::MemberPromoted(id) => ClusterEffect::MemberPromoted { id: id.0 },
            ClusterChange::MemberUpdated { id, peer_urls } => ClusterEffect::MemberUpdated {
                id: id.0,
                peer_urls: texts_to_bytes(peer_urls),
            },
            ClusterChange::MemberIncarnation { id, incarnation } => {
                ClusterEffect::MemberIncarnation {
                    id: id.0,
                    incarnation: incarnation.0.to_le_bytes(),
                }
            }
            ClusterChange::ReadMode(mode) => ClusterEffect::ReadMode {
                lease: *mode == ReadMode::Lease,
            },
            ClusterChange::Version { major, minor } => ClusterEffect::Version {
                major: *major,
                minor: *minor,
            },
            ClusterChange::Auth(change) => ClusterEffect::Auth {
                change: change.encode(),
            },
            &ClusterChange::Downgraded(is_enabled) => ClusterEffect::Downgraded { is_enabled },
            ClusterChange::MemberLeaves(id) => ClusterEffect::MemberLeaves { id: id.0 },
            &ClusterChange::Founding(number) => ClusterEffect::Founding { number },
            &ClusterChange::Migration(state) => ClusterEffect::Migration(Box::new(state)),
            ClusterChange::Timeouts(TimeoutPolicy::Flags) => ClusterEffect::TimeoutsOfFlags,
            ClusterChange::Timeouts(TimeoutPolicy::Auto) => ClusterEffect::TimeoutsAuto,
            ClusterChange::Timeouts(TimeoutPolicy::Fixed(fixed)) => ClusterEffect::TimeoutsFixed {
                heartbeat_ms: fixed.heartbeat_ms(),
                election_ms: fixed.election_ms(),
            },
            &ClusterChange::Priority { id, priority } => {
                ClusterEffect::Priority { id: id.0, priority }
            }
            &ClusterChange::Silence(ms) => ClusterEffect::Silence { ms },
            ClusterChange::RootAuth(index) => ClusterEffect::RootAuth { index: index.0 },
            &ClusterChange::Revisions {
                pair: RevisionPair { root, own },
                floor,
            } => ClusterEffect::Revisions { root, own, floor },
            ClusterChange::AlarmRaised(raised) => alarm(raised, true),
            ClusterChange::AlarmCleared(cleared) => alarm(cleared, false),
            ClusterChange::FeatureLevel(level) => ClusterEffect::FeatureLevel { level: level.0 },
            ClusterChange::MemberReplaces { id, old } => ClusterEffect::MemberReplaces {
                id: id.0,
                old: old.0,
            },
        }
    }
}

/// Error of an entry with a sound archive that this build cannot read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum EntryError {
    /// The alarm type is unknown.
    #[error("unknown alarm type {0}")]
    AlarmKind(u8),
    /// A name or URL that is not UTF-8.
    #[error("a name or URL is not UTF-8")]
    Text,
    /// The change of users or roles is unknown.
    #[error("unknown kind of change to users or roles")]
    Auth,
    #[error(transparent)]
    Timeouts(#[from] InvalidTimeouts),
    /// Only later builds know the level.
    #[error("the cluster has feature level {0}, and this build supports levels up to {known}", known = FeatureLevel::NEWEST)]
    FeatureLevel(FeatureLevel),
}

impl TryFrom<&ArchivedClusterEffect> for ClusterChange {
    type Error = EntryError;

    fn try_from(effect: &ArchivedClusterEffect) -> Result<ClusterChange, EntryError> {
        Ok(match effect {
            ArchivedClusterEffect::MemberAdded {
                id,
                peer_urls,
                is_learner,
            } => ClusterChange::MemberAdded(Member {
                id: MemberId(id.to_native()),
                peer_urls: bytes_to_texts(peer_urls)?,
                is_learner: *is_learner,
                ..Member::default()
            }),
            ArchivedClusterEffect::MemberAttributes {
                id,
                name,
                client_urls,
            } => ClusterChange::MemberAttributes {
                id: MemberId(id.to_native()),
                name: text(name)?,
                client_urls: bytes_to_texts(client_urls)?,
            },
            ArchivedClusterEffect::MemberRemoved { id } => {
                ClusterChange::MemberRemoved(MemberId(id.to_native()))
            }
            ArchivedClusterEffect::MemberPromoted { id } => {
                ClusterChange::MemberPromoted(MemberId(id.to_native()))
            }
            ArchivedClusterEffect::MemberUpdated { id, peer_urls } => {
                ClusterChange::MemberUpdated {
                    id: MemberId(id.to_native()),
                    peer_urls: bytes_to_texts(peer_urls)?,
                }
            }
            ArchivedClusterEffect::MemberIncarnation { id, incarnation } => {
                ClusterChange::MemberIncarnation {
                    id: MemberId(id.to_native()),
                    incarnation: Incarnation(u128::from_le_bytes(*incarnation)),
                }
            }
            ArchivedClusterEffect::ReadMode { lease } => ClusterChange::ReadMode(if *lease {
                ReadMode::Lease
            } else {
                ReadMode::Quorum
            }),
            ArchivedClusterEffect::Version { major, minor } => ClusterChange::Version {
                major: major.to_native(),
                minor: minor.to_native(),
            },
            ArchivedClusterEffect::Alarm {
                member,
                kind,
                raised,
            } => {
                let kind = match *kind {
                    ALARM_NO_SPACE => AlarmKind::NoSpace,
                    ALARM_CORRUPT => AlarmKind::Corrupt,
                    unknown => return Err(EntryError::AlarmKind(unknown)),
                };
                let alarm = Alarm {
                    member: MemberId(member.to_native()),
                    kind,
                };
                if *raised {
                    ClusterChange::AlarmRaised(alarm)
                } else {
                    ClusterChange::AlarmCleared(alarm)
                }
            }
            ArchivedClusterEffect::MemberReplaces { id, old } => ClusterChange::MemberReplaces {
                id: MemberId(id.to_native()),
                old: MemberId(old.to_native()),
            },
            ArchivedClusterEffect::Downgraded { is_enabled } => {
                ClusterChange::Downgraded(*is_enabled)
            }
            ArchivedClusterEffect::MemberLeaves { id } => {
                ClusterChange::MemberLeaves(MemberId(id.to_native()))
            }
            ArchivedClusterEffect::Founding { number } => {
                ClusterChange::Founding(number.to_native())
            }
            ArchivedClusterEffect::Migration(state) => {
                let Ok(state) = rkyv::deserialize::<Migration, Infallible>(state.get());
                ClusterChange::Migration(state)
            }
            ArchivedClusterEffect::TimeoutsOfFlags => ClusterChange::Timeouts(TimeoutPolicy::Flags),
            ArchivedClusterEffect::TimeoutsAuto => ClusterChange::Timeouts(TimeoutPolicy::Auto),
            ArchivedClusterEffect::TimeoutsFixed {
                heartbeat_ms,
                election_ms,
            } => {
                let fixed = FixedTimeouts::new(heartbeat_ms.to_native(), election_ms.to_native())?;
                ClusterChange::Timeouts(TimeoutPolicy::Fixed(fixed))
            }
            ArchivedClusterEffect::Priority { id, priority } => ClusterChange::Priority {
                id: MemberId(id.to_native()),
                priority: priority.to_native(),
            },
            ArchivedClusterEffect::Silence { ms } => ClusterChange::Silence(ms.to_native()),
            ArchivedClusterEffect::RootAuth { index } => {
                ClusterChange::RootAuth(Index(index.to_native()))
            }
            ArchivedClusterEffect::Revisions { root, own, floor } => ClusterChange::Revisions {
                pair: RevisionPair {
                    root: root.to_native(),
                    own: own.to_native(),
                },
                floor: floor.to_native(),
            },
            ArchivedClusterEffect::Auth { change } => {
                ClusterChange::Auth(auth::Change::decode(change).ok_or(EntryError::Auth)?)
            }
            ArchivedClusterEffect::FeatureLevel { level } => {
                let level = FeatureLevel(*level);
                if level > FeatureLevel::NEWEST {
                    return Err(EntryError::FeatureLevel(level));
                }
                ClusterChange::FeatureLevel(level)
            }
        })
    }
}

fn texts_to_bytes(texts: &[String]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.clone().into_bytes()).collect()
}

fn bytes_to_texts(
    texts: &rkyv::vec::ArchivedVec<rkyv::vec::ArchivedVec<u8>>,
) -> Result<Vec<String>, EntryError> {
    texts.iter().map(|bytes| text(bytes)).collect()
}

fn text(bytes: &[u8]) -> Result<String, EntryError> {
    String::from_utf8(bytes.to_vec()).map_err(|_| EntryError::Text)
}
