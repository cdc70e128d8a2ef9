//! Errors of commands, with the exit codes of etcdctl.

use std::fmt::Display;
use std::process::ExitCode;

use clap::error::{ContextKind, ErrorKind};
use kontiki_client::flags::FlagError;
use kontiki_client::{CallError, ClientError};
use kontiki_etcd::api::status::{Code, Status};

pub(crate) const EXIT_ERROR: u8 = 1;
pub(crate) const EXIT_CONNECTION: u8 = 2;
pub(crate) const EXIT_INPUT: u8 = 3;
pub(crate) const EXIT_UNSUPPORTED: u8 = 4;
pub(crate) const EXIT_INTERRUPTED: u8 = 5;
pub(crate) const EXIT_ARGUMENTS: u8 = 128;

pub(crate) type Outcome<T = ()> = Result<T, Failure>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error(transparent)]
    Client(#[from] CallError),
    /// Exit code and last line of the program.
    #[error("{1}")]
    Exit(u8, String),
    /// Exit code of a command that has nothing more to print.
    #[error("exit code {0}")]
    Silent(u8),
}

impl Failure {
    pub(crate) fn new(exit_code: u8, text: impl Display) -> Failure {
        Failure::Exit(exit_code, text.to_string())
    }

    pub(crate) fn error(text: impl Display) -> Failure {
        Failure::new(EXIT_ERROR, text)
    }

    pub(crate) fn arguments(text: impl Display) -> Failure {
        Failure::new(EXIT_ARGUMENTS, text)
    }

    pub(crate) fn unsupported(text: impl Display) -> Failure {
        Failure::new(EXIT_UNSUPPORTED, text)
    }

    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Failure::Client(CallError::Login(_)) => EXIT_CONNECTION,
            Failure::Client(CallError::Call(cause)) => match cause {
                ClientError::Endpoint { .. } | ClientError::Tls(_) => EXIT_ARGUMENTS,
                _ => EXIT_ERROR,
            },
            Failure::Exit(code, _) | Failure::Silent(code) => *code,
        }
    }

    /// Returns whether the member has responded with this error.
    pub(crate) fn is(&self, status: impl Into<Status>) -> bool {
        matches!(self, Failure::Client(error) if error.is(status))
    }

    pub(crate) fn is_transient(&self) -> bool {
        matches!(self, Failure::Client(error) if error.cause().is_transient())
    }

    pub(crate) fn has_code(&self, code: Code) -> bool {
        matches!(self, Failure::Client(error) if error.cause().has_code(code))
    }
}

impl From<FlagError> for Failure {
    fn from(error: FlagError) -> Failure {
        match error {
            FlagError::HalfPair => Failure::arguments(error),
            FlagError::Discovery(_) => Failure::error(error),
        }
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Failure {
        Failure::Client(error.into())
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
        Failure::new(exit_code, error_text(&error))
    }
}

/// Prints the error of a command as etcdctl does.
pub(crate) fn finish(outcome: Outcome) -> ExitCode {
    let Err(failure) = outcome else {
        return ExitCode::SUCCESS;
    };
    if !matches!(failure, Failure::Silent(_)) {
        eprintln!("Error: {failure}");
    }
    ExitCode::from(failure.exit_code())
}

/// Returns the text of an error without clap's prefix.
pub(crate) fn error_text(error: &clap::Error) -> String {
    if error.kind() == ErrorKind::InvalidUtf8 {
        return format!(
            "{} is not UTF-8: convert the value",
            invalid_inputs().join(" or ")
        );
    }
    let text = error.to_string();
    text.trim_start_matches("error: ").trim_end().to_owned()
}

/// Names the arguments and variables that are not UTF-8, because clap does not. Their values may be passwords.
fn invalid_inputs() -> Vec<String> {
    let arguments = std::env::args_os().enumerate().skip(1);
    let arguments = arguments.map(|(position, word)| (format!("argument {position}"), word));
    let variables = std::env::vars_os()
        .filter(|(name, _)| name.as_encoded_bytes().starts_with(b"ETCDCTL_"))
        .map(|(name, value)| (format!("the variable {}", name.display()), value));
    arguments
        .chain(variables)
        .filter_map(|(place, value)| value.to_str().is_none().then_some(place))
        .collect()
}
