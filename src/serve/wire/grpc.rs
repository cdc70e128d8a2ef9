//! gRPC over HTTP/2: fields of requests and responses, and the messages in a body.
//!
//! Pure functions of fields and bytes, which may be anything. Errors have the texts of gRPC's Go server, because clients
//! show and sometimes compare them.

use std::sync::Arc;
use std::time::Duration;

use kontiki_engine::base::ShardId;
use kontiki_engine::base::limits::MOVED_BYTES_MAX;
use kontiki_engine::keyspace::auth::TokenDigest;
pub(crate) use kontiki_etcd::api::framing::Assembler;
use kontiki_etcd::api::framing::{CONTENT_TYPE, is_grpc, subtype};
use kontiki_etcd::api::json;
use kontiki_etcd::api::method::Method;
use kontiki_etcd::api::status::{self, Code, Status};
use kontiki_http2::{Field, Fields, Head as Http2Head};

/// Token in the fields of a call.
#[derive(Clone, Debug)]
pub(crate) struct Token {
    pub(crate) text: Arc<[u8]>,
    pub(crate) digest: TokenDigest,
}

impl Token {
    pub(crate) fn new(value: &[u8]) -> Token {
        let text = value.strip_prefix(b"Bearer ").unwrap_or(value);
        Token {
            text: text.into(),
            digest: TokenDigest::of(text),
        }
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.text.len() as u64
    }
}

/// Fields of a request, as far as the server looks at them. What is usual takes no allocation.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequestFields {
    method: Option<Result<Method, Box<Status>>>,
    /// Set once the HTTP method is known.
    has_verb: bool,
    /// Host and port, if they came before the HTTP method or the path.
    authority: Option<Box<str>>,
    /// Set for an HTTP method other than POST, and for a path of the JSON gateway.
    page: Option<Box<PageFields>>,
    rare: Option<Box<RareFields>>,
    /// Whether the content type is the plain one.
    is_plain: bool,
    timeout: Option<Duration>,
    is_gzip: bool,
    needs_leader: bool,
    has_invalid_version: bool,
    /// Value of `kontiki-shard`. A text that is no number names no shard of any cluster.
    pub(crate) shard: Option<ShardId>,
    /// Minor version of the client, below 10; zero if it is unknown.
    pub(crate) client_minor: u8,
    pub(crate) token: Option<Token>,
    /// Set if a migrating member is to serve the call itself.
    pub(crate) is_local: bool,
    /// Set by [`RELAYED`].
    pub(crate) is_relayed: bool,
}

/// Marks a call that a member has passed through. A second member rejects it, so that no call goes round in a circle.
pub(crate) const RELAYED: &str = "kontiki-relayed";

/// Fields of a request that may be for a page instead of a call.
#[derive(Clone, Debug, Default)]
pub(crate) struct PageFields {
    /// HTTP method.
    pub(crate) verb: String,
    /// Path and query.
    pub(crate) target: String,
    pub(crate) authority: String,
    pub(crate) token: Option<String>,
    pub(crate) needs_leader: bool,
    pub(crate) origin: Option<String>,
    pub(crate) content_type: String,
    pub(crate) content_length: Option<u64>,
}

/// Unusual values of fields, cut for an error text.
#[derive(Clone, Debug, Default)]
struct RareFields {
    /// Content type other than the plain one.
    content_type: Option<Box<[u8]>>,
    invalid_timeout: Option<Box<[u8]>>,
    unknown_encoding: Option<Box<[u8]>>,
}

