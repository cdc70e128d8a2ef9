//! `/v2/keys`: writes, listings that leave as fast as their client reads, and waits.

use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures_lite::future::yield_now;
use futures_lite::{Stream, StreamExt, stream};
use kontiki_engine::base::limits::V2_PIECE_BYTES;
use kontiki_engine::keyspace::v2::{
    self as store, Action, Event, Found, Node, Read, ReadKind, Scope, Verb, Write,
};
use kontiki_engine::shard::event::{ReadRequest, Refusal, Request, Response, WriteRequest};
use kontiki_etcd::api::v2::{self, Code, Failure, KeysCall, KeysRequest, Listing};

use super::Call;
use crate::budget::fairness::Groups;
use crate::budget::{Booking, Share};
use crate::calls::edge::Edge;
use crate::limits::{EDGE_CALL_BYTES, EDGE_TICK_MS, V2_WAIT_PAUSE};
use crate::web::gateway::{CONVERTING, Pieces, RequestBody, convert};
use crate::web::http::Page;
use crate::web::pages::{PageRequest, Reply};

/// Kinds of requests, as `/v2/stats/store` names them.
pub(super) const KINDS: [&str; 7] = [
    "gets",
    "sets",
    "create",
    "update",
    "compareAndSwap",
    "delete",
    "compareAndDelete",
];
/// Requests of this member's clients by kind: those that have failed in the store, and those that have succeeded.
pub(super) static COUNTS: [[AtomicU64; 2]; KINDS.len()] =
    [const { [const { AtomicU64::new(0) }; 2] }; KINDS.len()];
/// Size of the longest escape of a byte in JSON.
const ESCAPED_BYTES_MAX: u64 = 6;
/// Open waits.
pub(super) static WAITS: AtomicU64 = AtomicU64::new(0);

impl Call {
    pub(super) async fn keys(
        mut self,
        request: &PageRequest<'_>,
        path: &[u8],
        body: Option<RequestBody>,
    ) -> Result<Reply, Failure> {
        let (verb, is_head) = match request.verb {
            "GET" => (None, false),
            "HEAD" => (None, true),
            "PUT" => (Some(Verb::Put), false),
            "POST" => (Some(Verb::Post), false),
            "DELETE" => (Some(Verb::Delete), false),
            _ => return Ok(Page::not_allowed("HEAD,GET,PUT,POST,DELETE").into()),
        };
        // The memory of the body counts until the response is there.
        let (form, _held) = body.map(RequestBody::into_parts).unzip();
        let form = form.transpose();
        let form = form.map_err(|status| Code::FormInvalid.because(&status.message))?;
        let form = form
            .filter(|_| v2::is_form(request.content_type))
            .unwrap_or_default();
        let (path, query) = (path.to_vec(), request.query.unwrap_or_default().to_owned());
        let (wall, size_bytes_max) = (
            self.edge.clock.wall(),
            self.edge.config.request_size_bytes_max,
        );
        let parsed = convert(&self.edge, form.len(), move || {
            let request = KeysRequest {
                verb,
                is_head,
                path: &path,
                query: query.as_bytes(),
                form: &form,
            };
            Ok(v2::keys_request(&request, wall, size_bytes_max))
        });
        match parsed
            .await
            .map_err(|_| Failure::of_keys(Refusal::TooManyRequests))??
        {
            KeysCall::Write { write, omits_nodes } => self.write(write, omits_nodes).await,
            KeysCall::Read { read, is_stream } => match read.kind {
                ReadKind::BeginWait(_) => self.wait(read, is_stream).await,
                _ => self.get(read, is_head).await,
            },
        }
    }

    async fn write(&mut self, write: Write, omits_nodes: bool) -> Result<Reply, Failure> {
        let kind = match write.action() {
            Action::Set => 1,
            Action::Create => 2,
            Action::Update => 3,
            Action::CompareAndSwap => 4,
            Action::Delete | Action::Expire => 5,
            Action::CompareAndDelete => 6,
        };
        let (mut page, reply) = self
            .ask_store(WriteRequest::V2(Box::new(write)).into())
            .await?;
        count(kind, &reply);
        (page.status, page.body) = match &reply.outcome {
            Ok(Found::Changed(event)) => (
                v2::write_status(event),
                v2::event_line(event, omits_nodes, self.edge.clock.wall()),
            ),
            Ok(_) => return Err(Failure::of_keys(Refusal::TimedOut)),
            Err(error) => {
                let Failure { status, body, .. } = Failure::of_store(error, reply.index);
                page.more_fields.truncate(1);
                (status, body)
            }
        };
        whole(&self.edge, page, self.edge.budget.hold(Share::Writes)).ok_or_else(|| {
            Code::Internal.because(
                "kontiki: the write was evaluated, but its response exceeds the memory of clients: read the key",
            )
        })
    }

