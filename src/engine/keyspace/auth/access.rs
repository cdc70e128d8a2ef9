//! The one decision whether a caller may make a request: [`AuthTable::authorize`].

use std::sync::Arc;

use super::role::End;
use super::{Access, AuthError, AuthTable, ROOT, User, require};
use crate::base::LeaseId;
use crate::keyspace::Keyspace;

/// Authenticated user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Principal {
    pub name: Arc<str>,
    pub proof: Proof,
}

/// Source of a [`Principal`]. A token has the revision of users and roles at its login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof {
    Certificate,
    SimpleToken(u64),
    SignedToken(u64),
}

/// One thing that a request asks of its caller. The role root meets all of them.
#[derive(Clone, Copy, Debug)]
pub enum Need<'a> {
    AnyUser,
    Root,
    IsUser(&'a str),
    HasRole(&'a str),
    /// Use of keys, given as key and range end.
    Keys(Access, &'a [u8], &'a [u8]),
    /// Use of all keys of a lease.
    Lease(Access, LeaseId),
}

impl AuthTable {
    /// Decides whether a caller meets a need, while authentication is on.
    pub fn authorize(
        &self,
        caller: Option<&Principal>,
        need: Need<'_>,
        keyspace: &Keyspace,
    ) -> Result<(), AuthError> {
        let caller = caller.ok_or(AuthError::UserEmpty)?;
        let user = self.users.get(&*caller.name);
        let has_password_of = |revision| user.is_some_and(|user| user.since <= revision);
        let uses_keys = matches!(need, Need::Keys(..) | Need::Lease(..));
        match caller.proof {
            Proof::Certificate => {}
            Proof::SimpleToken(revision) => {
                require(has_password_of(revision), AuthError::InvalidToken)?
            }
            Proof::SignedToken(revision) => {
                // A client that manages users goes on with its token, as in etcd. So does a stream of renewals.
                let is_old = matches!(need, Need::Keys(..)) && revision < self.revision;
                require(has_password_of(revision) && !is_old, AuthError::OldRevision)?;
            }
        }
        let user = match (user, need) {
            (Some(user), _) => user,
            (None, Need::AnyUser) => return Ok(()),
            (None, _) if uses_keys => return Err(AuthError::Denied),
            (None, _) => return Err(AuthError::UserNotFound),
        };
        let is_allowed = user.roles.contains(ROOT)
            || match need {
                Need::AnyUser => true,
                Need::Root => false,
                Need::IsUser(name) => *caller.name == *name,
                Need::HasRole(role) => user.roles.contains(role),
                Need::Keys(access, key, range_end) => self.covers(user, access, key, |end| {
                    (range_end == [0] || end < range_end).then_some(end)
                }),
                Need::Lease(access, lease) => {
                    let next = |from| keyspace.lease_key_from(lease, from);
                    next(&[]).is_none_or(|first| self.covers(user, access, first, next))
                }
            };
        require(is_allowed, AuthError::Denied)
    }

    /// Returns whether the roles of a user together permit a set of keys. `next` returns the first key of the set at or
    /// behind its argument. So the work grows with the number of permissions, and not with that of the keys.
    fn covers<'a>(
        &'a self,
        user: &User,
        access: Access,
        first: &'a [u8],
        next: impl Fn(&'a [u8]) -> Option<&'a [u8]>,
    ) -> bool {
        let covers_single = |single| {
            let mut wanted = Some(first);
            while let Some(key) = wanted {
                let roles = user.roles.iter().filter_map(|name| self.roles.get(name));
                wanted = match roles.filter_map(|role| role.reach(single, key)).max() {
                    None => return false,
                    Some(End::Open) => None,
                    Some(End::Before(end)) => next(end),
                };
            }
            true
        };
        let singles = [Access::Read, Access::Write].into_iter();
        singles
            .filter(|single| access.includes(*single))
            .all(covers_single)
    }
}
