//! Damage at rest: pages of a log that go bad (flipped bits, lost and misdirected writes), and whole files that vanish.
//!
//! Damage is remembered, that of a checkpoint too, so that it can be undone where no member could repair it. A second
//! thing is damaged only after the first was undone or accepted, and only where the loss can be noticed.

use std::collections::BTreeMap;

use kontiki_engine::base::{Index, Instant};
use kontiki_engine::wal::SegmentSequence;
use kontiki_engine::wal::segment::SegmentHeader;

use super::{Disk, PAGE, Placed, SECTOR_SIZE_BYTES, Write};
use crate::dice::Dice;

/// Vanished files and their content.
#[derive(Clone, Debug)]
pub(super) struct LostFiles {
    files: BTreeMap<SegmentSequence, Vec<u8>>,
    placed: Vec<Placed>,
    recycled: Vec<Vec<u8>>,
}

/// Choice of a log's files to remove. Without such a tail, all are removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Loss {
    /// All files.
    Everything,
    /// All files with a header; the next one, still without, stays.
    Begun,
    /// Files from one on, so that the log ends before an own checkpoint, or before the recorded index.
    Tail,
    /// The same, except the next file, which has no header yet.
    TailBegun,
}

/// Kind of damage to a block at rest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Damage {
    /// One bit is flipped.
    Flip,
    /// A sector holds zeros.
    Zero,
    /// The last write to a page never happened, though it was confirmed.
    Lost,
    /// A page holds the content meant for another one.
    Misdirected,
}

impl Damage {
    /// All kinds. The dice choose by position, so another order changes every run.
    pub const ALL: [Damage; 4] = [
        Damage::Flip,
        Damage::Zero,
        Damage::Lost,
        Damage::Misdirected,
    ];
}

impl Disk {
    /// Damages one synced page written at or before `before`, so that a later one proves its durability. At most one
    /// page is bad at a time. Returns whether anything was done.
    pub fn spoil(&mut self, damage: Damage, before: Instant, dice: &mut Dice) -> bool {
        if self.is_damaged() {
            return false;
        }
        let eligible = self.placed.partition_point(|placed| placed.since <= before);
        if eligible == 0 {
            return false;
        }
        // Mostly among the newest pages: they decide where the log ends.
        let newest = match dice.below(4) {
            0 => 1,
            1 => eligible.min(8),
            _ => eligible,
        };
        let victim = self.placed[eligible - 1 - dice.place(newest)];
        // As after a power cut. The note would hide a missing seal.
        self.note = None;
        self.spoil_page_of(victim, damage, dice)
    }

    /// Damages a page of the last commit, if only the note proves its durability. Returns whether anything was done.
    pub fn spoil_last_commit(&mut self, damage: Damage, dice: &mut Dice) -> bool {
        let noted = self.note.map(|(_, placed)| placed);
        let last = noted.filter(|noted| self.placed.last() == Some(noted));
        !self.is_damaged() && last.is_some_and(|last| self.spoil_page_of(last, damage, dice))
    }

    fn spoil_page_of(&mut self, victim: Placed, damage: Damage, dice: &mut Dice) -> bool {
        let at = victim.offset + dice.place(victim.length / PAGE) * PAGE;
        let page = self.files[&victim.segment][at..at + PAGE].to_vec();
        let mut bad = page.clone();
        match damage {
            Damage::Flip => {
                // Within the records, not in the padding.
                let used = page.iter().rposition(|&byte| byte != 0).unwrap_or(0) + 1;
                bad[dice.place(used)] ^= 1 << dice.below(8);
            }
            Damage::Zero => {
                let used = page.iter().rposition(|&byte| byte != 0).unwrap_or(0);
                let sector = dice.place(used / SECTOR_SIZE_BYTES + 1) * SECTOR_SIZE_BYTES;
                bad[sector..sector + SECTOR_SIZE_BYTES].fill(0);
            }
            Damage::Lost => bad.fill(0),
            Damage::Misdirected => {
                let other = self.placed[dice.place(self.placed.len())];
                bad.copy_from_slice(&self.files[&other.segment][other.offset..][..PAGE]);
            }
        }
        if bad == page {
            return false;
        }
        self.put(victim.segment, at, &bad);
        self.was_damaged = true;
        self.damage.push(Write {
            segment: victim.segment,
            offset: at,
            bytes: page,
        });
        true
    }

    /// Returns the time of the last sync of a segment.
    #[must_use]
    pub fn last_sync_of(&self, segment: SegmentSequence) -> Instant {
        let last = self.placed.iter().rfind(|placed| placed.segment == segment);
        last.map_or(Instant(0), |placed| placed.since)
    }

