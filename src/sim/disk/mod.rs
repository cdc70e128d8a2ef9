//! Disk of one member: the files of its log, byte by byte, and their faults.
//!
//! Synced bytes are in a file's content. Unsynced writes survive the death of the process, because they are in the page
//! cache. A power cut loses or tears them: whole pages or single sectors, in any combination. Checkpoints are in
//! `checkpoints`, damage at rest is in `loss` and `unreadable`. The disk decides nothing by itself.

mod checkpoints;
mod loss;
mod unreadable;

use std::collections::{BTreeMap, BTreeSet};

use kontiki_engine::base::limits::PAGE_SIZE_BYTES;
use kontiki_engine::base::{FeatureLevel, Index, Instant};
use kontiki_engine::shard::held::Held;
use kontiki_engine::wal::{
    CommitNote, Cut, Geometry, SegmentFile, SegmentSequence, UnreadablePages,
};

pub use self::checkpoints::CheckpointName;
use self::loss::LostFiles;
pub use self::loss::{Damage, Loss};
use super::dice::Dice;

/// Unit that a disk writes atomically.
pub const SECTOR_SIZE_BYTES: usize = 512;

const PAGE: usize = PAGE_SIZE_BYTES as usize;

/// Files of one member's log.
#[derive(Clone, Debug)]
pub struct Disk {
    geometry: Geometry,
    files: BTreeMap<SegmentSequence, Vec<u8>>,
    /// Writes in the page cache only, oldest first.
    unsynced: Vec<Write>,
    /// Places of synced bytes, with the member's time of the sync.
    placed: Vec<Placed>,
    /// Original bytes under the damage.
    damage: Vec<Write>,
    /// Whether the log ever had damage. Recovery leaves it in place where it needs nothing.
    was_damaged: bool,
    /// Pages that return a read error, even after a write.
    unreadable: UnreadablePages,
    /// Files of the log that are gone.
    lost: Option<LostFiles>,
    /// Content of released segments: the next segments reuse these files.
    recycled: Vec<Vec<u8>>,
    /// Whether the log ever had a segment; stored beside the log.
    has_begun: bool,
    /// Note in the page cache, and the place of its commit.
    note: Option<(CommitNote, Placed)>,
    /// Record of the state that the files have held.
    pub held: Held,
    /// Highest feature level that the identity allows.
    pub level: FeatureLevel,
    /// Checkpoints by name. Of two at one index, the one that promises less is newer.
    checkpoints: BTreeMap<CheckpointName, Vec<u8>>,
    /// Damaged checkpoint and its original content.
    spoiled: Option<(CheckpointName, Vec<u8>)>,
    /// Content of the unfinished checkpoint. A crash leaves nothing of it that counts.
    writing: Vec<u8>,
    /// Name that the finished checkpoint is about to get.
    naming: Option<CheckpointName>,
    /// Received checkpoints that were renamed to own ones, before the directory was synced.
    renamed: BTreeSet<Index>,
}

/// Bytes and their place.
#[derive(Clone, Debug)]
struct Write {
    segment: SegmentSequence,
    offset: usize,
    bytes: Vec<u8>,
}

/// A synced write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Placed {
    segment: SegmentSequence,
    offset: usize,
    length: usize,
    since: Instant,
}

/// Part of the unsynced writes that survives a power cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Tear {
    /// Nothing.
    Nothing,
    /// Everything.
    Everything,
    /// Any of the pages.
    Pages,
    /// Any of the sectors.
    Sectors,
    /// The sectors up to some point.
    Prefix,
}

impl Disk {
    /// Returns an empty directory.
    #[must_use]
    pub fn new(geometry: Geometry) -> Disk {
        Disk {
            geometry,
            files: BTreeMap::new(),
            unsynced: Vec::new(),
            placed: Vec::new(),
            damage: Vec::new(),
            was_damaged: false,
            unreadable: UnreadablePages::new(),
            lost: None,
            recycled: Vec::new(),
            has_begun: false,
            note: None,
            held: Held::default(),
            level: FeatureLevel::OLDEST,
            checkpoints: BTreeMap::new(),
            spoiled: None,
            writing: Vec::new(),
            naming: None,
            renamed: BTreeSet::new(),
        }
    }

