//! Route of a request, and its identity at the source. Pure functions of its fields and its client.

use kontiki_engine::base::url::Url;
use kontiki_etcd::api::method::Method;
use kontiki_http2::{Field, Fields};

use crate::rpc::grpc::{self, RequestFields};

/// Marks a call that a member has passed through. A second member rejects it, so that no call goes round in a circle.
pub(super) const RELAYED: &str = "kontiki-relayed";
/// Invalid as a simple token, which has one dot, and as a signed one, which has two. A server ignores the name in a
/// certificate if the call has a token.
const NO_TOKEN: &str = "anonymous";

/// All fields of a request or response, in their order.
#[derive(Clone, Debug, Default)]
pub(super) struct Headers(Vec<(Box<str>, Box<[u8]>)>);

impl Fields for Headers {
    fn add(&mut self, name: &[u8], value: &[u8]) {
        self.0
            .push((String::from_utf8_lossy(name).into(), value.into()));
    }
}

impl Headers {
    /// Returns the fields that each call has.
    pub(super) fn of_call(method: Method) -> Headers {
        let fields = [
            (":method", "POST"),
            (":path", method.path()),
            ("content-type", "application/grpc"),
            ("te", "trailers"),
        ];
        Headers(Vec::from(
            fields.map(|(name, value)| (name.into(), value.as_bytes().into())),
        ))
    }

    pub(super) fn value(&self, name: &str) -> Option<&[u8]> {
        self.0
            .iter()
            .find(|field| &*field.0 == name)
            .map(|field| &*field.1)
    }

    pub(super) fn size_bytes(&self) -> usize {
        let sizes = self
            .0
            .iter()
            .map(|field| size_of_val(field) + field.0.len() + field.1.len());
        sizes.sum()
    }

    pub(super) fn fields(&self) -> Vec<Field<'_>> {
        self.0
            .iter()
            .map(|(name, value)| grpc::field(name, &**value, false))
            .collect()
    }

    /// Returns them as a part of the program reads them.
    pub(super) fn parse<F: Fields>(&self) -> F {
        let mut fields = F::default();
        self.0
            .iter()
            .for_each(|(name, value)| fields.add(name.as_bytes(), value));
        fields
    }
}

/// Returns the head of a call that must pass the gate. `None` if this member serves or rejects the request.
pub(super) fn gated(headers: &Headers) -> Option<grpc::Head> {
    let fields: RequestFields = headers.parse();
    if fields.page().is_some() || headers.value("kontiki-local") == Some(b"true") {
        return None;
    }
    // A backup lists the shards before its snapshot, and only the source knows its token.
    let needs_source = |method| method == Method::Shards && fields.token.is_some();
    let head = fields.check().ok()?;
    (!is_local(head.method) || needs_source(head.method)).then_some(head)
}

fn is_local(method: Method) -> bool {
    // The source's list of members would lead clients with auto-sync back to it.
    let services = [
        "etcdserverpb.Cluster",
        "kontiki.Admin",
        "grpc.health.v1.Health",
    ];
    services.contains(&method.names().0)
        || matches!(
            method,
            Method::MoveLeader | Method::Defragment | Method::Downgrade
        )
}

/// Certificate of a client's connection to the source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Certificate {
    pub(super) place: usize,
    /// Set if it names another user than the client's own certificate does.
    pub(super) is_borrowed: bool,
}

/// Chooses among certificates with the common names `names`, for a client with the verified name `client`.
pub(super) fn certificate(names: &[Option<&str>], client: Option<&str>) -> Certificate {
    let own = names
        .iter()
        .position(|name| name.is_some() && *name == client);
    Certificate {
        place: own.unwrap_or(0),
        is_borrowed: own.is_none() && !names.is_empty(),
    }
}

