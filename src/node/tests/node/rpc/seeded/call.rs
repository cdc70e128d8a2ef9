//! One call of a random client: its bytes in each protocol, its fault and its end.

use std::fmt;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use kontiki_etcd::api::pb::etcdserverpb as pb;

use crate::rpc::support::frame;

pub(super) static VALUE: [u8; 250_000] = [7; _];
/// Keys of a list, with 1,000 bytes each. They exceed a whole response.
pub(super) const LISTED_KEYS: usize = 300;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Grpc,
    /// JSON over HTTP/2.
    Json,
    Http1,
    WebSocket,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Put,
    Get,
    List,
    /// A put that returns the previous value.
    Swap,
    Renewal,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// After this many bytes.
    StopsSending(usize),
    /// After this many bytes.
    HalfCloses(usize),
    StopsReading,
    /// At this millisecond.
    Cancels(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Served,
    /// With `too many requests`.
    Rejected,
    Failed,
}

pub(super) struct Call {
    pub(super) protocol: Protocol,
    pub(super) kind: Kind,
    /// Size of the value that it sends or receives.
    pub(super) size: usize,
    pub(super) begin_ms: u64,
    pub(super) fault: Option<Fault>,
    pub(super) path: &'static str,
    pub(super) request: Bytes,
    pub(super) stream: Option<u32>,
    /// Bytes of the request that have left for the server.
    pub(super) sent: usize,
    /// Further bytes in the buffer of a proxy.
    pub(super) buffered: usize,
    pub(super) response: Vec<u8>,
    pub(super) end: Option<(End, u64)>,
}

impl Call {
    pub(super) fn new(protocol: Protocol, kind: Kind, size: usize, begin_ms: u64) -> Call {
        let (path, body) = match protocol {
            Protocol::Grpc => grpc(kind, size),
            _ => json(kind, size),
        };
        let head = match protocol {
            Protocol::Grpc | Protocol::Json => Vec::new(),
            Protocol::Http1 => {
                let size = body.len();
                format!("POST {path} HTTP/1.1\r\nHost: h\r\nConnection: close\r\nContent-Length: {size}\r\n\r\n").into()
            }
            Protocol::WebSocket => {
                let upgrade = format!(
                    "GET {path} HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                     Sec-WebSocket-Key: a2V5\r\nSec-WebSocket-Version: 13\r\n\r\n"
                );
                [
                    upgrade.as_bytes(),
                    &[0x82, 0xff],
                    &(body.len() as u64).to_be_bytes(),
                    &[0; 4],
                ]
                .concat()
            }
        };
        Call {
            protocol,
            kind,
            size,
            begin_ms,
            fault: None,
            path,
            request: [&head[..], &body].concat().into(),
            stream: None,
            sent: 0,
            buffered: 0,
            response: Vec::new(),
            end: None,
        }
    }

    /// Returns the number of bytes that the application sends, and whether it ends its side after them.
    pub(super) fn extent(&self) -> (usize, bool) {
        match self.fault {
            Some(Fault::StopsSending(size)) => (size, false),
            Some(Fault::HalfCloses(size)) => (size, true),
            _ => (self.request.len(), self.protocol != Protocol::WebSocket),
        }
    }

    pub(super) fn is_cancelled(&self, now_ms: u64) -> bool {
        matches!(self.fault, Some(Fault::Cancels(at_ms)) if at_ms <= now_ms)
    }

    /// Judges the response. `error` is the message of gRPC, or the reason of a reset.
    pub(super) fn finish(&mut self, error: &str, now_ms: u64) {
        let size_min = match self.kind {
            Kind::Put | Kind::Renewal => 1,
            Kind::Get | Kind::Swap => self.size,
            Kind::List => 1_000 * LISTED_KEYS,
        };
        let is_whole = self.response.len() >= size_min;
        self.response = [
            &self.response[..self.response.len().min(600)],
            error.as_bytes(),
        ]
        .concat();
        let text = String::from_utf8_lossy(&self.response);
        let is_ok =
            error.is_empty() && (self.protocol == Protocol::Grpc || text.contains("\"revision\""));
        let end = match text.contains("too many requests") {
            true => End::Rejected,
            false if is_ok && is_whole => End::Served,
            false => End::Failed,
        };
        (self.end, self.buffered) = (Some((end, now_ms)), 0);
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Call {
            protocol,
            kind,
            size,
            begin_ms,
            end,
            ..
        } = self;
        let response = String::from_utf8_lossy(&self.response).replace(char::is_control, "");
        write!(
            f,
            "{protocol:?} {kind:?} of {size} bytes from {begin_ms} ms to {end:?} ({response})"
        )
    }
}

fn grpc(kind: Kind, size: usize) -> (&'static str, Bytes) {
    let key = Bytes::from(size.to_string());
    let put = |value: &'static [u8], prev_kv| {
        let put = pb::PutRequest {
            key: key.clone(),
            value: value.into(),
            prev_kv,
            ..Default::default()
        };
        ("/etcdserverpb.KV/Put", frame(&put))
    };
    let range = |key, range_end| {
        let range = pb::RangeRequest {
            key,
            range_end,
            ..Default::default()
        };
        ("/etcdserverpb.KV/Range", frame(&range))
    };
    match kind {
        Kind::Put => put(&VALUE[..size], false),
        Kind::Swap => put(&[], true),
        Kind::Get => range(key, Bytes::new()),
        Kind::List => range("0".into(), "9".into()),
        Kind::Renewal => (
            "/etcdserverpb.Lease/LeaseKeepAlive",
            frame(&pb::LeaseKeepAliveRequest { id: 1 }),
        ),
    }
}

fn json(kind: Kind, size: usize) -> (&'static str, Bytes) {
    let key = BASE64_STANDARD.encode(size.to_string());
    let (path, fields) = match kind {
        Kind::Put => (
            "/v3/kv/put",
            format!(r#""{key}","value":"{}""#, "AAAA".repeat(size / 4)),
        ),
        Kind::Swap => ("/v3/kv/put", format!(r#""{key}","prev_kv":true"#)),
        Kind::Get => ("/v3/kv/range", format!(r#""{key}""#)),
        _ => ("/v3/kv/range", r#""MA==","range_end":"OQ==""#.into()),
    };
    (path, format!(r#"{{"key":{fields}}}"#).into())
}
