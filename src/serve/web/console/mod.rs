//! The read-only console: its files below `/ui`, and `/ui/state`, which they poll.
//!
//! The files hold no data. The state needs the permission of the call MemberList, and names no key: the browser gets
//! keys from the JSON gateway, as any client does. Must never change state.

use std::rc::Rc;
use std::sync::Arc;

use kontiki_engine::base::ShardId;
use kontiki_engine::shard::event::{LocalRequest, Refusal, Response};
use kontiki_etcd::api::json;
use kontiki_etcd::api::method::Shape;
use kontiki_etcd::api::status::{self, Status};

use super::http::{Check, Page};
use super::pages::{PageRequest, Pages, SCRAPES};
use crate::calls::ask::ShardClient;
use crate::calls::edge::Edge;
use crate::observe::console::{Console, Gathered};
use crate::observe::observer::Source;
use crate::wire::grpc::Token;

const HTML: &str = "text/html; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
/// Allows only the files and calls of this member. Trusted types make the browser reject any string as markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
    trusted-types 'none'";

/// Name below `/ui/`, type and text of each file.
#[rustfmt::skip]
const FILES: [(&str, &str, &str); 14] = [
    ("", HTML, include_str!("assets/index.html")),
    ("console.css", "text/css; charset=utf-8", include_str!("assets/console.css")),
    ("icon.svg", "image/svg+xml", include_str!("assets/icon.svg")),
    ("main.js", SCRIPT, include_str!("assets/main.js")),
    ("api.js", SCRIPT, include_str!("assets/api.js")),
    ("dom.js", SCRIPT, include_str!("assets/dom.js")),
    ("text.js", SCRIPT, include_str!("assets/text.js")),
    ("overview.js", SCRIPT, include_str!("assets/overview.js")),
    ("stalls.js", SCRIPT, include_str!("assets/stalls.js")),
    ("timeouts.js", SCRIPT, include_str!("assets/timeouts.js")),
    ("usage.js", SCRIPT, include_str!("assets/usage.js")),
    ("keys.js", SCRIPT, include_str!("assets/keys.js")),
    ("versions.js", SCRIPT, include_str!("assets/versions.js")),
    ("diff.js", SCRIPT, include_str!("assets/diff.js")),
];

pub(super) fn has_page(request: &PageRequest<'_>) -> bool {
    request.verb != "OPTIONS" && (request.path == "/ui" || request.path.starts_with("/ui/"))
}

/// Responds to a request for which [`has_page`] is true.
pub(super) async fn page(edge: &Rc<Edge>, pages: &Pages, request: &PageRequest<'_>) -> Page {
    let Some(console) = &edge.config.console else {
        let reason = "the console is off: it needs --console and --enable-grpc-gateway\n";
        return Page::plain(404, reason.to_owned());
    };
    if !matches!(request.verb, "GET" | "HEAD") {
        return Page::not_allowed("GET, HEAD");
    }
    let name = request.path.strip_prefix("/ui/").unwrap_or_default();
    if name == "state" {
        return state_page(edge, pages, console, request).await;
    }
    match FILES.iter().find(|file| file.0 == name) {
        Some(&(_, content_type, text)) => Page {
            content_type: Some(content_type),
            more_fields: Vec::from_iter(
                (content_type == HTML).then(|| ("content-security-policy", POLICY.to_owned())),
            ),
            ..Page::plain(200, text.to_owned())
        },
        None => Page::not_found(),
    }
}

async fn state_page(
    edge: &Rc<Edge>,
    pages: &Pages,
    console: &Arc<Console>,
    request: &PageRequest<'_>,
) -> Page {
    let error = |code, status: Status| Page::json(code, json::error(&status, Shape::Unary));
    let failure = |status: Status| error(json::http_status(status.code), status);
    // As in the gateway, the browser's certificate names no user.
    let token = request.token.map(|text| Token::new(text.as_bytes()));
    let caller = edge.certify(edge.caller(token.as_ref(), None), request.has_certificate);
    let client = ShardClient::new(Rc::clone(edge), caller)
        .serving(Source::new("/ui/state", request.address));
    // This request decides the permission for all of the state.
    let list = client.ask_shard(ShardId::ROOT, LocalRequest::MemberList.into());
    let members = match list.await {
        Ok((_, Response::MemberList(members))) => members,
        Ok(_) => return failure(status::WRONG_ANSWER),
        Err(refusal @ Refusal::Auth(_)) => return error(401, refusal.into()),
        Err(refusal) => return failure(refusal.into()),
    };
    let gathered = Gathered {
        identity: edge.identity,
        members,
        figures: pages.figures().await,
        // A linearizable read would delay the state just when the leader is lost.
        complaint: pages.check(Check::NonLearner).await.err(),
        wall: edge.clock.wall(),
        prefixes: edge.config.prefixes.texts().to_vec(),
        wants_history: request.query == Some("history"),
    };
    let (console, metrics) = (Arc::clone(console), Arc::clone(&edge.config.metrics));
    match SCRAPES.run(move || console.state(gathered, &metrics)).await {
        Ok(Some(state)) => Page::json(200, state.to_string()),
        Ok(None) | Err(_) => failure(status::TOO_MANY_REQUESTS),
    }
}
