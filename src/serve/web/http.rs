//! The HTTP/1.1 side as a function: which path asks for what, and what each answer says.
//!
//! Pure: `http1` fetches what a check needs from the shard and comes back with it. Paths, bodies and
//! headers are etcd's, since probes and dashboards read them.

use kontiki_engine::base::MemberId;
use kontiki_engine::keyspace::request::{KeyRange, RangeRequest};
use kontiki_engine::shard::event::{Alarm, AlarmKind, Status as ShardStatus};
use kontiki_etcd::api::status::Status;
use kontiki_etcd::api::version;
use kontiki_runtime::origin::{has_dns_name, host_of, is_equal, is_same};

use crate::calls::config::{Allowed, EdgeConfig};

/// Resource of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// A fixed answer.
    Page(Page),
    /// `/metrics`.
    Metrics,
    /// `/version`.
    Version,
    /// `/debug/vars`.
    Variables,
    /// The recording of this many seconds.
    Stalls(usize),
    /// `/health`.
    Health {
        /// Alarms that do not count, by name.
        exclude: Vec<String>,
        /// Ask this member alone.
        serializable: bool,
    },
    /// `/livez` and `/readyz`, whole or one check of them.
    Checks {
        /// Checks to make, in this order.
        checks: Vec<Check>,
        /// Name each check in the answer.
        verbose: bool,
    },
}

/// An answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Page {
    /// The HTTP status.
    pub(crate) status: u16,
    /// The body's type, when it has one.
    pub(crate) content_type: Option<&'static str>,
    /// Tells browsers to believe the type.
    pub(crate) nosniff: bool,
    /// Set for the response of a gRPC call.
    pub(crate) is_from_call: bool,
    /// Methods the path takes, with a 405.
    pub(crate) allow: Option<&'static str>,
    /// Origin of the web pages that may read the response.
    pub(crate) allowed_origin: Option<String>,
    /// Fields of one route.
    pub(crate) more_fields: Vec<(&'static str, String)>,
    /// The body.
    pub(crate) body: String,
}

/// Reason to refuse a request before any path sees it. Displayed as the status line and the body that Go's HTTP server
/// has for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("400 Bad Request")]
    Malformed,
    #[error("400 Bad Request: missing required Host header")]
    HostMissing,
    #[error("400 Bad Request: malformed Host header")]
    HostMalformed,
    #[error("431 Request Header Fields Too Large")]
    HeadTooLarge,
    #[error("429 Too Many Requests")]
    NoMemory,
}

impl Refusal {
    /// Returns the whole response, which ends its connection.
    pub(crate) fn response(self) -> String {
        format!("HTTP/1.1 {self}\r\nContent-Type: {PLAIN}\r\nConnection: close\r\n\r\n{self}")
    }
}

/// One thing to look at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Check {
    /// No corruption alarm is raised.
    DataCorruption,
    /// This member answers from its own state.
    SerializableRead,
    /// A quorum answers.
    LinearizableRead,
    /// This member has a vote.
    NonLearner,
}

const LIVEZ: [Check; 1] = [Check::SerializableRead];
const READYZ: [Check; 4] = [
    Check::DataCorruption,
    Check::SerializableRead,
    Check::LinearizableRead,
    Check::NonLearner,
];
const PLAIN: &str = "text/plain; charset=utf-8";

impl Check {
    /// The name in paths and answers.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Check::DataCorruption => "data_corruption",
            Check::SerializableRead => "serializable_read",
            Check::LinearizableRead => "linearizable_read",
            Check::NonLearner => "non_learner",
        }
    }
}

impl Page {
    /// Returns the fields of the response, without those that depend on the version of HTTP.
    pub(crate) fn fields(&self) -> impl Iterator<Item = (&'static str, &str)> {
        [
            (
                "access-control-allow-methods",
                Some("POST, GET, OPTIONS, PUT, DELETE"),
            ),
            (
                "access-control-allow-headers",
                Some("accept, content-type, authorization"),
            ),
            ("content-type", self.content_type),
            ("allow", self.allow),
            (
                "grpc-metadata-content-type",
                self.is_from_call.then_some("application/grpc"),
            ),
            ("x-content-type-options", self.nosniff.then_some("nosniff")),
            (
                "access-control-allow-origin",
                self.allowed_origin.as_deref(),
            ),
        ]
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
        .chain(
            self.more_fields
                .iter()
                .map(|(name, value)| (*name, value.as_str())),
        )
    }

