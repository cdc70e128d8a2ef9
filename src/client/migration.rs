//! States of a member with `--migrate-from` before any migration. Members report them, and commands recognise them.

use kontiki_engine::keyspace::revision::FIRST_MAIN;
use kontiki_etcd::api::status::{Code, Status};

/// Reason why such a member rejects clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unstarted {
    /// The cluster waits for `kontiki migrate start`. Older versions report this for both states.
    Empty,
    /// The cluster has taken writes of its own, so no migration can begin.
    OwnData,
}

impl Unstarted {
    #[must_use]
    pub fn at(revision: i64) -> Unstarted {
        if revision > FIRST_MAIN {
            Unstarted::OwnData
        } else {
            Unstarted::Empty
        }
    }

    /// Returns the text of the error. Commands compare it, so it must not change.
    #[must_use]
    pub fn message(self) -> &'static str {
        match self {
            Unstarted::Empty => {
                "kontiki: this member has --migrate-from, but no migration has begun: run `kontiki migrate start`"
            }
            Unstarted::OwnData => {
                "kontiki: this member has --migrate-from, but its cluster has data of its own, as after a restore, \
                so no migration can begin: remove the flag, and restart this member"
            }
        }
    }
}

impl From<Unstarted> for Status {
    fn from(state: Unstarted) -> Status {
        Status::new(Code::Unavailable, state.message().into())
    }
}
