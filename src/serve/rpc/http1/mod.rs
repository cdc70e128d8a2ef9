//! One HTTP/1.1 connection, for people, probes and load balancers.
//!
//! Runs as one task on the core that accepted it, one request at a time. The library has no timers of its own; a
//! connection whose client stalls is closed. An idle one stays, unless connections are scarce. Requests that no path
//! sees, such as malformed ones, end their connection with etcd's response. After an upgrade, the connection carries one
//! call as a WebSocket.
//!
//! The library's state and buffers take most of a connection's memory. So they exist only from the first byte of a request
//! to the end of its response, or to the head of a stream.

mod body;
mod line;
mod progress;
mod upgrade;

use std::cell::{Cell, RefCell};
use std::error::Error;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Poll, ready};
use std::time::Duration;

use futures_lite::future::or;
use http::{HeaderName, HeaderValue, Method, StatusCode, Version, header};
use hyper::body::{Body, Incoming};
use hyper::rt::Write;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use kontiki_runtime::io::client_stream::Duplex;

use self::body::ResponseBody;
use self::line::{Line, Stream};
use self::progress::{Phase, Progress, Serving};
use crate::budget::Share;
use crate::budget::stall::StallClock;
use crate::calls::connections::{Admission, Client, StreamPlace};
use crate::calls::edge::Edge;
use crate::limits::{
    EDGE_HTTP1_HEAD_BYTES_MAX, EDGE_HTTP1_HEADERS_MAX, EDGE_HTTP1_IDLE_MS_MAX,
    EDGE_HTTP1_LINGER_BYTES_MAX, EDGE_HTTP1_LINGER_MS_MAX, EDGE_HTTP1_REQUEST_BYTES,
    EDGE_HTTP1_STREAM_BYTES, EDGE_TICK_MS, EDGE_WEBSOCKET_BYTES,
};
use crate::observe::counters::count;
use crate::web::gateway::{self, Pieces, WebSocketCall};
use crate::web::http::{self as rules, Page, Refusal};
use crate::web::pages::{PageRequest, Pages, Reply};
use crate::wire::Wire;

/// Requests of one connection.
struct Service {
    edge: Rc<Edge>,
    client: Client,
    pages: Pages,
    progress: Rc<Progress>,
    /// Set when the body of a request was not read to its end.
    left_body: Cell<bool>,
    /// Call that follows the response to an upgrade.
    upgraded: Cell<Option<WebSocketCall>>,
    /// Stream that follows the head of its response.
    stream: RefCell<Option<Stream>>,
    /// Booking by that stream or that call, if it may last for ever.
    stream_place: Cell<Option<StreamPlace>>,
}

/// Serves a connection that does not speak HTTP/2.
pub(super) async fn serve<IO>(wire: Wire<IO>, edge: Rc<Edge>, admission: Admission, client: Client)
where
    IO: Duplex + 'static,
{
    let service = Service {
        edge: Rc::clone(&edge),
        upgraded: Cell::new(None),
        stream: RefCell::new(None),
        stream_place: Cell::new(None),
        pages: Pages::new(Rc::clone(&edge), &client),
        client,
        progress: Rc::new(Progress::new(edge.budget.hold(Share::Connections))),
        left_body: Cell::new(false),
    };
    let mut line = Line::new(wire, Rc::clone(&service.progress));
    let stalled = async {
        await_stall(&edge, &admission, &service.progress).await;
        Err(io::ErrorKind::TimedOut.into())
    };
    let Ok(refusal) = or(service.serve_all(&mut line), stalled).await else {
        return;
    };
    if refusal.is_some() {
        count(&edge.counters().expelled);
    }
    let upgraded = service.upgraded.take();
    let is_client_sending = refusal.is_some()
        || upgraded.is_some()
        || service.left_body.get()
        || !line.wire.unread().is_empty();
    if let Some(call) = upgraded {
        service.progress.held.set(EDGE_WEBSOCKET_BYTES);
        // Boxed, so that other connections do not carry its state.
        Box::pin(call.serve(&edge, &admission, &mut line.wire)).await;
    }
    let closing = async {
        // Ignore errors: the client closed the connection first.
        let _ = close(&mut line.wire, refusal, is_client_sending).await;
    };
    let linger = Duration::from_millis(EDGE_HTTP1_LINGER_MS_MAX);
    or(closing, edge.clock.sleep(linger)).await;
}

