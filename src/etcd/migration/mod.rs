//! State of a stopped single-member etcd, from its database and its write-ahead log.
//!
//! etcd commits its database only every 100 ms, so after a kill the last acknowledged writes are only in the log. The
//! database names the last entry that it has. Must never guess the outcome of a later entry, and never open a file.
//!
//! ```text
//! member/snap/db -> Database -> backup::import -+-> replay -> FirstState
//! member/wal/*   -> wal::Reader -> Log ---------+
//! ```

mod replay;
pub mod snap;
pub mod v2;
pub mod wal;

use kontiki_engine::base::{Index, MemberId, Term};
use kontiki_engine::checkpoint::CheckpointId;
use kontiki_engine::keyspace::reclaim::pipeline::Pipeline;
use kontiki_engine::shard::FirstState;
use prost::Message as _;

use self::snap::Configuration;
use self::wal::Log;
use crate::api::pb::etcdserverpb::{AlarmMember, AlarmType};
use crate::backup::ReadAt;
use crate::backup::bbolt::{File, FileError};
use crate::backup::import::{ImportError, damaged, import};
use crate::backup::part::Part;

/// etcd's data cannot be converted.
#[derive(Debug, thiserror::Error)]
pub enum MigrationError {
    #[error("{0}. Restore a snapshot into a new directory with `kontiki restore`")]
    Database(#[source] ImportError),
    /// A snapshot would exceed the same limit.
    #[error(transparent)]
    Limit(ImportError),
    #[error(
        "this etcd has {0} members, and only a single member can be imported. Save a snapshot of the running cluster, \
         and run `kontiki restore` for each member"
    )]
    Members(usize),
    #[error(
        "the database belongs to member {database}, but the WAL to member {log}. Check --wal-dir, or import a snapshot \
         with `kontiki restore`"
    )]
    OtherMember { database: MemberId, log: MemberId },
    #[error(
        "etcd has raised a CORRUPT alarm. Restore a snapshot into a new directory with `kontiki restore`"
    )]
    CorruptAlarm,
    /// etcd's `etcdutl` has restored the snapshot of one shard, and no etcd has run on it.
    #[error("{0}. To restore this shard alone, run `kontiki restore` on its snapshot with --shard {shard}", shard = .0.shard)]
    OneShard(Part),
    #[error(
        "etcd was not stopped cleanly, and entry {index} of its WAL is {kind}, which only etcd can apply. Start etcd \
         once, with etcd's own program, wait until it is healthy, write one key if it is older than 3.5, stop \
         it with SIGTERM, and try again"
    )]
    Unapplied { index: u64, kind: &'static str },
}

impl From<ImportError> for MigrationError {
    fn from(error: ImportError) -> MigrationError {
        match error {
            ImportError::TooLarge { .. } | ImportError::TooManyUsers => {
                MigrationError::Limit(error)
            }
            _ => MigrationError::Database(error),
        }
    }
}

impl From<FileError> for MigrationError {
    fn from(error: FileError) -> MigrationError {
        MigrationError::Database(error.into())
    }
}

/// Database of a member.
pub struct Database<'a, R: ?Sized> {
    file: File<'a, R>,
    /// Members that have a record. After a restore, those of the old cluster may be among them.
    members: Vec<MemberId>,
    /// Index of the last entry whose effects the database has: etcd's consistent index.
    pub applied: u64,
    /// False from etcd 3.6 on, which has no v2 API. Only these versions store a storage version.
    pub may_have_v2_keys: bool,
    has_alarm: bool,
}

impl<'a, R: ReadAt + ?Sized> Database<'a, R> {
    /// Opens a database of this size.
    ///
    /// # Errors
    /// [`MigrationError`].
    pub fn open(source: &'a R, size_bytes: u64) -> Result<Database<'a, R>, MigrationError> {
        let file = File::open(source, size_bytes)?;
        if let Some(part) = Part::of(&file)? {
            return Err(MigrationError::OneShard(part));
        }
        let mut members = Vec::new();
        file.bucket("members", &mut |key, _| {
            let id = str::from_utf8(key).ok();
            let id = id.and_then(|id| u64::from_str_radix(id, 16).ok());
            members.push(MemberId(id.ok_or_else(|| damaged("members", key))?));
            Ok::<_, ImportError>(())
        })?;
        let (mut applied, mut may_have_v2_keys) = (0, true);
        file.bucket("meta", &mut |key, value| {
            may_have_v2_keys &= key != b"storageVersion";
            if key == b"consistent_index" {
                applied = u64::from_be_bytes(value.try_into().map_err(|_| damaged("meta", key))?);
            }
            Ok::<_, ImportError>(())
        })?;
        let mut has_alarm = false;
        file.bucket("alarm", &mut |key, _| {
            has_alarm = true;
            let alarm = AlarmMember::decode(key).map_err(|_| damaged("alarm", key))?;
            match alarm.alarm() {
                AlarmType::Corrupt => Err(MigrationError::CorruptAlarm),
                _ => Ok(()),
            }
        })?;
        Ok(Database {
            file,
            members,
            applied,
            may_have_v2_keys,
            has_alarm,
        })
    }

    /// Returns whether the database lists only this member. Otherwise a [`Configuration`] has to decide.
    #[must_use]
    pub fn lists_only(&self, member: MemberId) -> bool {
        self.members == [member]
    }

    /// Returns the state that etcd would have after a start. A single member commits all entries of its log then. With a
    /// `configuration`, the log was read since its index.
    ///
    /// # Errors
    /// [`MigrationError`].
    pub fn convert(
        &self,
        log: &Log,
        configuration: Option<&Configuration>,
        pipeline: fn() -> Pipeline,
    ) -> Result<FirstState, MigrationError> {
        let member = only_member(&self.members, log, configuration)?;
        if log.member != member {
            return Err(MigrationError::OtherMember {
                database: member,
                log: log.member,
            });
        }
        let first = Index(self.applied).max(FirstState::POSITION.index);
        let mut state = import(&self.file, first, 0, pipeline)?;
        for entry in &log.unapplied {
            replay::apply(&mut state, entry, self.has_alarm).map_err(|kind| {
                let index = entry.index;
                MigrationError::Unapplied { index, kind }
            })?;
        }
        Ok(FirstState {
            position: CheckpointId {
                index: state.keyspace.committed_index(),
                // Clients take a lower term for a stale member.
                term: Term(log.term).max(FirstState::POSITION.term),
            },
            keyspace: state.keyspace,
            auth: state.auth,
            downgrade_level: None,
        })
    }
}

/// Returns the single member. The configuration decides, except about the members that later entries name: the records
/// show whether such a change has succeeded.
fn only_member(
    records: &[MemberId],
    log: &Log,
    configuration: Option<&Configuration>,
) -> Result<MemberId, MigrationError> {
    let mut members = records.to_vec();
    if let Some(configuration) = configuration {
        let is_changed = |id: &MemberId| log.changed_members.contains(&id.0);
        members.retain(is_changed);
        let configured = configuration.members.iter().copied().map(MemberId);
        members.extend(configured.filter(|id| !is_changed(id)));
    }
    match members[..] {
        [member] => Ok(member),
        _ => Err(MigrationError::Members(members.len())),
    }
}

#[cfg(test)]
mod tests;
