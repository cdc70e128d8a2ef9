//! Brings the copy to the state of a snapshot, from any earlier state of the same history.
//!
//! The copy gets the snapshot's versions above its own revision. If the source has compacted past that revision, the
//! snapshot lacks some deletions. So every key that was not live at the floor is deleted too, in a revision up to the
//! floor, which no client can read. An empty copy is the simplest case of this.

use std::collections::BTreeSet;

use bytes::Bytes;
use kontiki_engine::keyspace::write::copy::Version;
use kontiki_etcd::backup::import::{self, ImportError};
use kontiki_etcd::backup::records::{Record, RecordKey};

use super::target::{Setback, Target, has_many_deletions, mark_incomplete};
use crate::changes::snapshot::Database;
use crate::terminal::failure::Failure;

/// Ranges of stale keys in one batch, unless the revisions are too few for that.
const RANGES_MIN: usize = 128;

impl From<ImportError> for Setback {
    fn from(error: ImportError) -> Setback {
        Failure::error(format!("cannot read the source's snapshot: {error}")).into()
    }
}

struct Load<'a> {
    target: &'a mut Target,
    floor: i64,
    /// Keys that are live at the floor. Empty if the copy has reached it.
    live: BTreeSet<Bytes>,
    /// Ranges with the other keys of the copy, as far as they are not deleted yet.
    stale: Vec<(Bytes, Bytes)>,
}

/// `floor` is the snapshot's compacted revision, and `last` its newest one.
pub(super) fn load(
    target: &mut Target,
    file: &Database<'_>,
    floor: i64,
    last: i64,
) -> Result<(), Setback> {
    let state = target.rewind()?;
    if target.revision < state.whole_from && last < state.whole_from {
        let reason = "the copy has a part of a newer snapshot";
        return Err(Setback::NeedsSnapshot(reason.to_owned()));
    }
    target.source_floor = floor;
    let mut load = Load {
        floor,
        live: BTreeSet::new(),
        stale: Vec::new(),
        target,
    };
    if load.target.revision < floor {
        load.live = live_keys(file, floor)?;
        load.stale = load.target.ranges_without(&load.live)?;
    }
    for (id, lease) in import::leases(file)? {
        load.target
            .add_lease(id.0, lease.grant.ttl_seconds.max(1))?;
    }
    let (mut revision, mut sent) = (Vec::<Version>::new(), Ok(()));
    import::versions(file, floor, &mut |key, record| {
        let is_next = |last: &Version| last.main != key.revision.main;
        if sent.is_ok() && revision.last().is_some_and(is_next) {
            sent = load.add(std::mem::take(&mut revision));
        }
        if sent.is_ok() && key.revision.main > load.target.last() {
            revision.push(version(key, record));
        }
        Ok(())
    })?;
    sent?;
    load.add(revision)?;
    load.bridge(i64::MAX)?;
    load.target.flush()
}

impl Load<'_> {
    /// Adds the snapshot's versions of one revision.
    fn add(&mut self, mut versions: Vec<Version>) -> Result<(), Setback> {
        let Some(main) = versions.first().map(|first| first.main) else {
            return Ok(());
        };
        // A watch from the floor sees its deletions, so they are kept unless they are too many.
        if main < self.floor || main == self.floor && has_many_deletions(&versions) {
            versions.retain(|version| version.create != 0 && self.live.contains(&version.key));
            if main == self.floor {
                mark_incomplete(&mut versions);
            }
        }
        if versions.is_empty() {
            return Ok(());
        }
        self.bridge(main)?;
        self.add_with_deletions(versions)
    }

    /// Adds the revisions before `next` that the snapshot lacks and the copy needs: for stale keys, and the floor itself.
    fn bridge(&mut self, next: i64) -> Result<(), Setback> {
        loop {
            let last = self.target.last();
            let main = if self.stale.is_empty() {
                self.floor
            } else {
                last + 1
            };
            if last >= self.floor || main >= next {
                return Ok(());
            }
            self.add_with_deletions(vec![Version::placeholder(main, 0)])?;
        }
    }

    fn add_with_deletions(&mut self, mut versions: Vec<Version>) -> Result<(), Setback> {
        let main = versions[0].main;
        // The source may have deleted the stale keys in an earlier revision.
        if main == self.floor && !self.stale.is_empty() {
            mark_incomplete(&mut versions);
        }
        self.target.add(versions)?;
        // The copy has this revision if another command has finished the load meanwhile.
        if self.stale.is_empty() || self.target.revision >= main || !self.target.may_end_batch() {
            return Ok(());
        }
        // An entry needs a revision of its own, and there are only those up to the floor.
        let revisions_left = usize::try_from(self.floor - main + 1).unwrap_or(1);
        let count = self.stale.len().div_ceil(revisions_left).max(RANGES_MIN);
        let deleted = self.stale.split_off(self.stale.len().saturating_sub(count));
        self.target.send(deleted, main)
    }
}

fn live_keys(file: &Database<'_>, floor: i64) -> Result<BTreeSet<Bytes>, ImportError> {
    let mut live = BTreeSet::new();
    import::versions(file, floor, &mut |key, record| {
        match (key.revision.main <= floor, key.is_tombstone) {
            (true, true) => drop(live.remove(record.key)),
            (true, false) => drop(live.insert(Bytes::copy_from_slice(record.key))),
            (false, _) => {}
        }
        Ok(())
    })?;
    Ok(live)
}

fn version(key: RecordKey, record: &Record<'_>) -> Version {
    let deletion = Version {
        main: key.revision.main,
        sub: key.revision.sub,
        key: Bytes::copy_from_slice(record.key),
        ..Version::default()
    };
    if key.is_tombstone {
        return deletion;
    }
    Version {
        value: Bytes::copy_from_slice(record.value),
        create: record.create,
        version: record.version,
        lease: record.lease.0,
        ..deletion
    }
}
