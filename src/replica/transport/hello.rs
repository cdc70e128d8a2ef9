//! Greeting: the first bytes of a connection, and the decision whether it is accepted.
//!
//! The side that connects sends its identity and the member that it looks for. The other side replies with its own
//! identity and the protocol version, or with a refusal. Both messages have a fixed form that no later version changes.
//! Owns that form and the decision, a function of the admission that the shard has set. Must never wait or log.

use std::fmt;

use kontiki_engine::base::checksum::crc32c;
use kontiki_engine::base::{ClusterId, FeatureLevel, HistoryId, Incarnation, MemberId, ShardId};
use kontiki_engine::frame::fields::{put, u16_at, u32_at, u64_at, u128_at};
use kontiki_engine::shard::event::{Admission, Greeting, Rejection};
pub(super) use kontiki_engine::shard::peer_queue::Path;

use crate::transport::wire::PROTOCOL_VERSIONS;

/// Size of both messages.
pub(super) const HELLO_BYTES: usize = 80;
/// Begin of a hello.
pub(super) const HELLO_MAGIC: [u8; 8] = *b"KTKHELLO";
/// Begin of a reply.
const REPLY_MAGIC: [u8; 8] = *b"KTKREPLY";

// The layout. All numbers are little-endian; bytes without a name are zero.

/// 8 bytes: [`HELLO_MAGIC`] or [`REPLY_MAGIC`].
const MAGIC_OFFSET: usize = 0;
/// u8: lowest protocol version of the sender.
const LOWEST_OFFSET: usize = 8;
/// u8: highest protocol version of the sender.
const HIGHEST_OFFSET: usize = 9;
/// u8: in a hello, the [`Path`]; in a reply, the chosen version, or zero for a refusal.
const PATH_OR_CHOSEN_OFFSET: usize = 10;
/// u8: in a reply, the [`Refusal`], or zero.
const REFUSAL_OFFSET: usize = 11;
/// u32: shard.
const SHARD_OFFSET: usize = 12;
/// u64: cluster of the sender.
const CLUSTER_OFFSET: usize = 16;
/// u64: member id of the sender.
const MEMBER_OFFSET: usize = 24;
/// u64: member id of the receiver, as the sender expects it.
const WANTED_OFFSET: usize = 32;
/// u128: incarnation of the sender's data directory.
const INCARNATION_OFFSET: usize = 40;
/// u8: one if the group has agreed on that incarnation, as far as the sender knows.
const COMMITTED_OFFSET: usize = 56;
/// u8: highest feature level that the sender's build knows.
const LEVEL_OFFSET: usize = 57;
/// u16: in a hello, [`Hello::rank`].
const RANK_OFFSET: usize = 58;
/// u64: [`HistoryId::restored_from`] of the sender.
const RESTORED_FROM_OFFSET: usize = 60;
/// u64: [`HistoryId::founding`] of the sender.
const FOUNDING_OFFSET: usize = 68;
/// u32: CRC-32C of the bytes before it.
const CHECKSUM_OFFSET: usize = 76;

const _: () = assert!(CHECKSUM_OFFSET + 4 == HELLO_BYTES);

/// Identity of a member, for one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Own {
    pub(super) cluster: ClusterId,
    pub(super) member: MemberId,
    pub(super) incarnation: Incarnation,
    pub(super) shard: ShardId,
    pub(super) history: HistoryId,
    /// Whether the member knows that its group has agreed on that incarnation.
    pub(super) committed: bool,
    /// Highest feature level that its build knows.
    pub(super) level: FeatureLevel,
    /// Lowest and highest protocol version.
    pub(super) versions: (u8, u8),
}

/// First message of the side that connects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Hello {
    pub(super) from: Own,
    pub(super) wanted: MemberId,
    pub(super) path: Path,
    /// Zero, unless the connection replaces one that the sender still holds. Both sides use the highest rank.
    pub(super) rank: u16,
}

/// Reply to a [`Hello`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Reply {
    pub(super) from: Own,
    /// Protocol version of the connection, or the reason of the refusal.
    pub(super) verdict: Result<u8, Refusal>,
}

