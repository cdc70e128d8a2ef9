//! Fields of a gRPC response, and the status in them.

use http::StatusCode;
use kontiki_etcd::api::framing::is_grpc;
use kontiki_etcd::api::status::{self, Code, Status};
use kontiki_http2::Fields;

use crate::{ClientError, shown};

/// The fields of a successful call take no allocation.
#[derive(Clone, Debug, Default)]
pub struct ResponseFields {
    /// Zero if it is invalid.
    pub http_status: Option<u16>,
    is_grpc: bool,
    has_code: bool,
    valid_code: Option<u32>,
    /// Percent-encoded.
    message: Box<[u8]>,
}

impl Fields for ResponseFields {
    fn add(&mut self, name: &[u8], value: &[u8]) {
        let text = || String::from_utf8_lossy(value);
        match name {
            b":status" => self.http_status = Some(text().parse().unwrap_or_default()),
            b"content-type" => self.is_grpc = is_grpc(value),
            b"grpc-status" => (self.has_code, self.valid_code) = (true, text().parse().ok()),
            b"grpc-message" => self.message = value.into(),
            _ => {}
        }
    }
}

impl ResponseFields {
    /// Returns the code of the status, if there is one. gRPC treats an invalid code as an unknown error.
    #[must_use]
    pub fn code(&self) -> Option<u32> {
        self.has_code
            .then(|| self.valid_code.unwrap_or(Code::Unknown as u32))
    }

    /// Returns the status that ends a call.
    pub fn status(&self) -> Status {
        let code = self.valid_code.map_or(Code::Unknown, code_of);
        Status::new(code, status::message_text(&self.message))
    }

    /// Checks the begin of a response. It may be the end too, or no response of gRPC.
    pub fn check_begin(&self, end: bool) -> Result<(), ClientError> {
        let number = self.http_status.unwrap_or_default();
        if !self.is_grpc || !end && number != 200 {
            let status =
                StatusCode::from_u16(number).map_or(number.to_string(), |one| one.to_string());
            return Err(ClientError::NotGrpc { status });
        }
        if end { self.check_end() } else { Ok(()) }
    }

    /// Checks the status that ends a call. A missing or invalid one is an error.
    pub(crate) fn check_end(&self) -> Result<(), ClientError> {
        match self.valid_code.ok_or(ClientError::Nonsense)? {
            0 => Ok(()),
            code => Err(ClientError::Refused {
                code,
                message: shown(&self.status().message),
            }),
        }
    }
}

pub(crate) fn code_of(number: u32) -> Code {
    let known = Code::ALL.into_iter().find(|code| *code as u32 == number);
    known.unwrap_or(Code::Unknown)
}
