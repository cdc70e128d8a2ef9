//! The JSON gateway: converts a request, makes it as a gRPC call within this core, and converts the responses.
//!
//! So its calls have the checks, permissions and limits of all others, and no method has code of its own here. A client's
//! certificate names no user here, as in etcd: a browser would send it along with the request of any page.

mod body;
mod exchange;
mod socket;
mod websocket;

use std::pin::Pin;
use std::rc::Rc;

use bytes::Bytes;
use futures_lite::{Stream, StreamExt, stream};
use kontiki_etcd::api::convert;
use kontiki_etcd::api::json::{self, Converter};
use kontiki_etcd::api::method::{Method, Shape};
use kontiki_etcd::api::status::{self, Code, Status};

pub(crate) use self::body::RequestBody;
use self::exchange::Exchange;
pub(crate) use self::websocket::WebSocketCall;
use super::http::Page;
use super::pages::{PageRequest, Reply};
use crate::calls::edge::Edge;
use crate::limits::{GATEWAY_CALL_BYTES, GATEWAY_PIECE_BYTES};
use kontiki_runtime::io::pool::Pool;

pub(crate) static CONVERTING: Pool = Pool::new("json");

/// Body of a response that is made as fast as its client reads. Dropping it cancels the call.
pub(crate) struct Pieces {
    pub(crate) stream: Pin<Box<dyn Stream<Item = Bytes>>>,
    /// `None` for a stream of messages, and for a large message.
    pub(crate) size_bytes: Option<u64>,
    /// Set if the next piece may take for ever.
    pub(crate) may_last: bool,
}

/// Returns the size of the largest request as JSON. base64 and the names of fields make a message larger.
fn body_size_bytes_max(edge: &Edge) -> u64 {
    2 * edge.message_size_bytes_max()
}

pub(crate) fn find_method(path: &str) -> Result<Method, Status> {
    let method = json::method_path(path).and_then(Method::find_json);
    method.ok_or_else(|| Status::new(Code::NotFound, "Not Found".into()))
}

/// Responds to a request for a path of the gateway.
pub(crate) async fn call(edge: &Rc<Edge>, request: &PageRequest<'_>, body: RequestBody) -> Reply {
    let refuse = |status: Status, shape| {
        Page::json(json::http_status(status.code), json::error(&status, shape)).into()
    };
    let exchange = match open(edge, request, body).await {
        Ok(exchange) => exchange,
        Err(status) => return refuse(status, Shape::Unary),
    };
    let shape = exchange.method.shape();
    let pieces = match shape {
        Shape::Unary => unary_pieces(exchange).await,
        _ => stream_pieces(exchange, request.is_http1).await,
    };
    match pieces {
        Ok(pieces) => Reply {
            page: Page {
                is_from_call: true,
                ..Page::json(200, String::new())
            },
            pieces: Some(pieces),
        },
        Err(status) => refuse(status, shape),
    }
}

/// Returns the only message of a response. A large one is converted as its client reads, and has no announced size.
async fn unary_pieces(mut exchange: Box<Exchange>) -> Result<Pieces, Status> {
    let (mut part, is_last) = exchange.next_part().await?;
    let size = convert::take_prefix(&mut part).ok_or(status::WRONG_ANSWER)?;
    let converter = Converter::new(exchange.method, size);
    exchange.hold_part(part.len().saturating_sub(GATEWAY_CALL_BYTES));
    let (converter, text) = convert_part(&exchange, converter, part).await?;
    exchange.hold_part(0);
    let size_bytes = is_last.then_some(text.len() as u64);
    match is_last && !exchange.has_waited_for_room() {
        true => exchange.hold(text.len())?,
        false => exchange.hold_part(text.len()),
    }
    let next = async |(mut exchange, converter): (Box<Exchange>, Option<Converter>)| {
        let converter = converter?;
        let converted = async {
            let (part, is_last) = exchange.next_part().await?;
            let (converter, text) = convert_part(&exchange, converter, part).await?;
            Ok(((!is_last).then_some(converter), text))
        };
        // The status of the response has left. An error in the middle of the text makes it invalid for every parser.
        let (converter, text) = converted.await.unwrap_or_else(|status| {
            (
                None,
                format!("\n{}", json::error(&status, Shape::ServerStream)).into(),
            )
        });
        exchange.hold_part(text.len());
        Some((text, (exchange, converter)))
    };
    let rest = stream::unfold((exchange, (!is_last).then_some(converter)), next);
    // An empty piece would end a chunked body.
    let pieces = stream::once(text)
        .chain(rest)
        .filter(|text| !text.is_empty());
    Ok(Pieces {
        size_bytes,
        may_last: false,
        stream: Box::pin(pieces),
    })
}

