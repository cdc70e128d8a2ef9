//! The watch of the source's v2 tree. No revision has its changes, so a changed tree is stored as a whole.

use std::sync::Mutex;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64};
use std::time::Duration;

use kontiki_client::{Client, ClientError, Request as _, wait};
use kontiki_etcd::api::pb::kontiki::{V2TreeRequest, V2TreeResponse};
use kontiki_etcd::api::status::Code;

use super::lane::lock;
use super::source::Source;
use super::{BackupProcess, RETRY_INTERVAL, Timeline, UNSTORED, Warnings};
use crate::backup::archive::{Name, TREE_BYTES_MAX, Tree, TreeMark, TreeStep};
use crate::changes::snapshot::V2_INDEX_FIRST;
use crate::changes::wall_ms;
use crate::terminal::failure::{Failure, Outcome};

/// Rate at which a tree that keeps changing fills the archive. A larger tree is stored less often.
const BYTES_PER_SECOND: u64 = 16 << 10;
/// Longest pause for that reason: half the lag that `/health` allows.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// Time in which the source must tell a stopping backup process whether its tree has changed.
const LAST_CHECK_TIME_MAX: Duration = Duration::from_secs(2);

pub(super) struct TreeWatch {
    stored: Mutex<TreeMark>,
    /// Index of the newest snapshot's tree. `None` if its manifest does not have it.
    saved_index: Mutex<Option<u64>>,
    /// Whether a member has lacked the call for the tree.
    lacks_call: AtomicBool,
    /// Time up to which a stopping backup process wants the changes.
    wanted_ms: AtomicI64,
    /// Whether a changed tree is on its way into the archive.
    is_storing: AtomicBool,
}

impl TreeWatch {
    pub(super) fn new(stored: TreeMark, saved_index: Option<u64>) -> TreeWatch {
        TreeWatch {
            stored: Mutex::new(stored),
            saved_index: Mutex::new(saved_index),
            lacks_call: AtomicBool::new(false),
            wanted_ms: AtomicI64::new(0),
            is_storing: AtomicBool::new(false),
        }
    }

    pub(super) fn stored(&self) -> TreeMark {
        *lock(&self.stored)
    }

    pub(super) fn note_snapshot(&self, index: Option<u64>) {
        *lock(&self.saved_index) = index;
    }

    /// Returns whether only a new snapshot can show if the source has v2 keys.
    pub(super) fn needs_snapshot(&self) -> bool {
        self.lacks_call.load(SeqCst) && lock(&self.saved_index).is_none()
    }

    /// Stores each changed tree until `is_done` returns true.
    pub(super) fn run(
        &self,
        process: &BackupProcess<'_>,
        timeline: &Timeline,
        mut source: Source,
        is_done: impl Fn() -> bool,
    ) {
        let (mut warnings, mut read_ms) = (Warnings::default(), 0);
        loop {
            // The root shard's stream shows that the source is up, and has this history.
            let is_up =
                || timeline.is_verified.load(SeqCst) && timeline.lanes[0].read_ms() > read_ms;
            wait(Duration::MAX, || is_done() || is_up() || self.is_wanted());
            if is_done() {
                return;
            }
            read_ms = timeline.lanes[0].read_ms();
            let updated = self.update(process, timeline, &mut source.client, &is_done);
            let has_changed = self.is_storing.swap(false, SeqCst);
            match updated {
                Ok(size_bytes) => {
                    process.publish(timeline);
                    let pause = Duration::from_secs(size_bytes / BYTES_PER_SECOND).min(PAUSE_MAX);
                    let pause = pause.max(process.flags.segment_interval);
                    wait(pause, || is_done() || self.is_wanted());
                }
                Err(failure) => {
                    // The next download of a tree that is too large would fail as well.
                    let is_lasting = has_changed && !failure.is_transient();
                    let pause = if is_lasting {
                        PAUSE_MAX
                    } else {
                        RETRY_INTERVAL
                    };
                    warnings.note(process.metrics, "cannot read the v2 tree", failure);
                    source.client.fail_over();
                    source.reload();
                    wait(pause, &is_done);
                }
            }
        }
    }

    /// Waits until the changes before this call are stored, or until the backup process must stop.
    pub(super) fn await_current(&self, process: &BackupProcess<'_>) {
        self.wanted_ms.store(wall_ms() + 1, SeqCst);
        wait(LAST_CHECK_TIME_MAX, || !self.is_wanted());
        let is_over = || process.is_stopping() || !self.is_storing.load(SeqCst);
        wait(Duration::MAX, || is_over() || !self.is_wanted());
    }

    fn is_wanted(&self) -> bool {
        self.wanted_ms.load(SeqCst) > self.stored().current_ms
    }