/// Reason to refuse a connection. The number 4 is retired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[repr(u8)]
pub(super) enum Refusal {
    /// The peer belongs to another cluster.
    #[error("cluster ID mismatch: it belongs to another cluster")]
    OtherCluster = 1,
    /// The peer looks for another member at this address.
    #[error("another member listens at this address")]
    OtherMember = 2,
    /// Both sides have the same member id. A member may have connected to itself.
    #[error("both sides have the same member id")]
    SameMember = 3,
    /// The member id belongs to another data directory.
    #[error("another data directory belongs to this member id")]
    OtherIncarnation = 5,
    /// This member has no such shard.
    #[error("there is no such shard")]
    OtherShard = 6,
    /// The sides have no protocol version in common.
    #[error("no common peer protocol version")]
    NoCommonVersion = 7,
    /// Too many unknown members are connected.
    #[error("too many connections from unknown members")]
    TooMany = 8,
    /// The peer's build cannot read what the cluster, or this build, writes.
    #[error(
        "its build is too old for this cluster: upgrade it to the version of the other members. From a version before \
         0.5.0, upgrade all members to 0.5.0 first, or save a snapshot, stop all members and start the new version"
    )]
    OldBuild = 9,
    /// The two members have different history ids.
    #[error(
        "the two members have different histories: the cluster was restored or founded anew. Find the member that \
         still has its old data directory, or was restored from another snapshot. Restore it from the same snapshot \
         as the majority, or remove it and add it again with an empty directory"
    )]
    OtherHistory = 10,
    /// Reason of a later version. Never sent.
    #[error("the reason is unknown to this version")]
    Unknown = u8::MAX,
}

impl Refusal {
    const ALL: [Refusal; 9] = [
        Refusal::OtherCluster,
        Refusal::OtherMember,
        Refusal::SameMember,
        Refusal::OtherIncarnation,
        Refusal::OtherShard,
        Refusal::NoCommonVersion,
        Refusal::TooMany,
        Refusal::OldBuild,
        Refusal::OtherHistory,
    ];
}

impl From<Rejection> for Refusal {
    fn from(rejection: Rejection) -> Refusal {
        match rejection {
            Rejection::OtherHistory => Refusal::OtherHistory,
            Rejection::OtherIncarnation => Refusal::OtherIncarnation,
            Rejection::OldBuild => Refusal::OldBuild,
        }
    }
}

/// Error for bytes that are not a hello or a reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum HelloError {
    /// The bytes belong to another protocol.
    #[error("it speaks {0}")]
    Foreign(Foreign),
    /// The checksum does not hold, or a field has no meaning.
    #[error("its handshake message is invalid")]
    Damaged,
}

/// First bytes of something that is no member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Foreign {
    /// HTTP: a client, or a member of etcd.
    Http,
    /// A TLS client.
    Tls,
    /// First bytes of an unknown protocol.
    Bytes(Vec<u8>),
}

impl fmt::Display for Foreign {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Foreign::Http => {
                f.write_str("HTTP: a client that uses the peer port instead of the client port, or an etcd member")
            }
            Foreign::Tls => f.write_str("TLS"),
            Foreign::Bytes(bytes) => write!(f, "an unknown protocol, beginning with {bytes:02x?}"),
        }
    }
}

impl Own {
    pub(super) fn new(
        cluster: ClusterId,
        member: MemberId,
        incarnation: Incarnation,
        shard: ShardId,
        level: FeatureLevel,
    ) -> Own {
        Own {
            cluster,
            member,
            incarnation,
            shard,
            history: HistoryId::default(),
            committed: false,
            level,
            versions: PROTOCOL_VERSIONS,
        }
    }

    /// Returns this identity with what the shard knows by now.
    pub(super) fn as_known(self, admission: &Admission) -> Own {
        Own {
            committed: admission.peer_incarnations.own_committed,
            history: admission.history,
            ..self
        }
    }

    pub(super) fn greeting(&self) -> Greeting {
        Greeting {
            member: self.member,
            history: self.history,
            incarnation: self.incarnation,
            committed: self.committed,
            level: self.level,
        }
    }

