//! Leases: which exist, for how long, and which keys are attached to them.
//!
//! The table follows the log like the versions do: an entry grants or ends a lease when it is applied, and a cut of the log
//! takes that back. The attached keys are those whose newest version names the lease. Knows no time: the leader keeps its
//! timers in [`Lease::timer`], which the replicated state does not depend on.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use bytes::Bytes;

use super::Keyspace;
use super::steps::{RELOCATE_STEPS, Steps};
use super::value::record::{Key, Record};
use crate::base::limits::{ENDED_LEASES_MAX, WRITE_RESPONSE_BYTES_MAX};
use crate::base::{Index, LeaseId};

/// Memory of a lease in the table.
pub const LEASE_BYTES: u64 = 64;
/// Memory of the place of a key among those of its lease.
pub const ATTACHED_KEY_BYTES: u64 = 24;
/// Entries of a tree that are relocated together. A node at the end of a run may stay, and so do the upper levels.
const RELOCATED_RUN: usize = 256;

/// A lease that exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    /// Granted time to live, in seconds.
    pub ttl_seconds: i64,
    /// Time that was left at its last checkpoint, in seconds. Zero if it has none, or was renewed since.
    /// Negated if snapshots must leave it out: without its own gate, etcd would never clear it, and cut each renewal short.
    /// A negated time of at least the TTL is a *countdown*, which does not shorten the lease.
    pub remaining_seconds: i64,
    /// Index of the entry that granted it.
    granted: Index,
    generation: Index,
    /// Belongs to the leader; meaningless on other members.
    pub timer: LeaseTimer,
}

impl Lease {
    pub fn grant(&self) -> Grant {
        Grant {
            ttl_seconds: self.ttl_seconds,
            generation: self.generation,
        }
    }

    pub fn has_countdown(&self) -> bool {
        self.remaining_seconds < 0 && self.remaining_seconds.saturating_neg() >= self.ttl_seconds
    }

    /// Returns whether a new leader would give it less than its TTL.
    pub fn has_checkpoint(&self) -> bool {
        self.remaining_seconds != 0 && !self.has_countdown()
    }

    /// Returns the index of the last entry that a renewal relies on.
    pub fn logged(&self) -> Index {
        self.granted.max(self.timer.checkpointed)
    }

    fn stored(&self) -> StoredLease {
        StoredLease {
            grant: self.grant(),
            remaining_seconds: self.remaining_seconds,
        }
    }
}

/// A lease as checkpoints of the state and snapshots have it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredLease {
    pub grant: Grant,
    /// See [`Lease::remaining_seconds`].
    pub remaining_seconds: i64,
}

impl From<Grant> for StoredLease {
    fn from(grant: Grant) -> StoredLease {
        StoredLease {
            grant,
            remaining_seconds: 0,
        }
    }
}

/// Part of a lease that never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    pub ttl_seconds: i64,
    /// Index of the grant in the root shard, which tells successive leases with the same id apart. Zero for a lease from a
    /// snapshot.
    pub generation: Index,
}

impl Grant {
    pub fn without_generation(ttl_seconds: i64) -> Grant {
        Grant {
            ttl_seconds,
            generation: Index(0),
        }
    }
}

/// Times of a lease by the leader's clock for leases, in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseTimer {
    /// End of the lease, as far as this leader has granted or renewed it.
    pub ends_ms: u64,
    /// Time of the next look at the lease.
    pub wakes_ms: u64,
    /// Index of the last entry by which this leader has cleared its checkpoint.
    pub checkpointed: Index,
}

/// The leases at the head of a keyspace.
#[derive(Debug, Default)]
pub(super) struct Leases {
    table: BTreeMap<LeaseId, Lease>,
    attached: BTreeMap<LeaseId, BTreeSet<Key>>,
    attached_count: u64,
    /// Changes that are not committed, oldest first.
    pending: VecDeque<Change>,
    /// Walks that have not shown all leases.
    walks: BTreeMap<WalkOwner, Walk>,
    /// Set in a cluster with several shards.
    ended: Option<Ended>,
    /// Whether any lease has had a remaining time.
    has_remaining: bool,
}

