//! The one decision whether a caller may make a request: [`Checker::check`].

use std::collections::BTreeSet;
use std::sync::Arc;

use super::intervals::{End, Intervals};
use super::{Access, AuthError, AuthTable, MergedPermissions, ROOT, User, require};
use crate::base::LeaseId;
use crate::base::limits::AUTH_LEASE_LOOKUPS_MAX;
use crate::keyspace::Keyspace;
use crate::keyspace::revision::View;
use crate::keyspace::steps::Steps;
use crate::keyspace::v2;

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
    /// Use of a path of the v2 API. A permission for the keys below the path meets it. If a view is given in which the
    /// path is no directory, so does a permission for the path as a key.
    Path(Access, &'a [u8], Option<View>),
}

impl AuthTable {
    /// Decides [`Need::Root`] outside a shard. Every caller passes while authentication is off.
    pub fn check_root(&self, caller: Option<&Principal>) -> Result<(), AuthError> {
        if !self.is_enabled {
            return Ok(());
        }
        let user = self.user_of(caller.ok_or(AuthError::UserEmpty)?, Need::Root)?;
        let is_root = user.is_some_and(|user| user.roles.contains(ROOT));
        require(is_root, AuthError::Denied)
    }

    /// Returns the caller's user, if it exists. Fails if the caller's token is too old for the need.
    fn user_of(&self, caller: &Principal, need: Need<'_>) -> Result<Option<&User>, AuthError> {
        let user = self.users.get(&*caller.name);
        let has_password_of = |revision| user.is_some_and(|user| user.since <= revision);
        match caller.proof {
            Proof::Certificate => {}
            Proof::SimpleToken(revision) => {
                require(has_password_of(revision), AuthError::InvalidToken)?
            }
            Proof::SignedToken(revision) => {
                // A client that manages users goes on with its token, as in etcd. So does a stream of renewals.
                let is_old = matches!(need, Need::Keys(..)) && revision < self.rights_revision;
                require(has_password_of(revision) && !is_old, AuthError::OldRevision)?;
            }
        }
        Ok(user)
    }
}

/// Permission check of one request, while authentication is on.
pub struct Checker<'a> {
    table: &'a AuthTable,
    caller: Option<&'a Principal>,
    keyspace: &'a Keyspace,
    merged: &'a mut MergedPermissions,
    /// Leases that needed several lookups and are permitted, each with the kind of use.
    permitted_leases: BTreeSet<(LeaseId, Access)>,
    /// Lookups beyond the first of each need.
    further_lookups: usize,
    needs: usize,
}

impl<'a> Checker<'a> {
    pub fn new(
        table: &'a AuthTable,
        caller: Option<&'a Principal>,
        keyspace: &'a Keyspace,
        merged: &'a mut MergedPermissions,
    ) -> Checker<'a> {
        Checker {
            table,
            caller,
            keyspace,
            merged,
            permitted_leases: BTreeSet::new(),
            further_lookups: 0,
            needs: 0,
        }
    }

    /// Returns the steps that the checks have taken so far.
    pub fn steps(&self) -> usize {
        self.needs + self.further_lookups
    }

    /// Decides whether the caller meets a need.
    pub fn check(&mut self, need: Need<'_>) -> Result<(), AuthError> {
        if let Need::Path(access, path, view) = need {
            return self.check_path(access, path, view);
        }
        self.needs += 1;
        let caller = self.caller.ok_or(AuthError::UserEmpty)?;
        let user = self.table.user_of(caller, need)?;
        let uses_keys = matches!(need, Need::Keys(..) | Need::Lease(..));
        let user = match (user, need) {
            (Some(user), _) => user,
            (None, Need::AnyUser) => return Ok(()),
            (None, _) if uses_keys => return Err(AuthError::Denied),
            (None, _) => return Err(AuthError::UserNotFound),
        };
        let is_allowed = user.roles.contains(ROOT)
            || match need {
                Need::AnyUser => true,
                Need::Root | Need::Path(..) => false,
                Need::IsUser(name) => *caller.name == *name,
                Need::HasRole(role) => user.roles.contains(role),
                Need::Keys(access, key, range_end) => {
                    let next = |end| (range_end == [0] || end < range_end).then_some(end);
                    let sets = permitted(self.merged, self.table, user, access);
                    covers(sets, key, next, &mut 0)
                }
                Need::Lease(access, lease) => self.covers_lease(user, access, lease)?,
            };
        require(is_allowed, AuthError::Denied)
    }

    fn check_path(
        &mut self,
        access: Access,
        path: &[u8],
        view: Option<View>,
    ) -> Result<(), AuthError> {
        let [begin, end] = v2::descendants(path);
        let node = view.map(|view| self.keyspace.v2().root(view).find(path));
        match self.check(Need::Keys(access, &begin, &end)) {
            Err(_) if node.is_some_and(|node| !node.is_ok_and(|node| node.item.is_directory())) => {
                self.check(Need::Keys(access, path, &[]))
            }
            verdict => verdict,
        }
    }

    fn covers_lease(
        &mut self,
        user: &User,
        access: Access,
        lease: LeaseId,
    ) -> Result<bool, AuthError> {
        if self.permitted_leases.contains(&(lease, access)) {
            return Ok(true);
        }
        // Before the lookups, so that a request with a single lease is never rejected for their number.
        let before = self.further_lookups;
        require(before <= AUTH_LEASE_LOOKUPS_MAX, AuthError::TooManyLookups)?;
        let next = |from| self.keyspace.lease_key_from(lease, from);
        let Some(first) = next(&[]) else {
            return Ok(true);
        };
        let sets = permitted(self.merged, self.table, user, access);
        let is_covered = covers(sets, first, next, &mut self.further_lookups);
        if is_covered && self.further_lookups > before {
            self.permitted_leases.insert((lease, access));
        }
        Ok(is_covered)
    }
}

/// Returns the permitted keys of a user for each kind of use in `access`. Merges them at once if
/// [`MergedPermissions::prepare`] has not.
fn permitted<'a>(
    merged: &'a mut MergedPermissions,
    table: &AuthTable,
    user: &User,
    access: Access,
) -> impl Iterator<Item = &'a Intervals> + use<'a> {
    let merged = merged.of(table, user, &mut Steps::new(usize::MAX));
    let merged = merged.expect("a slice without a limit completes the merge");
    let sets = [
        (Access::Read, &merged.readable),
        (Access::Write, &merged.writable),
    ];
    let sets = sets.into_iter();
    sets.filter_map(move |(single, set)| access.includes(single).then_some(set))
}

/// Returns whether each of `sets` contains a set of keys. `next` returns the first of these keys at or after its
/// argument. So a range needs one or two lookups, and the keys of a lease need one for each interval that they lie in.
fn covers<'a>(
    mut sets: impl Iterator<Item = &'a Intervals>,
    first: &'a [u8],
    next: impl Fn(&'a [u8]) -> Option<&'a [u8]>,
    further_lookups: &mut usize,
) -> bool {
    sets.all(|set| {
        let mut end = set.end_of(first);
        while let Some(End::Before(before)) = end
            && let Some(key) = next(before)
        {
            *further_lookups += 1;
            end = set.end_of(key);
        }
        end.is_some()
    })
}
