//! gRPC client for many concurrent calls on one connection, cheap enough for a load generator.
//!
//! Everything runs on one thread. The connection only appends to a buffer, and the driver task sends the data of all
//! calls with one system call at the end of its turn. Without that, `h2` makes one system call per message.

use std::cell::RefCell;
use std::fmt;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use http::{HeaderMap, HeaderValue, Method, Request, Uri, Version, header};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// Limit of the send buffer.
const SEND_BUFFER_BYTES_MAX: usize = 256 * 1024;
/// Flow-control window of one call, enough for a page of large values.
const STREAM_WINDOW_BYTES: u32 = 16 * 1024 * 1024;
/// Flow-control window of a connection.
const CONNECTION_WINDOW_BYTES: u32 = 64 * 1024 * 1024;
/// Size of gRPC's message prefix: compression flag and length.
const PREFIX_BYTES: usize = 5;

/// Reason of a call without a response message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallError {
    /// gRPC status of the server, other than OK.
    Refused {
        /// The gRPC status code.
        code: u32,
        /// Percent-encoded status message.
        message: String,
    },
    /// Refused by the server before processing (REFUSED_STREAM, or a GOAWAY that excludes the call). The call had no
    /// effect.
    NotTaken(String),
    /// Interrupted by the end of the connection. The call may have taken effect.
    Broken(String),
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CallError::Refused { code, message } => {
                write!(f, "refused with code {code}: {message}")
            }
            CallError::NotTaken(cause) => write!(f, "not taken: {cause}"),
            CallError::Broken(cause) => write!(f, "broken: {cause}"),
        }
    }
}

impl std::error::Error for CallError {}

impl From<h2::Error> for CallError {
    fn from(error: h2::Error) -> CallError {
        let text = error.to_string();
        match error.reason() {
            Some(h2::Reason::REFUSED_STREAM) => CallError::NotTaken(text),
            // h2 ends calls above a graceful GOAWAY's last stream with its NO_ERROR.
            Some(h2::Reason::NO_ERROR) if error.is_go_away() => CallError::NotTaken(text),
            _ => CallError::Broken(text),
        }
    }
}

/// Connection to a server. Clones share it.
#[derive(Clone)]
pub struct Client {
    send: SendRequest<Bytes>,
    address: SocketAddr,
    scheme: &'static str,
    token: Option<HeaderValue>,
}

/// Runs a future and the local tasks that it spawns on this thread.
pub fn block_on<F: Future>(future: F) -> F::Output {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a reactor for this thread");
    tokio::task::LocalSet::new().block_on(&runtime, future)
}