/// Completes when the client has stalled, or has been idle while connections are scarce.
async fn await_stall(edge: &Edge, admission: &Admission, progress: &Progress) {
    let idle = Duration::from_millis(EDGE_HTTP1_IDLE_MS_MAX);
    let tick = Duration::from_millis(EDGE_TICK_MS);
    let mut timer = edge.clock.sleep(tick);
    progress.stall.set(StallClock::started(edge.clock.now()));
    let (mut is_parked, mut is_resting) = (false, false);
    poll_fn(|cx| {
        // Has the task woken for a shutdown, and for the loss of the leader.
        admission.is_stopping(cx);
        if is_parked && !progress.is_between_requests() || is_resting && !progress.is_resting() {
            // The time of a request begins with its first byte.
            (is_parked, is_resting) = (false, false);
            progress.stall.set(StallClock::started(edge.clock.now()));
            timer = edge.clock.sleep(tick);
        }
        while !is_resting && timer.as_mut().poll(cx).is_ready() {
            let stall = progress.stall(edge.clock.now());
            let (phase, is_blocked) = (progress.phase.get(), progress.is_blocked.get());
            let is_in_the_way = edge.needs_http1_memory(phase == Phase::Receiving, is_blocked)
                || progress.awaits_request() && edge.budget.is_contended(Share::Connections);
            let is_over = stall.0 >= idle || stall.is_fatal(is_in_the_way);
            is_parked = progress.is_between_requests();
            if is_over && phase == Phase::Serving && !is_blocked {
                // A late response is no stall of the client. The next turn checks whether the client has gone.
                progress.phase.set(Phase::Calling);
                cx.waker().wake_by_ref();
            } else if is_over && (!is_parked || are_connections_scarce(edge)) {
                // An idle connection stays if it can: a close races with the next request, which many clients do not retry.
                return Poll::Ready(());
            }
            is_resting = progress.is_resting();
            if !is_resting {
                timer = edge.clock.sleep(if is_parked { idle } else { tick });
            }
        }
        Poll::Pending
    })
    .await;
}

/// Returns whether more than half of the connections, or of their memory, are in use.
fn are_connections_scarce(edge: &Edge) -> bool {
    edge.connections_free() < edge.config.connections_max / 2
        || edge.budget.is_half_full(Share::Connections)
}

/// Returns the response to a request that was refused; none when the connection broke.
fn refusal(error: &hyper::Error) -> Option<Refusal> {
    let by_service = error.source().and_then(|source| source.downcast_ref());
    if let Some(refusal) = by_service {
        Some(*refusal)
    } else if error.is_parse_too_large() {
        Some(Refusal::HeadTooLarge)
    } else if error.is_parse() || error.is_incomplete_message() {
        Some(Refusal::Malformed)
    } else {
        None
    }
}

/// Closes a connection in stages: our side first, and the socket once the client has ended its own.
///
/// A socket that is closed while the client sends answers with a reset, and a client that gets one drops the response
/// before reading it.
async fn close<IO>(
    wire: &mut Wire<IO>,
    refusal: Option<Refusal>,
    is_client_sending: bool,
) -> io::Result<()>
where
    IO: Duplex,
{
    if let Some(refusal) = refusal {
        let response = refusal.response();
        poll_fn(|cx| wire.poll_append(cx, &[IoSlice::new(response.as_bytes())])).await?;
    }
    poll_fn(|cx| wire.poll_finish(cx)).await?;
    if !is_client_sending {
        return Ok(());
    }
    let mut dropped_bytes = 0;
    poll_fn(|cx| {
        wire.begin_turn();
        while dropped_bytes < EDGE_HTTP1_LINGER_BYTES_MAX {
            ready!(wire.poll_unread(cx))?;
            let unread_bytes = wire.unread().len();
            if unread_bytes == 0 {
                break;
            }
            wire.consume(unread_bytes);
            dropped_bytes += unread_bytes;
        }
        Poll::Ready(Ok(()))
    })
    .await
}

impl Service {
    /// Serves requests until the connection is to be closed or upgraded. Returns the refusal that ends it, if any.
    async fn serve_all<IO: Duplex>(&self, line: &mut Line<IO>) -> io::Result<Option<Refusal>> {
        while poll_fn(|cx| line.poll_request(cx, self.edge.is_stopping())).await? {
            // Boxed, so that a quiet connection does not carry its state.
            match Box::pin(self.run_library(line)).await? {
                Some(Ok(())) => return Ok(None),
                Some(Err(error)) => {
                    return refusal(&error).map(Some).ok_or(io::Error::other(error));
                }
                None => {}
            }
            if let Some(stream) = self.stream.take() {
                self.progress.held.set(EDGE_HTTP1_STREAM_BYTES);
                if !line.send_stream(stream).await? {
                    break;
                }
            }
            self.progress.held.set(0);
            self.stream_place.take();
        }
        poll_fn(|cx| Pin::new(&mut *line).poll_shutdown(cx))
            .await
            .map(|()| None)
    }

