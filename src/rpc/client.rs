//! Calls to a member, for commands of operators and for discovery. Each connects, asks, and blocks its thread meanwhile.
//!
//! Not for a core of a server. Speaks the same HTTP/2 as the server side, over a socket of its own; one question needs no
//! runtime.

use std::io::{self, Read as _, Write as _};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use kontiki_http2::{Closed, Connection, Event, Field, Fields, Head, Settings};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustls::{ClientConfig, ClientConnection};

use super::grpc::{self, Assembler};
use crate::api::admin;
use crate::api::convert::frame;
use crate::api::form;
use crate::api::method::Method;
use crate::api::pb::Message;
use crate::api::pb::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use crate::api::pb::kontiki as pb;
use crate::api::status::{self, Code, Status};
use crate::base::Instant;
use crate::base::limits::{
    CLIENT_ANSWER_BYTES_MAX, CLIENT_HEADERS_BYTES_MAX, CLIENT_REASON_CHARS_MAX,
};
use crate::base::url::Url;
use crate::keyspace::auth::AuthError;
use crate::raft::ReadMode;
use crate::runtime::access::ClientAccess;
use crate::runtime::clock::Clock;
use crate::runtime::tls::TlsError;

/// Why there is no response.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The files for TLS cannot be used.
    #[error(transparent)]
    Tls(#[from] Box<TlsError>),
    /// The name has no address, no program listens there, or the connection broke.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// Another program than a member listens there.
    #[error("{0}")]
    Http2(#[from] Closed),
    /// The server speaks HTTP/2, but not gRPC.
    #[error("HTTP {status}, and no gRPC: no member of kontiki there?")]
    NotGrpc {
        /// HTTP's.
        status: String,
    },
    /// The member does not know the call.
    #[error("there are no read modes: an older version of kontiki, or another server")]
    Unknown,
    /// The member says no.
    #[error("{message} (code {code})")]
    Refused {
        /// gRPC's number.
        code: u32,
        /// Text of the member, fit for a terminal.
        message: String,
    },
    /// The member closed the connection instead of answering.
    #[error("the connection was closed before an answer")]
    Closed,
    /// Nothing came in time. What was asked for may have happened.
    #[error("no answer in time")]
    Late,
    /// The response is invalid.
    #[error("the response is invalid")]
    Nonsense,
}

/// Asks a member on what linearizable reads rest, as far as it knows.
///
/// # Errors
/// See [`ClientError`].
pub fn read_mode(member: &Url, access: &ClientAccess) -> Result<ReadMode, ClientError> {
    mode(Remote::open(member, access)?.call(Method::ReadMode, &pb::ReadModeRequest {})?)
}

/// Has a member change that for the whole cluster. To ask again does no harm.
///
/// # Errors
/// See [`ClientError`].
pub fn set_read_mode(
    member: &Url,
    access: &ClientAccess,
    wanted: ReadMode,
) -> Result<ReadMode, ClientError> {
    let request = pb::SetReadModeRequest {
        mode: admin::number(wanted),
    };
    mode(Remote::open(member, access)?.call(Method::SetReadMode, &request)?)
}

fn mode(answer: pb::ReadModeResponse) -> Result<ReadMode, ClientError> {
    admin::mode(answer.mode).ok_or(ClientError::Nonsense)
}

/// Member that this program calls.
pub struct Remote<'a> {
    url: &'a Url,
    access: &'a ClientAccess,
    tls: Option<Arc<ClientConfig>>,
    token: Option<String>,
}

