//! The trace: one line per event; the same seed gives the same lines.
//!
//! A hash covers every line; the last ones, or all, are kept for output. A line is a small value that becomes text only
//! when it is printed.

use std::collections::VecDeque;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::time::Duration;

use xxhash_rust::xxh3::Xxh3;

use super::clock::Moment;
use super::disk::{Damage, Loss, Tear};
use super::network::Path;

/// Lines of a trace that are kept when not all are asked for.
const SIM_TRACE_LINES_KEPT: usize = 200;

/// One event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Line {
    /// Time of the event.
    pub at: Moment,
    /// Member, counted from zero.
    pub member: usize,
    /// The event itself.
    pub what: What,
}

/// Kinds of events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum What {
    Started {
        life: u32,
        last_index: u64,
        commit: u64,
        election_timeout: Duration,
        pre_vote: bool,
    },
    StartFailed(StartFailure),
    Narrow {
        to: usize,
        bytes_per_second: u64,
    },
    TornTail {
        segment: u64,
        offset: u64,
    },
    Killed,
    PowerCut(Tear),
    Trapped {
        effects: u32,
        writing: bool,
    },
    Paused(Duration),
    Slow(Duration),
    Hung(Duration),
    Full,
    Room,
    Drift(i64),
    SyncWillFail,
    SyncFailed,
    Spoiled(Damage),
    CheckpointSpoiled(Damage),
    /// Files of the log are gone.
    LogLost(Loss),
    /// Number of damaged checkpoints.
    CheckpointsUnusable(usize),
    Restored,
    ReadWillFail,
    Commit {
        segment: u64,
        offset: u64,
        length: u64,
    },
    CommitDurable,
    Open {
        segment: u64,
    },
    Opened,
    Prepare {
        segment: u64,
    },
    Prepared {
        segment: u64,
    },
    NoRoom,
    Recycle {
        segment: u64,
    },
    Checkpoint {
        index: u64,
    },
    Transfer {
        what: &'static str,
        index: u64,
    },
    Says(&'static str),
    Leads {
        term: u64,
    },
    Follows {
        term: u64,
    },
    Commits {
        index: u64,
        digest: u64,
    },
    Truncated {
        index: u64,
    },
    Sends {
        to: usize,
        what: &'static str,
        term: u64,
    },
    Receives {
        from: usize,
        what: &'static str,
        term: u64,
    },
    Disconnected {
        from: usize,
    },
    LogRead {
        index: u64,
    },
    Knows {
        others: usize,
        confirmed: bool,
    },
    /// Damage was found: the log was cut and is to be rebuilt from other members.
    Rebuilds {
        last_index: u64,
    },
    /// The log is whole again.
    Rebuilt,
    Ended(&'static str),
    Wiped,
    /// The directory that replaced a lost one is the member's own now.
    Adopted,
    /// Another member's directory lies in place of its own.
    Misplaced {
        of: usize,
    },
    /// The operator asks this member for a change that concerns another one.
    Orders {
        number: u32,
        what: &'static str,
        about: usize,
    },
    Obeys {
        number: u32,
        kind: &'static str,
    },
    /// The member is not started again.
    Retired,
    Stormy,
    Fair,
    CutOff {
        to: usize,
    },
    Silent {
        to: usize,
        path: Path,
        span: Duration,
    },
    Stalled {
        to: usize,
    },
    Isolated(Duration),
    Partition {
        group: u64,
    },
    Mended,
    /// These two members have not met yet.
    Apart {
        from: usize,
    },
    Meets {
        other: usize,
    },
    Asked {
        operation: u32,
        kind: &'static str,
    },
    Answered {
        operation: u32,
        revision: i64,
        kind: &'static str,
    },
    /// A client opens a watch; zero begins after the current revision.
    Watches {
        client: usize,
        from: i64,
    },
    WatchGets {
        client: usize,
        revision: i64,
        events: usize,
    },
    WatchCompacted {
        client: usize,
        floor: i64,
    },
    Calm,
    Over,
    /// Pages of the log return a read error, from this one on.
    Unreadable {
        segment: u64,
        offset: u64,
    },
}

/// Reason why a member did not start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum StartFailure {
    /// A file could not be read.
    ReadError,
    /// A file is not what it must be.
    Refused,
    /// Durable data is gone.
    Corrupt,
    /// Durable data is gone, and the member died while it cut its log.
    CutInterrupted,
}

/// Choice of the lines to keep.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Keep {
    /// The last lines, `SIM_TRACE_LINES_KEPT` of them.
    #[default]
    Tail,
    /// All lines.
    All,
}

/// Lines of one run.
pub struct Trace {
    keep: Keep,
    kept: VecDeque<Line>,
    hash: Xxh3,
}

impl Trace {
    /// Returns an empty trace.
    #[must_use]
    pub fn new(keep: Keep) -> Trace {
        Trace {
            keep,
            kept: VecDeque::new(),
            hash: Xxh3::new(),
        }
    }

    /// Adds a line.
    pub fn add(&mut self, line: Line) {
        line.hash(&mut self.hash);
        if self.keep == Keep::Tail && self.kept.len() == SIM_TRACE_LINES_KEPT {
            self.kept.pop_front();
        }
        self.kept.push_back(line);
    }

    /// Returns a hash over every line so far.
    #[must_use]
    pub fn hash(&self) -> u64 {
        self.hash.finish()
    }

    /// Returns the kept lines as text.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        self.kept.iter().map(Line::to_string).collect()
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (seconds, nanos) = (self.at.0 / 1_000_000_000, self.at.0 % 1_000_000_000);
        write!(f, "{seconds:5}.{nanos:09} m{} {:?}", self.member, self.what)
    }
}
