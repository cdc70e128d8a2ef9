//! The part of the replicated state that belongs to the cluster and not to a key: members, alarms, users
//! and the cluster version.
//!
//! Like everything that is applied, it has a head (all the log holds) and a committed copy; only the
//! committed one is shown. Cutting the log's tail throws the head's surplus away.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use super::migration::Migration;
use super::revision_pairs::{RevisionPair, RevisionPairs};
use super::tokens::Tokens;
use crate::base::timeouts::TimeoutPolicy;
use crate::base::{FeatureLevel, Incarnation, Index, MemberId};
use crate::keyspace::auth::{self, AuthTable};
use crate::raft::{Change, Membership, ReadMode};
use crate::shard::event::{Alarm, AlarmKind, Member};

/// One replicated change of this state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterChange {
    /// A member joins.
    MemberAdded(Member),
    /// A member says its name and where its clients reach it.
    MemberAttributes {
        /// The member.
        id: MemberId,
        /// `--name`.
        name: String,
        /// `--advertise-client-urls`.
        client_urls: Vec<String>,
    },
    /// A member leaves for good; its id is never used again.
    MemberRemoved(MemberId),
    /// A learner gets a vote.
    MemberPromoted(MemberId),
    /// Peers reach a member elsewhere from now on.
    MemberUpdated {
        /// The member.
        id: MemberId,
        /// In place of all it had.
        peer_urls: Vec<String>,
    },
    /// The data directory that a member id belongs to, from now on.
    MemberIncarnation {
        /// The member.
        id: MemberId,
        /// Its data directory.
        incarnation: Incarnation,
    },
    /// Mode of linearizable reads.
    ReadMode(ReadMode),
    /// Cluster version, as etcd counts versions.
    Version {
        /// First number.
        major: u32,
        /// Second number.
        minor: u32,
    },
    /// An alarm is raised.
    AlarmRaised(Alarm),
    /// An alarm is cleared.
    AlarmCleared(Alarm),
    /// All members read what this level brings.
    FeatureLevel(FeatureLevel),
    /// A member has joined in place of another one.
    MemberReplaces {
        /// The new member.
        id: MemberId,
        /// The member that is removed once the new one has a vote.
        old: MemberId,
    },
    /// Users or roles change.
    Auth(auth::Change),
    /// A downgrade is enabled or cancelled.
    Downgraded(bool),
    /// Followers wait this many milliseconds for a silent leader. Zero: as long as they are configured to.
    Silence(u64),
    /// The root shard asks the prefix shards to remove a member, before it does so itself.
    MemberLeaves(MemberId),
    /// A prefix shard needs the users and roles that the root shard has at this index, or later.
    RootAuth(Index),
    /// The founding number of the history id.
    Founding(u64),
    /// A prefix shard notes a pair of revisions, and forgets those up to its floor.
    Revisions {
        pair: RevisionPair,
        floor: i64,
    },
    /// The migration from another cluster has a new state.
    Migration(Migration),
    Timeouts(TimeoutPolicy),
    /// A member reports its `--leader-priority`.
    Priority {
        id: MemberId,
        priority: u32,
    },
}

/// One copy of the state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Copy {
    members: BTreeMap<MemberId, Member>,
    alarms: BTreeSet<Alarm>,
    version: Option<(u32, u32)>,
    removed: BTreeSet<MemberId>,
    incarnations: BTreeMap<MemberId, Incarnation>,
    read_mode: ReadMode,
    level: FeatureLevel,
    is_downgraded: bool,
    leaving: BTreeSet<MemberId>,
    root_auth: Index,
    silence_ms: u64,
    timeout_policy: TimeoutPolicy,
    priorities: BTreeMap<MemberId, u32>,
    founding: u64,
    migration: Migration,
    revisions: RevisionPairs,
    /// Shared, because copies are made for questions about the membership.
    auth: Arc<AuthTable>,
    /// Members that leave, by the member that takes their place.
    replacements: BTreeMap<MemberId, MemberId>,
    /// Index of the last change of the membership.
    membership_index: Index,
}