    fn write(&self, magic: [u8; 8], wanted: MemberId) -> [u8; HELLO_BYTES] {
        let mut bytes = [0; HELLO_BYTES];
        put(&mut bytes, MAGIC_OFFSET, &magic);
        bytes[LOWEST_OFFSET] = self.versions.0;
        bytes[HIGHEST_OFFSET] = self.versions.1;
        put(&mut bytes, SHARD_OFFSET, &self.shard.0.to_le_bytes());
        put(&mut bytes, CLUSTER_OFFSET, &self.cluster.0.to_le_bytes());
        put(&mut bytes, MEMBER_OFFSET, &self.member.0.to_le_bytes());
        put(&mut bytes, WANTED_OFFSET, &wanted.0.to_le_bytes());
        put(
            &mut bytes,
            INCARNATION_OFFSET,
            &self.incarnation.0.to_le_bytes(),
        );
        bytes[COMMITTED_OFFSET] = u8::from(self.committed);
        bytes[LEVEL_OFFSET] = self.level.0;
        put(
            &mut bytes,
            RESTORED_FROM_OFFSET,
            &self.history.restored_from.to_le_bytes(),
        );
        put(
            &mut bytes,
            FOUNDING_OFFSET,
            &self.history.founding.to_le_bytes(),
        );
        bytes
    }

    fn read(bytes: &[u8; HELLO_BYTES]) -> Own {
        Own {
            cluster: ClusterId(u64_at(bytes, CLUSTER_OFFSET)),
            member: MemberId(u64_at(bytes, MEMBER_OFFSET)),
            incarnation: Incarnation(u128_at(bytes, INCARNATION_OFFSET)),
            shard: ShardId(u32_at(bytes, SHARD_OFFSET)),
            history: HistoryId {
                restored_from: u64_at(bytes, RESTORED_FROM_OFFSET),
                founding: u64_at(bytes, FOUNDING_OFFSET),
            },
            committed: bytes[COMMITTED_OFFSET] == 1,
            level: FeatureLevel(bytes[LEVEL_OFFSET]),
            versions: (bytes[LOWEST_OFFSET], bytes[HIGHEST_OFFSET]),
        }
    }
}

fn sealed(mut bytes: [u8; HELLO_BYTES]) -> [u8; HELLO_BYTES] {
    let checksum = crc32c(&bytes[..CHECKSUM_OFFSET]);
    put(&mut bytes, CHECKSUM_OFFSET, &checksum.to_le_bytes());
    bytes
}

/// Checks whether first bytes can become a message that begins with `magic`.
fn check_start(bytes: &[u8], magic: [u8; 8]) -> Result<(), HelloError> {
    let count = bytes.len().min(magic.len());
    if bytes[..count] == magic[..count] {
        return Ok(());
    }
    const METHODS: [&[u8]; 8] = [
        b"GET ", b"POST", b"PUT ", b"HEAD", b"PRI ", b"DELE", b"OPTI", b"HTTP",
    ];
    Err(HelloError::Foreign(
        if METHODS.iter().any(|method| bytes.starts_with(method)) {
            Foreign::Http
        } else if bytes.starts_with(&[0x16, 0x03]) {
            Foreign::Tls
        } else {
            Foreign::Bytes(bytes[..count].to_vec())
        },
    ))
}

/// Returns the whole message that `bytes` begin with, or `None` while bytes are missing.
fn whole(bytes: &[u8], magic: [u8; 8]) -> Result<Option<&[u8; HELLO_BYTES]>, HelloError> {
    check_start(bytes, magic)?;
    let Some(message) = bytes.first_chunk::<HELLO_BYTES>() else {
        return Ok(None);
    };
    if crc32c(&message[..CHECKSUM_OFFSET]) != u32_at(message, CHECKSUM_OFFSET) {
        return Err(HelloError::Damaged);
    }
    Ok(Some(message))
}

