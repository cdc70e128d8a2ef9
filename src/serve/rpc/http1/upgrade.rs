//! The request that turns an HTTP/1.1 connection into a WebSocket (RFC 6455), and its response.

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use base64::prelude::{BASE64_STANDARD, Engine};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Version, header};
use kontiki_runtime::origin::is_same;

use crate::calls::config::Allowed;
use crate::web::gateway::WebSocketCall;
use crate::web::http::Page;
use crate::web::pages::PageRequest;

/// Text that the protocol appends to the client's key.
const KEY_SUFFIX: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// Returns whether a request asks for a WebSocket.
pub(super) fn is_wanted(head: &Parts) -> bool {
    let has = |name, word: &str| items(head, name, ',').any(|item| item.eq_ignore_ascii_case(word));
    has(header::UPGRADE, "websocket") && has(header::CONNECTION, "upgrade")
}

/// Checks such a request from an allowed origin. Returns its call, and the headers of the response with the status 101.
///
/// # Errors
/// The response that rejects the request.
pub(super) fn accept(
    head: &Parts,
    request: &PageRequest<'_>,
    origins: &Allowed,
) -> Result<(WebSocketCall, HeaderMap), Page> {
    let is_valid = head.method == Method::GET
        && head.version == Version::HTTP_11
        && items(head, header::SEC_WEBSOCKET_VERSION, ',').any(|version| version == "13");
    let key = items(head, header::SEC_WEBSOCKET_KEY, ',').next();
    let Some(key) = key.filter(|key| is_valid && !key.is_empty()) else {
        let text = "A WebSocket needs a GET over HTTP/1.1 with Sec-WebSocket-Key and Sec-WebSocket-Version: 13.\n";
        return Err(Page::plain(400, text.to_owned()));
    };
    // `--cors=*` admits any web page, which must not get the use of the browser's cookie.
    let is_trusted = *origins != Allowed::Any
        || request
            .origin
            .is_none_or(|origin| is_same(origin, request.authority));
    let cookie = items(head, header::COOKIE, ';').find_map(|item| item.strip_prefix("token="));
    // Browsers can set no headers here, so they pass the token as a second protocol.
    let mut protocols = items(head, header::SEC_WEBSOCKET_PROTOCOL, ',');
    let has_bearer = protocols.next() == Some("Bearer");
    let token = cookie
        .filter(|_| is_trusted)
        .or(protocols.next().filter(|_| has_bearer))
        .or(request.token);

    let proof = digest(
        &SHA1_FOR_LEGACY_USE_ONLY,
        [key, KEY_SUFFIX].concat().as_bytes(),
    );
    let proof = HeaderValue::try_from(BASE64_STANDARD.encode(proof)).expect("base64 is ASCII");
    let mut headers = HeaderMap::from_iter([
        (header::UPGRADE, HeaderValue::from_static("websocket")),
        (header::CONNECTION, HeaderValue::from_static("Upgrade")),
        (header::SEC_WEBSOCKET_ACCEPT, proof),
    ]);
    if has_bearer {
        let bearer = HeaderValue::from_static("Bearer");
        headers.insert(header::SEC_WEBSOCKET_PROTOCOL, bearer);
    }
    let call = WebSocketCall {
        client: request.client(),
        path: request.path.to_owned(),
        token: token.map(str::to_owned),
        needs_leader: request.needs_leader,
    };
    Ok((call, headers))
}

/// Returns the items of the lists in all headers with this name.
fn items(head: &Parts, name: HeaderName, separator: char) -> impl Iterator<Item = &str> {
    let values = head.headers.get_all(name).into_iter();
    values
        .filter_map(|value| value.to_str().ok())
        .flat_map(move |value| value.split(separator).map(str::trim))
}
