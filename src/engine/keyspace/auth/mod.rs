//! Users, roles and permissions. Their table also holds the quotas.
//!
//! The leader checks a [`Change`] against its table and logs it. Every member then applies it without a further check.
//! Passwords and tokens arrive here as hashes only.

mod access;
mod change;
pub(super) mod intervals;
mod merged;
mod role;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub use self::access::{Checker, Need, Principal, Proof};
pub use self::change::{Change, TokenDigest};
pub use self::merged::MergedPermissions;
use self::merged::RoleSet;
pub use self::role::{Access, Permission, Role};
use super::quota::Quotas;
use crate::base::limits::{
    AUTH_BYTES_MAX, AUTH_LEASE_LOOKUPS_MAX, AUTH_NAME_BYTES_MAX, AUTH_ROLE_PERMISSIONS_MAX,
};

/// Name of the role that may do everything, and of the user that must have it.
pub const ROOT: &str = "root";
/// Counted size of a user, a role or a permission, beside its texts.
const ITEM_BYTES: usize = 128;

/// Error of a request about users and roles, or of a caller without permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthError {
    #[error("the user name is empty")]
    UserEmpty,
    #[error("the token is not valid")]
    InvalidToken,
    #[error("users or roles have changed since the token was signed")]
    OldRevision,
    #[error("permission denied")]
    Denied,
    #[error("authentication is off")]
    NotEnabled,
    #[error("wrong user or password")]
    LoginFailed,
    #[error("the user has no password")]
    NoPassword,
    #[error("there is no user root")]
    NoRootUser,
    #[error("the user root lacks the role root")]
    NoRootRole,
    #[error("the user already exists")]
    UserExists,
    #[error("no such user")]
    UserNotFound,
    #[error("the role name is empty")]
    RoleEmpty,
    #[error("the role already exists")]
    RoleExists,
    #[error("no such role")]
    RoleNotFound,
    #[error("the user lacks the role")]
    RoleNotGranted,
    #[error("the role lacks the permission")]
    PermissionNotGranted,
    #[error("the change would lock root out, or has an invalid name or key range")]
    InvalidChange,
    #[error("too many users, roles or permissions")]
    TooMany,
    #[error(
        "the keys of the leases in this request lie in more than {AUTH_LEASE_LOOKUPS_MAX} separate permissions: name \
         fewer leases in one request, or grant wider ranges"
    )]
    TooManyLookups,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// bcrypt's hash. `None` if the user authenticates only with a certificate.
    pub password: Option<Vec<u8>>,
    pub roles: BTreeSet<String>,
    role_set: RoleSet,
    /// Revision at which the password was set. Older tokens are invalid.
    since: u64,
}

impl User {
    /// Returns whether the role is new.
    fn grant(&mut self, role: &str) -> bool {
        let is_new = self.roles.insert(role.to_owned());
        if is_new {
            self.role_set.toggle(role);
        }
        is_new
    }

    /// Returns whether the user had the role.
    fn revoke(&mut self, role: &str) -> bool {
        let was_there = self.roles.remove(role);
        if was_there {
            self.role_set.toggle(role);
        }
        was_there
    }
}

/// All users, roles and quotas at one index of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthTable {
    is_enabled: bool,
    /// Counts the changes, from 1.
    revision: u64,
    /// Revision of the last change that was not one of quotas. Older signed tokens are invalid.
    rights_revision: u64,
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, Role>,
    quotas: Quotas,
    size_bytes: usize,
    /// Allocation that each change replaces. It tells two tables apart where the revision does not: after a truncation.
    stamp: Arc<()>,
}

impl Default for AuthTable {
    fn default() -> AuthTable {
        AuthTable {
            is_enabled: false,
            revision: 1,
            rights_revision: 1,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
            quotas: Quotas::default(),
            size_bytes: 0,
            stamp: Arc::new(()),
        }
    }
}

impl AuthTable {
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the revision of the last change that may have ended tokens.
    #[must_use]
    pub fn rights_revision(&self) -> u64 {
        self.rights_revision
    }

    /// Returns whether anything but quotas was ever set. A snapshot does not say which changes have raised its revision.
    #[must_use]
    pub fn has_had_users(&self) -> bool {
        self.is_enabled
            || !(self.users.is_empty() && self.roles.is_empty())
            || self.rights_revision > 1 && self.quotas.all().is_empty()
    }

