//! Changes of users, roles and quotas. Their archive is the same in the log, in checkpoints and in forwards.

use rkyv::rancor::Failure;
use rkyv::{Archive, Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::Permission;
use crate::frame;
use crate::keyspace::quota::QuotaChange;

/// Hash of a token. The log holds only this, so its reader cannot use the token.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TokenDigest([u8; 16]);

impl TokenDigest {
    #[must_use]
    pub fn of(token: &[u8]) -> TokenDigest {
        TokenDigest(
            *Sha256::digest(token)
                .first_chunk()
                .expect("SHA-256 has 32 bytes"),
        )
    }
}

/// One change. Passwords are hashes. New variants go to the end, and must not be larger than the largest.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum Change {
    Enable,
    Disable,
    AddUser {
        user: String,
        password: Option<Vec<u8>>,
    },
    DeleteUser {
        user: String,
    },
    SetPassword {
        user: String,
        password: Vec<u8>,
    },
    GrantRole {
        user: String,
        role: String,
    },
    RevokeRole {
        user: String,
        role: String,
    },
    AddRole {
        role: String,
    },
    DeleteRole {
        role: String,
    },
    Grant {
        role: String,
        permission: Permission,
    },
    Revoke {
        role: String,
        key: Vec<u8>,
        range_end: Vec<u8>,
    },
    /// A user gets a simple token, for the password that was valid at `revision`.
    Login {
        user: String,
        token: TokenDigest,
        revision: u64,
    },
    /// Sets the revision. Only checkpoints hold it.
    Revision(u64),
    SetQuota(Box<QuotaChange>),
    RemoveQuota {
        prefix: String,
    },
    /// Sets the revision as a change of quotas does, which ends no token. Only checkpoints hold it.
    QuotaRevision(u64),
}

const _: () = assert!(size_of::<ArchivedChange>() == 33);

impl Change {
    /// Returns whether this needs [`Feature::Quotas`](crate::base::Feature::Quotas).
    #[must_use]
    pub fn is_of_quotas(&self) -> bool {
        matches!(
            self,
            Change::SetQuota(_) | Change::RemoveQuota { .. } | Change::QuotaRevision(_)
        )
    }

    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let archive = rkyv::to_bytes::<Failure>(self);
        archive
            .expect("a request is smaller than an archive can be")
            .into_vec()
    }

    /// Returns `None` for bytes that are no change.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Change> {
        rkyv::deserialize::<Change, Failure>(frame::access::<Change>(bytes).ok()?).ok()
    }
}
