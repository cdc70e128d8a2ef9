//! Requests for pages, such as `/health` and the JSON gateway, among the streams of a connection.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use kontiki_http2::{Head, Reason};

use super::backlog::Backlog;
use super::streams::{Connection, PAGE};
use crate::budget::stall::StallClock;
use crate::budget::{Booking, Share, Urgency};
use crate::calls::connections::Client;
use crate::calls::edge::Edge;
use crate::calls::table::Calls;
use crate::limits::{EDGE_CALL_BYTES, EDGE_PAGES_MAX, EDGE_STREAM_TURN_BYTES};
use crate::web::gateway::{Pieces, RequestBody};
use crate::web::pages::{PageRequest, Pages, Reply};
use crate::wire::grpc::{self, PageFields};

/// Open requests, in the order in which they may send.
#[derive(Default)]
pub(super) struct PageStreams(VecDeque<PageStream>);

struct PageStream {
    stream: u32,
    state: State,
    stall: StallClock,
    /// Received bytes for which the stream has got no new window.
    unreleased_bytes: usize,
    held: Booking,
}

enum State {
    Receiving(Box<(Pages, PageFields, RequestBody)>),
    Waiting(Pin<Box<dyn Future<Output = Reply>>>),
    /// The rest of a piece, and the further ones.
    Sending(Bytes, Option<Pieces>),
}

impl PageStreams {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether a body waits for memory.
    pub(super) fn has_waiting(&self) -> bool {
        !self.is_empty() && self.bodies().any(RequestBody::lacks_room)
    }

    pub(super) fn is_uploading(&self) -> bool {
        self.bodies().any(RequestBody::is_uploading)
    }

    fn bodies(&self) -> impl Iterator<Item = &RequestBody> {
        self.0.iter().filter_map(PageStream::body)
    }

    /// Lends memory to the waiting bodies, and opens their windows. `drains` opens them without a loan too.
    pub(super) fn lend(&mut self, connection: &mut Connection, drains: bool) {
        for page in &mut self.0 {
            if let State::Receiving(request) = &mut page.state
                && let Some(window) = request.2.lend(drains)
            {
                page.stall = StallClock::default();
                connection.extend_window(page.stream, window);
            }
        }
    }

    /// Begins a request. `end` is set if it has no body.
    pub(super) fn begin(
        &mut self,
        edge: &Rc<Edge>,
        client: &Client,
        connection: &mut Connection,
        stream: u32,
        fields: PageFields,
        end: bool,
    ) {
        let texts = [&fields.target, &fields.authority, &fields.content_type]
            .into_iter()
            .chain(&fields.origin)
            .chain(&fields.token);
        let size = EDGE_CALL_BYTES as usize + texts.map(String::len).sum::<usize>();
        let others: usize = self.0.iter().map(|page| page.held.bytes()).sum();
        let held = edge.budget.hold(Share::Calls);
        if self.0.len() >= EDGE_PAGES_MAX
            || others as u64 > edge.connection_bytes_max(Share::Calls)
            || !held.try_set(size)
        {
            return refuse(edge, connection, stream);
        }
        let pages = Pages::new(Rc::clone(edge), client);
        let state = match pages.body_for(&fields.verb, &fields.target, fields.content_length) {
            Some(body) if !end => State::Receiving(Box::new((pages, fields, body))),
            body => State::Waiting(Box::pin(answer(pages, client.address, fields, body))),
        };
        connection.set_token(stream, PAGE);
        self.0.push_back(PageStream {
            stream,
            state,
            stall: StallClock::default(),
            unreleased_bytes: 0,
            held,
        });
    }

