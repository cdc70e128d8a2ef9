//! Checkpoints: the conditions for taking one, its content beside the keys, and the part of the log that it replaces.
//!
//! One at a time, in slices of the time that writes and reads leave. The order of the steps makes a crash between any
//! two of them harmless:
//!
//! ```text
//! due -> Begin, Block... -> Finish -> durable under its name -> a mark in the log -> the mark is durable
//!                            |                                                       |
//!                            only when the log itself is durable up to the index     older checkpoints go,
//!                                                                                    then older segments
//! ```
//!
//! Before the mark is durable, everything that existed before is still there. After it, the checkpoint and the log
//! behind it hold the whole state. A leader keeps a longer log for a follower that needs it, and for a file in transfer
//! (`transfer`), up to `log_bytes_max`.

use std::time::Duration;

use crate::base::limits::{
    CHECKPOINT_BLOCK_BYTES, CHECKPOINT_BLOCKS_WAITING_MAX, CHECKPOINT_PAYLOAD_BYTES_MIN,
    CHECKPOINT_RETRY_SECONDS, LOG_BYTES_MAX, LOG_BYTES_PER_CHECKPOINT_MIN, LOG_PER_CHECKPOINT,
    LOG_PER_STATE,
};
use crate::base::{Index, Instant};
use crate::checkpoint::{CheckpointId, Encoded, Origin, Source, Writer};
use crate::keyspace::Keyspace;
use crate::keyspace::steps::Steps;
use crate::keyspace::walk::state::StateWalk;
use crate::raft::ProgressState;
use crate::shard::Shard;
use crate::shard::event::{CheckpointEffect, Effects, EndReason, LogEffect};
use crate::shard::group::install::Incoming;
use crate::shard::storage::Storage;
use crate::shard::workers::WorkerJob;
use crate::wal::{CommitSequence, SegmentSequence};

/// Bytes that differences save for each byte that counts as payload. Workers take a part of their replay.
const SAVED_BYTES_DIVISOR: u64 = 2;

/// Limits that make a checkpoint due, and the limit for receiving one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointLimits {
    /// Bytes of entries since the last checkpoint, at least; and at least as many as that one's size, so that writing
    /// checkpoints never costs more than writing the log. The bytes that differences save count half.
    pub payload_bytes_min: u64,
    /// Bytes of the log's segments, from which on a checkpoint is due however few entries are in them.
    pub log_bytes_max: u64,
    /// Whether both limits rise with the size of the last checkpoint, as far as the disk has room.
    pub grows_with_state: bool,
    /// Memory up to which a follower loads a received checkpoint beside its old state.
    pub states_bytes_max: u64,
    /// Whether the log is on a memory file system, where checkpoints are cheap and each segment takes memory.
    pub is_log_in_memory: bool,
}

impl Default for CheckpointLimits {
    fn default() -> CheckpointLimits {
        CheckpointLimits {
            payload_bytes_min: CHECKPOINT_PAYLOAD_BYTES_MIN,
            log_bytes_max: LOG_BYTES_MAX,
            grows_with_state: true,
            states_bytes_max: u64::MAX,
            is_log_in_memory: false,
        }
    }
}

/// A checkpoint that is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointSummary {
    /// The checkpoint.
    pub id: CheckpointId,
    /// Bytes of its file.
    pub size_bytes: u64,
    /// Origin, as the file's name says it.
    pub source: Source,
}

/// The newest checkpoint, as followers may be sent it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ToSend {
    pub(crate) summary: CheckpointSummary,
    /// Whether so little log has come after it that a follower has both before the next one, or whether there is no
    /// better one to be had.
    is_new: bool,
}

impl ToSend {
    /// Whether much log has come after it, so that the follower must not take long.
    pub(crate) fn is_late(&self) -> bool {
        !self.is_new
    }

    /// Whether it is worth sending to a follower that passed over all up to `passed`. One that was taken since is,
    /// however much log has come meanwhile: the next would come as late.
    pub(crate) fn is_worth(&self, passed: Index) -> bool {
        self.is_new || self.summary.id.index > passed
    }
}

