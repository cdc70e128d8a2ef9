//! A state made of what is left of a damaged checkpoint and a damaged log.
//!
//! Applies every version and entry that it is given, whatever is missing before them. So a key may be absent, have an older value,
//! or be back after its deletion. The result has no history, and a much higher revision: watches and caches begin anew.
//!
//! Revisions after a gap are guessed, so only its checksum tells whether a difference has met its base. If not, the key keeps
//! its last good value, and is *outdated*.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{Bound, RangeInclusive};

use bytes::Bytes;

use super::cluster::ClusterChange;
use super::entry::{ArchivedEntryBody, EntryBody};
use super::migration::Migration;
use super::replay::Entry;
use super::rows::{TABLE_CLUSTER, cluster_changes};
use crate::base::limits::{SALVAGE_LEASE_SECONDS, SALVAGE_REVISION_BUMP};
use crate::base::{Index, LeaseId, Term};
use crate::checkpoint::scan::Found;
use crate::checkpoint::{Row, TABLE_AUTH, TABLE_V2, leases_of_row};
use crate::frame::{self, AccessError, Record, RecordKind};
use crate::keyspace::auth::{AuthTable, Change};
use crate::keyspace::index::span::Span;
use crate::keyspace::leases::Grant;
use crate::keyspace::revision::{FIRST_MAIN, Revision};
use crate::keyspace::steps::Steps;
use crate::keyspace::v2;
use crate::keyspace::value::difference::ArchivedDifference;
use crate::keyspace::walk::live::{LiveValues, LiveVersion};
use crate::keyspace::walk::state::{StateBuilder, StateError, StateMark, StateVersion};
use crate::keyspace::write::digest::Digest;
use crate::keyspace::write::effects::ArchivedEffect;
use crate::keyspace::write::markers::PLACEHOLDER_KEY;
use crate::keyspace::{Form, Keyspace};

/// Entries that turn authentication on in a cluster without users: the user root, its role, and the change itself.
const ENABLING_ENTRIES: u64 = 3;

/// Users and roles after a salvage.
#[derive(Debug, PartialEq, Eq)]
pub enum SalvagedAuth {
    /// Intact data shows whether authentication was on. If so, root can log in.
    Usable(AuthTable),
    /// Authentication may have been on, and its start or the user root is lost. The table has the remaining users.
    Incomplete(AuthTable),
}

/// A state being salvaged: first the items of a checkpoint, then the commits of the log, then [`Self::end_log`].
pub struct Salvage {
    keys: BTreeMap<Bytes, LiveVersion>,
    /// Time to live of each lease, in seconds.
    leases: BTreeMap<LeaseId, i64>,
    /// Keys of each lease.
    attached: BTreeSet<(LeaseId, Bytes)>,
    /// Users and roles; `None` if their rows are lost.
    auth: Option<AuthTable>,
    /// Entries that were lost since intact data last showed authentication to be off. `None` if their number is unknown,
    /// or if it is on.
    lost_since_off: Option<u64>,
    /// Index of the last intact change that may have taken access away.
    last_restriction: Option<Index>,
    v2: v2::Store,
    migration: Migration,
    revision: i64,
    /// Index and term up to which entries are applied or lost.
    applied: (Index, Term),
    /// Highest commit index so far.
    committed: Index,
    /// Entries that a later leader may replace.
    pending: VecDeque<Entry>,
    /// Indexes of lost entries.
    gaps: Vec<RangeInclusive<Index>>,
    /// Keys whose last put could not be rebuilt. Those without an earlier value are not in `keys`.
    outdated: BTreeSet<Bytes>,
    values: LiveValues,
}

impl Salvage {
    /// Begins with a checkpoint at `index`; zero for none.
    #[must_use]
    pub fn new(index: Index) -> Salvage {
        Salvage {
            keys: BTreeMap::new(),
            leases: BTreeMap::new(),
            attached: BTreeSet::new(),
            auth: Some(AuthTable::default()),
            lost_since_off: Some(0),
            last_restriction: None,
            v2: v2::Store::default(),
            migration: Migration::default(),
            revision: FIRST_MAIN,
            applied: (index, Term(0)),
            committed: index,
            pending: VecDeque::new(),
            gaps: Vec::new(),
            outdated: BTreeSet::new(),
            values: LiveValues::default(),
        }
    }

