//! Calls to the deployed cluster. Each change first reads the members, so a retry after a lost response does no harm.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use kontiki_client::metrics::Metrics;
use kontiki_client::{Client, ClientError, Request, Retry, Unstarted, now, shown};
use kontiki_engine::keyspace::auth::AuthError;
use kontiki_engine::shard::event::{MigrationRefusal, Refusal};
use kontiki_etcd::api::pb::etcdserverpb::{self as pb, Member};
use kontiki_etcd::api::pb::kontiki::{
    MigrationPhase, MigrationRequest, MigrationResponse, Quota, QuotasRequest, TimeoutsRequest,
    TimeoutsResponse,
};
use kontiki_etcd::api::status::Code;
use kontiki_host::tls::ClientFiles;
use kontiki_host::tls::access::ClientAccess;
use kontiki_node::config::Url;

use super::checks::REQUEST_BYTES_MIN;
use super::error::Error;
use super::inventory::{Host, Inventory};

const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Time after which the lease of an interrupted health check expires.
const PROBE_TTL_SECONDS: i64 = 30;
const UNPOISONED: &str = "no thread panics with the routes";

pub(super) enum Writes {
    Commit,
    /// The cluster is empty, and rejects clients until `kontiki migrate start`.
    BeforeMigration,
    /// The cluster is the copy of a migration, and takes no writes of its own.
    Copied,
    /// The cluster is a copy, and cannot act as root at its source. So backups fail.
    CopiedWithoutRoot,
    /// Rejected until an operator acts, such as after an alarm.
    Rejected(String),
}

pub(super) struct Cluster<'a> {
    inventory: &'a Inventory,
    access: ClientAccess,
    /// URL and files for each host, by its name. They depend on its present certificate.
    routes: Mutex<BTreeMap<String, (Url, ClientAccess)>>,
    /// Time after which retries end.
    pub(super) patience: Duration,
}

pub(super) fn member_at<'a>(members: &'a [Member], host: &Host) -> Option<&'a Member> {
    members
        .iter()
        .find(|member| member.peer_ur_ls.contains(&host.peer_url()))
}

