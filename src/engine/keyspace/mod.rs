//! The keyspace: every version the log holds, and what a revision means.
//!
//! A function of the log: entries are applied in order at the head, and `committed` is a watermark that
//! only moves forward. Owned by one shard on one core; nothing in it is shared but immutable values. Does
//! no I/O and knows no term. Everything that may take long is a job that runs in slices.
//!
//! ```text
//! request --plan--> effects + script --archive--> entry --apply--> versions, answer
//!                                                 entry --apply--> versions          (follower, replay)
//! ```

pub mod request;
pub mod revision;
pub mod steps;

pub mod value;

pub mod index;
pub mod leases;

pub mod write;

pub mod read;
pub mod walk;

pub mod reclaim;

pub mod quota;

pub mod auth;
pub mod v2;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ops::ControlFlow;

use bytes::Bytes;
use index::history::History;
use index::versions::Versions;
use index::{KeyIndex, Pushed};
use leases::{Grant, Lease, LeaseTimer, Leases, lease_of};
use quota::counts::QuotaCounts;
use reclaim::compact::{Pins, Reclaim};
use reclaim::packing::Packing;
use reclaim::sample::Sample;
use revision::{FIRST_MAIN, FLOOR_NONE, Revision, View};
use steps::{Steps, TRUNCATE_STEPS};
use value::difference::AttemptTable;
use value::dropped::Dropped;
pub use value::record::Form;
use value::record::Record;
use walk::snapshots::Snapshots;
use write::digest::Digest;

use crate::base::limits::KEYSPACE_DIGESTS_KEPT_MAX;
use crate::base::planted::{Defect, Planted};
use crate::base::{Index, LeaseId};

/// Memory of a key beside its bytes: its place in the index, its header, the allocator's rounding.
pub const KEY_OVERHEAD_BYTES: u64 = 48;
/// Memory of a version beside its value: its header, its place in the history, rounding.
pub const VERSION_OVERHEAD_BYTES: u64 = 56;
/// Memory of a tombstone above a key's only version, with the list that keeps that version.
const TOMBSTONE_BYTES: u64 = 96;
/// Further memory of a version whose sub revision does not fit into its header.
const WIDE_STAMP_BYTES: u64 = 48;

/// The keyspace right after an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Mark {
    index: Index,
    /// Main revision.
    main: i64,
    /// Compaction floor, in force once the index is committed.
    floor: i64,
    digest: Digest,
}

/// Work that keeps the head from being planned against or applied at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Busy {
    Free,
    Applying,
    Truncating,
    /// A difference of this entry did not give its value, and the entry is undone. Only a truncation before it ends this.
    Failed(Index),
}

/// Numbers of the effects that a keyspace has applied, for metrics.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    pub puts: u64,
    pub put_bytes: u64,
    /// Part of `put_bytes` that is values.
    pub value_bytes: u64,
    /// Part of `value_bytes` that differences have kept out of the log.
    pub saved_bytes: u64,
    /// Part of `puts` that was logged as differences.
    pub differences: u64,
    /// Versions that were packed.
    pub packed: u64,
    pub deletions: u64,
    pub leases_granted: u64,
    pub leases_ended: u64,
    /// Versions that compactions have freed.
    pub reclaimed: u64,
    /// Part of `reclaimed` that sweeps have freed, without a search for each key.
    pub swept: u64,
    pub v2_expired: u64,
}

/// One shard's keys.
#[derive(Debug)]
pub struct Keyspace {
    keys: KeyIndex,
    history: History,
    leases: Leases,
    v2: v2::Store,
    /// One per applied index, oldest first: all uncommitted ones, the last committed one, and recent ones
    /// before it. The last is the head; never empty.
    marks: VecDeque<Mark>,
    committed: Mark,
    /// Highest committed index of the log; the watermark follows when it is applied.
    commit_target: Index,
    busy: Busy,
    pins: Pins,
    /// Last floor that a copy has set beyond the head. The history has gaps below it, which no pin may show to a watch.
    copied_floor: i64,
    /// Pins of cursors. Unlike the others, they can be ended. A read adds one without changing the keyspace.
    cursors: RefCell<Pins>,
    snapshots: Snapshots,
    dropped: Dropped,
    /// Most memory that a sort without a cursor has held in expanded values since the last tick.
    sorted_bytes: Cell<usize>,
    reclaim: Reclaim,
    attempts: AttemptTable,
    packing: Packing,
    sample: Sample,
    quota_counts: QuotaCounts,
    tally: Tally,
    size_bytes: u64,
    /// Stored size of all keys and versions that were removed.
    freed_bytes: u64,
    planted: Planted,
}

impl Default for Keyspace {
    fn default() -> Keyspace {
        Keyspace::new()
    }
}

