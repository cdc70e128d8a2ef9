//! Cache of each user's permissions, merged over its roles, so that a check is one lookup.
//!
//! A user's permissions are merged in slices, at its first request after a change of users or roles. The cache is not
//! replicated, and no result of a check depends on it.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use super::intervals::Intervals;
use super::{Access, AuthTable, ITEM_BYTES, ROOT, User};
use crate::base::limits::AUTH_MERGED_BYTES_MAX;
use crate::keyspace::steps::Steps;

/// Steps to find a role, or to add a permission to one set of intervals.
const MERGE_STEPS: usize = 2;
/// Counted size of a user in the cache, beside its permissions.
const USER_BYTES: usize = 2_048;

/// Merged permissions of the users with recent requests.
#[derive(Debug, Default)]
pub struct MergedPermissions {
    users: BTreeMap<Arc<str>, Merged>,
    size_bytes: usize,
}

/// Permissions of one user.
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
    pub fn prepare(&mut self, table: &AuthTable, name: &Arc<str>, steps: &mut Steps) -> bool {
        let user = table.users.get(&**name);
        let user = user.filter(|user| !user.roles.contains(ROOT));
        user.is_none_or(|user| self.of(table, name, user, steps).is_some())
    }

    /// Returns the permissions of a user. `None` if the slice ends before they are merged.
    pub(super) fn of(
        &mut self,
        table: &AuthTable,
        name: &Arc<str>,
        user: &User,
        steps: &mut Steps,
    ) -> Option<&Merged> {
        let is_current = |merged: &Merged| Arc::ptr_eq(&merged.stamp, &table.stamp);
        let is_complete = |merged: &Merged| is_current(merged) && merged.next.is_none();
        if !self.users.get(name).is_some_and(is_complete) {
            let found = self.users.remove(name);
            self.size_bytes -= found.as_ref().map_or(0, |merged| merged.size_bytes);
            let mut merged = found.filter(is_current).unwrap_or_else(|| Merged {
                stamp: Arc::clone(&table.stamp),
                next: Some((String::new(), 0)),
                readable: Intervals::default(),
                writable: Intervals::default(),
                size_bytes: USER_BYTES + name.len(),
            });
            merged.run(table, user, steps);
            self.size_bytes += merged.size_bytes;
            while self.size_bytes > AUTH_MERGED_BYTES_MAX
                && let Some((_, evicted)) = self.users.pop_first()
            {
                self.size_bytes -= evicted.size_bytes;
            }
            self.users.insert(Arc::clone(name), merged);
        }
        self.users.get(name).filter(|merged| merged.next.is_none())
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
    use super::super::Change;
    use super::*;

    /// Goal: the cache stays within its limit however many users send requests.
    #[test]
    fn size_is_bounded() {
        let mut table = AuthTable::default();
        let count = 2 * AUTH_MERGED_BYTES_MAX / USER_BYTES;
        for user in (0..count).map(|number| number.to_string()) {
            let password = None;
            table.apply(&Change::AddUser { user, password });
        }
        let mut cache = MergedPermissions::default();
        for name in table.users.keys() {
            assert!(cache.prepare(&table, &name.as_str().into(), &mut Steps::new(1)));
        }
        let sizes = cache.users.values().map(|merged| merged.size_bytes);
        assert_eq!(cache.size_bytes, sizes.sum());
        assert!(cache.size_bytes <= AUTH_MERGED_BYTES_MAX);
    }
}
