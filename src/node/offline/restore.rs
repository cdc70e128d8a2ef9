//! `kontiki restore`: the data directory of a new member, from a snapshot.
//!
//! The directory begins with a checkpoint that no log leads to, as if another member had sent it. All members of a new
//! cluster make the same checkpoint of the same file. Import, salvage and `--force-new-cluster` write theirs here
//! too. Each checkpoint is read back as a start reads it. The identity is stored last, so a directory that is not
//! complete is never started.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use kontiki_engine::base::limits::MIB;
use kontiki_engine::base::{ClusterId, ShardId};
use kontiki_engine::checkpoint::CheckpointId;
use kontiki_engine::keyspace::Keyspace;
use kontiki_engine::keyspace::auth::AuthTable;
use kontiki_engine::keyspace::reclaim::pipeline::Pipeline;
pub(super) use kontiki_engine::shard::FirstState;
use kontiki_engine::shard::Prefixes;
use kontiki_engine::shard::event::Member;
use kontiki_engine::shard::held::Held;
use kontiki_engine::shard::replay::Replayed;
use kontiki_etcd::backup::ReadAt;
use kontiki_etcd::backup::auth;
use kontiki_etcd::backup::bbolt;
use kontiki_etcd::backup::check::check;
use kontiki_etcd::backup::digest::FileDigest;
use kontiki_etcd::backup::import::{ImportError, import};
use kontiki_etcd::backup::part::Part;
use kontiki_runtime::io::pool::Pool;

use super::lost_users;
use super::manifest::{self, Manifest};
use super::origin::{Origin, Stored};
use crate::config::{Founding, texts};
use kontiki_datadir::checkpoint::{PacedFile, load_newest, store_received};
use kontiki_datadir::directory::{DataDirectory, DirectoryError, explain};
use kontiki_datadir::identity::Identity;
use kontiki_host::permission;

/// Directory inside a new data directory, from which the point of an archive is restored.
pub const POINT_DIRECTORY: &str = "restoring.point";
pub(super) const FIRST: CheckpointId = FirstState::POSITION;
/// Bytes of the digest behind the pages.
const DIGEST_BYTES: u64 = 32;
/// Pages are multiples of this. So the remainder of the size says whether there is a digest.
const SECTOR_BYTES: u64 = 512;

/// Snapshot, and the new member that starts from it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreCommand {
    /// Snapshot file, or directory of a backup.
    pub file: PathBuf,
    /// Shard in the file, which becomes the only one of the new cluster. A file that lacks other shards needs it.
    pub shard: Option<ShardId>,
    pub data_dir: PathBuf,
    /// Directory of the log; `None`: inside `data_dir`.
    pub wal_dir: Option<PathBuf>,
    pub name: String,
    pub founding: Founding,
    /// Whether the digest at the end of the file is verified.
    pub checks_digest: bool,
    /// Amount added to the revision of the snapshot. If it is not zero, all earlier history is compacted.
    pub bump_revision: i64,
}

/// A snapshot was not restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("{}: cannot read the snapshot: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error(
        "{}: the file has no checksum at its end: it is truncated, or was not saved by `etcdctl snapshot save`. If it \
         is a copy of member/snap/db, add --skip-hash-check",
        path.display()
    )]
    NoDigest { path: PathBuf },
    #[error("{}: the snapshot is damaged: checksum mismatch; use another copy", path.display())]
    WrongDigest { path: PathBuf },
    #[error("{}: this is not the snapshot that the manifest beside it lists", path.display())]
    NotListed { path: PathBuf },
    #[error(
        "{}: {part}. To restore this shard alone, run `kontiki restore` with --shard {}",
        path.display(),
        part.shard
    )]
    OneShard { path: PathBuf, part: Part },
    #[error(
        "{}: --shard is for the snapshot file of one shard: name that file, or remove the flag to restore all shards",
        path.display()
    )]
    ShardOfBackup { path: PathBuf },
    #[error("{}: {source}", path.display())]
    Content { path: PathBuf, source: ImportError },
    #[error("{}: the directory is not empty: choose a new one", path.display())]
    NotEmpty { path: PathBuf },
    #[error("{}: cannot write the state: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error(
        "{}: a member could not start on the state that was written: {reason}. The source is unchanged. Check the disk, \
         and the limits in docs/reference/limits.md",
        path.display()
    )]
    ReadBack { path: PathBuf, reason: String },
    #[error(transparent)]
    Directory(#[from] DirectoryError),
}

