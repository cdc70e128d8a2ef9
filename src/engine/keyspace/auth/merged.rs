//! Cache of permissions, merged over the roles of a user, so that a check is one lookup. Users with equal roles share them.
//!
//! They are merged in slices, at the first request after a change of users or roles. The cache is not replicated, and no
//! result of a check depends on it.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use sha2::{Digest, Sha256};

use super::intervals::Intervals;
use super::{Access, AuthTable, ITEM_BYTES, ROOT, User};
use crate::base::limits::AUTH_MERGED_BYTES_MAX;
use crate::keyspace::steps::Steps;

/// Steps to find a role, or to add a permission to one set of intervals.
const MERGE_STEPS: usize = 2;
/// Counted size of a set of roles in the cache, beside its permissions.
const SET_BYTES: usize = 2_048;

/// Identity of a set of roles, with a constant size: the XOR of the SHA-256 of their names. A collision needs hundreds
/// of chosen names. Only root names and grants roles, and it needs no collision to grant a permission.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RoleSet([u8; 32]);

impl RoleSet {
    /// Adds a role that the set lacks, or removes one that it has.
    pub(super) fn toggle(&mut self, role: &str) {
        for (byte, other) in self.0.iter_mut().zip(Sha256::digest(role)) {
            *byte ^= other;
        }
    }
}

/// Merged permissions of the sets of roles with recent requests.
#[derive(Debug, Default)]
pub struct MergedPermissions {
    sets: BTreeMap<RoleSet, Merged>,
    size_bytes: usize,
}

/// Permissions of one set of roles.
#[derive(Debug)]
pub(super) struct Merged {
    /// [`AuthTable::stamp`] of the table that they come from.
    stamp: Arc<()>,
    /// Name of a role, and the place of its next permission to merge. `None` when all are merged.
    next: Option<(String, usize)>,
    pub(super) readable: Intervals,
    pub(super) writable: Intervals,
    size_bytes: usize,
}

impl MergedPermissions {
    /// Merges the permissions of a user for the rest of the slice. Returns whether a check needs no further merging.
    pub fn prepare(&mut self, table: &AuthTable, name: &str, steps: &mut Steps) -> bool {
        let user = table.users.get(name);
        let user = user.filter(|user| !user.roles.contains(ROOT));
        user.is_none_or(|user| self.of(table, user, steps).is_some())
    }

    /// Returns the permissions of a user. `None` if the slice ends before they are merged.
    pub(super) fn of(
        &mut self,
        table: &AuthTable,
        user: &User,
        steps: &mut Steps,
    ) -> Option<&Merged> {
        let is_current = |merged: &Merged| Arc::ptr_eq(&merged.stamp, &table.stamp);
        let is_complete = |merged: &Merged| is_current(merged) && merged.next.is_none();
        let set = &user.role_set;
        if !self.sets.get(set).is_some_and(is_complete) {
            let found = self.sets.remove(set);
            self.size_bytes -= found.as_ref().map_or(0, |merged| merged.size_bytes);
            let mut merged = found.filter(is_current).unwrap_or_else(|| Merged {
                stamp: Arc::clone(&table.stamp),
                next: Some((String::new(), 0)),
                readable: Intervals::default(),
                writable: Intervals::default(),
                size_bytes: SET_BYTES,
            });
            merged.run(table, user, steps);
            self.size_bytes += merged.size_bytes;
            while self.size_bytes > AUTH_MERGED_BYTES_MAX
                && let Some((_, evicted)) = self.sets.pop_first()
            {
                self.size_bytes -= evicted.size_bytes;
            }
            self.sets.insert(*set, merged);
        }
        self.sets.get(set).filter(|merged| merged.next.is_none())
    }
}