impl<'a> Remote<'a> {
    /// Reads the certificates, and logs in if there is a user.
    pub fn open(url: &'a Url, access: &'a ClientAccess) -> Result<Remote<'a>, ClientError> {
        let tls = url
            .is_secure()
            .then(|| access.files.load(b"h2"))
            .transpose()
            .map_err(Box::new)?;
        let mut remote = Remote {
            url,
            access,
            tls,
            token: None,
        };
        if let Some(login) = access.login.clone() {
            let request = AuthenticateRequest {
                name: login.user,
                password: login.password,
            };
            remote.token = match remote.call::<AuthenticateResponse>(Method::Authenticate, &request)
            {
                Err(ClientError::Refused { message, .. })
                    if message == Status::from(AuthError::NotEnabled).message =>
                {
                    None
                }
                response => Some(response?.token),
            };
        }
        Ok(remote)
    }

    /// Makes a unary call.
    pub fn call<R: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
    ) -> Result<R, ClientError> {
        let message = frame(request).map_err(|_| ClientError::Nonsense)?;
        let clock = Clock::new();
        let due = clock.now() + self.access.call_time;
        let stream = connect(self.url, self.access.connect_time, &clock, due)?;
        let authority = authority(self.url);
        let head = grpc::request_head(
            method,
            self.tls.is_some(),
            &authority,
            self.token.as_deref(),
        );
        let session = |tls: &Arc<ClientConfig>| {
            let name = self
                .url
                .host()
                .to_owned()
                .try_into()
                .map_err(io::Error::other)?;
            ClientConnection::new(Arc::clone(tls), name).map_err(io::Error::other)
        };
        let tls = self.tls.as_ref().map(session).transpose()?;
        let response = ask(Line { stream, tls }, &head, &message, &clock, due)?;
        form::decode(response).map_err(|_| ClientError::Nonsense)
    }
}

/// Socket that never blocks, with or without TLS.
struct Line {
    stream: TcpStream,
    tls: Option<ClientConnection>,
}

impl Line {
    /// Sends from the front of `out`, as much as the socket takes. Returns whether bytes are left.
    fn send(&mut self, out: &mut Vec<u8>) -> io::Result<bool> {
        let Some(tls) = &mut self.tls else {
            let sent = self.stream.write(out)?;
            out.drain(..sent);
            return Ok(!out.is_empty());
        };
        let taken = tls.writer().write(out)?;
        out.drain(..taken);
        tls.write_tls(&mut self.stream)?;
        Ok(tls.wants_write())
    }

    /// Appends the bytes that have arrived. Returns false at the end of the connection.
    fn receive(&mut self, into: &mut Vec<u8>) -> io::Result<bool> {
        let Some(tls) = &mut self.tls else {
            let mut chunk = [0; 4_096];
            let count = self.stream.read(&mut chunk)?;
            into.extend_from_slice(&chunk[..count]);
            return Ok(count > 0);
        };
        let count = tls.read_tls(&mut self.stream)?;
        let ready = tls
            .process_new_packets()
            .map_err(io::Error::other)?
            .plaintext_bytes_to_read();
        tls.reader().take(ready as u64).read_to_end(into)?;
        Ok(count > 0)
    }
}

/// Fields of a response.
#[derive(Clone, Debug, Default)]
pub(super) struct ResponseFields {
    /// HTTP status, with its name.
    http_status: String,
    is_ok: bool,
    is_grpc: bool,
    code: Option<Vec<u8>>,
    message: Vec<u8>,
}

impl Fields for ResponseFields {
    fn add(&mut self, name: &[u8], value: &[u8]) {
        match name {
            b":status" => {
                self.is_ok = value == b"200";
                self.http_status = match StatusCode::from_bytes(value) {
                    Ok(status) => status.to_string(),
                    Err(_) => shown(&String::from_utf8_lossy(value)),
                };
            }
            b"content-type" => self.is_grpc = grpc::is_grpc(value),
            b"grpc-status" => self.code = Some(value.to_vec()),
            b"grpc-message" => self.message = value.to_vec(),
            _ => {}
        }
    }
}

impl ResponseFields {
    /// Returns the status that ends a call.
    pub(super) fn status(&self) -> Status {
        let code = Code::ALL
            .into_iter()
            .find(|code| self.code.as_deref() == Some(code.header().as_bytes()));
        Status::new(
            code.unwrap_or(Code::Unknown),
            status::message_text(&self.message),
        )
    }