/// Makes the data directory of a member. Returns a line about it.
///
/// # Errors
/// [`RestoreError`]. What was written until then is not started by any member.
pub fn restore(command: &RestoreCommand) -> Result<String, RestoreError> {
    let directories = [Some(&command.data_dir), command.wal_dir.as_ref()];
    for path in directories.into_iter().flatten() {
        let has_only_the_point = command.file == path.join(POINT_DIRECTORY)
            && path.read_dir().is_ok_and(|entries| entries.count() == 1);
        if !has_only_the_point {
            refuse_content(path)?;
        }
    }
    let (source, shard) = (&command.file, command.shard);
    let (mut states, prefixes) =
        read_snapshots(source, shard, command.checks_digest, |database| {
            let imported = import(database, FIRST.index, command.bump_revision, pipeline)?;
            let state = FirstState {
                keyspace: imported.keyspace,
                auth: imported.auth,
                position: FIRST,
                downgrade_level: None,
            };
            Ok((
                state,
                Part::of(database)?.is_some_and(|part| part.has_root_auth),
            ))
        })?;
    let mut login = "";
    if let [(state, false)] = &mut states[..]
        && shard.is_some_and(|shard| shard != ShardId::ROOT)
        && state.auth == AuthTable::default()
    {
        state.auth = lost_users::locked();
        login = "the snapshot lacks the users and roles that protected its keys, so authentication is on, and root has \
                 no password yet: start the members with --root-password-file\n";
    }
    // The snapshots are of different moments. A later one may have keys that earlier users would leave unprotected.
    let (mut states, has_root_auth): (Vec<_>, Vec<_>) = states.into_iter().unzip();
    for (place, has_root_auth) in has_root_auth.into_iter().enumerate() {
        if has_root_auth && auth::version(&states[place].auth) > auth::version(&states[0].auth) {
            states[0].auth = std::mem::take(&mut states[place].auth);
        }
    }
    let revision = states[0].keyspace.committed_revision();
    let directory =
        DataDirectory::open(&command.data_dir)?.with_wal_dir(command.wal_dir.as_deref())?;
    let identity = NewMember {
        name: &command.name,
        founding: command.founding.clone(),
        prefixes,
    }
    .make(&directory, states)?;
    Ok(format!(
        "restored revision {revision} into {}, for member {} of cluster {}\n{login}",
        command.data_dir.display(),
        identity.member,
        identity.cluster
    ))
}

/// Returns a pipeline that packs on all CPUs.
pub(super) fn pipeline() -> Pipeline {
    static WORKERS: Pool = Pool::new("workers");
    Pipeline::new(|batch| {
        let (sender, receiver) = crossbeam::channel::bounded(1);
        WORKERS.spawn(move || sender.send(batch.run()).is_ok());
        Box::new(move || receiver.recv().expect("a panic ends the process"))
    })
}

/// Reads a new backup as [`restore`] does, but builds no keyspace.
///
/// # Errors
/// [`RestoreError`].
pub fn check_backup(backup: &Path) -> Result<(), RestoreError> {
    read_snapshots(backup, None, true, |database| check(database).map(drop)).map(drop)
}

/// Verifies the digest at the end of a snapshot. A file of whole pages passes: a copy of etcd's `member/snap/db` has none.
///
/// # Errors
/// [`RestoreError`].
pub fn check_saved_digest(file: &PacedFile, path: &Path) -> Result<(), RestoreError> {
    let size_bytes = file.0.metadata().map_err(unreadable(path))?.len();
    match size_bytes % SECTOR_BYTES {
        0 => Ok(()),
        DIGEST_BYTES => check_digest(file, size_bytes - DIGEST_BYTES, path, None),
        _ => Err(RestoreError::WrongDigest { path: path.into() }),
    }
}

