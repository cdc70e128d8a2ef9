//! The store of etcd's v2 API: a tree of files and directories with an index of its own. It changes no revision.
//!
//! The tree is a persistent value. So the head, the committed state, a checkpoint and each listing have their own copy,
//! and no request walks the tree on the shard's time. An empty store adds nothing to the log or to a checkpoint.
//!
//! ```text
//! Write --evaluate--> Change --entry--> apply: a new tree and an Event --commit--> readers, history
//! ```

mod history;
mod plans;
#[cfg(test)]
mod tests;
mod tree;
mod write;

use std::collections::VecDeque;

use bytes::Bytes;
use rkyv::rancor::Error as Failure;
use rkyv::{Archive, Deserialize, Serialize};

pub use self::history::Event;
use self::history::History;
pub use self::tree::{Item, NODE_OVERHEAD_BYTES, Node, Scope, Walk, descendants, is_valid_path};
pub use self::write::{Action, ArchivedChange, Change, Verb, Write};
use super::revision::View;
use super::steps::Steps;
use crate::base::Index;
use crate::base::limits::{V2_HISTORY_EVENTS_MAX, V2_HISTORY_EVENTS_SHOWN, V2_PIECE_BYTES};
use crate::frame;

/// Index of a store without changes. Clients take zero for no index.
pub const FIRST_INDEX: u64 = 1;
/// Highest index that a store may be given. It leaves room to count on.
const INDEX_MAX: u64 = u64::MAX / 4;
/// Steps to copy one level of the tree.
const LEVEL_STEPS: usize = 8;
/// Events of the history that are compared with a path in one step.
const EVENTS_PER_STEP: usize = 16;

/// Read of the committed store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Read {
    pub path: Bytes,
    pub is_recursive: bool,
    pub kind: ReadKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadKind {
    /// The node, as this member has it.
    Local,
    /// The node, linearizable.
    Quorum,
    /// Events from an index on, or from now on. The response comes at once.
    BeginWait(Option<u64>),
    /// Events from an index on. Without any, the response is held back for a while.
    Wait(u64),
}

/// Response to a [`Read`] or a [`Write`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    /// Index of the store after the request.
    pub index: u64,
    /// Index of the log at that time.
    pub log_index: u64,
    pub outcome: Result<Found, Error>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    Node(Node),
    Changed(Event),
    /// All matching events below the index `next`.
    Events {
        events: Vec<Event>,
        next: u64,
    },
}

/// Error that depends on the state. Bytes are paths.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum Error {
    NotFound(Bytes),
    /// The compares that failed, each with the wanted and the actual side.
    CompareFailed {
        values: Option<(Bytes, Bytes)>,
        indexes: Option<(u64, u64)>,
    },
    NotFile(Bytes),
    NotDirectory(Bytes),
    Exists(Bytes),
    RootIsReadOnly,
    NotEmpty(Bytes),
    /// The history begins after the index that was asked for.
    Outdated {
        oldest: u64,
        asked: u64,
    },
}

/// Applied entry that is not committed.
#[derive(Debug)]
struct Pending {
    index: Index,
    root: Node,
    event: Event,
    /// Removed directory, to be freed in slices.
    removed: Option<Node>,
}

/// The tree at the head and at the watermark. The `modified` of a root is the index of its store.
#[derive(Debug)]
pub struct Store {
    committed: Node,
    pending: VecDeque<Pending>,
    history: History,
    garbage: Vec<Node>,
}

impl Default for Store {
    fn default() -> Store {
        Store {
            committed: Node::from(Item {
                modified: FIRST_INDEX,
                ..Item::default()
            }),
            pending: VecDeque::new(),
            history: History::default(),
            garbage: Vec::new(),
        }
    }
}

impl Store {
    pub fn root(&self, view: View) -> &Node {
        match (view, self.pending.back()) {
            (View::Head, Some(newest)) => &newest.root,
            _ => &self.committed,
        }
    }

    pub fn index(&self, view: View) -> u64 {
        self.root(view).item.modified
    }

    /// Returns the earliest deadline at the head.
    pub fn earliest_deadline(&self) -> Option<u64> {
        self.root(View::Head).earliest_deadline()
    }

