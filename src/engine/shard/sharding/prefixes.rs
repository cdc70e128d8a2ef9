//! Division of the keys among the shards, and the shard of a request.

use std::sync::Arc;

use crate::base::etcd_ids::member_id;
use crate::base::limits::{SHARD_PREFIX_BYTES_MAX, SHARDS_MAX};
use crate::base::{ClusterId, ShardId};
use crate::keyspace::auth::Change;
use crate::keyspace::quota;
use crate::keyspace::request::{KeyRange, RequestOp, TxnRequest};
use crate::shard::event::{ReadRequest, Refusal, Request, WriteRequest};

/// Prefixes of the shards from 1 on, in ascending order. The root shard has all other keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Prefixes {
    texts: Arc<[String]>,
    /// Keys at which the shard changes, in ascending order, each with its shard.
    borders: Arc<[(Vec<u8>, ShardId)]>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PrefixError {
    #[error("a cluster has at most {} prefixes", SHARDS_MAX - 1)]
    TooMany,
    #[error("a prefix has 1 to {SHARD_PREFIX_BYTES_MAX} bytes")]
    Length,
    #[error("the prefixes {0:?} and {1:?} overlap")]
    Overlap(String, String),
}

impl Prefixes {
    /// A prefix that ends with a slash also gets the key without it. Kubernetes reads that key to learn the revision of a
    /// resource.
    pub fn new(mut texts: Vec<String>) -> Result<Prefixes, PrefixError> {
        if texts.len() >= SHARDS_MAX {
            return Err(PrefixError::TooMany);
        }
        if texts
            .iter()
            .any(|text| text.is_empty() || text.len() > SHARD_PREFIX_BYTES_MAX)
        {
            return Err(PrefixError::Length);
        }
        texts.sort_unstable();
        if let Some([short, long]) = texts
            .array_windows()
            .find(|[short, long]| long.starts_with(short))
        {
            return Err(PrefixError::Overlap(short.clone(), long.clone()));
        }
        let mut intervals = Vec::new();
        for (shard, text) in (1..).map(ShardId).zip(&texts) {
            let mut end = text.clone().into_bytes();
            // No byte of UTF-8 is 0xff.
            end[text.len() - 1] += 1;
            intervals.push((text.as_bytes(), end, shard));
            if let Some(bare) = text.strip_suffix('/') {
                intervals.push((bare.as_bytes(), [bare.as_bytes(), &[0]].concat(), shard));
            }
        }
        intervals.sort_unstable();
        let mut borders: Vec<(Vec<u8>, ShardId)> = Vec::new();
        for (begin, end, shard) in intervals {
            borders.pop_if(|(last, _)| last == begin);
            borders.extend([(begin.to_vec(), shard), (end, ShardId::ROOT)]);
        }
        Ok(Prefixes {
            texts: texts.into(),
            borders: borders.into(),
        })
    }

    pub fn is_empty(&self) -> bool {
        self.texts.is_empty()
    }

    pub fn texts(&self) -> &[String] {
        &self.texts
    }

    /// Returns the prefix of a shard; that of the root shard is empty.
    pub fn text(&self, shard: ShardId) -> &str {
        shard
            .place()
            .checked_sub(1)
            .map_or("", |place| &self.texts[place])
    }

    pub fn shard_count(&self) -> usize {
        self.texts.len() + 1
    }

