//! The objects that an archive has, by their names, and the point from which a follower resumes.

use std::collections::{BTreeMap, BTreeSet};

use super::{Archive, ArchiveError, Name, Result, Span};
use crate::changes::Position;

/// Segments that a resuming follower reads for the fingerprints of their revisions.
const TAIL_COUNT: usize = 4;

#[derive(Default)]
pub(crate) struct Catalog {
    pub(super) names: BTreeSet<Name>,
    /// Heads by timeline and shard. `None` if it is damaged, or if the shard has segments and no head.
    pub(super) heads: BTreeMap<(i64, u32), Option<Position>>,
}

/// End of the newest timeline.
pub(crate) struct Tail {
    pub(crate) timeline: i64,
    /// Time of its newest snapshot.
    pub(crate) taken_ms: i64,
    pub(crate) positions: Vec<Position>,
}

impl Catalog {
    /// Lists the archive, without reading any object.
    pub(super) fn list(archive: &Archive) -> Result<Catalog> {
        let mut catalog = Catalog::default();
        let each = &mut |name: &str| catalog.names.extend(Name::parse(name));
        archive.store.list(each)?;
        Ok(catalog)
    }

    /// Lists the archive, and reads the heads.
    pub(crate) fn load(archive: &Archive) -> Result<Catalog> {
        let mut catalog = Catalog::list(archive)?;
        let mut is_stale = false;
        // A follower stores a head before the first segment.
        let lanes = catalog.names.iter().filter_map(|name| match *name {
            Name::Head { timeline, shard }
            | Name::Segment {
                timeline, shard, ..
            } => Some((timeline, shard)),
            Name::Manifest { .. } | Name::Part { .. } => None,
        });
        for (timeline, shard) in lanes.collect::<BTreeSet<_>>() {
            let head = match archive.read_json::<Position>(Name::Head { timeline, shard }) {
                Err(error) if error.is_transient() => return Err(error),
                head => head.ok(),
            };
            let listed = catalog.spans(timeline, shard).last().map(|span| span.last);
            is_stale |= head.as_ref().map(|head| head.revision) > listed;
            catalog.heads.insert((timeline, shard), head);
        }
        // A running follower may have written segments and a head since the listing.
        if is_stale {
            catalog.names = Catalog::list(archive)?.names;
        }
        Ok(catalog)
    }

    /// Returns the highest id of any timeline, also of one without a snapshot.
    pub(crate) fn timeline_max(&self) -> i64 {
        let timelines = self.names.iter().map(|name| name.timeline());
        timelines.max().unwrap_or_default()
    }

    /// Returns the timeline and the time of each snapshot, oldest first.
    pub(super) fn snapshots(&self) -> Vec<(i64, i64)> {
        let snapshot = |name: &Name| match *name {
            Name::Manifest { timeline, taken_ms } => Some((timeline, taken_ms)),
            _ => None,
        };
        self.names.iter().map_while(snapshot).collect()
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

    pub(super) fn head(&self, timeline: i64, shard: u32) -> Option<&Position> {
        self.heads.get(&(timeline, shard))?.as_ref()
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
        for (mut position, _) in manifest.shards {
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
        Ok(Some(Tail {
            timeline,
            taken_ms,
            positions,
        }))
    }
}