/// Calls `read` for a snapshot file, or for each snapshot in the directory of a backup. Fails if a shard is missing,
/// unless `shard` names the one in the file.
fn read_snapshots<T>(
    source: &Path,
    shard: Option<ShardId>,
    checks_digest: bool,
    read: impl Fn(&bbolt::File<'_, PacedFile>) -> Result<T, ImportError>,
) -> Result<(Vec<T>, Prefixes), RestoreError> {
    let read = |database: &bbolt::File<'_, PacedFile>| Ok((read(database)?, Part::of(database)?));
    let path = source.to_owned();
    if !source.is_dir() {
        return match read_snapshot(&path, None, checks_digest, read)? {
            (_, Some(part)) if Some(part.shard) != shard => {
                Err(RestoreError::OneShard { path, part })
            }
            (state, _) => Ok((vec![state], Prefixes::default())),
        };
    }
    if shard.is_some() {
        return Err(RestoreError::ShardOfBackup { path });
    }
    let path = source.join(manifest::FILE);
    let (manifest, prefixes) = Manifest::load(source).map_err(unreadable(&path))?;
    let states = prefixes
        .shards()
        .zip(manifest.shards)
        .map(|(shard, saved)| {
            let path = Manifest::snapshot_path(source, shard);
            match read_snapshot(&path, Some(&saved.sha256), checks_digest, read)? {
                // The manifest has no checksum, and a wrong prefix would hide the keys of its shard.
                (_, Some(part)) if !part.is_shard_of(shard, prefixes.texts()) => {
                    Err(RestoreError::NotListed { path })
                }
                (state, _) => Ok(state),
            }
        });
    Ok((states.collect::<Result<_, _>>()?, prefixes))
}

/// `listed` is the digest that a manifest has for the file.
fn read_snapshot<T>(
    path: &PathBuf,
    listed: Option<&str>,
    checks_digest: bool,
    read: impl Fn(&bbolt::File<'_, PacedFile>) -> Result<T, ImportError>,
) -> Result<T, RestoreError> {
    let file = File::open(path).map_err(unreadable(path))?;
    let size_bytes = file.metadata().map_err(unreadable(path))?.len();
    let file = PacedFile(file);
    let has_digest = size_bytes % SECTOR_BYTES == DIGEST_BYTES;
    if checks_digest && !has_digest {
        return Err(RestoreError::NoDigest { path: path.clone() });
    }
    let content_bytes = size_bytes - if has_digest { DIGEST_BYTES } else { 0 };
    let (checked, content) = std::thread::scope(|scope| {
        let checking =
            checks_digest.then(|| scope.spawn(|| check_digest(&file, content_bytes, path, listed)));
        let database = bbolt::File::open(&file, content_bytes).map_err(ImportError::from);
        let content = database.and_then(|database| read(&database));
        let checked = checking.map(|thread| thread.join().expect("the check does not panic"));
        (checked, content)
    });
    // A wrong digest explains any other error.
    checked.transpose()?;
    content.map_err(|source| RestoreError::Content {
        path: path.clone(),
        source,
    })
}

fn unreadable(path: &Path) -> impl Fn(io::Error) -> RestoreError {
    |source| RestoreError::Read {
        path: path.to_owned(),
        source: permission::explain(path, source),
    }
}

/// First member of a new cluster that begins with a state.
pub(super) struct NewMember<'a> {
    pub(super) name: &'a str,
    pub(super) founding: Founding,
    pub(super) prefixes: Prefixes,
}

impl NewMember<'_> {
    /// Fills a directory that has no member.
    pub(super) fn make(
        self,
        directory: &DataDirectory,
        mut states: Vec<FirstState>,
    ) -> Result<Identity, RestoreError> {
        // The states are of different moments. Without its lease, a key would be deleted before its client could renew that.
        let (root, others) = states.split_first_mut().expect("there is a root shard");
        for other in others {
            root.keyspace.restore_leases_of(&mut other.keyspace);
            // A prefix shard asks the root shard for its users and roles. A stored copy would become outdated.
            other.auth = AuthTable::default();
        }
        let restored_from = FirstState::restored_from(&states);
        let shards = self.prefixes.shards().zip(states);
        let stored = shards.map(|(shard, state)| self.store(directory, shard, state));
        let stored = stored.collect::<Result<Vec<_>, _>>()?;
        let origin = Origin {
            restored_from,
            ..Origin::bootstrap(self.founding, self.prefixes)
        };
        Ok(origin.create(self.name, directory, &stored)?)
    }

    fn store(
        &self,
        directory: &DataDirectory,
        shard: ShardId,
        mut state: FirstState,
    ) -> Result<Stored, RestoreError> {
        if !self.prefixes.is_empty() {
            state.keyspace.share_leases();
        }
        let checkpoints = directory.checkpoint_directory(shard)?;
        let members = self.founding.members.iter().map(|member| Member {
            id: member.id,
            peer_urls: texts(&member.peer_urls),
            ..Member::default()
        });
        let cluster = self.prefixes.cluster_id(self.founding.cluster_id);
        let index = state.position.index;
        let written = Summary::of(&state.keyspace, &state.auth);
        let blocks = state.checkpoint((cluster, shard), members);
        store_received(&checkpoints, index, blocks).map_err(|source| RestoreError::Write {
            path: checkpoints.clone(),
            source,
        })?;
        read_back(&checkpoints, (cluster, shard), &written).map_err(|reason| {
            RestoreError::ReadBack {
                path: checkpoints,
                reason,
            }
        })
    }
}

