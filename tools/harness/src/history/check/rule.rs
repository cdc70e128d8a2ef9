//! Rules for a history, and the report about violations.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;

/// Rules of a correct store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Rule {
    /// A response has not the type of its request.
    Shape,
    /// Two writes have the same revision, or a write has one from before the record.
    DuplicateRevision,
    /// No write of the record can have made an existing revision.
    MissingWriter,
    /// No write of the record can have made a shown version.
    Phantom,
    /// The only possible writer of a revision was invoked after that revision was known.
    WrittenTooLate,
    /// The revision of an operation is older than one that was known before its invocation.
    RealTime,
    /// A response contains a version that is newer than its revision.
    FutureVersion,
    /// Two responses disagree about a version.
    Disagreement,
    /// The keys of a range are not those of its revision.
    WrongRange,
    /// The count of a range, or its `more`, is wrong.
    WrongCount,
    /// A previous version is wrong.
    WrongPrevious,
    /// A transaction executed the wrong branch.
    WrongCompare,
    /// A revision was refused as compacted although it was not, or was readable although it was compacted.
    WrongCompacted,
    /// A known revision was refused as a future one.
    WrongFuture,
    /// Watch: a response before its creation or after its end, or an event outside its interval and filters.
    WatchUnasked,
    /// Watch: an event after a later one.
    WatchOrder,
    /// Watch: an event sent twice.
    WatchDuplicate,
    /// Watch: the events of one revision in several responses.
    WatchTorn,
    /// Watch: a missing event between the first and the last one, or before a bookmark.
    WatchGap,
    /// Watch: an event below the requested revision.
    WatchStart,
    /// Watch: an event at or below an earlier bookmark, or a bookmark below an earlier one.
    WatchBookmark,
    /// Watch: an event or its previous version differs from the write.
    WatchContent,
    /// Watch: the revision in a header is below those of its events.
    WatchHeader,
    /// Watch: cancelled as compacted although its next events were not compacted.
    WatchCancelled,
}

/// Violation of a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Violated rule.
    pub rule: Rule,
    /// Description of this case.
    pub what: String,
    /// Involved operations and watch responses, as text.
    pub involved: Vec<String>,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.rule, self.what)?;
        for each in &self.involved {
            write!(f, "\n    {each}")?;
        }
        Ok(())
    }
}

/// Limit of described violations. Further ones are only counted.
pub(super) const VIOLATIONS_KEPT_MAX: usize = 100;

/// Result of a check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// First violations, at most a hundred.
    pub violations: Vec<Violation>,
    /// Number of all violations, described or not.
    pub violation_count: u64,
    /// Number of violations of each rule.
    pub by_rule: BTreeMap<Rule, u64>,
    /// Keys that a range lacks or shows wrongly, or that have a version without a possible writer.
    pub wrong_keys: BTreeSet<Bytes>,
    /// Number of operations.
    pub operations: u64,
    /// Number of acknowledged writes.
    pub writes: u64,
    /// Number of writes without a response.
    pub unknown_writes: u64,
    /// Number of writes without a response that certainly took effect, at a known revision.
    pub unknown_settled: u64,
    /// Number of revisions that one of several writes without a response has made, without evidence which one.
    pub revisions_unsettled: u64,
    /// Number of judgements that were impossible because of these, or because of a revision before the base.
    pub unjudged: u64,
    /// Number of watch responses.
    pub watch_notices: u64,
    /// Number of watch events that were compared with the writes.
    pub watch_events: u64,
    /// Newest known revision.
    pub revision: i64,
}

impl Report {
    /// Returns whether no rule is violated.
    pub fn is_clean(&self) -> bool {
        self.violation_count == 0
    }

    pub(super) fn add(&mut self, rule: Rule, what: String, involved: Vec<String>) {
        self.violation_count += 1;
        *self.by_rule.entry(rule).or_default() += 1;
        if self.violations.len() < VIOLATIONS_KEPT_MAX {
            self.violations.push(Violation {
                rule,
                what,
                involved,
            });
        }
    }
}