    pub(crate) fn empty(status: u16) -> Page {
        Page {
            status,
            content_type: None,
            nosniff: false,
            allow: None,
            allowed_origin: None,
            is_from_call: false,
            more_fields: Vec::new(),
            body: String::new(),
        }
    }

    pub(crate) fn plain(status: u16, body: String) -> Page {
        Page {
            content_type: Some(PLAIN),
            nosniff: true,
            body,
            ..Page::empty(status)
        }
    }

    pub(crate) fn not_allowed(verbs: &'static str) -> Page {
        Page {
            allow: Some(verbs),
            ..Page::plain(405, "Method Not Allowed\n".to_owned())
        }
    }

    pub(crate) fn not_found() -> Page {
        Page::plain(404, "404 page not found\n".to_owned())
    }

    pub(crate) fn json(status: u16, body: String) -> Page {
        Page {
            content_type: Some("application/json"),
            body,
            ..Page::empty(status)
        }
    }
}

/// Finds what a request asks for.
pub(crate) fn route(method: &str, path: &str, query: Option<&str>) -> Route {
    if method == "OPTIONS" {
        return Route::Page(Page::empty(200));
    }
    let parameters: Vec<(String, String)> =
        form_urlencoded::parse(query.unwrap_or_default().as_bytes())
            .into_owned()
            .collect();
    let get = |route: Route| {
        if method == "GET" {
            return route;
        }
        Route::Page(Page::not_allowed("GET"))
    };
    match path {
        "/metrics" => Route::Metrics,
        "/version" => get(Route::Version),
        "/debug/vars" => get(Route::Variables),
        kontiki_stalls::PATH => get(match values(&parameters, "seconds").first() {
            Some(text) => text.parse().map_or_else(
                |_| {
                    Route::Page(Page::plain(
                        400,
                        "seconds must be a whole number\n".to_owned(),
                    ))
                },
                Route::Stalls,
            ),
            None => Route::Stalls(kontiki_stalls::SECONDS_MAX),
        }),
        "/health" => get(Route::Health {
            exclude: values(&parameters, "exclude"),
            serializable: values(&parameters, "serializable")
                .first()
                .is_some_and(|value| value == "true"),
        }),
        _ => match find_checks(path) {
            Some(checks) => {
                let exclude = values(&parameters, "exclude");
                let included = |check: &Check| !exclude.iter().any(|name| name == check.name());
                get(Route::Checks {
                    checks: checks.into_iter().filter(included).collect(),
                    verbose: parameters.iter().any(|(name, _)| name == "verbose"),
                })
            }
            None => Route::Page(Page::not_found()),
        },
    }
}

fn values(parameters: &[(String, String)], name: &str) -> Vec<String> {
    let named = parameters.iter().filter(|parameter| parameter.0 == name);
    named.map(|parameter| parameter.1.clone()).collect()
}

/// The checks behind a path: all of a family, or the one named after it.
fn find_checks(path: &str) -> Option<Vec<Check>> {
    let (family, checks) = if let Some(rest) = path.strip_prefix("/livez") {
        (rest, &LIVEZ[..])
    } else {
        (path.strip_prefix("/readyz")?, &READYZ[..])
    };
    if family.is_empty() {
        return Some(checks.to_vec());
    }
    let name = family.strip_prefix('/')?;
    let check = checks.iter().find(|check| check.name() == name)?;
    Some(vec![*check])
}

/// Returns the response of `/metrics`; `None` if too many are being made.
pub(crate) fn metrics_page(text: Option<String>) -> Page {
    match text {
        Some(text) => Page {
            content_type: Some("text/plain; version=0.0.4; charset=utf-8; escaping=underscores"),
            ..Page::json(200, text)
        },
        None => Page::plain(503, "too many requests\n".to_owned()),
    }
}