const _: () = assert!(size_of::<kontiki_http2::Event<'_, RequestFields>>() <= MOVED_BYTES_MAX);

impl Fields for RequestFields {
    fn add(&mut self, name: &[u8], value: &[u8]) {
        if let Some(page) = &mut self.page {
            let text = String::from_utf8_lossy(value);
            match name {
                b":path" => page.target = text.into_owned(),
                b":authority" | b"host" => page.authority = text.into_owned(),
                b"authorization" | b"grpc-metadata-token" => page.token = Some(text.into_owned()),
                b"grpc-metadata-hasleader" => page.needs_leader = value == b"true",
                b"content-type" => page.content_type = text.into_owned(),
                b"content-length" => page.content_length = text.parse().ok(),
                b"origin" => page.origin = Some(text.into_owned()),
                _ => {}
            }
        }
        match name {
            b":authority" if !self.has_verb || self.method.is_none() => {
                self.authority = Some(String::from_utf8_lossy(value).into());
            }
            b":path" => {
                let path = value.split(|byte| *byte == b'?').next().unwrap_or_default();
                let path = String::from_utf8_lossy(shown(path));
                let method = Method::find(&path);
                if method.is_err()
                    && self.page.is_none()
                    && (json::method_path(&path).is_some() || is_v2_path(&path))
                {
                    let target = match is_v2_path(&path) {
                        true => String::from_utf8_lossy(value),
                        false => path,
                    };
                    self.page = Some(Box::new(PageFields {
                        verb: "POST".to_owned(),
                        target: target.into_owned(),
                        authority: self.authority.take().unwrap_or_default().into(),
                        ..PageFields::default()
                    }));
                }
                self.method = Some(method.map_err(Box::new));
            }
            b":method" if value == b"POST" => self.has_verb = true,
            b":method" => {
                self.has_verb = true;
                // The path may have come first.
                let page = self.page.get_or_insert_default();
                page.verb = String::from_utf8_lossy(shown(value)).into_owned();
                if let Some(authority) = self.authority.take() {
                    page.authority = authority.into();
                }
            }
            b"content-type" => {
                self.is_plain = value == CONTENT_TYPE;
                self.note_rare(!self.is_plain, value, |rare| &mut rare.content_type);
            }
            b"grpc-timeout" => {
                self.timeout = read_timeout(value);
                self.note_rare(self.timeout.is_none(), value, |rare| {
                    &mut rare.invalid_timeout
                });
            }
            b"grpc-encoding" => {
                self.is_gzip = value == b"gzip";
                let is_unknown = !matches!(value, b"" | b"identity" | b"gzip");
                self.note_rare(is_unknown, value, |rare| &mut rare.unknown_encoding);
            }
            b"token" => self.token = Some(Token::new(value)),
            b"authorization"
                if self
                    .token
                    .as_ref()
                    .is_none_or(|token| token.text.is_empty()) =>
            {
                self.token = Some(Token::new(value))
            }
            b"kontiki-shard" => {
                self.shard = Some(ShardId(
                    String::from_utf8_lossy(value).parse().unwrap_or(u32::MAX),
                ))
            }
            b"kontiki-local" => self.is_local = value == b"true",
            b"kontiki-relayed" => self.is_relayed = true,
            b"hasleader" => self.needs_leader = value == b"true",
            b"client-api-version" => {
                self.has_invalid_version = std::str::from_utf8(value).is_err();
                if let [b'3', b'.', minor @ b'0'..=b'9'] = value {
                    self.client_minor = minor - b'0';
                }
            }
            _ => {}
        }
    }
}

pub(crate) fn is_v2_path(path: &str) -> bool {
    path.trim_start_matches('/').starts_with("v2/")
}

/// Cuts what an error repeats of a client's text.
fn shown(text: &[u8]) -> &[u8] {
    const SHOWN_BYTES_MAX: usize = 128;
    &text[..text.len().min(SHOWN_BYTES_MAX)]
}

/// Fields of a call that were checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) method: Method,
    /// Deadline of the client, counted from the arrival of the fields.
    pub(crate) timeout: Option<Duration>,
    pub(crate) is_gzip: bool,
    /// Set if the call is to fail while there is no leader.
    pub(crate) needs_leader: bool,
}

/// Error in the fields of a call.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RefusedHead {
    /// HTTP status: 200 unless HTTP itself is misused.
    pub(crate) http_status: &'static str,
    pub(crate) status: Status,
}

impl From<Status> for RefusedHead {
    fn from(status: Status) -> RefusedHead {
        RefusedHead {
            http_status: "200",
            status,
        }
    }
}

impl RequestFields {
    /// Returns the fields of a call that has not come over HTTP/2.
    pub(crate) fn new(token: Option<&str>) -> RequestFields {
        RequestFields {
            token: token.map(|token| Token::new(token.as_bytes())),
            ..RequestFields::default()
        }
    }

    /// Keeps `value` in `field` if it is rare. Otherwise clears an earlier value there.
    fn note_rare(
        &mut self,
        is_rare: bool,
        value: &[u8],
        field: fn(&mut RareFields) -> &mut Option<Box<[u8]>>,
    ) {
        if is_rare || self.rare.is_some() {
            *field(self.rare.get_or_insert_default()) = is_rare.then(|| shown(value).into());
        }
    }

