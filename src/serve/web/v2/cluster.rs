//! The routes beside `/v2/keys`: members, statistics, and the state of authentication.

use std::sync::atomic::Ordering;
use std::time::Duration;

use kontiki_engine::shard::event::{
    AuthQuery, AuthResponse, Caller, LocalRequest, Member, MembershipRequest, Response,
};
use kontiki_engine::shard::figures::Figures;
use kontiki_etcd::api::v2::{Failure, members};
use kontiki_runtime::io::meters::METERS;
use serde_json::{Map, Value, json};

use super::Call;
use super::keys::{COUNTS, KINDS, WAITS};
use crate::calls::ask::ShardClient;
use crate::web::gateway::RequestBody;
use crate::web::http::Page;
use crate::web::pages::PageRequest;

const USERS_ARE_OF_V3: &str = "kontiki: the v2 API has no users and roles of its own: manage them with \
                               `etcdctl user`, `etcdctl role` and `etcdctl auth` of the v3 API";

impl Call {
    pub(super) async fn cluster(
        mut self,
        request: &PageRequest<'_>,
        path: &str,
        body: Option<RequestBody>,
    ) -> Result<Page, Failure> {
        let (route, rest) = match path.strip_prefix("/v2/members") {
            Some(rest) if rest.is_empty() || rest.starts_with('/') => {
                ("/v2/members", rest.trim_matches('/'))
            }
            _ => (path, ""),
        };
        let found = match (route, request.verb) {
            ("/v2/members", "GET") => self.list(rest).await?,
            ("/v2/members", "PUT" | "DELETE") if rest.is_empty() => {
                return Ok(Page::not_allowed("GET,POST"));
            }
            ("/v2/members", "POST" | "PUT" | "DELETE") => {
                return self.change(request, rest, body).await;
            }
            ("/v2/members", _) => return Ok(Page::not_allowed("GET,POST,DELETE,PUT")),
            ("/v2/machines", "GET" | "HEAD") => {
                return Ok(Page::plain(200, members::machines(&self.members().await?)));
            }
            ("/v2/machines", _) => return Ok(Page::not_allowed("GET,HEAD")),
            ("/v2/stats/self", "GET") => self.own_statistics().await?,
            ("/v2/stats/leader", "GET") => self.leader_statistics().await?,
            ("/v2/stats/store", "GET") => self.store_statistics().await?,
            ("/v2/stats/self" | "/v2/stats/leader" | "/v2/stats/store", _) => {
                return Ok(Page::not_allowed("GET"));
            }
            ("/v2/auth/enable", "GET") => match self.shard.ask(AuthQuery::Status.into()).await? {
                (_, Response::Auth(AuthResponse::Status { is_enabled, .. })) => {
                    json!({ "enabled": is_enabled })
                }
                _ => return Err(unexpected()),
            },
            _ if path.starts_with("/v2/auth/") => return Err(Failure::new(403, USERS_ARE_OF_V3)),
            _ => return Ok(Page::not_found()),
        };
        Ok(Page::json(200, format!("{found}\n")))
    }

    async fn list(&mut self, rest: &str) -> Result<Value, Failure> {
        let all = self.members().await?;
        match rest {
            "" => Ok(json!({ "members": all.iter().map(members::member).collect::<Value>() })),
            "leader" => {
                let leader = self.figures().await?.status.leader;
                let leader = all.iter().find(|member| member.id == leader);
                leader
                    .map(members::member)
                    .ok_or_else(|| Failure::new(503, "During election"))
            }
            _ => Err(Failure::new(404, "Not found")),
        }
    }

