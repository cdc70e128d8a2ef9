//! Pages for people, probes and load balancers, over HTTP/1.1 and HTTP/2: asks the shard what a page needs.
//!
//! `http` decides which path has which page, and what it says.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kontiki_engine::base::limits::TICK_MILLIS;
use kontiki_engine::base::{MemberId, ShardId};
use kontiki_engine::shard::LeaderLoss;
use kontiki_engine::shard::event::{AlarmKind, Caller, LocalRequest, Request, Response, Status};
use kontiki_engine::shard::figures::Figures;
use kontiki_etcd::api::json;
use kontiki_etcd::api::status::{self, Status as RpcStatus};
use kontiki_runtime::io::background::OwnCpu;
use kontiki_runtime::io::pool::Pool;
use rustix::process::{Resource, getrlimit};

use super::console;
use super::gateway::{self, Pieces, RequestBody};
use super::http::{self, Check, Page, Route};
use super::v2;
use crate::budget::Share;
use crate::calls::ask::ShardClient;
use crate::calls::connections::{Client, Offer};
use crate::calls::edge::Edge;
use crate::calls::relay::check_can_migrate;
use crate::observe::counters::count;
use crate::observe::metrics::RARE;
use crate::wire::grpc::is_v2_path;

pub(crate) static SCRAPES: Pool = Pool::with_own_cpu("metrics", OwnCpu::Avoided);
/// A recording may have megabytes, and must not delay a scrape.
static RECORDINGS: Pool = Pool::with_own_cpu("recordings", OwnCpu::Avoided);

/// Request for a page.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PageRequest<'a> {
    /// Address of the client.
    pub(crate) address: Option<SocketAddr>,
    pub(crate) has_certificate: bool,
    /// HTTP method.
    pub(crate) verb: &'a str,
    pub(crate) path: &'a str,
    pub(crate) query: Option<&'a str>,
    /// Host and port that the client has asked for.
    pub(crate) authority: &'a str,
    /// Value of `Authorization`.
    pub(crate) token: Option<&'a str>,
    /// Set if a call is to fail while there is no leader.
    pub(crate) needs_leader: bool,
    /// Web page that the request comes from.
    pub(crate) origin: Option<&'a str>,
    /// Value of `Content-Type`; empty for none.
    pub(crate) content_type: &'a str,
    /// Set if the request has its connection to itself, and each piece of a stream becomes a chunk.
    pub(crate) is_http1: bool,
}

impl PageRequest<'_> {
    /// Returns the client of a call through the JSON gateway, where a certificate names no user.
    pub(crate) fn client(&self) -> Client {
        Client {
            address: self.address,
            has_certificate: self.has_certificate,
            ..Client::default()
        }
    }
}

/// Response to a request for a page.
pub(crate) struct Reply {
    pub(crate) page: Page,
    /// Body, in place of that of the page.
    pub(crate) pieces: Option<Pieces>,
}

impl From<Page> for Reply {
    fn from(page: Page) -> Reply {
        Reply { page, pieces: None }
    }
}

/// Way to the shard for one page after the other.
pub(crate) struct Pages {
    edge: Rc<Edge>,
    offer: Offer,
    address: Option<SocketAddr>,
    is_on_loopback: bool,
    pub(crate) has_certificate: bool,
    /// User in the certificate of the client.
    common_name: Option<Arc<str>>,
    shard: ShardClient,
}

impl Pages {
    pub(crate) fn new(edge: Rc<Edge>, client: &Client) -> Pages {
        Pages {
            offer: client.offer,
            address: client.address,
            is_on_loopback: client.is_on_loopback,
            has_certificate: client.has_certificate,
            common_name: client.common_name.clone(),
            shard: ShardClient::new(Rc::clone(&edge), Caller::Member),
            edge,
        }
    }

    /// Returns the place for the body of a request, if the request is one for the JSON gateway or a write of the v2 API.
    pub(crate) fn body_for(
        &self,
        verb: &str,
        path: &str,
        size_bytes: Option<u64>,
    ) -> Option<RequestBody> {
        let new = || {
            RequestBody::new(
                &self.edge,
                self.address,
                self.common_name.as_deref(),
                size_bytes,
            )
        };
        if self.is_for_v2(verb, path) {
            let has_body = self.edge.config.serves_v2 && matches!(verb, "PUT" | "POST");
            return has_body.then(new);
        }
        let is_offered =
            self.edge.config.serves_json && matches!(self.offer, Offer::Everything | Offer::Http);
        (is_offered && verb != "OPTIONS" && json::method_path(path).is_some()).then(new)
    }