    /// Returns the committed events from an index on. `None` if some are missing.
    pub fn events(&self, from: u64) -> Option<impl Iterator<Item = &Event>> {
        self.history.since(from, V2_HISTORY_EVENTS_MAX).ok()
    }

    pub(super) fn read(&self, read: &Read, steps: &mut Steps) -> Result<Found, Error> {
        let now = self.index(View::Committed).saturating_add(1);
        let (from, count) = match read.kind {
            ReadKind::Local | ReadKind::Quorum => {
                return get(&self.committed, &read.path).cloned().map(Found::Node);
            }
            ReadKind::BeginWait(from) => (from.unwrap_or(now), V2_HISTORY_EVENTS_SHOWN),
            ReadKind::Wait(from) => (from, V2_HISTORY_EVENTS_MAX),
        };
        let outdated = |oldest| Error::Outdated {
            oldest,
            asked: from,
        };
        let (mut events, mut next, mut size_bytes) = (Vec::new(), now.max(from), 0);
        for (number, event) in self
            .history
            .since(from, count)
            .map_err(outdated)?
            .enumerate()
        {
            if size_bytes >= V2_PIECE_BYTES {
                next = event.index();
                break;
            }
            if number % EVENTS_PER_STEP == 0 {
                steps.take();
            }
            if event.matches(&read.path, read.is_recursive) {
                size_bytes += event.size_bytes();
                events.push(event.clone());
            }
        }
        Ok(Found::Events { events, next })
    }

    pub(super) fn evaluate(&self, write: &Write) -> Result<Change, Error> {
        write.evaluate(self.root(View::Head))
    }

    /// Returns the removal of the item at the head whose deadline has passed first.
    pub(super) fn expiry(&self, now: u64) -> Option<Change> {
        let root = self.root(View::Head);
        let index = root.item.modified.saturating_add(1);
        Some(Change::removal(Action::Expire, root.expired(now)?, index))
    }

    /// Applies the change of the entry at `index` to the head.
    pub fn apply(&mut self, index: Index, change: &ArchivedChange, steps: &mut Steps) -> Event {
        // The copy keeps the tree from holding the memory of a whole message.
        let change = rkyv::deserialize::<Change, Failure>(change).expect("a checked archive");
        let Change { action, item, .. } = &change;
        let mut root = self.root(View::Head).clone();
        root.item.modified = item.modified;
        let mut old = None;
        if !item.path.is_empty() && is_valid_path(&item.path) {
            let new = match root.find(&item.path) {
                _ if action.is_removal() => None,
                Ok(directory) if directory.item.is_directory() && item.is_directory() => {
                    let mut directory = directory.clone();
                    directory.item.deadline = item.deadline;
                    Some(directory)
                }
                _ => Some(Node::from(item.clone())),
            };
            old = root.replace(&item.path, item.modified, new);
        }
        let levels = item.path.split(|byte| *byte == b'/').count();
        steps.take_many(levels * LEVEL_STEPS + Steps::of_bytes(item.size_bytes() as usize));
        let previous = old.as_ref().map(|old| old.item.clone());
        let event = Event { change, previous };
        self.pending.push_back(Pending {
            index,
            root,
            event: event.clone(),
            removed: old.filter(|_| event.removes_directory()),
        });
        event
    }

    #[inline]
    pub fn commit(&mut self, index: Index) {
        while self.pending.front().is_some_and(|next| next.index <= index) {
            self.commit_next();
        }
    }

    #[inline(never)]
    fn commit_next(&mut self) {
        let next = self.pending.pop_front().expect("the caller has looked");
        self.committed = next.root;
        self.history.push(next.event);
        self.garbage.extend(next.removed);
    }

    pub(super) fn truncate(&mut self, after: Index) {
        let kept = self.pending.partition_point(|entry| entry.index <= after);
        self.pending.truncate(kept);
    }

    /// Frees removed directories for what is left of the slice. Returns whether more is left.
    #[inline]
    pub fn reclaim(&mut self, steps: &mut Steps) -> bool {
        while !self.garbage.is_empty() && steps.take_many(LEVEL_STEPS) {
            match self.garbage.last_mut().and_then(Node::pop_child) {
                Some(child) => self.garbage.push(child),
                None => drop(self.garbage.pop()),
            }
        }
        !self.garbage.is_empty()
    }