    /// Takes an item of the checkpoint.
    pub fn take_item(&mut self, item: Found<'_>) {
        match item {
            Found::Origin(origin) => {
                self.revision = origin.mark.revision;
                self.applied = (origin.mark.index, origin.term);
            }
            Found::Row {
                table: TABLE_AUTH,
                bytes,
            } => match Change::decode(bytes) {
                Some(change) => self.change_auth(&change),
                None => self.forget_auth(),
            },
            Found::Row {
                table: TABLE_V2,
                bytes,
            } => {
                let _is_valid = self.v2.restore(bytes);
            }
            Found::Row {
                table: table @ TABLE_CLUSTER,
                bytes,
            } => {
                let bytes = bytes.to_vec();
                self.change_cluster(&cluster_changes(&Row { table, bytes }).unwrap_or_default());
            }
            Found::Row { table, bytes } => {
                // A part of the row may be of another checkpoint.
                let is_valid = |(id, seconds): &(LeaseId, i64)| *id != LeaseId(0) && *seconds > 0;
                let leases = leases_of_row(table, bytes);
                let leases = leases.map(|(id, lease)| (id, lease.grant.ttl_seconds));
                self.leases.extend(leases.filter(is_valid));
            }
            Found::Version(version, form) => self.take_version(&version, form),
        }
    }

    fn take_version(&mut self, version: &StateVersion<'_>, form: Form) {
        self.revision = self.revision.max(version.revision.main);
        // The base of a difference comes later and replaces it, unless that is lost.
        let Some(live) = self.values.keep_stored(version, form) else {
            self.outdated.insert(Bytes::copy_from_slice(version.key));
            return;
        };
        self.remove(version.key);
        if version.create != 0 {
            self.insert(version.key, live);
        }
    }

    /// Gives up all users and roles.
    pub fn forget_auth(&mut self) {
        (self.auth, self.lost_since_off) = (None, None);
    }

    /// Notes that the log is damaged at `index`. Unless an intact commit follows, any number of entries may be lost.
    pub fn note_damage(&mut self, index: Index) {
        if self.committed < index {
            self.lost_since_off = None;
        }
    }

