//! Scrub: reads the sealed segments of the log and the checkpoint again at intervals, to find damage while the state is in
//! memory.
//!
//! One task on the shard's core. A background thread reads one file at a time past the page cache and checks it. The
//! scrub logs and reports damage and repairs nothing. A second task reports the files that [`presence`] has found missing.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use kontiki_datadir::checkpoint::damaged_checkpoint;
use kontiki_datadir::presence::{self, NeededFile};
use kontiki_datadir::read::read_segment;
use kontiki_datadir::unreadable;
use kontiki_engine::base::{Index, ShardId};
use kontiki_engine::shard::event::Event;
use kontiki_engine::wal::{Geometry, LogIdentity, SealedDamage, SealedSegment, check_sealed};
use kontiki_runtime::io::background::run_background;
use kontiki_runtime::io::executor::sleep;
use kontiki_runtime::io::mailbox::mailbox;

use super::router::Doorbell;

/// Lost files on their way to the core. The next check sends the others.
const LOSSES_MAX: usize = 64;
/// Time between two passes over the sealed segments.
const SCRUB_INTERVAL: Duration = Duration::from_hours(24);
/// Pause between two segments of one pass, so that it takes a small share of the disk.
const SCRUB_SEGMENT_PAUSE: Duration = Duration::from_secs(2);

/// Data that the shard's core and the scrub share.
#[derive(Default)]
pub struct Scrubbed {
    /// Segments to read, oldest first. Kept current by the core.
    pub sealed: RefCell<Vec<SealedSegment>>,
    /// Findings that the shard does not know of. The core takes them in its next turn.
    findings: RefCell<Vec<Finding>>,
}

/// A corrupt or missing file. The shard learns of each, because its remedy for earlier damage does not cover later damage.
pub enum Finding {
    CorruptSegment,
    LostSegment,
    Checkpoint(Index),
}

impl Finding {
    pub fn event(self) -> Event<'static> {
        match self {
            Finding::CorruptSegment => Event::LogDamaged,
            Finding::LostSegment => Event::SegmentLost,
            Finding::Checkpoint(index) => Event::CheckpointDamaged(index),
        }
    }
}

impl Scrubbed {
    fn report(&self, finding: Finding, doorbell: &Doorbell) {
        self.findings.borrow_mut().push(finding);
        doorbell.ring();
    }

    pub fn take_finding(&self) -> Option<Finding> {
        self.findings.borrow_mut().pop()
    }
}

/// Reports lost files for as long as the process lives.
pub async fn report_losses(shard: ShardId, scrubbed: Rc<Scrubbed>, doorbell: Rc<Doorbell>) {
    let (sender, mut losses) = mailbox(LOSSES_MAX);
    presence::subscribe(shard, sender);
    while let Some(file) = losses.receive().await {
        let finding = match file {
            NeededFile::Segment(_) => Finding::LostSegment,
            NeededFile::Checkpoint { index, .. } => Finding::Checkpoint(index),
        };
        scrubbed.report(finding, &doorbell);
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
        if let Some(index) = check_checkpoint(checkpoints.clone()).await {
            scrubbed.report(Finding::Checkpoint(index), &doorbell);
        }
        tracing::info!(segments = sealed.len(), damaged, "log scrubbed");
        if damaged > 0 {
            scrubbed.report(Finding::CorruptSegment, &doorbell);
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
