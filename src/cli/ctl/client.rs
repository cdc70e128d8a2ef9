//! Client of a cluster: keeps one connection, logs in, and goes on to the next endpoint when a member fails.
//!
//! Must never send a write again that a member may have received.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::time::Duration;

use bytes::Bytes;
use kontiki_engine::base::Instant;
use kontiki_engine::keyspace::auth::AuthError;
use kontiki_etcd::api::pb::Message;
use kontiki_etcd::api::pb::etcdserverpb::{AuthenticateRequest, MemberListRequest};
use kontiki_etcd::api::status::{self, Code};
use kontiki_node::config::{ClientAccess, Url};
use kontiki_node::io::clock::Clock;
use kontiki_node::rpc::client::{self, Channel, ChannelSettings, ClientError, KeepAlive};
use kontiki_node::rpc::identity;

use super::calls::Request;
use super::failure::{Failure, Outcome, has_status, is_transient};
use crate::metrics::Metrics;
use crate::progress;

/// Pause before the next attempt, and between two looks at signals and input.
pub(super) const TICK: Duration = Duration::from_millis(100);
/// Deadline that is never reached.
pub(super) const NEVER: Instant = Instant(u64::MAX);
/// Calls of [`Client::call_each`] in flight. With a round trip of 20 ms, that allows 6,400 calls a second.
const CALLS_IN_FLIGHT_MAX: usize = 128;

#[derive(Clone)]
pub(super) struct Settings {
    pub(super) access: ClientAccess,
    /// Whether endpoints without a scheme, and those with `unix`, use TLS.
    pub(super) prefers_tls: bool,
    pub(super) keep_alive: Option<KeepAlive>,
    pub(super) request_bytes_max: u64,
    pub(super) response_bytes_max: u64,
    /// Token of the command line or of the last login. Empty if the cluster needs none.
    pub(super) token: Option<String>,
    pub(super) logs_calls: bool,
    pub(super) shard: Option<u32>,
    /// Whether calls are for the member itself, and not for the source of its migration.
    pub(super) is_local: bool,
}

pub(crate) struct Client {
    pub(super) settings: Settings,
    channel_settings: ChannelSettings,
    /// Endpoints as typed, with their URLs. The first is in use.
    endpoints: Vec<(String, Url)>,
    channel: Option<Channel>,
    /// Cluster that each new connection must reach.
    cluster: Option<u64>,
}

impl Client {
    pub(super) fn new(settings: Settings, names: &[String]) -> Outcome<Client> {
        assert!(!names.is_empty(), "a client has an endpoint");
        let endpoints = names
            .iter()
            .map(|name| endpoint(name.trim(), settings.prefers_tls))
            .collect::<Outcome<Vec<_>>>()?;
        let needs_tls = endpoints.iter().any(|(_, url)| url.is_secure());
        let channel_settings = ChannelSettings {
            tls: needs_tls
                .then(|| client::load_tls(&settings.access, b"h2"))
                .transpose()
                .map_err(Failure::arguments)?,
            connect_time: settings.access.connect_time,
            response_bytes_max: settings.response_bytes_max,
            keep_alive: settings.keep_alive,
        };
        Ok(Client {
            settings,
            channel_settings,
            endpoints,
            channel: None,
            cluster: None,
        })
    }

    /// Returns a client with the same endpoints and a connection of its own.
    pub(super) fn fork(&self) -> Client {
        Client {
            settings: self.settings.clone(),
            channel_settings: self.channel_settings.clone(),
            endpoints: self.endpoints.clone(),
            channel: None,
            cluster: self.cluster,
        }
    }

    /// Makes this client and its forks skip each endpoint of another cluster, before they send anything else to it.
    pub(super) fn require_cluster(&mut self, cluster: u64) {
        self.cluster = Some(cluster);
    }

    /// Fails if two endpoints that respond in time belong to different clusters.
    pub(super) fn check_one_cluster(&mut self) -> Outcome {
        if self.endpoint_count() == 1 {
            return Ok(());
        }
        let due = now() + self.channel_settings.connect_time;
        let found = in_parallel(&mut self.split(false)?, |one| {
            let mut channel =
                Channel::connect(&one.endpoints[0].1, &one.channel_settings, due).ok()?;
            let cluster = identity::read(&mut channel, one.settings.is_local, due).ok()?;
            Some((cluster, one.endpoint().to_owned()))
        });
        let clusters = BTreeMap::from_iter(found.into_iter().flatten());
        if clusters.len() <= 1 {
            return Ok(());
        }
        let texts = clusters
            .iter()
            .map(|(cluster, name)| format!("{name} to {cluster:x}"));
        Err(Failure::error(format!(
            "the endpoints belong to different clusters ({}): correct --endpoints",
            Vec::from_iter(texts).join(", ")
        )))
    }