async fn convert_part(
    exchange: &Exchange,
    mut converter: Converter,
    part: Bytes,
) -> Result<(Converter, Bytes), Status> {
    let size = part.len();
    let work = move || converter.convert(&part).map(|text| (converter, text));
    let converted = convert(&exchange.edge, size, work).await;
    converted.map_err(|reason| exchange.undelivered(reason))
}

async fn stream_pieces(mut exchange: Box<Exchange>, is_chunked: bool) -> Result<Pieces, Status> {
    let first = next_text(&mut exchange).await?.unwrap_or_default();
    // Clients such as etcd3gw parse each chunk as one message.
    let piece_bytes_max = match is_chunked {
        true => usize::MAX,
        false => GATEWAY_PIECE_BYTES,
    };
    let next = move |rest| next_piece(rest, piece_bytes_max);
    Ok(Pieces {
        size_bytes: None,
        may_last: true,
        stream: Box::pin(stream::unfold((first, Some(exchange)), next)),
    })
}

async fn open(
    edge: &Rc<Edge>,
    request: &PageRequest<'_>,
    body: RequestBody,
) -> Result<Box<Exchange>, Status> {
    let method = find_method(request.path)?;
    if request.verb != "POST" {
        return Err(Status::new(
            Code::Unimplemented,
            "Method Not Allowed".into(),
        ));
    }
    let (text, held) = body.into_parts();
    let frames = requests(edge, method, text?.into()).await?;
    // The call takes this memory over before any other task runs.
    drop(held);
    let mut exchange = Exchange::open(
        edge,
        method,
        request.client(),
        request.token,
        request.needs_leader,
        request.is_http1,
    )
    .ok_or(status::TOO_MANY_REQUESTS)?;
    exchange.send(frames, true);
    Ok(Box::new(exchange))
}

async fn requests(edge: &Edge, method: Method, text: Bytes) -> Result<Bytes, Status> {
    let limit = edge.config.transaction_operations_max;
    convert(edge, text.len(), move || {
        json::requests(method, &text, limit)
    })
    .await
}

/// Text that the client has not got, and the call unless it has failed.
type Rest = (Bytes, Option<Box<Exchange>>);

async fn next_piece((mut text, mut exchange): Rest, bytes_max: usize) -> Option<(Bytes, Rest)> {
    if text.is_empty() {
        text = match next_text(exchange.as_mut()?).await {
            Ok(text) => text?,
            Err(status) => {
                exchange = None;
                json::error(&status, Shape::ServerStream).into()
            }
        };
    }
    let piece = text.split_to(text.len().min(bytes_max));
    Some((piece, (text, exchange)))
}

async fn next_text(exchange: &mut Exchange) -> Result<Option<Bytes>, Status> {
    let Some(message) = exchange.next_message().await? else {
        return Ok(None);
    };
    let method = exchange.method;
    let text = convert(&exchange.edge, message.len(), move || {
        json::response(method, message)
    })
    .await;
    let text = text.map_err(|reason| exchange.undelivered(reason))?;
    exchange.hold(text.len())?;
    Ok(Some(text))
}

/// Does work on `size_bytes` of text, on a background thread if it would hold up the core.
pub(crate) async fn convert<T: Send + 'static>(
    edge: &Edge,
    size_bytes: usize,
    work: impl FnOnce() -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    if size_bytes <= edge.config.inline_bytes_max {
        return work();
    }
    CONVERTING
        .run(work)
        .await
        .unwrap_or(Err(status::TOO_MANY_REQUESTS))
}