/// Progress of a relocation: the tree that it works on, and the last entry that it has moved there.
#[derive(Debug)]
pub(super) enum LeaseRelocation {
    Table(Option<LeaseId>),
    Attached(Option<LeaseId>),
    /// The keys of the first lease from this id on.
    Keys(Bound<LeaseId>, Option<Key>),
}

/// Committed ends of leases, oldest first.
#[derive(Debug)]
struct Ended {
    /// Index behind which no end is missing.
    after: Index,
    leases: VecDeque<(Index, LeaseId)>,
}

#[derive(Debug)]
struct Change {
    index: Index,
    id: LeaseId,
    before: Option<Lease>,
    /// Whether only the remaining time has changed.
    is_checkpoint: bool,
}

/// Reader with a walk of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WalkOwner {
    Checkpoint,
    /// With a number that no other snapshot of the keyspace has.
    Snapshot(u64),
}

/// The leases at one committed index, shown in the order of their ids while the table changes.
#[derive(Debug)]
struct Walk {
    index: Index,
    /// Last lease that was shown. A snapshot keeps its position itself, because it may repeat a leg.
    shown: Option<LeaseId>,
    /// Leases that ended or changed after the index, as they were there.
    changed: BTreeMap<LeaseId, StoredLease>,
}

impl Walk {
    fn has_shown(&self, id: LeaseId) -> bool {
        self.shown.is_some_and(|last| id <= last)
    }
}

impl Leases {
    pub(super) fn get(&self, id: LeaseId) -> Option<&Lease> {
        self.table.get(&id)
    }

    pub(super) fn count(&self) -> usize {
        self.table.len()
    }

    pub(super) fn timer_mut(&mut self, id: LeaseId) -> Option<(i64, &mut LeaseTimer)> {
        let lease = self.table.get_mut(&id)?;
        Some((lease.ttl_seconds, &mut lease.timer))
    }

    /// Returns up to `count` leases with higher ids than `last`, in the order of their ids.
    pub(super) fn behind(&self, last: Option<LeaseId>, count: usize) -> Vec<LeaseId> {
        let leases = self.table.range(behind(last));
        leases.take(count).map(|(id, _)| *id).collect()
    }

    /// Returns the memory of all leases, beside the keys.
    pub(super) fn size_bytes(&self) -> u64 {
        self.table.len() as u64 * LEASE_BYTES + self.attached_count * ATTACHED_KEY_BYTES
    }

    /// Applies the grant of the entry at `index`.
    pub(super) fn grant(&mut self, index: Index, id: LeaseId, grant: Grant) {
        let lease = Lease {
            ttl_seconds: grant.ttl_seconds,
            generation: grant.generation,
            remaining_seconds: 0,
            granted: index,
            timer: LeaseTimer::default(),
        };
        let before = self.table.insert(id, lease);
        self.changed(index, id, before, false);
    }

    /// Applies the end of a lease by the entry at `index`. Its keys were detached before.
    pub(super) fn end(&mut self, index: Index, id: LeaseId) {
        if let Some(before) = self.table.remove(&id) {
            self.changed(index, id, Some(before), false);
        }
    }

    /// Applies a checkpoint of a lease by the entry at `index`.
    pub(super) fn checkpoint(&mut self, index: Index, id: LeaseId, remaining_seconds: i64) {
        if let Some(lease) = self.table.get_mut(&id) {
            let before = lease.clone();
            lease.remaining_seconds = remaining_seconds;
            self.has_remaining = true;
            self.changed(index, id, Some(before), true);
        }
    }