    /// Returns the segments with their file sizes.
    #[must_use]
    pub fn geometry(&self) -> Geometry {
        self.geometry
    }

    /// Lists the directory.
    #[must_use]
    pub fn listing(&self) -> Vec<SegmentFile> {
        let file = |(&sequence, bytes): (&SegmentSequence, &Vec<u8>)| SegmentFile {
            sequence,
            size_bytes: bytes.len() as u64,
        };
        self.files.iter().map(file).collect()
    }

    /// Returns a file's content as read past the page cache.
    ///
    /// # Panics
    /// Without such a file.
    #[must_use]
    pub fn read(&self, segment: SegmentSequence) -> &[u8] {
        &self.files[&segment]
    }

    /// Returns whether this file exists.
    #[must_use]
    pub fn holds(&self, segment: SegmentSequence) -> bool {
        self.files.contains_key(&segment)
    }

    /// Creates and syncs a file, from a released one or from zeros. An existing file stays as it is.
    pub fn prepare(&mut self, segment: SegmentSequence) {
        let size = usize::try_from(self.geometry.segment_size_bytes()).expect("a segment fits");
        let recycled = &mut self.recycled;
        self.files
            .entry(segment)
            .or_insert_with(|| recycled.pop().unwrap_or_else(|| vec![0; size]));
        self.has_begun = true;
    }

    /// Returns whether the log ever had a segment.
    #[must_use]
    pub fn has_begun(&self) -> bool {
        self.has_begun
    }

    /// Releases a segment that is not needed any more.
    pub fn recycle(&mut self, segment: SegmentSequence) {
        let bytes = self.files.remove(&segment);
        self.recycled.extend(bytes);
        self.placed.retain(|placed| placed.segment != segment);
        self.damage.retain(|write| write.segment != segment);
    }

    /// Writes and syncs.
    pub fn write_synced(
        &mut self,
        segment: SegmentSequence,
        offset: u64,
        bytes: &[u8],
        now: Instant,
    ) {
        // A sync covers the whole file, so also writes of an earlier process.
        if self.unsynced.iter().any(|write| write.segment == segment) {
            self.sync(now);
        }
        let offset = usize::try_from(offset).expect("an offset fits in an address");
        self.put(segment, offset, bytes);
        self.placed.push(Placed {
            segment,
            offset,
            length: bytes.len(),
            since: now,
        });
    }

    /// Stores the note of the commit that was just synced.
    pub fn store_note(&mut self, note: CommitNote) {
        self.note = self.placed.last().map(|&placed| (note, placed));
    }

    pub fn note(&self) -> Option<CommitNote> {
        self.note.map(|(note, _)| note)
    }

    /// Writes into the page cache only.
    pub fn write_unsynced(&mut self, segment: SegmentSequence, offset: u64, bytes: &[u8]) {
        let offset = usize::try_from(offset).expect("an offset fits in an address");
        self.unsynced.push(Write {
            segment,
            offset,
            bytes: bytes.to_vec(),
        });
    }

    /// Syncs everything in the page cache.
    pub fn sync(&mut self, now: Instant) {
        for write in std::mem::take(&mut self.unsynced) {
            self.write_synced(write.segment, write.offset as u64, &write.bytes, now);
        }
    }

    /// Cuts the power: unsynced writes are lost as `tear` says, the note may be lost, and renames may be undone.
    pub fn power_cut(&mut self, tear: Tear, dice: &mut Dice, now: Instant) {
        self.lose_renames(dice);
        // The store assumes that one commit is not both damaged and without its note.
        let is_intact = !self.is_damaged();
        self.note.take_if(|_| dice.below(2) == 0 && is_intact);
        for write in std::mem::take(&mut self.unsynced) {
            self.tear(&write, tear, dice);
            self.placed.push(Placed {
                segment: write.segment,
                offset: write.offset,
                length: write.bytes.len(),
                since: now,
            });
        }
    }