    fn content_type(&self) -> Option<&[u8]> {
        self.rare.as_ref()?.content_type.as_deref()
    }

    /// Returns the fields of a request for a page, if it is one.
    pub(crate) fn page(&self) -> Option<&PageFields> {
        let is_call = self.is_plain || self.content_type().is_some_and(is_grpc);
        self.page.as_deref().filter(|_| !is_call)
    }

    /// Checks the fields in the order of gRPC's Go server.
    pub(crate) fn check(&self) -> Result<Head, RefusedHead> {
        let content_type = self.content_type().unwrap_or_default();
        if !self.is_plain && !is_grpc(content_type) {
            let content_type = String::from_utf8_lossy(content_type);
            return Err(RefusedHead {
                http_status: "415",
                status: Status::new(
                    Code::InvalidArgument,
                    format!("invalid gRPC request content-type {content_type:?}"),
                ),
            });
        }
        if let Some(PageFields { verb, .. }) = self.page.as_deref() {
            return Err(RefusedHead {
                http_status: "405",
                status: Status::new(
                    Code::Internal,
                    format!("Received a HEADERS frame with :method {verb:?} which should be POST"),
                ),
            });
        }
        let rare = self.rare.as_deref();
        if let Some(text) = rare.and_then(|rare| rare.invalid_timeout.as_deref()) {
            let text = String::from_utf8_lossy(text);
            return Err(RefusedHead {
                http_status: "400",
                status: Status::new(Code::Internal, format!("malformed grpc-timeout: {text:?}")),
            });
        }
        let method = match &self.method {
            Some(Ok(method)) => *method,
            Some(Err(unknown)) => return Err(Status::clone(unknown).into()),
            None => Method::find("")?,
        };
        if let Some(encoding) = rare.and_then(|rare| rare.unknown_encoding.as_deref()) {
            let encoding = String::from_utf8_lossy(encoding);
            return Err(Status::new(
                Code::Unimplemented,
                format!("grpc: Decompressor is not installed for grpc-encoding {encoding:?}"),
            )
            .into());
        }
        if self.has_invalid_version {
            return Err(status::INVALID_CLIENT_API_VERSION.into());
        }
        Ok(Head {
            method,
            timeout: self.timeout,
            is_gzip: self.is_gzip,
            needs_leader: self.needs_leader,
        })
    }

    /// Returns the content type of the response, if it is not the plain one. Like gRPC's Go server, it repeats the
    /// subtype of the request in small letters, and takes a parameter for one.
    pub(crate) fn response_content_type(&self) -> Option<Box<[u8]>> {
        let content_type = self.content_type()?;
        let subtype = subtype(content_type).filter(|subtype| !subtype.is_empty())?;
        let mut content_type = [CONTENT_TYPE, b"+", subtype].concat();
        content_type.make_ascii_lowercase();
        Some(content_type.into())
    }
}

/// Field of a response.
pub(crate) fn field<'a>(
    name: &'a str,
    value: &'a (impl AsRef<[u8]> + ?Sized),
    repeats: bool,
) -> Field<'a> {
    Field {
        name,
        value: value.as_ref(),
        repeats,
    }
}

fn content_type_field(content_type: Option<&[u8]>) -> Field<'_> {
    let repeats = content_type.is_none();
    field(
        "content-type",
        content_type.unwrap_or(CONTENT_TYPE),
        repeats,
    )
}

