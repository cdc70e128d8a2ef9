//! The walk over one segment: commits that hold are replayed, and what lies behind the first that does not is looked at
//! as evidence.

use super::{Checkpoint, Recovery, Replayed};
use crate::base::limits::PAGE_SIZE_BYTES;
use crate::base::planted::Defect;
use crate::base::{HardState, Index, Term};
use crate::frame::{AccessError, Record, RecordKind};
use crate::wal::damage::{Cause, ContentError, Damage, Evidence};
use crate::wal::record::{CheckedCommit, CommitError, CommitHeader, CommitSequence, Expected};
use crate::wal::retain::{Extent, Location};
use crate::wal::segment::SegmentHeader;
use crate::wal::source::SegmentSource;

impl Recovery {
    /// Replays the commits of one segment up to the first invalid one.
    pub(super) fn walk(
        &mut self,
        header: &SegmentHeader,
        file: &mut dyn SegmentSource,
        visit: &mut dyn FnMut(Replayed<'_>) -> Result<(), AccessError>,
    ) {
        let segment = header.sequence;
        let mut offset = self.geometry.commits_begin();
        let mut follows_damage = false;
        loop {
            self.active = Some((*header, offset));
            let expected = Expected {
                salt: header.salt,
                sequence: self.next_commit,
                previous_checksum: (!follows_damage).then_some(self.chain),
                planted: self.planted,
            };
            match file.commit(self.geometry, offset, &expected) {
                Ok(commit) => {
                    follows_damage = false;
                    if !self.closes_gap(&commit) {
                        self.note_evidence(header, file, offset);
                        return;
                    }
                    let place = Location {
                        segment,
                        offset,
                        commit: commit.header.sequence,
                    };
                    if let Err(cause) = self.replay(&commit, place, visit) {
                        self.corrupt(segment, offset, cause, Evidence::Checksums);
                        self.note_evidence(header, file, offset);
                        return;
                    }
                    offset += commit.header.commit_size_bytes();
                }
                Err(error) => {
                    if let Some((next, commit)) = self.next_behind_covered(header, file, offset) {
                        self.gap.get_or_insert(Damage {
                            segment,
                            offset,
                            index: self.last_index.next(),
                            cause: Cause::Commit(error),
                            evidence: Evidence::LaterCommit {
                                segment,
                                offset: next,
                                commit,
                            },
                        });
                        follows_damage = true;
                        self.next_commit = commit;
                        offset = next;
                        continue;
                    }
                    self.end = error;
                    self.noted_end =
                        self.is_noted(header, error, file.page(offset))
                            .then(|| Damage {
                                segment,
                                offset,
                                index: self.last_index.next(),
                                cause: Cause::Commit(error),
                                evidence: Evidence::Noted,
                            });
                    self.note_evidence(header, file, offset);
                    return;
                }
            }
        }
    }

    /// Returns whether the note names the invalid commit that should begin with `page`.
    fn is_noted(&self, header: &SegmentHeader, error: CommitError, page: &[u8]) -> bool {
        let place = (header.salt, self.next_commit, self.chain);
        let Some(note) = self.note else {
            return false;
        };
        // A note outlives a cut, and the runs of a version that keeps none. Its commit may have been given up since.
        let is_given_up = match error {
            CommitError::Absent => self.was_cut,
            CommitError::BodyChecksum => CommitHeader::checksum_in(page) != note.checksum,
            _ => false,
        };
        (note.salt, note.sequence, note.previous_checksum) == place
            && !is_given_up
            && !self.planted.has(Defect::LastCommitTakenForTorn)
    }

    /// Whether the caller's checkpoint holds all that the log had up to here.
    pub(super) fn is_covered(&self) -> bool {
        // The log never led to a checkpoint of another member, and may hold something else there.
        let is_own = |checkpoint: Checkpoint| checkpoint.led_to == self.start;
        self.checkpoint.is_some_and(is_own)
            && self.last_index <= self.start
            && !self.parted
            && self.damage.is_none()
    }

    /// Returns the next commit behind damage that the checkpoint may cover.
    fn next_behind_covered(
        &self,
        header: &SegmentHeader,
        file: &mut dyn SegmentSource,
        offset: u64,
    ) -> Option<(u64, CommitSequence)> {
        if !self.is_covered() {
            return None;
        }
        self.commits_in(file, offset)
            .find(|(_, commit)| commit.salt == header.salt && commit.sequence > self.next_commit)
            .map(|(offset, commit)| (offset, commit.sequence))
    }

    /// Looks whether the log goes on behind damage within what the checkpoint holds. Otherwise entries are lost: the damage
    /// counts, and the result is false.
    fn closes_gap(&mut self, commit: &CheckedCommit<'_>) -> bool {
        if self.gap.is_none() {
            return true;
        }
        let goes_on_after = |record: Record<'_>| match record.header.kind {
            RecordKind::Entry => Some(Index(record.header.index.0.saturating_sub(1))),
            RecordKind::Truncate => Some(record.header.index),
            RecordKind::Checkpoint | RecordKind::Seal => None,
        };
        // A commit without entries tells nothing.
        let after = records(commit).find_map(goes_on_after);
        after.is_none_or(|after| self.go_on_after(after))
    }

