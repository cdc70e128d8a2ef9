//! Credentials for a cluster, and blocking calls with them, for requests beside the load.
//!
//! All threads share one token. It ends when a member restarts, or after a fixed time, so a login may be repeated.

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kontiki_client::{Client, ClientError, NEVER, Settings, addresses};
use kontiki_host::tls::access::{ClientAccess, Login};
use kontiki_host::tls::{ClientFiles, TlsError};
use prost::Message;
use rustls::ClientConfig;

use super::socket::HTTP2;
use super::{Endpoint, MESSAGE_BYTES_MAX, Method, Metrics};
use crate::locked;

/// Time limits of the metrics, which are read each second, and of larger pages.
const METRICS_TIME_MAX: Duration = Duration::from_secs(3);
const PAGE_TIME_MAX: Duration = Duration::from_secs(20);

/// TLS configuration and login. The default has neither. Clones share the token.
#[derive(Clone, Default)]
pub struct Access {
    pub tls: Option<Arc<ClientConfig>>,
    /// Source of `tls`, if it was loaded from files.
    pub(crate) files: Option<Box<ClientFiles>>,
    pub(crate) login: Option<Login>,
    /// Endpoints whose metrics are elsewhere, each with that place.
    pub(crate) metrics_endpoints: Vec<(Endpoint, Endpoint)>,
    /// Empty if the cluster has no authentication.
    token: Arc<Mutex<Option<String>>>,
}

#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error("{0}: {1}")]
    Connection(Endpoint, String),
    #[error("{endpoint}: gRPC code {code}: {message}")]
    Refused {
        endpoint: Endpoint,
        code: u32,
        message: String,
    },
}

impl Access {
    /// Reads the files for TLS, if there are any.
    pub(crate) fn load(
        files: Option<ClientFiles>,
        login: Option<Login>,
    ) -> Result<Access, TlsError> {
        let tls = files.as_ref().map(|files| files.load(HTTP2)).transpose()?;
        Ok(Access {
            tls,
            files: files.map(Box::new),
            login,
            ..Access::default()
        })
    }

    /// Returns the token of the last login.
    pub fn token(&self) -> Option<String> {
        locked(&self.token)
            .clone()
            .filter(|token| !token.is_empty())
    }

    /// Replaces the token. Does nothing without a user.
    pub fn log_in(&self, endpoint: &Endpoint, time_max: Duration) -> Result<(), CallError> {
        self.with_client(endpoint, time_max, Client::log_in)
    }

    /// Calls a method on a connection of its own. Logs in first if there is no valid token.
    pub fn call<R: Message + Default>(
        &self,
        endpoint: &Endpoint,
        method: Method,
        request: &impl Message,
        time_max: Duration,
    ) -> Result<R, CallError> {
        self.with_client(endpoint, time_max, |client| {
            client.call_path(method.path(), request)
        })
    }

    /// Returns the body of a page, if the endpoint serves it.
    pub(crate) fn page(&self, endpoint: &Endpoint, path: &str) -> Option<String> {
        self.page_within(endpoint, path, PAGE_TIME_MAX)
    }

    fn page_within(&self, endpoint: &Endpoint, path: &str, time_max: Duration) -> Option<String> {
        let page = self.with_client(endpoint, time_max, |client| client.page(path));
        page.ok().filter(|page| page.0 == 200).map(|page| page.1)
    }

    pub(crate) fn metrics(&self, endpoint: &Endpoint) -> Option<Metrics> {
        let other = self.metrics_endpoints.iter().find(|it| it.0 == *endpoint);
        self.page_within(
            other.map_or(endpoint, |it| &it.1),
            "/metrics",
            METRICS_TIME_MAX,
        )
        .map(Metrics)
    }

    /// Runs `work` with the shared token, and keeps the one that it gets. `time_max` excludes the lookup of the name.
    pub(crate) fn with_client<T>(
        &self,
        endpoint: &Endpoint,
        time_max: Duration,
        work: impl FnOnce(&mut Client) -> Result<T, kontiki_client::CallError>,
    ) -> Result<T, CallError> {
        address(endpoint)?;
        let token = locked(&self.token).clone();
        let settings = Settings {
            access: ClientAccess {
                login: self.login.clone(),
                connect_time: time_max,
                call_time: time_max,
                ..ClientAccess::default()
            },
            request_bytes_max: u64::MAX,
            response_bytes_max: MESSAGE_BYTES_MAX as u64,
            first_token: token.clone(),
            ..Settings::default()
        };
        let mut client = Client::with_tls(settings, endpoint, self.tls.clone());
        let result = work(&mut client);
        if let Some(new) = client.token.filter(|new| Some(new) != token.as_ref()) {
            *locked(&self.token) = Some(new);
        }
        result.map_err(|error| {
            let endpoint = endpoint.clone();
            let why = match error.cause() {
                ClientError::Refused { code, message } => {
                    let (code, message) = (*code, message.clone());
                    return CallError::Refused {
                        endpoint,
                        code,
                        message,
                    };
                }
                ClientError::Late => "timed out".to_owned(),
                ClientError::Closed => "the server closed the connection".to_owned(),
                other => other.to_string(),
            };
            CallError::Connection(endpoint, why)
        })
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

/// Returns the address of an endpoint. After a successful call, it is the address that has served that call.
pub(crate) fn address(endpoint: &Endpoint) -> Result<SocketAddr, CallError> {
    let found = addresses::look_up(endpoint, NEVER);
    let found =
        found.map_err(|error| CallError::Connection(endpoint.clone(), error.to_string()))?;
    Ok(*found.first().expect("no endpoint is a Unix socket"))
}
