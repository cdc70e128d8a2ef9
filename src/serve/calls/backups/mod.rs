//! Limits that the snapshots and hashes of all cores share.

mod hashes;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kontiki_engine::base::limits::BACKUPS_MAX;
use kontiki_runtime::io::memory_budget;

pub(super) use self::hashes::HistoryHash;
use self::hashes::KnownHashes;
use crate::limits::BACKUP_SORT_BYTES_MIN;

/// Reason to refuse a call.
pub(super) const BACKUPS_FULL: &str =
    "four Snapshot and Hash calls are running, which is the limit with any budget";
const _: () = assert!(BACKUPS_MAX == 4);
/// Part of the memory budget that all calls together take for sorting.
const SORT_BUDGET_DIVISOR: u64 = 4;

/// Number of the running calls, and the hashes that they have reported. Shared by all cores.
#[derive(Clone, Debug, Default)]
pub struct Backups {
    running: Arc<AtomicUsize>,
    pub(super) hashes: Arc<KnownHashes>,
    /// Directory in which a snapshot may read ahead.
    pub(super) directory: Option<PathBuf>,
}

/// Call that is counted among those of all cores.
pub(super) struct Running(Arc<AtomicUsize>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Backups {
    #[must_use]
    pub fn new(directory: PathBuf) -> Backups {
        Backups {
            directory: Some(directory),
            ..Backups::default()
        }
    }

    /// Counts a call, unless there are too many.
    pub(super) fn begin(&self) -> Option<Running> {
        let running = Running(Arc::clone(&self.running));
        let before = self.running.fetch_add(1, Ordering::Relaxed);
        (before < BACKUPS_MAX).then_some(running)
    }

    /// Returns the memory in which one call sorts versions.
    pub(super) fn sort_bytes_max(&self) -> u64 {
        let bytes = memory_budget::bytes() / SORT_BUDGET_DIVISOR / BACKUPS_MAX as u64;
        bytes.max(BACKUP_SORT_BYTES_MIN)
    }
}