/// Calls `send` with the begin of a response that has messages.
pub(crate) fn with_begin(content_type: Option<&[u8]>, send: impl FnOnce(&Http2Head<'_>)) {
    let fields = [
        field(":status", b"200", true),
        content_type_field(content_type),
    ];
    send(&Http2Head {
        fields: &fields,
        number: content_type.is_none().then_some(0),
    });
}

/// Calls `send` with the end of a response that has messages.
pub(crate) fn with_end(status: &Status, send: impl FnOnce(&Http2Head<'_>)) {
    let message = status.message_header();
    let code = field("grpc-status", status.code.header().as_bytes(), true);
    match &message {
        None => send(&Http2Head {
            fields: &[code],
            number: (status.code == Code::Ok).then_some(1),
        }),
        Some(message) => send(&Http2Head {
            fields: &[code, field("grpc-message", message.as_bytes(), false)],
            number: None,
        }),
    }
}

/// Calls `send` with a response that is only a status.
pub(crate) fn with_only_status(
    http_status: &str,
    content_type: Option<&[u8]>,
    status: &Status,
    send: impl FnOnce(&Http2Head<'_>),
) {
    with_end(status, |end| {
        let head = [
            field(":status", http_status.as_bytes(), true),
            content_type_field(content_type),
        ];
        send(&Http2Head {
            fields: &[&head, end.fields].concat(),
            number: None,
        });
    });
}

/// One to eight digits and a unit.
fn read_timeout(text: &[u8]) -> Option<Duration> {
    let (unit, digits) = text.split_last()?;
    if digits.is_empty() || digits.len() > 8 || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let count = digits
        .iter()
        .fold(0, |count, digit| count * 10 + u64::from(digit - b'0'));
    Some(match unit {
        b'H' => Duration::from_secs(count * 3_600),
        b'M' => Duration::from_secs(count * 60),
        b'S' => Duration::from_secs(count),
        b'm' => Duration::from_millis(count),
        b'u' => Duration::from_micros(count),
        b'n' => Duration::from_nanos(count),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use bytes::Bytes;
    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    const MAX: u64 = 100;

    /// Goal: messages are the same wherever their frames are cut.
    #[test]
    fn messages_are_assembled_from_any_cut() {
        let mut stream = vec![0, 0, 0, 0, 11];
        stream.extend_from_slice(b"hello world");
        stream.extend_from_slice(&[0, 0, 0, 0, 1, 7]);
        for first in 0..stream.len() {
            for second in first..stream.len() {
                let mut assembler = Assembler::default();
                let mut messages = Vec::new();
                for mut part in [&stream[..first], &stream[first..second], &stream[second..]] {
                    while !part.is_empty() {
                        messages.extend(assembler.take(&mut part, MAX).unwrap());
                    }
                }
                assert_eq!(
                    messages,
                    [&b"hello world"[..], &[7]],
                    "cut at {first} and {second}"
                );
                assert_eq!(assembler.held_bytes(), 0);
            }
        }
    }

    /// Goal: a response names the codec that the request named.
    #[test]
    fn subtypes_are_repeated() {
        let check = |request: &str, expected: Option<&str>| {
            let mut fields = RequestFields::default();
            fields.add(b"content-type", request.as_bytes());
            let answered = fields.response_content_type();
            assert_eq!(
                answered.as_deref(),
                expected.map(str::as_bytes),
                "{request}"
            );
        };
        check("application/grpc", None);
        check("application/grpc+", None);
        check("application/grpcx", None);
        check("text/plain", None);
        check("application/grpc+proto", Some("application/grpc+proto"));
        check("Application/GRPC+Proto", Some("application/grpc+proto"));
        check(
            "application/grpc;charset=x",
            Some("application/grpc+charset=x"),
        );
    }

    /// Goal: an empty message is a message.
    #[test]
    fn empty_messages() {
        let mut assembler = Assembler::default();
        assert_eq!(
            assembler.take(&mut &[0; 5][..], MAX),
            Ok(Some(Bytes::new()))
        );
        assert_eq!(assembler.end(status::OK), status::OK);
        assert_eq!(assembler.take(&mut &[0; 2][..], MAX), Ok(None));
        assert_eq!(assembler.end(status::OK), status::TRUNCATED_MESSAGE);
    }

    /// Goal: invalid prefixes are refused as gRPC's Go server does, before the message is collected.
    #[test]
    fn prefixes_are_checked() {
        let check = |prefix: [u8; 5], code: Code, text: &str| {
            let received = [&prefix[..], &[0; 7]].concat();
            let status = Assembler::default()
                .take(&mut &received[..], MAX)
                .unwrap_err();
            assert_eq!((status.code, &*status.message), (code, text));
        };
        check(
            [0, 0, 0, 0, 101],
            Code::ResourceExhausted,
            "grpc: received message larger than max (101 vs. 100)",
        );
        check(
            [1, 255, 255, 255, 255],
            Code::ResourceExhausted,
            "grpc: received message larger than max (4294967295 vs. 100)",
        );
        check(
            [1, 0, 0, 0, 1],
            Code::Internal,
            "grpc: compressed flag set with identity or empty encoding",
        );
        check(
            [9, 0, 0, 0, 1],
            Code::Internal,
            "grpc: received unexpected payload format 9",
        );
    }

    /// Goal: compressed messages are unpacked, up to the limit for messages.
    #[test]
    fn gzip() {
        let check = |size: usize, expected: Result<usize, Code>| {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
            encoder.write_all(&vec![7; size]).unwrap();
            let packed = encoder.finish().unwrap();
            let mut received = vec![1, 0, 0, 0, packed.len() as u8];
            received.extend(packed);
            let message = Assembler::new(true).take(&mut &received[..], MAX);
            let message = message.map(|message| message.expect("it is complete").len());
            assert_eq!(message.map_err(|status| status.code), expected);
        };
        check(0, Ok(0));
        check(100, Ok(100));
        check(101, Err(Code::ResourceExhausted));
        check(30_000, Err(Code::ResourceExhausted));
        let garbage = Assembler::new(true).take(&mut &[1, 0, 0, 0, 2, 8, 8][..], MAX);
        assert_eq!(garbage.unwrap_err().code, Code::Internal);
    }

    /// Goal: timeouts are read by gRPC's grammar.
    #[test]
    fn timeouts() {
        let check = |text: &str, expected: Option<Duration>| {
            assert_eq!(read_timeout(text.as_bytes()), expected, "{text}");
        };
        check("1H", Some(Duration::from_secs(3_600)));
        check("99999999H", Some(Duration::from_secs(99_999_999 * 3_600)));
        check("2M", Some(Duration::from_secs(120)));
        check("7S", Some(Duration::from_secs(7)));
        check("5m", Some(Duration::from_millis(5)));
        check("5u", Some(Duration::from_micros(5)));
        check("5n", Some(Duration::from_nanos(5)));
        for bad in ["", "S", "5", "5x", "-5S", "123456789S", "5 S"] {
            check(bad, None);
        }
    }

    /// Goal: fields that make a call, and the errors for others.
    #[test]
    fn heads() {
        let check = |given: &[(&str, &str)],
                     verb: &str,
                     expected: Result<Option<Duration>, (&str, &str)>| {
            let mut fields = RequestFields::default();
            fields.add(b":method", verb.as_bytes());
            fields.add(b":path", b"/etcdserverpb.KV/Range");
            for (name, value) in given {
                fields.add(name.as_bytes(), value.as_bytes());
            }
            let head = fields.check();
            match (&head, expected) {
                (Ok(head), Ok(timeout)) => assert_eq!(head.timeout, timeout),
                (Err(refused), Err(expected)) => {
                    assert_eq!((refused.http_status, &*refused.status.message), expected)
                }
                (_, expected) => panic!("{head:?} is not {expected:?}"),
            }
        };
        let grpc = ("content-type", "application/grpc");
        check(&[grpc], "POST", Ok(None));
        check(
            &[
                ("content-type", "application/grpc+proto"),
                ("grpc-timeout", "1S"),
            ],
            "POST",
            Ok(Some(Duration::from_secs(1))),
        );
        check(&[grpc, ("grpc-encoding", "identity")], "POST", Ok(None));
        check(&[grpc, ("grpc-encoding", "gzip")], "POST", Ok(None));
        check(
            &[],
            "POST",
            Err(("415", "invalid gRPC request content-type \"\"")),
        );
        check(
            &[("content-type", "application/grpcx")],
            "POST",
            Err((
                "415",
                "invalid gRPC request content-type \"application/grpcx\"",
            )),
        );
        check(
            &[grpc],
            "GET",
            Err((
                "405",
                "Received a HEADERS frame with :method \"GET\" which should be POST",
            )),
        );
        check(
            &[grpc, ("grpc-timeout", "soon")],
            "POST",
            Err(("400", "malformed grpc-timeout: \"soon\"")),
        );
        check(
            &[grpc, ("grpc-encoding", "snappy")],
            "POST",
            Err((
                "200",
                "grpc: Decompressor is not installed for grpc-encoding \"snappy\"",
            )),
        );
        check(
            &[grpc, (":path", "/a/b")],
            "POST",
            Err(("200", "unknown service a")),
        );
        check(&[grpc, ("client-api-version", "3.7")], "POST", Ok(None));
        let mut fields = RequestFields::default();
        fields.add(b":path", b"/etcdserverpb.KV/Range");
        fields.add(b"content-type", b"application/grpc");
        fields.add(b"client-api-version", b"\xff\xfe");
        assert_eq!(
            fields.check().unwrap_err().status,
            status::INVALID_CLIENT_API_VERSION
        );
    }
}