/// Checkpoints of a shard.
pub(crate) struct Checkpoints {
    pub(in crate::shard) limits: CheckpointLimits,
    /// The newest that is durable.
    last: Option<CheckpointSummary>,
    /// End of the log when it began.
    last_began: LogPosition,
    writing: Option<Writing>,
    /// The last one is durable, and the log does not say so yet.
    to_mark: bool,
    /// The commit that will say so.
    mark: Option<CommitSequence>,
    /// The log says durably that there is a checkpoint here: what is before is needless.
    marked: Option<Index>,
    /// Below this the driver was told to remove checkpoints.
    removed_before: Index,
    /// Writing failed; when it may be tried again.
    retry_at: Option<Instant>,
    /// The file of this one was found not to hold: another one must be taken.
    unreadable: Option<CheckpointId>,
    /// Entries up to here may be unreadable in the log: a follower gets a checkpoint that holds them.
    log_unreadable: Index,
    /// Checkpoint that comes from the leader.
    pub(crate) incoming: Incoming,
    /// Effects of this event.
    pub(crate) effects: Vec<CheckpointEffect>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LogPosition {
    /// Bytes of entries so far, from [`crate::wal::Appender::entry_bytes`].
    entry_bytes: u64,
    /// Bytes that differences had saved in the present keyspace.
    saved_bytes: u64,
    /// The segment that is opened next.
    next_segment: SegmentSequence,
}

impl LogPosition {
    fn saved_since(&self, keyspace: &Keyspace) -> u64 {
        keyspace.tally().saved_bytes - self.saved_bytes
    }
}

struct Writing {
    writer: Writer,
    began: LogPosition,
    /// Blocks handed out and not written.
    blocks_waiting: usize,
    /// Whether the driver was told to give it its name.
    finishing: bool,
}

impl Checkpoints {
    pub(crate) fn new(limits: CheckpointLimits, last: Option<CheckpointSummary>) -> Checkpoints {
        Checkpoints {
            limits,
            last,
            last_began: LogPosition::default(),
            writing: None,
            // The log may not say yet that it leads there.
            to_mark: last.is_some_and(|last| last.source == Source::Member),
            mark: None,
            marked: None,
            removed_before: Index(0),
            retry_at: None,
            unreadable: None,
            log_unreadable: Index(0),
            incoming: Incoming::default(),
            effects: Vec::new(),
        }
    }

    /// The index of the newest that is durable; zero for none.
    pub(crate) fn last_index(&self) -> Index {
        self.last.map_or(Index(0), |last| last.id.index)
    }

    /// The index of the newest that is durable, unless its file was found not to hold; zero for none.
    pub(crate) fn readable_index(&self) -> Index {
        let readable = self.last.filter(|last| self.unreadable != Some(last.id));
        readable.map_or(Index(0), |last| last.id.index)
    }

    pub(crate) fn limits(&self) -> &CheckpointLimits {
        &self.limits
    }

    /// Whether no file is being written, nor is to be written now: one at a time, whoever it comes from.
    pub(crate) fn may_begin(&self) -> bool {
        self.writing.is_none() && self.incoming.is_idle() && self.retry_at.is_none()
    }

    /// The file of a checkpoint is damaged.
    pub(crate) fn unreadable(&mut self, id: CheckpointId) {
        if self.last.is_some_and(|last| last.id == id) {
            self.unreadable = Some(id);
        }
    }

    /// The log on disk does not hold the entry at `index` any more. A checkpoint before it would lead a follower
    /// there again.
    pub(crate) fn log_unreadable(&mut self, index: Index) {
        self.log_unreadable = self.log_unreadable.max(index);
    }

    /// There is a newer durable checkpoint, `began` where the log stood then. `mark` is the commit that says so,
    /// if there is one already.
    pub(crate) fn adopt(
        &mut self,
        summary: CheckpointSummary,
        began: LogPosition,
        mark: Option<CommitSequence>,
    ) {
        self.last = Some(summary);
        self.last_began = began;
        self.unreadable = None;
        self.to_mark = mark.is_none();
        self.mark = mark;
    }

