//! External sort of the base versions by their revisions.
//!
//! Memory holds one *run*: as many records as fit, which span some range of revisions once they are sorted. If there are
//! more, each run is written once to a temporary file. A merge then reads all runs in sequence.
//!
//! ```text
//! file   | run | run | ...
//! run    | head | head | ... | head, record | head, record | ...     measuring reads only the first part
//! head   | main: 8 | sub: 4 | size of the record: 4 |
//! ```

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::io;

use kontiki_engine::base::checksum::Crc32c;
use kontiki_engine::base::limits::{KIB, MIB};
use kontiki_engine::frame::fields::{u32_at, u64_at};
use kontiki_engine::keyspace::revision::Revision;
use kontiki_engine::keyspace::state::StateVersion;

use super::ReadAt;
use super::export::{ExportError, Parts};
use super::records::Record;

const HEAD_BYTES: usize = 16;
/// Sizes of the reads of one run. Smaller reads would make a disk seek more than it transfers.
const READ_BYTES_MIN: u64 = 512 * KIB;
const READ_BYTES_MAX: u64 = MIB;
/// Memory of a run, unless the runs would then be too many to merge in as much memory. Larger runs sort no faster.
const RUN_BYTES: u64 = 64 * MIB;

/// Temporary file, which is written once and then read.
pub trait Scratch: ReadAt {
    /// # Errors
    /// The disk is full, or fails.
    fn append(&mut self, bytes: &[u8]) -> io::Result<()>;

    /// Makes all appended bytes readable.
    ///
    /// # Errors
    /// The disk is full, or fails.
    fn finish(&mut self) -> io::Result<()>;
}

/// Creates a temporary file with room for about this many bytes. After an error, the snapshot is made without one.
pub type NewScratch<'a> = &'a dyn Fn(u64) -> io::Result<Box<dyn Scratch>>;

/// Function for each version: its revision, the size of its record, and the record unless only sizes are wanted.
type Visit<'a> = &'a mut dyn FnMut(Revision, usize, &[u8]) -> Result<(), ExportError>;

pub(super) struct Sorter<'a> {
    new_scratch: NewScratch<'a>,
    checkpoint_bytes: u64,
    runs: Runs,
}

/// Sorted versions: all in memory, or all in the file.
pub(super) struct Runs {
    memory_bytes: u64,
    /// Revision, offset and size of each record.
    index: Vec<(Revision, usize, u32)>,
    records: Vec<u8>,
    file: Option<Box<dyn Scratch>>,
    /// Parts of each run in the file, by [`Parts`].
    stored: Vec<[Section; 2]>,
}

#[derive(Clone, Copy)]
struct Section {
    begin: u64,
    end: u64,
    checksum: u32,
}

/// Sequential reader of a section.
struct Reader<'a> {
    file: &'a dyn Scratch,
    /// The part that is not in the buffer yet.
    rest: Section,
    checksum: Crc32c,
    buffer: Vec<u8>,
    taken: usize,
}

impl<'a> Sorter<'a> {
    pub(super) fn new(
        checkpoint_bytes: u64,
        memory_bytes_max: u64,
        new_scratch: NewScratch<'a>,
    ) -> Sorter<'a> {
        let wanted = RUN_BYTES.max(checkpoint_bytes.saturating_mul(2 * READ_BYTES_MIN).isqrt());
        let runs = Runs {
            memory_bytes: wanted.min(memory_bytes_max).min(2 * checkpoint_bytes),
            index: Vec::new(),
            records: Vec::new(),
            file: None,
            stored: Vec::new(),
        };
        Sorter {
            new_scratch,
            checkpoint_bytes,
            runs,
        }
    }

    pub(super) fn add(&mut self, version: &StateVersion<'_>) -> io::Result<()> {
        let record = Record::of(version);
        let size_bytes = record.size_bytes();
        let Runs {
            index,
            records,
            memory_bytes,
            ..
        } = &mut self.runs;
        if index.capacity() == 0 {
            index.reserve_exact(
                1 + *memory_bytes as usize / 4 / size_of::<(Revision, usize, u32)>(),
            );
            records.reserve_exact(*memory_bytes as usize / 4 * 3);
        } else if index.len() == index.capacity() || records.len() + size_bytes > records.capacity()
        {
            self.store_run()?;
        }
        let Runs { index, records, .. } = &mut self.runs;
        let size = u32::try_from(size_bytes).expect("a version is far below 4 GiB");
        index.push((version.revision, records.len(), size));
        records.reserve_exact(size_bytes);
        record.write(records);
        Ok(())
    }

    pub(super) fn finish(mut self) -> io::Result<Runs> {
        if self.runs.file.is_some() {
            self.store_run()?;
            (self.runs.index, self.runs.records) = Default::default();
        }
        self.runs
            .file
            .iter_mut()
            .try_for_each(|file| file.finish())?;
        self.runs.index.sort_unstable_by_key(|entry| entry.0);
        Ok(self.runs)
    }

    fn store_run(&mut self) -> io::Result<()> {
        let Runs {
            index,
            records,
            file,
            stored,
            ..
        } = &mut self.runs;
        let file = match file {
            Some(file) => file,
            // Two heads and the tags of a record may exceed the head in the checkpoint.
            None => file.insert((self.new_scratch)(
                self.checkpoint_bytes + self.checkpoint_bytes / 8,
            )?),
        };
        index.sort_unstable_by_key(|entry| entry.0);
        let mut end = stored.last().map_or(0, |[_, last]| last.end);
        let mut store = |parts| -> io::Result<Section> {
            let (begin, mut checksum, mut chunk) = (end, Crc32c::new(), Vec::new());
            for (number, &(revision, offset, size)) in index.iter().enumerate() {
                chunk.extend_from_slice(&revision.main.to_le_bytes());
                chunk.extend_from_slice(&revision.sub.to_le_bytes());
                chunk.extend_from_slice(&size.to_le_bytes());
                if parts == Parts::Everything {
                    chunk.extend_from_slice(&records[offset..][..size as usize]);
                }
                if chunk.len() as u64 >= 64 * KIB || number + 1 == index.len() {
                    checksum.update(&chunk);
                    file.append(&chunk)?;
                    end += chunk.len() as u64;
                    chunk.clear();
                }
            }
            Ok(Section {
                begin,
                end,
                checksum: checksum.finish(),
            })
        };
        stored.push([store(Parts::Sizes)?, store(Parts::Everything)?]);
        index.clear();
        records.clear();
        Ok(())
    }
}

