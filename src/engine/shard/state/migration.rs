//! The migration from another cluster, the *source*: which side is writable, and the steps that change that.
//!
//! ```text
//! Unstarted -> Following -> Holding -> Promoted
//!                  ^  \        |
//!                  |   v       |
//!                  Aborted <---'
//! ```
//!
//! `kontiki migrate` sends the steps. It stops the source's writes by an alarm, whose id is in the log
//! before the alarm is raised. One entry then decides between promotion and abort, and only an abort clears the alarm. So
//! at most one side is writable, however many commands run or are killed.
//!
//! A copy that has another history than its source has *diverged*. That is final: it stays aborted.

use rkyv::rancor::Failure;
use rkyv::{Archive, Deserialize, Serialize};

use super::cluster::ClusterChange;
use super::evaluate::Recipient;
use crate::frame;
use crate::keyspace::auth::{AuthError, AuthTable, Change};
use crate::keyspace::revision::FIRST_MAIN;
use crate::keyspace::steps::Steps;
use crate::keyspace::write::copy::{CopyBatch, CopyError};
use crate::shard::Shard;
use crate::shard::event::{Refusal, Response};

/// Value of [`Migration::whole_from`] for a copy that has diverged. No head reaches it, so builds that do not know this
/// value reject the promotion too, and it needs no feature level.
pub const NEVER_WHOLE: i64 = i64::MAX;

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MigrationPhase {
    #[default]
    Unstarted,
    /// The source serves, and this cluster copies its revisions.
    Following,
    /// The source's writes are being stopped, and members hold new calls.
    Holding,
    /// This cluster serves. No phase follows.
    Promoted,
    /// The source serves, and nothing is copied.
    Aborted,
}

/// Replicated state of a migration.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Migration {
    pub phase: MigrationPhase,
    /// Cluster id of the source.
    pub source: u64,
    /// Member id of the last alarm that may have been raised at the source; zero for none.
    pub alarm_id: u64,
    /// Revision from which on the copy is a state that the source had. Below it, a snapshot is being loaded.
    /// [`NEVER_WHOLE`] if the copy has diverged.
    pub whole_from: i64,
}

impl Migration {
    /// Returns whether the data belongs to the source, so that clients must not write it or rely on it.
    #[must_use]
    pub fn is_copy(&self) -> bool {
        !matches!(
            self.phase,
            MigrationPhase::Unstarted | MigrationPhase::Promoted
        )
    }

    fn diverged(self) -> Migration {
        Migration {
            phase: MigrationPhase::Aborted,
            whole_from: NEVER_WHOLE,
            ..self
        }
    }

    fn is_copying(&self) -> bool {
        matches!(
            self.phase,
            MigrationPhase::Following | MigrationPhase::Holding
        )
    }
}

/// Request of `kontiki migrate`. Each may be repeated. Its archive travels in calls, so new variants go to the end.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum MigrationStep {
    /// Announces a snapshot of the source, and copies its users and roles.
    Snapshot {
        source: u64,
        /// Revision that the copy must reach before it can be promoted.
        whole_from: i64,
        users: Vec<Change>,
        /// Whether this may start a migration, or resume an aborted one.
        starts: bool,
    },
    Copy {
        batch: CopyBatch,
        /// While calls are held, only the cut-over may copy. A slower command could bring back an ended lease.
        alarm_id: u64,
    },
    /// Without effect if another alarm is being raised.
    Hold {
        alarm_id: u64,
    },
    Promote {
        alarm_id: u64,
        /// Last revision of the source.
        revision: i64,
    },
    Abort,
}

