//! Large responses on their way to a client: fetched from the shard and encoded as fast as the client reads.
//!
//! Each is a future that its connection polls when the last piece has left. It must never hold more than one page of a
//! cursor, and it waits for the memory of that page in a fair line. So many readers take longer, but no more memory.
//! A page is booked at its largest possible size until it arrives, and then at the memory that it holds.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use kontiki_engine::base::ShardId;
use kontiki_engine::keyspace::read::cursor::Cursor;
use kontiki_engine::keyspace::request::{KeyValue, RangeRequest, RangeResponse};
use kontiki_engine::shard::event::{Caller, Header, ReadRequest, Request, Response};
use kontiki_etcd::api::large::{self, Large};
use kontiki_etcd::api::method::Method;
use kontiki_etcd::api::range_stream::{Pager, Step};
use kontiki_etcd::api::status::{self, Code, Status};

use super::ask::ShardClient;
use super::edge::Edge;
use crate::budget::semaphore::{Permit, Semaphore};
use crate::budget::{Booking, Share};
use crate::limits::{
    EDGE_CURSOR_PAGES_BYTES_MAX, EDGE_LARGE_BYTES, EDGE_PAGE_RETRY, EDGE_PIECE_PAUSE,
};
use crate::observe::counters::count;
use crate::observe::observer::Source;

/// Turns of the large responses of one core.
pub(crate) struct Turns {
    /// Bytes for pages of cursors and of streamed reads. Each request for a page sets their total.
    pages: Rc<Semaphore>,
    /// The right to work on one piece, after a pause. So other calls wait for one piece at most.
    pace: Rc<Semaphore>,
}

impl Turns {
    pub(crate) fn new() -> Turns {
        Turns {
            pages: Semaphore::new(1),
            pace: Semaphore::new(1),
        }
    }
}

/// A connection's part in the [`Turns`].
pub(crate) struct OwnTurns {
    /// Bytes for the pages of this connection. Each request for a page sets their total.
    pub(crate) pages: Rc<Semaphore>,
    /// Memory of a page that has passed the line of the core, as far as the call does not count it yet.
    pub(crate) extra_page: Booking,
    /// Set if the call may stop at any wait, so that it must not hold up the pace of others.
    pub(crate) may_pause: bool,
}

/// Messages of a response, as pieces of bytes.
pub(crate) struct LargeResponse {
    outlet: Rc<Outlet>,
    task: Pin<Box<dyn Future<Output = Result<(), Status>>>>,
}

/// What the task of a response shows to its connection.
#[derive(Default)]
struct Outlet {
    piece: Cell<Option<Bytes>>,
    held_bytes: Cell<usize>,
}

impl LargeResponse {
    /// Begins the only message of a call.
    pub(crate) fn unary(
        edge: &Rc<Edge>,
        own_turns: OwnTurns,
        shard: ShardId,
        source: Source,
        (header, response): (Header, Response),
    ) -> LargeResponse {
        let sender = Sender::new(edge, own_turns, shard, source, Caller::Member);
        let outlet = Rc::clone(&sender.outlet);
        outlet.held_bytes.set(large::held_bytes_min(&response));
        let task = Box::pin(sender.send_unary(header, response));
        LargeResponse { outlet, task }
    }

    /// Begins a streamed read.
    pub(crate) fn stream(
        edge: &Rc<Edge>,
        own_turns: OwnTurns,
        shard: ShardId,
        source: Source,
        caller: Caller,
        range: RangeRequest,
    ) -> LargeResponse {
        let sender = Sender::new(edge, own_turns, shard, source, caller);
        let outlet = Rc::clone(&sender.outlet);
        let task = Box::pin(sender.send_stream(range));
        LargeResponse { outlet, task }
    }

    /// Returns the next piece, or `None` at the good end. The caller has sent the last piece, and has dropped it.
    pub(crate) fn poll_piece(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Bytes>, Status>> {
        match (self.task.as_mut().poll(cx), self.outlet.piece.take()) {
            (Poll::Ready(end), _) => Poll::Ready(end.map(|()| None)),
            (Poll::Pending, Some(piece)) => Poll::Ready(Ok(Some(piece))),
            (Poll::Pending, None) => Poll::Pending,
        }
    }

    /// Returns the memory of the response, with its last piece.
    pub(crate) fn held_bytes(&self) -> u64 {
        (EDGE_LARGE_BYTES + self.outlet.held_bytes.get()) as u64
    }
}

/// Task of a response.
struct Sender {
    edge: Rc<Edge>,
    client: ShardClient,
    shard: ShardId,
    own_turns: OwnTurns,
    /// Turns of the connection and of the core, from the question for a page until that page has left.
    turn: [Option<Permit>; 2],
    /// Size of that page's largest key with its value. A later piece may be larger by that much.
    largest_bytes: usize,
    outlet: Rc<Outlet>,
}

impl Sender {
    fn new(
        edge: &Rc<Edge>,
        own_turns: OwnTurns,
        shard: ShardId,
        source: Source,
        caller: Caller,
    ) -> Sender {
        Sender {
            edge: Rc::clone(edge),
            client: ShardClient::new(Rc::clone(edge), caller).serving(source),
            shard,
            own_turns,
            turn: [None, None],
            largest_bytes: 0,
            outlet: Rc::default(),
        }
    }

