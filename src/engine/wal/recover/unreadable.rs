//! Judgement of pages that the disk cannot read.
//!
//! Within the log, such a page is damage like a checksum mismatch. At the end it is worse than zeros, which prove that
//! no commit was written. It is harmless only if a readable page proves that the log ends before it.
//!
//! ```text
//! |c41|c42|....|????|    harmless: c43 would begin in a readable page
//! |c41|c42|????|....|    c43 may have been acknowledged, unless the next segment begins with it
//! |c41|c4#|????|....|    c43 would prove that c42 is corrupt, and not torn
//! ```

use super::Recovery;
use crate::base::limits::PAGE_SIZE_BYTES;
use crate::wal::damage::{Cause, Damage, Evidence};
use crate::wal::record::{CommitError, CommitHeader, CommitSequence};
use crate::wal::segment::{HeaderError, SegmentHeader};
use crate::wal::source::SegmentSource;

impl Recovery {
    /// Notes what unreadable pages may hide at the end of a segment. All its pages were read.
    pub(super) fn note_unreadable_end(
        &mut self,
        header: &SegmentHeader,
        file: &mut dyn SegmentSource,
    ) {
        // The header proves where the segments before it end.
        self.hidden_commit = CommitSequence(0);
        if file.unreadable().is_empty() {
            return;
        }
        let (begin, end) = (self.geometry.commits_begin(), self.geometry.commits_end());
        let own = self
            .commits_in(file, begin)
            .filter(|(_, commit)| commit.salt == header.salt);
        let (next, newest) = match own.max_by_key(|(_, commit)| commit.sequence) {
            Some((offset, commit)) => (
                end.min(offset + commit.commit_size_bytes()),
                commit.sequence,
            ),
            None => (begin, self.newest_commit),
        };
        // Each page may be a commit. So may the remains of a header.
        let count = file.unreadable().range(next..end).count() as u64;
        let remains = u64::from(count > 0 && self.end == CommitError::HeaderChecksum);
        self.hidden_commit = CommitSequence(newest.0 + count + remains);

        let walked = self.active.filter(|(active, _)| active == header);
        if let Some((_, offset)) = walked
            && let Some(page) = self.hiding_page(file, offset)
        {
            self.unproven_end = Some(Damage {
                segment: header.sequence,
                offset,
                index: self.last_index.next(),
                cause: Cause::Commit(self.end),
                evidence: Evidence::Unreadable { offset: page },
            });
        }
    }

    /// Returns the unreadable page that leaves open whether the log ends at `offset`, where the walk has ended.
    fn hiding_page(&self, file: &mut dyn SegmentSource, offset: u64) -> Option<u64> {
        if self.end == CommitError::Absent {
            return None;
        }
        let mut end = self.geometry.commits_end();
        if self.end == CommitError::BodyChecksum
            && let Some(torn) = CommitHeader::parse(file.page(offset))
        {
            end = end.min(offset + torn.commit_size_bytes() + PAGE_SIZE_BYTES);
        }
        file.unreadable().range(offset..end).next().copied()
    }

    /// Notes the commits that unreadable pages may hide in a segment without a header.
    pub(super) fn note_unreadable_file(&mut self, file: &dyn SegmentSource) {
        let commits = self.geometry.commits_begin()..self.geometry.commits_end();
        let count = file.unreadable().range(commits).count() as u64;
        self.hidden_commit = CommitSequence(self.hidden_commit.max(self.newest_commit).0 + count);
    }

    /// Returns evidence if a file looks like a spare only because it is unreadable. Both header pages are durable before
    /// the first commit, so each of these three pages can prove that the file is unused.
    pub(super) fn unreadable_beginning(&self, file: &mut dyn SegmentSource) -> Option<Evidence> {
        let offset = self.geometry.commits_begin();
        let is_hidden = file.unreadable().contains(&offset)
            && self.geometry.header_offsets().into_iter().all(|at| {
                SegmentHeader::parse(file.page(at)) == Err(HeaderError::Damaged)
                    || file.unreadable().contains(&at)
                    || at >= file.size_bytes()
            });
        is_hidden.then_some(Evidence::Unreadable { offset })
    }
}