    async fn get(&mut self, read: Read, is_head: bool) -> Result<Reply, Failure> {
        let groups = Groups::of(self.shard.source.address, None);
        let held = self.edge.budget.hold(Share::Listings).of(groups);
        let busy = || Failure::of_keys(Refusal::TooManyRequests);
        loop {
            let (mut page, reply) = self.read(&read).await?;
            let node = match &reply.outcome {
                Ok(Found::Node(node)) => Ok(node.clone()),
                Ok(_) => Err(Failure::of_keys(Refusal::TimedOut)),
                Err(error) => Err(Failure::of_store(error, reply.index)),
            };
            let node = node.inspect_err(|_| count(0, &reply))?;
            let size_bytes = listed_bytes(&node, read.is_recursive);
            if is_head {
                count(0, &reply);
                return Ok(page.into());
            }
            if size_bytes > V2_PIECE_BYTES && held.bytes() == 0 {
                // Without the node, so that a request in the line keeps no version of the tree alive.
                drop((node, reply));
                let size = size_bytes.min(self.edge.budget.reserve_bytes(Share::Listings) / 2 + 1);
                if !held.book(size, self.edge.config.request_timeout).await {
                    return Err(busy());
                }
                continue;
            }
            count(0, &reply);
            let mut listing = Listing::new(node, read.is_recursive, self.edge.clock.wall());
            page.body = listing.next().unwrap_or_default();
            if listing.is_done() {
                return whole(&self.edge, page, held).ok_or_else(busy);
            }
            let sending = Sending {
                rest: Some(listing),
                held,
            };
            let first = std::mem::take(&mut page.body);
            sending.held.set(sending.held.bytes().max(first.len()));
            let rest = stream::unfold(sending, async |mut sending| {
                Some((sending.next().await?, sending))
            });
            return Ok(streamed(
                page,
                stream::once(first.into()).chain(rest),
                None,
                false,
            ));
        }
    }

    /// Sends the headers at once, and then one event or all of them.
    async fn wait(mut self, read: Read, is_stream: bool) -> Result<Reply, Failure> {
        let (page, reply) = self.read(&read).await?;
        let from = match reply.outcome {
            // These events are read again when there is memory for them.
            Ok(Found::Events { events, next }) => events.first().map_or(next, Event::index),
            Ok(_) => return Err(Failure::of_keys(Refusal::TimedOut)),
            Err(error) => return Err(Failure::of_store(&error, reply.index)),
        };
        let held = self.edge.budget.hold(Share::Watches);
        let text_bytes = read.path.len() + self.credentials.as_ref().map_or(0, String::len);
        let own_bytes = EDGE_CALL_BYTES as usize + 2 * text_bytes;
        if !self.edge.try_hold(&held, own_bytes) {
            return Err(Failure::of_keys(Refusal::TooManyRequests));
        }
        WAITS.fetch_add(1, Ordering::Relaxed);
        self.edge.router.count_parked(true);
        let wait = Wait {
            call: self,
            read: Read {
                kind: ReadKind::Wait(from),
                ..read
            },
            is_stream,
            held,
            own_bytes,
        };
        let lines = stream::unfold(wait, async |mut wait| Some((wait.next().await?, wait)));
        let count = if is_stream { usize::MAX } else { 1 };
        Ok(streamed(page, lines.take(count), None, true))
    }

    async fn read(&mut self, read: &Read) -> Result<(Page, store::Reply), Failure> {
        self.ask_store(ReadRequest::V2(Box::new(read.clone())).into())
            .await
    }

    /// Returns the response of the store, and a page with its fields. `X-Etcd-Index` is the first.
    async fn ask_store(&mut self, request: Request) -> Result<(Page, store::Reply), Failure> {
        let (header, Response::V2(reply)) = self.ask(request).await.map_err(Failure::of_keys)?
        else {
            return Err(Failure::of_keys(Refusal::TimedOut));
        };
        let mut page = Page::json(200, String::new());
        page.more_fields = vec![
            ("x-etcd-index", reply.index.to_string()),
            ("x-raft-index", reply.log_index.to_string()),
            ("x-raft-term", header.term.0.to_string()),
        ];
        Ok((page, *reply))
    }
}

/// Returns the size of a listing, or that of the whole subtree if the listing may exceed one piece.
fn listed_bytes(node: &Node, is_recursive: bool) -> u64 {
    let whole = node.item.size_bytes() + node.content_bytes();
    if is_recursive || whole <= V2_PIECE_BYTES {
        return whole;
    }
    let mut sizes = node
        .clone()
        .walk(Scope::Children)
        .map(|(_, item)| item.size_bytes());
    let add = |sum, size| Some(sum + size).filter(|sum| ESCAPED_BYTES_MAX * sum <= V2_PIECE_BYTES);
    sizes.try_fold(0, add).unwrap_or(whole)
}

