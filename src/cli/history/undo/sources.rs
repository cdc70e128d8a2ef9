//! What each key was, from the cluster, an archive or the file of an earlier attempt, beside what it is now.

use bytes::Bytes;
use kontiki_engine::base::checksum::crc32c;
use kontiki_etcd::api::pb::mvccpb::KeyValue;

use super::file::PlanFile;
use super::plan::{Content, Entry};
use crate::backup::archive::{Goal, Reader};
use crate::history::cluster::{Cluster, Watch, compacted};
use crate::history::scope::Scope;
use crate::history::spool::{Sorted, Sorter};
use crate::terminal::failure::Outcome;

/// Keys that are looked up together.
const LOOKUP_KEYS_MAX: usize = 128;
/// Size of the filter that keeps most unchanged keys of an archive from being sorted.
const FILTER_SLOTS: usize = 1 << 22;

#[derive(Clone, Copy)]
pub(super) enum Point {
    /// The state before these revisions, of the keys that they have changed.
    Before { first: i64, last: i64 },
    /// The state of all keys.
    At(Goal),
}

pub(super) enum Past {
    /// All keys of the scope.
    State(Sorted),
    /// What some revisions have made of their keys, and where the keys before them are.
    Changes(Sorted, Earlier),
    Saved(PlanFile),
}

pub(super) enum Earlier {
    Revision(i64),
    Keys(Sorted),
}

type Receiver<'a> = dyn FnMut(Entry, Option<KeyValue>) -> Outcome + 'a;

impl Past {
    /// Also returns the revision of the old values.
    pub(super) fn of_cluster(cluster: &mut Cluster, point: Point) -> Outcome<(Past, i64)> {
        let (revision, last) = match point {
            Point::Before { first, last } => (first - 1, last),
            Point::At(Goal::Revision(revision)) => (revision, revision),
            Point::At(_) => panic!("clap requires an archive for a time"),
        };
        if last > cluster.revision {
            return Err(cluster.future(last));
        }
        if cluster.is_compacted(revision)? {
            return Err(compacted(revision));
        }
        if revision == last {
            return Ok((Past::State(cluster.pages(revision)?), revision));
        }
        let mut made = Sorter::default();
        let watch = Watch {
            first: revision + 1,
            last,
            ..Watch::default()
        };
        cluster.changes(watch, &mut |_, change, _| made.add(change))?;
        Ok((
            Past::Changes(made.finish()?, Earlier::Revision(revision)),
            revision,
        ))
    }

    /// Like [`Past::of_cluster`].
    pub(super) fn of_archive(reader: &Reader, scope: &Scope, point: Point) -> Outcome<(Past, i64)> {
        let state = |goal, is_wanted: &(dyn Fn(&[u8]) -> bool + Sync)| -> Outcome<_> {
            let mut old = Sorter::default();
            let revision =
                reader.state(scope.shard, goal, is_wanted, &mut |change| old.add(change))?;
            Ok((old.finish()?, revision))
        };
        let (first, last) = match point {
            Point::Before { first, last } => (first, last),
            Point::At(goal) => {
                let (old, revision) = state(goal, &|key| scope.contains(key))?;
                return Ok((Past::State(old), revision));
            }
        };
        reader.require(scope.shard, last)?;
        reader.require(scope.shard, first - 1)?;
        let (mut made, mut filter) = (Sorter::default(), vec![false; FILTER_SLOTS]);
        let slot = |key: &[u8]| crc32c(key) as usize % FILTER_SLOTS;
        let mut keep = |change: &KeyValue, _| {
            filter[slot(&change.key)] = true;
            made.add(change)
        };
        let (goal, is_wanted) = (Goal::Revision(last), |key: &[u8]| scope.contains(key));
        reader.changes(scope.shard, first - 1, goal, &is_wanted, &mut keep)?;
        let (old, revision) = state(Goal::Revision(first - 1), &|key| filter[slot(key)])?;
        Ok((Past::Changes(made.finish()?, Earlier::Keys(old)), revision))
    }

    /// Calls `each` in the order of the keys, with the key's version at the cluster's revision.
    pub(super) fn compare(self, cluster: &mut Cluster, each: &mut Receiver<'_>) -> Outcome {
        match self {
            Past::State(mut old) => {
                let mut current = cluster.pages(cluster.revision)?;
                while let Some(key) = old
                    .next_key()
                    .into_iter()
                    .chain(current.next_key())
                    .min()
                    .cloned()
                {
                    let (old, current) = (old.seek(&key)?, current.seek(&key)?);
                    each(Entry::new(key, old.as_ref()), current)?;
                }
            }
            Past::Changes(mut made, mut earlier) => {
                while let Some(changes) = next_chunk(&mut made)? {
                    let keys = Vec::from_iter(changes.iter().map(|change| change.key.clone()));
                    let old = match &mut earlier {
                        Earlier::Revision(revision) => &mut cluster.look_up(&keys, *revision)?,
                        Earlier::Keys(old) => old,
                    };
                    let mut entries = Vec::new();
                    for (key, change) in keys.into_iter().zip(&changes) {
                        let (old, made) = (old.seek(&key)?, Content::of(Some(change)));
                        let entry = Entry::new(key, old.as_ref());
                        entries.extend((entry.old != made).then_some(Entry { made, ..entry }));
                    }
                    look_up_current(cluster, entries, each)?;
                }
            }
            Past::Saved(file) => {
                let mut saved = file.entries()?;
                while let Some(entries) = next_chunk(&mut saved)? {
                    look_up_current(cluster, entries, each)?;
                }
            }
        }
        Ok(())
    }
}

fn next_chunk<T>(items: &mut impl Iterator<Item = Outcome<T>>) -> Outcome<Option<Vec<T>>> {
    let chunk = items.take(LOOKUP_KEYS_MAX).collect::<Outcome<Vec<T>>>()?;
    Ok((!chunk.is_empty()).then_some(chunk))
}

fn look_up_current(cluster: &mut Cluster, entries: Vec<Entry>, each: &mut Receiver<'_>) -> Outcome {
    let keys: Vec<Bytes> = entries.iter().map(|entry| entry.key.clone()).collect();
    let mut current = cluster.look_up(&keys, cluster.revision)?;
    entries.into_iter().try_for_each(|entry| {
        let current = current.seek(&entry.key)?;
        each(entry, current)
    })
}
