//! The objects that an archive has, by their names, and the point from which a backup process resumes.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Archive, ArchiveError, Head, Index, Manifest, Name, Result, Span, TreeMark, TreeStep,
    UserChange,
};
use crate::changes::Position;
use crate::changes::snapshot::V2_INDEX_FIRST;

/// Segments that a resuming backup process reads for the fingerprints of their revisions.
const TAIL_COUNT: usize = 4;

#[derive(Default)]
pub(crate) struct Catalog {
    /// All objects but the index.
    pub(super) names: BTreeSet<Name>,
    /// Readable heads by timeline and shard.
    pub(super) heads: BTreeMap<(i64, u32), Position>,
    /// Time of the last successful check of the users that a head has, by timeline.
    pub(super) checks_ms: BTreeMap<i64, i64>,
    /// Last v2 tree that a head names, by timeline.
    pub(super) tree_marks: BTreeMap<i64, TreeMark>,
    /// Inferred from the names if the stored one cannot be read.
    pub(super) index: Index,
    /// Makes the error of an index that is damaged, or that once existed and is missing.
    pub(super) index_fault: Option<fn(Name) -> ArchiveError>,
}

/// End of the newest timeline.
pub(crate) struct Tail {
    pub(crate) timeline: i64,
    /// Newest snapshot of the timeline, and its time.
    pub(crate) manifest: Manifest,
    pub(crate) taken_ms: i64,
    /// Change of the users that this snapshot lacks.
    pub(crate) user_change: Option<UserChange>,
    pub(crate) users_checked_ms: i64,
    pub(crate) positions: Vec<Position>,
    pub(crate) tree: TreeMark,
}

impl Catalog {
    /// Lists the archive, without reading any object.
    pub(super) fn list(archive: &Archive) -> Result<Catalog> {
        let mut catalog = Catalog::default();
        let store = &archive.store;
        store.list(&mut |name, _| catalog.names.extend(Name::parse(name)))?;
        catalog.names.remove(&Name::Index);
        Ok(catalog)
    }

    /// Lists the archive, and reads the heads and the index.
    pub(crate) fn load(archive: &Archive) -> Result<Catalog> {
        let mut catalog = Catalog::list(archive)?;
        let mut is_stale = false;
        // A listing may miss a head that is being replaced.
        let lanes = catalog.names.iter().filter_map(|name| match *name {
            Name::Head { timeline, shard }
            | Name::Segment {
                timeline, shard, ..
            }
            | Name::Part {
                timeline, shard, ..
            } => Some((timeline, shard)),
            Name::Manifest { .. } | Name::Tree { .. } | Name::Index => None,
        });
        for (timeline, shard) in lanes.collect::<BTreeSet<_>>() {
            match archive.read_json::<Head>(Name::Head { timeline, shard }) {
                Ok(head) => {
                    let listed = catalog.spans(timeline, shard).last().map(|span| span.last);
                    is_stale |= Some(head.position.revision) > listed;
                    let listed = catalog.trees(timeline, 0).last().map(|step| step.index);
                    is_stale |= head.tree.index > listed.unwrap_or(V2_INDEX_FIRST);
                    let mark = catalog.tree_marks.entry(timeline).or_default();
                    *mark = head.tree.max(*mark);
                    catalog.heads.insert((timeline, shard), head.position);
                    let checked_ms = catalog.checks_ms.entry(timeline).or_default();
                    *checked_ms = head.users_checked_ms.max(*checked_ms);
                }
                Err(error) if error.is_transient() => return Err(error),
                Err(_) => {}
            }
        }
        catalog.load_index(archive)?;
        let listed = BTreeSet::from_iter(catalog.manifests());
        // A running backup process may have written segments, a head and a snapshot since the listing.
        if is_stale || !catalog.index.snapshots.is_subset(&listed) {
            catalog.names = Catalog::list(archive)?.names;
            // A segment's check of the users counts only with an index from after it. Later snapshots are not listed.
            let snapshots = std::mem::take(&mut catalog.index.snapshots);
            catalog.load_index(archive)?;
            catalog.index.snapshots = snapshots;
        }
        Ok(catalog)
    }

