//! Discovery of the first members, at the first start of a member: by SRV records, or at etcd's discovery service.
//!
//! All first members must arrive at the same list, because the cluster's id follows from it. So a failed query in the domain
//! of the records fails the start. The exception is a refused query for the scheme that this member does not use: that is
//! the policy of the name server, and no passing fault.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use kontiki_client::{CallError, Client, ClientError, Retry};
use kontiki_engine::base::limits::RAFT_MEMBERS_MAX;
use kontiki_etcd::api::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use kontiki_etcd::api::pb::etcdserverpb::{PutRequest, RangeRequest};
use kontiki_etcd::api::status::Code;
use kontiki_host::clock::pause;
use kontiki_host::dial::dns::{is_refusal, look_up_srv};
use kontiki_host::tls::access::ClientAccess;

use super::peer_urls::is_among;
use crate::config::texts;
use crate::config::{self, Config, ConfigError, Discovery, Founding, Url};

/// Pause between two looks at the registered members.
const LOOK_PAUSE: Duration = Duration::from_millis(250);
/// Retries at the discovery service before the start fails.
const RETRY: Retry = Retry::every(Duration::from_secs(1)).times(60);

/// The first members were not found.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    #[error("cannot look up the SRV records {name}: {source}")]
    Lookup { name: String, source: io::Error },
    #[error(
        "the SRV records {names} name [{found}], and none of these is {own} of --initial-advertise-peer-urls"
    )]
    NotListed {
        names: String,
        found: String,
        own: String,
    },
    #[error("the discovery service at {endpoint}: {source}")]
    Service { endpoint: Url, source: ClientError },
    #[error(
        "the discovery service has no valid cluster size (1 to {RAFT_MEMBERS_MAX}): set it there with `etcdctl put {key} 3`"
    )]
    NoSize { key: String },
    #[error(
        "{prefix} at the discovery service has its {size} members already: use another --discovery-token, or `etcdctl member add`"
    )]
    Full { prefix: String, size: usize },
    #[error(transparent)]
    Members(#[from] ConfigError),
}

pub(super) fn discover(discovery: &Discovery, config: &Config) -> Result<Founding, DiscoveryError> {
    match discovery {
        Discovery::Srv {
            domain,
            suffix,
            server,
        } => {
            let dash = if suffix.is_empty() { "" } else { "-" };
            let names = ["etcd-server-ssl", "etcd-server"]
                .map(|service| format!("_{service}{dash}{suffix}._tcp.{domain}"));
            by_srv(&names, *server, config)
        }
        Discovery::Service {
            token,
            endpoints,
            access,
        } => {
            let listed = by_service(token, endpoints, access, config)?;
            Ok(config::discovered(
                "discovery-endpoints",
                listed,
                &config.name,
                &config.urls.advertise_peer,
                token,
            )?)
        }
    }
}

/// `names` are the services with and without TLS.
fn by_srv(
    names: &[String; 2],
    server: Option<SocketAddr>,
    config: &Config,
) -> Result<Founding, DiscoveryError> {
    let advertised = &config.urls.advertise_peer;
    let mut urls = Vec::new();
    let results = look_up_srv(names, server);
    for ((name, is_secure), result) in names.iter().zip([true, false]).zip(results) {
        let failed = |source| DiscoveryError::Lookup {
            name: name.clone(),
            source,
        };
        let is_used = advertised.iter().any(|own| own.is_secure() == is_secure);
        let targets = match result {
            Err(error) if is_refusal(&error) && !is_used => {
                tracing::info!(name, %error, "ignoring the SRV name of the scheme that this member does not use");
                continue;
            }
            targets => targets.map_err(failed)?,
        };
        for (host, port) in targets {
            let url = Url::parse_endpoint(&format!("{host}:{port}"), is_secure);
            urls.push(url.map_err(|fault| failed(io::Error::other(format!("{host:?}: {fault}"))))?);
        }
    }
    let own = urls.iter().find(|url| advertised.contains(url));
    let own = own.or_else(|| {
        urls.iter()
            .find(|url| is_among(url, advertised).unwrap_or(false))
    });
    let own = own.ok_or_else(|| DiscoveryError::NotListed {
        names: names.join(" and "),
        found: texts(&urls).join(", "),
        own: texts(advertised).join(" or "),
    })?;
    tracing::info!(members = ?texts(&urls), "got bootstrap from DNS for etcd-server");
    // Records have no names. Each member tells its own when it starts.
    let listed: Vec<String> = urls.iter().map(|url| format!("{url}={url}")).collect();
    Ok(config::discovered(
        "discovery-srv",
        listed.join(","),
        own.as_str(),
        std::slice::from_ref(own),
        &config.initial.token,
    )?)
}

