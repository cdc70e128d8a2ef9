//! A role: its permissions as they were granted, and merged into intervals for lookups.

use std::sync::OnceLock;

use rkyv::{Archive, Deserialize, Serialize};

/// Use of keys. The numbers are etcd's.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read = 0,
    Write = 1,
    ReadWrite = 2,
}

impl Access {
    #[must_use]
    pub fn from_number(number: i64) -> Option<Access> {
        [Access::Read, Access::Write, Access::ReadWrite]
            .into_iter()
            .find(|access| *access as i64 == number)
    }

    /// Returns whether this includes a single kind of use.
    pub(super) fn includes(self, single: Access) -> bool {
        self == single || self == Access::ReadWrite
    }
}

/// Leave to use some keys. They are named as in a range request.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    pub access: Access,
    pub key: Vec<u8>,
    pub range_end: Vec<u8>,
}

impl Permission {
    pub(super) fn names_keys(&self) -> bool {
        !self.key.is_empty() && self.end().is_behind(&self.key)
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.key.len() + self.range_end.len()
    }

    fn end(&self) -> End {
        match self.range_end.as_slice() {
            [] => End::Before([&self.key[..], &[0]].concat()),
            [0] => End::Open,
            end => End::Before(end.to_vec()),
        }
    }
}

/// End of an interval of keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum End {
    Before(Vec<u8>),
    Open,
}

impl End {
    fn is_behind(&self, key: &[u8]) -> bool {
        match self {
            End::Before(end) => key < end.as_slice(),
            End::Open => true,
        }
    }
}

/// Intervals that do not overlap, in order.
type Intervals = Vec<(Vec<u8>, End)>;

#[derive(Clone, Debug, Default, Eq)]
pub struct Role {
    /// Sorted by key, and for one key in the order of the grants.
    permissions: Vec<Permission>,
    /// Readable and writable keys. Computed at the first use after a change.
    merged: OnceLock<[Intervals; 2]>,
}

impl PartialEq for Role {
    fn eq(&self, other: &Role) -> bool {
        self.permissions == other.permissions
    }
}

impl Role {
    #[must_use]
    pub fn permissions(&self) -> &[Permission] {
        &self.permissions
    }

    /// Returns the place of the permission for exactly these keys, or else the place to insert it.
    pub(super) fn find(&self, key: &[u8], range_end: &[u8]) -> Result<usize, usize> {
        let all = &self.permissions;
        let first = all.partition_point(|one| one.key.as_slice() < key);
        let behind = all.partition_point(|one| one.key.as_slice() <= key);
        (first..behind)
            .find(|at| all[*at].range_end == range_end)
            .ok_or(behind)
    }

    /// Adds a permission, or replaces the one for the same keys. Returns whether it is new.
    pub(super) fn grant(&mut self, permission: &Permission) -> bool {
        self.merged.take();
        let place = self.find(&permission.key, &permission.range_end);
        match place {
            Ok(at) => self.permissions[at].access = permission.access,
            Err(at) => self.permissions.insert(at, permission.clone()),
        }
        place.is_err()
    }

    pub(super) fn revoke(&mut self, key: &[u8], range_end: &[u8]) -> Option<Permission> {
        self.merged.take();
        let at = self.find(key, range_end).ok()?;
        Some(self.permissions.remove(at))
    }

    /// Returns the end of the permitted interval that holds `key`, for a single kind of use.
    pub(super) fn reach(&self, single: Access, key: &[u8]) -> Option<&End> {
        let [readable, writable] = self
            .merged
            .get_or_init(|| [self.merge(Access::Read), self.merge(Access::Write)]);
        let intervals = if single == Access::Read {
            readable
        } else {
            writable
        };
        let behind = intervals.partition_point(|(begin, _)| begin.as_slice() <= key);
        let (_, end) = intervals[..behind].last()?;
        end.is_behind(key).then_some(end)
    }

    fn merge(&self, single: Access) -> Intervals {
        let mut merged = Intervals::new();
        for one in self
            .permissions
            .iter()
            .filter(|one| one.access.includes(single))
        {
            match merged.last_mut() {
                Some((_, end)) if end.is_behind(&one.key) => *end = one.end().max(end.clone()),
                _ => merged.push((one.key.clone(), one.end())),
            }
        }
        merged
    }
}