    async fn send_unary(mut self, header: Header, mut response: Response) -> Result<(), Status> {
        let (mut sort_bytes, mut certain_bytes) = (0, 0);
        for cursor in large::ranges(&mut response).filter_map(|range| range.rest.as_ref()) {
            sort_bytes += cursor.sort_bytes();
            certain_bytes += cursor.sort_bytes_min();
        }
        self.check_sort(certain_bytes)?;
        let sorting = self.own_turns.extra_page.sibling(Share::Sorts);
        if sort_bytes > 0 {
            let size_max = self.edge.budget.bytes_max(Share::Sorts);
            sorting
                .book(size_max.min(sort_bytes as u64), Duration::MAX)
                .await;
        }
        let mut sorted_bytes = 0;
        for range in large::ranges(&mut response) {
            let before = sorted_bytes;
            while let Some(cursor) = range.rest.take_if(|cursor| cursor.size_bytes().is_none()) {
                sorted_bytes = sorted_bytes.max(before + cursor.sort_bytes_min());
                self.check_sort(sorted_bytes)?;
                // Values may have been packed since they were measured.
                if sorted_bytes > sort_bytes {
                    sorting.set(sorted_bytes);
                }
                // A sort has booked its memory, and must not hold values while it waits behind stalled pages.
                *range = match cursor.sort_bytes() {
                    0 => self.ask_leg(cursor).await?,
                    _ => {
                        self.end_turn();
                        self.ask_now(ReadRequest::Cursor(cursor).into()).await?.1
                    }
                };
            }
        }
        self.end_turn();
        let cursors = large::ranges(&mut response).filter_map(|range| range.rest.as_ref());
        // The expanded values are freed by now.
        sorting.set(
            sorting
                .bytes()
                .min(cursors.map(|cursor| cursor.sort_bytes()).sum()),
        );
        let large = Large::new(&self.edge.identity, &header, response);
        self.send_message(large).await
    }

    async fn send_stream(mut self, range: RangeRequest) -> Result<(), Status> {
        let mut pager = Pager::new(range, self.edge.config.request_size_bytes_max);
        let mut question = Some(pager.ask());
        while let Some(range) = question.take() {
            let (header, page) = self.ask(range.into(), pager.page_bytes_max()).await?;
            self.shrink_turn(0, page.kvs.iter().map(KeyValue::held_bytes).sum());
            let piece = match pager.answer(&self.edge.identity, header, page) {
                Step::Ask(next) => {
                    question = Some(next);
                    continue;
                }
                Step::Piece(piece, next) => {
                    question = Some(next);
                    piece
                }
                Step::Last(piece) => piece,
            };
            self.send_message(piece).await?;
            let counters = self.edge.counters();
            count(&counters.of(Method::RangeStream).messages_sent);
        }
        Ok(())
    }

    /// Rejects a read whose sorted keys take more than their whole share.
    fn check_sort(&self, bytes: usize) -> Result<(), Status> {
        let edge = &self.edge;
        let bytes_max = edge.budget.bytes_max(Share::Sorts);
        if bytes as u64 <= bytes_max {
            return Ok(());
        }
        edge.notes
            .overload("a sorted read exceeds its memory budget");
        Err(Status::new(
            Code::ResourceExhausted,
            format!(
                "kontiki: sorting these keys takes {bytes} bytes, and the memory budget allows {bytes_max}: set a \
                 limit, sort by key, or raise --memory-budget-bytes"
            ),
        ))
    }