    /// Returns whether the log ever had damage.
    #[must_use]
    pub fn was_damaged(&self) -> bool {
        self.was_damaged
    }

    /// Removes files of the log, if the loss can be noticed. Returns whether anything was done.
    pub fn lose(&mut self, loss: Loss, dice: &mut Dice, now: Instant) -> bool {
        if self.is_damaged() {
            return false;
        }
        self.sync(now);
        let begun = self.begun();
        // An own checkpoint within the tail proves that the tail existed, also below a received one. So does the record,
        // unless a checkpoint satisfies it.
        let mut own = self.led_to(Index(u64::MAX));
        if self.checkpoints.keys().all(|name| name.0 < self.held.index) {
            own = self.held.index;
        }
        let led_to = |(_, first): &&(SegmentSequence, Index)| *first <= own;
        let tails = begun.iter().skip(1).take_while(led_to).count();
        let (first, keeps_next) = match loss {
            Loss::Tail if tails > 0 => (1 + dice.place(tails), false),
            Loss::TailBegun if tails > 0 => (1 + dice.place(tails), true),
            Loss::Everything | Loss::Tail => (0, false),
            Loss::Begun | Loss::TailBegun => (0, true),
        };
        // Released segments lie in the same directory.
        let all_begun = first == 0;
        let Some(&(first, _)) = begun.get(first) else {
            return false;
        };
        let is_next = |segment| begun.iter().all(|&(other, _)| other < segment);
        let goes = |segment| segment >= first && !(keeps_next && is_next(segment));
        self.lost = Some(LostFiles {
            files: self
                .files
                .extract_if(.., |&segment, _| goes(segment))
                .collect(),
            placed: self
                .placed
                .extract_if(.., |placed| goes(placed.segment))
                .collect(),
            recycled: if all_begun {
                std::mem::take(&mut self.recycled)
            } else {
                Vec::new()
            },
        });
        true
    }

    /// Returns whether any segment has a header.
    #[must_use]
    pub fn has_segments(&self) -> bool {
        !self.begun().is_empty()
    }

    /// Returns the segments that have headers, with their first indexes.
    fn begun(&self) -> Vec<(SegmentSequence, Index)> {
        let offsets = self.geometry.header_offsets();
        let header = |(&segment, bytes): (&SegmentSequence, &Vec<u8>)| {
            let pages = offsets.iter().map(|&offset| {
                let offset = usize::try_from(offset).expect("an offset fits in an address");
                SegmentHeader::parse(&bytes[offset..])
            });
            let own = pages.flatten().find(|header| header.sequence == segment);
            own.map(|header| (segment, header.first_index))
        };
        self.files.iter().filter_map(header).collect()
    }

    /// Returns whether files of the log are gone and the member has not noticed yet.
    #[must_use]
    pub fn has_lost(&self) -> bool {
        self.lost.is_some()
    }

    /// Returns whether damage exists that is neither undone nor accepted.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        !self.damage.is_empty()
            || self.spoiled.is_some()
            || self.lost.is_some()
            || !self.unreadable.is_empty()
    }

    /// Restores the original bytes, as an operator does with a directory.
    pub fn undo_damage(&mut self) {
        self.unreadable.clear();
        while let Some(write) = self.damage.pop() {
            self.put(write.segment, write.offset, &write.bytes);
        }
        self.checkpoints.extend(self.spoiled.take());
        if let Some(lost) = self.lost.take() {
            self.files.extend(lost.files);
            self.recycled.extend(lost.recycled);
            self.placed.extend(lost.placed);
            self.placed.sort_by_key(|placed| placed.since);
        }
    }

    /// Accepts the damage of the log: it was repaired, cut off, or lies where nothing is read.
    pub fn accept_damage(&mut self) {
        self.damage.clear();
    }

    /// Accepts that files of the log are gone.
    pub fn accept_loss(&mut self) {
        self.lost = None;
    }

    /// Accepts that a checkpoint is gone, if it is.
    pub fn accept_missing_checkpoint(&mut self) {
        self.spoiled
            .take_if(|(name, _)| !self.checkpoints.contains_key(name));
    }
}

#[cfg(test)]
mod tests {
    use kontiki_engine::base::{ClusterId, Incarnation, MemberId, ShardId};
    use kontiki_engine::checkpoint::Source;
    use kontiki_engine::wal::append::header_page;
    use kontiki_engine::wal::{CommitSequence, Cut, Geometry, LogIdentity};