    /// Whether the next slice would write something.
    pub(crate) fn has_work(&self) -> bool {
        self.writing.as_ref().is_some_and(|writing| {
            writing.writer.has_work()
                || writing.writer.has_block()
                    && writing.blocks_waiting < CHECKPOINT_BLOCKS_WAITING_MAX
        }) || self.incoming.has_work()
    }

    /// Whether the one that is being taken is what keeps versions from being reclaimed. While a read keeps earlier ones,
    /// nothing is freed by hurrying.
    pub(crate) fn is_pinned_lowest(&self, keyspace: &mut Keyspace) -> bool {
        let writing = self.writing.as_ref();
        writing.is_some_and(|writing| writing.writer.is_pinned_lowest(keyspace))
    }

    /// Returns whether writes are outrunning the one that is being taken, so that a replay would grow without a limit.
    pub(crate) fn is_outrun(&self, keyspace: &Keyspace) -> bool {
        let writing = self.writing.as_ref();
        writing.is_some_and(|writing| {
            2 * writing.began.saved_since(keyspace) >= self.replay_bytes_max()
        })
    }

    /// Returns the bytes that differences may save before a checkpoint is due. A longer log does not raise this, because
    /// they take more time to replay than to read.
    fn replay_bytes_max(&self) -> u64 {
        let least = self
            .limits
            .payload_bytes_min
            .saturating_mul(SAVED_BYTES_DIVISOR);
        least.max(self.last_bytes())
    }

    fn last_bytes(&self) -> u64 {
        self.last.map_or(0, |last| last.size_bytes)
    }

    pub(crate) fn encoded(&mut self, encoded: Encoded) {
        if let Some(writing) = &mut self.writing {
            writing.writer.accept(encoded);
        }
    }

    /// The oldest block handed out is written.
    pub(crate) fn block_written(&mut self) {
        if let Some(writing) = &mut self.writing {
            assert!(writing.blocks_waiting > 0, "no block is being written");
            writing.blocks_waiting -= 1;
        } else {
            self.incoming.block_written();
        }
    }

    /// The checkpoint has its name, durably.
    pub(crate) fn durable(&mut self, id: CheckpointId) {
        let Some(writing) = self.writing.take() else {
            self.incoming.durable(id);
            return;
        };
        assert!(writing.finishing, "a checkpoint that is not finished");
        assert_eq!(writing.writer.origin().id(), id, "another checkpoint");
        let summary = CheckpointSummary {
            id,
            size_bytes: writing.writer.size_bytes(),
            source: Source::Log,
        };
        self.adopt(summary, writing.began, None);
    }

    /// The file could not be written; it is given up, and nothing was lost.
    pub(crate) fn failed(&mut self, now: Instant) {
        self.writing = None;
        self.give_up_incoming();
        // The driver reports no block of it any more.
        self.incoming = Incoming::default();
        self.wait_to_retry(now);
    }

    /// Nothing is written for a while.
    pub(crate) fn wait_to_retry(&mut self, now: Instant) {
        self.retry_at = Some(now + Duration::from_secs(CHECKPOINT_RETRY_SECONDS));
    }

    pub(crate) fn tick(&mut self, now: Instant) {
        if self.retry_at.is_some_and(|at| at <= now) {
            self.retry_at = None;
        }
    }
}

impl Storage {
    /// Bytes of the segments that were opened since the log stood at `position`, as far as they are still there.
    pub(in crate::shard) fn log_bytes_since(&self, position: &LogPosition) -> u64 {
        let next = self.log.next_segment().0;
        let opened = next.saturating_sub(position.next_segment.0);
        let bytes = opened.saturating_mul(self.log.segment_size_bytes());
        bytes.min(self.log.log_size_bytes())
    }

