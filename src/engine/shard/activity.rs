//! The request that a shard is working on, for the watchdog of its core.
//!
//! The shard only writes it, so its behaviour does not depend on it. Must never hold a key, a value or a name.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::event::{LeaseRequest, WriteRequest};
use crate::base::Index;

/// Declares the kinds of work, each with its description.
macro_rules! kinds {
    ($($name:ident = $text:literal,)+) => {
        /// Kind of work.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Kind {
            $($name,)+
        }

        const KINDS: &[(Kind, &str)] = &[$((Kind::$name, $text),)+];
    };
}

kinds! {
    Put = "a Put request",
    DeleteRange = "a DeleteRange request",
    Txn = "a Txn request",
    Compact = "a Compact request",
    Alarm = "an Alarm request",
    LeaseGrant = "a LeaseGrant request",
    LeaseRevoke = "a LeaseRevoke request",
    LeaseKeepAlive = "a LeaseKeepAlive request",
    LeaseTimeToLive = "a LeaseTimeToLive request",
    Membership = "a membership request",
    Auth = "an Auth request",
    Downgrade = "a Downgrade request",
    CatchUp = "a request of another shard",
    V2 = "a write of the v2 API",
    Migrate = "a step of a migration",
    Read = "a read request",
    Entries = "the apply of log entries",
}

/// Work that a turn has left unfinished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Job {
    /// Write that follows the entry with this index.
    Write(Kind, Index),
    /// Apply of the entry after this index.
    Apply(Index),
    Read,
    Checkpoint,
    Reclaim,
}

/// Work in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Work {
    pub kind: Kind,
    /// Size in memory; zero if it is small or unknown.
    pub size_bytes: u64,
}

impl Work {
    pub(crate) fn of_write(write: &WriteRequest) -> Work {
        let kind = match write {
            WriteRequest::Put(_) => Kind::Put,
            WriteRequest::DeleteRange(_) => Kind::DeleteRange,
            WriteRequest::Txn(_) => Kind::Txn,
            WriteRequest::Compact { .. } => Kind::Compact,
            WriteRequest::Alarm(_) => Kind::Alarm,
            WriteRequest::Lease(LeaseRequest::Grant { .. }) => Kind::LeaseGrant,
            WriteRequest::Lease(LeaseRequest::Revoke(_)) => Kind::LeaseRevoke,
            WriteRequest::Lease(LeaseRequest::KeepAlive(_)) => Kind::LeaseKeepAlive,
            WriteRequest::Lease(LeaseRequest::TimeToLive { .. }) => Kind::LeaseTimeToLive,
            WriteRequest::Membership(_) => Kind::Membership,
            WriteRequest::Auth(_) => Kind::Auth,
            WriteRequest::Downgrade(_) => Kind::Downgrade,
            WriteRequest::CatchUp(_) => Kind::CatchUp,
            WriteRequest::V2(_) => Kind::V2,
            WriteRequest::Migrate(_) => Kind::Migrate,
        };
        let size_bytes = super::size::request_bytes(write);
        Work { kind, size_bytes }
    }
}

impl From<Kind> for Work {
    fn from(kind: Kind) -> Work {
        Work {
            kind,
            size_bytes: 0,
        }
    }
}

impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(KINDS[self.kind as usize].1)?;
        match self.size_bytes {
            0 => Ok(()),
            size_bytes => write!(f, " of {size_bytes} bytes"),
        }
    }
}

/// Cell with the work in progress, which other threads can read. The low byte is the kind plus one, or zero for none.
#[derive(Clone, Debug, Default)]
pub struct Activity(Arc<AtomicU64>);

impl Activity {
    pub fn begin(&self, work: Work) {
        let word = work.size_bytes << 8 | (work.kind as u64 + 1);
        self.0.store(word, Ordering::Relaxed);
    }

    pub fn end(&self) {
        self.0.store(0, Ordering::Relaxed);
    }

    #[must_use]
    pub fn work(&self) -> Option<Work> {
        let word = self.0.load(Ordering::Relaxed);
        let (kind, _) = KINDS[usize::from(word as u8).checked_sub(1)?];
        let size_bytes = word >> 8;
        Some(Work { kind, size_bytes })
    }
}
