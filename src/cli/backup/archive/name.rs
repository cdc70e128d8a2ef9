//! The names of the objects of an archive. An object with any other name is never read or removed.

use std::fmt;

/// Parts of one shard's snapshot.
pub(super) const PART_COUNT_MAX: u32 = 100_000;

const INDEX: &str = "snapshots.index";

/// A timeline is named by the wall time of its first snapshot. All times are milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Name {
    Manifest {
        timeline: i64,
        taken_ms: i64,
    },
    Head {
        timeline: i64,
        shard: u32,
    },
    Part {
        timeline: i64,
        taken_ms: i64,
        shard: u32,
        part: u32,
    },
    Segment {
        timeline: i64,
        shard: u32,
        span: Span,
    },
    Tree {
        timeline: i64,
        step: TreeStep,
    },
    Index,
}

/// Change from one stored v2 tree to the next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TreeStep {
    pub(crate) index: u64,
    /// Index of the tree before, and the last time at which the source is known to have had that.
    pub(crate) previous: u64,
    pub(crate) after_ms: i64,
    /// Time at which this tree was received.
    pub(crate) seen_ms: i64,
}

/// Revisions of a segment, and the time at which the last one was received.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Span {
    pub(super) first: i64,
    pub(super) last: i64,
    pub(super) seen_ms: i64,
}

impl Name {
    pub(super) fn parse(text: &str) -> Option<Name> {
        if text == INDEX {
            return Some(Name::Index);
        }
        let (stem, extension) = text.split_once('.')?;
        let words: Vec<&str> = stem.split('-').collect();
        // Far below the end of their range, so that sums cannot overflow.
        let number = |word: &str| word.parse().ok().filter(|number| *number < 1_i64 << 62);
        let timeline = number(words[0])?;
        let name = match (&words[1..], extension) {
            (["snapshot", taken], "manifest") => Name::Manifest {
                timeline,
                taken_ms: number(taken)?,
            },
            (["shard", shard], "head") => Name::Head {
                timeline,
                shard: shard.parse().ok()?,
            },
            (["snapshot", taken, "shard", shard, part], "part") => Name::Part {
                timeline,
                taken_ms: number(taken)?,
                shard: shard.parse().ok()?,
                part: part.parse().ok()?,
            },
            (["shard", shard, first, last, seen], "changes") => Name::Segment {
                timeline,
                shard: shard.parse().ok()?,
                span: Span {
                    first: number(first)?,
                    last: number(last)?,
                    seen_ms: number(seen)?,
                },
            },
            (["v2", previous, index, after, seen], "tree") => Name::Tree {
                timeline,
                step: TreeStep {
                    index: index.parse().ok()?,
                    previous: previous.parse().ok()?,
                    after_ms: number(after)?,
                    seen_ms: number(seen)?,
                },
            },
            _ => return None,
        };
        (name.to_string() == text).then_some(name)
    }

    /// Returns zero for the index, which belongs to no timeline.
    pub(super) fn timeline(self) -> i64 {
        match self {
            Name::Manifest { timeline, .. }
            | Name::Head { timeline, .. }
            | Name::Part { timeline, .. }
            | Name::Segment { timeline, .. }
            | Name::Tree { timeline, .. } => timeline,
            Name::Index => 0,
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self != Name::Index {
            write!(f, "{}-", self.timeline())?;
        }
        match self {
            Name::Index => f.write_str(INDEX),
            Name::Manifest { taken_ms, .. } => write!(f, "snapshot-{taken_ms}.manifest"),
            Name::Head { shard, .. } => write!(f, "shard-{shard}.head"),
            Name::Part {
                taken_ms,
                shard,
                part,
                ..
            } => write!(f, "snapshot-{taken_ms}-shard-{shard}-{part:05}.part"),
            Name::Segment { shard, span, .. } => write!(
                f,
                "shard-{shard}-{:012}-{:012}-{}.changes",
                span.first, span.last, span.seen_ms
            ),
            Name::Tree { step, .. } => write!(
                f,
                "v2-{:012}-{:012}-{}-{}.tree",
                step.previous, step.index, step.after_ms, step.seen_ms
            ),
        }
    }
}