impl Client {
    /// Connects. The connection's driver runs as a local task until all clones and calls have ended.
    pub async fn connect(address: SocketAddr) -> io::Result<Client> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Client::over(stream, address, "http").await
    }

    /// Begins HTTP/2 on a connected stream, such as one with TLS.
    pub async fn over(
        stream: impl AsyncRead + AsyncWrite + Unpin + 'static,
        address: SocketAddr,
        scheme: &'static str,
    ) -> io::Result<Client> {
        let wire = Rc::new(RefCell::new(Wire {
            stream,
            unsent: BytesMut::with_capacity(SEND_BUFFER_BYTES_MAX),
        }));
        let (send, mut connection) = h2::client::Builder::new()
            .initial_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            // Tests send far more calls at once than a server admits. The excess waits in the client.
            .initial_max_send_streams(usize::from(u16::MAX))
            .handshake(Coalescing(Rc::clone(&wire)))
            .await
            .map_err(io::Error::other)?;
        tokio::task::spawn_local(poll_fn(move |cx| {
            let driven = Pin::new(&mut connection).poll(cx);
            // Ignore errors: the next read of the connection reports them.
            let _ = wire.borrow_mut().poll_send(cx);
            driven.map(drop)
        }));
        Ok(Client {
            send,
            address,
            scheme,
            token: None,
        })
    }

    /// Returns a client that sends this token with each call.
    #[must_use]
    pub fn with_token(self, token: &str) -> Client {
        let token = Some(token.try_into().expect("a token is ASCII"));
        Client { token, ..self }
    }

    /// Calls `path` with one message, and decodes the one message of the response.
    pub async fn call<A: Message + Default>(
        &self,
        path: &'static str,
        message: &impl Message,
    ) -> Result<A, CallError> {
        let request = self.prepare(path);
        let answer = self.send(request, framed(message)).await?;
        A::decode(answer).map_err(|error| CallError::Broken(error.to_string()))
    }

    /// Connects, and calls `path` once. Fails after `time_max`.
    pub async fn call_once<A: Message + Default>(
        address: SocketAddr,
        path: &'static str,
        message: &impl Message,
        time_max: Duration,
    ) -> Result<A, CallError> {
        let called = async {
            let client = Client::connect(address).await;
            let client = client.map_err(|error| CallError::Broken(error.to_string()))?;
            client.call(path, message).await
        };
        let late = |_| CallError::Broken(format!("no answer within {time_max:?}"));
        let called = tokio::time::timeout(time_max, called).await;
        called.map_err(late)?
    }

    /// Creates the head of a call, which can be sent any number of times.
    pub fn prepare(&self, path: &'static str) -> Request<()> {
        let mut request = Request::new(());
        *request.method_mut() = Method::POST;
        *request.version_mut() = Version::HTTP_2;
        *request.uri_mut() = Uri::builder()
            .scheme(self.scheme)
            .authority(self.address.to_string())
            .path_and_query(path)
            .build()
            .expect("an address and a path make a URI");
        let headers = request.headers_mut();
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/grpc"),
        );
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
        if let Some(token) = &self.token {
            headers.insert("token", token.clone());
        }
        request
    }

    /// Sends a prepared head with one framed message, and returns the message of the response.
    pub async fn send(&self, head: Request<()>, message: Bytes) -> Result<Bytes, CallError> {
        let mut send = self.send.clone().ready().await?;
        let (response, mut body) = send.send_request(head, false)?;
        drop(send);
        body.send_data(message, true)?;
        let response = response.await?;
        if response.headers().contains_key("grpc-status") {
            check_status(response.headers())?;
            return Err(CallError::Broken("an OK without a message".into()));
        }
        let mut body = response.into_body();
        let mut received = Bytes::new();
        while let Some(part) = body.data().await {
            let part = part?;
            // Ignore errors: an ended stream needs no window.
            let _ = body.flow_control().release_capacity(part.len());
            received = if received.is_empty() {
                part
            } else {
                let mut joined = BytesMut::with_capacity(received.len() + part.len());
                joined.extend_from_slice(&received);
                joined.extend_from_slice(&part);
                joined.freeze()
            };
        }
        let trailers = body.trailers().await?;
        check_status(&trailers.unwrap_or_default())?;
        if received.len() < PREFIX_BYTES {
            return Err(CallError::Broken("an OK without a message".into()));
        }
        Ok(received.split_off(PREFIX_BYTES))
    }
}

/// Call with several messages in both directions.
pub struct CallStream {
    send: SendStream<Bytes>,
    receive: RecvStream,
    unread: BytesMut,
}

impl Client {
    /// Opens a stream with its first message. Some servers respond only after it.
    pub async fn stream(
        &self,
        path: &'static str,
        first: &impl Message,
    ) -> Result<CallStream, CallError> {
        self.open(path, first, false).await
    }

    /// Opens a stream with its first message, which may be the last.
    pub async fn open(
        &self,
        path: &'static str,
        first: &impl Message,
        is_last: bool,
    ) -> Result<CallStream, CallError> {
        let mut send = self.send.clone().ready().await?;
        let (response, mut body) = send.send_request(self.prepare(path), false)?;
        body.send_data(framed(first), is_last)?;
        let response = response.await?;
        if response.headers().contains_key("grpc-status") {
            check_status(response.headers())?;
        }
        Ok(CallStream {
            send: body,
            receive: response.into_body(),
            unread: BytesMut::new(),
        })
    }
}

