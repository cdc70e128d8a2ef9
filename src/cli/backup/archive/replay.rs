//! Replay of a shard's segments up to a goal. Must never pass a missing, damaged or foreign segment.

use kontiki_client::in_parallel;

use super::excerpt::Excerpt;
use super::segment::Segment;
use super::state::State;
use super::{Archive, ArchiveError, Catalog, Name, Result, Span, with_retries};
use crate::changes::{Position, Revision};

/// Segments that are read at the same time.
pub(super) const READ_AHEAD_COUNT: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Goal {
    Revision(i64),
    /// The last revision that was received by this wall time.
    Time(i64),
    Newest,
}

/// Receiver of a replay.
pub(super) trait Target {
    /// Returns the revisions that it needs, unless it needs all.
    fn excerpt(&self) -> Option<Excerpt<'_>> {
        None
    }

    fn begin(&mut self, segment: &Segment);

    /// Takes the next revision. Returns false to end the replay, which then reports the segment as foreign.
    fn apply(&mut self, revision: &Revision) -> bool;
}

impl Target for State {
    fn begin(&mut self, segment: &Segment) {
        self.users_checked_ms = self.users_checked_ms.max(segment.users_checked_ms);
    }

    fn apply(&mut self, revision: &Revision) -> bool {
        State::apply(self, revision)
    }
}

pub(super) struct Replay<'a> {
    pub(super) archive: &'a Archive,
    pub(super) catalog: &'a Catalog,
    pub(super) timeline: i64,
}

impl Replay<'_> {
    /// Moves `state` and `position` to the goal. Returns false if the timeline ends before it.
    pub(super) fn run(
        &self,
        goal: Goal,
        state: &mut impl Target,
        position: &mut Position,
    ) -> Result<bool> {
        let (timeline, shard) = (self.timeline, position.shard);
        let (chain, gap) = self.catalog.chain(timeline, shard, position.revision);
        for spans in chain.chunks(READ_AHEAD_COUNT) {
            for (&span, segment) in spans
                .iter()
                .zip(self.read_all(shard, spans, state.excerpt()))
            {
                if goal == Goal::Revision(position.revision) {
                    return Ok(true);
                }
                let name = Name::Segment {
                    timeline,
                    shard,
                    span,
                };
                if apply(&segment?, goal, state, position).ok_or(ArchiveError::Foreign(name))? {
                    return Ok(true);
                }
            }
        }
        let head = self.catalog.head(timeline, shard);
        if let Some(head) = head.filter(|head| head.revision <= position.revision) {
            position.current_ms = position.current_ms.max(head.current_ms);
        }
        let is_reached = match goal {
            Goal::Revision(number) => number == position.revision,
            Goal::Time(time_ms) => time_ms <= position.current_ms.max(position.seen_ms),
            Goal::Newest => gap.is_none(),
        };
        match gap {
            Some(gap) if !is_reached => Err(gap),
            _ => Ok(is_reached),
        }
    }

    fn read_all(
        &self,
        shard: u32,
        spans: &[Span],
        excerpt: Option<Excerpt<'_>>,
    ) -> Vec<Result<Segment>> {
        let timeline = self.timeline;
        let read = |span: Span| {
            let Some(excerpt) = excerpt else {
                return self.archive.read_segment(timeline, shard, span);
            };
            let name = Name::Segment {
                timeline,
                shard,
                span,
            };
            let segment = excerpt.decode(&self.archive.read(name)?, span.first..=span.last);
            segment.ok_or(ArchiveError::Damaged(name))
        };
        in_parallel(spans, |span| with_retries(|| read(*span)))
    }
}

/// Returns whether the segment has a revision beyond the goal, or `None` if it does not continue the state.
fn apply(
    segment: &Segment,
    goal: Goal,
    state: &mut impl Target,
    position: &mut Position,
) -> Option<bool> {
    state.begin(segment);
    let is_adjacent = segment.revisions.first()?.number - 1 == position.revision;
    let fingerprints = segment.previous.zip(position.recent.back().copied());
    if is_adjacent && fingerprints.is_some_and(|(previous, known)| previous != known) {
        return None;
    }
    for revision in &segment.revisions {
        if revision.number <= position.revision {
            if position.contradicts(revision) {
                return None;
            }
            continue;
        }
        let is_beyond = match goal {
            Goal::Revision(number) => revision.number > number,
            Goal::Time(time_ms) => revision.seen_ms > time_ms,
            Goal::Newest => false,
        };
        if is_beyond {
            position.current_ms = position.current_ms.max(revision.after_ms);
            return Some(true);
        }
        state.apply(revision).then(|| position.advance(revision))?;
    }
    Some(false)
}
