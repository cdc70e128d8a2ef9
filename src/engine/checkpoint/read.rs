//! From blocks back to the state.
//!
//! Nothing is believed before it was checked: first what [`Scanner`] checks, then whether the items make a state.
//! Whatever the bytes are, memory stays below what the blocks themselves hold, plus one item.

use crate::base::limits::ENTRY_SIZE_BYTES_MAX;
use crate::base::{ClusterId, ShardId};
use crate::checkpoint::format::{
    FORMAT_VERSION, HeaderError, Origin, Row, TABLE_LEASES, TABLE_V2, leases_of, parse_header,
};
use crate::checkpoint::scan::{Found, Scanner};
use crate::keyspace::reclaim::cold::MemoryUse;
use crate::keyspace::steps::Steps;
use crate::keyspace::walk::state::{StateBuilder, StateError};
use crate::keyspace::{KEY_OVERHEAD_BYTES, Keyspace, VERSION_OVERHEAD_BYTES, v2};

/// Why bytes are not a checkpoint, or not the one that is wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CheckpointError {
    /// A block that is cut, damaged or in the wrong place.
    #[error("block {ordinal} is damaged or out of place")]
    Block {
        /// The block that should be there, counted from zero.
        ordinal: u32,
    },
    /// The blocks do not begin like a checkpoint.
    #[error("this is not a checkpoint")]
    NotOne,
    /// A checkpoint of another format.
    #[error(
        "unsupported checkpoint format version {version}; this program reads versions up to {FORMAT_VERSION}"
    )]
    Version {
        /// The version found.
        version: u32,
    },
    /// The checkpoint of another cluster or shard.
    #[error(
        "the checkpoint belongs to cluster {cluster}, shard {shard}, not to cluster \
         {expected_cluster}, shard {expected_shard}"
    )]
    Foreign {
        /// Cluster in the file.
        cluster: ClusterId,
        /// Shard in the file.
        shard: ShardId,
        /// This cluster.
        expected_cluster: ClusterId,
        /// This shard.
        expected_shard: ShardId,
    },
    /// An item of a kind without a meaning.
    #[error("unknown item kind {kind}")]
    Kind {
        /// The kind found.
        kind: u8,
    },
    /// An item, or all rows together, larger than what is ever written.
    #[error("an item or table of {size_bytes} bytes exceeds the size limit")]
    TooLarge {
        /// Size of the block.
        size_bytes: usize,
    },
    /// An item where it cannot be: a row after a version, or anything after the end.
    #[error("the items are out of order")]
    ItemOrder,
    /// The versions are not those of a keyspace.
    #[error(transparent)]
    State(#[from] StateError),
    /// The counts or the checksum at the end do not match.
    #[error("checksum or item count mismatch at the end of the checkpoint")]
    End,
    /// There is no end.
    #[error("the checkpoint is truncated after block {ordinal}")]
    Cut {
        /// Blocks that are there.
        ordinal: u32,
    },
}

/// A checkpoint that was read completely, and is valid.
#[derive(Debug)]
pub struct Restored {
    /// Cluster, shard and time of the state.
    pub origin: Origin,
    /// The tables without versions.
    pub rows: Vec<Row>,
    /// The keyspace, committed at its index.
    pub keyspace: Keyspace,
    /// Bytes of the blocks.
    pub size_bytes: u64,
    /// Whether a version exceeds an entry of the log. Earlier releases take such a checkpoint for a damaged one.
    pub has_large_values: bool,
}

/// A checkpoint being read: [`Self::push`] for every block in order, then [`Self::finish`].
pub struct Reader {
    cluster: ClusterId,
    shard: ShardId,
    scanner: Scanner,
    rows: Vec<Row>,
    origin: Option<Origin>,
    /// `None` before the origin, and after [`Reader::abandon`].
    state: Option<StateBuilder>,
    state_bytes: u64,
    has_large_values: bool,
    /// Measurement that the state has yet to get.
    memory: Option<MemoryUse>,
}

