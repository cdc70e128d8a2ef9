//! Pages of a log that return a read error. Unlike other damage they may lie anywhere, also in the last commit: recovery
//! needs no later commit to notice them.

use kontiki_engine::wal::{InMemory, SegmentSequence};

use super::{Disk, PAGE, Write};
use crate::dice::Dice;

impl Disk {
    /// Makes up to three successive pages unreadable. Returns the place of the first, if anything was done.
    pub fn make_unreadable(&mut self, dice: &mut Dice) -> Option<(SegmentSequence, u64)> {
        let last = *self.placed.last().filter(|_| !self.is_damaged())?;
        let size = self.files[&last.segment].len();
        let (segment, first) = if dice.below(2) == 0 {
            // Around the end of the log.
            let offset = (last.offset + last.length + PAGE).saturating_sub(dice.place(5) * PAGE);
            (last.segment, offset.min(size - PAGE))
        } else {
            let segment = *self.files.keys().nth(dice.place(self.files.len()))?;
            (segment, dice.place(size / PAGE) * PAGE)
        };
        self.was_damaged = true;
        let pages = (first as u64..size as u64).step_by(PAGE);
        self.unreadable
            .insert(segment, pages.take(1 + dice.place(3)).collect());
        Some((segment, first as u64))
    }

    /// Returns a segment as recovery reads it.
    #[must_use]
    pub fn source(&self, segment: SegmentSequence) -> InMemory<'_> {
        let pages = self.unreadable.get(&segment).cloned().unwrap_or_default();
        InMemory::with_unreadable(self.read(segment), pages)
    }

    /// Replaces a segment with a copy that has zeros for its unreadable pages.
    pub fn replace_unreadable(&mut self, segment: SegmentSequence) {
        for offset in self.unreadable.remove(&segment).unwrap_or_default() {
            let offset = usize::try_from(offset).expect("an offset fits in an address");
            let bytes = self.read(segment)[offset..][..PAGE].to_vec();
            self.put(segment, offset, &[0; PAGE]);
            // Later commits may be written to an unused page, so its content must not come back.
            if self.placed.iter().any(|placed| {
                placed.segment == segment
                    && (placed.offset..placed.offset + placed.length).contains(&offset)
            }) {
                self.damage.push(Write {
                    segment,
                    offset,
                    bytes,
                });
            }
        }
    }
}