    /// Returns a number that rises with each change. Enabling authentication keeps the revision.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.revision.saturating_mul(2) | u64::from(self.is_enabled)
    }

    /// Returns the size that counts towards [`AUTH_BYTES_MAX`], and that of the quotas.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        let quotas = self.quotas.all().iter();
        self.size_bytes
            + quotas
                .map(|quota| item_bytes(&quota.prefix, 0))
                .sum::<usize>()
    }

    #[must_use]
    pub fn users(&self) -> &BTreeMap<String, User> {
        &self.users
    }

    #[must_use]
    pub fn roles(&self) -> &BTreeMap<String, Role> {
        &self.roles
    }

    #[inline]
    #[must_use]
    pub fn quotas(&self) -> &Quotas {
        &self.quotas
    }

    pub fn user(&self, name: &str) -> Result<&User, AuthError> {
        self.users.get(name).ok_or(AuthError::UserNotFound)
    }

    pub fn role(&self, name: &str) -> Result<&Role, AuthError> {
        self.roles.get(name).ok_or(AuthError::RoleNotFound)
    }

    /// Returns the hash that a login of this user is compared with.
    pub fn password(&self, name: &str) -> Result<&[u8], AuthError> {
        require(self.is_enabled, AuthError::NotEnabled)?;
        let user = self.users.get(name).ok_or(AuthError::LoginFailed)?;
        user.password.as_deref().ok_or(AuthError::NoPassword)
    }

    /// Checks a change of users or roles by etcd's rules. Returns false if it is allowed and changes nothing.
    pub fn check(&self, change: &Change) -> Result<bool, AuthError> {
        let keeps_root =
            |hits_root: bool| require(!(self.is_enabled && hits_root), AuthError::InvalidChange);
        let has_room = |bytes: usize| {
            require(
                self.size_bytes + ITEM_BYTES + bytes <= AUTH_BYTES_MAX,
                AuthError::TooMany,
            )
        };
        match change {
            Change::Enable => {
                let root = self.users.get(ROOT).ok_or(AuthError::NoRootUser)?;
                require(root.roles.contains(ROOT), AuthError::NoRootRole)?;
                return Ok(!self.is_enabled);
            }
            Change::Disable => return Ok(self.is_enabled),
            Change::AddUser { user, .. } => {
                require(!user.is_empty(), AuthError::UserEmpty)?;
                require(!self.users.contains_key(user), AuthError::UserExists)?;
                require(user.len() <= AUTH_NAME_BYTES_MAX, AuthError::InvalidChange)?;
                has_room(user.len())?;
            }
            Change::DeleteUser { user } => {
                keeps_root(user == ROOT)?;
                self.user(user)?;
            }
            Change::SetPassword { user, .. } => {
                self.user(user)?;
            }
            Change::GrantRole { user, role } => {
                if self.user(user)?.roles.contains(role) {
                    return Ok(false);
                }
                require(
                    role == ROOT || self.roles.contains_key(role),
                    AuthError::RoleNotFound,
                )?;
                has_room(user.len() + role.len())?;
            }
            Change::RevokeRole { user, role } => {
                keeps_root(user == ROOT && role == ROOT)?;
                require(
                    self.user(user)?.roles.contains(role),
                    AuthError::RoleNotGranted,
                )?;
            }
            Change::AddRole { role } => {
                require(!role.is_empty(), AuthError::RoleEmpty)?;
                require(!self.roles.contains_key(role), AuthError::RoleExists)?;
                require(role.len() <= AUTH_NAME_BYTES_MAX, AuthError::InvalidChange)?;
                has_room(role.len())?;
            }
            Change::DeleteRole { role } => {
                keeps_root(role == ROOT)?;
                self.role(role)?;
            }
            Change::Grant { role, permission } => {
                require(permission.names_keys(), AuthError::InvalidChange)?;
                let found = self.role(role)?;
                if found.find(&permission.key, &permission.range_end).is_err() {
                    require(
                        found.permissions().len() < AUTH_ROLE_PERMISSIONS_MAX,
                        AuthError::TooMany,
                    )?;
                    has_room(role.len() + permission.size_bytes())?;
                }
            }
            Change::Revoke {
                role,
                key,
                range_end,
            } => {
                require(
                    self.role(role)?.find(key, range_end).is_ok(),
                    AuthError::PermissionNotGranted,
                )?;
            }
            Change::Login { user, revision, .. } => {
                self.password(user)?;
                // The password may have changed while it was compared.
                require(self.user(user)?.since <= *revision, AuthError::LoginFailed)?;
            }
            Change::Revision(_)
            | Change::SetQuota(_)
            | Change::RemoveQuota { .. }
            | Change::QuotaRevision(_) => return Err(AuthError::InvalidChange),
        }
        Ok(true)
    }

    /// Applies a change. One that names a missing user or role only moves the revision.
    pub fn apply(&mut self, change: &Change) {
        let next = self.revision.saturating_add(1);
        (self.revision, self.rights_revision) = match change {
            Change::Enable | Change::Login { .. } => (self.revision, self.rights_revision),
            Change::Revision(revision) => (*revision, *revision),
            Change::QuotaRevision(revision) => (*revision, self.rights_revision),
            Change::SetQuota(_) | Change::RemoveQuota { .. } => (next, self.rights_revision),
            _ => (next, next),
        };
        self.stamp = Arc::new(());
        let since = self.revision;
        match change {
            Change::Enable => self.is_enabled = true,
            Change::Disable => self.is_enabled = false,
            Change::AddUser { user, password } => {
                self.delete_user(user);
                self.size_bytes += item_bytes(user, 0);
                self.users.insert(
                    user.clone(),
                    User {
                        password: password.clone(),
                        roles: BTreeSet::new(),
                        role_set: RoleSet::default(),
                        since,
                    },
                );
            }
            Change::DeleteUser { user } => self.delete_user(user),
            Change::SetPassword { user, password } => {
                if let Some(user) = self.users.get_mut(user) {
                    user.password = user.password.as_ref().map(|_| password.clone());
                    user.since = since;
                }
            }
            Change::GrantRole { user, role } => {
                if self
                    .users
                    .get_mut(user)
                    .is_some_and(|user| user.grant(role))
                {
                    self.size_bytes += item_bytes(user, role.len());
                }
            }
            Change::RevokeRole { user, role } => {
                if self
                    .users
                    .get_mut(user)
                    .is_some_and(|user| user.revoke(role))
                {
                    self.size_bytes -= item_bytes(user, role.len());
                }
            }
            Change::AddRole { role } => {
                self.size_bytes += item_bytes(role, 0);
                self.roles.insert(role.clone(), Role::default());
            }
            Change::DeleteRole { role } => self.delete_role(role),
            Change::Grant { role, permission } => {
                if self
                    .roles
                    .get_mut(role)
                    .is_some_and(|role| role.grant(permission))
                {
                    self.size_bytes += item_bytes(role, permission.size_bytes());
                }
            }
            Change::Revoke {
                role,
                key,
                range_end,
            } => {
                if let Some(gone) = self
                    .roles
                    .get_mut(role)
                    .and_then(|role| role.revoke(key, range_end))
                {
                    self.size_bytes -= item_bytes(role, gone.size_bytes());
                }
            }
            Change::SetQuota(change) => self.quotas.set(change),
            Change::RemoveQuota { prefix } => self.quotas.remove(prefix),
            Change::Login { .. } | Change::Revision(_) | Change::QuotaRevision(_) => {}
        }
    }

    fn delete_user(&mut self, name: &str) {
        if let Some(user) = self.users.remove(name) {
            let roles = user.roles.iter().map(|role| item_bytes(name, role.len()));
            self.size_bytes -= item_bytes(name, roles.sum());
        }
    }

    fn delete_role(&mut self, name: &str) {
        if let Some(role) = self.roles.remove(name) {
            let sizes = role
                .permissions()
                .iter()
                .map(|gone| item_bytes(name, gone.size_bytes()));
            self.size_bytes -= item_bytes(name, sizes.sum());
        }
        for (holder, user) in &mut self.users {
            if user.revoke(name) {
                self.size_bytes -= item_bytes(holder, name.len());
            }
        }
    }

    /// Returns a hash of the users, roles and quotas. Members compare it, so it must never change for the same table.
    ///
    /// Revisions and the order of permissions are left out: after a checkpoint of a released version, which could apply a
    /// change twice, they may differ between healthy members.
    #[must_use]
    pub fn digest(&self) -> u64 {
        let changes = self.changes().into_iter();
        changes
            .filter(|change| !matches!(change, Change::Revision(_) | Change::QuotaRevision(_)))
            .map(|change| xxhash_rust::xxh3::xxh3_64(&change.encode()))
            .fold(0, u64::wrapping_add)
    }

    /// Returns the changes that make this table of a new one. A table that never changed has none, so that its
    /// checkpoints are the same in all releases.
    #[must_use]
    pub fn changes(&self) -> Vec<Change> {
        let mut changes = Vec::new();
        if *self == AuthTable::default() {
            return changes;
        }
        for (name, role) in &self.roles {
            changes.push(Change::AddRole { role: name.clone() });
            changes.extend(role.permissions().iter().map(|permission| Change::Grant {
                role: name.clone(),
                permission: permission.clone(),
            }));
        }
        for (name, user) in &self.users {
            changes.push(Change::Revision(user.since - 1));
            changes.push(Change::AddUser {
                user: name.clone(),
                password: user.password.clone(),
            });
            changes.extend(user.roles.iter().map(|role| Change::GrantRole {
                user: name.clone(),
                role: role.clone(),
            }));
        }
        changes.extend(self.is_enabled.then_some(Change::Enable));
        let quotas = self.quotas.all().iter();
        changes.extend(quotas.map(|quota| Change::SetQuota(Box::new(quota.to_change()))));
        changes.push(Change::Revision(self.rights_revision));
        if self.revision != self.rights_revision {
            changes.push(Change::QuotaRevision(self.revision));
        }
        changes
    }

    /// Returns the same users and roles at the same revision, without the quotas.
    #[must_use]
    pub fn without_quotas(&self) -> AuthTable {
        AuthTable {
            rights_revision: self.revision,
            quotas: Quotas::default(),
            ..self.clone()
        }
    }
}

/// Size of an item of a user or a role. The owner's name counts each time, because each row of a checkpoint repeats it.
fn item_bytes(owner: &str, own_bytes: usize) -> usize {
    ITEM_BYTES + owner.len() + own_bytes
}

fn require(holds: bool, error: AuthError) -> Result<(), AuthError> {
    if holds { Ok(()) } else { Err(error) }
}
