//! Route of a request, and its identity at the source. Pure functions of its fields and its client.

use kontiki_engine::base::url::Url;
use kontiki_etcd::api::method::Method;
use kontiki_http2::Field;

use super::call::Call;
use crate::wire::grpc::{self, RELAYED, RequestFields};

/// Invalid as a simple token, which has one dot, and as a signed one, which has two. A server ignores the name in a
/// certificate if the call has a token.
const NO_TOKEN: &str = "anonymous";

/// Returns whether a call is passed to the source.
pub(crate) fn is_for_source(method: Method, fields: &RequestFields) -> bool {
    // A backup lists the shards before its snapshot, and only the source knows its token.
    let needs_token_check = method == Method::Shards || is_only_authorized(method);
    !fields.is_local && (!is_local(method) || needs_token_check && fields.token.is_some())
}

/// Returns whether the source only checks the token of a passed call. If it succeeds there, this member serves it.
pub(super) fn is_only_authorized(method: Method) -> bool {
    method == Method::MemberList
}

fn is_local(method: Method) -> bool {
    // The source's list of members would lead clients with auto-sync back to it.
    let services = [
        "etcdserverpb.Cluster",
        "kontiki.Admin",
        "grpc.health.v1.Health",
    ];
    // A backup needs the v2 tree of the cluster whose keys it reads.
    services.contains(&method.names().0) && method != Method::V2Tree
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

/// Returns the fields of a call of this member to the source.
pub(super) fn own_fields(method: Method, url: &Url) -> Vec<Field<'_>> {
    let scheme = if url.is_secure() { "https" } else { "http" };
    let authority = url.as_str().split_once("://").map_or("", |parts| parts.1);
    let fields = [
        (":method", "POST"),
        (":scheme", scheme),
        (":path", method.path()),
        (":authority", authority),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
        (RELAYED, "true"),
    ];
    Vec::from(fields.map(|(name, value)| grpc::field(name, value, true)))
}

/// Calls `open` with the fields of a client's call for the source, and with whether it got [`NO_TOKEN`].
pub(super) fn with_fields<T>(
    call: &Call,
    url: &Url,
    certificate: Certificate,
    open: impl FnOnce(&[Field<'_>], bool) -> T,
) -> T {
    let is_masked = certificate.is_borrowed && call.token.is_none();
    let token = call.token.as_ref().map(|token| &*token.text);
    // The field has room for eight digits. The relay ends a call with a later deadline itself.
    let millis = call.head.timeout.map(|timeout| timeout.as_millis() + 1);
    let timeout = millis
        .filter(|ms| *ms < 100_000_000)
        .map(|ms| format!("{ms}m"));
    let version = [b'3', b'.', b'0' + call.client_minor];
    let mut fields = own_fields(call.head.method, url);
    for (name, value) in [
        ("token", token.or(is_masked.then_some(NO_TOKEN.as_bytes()))),
        ("grpc-timeout", timeout.as_deref().map(str::as_bytes)),
        ("hasleader", call.head.needs_leader.then_some(&b"true"[..])),
        (
            "client-api-version",
            (call.client_minor > 0).then_some(&version[..]),
        ),
    ] {
        fields.extend(value.map(|value| grpc::field(name, value, false)));
    }
    open(&fields, is_masked)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::calls::relay) fn call_with(method: Method, more: &[(&str, &str)]) -> Call {
        let fields = request(method.path(), more);
        Call::new(fields.check().unwrap(), &fields, Default::default())
    }

    fn headers(given: &[(&str, &str)]) -> RequestFields {
        let mut fields = RequestFields::default();
        for (name, value) in given {
            kontiki_http2::Fields::add(&mut fields, name.as_bytes(), value.as_bytes());
        }
        fields
    }

    fn request(path: &str, more: &[(&str, &str)]) -> RequestFields {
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
        let check = |fields: RequestFields, is_gated| {
            let is_passed = fields
                .check()
                .is_ok_and(|head| is_for_source(head.method, &fields));
            assert_eq!(is_passed, is_gated, "{fields:?}")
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
        for method in [Method::Shards, Method::MemberList] {
            let fields = [("token", "a.1"), ("kontiki-local", "true")];
            check(request(method.path(), &fields[..1]), true);
            check(request(method.path(), &fields), false);
        }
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
            let certificate = Certificate {
                place: 0,
                is_borrowed,
            };
            with_fields(
                &call_with(Method::Put, given),
                &url,
                certificate,
                |fields, _| {
                    let tokens = fields
                        .iter()
                        .filter(|field| matches!(field.name, "token" | "authorization"));
                    let tokens: Vec<_> = tokens
                        .map(|field| (field.name, str::from_utf8(field.value).unwrap()))
                        .collect();
                    assert_eq!(tokens, expected);
                },
            );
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
            &[("token", "a.1")],
        );
    }
}