    /// Runs the library for as long as it is needed. Returns its result if it has ended the connection.
    async fn run_library<IO: Duplex>(
        &self,
        line: &mut Line<IO>,
    ) -> io::Result<Option<hyper::Result<()>>> {
        self.book_request(&mut line.wire).await?;
        // Begins before the library reads the body.
        let service = service_fn(|request| self.serve(request, Serving::begin(&self.progress)));
        let mut connection = Builder::new()
            .header_read_timeout(None)
            // A script that closes its sending side after the request still wants the answer.
            .half_close(true)
            // Scripts look for headers as etcd writes them.
            .title_case_headers(true)
            // Otherwise the library copies each chunk, and keeps the room of the largest.
            .writev(true)
            .max_buf_size(EDGE_HTTP1_HEAD_BYTES_MAX)
            .max_header_size(EDGE_HTTP1_HEAD_BYTES_MAX)
            .max_headers(EDGE_HTTP1_HEADERS_MAX)
            .serve_connection(line, service);
        let (progress, mut stopping) = (&self.progress, false);
        let ended = poll_fn(|cx| {
            if !stopping && self.edge.is_stopping() {
                stopping = true;
                Pin::new(&mut connection).graceful_shutdown();
            }
            if let Poll::Ready(ended) = Pin::new(&mut connection).poll(cx) {
                return Poll::Ready(Some(ended));
            }
            let is_idle = progress.is_between_requests()
                && progress.is_reading.get()
                && !self.left_body.get();
            match is_idle || self.stream.borrow().is_some() && !progress.has_stream_head.get() {
                true => Poll::Ready(None),
                false => Poll::Pending,
            }
        })
        .await;
        let parts = connection.into_parts();
        parts.io.wire.put_back(&parts.read_buf);
        Ok(ended)
    }

    /// Waits until the library has room for a request.
    async fn book_request<IO: Duplex>(&self, wire: &mut Wire<IO>) -> io::Result<()> {
        let (edge, progress, mut waiter) = (&self.edge, &self.progress, None);
        let (size, patience) = (EDGE_HTTP1_REQUEST_BYTES as u64, edge.config.request_timeout);
        progress.phase.set(Phase::Queued);
        let booked = poll_fn(
            |cx| match progress.held.poll_book(&mut waiter, size, patience, cx) {
                Poll::Pending if edge.is_stopping() || !wire.end_turn() => Poll::Ready(false),
                booked => booked,
            },
        );
        if !booked.await {
            return Err(io::Error::other(self.refuse_for_memory()));
        }
        progress.phase.set(Phase::Idle);
        progress.head_bytes.take();
        Ok(())
    }

    async fn serve(
        &self,
        request: http::Request<Incoming>,
        serving: Serving,
    ) -> Result<http::Response<ResponseBody>, Refusal> {
        let (head, body) = request.into_parts();
        if !self.progress.count_head(head.headers.capacity()) {
            return Err(self.refuse_for_memory());
        }
        let hosts = head.headers.get_all(header::HOST).iter();
        let needs_host = head.version == Version::HTTP_11 && head.method != Method::CONNECT;
        rules::check_hosts(hosts.map(HeaderValue::as_bytes), needs_host)?;
        // A client that waits for leave to send its body is spared it, as with etcd.
        let is_waiting = !body.is_end_stream()
            && head.version == Version::HTTP_11
            && head
                .headers
                .get(header::EXPECT)
                .is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"));
        let mut kept = self.pages.body_for(
            head.method.as_str(),
            head.uri.path(),
            body.size_hint().exact(),
        );
        if kept.is_some() && body.is_end_stream() && upgrade::is_wanted(&head) {
            return self.upgrade(&head, serving);
        }
        let is_read = match &mut kept {
            Some(kept) => body::collect(body, kept, &self.progress).await?,
            None => {
                self.progress.phase.set(Phase::Skipping);
                !is_waiting && body::skip(body).await
            }
        };
        self.progress.phase.set(Phase::Serving);
        if kept.is_some()
            && gateway::find_method(head.uri.path()).is_ok_and(|method| method.may_last())
        {
            self.progress.phase.set(Phase::Calling);
        }
        let mut reply = self
            .pages
            .answer(&page_request(&head, &self.client), kept)
            .await;
        let is_stream = |pieces: &mut Pieces| pieces.may_last && head.method != Method::HEAD;
        let mut response = match reply.pieces.take_if(is_stream) {
            Some(pieces) => {
                // A stream of renewals ends with its body, and leaked watches must not stop it.
                if !gateway::find_method(head.uri.path()).is_ok_and(|method| method.is_urgent()) {
                    self.admit_stream(EDGE_HTTP1_STREAM_BYTES)?;
                }
                self.progress.phase.set(Phase::Calling);
                self.progress.has_stream_head.set(true);
                self.stream.replace(Some(Stream {
                    pieces,
                    is_chunked: head.version == Version::HTTP_11,
                    serving,
                }));
                response_head(&reply.page).map(|()| ResponseBody::Stream)
            }
            None => respond(reply, serving),
        };
        // A client may have sent the first bytes for its tunnel, and they are no request.
        if !is_read || head.method == Method::CONNECT {
            self.left_body.set(true);
            let close = HeaderValue::from_static("close");
            response.headers_mut().insert(header::CONNECTION, close);
        }

        Ok(response)
    }

