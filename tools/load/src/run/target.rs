//! Search for the servers behind the endpoints, before anything is written.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use kontiki_harness::messages::pb::kontiki::{Shard, ShardsResponse};
use kontiki_harness::messages::{Member, MemberListResponse, StatusResponse};

use crate::report::number::counted;
use crate::result::{Role, RunResult, Target};
use crate::wire::{Access, CallError, Endpoint, Method, address, metrics};

use super::{RunError, RunSpec};

/// gRPC code of a missing method.
pub(crate) const UNIMPLEMENTED: u32 = 12;

/// Result of the search.
#[derive(Clone, Debug)]
pub(crate) struct Survey {
    /// Endpoints that responded, in order; never empty.
    pub(crate) up: Vec<Reached>,
    /// Errors of the other endpoints.
    pub(crate) down: Vec<String>,
    /// All members of the cluster; empty if it does not list them.
    pub(crate) listed: Vec<Member>,
    pub(crate) target: Target,
}

/// Endpoint that has responded.
#[derive(Clone, Debug)]
pub(crate) struct Reached {
    pub(crate) endpoint: Endpoint,
    /// Address of the endpoint that gets the load.
    pub(crate) address: SocketAddr,
    /// Name of the member, or else the endpoint.
    pub(crate) name: String,
    status: StatusResponse,
}

impl Reached {
    pub(crate) fn id(&self) -> u64 {
        self.status.header.unwrap_or_default().member_id
    }

    pub(super) fn revision(&self) -> i64 {
        self.status.header.unwrap_or_default().revision
    }

    pub(super) fn leads(&self) -> bool {
        self.status.leader != 0 && self.status.leader == self.id()
    }

    pub(super) fn is_local(&self) -> bool {
        // Only an address of this machine can be bound.
        UdpSocket::bind((self.address.ip(), 0)).is_ok()
    }

    pub(super) fn role(&self) -> Role {
        match (self.leads(), self.status.is_learner) {
            (true, _) => Role::Leader,
            (false, true) => Role::Learner,
            (false, false) => Role::Follower,
        }
    }

    /// Returns the shard of the keys with `prefix`; `None` for the root shard, and for a server without shards.
    pub(crate) fn prefix_shard(
        &self,
        access: &Access,
        prefix: &str,
        time_max: Duration,
    ) -> Result<Option<Shard>, CallError> {
        let mut shards = self.prefix_shards(access, time_max)?.into_iter();
        Ok(shards.find(|shard| prefix.starts_with(&shard.prefix)))
    }

    /// Returns the shards but the root shard.
    pub(crate) fn prefix_shards(
        &self,
        access: &Access,
        time_max: Duration,
    ) -> Result<Vec<Shard>, CallError> {
        let mut shards = self.shards(access, time_max)?;
        shards.retain(|shard| shard.id != 0);
        Ok(shards)
    }

    /// Returns all shards; none unless the server is a Kontiki.
    pub(super) fn shards(
        &self,
        access: &Access,
        time_max: Duration,
    ) -> Result<Vec<Shard>, CallError> {
        match access.call::<ShardsResponse>(&self.endpoint, Method::Shards, &(), time_max) {
            Err(CallError::Refused {
                code: UNIMPLEMENTED,
                ..
            }) => Ok(Vec::new()),
            response => Ok(response?.shards),
        }
    }

    fn cluster_id(&self) -> u64 {
        self.status.header.unwrap_or_default().cluster_id
    }
}

impl Survey {
    /// Logs in, and requests the status of every endpoint.
    pub(crate) fn take(
        endpoints: &[Endpoint],
        access: &Access,
        time_max: Duration,
    ) -> Result<Survey, RunError> {
        let (mut up, mut down) = (Vec::new(), Vec::new());
        let reach = |endpoint: &Endpoint| {
            Ok(Reached {
                status: access.call(endpoint, Method::Status, &(), time_max)?,
                address: address(endpoint)?,
                name: endpoint.authority(),
                endpoint: endpoint.clone(),
            })
        };
        for endpoint in endpoints {
            match reach(endpoint) {
                Ok(reached) => up.push(reached),
                Err(error) if is_about_login(&error) => return Err(RunError::Login(error)),
                Err(error) => down.push(error.to_string()),
            }
        }
        let first = up
            .first()
            .ok_or_else(|| RunError::NoEndpoint(down.join("; ")))?;
        if let Some(other) = up
            .iter()
            .find(|other| other.cluster_id() != first.cluster_id())
        {
            return Err(RunError::TwoClusters(
                first.endpoint.to_string(),
                other.endpoint.to_string(),
            ));
        }
        for (endpoint, other) in &access.metrics_endpoints {
            if let Some(reached) = up.iter().find(|it| it.endpoint == *endpoint)
                && access.metrics(endpoint).and_then(|page| page.member_id()) != Some(reached.id())
            {
                return Err(RunError::Preparation(format!(
                    "{other} does not serve the metrics of {endpoint}; check --metrics-endpoints, and their order"
                )));
            }
        }
        let listed =
            access.call::<MemberListResponse>(&first.endpoint, Method::MemberList, &(), time_max);
        let listed = listed.unwrap_or_default().members;
        let target = Target {
            version: first.status.version.clone(),
            members: listed.len() as u32,
            ..Target::default()
        };
        let mut survey = Survey {
            up,
            down,
            listed,
            target,
        };
        for reached in &mut survey.up {
            let is_named = |member: &&Member| member.id == reached.id() && !member.name.is_empty();
            if let Some(member) = survey.listed.iter().find(is_named) {
                reached.name.clone_from(&member.name);
            }
        }
        if survey.relay().is_some() {
            survey.target.members = 0;
        }
        Ok(survey)
    }