    fn changed(&mut self, index: Index, id: LeaseId, before: Option<Lease>, is_checkpoint: bool) {
        for walk in self.walks.values_mut() {
            if let Some(lease) = &before
                && lease.granted <= walk.index
                && !walk.has_shown(id)
            {
                walk.changed.entry(id).or_insert(lease.stored());
            }
        }
        self.pending.push_back(Change {
            index,
            id,
            before,
            is_checkpoint,
        });
    }

    /// Forgets what was before entries that are committed.
    pub(super) fn commit(&mut self, index: Index) {
        while let Some(change) = self.pending.pop_front_if(|change| change.index <= index) {
            if let Some(ended) = &mut self.ended
                && change.before.is_some()
                && !change.is_checkpoint
            {
                if ended.leases.len() == ENDED_LEASES_MAX
                    && let Some((forgotten, _)) = ended.leases.pop_front()
                {
                    ended.after = forgotten;
                }
                ended.leases.push_back((change.index, change.id));
            }
        }
    }

    pub(super) fn share(&mut self, committed: Index) {
        self.ended.get_or_insert_with(|| Ended {
            after: committed,
            leases: VecDeque::new(),
        });
    }

    pub(super) fn is_shared(&self) -> bool {
        self.ended.is_some()
    }

    pub(super) fn ended_since(&self, index: Index) -> Option<Vec<LeaseId>> {
        let ended = self.ended.as_ref().filter(|ended| ended.after <= index)?;
        let first = ended.leases.partition_point(|(at, _)| *at <= index);
        Some(ended.leases.range(first..).map(|(_, id)| *id).collect())
    }

    pub(super) fn committed_grants(
        &self,
        index: Index,
        ids: &[LeaseId],
    ) -> Vec<(LeaseId, Option<Grant>)> {
        let changed = self.changed_after(index);
        let present = |id| {
            self.get(id)
                .filter(|lease| lease.granted <= index)
                .map(Lease::grant)
        };
        ids.iter()
            .map(|&id| {
                (
                    id,
                    present(id).or(changed.get(&id).map(|lease| lease.grant)),
                )
            })
            .collect()
    }

    /// Takes back the changes of the entries after `after`.
    pub(super) fn truncate(&mut self, after: Index) {
        while let Some(change) = self.pending.pop_back_if(|change| change.index > after) {
            let Change { id, before, .. } = change;
            match before {
                Some(lease) => {
                    self.table.insert(id, lease);
                }
                None => {
                    self.table.remove(&id);
                }
            }
        }
    }

    /// Restores a lease that a checkpoint at `index` holds.
    pub(super) fn restore(&mut self, index: Index, id: LeaseId, lease: impl Into<StoredLease>) {
        let StoredLease {
            grant,
            remaining_seconds,
        } = lease.into();
        self.has_remaining |= remaining_seconds != 0;
        let lease = Lease {
            ttl_seconds: grant.ttl_seconds,
            generation: grant.generation,
            remaining_seconds,
            granted: index,
            timer: LeaseTimer::default(),
        };
        self.table.insert(id, lease);
    }

    /// Returns about `count` of the leases at the last committed index with higher ids than `last`, in the order of their
    /// ids. Also returns the `last` of the next call, unless the list is complete.
    pub(super) fn committed(
        &self,
        index: Index,
        last: Option<LeaseId>,
        count: usize,
    ) -> (Vec<LeaseId>, Option<LeaseId>) {
        let known: Vec<_> = self.table.range(behind(last)).take(count).collect();
        let end = known.last().filter(|_| known.len() == count);
        let end = end.map(|(id, _)| **id);
        let known = known.iter().filter(|(_, lease)| lease.granted <= index);
        let changed = self.changed_after(index);
        let changed = changed.range(behind(last)).map(|(id, _)| *id);
        let changed = changed.take_while(|id| end.is_none_or(|end| *id <= end));
        let mut ids: Vec<LeaseId> = known.map(|(id, _)| **id).chain(changed).collect();
        ids.sort_unstable();
        ids.dedup();
        (ids, end)
    }