    /// Responds to a request for a WebSocket. If it is accepted, the library ends after the response.
    fn upgrade(
        &self,
        head: &http::request::Parts,
        serving: Serving,
    ) -> Result<http::Response<ResponseBody>, Refusal> {
        let (request, config) = (page_request(head, &self.client), &self.edge.config);
        let accepted = match self.pages.rejection(&request) {
            Some(page) => Err(page),
            None => upgrade::accept(head, &request, &config.origins),
        };
        match accepted {
            Ok((call, headers)) => {
                self.admit_stream(EDGE_WEBSOCKET_BYTES)?;
                self.upgraded.set(Some(call));
                let mut response = http::Response::new(ResponseBody::Whole(None));
                *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
                *response.headers_mut() = headers;
                Ok(response)
            }
            Err(page) => Ok(respond(page.into(), serving)),
        }
    }

    fn admit_stream(&self, stream_bytes: usize) -> Result<(), Refusal> {
        let place = self.edge.admit_stream(&self.client, stream_bytes);
        let place = place.ok_or_else(|| self.refuse_for_memory())?;
        self.stream_place.set(Some(place));
        Ok(())
    }

    fn refuse_for_memory(&self) -> Refusal {
        let reason = "HTTP/1.1 requests and streams exceed the memory budget of connections";
        self.edge
            .notes
            .overload_of(self.client.address, None, reason);
        Refusal::NoMemory
    }
}

fn page_request<'a>(head: &'a http::request::Parts, client: &Client) -> PageRequest<'a> {
    let header = |name: &str| {
        let value = head.headers.get(name);
        value.and_then(|value| value.to_str().ok())
    };
    // The target counts before the header when it names a host itself.
    let authority = head.uri.authority().map(http::uri::Authority::as_str);
    PageRequest {
        address: client.address,
        has_certificate: client.has_certificate,
        verb: head.method.as_str(),
        path: head.uri.path(),
        query: head.uri.query(),
        authority: authority.or_else(|| header("host")).unwrap_or_default(),
        // An origin that is not ASCII must not count as none.
        origin: head
            .headers
            .get(header::ORIGIN)
            .map(|value| value.to_str().unwrap_or_default()),
        token: header("grpc-metadata-token").or_else(|| header("authorization")),
        needs_leader: header("grpc-metadata-hasleader") == Some("true"),
        content_type: header("content-type").unwrap_or_default(),
        is_http1: true,
    }
}

fn response_head(page: &Page) -> http::Response<()> {
    let mut response = http::Response::new(());
    *response.status_mut() = StatusCode::from_u16(page.status).expect("pages have valid statuses");
    for (name, value) in page.fields() {
        if let Ok(value) = HeaderValue::from_str(value) {
            response
                .headers_mut()
                .insert(HeaderName::from_static(name), value);
        }
    }
    response
}

fn respond(Reply { page, pieces }: Reply, serving: Serving) -> http::Response<ResponseBody> {
    let mut response = response_head(&page).map(|()| ResponseBody::Whole(None));
    if let Some(pieces) = pieces {
        *response.body_mut() = ResponseBody::Pieces {
            pieces,
            _serving: serving,
        };
    } else if !page.body.is_empty() {
        *response.body_mut() = ResponseBody::Whole(Some(page.body.into()));
    }
    response
}
