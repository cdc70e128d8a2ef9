//! `kontiki backup --data-dir`: snapshots of a stopped member. They need neither a leader nor a login.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::num::NonZeroU64;
use std::ops::ControlFlow;
use std::path::Path;

use kontiki_datadir::checkpoint::{PacedFile, ScratchFile};
use kontiki_datadir::partial::require_whole;
use kontiki_datadir::private;
use kontiki_engine::base::ShardId;
use kontiki_engine::base::limits::SLICE_STEPS_MAX;
use kontiki_engine::checkpoint::{Origin, Row, TABLE_AUTH, Writer};
use kontiki_engine::keyspace::auth::AuthTable;
use kontiki_engine::keyspace::state::StateWalk;
use kontiki_engine::keyspace::steps::Steps;
use kontiki_engine::shard::held::Held;
use kontiki_engine::shard::replay::Replayed;
use kontiki_etcd::backup::digest::FileDigest;
use kontiki_etcd::backup::export::Archive;

use super::member::{Member, OfflineError};
use super::{Manifest, SavedShard};
use crate::config::Config;

/// Size of one write of a snapshot.
const WRITE_BYTES: usize = 1 << 20;

impl Manifest {
    /// Saves each shard of the stopped member of `config` in the empty `directory`, and returns the list of the files.
    /// The snapshots have all entries of the log: the member may not know that its last ones were committed.
    ///
    /// # Errors
    /// [`OfflineError`]. The caller removes the directory.
    pub fn save_stopped(config: &Config, directory: &Path) -> Result<Manifest, OfflineError> {
        let (mut shards, mut root) = (Vec::new(), Held::default());
        let mut root_auth = None;
        for member in Member::open(config)? {
            let path = Manifest::snapshot_path(directory, member.shard);
            let state = member.replay()?;
            require_whole(state.migration(), state.committed_revision())?;
            if member.shard == ShardId::ROOT {
                root.resume(&state, None);
            }
            let auth = root_auth.get_or_insert_with(|| state.auth().clone());
            let saved = save(&member, state, auth, &path);
            shards.push(SavedShard {
                prefix: member.identity.prefixes.text(member.shard).to_owned(),
                sha256: saved.map_err(|source| OfflineError::Snapshot { path, source })?,
            });
        }
        let history = NonZeroU64::new(root.founding);
        Ok(Manifest { shards, history })
    }
}

/// Writes a durable snapshot by way of a temporary checkpoint. Returns its digest in hexadecimal.
fn save(
    member: &Member,
    state: Replayed,
    root_auth: &AuthTable,
    path: &Path,
) -> io::Result<String> {
    let temporary = path.with_extension("checkpoint");
    let mut checkpoint = private::create_new(&temporary)?;
    fs::remove_file(temporary)?;
    write_checkpoint(member, state, &mut checkpoint)?;
    let size_bytes = checkpoint.metadata()?.len();
    let checkpoint = PacedFile(checkpoint);
    let archive = Archive::open(&checkpoint, size_bytes).map_err(io::Error::other)?;
    let archive = archive.of_shards(member.identity.prefixes.texts(), Some(root_auth));
    let scratch = |size_bytes| ScratchFile::create(&path.with_file_name("."), size_bytes);
    let snapshot = archive.snapshot(&scratch).map_err(io::Error::other)?;

    let (mut file, mut digest, mut written) =
        (private::create_new(path)?, FileDigest::default(), Ok(()));
    let mut unwritten = snapshot.size_bytes();
    let exported = snapshot.write(&mut |ready| {
        if ready.len() < WRITE_BYTES && unwritten > ready.len() as u64 {
            return ControlFlow::Continue(());
        }
        unwritten -= ready.len() as u64;
        digest.update(ready);
        written = file.write_all(ready);
        ready.clear();
        match written {
            Ok(()) => ControlFlow::Continue(()),
            Err(_) => ControlFlow::Break(()),
        }
    });
    written.and(exported.map_err(io::Error::other))?;
    file.write_all(&digest.bytes())?;
    file.sync_all()?;
    Ok(digest.to_string())
}

/// Writes the parts of a checkpoint that a snapshot is made of: keys, leases, users and roles.
fn write_checkpoint(member: &Member, mut state: Replayed, file: &mut File) -> io::Result<()> {
    let auth = state.auth().changes().into_iter().map(|change| Row {
        table: TABLE_AUTH,
        bytes: change.encode(),
    });
    let (rows, term) = (auth.collect::<Vec<_>>(), state.position().term);
    let keyspace = state.keyspace_mut();
    let walk = StateWalk::new(keyspace);
    let origin = Origin {
        cluster: member.identity.cluster,
        shard: member.shard,
        term,
        mark: walk.mark(),
    };
    let mut writer = Writer::new(origin, walk, &rows);
    while !writer.is_done() {
        if let Some(block) = writer.next_block(keyspace, &mut Steps::new(SLICE_STEPS_MAX)) {
            file.write_all(&block.bytes)?;
        }
    }
    Ok(())
}