    /// Like [`Leases::committed`], with the content of each lease.
    pub(super) fn committed_stored(
        &self,
        index: Index,
        last: Option<LeaseId>,
        count: usize,
    ) -> (Vec<(LeaseId, StoredLease)>, Option<LeaseId>) {
        let ((ids, end), changed) = (
            self.committed(index, last, count),
            self.changed_after(index),
        );
        let stored = |id| {
            (
                id,
                changed
                    .get(&id)
                    .copied()
                    .unwrap_or_else(|| self.table[&id].stored()),
            )
        };
        (ids.into_iter().map(stored).collect(), end)
    }

    /// Returns the leases that existed at the committed `index` and have ended or changed since, as they were there.
    fn changed_after(&self, index: Index) -> BTreeMap<LeaseId, StoredLease> {
        let mut changed = BTreeMap::new();
        for Change { id, before, .. } in &self.pending {
            if let Some(lease) = before.as_ref().filter(|lease| lease.granted <= index) {
                changed.entry(*id).or_insert(lease.stored());
            }
        }
        changed
    }

    /// Begins to show the leases at the last committed index. An earlier walk of the same owner ends.
    pub(super) fn begin_walk(&mut self, owner: WalkOwner, index: Index) {
        let walk = Walk {
            index,
            shown: None,
            changed: self.changed_after(index),
        };
        self.walks.insert(owner, walk);
    }

    pub(super) fn end_walk(&mut self, owner: WalkOwner) {
        self.walks.remove(&owner);
    }

    /// Returns the lease of a walk that follows `last`.
    pub(super) fn walk_after(
        &self,
        owner: WalkOwner,
        last: Option<LeaseId>,
    ) -> Option<(LeaseId, StoredLease)> {
        let walk = self.walks.get(&owner)?;
        let changed = walk.changed.range(behind(last)).next();
        let changed = changed.map(|(id, lease)| (*id, *lease));
        let mut before_changed = self
            .table
            .range(behind(last))
            .take_while(|(id, _)| changed.is_none_or(|(changed, _)| **id < changed));
        let known = before_changed.find(|(_, lease)| lease.granted <= walk.index);
        known.map(|(id, lease)| (*id, lease.stored())).or(changed)
    }

    /// Returns the next lease of the checkpoint's walk. None at its end.
    pub(super) fn walk_next(&mut self) -> Option<(LeaseId, StoredLease)> {
        let owner = WalkOwner::Checkpoint;
        let Some((id, mut lease)) = self.walk_after(owner, self.walks.get(&owner)?.shown) else {
            self.end_walk(owner);
            return None;
        };
        let walk = self.walks.get_mut(&owner)?;
        walk.shown = Some(id);
        walk.changed.remove(&id);
        if self.ended.is_none() {
            // A cluster with a single shard may have members that cannot read generations.
            lease.grant.generation = Index(0);
        }
        Some((id, lease))
    }

    /// Returns the first key of a lease, in the order of the keys.
    pub(super) fn first_key(&self, id: LeaseId) -> Option<&Key> {
        self.attached.get(&id)?.first()
    }

    pub(super) fn key_from(&self, id: LeaseId, from: &[u8]) -> Option<&Key> {
        let bounds = (Bound::Included(from), Bound::Unbounded);
        self.attached.get(&id)?.range::<[u8], _>(bounds).next()
    }

    pub(super) fn key_count(&self, id: LeaseId) -> usize {
        self.attached.get(&id).map_or(0, BTreeSet::len)
    }

    /// Returns the keys of a lease, in their order.
    pub(super) fn keys(&self, id: LeaseId) -> impl Iterator<Item = &Key> {
        self.attached.get(&id).into_iter().flatten()
    }

    /// Notes that the newest version of a key names another lease than before, or none.
    #[inline]
    pub(super) fn moved(&mut self, key: &Key, from: LeaseId, to: LeaseId) {
        if from != to {
            self.reattach(key, from, to);
        }
    }

