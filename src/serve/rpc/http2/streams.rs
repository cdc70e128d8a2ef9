//! Streams of a connection: received frames go to its calls and pages, and responses of calls become frames.

use std::rc::Rc;
use std::time::Duration;

use kontiki_engine::base::Instant;
use kontiki_etcd::api::status::{self, Status};
use kontiki_http2::{Closed, Event, Head, Reason, Settings};

use super::backlog::Backlog;
use super::pages::PageStreams;
use crate::calls::connections::{Client, Offer};
use crate::calls::edge::Edge;
use crate::calls::table::{Calls, Sink};
use crate::limits::{
    EDGE_CONNECTION_WINDOW_BYTES, EDGE_HEADER_LIST_BYTES_MAX, EDGE_STREAM_WINDOW_BYTES,
};
use crate::observe::counters::count;
use crate::wire::grpc::{self, RequestFields};
use crate::wire::time;

pub(super) type Connection = kontiki_http2::Connection<RequestFields>;

/// Token of a page's stream. That of a call's stream is its slot.
pub(super) const PAGE: u64 = u32::MAX as u64;

/// Returns the settings of a client's connection.
pub(super) fn server_settings(edge: &Edge, client: &Client) -> Settings {
    // etcd serves gRPC through its HTTP server on such a port, and that has no rule for pings.
    let ping_interval_min = match client.has_tls && client.offer != Offer::Calls {
        true => Duration::ZERO,
        false => edge.config.keepalive_min_time,
    };
    Settings {
        streams_max: edge.streams_max,
        stream_window_bytes: EDGE_STREAM_WINDOW_BYTES,
        connection_window_bytes: EDGE_CONNECTION_WINDOW_BYTES,
        header_list_bytes_max: EDGE_HEADER_LIST_BYTES_MAX,
        ping_interval_min,
        seed: edge.clock.wall().as_nanos() as u64,
        ..Settings::default()
    }
}

/// Handles the frames that the client has sent.
pub(super) fn receive(
    edge: &Rc<Edge>,
    calls: &mut Calls<Connection>,
    pages: &mut PageStreams,
    backlog: &mut Backlog,
    input: &mut &[u8],
    now: Instant,
) -> Result<(), Closed> {
    while !calls.must_yield()
        && !calls.is_held_back()
        && let Some(event) = calls.sink.poll(input, time(now))?
    {
        let (stream, token, data, end) = match event {
            Event::Head {
                stream,
                fields,
                end,
                ..
            } => {
                count(&edge.counters().calls);
                if calls.sink.stream_count() >= edge.streams_max as usize {
                    edge.notes
                        .stream_limit(calls.client.address, edge.streams_max as usize);
                }
                match fields.page().cloned() {
                    Some(page) => {
                        pages.begin(edge, &calls.client, &mut calls.sink, stream, page, end)
                    }
                    None => begin_call(calls, stream, &fields, end),
                }
                continue;
            }
            Event::Reset { stream, token, .. } => {
                match token {
                    PAGE => pages.cancel(stream),
                    slot => calls.cancel(slot as u32),
                }
                continue;
            }
            Event::Data {
                stream,
                token,
                data,
                end,
            } => (stream, token, data, end),
            Event::Trailers { stream, token, .. } => (stream, token, &[][..], true),
        };
        let is_waiting = if token == PAGE {
            pages.receive(edge, calls, backlog, stream, data, end)
        } else {
            if calls.note_frame(token as u32, data.len()) {
                backlog.note_upload(data.len(), &calls.sink);
            }
            calls.receive(token as u32, data, end);
            !end && calls.is_queued(token as u32)
        };
        // The budgets count these bytes from here on.
        if !end && !is_waiting {
            if !calls.withhold(token as u32, data.len()) {
                calls.sink.release(stream, data.len());
            }
        } else if is_waiting && token != PAGE && backlog.lends {
            calls.lend(token as u32, backlog.drains);
        }
    }
    calls.end_input();
    Ok(())
}

fn begin_call(calls: &mut Calls<Connection>, stream: u32, fields: &RequestFields, end: bool) {
    let send = |head: &Head<'_>| calls.sink.send_head(stream, head, true);
    if matches!(calls.client.offer, Offer::Http | Offer::Probes) {
        return grpc::with_only_status("404", None, &status::NO_CALLS_HERE, send);
    }
    match fields.check() {
        Ok(head) => calls.begin(stream, head, fields, end),
        Err(error) => {
            let kind = fields.response_content_type();
            grpc::with_only_status(error.http_status, kind.as_deref(), &error.status, send);
        }
    }
}

impl Sink for Connection {
    const MAY_PAUSE: bool = false;

    fn bind(&mut self, stream: u32, slot: u32) {
        self.set_token(stream, slot.into());
    }

    fn extend_window(&mut self, stream: u32, bytes: usize) {
        Connection::extend_window(self, stream, bytes);
    }

    fn set_stream_windows(&mut self, bytes: u32) {
        Connection::set_stream_windows(self, bytes);
    }

    fn head(&mut self, stream: u32, content_type: Option<&[u8]>) {
        grpc::with_begin(content_type, |head| self.send_head(stream, head, false));
    }

    fn data(&mut self, stream: u32, bytes: &[u8]) -> usize {
        self.send_data(stream, bytes, false)
    }

    fn finish(&mut self, stream: u32, status: &Status) {
        grpc::with_end(status, |head| self.send_head(stream, head, true));
    }

    fn reject(&mut self, stream: u32, content_type: Option<&[u8]>, status: &Status) {
        let send = |head: &Head<'_>| self.send_head(stream, head, true);
        grpc::with_only_status("200", content_type, status, send);
    }

    fn reset(&mut self, stream: u32) {
        Connection::reset(self, stream, Reason::CANCEL);
    }

    fn unsent_bytes(&self) -> usize {
        Connection::unsent_bytes(self)
    }

    /// No call has the slot [`PAGE`]. Pages try to send in each pass.
    fn next_writable(&mut self) -> Option<u32> {
        Connection::next_writable(self).map(|(_, token)| token as u32)
    }
}