impl Copy {
    fn apply(&mut self, index: Index, change: &ClusterChange) {
        if change.is_membership() {
            self.membership_index = index;
        }
        match change {
            ClusterChange::MemberAdded(member) => {
                self.members.insert(member.id, member.clone());
            }
            ClusterChange::MemberAttributes {
                id,
                name,
                client_urls,
            } => {
                if let Some(member) = self.members.get_mut(id) {
                    member.name.clone_from(name);
                    member.client_urls.clone_from(client_urls);
                }
            }
            ClusterChange::MemberRemoved(id) => {
                self.members.remove(id);
                self.incarnations.remove(id);
                self.alarms.retain(|alarm| alarm.member != *id);
                self.removed.insert(*id);
                self.leaving.remove(id);
                self.priorities.remove(id);
                // A learner still gets the vote that it was promised.
                self.replacements.remove(id);
                let members = &self.members;
                let is_learner =
                    |id: &MemberId| members.get(id).is_some_and(|member| member.is_learner);
                self.replacements
                    .retain(|new, old| old != id || is_learner(new));
            }
            ClusterChange::MemberPromoted(id) => {
                if let Some(member) = self.members.get_mut(id) {
                    member.is_learner = false;
                }
                let members = &self.members;
                self.replacements
                    .retain(|new, old| new != id || members.contains_key(old));
            }
            ClusterChange::MemberUpdated { id, peer_urls } => {
                if let Some(member) = self.members.get_mut(id) {
                    member.peer_urls.clone_from(peer_urls);
                }
            }
            ClusterChange::MemberIncarnation { id, incarnation } => {
                self.incarnations.insert(*id, *incarnation);
            }
            ClusterChange::ReadMode(mode) => self.read_mode = *mode,
            ClusterChange::MemberLeaves(id) => {
                self.leaving.insert(*id);
            }
            ClusterChange::Founding(number) => self.founding = *number,
            ClusterChange::Migration(migration) => self.migration = *migration,
            ClusterChange::Silence(ms) => self.silence_ms = *ms,
            ClusterChange::Timeouts(policy) => self.timeout_policy = *policy,
            ClusterChange::Priority { id, priority } => {
                self.priorities.insert(*id, *priority);
            }
            ClusterChange::RootAuth(index) => self.root_auth = *index,
            ClusterChange::Revisions { pair, floor } => self.revisions.push(*pair, *floor),
            ClusterChange::Downgraded(is_enabled) => self.is_downgraded = *is_enabled,
            ClusterChange::Auth(auth::Change::Login { .. }) => {}
            ClusterChange::Auth(change) => Arc::make_mut(&mut self.auth).apply(change),
            ClusterChange::Version { major, minor } => self.version = Some((*major, *minor)),
            ClusterChange::AlarmRaised(alarm) => {
                self.alarms.insert(*alarm);
            }
            ClusterChange::AlarmCleared(alarm) => {
                self.alarms.remove(alarm);
            }
            ClusterChange::FeatureLevel(level) => self.level = self.level.max(*level),
            ClusterChange::MemberReplaces { id, old } => {
                self.replacements.insert(*id, *old);
            }
        }
    }
}

impl Copy {
    fn membership(&self) -> Membership {
        let (learners, voters) = self
            .members
            .values()
            .partition::<Vec<_>, _>(|member| member.is_learner);
        Membership {
            voters: voters.iter().map(|member| member.id).collect(),
            learners: learners.iter().map(|member| member.id).collect(),
            removed: self.removed.clone(),
            incarnations: self.incarnations.clone(),
            read_mode: self.read_mode,
        }
    }
}

impl ClusterChange {
    /// Returns whether this changes the membership, or an agreement that belongs to it.
    pub(crate) fn is_membership(&self) -> bool {
        match self {
            ClusterChange::MemberAdded(_) => true,
            other => other.raft_change().is_some(),
        }
    }

    /// Returns the change as consensus sees it; `None` if it does not concern consensus.
    pub(crate) fn raft_change(&self) -> Option<Change> {
        Some(match self {
            ClusterChange::MemberAdded(member) if member.is_learner => {
                Change::AddLearner(member.id)
            }
            ClusterChange::MemberAdded(member) => Change::AddVoter(member.id),
            ClusterChange::MemberRemoved(id) => Change::Remove(*id),
            ClusterChange::MemberPromoted(id) => Change::Promote(*id),
            ClusterChange::MemberIncarnation { id, incarnation } => {
                Change::Incarnation(*id, *incarnation)
            }
            ClusterChange::ReadMode(mode) => Change::ReadMode(*mode),
            ClusterChange::MemberAttributes { .. }
            | ClusterChange::MemberUpdated { .. }
            | ClusterChange::Version { .. }
            | ClusterChange::AlarmRaised(_)
            | ClusterChange::AlarmCleared(_)
            | ClusterChange::FeatureLevel(_)
            | ClusterChange::Downgraded(_)
            | ClusterChange::MemberLeaves(_)
            | ClusterChange::RootAuth(_)
            | ClusterChange::Silence(_)
            | ClusterChange::Timeouts(_)
            | ClusterChange::Priority { .. }
            | ClusterChange::Founding(_)
            | ClusterChange::Migration(_)
            | ClusterChange::Revisions { .. }
            | ClusterChange::Auth(_)
            | ClusterChange::MemberReplaces { .. } => return None,
        })
    }
}

