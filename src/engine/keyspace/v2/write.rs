//! Evaluation of a write against a tree: its change, or its error. Changes nothing.

use bytes::Bytes;
use rkyv::{Archive, Deserialize, Serialize};

use super::tree::{Item, NODE_OVERHEAD_BYTES, Node, is_valid_path};
use super::{Error, INDEX_MAX, get};

/// Write of a client.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Write {
    pub verb: Verb,
    pub path: Bytes,
    pub value: Bytes,
    /// Time of expiry, in nanoseconds since the Unix epoch. The member with the client has fixed it.
    pub deadline: Option<u64>,
    pub is_directory: bool,
    pub is_recursive: bool,
    pub is_refresh: bool,
    /// `prevExist`, `prevValue` and `prevIndex`.
    pub must_exist: Option<bool>,
    pub previous_value: Option<Bytes>,
    pub previous_index: Option<u64>,
    /// Lowest index of the change. A copy of another tree raises it, so that in-order keys stay in order.
    pub index_min: u64,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verb {
    #[default]
    Put,
    /// Creates an in-order key below the path.
    Post,
    Delete,
}

/// Effect of a write or of an expiry. Its archive is part of the log.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[rkyv(derive(Debug), compare(PartialEq))]
pub struct Change {
    pub action: Action,
    /// Set if the change wakes no waiter.
    pub is_refresh: bool,
    /// Item after the change. Its `modified` is the index of the change. A removed file has an empty value.
    pub item: Item,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
#[rkyv(derive(Debug), compare(PartialEq))]
pub enum Action {
    Set,
    Create,
    Update,
    CompareAndSwap,
    Delete,
    CompareAndDelete,
    Expire,
}

impl Action {
    pub fn is_removal(self) -> bool {
        matches!(
            self,
            Action::Delete | Action::CompareAndDelete | Action::Expire
        )
    }
}

impl Change {
    pub(super) fn removal(action: Action, old: &Item, index: u64) -> Change {
        let item = Item {
            path: old.path.clone(),
            value: old.value.as_ref().map(|_| Bytes::new()),
            created: old.created,
            modified: index,
            deadline: None,
        };
        Change {
            action,
            is_refresh: false,
            item,
        }
    }
}

impl Write {
    /// Returns whether its path and its index are within the limits.
    pub fn is_valid(&self) -> bool {
        is_valid_path(&self.target(0)) && self.index_min <= INDEX_MAX
    }

    /// Returns the action that the write has if it succeeds.
    pub fn action(&self) -> Action {
        let compares = self.previous_value.is_some() || self.previous_index.is_some();
        match (self.verb, self.must_exist) {
            (Verb::Post, _) | (Verb::Put, Some(false)) => Action::Create,
            (Verb::Put, _) if compares => Action::CompareAndSwap,
            (Verb::Put, Some(true)) => Action::Update,
            (Verb::Put, None) => Action::Set,
            (Verb::Delete, _) if compares => Action::CompareAndDelete,
            (Verb::Delete, _) => Action::Delete,
        }
    }

    /// Returns the memory that the write may add. A refresh adds none, so that locks last while the quota is exceeded.
    pub fn cost_bytes(&self) -> u64 {
        if self.action().is_removal() || self.keeps_value() {
            return 0;
        }
        let levels = self.path.split(|byte| *byte == b'/').count() as u64;
        levels * (NODE_OVERHEAD_BYTES + self.path.len() as u64) + self.value.len() as u64
    }

    fn keeps_value(&self) -> bool {
        self.is_refresh && self.action() != Action::Create
    }

    pub(super) fn evaluate(&self, root: &Node) -> Result<Change, Error> {
        let index = self.index_min.max(root.item.modified.saturating_add(1));
        let (action, path) = (self.action(), self.target(index));
        if path.is_empty() && action != Action::CompareAndDelete {
            return Err(Error::RootIsReadOnly);
        }
        let is_refresh = self.keeps_value();
        let found = get(root, &path);
        let mut item = Item {
            path,
            value: (!self.is_directory).then(|| self.value.clone()),
            created: index,
            modified: index,
            deadline: self.deadline,
        };
        let old = match (found, action) {
            (Err(Error::NotFound(_)), Action::Set | Action::Create) if !is_refresh => None,
            (found, _) => Some(found?),
        };
        if let Some(old) = old {
            self.check(action, old)?;
            let old = &old.item;
            if action.is_removal() {
                return Ok(Change::removal(action, old, index));
            }
            if action != Action::Set {
                item.created = old.created;
                item.value = old.value.as_ref().map(|_| self.value.clone());
            }
            if is_refresh && !item.is_directory() {
                item.value.clone_from(&old.value);
            }
        }
        Ok(Change {
            action,
            is_refresh,
            item,
        })
    }

    /// Checks that the action may change the existing node.
    fn check(&self, action: Action, old: &Node) -> Result<(), Error> {
        let path = || old.item.path.clone();
        match (action, &old.item.value) {
            (Action::Create, _) => Err(Error::Exists(path())),
            (Action::CompareAndSwap | Action::CompareAndDelete, Some(value)) => {
                self.compare(value, old.item.modified)
            }
            (_, Some(_)) => Ok(()),
            (Action::Update, None) if self.value.is_empty() => Ok(()),
            (Action::Delete, None) if self.is_recursive => Ok(()),
            (Action::Delete, None) if self.is_directory => match old.content_bytes() {
                0 => Ok(()),
                _ => Err(Error::NotEmpty(path())),
            },
            (_, None) => Err(Error::NotFile(path())),
        }
    }

    fn compare(&self, value: &Bytes, modified: u64) -> Result<(), Error> {
        let values = self.previous_value.clone().filter(|wanted| wanted != value);
        let indexes = self.previous_index.filter(|wanted| *wanted != modified);
        if values.is_none() && indexes.is_none() {
            return Ok(());
        }
        Err(Error::CompareFailed {
            values: values.map(|wanted| (wanted, value.clone())),
            indexes: indexes.map(|wanted| (wanted, modified)),
        })
    }

    /// Returns the path that a change with this index has.
    fn target(&self, index: u64) -> Bytes {
        match self.verb {
            Verb::Post => [&self.path[..], format!("/{index:020}").as_bytes()]
                .concat()
                .into(),
            Verb::Put | Verb::Delete => self.path.clone(),
        }
    }
}