impl CallStream {
    /// Sends a further message.
    pub fn send(&mut self, message: &impl Message) -> Result<(), CallError> {
        Ok(self.send.send_data(framed(message), false)?)
    }

    /// Drops the bytes of the response as they arrive, and returns their number.
    pub async fn skip_to_end(mut self) -> Result<usize, CallError> {
        let mut size = 0;
        while let Some(part) = self.receive.data().await {
            let part = part?;
            size += part.len();
            // Ignore errors: an ended stream needs no window.
            let _ = self.receive.flow_control().release_capacity(part.len());
        }
        check_status(&self.receive.trailers().await?.unwrap_or_default())?;
        Ok(size)
    }

    /// Returns the next message of the server; `None` at the end of the stream.
    pub async fn next<A: Message + Default>(&mut self) -> Option<A> {
        loop {
            if let Some((prefix, rest)) = self.unread.split_at_checked(PREFIX_BYTES) {
                let size = (&prefix[1..]).get_u32() as usize;
                if rest.len() >= size {
                    self.unread.advance(PREFIX_BYTES);
                    return A::decode(self.unread.split_to(size)).ok();
                }
            }
            let part = self.receive.data().await?.ok()?;
            // Ignore errors: an ended stream needs no window.
            let _ = self.receive.flow_control().release_capacity(part.len());
            self.unread.extend_from_slice(&part);
        }
    }
}

/// Encodes a message with gRPC's prefix.
pub fn framed(message: &impl Message) -> Bytes {
    let size = message.encoded_len();
    let mut frame = BytesMut::with_capacity(PREFIX_BYTES + size);
    frame.put_u8(0);
    frame.put_u32(u32::try_from(size).expect("a message below 4 GiB"));
    message
        .encode(&mut frame)
        .expect("a growing buffer has room");
    frame.freeze()
}

fn check_status(headers: &HeaderMap) -> Result<(), CallError> {
    let text = |name| {
        headers
            .get(name)
            .and_then(|value: &HeaderValue| value.to_str().ok())
    };
    match text("grpc-status").and_then(|code| code.parse().ok()) {
        Some(0) => Ok(()),
        Some(code) => Err(CallError::Refused {
            code,
            message: text("grpc-message").unwrap_or_default().to_owned(),
        }),
        None => Err(CallError::Broken("no grpc-status".into())),
    }
}

/// Socket and unsent data.
struct Wire<S> {
    stream: S,
    unsent: BytesMut,
}

impl<S: AsyncWrite + Unpin> Wire<S> {
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            let sent = ready!(Pin::new(&mut self.stream).poll_write(cx, &self.unsent))?;
            if sent == self.unsent.len() {
                // `clear` keeps the whole capacity; `advance` would lose the front of it.
                self.unsent.clear();
            } else {
                self.unsent.advance(sent);
            }
        }
        Pin::new(&mut self.stream).poll_flush(cx)
    }
}

/// Stream for `h2` whose flush does nothing, because the driver sends.
struct Coalescing<S>(Rc<RefCell<Wire<S>>>);

impl<S: AsyncRead + Unpin> AsyncRead for Coalescing<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.borrow_mut().stream).poll_read(cx, into)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Coalescing<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut wire = self.0.borrow_mut();
        if wire.unsent.len() >= SEND_BUFFER_BYTES_MAX {
            ready!(wire.poll_send(cx))?;
        }
        wire.unsent.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut wire = self.0.borrow_mut();
        ready!(wire.poll_send(cx))?;
        Pin::new(&mut wire.stream).poll_shutdown(cx)
    }
}
