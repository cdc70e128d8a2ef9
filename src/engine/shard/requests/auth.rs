//! Callers of requests, and the requests about users and roles.
//!
//! The member that a client reached finds the user of its token. Permissions are checked against the state that the request
//! runs on: the leader's head for a write, the committed state for a read. So a revocation is linearizable too.

use std::cell::RefCell;

use super::needs::{self, Check, Verdict};
use super::origin::Origin;
use super::pending::{Awaits, RequestKey};
use crate::base::Instant;
use crate::base::ShardId;
use crate::base::limits::SHARD_QUEUE_REQUESTS_MAX;
use crate::keyspace::auth::{
    Access, AuthError, AuthTable, Change, Checker, MergedPermissions, Need, Permission, Proof,
    ROOT, TokenDigest,
};
use crate::keyspace::steps::Steps;
use crate::raft::Round;
use crate::shard::Shard;
use crate::shard::cluster::ClusterChange;
use crate::shard::event::{
    AuthQuery, AuthResponse, Caller, LocalRequest, Refusal, Request, Response, WriteRequest,
};
use crate::shard::state::evaluate::Recipient;

/// Request with a token that is unknown to this member, or newer than its users and roles. The member may merely lag.
pub(crate) struct Unidentified {
    pub(crate) key: RequestKey,
    /// Round after which this member knows every login from before the request.
    round: Round,
    caller: Caller,
    request: Request,
}

/// State that permission checks keep between requests.
#[derive(Default)]
pub(crate) struct Checks {
    /// Merged permissions of the committed table, and of the head's.
    merged: [RefCell<MergedPermissions>; 2],
}

impl Shard {
    /// Takes a request of a client of this member, as soon as its user is known.
    pub(in crate::shard) fn identify(
        &mut self,
        origin: Origin,
        deadline: Instant,
        caller: Caller,
        request: Request,
    ) {
        if !matches!(caller, Caller::Token(_)) && !self.is_from_future(&caller) {
            return self.take(origin, deadline, caller, request);
        }
        if self.settings.shard != ShardId::ROOT {
            return self.identify_by_root(origin, deadline, caller, request);
        }
        let known = self.known_caller(caller.clone());
        if known != Caller::BadToken || self.stopping {
            return self.take(origin, deadline, known, request);
        }
        if self.requests.unidentified.len() >= SHARD_QUEUE_REQUESTS_MAX {
            return self.refuse(origin, Refusal::TooManyRequests);
        }
        let key = self.requests.add(origin, deadline, Awaits::Read);
        let round = self.raft.read();
        self.requests.unidentified.push_back(Unidentified {
            key,
            round,
            caller,
            request,
        });
    }

    /// Returns whether [`Shard::identify_waiting`] has a request to take.
    pub(in crate::shard) fn can_identify(&self) -> bool {
        let first = self.requests.unidentified.front();
        first.is_some_and(|first| first.round <= self.requests.reads.confirmed())
    }

    /// Looks a second time for the tokens whose round has ended.
    #[cold]
    pub(in crate::shard) fn identify_waiting(&mut self) {
        while self.can_identify()
            && let Some(waiting) = self.requests.unidentified.pop_front()
        {
            if let Some(pending) = self.requests.pending.remove(waiting.key) {
                let caller = self.known_caller(waiting.caller);
                self.take(pending.origin, pending.deadline, caller, waiting.request);
            }
        }
    }

    /// Returns whether the caller's signed token has a revision that users and roles have not reached here. Such a token
    /// would survive changes of passwords and permissions.
    fn is_from_future(&self, caller: &Caller) -> bool {
        let proof = caller.user().map(|user| user.proof);
        matches!(proof, Some(Proof::SignedToken(revision)) if revision > self.auth().revision())
    }

    /// Returns the caller as far as this member knows its token.
    pub(in crate::shard) fn known_caller(&mut self, caller: Caller) -> Caller {
        match caller {
            Caller::Token(token) => self.caller_of(token),
            _ if self.is_from_future(&caller) => Caller::BadToken,
            _ => caller,
        }
    }

    pub(in crate::shard) fn caller_of(&mut self, token: TokenDigest) -> Caller {
        if !self.state.cluster.auth().is_enabled() {
            return Caller::Anonymous;
        }
        let user = self
            .state
            .cluster
            .tokens
            .use_token(token, self.settings.token_ttl);
        user.map_or(Caller::BadToken, Caller::User)
    }

