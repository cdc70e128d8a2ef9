//! The first call on a connection to the source, which finds its cluster id. No call of a client leaves before it ends.

use std::future::poll_fn;
use std::io;
use std::task::Poll;

use kontiki_client::identity;
use kontiki_client::{ResponseFields, shown};
use kontiki_etcd::api::convert::frame;
use kontiki_etcd::api::method::Method;
use kontiki_http2::{Event, Reason};

use super::link::Link;
use crate::calls::edge::Edge;
use crate::wire::grpc::Assembler;

/// Size of the response, which has a header and one sentence.
const RESPONSE_BYTES_MAX: u64 = 4 << 10;

pub(super) async fn cluster_id(link: &mut Link, edge: &Edge) -> io::Result<u64> {
    let request = frame(&identity::request()).expect("the request is small");
    let (mut stream, mut sent) = (None, 0);
    let (mut assembler, mut outcome) = (Assembler::new(false), None);
    poll_fn(|cx| {
        stream = stream.or_else(|| link.open_own(Method::Watch));
        if let Some(stream) = stream.filter(|_| sent < request.len()) {
            sent += link.connection.send_data(stream, &request[sent..], false);
        }
        let has_moved = link.exchange(cx, edge.clock.now(), true, |_, _, event| {
            outcome = outcome.take().or_else(|| take(&mut assembler, event));
        })?;
        if let Some((stream, outcome)) = stream.zip(outcome.take()) {
            link.connection.reset(stream, Reason::CANCEL);
            return Poll::Ready(outcome);
        }
        if has_moved {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    })
    .await
}

/// Returns `None` while the response is incomplete.
fn take(assembler: &mut Assembler, event: Event<'_, ResponseFields>) -> Option<io::Result<u64>> {
    let reason = match event {
        Event::Head { end: false, .. } => return None,
        Event::Data { mut data, .. } => match assembler.take(&mut data, RESPONSE_BYTES_MAX) {
            Ok(message) => return message.map(identity::parse),
            Err(status) => status.message.into_owned(),
        },
        Event::Head { fields, .. } | Event::Trailers { fields, .. } => {
            shown(&fields.status().message)
        }
        Event::Reset { reason, .. } => reason.to_string(),
    };
    let text = format!("cannot read its cluster id: {reason}");
    Some(Err(io::Error::other(text)))
}