    /// Whether a checkpoint at `index` frees enough of a log in memory: a segment, and half the size of the state.
    fn frees_memory(&self, index: Index, state_bytes: u64) -> bool {
        if !self.checkpoints.limits.is_log_in_memory {
            return false;
        }
        let covered = self.checkpoints.last_index().next()..=index;
        let successors = self.log.segments().skip(1);
        let count = successors
            .filter(|next| covered.contains(&next.first_index))
            .count();
        count as u64 * self.log.segment_size_bytes() > state_bytes / 2
    }

    /// Returns the size of log that is worth another checkpoint like the last one, as far as the disk can spare it. The rest
    /// of the disk is for a growing state, and for the log during that checkpoint.
    fn log_allowance_bytes(&self) -> u64 {
        let Checkpoints { limits, last, .. } = &self.checkpoints;
        let Some(last) = last.filter(|_| limits.grows_with_state) else {
            return 0;
        };
        let spared = last.size_bytes.saturating_add(limits.log_bytes_max);
        let room = self.space.log_capacity_bytes.saturating_sub(spared);
        room.min(LOG_PER_CHECKPOINT * last.size_bytes)
    }

    /// Returns the limit of the log's size that is in force.
    pub(in crate::shard) fn log_bytes_max(&self) -> u64 {
        let least = self.checkpoints.limits.log_bytes_max;
        least.max(self.log_allowance_bytes())
    }

    /// Whether the log must get shorter even if a follower needs it.
    pub(in crate::shard) fn log_is_too_long(&self) -> bool {
        let is_long = self.log.log_size_bytes() > self.log_bytes_max();
        is_long || self.space.lacks_segment
    }
}

impl Shard {
    /// The newest checkpoint that is durable.
    #[must_use]
    pub fn last_checkpoint(&self) -> Option<CheckpointSummary> {
        self.storage.checkpoints.last
    }

    /// Begins a checkpoint when one is due, and writes on at the one that was begun.
    pub(in crate::shard) fn write_checkpoint(&mut self, steps: &mut Steps, effects: &mut Effects) {
        if !self.storage.checkpoints.effects.is_empty() {
            effects
                .checkpoint
                .append(&mut self.storage.checkpoints.effects);
        }
        if self.checkpoint_is_due() {
            self.begin_checkpoint(effects);
        }
        let Some(writing) = &mut self.storage.checkpoints.writing else {
            return;
        };
        writing.writer.set_offloading(self.offloads);
        loop {
            if writing.blocks_waiting < CHECKPOINT_BLOCKS_WAITING_MAX
                && let Some(block) = writing.writer.take_block()
            {
                writing.blocks_waiting += 1;
                effects.checkpoint.push(CheckpointEffect::Block(block));
            } else if steps.spent() || !writing.writer.has_work() {
                break;
            } else if let Some(job) = writing.writer.run(&mut self.state.keyspace, steps) {
                effects.jobs.push(WorkerJob::Encode(Box::new(job)));
            }
        }
        if let Some(revision) = writing.writer.corrupt_revision() {
            self.end = Some(EndReason::CorruptValue { revision });
        }
        writing.writer.let_go(&mut self.state.keyspace);
        let id = writing.writer.origin().id();
        // A checkpoint beyond the durable log would leave a gap behind it after a crash.
        if writing.writer.is_done()
            && !writing.finishing
            && self.storage.log.durable_index() >= id.index
        {
            writing.finishing = true;
            let finish = CheckpointEffect::Finish(id, Source::Log);
            effects.checkpoint.push(finish);
        }
    }

