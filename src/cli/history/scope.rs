//! The keys that a command reads. They lie in one shard, because each shard has its own revisions.

use std::collections::BTreeSet;

use bytes::Bytes;
use kontiki_engine::keyspace::request::KeyRange;
use kontiki_engine::shard::Prefixes;

use crate::connect::keys::{ZERO, after, prefix_range};
use crate::terminal::failure::{Failure, Outcome};

/// First key of a range, and the first key after it or [`ZERO`].
pub(super) type Range = (Bytes, Bytes);

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Scope {
    pub(super) shard: u32,
    /// Range as the user has named it, which may reach into other shards.
    pub(super) range: Range,
    /// Parts of the range in the shard, in ascending order. Never empty.
    pub(super) pieces: Vec<Range>,
}

impl Scope {
    /// `prefixes` are those of all shards, the root shard's first. `shard` is the value of `--shard`.
    pub(super) fn new(range: Range, prefixes: &[String], shard: Option<u32>) -> Outcome<Scope> {
        let texts = prefixes.get(1..).unwrap_or_default();
        let table = Prefixes::new(texts.to_vec()).map_err(Failure::error)?;
        let borders = texts.iter().flat_map(|text| {
            let (first, end) = prefix_range(text.as_bytes());
            let bare = text.strip_suffix('/').unwrap_or(text).as_bytes();
            [first, end, Bytes::copy_from_slice(bare), after(bare)]
        });
        let mut firsts = BTreeSet::from_iter(borders.filter(|key| contains(&range, key)));
        firsts.insert(range.0.clone());
        let ends = firsts.iter().skip(1).chain([&range.1]);
        let mut pieces = Vec::from_iter(firsts.iter().cloned().zip(ends.cloned()));
        let shard_of = |piece: &Range| {
            let (key, range_end) = (piece.0.clone(), Bytes::new());
            let shard = table.shard_of_range(&KeyRange { key, range_end });
            shard.expect("a key has one shard").0
        };
        let first = shard_of(&pieces[0]);
        if shard.is_none() && pieces.iter().any(|piece| shard_of(piece) != first) {
            return Err(Failure::arguments(
                "these keys lie in several shards, each with its own revisions: pass --shard, or a prefix inside one \
                 shard. `kontiki ctl shards` lists them",
            ));
        }
        let shard = shard.unwrap_or(first);
        pieces.retain(|piece| shard_of(piece) == shard);
        if pieces.is_empty() {
            return Err(Failure::arguments(format!(
                "none of these keys lies in shard {shard}: correct or remove --shard"
            )));
        }
        Ok(Scope {
            shard,
            range,
            pieces,
        })
    }

    /// Returns whether a key of this shard is in the scope.
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        contains(&self.range, key)
    }

    /// Returns whether one request can read from the first key to the last.
    pub(super) fn is_unbroken(&self, first: &[u8], last: &[u8]) -> bool {
        let has_both = |piece| contains(piece, first) && contains(piece, last);
        self.pieces.iter().any(has_both)
    }
}

fn contains((first, end): &Range, key: &[u8]) -> bool {
    first[..] <= *key && (*key < end[..] || *end == ZERO)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a scope has exactly the keys of its prefix that its shard has, including a prefix's key without the slash.
    #[test]
    fn pieces_follow_the_shards() {
        let prefixes = ["", "/e/", "m"].map(str::to_owned);
        let check = |prefix: &str, shard, expected: Option<(u32, &str)>| {
            let scope = Scope::new(prefix_range(prefix.as_bytes()), &prefixes, shard).ok();
            let found = scope.map(|scope| {
                let keys = ["/", "/e", "/e!", "/e/", "/e/x", "/e0", "m", "mm", "z"];
                let keys = keys.into_iter();
                let inside = keys.filter(|key| scope.is_unbroken(key.as_bytes(), key.as_bytes()));
                (scope.shard, Vec::from_iter(inside).join(" "))
            });
            let expected = expected.map(|(shard, keys)| (shard, keys.to_owned()));
            assert_eq!(found, expected, "{prefix} {shard:?}");
        };
        check("", None, None);
        check("/e", None, None);
        check("", Some(0), Some((0, "/ /e! /e0 z")));
        check("", Some(1), Some((1, "/e /e/ /e/x")));
        check("/e/", None, Some((1, "/e/ /e/x")));
        check("m", None, Some((2, "m mm")));
        check("z", None, Some((0, "z")));
        check("z", Some(1), None);
        check("", Some(3), None);
    }
}
