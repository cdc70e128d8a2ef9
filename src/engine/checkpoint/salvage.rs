//! The items in the intact blocks of a damaged checkpoint.
//!
//! The checksum of a block tells the place of a single flipped bit, so such a block is mended. Any other damaged block is lost,
//! with the items that touch it. The stream goes on where several valid versions follow each other. Unlike the
//! reader this guesses, so only an operator may ask for it.

use super::format::{
    End, Item, STREAM_HEADER_BYTES, TABLE_LEASES, TABLE_V2, is_version, open_block, parse_item,
    stated_checksum,
};
use super::read::{CheckpointError, parse_origin};
use super::scan::{Found, ITEM_BYTES_MAX};
use crate::base::Index;
use crate::base::checksum::{Crc32c, flip_back};
use crate::base::limits::{ENTRY_SIZE_BYTES_MAX, KIB};
use crate::keyspace::v2;
use crate::keyspace::walk::state::check_version;

/// Valid versions in a row that show the place of an item. Parts of a value may look like a few.
const CONFIRMING_VERSIONS: usize = 8;
/// Largest cut item that confirms the versions before it. A head that is read at a wrong offset often states more.
const CUT_ITEM_BYTES_MAX: usize = (ENTRY_SIZE_BYTES_MAX + KIB) as usize;

/// Damage that was found in a checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Losses {
    /// Blocks with a single flipped bit. Nothing of them is lost.
    pub mended_blocks: u32,
    /// Blocks that could not be repaired.
    pub lost_blocks: u32,
    /// Set if rows of users and roles may be lost.
    pub has_lost_rows: bool,
    /// Set if all items were read, and agree with the end.
    pub is_whole: bool,
}

/// A damaged checkpoint being read: [`Self::push`] for every block in order, then [`Self::finish`].
#[derive(Default)]
pub struct Salvager {
    /// Index in the name of the file.
    index: Index,
    next_ordinal: u32,
    /// Part of the stream of which no item was made yet.
    stream: Vec<u8>,
    /// Set while the stream does not begin with an item.
    is_resynchronizing: bool,
    /// Set once an item has shown that no rows of users and roles follow.
    has_all_rows: bool,
    /// Revision of the checkpoint, if its first block is intact.
    revision: Option<i64>,
    checksum: Crc32c,
    counted: End,
    losses: Losses,
}

impl Salvager {
    /// Reads the file that is named after `index`.
    #[must_use]
    pub fn new(index: Index) -> Salvager {
        Salvager {
            index,
            ..Salvager::default()
        }
    }

