//! Records that wait for the disk, and the newest entries.
//!
//! Owns their memory and its bound, and decides which records share a commit. Must never decide where a commit goes: that
//! is the appender. A leader encodes its entries into a *chunk*; a follower gets them in the buffer of a frame. Commits,
//! recent entries and frames then hold ranges of that memory. Nothing is stored into a mapped page before its commit.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use crate::base::limits::{
    SHARD_STAGED_BYTES_MAX, SHARD_STAGED_RESERVE_BYTES, STAGING_CHUNK_BYTES,
};
use crate::base::{Index, Term};
use crate::frame::{Body, EncodeError, Encoder, RECORD_HEADER_BYTES, Record, RecordKind, Records};
use crate::wal::recent::Recent;
use crate::wal::record::COMMIT_HEADER_BYTES;
use crate::wal::retain::Extent;
use crate::wal::segment::Geometry;

/// Everything staged, oldest first, and the memory for it.
pub(crate) struct Staging {
    geometry: Geometry,
    encoder: Encoder,
    commits: VecDeque<StagedCommit>,
    /// Newest entries, which are in no range yet, and room for more. They belong to the last of `commits`.
    chunk: BytesMut,
    chunk_entry_count: usize,
    recent: Recent,
    /// Bytes of the staged commits and of the one in flight.
    size_bytes: u64,
    /// Empty list of the last commit, for the next commit.
    spare_parts: Vec<Bytes>,
}

/// Records that wait to become one commit.
pub(crate) struct StagedCommit {
    /// Ranges with the records.
    pub(crate) parts: Vec<Bytes>,
    /// Size of the records.
    pub(crate) body_length: usize,
    pub(crate) record_count: u32,
    pub(crate) extent: Extent,
    /// Last index of the log after these records.
    pub(crate) placed_index: Index,
    /// Highest index that this commit makes durable: `placed_index`, or less if a later truncation has voided entries.
    pub(crate) durable_index: Index,
    pub(crate) is_seal: bool,
}

impl Staging {
    pub(crate) fn new(geometry: Geometry) -> Staging {
        Staging {
            geometry,
            encoder: Encoder::new(geometry.entry_size_bytes_max()),
            commits: VecDeque::new(),
            chunk: BytesMut::new(),
            chunk_entry_count: 0,
            recent: Recent::default(),
            size_bytes: 0,
            spare_parts: Vec::new(),
        }
    }

    /// Encodes an entry into the last commit, or into a new one. Returns the size of its record.
    pub(crate) fn entry<T: Body>(
        &mut self,
        term: Term,
        index: Index,
        body: &T,
    ) -> Result<usize, StageError> {
        self.check_room()?;
        self.open(Index(index.0 - 1));
        let size_bytes = match self.encode_in_chunk(term, index, body) {
            Some(size_bytes) => size_bytes,
            None => self.encode_elsewhere(term, index, body)?,
        };
        self.size_bytes += size_bytes as u64;
        let commit = self.commits.back_mut().expect("one is open");
        commit.add_entries(index, 1, size_bytes);
        Ok(size_bytes)
    }

    fn encode_in_chunk<T: Body>(&mut self, term: Term, index: Index, body: &T) -> Option<usize> {
        let range = self
            .encoder
            .entry_in_place(term, index, body, &mut self.chunk)?;
        self.chunk_entry_count += 1;
        Some(range.len())
    }

    /// Encodes into the next chunk if this one is nearly full. A large entry gets a buffer of its own.
    #[cold]
    fn encode_elsewhere<T: Body>(
        &mut self,
        term: Term,
        index: Index,
        body: &T,
    ) -> Result<usize, EncodeError> {
        self.share_chunk();
        if self.chunk.capacity() < STAGING_CHUNK_BYTES / 4 {
            self.chunk = BytesMut::with_capacity(STAGING_CHUNK_BYTES);
            if let Some(size_bytes) = self.encode_in_chunk(term, index, body) {
                return Ok(size_bytes);
            }
        }
        let mut buffer = BytesMut::new();
        let encoded = self.encoder.entry(term, index, body, &mut buffer);
        let range = encoded.inspect_err(|_| self.drop_empty())?;
        self.add_part(Records::encoded(buffer.freeze(), 1));
        Ok(range.len())
    }

    /// Turns the entries of the chunk into a range for their commit and for the recent entries.
    fn share_chunk(&mut self) {
        if self.chunk_entry_count > 0 {
            let count = std::mem::take(&mut self.chunk_entry_count);
            let bytes = self.chunk.split().freeze();
            self.add_part(Records::encoded(bytes, count));
        }
    }

    fn add_part(&mut self, records: Records) {
        self.recent.push(&records);
        let commit = self.commits.back_mut().expect("one is open");
        commit.parts.push(records.into_bytes());
    }

