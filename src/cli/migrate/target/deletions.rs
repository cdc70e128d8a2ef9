//! Short forms of a revision that deletes many keys.
//!
//! The change stream lists each deleted key, which may exceed any message. The source's request was small, because it
//! named ranges or a lease. This module finds them again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kontiki_engine::keyspace::write::copy::{CopyBatch, CopyError, Version};

use super::{Setback, Target, refusal};
use crate::connect::keys::after;

impl Target {
    /// Sends the revision that follows the cluster's, after a flush. Returns false if the leader accepts no short form of it.
    pub(super) fn send_short(&mut self, revision: &[Version]) -> Result<bool, Setback> {
        let main = revision[0].main;
        // Only the leader knows the keys of a lease.
        if let Some(revocation) = Version::revocation(revision)
            && self.offer(vec![revocation], Vec::new(), main)?
        {
            return Ok(true);
        }
        let (versions, deleted) = split(revision, &self.ranks(revision)?);
        self.offer(versions, deleted, main)
    }

    /// Returns false if the leader rejects this form, because its keys are others.
    fn offer(
        &mut self,
        versions: Vec<Version>,
        deleted: Vec<(Bytes, Bytes)>,
        main: i64,
    ) -> Result<bool, Setback> {
        let batch = CopyBatch {
            after: self.revision,
            versions,
            deleted,
            ..CopyBatch::default()
        };
        match self.send_batch(batch, main) {
            Err(Setback::Fatal(error)) if error.is(refusal(CopyError::Invalid)) => Ok(false),
            sent => sent.map(|()| true),
        }
    }

    /// Returns the position of each deleted key among the cluster's keys.
    fn ranks(&mut self, revision: &[Version]) -> Result<BTreeMap<Bytes, usize>, Setback> {
        let deletions = revision.iter().filter(|version| version.create == 0);
        let keys: BTreeSet<_> = deletions.map(|version| &version.key).collect();
        let (mut ranks, mut rank) = (BTreeMap::new(), 0);
        if let Some((&first, &last)) = keys.first().zip(keys.last()) {
            self.scan(first.clone(), after(last), &mut |key| {
                ranks.extend(keys.get(&key).map(|&key| (key.clone(), rank)));
                rank += 1;
            })?;
        }
        Ok(ranks)
    }
}

/// Splits a revision into ranges of adjacent deletions, and the other versions. No range has a key that the revision puts.
fn split(
    revision: &[Version],
    ranks: &BTreeMap<Bytes, usize>,
) -> (Vec<Version>, Vec<(Bytes, Bytes)>) {
    let puts = revision.iter().filter(|version| version.create != 0);
    let put_keys: BTreeSet<_> = puts.map(|version| &version.key).collect();
    let (mut versions, mut ranges) = (Vec::new(), Vec::<(&Bytes, &Bytes)>::new());
    let mut next_rank = None;
    for version in revision {
        let key = &version.key;
        let rank = ranks.get(key).copied().filter(|_| !put_keys.contains(key));
        match ranges.last_mut() {
            _ if rank.is_none() => versions.push(version.clone()),
            Some((_, last))
                if rank == next_rank
                    && put_keys.range::<&Bytes, _>(*last..key).next().is_none() =>
            {
                *last = key;
            }
            _ => ranges.push((key, key)),
        }
        next_rank = rank.map(|rank| rank + 1);
    }
    let bounds = |(first, last): (&Bytes, &Bytes)| (first.clone(), after(last));
    (versions, ranges.into_iter().map(bounds).collect())
}