impl<'a> Cluster<'a> {
    pub(super) fn new(
        inventory: &'a Inventory,
        files: ClientFiles,
        patience: Duration,
    ) -> Cluster<'a> {
        let access = ClientAccess {
            files,
            ..ClientAccess::default()
        };
        Cluster {
            inventory,
            access,
            routes: Mutex::default(),
            patience,
        }
    }

    /// Sets the URL of a member, and its CAs if they are not those of this deployment.
    pub(super) fn dial(&self, host: &Host, url: &str, ca_file: Option<&Path>) {
        let mut access = self.access.clone();
        access.files.ca_file = ca_file.map(Path::to_owned).or(access.files.ca_file);
        let url = Url::parse(url).expect("the member's flags have this URL");
        self.routes
            .lock()
            .expect(UNPOISONED)
            .insert(host.name.clone(), (url, access));
    }

    /// Makes a linearizable read. It succeeds if the member votes, reaches a majority, and has caught up.
    pub(super) fn probe(&self, host: &Host) -> Result<(), ClientError> {
        match self.call(host, &health_read()) {
            // A copy rejects the read only after a majority has confirmed it.
            Err(error) if is_copy(&error) => Ok(()),
            response => response.map(drop),
        }
    }

    pub(super) fn migration(&self, host: &Host) -> Result<MigrationResponse, ClientError> {
        self.call(host, &MigrationRequest {})
    }

    fn client(&self, host: &Host) -> Result<Client, ClientError> {
        let route = self
            .routes
            .lock()
            .expect(UNPOISONED)
            .get(&host.name)
            .cloned();
        let (url, access) = route.expect("a survey precedes each call");
        Ok(Client::without_retries(&url, &access)?)
    }

    pub(super) fn status(&self, host: &Host) -> Result<pb::StatusResponse, ClientError> {
        self.call(host, &pb::StatusRequest {})
    }

    pub(super) fn timeouts(&self, host: &Host) -> Result<TimeoutsResponse, ClientError> {
        self.call(host, &TimeoutsRequest {})
    }

    /// Returns the member's metrics. They are empty if it does not respond, or if its client port serves no pages.
    pub(super) fn metrics(&self, host: &Host) -> Metrics {
        let client = self.client(host);
        client.map_or(Metrics(String::new()), |client| client.metrics())
    }

    /// Returns the users, or `None` if authentication is enabled.
    pub(super) fn users_before_authentication(
        &self,
        host: &Host,
    ) -> Result<Option<Vec<String>>, ClientError> {
        if self.call(host, &pb::AuthStatusRequest {})?.enabled {
            return Ok(None);
        }
        Ok(Some(self.call(host, &pb::AuthUserListRequest {})?.users))
    }

    /// Grants and revokes a lease. That passes the quota and the log as a put does, but changes no key and no revision.
    pub(super) fn write(&self, host: &Host) -> Result<Writes, ClientError> {
        // Leases are in the root shard, but the status has the alarms of all shards.
        let mut errors = self.status(host)?.errors.into_iter();
        if let Some(alarm) = errors.find(|error| error.contains("alarm")) {
            return Ok(Writes::Rejected(shown(alarm.trim())));
        }
        let grant = pb::LeaseGrantRequest {
            ttl: PROBE_TTL_SECONDS,
            id: 0,
        };
        let lease = match self
            .call(host, &idle_write())
            .and_then(|_| self.call(host, &grant))
        {
            Err(error) if is_copy(&error) => {
                return match self.read_as_client(host) {
                    // A standby passes no calls through.
                    Err(error) if !is_copy(&error) => Err(error),
                    Ok(false) => Ok(Writes::CopiedWithoutRoot),
                    _ => Ok(Writes::Copied),
                };
            }
            Err(ClientError::Refused { code, message })
                if code == Code::FailedPrecondition as u32
                    || code == Code::InvalidArgument as u32
                    || message.contains("space exceeded") =>
            {
                return Ok(Writes::Rejected(message));
            }
            response => response?,
        };
        self.call(host, &pb::LeaseRevokeRequest { id: lease.id })?;
        match self.read_as_client(host) {
            Err(error) if error.is(Unstarted::Empty) && !has_own_data(&self.migration(host)?) => {
                Ok(Writes::BeforeMigration)
            }
            read => read.map(|_| Writes::Commit),
        }
    }

    /// Makes a read that a member with `--migrate-from` passes to its source.
    /// Returns false if the source rejects it, because the member has no certificate of the source's root.
    fn read_as_client(&self, host: &Host) -> Result<bool, ClientError> {
        match self.client(host)?.call(&health_read()) {
            Err(error) if error.is(AuthError::UserEmpty) => Ok(false),
            response => Ok(response.map(|_| true)?),
        }
    }

    /// Waits until a write through this member commits, unless a migration prevents that.
    pub(super) fn await_write(&self, host: &Host) -> Result<Writes, Error> {
        match self.retry(host, |_| self.write(host))? {
            Writes::Rejected(reason) => Err(Error::Writes(host.name.clone(), reason)),
            writes => Ok(writes),
        }
    }

    pub(super) fn members(&self) -> Result<Vec<Member>, ClientError> {
        let request = pb::MemberListRequest { linearizable: true };
        let response = self.call_any(&request)?;
        Ok(response.members)
    }

    pub(super) fn quotas(&self) -> Result<Vec<Quota>, ClientError> {
        Ok(self.call_any(&QuotasRequest {})?.quotas)
    }

    /// Returns the cluster id of a member that serves. A retired host may serve an earlier cluster, so it is not asked.
    pub(super) fn id(&self) -> Result<u64, ClientError> {
        let status = self.call_first(self.inventory.members(), &pb::StatusRequest {})?;
        Ok(status.header.ok_or(ClientError::Nonsense)?.cluster_id)
    }

    pub(super) fn await_id(&self) -> Result<u64, Error> {
        let retry = Retry::every(RETRY_PAUSE).until(now() + self.patience);
        retry.run(|_| true, || self.id()).map_err(Error::NoMajority)
    }

    /// Waits until a member accepts this client. Needs no majority.
    pub(super) fn await_response(&self, host: &Host) -> Result<(), Error> {
        let retry = Retry::every(RETRY_PAUSE).until(now() + self.patience);
        let status = retry.run(|_| true, || self.status(host).map(drop));
        status.map_err(|error| Error::Late(host.name.clone(), error))
    }

    /// Waits until a member serves. For a learner, waits only until the cluster does.
    pub(super) fn await_member(&self, host: &Host) -> Result<(), Error> {
        self.retry(host, |members| match member_at(&members, host) {
            Some(member) if member.is_learner => Ok(()),
            _ => self.probe_all_shards(host),
        })
    }

    /// Succeeds if the member votes and has caught up in each shard.
    fn probe_all_shards(&self, host: &Host) -> Result<(), ClientError> {
        match self.client(host)?.page("/readyz?exclude=data_corruption")? {
            // With --listen-client-http-urls this port has no pages.
            (status, _) if status.is_success() || status.is_client_error() => self.probe(host),
            // --migrate-from permits no shards. If it is the fault, the next step may remove it.
            (_, message) if message.contains(Unstarted::OwnData.message()) => self.probe(host),
            (_, message) => Err(ClientError::Refused {
                code: Code::Unavailable as u32,
                message,
            }),
        }
    }

    /// Adds a learner, and returns all members.
    pub(super) fn add(&self, host: &Host) -> Result<Vec<Member>, Error> {
        let request = pb::MemberAddRequest {
            peer_ur_ls: vec![host.peer_url()],
            is_learner: true,
        };
        self.retry(host, |members| match member_at(&members, host) {
            Some(_) => Ok(members),
            None => self.call_any(&request).map(|added| added.members),
        })
    }

    pub(super) fn promote(&self, host: &Host) -> Result<(), Error> {
        self.retry(host, |members| match member_at(&members, host) {
            Some(member) if member.is_learner => self
                .call_any(&pb::MemberPromoteRequest { id: member.id })
                .map(drop),
            _ => Ok(()),
        })
    }

    pub(super) fn remove(&self, host: &Host) -> Result<(), Error> {
        self.retry(host, |members| match member_at(&members, host) {
            Some(member) => self
                .call_any(&pb::MemberRemoveRequest { id: member.id })
                .map(drop),
            None => Ok(()),
        })
    }

    /// Repeats an attempt with the current members until it succeeds.
    fn retry<T>(
        &self,
        host: &Host,
        attempt: impl Fn(Vec<Member>) -> Result<T, ClientError>,
    ) -> Result<T, Error> {
        let retry = Retry::every(RETRY_PAUSE).until(now() + self.patience);
        let result = retry.run(|_| true, || self.members().and_then(&attempt));
        result.map_err(|error| Error::Late(host.name.clone(), error))
    }

    /// Calls the first member that serves. Retired hosts come last, because they may be dead.
    fn call_any<R: Request>(&self, request: &R) -> Result<R::Response, ClientError> {
        let retired = self.inventory.hosts.iter().filter(|host| host.retired);
        self.call_first(self.inventory.members().chain(retired), request)
    }

    fn call_first<R: Request>(
        &self,
        hosts: impl Iterator<Item = &'a Host>,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        let mut first_error = None;
        for host in hosts {
            match self.probe(host) {
                Ok(()) => return self.call(host, request),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        Err(first_error.expect("an inventory has a member"))
    }

    /// Calls the member itself, and never the source of its migration.
    fn call<R: Request>(&self, host: &Host, request: &R) -> Result<R::Response, ClientError> {
        let mut client = self.client(host)?;
        client.settings.is_local = true;
        Ok(client.call(request)?)
    }
}

/// Returns whether a cluster has taken writes that no migration has copied.
pub(super) fn has_own_data(state: &MigrationResponse) -> bool {
    state.phase() == MigrationPhase::Unstarted
        && state
            .header
            .is_none_or(|header| Unstarted::at(header.revision) == Unstarted::OwnData)
}

fn is_copy(error: &ClientError) -> bool {
    error.is(Refusal::from(MigrationRefusal::IsCopy))
}

fn health_read() -> pb::RangeRequest {
    pb::RangeRequest {
        key: "health".into(),
        count_only: true,
        ..Default::default()
    }
}

/// Returns a write that must pass the limits of requests. Without a comparison, its only branch never runs.
fn idle_write() -> pb::TxnRequest {
    let delete = pb::DeleteRangeRequest {
        key: format!("health{}", "-".repeat(REQUEST_BYTES_MIN as usize / 2)).into(),
        ..Default::default()
    };
    pb::TxnRequest {
        failure: vec![pb::RequestOp {
            request: Some(pb::request_op::Request::RequestDeleteRange(delete)),
        }],
        ..Default::default()
    }
}