    /// Takes the intact records of a commit, and its commit index.
    ///
    /// # Errors
    /// An intact entry is of another version of the program.
    pub fn take_commit<'a>(
        &mut self,
        committed: Index,
        records: impl Iterator<Item = Record<'a>>,
    ) -> Result<(), AccessError> {
        for record in records {
            let (index, term) = (record.header.index, record.header.term);
            let last_term = self.last_term();
            // A torn commit may hold records of an earlier use of the file.
            match record.header.kind {
                RecordKind::Truncate if index >= self.applied.0 => self.truncate(index),
                RecordKind::Entry if index > self.applied.0 && term >= self.applied.1 => {
                    if term > last_term {
                        // The record of the cut may be lost.
                        self.truncate(Index(index.0 - 1));
                    }
                    if self
                        .pending
                        .back()
                        .is_none_or(|last| last.header.index < index)
                    {
                        self.pending.push_back(Entry::copied(&record)?);
                    }
                }
                _ => {}
            }
        }
        self.committed = self.committed.max(committed);
        self.apply_through(self.committed);
        Ok(())
    }

    /// Applies the entries that are not known to be committed, as a lone member would. Returns the indexes of the lost entries.
    /// `committed` is an index that the log once had.
    pub fn end_log(&mut self, committed: Index) -> Vec<RangeInclusive<Index>> {
        self.apply_through(Index(u64::MAX));
        if committed > self.applied.0 {
            self.note_damage(committed);
        }
        self.skip_to(self.committed.max(committed).next());
        std::mem::take(&mut self.gaps)
    }

    /// Returns the index of the last entry that is applied or lost.
    #[must_use]
    pub fn index(&self) -> Index {
        self.applied.0
    }

    /// Returns the term of the last applied entry; zero if it is not known.
    #[must_use]
    pub fn term(&self) -> Term {
        self.applied.1
    }

    /// Returns the term of the last entry that was taken, committed or not.
    #[must_use]
    pub fn last_term(&self) -> Term {
        let last = self.pending.back();
        last.map_or(self.applied.1, |last| last.header.term)
    }

    /// Returns whether a cut of the entries from `first` on may give access that the cluster had taken away. That takes
    /// an intact user, role or change: otherwise no cluster without users could accept a loss.
    #[must_use]
    pub fn is_opened_by_cut(mut self, first: Index) -> bool {
        let drops_restriction = self.last_restriction >= Some(first);
        match self.take_auth() {
            SalvagedAuth::Usable(auth) => auth.is_enabled() && drops_restriction,
            SalvagedAuth::Incomplete(auth) => drops_restriction || auth.has_had_users(),
        }
    }

    /// Returns the last intact state of the migration, and the revision that the salvage has reached.
    #[must_use]
    pub fn migration(&self) -> (Migration, i64) {
        (self.migration, self.revision)
    }

    /// Returns the leases that are known only from their keys.
    #[must_use]
    pub fn lost_leases(&self) -> BTreeSet<LeaseId> {
        let used = self.attached.iter().map(|(lease, _)| *lease);
        used.filter(|lease| !self.leases.contains_key(lease))
            .collect()
    }

    /// Returns the keys whose last put could not be rebuilt, each with whether it has an earlier value.
    pub fn outdated_keys(&self) -> impl Iterator<Item = (&[u8], bool)> {
        let keys = self.outdated.iter();
        keys.map(|key| (&key[..], self.keys.contains_key(key)))
    }

    /// Returns the number of live keys.
    #[must_use]
    pub fn key_count(&self) -> usize {
        // The marker of a bumped revision has the empty key.
        self.keys.len() - usize::from(self.keys.contains_key(&Bytes::new()))
    }

    /// Returns the number of files and directories of the v2 API. `None` if there never were any.
    #[must_use]
    pub fn v2_count(&self) -> Option<usize> {
        Some(self.v2.rows()?.skip(1).count())
    }

    /// Returns the keyspace, committed at `index`, and the users and roles.
    ///
    /// # Errors
    /// The revision is too large for a store.
    pub fn finish(mut self, index: Index) -> Result<(Keyspace, SalvagedAuth), StateError> {
        let auth = self.take_auth();
        let main = self.revision.saturating_add(SALVAGE_REVISION_BUMP);
        let mut builder = StateBuilder::new(StateMark {
            index,
            revision: main,
            floor: main,
            digest: Digest(main.cast_unsigned()),
        })?;
        // Without its lease a key would stay for ever.
        for lease in self.lost_leases() {
            self.leases.insert(lease, SALVAGE_LEASE_SECONDS);
        }
        for (id, ttl_seconds) in self.leases {
            builder.push_lease(id, Grant::without_generation(ttl_seconds).into())?;
        }
        for (key, live) in self.keys {
            builder.push_live(&key, &live)?;
        }
        builder.push(&StateVersion::tombstone(
            PLACEHOLDER_KEY,
            Revision { main, sub: 0 },
        ))?;
        let mut keyspace = builder.finish()?;
        self.v2.bump(SALVAGE_REVISION_BUMP.cast_unsigned());
        *keyspace.v2_mut() = self.v2;
        Ok((keyspace, auth))
    }

    fn take_auth(&mut self) -> SalvagedAuth {
        // A migration copies many changes of users in one entry.
        let is_unused = self.auth.as_ref().is_some_and(|auth| !auth.has_had_users())
            && self.migration == Migration::default();
        let enabling = if is_unused { ENABLING_ENTRIES } else { 1 };
        let is_off = self.lost_since_off.is_some_and(|lost| lost < enabling);
        let auth = self.auth.take().unwrap_or_default();
        if is_off || auth.is_enabled() && auth.check(&Change::Enable).is_ok() {
            SalvagedAuth::Usable(auth)
        } else {
            SalvagedAuth::Incomplete(auth)
        }
    }

    fn truncate(&mut self, after: Index) {
        while self
            .pending
            .pop_back_if(|last| last.header.index > after)
            .is_some()
        {}
    }

    fn apply_through(&mut self, last: Index) {
        while let Some(entry) = self
            .pending
            .pop_front_if(|entry| entry.header.index <= last)
        {
            self.skip_to(entry.header.index);
            self.applied = (entry.header.index, entry.header.term);
            self.change_cluster(&entry.facts.changes);
            match frame::access::<EntryBody>(entry.record.first().body)
                .expect("checked when it was taken")
            {
                ArchivedEntryBody::Effects(effects) => self.apply(effects),
                ArchivedEntryBody::Forwarded(forwarded) => self.apply(&forwarded.effects),
                ArchivedEntryBody::Noop | ArchivedEntryBody::Cluster(_) => {}
            }
        }
    }

    /// Notes that the entries before `index` are lost, if any are missing. Each of them may have had a revision.
    fn skip_to(&mut self, index: Index) {
        let first = self.applied.0.next();
        if first < index {
            self.applied.0 = Index(index.0 - 1);
            self.revision = self.revision.saturating_add_unsigned(index.0 - first.0);
            // The first index may be that of a restored checkpoint, which brings a whole state.
            self.lost_since_off = self
                .lost_since_off
                .filter(|_| first > Index(1))
                .map(|lost| lost.saturating_add(index.0 - first.0));
            self.gaps.push(first..=self.applied.0);
        }
    }

    fn change_cluster(&mut self, changes: &[ClusterChange]) {
        for change in changes {
            match change {
                ClusterChange::Auth(change) => self.change_auth(change),
                ClusterChange::Migration(migration) => self.migration = *migration,
                _ => {}
            }
        }
    }

    fn change_auth(&mut self, change: &Change) {
        match change {
            Change::Enable => self.lost_since_off = None,
            Change::Disable => self.lost_since_off = Some(0),
            _ => {}
        }
        match change {
            // A grant may replace a wider permission.
            Change::Enable
            | Change::DeleteUser { .. }
            | Change::SetPassword { .. }
            | Change::RevokeRole { .. }
            | Change::DeleteRole { .. }
            | Change::Grant { .. }
            | Change::Revoke { .. } => self.last_restriction = Some(self.applied.0),
            Change::Disable
            | Change::AddUser { .. }
            | Change::GrantRole { .. }
            | Change::AddRole { .. }
            | Change::Login { .. }
            | Change::Revision(_)
            | Change::SetQuota(_)
            | Change::RemoveQuota { .. }
            | Change::QuotaRevision(_) => {}
        }
        if let Some(auth) = &mut self.auth {
            auth.apply(change);
        }
    }

    fn apply(&mut self, effects: &[ArchivedEffect]) {
        let (mut main, mut sub) = (self.revision.saturating_add(1), 0);
        for effect in effects {
            match effect {
                ArchivedEffect::Put { key, value, lease } => {
                    let lease = LeaseId(lease.to_native());
                    self.put(key, value, lease, Revision { main, sub });
                    sub += 1;
                }
                ArchivedEffect::Difference(difference) => {
                    self.put_difference(difference, Revision { main, sub });
                    sub += 1;
                }
                ArchivedEffect::Copy(copy) => {
                    (main, sub) = (copy.main.to_native(), copy.sub.to_native());
                    self.remove(&copy.key);
                    if copy.create != 0 {
                        let live = self.values.keep(&StateVersion {
                            key: &copy.key,
                            revision: Revision { main, sub },
                            create: copy.create.to_native(),
                            version: copy.version.to_native(),
                            lease: LeaseId(copy.lease.to_native()),
                            value: &copy.value,
                        });
                        self.insert(&copy.key, live);
                    }
                    sub += 1;
                }
                ArchivedEffect::DeleteRange { key, range_end } => {
                    sub += self.remove_all(self.keys_in(key, range_end));
                }
                ArchivedEffect::EndLease { id } => {
                    let id = LeaseId(id.to_native());
                    let attached = self.attached.range((id, Bytes::new())..);
                    let keys =
                        attached.map_while(|(lease, key)| (*lease == id).then(|| key.clone()));
                    sub += self.remove_all(keys.collect());
                    self.leases.remove(&id);
                }
                ArchivedEffect::GrantLease { id, ttl_seconds }
                | ArchivedEffect::AdoptLease {
                    id, ttl_seconds, ..
                } => {
                    self.leases
                        .insert(LeaseId(id.to_native()), ttl_seconds.to_native());
                }
                ArchivedEffect::V2(change) => {
                    let steps = &mut Steps::new(usize::MAX);
                    self.v2.apply(self.applied.0, change, steps);
                    self.v2.commit(self.applied.0);
                    self.v2.reclaim(steps);
                }
                // The entry that cleared a remaining time may be lost, so leases begin with their whole time.
                ArchivedEffect::Compact { .. } | ArchivedEffect::CheckpointLease { .. } => {}
            }
        }
        if sub > 0 {
            self.revision = main;
        }
    }

    fn put(&mut self, key: &[u8], value: &[u8], lease: LeaseId, revision: Revision) {
        let before = self.remove(key).map(|live| live.without_value(key).0);
        let live = self.values.keep(&StateVersion {
            key,
            revision,
            create: before.map_or(revision.main, |before| before.create),
            version: before.map_or(1, |before| before.version + 1),
            lease,
            value,
        });
        self.insert(key, live);
    }

    fn put_difference(&mut self, difference: &ArchivedDifference, revision: Revision) {
        let (key, lease) = (&difference.key[..], LeaseId(difference.lease.to_native()));
        let rebuild = |base: &StateVersion<'_>| difference.rebuild(base.value);
        let held = self.keys.get(key);
        let rebuilt = match held {
            Some(live) => self.values.show(key, live, rebuild),
            // A value that compresses by itself may not refer to its base.
            None => difference.rebuild(&[]),
        };
        if let Some(value) = rebuilt {
            return self.put(key, &value, lease, revision);
        }
        // The old value keeps its own revision, so that a compare with the lost one fails. The old lease may end.
        if let Some(live) = self.remove(key) {
            self.insert(key, live.with_lease(lease));
        }
        self.outdated.insert(Bytes::copy_from_slice(key));
    }

    fn keys_in(&self, first: &[u8], range_end: &[u8]) -> Vec<Bytes> {
        let span = Span::new(
            Bytes::copy_from_slice(first),
            Bytes::copy_from_slice(range_end),
        );
        let from = (Bound::Included(first), Bound::Unbounded);
        let held = self.keys.range::<[u8], _>(from).map(|(key, _)| key);
        let outdated = self.outdated.range::<[u8], _>(from);
        let is_in = |key: &&Bytes| span.contains(key);
        let keys = held.take_while(is_in).chain(outdated.take_while(is_in));
        keys.cloned().collect()
    }

    fn insert(&mut self, key: &[u8], live: LiveVersion) {
        let key = Bytes::copy_from_slice(key);
        if live.lease() != LeaseId(0) {
            self.attached.insert((live.lease(), key.clone()));
        }
        self.keys.insert(key, live);
    }

    fn remove(&mut self, key: &[u8]) -> Option<LiveVersion> {
        self.outdated.remove(key);
        let (key, live) = self.keys.remove_entry(key)?;
        self.attached.remove(&(live.lease(), key));
        Some(live)
    }

    /// Returns the number of keys.
    fn remove_all(&mut self, keys: Vec<Bytes>) -> u32 {
        keys.iter()
            .map(|key| u32::from(self.remove(key).is_some()))
            .sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::limits::ENTRY_SIZE_BYTES_MAX;
    use crate::frame::Encoder;
    use crate::keyspace::write::effects::Effect;

    fn put(key: &'static str, lease: i64) -> Effect {
        Effect::Put {
            key: key.into(),
            value: Bytes::new(),
            lease,
        }
    }

    fn delete(key: &'static str, range_end: &'static str) -> Effect {
        Effect::DeleteRange {
            key: key.into(),
            range_end: range_end.into(),
        }
    }

    /// Salvages entries with their term and index, none of them known to be committed. Compares the keys with their revisions.
    #[track_caller]
    fn check(
        entries: Vec<(u64, u64, Effect)>,
        keys: &[(&str, i64)],
        gaps: &[(u64, u64)],
    ) -> Salvage {
        let mut salvage = Salvage::new(Index(0));
        for (term, index, effect) in entries {
            let (mut buffer, body) = (bytes::BytesMut::new(), EntryBody::Effects(vec![effect]));
            let mut encoder = Encoder::new(ENTRY_SIZE_BYTES_MAX);
            encoder
                .entry(Term(term), Index(index), &body, &mut buffer)
                .expect("small");
            let (record, _) = Record::parse(&buffer).expect("a record");
            salvage
                .take_commit(Index(0), [record].into_iter())
                .expect("known");
        }
        let found: Vec<_> = salvage
            .end_log(Index(0))
            .iter()
            .map(|gap| (gap.start().0, gap.end().0))
            .collect();
        assert_eq!(found, gaps);
        let found = salvage
            .keys
            .iter()
            .map(|(key, live)| (&key[..], live.without_value(key).0.revision.main));
        assert!(found.eq(keys.iter().map(|(key, main)| (key.as_bytes(), *main))));
        salvage
    }

    /// Goal: entries behind a gap are applied, and an entry that a later leader replaced is not.
    #[test]
    fn gaps_and_cuts() {
        let entries = vec![(1, 1, put("a", 0)), (1, 4, put("b", 0))];
        check(entries, &[("a", 2), ("b", 5)], &[(2, 3)]);
        let entries = vec![
            (1, 1, put("a", 0)),
            (1, 2, put("void", 0)),
            (2, 2, put("b", 0)),
            (1, 1, put("stale", 0)),
        ];
        check(entries, &[("a", 2), ("b", 3)], &[]);
    }

    /// Goal: authentication stays off only if no lost part can have turned it on, and stays on only with its user root.
    #[test]
    fn authentication_after_losses() {
        use crate::keyspace::quota::QuotaChange;

        #[track_caller]
        fn check(steps: &str, expected: &str) {
            let mut salvage = Salvage::new(Index(0));
            let root = || "root".to_owned();
            for step in steps.split(' ') {
                match step {
                    "root" => {
                        salvage.change_auth(&Change::AddUser {
                            user: root(),
                            password: None,
                        });
                        salvage.change_auth(&Change::GrantRole {
                            user: root(),
                            role: root(),
                        });
                    }
                    "first" => salvage.applied.0 = Index(1),
                    "quota" => salvage.change_auth(&Change::SetQuota(Box::new(QuotaChange {
                        prefix: root(),
                        ..QuotaChange::default()
                    }))),
                    "on" => salvage.change_auth(&Change::Enable),
                    "off" => salvage.change_auth(&Change::Disable),
                    "gap" => salvage.skip_to(salvage.index().next().next()),
                    "rows" => salvage.forget_auth(),
                    "end" => salvage.note_damage(Index(1)),
                    _ => drop(salvage.end_log(Index(1))),
                }
            }
            let found = match salvage.take_auth() {
                SalvagedAuth::Usable(auth) if auth.is_enabled() => "on",
                SalvagedAuth::Usable(_) => "off",
                SalvagedAuth::Incomplete(_) => "incomplete",
            };
            assert_eq!(found, expected);
        }
        for steps in [
            "root",
            "first gap gap",
            "first quota gap gap",
            "root on gap off",
            "rows off",
        ] {
            check(steps, "off");
        }
        for steps in ["root on gap", "root gap on", "root on end"] {
            check(steps, "on");
        }
        for steps in [
            "gap",
            "first gap gap gap",
            "first root gap",
            "first root on off gap",
            "gap on",
            "rows",
            "first rows off gap",
            "rows off on",
            "end",
            "short",
        ] {
            check(steps, "incomplete");
        }
    }

    /// Goal: a key of a checkpoint has its last value that needs no base. If only a difference follows, it is outdated.
    #[test]
    fn difference_without_its_base() {
        let mut salvage = Salvage::new(Index(9));
        let forms = [Form::Plain, Form::Difference];
        let keys = [
            ("a", forms),
            ("b", [Form::Difference, Form::Plain]),
            ("c", [Form::Difference, Form::Alone]),
        ];
        for (key, forms) in keys {
            for (version, form) in (1..).zip(forms) {
                let found = StateVersion {
                    create: 2,
                    version,
                    value: &[version as u8],
                    ..StateVersion::tombstone(key.as_bytes(), Revision { main: 2, sub: 0 })
                };
                salvage.take_item(Found::Version(found, form));
            }
        }
        assert!(
            salvage
                .outdated_keys()
                .eq([(&b"a"[..], true), (b"c", false)])
        );
        let first_byte = |live| salvage.values.show(&[], live, |version| version.value[0]);
        assert!(salvage.keys.values().map(first_byte).eq([1, 2]));
    }

    /// Goal: deletions take their interval, and the end of a lease its keys. A key whose lease is lost gets that lease anew.
    #[test]
    fn deletions_and_leases() {
        let puts = ["a", "ab", "b", "c", "z"].map(|key| put(key, 0));
        let leased = [put("l", 7), put("m", 8), Effect::EndLease { id: 7 }];
        let deletions = [delete("a", ""), delete("b", "c"), delete("y", "\0")];
        let effects = puts.into_iter().chain(leased).chain(deletions);
        let entries = effects.zip(1..).map(|(effect, index)| (1, index, effect));
        let salvage = check(entries.collect(), &[("ab", 3), ("c", 5), ("m", 8)], &[]);
        let (keyspace, _) = salvage.finish(Index(2)).expect("a state");
        assert_eq!(keyspace.committed_leases(), [LeaseId(8)]);
        assert_eq!(keyspace.compacted_revision(), 12 + SALVAGE_REVISION_BUMP);
    }
}
