//! A set of keys as merged intervals, with logarithmic lookups.

use std::collections::BTreeMap;
use std::ops::Bound;

/// End of an interval of keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::keyspace) enum End {
    Before(Vec<u8>),
    Open,
}

impl End {
    /// Returns the end of the keys that a range request names.
    pub(super) fn of(key: &[u8], range_end: &[u8]) -> End {
        match range_end {
            [] => End::Before([key, &[0]].concat()),
            [0] => End::Open,
            end => End::Before(end.to_vec()),
        }
    }

    pub(super) fn is_after(&self, key: &[u8]) -> bool {
        match self {
            End::Before(end) => key < end.as_slice(),
            End::Open => true,
        }
    }

    /// Returns whether an interval that begins at `key` would overlap or touch one with this end.
    fn touches(&self, key: &[u8]) -> bool {
        !matches!(self, End::Before(end) if end.as_slice() < key)
    }
}

/// Ends of intervals by their first keys. No two intervals overlap or touch.
#[derive(Debug, Default)]
pub(in crate::keyspace) struct Intervals(BTreeMap<Vec<u8>, End>);

impl Intervals {
    pub(in crate::keyspace) const NONE: Intervals = Intervals(BTreeMap::new());

    /// Adds the keys that a range request names. Returns the number of intervals that the new one absorbs.
    pub(in crate::keyspace) fn add(&mut self, key: &[u8], range_end: &[u8]) -> usize {
        let mut end = End::of(key, range_end);
        if !end.is_after(key) {
            return 0;
        }
        let mut absorbed = 0;
        loop {
            let last = match &end {
                End::Before(end) => Bound::Included(end.as_slice()),
                End::Open => Bound::Unbounded,
            };
            let mut before = self.0.range_mut::<[u8], _>((Bound::Unbounded, last));
            let Some((other, other_end)) = before.next_back().filter(|(_, end)| end.touches(key))
            else {
                break;
            };
            if other.as_slice() <= key {
                *other_end = end.max(std::mem::replace(other_end, End::Open));
                return absorbed;
            }
            let other = other.clone();
            end = end.max(self.0.remove(&other).expect("it was just found"));
            absorbed += 1;
        }
        self.0.insert(key.to_vec(), end);
        absorbed
    }

    /// Returns the end of the interval that contains `key`.
    pub(in crate::keyspace) fn end_of(&self, key: &[u8]) -> Option<&End> {
        let bounds = (Bound::Unbounded, Bound::Included(key));
        let (_, end) = self.0.range::<[u8], _>(bounds).next_back()?;
        end.is_after(key).then_some(end)
    }
}