    /// Replaces the handle of an attached key. Returns the steps that this took.
    pub(super) fn rebind(&mut self, id: LeaseId, key: &Key) -> usize {
        let Some(keys) = self.attached.get_mut(&id).filter(|keys| keys.contains(key)) else {
            return 0;
        };
        keys.replace(key.clone());
        2 * RELOCATE_STEPS
    }

    /// Moves the nodes of the trees for the rest of the slice. Returns whether that is complete.
    pub(super) fn relocate(&mut self, progress: &mut LeaseRelocation, steps: &mut Steps) -> bool {
        use LeaseRelocation::{Attached, Keys, Table};
        while steps.take() {
            *progress = match progress {
                Table(last) => match reinsert(&mut self.table, *last, steps) {
                    None => Attached(None),
                    last => Table(last),
                },
                Attached(last) => match reinsert(&mut self.attached, *last, steps) {
                    None => Keys(Bound::Unbounded, None),
                    last => Attached(last),
                },
                Keys(from, last) => {
                    let mut rest = self.attached.range_mut((*from, Bound::Unbounded));
                    let Some((id, keys)) = rest.next() else {
                        return true;
                    };
                    match reinsert_keys(keys, last.take(), steps) {
                        None => Keys(Bound::Excluded(*id), None),
                        last => Keys(Bound::Included(*id), last),
                    }
                }
            };
        }
        false
    }

    fn reattach(&mut self, key: &Key, from: LeaseId, to: LeaseId) {
        if let Some(keys) = self.attached.get_mut(&from) {
            self.attached_count -= u64::from(keys.remove(key));
            if keys.is_empty() {
                self.attached.remove(&from);
            }
        }
        if to != LeaseId(0) {
            let keys = self.attached.entry(to).or_default();
            self.attached_count += u64::from(keys.insert(key.clone()));
        }
    }
}

impl Keyspace {
    /// Returns the index from which a lease that the head lacks is absent. It may be too high, because the search ends
    /// with the slice.
    pub fn lease_absent_from(&self, id: LeaseId, steps: &mut Steps) -> Index {
        let mut changes = self.leases.pending.iter().rev();
        let last = changes.find(|change| change.id == id || !steps.take());
        last.map_or(Index(0), |change| change.index)
    }

    /// Returns a lease whose end is not committed, with the index of that end. The search ends with the slice.
    pub(crate) fn ending_lease_mut(
        &mut self,
        id: LeaseId,
        steps: &mut Steps,
    ) -> Option<(Index, &mut Lease)> {
        let is_absent = self.lease(id).is_none();
        let mut changes = self.leases.pending.iter_mut().rev();
        let last = changes.find(|change| change.id == id || !steps.take())?;
        let lease = last
            .before
            .as_mut()
            .filter(|_| is_absent && last.id == id)?;
        Some((last.index, lease))
    }

    /// Returns whether a lease may have a remaining time.
    #[must_use]
    pub fn has_lease_checkpoints(&self) -> bool {
        self.leases.has_remaining
    }

    /// Returns the number of keys that are attached to a lease at the head.
    #[must_use]
    pub fn lease_key_count(&self, id: LeaseId) -> usize {
        self.leases.key_count(id)
    }

    /// Returns whether a response with the keys of a lease would exceed [`WRITE_RESPONSE_BYTES_MAX`].
    #[must_use]
    pub fn has_too_large_lease_keys(&self, id: LeaseId) -> bool {
        let mut size_bytes = 0;
        self.leases.keys(id).any(|key| {
            size_bytes += (size_of::<Bytes>() + key.bytes().len()) as u64;
            size_bytes > WRITE_RESPONSE_BYTES_MAX
        })
    }
}