    fn is_for_v2(&self, verb: &str, path: &str) -> bool {
        is_v2_path(path)
            && verb != "OPTIONS"
            && matches!(self.offer, Offer::Everything | Offer::Http)
    }

    /// Returns the rejection of a request for another host, or from a foreign web page.
    pub(crate) fn rejection(&self, request: &PageRequest<'_>) -> Option<Page> {
        let (authority, origin) = (request.authority, request.origin);
        http::rejection(&self.edge.config, self.is_on_loopback, authority, origin)
    }

    /// Returns the response to a request. `body` is from [`Pages::body_for`].
    pub(crate) async fn answer(
        &self,
        request: &PageRequest<'_>,
        mut body: Option<RequestBody>,
    ) -> Reply {
        let config = &self.edge.config;
        if let Some(page) = self.rejection(request) {
            return page.into();
        }
        if let Some(body) = &mut body {
            body.finish().await;
        }
        let is_for_v2 = self.is_for_v2(request.verb, request.path);
        let mut reply = match body {
            _ if is_for_v2 && !config.serves_v2 => v2::disabled().into(),
            // Boxed, so that other requests do not carry its state.
            body if is_for_v2 => {
                Box::pin(v2::answer(
                    &self.edge,
                    self.common_name.as_ref(),
                    request,
                    body,
                ))
                .await
            }
            Some(body) => gateway::call(&self.edge, request, body).await,
            None if self.offer == Offer::Calls => Page::not_found().into(),
            None if self.offer != Offer::Probes && console::has_page(request) => {
                // Boxed, so that other requests do not carry its state.
                Box::pin(console::page(&self.edge, self, request))
                    .await
                    .into()
            }
            None => self.page(request).await.into(),
        };
        reply.page.allowed_origin =
            http::allowed_origin(&config.origins, request.origin).map(str::to_owned);
        reply
    }

    async fn page(&self, request: &PageRequest<'_>) -> Page {
        match http::route(request.verb, request.path, request.query) {
            Route::Page(page) => page,
            Route::Version => http::version_page(
                self.status(ShardId::ROOT)
                    .await
                    .is_ok_and(|status| status.is_downgraded),
            ),
            Route::Variables if self.offer == Offer::Probes => Page::not_found(),
            Route::Variables => match self.status(ShardId::ROOT).await {
                Ok(status) => {
                    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
                    http::variables_page(self.edge.identity.member, &status, limit)
                }
                Err(status) => http::unavailable_page(&status),
            },
            Route::Metrics => http::metrics_page(self.metrics().await),
            Route::Stalls(seconds) => self.stalls(seconds).await,
            Route::Health {
                exclude,
                serializable,
            } => {
                let reason = self.health(&exclude, serializable).await;
                let counters = self.edge.counters();
                count(if reason.is_none() {
                    &counters.healthy
                } else {
                    &counters.unhealthy
                });
                http::health_page(reason.as_deref())
            }
            Route::Checks { checks, verbose } => {
                let mut results = Vec::with_capacity(checks.len());
                for check in checks {
                    let failure = self.check(check).await.err();
                    let page = if request.path.starts_with("/livez") {
                        "livez"
                    } else {
                        "readyz"
                    };
                    RARE.note_check(page, check.name(), failure.is_none());
                    results.push((check, failure));
                }
                http::checks_page(&results, verbose)
            }
        }
    }

    /// Returns the figures of the shards, except those that are overloaded.
    pub(crate) async fn figures(&self) -> Vec<(ShardId, Figures)> {
        let mut figures = Vec::new();
        for shard in self.edge.config.prefixes.shards() {
            if let Ok(Response::Figures(found)) =
                self.ask(shard, LocalRequest::Figures.into()).await
            {
                figures.push((shard, *found));
            }
        }
        figures
    }

    async fn metrics(&self) -> Option<String> {
        let mut figures = self.figures().await;
        let (metrics, own) = (
            Arc::clone(&self.edge.config.metrics),
            self.edge.identity.member,
        );
        SCRAPES
            .run(move || metrics.page(own, &mut figures))
            .await
            .ok()
    }