    /// Goes on behind damage with the entry after `after`, if the checkpoint has all before it.
    pub(super) fn go_on_after(&mut self, after: Index) -> bool {
        let gap = self.gap.take();
        if after <= self.start {
            self.last_index = after;
            self.covered = self.covered.or(gap);
            return true;
        }
        self.damage = self.damage.or(gap);
        false
    }

    /// Hands on the records of a valid commit.
    fn replay(
        &mut self,
        commit: &CheckedCommit<'_>,
        place: Location,
        visit: &mut dyn FnMut(Replayed<'_>) -> Result<(), AccessError>,
    ) -> Result<(), Cause> {
        let CommitHeader {
            sequence,
            hard_state,
            durable_mark,
            record_count,
            ..
        } = commit.header;
        let content = |error| Cause::Content(sequence, error);
        if durable_mark >= sequence {
            return Err(content(ContentError::Mark(durable_mark)));
        }
        if hard_state.term < self.hard_state.term || hard_state.commit < self.hard_state.commit {
            return Err(content(ContentError::HardState));
        }
        if let Some((term, index)) = self.failed
            && records(commit).any(|Record { header, .. }| {
                (header.kind, header.term, header.index) == (RecordKind::Entry, term, index)
            })
        {
            return Err(Cause::Difference(index));
        }
        // What was committed before this commit was written; its own commit index may lie above entries
        // that it puts in place of others.
        let committed = self.hard_state.commit;
        self.note_hard_state(sequence, hard_state);
        let mut extent = Extent::default();
        let mut kinds = (0, None);
        let mut rest = commit.body;
        while !rest.is_empty() {
            let (record, after) =
                Record::parse(rest).map_err(|error| Cause::Record(sequence, error))?;
            rest = after;
            kinds = (kinds.0 + 1, Some(record.header.kind));
            let index = record.header.index;
            let replayed = match record.header.kind {
                RecordKind::Entry => {
                    if index != self.last_index.next() {
                        return Err(content(ContentError::Index {
                            found: index,
                            last: self.last_index,
                        }));
                    }
                    extent.first_index =
                        Some(extent.first_index.map_or(index, |lowest| lowest.min(index)));
                    self.compare_with_checkpoint(index, record.header.term);
                    self.counts(index).then_some(Replayed::Entry(record))
                }
                RecordKind::Truncate => {
                    if index > self.last_index || index < committed {
                        return Err(content(ContentError::Truncate {
                            after: index,
                            last: self.last_index,
                        }));
                    }
                    extent.cut_after =
                        Some(extent.cut_after.map_or(index, |lowest| lowest.min(index)));
                    self.parted &= index >= self.start;
                    Some(Replayed::Cut {
                        after: index.max(self.start),
                    })
                }
                RecordKind::Checkpoint => {
                    if index > self.last_index && self.gap.is_none() {
                        if index > self.start {
                            return Err(content(ContentError::Base(index)));
                        }
                        extent.cut_after.get_or_insert(index);
                        self.last_index = index;
                    }
                    // Behind damage it is not known yet where the log is.
                    self.gap.is_none().then_some(Replayed::Checkpoint {
                        term: record.header.term,
                        index,
                    })
                }
                RecordKind::Seal => None,
            };
            if let Some(replayed) = replayed {
                visit(replayed).map_err(|error| Cause::Body(sequence, error))?;
            }
            match record.header.kind {
                RecordKind::Entry => {
                    if self.counts(index) {
                        self.entry_count += 1;
                        self.entry_bytes += record.bytes.len() as u64;
                    }
                    self.last_index = index;
                }
                RecordKind::Truncate => self.last_index = index,
                RecordKind::Checkpoint | RecordKind::Seal => {}
            }
        }
        if kinds.0 != record_count {
            return Err(content(ContentError::RecordCount));
        }
        let is_known = self.gap.is_none();
        if hard_state.commit > self.last_index && is_known {
            return Err(content(ContentError::CommitIndex {
                commit: hard_state.commit,
                last: self.last_index,
            }));
        }
        if hard_state.commit > committed && is_known && self.counts(hard_state.commit) {
            let replayed = Replayed::Committed(hard_state.commit);
            visit(replayed).map_err(|error| Cause::Body(sequence, error))?;
        }
        self.sealed = kinds == (1, Some(RecordKind::Seal));
        self.catalog.add_commit(place, extent);
        self.chain = commit.checksum;
        self.next_commit = sequence.next();
        self.commit_count += 1;
        Ok(())
    }

    /// Notes whether the log, up to this entry, leads to the checkpoint.
    fn compare_with_checkpoint(&mut self, index: Index, term: Term) {
        let Some(checkpoint) = self.checkpoint else {
            return;
        };
        if index == self.start {
            self.parted = term != checkpoint.term;
        } else if index == self.start.next() {
            // The entry at `start` may be in a damaged commit or a recycled segment. Terms never fall along a log.
            self.parted |= term < checkpoint.term;
        }
    }

    /// Whether an index lies behind the caller's state, in a log that leads there.
    fn counts(&self, index: Index) -> bool {
        index > self.start && !self.parted
    }

    /// Looks for valid commits from `from` on. One that follows the first bad commit makes the log
    /// corrupt; the newest one's term and vote count in any case.
    pub(super) fn note_evidence(
        &mut self,
        header: &SegmentHeader,
        file: &mut dyn SegmentSource,
        from: u64,
    ) {
        let found: Vec<(u64, CommitHeader)> = self
            .commits_in(file, from)
            .filter(|(_, commit)| commit.salt == header.salt)
            .collect();
        for (offset, commit) in found {
            if self.damage.is_none() {
                if commit.sequence <= self.next_commit && commit.durable_mark < self.next_commit {
                    continue;
                }
                let (segment, end) = (
                    header.sequence,
                    self.active.as_ref().map_or(from, |(_, offset)| *offset),
                );
                let evidence = Evidence::LaterCommit {
                    segment,
                    offset,
                    commit: commit.sequence,
                };
                self.corrupt(segment, end, Cause::Commit(self.end), evidence);
            }
            self.note_newer(&commit);
        }
    }

    pub(super) fn note_newer(&mut self, commit: &CommitHeader) {
        if commit.sequence > self.hard_state_commit {
            self.note_hard_state(commit.sequence, commit.hard_state);
        }
    }

    /// Returns every page from `from` on that begins with a valid commit header.
    pub(super) fn commits_in<'a>(
        &self,
        file: &'a mut dyn SegmentSource,
        from: u64,
    ) -> impl Iterator<Item = (u64, CommitHeader)> + use<'a> {
        let offsets = (from..self.geometry.commits_end()).step_by(PAGE_SIZE_BYTES as usize);
        offsets.filter_map(move |offset| Some((offset, CommitHeader::parse(file.page(offset))?)))
    }

    fn note_hard_state(&mut self, commit: CommitSequence, hard_state: HardState) {
        let same =
            (hard_state.term, hard_state.vote) == (self.hard_state.term, self.hard_state.vote);
        self.hard_state_copies = if same {
            self.hard_state_copies.saturating_add(1)
        } else {
            1
        };
        self.hard_state = hard_state;
        self.hard_state_commit = commit;
        self.newest_commit = self.newest_commit.max(commit);
    }
}

/// Returns the records of a commit, up to the first invalid one.
fn records<'a>(commit: &CheckedCommit<'a>) -> impl Iterator<Item = Record<'a>> + use<'a> {
    let first = Record::parse(commit.body).ok();
    std::iter::successors(first, |(_, rest)| Record::parse(rest).ok()).map(|(record, _)| record)
}
