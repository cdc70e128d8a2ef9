//! The v2 trees of a timeline. The changes of the v2 API are in no segment, so each object has the whole tree.
//!
//! A point needs only the last tree before it. Each name has the index of the tree before, so that a loss shows.

use bytes::Bytes;
use kontiki_engine::keyspace::v2::Item;
use prost::Message;
use serde::{Deserialize, Serialize};

use super::segment::Form;
use super::store::OBJECT_BYTES_MAX;
use super::{Archive, ArchiveError, Catalog, Name, Result, TreeStep, segment};

/// Size of the rows of a tree. Leaves room for their encoding.
pub(crate) const TREE_BYTES_MAX: u64 = OBJECT_BYTES_MAX / 8 * 7;

/// Rows of a tree as a snapshot has them, the root first.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Tree {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub(crate) rows: Vec<Bytes>,
}

/// Index of the last stored tree, and a time at which the source had no later one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct TreeMark {
    pub(crate) index: u64,
    pub(crate) current_ms: i64,
}

impl Tree {
    pub(crate) fn seal(self, name: Name) -> Vec<u8> {
        segment::seal(&name.to_string(), Form::Plain, self.encode_to_vec())
    }
}

impl Archive {
    pub(super) fn read_tree(&self, timeline: i64, step: TreeStep) -> Result<Tree> {
        let name = Name::Tree { timeline, step };
        let is_valid = |tree: &Tree| {
            let mut items = tree.rows.iter().map(|row| Item::from_row(row));
            let root = items.next().flatten();
            root.is_some_and(|root| root.modified == step.index) && items.all(|item| item.is_some())
        };
        let tree = Tree::decode(Bytes::from(self.read(name)?)).ok();
        tree.filter(is_valid).ok_or(ArchiveError::Damaged(name))
    }
}

impl Catalog {
    /// Returns the trees above an index, oldest first.
    pub(super) fn trees(&self, timeline: i64, above: u64) -> impl Iterator<Item = TreeStep> {
        let bound = |timeline, index| Name::Tree {
            timeline,
            step: TreeStep {
                index,
                ..TreeStep::default()
            },
        };
        let first = bound(timeline, above.saturating_add(1));
        let names = self.names.range(first..bound(timeline + 1, 0));
        names.filter_map(|name| match name {
            Name::Tree { step, .. } => Some(*step),
            _ => None,
        })
    }

    /// Returns the last time at which the source is known to have had a tree. Fails if the next tree is lost.
    pub(super) fn tree_until_ms(&self, timeline: i64, tree: TreeMark) -> Result<i64> {
        let head = self.tree_marks.get(&timeline).copied().unwrap_or_default();
        let next = self.trees(timeline, tree.index).next();
        let (stored, until_ms) = next.map_or((head.index, head.current_ms), |next| {
            (next.previous, next.after_ms)
        });
        if stored > tree.index {
            return Err(ArchiveError::TreeGap(tree.current_ms));
        }
        Ok(until_ms.max(tree.current_ms))
    }
}

impl TreeStep {
    pub(super) fn mark(self) -> TreeMark {
        TreeMark {
            index: self.index,
            current_ms: self.seen_ms,
        }
    }
}