    /// Returns a client for each endpoint, or for each client URL of the whole cluster.
    pub(crate) fn split(&mut self, whole_cluster: bool) -> Outcome<Vec<Client>> {
        let names: Vec<String> = if whole_cluster {
            // Not linearizable: operators need the list most when there is no majority.
            let members = self
                .call(&MemberListRequest {
                    linearizable: false,
                })?
                .members;
            members
                .into_iter()
                .flat_map(|member| member.client_ur_ls)
                .collect()
        } else {
            self.endpoints
                .iter()
                .map(|(name, _)| name.clone())
                .collect()
        };
        names
            .chunks(1)
            .map(|name| Client::new(self.settings.clone(), name))
            .collect()
    }

    /// Returns the endpoint in use, as it was typed.
    pub(crate) fn endpoint(&self) -> &str {
        &self.endpoints[0].0
    }

    /// Returns the deadline of a request that begins now.
    pub(super) fn deadline(&self) -> Instant {
        now() + self.settings.access.call_time
    }

    /// Makes a unary call.
    pub(super) fn call<R: Request>(&mut self, request: &R) -> Outcome<R::Response> {
        let (size, size_max) = (
            request.encoded_len() as u64,
            self.settings.request_bytes_max,
        );
        if size > size_max {
            return Err(Failure::Call(ClientError::Refused {
                code: Code::ResourceExhausted as u32,
                message: format!("trying to send message larger than max ({size} vs. {size_max})"),
            }));
        }
        if self.settings.token.is_none() {
            self.log_in()?;
        }
        match self.call_any(request) {
            Err(ClientError::Refused { message, .. }) if self.needs_login(&message) => {
                self.log_in()?;
                Ok(self.call_any(request)?)
            }
            response => Ok(response?),
        }
    }

    /// Makes small unary calls, many in one round trip. Returns their responses in the order of the requests.
    pub(super) fn call_each<R: Request>(&mut self, requests: &[R]) -> Outcome<Vec<R::Response>> {
        const { assert!(R::IS_REPEATABLE) };
        let mut responses = Vec::with_capacity(requests.len());
        while responses.len() < requests.len() {
            if let Err(ClientError::Late) = self.pipeline(requests, &mut responses) {
                self.fail_over();
            }
            // A single call connects, logs in, and reports an error that lasts.
            if let Some(request) = requests.get(responses.len()) {
                responses.push(self.call(request)?);
            }
        }
        Ok(responses)
    }