/// Members, alarms and version, at the head and committed.
#[derive(Clone, Debug, Default)]
pub struct ClusterState {
    head: Copy,
    committed: Copy,
    /// Applied and not yet committed, in the order of the log.
    pending: VecDeque<(Index, ClusterChange)>,
    /// Index of the last change of the committed copy.
    changed_at: Index,
    /// Index at or before which users and roles had their last committed change.
    auth_changed_at: Index,
    /// Index of the last committed pair of revisions.
    revisions_changed_at: Index,
    /// Value of `auth_changed_at` at the last request for a hash, and the hash for it.
    auth_digest: (Index, Option<u64>),
    /// Number of changes of the head; observers look again when it differs.
    head_changes: u64,
    /// Tokens of the committed logins.
    pub(crate) tokens: Tokens,
}

impl ClusterState {
    /// Applies the change of the entry at `index` into the head.
    pub fn apply(&mut self, index: Index, change: ClusterChange) {
        self.head.apply(index, &change);
        self.head_changes += u64::from(!matches!(
            change,
            ClusterChange::Auth(_) | ClusterChange::Revisions { .. }
        ));
        self.pending.push_back((index, change));
    }

    /// Everything up to `index` is committed.
    pub fn commit(&mut self, index: Index) {
        while self.pending.front().is_some_and(|&(at, _)| at <= index) {
            let (at, change) = self.pending.pop_front().expect("the front was just seen");
            self.committed.apply(at, &change);
            match &change {
                ClusterChange::Auth(change) => {
                    self.tokens.apply(change);
                    if !matches!(change, auth::Change::Login { .. }) {
                        self.auth_changed_at = at;
                    }
                }
                ClusterChange::Revisions { .. } => self.revisions_changed_at = at,
                _ => self.changed_at = at,
            }
        }
    }

    /// Forgets what was applied after `index`.
    pub fn truncate(&mut self, index: Index) {
        self.pending.retain(|&(at, _)| at <= index);
        self.head = self.committed.clone();
        for (at, change) in &self.pending {
            self.head.apply(*at, change);
        }
        self.head_changes += 1;
    }

    /// This state takes the place of `before`: whoever followed that one looks again.
    pub fn replaces(&mut self, before: &ClusterState) {
        self.head_changes = self.head_changes.max(before.head_changes) + 1;
    }

    /// The index of the last committed change.
    #[must_use]
    pub fn changed_at(&self) -> Index {
        self.changed_at
    }

    /// Returns whether the committed copy has no change after `index`, in any part that a checkpoint holds.
    pub(crate) fn is_unchanged_after(&self, index: Index) -> bool {
        self.changed_at
            .max(self.auth_changed_at)
            .max(self.revisions_changed_at)
            <= index
    }

    /// Returns the index up to which `own` had committed the log by itself, with `commit` as the last known commit index
    /// and the log durable up to `durable`. As the only voter it commits the entry that changes the membership alone
    /// (`Raft::durable_alone`), and may crash before its log says so.
    #[must_use]
    pub fn committed_alone(&self, own: MemberId, commit: Index, durable: Index) -> Index {
        let memberships = self.memberships();
        let later = memberships.partition_point(|(at, _)| *at <= commit);
        let is_alone = later
            .checked_sub(1)
            .is_some_and(|committed| memberships[committed].1.voters.iter().eq([&own]));
        match memberships.get(later) {
            Some((next, _)) if is_alone && *next <= durable => *next,
            _ => Index(0),
        }
    }

