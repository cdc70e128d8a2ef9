//! Credentials for a cluster, and blocking calls with them.
//!
//! All threads share one token. It ends when a member restarts, or after a fixed time, so a login may be repeated.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kontiki_harness::messages::{AuthenticateRequest, AuthenticateResponse};
use prost::Message;
use rustls::ClientConfig;

use super::{CallError, Endpoint, Method, call};

/// TLS configuration and login. The default has neither. Clones share the token.
#[derive(Clone, Default)]
pub struct Access {
    pub tls: Option<Arc<ClientConfig>>,
    login: Option<Login>,
    token: Arc<Mutex<Option<String>>>,
}

#[derive(Clone, Default)]
pub struct Login {
    pub user: String,
    pub password: String,
}

impl Access {
    pub fn new(tls: Option<Arc<ClientConfig>>, login: Option<Login>) -> Access {
        Access {
            tls,
            login,
            token: Arc::default(),
        }
    }

    /// Returns the token of the last login.
    pub fn token(&self) -> Option<String> {
        self.locked_token().clone()
    }

    /// Replaces the token. Does nothing without a user, or if the cluster has no authentication.
    pub fn log_in(&self, endpoint: &Endpoint, time_max: Duration) -> Result<(), CallError> {
        let Some(Login { user, password }) = self.login.clone() else {
            return Ok(());
        };
        let request = AuthenticateRequest {
            name: user,
            password,
        };
        match self.call_with(None, endpoint, Method::Authenticate, &request, time_max) {
            Ok(AuthenticateResponse { token, .. }) => *self.locked_token() = Some(token),
            Err(CallError::Refused { message, .. })
                if message.contains("authentication is not enabled") => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Calls a method on a connection of its own. Logs in first if there is no valid token.
    pub fn call<R: Message + Default>(
        &self,
        endpoint: &Endpoint,
        method: Method,
        request: &impl Message,
        time_max: Duration,
    ) -> Result<R, CallError> {
        if self.token().is_none() {
            self.log_in(endpoint, time_max)?;
        }
        let attempt = || self.call_with(self.token(), endpoint, method, request, time_max);
        match attempt() {
            Err(CallError::Refused { message, .. }) if rejects_token(&message) => {
                self.log_in(endpoint, time_max)?;
                attempt()
            }
            result => result,
        }
    }

    fn call_with<R: Message + Default>(
        &self,
        token: Option<String>,
        endpoint: &Endpoint,
        method: Method,
        request: &impl Message,
        time_max: Duration,
    ) -> Result<R, CallError> {
        let response = call(
            endpoint,
            self.tls.as_ref(),
            token,
            method,
            &request.encode_to_vec(),
            time_max,
        )?;
        R::decode(&response[..])
            .map_err(|error| CallError::Connection(endpoint.clone(), error.to_string()))
    }

    fn locked_token(&self) -> MutexGuard<'_, Option<String>> {
        self.token.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access").finish_non_exhaustive()
    }
}

/// Returns whether the message of an error asks for a new login.
pub(crate) fn rejects_token(message: &str) -> bool {
    message.contains("invalid auth token") || message.contains("revision of auth store is old")
}
