//! Responses of gRPC: their messages, and how they end.

use kontiki_client::{Code, ResponseFields};
use kontiki_http2::{Farewell, Reason};

use super::MESSAGE_BYTES_MAX;

/// Size of gRPC's message prefix: compression flag and length.
const PREFIX_BYTES: usize = 5;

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

/// Maps an HTTP status other than 200 to gRPC's meaning.
pub(super) fn refused_by_http(fields: &ResponseFields) -> Option<End> {
    let status = fields.http_status?;
    let code = match status {
        200 => return None,
        400 => Code::Internal,
        401 => Code::Unauthenticated,
        403 => Code::PermissionDenied,
        404 => Code::Unimplemented,
        429 | 502..=504 => Code::Unavailable,
        _ => Code::Unknown,
    };
    Some(End::NoStatus(code as u32, format!("HTTP status {status}")))
}

/// Returns the end of a call with these last fields. `refused` is the error in its first ones.
pub(super) fn end(fields: &ResponseFields, refused: Option<End>) -> End {
    match fields.code() {
        Some(0) => End::Ok,
        Some(code) => End::Status(code, fields.status().message.into_owned()),
        None => refused
            .or_else(|| refused_by_http(fields))
            .unwrap_or_else(|| End::NoStatus(Code::Unknown as u32, NO_STATUS.into())),
    }
}

const NO_STATUS: &str = "the answer ended without a status";

/// Returns the end of a call whose response has no last fields.
pub(super) fn cut() -> End {
    End::NoStatus(Code::Internal as u32, NO_STATUS.into())
}

/// Maps a reset of a stream to gRPC's meaning.
pub(super) fn reset(reason: Reason, farewell: Option<&Farewell>) -> End {
    let text = format!("the stream was reset with HTTP/2 error {reason}");
    match reason {
        Reason::REFUSED_STREAM => End::NotTaken(farewell.map_or(text, retired)),
        Reason::CANCEL => End::NoStatus(Code::Canceled as u32, text),
        Reason::ENHANCE_YOUR_CALM => End::NoStatus(Code::ResourceExhausted as u32, text),
        Reason::INADEQUATE_SECURITY => End::NoStatus(Code::PermissionDenied as u32, text),
        _ => End::NoStatus(Code::Internal as u32, text),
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
            return Err(End::NoStatus(Code::Internal as u32, why.into()));
        }
        if size > MESSAGE_BYTES_MAX {
            let why = format!("a message of {size} bytes");
            return Err(End::NoStatus(Code::ResourceExhausted as u32, why));
        }
        let Some((message, rest)) = rest.split_at_checked(size) else {
            break;
        };
        data = rest;
        sink(message);
    }
    Ok(data)
}
