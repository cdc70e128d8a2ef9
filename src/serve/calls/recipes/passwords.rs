//! Calls with a password. A background thread hashes it, so no core waits and no password enters the log.

use std::sync::Arc;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use bytes::Bytes;
use kontiki_datadir::identity::random_u128;
use kontiki_engine::keyspace::auth::{AuthError, Change, TokenDigest};
use kontiki_engine::shard::event::{AuthQuery, AuthResponse, Header, Refusal, Response};
use kontiki_etcd::api::auth::Credentials;
use kontiki_etcd::api::jwt::Claims;
use kontiki_etcd::api::pb::etcdserverpb as pb;
use kontiki_etcd::api::status::{self, Status};
use kontiki_etcd::api::{convert, method};
use kontiki_runtime::io::pool::Pool;

use super::Run;

/// Comparisons of one login while its user's password keeps being set.
const LOGIN_ATTEMPTS_MAX: usize = 4;

pub(super) static HASHING: Pool = Pool::new("passwords");

/// Returns the hash to store for a password. Takes long.
pub fn hash_password(password: &str, cost: u32, salt: [u8; 16]) -> Vec<u8> {
    let hash = bcrypt::hash_with_salt(password, cost, salt);
    let hash = hash.expect("the configuration has checked the cost");
    hash.format_for_version(bcrypt::Version::TwoA).into_bytes()
}

/// Returns whether a password has this hash. Takes long.
pub fn is_password(password: &str, hash: &[u8]) -> bool {
    hash.is_ascii() && bcrypt::verify(password, &String::from_utf8_lossy(hash)).unwrap_or(false)
}

impl Run {
    /// Responds with a token if the password is right.
    pub(super) async fn authenticate(&self, given: Credentials) -> Result<Bytes, Status> {
        let result = self.log_in(given.user.clone(), given.password).await;
        let observer = &self.edge.observer;
        observer.note_login(&self.shard.source, &given.user, result.as_ref().err());
        result
    }

    async fn log_in(&self, user: String, password: String) -> Result<Bytes, Status> {
        for _ in 0..LOGIN_ATTEMPTS_MAX {
            let compared = self.compare_password(&user, password.clone()).await?;
            let Some((header, revision)) = compared else {
                self.edge.notes.failed_login(&user);
                return Err(AuthError::LoginFailed.into());
            };
            if let Some(token) = self.issue_token(user.clone(), revision).await? {
                let header = self.header(&header);
                return convert::frame(&pb::AuthenticateResponse { header, token });
            }
        }
        Err(AuthError::OldRevision.into())
    }

    /// Returns `None` if the password was set after `revision`. It may be the same: a migration sets all passwords whenever
    /// it copies the users.
    async fn issue_token(&self, user: String, revision: u64) -> Result<Option<String>, Status> {
        let token = match self.edge.config.signed_tokens.as_ref().map(Arc::clone) {
            Some(signed) => {
                let end = self.edge.clock.wall() + signed.ttl;
                let claims = Claims {
                    username: user,
                    revision,
                    exp: Some(end.as_secs()),
                    nbf: None,
                };
                let token = self.in_background(move || signed.jwt.sign(&claims));
                token.await?.ok_or(status::VERIFY_ONLY)?
            }
            None => {
                let text = BASE64_URL_SAFE_NO_PAD.encode(random_bytes()?);
                let token = TokenDigest::of(text.as_bytes());
                let login = Change::Login {
                    user,
                    token,
                    revision,
                };
                match self.shard.ask(login.into()).await {
                    Ok(_) => text,
                    Err(Refusal::Auth(AuthError::LoginFailed)) => return Ok(None),
                    Err(error) => return Err(error.into()),
                }
            }
        };
        Ok(Some(token))
    }

    /// Returns the revision of users and roles at which the password was right. `None` for a wrong user or password.
    async fn compare_password(
        &self,
        user: &str,
        password: String,
    ) -> Result<Option<(Header, u64)>, Status> {
        let answer = match self
            .shard
            .ask(AuthQuery::Password(user.to_owned()).into())
            .await
        {
            Err(Refusal::Auth(AuthError::LoginFailed)) => return Ok(None),
            answer => answer?,
        };
        let (header, Response::Auth(AuthResponse::Password { hash, revision })) = answer else {
            return Err(status::WRONG_ANSWER);
        };
        let client = (user, self.shard.source.address);
        let compared = self.edge.is_password(client, password, hash);
        let is_right = self.until_ended(async { compared.await.map_err(|_| self.busy()) });
        Ok(is_right.await?.then_some((header, revision)))
    }

    pub(super) async fn add_user(&self, given: Credentials) -> Result<Bytes, Status> {
        let password = Some(self.hash(given.password).await?);
        self.change_user(Change::AddUser {
            user: given.user,
            password,
        })
        .await
    }

    pub(super) async fn set_password(&self, given: Credentials) -> Result<Bytes, Status> {
        let password = self.hash(given.password).await?;
        self.change_user(Change::SetPassword {
            user: given.user,
            password,
        })
        .await
    }

    async fn change_user(&self, change: Change) -> Result<Bytes, Status> {
        let (header, response) = self.shard.ask(change.into()).await?;
        method::encode(&self.edge.identity, &header, response)
    }

    async fn hash(&self, password: String) -> Result<Vec<u8>, Status> {
        let (cost, salt) = (self.edge.config.bcrypt_cost, random_bytes()?);
        self.in_background(move || hash_password(&password, cost, salt))
            .await
    }

    async fn in_background<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        self.until_ended(async { HASHING.run(work).await.map_err(|_| self.busy()) })
            .await
    }

    fn busy(&self) -> Status {
        self.edge.notes.overload_of(
            self.shard.source.address,
            None,
            "too many passwords wait to be hashed",
        );
        status::TOO_MANY_REQUESTS
    }
}

fn random_bytes() -> Result<[u8; 16], Status> {
    random_u128()
        .map(u128::to_le_bytes)
        .map_err(|_| status::NO_RANDOM)
}