impl MigrationStep {
    /// Returns the step which stores that the source has another history than the copy.
    #[must_use]
    pub fn divergence(source: u64) -> MigrationStep {
        MigrationStep::Snapshot {
            source,
            whole_from: NEVER_WHOLE,
            users: Vec::new(),
            starts: true,
        }
    }

    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let archive = rkyv::to_bytes::<Failure>(self);
        archive.expect("a step is far below 4 GiB").into_vec()
    }

    /// Returns `None` for bytes that are no step.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<MigrationStep> {
        rkyv::deserialize::<_, Failure>(frame::access::<MigrationStep>(bytes).ok()?).ok()
    }

    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            MigrationStep::Snapshot { .. } => "Snapshot",
            MigrationStep::Copy { .. } => "Copy",
            MigrationStep::Hold { .. } => "Hold",
            MigrationStep::Promote { .. } => "Promote",
            MigrationStep::Abort => "Abort",
        }
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        match self {
            MigrationStep::Copy { batch, .. } => batch.size_bytes() as u64,
            other => other.encode().len() as u64,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MigrationRefusal {
    #[error(
        "this cluster is a copy of another one until `kontiki migrate finish`: use the source, or a member with \
         --migrate-from"
    )]
    IsCopy,
    #[error("the new cluster has data of its own: start its members with empty data directories")]
    NotEmpty,
    #[error("a cluster with shards cannot follow another one: remove --shard-prefixes")]
    Shards,
    #[error(
        "the new cluster is a copy of a source with another cluster id or history: run `kontiki migrate status`"
    )]
    OtherSource,
    #[error("no migration has started: run `kontiki migrate start`")]
    Unstarted,
    #[error("the migration is aborted: `kontiki migrate start` resumes it")]
    Aborted,
    #[error("the migration is finished, and the new cluster serves")]
    Promoted,
    #[error("the cut-over has changed meanwhile: run `kontiki migrate finish` again")]
    OtherAlarm,
    #[error("a snapshot of the source is only partly loaded, so the copy lacks keys")]
    Partial,
    #[error(
        "the new cluster has authentication and the source has none, so its clients would be locked out: start the new \
         members with empty data directories and without --root-password-file"
    )]
    Unprotected,
    #[error(transparent)]
    Copy(#[from] CopyError),
}

impl Shard {
    /// Evaluates a step at the head.
    #[cold]
    pub(in crate::shard) fn migrate(
        &mut self,
        recipient: Recipient,
        step: MigrationStep,
        steps: &mut Steps,
    ) {
        let before = self.state.cluster.migration_at_head();
        let decided = self.next_migration(before, &step).map_err(Refusal::from);
        let changes = decided.and_then(|next| {
            let users = match &step {
                MigrationStep::Snapshot { users, .. } if next.is_copying() => {
                    self.copy_users(before, users)?
                }
                _ => Some(Vec::new()),
            };
            let next = users.as_ref().map_or(next.diverged(), |_| next);
            let mut changes = users.unwrap_or_default();
            changes.extend((next != before).then_some(ClusterChange::Migration(next)));
            Ok(changes)
        });
        match (changes, step) {
            (Err(refusal), _) => self.wait_at_head(recipient, Err(refusal)),
            (Ok(_), MigrationStep::Copy { batch, .. }) => {
                match self.state.keyspace.plan_copy(batch) {
                    Ok(plan) => self.carry_out(recipient, plan, steps),
                    Err(error) => {
                        self.wait_at_head(recipient, Err(Refusal::Migration(error.into())))
                    }
                }
            }
            (Ok(changes), _) if changes.is_empty() => {
                self.wait_at_head(recipient, Ok(Response::Permitted));
            }
            (Ok(changes), _) => self.log_migration(recipient, changes),
        }
    }

    fn log_migration(&mut self, recipient: Recipient, changes: Vec<ClusterChange>) {
        match self.append_cluster_changes(changes) {
            Ok(index) => {
                self.lead_leases();
                let revision = self.state.keyspace.head_revision();
                self.wait(recipient, index, revision, Ok(Response::Permitted));
            }
            Err(refusal) => self.wait_at_head(recipient, Err(refusal)),
        }
    }