impl Reader {
    /// Reads a checkpoint of this cluster and shard.
    #[must_use]
    pub fn new(cluster: ClusterId, shard: ShardId) -> Reader {
        Reader {
            cluster,
            shard,
            scanner: Scanner::default(),
            rows: Vec::new(),
            origin: None,
            state: None,
            state_bytes: 0,
            has_large_values: false,
            memory: None,
        }
    }

    /// Returns the origin, once the first block was read.
    #[must_use]
    pub fn origin(&self) -> Option<&Origin> {
        self.origin.as_ref()
    }

    /// Returns the memory of the versions that were read, at most.
    #[must_use]
    pub fn state_bytes(&self) -> u64 {
        self.state_bytes
    }

    /// Returns the number of blocks read: the ordinal of the next one.
    #[must_use]
    pub fn next_ordinal(&self) -> u32 {
        self.scanner.next_ordinal()
    }

    /// Whether the last block was read.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.scanner.is_complete()
    }

    /// Takes a measurement, by which [`Self::pack`] works.
    pub fn note_memory(&mut self, memory: MemoryUse) {
        self.memory = Some(memory);
    }

    /// Returns the keyspace so far, for the jobs of its packing.
    pub(crate) fn keyspace_mut(&mut self) -> Option<&mut Keyspace> {
        self.state.as_mut().map(StateBuilder::keyspace_mut)
    }

    /// Packs the values so far for the rest of the slice, as far as the memory needs it. Returns whether more is left: the
    /// next block should wait then.
    pub fn pack(&mut self, steps: &mut Steps) -> bool {
        let Some(state) = &mut self.state else {
            return false;
        };
        if let Some(mut memory) = self.memory.take() {
            if !self.scanner.allows_packed {
                // The feature level may allow no packing. Only what exceeds the budget is packed, which gives writes no room.
                memory.begin_bytes = memory.budget_bytes;
            }
            state.note_memory(memory);
        }
        state.pack(steps)
    }

    /// Reads the next block.
    ///
    /// # Errors
    /// [`CheckpointError`]; the reader is of no use then. A damaged block changes nothing: the
    /// right one may be given instead.
    pub fn push(&mut self, block: &[u8]) -> Result<(), CheckpointError> {
        let Reader {
            cluster,
            shard,
            scanner,
            rows,
            origin,
            state,
            state_bytes,
            has_large_values,
            ..
        } = self;
        scanner.push(block, |found| {
            if origin.is_none() {
                let Found::Origin(found) = found else {
                    return Err(CheckpointError::ItemOrder);
                };
                check_origin(&found, *cluster, *shard)?;
                (*origin, *state) = (Some(found), Some(StateBuilder::new(found.mark)?));
                return Ok(());
            }
            match found {
                Found::Origin(_) => return Err(CheckpointError::ItemOrder),
                Found::Row {
                    table: TABLE_LEASES,
                    bytes,
                } => {
                    let leases = leases_of(bytes).ok_or(CheckpointError::ItemOrder)?;
                    if let Some(state) = state {
                        for (id, lease) in leases {
                            state.push_lease(id, lease)?;
                        }
                    }
                }
                Found::Row {
                    table: TABLE_V2,
                    bytes,
                } => {
                    *state_bytes += bytes.len() as u64 + v2::NODE_OVERHEAD_BYTES;
                    if let Some(state) = state {
                        state.push_v2(bytes)?;
                    }
                }
                Found::Row { table, bytes } => rows.push(Row {
                    table,
                    bytes: bytes.to_vec(),
                }),
                Found::Version(version, form) => {
                    let size = (version.key.len() + version.value.len()) as u64;
                    *state_bytes += size + KEY_OVERHEAD_BYTES + VERSION_OVERHEAD_BYTES;
                    *has_large_values |= size > ENTRY_SIZE_BYTES_MAX;
                    if let Some(state) = state {
                        state.push_stored(&version, form)?;
                    }
                }
            }
            Ok(())
        })
    }

    /// Returns the state. After [`Self::abandon`] its keyspace is empty.
    ///
    /// # Errors
    /// [`CheckpointError`] when blocks are missing, or what they hold is not what the end says.
    pub fn finish(self) -> Result<Restored, CheckpointError> {
        self.scanner.finish()?;
        let keyspace = self.state.map(StateBuilder::finish).transpose()?;
        Ok(Restored {
            origin: self.origin.expect("a whole checkpoint has an origin"),
            rows: self.rows,
            keyspace: keyspace.unwrap_or_default(),
            size_bytes: self.scanner.size_bytes(),
            has_large_values: self.has_large_values,
        })
    }

    /// Returns the part of the keyspace that was read, only to be freed. Further blocks are checked without the rules of a
    /// keyspace, and only their rows are kept.
    #[must_use]
    pub fn abandon(&mut self) -> Option<Keyspace> {
        self.state.take().map(StateBuilder::abandon)
    }
}