impl Merged {
    fn run(&mut self, table: &AuthTable, user: &User, steps: &mut Steps) {
        let Some((first, mut place)) = self.next.take() else {
            return;
        };
        let rest = (Bound::Included(first.as_str()), Bound::Unbounded);
        for name in user.roles.range::<str, _>(rest) {
            let role = table.roles.get(name);
            let permissions = role.map_or(&[][..], |role| role.permissions());
            loop {
                if !steps.take_many(MERGE_STEPS) {
                    self.next = Some((name.clone(), place));
                    return;
                }
                let Some(permission) = permissions.get(place) else {
                    break;
                };
                place += 1;
                let sets = [
                    (Access::Read, &mut self.readable),
                    (Access::Write, &mut self.writable),
                ];
                for (single, intervals) in sets {
                    if permission.access.includes(single) {
                        let absorbed = intervals.add(&permission.key, &permission.range_end);
                        let size_bytes = permission.key.len() + permission.size_bytes();
                        steps.take_many(MERGE_STEPS + absorbed + Steps::of_bytes(size_bytes));
                        self.size_bytes += ITEM_BYTES + size_bytes;
                    }
                }
            }
            place = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Change, Permission};
    use super::*;

    fn add_user(table: &mut AuthTable, user: &str, roles: &[&str]) {
        table.apply(&Change::AddUser {
            user: user.into(),
            password: None,
        });
        for role in roles {
            let (user, role) = (user.into(), (*role).into());
            table.apply(&Change::GrantRole { user, role });
        }
    }

    /// Goal: the cache stays within its limit however many users send requests.
    #[test]
    fn size_is_bounded() {
        let mut table = AuthTable::default();
        let count = 2 * AUTH_MERGED_BYTES_MAX / SET_BYTES;
        for user in (0..count).map(|number| number.to_string()) {
            add_user(&mut table, &user, &[&user]);
        }
        let mut cache = MergedPermissions::default();
        for name in table.users.keys() {
            assert!(cache.prepare(&table, name, &mut Steps::new(1)));
        }
        let sizes = cache.sets.values().map(|merged| merged.size_bytes);
        assert_eq!(cache.size_bytes, sizes.sum());
        assert!(cache.size_bytes <= AUTH_MERGED_BYTES_MAX);
    }

    /// Goal: users share permissions exactly if they have equal roles, however they got them.
    #[test]
    fn equal_roles_share_permissions() {
        let mut table = AuthTable::default();
        add_user(&mut table, "0", &["a", "b"]);
        add_user(&mut table, "1", &["b", "a", "a"]);
        add_user(&mut table, "2", &["a", "b", "deleted", "revoked"]);
        add_user(&mut table, "3", &["a"]);
        add_user(&mut table, "4", &["ab"]);
        add_user(&mut table, "5", &["deleted"]);
        add_user(&mut table, "6", &[]);
        for user in ["0", "2"].map(String::from) {
            let role = "revoked".into();
            table.apply(&Change::RevokeRole { user, role });
        }
        let role = "deleted".into();
        table.apply(&Change::DeleteRole { role });
        for one in table.users.values() {
            for other in table.users.values() {
                assert_eq!(one.role_set == other.role_set, one.roles == other.roles);
            }
        }
    }

    /// Goal: users of one large role merge it once. Each once had a copy, and they evicted each other at every request.
    #[test]
    fn users_of_one_role_evicted_each_other() {
        let (mut table, role) = (AuthTable::default(), String::from("large"));
        table.apply(&Change::AddRole { role: role.clone() });
        for number in 0..1_000 {
            let permission = Permission {
                access: Access::ReadWrite,
                key: format!("{number:04}/").into(),
                range_end: format!("{number:04}0").into(),
            };
            let role = role.clone();
            table.apply(&Change::Grant { role, permission });
        }
        (0..100).for_each(|user| add_user(&mut table, &user.to_string(), &[&role]));
        let mut cache = MergedPermissions::default();
        let users = table.users.keys().cycle().take(200);
        let merges = users.filter(|name| {
            let mut steps = Steps::new(usize::MAX);
            assert!(cache.prepare(&table, name, &mut steps));
            steps.left() < usize::MAX
        });
        assert_eq!(merges.count(), 1);
    }
}