    /// Fails with the reason `needed` unless all endpoints have responded.
    pub(crate) fn require_all(&self, needed: &str) -> Result<(), String> {
        (self.down.is_empty()).ok_or_else(|| format!("{}; {needed}", self.down[0]))
    }

    /// Keeps one endpoint for each voter. Fails unless there is one for each.
    pub(crate) fn keep_voters(&mut self) -> Result<(), String> {
        let voters = || self.listed.iter().filter(|member| !member.is_learner);
        let mut missing = BTreeSet::from_iter(voters().map(|member| member.id));
        self.up.retain(|member| missing.remove(&member.id()));
        match voters().find(|member| missing.contains(&member.id)) {
            Some(member) => Err(format!(
                "member {:?} is not among the endpoints; name every voter in --endpoints, or in the inventory",
                member.name
            )),
            None if self.up.is_empty() => {
                Err("the cluster does not list its members; check --user".into())
            }
            None => Ok(()),
        }
    }

    /// Returns an endpoint whose status comes from outside the cluster that it lists.
    pub(crate) fn relay(&self) -> Option<&Endpoint> {
        let is_listed =
            |id| self.listed.is_empty() || self.listed.iter().any(|member| member.id == id);
        let relay = self.up.iter().find(|reached| !is_listed(reached.id()))?;
        Some(&relay.endpoint)
    }

    /// Returns the shard of a load's keys; `None` unless Kontiki tells it.
    pub(super) fn shard_of(&self, spec: &RunSpec) -> Option<u32> {
        let first = self
            .up
            .first()
            .filter(|_| self.target.program == "kontiki")?;
        let shard = first
            .prefix_shard(&spec.access, &spec.workload.prefix, spec.connect_timeout)
            .ok()?;
        Some(shard.map_or(0, |shard| shard.id))
    }

    /// Returns the CPU time that members on this machine used in a run; `None` unless their metrics tell all of it.
    pub(super) fn local_cpu(&self, run: &RunResult) -> Option<Duration> {
        let mut share = 0.0;
        for (index, reached) in self.up.iter().enumerate() {
            if reached.is_local() {
                let member = run
                    .members
                    .get(index)
                    .filter(|_| self.up.len() == self.listed.len())?;
                share += member.mean(|reading| reading.cpu_share);
            }
        }
        Duration::try_from_secs_f64(share * run.duration.as_secs_f64()).ok()
    }

    /// Takes the program and its own version from the metrics, if the first endpoint serves them and the requests.
    pub(crate) fn identify(&mut self, access: &Access) {
        if self.relay().is_some() {
            return;
        }
        let page = access.metrics(&self.up[0].endpoint);
        if let Some((program, build)) = page.as_ref().and_then(metrics::build) {
            (self.target.program, self.target.version) = (program.to_owned(), build);
        }
    }
}

impl fmt::Display for Survey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Target {
            program,
            version,
            members,
            ..
        } = &self.target;
        let program = if program.is_empty() { "API" } else { program };
        let endpoints = Vec::from_iter(self.up.iter().map(|reached| reached.endpoint.to_string()));
        write!(
            f,
            "cluster {:x} ({program} {}, {}) at {}",
            self.up[0].cluster_id(),
            version.escape_debug(),
            counted(u64::from(*members), "member"),
            endpoints.join(", ")
        )
    }
}

fn is_about_login(error: &CallError) -> bool {
    let texts = [
        "authentication failed",
        "user name is empty",
        "permission denied",
    ];
    matches!(error, CallError::Refused { message, .. } if texts.iter().any(|text| message.contains(text)))
}
