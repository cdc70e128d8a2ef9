//! Scrub: reads the sealed segments of the log and the checkpoint again at intervals, to find damage while the state is in
//! memory.
//!
//! One task on the shard's core. A background thread reads one file at a time past the page cache and checks it. The
//! scrub logs and reports damage and repairs nothing.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use kontiki_datadir::checkpoint::damaged_checkpoint;
use kontiki_datadir::read::read_segment;
use kontiki_datadir::unreadable;
use kontiki_engine::base::Index;
use kontiki_engine::base::limits::{SCRUB_INTERVAL, SCRUB_SEGMENT_PAUSE};
use kontiki_engine::wal::{Geometry, LogIdentity, SealedDamage, SealedSegment, check_sealed};
use kontiki_runtime::io::background::run_background;
use kontiki_runtime::io::executor::sleep;

use super::router::Doorbell;

/// Data that the shard's core and the scrub share.
#[derive(Default)]
pub struct Scrubbed {
    /// Segments to read, oldest first. Kept current by the core.
    pub sealed: RefCell<Vec<SealedSegment>>,
    /// Set when a pass has found a damaged segment that the shard does not know of.
    damaged: Cell<bool>,
    /// Index of a damaged checkpoint that the shard does not know of.
    damaged_checkpoint: Cell<Option<Index>>,
}

impl Scrubbed {
    /// Notes that a pass has found damage.
    fn found_damage(&self) {
        self.damaged.set(true);
    }

    /// Returns whether a pass has found damage since the last call. The shard learns of each such pass, because its
    /// remedy for earlier damage does not cover later damage.
    pub fn take_damage(&self) -> bool {
        self.damaged.take()
    }

    /// Returns the index of a checkpoint that a pass has found damaged since the last call.
    pub fn take_damaged_checkpoint(&self) -> Option<Index> {
        self.damaged_checkpoint.take()
    }
}

/// Runs passes for as long as the process lives.
pub async fn run(
    directory: PathBuf,
    checkpoints: PathBuf,
    geometry: Geometry,
    identity: LogIdentity,
    scrubbed: Rc<Scrubbed>,
    doorbell: Rc<Doorbell>,
) {
    loop {
        sleep(SCRUB_INTERVAL).await;
        let sealed = scrubbed.sealed.borrow().clone();
        let mut damaged = 0;
        for segment in &sealed {
            if !scrubbed.sealed.borrow().contains(segment) {
                continue;
            }
            let finding = check(&directory, geometry, identity, segment).await;
            // A segment that was recycled meanwhile may have other content now.
            let is_current = scrubbed.sealed.borrow().contains(segment);
            if let Some(finding) = finding.filter(|_| is_current) {
                damaged += 1;
                tracing::error!(
                    "{}: {finding}. This member still has the state in memory, and writes a checkpoint that replaces \
                     this segment. Check the disk",
                    directory.display()
                );
            }
            sleep(SCRUB_SEGMENT_PAUSE).await;
        }
        let found = check_checkpoint(checkpoints.clone()).await;
        if found.is_some() {
            scrubbed.damaged_checkpoint.set(found);
            doorbell.ring();
        }
        tracing::info!(segments = sealed.len(), damaged, "log scrubbed");
        if damaged > 0 {
            scrubbed.found_damage();
            doorbell.ring();
        }
    }
}

/// Reads and checks the newest checkpoint on a background thread. Returns its index if it is damaged.
async fn check_checkpoint(directory: PathBuf) -> Option<Index> {
    run_background("scrub", move || damaged_checkpoint(&directory))
        .await
        .unwrap_or_else(|error| {
            tracing::warn!("cannot verify the checkpoint: cannot start a thread: {error}");
            None
        })
}

/// Reads and checks one segment on a background thread. Returns the damage, if there is any.
pub async fn check(
    directory: &Path,
    geometry: Geometry,
    identity: LogIdentity,
    segment: &SealedSegment,
) -> Option<SealedDamage> {
    let segment = *segment;
    let path = directory.join(segment.summary.sequence.file_name());
    let checked = run_background("scrub", move || {
        read_segment(&path, |file| {
            let damage = check_sealed(geometry, identity, &segment, file).err();
            if !file.unreadable().is_empty() {
                unreadable::retire(&path, file.unreadable());
            }
            damage
        })
    });
    let reason = match checked.await {
        Ok(Ok(damage)) => return damage,
        // The cause may be a lack of descriptors or memory, which is no sign of damage.
        Ok(Err(error)) => error.to_string(),
        Err(error) => format!("cannot start a thread: {error}"),
    };
    tracing::warn!("cannot verify a log segment: {reason}");
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: each pass that finds damage reports it, not only the first one.
    #[test]
    fn damage_is_told_again() {
        let scrubbed = Scrubbed::default();
        assert!(!scrubbed.take_damage());
        for _ in 0..2 {
            scrubbed.found_damage();
            assert!(scrubbed.take_damage());
            assert!(!scrubbed.take_damage());
        }
    }
}