    use super::*;
    use crate::disk::CheckpointName;
    use crate::disk::tests::{SEGMENT, disk};

    /// Goal: damage changes one old page, once, and can be undone.
    #[test]
    fn damage_and_its_end() {
        for damage in Damage::ALL {
            let mut disk = disk();
            let mut dice = Dice::new(3, 0);
            disk.write_synced(SEGMENT, 4_096, &[1; PAGE], Instant(5));
            disk.write_synced(SEGMENT, 8_192, &[2; PAGE], Instant(6));
            disk.write_synced(SEGMENT, 12_288, &[3; PAGE], Instant(9));
            let whole = disk.read(SEGMENT).to_vec();
            assert!(!disk.spoil(damage, Instant(4), &mut dice), "nothing is old");
            let mut tries = 0..100;
            assert!(tries.any(|_| disk.spoil(damage, Instant(6), &mut dice)));
            assert!(!disk.spoil(damage, Instant(6), &mut dice), "once");
            assert_ne!(disk.read(SEGMENT), whole);
            assert_eq!(disk.read(SEGMENT)[12_288..], whole[12_288..], "too young");
            disk.undo_damage();
            assert_eq!(disk.read(SEGMENT), whole);
        }
    }

    /// Goal: files of a log go where that can be noticed, what an operator brings back is what there was, and a cut leaves
    /// nothing to bring back.
    #[test]
    fn lost_files() {
        let with_segments = |begun: u64| {
            let mut disk = Disk::new(Geometry::new(64 * 1_024));
            for sequence in 1..=begun {
                disk.prepare(SegmentSequence(sequence));
                let page = header_page(&header(sequence, disk.geometry()));
                disk.write_synced(SegmentSequence(sequence), 0, &page, Instant(sequence));
            }
            disk.prepare(SegmentSequence(begun + 1));
            disk
        };
        let check = |loss: Loss, checkpoints: &[CheckpointName], expected: &[u64]| {
            let mut disk = with_segments(3);
            for &(index, source) in checkpoints {
                disk.write_checkpoint(0, &[1; PAGE]);
                disk.name_checkpoint(index, source);
                disk.finish_checkpoint(index);
            }
            let listing = |disk: &Disk| -> Vec<u64> {
                disk.listing().iter().map(|file| file.sequence.0).collect()
            };
            assert!(
                disk.lose(loss, &mut Dice::new(1, 0), Instant(9)),
                "{loss:?}"
            );
            assert!(!disk.lose(loss, &mut Dice::new(1, 0), Instant(9)), "once");
            assert!(disk.is_damaged() && disk.has_lost());
            assert_eq!(listing(&disk), expected, "{loss:?} {checkpoints:?}");
            let mut cut = disk.clone();
            cut.cut(Cut::Everything, false);
            cut.undo_damage();
            assert!(cut.listing().is_empty() && !cut.is_damaged());
            disk.undo_damage();
            assert_eq!(listing(&disk), [1, 2, 3, 4]);
            assert!(!disk.is_damaged());
        };
        let own = |index| (Index(index), Source::Log);
        let received = |index| (Index(index), Source::Member);
        check(Loss::Everything, &[], &[]);
        check(Loss::Begun, &[], &[4]);
        // Nothing proves that a tail existed.
        check(Loss::Tail, &[], &[]);
        check(Loss::Tail, &[received(19)], &[]);
        check(Loss::TailBegun, &[own(9)], &[4]);
        // Segment 2 begins with index 10, segment 3 with index 20.
        check(Loss::Tail, &[own(10)], &[1]);
        check(Loss::TailBegun, &[own(19)], &[1, 4]);
        check(Loss::Tail, &[own(10), received(90)], &[1]);
        let mut new = Disk::new(Geometry::new(64 * 1_024));
        new.prepare(SEGMENT);
        assert!(!new.lose(Loss::Everything, &mut Dice::new(1, 0), Instant(9)));
    }

    fn header(sequence: u64, geometry: Geometry) -> SegmentHeader {
        SegmentHeader {
            identity: LogIdentity {
                cluster: ClusterId(1),
                member: MemberId(1),
                incarnation: Incarnation(1),
                shard: ShardId(0),
            },
            segment_size_bytes: geometry.segment_size_bytes(),
            sequence: SegmentSequence(sequence),
            salt: sequence,
            first_index: Index(10 * (sequence - 1)),
            first_commit: CommitSequence(sequence),
            previous_sequence: SegmentSequence(sequence - 1),
            previous_checksum: 0,
        }
    }
}