    /// Checks the begin of a response. It may be the end too, or no response of gRPC.
    fn check_begin(&self, end: bool) -> Result<(), ClientError> {
        if !self.is_grpc || !end && !self.is_ok {
            return Err(ClientError::NotGrpc {
                status: self.http_status.clone(),
            });
        }
        if end { self.check_end() } else { Ok(()) }
    }

    /// Checks the status that ends a call. A missing or invalid one is an error.
    fn check_end(&self) -> Result<(), ClientError> {
        let code = self.code.as_deref().unwrap_or_default();
        let code: u32 = std::str::from_utf8(code)
            .ok()
            .and_then(|code| code.parse().ok())
            .ok_or(ClientError::Nonsense)?;
        if code == Code::Ok as u32 {
            return Ok(());
        }
        if code == Code::Unimplemented as u32 {
            return Err(ClientError::Unknown);
        }
        Err(ClientError::Refused {
            code,
            message: shown(&status::message_text(&self.message)),
        })
    }
}

/// Sends one request and reads its response, over a connection of their own.
fn ask(
    mut line: Line,
    head: &[Field<'_>],
    message: &[u8],
    clock: &Clock,
    due: Instant,
) -> Result<Bytes, ClientError> {
    let settings = Settings {
        header_list_bytes_max: CLIENT_HEADERS_BYTES_MAX,
        stream_window_bytes: CLIENT_ANSWER_BYTES_MAX as u32,
        ..Settings::default()
    };
    let mut connection = Connection::<ResponseFields>::client(settings, Duration::ZERO);
    let head = Head {
        fields: head,
        number: None,
    };
    let request = connection
        .open(&head, false, 0)
        .ok_or(ClientError::Closed)?;
    // Requests of operators are smaller than the first window.
    connection.send_data(request, message, true);
    let mut received = Vec::new();
    let mut assembler = Assembler::default();
    let mut answer = None;
    loop {
        let left = due.since(clock.now());
        if left == Duration::ZERO {
            return Err(ClientError::Late);
        }
        let has_more = match line.send(connection.output()) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => true,
            sent => sent?,
        };
        let mut flags = PollFlags::IN;
        flags.set(PollFlags::OUT, has_more);
        let span = Timespec {
            tv_sec: i64::try_from(left.as_secs()).unwrap_or(i64::MAX),
            tv_nsec: left.subsec_nanos().into(),
        };
        // If this is interrupted, the next turn asks again, for the time that is left.
        let _ = poll(&mut [PollFd::new(&line.stream, flags)], Some(&span));
        match line.receive(&mut received) {
            Ok(false) => return Err(ClientError::Closed),
            Ok(true) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
            Err(error) => return Err(error.into()),
        }
        let mut input = &received[..];
        while let Some(event) = connection.poll(&mut input, Duration::ZERO)? {
            match event {
                Event::Head { fields, end, .. } => {
                    fields.check_begin(end)?;
                    if end {
                        return Err(ClientError::Nonsense);
                    }
                }
                Event::Data { mut data, end, .. } => {
                    if answer.is_none() {
                        let taken = assembler.take(&mut data, CLIENT_ANSWER_BYTES_MAX as u64);
                        answer = taken.map_err(|_| ClientError::Nonsense)?;
                    }
                    if end {
                        return Err(ClientError::Nonsense);
                    }
                }
                Event::Trailers { fields, .. } => {
                    fields.check_end()?;
                    return answer.ok_or(ClientError::Nonsense);
                }
                Event::Reset { .. } => return Err(ClientError::Closed),
            }
        }
        let left = input.len();
        received.drain(..received.len() - left);
    }
}