/// Removes and inserts a run of the entries behind `last`, which gives them new nodes. Returns the last one of a full run.
fn reinsert<V>(
    map: &mut BTreeMap<LeaseId, V>,
    last: Option<LeaseId>,
    steps: &mut Steps,
) -> Option<LeaseId> {
    let run = Vec::from_iter(
        map.extract_if(behind(last), |_, _| true)
            .take(RELOCATED_RUN),
    );
    let last = run.get(RELOCATED_RUN - 1).map(|(id, _)| *id);
    steps.take_many(run.len() * RELOCATE_STEPS);
    map.extend(run);
    last
}

/// Works like [`reinsert`] on the keys of a lease.
fn reinsert_keys(keys: &mut BTreeSet<Key>, last: Option<Key>, steps: &mut Steps) -> Option<Key> {
    let run = Vec::from_iter(keys.extract_if(behind(last), |_| true).take(RELOCATED_RUN));
    let last = run.get(RELOCATED_RUN - 1).cloned();
    steps.take_many(run.len() * RELOCATE_STEPS);
    if keys.is_empty() {
        // An emptied tree keeps its root node.
        *keys = BTreeSet::new();
    }
    keys.extend(run);
    last
}

fn behind<T>(last: Option<T>) -> (Bound<T>, Bound<T>) {
    (
        last.map_or(Bound::Unbounded, Bound::Excluded),
        Bound::Unbounded,
    )
}

/// Returns the lease that a key with this newest version is attached to. Zero for none.
#[inline]
pub(super) fn lease_of(newest: Option<&Record>) -> LeaseId {
    // A tombstone has none.
    newest.map_or(LeaseId(0), Record::lease)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a walk shows the remaining times at its index, whatever follows and is taken back, and a checkpoint of a
    /// lease is not its end.
    #[test]
    fn remaining_times_of_a_walk() {
        let (one, two) = (LeaseId(1), LeaseId(2));
        let mut leases = Leases::default();
        leases.share(Index(0));
        for id in [one, two] {
            leases.grant(Index(1), id, Grant::without_generation(60));
            leases.checkpoint(Index(2), id, 50);
        }
        leases.commit(Index(2));
        assert_eq!(leases.ended_since(Index(0)), Some(Vec::new()));
        leases.checkpoint(Index(3), one, 40);
        leases.checkpoint(Index(4), one, 30);
        assert_eq!(leases.committed(Index(2), None, 9), (vec![one, two], None));
        let (mut paged, mut last) = leases.committed(Index(2), None, 1);
        while last.is_some() {
            let page = leases.committed(Index(2), last, 1);
            paged.extend(page.0);
            last = page.1;
        }
        assert_eq!(paged, [one, two]);
        leases.begin_walk(WalkOwner::Checkpoint, Index(2));
        leases.checkpoint(Index(5), two, 0);
        leases.checkpoint(Index(6), two, 20);
        leases.end(Index(7), two);
        leases.truncate(Index(5));
        let shown = std::iter::from_fn(|| leases.walk_next());
        let shown: Vec<_> = shown
            .map(|(id, lease)| (id, lease.remaining_seconds))
            .collect();
        assert_eq!(shown, [(one, 50), (two, 50)]);
        assert_eq!(leases.table[&two].remaining_seconds, 0);
    }

    /// Goal: the states of a restore agree on each lease, also on one whose id was granted again between their snapshots.
    #[test]
    fn restored_states_agree() {
        let state = |leases: &[(i64, i64)]| {
            let mut keyspace = Keyspace::new();
            for &(id, ttl) in leases {
                let grant = Grant::without_generation(ttl);
                keyspace.leases.restore(Index(0), LeaseId(id), grant);
            }
            keyspace
        };
        let (mut root, mut other) = (state(&[(1, 10)]), state(&[(1, 60), (2, 20)]));
        root.restore_leases_of(&mut other);
        for keyspace in [root, other] {
            let ttl = |id| keyspace.lease(LeaseId(id)).map(|lease| lease.ttl_seconds);
            assert_eq!([ttl(1), ttl(2)], [Some(10), Some(20)]);
        }
    }
}