pub(crate) fn version_page(is_downgraded: bool) -> Page {
    let (server, cluster) = (version::SERVER, version::cluster(is_downgraded));
    Page::json(
        200,
        format!(r#"{{"etcdserver":"{server}","etcdcluster":"{cluster}","storage":"{cluster}"}}"#),
    )
}

/// Returns those of etcd's variables that have a meaning here. The command line is left out: it may hold a password.
pub(crate) fn variables_page(own: MemberId, status: &ShardStatus, descriptors_max: u64) -> Page {
    let variables = serde_json::json!({
        "file_descriptor_limit": descriptors_max,
        "raft.status": {
            "id": format!("{:x}", own.0),
            "term": status.raft_term,
            "commit": status.raft_index,
            "lead": format!("{:x}", status.leader.0),
            "raftState": if status.leader == own { "StateLeader" } else { "StateFollower" },
            "applied": status.raft_applied_index,
        },
    });
    Page {
        content_type: Some("application/json; charset=utf-8"),
        ..Page::json(200, format!("{variables:#}\n"))
    }
}

/// Returns the response for a page that the shard cannot serve now.
pub(crate) fn unavailable_page(status: &Status) -> Page {
    Page::plain(503, format!("{}\n", status.message))
}

/// The read of one key that shows whether reads work.
pub(crate) fn probe(serializable: bool) -> RangeRequest {
    RangeRequest {
        range: KeyRange {
            key: b"\0"[..].into(),
            range_end: b"\0"[..].into(),
        },
        limit: 1,
        keys_only: true,
        count_skipped: true,
        serializable,
        ..RangeRequest::default()
    }
}

/// Why a member with these alarms is not healthy, if it is not.
pub(crate) fn alarm_reason(alarms: &[Alarm], exclude: &[String]) -> Option<&'static str> {
    let name = |kind| match kind {
        AlarmKind::NoSpace => ("NOSPACE", "ALARM NOSPACE"),
        AlarmKind::Corrupt => ("CORRUPT", "ALARM CORRUPT"),
    };
    let reasons = alarms.iter().map(|alarm| name(alarm.kind));
    let mut counted = reasons.filter(|(name, _)| !exclude.iter().any(|excluded| excluded == name));
    counted.next().map(|(_, reason)| reason)
}

/// Why a failed read makes a member unhealthy.
pub(crate) fn read_reason(status: &Status) -> String {
    format!("RANGE ERROR:{}", status.message)
}

/// The answer of `/health`; a reason means unhealthy.
pub(crate) fn health_page(reason: Option<&str>) -> Page {
    let health = if reason.is_none() { "true" } else { "false" };
    let reason_text = serde_json::Value::from(reason.unwrap_or_default());
    let body = format!(r#"{{"health":"{health}","reason":{reason_text}}}"#);
    if reason.is_none() {
        // etcd names no type here, and its HTTP library takes the body for text.
        Page {
            nosniff: false,
            ..Page::plain(200, body)
        }
    } else {
        Page::plain(503, body + "\n")
    }
}

/// The answer of `/livez` and `/readyz`: each check with the reason it failed for, if it did.
pub(crate) fn checks_page(results: &[(Check, Option<String>)], verbose: bool) -> Page {
    let failed = results.iter().any(|(_, reason)| reason.is_some());
    let mut body = String::new();
    if failed || verbose {
        for (check, reason) in results {
            let name = check.name();
            match reason {
                None => body.push_str(&format!("[+]{name} ok\n")),
                Some(reason) => body.push_str(&format!("[-]{name} failed: {reason}\n")),
            }
        }
    }
    if failed {
        // etcd's HTTP library ends an error with a line break of its own.
        return Page::plain(503, body + "\n");
    }
    body.push_str("ok\n");
    Page::plain(200, body)
}

/// Returns the origin whose web pages may read a response.
///
/// A request without `Origin` must not get `*` by default: a foreign page could read that response from the browser's
/// cache.
pub(crate) fn allowed_origin<'a>(origins: &Allowed, origin: Option<&'a str>) -> Option<&'a str> {
    match origins {
        Allowed::Any => Some("*"),
        Allowed::These(_) => origin.filter(|origin| origins.has(|listed| is_equal(listed, origin))),
    }
}

/// Returns the rejection of a request for another host, or from a foreign web page. It must precede every effect.
pub(crate) fn rejection(
    config: &EdgeConfig,
    is_on_loopback: bool,
    authority: &str,
    origin: Option<&str>,
) -> Option<Page> {
    if let Some(page) = misdirected(&config.hosts, authority) {
        return Some(page);
    }
    let origin = origin.filter(|origin| !config.origins.has(|listed| is_equal(listed, origin)))?;
    // With a list of hosts, this host is in it.
    let may_be_rebound = is_on_loopback && config.hosts == Allowed::Any && has_dns_name(authority);
    (may_be_rebound || !is_same(origin, authority)).then(|| {
        let body = "This member rejects requests from the web page in the Origin header.\nTo allow that page, add its \
                    origin to --cors.\n";
        Page::plain(403, body.to_owned())
    })
}