    fn load_index(&mut self, archive: &Archive) -> Result<()> {
        self.index_fault = match archive.read_json(Name::Index) {
            Ok(index) => {
                self.index = index;
                return Ok(());
            }
            Err(error) if error.is_transient() => return Err(error),
            Err(ArchiveError::Missing(_)) => match self.newest_manifest(archive)? {
                Some(Manifest { users: Some(_), .. }) => Some(ArchiveError::Missing),
                _ => None,
            },
            Err(_) => Some(ArchiveError::Damaged),
        };
        self.index = Index::infer(self);
        Ok(())
    }

    /// Returns the newest manifest that can be read.
    fn newest_manifest(&self, archive: &Archive) -> Result<Option<Manifest>> {
        for (timeline, taken_ms) in self.manifests().into_iter().rev() {
            match archive.read_manifest(timeline, taken_ms) {
                Ok(manifest) => return Ok(Some(manifest)),
                Err(error) if error.is_transient() => return Err(error),
                Err(_) => {}
            }
        }
        Ok(None)
    }

    /// Returns the cluster id of the newest timeline, unless the archive has no readable manifest or head.
    pub(crate) fn cluster(&self, archive: &Archive) -> Result<Option<u64>> {
        let manifest = self.newest_manifest(archive)?;
        let root = manifest.iter().flat_map(Manifest::positions).next();
        let position = root.or(self.heads.values().next_back());
        Ok(position.map(|position| position.cluster))
    }

    /// Returns the highest id of any timeline, also of one without a snapshot.
    pub(crate) fn timeline_max(&self) -> i64 {
        let listed = self.names.iter().map(|name| name.timeline());
        let indexed = self.index.snapshots.last().map(|snapshot| snapshot.0);
        listed.chain(indexed).max().unwrap_or_default()
    }

    /// Returns the timeline and the time of each listed manifest, oldest first.
    pub(super) fn manifests(&self) -> Vec<(i64, i64)> {
        let snapshot = |name: &Name| match *name {
            Name::Manifest { timeline, taken_ms } => Some((timeline, taken_ms)),
            _ => None,
        };
        self.names.iter().map_while(snapshot).collect()
    }

    /// Returns the timeline and the time of each snapshot that the archive must have, oldest first.
    pub(super) fn snapshots(&self) -> Vec<(i64, i64)> {
        let mut snapshots = self.index.snapshots.clone();
        snapshots.extend(self.manifests());
        // The newest timeline always needs a snapshot. Otherwise an older one would pass for the newest state.
        let newest = self.timeline_max();
        if newest > snapshots.last().map_or(0, |snapshot| snapshot.0) {
            snapshots.insert((newest, newest));
        }
        Vec::from_iter(snapshots)
    }

    pub(crate) fn index_fault(&self) -> Option<ArchiveError> {
        self.index_fault.map(|fault| fault(Name::Index))
    }

    /// Returns the error of a head that cannot be read. A backup process stores it before any other object of its timeline.
    pub(super) fn head_fault(&self, timeline: i64, shard: u32) -> Option<ArchiveError> {
        let name = Name::Head { timeline, shard };
        let fault = self.require(&[name]).err();
        let fault = fault.unwrap_or(ArchiveError::Damaged(name));
        self.head(timeline, shard).is_none().then_some(fault)
    }

    /// Returns the time up to which a snapshot or the index has every change of the users.
    pub(super) fn users_checked_ms(&self, timeline: i64, manifest: &Manifest) -> i64 {
        let checked_ms = self.checks_ms.get(&timeline).copied();
        let checked_ms = checked_ms.filter(|_| self.index_fault.is_none());
        checked_ms.unwrap_or_default().max(manifest.begun_ms())
    }

    /// Returns the segments of a shard, in the order of their first revisions.
    pub(super) fn spans(&self, timeline: i64, shard: u32) -> impl Iterator<Item = Span> {
        let bound = |number| Name::Segment {
            timeline,
            shard,
            span: Span {
                first: number,
                last: number,
                seen_ms: number,
            },
        };
        let names = self.names.range(bound(0)..bound(i64::MAX));
        names.filter_map(|name| match name {
            Name::Segment { span, .. } => Some(*span),
            _ => None,
        })
    }