/// Body of a listing, after its headers were sent.
struct Sending {
    rest: Option<Listing>,
    /// Memory of the listing, which keeps its version of the tree alive.
    held: Booking,
}

impl Sending {
    async fn next(&mut self) -> Option<Bytes> {
        // Other connections get their turns between the pieces.
        yield_now().await;
        let piece = self.rest.as_mut()?.next()?;
        self.held.set(self.held.bytes().max(piece.len()));
        Some(piece.into())
    }
}

impl Drop for Sending {
    /// The listing may hold the last copy of a removed directory.
    fn drop(&mut self) {
        CONVERTING.free(self.rest.take());
    }
}

/// Body of a wait, after its headers were sent.
struct Wait {
    call: Call,
    read: Read,
    is_stream: bool,
    held: Booking,
    /// Memory without events.
    own_bytes: usize,
}

impl Wait {
    /// Returns the next lines. `None` ends the response: the client asks again, and learns the reason then.
    async fn next(&mut self) -> Option<Bytes> {
        self.held.set(self.own_bytes);
        while !self.call.edge.is_stopping() {
            let request = ReadRequest::V2(Box::new(self.read.clone()));
            match self.call.ask(request.into()).await {
                Ok((_, Response::V2(reply))) => {
                    let Ok(Found::Events { mut events, next }) = reply.outcome else {
                        return None;
                    };
                    events.truncate(if self.is_stream { usize::MAX } else { 1 });
                    if events.is_empty() {
                        self.read.kind = ReadKind::Wait(next);
                        continue;
                    }
                    if let Some(lines) = self.encode(events).await {
                        self.read.kind = ReadKind::Wait(next);
                        return Some(lines.into());
                    }
                }
                Err(Refusal::TooManyRequests | Refusal::TimedOut) => {}
                _ => return None,
            }
            self.call.edge.clock.sleep(V2_WAIT_PAUSE).await;
        }
        None
    }

    /// Returns `None` while there is no memory or no thread for these events.
    async fn encode(&mut self, events: Vec<Event>) -> Option<String> {
        let size_bytes = events.iter().map(Event::size_bytes).sum::<u64>() as usize;
        if !self.held.try_set(self.own_bytes + size_bytes) {
            // The events are read again, so that the line holds no memory.
            drop(events);
            self.held.set(self.own_bytes);
            // A shutdown ends the wait within a tick.
            let patience = std::time::Duration::from_millis(EDGE_TICK_MS);
            self.held.book(size_bytes as u64, patience).await;
            return None;
        }
        let wall = self.call.edge.clock.wall();
        let lines = move || {
            Ok(events
                .iter()
                .map(|event| v2::event_line(event, false, wall))
                .collect())
        };
        let lines: Option<String> = convert(&self.call.edge, size_bytes, lines).await.ok();
        self.held
            .set(self.own_bytes + lines.as_ref().map_or(0, String::len));
        lines
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        self.call.edge.router.count_parked(false);
        WAITS.fetch_sub(1, Ordering::Relaxed);
    }
}

fn count(kind: usize, reply: &store::Reply) {
    COUNTS[kind][usize::from(reply.outcome.is_ok())].fetch_add(1, Ordering::Relaxed);
}

/// Returns a page whose memory counts until its client has read it. `None` if there is no room.
fn whole(edge: &Rc<Edge>, mut page: Page, held: Booking) -> Option<Reply> {
    let size_bytes = page.body.len();
    if size_bytes as u64 <= EDGE_CALL_BYTES {
        return Some(page.into());
    }
    if !edge.try_hold(&held, size_bytes) {
        return None;
    }
    page.body.shrink_to_fit();
    let mut rest = Bytes::from(std::mem::take(&mut page.body));
    let pieces = std::iter::from_fn(move || {
        let _held = &held;
        // A slice would keep the whole body after its count has ended.
        let piece = rest.split_to(rest.len().min(V2_PIECE_BYTES as usize));
        (!piece.is_empty()).then(|| Bytes::copy_from_slice(&piece))
    });
    Some(streamed(
        page,
        stream::iter(pieces),
        Some(size_bytes as u64),
        false,
    ))
}

fn streamed(
    page: Page,
    pieces: impl Stream<Item = Bytes> + 'static,
    size_bytes: Option<u64>,
    may_last: bool,
) -> Reply {
    let pieces = Some(Pieces {
        stream: Box::pin(pieces),
        size_bytes,
        may_last,
    });
    Reply { page, pieces }
}