/// The refusal of a request that was meant for another host, or for none: a web page may have led a
/// browser here under a name of its own.
fn misdirected(hosts: &Allowed, authority: &str) -> Option<Page> {
    let host = host_of(authority);
    (!hosts.has(|listed| listed == host)).then(|| {
        let body = format!(
            "The host {host:?} is not one that this member answers for.\nUse a host name of its list, or add \
             this one to it with --host-whitelist.\n"
        );
        Page::plain(421, body)
    })
}

/// Checks the `Host` headers of a request by Go's rules.
pub(crate) fn check_hosts<'a>(
    mut hosts: impl Iterator<Item = &'a [u8]>,
    is_needed: bool,
) -> Result<(), Refusal> {
    let is_valid =
        |byte: &u8| byte.is_ascii_alphanumeric() || b"!$%&'()*+,-.:;=[]_~".contains(byte);
    match (hosts.next(), hosts.next()) {
        (_, Some(_)) => Err(Refusal::Malformed),
        (None, None) if is_needed => Err(Refusal::HostMissing),
        (Some(host), None) if !host.iter().all(is_valid) => Err(Refusal::HostMalformed),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use kontiki_etcd::api::status;

    use super::*;

    /// Goal: paths, methods and parameters lead where etcd's do.
    #[test]
    fn routes() {
        let page = |method, path| match route(method, path, None) {
            Route::Page(page) => (page.status, page.body),
            other => panic!("{other:?} is no page"),
        };
        assert_eq!(page("OPTIONS", "/anything"), (200, String::new()));
        assert_eq!(
            page("POST", "/health"),
            (405, "Method Not Allowed\n".to_owned())
        );
        assert_eq!(page("PUT", "/version").0, 405);
        assert_eq!(page("GET", "/nothing").0, 404);
        let stalls = |query| route("GET", "/debug/stalls", query);
        assert_eq!(stalls(None), Route::Stalls(600));
        assert_eq!(stalls(Some("seconds=7")), Route::Stalls(7));
        assert!(matches!(stalls(Some("seconds=-1")), Route::Page(page) if page.status == 400));
        assert_eq!(page("GET", "/livez/linearizable_read").0, 404);
        assert_eq!(page("GET", "/readyzz").0, 404);
        assert_eq!(
            version_page(false).body,
            r#"{"etcdserver":"3.7.5","etcdcluster":"3.7.0","storage":"3.7.0"}"#
        );
        let health = |query| route("GET", "/health", query);
        let expected = |exclude: &[&str], serializable| Route::Health {
            exclude: exclude.iter().map(|name| (*name).to_owned()).collect(),
            serializable,
        };
        assert_eq!(health(None), expected(&[], false));
        assert_eq!(
            health(Some("serializable=true&exclude=NOSPACE&exclude=CORRUPT")),
            expected(&["NOSPACE", "CORRUPT"], true)
        );
        assert_eq!(
            route("GET", "/readyz", Some("verbose&exclude=linearizable_read")),
            Route::Checks {
                checks: vec![
                    Check::DataCorruption,
                    Check::SerializableRead,
                    Check::NonLearner
                ],
                verbose: true
            }
        );
    }

    /// Goal: bodies are the ones probes parse.
    #[test]
    fn pages() {
        let healthy = health_page(None);
        assert_eq!(
            (healthy.status, &*healthy.body),
            (200, r#"{"health":"true","reason":""}"#)
        );
        let reason = read_reason(&status::TIMED_OUT);
        let sick = health_page(Some(&reason));
        assert_eq!(
            (sick.status, &*sick.body),
            (
                503,
                "{\"health\":\"false\",\"reason\":\"RANGE ERROR:etcdserver: request timed out\"}\n"
            )
        );
        let results = [
            (Check::DataCorruption, None),
            (Check::SerializableRead, None),
        ];
        assert_eq!(checks_page(&results, false).body, "ok\n");
        assert_eq!(
            checks_page(&results, true).body,
            "[+]data_corruption ok\n[+]serializable_read ok\nok\n"
        );
        let results = [
            (Check::DataCorruption, Some("alarm".to_owned())),
            (Check::SerializableRead, None),
        ];
        let page = checks_page(&results, false);
        assert_eq!(
            (page.status, &*page.body),
            (
                503,
                "[-]data_corruption failed: alarm\n[+]serializable_read ok\n\n"
            )
        );
    }

    /// Goal: alarms count unless they are excluded.
    #[test]
    fn alarms() {
        let alarms = [AlarmKind::NoSpace, AlarmKind::Corrupt].map(|kind| Alarm {
            member: MemberId(1),
            kind,
        });
        let check = |exclude: &[&str], expected| {
            let exclude: Vec<String> = exclude.iter().map(|name| (*name).to_owned()).collect();
            assert_eq!(alarm_reason(&alarms, &exclude), expected);
        };
        check(&[], Some("ALARM NOSPACE"));
        check(&["NOSPACE"], Some("ALARM CORRUPT"));
        check(&["NOSPACE", "CORRUPT"], None);
        assert_eq!(alarm_reason(&[], &[]), None);
    }

    /// Goal: origins are told what the operator allows.
    #[test]
    fn origins() {
        let these = Allowed::These(vec!["http://a".to_owned()]);
        assert_eq!(allowed_origin(&Allowed::Any, Some("http://b")), Some("*"));
        assert_eq!(allowed_origin(&these, Some("http://a")), Some("http://a"));
        assert_eq!(allowed_origin(&these, Some("http://b")), None);
        assert_eq!(allowed_origin(&these, None), None);
    }

    /// Goal: only the member's own pages and listed ones pass. On loopback, a DNS name proves nothing unless it is listed.
    #[test]
    fn foreign_pages() {
        let these = |name: &str| Allowed::These(vec![name.to_owned()]);
        let config = |origins, hosts| EdgeConfig {
            origins,
            hosts,
            ..EdgeConfig::default()
        };
        let configs = [
            (false, EdgeConfig::default()),
            (true, EdgeConfig::default()),
            (true, config(these("http://app"), Allowed::Any)),
            (true, config(Allowed::Any, Allowed::Any)),
            (true, config(EdgeConfig::default().origins, these("db"))),
        ];
        for (authority, origin, expected) in [
            ("db:1", None, [200; 5]),
            ("db:1", Some("http://db:1"), [200, 403, 403, 200, 200]),
            ("db:1", Some("https://DB:1"), [200, 403, 403, 200, 200]),
            ("db:1", Some("http://app"), [403, 403, 200, 200, 403]),
            ("db:1", Some("http://db:2"), [403, 403, 403, 200, 403]),
            ("db:1", Some("null"), [403, 403, 403, 200, 403]),
            ("", Some("file://"), [403, 403, 403, 200, 421]),
            (
                "localhost:1",
                Some("http://localhost:1"),
                [200, 200, 200, 200, 421],
            ),
            (
                "10.0.0.1:1",
                Some("http://10.0.0.1:1"),
                [200, 200, 200, 200, 421],
            ),
            ("[::1]", Some("http://[::1]"), [200, 200, 200, 200, 421]),
            (
                "localhost.a:1",
                Some("http://localhost.a:1"),
                [200, 403, 403, 200, 421],
            ),
        ] {
            let status = |(is_on_loopback, config): &(bool, EdgeConfig)| {
                rejection(config, *is_on_loopback, authority, origin)
                    .map_or(200, |page| page.status)
            };
            assert_eq!(configs.each_ref().map(status), expected, "{origin:?}");
        }
    }

    /// Goal: one valid host, and none only where HTTP allows it.
    #[test]
    fn host_headers() {
        let check = |hosts: &[&str], is_needed, expected| {
            let hosts = hosts.iter().map(|host| host.as_bytes());
            assert_eq!(check_hosts(hosts, is_needed), expected);
        };
        check(&["[::1]:2379"], true, Ok(()));
        check(&[""], true, Ok(()));
        check(&[], false, Ok(()));
        check(&[], true, Err(Refusal::HostMissing));
        check(&["a/b"], false, Err(Refusal::HostMalformed));
        check(&["h", "h"], false, Err(Refusal::Malformed));
        assert_eq!(
            Refusal::HostMissing.response(),
            "HTTP/1.1 400 Bad Request: missing required Host header\r\nContent-Type: text/plain; charset=utf-8\r\n\
             Connection: close\r\n\r\n400 Bad Request: missing required Host header"
        );
    }

    /// Goal: a request for another host is refused, whatever its port.
    #[test]
    fn hosts() {
        let these = Allowed::These(vec!["node-1".to_owned(), "::1".to_owned()]);
        let check = |authority: &str, served: bool| {
            assert_eq!(
                misdirected(&these, authority).is_none(),
                served,
                "{authority}"
            );
            assert_eq!(misdirected(&Allowed::Any, authority), None);
        };
        check("node-1", true);
        check("node-1:2379", true);
        check("[::1]:2379", true);
        check("::1", true);
        check("[::1]", false);
        check("Node-1", false);
        check("evil.example:2379", false);
        check("", false);
        assert_eq!(
            misdirected(&these, "evil").map(|page| page.status),
            Some(421)
        );
    }
}