    /// Returns the highest revision of a shard in its segments and at these other positions.
    pub(super) fn end<'a>(
        &self,
        timeline: i64,
        shard: u32,
        others: impl IntoIterator<Item = &'a Position>,
    ) -> Option<i64> {
        let stored = self.spans(timeline, shard).map(|span| span.last);
        stored
            .chain(others.into_iter().map(|position| position.revision))
            .max()
    }

    pub(super) fn head(&self, timeline: i64, shard: u32) -> Option<&Position> {
        self.heads.get(&(timeline, shard))
    }

    /// Returns the segments that continue `revision` without a gap, and the gap if later revisions were stored.
    pub(super) fn chain(
        &self,
        timeline: i64,
        shard: u32,
        mut revision: i64,
    ) -> (Vec<Span>, Option<ArchiveError>) {
        let mut chain = Vec::new();
        let mut last_missing = self.head(timeline, shard).map_or(0, |head| head.revision);
        for span in self.spans(timeline, shard) {
            if span.first - 1 > revision {
                last_missing = span.first - 1;
                break;
            }
            if span.last > revision {
                revision = span.last;
                chain.push(span);
            }
        }
        let gap = (last_missing > revision).then(|| ArchiveError::Gap {
            shard,
            first: revision + 1,
            last: last_missing,
        });
        (chain, gap)
    }

    /// Fails if one of these objects is not listed.
    pub(super) fn require(&self, names: &[Name]) -> Result<()> {
        let missing = names.iter().find(|name| !self.names.contains(name));
        missing.map_or(Ok(()), |name| Err(ArchiveError::Missing(*name)))
    }

    /// Returns the end of the newest timeline. Fails if objects are missing from its newest snapshot on.
    pub(crate) fn tail(&self, archive: &Archive) -> Result<Option<Tail>> {
        let Some((timeline, taken_ms)) = self.snapshots().pop() else {
            return Ok(None);
        };
        let manifest = archive.read_manifest(timeline, taken_ms)?;
        self.require(&manifest.all_parts(timeline, taken_ms))?;
        let mut positions = Vec::new();
        for mut position in manifest.positions().cloned() {
            // A new head would hide the loss of the last segments.
            self.head_fault(timeline, position.shard)
                .map_or(Ok(()), Err)?;
            let (chain, gap) = self.chain(timeline, position.shard, position.revision);
            gap.map_or(Ok(()), Err)?;
            for span in &chain[chain.len().saturating_sub(TAIL_COUNT)..] {
                let segment = archive.read_segment(timeline, position.shard, *span)?;
                for revision in &segment.revisions {
                    if revision.number > position.revision {
                        position.advance(revision);
                    }
                }
            }
            if let Some(head) = self.head(timeline, position.shard) {
                position.current_ms = position.current_ms.max(head.current_ms);
                // A snapshot that is compacted at its end has no fingerprints.
                if head.revision == position.revision && position.recent.is_empty() {
                    position.recent.clone_from(&head.recent);
                }
            }
            positions.push(position);
        }
        let last = self.trees(timeline, 0).last().map(TreeStep::mark);
        let saved = TreeMark {
            index: manifest.tree_index(),
            current_ms: manifest.begun_ms(),
        };
        let current_ms = self.tree_until_ms(timeline, saved.max(last.unwrap_or_default()))?;
        // The next tree must name a stored tree or the first snapshot's, which is what the head has.
        let stored = last.max(self.tree_marks.get(&timeline).copied());
        let index = stored.unwrap_or_default().index.max(V2_INDEX_FIRST);
        Ok(Some(Tail {
            timeline,
            tree: TreeMark { index, current_ms },
            user_change: self.index.user_change_after(timeline, &manifest),
            users_checked_ms: self.users_checked_ms(timeline, &manifest),
            manifest,
            taken_ms,
            positions,
        }))
    }
}