    /// Begins a streaming call, with a fresh token.
    pub(super) fn stream(&mut self, path: &str, metadata: &[(&'static str, &str)]) -> Outcome {
        self.log_in()?;
        Ok(self.begin(path, metadata, self.deadline())?)
    }

    pub(super) fn send(
        &mut self,
        request: &impl Message,
        is_last: bool,
    ) -> Result<(), ClientError> {
        self.channel()?.send(request, is_last)
    }

    /// Returns the next message of the stream, or `None` at its end.
    pub(super) fn receive<M: Message + Default>(
        &mut self,
        due: Instant,
    ) -> Result<Option<M>, ClientError> {
        self.channel()?.receive(due)?.map(decode).transpose()
    }

    /// Returns whether [`Client::receive`] has a message without waiting.
    pub(super) fn has_response(&mut self) -> bool {
        // After an error, `receive` finds the connection closed.
        let has_response = self.channel().and_then(Channel::has_response);
        has_response
            .inspect_err(|_| self.disconnect())
            .unwrap_or(false)
    }

    /// Fetches a page of the endpoint in use. Returns whether its status is a success, and its body.
    pub(crate) fn page(&self, path: &str) -> Outcome<(bool, String)> {
        let (status, body) = client::page(&self.endpoints[0].1, &self.settings.access, path)?;
        Ok((status.is_success(), body))
    }

    /// Makes a request of the v2 API at the endpoint in use. Returns the status and the body of the response.
    pub(super) fn form(&self, verb: &str, path: &str, form: &str) -> Outcome<(u16, String)> {
        let (url, access) = (&self.endpoints[0].1, &self.settings.access);
        let size_bytes_max =
            usize::try_from(self.settings.response_bytes_max).unwrap_or(usize::MAX);
        match client::form(url, access, (verb, path, form), size_bytes_max) {
            Ok((status, body)) => Ok((status.as_u16(), body)),
            Err(error) => Err(Failure::error(format!(
                "no response from {}: {error}",
                self.endpoint()
            ))),
        }
    }

    /// Fetches the metrics of the endpoint in use. They are empty if it has none.
    pub(super) fn metrics(&self) -> Metrics {
        Metrics(self.page("/metrics").unwrap_or_default().1)
    }

    /// Makes a single attempt at a new connection to the endpoint in use.
    pub(super) fn connect(&mut self, due: Instant) -> Result<(), ClientError> {
        let due = due.min(now() + self.channel_settings.connect_time);
        let mut channel = Channel::connect(&self.endpoints[0].1, &self.channel_settings, due)?;
        if let Some(expected) = self.cluster {
            let found = identity::read(&mut channel, self.settings.is_local, due)?;
            identity::check(found, expected).map_err(std::io::Error::from)?;
        }
        self.channel = Some(channel);
        Ok(())
    }

    /// Closes the connection after a long pause. If its member stands still by now, the next call skips it.
    pub(super) fn disconnect(&mut self) {
        self.channel = None;
    }

    /// Closes the connection, and makes the next endpoint the one in use.
    pub(super) fn fail_over(&mut self) {
        self.channel = None;
        self.endpoints.rotate_left(1);
    }

    pub(super) fn endpoint_count(&self) -> usize {
        self.endpoints.len()
    }

    /// Returns whether a new login cures the error with this text.
    pub(super) fn needs_login(&self, text: &str) -> bool {
        let errors = [
            AuthError::InvalidToken,
            AuthError::OldRevision,
            AuthError::UserEmpty,
        ];
        self.settings.access.login.is_some()
            && errors
                .into_iter()
                .any(|error| text.ends_with(&*status::Status::from(error).message))
    }

    /// Returns whether the member is a learner that has rejected the call, and another endpoint is left to try.
    pub(super) fn should_skip_learner(&self, error: &ClientError) -> bool {
        self.endpoints.len() > 1 && has_status(error, status::NOT_FOR_LEARNERS)
    }

    fn log_in(&mut self) -> Outcome {
        let Some(login) = self.settings.access.login.clone() else {
            return Ok(());
        };
        self.settings.token = None;
        let request = AuthenticateRequest {
            name: login.user,
            password: login.password,
        };
        self.settings.token = Some(match self.call_any(&request) {
            Err(error) if has_status(&error, AuthError::NotEnabled) => String::new(),
            response => response.map_err(Failure::Login)?.token,
        });
        Ok(())
    }

    fn call_any<R: Request>(&mut self, request: &R) -> Result<R::Response, ClientError> {
        let due = self.deadline();
        loop {
            self.begin(R::PATH, &[], due)?;
            self.send(request, true)?;
            match self.channel()?.finish(due) {
                Ok(response) => return decode(response),
                Err(error) => self.prepare_retry(error, R::IS_REPEATABLE, due)?,
            }
        }
    }

    /// Appends the missing responses, up to the first error. Uses only the present connection and token.
    fn pipeline<R: Request>(
        &mut self,
        requests: &[R],
        responses: &mut Vec<R::Response>,
    ) -> Result<(), ClientError> {
        let mut sent = responses.len();
        while responses.len() < requests.len() {
            let end = requests.len().min(responses.len() + CALLS_IN_FLIGHT_MAX);
            while sent < end && (sent == responses.len() || self.channel()?.has_room()) {
                self.begin_here(R::PATH, &[], sent == responses.len())?;
                self.send(&requests[sent], true)?;
                sent += 1;
            }
            let due = self.deadline();
            responses.push(decode(self.channel()?.finish(due)?)?);
        }
        Ok(())
    }

    /// Leaves a member that has failed. Returns the error if the call must not be made again.
    fn prepare_retry(
        &mut self,
        error: ClientError,
        is_repeatable: bool,
        due: Instant,
    ) -> Result<(), ClientError> {
        let is_learner = self.should_skip_learner(&error);
        if is_learner || is_transient(&error) {
            self.fail_over();
            if (is_learner || is_repeatable) && now() + TICK < due {
                pause(TICK);
                return Ok(());
            }
        }
        Err(error)
    }

    /// Begins a call at the first endpoint that accepts a connection. Tries them in turn until the deadline.
    fn begin(
        &mut self,
        path: &str,
        metadata: &[(&'static str, &str)],
        due: Instant,
    ) -> Result<(), ClientError> {
        let begin = |client: &mut Client| client.begin_here(path, metadata, true);
        if begin(self).is_ok() {
            return Ok(());
        }
        let mut failures = 0;
        while let Err(error) = self.connect(due).and_then(|()| begin(self)) {
            failures += 1;
            if failures <= self.endpoints.len() {
                self.log("warn", &format!("cannot connect: {error}"));
            }
            self.fail_over();
            if failures % self.endpoints.len() == 0 {
                pause(TICK);
            }
            if now() >= due {
                return Err(ClientError::Late);
            }
        }
        Ok(())
    }

    /// Begins a call on the present connection. If `is_alone`, cancels all others.
    fn begin_here(
        &mut self,
        path: &str,
        metadata: &[(&'static str, &str)],
        is_alone: bool,
    ) -> Result<(), ClientError> {
        let token = self
            .settings
            .token
            .clone()
            .filter(|token| !token.is_empty());
        let shard = self.settings.shard.map(|shard| shard.to_string());
        let metadata = [
            metadata,
            shard
                .as_deref()
                .map(|shard| ("kontiki-shard", shard))
                .as_slice(),
            self.settings
                .is_local
                .then_some(("kontiki-local", "true"))
                .as_slice(),
            token.as_deref().map(|token| ("token", token)).as_slice(),
        ]
        .concat();
        match is_alone {
            true => self.channel()?.begin(path, &metadata)?,
            false => self.channel()?.begin_another(path, &metadata)?,
        }
        if self.settings.logs_calls {
            self.log("debug", path);
        }
        Ok(())
    }

    fn channel(&mut self) -> Result<&mut Channel, ClientError> {
        self.channel.as_mut().ok_or(ClientError::Closed)
    }

    /// Writes a line of JSON, as etcdctl does, so that the same filters remove it.
    fn log(&self, level: &str, text: &str) {
        let _hidden = progress::hide();
        // Ignore errors: a full or closed log must not end a backup.
        let _ = writeln!(
            std::io::stderr(),
            "{}",
            serde_json::json!({"level": level, "endpoint": self.endpoint(), "msg": text})
        );
    }
}

/// Runs `work` for all members at once. Returns the results in their order.
pub(crate) fn in_parallel<M: Send, T: Send>(
    members: &mut [M],
    work: impl Fn(&mut M) -> T + Sync,
) -> Vec<T> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = members
            .iter_mut()
            .map(|member| scope.spawn(|| work(member)))
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("no command panics"))
            .collect()
    })
}

pub(super) fn now() -> Instant {
    Clock::new().now()
}

pub(super) fn pause(span: Duration) {
    let end = now() + span;
    while now() < end {
        std::thread::park_timeout(end.since(now()));
    }
}

fn decode<M: Message + Default>(message: Bytes) -> Result<M, ClientError> {
    M::decode(message).map_err(|_| ClientError::Nonsense)
}

fn endpoint(name: &str, prefers_tls: bool) -> Outcome<(String, Url)> {
    let url = match name.split_once(':') {
        Some((scheme @ ("unix" | "unixs"), file)) => {
            let scheme = if prefers_tls { "unixs" } else { scheme };
            Url::parse_for_clients(&format!(
                "{scheme}://{}",
                file.strip_prefix("//").unwrap_or(file)
            ))
        }
        Some(("", port)) => Url::parse_endpoint(&format!("localhost:{port}"), prefers_tls),
        _ => Url::parse_endpoint(name.trim_end_matches('/'), prefers_tls),
    };
    let url = url.map_err(|fault| Failure::arguments(format!("endpoint {name:?}: {fault}")))?;
    Ok((name.to_owned(), url))
}