    /// Reads the next block, and shows the items that end in it.
    ///
    /// # Errors
    /// An intact first block shows that this is no checkpoint, or one of another format.
    pub fn push(
        &mut self,
        block: &mut [u8],
        each: &mut dyn FnMut(Found<'_>),
    ) -> Result<(), CheckpointError> {
        let ordinal = self.next_ordinal;
        self.next_ordinal = ordinal.saturating_add(1);
        let is_mended = open_block(block).is_none() && mend(block);
        let Some((_, mut body)) = open_block(block).filter(|(header, _)| header.ordinal == ordinal)
        else {
            self.take_items(true, each);
            self.has_all_rows |= is_version(&self.stream);
            self.stream.clear();
            self.resynchronize();
            self.losses.lost_blocks += 1;
            return Ok(());
        };
        self.losses.mended_blocks += u32::from(is_mended);
        if ordinal == 0 {
            let (header, rest) = body
                .split_at_checked(STREAM_HEADER_BYTES)
                .ok_or(CheckpointError::NotOne)?;
            let origin = parse_origin(header)?;
            // The block may be that of an older checkpoint.
            self.revision = (origin.mark.index == self.index).then_some(origin.mark.revision);
            each(Found::Origin(origin));
            self.checksum.update(header);
            body = rest;
        }
        self.stream.extend_from_slice(body);
        self.take_items(false, each);
        Ok(())
    }

    /// Shows the last items, and returns the damage.
    pub fn finish(mut self, each: &mut dyn FnMut(Found<'_>)) -> Losses {
        self.take_items(true, each);
        self.resynchronize();
        self.losses
    }

    fn resynchronize(&mut self) {
        self.is_resynchronizing = true;
        self.losses.has_lost_rows |= !self.has_all_rows;
    }

    /// Shows the whole items of the stream. `is_last` says that no bytes follow directly.
    fn take_items(&mut self, is_last: bool, each: &mut dyn FnMut(Found<'_>)) {
        let mut stream = std::mem::take(&mut self.stream);
        let mut taken = 0;
        while taken < stream.len() {
            let rest = &stream[taken..];
            if self.is_resynchronizing {
                match self.begins_with_item(rest, is_last) {
                    Some(true) => self.is_resynchronizing = false,
                    Some(false) => taken += 1,
                    None => break,
                }
                continue;
            }
            match parse_item(rest, ITEM_BYTES_MAX) {
                Ok(None) => break,
                Ok(Some((item, size))) if self.is_valid(&item) => {
                    self.take(item, each);
                    self.checksum.update(&rest[..size]);
                    taken += size;
                }
                // A write that the disk dropped leaves an intact block of an older checkpoint.
                Ok(Some(_)) | Err(_) => self.resynchronize(),
            }
        }
        stream.drain(..taken);
        self.stream = stream;
    }

    fn is_valid(&self, item: &Item<'_>) -> bool {
        let Item::Version(version, _) = item else {
            return true;
        };
        let main = version.revision.main;
        check_version(version).is_ok()
            && version.version <= main
            && self.revision.is_none_or(|last| main <= last)
    }

    /// Returns whether `stream` begins with a version or a v2 row that the next items confirm. `None` if further bytes have to tell.
    fn begins_with_item(&self, mut stream: &[u8], is_last: bool) -> Option<bool> {
        for count in 0..CONFIRMING_VERSIONS {
            match parse_item(stream, ITEM_BYTES_MAX) {
                Ok(Some((item @ Item::Version(..), size))) if self.is_valid(&item) => {
                    stream = &stream[size..];
                }
                Ok(Some((
                    Item::Row {
                        table: TABLE_V2,
                        bytes,
                    },
                    size,
                ))) if v2::Item::from_row(bytes).is_some() => {
                    stream = &stream[size..];
                }
                Ok(Some((Item::End(_), size))) => return Some(count > 0 && size == stream.len()),
                Ok(None) => {
                    let is_likely = parse_item(stream, CUT_ITEM_BYTES_MAX).is_ok();
                    return is_last.then_some(count > 0 && is_likely);
                }
                _ => return Some(false),
            }
        }
        Some(true)
    }

    fn take(&mut self, item: Item<'_>, each: &mut dyn FnMut(Found<'_>)) {
        match item {
            Item::Row { table, bytes } => {
                self.counted.rows += 1;
                self.has_all_rows |= matches!(table, TABLE_LEASES | TABLE_V2);
                each(Found::Row { table, bytes });
            }
            Item::Version(version, form) => {
                self.counted.versions += 1;
                self.has_all_rows = true;
                each(Found::Version(version, form));
            }
            Item::End(end) => {
                self.counted.checksum = self.checksum.finish();
                self.has_all_rows = true;
                self.losses.is_whole = end == self.counted;
            }
        }
    }
}

/// Mends a block with a single flipped bit. Returns whether it had one.
fn mend(block: &mut [u8]) -> bool {
    let Some((stated, covered)) = stated_checksum(block) else {
        return false;
    };
    let mut checksum = u32::from_le_bytes(*stated);
    let is_mended = flip_back(covered, &mut checksum);
    *stated = checksum.to_le_bytes();
    is_mended
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::base::limits::CHECKPOINT_BLOCK_BYTES;
    use crate::base::prng::Prng;
    use crate::base::{ClusterId, LeaseId, ShardId, Term};
    use crate::checkpoint::format::{BLOCK_BODY_BYTES, ROW_HEAD_BYTES, VERSION_HEAD_BYTES};
    use crate::checkpoint::scan::Scanner;
    use crate::checkpoint::{Origin, Writer};
    use crate::keyspace::revision::{FLOOR_NONE, Revision};
    use crate::keyspace::steps::Steps;
    use crate::keyspace::walk::state::{StateBuilder, StateMark, StateVersion, StateWalk};
    use crate::keyspace::write::digest::Digest;

    const LAST: i64 = 400;

    /// Returns a checkpoint with random values, some larger than a block.
    fn written(prng: &mut Prng) -> Vec<u8> {
        let mark = StateMark {
            index: Index(9),
            revision: LAST,
            floor: FLOOR_NONE,
            digest: Digest(0),
        };
        let mut builder = StateBuilder::new(mark).expect("a mark");
        for main in 2..=LAST {
            let size = prng.below(if main % 100 == 0 { 150_000 } else { 2_000 });
            // Few different bytes, so that parts of values look like the beginning of an item.
            let value: Vec<u8> = (0..size)
                .map(|_| prng.below(6).saturating_sub(2) as u8)
                .collect();
            let version = StateVersion {
                key: &main.to_be_bytes(),
                revision: Revision { main, sub: 0 },
                create: main,
                version: 1,
                lease: LeaseId(0),
                value: &value,
            };
            builder.push(&version).expect("in order");
        }
        let mut keyspace = builder.finish().expect("whole");
        let origin = Origin {
            cluster: ClusterId(1),
            shard: ShardId(0),
            term: Term(1),
            mark,
        };
        let mut writer = Writer::new(origin, StateWalk::new(&mut keyspace), &[]);
        let mut file = Vec::new();
        while !writer.is_done() {
            let block = writer.next_block(&mut keyspace, &mut Steps::new(1_000));
            file.extend(block.iter().flat_map(|block| block.bytes.iter()));
        }
        file
    }

    /// Goal: a lost block costs only the rows of the v2 store that touch it.
    #[test]
    fn v2_rows_after_a_lost_block() {
        let mut keyspace = crate::keyspace::Keyspace::new();
        for number in 2..302 {
            let item = v2::Item {
                path: format!("/{number}").into(),
                value: Some(vec![1; 1_000].into()),
                modified: number,
                ..v2::Item::default()
            };
            assert!(keyspace.v2_mut().restore(&item.to_row()));
        }
        let walk = StateWalk::new(&mut keyspace);
        let origin = Origin {
            cluster: ClusterId(1),
            shard: ShardId(0),
            term: Term(1),
            mark: walk.mark(),
        };
        let (mut writer, mut salvager) = (Writer::new(origin, walk, &[]), Salvager::default());
        let mut count = 0;
        let mut each = |found: Found<'_>| count += u32::from(matches!(found, Found::Row { .. }));
        while !writer.is_done() {
            if let Some(block) = writer.next_block(&mut keyspace, &mut Steps::new(100)) {
                let mut bytes = block.bytes.to_vec();
                if block.ordinal == 1 {
                    bytes.fill(0);
                }
                salvager.push(&mut bytes, &mut each).expect("a checkpoint");
            }
        }
        assert_eq!(salvager.finish(&mut each).lost_blocks, 1);
        assert!((235..245).contains(&count), "{count}");
    }

    type Versions = Vec<(i64, Vec<u8>)>;

    /// Returns the versions of an intact file that do not touch the blocks in `lost`.
    fn outside(file: &[u8], lost: &Range<usize>) -> Versions {
        let (mut scanner, mut versions) = (Scanner::default(), Vec::new());
        let mut end = 0;
        for block in file.chunks(CHECKPOINT_BLOCK_BYTES) {
            let scanned = scanner.push(block, |found| {
                let first_block = end / BLOCK_BODY_BYTES;
                end += match &found {
                    Found::Origin(_) => STREAM_HEADER_BYTES,
                    Found::Row { bytes, .. } => ROW_HEAD_BYTES + bytes.len(),
                    Found::Version(one, _) => VERSION_HEAD_BYTES + one.key.len() + one.value.len(),
                };
                if let Found::Version(version, _) = found
                    && (first_block..end.div_ceil(BLOCK_BODY_BYTES))
                        .all(|block| !lost.contains(&block))
                {
                    versions.push((version.revision.main, version.value.to_vec()));
                }
                Ok::<_, CheckpointError>(())
            });
            scanned.expect("intact");
        }
        versions
    }

    fn salvage(mut file: Vec<u8>) -> (Versions, Losses) {
        let (mut salvager, mut versions) = (Salvager::new(Index(9)), Vec::new());
        let mut each = |found: Found<'_>| {
            if let Found::Version(version, _) = found {
                versions.push((version.revision.main, version.value.to_vec()));
            }
        };
        for block in file.chunks_mut(CHECKPOINT_BLOCK_BYTES) {
            salvager.push(block, &mut each).expect("a checkpoint");
        }
        let losses = salvager.finish(&mut each);
        (versions, losses)
    }

    /// Goal: a flipped bit costs nothing, wherever it is.
    #[test]
    fn flipped_bits() {
        let prng = &mut Prng::from_seed(1);
        let file = written(prng);
        let all = outside(&file, &(0..0));
        let random = (0..20).map(|_| prng.below(8 * file.len() as u64) as usize);
        for bit in [0, 31, 32, 64, 96, 8 * file.len() - 1]
            .into_iter()
            .chain(random)
        {
            let mut damaged = file.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            let (versions, losses) = salvage(damaged);
            assert!(versions == all && losses.is_whole, "bit {bit}");
            assert_eq!((losses.mended_blocks, losses.has_lost_rows), (1, false));
        }
    }

    /// Goal: lost blocks cost exactly the versions that touch them, and no version is made up.
    #[test]
    fn lost_blocks() {
        let file = written(&mut Prng::from_seed(2));
        let count = file.len().div_ceil(CHECKPOINT_BLOCK_BYTES);
        for lost in (0..count).flat_map(|first| [first..first + 1, first..count.min(first + 2)]) {
            let mut damaged = file.clone();
            for block in lost.clone() {
                damaged[block * CHECKPOINT_BLOCK_BYTES..][..16].fill(0);
            }
            let (versions, losses) = salvage(damaged);
            assert!(versions == outside(&file, &lost), "blocks {lost:?}");
            assert_eq!(losses.lost_blocks as usize, lost.len());
            assert_eq!(
                (losses.is_whole, losses.has_lost_rows),
                (false, lost.start == 0)
            );
        }
    }

    /// Goal: a cut file and an intact block of another checkpoint are losses, and the rest is read.
    #[test]
    fn cut_and_stale() {
        let prng = &mut Prng::from_seed(3);
        let (mut file, older) = (written(prng), written(prng));
        let (versions, losses) = salvage(file[..2 * CHECKPOINT_BLOCK_BYTES].to_vec());
        assert!(versions == outside(&file, &(2..usize::MAX)) && !losses.is_whole);
        let stale = CHECKPOINT_BLOCK_BYTES..2 * CHECKPOINT_BLOCK_BYTES;
        file[stale.clone()].copy_from_slice(&older[stale]);
        let (versions, losses) = salvage(file);
        assert!(versions.last().is_some_and(|(main, _)| *main == LAST) && !losses.is_whole);
    }
}