    fn tear(&mut self, write: &Write, tear: Tear, dice: &mut Dice) {
        let unit = if tear == Tear::Pages {
            PAGE
        } else {
            SECTOR_SIZE_BYTES
        };
        let units = write.bytes.len() / unit;
        let prefix = dice.place(units + 1);
        for at in 0..units {
            let kept = match tear {
                Tear::Nothing => false,
                Tear::Everything => true,
                Tear::Pages | Tear::Sectors => dice.below(2) == 0,
                Tear::Prefix => at < prefix,
            };
            if kept {
                let bytes = &write.bytes[at * unit..][..unit];
                self.put(write.segment, write.offset + at * unit, bytes);
            }
        }
    }

    /// Cuts the log as the product does. A crash `in_between` leaves the commits of the damaged segment.
    pub fn cut(&mut self, cut: Cut, in_between: bool) {
        // The former content is not restored after a cut.
        self.lost = None;
        let (zeros, first_gone) = match cut {
            Cut::At { segment, offset } => (Some((segment, offset)), segment.next()),
            Cut::From(segment) => (None, segment),
            Cut::Everything => (None, SegmentSequence(0)),
        };
        self.files.retain(|&segment, _| segment < first_gone);
        if self.files.is_empty() {
            // Released segments lie in the same directory.
            self.recycled.clear();
        }
        self.placed.retain(|placed| placed.segment < first_gone);
        self.damage.retain(|write| write.segment < first_gone);
        self.unreadable.retain(|&segment, _| segment < first_gone);
        if let Some((segment, _)) = zeros {
            self.replace_unreadable(segment);
        }
        let Some((segment, offset)) = zeros.filter(|_| !in_between) else {
            return;
        };
        let place = |offset| usize::try_from(offset).expect("an offset fits in an address");
        let (from, to) = (place(offset), place(self.geometry.commits_end()));
        self.put(segment, from, &vec![0; to - from]);
        self.placed
            .retain(|placed| placed.segment != segment || placed.offset < from);
        self.accept_damage();
        self.accept_loss();
    }

    /// Writes the page that recovery asks for.
    pub fn repair(&mut self, segment: SegmentSequence, offset: u64, page: &[u8]) {
        let offset = usize::try_from(offset).expect("an offset fits in an address");
        self.put(segment, offset, page);
    }

    fn put(&mut self, segment: SegmentSequence, offset: usize, bytes: &[u8]) {
        let file = self
            .files
            .get_mut(&segment)
            .expect("a segment is prepared before it is written");
        file[offset..offset + bytes.len()].copy_from_slice(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) const SEGMENT: SegmentSequence = SegmentSequence(1);

    pub(super) fn disk() -> Disk {
        let mut disk = Disk::new(Geometry::new(64 * 1_024));
        disk.prepare(SEGMENT);
        disk
    }

    /// Goal: a killed process loses nothing, a power cut loses what its tear says and no synced byte.
    #[test]
    fn what_survives() {
        let check = |tear: Option<Tear>, expected: fn(usize) -> bool| {
            let mut disk = disk();
            disk.write_synced(SEGMENT, 4_096, &[1; PAGE], Instant(0));
            disk.write_unsynced(SEGMENT, 8_192, &[2; 4 * PAGE]);
            match tear {
                None => disk.sync(Instant(1)),
                Some(tear) => disk.power_cut(tear, &mut Dice::new(7, 0), Instant(1)),
            }
            assert!(disk.unsynced.is_empty());
            assert_eq!(disk.read(SEGMENT)[4_096..8_192], [1; PAGE]);
            let sectors = disk.read(SEGMENT)[8_192..8_192 + 4 * PAGE].chunks(SECTOR_SIZE_BYTES);
            let kept = sectors.filter(|sector| *sector == [2; SECTOR_SIZE_BYTES]);
            assert!(expected(kept.count()), "{tear:?}");
        };
        check(None, |kept| kept == 32);
        check(Some(Tear::Everything), |kept| kept == 32);
        check(Some(Tear::Nothing), |kept| kept == 0);
        check(Some(Tear::Pages), |kept| {
            kept.is_multiple_of(8) && kept < 32
        });
        check(Some(Tear::Sectors), |kept| (1..32).contains(&kept));
        check(Some(Tear::Prefix), |kept| kept <= 32);
    }
}