/// Returns the members in the form of `--initial-cluster`. Tries the endpoints in turn while they fail.
fn by_service(
    token: &str,
    endpoints: &[Url],
    access: &ClientAccess,
    config: &Config,
) -> Result<String, DiscoveryError> {
    let should_retry = |error: &DiscoveryError| match error {
        DiscoveryError::Service { source, .. } if !is_fault_of_flags(source) => {
            tracing::warn!("{error}; trying again");
            true
        }
        _ => false,
    };
    let mut endpoints = endpoints.iter().cycle();
    RETRY.run(should_retry, || {
        let endpoint = endpoints.next().expect("the service has an endpoint");
        register(token, endpoint, access, config)
    })
}

/// Any other error may come from a service, or a proxy in front of it, that is still starting.
fn is_fault_of_flags(error: &ClientError) -> bool {
    matches!(error, ClientError::Tls(_))
        || error.has_code(Code::InvalidArgument)
        || error.has_code(Code::PermissionDenied)
}

/// Registers this member, and waits until the cluster has its size. Doing so twice does no harm.
fn register(
    token: &str,
    endpoint: &Url,
    access: &ClientAccess,
    config: &Config,
) -> Result<String, DiscoveryError> {
    let failed = |error: CallError| DiscoveryError::Service {
        endpoint: endpoint.clone(),
        source: error.into(),
    };
    let mut service = Client::without_retries(endpoint, access).map_err(failed)?;
    let key = format!("/_etcd/registry/{token}/_config/size");
    let request = RangeRequest {
        key: key.clone().into(),
        ..RangeRequest::default()
    };
    let size = service.call(&request).map_err(failed)?.kvs.pop();
    let size = size.and_then(|size| str::from_utf8(&size.value).ok()?.trim().parse().ok());
    let size = size
        .filter(|size| (1..=RAFT_MEMBERS_MAX).contains(size))
        .ok_or(DiscoveryError::NoSize { key })?;

    let prefix = format!("/_etcd/registry/{token}/members");
    let urls = &config.urls.advertise_peer;
    let entries: Vec<String> = urls
        .iter()
        .map(|url| format!("{}={url}", config.name))
        .collect();
    let own = PutRequest {
        key: format!(
            "{prefix}/{}",
            config::member_id(urls.iter().map(Url::as_str), token)
        )
        .into(),
        value: entries.join(",").into(),
        ..PutRequest::default()
    };
    let earliest = RangeRequest {
        key: format!("{prefix}/").into(),
        range_end: format!("{prefix}0").into(),
        limit: size as i64,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..RangeRequest::default()
    };
    let mut logged = 0;
    loop {
        let members = service.call(&earliest).map_err(failed)?.kvs;
        match (
            members.iter().any(|member| member.key == own.key),
            members.len() >= size,
        ) {
            (true, true) => {
                let listed: Vec<_> = members
                    .iter()
                    .map(|member| String::from_utf8_lossy(&member.value))
                    .collect();
                return Ok(listed.join(","));
            }
            (false, true) => return Err(DiscoveryError::Full { prefix, size }),
            (false, false) => {
                service.call(&own).map_err(failed)?;
            }
            (true, false) if logged == members.len() => {}
            (true, false) => {
                logged = members.len();
                tracing::info!(
                    prefix,
                    found = logged,
                    size,
                    "waiting for peers from discovery service"
                );
            }
        }
        pause(LOOK_PAUSE);
    }
}