    fn checkpoint_is_due(&self) -> bool {
        let last_began = &self.storage.checkpoints.last_began;
        let idle = self.storage.checkpoints.may_begin()
            && !self.storage.checkpoints.to_mark
            && self.storage.checkpoints.mark.is_none()
            && !self.stopping;
        let index = self.state.keyspace.committed_index();
        let last_index = self.storage.checkpoints.last_index();
        let replaces = self.storage.checkpoints.unreadable.is_some() && index == last_index;
        if !idle || (index <= last_index && !replaces) {
            return false;
        }
        let wanted = self
            .group
            .transfers
            .wants_checkpoint(self.checkpoint_to_send())
            && index >= self.storage.checkpoints.log_unreadable;
        // The work of a replay, which its differences reduce only in part.
        let saved = last_began.saved_since(&self.state.keyspace);
        let payload =
            self.storage.log.entry_bytes() - last_began.entry_bytes + saved / SAVED_BYTES_DIVISOR;
        let checkpoints = &self.storage.checkpoints;
        let replay_max = checkpoints.replay_bytes_max();
        let payload_min = (checkpoints.limits.payload_bytes_min)
            .max(checkpoints.last_bytes())
            .max(self.storage.log_allowance_bytes());
        // Without a segment more than at the last one, another would free nothing.
        let log_is_long = self.storage.log.log_size_bytes() >= self.storage.log_bytes_max()
            && self.storage.log.next_segment() > last_began.next_segment;
        let state = self.state.keyspace.stored_bytes();
        let log_per_checkpoint = LOG_BYTES_PER_CHECKPOINT_MIN.max(LOG_PER_STATE * state);
        let log_is_long =
            log_is_long || self.storage.log_bytes_since(last_began) >= log_per_checkpoint;
        // The apply may lag behind the commit; then the cluster's state is one of a later index.
        let together = self.state.cluster.is_unchanged_after(index);
        let wanted = wanted
            || self.storage.repair.wants_checkpoint(last_index)
            || self.storage.checkpoints.unreadable.is_some()
            || self.wants_backup()
            || self.storage.frees_memory(index, state)
            || self.storage.needs_checkpoint(index);
        (payload >= payload_min || saved >= replay_max || log_is_long || wanted) && together
    }

    /// The newest checkpoint, if it can be sent.
    pub(in crate::shard) fn checkpoint_to_send(&self) -> Option<ToSend> {
        let Checkpoints {
            last,
            last_began,
            unreadable,
            log_unreadable,
            retry_at,
            ..
        } = &self.storage.checkpoints;
        let last =
            last.filter(|last| *unreadable != Some(last.id) && last.id.index >= *log_unreadable)?;
        let log_after = self.storage.log.entry_bytes() - last_began.entry_bytes;
        let is_new = log_after <= self.storage.log_bytes_max() / 2
            || self.state.keyspace.committed_index() <= last.id.index
            || retry_at.is_some();
        Some(ToSend {
            summary: last,
            is_new,
        })
    }

    /// Room that the next checkpoint may need on the disk, in bytes.
    ///
    /// Returns nothing while one is written or the one before is still needed: its file becomes the next reserve.
    #[must_use]
    pub fn next_checkpoint_bytes(&self) -> Option<u64> {
        let Checkpoints {
            last,
            writing,
            to_mark,
            mark,
            incoming,
            ..
        } = &self.storage.checkpoints;
        let is_idle = writing.is_none() && incoming.is_idle() && !to_mark && mark.is_none();
        let state = self.state.keyspace.stored_bytes();
        // The file repeats the key in each version, the account of memory does not.
        let size = match last {
            Some(last) => state.max(last.size_bytes.min(2 * state)),
            // The first file is kept, and the one after it has no older one to take the place of.
            None => 2 * state,
        };
        is_idle.then_some(size + CHECKPOINT_BLOCK_BYTES as u64)
    }

    /// Returns the end of the log.
    pub(in crate::shard) fn log_position(&self) -> LogPosition {
        LogPosition {
            entry_bytes: self.storage.log.entry_bytes(),
            saved_bytes: self.state.keyspace.tally().saved_bytes,
            next_segment: self.storage.log.next_segment(),
        }
    }