    /// Stores the source's tree if it has changed. Returns the stored bytes.
    fn update(
        &self,
        process: &BackupProcess<'_>,
        timeline: &Timeline,
        client: &mut Client,
        is_done: impl Fn() -> bool,
    ) -> Outcome<u64> {
        let (stored, current_ms) = (self.stored(), wall_ms());
        if self.read_index(client)? == stored.index {
            lock(&self.stored).current_ms = current_ms;
            return Ok(0);
        }
        self.is_storing.store(true, SeqCst);
        let (cluster, index, tree) = download(client, &is_done)?;
        // The source may have been replaced before the download. Only a stream that continues after it rules that out.
        let seen_ms = wall_ms();
        let is_confirmed = || timeline.lanes[0].read_ms() > seen_ms;
        wait(Duration::MAX, || is_done() || is_confirmed());
        if !is_confirmed() || !timeline.accepts(cluster) {
            return Ok(0);
        }
        if index <= stored.index {
            timeline.has_diverged.store(true, SeqCst);
            let reason =
                || format!("the source has another history: its v2 index has fallen to {index}");
            timeline.end.get_or_init(reason);
            return Ok(0);
        }
        let step = TreeStep {
            index,
            previous: stored.index,
            after_ms: stored.current_ms,
            seen_ms,
        };
        let name = Name::Tree {
            timeline: timeline.id,
            step,
        };
        let sealed = tree.seal(name);
        // As for a segment: the index must have a change of the users that protects this tree.
        timeline.users.await_check();
        let write = || process.archive.write_sealed(name, &sealed);
        let is_over = || is_done() || process.is_stopping();
        match process.retry("cannot store the v2 tree", is_over, write) {
            Some(()) => *lock(&self.stored) = TreeMark { index, current_ms },
            None if timeline.end.get().is_none() => process.fail(UNSTORED),
            None => {}
        }
        Ok(sealed.len() as u64)
    }

    fn read_index(&self, client: &mut Client) -> Outcome<u64> {
        match client.call(&V2TreeRequest { index_only: true }) {
            Err(error) if error.cause().has_code(Code::Unimplemented) => self.assume_index(),
            response => Ok(response?.index),
        }
    }

    /// A source without the call passes while the archive shows no v2 keys. The snapshots of an etcd never have any.
    fn assume_index(&self) -> Outcome<u64> {
        self.lacks_call.store(true, SeqCst);
        let stored = self.stored().index;
        match lock(&self.saved_index).map(|saved| saved.max(stored)) {
            Some(V2_INDEX_FIRST) => Ok(V2_INDEX_FIRST),
            Some(_) => Err(Failure::error(
                "the member is too old to send it: upgrade the source",
            )),
            None => Err(Failure::error(
                "the member cannot send it, so a new snapshot is due",
            )),
        }
    }
}

/// Returns the source's cluster id, the index of its tree, and the tree.
fn download(client: &mut Client, is_done: impl Fn() -> bool) -> Outcome<(u64, u64, Tree)> {
    client.stream(V2TreeRequest::PATH, &[])?;
    client.send(&V2TreeRequest::default(), true)?;
    let (mut tree, mut size_bytes, mut origin) = (Tree::default(), 0, None);
    while let Some(response) = client.receive::<V2TreeResponse>(client.deadline())? {
        size_bytes += response
            .rows
            .iter()
            .map(|row| row.len() as u64)
            .sum::<u64>();
        if size_bytes > TREE_BYTES_MAX {
            return Err(Failure::error(format!(
                "it exceeds {} MiB: delete v2 keys, or use `kontiki backup` without --follow",
                TREE_BYTES_MAX >> 20
            )));
        }
        if is_done() {
            return Err(ClientError::Late.into());
        }
        origin = response
            .header
            .map(|header| (header.cluster_id, response.index));
        tree.rows.extend(response.rows);
    }
    let (cluster, index) = origin.ok_or(ClientError::Nonsense)?;
    Ok((cluster, index, tree))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a source that cannot send its tree passes only while the newest snapshot is known to have no v2 keys.
    #[test]
    fn old_sources_need_an_empty_tree() {
        let stored = TreeMark {
            index: V2_INDEX_FIRST,
            current_ms: 0,
        };
        let watch = TreeWatch::new(stored, None);
        assert!(!watch.needs_snapshot());
        assert!(watch.assume_index().is_err() && watch.needs_snapshot());
        watch.note_snapshot(Some(V2_INDEX_FIRST));
        assert!(watch.assume_index().is_ok() && !watch.needs_snapshot());
        watch.note_snapshot(Some(V2_INDEX_FIRST + 1));
        assert!(watch.assume_index().is_err());
    }
}