impl Keyspace {
    /// An empty keyspace, before the first index.
    #[must_use]
    pub fn new() -> Keyspace {
        let mark = Mark {
            index: Index(0),
            main: FIRST_MAIN,
            floor: FLOOR_NONE,
            digest: Digest::default(),
        };
        Keyspace {
            keys: KeyIndex::default(),
            history: History::default(),
            leases: Leases::default(),
            v2: v2::Store::default(),
            marks: VecDeque::from([mark]),
            committed: mark,
            commit_target: mark.index,
            busy: Busy::Free,
            tally: Tally::default(),
            pins: Pins::default(),
            copied_floor: FLOOR_NONE,
            cursors: RefCell::default(),
            snapshots: Snapshots::default(),
            dropped: Dropped::default(),
            sorted_bytes: Cell::new(0),
            reclaim: Reclaim::default(),
            packing: Packing::default(),
            sample: Sample::default(),
            quota_counts: QuotaCounts::default(),
            attempts: AttemptTable::default(),
            size_bytes: 0,
            freed_bytes: 0,
            planted: Planted::NOTHING,
        }
    }

    /// Makes it wrong on purpose.
    pub fn plant(&mut self, planted: Planted) {
        self.planted = planted;
    }

    /// Main revision of everything applied completely.
    #[must_use]
    pub fn head_revision(&self) -> i64 {
        self.head().main
    }

    /// Main revision that readers see.
    #[must_use]
    pub fn committed_revision(&self) -> i64 {
        self.committed.main
    }

    /// Returns the size of a key's value at a main revision, or zero.
    pub(crate) fn value_bytes(&self, key: &[u8], main: i64) -> u64 {
        let record = self
            .keys
            .find(key)
            .and_then(|versions| versions.live_at(main));
        record.map_or(0, |record| record.value_bytes() as u64)
    }

    /// Returns the memory of a response with the keys of a range at a revision, or at the committed one for zero. Stops after
    /// `limit` keys, deleted or not, or when `visits` are used up. A single key needs no visit.
    pub(crate) fn range_bytes(
        &self,
        range: &request::KeyRange,
        revision: i64,
        mut limit: u64,
        visits: &mut u32,
    ) -> u64 {
        let at = if revision > 0 {
            revision
        } else {
            self.committed_revision()
        };
        if range.range_end.is_empty() {
            return self.value_bytes(&range.key, at);
        }
        let mut size = 0;
        self.keys
            .scan(&index::span::Span::of(range), |key, versions| {
                if limit == 0 || *visits == 0 {
                    return ControlFlow::Break(());
                }
                (*visits, limit) = (*visits - 1, limit - 1);
                if let Some(record) = versions.live_at(at) {
                    size +=
                        size_of::<request::KeyValue>() + key.bytes().len() + record.value_bytes();
                }
                ControlFlow::Continue(())
            });
        size as u64
    }

    /// The committed floor: the oldest readable main revision, -1 when nothing was compacted.
    #[must_use]
    pub fn compacted_revision(&self) -> i64 {
        self.committed.floor
    }

    /// The last index that is both applied and committed.
    #[must_use]
    pub fn committed_index(&self) -> Index {
        self.committed.index
    }

    /// The last index that is applied completely.
    #[must_use]
    pub fn applied_index(&self) -> Index {
        self.head().index
    }

    /// Returns the index of the entry that cannot be applied, because a difference does not give its value.
    #[must_use]
    pub fn failed_index(&self) -> Option<Index> {
        match self.busy {
            Busy::Failed(index) => Some(index),
            Busy::Free | Busy::Applying | Busy::Truncating => None,
        }
    }

