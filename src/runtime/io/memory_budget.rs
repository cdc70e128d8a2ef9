//! The memory budget of this process. It may change at any time, so its users must not keep a copy.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::limits::EDGE_HELD_BUDGET_DIVISOR;

static BYTES: AtomicU64 = AtomicU64::new(u64::MAX);

pub fn set(bytes: u64) {
    BYTES.store(bytes, Ordering::Relaxed);
}

pub fn bytes() -> u64 {
    BYTES.load(Ordering::Relaxed)
}

/// Returns the memory for the clients of all cores, which is outside the budget and grows with it up to `bytes_max`.
pub fn client_bytes(bytes_max: u64) -> u64 {
    bytes_max.min(bytes() / EDGE_HELD_BUDGET_DIVISOR)
}