/// Host and port as a request names them.
fn authority(member: &Url) -> String {
    let (host, port) = (member.host(), member.port());
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

/// To the first address of its name that takes it. How long a name may take to look up, the system says.
fn connect(
    member: &Url,
    time_max: Duration,
    clock: &Clock,
    due: Instant,
) -> Result<TcpStream, ClientError> {
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    for address in (member.host(), member.port()).to_socket_addrs()? {
        let left = due.since(clock.now());
        if left == Duration::ZERO {
            return Err(ClientError::Late);
        }
        match TcpStream::connect_timeout(&address, left.min(time_max)) {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                stream.set_nonblocking(true)?;
                return Ok(stream);
            }
            Err(error) => failure = error,
        }
    }
    Err(failure.into())
}

/// Makes a text of the peer fit for a terminal: of limited length, and without control characters.
fn shown(text: &str) -> String {
    let visible = |letter: char| match letter {
        // What turns the direction of the text around it.
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
            char::REPLACEMENT_CHARACTER
        }
        letter if letter.is_control() => char::REPLACEMENT_CHARACTER,
        letter => letter,
    };
    text.chars()
        .take(CLIENT_REASON_CHARS_MAX)
        .map(visible)
        .collect()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    /// No connection on loopback takes so long.
    const PATIENCE: Duration = Duration::from_secs(3);

    /// Goal: a member is named as HTTP wants it, however its URL is spelt.
    #[test]
    fn authorities() {
        let check = |url: &str, expected: &str| {
            let url = Url::parse(url).expect("a URL");
            assert_eq!(authority(&url), expected);
        };
        check("http://member:2379", "member:2379");
        check("HTTP://Member:2379", "Member:2379");
        check("http://10.0.0.1:1", "10.0.0.1:1");
        check("http://[::1]:2379", "[::1]:2379");
    }

    /// Goal: what is shown of a text has an end and moves no cursor.
    #[test]
    fn shown_texts() {
        assert_eq!(shown("no \u{e9} is left"), "no \u{e9} is left");
        assert_eq!(shown("\u{1b}[2J\n"), "\u{fffd}[2J\u{fffd}");
        assert_eq!(shown("\u{202e}a\u{2069}"), "\u{fffd}a\u{fffd}");
        let long = "\u{e9}".repeat(CLIENT_REASON_CHARS_MAX + 1);
        assert_eq!(shown(&long).chars().count(), CLIENT_REASON_CHARS_MAX);
    }

    /// Goal: peers that are silent, or say nothing without end, are left.
    #[test]
    #[expect(
        clippy::disallowed_methods,
        reason = "a peer on a thread of its own, which blocks, and whose port is any"
    )]
    fn endless_peers() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("bound");
        let member = Url::parse(&format!("http://{address}")).expect("a URL");
        let clock = Clock::new();
        let talk = |noise: Vec<u8>| {
            let listener = listener.try_clone().expect("another handle");
            std::thread::spawn(move || {
                let (mut peer, _) = listener.accept().expect("it connects");
                let _ = peer.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]);
                while !noise.is_empty() && peer.write_all(&noise).is_ok() {}
                // Until the client leaves.
                let _ = peer.read_to_end(&mut Vec::new());
            })
        };
        let call = |noise| {
            let talking = talk(noise);
            let due = clock.now() + PATIENCE / 10;
            let stream = connect(&member, PATIENCE, &clock, due).expect("it listens");
            let answer = ask(Line { stream, tls: None }, &[], &[], &clock, due);
            talking.join().expect("its peer has gone");
            answer
        };
        let answer = call(Vec::new());
        assert!(matches!(answer, Err(ClientError::Late)), "{answer:?}");
        let unknown_frames = [0, 0, 0, 0xfa, 0, 0, 0, 0, 0].repeat(8 << 10);
        let answer = call(unknown_frames);
        assert!(matches!(answer, Err(ClientError::Http2(_))), "{answer:?}");
        let answer = connect(&member, PATIENCE, &clock, Instant(0));
        assert!(matches!(answer, Err(ClientError::Late)), "{answer:?}");
    }
}