    /// Returns the accounted memory of all versions, of the leases and of the v2 store, in bytes.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes + self.leases.size_bytes() + self.v2.root(View::Head).content_bytes()
    }

    /// Returns the accounted memory of all keys, versions and leases that this keyspace has freed or replaced.
    #[must_use]
    pub fn freed_bytes(&self) -> u64 {
        self.freed_bytes
            + self.packing.replaced_bytes
            + self.tally.leases_ended * leases::LEASE_BYTES
    }

    /// Returns a lease, if it exists at the head.
    #[must_use]
    pub fn lease(&self, id: LeaseId) -> Option<&Lease> {
        self.leases.get(id)
    }

    /// Returns the number of leases at the head.
    #[must_use]
    pub fn lease_count(&self) -> usize {
        self.leases.count()
    }

    /// Returns the time to live of a lease that exists at the head, in seconds, and the leader's timer.
    pub fn lease_timer_mut(&mut self, id: LeaseId) -> Option<(i64, &mut LeaseTimer)> {
        self.leases.timer_mut(id)
    }

    /// Returns up to `count` leases at the head with higher ids than `last`.
    #[must_use]
    pub fn leases_behind(&self, last: Option<LeaseId>, count: usize) -> Vec<LeaseId> {
        self.leases.behind(last, count)
    }

    /// Returns the keys that are attached to a lease at the head, in their order.
    #[must_use]
    pub fn lease_keys(&self, id: LeaseId) -> Vec<Bytes> {
        let keys = self.leases.keys(id);
        keys.map(|key| Bytes::copy_from_slice(key.bytes()))
            .collect()
    }

    /// Returns the numbers of applied effects.
    #[must_use]
    pub fn tally(&self) -> Tally {
        self.tally
    }

    /// Returns the memory that a deletion of all keys would add until the next compaction.
    #[must_use]
    pub fn deletion_bytes(&self) -> u64 {
        let live = self.keys.live_count() as u64;
        live * TOMBSTONE_BYTES
            + live.saturating_sub(1 << value::record::SUB_BITS) * WIDE_STAMP_BYTES
    }

    /// Returns the number of live keys at the head.
    #[must_use]
    pub fn key_count(&self) -> usize {
        let lowest = Bytes::from_static(&[0]);
        self.keys
            .count(&index::span::Span::new(lowest.clone(), lowest))
            .live
    }

    /// Returns the first key of a lease at the head that is not below `from`.
    fn lease_key_from(&self, id: LeaseId, from: &[u8]) -> Option<&[u8]> {
        Some(self.leases.key_from(id, from)?.bytes())
    }

    /// Prepares for other shards that use the leases: checkpoints have their generations, and their ends are remembered.
    pub fn share_leases(&mut self) {
        self.leases.share(self.committed.index);
    }

    /// Adds the leases that only `other` has, and gives `other` the own grant of each lease that both have. For states that no log
    /// has continued yet.
    pub fn restore_leases_of(&mut self, other: &mut Keyspace) {
        for (id, grant) in other.committed_grants(&other.committed_leases()) {
            match (self.lease(id).map(Lease::grant), grant) {
                (Some(own), _) => other.leases.restore(other.committed.index, id, own),
                (None, Some(grant)) => self.leases.restore(self.committed.index, id, grant),
                (None, None) => {}
            }
        }
    }

    pub fn shares_leases(&self) -> bool {
        self.leases.is_shared()
    }

    /// Returns the leases with a committed end behind `index`, or `None` if some are forgotten.
    pub fn leases_ended_since(&self, index: Index) -> Option<Vec<LeaseId>> {
        self.leases.ended_since(index)
    }

    /// Looks leases up in the committed state.
    pub fn committed_grants(&self, ids: &[LeaseId]) -> Vec<(LeaseId, Option<Grant>)> {
        self.leases.committed_grants(self.committed.index, ids)
    }

    /// Returns the committed leases, in the order of their ids.
    #[must_use]
    pub fn committed_leases(&self) -> Vec<LeaseId> {
        self.committed_leases_behind(None, usize::MAX).0
    }

    /// Returns about `count` of them with higher ids than `last`, and the `last` of the next call unless none is left.
    #[must_use]
    pub fn committed_leases_behind(
        &self,
        last: Option<LeaseId>,
        count: usize,
    ) -> (Vec<LeaseId>, Option<LeaseId>) {
        self.leases.committed(self.committed.index, last, count)
    }

    /// The digest after `index`, if that is among the recent ones.
    #[must_use]
    pub fn digest(&self, index: Index) -> Option<Digest> {
        let at = self
            .marks
            .binary_search_by_key(&index, |mark| mark.index)
            .ok()?;
        Some(self.marks[at].digest)
    }

    /// Makes everything up to `index` visible, and the floors set up to there take effect. An index
    /// that is still being applied becomes visible when its apply is complete.
    pub fn commit(&mut self, index: Index) {
        assert!(
            index >= self.commit_target,
            "commit {index} after {}",
            self.commit_target
        );
        self.commit_target = index;
        self.advance();
    }

    /// Takes all keys and leases away, to be freed. Revisions and digests stay, and commits may follow. Nothing may be
    /// read or applied afterwards.
    #[must_use]
    pub fn take_contents(&mut self) -> Keyspace {
        self.end_snapshots();
        let taken = Keyspace {
            snapshots: std::mem::take(&mut self.snapshots),
            keys: std::mem::take(&mut self.keys),
            history: std::mem::take(&mut self.history),
            leases: std::mem::take(&mut self.leases),
            v2: std::mem::take(&mut self.v2),
            quota_counts: std::mem::take(&mut self.quota_counts),
            ..Keyspace::new()
        };
        (self.size_bytes, self.packing) = (0, Packing::default());
        self.reclaim = Reclaim::done(self.compacted_revision(), 0);
        if taken.shares_leases() {
            self.share_leases();
        }
        taken
    }

    fn advance(&mut self) {
        if self.committed.index == self.commit_target {
            return;
        }
        let is_visible = |mark: &Mark| mark.index <= self.commit_target;
        // A busy follower gets here for each entry.
        let visible = match is_visible(self.head()) {
            true => self.marks.len(),
            false => self.marks.partition_point(is_visible),
        };
        self.committed = self.marks[visible.checked_sub(1).expect("the committed mark is kept")];
        self.leases.commit(self.committed.index);
        self.v2.commit(self.committed.index);
        for _ in 0..(visible - 1).saturating_sub(KEYSPACE_DIGESTS_KEPT_MAX) {
            self.marks.pop_front();
        }
    }

    fn head(&self) -> &Mark {
        self.marks.back().expect("the committed mark is kept")
    }

    /// Returns the version of a change in the history, with all versions of its key.
    fn written_at(&self, key: &[u8], revision: Revision) -> (Versions<'_>, &Record) {
        let versions = self.keys.find(key);
        let found = versions.and_then(|versions| Some((versions, versions.written_at(revision)?)));
        found.expect("a change from the floor on has its version")
    }

    /// Adds a finished record as the newest version of its key. The caller adds it to the history.
    fn push_record(&mut self, key: &[u8], record: Record) -> Pushed {
        let (lease, size_bytes) = (record.lease(), version_bytes(&record));
        let mut left = LeaseId(0);
        self.packing.add(&record);
        let pushed = self.keys.push(key, |newest| {
            left = lease_of(newest);
            self.quota_counts.add(key, newest, &record);
            record
        });
        self.leases.moved(&pushed.key, left, lease);
        self.size_bytes += size_bytes + if pushed.is_new { key_bytes(key) } else { 0 };
        pushed
    }

    /// Accounts for a version that is no longer held.
    fn forget(&mut self, key: &[u8], record: &Record, key_gone: bool) {
        let bytes = version_bytes(record) + if key_gone { key_bytes(key) } else { 0 };
        self.packing.remove(record);
        self.size_bytes -= bytes;
        self.freed_bytes += bytes - record.packed_away_bytes();
    }
}

