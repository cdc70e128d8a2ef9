//! The newest committed events, for clients that wait from an index. Checkpoints do not hold them.

use std::collections::VecDeque;

use rkyv::{Archive, Deserialize, Serialize};

use super::tree::Item;
use super::write::Change;
use crate::base::limits::{V2_HISTORY_BYTES_MAX, V2_HISTORY_EVENTS_MAX};

/// Change with the item that it replaced.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub change: Change,
    pub previous: Option<Item>,
}

impl Event {
    pub fn index(&self) -> u64 {
        self.change.item.modified
    }

    pub fn size_bytes(&self) -> u64 {
        self.change.item.size_bytes() + self.previous.as_ref().map_or(0, Item::size_bytes)
    }

    /// Returns whether a client that waits for `path` gets this event.
    pub fn matches(&self, path: &[u8], is_recursive: bool) -> bool {
        let changed = &self.change.item.path[..];
        let is_below = |rest: &[u8]| rest.starts_with(b"/");
        let is_hidden = |rest: &[u8]| rest.windows(2).any(|pair| pair == b"/_");
        !self.change.is_refresh
            && match changed.strip_prefix(path) {
                Some([]) => true,
                Some(rest) => is_recursive && is_below(rest) && !is_hidden(rest),
                None => {
                    self.removes_directory() && path.strip_prefix(changed).is_some_and(is_below)
                }
            }
    }

    pub fn removes_directory(&self) -> bool {
        self.change.action.is_removal() && self.change.item.is_directory()
    }
}

#[derive(Debug, Default)]
pub(super) struct History {
    events: VecDeque<Event>,
    size_bytes: u64,
    /// Highest index whose event is missing; zero for none.
    pub(super) lost_through: u64,
}

impl History {
    pub(super) fn push(&mut self, event: Event) {
        self.size_bytes += event.size_bytes();
        self.events.push_back(event);
        while (self.events.len() > V2_HISTORY_EVENTS_MAX || self.size_bytes > V2_HISTORY_BYTES_MAX)
            && let Some(oldest) = self.events.pop_front()
        {
            self.size_bytes -= oldest.size_bytes();
            self.lost_through = oldest.index();
        }
    }

    /// Returns the events from an index on, if all of them are among the newest `count`. The error has the oldest index
    /// for which that is so.
    pub(super) fn since(
        &self,
        from: u64,
        count: usize,
    ) -> Result<impl Iterator<Item = &Event>, u64> {
        let hidden = self.events.len().checked_sub(count + 1);
        let lost_through = hidden.map_or(self.lost_through, |last| self.events[last].index());
        if from <= lost_through {
            return Err(lost_through.saturating_add(1));
        }
        let first = self.events.partition_point(|event| event.index() < from);
        Ok(self.events.range(first..))
    }
}
