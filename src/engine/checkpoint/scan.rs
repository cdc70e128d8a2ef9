//! From blocks to the items in them, with every byte checked.
//!
//! Checked are a block's checksum first, then the form and the order of the items, and in the end the counts and the
//! checksum over everything. Whether the items make a state is the reader's part.

use crate::base::checksum::Crc32c;
use crate::base::limits::{CHECKPOINT_ROW_BYTES_MAX, CHECKPOINT_ROWS_BYTES_MAX, VERSION_BYTES_MAX};
use crate::checkpoint::format::{
    End, Item, ItemError, Origin, Row, STREAM_HEADER_BYTES, TABLE_LEASES, TABLE_V2, allows_packed,
    open_block, parse_item,
};
use crate::checkpoint::read::{CheckpointError, parse_origin};
use crate::keyspace::Form;
use crate::keyspace::walk::state::StateVersion;

/// The largest item: a key and its value, and the item's head.
pub(super) const ITEM_BYTES_MAX: usize = VERSION_BYTES_MAX as usize;
const _: () = assert!(CHECKPOINT_ROW_BYTES_MAX < ITEM_BYTES_MAX);

/// Part of a checkpoint.
pub enum Found<'a> {
    /// Its origin, which comes first.
    Origin(Origin),
    /// Row of a table without versions.
    Row {
        /// Number of the table.
        table: u16,
        /// The row.
        bytes: &'a [u8],
    },
    /// Version of a key, with its value in this form.
    Version(StateVersion<'a>, Form),
}

/// A checkpoint being read: [`Self::push`] for every block in order, then [`Self::finish`].
#[derive(Default)]
pub struct Scanner {
    next_ordinal: u32,
    size_bytes: u64,
    /// The stream as far as no item was made of it.
    stream: Vec<u8>,
    checksum: Crc32c,
    counted: End,
    rows_bytes: usize,
    has_origin: bool,
    /// Whether the format has packed values, which proves the feature level.
    pub(super) allows_packed: bool,
    ended: bool,
    last_seen: bool,
}

impl Scanner {
    /// Returns the number of blocks read: the ordinal of the next one.
    #[must_use]
    pub fn next_ordinal(&self) -> u32 {
        self.next_ordinal
    }

    /// Returns the bytes of the blocks read.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Whether the last block was read.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.last_seen
    }

    /// Reads the next block, and shows the items that end in it.
    ///
    /// # Errors
    /// [`CheckpointError`], or that of `each`; the scanner is of no use then. A damaged block changes
    /// nothing: the right one may be given instead.
    pub fn push<E: From<CheckpointError>>(
        &mut self,
        block: &[u8],
        mut each: impl FnMut(Found<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let ordinal = self.next_ordinal;
        let (header, body) = open_block(block)
            .filter(|(header, _)| header.ordinal == ordinal && !self.last_seen)
            .ok_or(CheckpointError::Block { ordinal })?;
        self.next_ordinal = ordinal.checked_add(1).ok_or(CheckpointError::End)?;
        self.size_bytes += block.len() as u64;
        self.last_seen = header.last;
        self.stream.extend_from_slice(body);
        let mut stream = std::mem::take(&mut self.stream);
        let taken = self.take_items(&stream, &mut each)?;
        stream.drain(..taken);
        self.stream = stream;
        Ok(())
    }

    /// Ends the checkpoint.
    ///
    /// # Errors
    /// [`CheckpointError::Cut`] when blocks are missing.
    pub fn finish(&self) -> Result<(), CheckpointError> {
        if self.ended && self.last_seen {
            return Ok(());
        }
        Err(CheckpointError::Cut {
            ordinal: self.next_ordinal,
        })
    }

    /// Takes what is whole from the front of the stream; how many bytes that is.
    fn take_items<E: From<CheckpointError>>(
        &mut self,
        stream: &[u8],
        each: &mut impl FnMut(Found<'_>) -> Result<(), E>,
    ) -> Result<usize, E> {
        let mut taken = 0;
        if !self.has_origin {
            if stream.len() < STREAM_HEADER_BYTES {
                return Ok(0);
            }
            each(Found::Origin(parse_origin(stream)?))?;
            (self.has_origin, self.allows_packed) = (true, allows_packed(stream));
            taken = STREAM_HEADER_BYTES;
        }
        loop {
            let rest = &stream[taken..];
            let parsed = parse_item(rest, ITEM_BYTES_MAX).map_err(|error| match error {
                ItemError::Kind(kind) => CheckpointError::Kind { kind },
                ItemError::TooLarge(size_bytes) => CheckpointError::TooLarge { size_bytes },
            })?;
            // Once for all items: a checksum of few bytes costs much more per byte.
            if matches!(parsed, None | Some((Item::End(_), _))) && !self.ended {
                self.checksum.update(&stream[..taken]);
            }
            let Some((item, size)) = parsed else {
                return Ok(taken);
            };
            if let Some(found) = self.check_item(item)? {
                each(found)?;
            }

            taken += size;
        }
    }

    /// Checks whether an item may follow those before. Returns nothing for the end.
    fn check_item<'i>(&mut self, item: Item<'i>) -> Result<Option<Found<'i>>, CheckpointError> {
        if self.ended {
            return Err(CheckpointError::ItemOrder);
        }
        Ok(match item {
            Item::Row { table, bytes } => {
                if self.counted.versions > 0 {
                    return Err(CheckpointError::ItemOrder);
                }
                // These tables are part of the keyspace, as the versions are.
                if !matches!(table, TABLE_LEASES | TABLE_V2) {
                    self.rows_bytes += bytes.len() + size_of::<Row>();
                }
                if bytes.len() > CHECKPOINT_ROW_BYTES_MAX
                    || self.rows_bytes > CHECKPOINT_ROWS_BYTES_MAX
                {
                    let size_bytes = self.rows_bytes;
                    return Err(CheckpointError::TooLarge { size_bytes });
                }
                self.counted.rows += 1;
                Some(Found::Row { table, bytes })
            }
            Item::Version(version, form) => {
                self.counted.versions += 1;
                Some(Found::Version(version, form))
            }
            Item::End(end) => {
                self.counted.checksum = self.checksum.finish();
                if end != self.counted {
                    return Err(CheckpointError::End);
                }
                self.ended = true;
                None
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a checkpoint may have as many leases as fit into memory, and not more of any other table than its limit.
    #[test]
    fn rows_are_bounded() {
        let accepts = |table: u16| {
            let mut scanner = Scanner {
                rows_bytes: CHECKPOINT_ROWS_BYTES_MAX,
                ..Scanner::default()
            };
            let bytes = &[0; 16];
            scanner.check_item(Item::Row { table, bytes }).is_ok()
        };
        assert!(accepts(TABLE_LEASES) && accepts(TABLE_V2));
        assert!(!accepts(TABLE_LEASES + 1));
    }
}