/// Checks that a checkpoint is of this cluster and shard.
///
/// # Errors
/// [`CheckpointError::Foreign`].
pub fn check_origin(
    origin: &Origin,
    cluster: ClusterId,
    shard: ShardId,
) -> Result<(), CheckpointError> {
    if (origin.cluster, origin.shard) == (cluster, shard) {
        return Ok(());
    }
    Err(CheckpointError::Foreign {
        cluster: origin.cluster,
        shard: origin.shard,
        expected_cluster: cluster,
        expected_shard: shard,
    })
}

pub(super) fn parse_origin(stream: &[u8]) -> Result<Origin, CheckpointError> {
    parse_header(stream).map_err(|error| match error {
        HeaderError::NotOne => CheckpointError::NotOne,
        HeaderError::Version(version) => CheckpointError::Version { version },
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::base::prng::Prng;
    use crate::base::{Index, Term};
    use crate::checkpoint::format::{BLOCK_BODY_BYTES, BLOCK_HEADER_BYTES, seal_block};
    use crate::checkpoint::write::{Block, Writer};
    use crate::keyspace::read::range::RangeJob;
    use crate::keyspace::request::RangeRequest;
    use crate::keyspace::walk::state::StateWalk;
    use crate::keyspace::write::apply::ApplyJob;
    use crate::keyspace::write::effects::Effect;

    const CLUSTER: ClusterId = ClusterId(0xc1);
    const SHARD: ShardId = ShardId(2);

    fn put(key: &'static [u8], value: &'static [u8], lease: i64) -> Effect {
        Effect::Put {
            key: Bytes::from_static(key),
            value: Bytes::from_static(value),
            lease,
        }
    }

    /// A base version, a tombstone at the floor, a transaction, a lease, a deletion and a new life.
    fn written() -> Vec<Block> {
        let delete = |key: &'static [u8]| Effect::DeleteRange {
            key: Bytes::from_static(key),
            range_end: Bytes::new(),
        };
        let entries = [
            vec![put(b"base", b"1", 0), put(b"gone", b"", 0)],
            vec![delete(b"gone")],
            vec![put(b"a", b"one", 7), put(b"b", b"two", 0)],
            vec![Effect::Compact { revision: 3 }],
            vec![delete(b"a")],
            vec![put(b"a", b"again", 0)],
        ];
        let mut keyspace = Keyspace::new();
        for (effects, index) in entries.iter().zip(1..) {
            let bytes = rkyv::to_bytes::<rkyv::rancor::Error>(effects).expect("memory suffices");
            let archived = rkyv::access::<rkyv::Archived<Vec<Effect>>, rkyv::rancor::Error>(&bytes);
            let applied = ApplyJob::replay(&mut keyspace, Index(index)).run(
                &mut keyspace,
                archived.expect("just archived"),
                &mut Steps::new(1_000),
            );
            assert!(applied.is_some());
            keyspace.commit(Index(index));
        }
        let walk = StateWalk::new(&mut keyspace);
        let origin = Origin {
            cluster: CLUSTER,
            shard: SHARD,
            term: Term(5),
            mark: walk.mark(),
        };
        let row = Row {
            table: 1,
            bytes: b"row".to_vec(),
        };
        let mut writer = Writer::new(origin, walk, &[row]);
        let mut blocks = Vec::new();
        while !writer.is_done() {
            blocks.extend(writer.next_block(&mut keyspace, &mut Steps::new(3)));
        }
        blocks
    }

    /// Goal: the layout is frozen, byte for byte.
    #[test]
    fn golden_bytes() {
        let blocks = written();
        assert_eq!(blocks.len(), 1);
        let lines = blocks[0].bytes.chunks(16).map(|line| {
            let hex: Vec<String> = line.iter().map(|byte| format!("{byte:02x}")).collect();
            hex.join(" ") + "\n"
        });
        assert_eq!(
            lines.collect::<String>(),
            include_str!("checkpoint-v1.golden")
        );
    }

    /// Goal: format 2 stays readable. 0.5.0 wrote this file after 17 puts of one key, and had packed the older versions.
    #[test]
    fn golden_packed_values() {
        let mut reader = Reader::new(ClusterId(0xcdf8_1819_4e3a_8c32), ShardId::ROOT);
        reader
            .push(include_bytes!("checkpoint-v2.golden"))
            .expect("a block");
        let mut keyspace = reader.finish().expect("a state").keyspace;
        assert!(keyspace.stored_bytes() < keyspace.size_bytes() / 2);
        let numbers = String::from_iter((1000..=1150).map(|number| format!("{number},")));
        for revision in 2..=18 {
            let mut request = RangeRequest {
                revision,
                ..RangeRequest::default()
            };
            request.range.key = Bytes::from_static(b"k");
            let mut job = RangeJob::new(&mut keyspace, request).expect("a revision");
            let result = job
                .run(&keyspace, &mut Steps::new(1_000))
                .expect("a response");
            let value = result.response.kvs[0].value.clone().expand();
            assert_eq!(value, format!("{numbers}{}", revision + 8));
        }
    }

    fn read(stream: &[u8]) -> Result<Restored, CheckpointError> {
        let mut reader = Reader::new(CLUSTER, SHARD);
        let count = stream.len().div_ceil(BLOCK_BODY_BYTES);
        for (body, ordinal) in stream.chunks(BLOCK_BODY_BYTES).zip(0..) {
            let mut block = vec![0; BLOCK_HEADER_BYTES];
            block.extend_from_slice(body);
            seal_block(&mut block, ordinal, ordinal as usize + 1 == count);
            reader.push(&block)?;
        }
        reader.finish()
    }

    /// Goal: a stream with valid blocks and invalid items, flipped, cut, repeated or random, is refused or is a state;
    /// never a panic, and no claimed length is believed.
    #[test]
    fn hostile_streams() {
        let good = written()[0].bytes[BLOCK_HEADER_BYTES..].to_vec();
        assert!(read(&good).is_ok());
        for cut in 0..good.len() {
            assert!(read(&good[..cut]).is_err(), "cut at {cut}");
        }
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(read(&bad).is_err(), "bit {bit}");
        }
        let mut prng = Prng::from_seed(1);
        for _ in 0..20_000 {
            let mut bad = good.clone();
            for _ in 0..=prng.below(3) {
                let at = prng.below(bad.len() as u64) as usize;
                match prng.below(4) {
                    0 => bad[at] = prng.next_u64() as u8,
                    1 => bad[at..].fill(0xff),
                    2 => {
                        let to = at + prng.below((bad.len() - at) as u64) as usize;
                        let piece = bad[at..to].to_vec();
                        bad.splice(at..at, piece);
                    }
                    _ => {
                        let end = bad.len().min(at + 1 + prng.below(80) as usize);
                        bad.drain(at..end);
                        bad.push(0);
                    }
                }
            }
            if bad != good {
                let _judged = read(&bad);
            }
        }
    }
}
