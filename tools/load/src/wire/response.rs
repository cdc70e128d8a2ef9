//! Responses of gRPC: their messages, and how they end.

use kontiki_http2::{Farewell, Fields, Reason};
use percent_encoding::percent_decode_str;

use super::MESSAGE_BYTES_MAX;

/// Size of gRPC's message prefix: compression flag and length.
const PREFIX_BYTES: usize = 5;

/// gRPC codes that the client itself gives to failed calls.
mod code {
    pub(super) const CANCELLED: u32 = 1;
    pub(super) const UNKNOWN: u32 = 2;
    pub(super) const PERMISSION_DENIED: u32 = 7;
    pub(super) const RESOURCE_EXHAUSTED: u32 = 8;
    pub(super) const UNIMPLEMENTED: u32 = 12;
    pub(super) const INTERNAL: u32 = 13;
    pub(super) const UNAVAILABLE: u32 = 14;
    pub(super) const UNAUTHENTICATED: u32 = 16;
}

/// End of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// gRPC status OK.
    Ok,
    /// Another gRPC status, given by the server itself.
    Status(u32, String),
    /// No gRPC status: the call was reset, or the response is not gRPC. The code is the one that gRPC clients use for
    /// this fault. The call may have taken effect.
    NoStatus(u32, String),
    /// The server refused the call before processing it. The call had no effect.
    NotTaken(String),
    /// The connection ended first. The call may have taken effect.
    Broken(String),
}

/// Relevant fields of a response.
#[derive(Clone, Debug, Default)]
pub(super) struct ResponseFields {
    http_status: Option<u16>,
    grpc_status: Option<u32>,
    /// Percent-encoded.
    grpc_message: Option<Box<str>>,
}

impl Fields for ResponseFields {
    fn add(&mut self, name: &[u8], value: &[u8]) {
        let text = || String::from_utf8_lossy(value);
        match name {
            b":status" => self.http_status = Some(text().parse().unwrap_or_default()),
            // gRPC treats a malformed status as an unknown error.
            b"grpc-status" => self.grpc_status = Some(text().parse().unwrap_or(code::UNKNOWN)),
            b"grpc-message" => self.grpc_message = Some(text().into()),
            _ => {}
        }
    }
}

impl ResponseFields {
    /// Maps an HTTP status other than 200 to gRPC's meaning.
    pub(super) fn refused_by_http(&self) -> Option<End> {
        let status = self.http_status?;
        let code = match status {
            200 => return None,
            400 => code::INTERNAL,
            401 => code::UNAUTHENTICATED,
            403 => code::PERMISSION_DENIED,
            404 => code::UNIMPLEMENTED,
            429 | 502..=504 => code::UNAVAILABLE,
            _ => code::UNKNOWN,
        };
        Some(End::NoStatus(code, format!("HTTP status {status}")))
    }

    /// Returns the end of a call with these last fields. `refused` is the error in its first ones.
    pub(super) fn end(&self, refused: Option<End>) -> End {
        match self.grpc_status {
            Some(0) => End::Ok,
            Some(code) => {
                let message = self.grpc_message.as_deref().unwrap_or_default();
                End::Status(code, percent_decode_str(message).decode_utf8_lossy().into())
            }
            None => refused
                .or_else(|| self.refused_by_http())
                .unwrap_or_else(|| End::NoStatus(code::UNKNOWN, NO_STATUS.into())),
        }
    }
}

const NO_STATUS: &str = "the answer ended without a status";

/// Returns the end of a call whose response has no last fields.
pub(super) fn cut() -> End {
    End::NoStatus(code::INTERNAL, NO_STATUS.into())
}

/// Maps a reset of a stream to gRPC's meaning.
pub(super) fn reset(reason: Reason, farewell: Option<&Farewell>) -> End {
    let text = format!("the stream was reset with HTTP/2 error {reason}");
    match reason {
        Reason::REFUSED_STREAM => End::NotTaken(farewell.map_or(text, retired)),
        Reason::CANCEL => End::NoStatus(code::CANCELLED, text),
        Reason::ENHANCE_YOUR_CALM => End::NoStatus(code::RESOURCE_EXHAUSTED, text),
        Reason::INADEQUATE_SECURITY => End::NoStatus(code::PERMISSION_DENIED, text),
        _ => End::NoStatus(code::INTERNAL, text),
    }
}

/// Describes a connection that starts no further calls.
pub(super) fn retired(farewell: &Farewell) -> String {
    format!("the connection takes no further calls: {farewell}")
}

/// Appends a message with its prefix.
pub(super) fn put_message(out: &mut Vec<u8>, message: &[u8]) {
    out.push(0);
    // Requests are far below 4 GiB.
    out.extend_from_slice(&(message.len() as u32).to_be_bytes());
    out.extend_from_slice(message);
}

/// Gives the complete messages at the front of `data` to `sink`, and returns the rest.
pub(super) fn take_messages<'a>(
    mut data: &'a [u8],
    sink: &mut impl FnMut(&[u8]),
) -> Result<&'a [u8], End> {
    while let Some(([compressed, size @ ..], rest)) = data.split_first_chunk::<PREFIX_BYTES>() {
        let size = u32::from_be_bytes(*size) as usize;
        if *compressed != 0 {
            let why = "a compressed message, which was not asked for";
            return Err(End::NoStatus(code::INTERNAL, why.into()));
        }
        if size > MESSAGE_BYTES_MAX {
            let why = format!("a message of {size} bytes");
            return Err(End::NoStatus(code::RESOURCE_EXHAUSTED, why));
        }
        let Some((message, rest)) = rest.split_at_checked(size) else {
            break;
        };
        data = rest;
        sink(message);
    }
    Ok(data)
}
