//! Errors of the client, and the rule for those that a retry may cure.

use std::io;

use kontiki_engine::base::url::UrlFault;
use kontiki_etcd::api::status::{Code, Status};
use kontiki_http2::Closed;

use crate::response::code_of;
use crate::tls_error_text;
use kontiki_host::tls::TlsError;

/// Why there is no response.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error("endpoint {name:?}: {fault}")]
    Endpoint { name: String, fault: UrlFault },
    #[error("{}", tls_error_text(.0))]
    Tls(#[from] Box<TlsError>),
    /// The name has no address, no program listens there, or the connection broke.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// Another program than a member listens there.
    #[error("{0}")]
    Http2(#[from] Closed),
    #[error(
        "the server responds with HTTP {status} and no gRPC; check that the endpoint is the client port of a member"
    )]
    NotGrpc { status: String },
    #[error("the server does not implement this call: it is an older Kontiki, or another server")]
    Unknown,
    /// The member responded with an error. The message is escaped for a terminal.
    #[error("{message} (code {code})")]
    Refused { code: u32, message: String },
    #[error("the connection was closed before a response")]
    Closed,
    /// The deadline passed. The request may have been applied.
    #[error("timed out waiting for a response")]
    Late,
    #[error("the response is invalid")]
    Nonsense,
}

/// Error of a call or of the login before it, worded as etcd's Go client words it.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error("{}", call_text(.0))]
    Call(#[from] ClientError),
    #[error("{}", call_text(.0))]
    Login(ClientError),
}

impl ClientError {
    /// Returns whether the member has responded with this error.
    pub fn is(&self, status: impl Into<Status>) -> bool {
        matches!(self, ClientError::Refused { message, .. } if *message == status.into().message)
    }

    #[must_use]
    pub fn has_code(&self, wanted: Code) -> bool {
        matches!(self, ClientError::Refused { code, .. } if *code == wanted as u32)
    }

    /// Returns whether the same call may succeed later, or at another member. The call may have taken effect.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Io(_) | Self::Closed | Self::Late) || self.has_code(Code::Unavailable)
    }
}

impl CallError {
    #[must_use]
    pub fn cause(&self) -> &ClientError {
        let (CallError::Call(cause) | CallError::Login(cause)) = self;
        cause
    }

    /// Returns whether the member has responded to the call itself with this error.
    pub fn is(&self, status: impl Into<Status>) -> bool {
        matches!(self, CallError::Call(cause) if cause.is(status))
    }
}

/// For callers that do not imitate etcdctl.
impl From<CallError> for ClientError {
    fn from(error: CallError) -> ClientError {
        match error {
            _ if error.cause().has_code(Code::Unimplemented) => ClientError::Unknown,
            CallError::Call(cause) | CallError::Login(cause) => cause,
        }
    }
}

fn call_text(error: &ClientError) -> String {
    match error {
        ClientError::Late => "context deadline exceeded".to_owned(),
        ClientError::Refused { message, .. } if message.starts_with("etcdserver: ") => {
            message.clone()
        }
        ClientError::Refused { code, message } => {
            format!("rpc error: code = {:?} desc = {message}", code_of(*code))
        }
        other => other.to_string(),
    }
}