/// Figures of a state that must be the same after it is read back.
#[derive(Debug, PartialEq, Eq)]
struct Summary {
    revisions: [i64; 2],
    lease_count: usize,
    has_auth: bool,
    users_and_roles: [usize; 2],
}

impl Summary {
    fn of(keyspace: &Keyspace, auth: &AuthTable) -> Summary {
        Summary {
            revisions: [keyspace.compacted_revision(), keyspace.committed_revision()],
            lease_count: keyspace.lease_count(),
            has_auth: auth.is_enabled(),
            users_and_roles: [auth.users().len(), auth.roles().len()],
        }
    }
}

/// Loads the checkpoint from the disk, as a start does. The error is the reason why a start would not serve `written`.
fn read_back(
    checkpoints: &Path,
    (cluster, shard): (ClusterId, ShardId),
    written: &Summary,
) -> Result<Stored, String> {
    let loaded = load_newest(checkpoints, cluster, shard, &Held::default());
    let loaded = loaded.map_err(|error| error.to_string())?;
    if let Some(file) = loaded.unusable.first() {
        return Err(file.source.to_string());
    }
    let restored = loaded.restored.ok_or("the checkpoint is missing")?;
    let has_large_values = restored.has_large_values;
    let replayed = Replayed::from_checkpoint(restored, loaded.source);
    let mut replayed = replayed.map_err(|error| error.to_string())?;
    let keyspace = std::mem::take(replayed.keyspace_mut());
    let found = Summary::of(&keyspace, replayed.auth());
    if found != *written {
        return Err(format!("it has {found:?} instead of {written:?}"));
    }
    Ok(Stored {
        held: loaded.held.expect("the rows of the checkpoint are known"),
        has_large_values,
        level: replayed.feature_level(),
    })
}

pub(super) fn refuse_content(path: &Path) -> Result<(), RestoreError> {
    let is_empty = match path.join(".").read_dir() {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) => match error.kind() {
            // A file in its place is reported when the directory is opened.
            io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => true,
            _ => return Err(explain(path, "list the directory", error).into()),
        },
    };
    if is_empty {
        return Ok(());
    }
    let path = path.to_path_buf();
    Err(RestoreError::NotEmpty { path })
}

/// Checks the digest that follows the content.
fn check_digest(
    file: &PacedFile,
    content_bytes: u64,
    path: &Path,
    listed: Option<&str>,
) -> Result<(), RestoreError> {
    let path = path.to_owned();
    let mut digest = FileDigest::default();
    let mut buffer = vec![0; MIB as usize];
    let mut offset = 0;
    let read = |offset: u64, into: &mut [u8]| {
        let read = ReadAt::read_at(file, offset, into);
        read.map_err(|source| RestoreError::Read {
            path: path.clone(),
            source,
        })
    };
    while offset < content_bytes {
        let length = (content_bytes - offset).min(MIB) as usize;
        read(offset, &mut buffer[..length])?;
        digest.update(&buffer[..length]);
        offset += length as u64;
    }
    let mut expected = [0; DIGEST_BYTES as usize];
    read(offset, &mut expected)?;
    if digest.bytes() != expected {
        return Err(RestoreError::WrongDigest { path });
    }
    if listed.is_some_and(|listed| listed != digest.to_string()) {
        return Err(RestoreError::NotListed { path });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a directory that cannot be listed does not pass for an empty one.
    #[test]
    fn unreadable_is_not_empty() {
        let root = tempfile::tempdir().expect("a directory");
        let path = root.path().join("data");
        refuse_content(&path).expect("absent");
        std::os::unix::fs::symlink(&path, &path).expect("a loop");
        assert!(refuse_content(&path).is_err());
    }
}
