//! Guarded updates: "if this key's `mod_revision` is R, put it". A follower forwards such a put as its difference from R.
//!
//! The leader reaches the put only if its head has version R, so no base can be missing, and a failed compare needs no
//! value. The put's `value` then has the layout of a [`PackedValue`]: size, checksum and frame.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::codec;
use super::difference::{Built, is_base_for};
use super::packed::PackedValue;
use super::record::packable_bytes;
use crate::base::planted::Defect;
use crate::keyspace::Keyspace;
use crate::keyspace::request::{
    Compare, CompareResult, CompareTarget, KeyspaceError, PutRequest, RequestOp, TxnRequest,
};
use crate::keyspace::revision::Revision;
use crate::keyspace::steps::{DIFFERENCE_STEPS, REBUILD_STEPS, Steps};

impl PutRequest {
    /// Returns the size of the client's value.
    #[inline]
    #[must_use]
    pub fn value_bytes(&self) -> usize {
        let packed = self.is_difference.then(|| PackedValue::parse(&self.value));
        packed
            .flatten()
            .map_or(self.value.len(), |it| it.value_bytes)
    }
}

impl Keyspace {
    /// Returns the first large put of a transaction and the main revision that guards it, unless its kind is skipped.
    pub fn guarded_put<'t>(
        &mut self,
        txn: &'t mut TxnRequest,
    ) -> Option<(&'t mut PutRequest, i64)> {
        let put = txn
            .success
            .iter_mut()
            .find_map(|operation| match operation {
                RequestOp::Put(put) if packable_bytes(put.value.len()) > 0 => Some(put),
                _ => None,
            })?;
        let guard = txn.compare.iter().find_map(|compare| match compare {
            Compare {
                range,
                result: CompareResult::Equal,
                target: CompareTarget::ModRevision(main @ 1..),
            } if range.key == put.key && range.range_end.is_empty() => Some(*main),
            _ => None,
        })?;
        (!self.attempts.of(&put.key).skips_next()).then_some((put, guard))
    }

    /// Replaces the value of a guarded put by its difference, if that has at most half the size. The version of `guard` must
    /// be committed here: an uncommitted revision may come to mean another value.
    ///
    /// # Panics
    /// If the base has changed in memory.
    pub fn shrink_put(&mut self, put: &mut PutRequest, guard: i64, steps: &mut Steps) {
        let Some(versions) = self.keys.find(&put.key) else {
            return;
        };
        let held = versions.live_at(guard.min(self.committed_revision()));
        let is_trusted = self.planted.has(Defect::ForwardedFromOtherBase);
        let Some(base) = held
            .filter(|base| (base.main() == guard || is_trusted) && is_base_for(base, &put.value))
        else {
            return;
        };
        steps.take_many(DIFFERENCE_STEPS + Steps::of_bytes(put.value.len() + base.value_bytes()));
        steps.take_many(base.expand_steps());
        let base = versions.plain(base);
        let frame = codec::compress_verified(&put.value, base.value(), put.value.len() / 2);
        self.attempts.of(&put.key).note(frame.is_some());
        if let Some(frame) = frame {
            base.assert_intact();
            let head = PackedValue::head(put.value.len(), xxh3_64(&put.value));
            (put.value, put.is_difference) = ([&head[..], &frame].concat().into(), true);
        }
    }

    /// Builds the version that a forwarded difference makes of the key's newest one.
    ///
    /// # Panics
    /// If the base has changed in memory.
    pub(in crate::keyspace) fn build_forwarded(
        &self,
        (key, stored): (&[u8], &Bytes),
        (at, lease): (Revision, i64),
        steps: &mut Steps,
    ) -> Result<Box<Built>, KeyspaceError> {
        let newest = self.keys.find(key).map(|versions| versions.newest());
        let (Some(base), Some(packed)) = (newest, PackedValue::parse(stored)) else {
            return Err(KeyspaceError::Mismatch);
        };
        steps.take_many(REBUILD_STEPS + Steps::of_bytes(packed.value_bytes) + base.expand_steps());
        let (base, frame) = (base.newest_plain(), stored.slice_ref(packed.frame));
        let built = Built::new(&base, (at, lease), frame, packed.value_bytes);
        let built = built.filter(|built| built.record.checksum() == packed.checksum);
        built.ok_or_else(|| {
            base.assert_intact();
            KeyspaceError::Mismatch
        })
    }
}
