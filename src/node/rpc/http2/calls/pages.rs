//! Requests for pages, such as `/health`, among the calls of a connection.

use std::net::SocketAddr;
use std::rc::Rc;
use std::task::{Context, Poll};

use kontiki_engine::base::limits::{EDGE_CALL_BYTES, EDGE_PAGES_MAX, GATEWAY_BODIES_BYTES_MAX};
use kontiki_etcd::api::status;
use kontiki_http2::{Head, Reason};

use super::{CALLS_FULL, Calls, LISTINGS_FULL};
use crate::rpc::call::{Body, Call, State};
use crate::rpc::gateway::RequestBody;
use crate::rpc::grpc::{self, PageFields};
use crate::rpc::memory::Share;
use crate::rpc::pages::{PageRequest, Pages, Reply};

impl Calls {
    /// Begins the response to a request for a page.
    pub(super) fn begin_page(&mut self, stream: u32, fields: PageFields, end: bool) {
        let texts = [&fields.target, &fields.authority, &fields.content_type]
            .into_iter()
            .chain(&fields.origin)
            .chain(&fields.token);
        let size: u64 = texts.map(|text| text.len() as u64).sum();
        if self.page_count >= EDGE_PAGES_MAX
            || self.calls.len() >= self.calls_max
            || !self.has_room(Share::Calls, EDGE_CALL_BYTES + size)
        {
            self.edge
                .note_overload("too many concurrent HTTP requests", self.now);
            return self.connection.reset(stream, Reason::REFUSED_STREAM);
        }
        let pages = Pages::new(Rc::clone(&self.edge), &self.client);
        let state = match pages.body_for(&fields.verb, &fields.target) {
            Some(body) if !end => State::PageBody(Box::new((pages, fields, body))),
            body => State::Page(Box::pin(answer(pages, self.client.address, fields, body))),
        };
        let slot = self.insert(Call::new(stream, state, self.now));
        self.page_count += 1;
        self.hold(slot, Share::Calls, size);
        self.await_page(slot);
    }

    /// Takes a part of the body of a request, and begins the response after the last one.
    pub(super) fn receive_page_body(&mut self, slot: u32, data: &[u8], end: bool) {
        let others = self
            .pages
            .iter()
            .filter(|other| **other != slot)
            .filter_map(|other| self.calls.get(*other as usize));
        let sizes = others.map(|call| match &call.state {
            State::PageBody(request) => request.2.size_bytes(),
            _ => 0,
        });
        if sizes.sum::<usize>() > GATEWAY_BODIES_BYTES_MAX {
            return self.refuse(slot, CALLS_FULL);
        }
        let call = &mut self.calls[slot as usize];
        call.touched = self.now;
        call.state = match std::mem::replace(&mut call.state, State::Waiting) {
            State::PageBody(mut request) => {
                if request.2.push(data) && !end {
                    State::PageBody(request)
                } else {
                    let (pages, fields, body) = *request;
                    State::Page(Box::pin(answer(
                        pages,
                        self.client.address,
                        fields,
                        Some(body),
                    )))
                }
            }
            other => other,
        };
    }

    /// Has the next pass look for the page of a call, or for its next piece.
    pub(super) fn await_page(&mut self, slot: u32) {
        self.has_new_page = true;
        if !self.pages.contains(&slot) {
            self.pages.push(slot);
        }
    }

    /// Sends the pages and pieces that are ready.
    pub(super) fn take_pages(&mut self, cx: &mut Context<'_>) {
        self.has_new_page = false;
        for slot in std::mem::take(&mut self.pages) {
            // The call may have ended, and its slot may have another one.
            let Some(call) = self.calls.get_mut(slot as usize) else {
                continue;
            };
            match &mut call.state {
                State::PageBody(_) => self.pages.push(slot),
                State::Page(page) => match page.as_mut().poll(cx) {
                    Poll::Ready(reply) => self.send_page(slot, reply),
                    Poll::Pending => self.pages.push(slot),
                },
                State::Pieces(rest) if rest.1.frame.is_empty() => {
                    match rest.0.stream.as_mut().poll_next(cx) {
                        Poll::Ready(Some(piece)) => {
                            rest.1.frame = piece;
                            call.touched = self.now;
                            self.advance(slot);
                        }
                        Poll::Ready(None) => self.end(slot, &status::OK),
                        Poll::Pending => self.pages.push(slot),
                    }
                }
                State::Large(large) if large.1.frame.is_empty() => self.take_piece(slot, cx),
                _ => {}
            }
        }
    }

    fn send_page(&mut self, slot: u32, Reply { page, pieces }: Reply) {
        let size = page.body.len() as u64;
        let share = if size > EDGE_CALL_BYTES {
            Share::Metrics
        } else {
            Share::Calls
        };
        if share == Share::Metrics && !self.has_room(share, 0) {
            return self.refuse(slot, LISTINGS_FULL);
        }
        let status = page.status.to_string();
        let fields = [(":status", status.as_str())]
            .into_iter()
            .chain(page.fields());
        let fields: Vec<_> = fields
            .map(|(name, value)| grpc::field(name, value, false))
            .collect();
        let head = Head {
            fields: &fields,
            number: None,
        };
        let call = &mut self.calls[slot as usize];
        call.has_begun = true;
        self.connection
            .send_head(call.stream, &head, page.body.is_empty() && pieces.is_none());
        if let Some(pieces) = pieces {
            call.state = State::Pieces(Box::new((pieces, Body::default())));
            return self.await_page(slot);
        }

        call.state = State::Sending(Body {
            frame: page.body.into(),
        });
        self.hold(slot, share, size);
        self.advance(slot);
    }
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
        verb: &fields.verb,
        path,
        query,
        authority: &fields.authority,
        origin: fields.origin.as_deref(),
        token: fields.token.as_deref(),
        needs_leader: fields.needs_leader,
        content_type: &fields.content_type,
        is_chunked: false,
    };
    let mut reply = pages.answer(&request, body).await;
    if fields.verb == "HEAD" {
        reply.page.body.clear();
    }
    reply
}
