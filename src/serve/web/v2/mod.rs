//! etcd's v2 API, with `--enable-v2`: routes a request, finds its caller, and asks the root shard.
//!
//! `kontiki_etcd::api::v2` has the forms of requests and responses. Users, permissions and limits are those of v3.

mod cluster;
mod keys;
mod login;

use std::rc::Rc;
use std::sync::{Arc, Once};

use kontiki_etcd::api::v2::{self, Failure};

use super::gateway::RequestBody;
use super::http::Page;
use super::pages::{PageRequest, Reply};
use crate::calls::ask::ShardClient;
use crate::calls::edge::Edge;
use crate::observe::observer::Source;

/// Names of the routes in the audit log.
const ROUTES: [&str; 5] = [
    "/v2/keys",
    "/v2/members",
    "/v2/machines",
    "/v2/stats",
    "/v2/auth",
];

/// One request, with its way to the shard.
struct Call {
    edge: Rc<Edge>,
    shard: ShardClient,
    /// Value of `Authorization`.
    credentials: Option<String>,
}

/// Returns the response of a member without the flag.
pub(super) fn disabled() -> Page {
    static LOGGED: Once = Once::new();
    LOGGED.call_once(|| {
        tracing::warn!(
            "a client has asked for the v2 API, which is off: start with --enable-v2 to serve it"
        );
    });
    Page::not_found()
}

/// Responds to a request. `common_name` is the user in the client's certificate.
pub(super) async fn answer(
    edge: &Rc<Edge>,
    common_name: Option<&Arc<str>>,
    request: &PageRequest<'_>,
    body: Option<RequestBody>,
) -> Reply {
    let path = match v2::decode_path(request.path) {
        Ok(path) => path,
        Err(clean) => return redirection(clean, request.query).into(),
    };
    // A browser sends its certificate along with the request of any page.
    let common_name = common_name.filter(|_| request.origin.is_none());
    let caller = edge.certify(edge.caller(None, common_name), request.has_certificate);
    let route = ROUTES
        .into_iter()
        .find(|route| path.starts_with(route.as_bytes()));
    let source = Source::new(route.unwrap_or("/v2"), request.address);
    let call = Call {
        edge: Rc::clone(edge),
        shard: ShardClient::new(Rc::clone(edge), caller).serving(source),
        credentials: request.token.map(str::to_owned),
    };
    let key = path.strip_prefix(b"/v2/keys");
    let reply = match key.filter(|key| key.first().is_none_or(|byte| *byte == b'/')) {
        Some(key) => call.keys(request, key, body).await,
        None => {
            let path = String::from_utf8_lossy(&path);
            call.cluster(request, &path, body).await.map(Reply::from)
        }
    };
    let mut reply = reply.unwrap_or_else(|failure| failed(failure).into());
    let cluster = edge.identity.cluster.to_string();
    reply.page.more_fields.push(("x-etcd-cluster-id", cluster));
    reply
}

fn failed(failure: Failure) -> Page {
    let mut page = Page::json(failure.status, failure.body);
    let index = failure
        .index
        .map(|index| ("x-etcd-index", index.to_string()));
    page.more_fields.extend(index);
    page
}

fn redirection(path: String, query: Option<&str>) -> Page {
    let query = query.map(|query| format!("?{query}")).unwrap_or_default();
    Page {
        more_fields: vec![("location", path + &query)],
        ..Page::plain(301, String::new())
    }
}
