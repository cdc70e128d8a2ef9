//! The decision for each key: it is right, it is written, or it stays.

use bytes::Bytes;
use kontiki_etcd::api::pb::mvccpb::KeyValue;

use super::apply::StepSize;
use crate::history::cluster::{Cluster, Watch};
use crate::history::spool::{Sorted, Sorter};
use crate::history::text::{Lines, counted, size};
use crate::terminal::failure::{Failure, Outcome};
use crate::terminal::progress;

/// Space of a new key beside its name and value, as Kontiki's quota counts it. An etcd needs about as much.
const KEY_OVERHEAD_BYTES: usize = 104;
/// Keys between two updates of the line of progress.
const PROGRESS_KEYS: u64 = 1_024;

/// A key that is not what it was. The protobuf form is stored in the file of old values.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Entry {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) key: Bytes,
    /// What the key should become. `None` if it should be deleted.
    #[prost(message, optional, tag = "2")]
    pub(super) old: Option<Content>,
    /// What the revisions of `--revision` have made of the key.
    #[prost(message, optional, tag = "3")]
    pub(super) made: Option<Content>,
    /// Revision of the key when a plan has read it, and zero for a missing key. `None` before the first plan.
    #[prost(int64, optional, tag = "4")]
    pub(super) guard: Option<i64>,
    /// Whether the key must not be written, also by a repeat.
    #[prost(bool, tag = "5")]
    pub(super) stays: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Content {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) value: Bytes,
    #[prost(int64, tag = "2")]
    lease: i64,
}

#[derive(Default)]
pub(super) struct Totals {
    pub(super) put_count: u64,
    pub(super) delete_count: u64,
    pub(super) stay_count: u64,
    right_count: u64,
    pub(super) step_count: u64,
    pub(super) needed_bytes: usize,
}

pub(super) struct Planner {
    seen: Option<i64>,
    /// Keys that were deleted after `seen`. A missing key has no revision that would show it.
    deleted: Sorted,
    compares_made: bool,
    step: StepSize,
    pub(super) totals: Totals,
}

impl Entry {
    pub(super) fn new(key: Bytes, old: Option<&KeyValue>) -> Entry {
        Entry {
            key,
            old: Content::of(old),
            ..Entry::default()
        }
    }
}

impl Content {
    /// Returns `None` for a missing key, and for a deletion.
    pub(super) fn of(version: Option<&KeyValue>) -> Option<Content> {
        version
            .filter(|version| version.version > 0)
            .map(|version| Content {
                value: version.value.clone(),
                lease: version.lease,
            })
    }
}

impl Planner {
    /// A repeat accepts a compaction after `seen`, because its file has the decisions of that time.
    pub(super) fn new(
        cluster: &mut Cluster,
        seen: Option<i64>,
        compares_made: bool,
        is_repeat: bool,
    ) -> Outcome<Planner> {
        let mut deleted = Sorter::default();
        if let Some(seen) = seen {
            let watch = Watch {
                first: seen + 1,
                last: cluster.revision,
                skips_compacted: true,
                wants_only_deletions: true,
                ..Watch::default()
            };
            let first = cluster.changes(watch, &mut |_, change, _| deleted.add(change))?;
            if first > seen + 1 && !is_repeat {
                return Err(outdated(seen));
            }
        }
        Ok(Planner {
            seen,
            deleted: deleted.finish()?,
            compares_made,
            step: StepSize::default(),
            totals: Totals::default(),
        })
    }

    /// Prints the decision for the next key. Returns its entry, unless the key is right.
    pub(super) fn decide(
        &mut self,
        mut entry: Entry,
        current: Option<&KeyValue>,
        out: &mut Lines,
    ) -> Outcome<Option<Entry>> {
        let totals = &mut self.totals;
        let count = totals.put_count + totals.delete_count + totals.stay_count + totals.right_count;
        if count.is_multiple_of(PROGRESS_KEYS) {
            progress::update(format!("{count} keys compared"));
        }
        let content = Content::of(current);
        if content == entry.old {
            totals.right_count += 1;
            return Ok(None);
        }
        let revision = current.map_or(0, |current| current.mod_revision);
        let has_changed = self.seen.is_some_and(|seen| revision > seen)
            || self.deleted.seek(&entry.key)?.is_some()
            || entry.guard.is_some_and(|guard| guard != revision);
        let has_lease =
            |content: &Option<Content>| content.as_ref().is_some_and(|content| content.lease != 0);
        let reason = if has_lease(&content) {
            Some("it has a lease")
        } else if has_lease(&entry.old) {
            Some("it had a lease")
        } else if self.compares_made && content != entry.made {
            Some("a later revision has changed it")
        } else {
            (has_changed || entry.stays).then_some(CHANGED)
        };
        (entry.guard, entry.stays) = (Some(revision), reason.is_some());
        let key = out.key(&entry.key);
        match (reason, &entry.old) {
            (Some(reason), _) => {
                totals.stay_count += 1;
                return print_stay(&entry.key, reason, out).map(|()| Some(entry));
            }
            (None, Some(old)) => {
                totals.put_count += 1;
                totals.needed_bytes += KEY_OVERHEAD_BYTES + entry.key.len() + old.value.len();
                let kind = if current.is_some() {
                    "update"
                } else {
                    "create"
                };
                out.push(format_args!("{kind}  {key}  ({})", size(old.value.len())))?;
            }
            (None, None) => {
                totals.delete_count += 1;
                out.push(format_args!("delete  {key}"))?;
            }
        }
        totals.step_count += u64::from(self.step.add(&entry));
        Ok(Some(entry))
    }
}

impl Totals {
    pub(super) fn summary(&self) -> String {
        let steps = match self.step_count {
            0 => "nothing to write".to_owned(),
            1 => "one transaction".to_owned(),
            count => format!("{count} steps, each a transaction"),
        };
        format!(
            "plan: {} to put, {} to delete, {} to stay, {} already right; {steps}",
            counted(self.put_count, "key"),
            self.delete_count,
            self.stay_count,
            self.right_count
        )
    }
}

pub(super) const CHANGED: &str = "it has changed since the plan";

pub(super) fn print_stay(key: &[u8], reason: &str, out: &mut Lines) -> Outcome {
    out.push(format!("stay    {}  ({reason})", out.key(key)))
}

pub(super) fn outdated(seen: i64) -> Failure {
    Failure::error(format!(
        "the cluster has compacted the revisions after --seen {seen}, so their changes are unknown: make a new plan, without --seen and --apply"
    ))
}
