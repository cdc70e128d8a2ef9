//! A backup process's check that the archive still holds its newest point. Reads an object again only if it has changed.

use std::collections::BTreeMap;

use super::store::Stamp;
use super::{Archive, ArchiveError, Catalog, Index, Manifest, Name, Result};
use crate::changes::Position;

/// Check of one timeline.
pub(crate) struct Check<'a> {
    archive: &'a Archive,
    timeline: i64,
    /// Objects of the newest point that were read, each with the stamp that it had.
    intact: BTreeMap<Name, Stamp>,
}

impl<'a> Check<'a> {
    pub(crate) fn new(archive: &'a Archive, timeline: i64) -> Check<'a> {
        Check {
            archive,
            timeline,
            intact: BTreeMap::new(),
        }
    }

    /// Reads the index and the manifest of a snapshot. Takes two requests.
    pub(crate) fn manifest(&self, taken_ms: i64) -> Result<Manifest> {
        let manifest = self.archive.read_manifest(self.timeline, taken_ms)?;
        let index: Index = self.archive.read_json(Name::Index)?;
        let is_indexed = index.snapshots.contains(&(self.timeline, taken_ms));
        is_indexed
            .then_some(manifest)
            .ok_or(ArchiveError::Damaged(Name::Index))
    }

    /// Lists the archive. Fails unless it has the parts of a snapshot, the segments from there to `ends`, and the
    /// v2 tree with `tree_index`.
    /// Returns these objects with their stamps.
    pub(crate) fn list(
        &self,
        taken_ms: i64,
        manifest: &Manifest,
        ends: &[Position],
        tree_index: u64,
    ) -> Result<BTreeMap<Name, Stamp>> {
        let parts = manifest.all_parts(self.timeline, taken_ms);
        let needs_tree = tree_index > manifest.tree_index();
        let is_needed = |name: &Name| match *name {
            _ if name.timeline() != self.timeline => false,
            Name::Segment { shard, span, .. } => {
                let bounds = manifest.positions().zip(ends).nth(shard as usize);
                bounds.is_some_and(|(start, end)| {
                    span.last > start.revision && span.first <= end.revision
                })
            }
            Name::Tree { step, .. } => needs_tree && step.index == tree_index,
            _ => parts.binary_search(name).is_ok(),
        };
        let mut stamps = BTreeMap::new();
        self.archive.store.list(&mut |name, stamp| {
            let name = Name::parse(name).filter(is_needed);
            stamps.extend(name.map(|name| (name, stamp())));
        })?;
        let head = |end: &Position| ((self.timeline, end.shard), end.clone());
        let catalog = Catalog {
            names: stamps.keys().copied().collect(),
            heads: ends.iter().map(head).collect(),
            ..Catalog::default()
        };
        catalog.require(&parts)?;
        if needs_tree && catalog.trees(self.timeline, 0).next().is_none() {
            return Err(ArchiveError::TreeGap(taken_ms));
        }
        for start in manifest.positions() {
            let (_, gap) = catalog.chain(self.timeline, start.shard, start.revision);
            gap.map_or(Ok(()), Err)?;
        }
        Ok(stamps)
    }

    /// Reads those of the listed objects that are new or have changed.
    pub(crate) fn read(
        &mut self,
        listed: BTreeMap<Name, Stamp>,
        is_cancelled: impl Fn() -> bool,
    ) -> Result<()> {
        self.intact
            .retain(|name, stamp| listed.get(name) == Some(stamp));
        for (name, stamp) in listed.into_iter().take_while(|_| !is_cancelled()) {
            if !self.intact.contains_key(&name) {
                self.archive.read_object(name)?;
                self.intact.insert(name, stamp);
            }
        }
        Ok(())
    }
}