    async fn change(
        &mut self,
        request: &PageRequest<'_>,
        id: &str,
        body: Option<RequestBody>,
    ) -> Result<Page, Failure> {
        let body = body.map(|body| body.into_parts().0).transpose();
        let body = body
            .map_err(|status| Failure::new(400, &status.message))?
            .unwrap_or_default();
        let change = match request.verb {
            "POST" => members::add(request.content_type, &body, self.edge.clock.wall())?,
            "PUT" => members::update(id, request.content_type, &body)?,
            _ => MembershipRequest::Remove(members::parse_id(id)?),
        };
        match self.ask(change.clone().into()).await {
            Ok((_, Response::MemberAdded { member, .. })) => {
                Ok(Page::json(201, format!("{}\n", members::member(&member))))
            }
            Ok(_) => Ok(Page::empty(204)),
            Err(refusal) => {
                let removed = self.figures().await?.removed;
                let was_removed =
                    matches!(change, MembershipRequest::Remove(id) if removed.contains(&id));
                Err(members::failure(refusal, id, was_removed))
            }
        }
    }

    async fn own_statistics(&mut self) -> Result<Value, Failure> {
        let (all, figures) = (self.members().await?, self.figures().await?);
        let (edge, leader) = (&self.edge, figures.status.leader);
        let own = all.iter().find(|member| member.id == edge.identity.member);
        let term_age = edge.config.leaders.root_term_age(edge.clock.now());
        Ok(json!({
            "name": own.map_or("", |member| &member.name),
            "id": edge.identity.member.to_string(),
            "state": if leader == edge.identity.member { "StateLeader" } else { "StateFollower" },
            "startTime": time(edge.config.metrics.started),
            "leaderInfo": {
                "leader": leader.to_string(),
                "uptime": format!("{}s", term_age.as_secs_f64()),
                "startTime": time(edge.clock.wall().saturating_sub(term_age)),
            },
            "recvAppendRequestCnt": figures.counts.appends_received,
            "sendAppendRequestCnt": figures.counts.appends_sent,
        }))
    }

    async fn leader_statistics(&mut self) -> Result<Value, Failure> {
        let (all, own) = (self.members().await?, self.edge.identity.member);
        if self.figures().await?.status.leader != own {
            return Err(Failure::new(403, "not current leader"));
        }
        let follower = |member: &Member| {
            let (count, seconds, failures) = METERS.heartbeats_to(member.id);
            let statistics = json!({
                "latency": { "average": 1e3 * seconds / count.max(1) as f64 },
                "counts": { "fail": failures, "success": count },
            });
            (member.id.to_string(), statistics)
        };
        let followers: Map<_, _> = all
            .iter()
            .filter(|member| member.id != own)
            .map(follower)
            .collect();
        Ok(json!({ "leader": own.to_string(), "followers": followers }))
    }

    async fn store_statistics(&mut self) -> Result<Value, Failure> {
        self.ask(LocalRequest::User.into()).await?;
        let mut statistics = json!({
            "expireCount": self.figures().await?.tally.v2_expired,
            "watchers": WAITS.load(Ordering::Relaxed),
        });
        for (kind, counts) in KINDS.iter().zip(&COUNTS) {
            for (outcome, count) in ["Fail", "Success"].iter().zip(counts) {
                statistics[format!("{kind}{outcome}")] = count.load(Ordering::Relaxed).into();
            }
        }
        Ok(statistics)
    }

    /// Needs a user, as in v3.
    async fn members(&mut self) -> Result<Vec<Member>, Failure> {
        match self.ask(LocalRequest::MemberList.into()).await? {
            (_, Response::MemberList(members)) => Ok(members),
            _ => Err(unexpected()),
        }
    }

    /// Asks as the member. The caller checks the client's permission first.
    async fn figures(&self) -> Result<Figures, Failure> {
        let shard = ShardClient::new(self.edge.clone(), Caller::Member);
        match shard.ask(LocalRequest::Figures.into()).await? {
            (_, Response::Figures(figures)) => Ok(*figures),
            _ => Err(unexpected()),
        }
    }
}

fn unexpected() -> Failure {
    Failure::new(500, &kontiki_etcd::api::status::WRONG_ANSWER.message)
}

fn time(wall: Duration) -> String {
    let time = jiff::Timestamp::from_nanosecond(wall.as_nanos().cast_signed());
    time.unwrap_or_default().to_string()
}