    /// Returns the committed items for a checkpoint, the root first. `None` if the store has never changed.
    pub fn rows(&self) -> Option<Walk> {
        let has_changed = self.index(View::Committed) != FIRST_INDEX;
        has_changed.then(|| self.committed.clone().walk(Scope::All))
    }

    /// Adds an item that [`Item::to_row`] has encoded. Returns false if the row is invalid.
    #[must_use]
    pub fn restore(&mut self, row: &[u8]) -> bool {
        let Some(item) = Item::from_row(row) else {
            return false;
        };
        // A salvage may have lost the row of the root.
        self.skip_to(item.modified);
        if !item.path.is_empty() {
            let (path, index) = (item.path.clone(), item.created);
            self.committed.replace(&path, index, Some(item.into()));
        }
        true
    }

    /// Raises the index of a store that has changed, so that it repeats none that clients have seen.
    pub fn bump(&mut self, by: u64) {
        if self.rows().is_some() {
            self.skip_to(
                self.index(View::Committed)
                    .saturating_add(by)
                    .min(INDEX_MAX),
            );
        }
    }

    fn skip_to(&mut self, index: u64) {
        let own = &mut self.committed.item.modified;
        *own = index.max(*own);
        self.history = History::default();
        self.history.lost_through = *own;
    }
}

impl Item {
    /// Returns `None` if the row is invalid.
    pub fn from_row(row: &[u8]) -> Option<Item> {
        let item = rkyv::deserialize::<Item, Failure>(frame::access::<Item>(row).ok()?).ok()?;
        (is_valid_path(&item.path) && item.modified <= 2 * INDEX_MAX).then_some(item)
    }

    pub fn to_row(&self) -> Vec<u8> {
        encoded(rkyv::to_bytes(self))
    }
}

/// Response to a write between members: the two indexes of a [`Reply`], and its outcome.
type Forwarded = (u64, u64, Result<Event, Error>);

impl Write {
    /// Encodes the write for the leader.
    pub fn encode(&self) -> Vec<u8> {
        encoded(rkyv::to_bytes(self))
    }

    pub fn decode(bytes: &[u8]) -> Option<Write> {
        let write = rkyv::deserialize::<Write, Failure>(frame::access::<Write>(bytes).ok()?);
        write.ok().filter(Write::is_valid)
    }
}

impl Reply {
    /// Encodes the response to a write for the member that has forwarded it. `None` for the response to a read.
    pub fn encode(&self) -> Option<Vec<u8>> {
        let outcome = match &self.outcome {
            Ok(Found::Changed(event)) => Ok(event.clone()),
            Ok(Found::Node(_) | Found::Events { .. }) => return None,
            Err(error) => Err(error.clone()),
        };
        let forwarded: Forwarded = (self.index, self.log_index, outcome);
        Some(encoded(rkyv::to_bytes(&forwarded)))
    }

    pub fn decode(bytes: &[u8]) -> Option<Reply> {
        let archived = frame::access::<Forwarded>(bytes).ok()?;
        let (index, log_index, outcome) = rkyv::deserialize::<Forwarded, Failure>(archived).ok()?;
        Some(Reply {
            index,
            log_index,
            outcome: outcome.map(Found::Changed),
        })
    }

    /// Returns the memory of the response to a write.
    pub fn written_bytes(&self) -> u64 {
        match &self.outcome {
            Ok(Found::Changed(event)) => event.size_bytes(),
            Err(Error::CompareFailed {
                values: Some((wanted, actual)),
                ..
            }) => (wanted.len() + actual.len()) as u64,
            _ => 0,
        }
    }
}

fn encoded(archive: Result<rkyv::util::AlignedVec, Failure>) -> Vec<u8> {
    archive
        .expect("a request is smaller than an archive can be")
        .into_vec()
}

fn get<'a>(root: &'a Node, path: &Bytes) -> Result<&'a Node, Error> {
    root.find(path).map_err(|deepest| match deepest.item.value {
        None => Error::NotFound(path.slice(..deepest.child_end(path))),
        Some(_) => Error::NotDirectory(deepest.item.path.clone()),
    })
}