    #[cold]
    fn begin_checkpoint(&mut self, effects: &mut Effects) {
        let walk = StateWalk::new(&mut self.state.keyspace).with_packed(self.state.may_pack());
        let mark = walk.mark();
        let term = self
            .raft
            .log()
            .term_at(mark.index)
            .expect("a committed entry after the last checkpoint is in the log");
        let origin = Origin {
            cluster: self.settings.identity.cluster,
            shard: self.settings.shard,
            term,
            mark,
        };
        let rows = self.state.rows(&origin);
        self.storage.checkpoints.writing = Some(Writing {
            writer: Writer::new(origin, walk, &rows),
            began: self.log_position(),
            blocks_waiting: 0,
            finishing: false,
        });
        effects
            .checkpoint
            .push(CheckpointEffect::Begin(origin.id()));
    }

    /// Says in the log that there is a durable checkpoint, and, when that is durable itself, gives up what
    /// came before it: as far as no follower that is heard needs it, while the log is not too long.
    pub(in crate::shard) fn release_log(&mut self, now: Instant, effects: &mut Effects) {
        let Checkpoints {
            last,
            to_mark,
            mark,
            marked,
            ..
        } = &mut self.storage.checkpoints;
        if *to_mark
            && let Some(last) = last
            && last.id.index <= self.storage.log.hard_state().commit
        {
            // Without room it is said with the next event.
            if let Ok(commit) = self
                .storage
                .log
                .stage_checkpoint(last.id.term, last.id.index)
            {
                *to_mark = false;
                *mark = Some(commit);
            }
        }
        if mark.is_some_and(|commit| commit <= self.storage.log.durable_commit()) {
            *mark = None;
            *marked = last.map(|last| last.id.index);
            if let Some(last) = last
                && last.source == Source::Member
            {
                last.source = Source::Log;
                effects.checkpoint.push(CheckpointEffect::Settle(last.id));
            }
        }
        // A full disk may have no room for the mark before these segments are used again. A restart finds the checkpoint
        // by its file, and the log reaches it.
        if self.storage.space.lacks_segment
            && let Some(last) = last
            && last.source == Source::Log
        {
            *marked = Some(last.id.index);
        }
        let Some(marked) = *marked else {
            return;
        };
        if self.storage.log_is_too_long() {
            self.group
                .transfers
                .abandon_before(marked, &mut self.notices);
        }
        let on_the_way = self.group.transfers.oldest();
        let files_before = on_the_way.map_or(marked, |oldest| oldest.min(marked));
        if files_before > self.storage.checkpoints.removed_before {
            self.storage.checkpoints.removed_before = files_before;
            let remove = CheckpointEffect::RemoveBefore(files_before);
            effects.checkpoint.push(remove);
        }
        // Usually the oldest segment is still needed, and consensus has released the entries before it.
        let oldest = self.storage.log.segments().next();
        if oldest.is_none_or(|oldest| oldest.first_index <= self.raft.log().base().index.next())
            && self.storage.log.recyclable(files_before).is_empty()
        {
            return;
        }
        let needless = files_before.min(self.needed_by_followers(now).unwrap_or(marked));
        for sequence in self.storage.log.recyclable(needless) {
            self.storage.log.recycled(sequence);
            effects.log.push(LogEffect::Recycle(sequence));
        }
        // A cut may have taken the log back behind the beginning of a segment.
        let first = self
            .storage
            .log
            .segments()
            .map(|segment| segment.first_index)
            .min();
        if let Some(first) = first {
            let released = Index(first.0.saturating_sub(1)).min(marked);
            self.raft.log_released(released);
        }
    }

    /// Returns the match index of the slowest reachable follower: the log serves it while that is not too long.
    fn needed_by_followers(&self, now: Instant) -> Option<Index> {
        if self.storage.log_is_too_long() {
            return None;
        }
        let own = self.raft.id();
        let others = self.raft.membership().members().filter(|&id| id != own);
        let needs = |id| {
            let progress = self.raft.progress(id)?;
            let heard = now.since(progress.last_heard) <= self.raft.timeout_ceiling();
            let served = progress.state != ProgressState::Checkpoint && !progress.lost_entries;
            (heard && served).then_some(progress.matched)
        };
        others.filter_map(needs).min()
    }
}
