//! `--root-password-file`: enables authentication, and keeps the password of the user root equal to the file.
//!
//! Runs on the upkeep thread. The member accepts no client before its own state has authentication enabled. The
//! password must never reach a log line or an error.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kontiki_engine::base::MemberId;
use kontiki_engine::keyspace::auth::{AuthError, Change, ROOT};
use kontiki_engine::shard::event::{
    AuthQuery, AuthResponse, Caller, LocalRequest, Refusal, Response,
};

use super::member::Shared;
use super::setting_file::{self, SettingFileError};
use super::upkeep::{PAUSE_BUSY, PAUSE_SETTLED, PAUSE_WAITING, RootShard, Warning};
use crate::calls::recipes::{hash_password, is_password};
use crate::config::Config;
use crate::io::random::random_u128;

/// Fails a start whose file has no valid password.
pub(super) fn check(config: &Config) -> Result<(), SettingFileError> {
    let mut file = config.auth.root_password_file.iter();
    file.try_for_each(|file| setting_file::password(file).map(drop))
}

pub(super) struct RootPassword {
    file: PathBuf,
    shared: Arc<Shared>,
    is_holding_clients: bool,
    /// Password and hash that matched last. Comparing them again would cost as much as a login.
    matched: Option<(String, Vec<u8>)>,
    warning: Warning,
}

#[derive(Debug, thiserror::Error)]
enum RoundError {
    #[error(transparent)]
    File(#[from] SettingFileError),
    #[error(transparent)]
    Shard(#[from] Refusal),
    #[error("cannot read random bytes: {0}")]
    Random(#[from] io::Error),
    #[error("there is no leader")]
    NoLeader,
    #[error(
        "the user root was added without a password, and cannot get one. Run `etcdctl auth disable` with root's \
         certificate; a member then creates the user anew and enables authentication"
    )]
    NoPassword,
}

impl RootPassword {
    pub(super) fn new(config: &Config, shared: &Arc<Shared>) -> Option<RootPassword> {
        Some(RootPassword {
            file: config.auth.root_password_file.clone()?,
            shared: Arc::clone(shared),
            is_holding_clients: true,
            matched: None,
            warning: Warning::default(),
        })
    }

    /// Makes the changes that are due. Returns the time until the next round.
    pub(super) async fn round(&mut self, shard: &mut RootShard, leader: MemberId) -> Duration {
        match self.apply(shard, leader).await {
            Ok(pause) => {
                self.warning.clear();
                pause
            }
            Err(error) => {
                let effect = match self.is_holding_clients {
                    true => "this member accepts no clients yet",
                    false => "the password stays as it is",
                };
                self.warning
                    .log(format!("cannot apply the root password: {error}; {effect}"));
                PAUSE_WAITING
            }
        }
    }

    async fn apply(
        &mut self,
        shard: &mut RootShard,
        leader: MemberId,
    ) -> Result<Duration, RoundError> {
        // This check is local, so a member without a leader passes it too.
        let anonymous = shard.ask_as(Caller::Anonymous, LocalRequest::RequireRoot.into());
        match anonymous.await {
            Err(Refusal::Auth(_)) => {}
            Err(error) => return Err(error.into()),
            Ok(_) if leader == MemberId(0) => return Err(RoundError::NoLeader),
            Ok(_) => return self.enable(shard).await.map(|()| PAUSE_BUSY),
        }
        if std::mem::take(&mut self.is_holding_clients) {
            self.shared.starting.complete();
        }
        if leader == self.shared.identity.member {
            self.update(shard).await?;
        }
        Ok(PAUSE_SETTLED)
    }

    async fn enable(&self, shard: &mut RootShard) -> Result<(), RoundError> {
        // A new member has not applied the entries of its cluster yet.
        if let Response::Auth(AuthResponse::Status {
            is_enabled: true, ..
        }) = shard.ask(AuthQuery::Status).await?
        {
            return Ok(());
        }
        let password = self.hash(&setting_file::password(&self.file)?)?;
        let root = || ROOT.to_owned();
        let changes = [
            // A user that was added without a password cannot get one.
            Change::DeleteUser { user: root() },
            Change::AddUser {
                user: root(),
                password: Some(password),
            },
            Change::AddRole { role: root() },
            Change::GrantRole {
                user: root(),
                role: root(),
            },
            Change::Enable,
        ];
        for change in changes {
            // If another member interferes, the last change fails, and the next round begins again.
            match shard.ask(change).await {
                Ok(_) | Err(Refusal::Auth(AuthError::UserNotFound | AuthError::RoleExists)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        tracing::info!("enabled authentication with the password in --root-password-file");
        Ok(())
    }

    async fn update(&mut self, shard: &mut RootShard) -> Result<(), RoundError> {
        let password = setting_file::password(&self.file)?;
        let query = AuthQuery::Password(ROOT.to_owned());
        let response = match shard.ask(query).await {
            Err(Refusal::Auth(AuthError::NoPassword)) => return Err(RoundError::NoPassword),
            response => response?,
        };
        let Response::Auth(AuthResponse::Password { hash, .. }) = response else {
            unreachable!("the response to a request has its kind");
        };
        let pair = (password, hash);
        if self.matched.as_ref() == Some(&pair) || is_password(&pair.0, &pair.1) {
            self.matched = Some(pair);
            return Ok(());
        }
        let change = Change::SetPassword {
            user: ROOT.to_owned(),
            password: self.hash(&pair.0)?,
        };
        shard.ask(change).await?;
        tracing::info!("changed the password of root to that in --root-password-file");
        Ok(())
    }

    fn hash(&self, password: &str) -> io::Result<Vec<u8>> {
        let salt = random_u128()?.to_le_bytes();
        Ok(hash_password(password, self.shared.edge.bcrypt_cost, salt))
    }
}