fn key_bytes(key: &[u8]) -> u64 {
    key.len() as u64 + KEY_OVERHEAD_BYTES
}

fn version_bytes(record: &Record) -> u64 {
    record.value_bytes() as u64 + VERSION_OVERHEAD_BYTES
}

fn stored_version_bytes(record: &Record) -> u64 {
    record.stored().len() as u64 + VERSION_OVERHEAD_BYTES
}

/// Takes the keyspace back to an index, because the log's tail was cut there.
#[derive(Debug)]
pub struct TruncateJob {
    /// Versions above this main revision go.
    main: i64,
}

impl TruncateJob {
    /// Takes the head back to the last applied index not above `after`. An apply that is under way is given
    /// up: drop its job. Until this job is complete nothing may be planned at the head or applied.
    #[must_use]
    pub fn new(keyspace: &mut Keyspace, after: Index) -> TruncateJob {
        assert!(
            after >= keyspace.commit_target,
            "truncation after {after} cuts committed index {}",
            keyspace.commit_target
        );
        while keyspace.head().index > after {
            keyspace.marks.pop_back();
        }
        TruncateJob::to_head(keyspace)
    }

    /// Takes back the changes of an incomplete apply, even if its entry is committed.
    fn to_head(keyspace: &mut Keyspace) -> TruncateJob {
        let after = keyspace.applied_index();
        keyspace.leases.truncate(after);
        keyspace.v2.truncate(after);
        keyspace.busy = Busy::Truncating;
        TruncateJob {
            main: keyspace.head_revision(),
        }
    }

    /// Pops versions for what is left of the slice; whether it is complete.
    #[must_use]
    pub fn run(&mut self, keyspace: &mut Keyspace, steps: &mut Steps) -> bool {
        while keyspace
            .history
            .newest()
            .is_some_and(|(revision, _)| revision.main > self.main)
        {
            if !steps.take_many(TRUNCATE_STEPS) {
                return false;
            }
            let (revision, _) = keyspace.history.newest().expect("just seen");
            let key = keyspace.history.pop_newest().expect("just seen");
            let (record, key_gone) = keyspace
                .keys
                .pop_newest(key.bytes(), revision)
                .expect("the history names the newest version of its last key");
            let left = keyspace.keys.find(key.bytes()).map(Versions::newest);
            let lease = lease_of(left);
            keyspace.leases.moved(&key, record.lease(), lease);
            if !keyspace.planted.has(Defect::TruncationNotCounted) {
                (keyspace.quota_counts).remove(key.bytes(), &record, Some(left));
            }
            keyspace.packing.truncate(revision);
            keyspace.forget(key.bytes(), &record, key_gone);
            keyspace.dropped.add(record);
        }
        keyspace.busy = Busy::Free;
        true
    }
}