    /// Takes consecutive entries that another member encoded, for which [`Self::has_room_for`] has found room.
    pub(crate) fn records(&mut self, records: &Records) {
        self.share_chunk();
        let soft = self.geometry.commit_size_soft_bytes() as usize;
        let (mut first, last) = (records.first_index(), records.last_index());
        let mut sizes = records.iter().map(|record| record.bytes.len());
        while first <= last {
            let commit = self.open(Index(first.0 - 1));
            let (mut count, mut size_bytes) = (0, 0);
            while (count == 0 || COMMIT_HEADER_BYTES + commit.body_length + size_bytes < soft)
                && let Some(size) = sizes.next()
            {
                (count, size_bytes) = (count + 1, size_bytes + size);
            }
            commit.add_entries(first, count, size_bytes);
            let part = records.between(first, commit.placed_index);
            first = commit.placed_index.next();
            self.size_bytes += size_bytes as u64;
            self.add_part(part.expect("they were counted"));
        }
    }

    /// Whether [`Self::records`] would take records of these sizes one after the other, and leave the reserve.
    /// Each counts as if it began a commit.
    pub(crate) fn has_room_for(&self, record_sizes: impl IntoIterator<Item = usize>) -> bool {
        // Records are padded, and so is the largest one.
        let largest = RECORD_HEADER_BYTES as u64 + self.geometry.entry_size_bytes_max();
        let mut room = SHARD_STAGED_BYTES_MAX
            .saturating_sub(SHARD_STAGED_RESERVE_BYTES)
            .saturating_sub(self.size_bytes);
        record_sizes.into_iter().all(|size| {
            let size = size as u64;
            let fits = size <= largest && size + COMMIT_HEADER_BYTES as u64 <= room;
            if fits {
                room -= size + COMMIT_HEADER_BYTES as u64;
            }
            fits
        })
    }

    /// Voids every entry above `after`, staged ones included.
    pub(crate) fn truncate(&mut self, term: Term, after: Index) -> Result<(), StageError> {
        self.check_room()?;
        for commit in &mut self.commits {
            commit.durable_index = after.min(commit.durable_index);
        }
        let commit = self.mark(RecordKind::Truncate, term, after, after);
        let lowest = commit
            .extent
            .cut_after
            .map_or(after, |lowest| lowest.min(after));
        commit.extent.cut_after = Some(lowest);
        Ok(())
    }

    /// Notes a checkpoint at `index`, in a log that ends at `last_index`.
    pub(crate) fn checkpoint(
        &mut self,
        term: Term,
        index: Index,
        last_index: Index,
    ) -> Result<(), StageError> {
        self.check_room()?;
        self.mark(RecordKind::Checkpoint, term, index, last_index);
        Ok(())
    }

    /// Begins anew after a checkpoint at `index`: a mark beyond the end of the log. With `cut_after`, entries
    /// that are void are cut off before.
    pub(crate) fn base(
        &mut self,
        leader: Term,
        cut_after: Option<Index>,
        term: Term,
        index: Index,
    ) -> Result<(), StageError> {
        self.check_room()?;
        if let Some(after) = cut_after {
            self.truncate(leader, after)?;
        }
        let commit = self.mark(RecordKind::Checkpoint, term, index, index);
        // So that nothing behind the mark is looked for before it.
        commit.extent.cut_after.get_or_insert(index);
        Ok(())
    }

    /// Adds a record without a body, in a log that ends at `last_index`. Returns its commit.
    fn mark(
        &mut self,
        kind: RecordKind,
        term: Term,
        index: Index,
        last_index: Index,
    ) -> &mut StagedCommit {
        self.share_chunk();
        self.size_bytes += RECORD_HEADER_BYTES as u64;
        let commit = self.open(last_index);
        commit.add_mark(kind, term, index, last_index);
        commit
    }

    /// A seal, in a commit of its own.
    pub(crate) fn seal(&mut self, term: Term, last_index: Index) {
        assert!(self.is_empty(), "a seal behind staged records");
        let commit = self.new_seal(term, last_index);
        self.commits.push_back(commit);
    }

    /// Returns the commit of a seal, without queueing it.
    pub(crate) fn new_seal(&mut self, term: Term, last_index: Index) -> StagedCommit {
        let mut commit = self.new_commit(last_index);
        commit.is_seal = true;
        commit.add_mark(RecordKind::Seal, term, last_index, last_index);
        self.size_bytes += RECORD_HEADER_BYTES as u64;
        commit
    }

    pub(crate) fn is_seal_first(&self) -> bool {
        self.commits.front().is_some_and(|commit| commit.is_seal)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.commits.is_empty()
    }

