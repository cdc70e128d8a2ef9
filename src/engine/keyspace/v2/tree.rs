//! The tree as a persistent value: a copy takes constant time, and later changes do not show in it.
//!
//! A path is empty for the root. Every other path has a slash before each of its names, and none at its end.

use std::ops::Bound;

use bytes::Bytes;
use rkyv::{Archive, Deserialize, Serialize};
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

use crate::base::limits::{V2_DEPTH_MAX, V2_PATH_BYTES_MAX};

/// Memory of a node beside its path and value.
pub const NODE_OVERHEAD_BYTES: u64 = 384;

/// File or directory, without the directory's content. Its archive is part of the log, of checkpoints and of snapshots.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug), compare(PartialEq))]
pub struct Item {
    pub path: Bytes,
    /// `None` for a directory.
    pub value: Option<Bytes>,
    pub created: u64,
    pub modified: u64,
    /// Time of expiry, in nanoseconds since the Unix epoch.
    pub deadline: Option<u64>,
}

impl Item {
    pub fn is_directory(&self) -> bool {
        self.value.is_none()
    }

    /// Returns the accounted memory.
    pub fn size_bytes(&self) -> u64 {
        let value_bytes = self.value.as_ref().map_or(0, Bytes::len);
        NODE_OVERHEAD_BYTES + (self.path.len() + value_bytes) as u64
    }
}

/// Item with everything below it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    pub item: Item,
    /// By path.
    children: RedBlackTreeMapSync<Bytes, Node>,
    /// Earliest deadline in the subtree of each child that has one, with the child's path.
    deadlines: RedBlackTreeSetSync<(u64, Bytes)>,
    content_bytes: u64,
}

impl From<Item> for Node {
    fn from(item: Item) -> Node {
        Node {
            item,
            ..Node::default()
        }
    }
}

impl Node {
    /// Returns the accounted memory of all descendants.
    pub fn content_bytes(&self) -> u64 {
        self.content_bytes
    }

    /// Returns the node at `path`. If there is none, the error has its deepest ancestor.
    pub fn find(&self, path: &[u8]) -> Result<&Node, &Node> {
        let mut node = self;
        while node.item.path.len() < path.len() {
            let child = &path[..node.child_end(path)];
            node = node.children.get(child).ok_or(node)?;
        }
        Ok(node)
    }

    /// Returns the length of the path of the child that leads to `path`.
    pub(super) fn child_end(&self, path: &[u8]) -> usize {
        let name = self.item.path.len() + 1;
        let slash = path[name..].iter().position(|byte| *byte == b'/');
        slash.map_or(path.len(), |length| name + length)
    }

    /// Returns the earliest deadline of this node and its descendants.
    pub(super) fn earliest_deadline(&self) -> Option<u64> {
        let below = self.deadlines.first().map(|(deadline, _)| *deadline);
        below.into_iter().chain(self.item.deadline).min()
    }

    /// Returns the item with the earliest deadline, if that is not after `now`.
    pub(super) fn expired(&self, now: u64) -> Option<&Item> {
        let earliest = self.earliest_deadline().filter(|at| *at <= now)?;
        let mut node = self;
        while node.item.deadline != Some(earliest) {
            node = node.children.get(&node.deadlines.first()?.1)?;
        }
        Some(&node.item)
    }

    /// Sets the descendant at a valid `path`, or removes it. Returns the node that was there. Missing directories get
    /// `index`.
    pub(super) fn replace(&mut self, path: &Bytes, index: u64, new: Option<Node>) -> Option<Node> {
        let child_path = path.slice(..self.child_end(path));
        if child_path.len() == path.len() {
            return self.replace_child(path, new);
        }
        let mut child = match self.children.get(&child_path) {
            Some(child) if child.item.is_directory() => child.clone(),
            _ if new.is_none() => return None,
            _ => Node::from(Item {
                path: child_path.clone(),
                created: index,
                modified: index,
                ..Item::default()
            }),
        };
        let old = child.replace(path, index, new);
        self.replace_child(&child_path, Some(child));
        old
    }

