//! The check that a state is not a partly loaded copy of a migration, before it becomes a backup or another cluster.

use kontiki_engine::shard::event::{Migration, NEVER_WHOLE};

#[derive(Debug, thiserror::Error)]
#[error(
    "this member's data is a partly loaded copy of a migration, at revision {revision} of {whole_from}, so it lacks \
     keys: use the source, or let `kontiki migrate start` complete the copy"
)]
pub struct PartialCopy {
    revision: i64,
    whole_from: i64,
}

/// Fails if `revision` is inside the load of a snapshot. A diverged copy passes: it may have what its source has lost.
pub fn require_whole(migration: Migration, revision: i64) -> Result<(), PartialCopy> {
    let whole_from = migration.whole_from;
    if revision < whole_from && whole_from != NEVER_WHOLE {
        return Err(PartialCopy {
            revision,
            whole_from,
        });
    }
    Ok(())
}