    pub(crate) fn commit_count(&self) -> usize {
        self.commits.len()
    }

    /// Bytes staged or in flight.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Bytes of the records of the oldest commit.
    pub(crate) fn first_body_length(&self) -> Option<usize> {
        self.commits.front().map(|commit| commit.body_length)
    }

    /// Returns the record that was staged last, which has this size.
    pub(crate) fn last_record(&self, size_bytes: usize) -> Option<Record<'_>> {
        let bytes: &[u8] = match self.chunk_entry_count {
            0 => self.commits.back()?.parts.last()?,
            _ => &self.chunk,
        };
        Some(Record::trusted(&bytes[bytes.len() - size_bytes..]))
    }

    /// Returns the newest entries, up to the last staged one.
    pub(super) fn recent(&mut self) -> &mut Recent {
        self.share_chunk();
        &mut self.recent
    }

    /// See [`Recent::fit`].
    pub(super) fn fit_recent(&mut self, free_bytes: usize) {
        self.recent.fit(free_bytes);
    }

    /// See [`Recent::release`].
    pub(super) fn release_recent(&mut self, replicated: Index, committed: Index) {
        self.recent.release(replicated, committed);
    }

    /// The oldest commit; one without records, in a log that ends at `last_index`, when none is staged.
    pub(crate) fn take(&mut self, last_index: Index) -> StagedCommit {
        self.share_chunk();
        match self.commits.pop_front() {
            Some(commit) => commit,
            None => self.new_commit(last_index),
        }
    }

    /// A commit of `size_bytes` is durable, and its parts are free.
    pub(crate) fn give_back(&mut self, mut parts: Vec<Bytes>, size_bytes: u64) {
        self.size_bytes -= size_bytes;
        parts.clear();
        self.spare_parts = parts;
    }

    fn check_room(&self) -> Result<(), StageError> {
        if self.size_bytes >= SHARD_STAGED_BYTES_MAX {
            return Err(StageError::Full {
                staged_bytes: self.size_bytes,
            });
        }
        Ok(())
    }

    /// The last commit, a new one unless the last takes another record. It stays where it is: a commit is
    /// larger than some records.
    fn open(&mut self, last_index: Index) -> &mut StagedCommit {
        let soft = self.geometry.commit_size_soft_bytes();
        let open = |commit: &StagedCommit| {
            ((COMMIT_HEADER_BYTES + commit.body_length) as u64) < soft && !commit.is_seal
        };
        if !self.commits.back().is_some_and(open) {
            self.share_chunk();
            let commit = self.new_commit(last_index);
            self.commits.push_back(commit);
        }
        self.commits.back_mut().expect("there is one now")
    }

    /// Takes back a commit that was opened for a record that could not be encoded.
    fn drop_empty(&mut self) {
        if let Some(commit) = self.commits.pop_back_if(|commit| commit.record_count == 0) {
            self.give_back(commit.parts, COMMIT_HEADER_BYTES as u64);
        }
    }

    fn new_commit(&mut self, last_index: Index) -> StagedCommit {
        self.size_bytes += COMMIT_HEADER_BYTES as u64;
        StagedCommit {
            parts: std::mem::take(&mut self.spare_parts),
            body_length: 0,
            record_count: 0,
            extent: Extent::default(),
            placed_index: last_index,
            durable_index: last_index,
            is_seal: false,
        }
    }
}

impl StagedCommit {
    fn add_entries(&mut self, first: Index, count: u32, size_bytes: usize) {
        self.record_count += count;
        self.body_length += size_bytes;
        let lowest = self
            .extent
            .first_index
            .map_or(first, |lowest| lowest.min(first));
        self.extent.first_index = Some(lowest);
        self.placed_index = Index(first.0 + u64::from(count) - 1);
        self.durable_index = self.placed_index;
    }

    fn add_mark(&mut self, kind: RecordKind, term: Term, index: Index, last_index: Index) {
        let mut record = BytesMut::with_capacity(RECORD_HEADER_BYTES);
        Encoder::mark(kind, term, index, &mut record);
        self.parts.push(record.freeze());
        self.body_length += RECORD_HEADER_BYTES;
        self.record_count += 1;
        self.placed_index = last_index;
        self.durable_index = last_index;
    }
}

/// Why a record was not staged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StageError {
    /// Too much waits for the disk: try again after the next completion.
    #[error(
        "{staged_bytes} bytes are waiting to be written, the limit is {SHARD_STAGED_BYTES_MAX}"
    )]
    Full {
        /// Bytes staged and in flight.
        staged_bytes: u64,
    },
    /// The body cannot be an entry.
    #[error(transparent)]
    Encode(#[from] EncodeError),
}
