//! A batch of records in shared memory: the unit in which entries are staged, kept, sent and applied.
//!
//! Only the encoder and [`Records::parse`] make one from bytes, so its readers verify no checksum again.

use bytes::{Buf, Bytes};

use super::header::{Record, RecordError};
use crate::base::Index;

/// Whole, valid records with consecutive indexes; at least one. A clone shares their memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Records {
    bytes: Bytes,
    count: usize,
    /// Index in the first header, which may be in cold memory.
    first_index: Index,
}

impl Records {
    /// Verifies each record of `bytes`, and their order.
    ///
    /// # Errors
    /// [`RecordError`] of the first invalid record.
    pub fn parse(bytes: Bytes) -> Result<Records, RecordError> {
        let ((mut last, mut rest), mut count) = (Record::parse(&bytes)?, 1);
        while !rest.is_empty() {
            let before = last;
            (last, rest) = Record::parse(rest)?;
            if !follows(&before, &last) {
                return Err(RecordError::OutOfOrder(last.header.index));
            }
            count += 1;
        }
        Ok(Records::encoded(bytes, count))
    }

    /// Copies records into memory of their own. Returns `None` if there are none.
    ///
    /// # Panics
    /// If their indexes are not consecutive.
    #[must_use]
    pub fn copied(records: &[Record<'_>]) -> Option<Records> {
        assert!(records.is_sorted_by(follows), "a gap in a batch");
        let mut bytes = Vec::with_capacity(records.iter().map(|one| one.bytes.len()).sum());
        for record in records {
            bytes.extend_from_slice(record.bytes);
        }
        (!records.is_empty()).then(|| Records::encoded(bytes.into(), records.len()))
    }

    /// Takes `count` consecutive records that this process has encoded or parsed.
    pub(crate) fn encoded(bytes: Bytes, count: usize) -> Records {
        assert!(count > 0, "a batch without records");
        let first_index = Record::trusted(&bytes).header.index;
        Records {
            bytes,
            count,
            first_index,
        }
    }

    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    pub(crate) fn into_bytes(self) -> Bytes {
        self.bytes
    }

    #[must_use]
    pub fn count(&self) -> usize {
        self.count
    }

    pub fn iter(&self) -> impl Iterator<Item = Record<'_>> {
        let mut rest = &self.bytes[..];
        (0..self.count).map(move |_| {
            let record = Record::trusted(rest);
            rest = &rest[record.bytes.len()..];
            record
        })
    }

    pub(crate) fn first(&self) -> Record<'_> {
        Record::trusted(&self.bytes)
    }

    pub(crate) fn first_index(&self) -> Index {
        self.first_index
    }

    pub(crate) fn last_index(&self) -> Index {
        Index(self.first_index.0 + (self.count as u64 - 1))
    }

    /// Returns the entries from `first` to `last`, or `None` if there is none of them.
    pub(crate) fn between(&self, first: Index, last: Index) -> Option<Records> {
        let own_first = self.first_index().0;
        let skipped = first.0.saturating_sub(own_first) as usize;
        let end = ((last.0 + 1).saturating_sub(own_first) as usize).min(self.count);
        (skipped < end).then(|| Records {
            bytes: self.bytes.slice(self.offset(skipped)..self.offset(end)),
            count: end - skipped,
            first_index: first.max(self.first_index),
        })
    }

    /// Returns the entries after the first `count`, or `None` if there are no more.
    pub(crate) fn skip(mut self, count: usize) -> Option<Records> {
        (count < self.count).then(|| {
            self.bytes.advance(self.offset(count));
            self.count -= count;
            self.first_index.0 += count as u64;
            self
        })
    }

    /// Returns the size of the first `count` records.
    fn offset(&self, count: usize) -> usize {
        match count == self.count {
            true => self.bytes.len(),
            false => self.iter().take(count).map(|one| one.bytes.len()).sum(),
        }
    }

    /// Copies the records if they fill less than half of the `pinned_bytes` that they keep allocated.
    pub(crate) fn compacted(self, pinned_bytes: usize) -> Records {
        match is_dense(self.bytes.len(), pinned_bytes) {
            true => self,
            false => Records::encoded(Bytes::copy_from_slice(&self.bytes), self.count),
        }
    }
}