impl Hello {
    pub(super) fn to_bytes(self) -> [u8; HELLO_BYTES] {
        let mut bytes = self.from.write(HELLO_MAGIC, self.wanted);
        bytes[PATH_OR_CHOSEN_OFFSET] = self.path as u8;
        put(&mut bytes, RANK_OFFSET, &self.rank.to_le_bytes());
        sealed(bytes)
    }

    /// Returns the hello that `bytes` begin with, or `None` while bytes are missing.
    pub(super) fn parse(bytes: &[u8]) -> Result<Option<Hello>, HelloError> {
        let Some(bytes) = whole(bytes, HELLO_MAGIC)? else {
            return Ok(None);
        };
        Ok(Some(Hello {
            from: Own::read(bytes),
            wanted: MemberId(u64_at(bytes, WANTED_OFFSET)),
            path: Path::from_byte(bytes[PATH_OR_CHOSEN_OFFSET]).ok_or(HelloError::Damaged)?,
            rank: u16_at(bytes, RANK_OFFSET),
        }))
    }

    /// Returns the protocol version if `own` accepts this connection. Does not check whether the sender is a peer.
    pub(super) fn judge(&self, own: &Own, admission: &Admission) -> Result<u8, Refusal> {
        let from = &self.from;
        if from.cluster != own.cluster {
            return Err(Refusal::OtherCluster);
        }
        if from.member == own.member {
            return Err(Refusal::SameMember);
        }
        if self.wanted != own.member {
            return Err(Refusal::OtherMember);
        }
        if from.shard != own.shard {
            return Err(Refusal::OtherShard);
        }
        admission.judge(&from.greeting())?;
        common_version(own.versions, from.versions).ok_or(Refusal::NoCommonVersion)
    }
}

impl Reply {
    pub(super) fn to_bytes(self, to: MemberId) -> [u8; HELLO_BYTES] {
        let mut bytes = self.from.write(REPLY_MAGIC, to);
        match self.verdict {
            Ok(version) => bytes[PATH_OR_CHOSEN_OFFSET] = version,
            Err(refusal) => bytes[REFUSAL_OFFSET] = refusal as u8,
        }
        sealed(bytes)
    }

    /// Returns the reply that `bytes` begin with, or `None` while bytes are missing.
    pub(super) fn parse(bytes: &[u8]) -> Result<Option<Reply>, HelloError> {
        let Some(bytes) = whole(bytes, REPLY_MAGIC)? else {
            return Ok(None);
        };
        let verdict = match bytes[REFUSAL_OFFSET] {
            0 => Ok(bytes[PATH_OR_CHOSEN_OFFSET]),
            byte => Err(Refusal::ALL
                .into_iter()
                .find(|refusal| *refusal as u8 == byte)
                .unwrap_or(Refusal::Unknown)),
        };
        Ok(Some(Reply {
            from: Own::read(bytes),
            verdict,
        }))
    }

    /// Returns the protocol version if the reply comes from the wanted member.
    pub(super) fn judge(
        &self,
        own: &Own,
        wanted: MemberId,
        admission: &Admission,
    ) -> Result<u8, Refusal> {
        let from = &self.from;
        if from.cluster != own.cluster {
            return Err(Refusal::OtherCluster);
        }
        if from.member == own.member {
            return Err(Refusal::SameMember);
        }
        if from.member != wanted {
            return Err(Refusal::OtherMember);
        }
        let judged = admission.judge(&from.greeting());
        // These rejections come before the peer's reason. A rejection of its incarnation would make this member exit.
        if let Err(own_reason @ (Rejection::OtherHistory | Rejection::OldBuild)) = judged
            && from.shard == own.shard
        {
            return Err(own_reason.into());
        }
        let version = self.verdict?;
        if from.shard != own.shard {
            return Err(Refusal::OtherShard);
        }
        judged?;
        Some(version)
            .filter(|version| (own.versions.0..=own.versions.1).contains(version))
            .ok_or(Refusal::NoCommonVersion)
    }
}

/// Returns the highest version in both ranges.
fn common_version(own: (u8, u8), theirs: (u8, u8)) -> Option<u8> {
    let highest = own.1.min(theirs.1);
    (highest >= own.0.max(theirs.0)).then_some(highest)
}

#[cfg(test)]
mod tests;
