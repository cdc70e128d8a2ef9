//! Index of the effects that a plan has so far, for the operations that follow them in a transaction.
//!
//! It is built only when an operation asks. Without it, each such operation would search all effects.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::keyspace::auth::intervals::Intervals;
use crate::keyspace::index::span::Span;
use crate::keyspace::steps::Steps;
use crate::keyspace::write::effects::Effect;

/// Index of a plan without effects.
static NOTHING: Earlier = Earlier {
    indexed: 0,
    puts: BTreeMap::new(),
    deleted: Intervals::NONE,
    has_deletions: false,
};

/// Place for an index that most plans never need.
#[derive(Debug, Default)]
pub(in crate::keyspace) struct LazyEarlier(Option<Box<Earlier>>);

impl LazyEarlier {
    /// Adds the effects since the last call, and returns the index.
    pub(in crate::keyspace) fn of(&mut self, effects: &[Effect], steps: &mut Steps) -> &Earlier {
        if effects.is_empty() {
            return &NOTHING;
        }
        let earlier = self.0.get_or_insert_default();
        earlier.extend(effects, steps);
        earlier
    }
}

#[derive(Debug, Default)]
pub(in crate::keyspace) struct Earlier {
    /// Number of effects in the index.
    indexed: usize,
    /// Place of the last put of each key.
    puts: BTreeMap<Bytes, usize>,
    deleted: Intervals,
    has_deletions: bool,
}

impl Earlier {
    fn extend(&mut self, effects: &[Effect], steps: &mut Steps) {
        // The step of the operation that asks pays for one.
        steps.take_many((effects.len() - self.indexed).saturating_sub(1));
        for (place, effect) in effects.iter().enumerate().skip(self.indexed) {
            if let Effect::Put { key, .. } = effect {
                self.puts.insert(key.clone(), place);
            } else if let Effect::DeleteRange { key, range_end } = effect {
                self.deleted.add(key, range_end);
                self.has_deletions = true;
            }
        }
        self.indexed = effects.len();
    }

    /// Returns the place of the last put of a key.
    pub(in crate::keyspace) fn put_of(&self, key: &[u8]) -> Option<usize> {
        self.puts.get(key).copied()
    }

    /// Returns the places of the last puts of the keys in `span`.
    pub(super) fn puts_in<'a>(&'a self, span: &'a Span) -> impl Iterator<Item = usize> + 'a {
        // A map rejects bounds in the wrong order, and a span may have such bounds.
        let bounds = (span.start.as_ref(), std::ops::Bound::Unbounded);
        let puts = self.puts.range::<Bytes, _>(bounds);
        puts.map_while(|(key, place)| (!span.ends_before(key)).then_some(*place))
    }

    pub(in crate::keyspace) fn is_deleted(&self, key: &[u8]) -> bool {
        self.deleted.end_of(key).is_some()
    }

    pub(super) fn has_deletions(&self) -> bool {
        self.has_deletions
    }
}
