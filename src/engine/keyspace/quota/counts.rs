//! Use of each quota at the head, as this member counts it.
//!
//! A scan in slices counts a new prefix. Every change of the keyspace corrects the part that the scan has passed. The scan
//! may stop between two versions of a key, so it counts the key itself only after its last version.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::finder::Finder;
use super::{Quota, Quotas, UNLIMITED, range_of};
use crate::base::Instant;
use crate::keyspace::index::span::Span;
use crate::keyspace::revision::Revision;
use crate::keyspace::steps::{COUNT_STEPS, SWEEP_STEPS, Steps};
use crate::keyspace::value::record::Record;
use crate::keyspace::{Keyspace, key_bytes, version_bytes};

/// Shortest period over which a rate is measured.
const RATE_PERIOD: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QuotaUse {
    /// Part of [`Keyspace::size_bytes`].
    pub bytes: u64,
    /// Part of `bytes` that a compaction at the head would leave.
    pub live_bytes: u64,
    pub keys: u64,
}

/// A quota with its use.
#[derive(Clone, Debug)]
pub struct QuotaFigures {
    pub quota: Quota,
    /// `None` until the scan has ended.
    pub used: Option<QuotaUse>,
    pub writes_per_second: u64,
    /// Writes that this member has rejected as the leader.
    pub rejected_count: u64,
}

#[derive(Debug, Default)]
pub(in crate::keyspace) struct QuotaCounts {
    pub(super) quotas: Quotas,
    pub(super) finder: Finder,
    /// One for each quota, in the same order.
    pub(super) counts: Vec<Count>,
    /// Places of the counts whose scan has not ended.
    unscanned: Vec<usize>,
    rates_measured_at: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Count {
    used: QuotaUse,
    /// First key and version that the scan has not passed. `None` after its end.
    rest: Option<(Bytes, Revision)>,
    /// Time from which the allowance of the rate is full.
    pub(super) refilled_at: Instant,
    pub(super) rejected_count: u64,
    /// Puts since the last measurement of the rate.
    put_count: u64,
    writes_per_second: u64,
}

impl QuotaUse {
    #[must_use]
    pub fn freeable_bytes(&self) -> u64 {
        self.bytes - self.live_bytes
    }

    /// Counts a key, without its versions. `before` and `after` are its newest versions around a change.
    fn change_key(&mut self, key: &[u8], before: Option<&Record>, after: Option<&Record>) {
        let of = |newest: Option<&Record>| {
            let live = newest.filter(|newest| newest.is_live());
            QuotaUse {
                bytes: newest.map_or(0, |_| key_bytes(key)),
                live_bytes: live.map_or(0, |live| key_bytes(key) + version_bytes(live)),
                keys: live.is_some().into(),
            }
        };
        let (before, after) = (of(before), of(after));
        self.bytes = self.bytes + after.bytes - before.bytes;
        self.live_bytes = self.live_bytes + after.live_bytes - before.live_bytes;
        self.keys = self.keys + after.keys - before.keys;
    }
}

impl QuotaFigures {
    /// Returns the used shares of the bytes and of the keys, where a limit is set and the use is counted.
    #[must_use]
    pub fn used_shares(&self) -> [Option<f64>; 2] {
        let share = |limit: u64, used: fn(QuotaUse) -> u64| {
            let used = self.used.filter(|_| limit != UNLIMITED).map(used)?;
            Some(if limit == 0 {
                1.0
            } else {
                used as f64 / limit as f64
            })
        };
        [
            share(self.quota.bytes, |used| used.bytes),
            share(self.quota.keys, |used| used.keys),
        ]
    }
}

impl Count {
    pub(super) fn used(&self) -> Option<QuotaUse> {
        self.rest.is_none().then_some(self.used)
    }

    fn has_version(&self, key: &[u8], record: &Record) -> bool {
        let rest = self.rest.as_ref();
        rest.is_none_or(|(next, revision)| (key, record.revision()) < (&next[..], *revision))
    }

    fn has_key(&self, key: &[u8]) -> bool {
        self.rest.as_ref().is_none_or(|(next, _)| *key < next[..])
    }
}

impl QuotaCounts {
    /// Counts `record` as the newest version of a key, after `before`.
    #[inline]
    pub(in crate::keyspace) fn add(
        &mut self,
        key: &[u8],
        before: Option<&Record>,
        record: &Record,
    ) {
        if !self.counts.is_empty() {
            self.add_version(key, before, record);
        }
    }

    /// Counts the removal of a version. If that was the newest one, `left` has the one that is now the newest, if any.
    #[inline]
    pub(in crate::keyspace) fn remove(
        &mut self,
        key: &[u8],
        record: &Record,
        left: Option<Option<&Record>>,
    ) {
        if !self.counts.is_empty() {
            self.remove_version(key, record, left);
        }
    }

    #[inline(never)]
    fn add_version(&mut self, key: &[u8], before: Option<&Record>, record: &Record) {
        let Some(count) = self.count_of(key) else {
            return;
        };
        count.put_count += u64::from(record.is_live());
        if count.has_version(key, record) {
            count.used.bytes += version_bytes(record);
        }
        if count.has_key(key) {
            count.used.change_key(key, before, Some(record));
        }
    }

