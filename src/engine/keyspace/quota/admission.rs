//! The leader's decision whether a plan fits into the quotas. A plan has only the branch that runs.
//!
//! Only puts are judged, and each limit only if they raise its count. Until a prefix is counted, only its rate is limited.

use std::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;

use super::{Quota, QuotaError, UNLIMITED, range_of};
use crate::base::Instant;
use crate::keyspace::index::span::Span;
use crate::keyspace::steps::{COUNT_STEPS, Steps};
use crate::keyspace::write::effects::Effect;
use crate::keyspace::{Keyspace, VERSION_OVERHEAD_BYTES, key_bytes};

/// Time whose writes a rate allows at once.
const BURST: Duration = Duration::from_secs(1);

/// Put under a quota.
struct Put<'a> {
    /// Place of the quota.
    place: usize,
    key: &'a Bytes,
    /// Growth of the keyspace if the key is new.
    size_bytes: u64,
}

impl Keyspace {
    /// Takes the puts among `effects` from the allowances of their rates, or rejects them all.
    pub fn admit(
        &mut self,
        effects: &[Effect],
        now: Instant,
        steps: &mut Steps,
    ) -> Result<(), QuotaError> {
        let (all, mut puts) = (&self.quota_counts, SmallVec::<Put<'_>, 1>::new());
        for effect in effects {
            if let Effect::Put { key, value, .. } = effect
                && let Some(place) = all.finder.find(all.quotas.all(), key)
            {
                let size_bytes = key_bytes(key) + value.len() as u64 + VERSION_OVERHEAD_BYTES;
                puts.push(Put {
                    place,
                    key,
                    size_bytes,
                });
            }
        }
        puts.sort_unstable_by_key(|put| put.place);
        let mut refills = SmallVec::<_, 1>::new();
        for puts in puts.chunk_by(|one, other| one.place == other.place) {
            let place = puts[0].place;
            match self.check_puts(puts, effects, now, steps) {
                Ok(refilled_at) => refills.push((place, refilled_at)),
                Err(error) => {
                    self.quota_counts.counts[place].rejected_count += 1;
                    return Err(error);
                }
            }
        }
        for &(place, refilled_at) in &refills {
            self.quota_counts.counts[place].refilled_at = refilled_at;
        }
        Ok(())
    }

    /// Checks the puts of one quota. Returns the time at which its allowance would be full again.
    #[inline]
    fn check_puts(
        &self,
        puts: &[Put<'_>],
        effects: &[Effect],
        now: Instant,
        steps: &mut Steps,
    ) -> Result<Instant, QuotaError> {
        let (all, place) = (&self.quota_counts, puts[0].place);
        let (quota, count) = (&all.quotas.all()[place], &all.counts[place]);
        if let Some(used) = count.used() {
            let mut needed = puts.iter().map(|put| put.size_bytes).sum::<u64>();
            if used.bytes + needed > quota.bytes {
                steps.take_many(puts.len());
                let held = puts.iter().filter(|put| self.keys.find(put.key).is_some());
                needed -= held.map(|put| key_bytes(put.key)).sum::<u64>();
            }
            if used.bytes + needed > quota.bytes {
                return Err(QuotaError::Bytes {
                    prefix: quota.prefix.to_string(),
                    limit: quota.bytes,
                    used: used.bytes,
                    needed,
                    freeable: used.freeable_bytes(),
                });
            }
            if used.keys + puts.len() as u64 > quota.keys
                && self.added_keys(quota, puts, effects, steps)
                    > quota.keys.saturating_sub(used.keys)
            {
                return Err(QuotaError::Keys {
                    prefix: quota.prefix.to_string(),
                    limit: quota.keys,
                    used: used.keys,
                });
            }
        }
        let cost = match quota.writes_per_second {
            UNLIMITED => return Ok(now),
            0 => return Err(QuotaError::Rate),
            rate => Duration::from_nanos(puts.len() as u64 * 1_000_000_000 / rate),
        };
        match count.refilled_at {
            at if at <= now => Ok(now + cost),
            at if at + cost <= now + BURST => Ok(at + cost),
            _ => Err(QuotaError::Rate),
        }
    }

    /// Returns the number of keys that a plan creates under a prefix, less those that it deletes there.
    #[cold]
    fn added_keys(
        &self,
        quota: &Quota,
        puts: &[Put<'_>],
        effects: &[Effect],
        steps: &mut Steps,
    ) -> u64 {
        let deleted = deleted_intervals(&quota.prefix, effects);
        steps.take_many(effects.len() + COUNT_STEPS * deleted.len());
        let is_created = |key: &Bytes| {
            let before = &deleted[..deleted.partition_point(|(begin, _)| begin <= key)];
            let versions = self.keys.find(key);
            before.last().is_some_and(|(_, end)| key < end)
                || !versions.is_some_and(|versions| versions.newest().is_live())
        };
        let created_count = puts.iter().filter(|put| is_created(put.key)).count();
        let spans = deleted.into_iter().map(|(from, to)| Span::new(from, to));
        let deleted_count = spans.map(|span| self.keys.count(&span).live).sum();
        created_count.saturating_sub(deleted_count) as u64
    }
}

/// Returns the disjoint intervals that `effects` delete under a prefix, in ascending order and without their ends.
fn deleted_intervals(prefix: &str, effects: &[Effect]) -> Vec<(Bytes, Bytes)> {
    let (all, mut intervals) = (range_of(prefix), Vec::new());
    for effect in effects {
        if let Effect::DeleteRange { key, range_end } = effect {
            let end = match &range_end[..] {
                [] => [&key[..], &[0]].concat().into(),
                [0] => all.range_end.clone(),
                _ => range_end.clone(),
            };
            let (begin, end) = (key.max(&all.key).clone(), end.min(all.range_end.clone()));
            intervals.extend((begin < end).then_some((begin, end)));
        }
    }
    intervals.sort_unstable();
    intervals.dedup_by(|(begin, end), (_, last_end)| {
        let overlaps = begin <= last_end;
        if overlaps && end > last_end {
            *last_end = end.clone();
        }
        overlaps
    });
    intervals
}