    /// Takes a part of the body of a request, and begins the response after the last one. Returns whether
    /// [`Self::poll`] gives the window back, once the body has room.
    pub(super) fn receive(
        &mut self,
        edge: &Edge,
        calls: &Calls<Connection>,
        backlog: &mut Backlog,
        stream: u32,
        data: &[u8],
        end: bool,
    ) -> bool {
        let place = self.0.iter().position(|page| page.stream == stream);
        let Some(mut page) = place.and_then(|place| self.0.remove(place)) else {
            return false;
        };
        if let State::Receiving(mut request) = page.state {
            page.stall.note(data.len(), edge.clock.now());
            if request.2.is_uploading() {
                backlog.note_upload(data.len(), &calls.sink);
            }
            page.unreleased_bytes += data.len();
            // curl can hang after a response that overtakes its request, so a rejection for memory waits for the end.
            page.state = if (request.2.push(data) || request.2.is_rejected()) && !end {
                State::Receiving(request)
            } else {
                let (pages, fields, body) = *request;
                let address = calls.client.address;
                State::Waiting(Box::pin(answer(pages, address, fields, Some(body))))
            };
        }
        let is_receiving = matches!(page.state, State::Receiving(_));
        self.0.push_back(page);
        is_receiving
    }

    pub(super) fn cancel(&mut self, stream: u32) {
        self.0.retain(|page| page.stream != stream);
    }

    /// Sends what is ready, with up to `room` bytes of bodies. Returns whether a request has made progress.
    pub(super) fn poll(
        &mut self,
        edge: &Edge,
        connection: &mut Connection,
        cx: &mut Context<'_>,
        mut room: usize,
    ) -> bool {
        let (mut progressed, mut served) = (false, 0);
        // As with gRPC, a connection books a part of the share, and has one place in its line.
        let mut booked: usize = self.bodies().map(RequestBody::booked_bytes).sum();
        let mut is_in_line = self.bodies().any(RequestBody::is_waiting);
        self.0.retain_mut(|page| {
            let is_new = page
                .body()
                .is_some_and(|body| body.lacks_room() && !body.is_waiting());
            if is_new && (is_in_line || booked as u64 >= edge.connection_bytes_max(Share::Calls)) {
                return true;
            }
            let has_room = room > 0;
            let step = page.poll(edge, connection, cx, &mut room);
            if let Some(body) = page.body().filter(|_| is_new) {
                booked += body.booked_bytes();
                is_in_line |= body.is_waiting();
            }
            if step.is_ready() {
                (progressed, page.stall) = (true, StallClock::started(edge.clock.now()));
            }
            let stays = step != Poll::Ready(false);
            served += usize::from(stays && has_room);
            stays
        });
        self.0.rotate_left(served);
        if self.0.is_empty() {
            self.0 = VecDeque::new();
        }
        // Without room, the connection has to come back once its output has left.
        progressed || room == 0
    }

    /// Ends stalled requests. `is_alive` is set if the client responds to pings.
    pub(super) fn end_late(&mut self, edge: &Edge, calls: &mut Calls<Connection>, is_alive: bool) {
        let now = edge.clock.now();
        let is_uploading = |page: &PageStream| page.body().is_some_and(RequestBody::is_uploading);
        // On a slow link, a body may wait long for its turn although the client sends.
        let blocks_uploads = (edge.budget.is_contended(Share::Calls)
            || is_alive && self.has_waiting())
            && self
                .0
                .iter_mut()
                .all(|page| !is_uploading(page) || page.stall.read(true, now).is_long());
        self.0.retain_mut(|page| {
            let (owes_progress, is_in_the_way) = match &page.state {
                State::Receiving(request) => (
                    (is_uploading(page) || !request.2.lacks_room()) && !calls.is_held_back(),
                    blocks_uploads && is_uploading(page),
                ),
                State::Waiting(_) => (false, false),
                State::Sending(rest, pieces) => (
                    !rest.is_empty(),
                    pieces.is_some() && edge.has_waiting_readers(),
                ),
            };
            let ends = page.stall.read(owes_progress, now).is_fatal(is_in_the_way);
            if ends {
                calls.sink.reset(page.stream, Reason::CANCEL);
            }
            !ends
        });
    }
}