    #[inline(never)]
    fn remove_version(&mut self, key: &[u8], record: &Record, left: Option<Option<&Record>>) {
        let Some(count) = self.count_of(key) else {
            return;
        };
        if count.has_version(key, record) {
            count.used.bytes -= version_bytes(record);
        }
        if let Some(left) = left.filter(|_| count.has_key(key)) {
            count.used.change_key(key, Some(record), left);
        }
    }

    #[inline]
    fn count_of(&mut self, key: &[u8]) -> Option<&mut Count> {
        let place = self.finder.find(self.quotas.all(), key)?;
        Some(&mut self.counts[place])
    }
}

impl Keyspace {
    /// Returns whether the counts are for this very table.
    #[inline]
    #[must_use]
    pub fn counts_quotas(&self, quotas: &Quotas) -> bool {
        Arc::ptr_eq(&self.quota_counts.quotas.0, &quotas.0)
    }

    /// Counts for `quotas` from now on. A prefix that had a quota keeps its count. A new rate begins with a full allowance.
    #[cold]
    pub fn follow_quotas(&mut self, quotas: Quotas) {
        let all = &mut self.quota_counts;
        let count = |quota: &Quota| match all.quotas.place(&quota.prefix) {
            Ok(place) => {
                let mut count = std::mem::take(&mut all.counts[place]);
                if all.quotas.all()[place].writes_per_second != quota.writes_per_second {
                    count.refilled_at = Instant::default();
                }
                count
            }
            Err(_) => Count {
                rest: Some((range_of(&quota.prefix).key, Revision::default())),
                ..Count::default()
            },
        };
        all.counts = quotas.all().iter().map(count).collect();
        all.unscanned = Vec::from_iter(0..all.counts.len());
        all.unscanned.retain(|&at| all.counts[at].rest.is_some());
        (all.finder, all.quotas) = (Finder::new(quotas.all()), quotas);
    }

    /// Scans the uncounted prefixes for the rest of the slice. Returns whether any is left.
    #[inline]
    pub fn scan_quotas(&mut self, steps: &mut Steps) -> bool {
        while let Some(&place) = self.quota_counts.unscanned.last() {
            if !steps.take_many(COUNT_STEPS) || !self.scan_quota(place, steps) {
                return true;
            }
            self.quota_counts.unscanned.pop();
        }
        false
    }

    /// Measures the rate of each prefix, if a period has passed.
    pub fn measure_quota_rates(&mut self, now: Instant) {
        let all = &mut self.quota_counts;
        let period = now.since(all.rates_measured_at);
        if period >= RATE_PERIOD {
            all.rates_measured_at = now;
            for count in &mut all.counts {
                let put_count = std::mem::take(&mut count.put_count);
                count.writes_per_second = (put_count as f64 / period.as_secs_f64()).round() as u64;
            }
        }
    }

    /// Returns each quota with its use, in the order of the prefixes.
    pub fn quota_figures(&self) -> impl Iterator<Item = QuotaFigures> {
        let QuotaCounts { quotas, counts, .. } = &self.quota_counts;
        let pairs = quotas.all().iter().zip(counts);
        pairs.map(|(quota, count)| QuotaFigures {
            quota: quota.clone(),
            used: count.used(),
            writes_per_second: count.writes_per_second,
            rejected_count: count.rejected_count,
        })
    }

    /// Counts a prefix from nothing and without slices, for checks.
    #[must_use]
    pub fn recount(&self, prefix: &str) -> QuotaUse {
        let mut used = QuotaUse::default();
        let span = Span::of(&range_of(prefix));
        self.keys.scan(&span, |key, versions| {
            used.bytes += versions.all().map(version_bytes).sum::<u64>();
            used.change_key(key.bytes(), None, Some(versions.newest()));
            ControlFlow::Continue(())
        });
        used
    }

    /// Continues the scan of one prefix, by at least one version. Returns whether it has ended.
    #[cold]
    fn scan_quota(&mut self, place: usize, steps: &mut Steps) -> bool {
        let QuotaCounts { quotas, counts, .. } = &mut self.quota_counts;
        let Count { used, rest, .. } = &mut counts[place];
        let (first_key, first_version) = rest.take().expect("the scan has not ended");
        let end = range_of(&quotas.all()[place].prefix).range_end;
        let mut is_first = true;
        self.keys
            .scan(&Span::new(first_key.clone(), end), |key, versions| {
                let from = match *key.bytes() == *first_key {
                    true => first_version,
                    false => Revision::default(),
                };
                for record in versions.since(from) {
                    if !steps.take_many(SWEEP_STEPS) && !is_first {
                        *rest = Some((Bytes::copy_from_slice(key.bytes()), record.revision()));
                        return ControlFlow::Break(());
                    }
                    is_first = false;
                    used.bytes += version_bytes(record);
                }
                used.change_key(key.bytes(), None, Some(versions.newest()));
                ControlFlow::Continue(())
            });
        rest.is_none()
    }
}
