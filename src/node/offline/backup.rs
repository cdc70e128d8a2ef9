//! `kontiki backup --data-dir`: snapshots of a stopped member. They need neither a leader nor a login.

use std::io::{self, Write as _};
use std::num::NonZeroU64;
use std::path::Path;
use std::sync::Arc;

use kontiki_datadir::paced_writer::PacedWriter;
use kontiki_datadir::partial::require_whole;
use kontiki_datadir::private;
use kontiki_engine::base::ShardId;
use kontiki_engine::keyspace::Keyspace;
use kontiki_engine::shard::held::Held;
use kontiki_etcd::backup::digest::FileDigest;
use kontiki_etcd::backup::export::{Exporter, Surroundings};
use kontiki_etcd::backup::part::Part;
use kontiki_serve::limits::BACKUP_SORT_BYTES_MIN;

use super::member::{Member, OfflineError};
use super::{Manifest, SavedShard};
use crate::config::Config;

/// Part of the state's size that a snapshot takes for sorting.
const SORT_DIVISOR: u64 = 16;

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
            let mut state = member.replay()?;
            require_whole(state.migration(), state.committed_revision())?;
            if member.shard == ShardId::ROOT {
                root.resume(&state, None);
            }
            let auth = root_auth.get_or_insert_with(|| Arc::new(state.auth().clone()));
            let surroundings = Surroundings {
                term: state.position().term,
                auth: Arc::clone(auth),
                part: Part::new(member.shard, member.identity.prefixes.texts(), true),
            };
            let saved = save(state.keyspace_mut(), surroundings, &path);
            shards.push(SavedShard {
                prefix: member.identity.prefixes.text(member.shard).to_owned(),
                sha256: saved.map_err(|source| OfflineError::Snapshot { path, source })?,
            });
        }
        let history = NonZeroU64::new(root.founding);
        Ok(Manifest { shards, history })
    }
}

/// Writes a durable snapshot. Returns its digest in hexadecimal.
fn save(keyspace: &mut Keyspace, surroundings: Surroundings, path: &Path) -> io::Result<String> {
    let file = private::create_new(path)?;
    let (mut writer, mut digest) = (PacedWriter::new(&file), FileDigest::default());
    let sort_bytes_max = BACKUP_SORT_BYTES_MIN.max(keyspace.stored_bytes() / SORT_DIVISOR);
    Exporter::write_all(keyspace, surroundings, sort_bytes_max, &mut |chunk| {
        digest.update(chunk);
        writer.write_all(chunk)
    })?;
    writer.write_all(&digest.bytes())?;
    file.sync_all()?;
    Ok(digest.to_string())
}