    fn next_migration(
        &self,
        present: Migration,
        step: &MigrationStep,
    ) -> Result<Migration, MigrationRefusal> {
        use MigrationPhase::{Aborted, Following, Holding, Promoted, Unstarted};
        let head = self.state.keyspace.head_revision();
        let in_phase = |phase| Migration { phase, ..present };
        match (present.phase, step) {
            (Promoted, MigrationStep::Promote { .. }) | (Aborted, MigrationStep::Abort) => {
                Ok(present)
            }
            (Promoted, _) => Err(MigrationRefusal::Promoted),
            (Following | Holding, MigrationStep::Abort) => Ok(in_phase(Aborted)),
            _ if present.whole_from == NEVER_WHOLE => Err(MigrationRefusal::OtherSource),
            (
                phase,
                &MigrationStep::Snapshot {
                    source,
                    whole_from,
                    starts,
                    ..
                },
            ) if starts || present.is_copying() => {
                if phase == Unstarted {
                    self.check_empty()?;
                } else if source != present.source {
                    return Err(MigrationRefusal::OtherSource);
                }
                // A revision that the copy has passed starts no load.
                let goal = if whole_from > head { whole_from } else { 0 };
                let next = Migration {
                    source,
                    whole_from: present.whole_from.max(goal),
                    ..in_phase(if phase == Holding { Holding } else { Following })
                };
                Ok(match whole_from {
                    NEVER_WHOLE => next.diverged(),
                    _ => next,
                })
            }
            (Unstarted, _) => Err(MigrationRefusal::Unstarted),
            (Aborted, _) => Err(MigrationRefusal::Aborted),
            (_, MigrationStep::Hold { .. } | MigrationStep::Promote { .. })
                if head < present.whole_from =>
            {
                Err(MigrationRefusal::Partial)
            }
            (Following, &MigrationStep::Hold { alarm_id }) => Ok(Migration {
                alarm_id,
                ..in_phase(Holding)
            }),
            (phase, &MigrationStep::Promote { alarm_id, revision }) => {
                if phase != Holding || alarm_id != present.alarm_id {
                    return Err(MigrationRefusal::OtherAlarm);
                }
                (revision == head)
                    .then(|| in_phase(Promoted))
                    .ok_or(CopyError::Moved.into())
            }
            (Holding, &MigrationStep::Copy { alarm_id, .. }) if alarm_id != present.alarm_id => {
                Err(MigrationRefusal::OtherAlarm)
            }
            (Following | Holding, _) => Ok(present),
        }
    }

    fn check_empty(&self) -> Result<(), MigrationRefusal> {
        if !self.settings.prefixes.is_empty() {
            return Err(MigrationRefusal::Shards);
        }
        let keyspace = &self.state.keyspace;
        (keyspace.head_revision() == FIRST_MAIN && keyspace.size_bytes() == 0)
            .then_some(())
            .ok_or(MigrationRefusal::NotEmpty)
    }

    /// Returns the changes that replace all users and roles. There are none if the head has these or newer ones.
    ///
    /// Returns `None` if the head has other users or roles under the same revision, which proves another history.
    /// The copy keeps its own quotas.
    fn copy_users(
        &self,
        migration: Migration,
        users: &[Change],
    ) -> Result<Option<Vec<ClusterChange>>, Refusal> {
        let mut copy = AuthTable::default();
        for change in users.iter().filter(|change| !change.is_of_quotas()) {
            // Older versions of etcd accepted changes that are rejected today, so most errors do not count.
            match (change, copy.check(change)) {
                (Change::Enable, Err(error)) | (_, Err(error @ AuthError::TooMany)) => {
                    return Err(error.into());
                }
                _ => copy.apply(change),
            }
        }
        let present = &self.state.cluster.auth_at_head().without_quotas();
        if !migration.is_copy() && present.is_enabled() && !copy.is_enabled() {
            return Err(MigrationRefusal::Unprotected.into());
        }
        // Every change raises the revision, except that which enables authentication.
        let age = |table: &AuthTable| (table.revision(), table.is_enabled());
        if migration.is_copy() && age(&copy) <= age(present) {
            if age(&copy) < age(present) || copy.digest() == present.digest() {
                return Ok(Some(Vec::new()));
            }
            // etcd 3.4 salted a password at each member, so another hash alone proves nothing, and is copied.
            if rights_digest(&copy) != rights_digest(present) {
                return Ok(None);
            }
        }
        let users = present.users().keys().cloned();
        let roles = present.roles().keys().cloned();
        let changes = std::iter::once(Change::Disable)
            .chain(users.map(|user| Change::DeleteUser { user }))
            .chain(roles.map(|role| Change::DeleteRole { role }))
            .chain(copy.changes())
            .chain([Change::Revision(copy.revision())]);
        Ok(Some(changes.map(ClusterChange::Auth).collect()))
    }
}

/// Returns the digest that a table would have without its passwords.
fn rights_digest(table: &AuthTable) -> u64 {
    let mut bare = AuthTable::default();
    for mut change in table.changes() {
        if let Change::AddUser { password, .. } = &mut change {
            *password = None;
        }
        bare.apply(&change);
    }
    bare.digest()
}