    async fn stalls(&self, seconds: usize) -> Page {
        let metrics = Arc::clone(&self.edge.config.metrics);
        let text = RECORDINGS.run(move || serde_json::to_string(&metrics.recording(seconds)));
        match text.await {
            // Over HTTP/1.1, a page goes into its connection's buffer whole, even if the client reads nothing.
            Ok(text) if !self.edge.budget.is_half_full(Share::Buffers) => {
                Page::json(200, text.expect("a recording has no maps"))
            }
            _ => http::unavailable_page(&status::TOO_MANY_REQUESTS),
        }
    }

    /// Returns the reason why this member is not healthy, if it is not.
    async fn health(&self, exclude: &[String], serializable: bool) -> Option<String> {
        for shard in self.edge.config.prefixes.shards() {
            if let Some(reason) = self.health_of(shard, exclude, serializable).await {
                return Some(in_shard(shard, reason));
            }
        }
        None
    }

    /// Looks at the alarms first, then at the leader, then at a read.
    async fn health_of(
        &self,
        shard: ShardId,
        exclude: &[String],
        serializable: bool,
    ) -> Option<String> {
        if !serializable {
            self.outlast_election(shard).await;
        }
        let status = match self.status(shard).await {
            Ok(status) => status,
            Err(status) => return Some(http::read_reason(&status)),
        };
        if let Some(reason) = http::alarm_reason(&status.alarms, exclude) {
            return Some(reason.to_owned());
        }
        if !serializable && status.leader == MemberId(0) {
            return Some("RAFT NO LEADER".to_owned());
        }
        let read = self.probe(shard, serializable).await;
        read.err().map(|status| http::read_reason(&status))
    }

    /// Waits while the leader is missing so briefly that etcd would still name it.
    async fn outlast_election(&self, shard: ShardId) {
        let edge = &self.edge;
        while edge.config.leaders.has_reached(shard, LeaderLoss::Brief)
            && !edge.lacks_leader(shard)
            && !edge.is_stopping()
        {
            edge.clock.sleep(Duration::from_millis(TICK_MILLIS)).await;
        }
    }

    pub(crate) async fn check(&self, check: Check) -> Result<(), String> {
        for shard in self.edge.config.prefixes.shards() {
            self.check_shard(shard, check)
                .await
                .map_err(|reason| in_shard(shard, reason))?;
        }
        Ok(())
    }

    /// Reads of a prefix shard wait while the root shard catches up. That must not fail a probe of liveness.
    async fn probe(&self, shard: ShardId, serializable: bool) -> Result<(), RpcStatus> {
        if !serializable && self.edge.migration_source().is_some() {
            check_can_migrate(&self.shard).await?;
        }
        let request = if serializable && shard != ShardId::ROOT {
            LocalRequest::Status.into()
        } else {
            http::probe(serializable).into()
        };
        self.ask(shard, request).await.map(drop)
    }

    async fn check_shard(&self, shard: ShardId, check: Check) -> Result<(), String> {
        let text = |status: RpcStatus| status.message.into_owned();
        match check {
            Check::SerializableRead | Check::LinearizableRead => self
                .probe(shard, check == Check::SerializableRead)
                .await
                .map_err(text),
            Check::DataCorruption => {
                let status = self.status(shard).await.map_err(text)?;
                let mut kinds = status.alarms.iter().map(|alarm| alarm.kind);
                if kinds.any(|kind| kind == AlarmKind::Corrupt) {
                    Err("alarm activated: CORRUPT".to_owned())
                } else {
                    Ok(())
                }
            }
            Check::NonLearner => {
                let status = self.status(shard).await.map_err(text)?;
                if status.is_learner {
                    Err("not supported for learner".to_owned())
                } else if status.lacks_vote {
                    Err(
                        "this member cannot vote yet: it is being rebuilt, or has just joined"
                            .to_owned(),
                    )
                } else {
                    Ok(())
                }
            }
        }
    }

    async fn status(&self, shard: ShardId) -> Result<Box<Status>, RpcStatus> {
        match self.ask(shard, LocalRequest::Status.into()).await? {
            Response::Status(status) => Ok(status),
            _ => Err(status::WRONG_ANSWER),
        }
    }

    async fn ask(&self, shard: ShardId, request: Request) -> Result<Response, RpcStatus> {
        let answer = self.shard.ask_shard(shard, request).await;
        answer
            .map(|(_, response)| response)
            .map_err(RpcStatus::from)
    }
}

fn in_shard(shard: ShardId, reason: String) -> String {
    if shard == ShardId::ROOT {
        reason
    } else {
        format!("{reason} in shard {shard}")
    }
}
