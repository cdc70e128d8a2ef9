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
use super::{Follower, RETRY_INTERVAL, Timeline, UNSTORED, Warnings};
use crate::backup::archive::{Name, TREE_BYTES_MAX, Tree, TreeMark, TreeStep};
use crate::changes::snapshot::V2_INDEX_FIRST;
use crate::changes::wall_ms;
use crate::terminal::failure::{Failure, Outcome};

/// Rate at which a tree that keeps changing fills the archive. A larger tree is stored less often.
const BYTES_PER_SECOND: u64 = 16 << 10;
/// Longest pause for that reason: half the lag that `/health` allows.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// Time in which the source must tell a stopping follower whether its tree has changed.
const LAST_CHECK_TIME_MAX: Duration = Duration::from_secs(2);

pub(super) struct TreeWatch {
    stored: Mutex<TreeMark>,
    /// Time up to which a stopping follower wants the changes.
    wanted_ms: AtomicI64,
    /// Whether a changed tree is on its way into the archive.
    is_storing: AtomicBool,
}

impl TreeWatch {
    pub(super) fn new(stored: TreeMark) -> TreeWatch {
        TreeWatch {
            stored: Mutex::new(stored),
            wanted_ms: AtomicI64::new(0),
            is_storing: AtomicBool::new(false),
        }
    }

    pub(super) fn stored(&self) -> TreeMark {
        *lock(&self.stored)
    }

    /// Stores each changed tree until `is_done` returns true.
    pub(super) fn run(
        &self,
        follower: &Follower<'_>,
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
            let updated = self.update(follower, timeline, &mut source.client, &is_done);
            self.is_storing.store(false, SeqCst);
            match updated {
                Ok(size_bytes) => {
                    follower.publish(timeline);
                    let pause = Duration::from_secs(size_bytes / BYTES_PER_SECOND).min(PAUSE_MAX);
                    let pause = pause.max(follower.flags.segment_interval);
                    wait(pause, || is_done() || self.is_wanted());
                }
                Err(failure) => {
                    warnings.note(follower.metrics, "cannot read the v2 tree", failure);
                    source.client.fail_over();
                    source.reload();
                    wait(RETRY_INTERVAL, &is_done);
                }
            }
        }
    }

    /// Waits until the changes before this call are stored, or until the follower must stop.
    pub(super) fn await_current(&self, follower: &Follower<'_>) {
        self.wanted_ms.store(wall_ms() + 1, SeqCst);
        wait(LAST_CHECK_TIME_MAX, || !self.is_wanted());
        let is_over = || follower.is_stopping() || !self.is_storing.load(SeqCst);
        wait(Duration::MAX, || is_over() || !self.is_wanted());
    }

    fn is_wanted(&self) -> bool {
        self.wanted_ms.load(SeqCst) > self.stored().current_ms
    }

    /// Stores the source's tree if it has changed. Returns the stored bytes.
    fn update(
        &self,
        follower: &Follower<'_>,
        timeline: &Timeline,
        client: &mut Client,
        is_done: impl Fn() -> bool,
    ) -> Outcome<u64> {
        let (stored, current_ms) = (self.stored(), wall_ms());
        if read_index(client, stored.index)? == stored.index {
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
        let write = || follower.archive.write_sealed(name, &sealed);
        let is_over = || is_done() || follower.is_stopping();
        match follower.retry("cannot store the v2 tree", is_over, write) {
            Some(()) => *lock(&self.stored) = TreeMark { index, current_ms },
            None if timeline.end.get().is_none() => follower.fail(UNSTORED),
            None => {}
        }
        Ok(sealed.len() as u64)
    }
}

/// An etcd has no such call, and its snapshots have no v2 tree either.
fn read_index(client: &mut Client, stored: u64) -> Outcome<u64> {
    match client.call(&V2TreeRequest { index_only: true }) {
        Err(error) if error.cause().has_code(Code::Unimplemented) => (stored == V2_INDEX_FIRST)
            .then_some(stored)
            .ok_or_else(|| Failure::error("the member is too old to send it: upgrade the source")),
        response => Ok(response?.index),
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
