//! `--root-password-file`: enables authentication, and keeps the password of the user root equal to the file.
//! `--initial-root-password-file` only enables it, once, in a cluster that this member has bootstrapped.
//!
//! Runs on the upkeep thread. The member accepts no client before its own state has authentication enabled. The
//! password must never reach a log line or an error.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kontiki_datadir::directory::{DataDirectory, DirectoryError};
use kontiki_datadir::identity::Identity;
use kontiki_datadir::marks::Mark;
use kontiki_engine::base::MemberId;
use kontiki_engine::keyspace::auth::{AuthError, Change, ROOT};
use kontiki_engine::shard::event::{
    AuthQuery, AuthResponse, Caller, LocalRequest, Refusal, Response,
};
use kontiki_runtime::io::random::random_u128;
use kontiki_serve::rpc::{hash_password, is_password};

use super::ServerError;
use super::member::Shared;
use super::setting_file::{self, SettingFileError};
use super::upkeep::{PAUSE_BUSY, PAUSE_SETTLED, PAUSE_WAITING, RootShard, RoundError, Warning};
use crate::config::Config;

const INITIAL_FLAG: &str = "initial-root-password-file";

/// Fails a start whose file has no valid password.
pub(super) fn check(config: &Config) -> Result<(), SettingFileError> {
    let mut file = config.auth.root_password_file.iter();
    file.try_for_each(|file| setting_file::password(file).map(drop))
}

/// Records whether a new member must apply the initial password. Must precede the creation of its identity: after a crash,
/// the next start would otherwise take the cluster for existing data, and leave it open.
pub(super) fn mark_new_member(
    config: &Config,
    directory: &DataDirectory,
    is_bootstrap: bool,
) -> Result<(), ServerError> {
    match &config.auth.initial_root_password_file {
        Some(file) if is_bootstrap => {
            setting_file::password_of(INITIAL_FLAG, file)?;
            Ok(Mark::PASSWORD_DUE.set(directory.path())?)
        }
        _ => Ok(Mark::PASSWORD_DUE.remove(directory.path())?),
    }
}

/// Returns whether this start applies the initial password. Otherwise removes the mark, because clients are about to write.
pub(super) fn is_due(
    config: &Config,
    directory: &DataDirectory,
    identity: &Identity,
) -> Result<bool, DirectoryError> {
    if config.auth.initial_root_password_file.is_some() {
        // Restored files may have been copied over a marked directory.
        if Mark::PASSWORD_DUE.is_set(directory.path())? && identity.restored_from == 0 {
            return Ok(true);
        }
        tracing::info!("--{INITIAL_FLAG} is not applied, because the cluster exists already");
    }
    Mark::PASSWORD_DUE.remove(directory.path()).map(|()| false)
}

/// Password that a member applies before it accepts clients.
enum PasswordSource {
    /// `--root-password-file`.
    Kept(PathBuf),
    /// `--initial-root-password-file`, and the data directory with [`Mark::PASSWORD_DUE`].
    Initial { file: PathBuf, directory: PathBuf },
}

impl PasswordSource {
    fn read(&self) -> Result<String, SettingFileError> {
        match self {
            PasswordSource::Kept(file) => setting_file::password(file),
            PasswordSource::Initial { file, .. } => setting_file::password_of(INITIAL_FLAG, file),
        }
    }
}

pub(super) struct RootPassword {
    source: PasswordSource,
    shared: Arc<Shared>,
    is_holding_clients: bool,
    /// Password and hash that matched last. Comparing them again would cost as much as a login.
    matched: Option<(String, Vec<u8>)>,
    warning: Warning,
}

impl RootPassword {
    pub(super) fn new(config: &Config, shared: &Arc<Shared>) -> Option<RootPassword> {
        let source = match config.auth.initial_root_password_file.clone() {
            Some(file) if shared.is_password_due => PasswordSource::Initial {
                file,
                directory: config.data_dir.clone(),
            },
            _ => PasswordSource::Kept(config.auth.root_password_file.clone()?),
        };
        Some(RootPassword {
            source,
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
        let is_kept = matches!(self.source, PasswordSource::Kept(_));
        if !is_kept && !self.is_holding_clients {
            return Ok(PAUSE_SETTLED);
        }
        // This check is local, so a member without a leader passes it too.
        let anonymous = shard.ask_as(Caller::Admitted, LocalRequest::RequireRoot.into());
        match anonymous.await {
            Err(Refusal::Auth(_)) => {}
            Err(error) => return Err(error.into()),
            Ok(_) if leader == MemberId(0) => return Err(RoundError::NoLeader),
            Ok(_) => return self.enable(shard).await.map(|()| PAUSE_BUSY),
        }
        if let PasswordSource::Initial { directory, .. } = &self.source {
            Mark::PASSWORD_DUE.remove(directory)?;
        }
        if std::mem::take(&mut self.is_holding_clients) {
            self.shared.starting.complete();
        }
        if is_kept && leader == self.shared.identity.member {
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
        let password = self.hash(&self.source.read()?)?;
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
        tracing::info!("enabled authentication with the root password from its file");
        Ok(())
    }

    async fn update(&mut self, shard: &mut RootShard) -> Result<(), RoundError> {
        let password = self.source.read()?;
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
