//! Errors of commands, with the exit codes of etcdctl. Errors of members are worded as etcd's Go client words them.

use std::fmt::Display;

use clap::error::{ContextKind, ErrorKind};
use kontiki_etcd::api::status::{Code, Status};
use kontiki_node::rpc::client::ClientError;

pub(super) const EXIT_ERROR: u8 = 1;
pub(super) const EXIT_CONNECTION: u8 = 2;
pub(super) const EXIT_INPUT: u8 = 3;
pub(super) const EXIT_UNSUPPORTED: u8 = 4;
pub(super) const EXIT_INTERRUPTED: u8 = 5;
pub(super) const EXIT_ARGUMENTS: u8 = 128;

pub(super) type Outcome<T = ()> = Result<T, Failure>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("{}", call_text(.0))]
    Call(#[from] ClientError),
    #[error("{}", call_text(.0))]
    Login(ClientError),
    /// Exit code and last line of the program.
    #[error("{1}")]
    Exit(u8, String),
    /// Exit code of a command that has nothing more to print.
    #[error("exit code {0}")]
    Silent(u8),
}

impl Failure {
    pub(super) fn new(exit_code: u8, text: impl Display) -> Failure {
        Failure::Exit(exit_code, text.to_string())
    }

    pub(super) fn error(text: impl Display) -> Failure {
        Failure::new(EXIT_ERROR, text)
    }

    pub(super) fn arguments(text: impl Display) -> Failure {
        Failure::new(EXIT_ARGUMENTS, text)
    }

    pub(super) fn unsupported(text: impl Display) -> Failure {
        Failure::new(EXIT_UNSUPPORTED, text)
    }

    pub(super) fn exit_code(&self) -> u8 {
        match self {
            Failure::Call(_) => EXIT_ERROR,
            Failure::Login(_) => EXIT_CONNECTION,
            Failure::Exit(code, _) | Failure::Silent(code) => *code,
        }
    }

    /// Returns whether the member has responded with this error.
    pub(super) fn is(&self, status: impl Into<Status>) -> bool {
        matches!(self, Failure::Call(error) if has_status(error, status))
    }

    pub(super) fn is_transient(&self) -> bool {
        matches!(self, Failure::Call(error) | Failure::Login(error) if is_transient(error))
    }
}

impl From<clap::Error> for Failure {
    fn from(error: clap::Error) -> Failure {
        let is_flag = error
            .get(ContextKind::InvalidArg)
            .is_some_and(|word| word.to_string().starts_with('-'));
        let exit_code = match error.kind() {
            ErrorKind::InvalidValue if is_flag => EXIT_UNSUPPORTED,
            ErrorKind::UnknownArgument | ErrorKind::ValueValidation if is_flag => EXIT_ERROR,
            ErrorKind::InvalidSubcommand => EXIT_ERROR,
            _ => EXIT_ARGUMENTS,
        };
        Failure::new(exit_code, crate::syntax::error_text(&error))
    }
}

pub(super) fn has_status(error: &ClientError, status: impl Into<Status>) -> bool {
    matches!(error, ClientError::Refused { message, .. } if *message == status.into().message)
}

/// Returns whether the same call may succeed later, or at another member.
pub(super) fn is_transient(error: &ClientError) -> bool {
    match error {
        ClientError::Refused { code, .. } => *code == Code::Unavailable as u32,
        ClientError::Io(_) | ClientError::Closed | ClientError::Late => true,
        _ => false,
    }
}

fn call_text(error: &ClientError) -> String {
    match error {
        ClientError::Late => "context deadline exceeded".to_owned(),
        ClientError::Refused { message, .. } if message.starts_with("etcdserver: ") => {
            message.clone()
        }
        ClientError::Refused { code, message } => {
            let code = Code::ALL
                .into_iter()
                .find(|known| *known as u32 == *code)
                .unwrap_or(Code::Unknown);
            format!("rpc error: code = {code:?} desc = {message}")
        }
        other => other.to_string(),
    }
}
