//! Basic credentials: each request brings a password, and a core remembers those that it has compared.

use std::rc::Rc;

use base64::prelude::{BASE64_STANDARD, Engine};
use kontiki_engine::keyspace::auth::{AuthError, Principal, Proof, TokenDigest};
use kontiki_engine::shard::event::{
    AuthQuery, AuthResponse, Caller, Header, LocalRequest, Refusal, Request, Response,
};
use kontiki_etcd::api::status::Status;

use super::Call;
use crate::calls::ask::ShardClient;
use crate::limits::V2_LOGINS_MAX;
use crate::observe::observer::{Source, UNOBSERVED};

impl Call {
    /// Asks the root shard as the client's user. Credentials count before a certificate.
    pub(super) async fn ask(&mut self, request: Request) -> Result<(Header, Response), Refusal> {
        let Some(credentials) = self.credentials.clone() else {
            return self.shard.ask(request).await;
        };
        let digest = TokenDigest::of(credentials.as_bytes());
        let known = self.edge.logins.borrow().get(&digest).cloned();
        if let Some(user) = known {
            self.shard.caller = Caller::User(user);
            match self.shard.ask(request.clone()).await {
                // The request has had no effect.
                Err(Refusal::Auth(AuthError::InvalidToken)) => {}
                answer => return answer,
            }
            self.edge.logins.borrow_mut().remove(&digest);
        }
        self.shard.caller = Caller::Anonymous;
        if self.needs_user().await? {
            let user = self.log_in(&credentials).await?;
            let mut logins = self.edge.logins.borrow_mut();
            if logins.len() >= V2_LOGINS_MAX {
                logins.pop_first();
            }
            logins.insert(digest, user.clone());
            self.shard.caller = Caller::User(user);
        }
        self.shard.ask(request).await
    }

    /// Returns whether authentication is on at this member. Unlike a login, this needs no leader.
    async fn needs_user(&self) -> Result<bool, Refusal> {
        let probe = ShardClient::new(Rc::clone(&self.edge), Caller::Anonymous)
            .serving(Source::new(UNOBSERVED, None));
        match probe.ask(LocalRequest::User.into()).await {
            Err(Refusal::Auth(_)) => Ok(true),
            answer => answer.map(|_| false),
        }
    }

    async fn log_in(&self, credentials: &str) -> Result<Principal, Refusal> {
        let (user, password) = parse(credentials).unwrap_or_default();
        let revision = self.compare(&user, password).await;
        if revision == Err(AuthError::LoginFailed.into()) {
            self.edge.notes.failed_login(&user);
        }
        let error = revision.clone().err().map(Status::from);
        self.edge
            .observer
            .note_login(&self.shard.source, &user, error.as_ref());
        Ok(Principal {
            name: user.into(),
            proof: Proof::SimpleToken(revision?),
        })
    }

    /// Returns the revision of users and roles at which the password was right.
    async fn compare(&self, user: &str, password: String) -> Result<u64, Refusal> {
        let (_, response) = self
            .shard
            .ask(AuthQuery::Password(user.to_owned()).into())
            .await?;
        let Response::Auth(AuthResponse::Password { hash, revision }) = response else {
            return Err(AuthError::LoginFailed.into());
        };
        let client = (user, self.shard.source.address);
        match self.edge.is_password(client, password, hash).await {
            Ok(true) => Ok(revision),
            Ok(false) => Err(AuthError::LoginFailed.into()),
            Err(_) => Err(Refusal::TooManyRequests),
        }
    }
}

/// Returns user and password.
fn parse(credentials: &str) -> Option<(String, String)> {
    let (scheme, encoded) = credentials.split_once(' ')?;
    let decoded = String::from_utf8(BASE64_STANDARD.decode(encoded).ok()?).ok()?;
    let (user, password) = decoded.split_once(':')?;
    let is_basic = scheme.eq_ignore_ascii_case("basic");
    is_basic.then(|| (user.to_owned(), password.to_owned()))
}