    /// The changes that make the committed state of nothing, always the same for the same state. Users and roles
    /// have a table of their own.
    #[must_use]
    pub fn committed_changes(&self) -> Vec<ClusterChange> {
        let Copy {
            members,
            alarms,
            version,
            removed,
            incarnations,
            read_mode,
            level,
            replacements,
            is_downgraded,
            leaving,
            root_auth,
            silence_ms,
            timeout_policy,
            priorities,
            founding,
            migration,
            revisions,
            membership_index: _,
            auth: _,
        } = &self.committed;
        let mut changes = Vec::new();
        if *level > FeatureLevel::FIRST {
            changes.push(ClusterChange::FeatureLevel(*level));
        }
        changes.extend(removed.iter().copied().map(ClusterChange::MemberRemoved));
        for member in members.values() {
            changes.push(ClusterChange::MemberAdded(Member {
                name: String::new(),
                client_urls: Vec::new(),
                ..member.clone()
            }));
            if !member.name.is_empty() || !member.client_urls.is_empty() {
                changes.push(ClusterChange::MemberAttributes {
                    id: member.id,
                    name: member.name.clone(),
                    client_urls: member.client_urls.clone(),
                });
            }
        }
        for (&id, &old) in replacements {
            changes.push(ClusterChange::MemberReplaces { id, old });
        }
        for (&id, &incarnation) in incarnations {
            changes.push(ClusterChange::MemberIncarnation { id, incarnation });
        }
        if *read_mode != ReadMode::default() {
            changes.push(ClusterChange::ReadMode(*read_mode));
        }
        changes.extend(version.map(|(major, minor)| ClusterChange::Version { major, minor }));
        changes.extend(leaving.iter().copied().map(ClusterChange::MemberLeaves));
        changes.extend((*root_auth > Index(0)).then_some(ClusterChange::RootAuth(*root_auth)));
        changes.extend(
            revisions
                .all()
                .iter()
                .map(|&pair| ClusterChange::Revisions { pair, floor: 0 }),
        );
        changes.extend((*silence_ms > 0).then_some(ClusterChange::Silence(*silence_ms)));
        if *timeout_policy != TimeoutPolicy::Flags {
            changes.push(ClusterChange::Timeouts(*timeout_policy));
        }
        for (&id, &priority) in priorities {
            changes.push(ClusterChange::Priority { id, priority });
        }
        changes.extend((*founding > 0).then_some(ClusterChange::Founding(*founding)));
        let has_started = *migration != Migration::default();
        changes.extend(has_started.then_some(ClusterChange::Migration(*migration)));
        changes.extend(is_downgraded.then_some(ClusterChange::Downgraded(true)));
        changes.extend(alarms.iter().copied().map(ClusterChange::AlarmRaised));
        changes
    }

    /// Returns the committed users and roles.
    #[must_use]
    pub fn auth(&self) -> &AuthTable {
        &self.committed.auth
    }

    /// Returns the committed users and roles for another shard, with the index from which on they are the same.
    pub(crate) fn shared_auth(&self) -> (Index, Arc<AuthTable>) {
        (self.auth_changed_at, Arc::clone(&self.committed.auth))
    }

    /// Returns the hash of the committed users and roles, unless they have changed after `index`. The first call after a
    /// change returns `None` too, so that a series of changes is not slowed down by a hash for each.
    pub(crate) fn auth_digest(&mut self, index: Index) -> Option<u64> {
        let (seen_at, digest) = &mut self.auth_digest;
        if std::mem::replace(seen_at, self.auth_changed_at) != self.auth_changed_at {
            *digest = None;
            return None;
        }
        let auth = &self.committed.auth;
        (*seen_at <= index).then(|| *digest.get_or_insert_with(|| auth.digest()))
    }

    /// Returns the committed founding number of the history id; zero for none.
    pub(crate) fn founding(&self) -> u64 {
        self.committed.founding
    }

    pub(crate) fn founding_at_head(&self) -> u64 {
        self.head.founding
    }

    pub(crate) fn migration(&self) -> Migration {
        self.committed.migration
    }

    pub(crate) fn migration_at_head(&self) -> Migration {
        self.head.migration
    }

    pub(crate) fn silence_ms_at_head(&self) -> u64 {
        self.head.silence_ms
    }

    pub(crate) fn timeout_policy(&self) -> TimeoutPolicy {
        self.committed.timeout_policy
    }

    pub(crate) fn timeout_policy_at_head(&self) -> TimeoutPolicy {
        self.head.timeout_policy
    }