impl Runs {
    /// Shows all versions in the order of their revisions.
    pub(super) fn merge(&self, parts: Parts, each: Visit<'_>) -> Result<(), ExportError> {
        let Some(file) = &self.file else {
            return self.index.iter().try_for_each(|&(revision, offset, size)| {
                each(
                    revision,
                    size as usize,
                    &self.records[offset..][..size as usize],
                )
            });
        };
        let read_bytes =
            (self.memory_bytes / self.stored.len() as u64).clamp(READ_BYTES_MIN, READ_BYTES_MAX);
        let mut readers = Vec::from_iter(
            self.stored
                .iter()
                .map(|run| Reader::new(&**file, run[parts as usize], read_bytes)),
        );
        let (mut heads, mut record) = (BinaryHeap::new(), Vec::new());
        for (run, reader) in readers.iter_mut().enumerate() {
            heads.extend(reader.head(&mut record)?.map(|head| Reverse((head, run))));
        }
        while let Some(mut lowest) = heads.peek_mut() {
            let Reverse(((revision, size_bytes), run)) = *lowest;
            readers[run].read(
                if parts == Parts::Sizes { 0 } else { size_bytes },
                &mut record,
            )?;
            each(revision, size_bytes, &record)?;
            match readers[run].head(&mut record)? {
                Some(head) => *lowest = Reverse((head, run)),
                None => _ = PeekMut::pop(lowest),
            }
        }
        Ok(())
    }
}

impl<'a> Reader<'a> {
    fn new(file: &'a dyn Scratch, rest: Section, read_bytes: u64) -> Reader<'a> {
        let buffer = vec![0; read_bytes.min(rest.end - rest.begin) as usize];
        Reader {
            file,
            rest,
            checksum: Crc32c::new(),
            taken: buffer.len(),
            buffer,
        }
    }

    fn left_bytes(&self) -> u64 {
        self.rest.end - self.rest.begin + (self.buffer.len() - self.taken) as u64
    }

    /// Returns the next revision with the size of its record. At the end, verifies the checksum.
    fn head(&mut self, buffer: &mut Vec<u8>) -> Result<Option<(Revision, usize)>, ExportError> {
        if self.left_bytes() == 0 {
            return (self.checksum.finish() == self.rest.checksum)
                .then_some(None)
                .ok_or_else(mismatch);
        }
        self.read(HEAD_BYTES, buffer)?;
        let revision = Revision {
            main: u64_at(buffer, 0).cast_signed(),
            sub: u32_at(buffer, 8),
        };
        Ok(Some((revision, u32_at(buffer, 12) as usize)))
    }

    /// Replaces the content of `into` with the next bytes.
    fn read(&mut self, size_bytes: usize, into: &mut Vec<u8>) -> Result<(), ExportError> {
        if size_bytes as u64 > self.left_bytes() {
            return Err(mismatch());
        }
        into.clear();
        while into.len() < size_bytes {
            if self.taken == self.buffer.len() {
                self.buffer
                    .truncate(usize::try_from(self.left_bytes()).unwrap_or(usize::MAX));
                self.file
                    .read_at(self.rest.begin, &mut self.buffer)
                    .map_err(ExportError::Scratch)?;
                self.checksum.update(&self.buffer);
                self.rest.begin += self.buffer.len() as u64;
                self.taken = 0;
            }
            let count = (size_bytes - into.len()).min(self.buffer.len() - self.taken);
            into.extend_from_slice(&self.buffer[self.taken..][..count]);
            self.taken += count;
        }
        Ok(())
    }
}

fn mismatch() -> ExportError {
    ExportError::Scratch(io::Error::other("checksum mismatch"))
}
