//! Last known modification revision of each key, which a compare-and-swap expects.
//!
//! All threads share it. Otherwise each write of one thread would cause a conflict in every other thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use super::{Kind, PrefixLoad};

/// Revisions by the number of the key; empty for a load without swaps. Zero stands for a missing key.
#[derive(Clone, Debug)]
pub(crate) struct Revisions(Arc<[AtomicI64]>);

impl Revisions {
    pub(crate) fn new(spec: &PrefixLoad) -> Revisions {
        let count = if spec.does(Kind::Txn) {
            spec.keys.count
        } else {
            0
        };
        Revisions((0..count).map(|_| AtomicI64::new(0)).collect())
    }

    pub(super) fn of(&self, key: u64) -> i64 {
        self.0[key as usize].load(Ordering::Relaxed)
    }

    pub(super) fn update(&self, key: u64, revision: i64) {
        let Some(known) = self.0.get(key as usize) else {
            return;
        };
        if revision == 0 {
            known.store(0, Ordering::Relaxed);
        } else {
            // Responses may arrive in another order.
            known.fetch_max(revision, Ordering::Relaxed);
        }
    }
}