    async fn send_message(&mut self, mut large: Large) -> Result<(), Status> {
        // Most pieces of a streamed read are small, and need no pause.
        let mut is_paced = false;
        loop {
            let _pace = self.pace(is_paced).await;
            let is_measured = large.measure()?;
            self.outlet.held_bytes.set(large.held_bytes(0));
            if is_measured {
                break;
            }
            is_paced = true;
        }
        is_paced |= large.has_several_pieces();
        while large.left_bytes() > 0 {
            if let Some(cursor) = large.take_cursor() {
                large.add_page(self.ask_leg(cursor).await?);
                continue;
            }
            let pace = self.pace(is_paced).await;
            let piece = large.next_piece();
            drop(pace);
            let held_bytes = large.held_bytes(piece.len());
            self.shrink_turn(held_bytes, self.largest_bytes);
            self.outlet.held_bytes.set(held_bytes);
            self.outlet.piece.set(Some(piece));
            let mut is_taken = false;
            // The connection polls again when the piece has left.
            poll_fn(|_| match std::mem::replace(&mut is_taken, true) {
                true => Poll::Ready(()),
                false => Poll::Pending,
            })
            .await;
            self.outlet.held_bytes.set(large.held_bytes(0));
        }
        Ok(())
    }

    async fn pace(&self, is_needed: bool) -> Option<Permit> {
        if !is_needed {
            return None;
        }
        let permit = match self.own_turns.may_pause {
            true => None,
            false => Some(self.edge.turns.pace.take(1).await),
        };
        self.edge.clock.sleep(EDGE_PIECE_PAUSE).await;
        permit
    }

    async fn ask_leg(&mut self, cursor: Box<Cursor>) -> Result<RangeResponse, Status> {
        // The page, and then its encoded form.
        let bytes = 2 * cursor.page_bytes_max();
        let (_, page) = self.ask(ReadRequest::Cursor(cursor).into(), bytes).await?;
        Ok(page)
    }

    /// Keeps only the bytes that the call counts for its page, and `more_bytes`.
    fn shrink_turn(&mut self, counted_bytes: usize, more_bytes: usize) {
        for permit in self.turn.iter_mut().flatten() {
            permit.shrink_to(counted_bytes + more_bytes);
        }
        let extra = &self.own_turns.extra_page;
        extra.set(extra.bytes().min(more_bytes));
    }

    fn end_turn(&mut self) {
        self.turn = [None, None];
        self.own_turns.extra_page.set(0);
    }

    /// Asks for a page when there is room for `bytes`. Ends the turn of the last page.
    async fn ask(
        &mut self,
        request: Request,
        bytes: usize,
    ) -> Result<(Header, RangeResponse), Status> {
        self.end_turn();
        let (own, core) = (&self.own_turns.pages, &self.edge.turns.pages);
        // The other half is for whole responses, and for light clients.
        let all_bytes = self.edge.budget.bytes_max(Share::Listings) / 2;
        let part = |count: usize| (all_bytes / count as u64).clamp(1, EDGE_CURSOR_PAGES_BYTES_MAX);
        core.set_total(part(self.edge.config.loads.core_count().max(1)) as usize);
        own.set_total(part(1).div_ceil(2) as usize);
        let is_only_page = own.is_unused();
        self.turn[0] = Some(own.take(bytes).await);
        let in_line = async { Some(core.take(bytes).await) };
        let passing = async {
            self.book_extra_page(bytes, is_only_page).await;
            None
        };
        self.turn[1] = futures_lite::future::or(in_line, passing).await;
        self.ask_now(request).await
    }

    async fn ask_now(&mut self, request: Request) -> Result<(Header, RangeResponse), Status> {
        match self.client.ask_shard(self.shard, request).await? {
            (header, Response::Range(page)) => {
                let sizes = page.kvs.iter().map(KeyValue::held_bytes);
                self.largest_bytes = sizes.max().unwrap_or(0);
                Ok((header, page))
            }
            _ => Err(status::WRONG_ANSWER),
        }
    }

    /// Books a page without a turn of the core, once the share has room. Stalled readers keep their turns for long.
    async fn book_extra_page(&self, bytes: usize, is_only_page: bool) {
        let (budget, extra) = (&self.edge.budget, &self.own_turns.extra_page);
        let has_room = || {
            (is_only_page || !budget.is_half_full(Share::Listings))
                && extra.has_fair_room(bytes as u64)
        };
        let mut has_waited = false;
        while !has_room() {
            // A short wait is for pages that are being read, and must not end the calls of stalled readers.
            if std::mem::replace(&mut has_waited, true) {
                budget.note_contention(Share::Listings, self.edge.clock.now());
            }
            self.edge.clock.sleep(EDGE_PAGE_RETRY).await;
        }
        extra.set(bytes);
    }
}
