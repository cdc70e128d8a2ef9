//! A role: its permissions as they were granted.

use rkyv::{Archive, Deserialize, Serialize};

use super::intervals::End;

/// Use of keys. The numbers are etcd's.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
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
        !self.key.is_empty() && End::of(&self.key, &self.range_end).is_after(&self.key)
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.key.len() + self.range_end.len()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    /// Sorted by key, and for one key in the order of the grants.
    permissions: Vec<Permission>,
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
        let place = self.find(&permission.key, &permission.range_end);
        match place {
            Ok(at) => self.permissions[at].access = permission.access,
            Err(at) => self.permissions.insert(at, permission.clone()),
        }
        place.is_err()
    }

    pub(super) fn revoke(&mut self, key: &[u8], range_end: &[u8]) -> Option<Permission> {
        let at = self.find(key, range_end).ok()?;
        Some(self.permissions.remove(at))
    }
}
