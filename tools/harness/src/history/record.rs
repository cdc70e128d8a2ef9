//! File of a record: a header with flags and clock, blocks of entries, an end mark.
//!
//! ```text
//! header   "kontiki-load history 1\n", flags u8, clock 16 bytes
//! block    length u32 (> 0), XXH3 of the payload u64, payload: entries one after the other
//! end      length u32 = 0
//! ```
//!
//! Numbers are little-endian. Entries are encoded as in `codec`; times are relative to the previous entry in the block,
//! the first to zero. A recorder fills a block of its own and writes it whole, so threads share one file and meet once
//! per block. A record without its end mark, or with a torn last block, is still valid for its content: it is *open*,
//! and revisions without a writer are then no violation.

use std::io::{self, Read, Write};
use std::sync::{Arc, Mutex, PoisonError};

use xxhash_rust::xxh3::xxh3_64;

use super::check::Checker;
use super::codec::{decode, encode, encode_operation};
use super::operation::{Entry, Nanos, Operation};

/// First bytes of a record; the number is the version.
const MAGIC: &[u8] = b"kontiki-load history 1\n";
const FLAG_EXCLUSIVE: u8 = 1;
/// Size at which a block is written to the file.
const BLOCK_BYTES: usize = 64 * 1024;
/// Limit of a block. A single entry may exceed `BLOCK_BYTES`, but not by more than a large range.
pub const BLOCK_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Properties of a whole record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// Identity of the clock. Only operations of the same clock can be ordered by time.
    pub clock: [u8; 16],
    /// Whether the records that are judged together contain every write and every compaction of the store between the
    /// first and the last operation.
    pub exclusive: bool,
}

/// Error of a record.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// The file cannot be read.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// File that is no record, or of another version.
    #[error("not a history record of format version 1")]
    Foreign,
    /// A block is damaged.
    #[error("block {block} is damaged: {what}")]
    Damaged {
        /// Number of the block, counted from zero.
        block: u64,
        /// Description of the damage.
        what: String,
    },
}

#[derive(Debug)]
struct Shared<W> {
    file: W,
    /// First error. Nothing is written after it.
    failed: Option<io::Error>,
}

/// Writer of a record. Each thread needs its own [`RecordBuffer`].
#[derive(Debug)]
pub struct RecordWriter<W> {
    shared: Arc<Mutex<Shared<W>>>,
}

/// Entries of one thread. Dropping it writes the rest.
#[derive(Debug)]
pub struct RecordBuffer<W: Write> {
    shared: Arc<Mutex<Shared<W>>>,
    block: Vec<u8>,
    clock: Nanos,
}

impl<W: Write> RecordWriter<W> {
    /// Starts a record.
    pub fn new(mut file: W, header: &Header) -> io::Result<RecordWriter<W>> {
        file.write_all(MAGIC)?;
        file.write_all(&[if header.exclusive { FLAG_EXCLUSIVE } else { 0 }])?;
        file.write_all(&header.clock)?;
        Ok(RecordWriter {
            shared: Arc::new(Mutex::new(Shared { file, failed: None })),
        })
    }

    /// Creates the buffer of a further thread.
    pub fn recorder(&self) -> RecordBuffer<W> {
        RecordBuffer {
            shared: Arc::clone(&self.shared),
            block: Vec::with_capacity(2 * BLOCK_BYTES),
            clock: 0,
        }
    }

    /// Writes the end of the record. Every buffer must have been dropped. Operations without a response must be in the
    /// record too, because otherwise their effects would have no writer.
    pub fn finish(self) -> io::Result<W> {
        let shared = Arc::try_unwrap(self.shared)
            .map_err(|_| io::Error::other("a recorder is still in use"))?
            .into_inner()
            .unwrap_or_else(PoisonError::into_inner);
        if let Some(failed) = shared.failed {
            return Err(failed);
        }
        let mut file = shared.file;
        file.write_all(&0u32.to_le_bytes())?;
        file.flush()?;
        Ok(file)
    }
}

impl<W: Write> RecordBuffer<W> {
    /// Adds a completed operation.
    pub fn operation(&mut self, operation: &Operation) {
        encode_operation(&mut self.block, &mut self.clock, operation);
        self.hand_over_if_full();
    }

    /// Adds an entry.
    pub fn entry(&mut self, entry: &Entry) {
        encode(&mut self.block, &mut self.clock, entry);
        self.hand_over_if_full();
    }

    fn hand_over_if_full(&mut self) {
        if self.block.len() >= BLOCK_BYTES {
            self.hand_over();
        }
    }

    fn hand_over(&mut self) {
        // A panic may leave an incomplete block, which readers detect.
        let mut shared = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        if shared.failed.is_none()
            && let Err(error) = write_block(&mut shared.file, &self.block)
        {
            shared.failed = Some(error);
        }
        self.block.clear();
        self.clock = 0;
    }
}