impl PageStream {
    /// Returns the body of the request while it is incomplete.
    fn body(&self) -> Option<&RequestBody> {
        match &self.state {
            State::Receiving(request) => Some(&request.2),
            _ => None,
        }
    }

    /// Makes one step. Ready with whether further ones follow.
    fn poll(
        &mut self,
        edge: &Edge,
        connection: &mut Connection,
        cx: &mut Context<'_>,
        room: &mut usize,
    ) -> Poll<bool> {
        match &mut self.state {
            State::Receiving(request) => {
                let (body, stream) = (&mut request.2, self.stream);
                let before = body.booked_bytes();
                ready!(body.poll_room(cx));
                connection.release(stream, std::mem::take(&mut self.unreleased_bytes));
                if body.booked_bytes() == before {
                    return Poll::Pending;
                }
                connection.extend_window(stream, body.booked_bytes());
            }
            State::Waiting(reply) => {
                let reply = ready!(reply.as_mut().poll(cx));
                return Poll::Ready(self.send_head(edge, connection, reply));
            }
            State::Sending(rest, _) if !rest.is_empty() => {
                let size = rest.len().min(*room).min(EDGE_STREAM_TURN_BYTES);
                let sent = connection.send_data(self.stream, &rest[..size], false);
                if sent == 0 {
                    return Poll::Pending;
                }
                rest.advance(sent);
                *room -= sent;
            }
            State::Sending(rest, pieces) => {
                // An empty slice would keep its allocation.
                *rest = Bytes::new();
                let next = pieces
                    .as_mut()
                    .map(|pieces| pieces.stream.as_mut().poll_next(cx));
                let Some(piece) = ready!(next.unwrap_or(Poll::Ready(None))) else {
                    connection.send_data(self.stream, &[], true);
                    return Poll::Ready(false);
                };
                *rest = piece;
            }
        }
        Poll::Ready(true)
    }

    /// Returns whether a body follows.
    fn send_head(
        &mut self,
        edge: &Edge,
        connection: &mut Connection,
        Reply { page, pieces }: Reply,
    ) -> bool {
        if page.body.len() as u64 > EDGE_CALL_BYTES {
            if !edge.budget.admits(Share::Metrics, 0, Urgency::Normal) {
                refuse(edge, connection, self.stream);
                return false;
            }
            self.held = edge.budget.hold(Share::Metrics);
        }
        self.held.set(EDGE_CALL_BYTES as usize + page.body.len());
        let status = page.status.to_string();
        let mut fields = vec![grpc::field(":status", &status, false)];
        fields.extend(
            page.fields()
                .map(|(name, value)| grpc::field(name, value, false)),
        );
        let head = Head {
            fields: &fields,
            number: None,
        };
        let has_body = !page.body.is_empty() || pieces.is_some();
        connection.send_head(self.stream, &head, !has_body);
        self.state = State::Sending(page.body.into(), pieces);
        has_body
    }
}

fn refuse(edge: &Edge, connection: &mut Connection, stream: u32) {
    edge.notes.overload("too many concurrent HTTP requests");
    connection.reset(stream, Reason::REFUSED_STREAM);
}

async fn answer(
    pages: Pages,
    address: Option<SocketAddr>,
    fields: PageFields,
    body: Option<RequestBody>,
) -> Reply {
    let (path, query) = match fields.target.split_once('?') {
        Some((path, query)) => (path, Some(query)),
        None => (&*fields.target, None),
    };
    let request = PageRequest {
        address,
        has_certificate: pages.has_certificate,
        verb: &fields.verb,
        path,
        query,
        authority: &fields.authority,
        origin: fields.origin.as_deref(),
        token: fields.token.as_deref(),
        needs_leader: fields.needs_leader,
        content_type: &fields.content_type,
        is_http1: false,
    };
    let mut reply = pages.answer(&request, body).await;
    if fields.verb == "HEAD" {
        reply.page.body.clear();
    }
    reply
}
