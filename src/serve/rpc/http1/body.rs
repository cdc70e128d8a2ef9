//! Bodies over HTTP/1.1. Those of requests are dropped, unless they are for the JSON gateway.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};

use super::progress::{Phase, Progress, Serving};
use crate::limits::EDGE_HTTP1_BODY_BYTES_MAX;
use crate::web::gateway::{Pieces, RequestBody};
use crate::web::http::Refusal;

/// The body of a response.
pub(super) enum ResponseBody {
    Whole(Option<Bytes>),
    Pieces {
        pieces: Pieces,
        _serving: Serving,
    },
    /// The library sends only the head, and is dropped then.
    Stream,
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let next = match &mut *self {
            ResponseBody::Whole(bytes) => bytes.take(),
            ResponseBody::Pieces { pieces, .. } => ready!(pieces.stream.as_mut().poll_next(cx)),
            ResponseBody::Stream => return Poll::Pending,
        };
        Poll::Ready(next.map(|bytes| Ok(Frame::data(bytes))))
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, ResponseBody::Whole(None))
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            ResponseBody::Whole(bytes) => {
                SizeHint::with_exact(bytes.as_ref().map_or(0, |bytes| bytes.len() as u64))
            }
            ResponseBody::Pieces { pieces, .. } => pieces
                .size_bytes
                .map(SizeHint::with_exact)
                .unwrap_or_default(),
            ResponseBody::Stream => SizeHint::default(),
        }
    }
}

/// Reads the body of a request to its end. Returns false when it is malformed or too large: what follows on the
/// connection is then no request.
pub(super) async fn skip(mut body: Incoming) -> bool {
    if body.size_hint().lower() >= EDGE_HTTP1_BODY_BYTES_MAX {
        return false;
    }
    let mut read_bytes = 0;
    while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
        let Ok(frame) = frame else {
            return false;
        };
        read_bytes += frame.data_ref().map_or(0, |data| data.len() as u64);
        if read_bytes >= EDGE_HTTP1_BODY_BYTES_MAX {
            return false;
        }
    }
    true
}

/// Reads the body of a request for the gateway. Returns false if it was refused before its end.
pub(super) async fn collect(
    mut body: Incoming,
    into: &mut RequestBody,
    progress: &Progress,
) -> Result<bool, Refusal> {
    loop {
        progress.phase.set(Phase::Queued);
        into.await_room().await;
        progress.phase.set(Phase::Receiving);
        let frame = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await;
        let Some(frame) = frame.transpose().map_err(|_| Refusal::Malformed)? else {
            return Ok(true);
        };
        if let Some(data) = frame.data_ref() {
            progress.body_bytes.update(|bytes| bytes + data.len());
            if !into.push(data) {
                return Ok(false);
            }
        }
    }
}