    pub(crate) fn priorities_at_head(&self) -> &BTreeMap<MemberId, u32> {
        &self.head.priorities
    }

    pub(crate) fn root_auth_at_head(&self) -> Index {
        self.head.root_auth
    }

    pub(crate) fn revisions_at_head(&self) -> &RevisionPairs {
        &self.head.revisions
    }

    pub(crate) fn leaving(&self) -> &BTreeSet<MemberId> {
        &self.committed.leaving
    }

    pub fn leaving_at_head(&self) -> &BTreeSet<MemberId> {
        &self.head.leaving
    }

    pub(crate) fn removed(&self) -> &BTreeSet<MemberId> {
        &self.committed.removed
    }

    /// Returns the users and roles at the head.
    #[must_use]
    pub fn auth_at_head(&self) -> &AuthTable {
        &self.head.auth
    }

    /// The committed members, by id.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        self.committed.members.values().cloned().collect()
    }

    /// The members at the head, by id: those of the membership in force.
    pub fn members_at_head(&self) -> impl Iterator<Item = &Member> {
        self.head.members.values()
    }

    /// Returns the members that are to leave at the head, each after the member that takes its place.
    pub(crate) fn replacements_at_head(&self) -> &BTreeMap<MemberId, MemberId> {
        &self.head.replacements
    }

    /// Returns the number of changes of the head in this process. It differs after every change of members or their
    /// URLs, forwards or back.
    #[must_use]
    pub fn head_changes(&self) -> u64 {
        self.head_changes
    }

    /// Whether an id belongs, at the head, to a member that was removed.
    #[must_use]
    pub fn is_removed_at_head(&self, id: MemberId) -> bool {
        self.head.removed.contains(&id)
    }

    /// Whether it is committed that a member belongs to the group.
    #[must_use]
    pub fn is_member(&self, id: MemberId) -> bool {
        self.committed.members.contains_key(&id)
    }

    /// Whether the removal of a member is committed.
    #[must_use]
    pub fn is_removed(&self, id: MemberId) -> bool {
        self.committed.removed.contains(&id)
    }

    /// The committed membership and those that follow it, each with the index of its entry: one is in
    /// force when it is appended (Raft dissertation, section 4.1).
    #[must_use]
    pub fn memberships(&self) -> Vec<(Index, Membership)> {
        let mut copy = self.committed.clone();
        let mut memberships = vec![(copy.membership_index, copy.membership())];
        for (index, change) in &self.pending {
            copy.apply(*index, change);
            if change.is_membership() {
                let newest = (*index, copy.membership());
                match memberships.last_mut() {
                    // One entry may hold several changes.
                    Some(last) if last.0 == *index => *last = newest,
                    _ => memberships.push(newest),
                }
            }
        }
        memberships
    }

    /// Returns the membership at the head.
    #[must_use]
    pub fn membership_at_head(&self) -> Membership {
        self.head.membership()
    }

    /// Whether the head has nothing to learn from how a member introduces itself: it says so already, or the
    /// member does not belong to the group.
    #[must_use]
    pub fn is_introduced(&self, member: &Member) -> bool {
        self.head.members.get(&member.id).is_none_or(|known| {
            known.name == member.name && known.client_urls == member.client_urls
        })
    }

    /// On what linearizable reads rest, as far as that is committed.
    #[must_use]
    pub fn read_mode(&self) -> ReadMode {
        self.committed.read_mode
    }

    /// Returns the committed feature level: what files and messages may hold.
    #[must_use]
    pub fn feature_level(&self) -> FeatureLevel {
        self.committed.level
    }

    /// Returns the feature level at the head: what the next entry may hold. A member that reads that entry has read
    /// the one that raised the level.
    #[must_use]
    pub fn feature_level_at_head(&self) -> FeatureLevel {
        self.head.level
    }

    pub(crate) fn is_downgraded(&self) -> bool {
        self.committed.is_downgraded
    }

    pub(crate) fn is_downgraded_at_head(&self) -> bool {
        self.head.is_downgraded
    }

    /// The cluster version at the head.
    #[must_use]
    pub fn version_at_head(&self) -> Option<(u32, u32)> {
        self.head.version
    }

    /// The alarms that are raised and committed.
    #[must_use]
    pub fn alarms(&self) -> Vec<Alarm> {
        self.committed.alarms.iter().copied().collect()
    }

    /// The alarms that are raised at the head, committed or not, of one kind or all.
    #[must_use]
    pub fn alarms_at_head(&self, kind: Option<AlarmKind>) -> Vec<Alarm> {
        let wanted = |alarm: &&Alarm| kind.is_none_or(|kind| alarm.kind == kind);
        self.head.alarms.iter().filter(wanted).copied().collect()
    }

    /// Whether an alarm is raised at the head, committed or not.
    #[must_use]
    pub fn is_raised_at_head(&self, alarm: Alarm) -> bool {
        self.head.alarms.contains(&alarm)
    }

    /// Whether any member's alarm of this kind is in force at the head.
    #[must_use]
    pub fn in_force(&self, kind: AlarmKind) -> bool {
        self.head.alarms.iter().any(|alarm| alarm.kind == kind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALARM: Alarm = Alarm {
        member: MemberId(1),
        kind: AlarmKind::NoSpace,
    };

    fn member(id: u64) -> Member {
        Member {
            id: MemberId(id),
            ..Member::default()
        }
    }

    fn in_force(state: &ClusterState) -> Vec<u64> {
        let memberships = state.memberships();
        let (_, last) = memberships.last().expect("one is in force");
        last.voters.iter().map(|id| id.0).collect()
    }

    /// Goal: nothing is shown before it is committed, while the voters follow the head.
    #[test]
    fn shown_when_committed() {
        let mut state = ClusterState::default();
        state.apply(Index(1), ClusterChange::MemberAdded(member(1)));
        state.apply(Index(2), ClusterChange::AlarmRaised(ALARM));
        assert_eq!(state.members(), []);
        assert_eq!(in_force(&state), [1]);
        assert!(state.in_force(AlarmKind::NoSpace));
        state.commit(Index(1));
        assert_eq!(state.members(), [member(1)]);
        assert_eq!(state.alarms(), []);
        // An answer that waits for the head tells of the head.
        assert_eq!(state.alarms_at_head(None), [ALARM]);
        assert_eq!(state.alarms_at_head(Some(AlarmKind::Corrupt)), []);
        state.commit(Index(2));
        assert_eq!(state.alarms(), [ALARM]);
    }

    /// Goal: a cut tail leaves no trace.
    #[test]
    fn truncation() {
        let mut state = ClusterState::default();
        state.apply(Index(1), ClusterChange::MemberAdded(member(1)));
        state.commit(Index(1));
        state.apply(Index(2), ClusterChange::Version { major: 3, minor: 7 });
        state.apply(Index(3), ClusterChange::AlarmRaised(ALARM));
        state.truncate(Index(2));
        assert_eq!(state.version_at_head(), Some((3, 7)));
        assert!(!state.in_force(AlarmKind::NoSpace));
        state.truncate(Index(1));
        assert_eq!(state.version_at_head(), None);
        assert_eq!(in_force(&state), [1]);
    }

    /// Goal: a replacement lasts until the new member has a vote and the old one is gone, whichever comes first, and a
    /// checkpoint has it.
    #[test]
    fn replacements() {
        let (old, new) = (MemberId(1), MemberId(2));
        let learner = Member {
            is_learner: true,
            ..member(2)
        };
        let begin = [
            ClusterChange::MemberAdded(member(1)),
            ClusterChange::MemberAdded(learner),
            ClusterChange::MemberReplaces { id: new, old },
        ];
        let promoted = ClusterChange::MemberPromoted(new);
        let removed = ClusterChange::MemberRemoved(old);
        let left_after = |changes: &[&ClusterChange]| {
            let mut state = ClusterState::default();
            for change in begin.iter().chain(changes.iter().copied()) {
                state.apply(Index(1), change.clone());
            }
            state.commit(Index(1));
            let mut restored = ClusterState::default();
            for change in state.committed_changes() {
                restored.apply(Index(1), change);
            }
            let left = state.replacements_at_head().clone();
            assert_eq!(restored.replacements_at_head(), &left);
            left.len()
        };
        assert_eq!(left_after(&[]), 1);
        assert_eq!(left_after(&[&promoted]), 1);
        assert_eq!(left_after(&[&removed]), 1);
        assert_eq!(left_after(&[&promoted, &removed]), 0);
        assert_eq!(left_after(&[&removed, &promoted]), 0);
        assert_eq!(left_after(&[&ClusterChange::MemberRemoved(new)]), 0);
    }
}