    /// Returns all shards, the root shard first.
    pub fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..).map(ShardId).take(self.shard_count())
    }

    /// Returns the id of a new cluster with these prefixes, so that first members with other prefixes refuse each other.
    pub fn cluster_id(&self, without_prefixes: ClusterId) -> ClusterId {
        self.texts.iter().fold(without_prefixes, |id, text| {
            ClusterId(member_id([text.as_str()], &id.to_string()).0)
        })
    }

    /// Returns the shard that has all keys of a request. A request without keys goes to the root shard.
    pub fn shard_of(&self, request: &Request) -> Result<ShardId, Refusal> {
        if self.is_empty() {
            return Ok(ShardId::ROOT);
        }
        match request {
            Request::Read(ReadRequest::Range(read)) => self.shard_of_range(&read.range),
            Request::Read(ReadRequest::Changes(read)) => self.shard_of_range(&read.range),
            Request::Write(WriteRequest::Put(put)) => Ok(self.locate(&put.key).0),
            Request::Write(WriteRequest::DeleteRange(deletion)) => {
                self.shard_of_range(&deletion.range)
            }
            Request::Read(ReadRequest::Txn(txn)) | Request::Write(WriteRequest::Txn(txn)) => {
                Ok(self.shard_of_txn(txn, None)?.unwrap_or(ShardId::ROOT))
            }
            // The root shard logs the limits, and a single shard counts the use.
            Request::Write(WriteRequest::Auth(Change::SetQuota(change))) => {
                let range = quota::range_of(&change.prefix);
                self.shard_of_range(&range).map(|_| ShardId::ROOT)
            }
            _ => Ok(ShardId::ROOT),
        }
    }

    pub fn shard_of_range(&self, range: &KeyRange) -> Result<ShardId, Refusal> {
        match self.locate(&range.key) {
            (shard, Some((border, next)))
                if range.range_end[..] == [0] || range.range_end[..] > border[..] =>
            {
                Err(Refusal::SpansShards(shard, *next))
            }
            (shard, _) => Ok(shard),
        }
    }

    /// Both branches count. `found` is the shard of the keys before this transaction.
    fn shard_of_txn(
        &self,
        txn: &TxnRequest,
        mut found: Option<ShardId>,
    ) -> Result<Option<ShardId>, Refusal> {
        let join = |found: Option<ShardId>, shard| match found {
            Some(other) if other != shard => Err(Refusal::SpansShards(other, shard)),
            _ => Ok(Some(shard)),
        };
        for compare in &txn.compare {
            found = join(found, self.shard_of_range(&compare.range)?)?;
        }
        for operation in txn.success.iter().chain(&txn.failure) {
            found = match operation {
                RequestOp::Range(read) => join(found, self.shard_of_range(&read.range)?),
                RequestOp::Put(put) => join(found, self.locate(&put.key).0),
                RequestOp::DeleteRange(deletion) => {
                    join(found, self.shard_of_range(&deletion.range)?)
                }
                RequestOp::Txn(nested) => self.shard_of_txn(nested, found),
            }?;
        }
        Ok(found)
    }

    /// Returns the shard of a key, and the next border behind it.
    fn locate(&self, key: &[u8]) -> (ShardId, Option<&(Vec<u8>, ShardId)>) {
        let (before, behind) = self.borders.split_at(
            self.borders
                .partition_point(|(border, _)| border[..] <= *key),
        );
        (
            before.last().map_or(ShardId::ROOT, |(_, shard)| *shard),
            behind.first(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prefixes(texts: &[&str]) -> Result<Prefixes, PrefixError> {
        Prefixes::new(texts.iter().map(ToString::to_string).collect())
    }

    /// Goal: ranges that touch a border stay in their shard, and ranges that cross it name both shards.
    #[test]
    fn borders() {
        let prefixes = prefixes(&["y", "e/", "x", "e-"]).expect("disjoint");
        for (key, end, expected) in [
            ("a", "e", Ok(0)),
            ("e", "", Ok(2)),
            ("e!", "", Ok(0)),
            ("e-1", "", Ok(1)),
            ("e/", "e0", Ok(2)),
            ("e0", "x", Ok(0)),
            ("x", "y", Ok(3)),
            ("y", "a", Ok(4)),
            ("z", "\0", Ok(0)),
            ("x", "y\0", Err((3, 4))),
            ("\0", "\0", Err((0, 2))),
            ("e/", "e1", Err((2, 0))),
        ] {
            let range = KeyRange {
                key: key.into(),
                range_end: end.into(),
            };
            let expected = expected
                .map(ShardId)
                .map_err(|(one, other)| Refusal::SpansShards(ShardId(one), ShardId(other)));
            assert_eq!(prefixes.shard_of_range(&range), expected, "{range:?}");
        }
    }

    #[test]
    fn no_key_has_two_shards() {
        for texts in [["a", "b", "a/"], ["a/", "b", "a/"], ["a/b", "b", "a/"]] {
            assert!(
                matches!(prefixes(&texts), Err(PrefixError::Overlap(..))),
                "{texts:?}"
            );
        }
        assert_eq!(prefixes(&["a", ""]), Err(PrefixError::Length));
    }
}