fn follows(before: &Record<'_>, next: &Record<'_>) -> bool {
    before.header.index.0.checked_add(1) == Some(next.header.index.0)
}

/// Returns whether `used_bytes` may keep `pinned_bytes` allocated. The limits of queues count only the used bytes.
#[must_use]
pub fn is_dense(used_bytes: usize, pinned_bytes: usize) -> bool {
    2 * used_bytes >= pinned_bytes
}

#[cfg(test)]
impl Records {
    /// Returns entries of term 1 with these bodies, from `first` on.
    pub(crate) fn of<T: super::Body>(first: u64, bodies: &[T]) -> Records {
        let (mut encoder, mut buffer) = (super::Encoder::new(u64::MAX), bytes::BytesMut::new());
        for (index, body) in (first..).zip(bodies) {
            let encoded = encoder.entry(crate::base::Term(1), Index(index), body, &mut buffer);
            encoded.expect("a small entry");
        }
        Records::parse(buffer.freeze()).expect("just encoded")
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::base::Term;
    use crate::frame::Encoder;

    fn bodies() -> Vec<Vec<u8>> {
        [1, 100, 17, 40].map(|size| vec![7; size]).into()
    }

    /// Goal: each range of entries is found without a copy, also if it reaches beyond the batch.
    #[test]
    fn ranges() {
        let records = Records::of(5, &bodies());
        for (first, last) in (0..12).flat_map(|first| (0..12).map(move |last| (first, last))) {
            let found = records.between(Index(first), Index(last));
            let (from, to) = (first.max(5), last.min(8));
            let part = || Records::of(from, &bodies()[from as usize - 5..=to as usize - 5]);
            assert_eq!(found, (from <= to).then(part), "{first} to {last}");
            let memory = records.bytes.as_ptr_range();
            assert!(found.is_none_or(|found| memory.contains(&found.bytes.as_ptr())));
        }
        assert_eq!(records.clone().skip(3), records.between(Index(8), Index(8)));
        assert_eq!(records.skip(4), None);
    }

    /// Goal: each flipped bit of a batch is found, and so is an end inside a record.
    #[test]
    fn damage() {
        let bytes = Records::of(1, &bodies()).bytes;
        for bit in 0..8 * bytes.len() {
            let mut damaged = bytes.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(Records::parse(damaged.into()).is_err(), "bit {bit}");
        }
        assert!(Records::parse(bytes.slice(..bytes.len() - 1)).is_err());
        assert!(Records::parse(Bytes::new()).is_err());
    }

    /// Goal: valid records with a gap, a repeated index or one that wraps are no batch.
    #[test]
    fn indexes_are_consecutive() {
        let pair = |indexes: [u64; 2]| {
            let records = indexes.map(|index| {
                let (mut encoder, mut buffer) = (Encoder::new(u64::MAX), BytesMut::new());
                let encoded = encoder.entry(Term(1), Index(index), &vec![7_u8], &mut buffer);
                encoded.expect("a small entry");
                buffer
            });
            Records::parse(records.concat().into()).map(|records| records.last_index())
        };
        assert_eq!(pair([u64::MAX - 1, u64::MAX]), Ok(Index(u64::MAX)));
        for [first, next] in [[5, 7], [5, 5], [5, 4], [u64::MAX, 0]] {
            assert_eq!(
                pair([first, next]),
                Err(RecordError::OutOfOrder(Index(next)))
            );
        }
    }

    /// Goal: only a small part of a buffer is copied out of it.
    #[test]
    fn small_parts_are_copied() {
        let records = Records::of(1, &bodies());
        let size = records.bytes.len();
        let is_shared =
            |pinned| records.clone().compacted(pinned).bytes.as_ptr() == records.bytes.as_ptr();
        assert!(is_shared(2 * size) && !is_shared(2 * size + 1));
    }
}