    fn replace_child(&mut self, path: &Bytes, new: Option<Node>) -> Option<Node> {
        let old = self.children.get(path).cloned();
        let size = |node: &Node| node.item.size_bytes() + node.content_bytes;
        self.content_bytes += new.as_ref().map_or(0, size);
        self.content_bytes -= old.as_ref().map_or(0, size);
        let [before, after] = [&old, &new].map(|node| node.as_ref()?.earliest_deadline());
        if before != after {
            if let Some(deadline) = before {
                self.deadlines.remove_mut(&(deadline, path.clone()));
            }
            if let (Some(deadline), Some(new)) = (after, &new) {
                self.deadlines.insert_mut((deadline, new.item.path.clone()));
            }
        }
        match new {
            Some(new) => self.children.insert_mut(new.item.path.clone(), new),
            None => drop(self.children.remove_mut(path)),
        }
        old
    }

    /// Removes and returns a child.
    pub(super) fn pop_child(&mut self) -> Option<Node> {
        let path = self.children.first()?.0.clone();
        self.replace_child(&path, None)
    }

    /// Returns this item and those below it, each directory before its content, and siblings in the order of their names.
    pub fn walk(self, scope: Scope) -> Walk {
        Walk {
            first: Some(self),
            open: Vec::new(),
            scope,
        }
    }
}

/// Descendants that a [`Walk`] returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Children that are not hidden.
    Children,
    /// Descendants that are neither hidden nor below a hidden directory.
    Visible,
    All,
}

/// Iterator over items, each with its depth below the first. It owns a copy of the tree.
#[derive(Clone, Debug)]
pub struct Walk {
    first: Option<Node>,
    /// Directories on the way to the last item, each with the bound of its next child.
    open: Vec<(Node, Bound<Bytes>)>,
    scope: Scope,
}

impl Walk {
    fn next_node(&mut self) -> Option<Node> {
        loop {
            let (directory, from) = self.open.last_mut()?;
            let rest = (from.clone(), Bound::Unbounded);
            let next = directory.children.range::<Bytes, _>(rest).next();
            let Some(child) = next.map(|(_, child)| child.clone()) else {
                self.open.pop();
                continue;
            };
            let name = &child.item.path[directory.item.path.len()..];
            if self.scope != Scope::All && name.starts_with(b"/_") {
                // The byte after the underscore.
                *from = Bound::Included([&directory.item.path[..], b"/`"].concat().into());
                continue;
            }
            *from = Bound::Excluded(child.item.path.clone());
            if self.scope == Scope::All {
                // A checkpoint may hold the last copy of a removed directory. This frees it item by item.
                directory.children.remove_mut(&child.item.path);
            }
            return Some(child);
        }
    }
}

impl Iterator for Walk {
    type Item = (usize, Item);

    fn next(&mut self) -> Option<(usize, Item)> {
        let node = self.first.take().or_else(|| self.next_node())?;
        let (depth, item) = (self.open.len(), node.item.clone());
        if item.is_directory() && (depth == 0 || self.scope != Scope::Children) {
            self.open.push((node, Bound::Unbounded));
        }
        Some((depth, item))
    }
}

/// Returns whether `path` has the form of a path, and is within the limits.
pub fn is_valid_path(path: &[u8]) -> bool {
    let mut names = path.split(|byte| *byte == b'/');
    path.len() <= V2_PATH_BYTES_MAX
        && names.next().is_some_and(<[u8]>::is_empty)
        && names.clone().count() <= V2_DEPTH_MAX
        && names.all(|name| !name.is_empty())
}

/// Returns the begin and the end of the interval of paths below `path`.
pub fn descendants(path: &[u8]) -> [Vec<u8>; 2] {
    [b"/", b"0"].map(|byte| [path, byte].concat())
}
