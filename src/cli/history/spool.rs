//! Messages that wait in temporary files, and the sorting of more keys than memory holds.
//!
//! ```text
//! record: | size, 4 bytes | CRC-32C of the message, 4 bytes | protobuf message |
//! ```

use std::collections::BTreeMap;
use std::io::{self, BufReader, BufWriter, Read, Seek as _, Write};

use bytes::Bytes;
use kontiki_engine::base::checksum::crc32c;
use kontiki_etcd::api::pb::mvccpb::KeyValue;
use prost::Message;
use tempfile::SpooledTempFile;

use crate::changes::Revision;
use crate::terminal::failure::{Failure, Outcome};

/// Size up to which a spool stays in memory.
const SPOOL_BYTES_MAX: usize = 1 << 20;
/// Memory of the keys that a sorter holds before it writes them as a sorted run.
const RUN_BYTES_MAX: usize = 32 << 20;
/// Open runs, beyond which they are merged into one.
const RUNS_MAX: usize = 128;

/// Keys in ascending order.
pub(super) type Run = Box<dyn Iterator<Item = Outcome<KeyValue>>>;

/// Queue that is filled, and then read once.
pub(super) struct Spool {
    file: BufWriter<SpooledTempFile>,
    pub(super) count: u64,
}

impl Default for Spool {
    fn default() -> Spool {
        Spool {
            file: BufWriter::new(SpooledTempFile::new(SPOOL_BYTES_MAX)),
            count: 0,
        }
    }
}

impl Spool {
    pub(super) fn push(&mut self, message: &impl Message) -> Outcome {
        self.count += 1;
        write_record(&mut self.file, message).map_err(scratch_error)
    }

    pub(super) fn read<M: Message + Default>(self) -> Outcome<impl Iterator<Item = Outcome<M>>> {
        let file = self.file.into_inner();
        let mut file = file.map_err(|error| scratch_error(error.into_error()))?;
        file.rewind().map_err(scratch_error)?;
        let mut file = BufReader::new(file);
        Ok((0..self.count).map(move |_| read_record(&mut file).map_err(scratch_error)))
    }
}

/// Takes changes in their order, and returns the last one of each key.
#[derive(Default)]
pub(super) struct Sorter {
    held: BTreeMap<Bytes, KeyValue>,
    held_bytes: usize,
    /// Oldest first.
    runs: Vec<Run>,
}

impl Sorter {
    pub(super) fn add(&mut self, change: &KeyValue) -> Outcome {
        // Copies, because a part of a response or a segment would keep its whole buffer in memory.
        let change = KeyValue {
            key: Bytes::copy_from_slice(&change.key),
            value: Bytes::copy_from_slice(&change.value),
            ..*change
        };
        self.held_bytes += Revision::change_bytes(&change);
        let replaced = self.held.insert(change.key.clone(), change);
        self.held_bytes -= replaced.as_ref().map_or(0, Revision::change_bytes);
        match self.held_bytes < RUN_BYTES_MAX {
            true => Ok(()),
            false => self.spill(),
        }
    }

    pub(super) fn finish(mut self) -> Outcome<Sorted> {
        self.runs.push(Box::new(self.held.into_values().map(Ok)));
        Sorted::new(self.runs)
    }

    fn spill(&mut self) -> Outcome {
        let merged = match self.runs.len() < RUNS_MAX {
            true => Vec::new(),
            false => std::mem::take(&mut self.runs),
        };
        let spilled = Sorter {
            held: std::mem::take(&mut self.held),
            held_bytes: std::mem::take(&mut self.held_bytes),
            runs: merged,
        };
        let mut spool = Spool::default();
        for change in spilled.finish()? {
            spool.push(&change?)?;
        }
        self.runs.push(Box::new(spool.read()?));
        Ok(())
    }
}

/// Merge of runs. If several have a key, the last of them counts.
pub(super) struct Sorted {
    /// Next key of each run, with the run's place.
    heads: BTreeMap<(Bytes, usize), KeyValue>,
    runs: Vec<Run>,
}

impl Sorted {
    pub(super) fn new(runs: Vec<Run>) -> Outcome<Sorted> {
        let heads = BTreeMap::new();
        let mut sorted = Sorted { heads, runs };
        (0..sorted.runs.len()).try_for_each(|place| sorted.advance(place))?;
        Ok(sorted)
    }

    pub(super) fn next_key(&self) -> Option<&Bytes> {
        self.heads.keys().next().map(|(key, _)| key)
    }

    /// Returns a key, and skips all lower ones.
    pub(super) fn seek(&mut self, key: &[u8]) -> Outcome<Option<KeyValue>> {
        let mut last = None;
        while let Some(head) = self.heads.first_entry().filter(|head| head.key().0 <= key) {
            let ((_, place), change) = head.remove_entry();
            last = Some(change);
            self.advance(place)?;
        }
        Ok(last.filter(|last| last.key == key))
    }

    fn advance(&mut self, place: usize) -> Outcome {
        if let Some(change) = self.runs[place].next().transpose()? {
            self.heads.insert((change.key.clone(), place), change);
        }
        Ok(())
    }
}

impl Iterator for Sorted {
    type Item = Outcome<KeyValue>;

    fn next(&mut self) -> Option<Outcome<KeyValue>> {
        self.seek(&self.next_key()?.clone()).transpose()
    }
}

pub(super) fn write_record(out: &mut impl Write, message: &impl Message) -> io::Result<()> {
    let bytes = message.encode_to_vec();
    let size = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    out.write_all([size, crc32c(&bytes)].map(u32::to_le_bytes).as_flattened())?;
    out.write_all(&bytes)
}

pub(super) fn read_record<M: Message + Default>(input: &mut impl Read) -> io::Result<M> {
    let mut head = [[0; 4]; 2];
    input.read_exact(head.as_flattened_mut())?;
    let [size, sum] = head.map(u32::from_le_bytes);
    // A damaged size must not be allocated.
    let mut bytes = Vec::with_capacity(SPOOL_BYTES_MAX.min(size as usize));
    input.take(size.into()).read_to_end(&mut bytes)?;
    if bytes.len() != size as usize || crc32c(&bytes) != sum {
        return Err(io::Error::other("checksum mismatch"));
    }
    Ok(M::decode(Bytes::from(bytes))?)
}

pub(super) fn scratch_error(error: io::Error) -> Failure {
    Failure::error(format!(
        "cannot use a temporary file in {}: {error}. Set TMPDIR to a writable directory with room",
        std::env::temp_dir().display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: the sorter returns the last change of each key, also across runs and their merges.
    #[test]
    fn sorts_like_a_map() {
        let mut random = fastrand::Rng::with_seed(1);
        let (mut sorter, mut model) = (Sorter::default(), BTreeMap::new());
        for version in 0..3_000 {
            let change = KeyValue {
                key: random.u16(..500).to_string().into(),
                version,
                ..KeyValue::default()
            };
            sorter.add(&change).unwrap();
            model.insert(change.key.clone(), change);
            if random.u8(..10) == 0 {
                sorter.spill().unwrap();
                assert!(sorter.runs.len() <= RUNS_MAX);
            }
        }
        let sorted = sorter.finish().unwrap();
        assert!(sorted.map(Result::unwrap).eq(model.into_values()));
    }
}
