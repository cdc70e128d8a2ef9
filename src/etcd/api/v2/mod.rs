//! etcd's v2 API as functions: from HTTP requests to those of the shard, and from its responses to JSON.
//!
//! Status codes, error codes and texts are those of etcd 3.5.

mod form;
pub mod members;
mod nodes;

use kontiki_engine::keyspace::v2::Error;
use kontiki_engine::shard::event::Refusal;
use serde_json::{Value, json};

pub use self::form::{KeysCall, KeysRequest, decode_path, is_form, keys_request};
pub use self::nodes::{Listing, event_line, write_status};
use super::status::Status;

/// Error response of any route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub status: u16,
    /// JSON with a final line break.
    pub body: String,
    /// Value of `X-Etcd-Index`, for errors of `/v2/keys`.
    pub index: Option<u64>,
}

/// Error codes of `/v2/keys`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    NotFound = 100,
    CompareFailed = 101,
    NotFile = 102,
    NotDirectory = 104,
    Exists = 105,
    RootIsReadOnly = 107,
    NotEmpty = 108,
    Unauthorized = 110,
    PreviousValueEmpty = 201,
    TtlInvalid = 202,
    IndexInvalid = 203,
    FieldInvalid = 209,
    FormInvalid = 210,
    RefreshHasValue = 211,
    RefreshLacksTtl = 212,
    Internal = 300,
    Outdated = 401,
}

const INSUFFICIENT_CREDENTIALS: &str = "Insufficient credentials";

impl Code {
    /// Returns the response with this code, for a request that has not reached the store.
    pub fn because(self, cause: &str) -> Failure {
        self.at(0, cause)
    }

    fn at(self, index: u64, cause: &str) -> Failure {
        let (status, message) = match self {
            Code::NotFound => (404, "Key not found"),
            Code::CompareFailed => (412, "Compare failed"),
            Code::NotFile => (403, "Not a file"),
            Code::NotDirectory => (400, "Not a directory"),
            Code::Exists => (412, "Key already exists"),
            Code::RootIsReadOnly => (400, "Root is read only"),
            Code::NotEmpty => (403, "Directory not empty"),
            Code::Unauthorized => (401, "The request requires user authentication"),
            Code::PreviousValueEmpty => (400, "PrevValue is Required in POST form"),
            Code::TtlInvalid => (400, "The given TTL in POST form is not a number"),
            Code::IndexInvalid => (400, "The given index in POST form is not a number"),
            Code::FieldInvalid => (400, "Invalid field"),
            Code::FormInvalid => (400, "Invalid POST form"),
            Code::RefreshHasValue => (400, "Value provided on refresh"),
            Code::RefreshLacksTtl => (400, "A TTL must be provided on refresh"),
            Code::Internal => (500, "Raft Internal Error"),
            Code::Outdated => (400, "The event in requested index is outdated and cleared"),
        };
        let cause = match cause {
            "" => String::new(),
            cause => format!(r#","cause":{}"#, Value::from(cause)),
        };
        let code = self as u16;
        Failure {
            status,
            body: format!(
                "{{\"errorCode\":{code},\"message\":\"{message}\"{cause},\"index\":{index}}}\n"
            ),
            index: Some(index),
        }
    }
}

impl Failure {
    /// Returns an error of a route other than `/v2/keys`.
    pub fn new(status: u16, message: &str) -> Failure {
        Failure {
            status,
            body: json!({ "message": message }).to_string(),
            index: None,
        }
    }

    /// Returns the response to an error of the store at `index`.
    pub fn of_store(error: &Error, index: u64) -> Failure {
        let (code, cause) = match error {
            Error::NotFound(path) => (Code::NotFound, text(path)),
            Error::NotFile(path) => (Code::NotFile, text(path)),
            Error::NotDirectory(path) => (Code::NotDirectory, text(path)),
            Error::Exists(path) => (Code::Exists, text(path)),
            Error::NotEmpty(path) => (Code::NotEmpty, text(path)),
            Error::RootIsReadOnly => (Code::RootIsReadOnly, "/".to_owned()),
            Error::Outdated { oldest, asked } => (
                Code::Outdated,
                format!("the requested history has been cleared [{oldest}/{asked}]"),
            ),
            Error::CompareFailed { values, indexes } => {
                let values = values
                    .iter()
                    .map(|(a, b)| format!("[{} != {}]", text(a), text(b)));
                let indexes = indexes.iter().map(|(a, b)| format!("[{a} != {b}]"));
                let causes: Vec<String> = values.chain(indexes).collect();
                (Code::CompareFailed, causes.join(" "))
            }
        };
        code.at(index, &cause)
    }

    /// Returns the response of `/v2/keys` to an error of the shard.
    pub fn of_keys(refusal: Refusal) -> Failure {
        match refusal {
            Refusal::Auth(_) => Code::Unauthorized.because(INSUFFICIENT_CREDENTIALS),
            _ => Code::Internal.because(&Status::from(refusal).message),
        }
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Failure {
        match refusal {
            Refusal::Auth(_) => Failure::new(401, INSUFFICIENT_CREDENTIALS),
            _ => Failure::new(500, &Status::from(refusal).message),
        }
    }
}

/// Replaces each invalid byte with U+FFFD, as Go's JSON encoder does.
fn text(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|_| char::REPLACEMENT_CHARACTER));
    }
    text
}