/// Returns the fields of a call for the source, and whether it got [`NO_TOKEN`].
pub(super) fn for_source<'a>(
    headers: &'a Headers,
    url: &'a Url,
    certificate: Certificate,
) -> (Vec<Field<'a>>, bool) {
    let is_token = |field: &Field<'_>| matches!(field.name, "token" | "authorization");
    let scheme = if url.is_secure() { "https" } else { "http" };
    let authority = url.as_str().split_once("://").map_or("", |parts| parts.1);
    let mut fields = vec![
        grpc::field(":scheme", scheme, true),
        grpc::field(":authority", authority, true),
    ];
    fields.extend(headers.fields().into_iter().filter(|field| {
        // A server may take an empty token for none.
        let is_empty_token = is_token(field) && field.value.trim_ascii().is_empty();
        !is_empty_token && !matches!(field.name, ":scheme" | ":authority" | "host")
    }));
    fields.push(grpc::field(RELAYED, "true", true));
    let is_masked = certificate.is_borrowed && !fields.iter().any(is_token);
    fields.extend(is_masked.then(|| grpc::field("token", NO_TOKEN, true)));
    (fields, is_masked)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::rpc::relay) fn headers(fields: &[(&str, &str)]) -> Headers {
        Headers(
            fields
                .iter()
                .map(|(name, value)| ((*name).into(), value.as_bytes().into()))
                .collect(),
        )
    }

    pub(in crate::rpc::relay) fn request(path: &str, more: &[(&str, &str)]) -> Headers {
        let fixed = [
            (":method", "POST"),
            (":path", path),
            ("content-type", "application/grpc"),
        ];
        headers(&[&fixed, more].concat())
    }

    /// Goal: calls about data are gated, and all else stays at this member.
    #[test]
    fn routes() {
        let check = |headers: Headers, is_gated| {
            assert_eq!(gated(&headers).is_some(), is_gated, "{headers:?}")
        };
        for method in [
            Method::Put,
            Method::Watch,
            Method::Lock,
            Method::Authenticate,
            Method::Status,
            Method::Alarm,
        ] {
            check(request(method.path(), &[]), true);
            check(request(method.path(), &[("kontiki-local", "false")]), true);
            check(request(method.path(), &[("kontiki-local", "true")]), false);
        }
        for method in [
            Method::MemberList,
            Method::ReadMode,
            Method::HealthWatch,
            Method::Defragment,
        ] {
            check(request(method.path(), &[]), false);
        }
        check(request(Method::Shards.path(), &[]), false);
        check(request(Method::Shards.path(), &[("token", "a.1")]), true);
        check(request("/no.Such/Call", &[]), false);
        check(
            request(Method::Put.path(), &[("grpc-timeout", "soon")]),
            false,
        );
        check(headers(&[(":method", "GET"), (":path", "/health")]), false);
        check(
            headers(&[(":method", "POST"), (":path", "/v3/kv/put")]),
            false,
        );
    }

    /// Goal: a client gets the name of a certificate only if its own has the same one.
    #[test]
    fn certificates() {
        let check = |names: &[Option<&str>], client, place, is_borrowed| {
            assert_eq!(
                certificate(names, client),
                Certificate { place, is_borrowed }
            );
        };
        let names = [Some("root"), None, Some("app")];
        check(&names, Some("root"), 0, false);
        check(&names, Some("app"), 2, false);
        check(&names, Some("App"), 0, true);
        check(&names, None, 0, true);
        check(&[], Some("app"), 0, false);
    }

    /// Goal: a call over a borrowed certificate always has a token, and a client's token is never replaced.
    #[test]
    fn tokens() {
        let url = Url::parse("https://source:2379").unwrap();
        let check = |given: &[(&str, &str)], is_borrowed, expected: &[(&str, &str)]| {
            let headers = request(Method::Put.path(), given);
            let (fields, _) = for_source(
                &headers,
                &url,
                Certificate {
                    place: 0,
                    is_borrowed,
                },
            );
            let tokens = fields
                .iter()
                .filter(|field| matches!(field.name, "token" | "authorization"));
            let tokens: Vec<_> = tokens
                .map(|field| (field.name, str::from_utf8(field.value).unwrap()))
                .collect();
            assert_eq!(tokens, expected);
        };
        check(&[], false, &[]);
        check(&[], true, &[("token", NO_TOKEN)]);
        check(
            &[("token", ""), ("authorization", " ")],
            true,
            &[("token", NO_TOKEN)],
        );
        check(&[("token", "a.1")], true, &[("token", "a.1")]);
        check(
            &[("token", ""), ("authorization", "a.1")],
            true,
            &[("authorization", "a.1")],
        );
    }
}