    /// Decides by `table` whether a caller meets all needs of a request.
    pub(in crate::shard) fn authorize(
        &self,
        table: &AuthTable,
        caller: &Caller,
        steps: &mut Steps,
        needs: impl FnOnce(Check<'_>) -> Verdict,
    ) -> Result<(), Refusal> {
        if self.is_stranger(table, caller) {
            return Ok(needs(&deny)?);
        }
        if !table.is_enabled() || *caller == Caller::Member {
            return Ok(());
        }
        let mut merged = self.merged_permissions(table).borrow_mut();
        let checker = Checker::new(table, caller.user(), &self.state.keyspace, &mut merged);
        let checker = RefCell::new(checker);
        let verdict = needs(&|need| checker.borrow_mut().check(need));
        steps.take_many(checker.borrow().steps());
        Ok(verdict?)
    }

    /// Rejects the write of a stranger at its own member. A forward names only a user, so the leader could not tell.
    pub(in crate::shard) fn admit_write(
        &self,
        origin: &Origin,
        caller: &Caller,
        request: &WriteRequest,
    ) -> Verdict {
        match self.is_stranger(self.auth(), caller) && matches!(origin, Origin::Client(_)) {
            true => needs::of_write(request, &deny),
            false => Ok(()),
        }
    }

    /// Returns whether certificates are optional, and the caller has neither a certificate nor a login that counts.
    fn is_stranger(&self, table: &AuthTable, caller: &Caller) -> bool {
        self.settings.has_optional_certificates
            && caller.needs_login()
            && !(table.is_enabled() && caller.user().is_some())
    }

    /// Decides whether a caller may make a request that this member responds to alone.
    pub(in crate::shard) fn authorize_local(
        &self,
        caller: &Caller,
        request: LocalRequest,
    ) -> Result<(), Refusal> {
        self.authorize(self.auth(), caller, &mut Steps::new(1), |check| {
            needs::of_local(request, check)
        })
    }

    /// Merges the caller's permissions for the rest of the slice. Returns whether [`Shard::authorize`] may follow in this
    /// slice.
    pub(in crate::shard) fn prepare_check(
        &self,
        table: &AuthTable,
        caller: &Caller,
        steps: &mut Steps,
    ) -> bool {
        if !table.is_enabled() {
            return !steps.spent();
        }
        let mut merged = self.merged_permissions(table).borrow_mut();
        let user = caller.user();
        user.is_none_or(|user| merged.prepare(table, &user.name, steps)) && !steps.spent()
    }

    fn merged_permissions(&self, table: &AuthTable) -> &RefCell<MergedPermissions> {
        &self.requests.checks.merged[usize::from(!std::ptr::eq(table, self.auth()))]
    }

    /// Logs a change of users, roles or quotas, if it is valid at the head.
    pub(in crate::shard) fn change_auth(&mut self, recipient: Recipient, change: Change) {
        let done = Ok(Response::Auth(AuthResponse::Done));
        let appended = match check(self.state.cluster.auth_at_head(), &change) {
            Ok(true) => self.append_cluster_change(ClusterChange::Auth(change)),
            Ok(false) => return self.wait_at_head(recipient, done),
            Err(refusal) => Err(refusal),
        };
        match appended {
            Ok(index) => self.wait(recipient, index, self.state.keyspace.head_revision(), done),
            Err(refusal) => self.wait_at_head(recipient, Err(refusal)),
        }
    }
}

/// Gives a stranger the error on which clients log in again.
fn deny(_: Need<'_>) -> Verdict {
    Err(AuthError::UserEmpty)
}

/// Returns false if the change is valid, and changes nothing.
fn check(table: &AuthTable, change: &Change) -> Result<bool, Refusal> {
    Ok(match change {
        Change::SetQuota(change) => table.quotas().check_set(change)?,
        Change::RemoveQuota { prefix } => table.quotas().check_remove(prefix).map(|()| true)?,
        _ => table.check(change)?,
    })
}

pub(super) fn answer(table: &AuthTable, query: &AuthQuery) -> Result<AuthResponse, AuthError> {
    let revision = table.revision();
    Ok(match query {
        AuthQuery::Status => AuthResponse::Status {
            is_enabled: table.is_enabled(),
            revision,
        },
        AuthQuery::Users => AuthResponse::Names(table.users().keys().cloned().collect()),
        AuthQuery::Roles => AuthResponse::Names(table.roles().keys().cloned().collect()),
        AuthQuery::User(name) => {
            AuthResponse::Names(table.user(name)?.roles.iter().cloned().collect())
        }
        AuthQuery::Role(name) => {
            let granted = table.role(name)?.permissions();
            let everything = Permission {
                access: Access::ReadWrite,
                key: Vec::new(),
                range_end: vec![0],
            };
            AuthResponse::Permissions(if name == ROOT {
                vec![everything]
            } else {
                granted.to_vec()
            })
        }
        AuthQuery::Password(name) => AuthResponse::Password {
            hash: table.password(name)?.to_vec(),
            revision,
        },
    })
}