impl<W: Write> Drop for RecordBuffer<W> {
    fn drop(&mut self) {
        if !self.block.is_empty() {
            self.hand_over();
        }
    }
}

fn write_block(file: &mut impl Write, block: &[u8]) -> io::Result<()> {
    let length = u32::try_from(block.len())
        .ok()
        .filter(|_| block.len() <= BLOCK_BYTES_MAX)
        .ok_or_else(|| io::Error::other("an entry exceeds the size limit of a block"))?;
    file.write_all(&length.to_le_bytes())?;
    file.write_all(&xxh3_64(block).to_le_bytes())?;
    file.write_all(block)
}

/// Reader of a record.
pub struct RecordReader<R> {
    file: R,
    header: Header,
    block: Vec<u8>,
    block_at: usize,
    blocks: u64,
    clock: Nanos,
    over: Option<Close>,
}

/// End of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Close {
    /// With its end mark, and therefore complete.
    Closed,
    /// Without its end mark, because the writer was killed.
    Open,
}

impl<R: Read> RecordReader<R> {
    /// Reads the header.
    pub fn new(mut file: R) -> Result<RecordReader<R>, RecordError> {
        let mut start = [0; MAGIC.len() + 17];
        file.read_exact(&mut start)
            .map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof => RecordError::Foreign,
                _ => RecordError::Io(error),
            })?;
        let (magic, rest) = start.split_at(MAGIC.len());
        let flags = rest[0];
        if magic != MAGIC || flags & !FLAG_EXCLUSIVE != 0 {
            return Err(RecordError::Foreign);
        }
        let mut clock = [0; 16];
        clock.copy_from_slice(&rest[1..]);
        Ok(RecordReader {
            file,
            header: Header {
                clock,
                exclusive: flags & FLAG_EXCLUSIVE != 0,
            },
            block: Vec::new(),
            block_at: 0,
            blocks: 0,
            clock: 0,
            over: None,
        })
    }

    /// Returns the header.
    pub fn header(&self) -> Header {
        self.header
    }

    /// Returns how the record ends; `None` before [`RecordReader::read`] has returned its last entry.
    pub fn close(&self) -> Option<Close> {
        self.over
    }

    /// Returns the next entry; `None` at the end.
    pub fn read(&mut self) -> Result<Option<Entry>, RecordError> {
        while self.block_at >= self.block.len() {
            if self.over.is_some() || !self.read_block()? {
                return Ok(None);
            }
        }
        let mut rest = &self.block[self.block_at..];
        let entry = decode(&mut rest, &mut self.clock).map_err(|error| {
            self.damaged(format!("invalid entry at byte {}: {error}", self.block_at))
        })?;
        self.block_at = self.block.len() - rest.len();
        Ok(Some(entry))
    }

    /// Adds all remaining entries to `checker`, and returns how the record ends.
    pub fn give_to(mut self, checker: &mut Checker) -> Result<Close, RecordError> {
        let source = checker.source(&self.header);
        while let Some(entry) = self.read()? {
            checker.add(source, entry);
        }
        let close = self.over.unwrap_or(Close::Open);
        checker.close(close);
        Ok(close)
    }

    fn damaged(&self, what: String) -> RecordError {
        RecordError::Damaged {
            block: self.blocks.saturating_sub(1),
            what,
        }
    }

    /// Reads the next block; returns whether there was one. The last block may be incomplete if the writer was killed.
    fn read_block(&mut self) -> Result<bool, RecordError> {
        let mut length = [0; 4];
        if !self.fill(&mut length)? {
            return Ok(false);
        }
        let length = u32::from_le_bytes(length) as usize;
        if length == 0 {
            self.over = Some(Close::Closed);
            return Ok(false);
        }
        self.blocks += 1;
        if length > BLOCK_BYTES_MAX {
            return Err(self.damaged(format!("its length of {length} bytes exceeds the limit")));
        }
        let mut checksum = [0; 8];
        let mut payload = vec![0; length];
        if !self.fill(&mut checksum)? || !self.fill(&mut payload)? {
            return Ok(false);
        }
        if xxh3_64(&payload) != u64::from_le_bytes(checksum) {
            return Err(self.damaged("checksum mismatch".into()));
        }
        self.block = payload;
        self.block_at = 0;
        self.clock = 0;
        Ok(true)
    }

    fn fill(&mut self, into: &mut [u8]) -> Result<bool, RecordError> {
        match self.file.read_exact(into) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                self.over = Some(Close::Open);
                Ok(false)
            }
            Err(error) => Err(error.into()),
        }
    }
}
