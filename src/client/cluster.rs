//! Client of a cluster: keeps one connection, logs in, and goes on to the next endpoint when a member fails.
//!
//! Must never send a write again that a member may have received.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_engine::base::Instant;
use kontiki_engine::base::limits::KIB;
use kontiki_engine::base::url::Url;
use kontiki_engine::keyspace::auth::AuthError;
use kontiki_etcd::api::pb::Message;
use kontiki_etcd::api::pb::etcdserverpb::{
    AuthenticateRequest, AuthenticateResponse, MemberListRequest,
};
use kontiki_etcd::api::status::{self, Code};
use rustls::ClientConfig;

use crate::calls::Unary;
use crate::dialer::Dialer;
use crate::flags::parse_endpoint;
use crate::{
    CallError, Channel, ChannelSettings, ClientError, KeepAlive, NEVER, Request, Retry, TICK, now,
    pause,
};
use crate::{addresses, identity};
use kontiki_host::tls::access::{ClientAccess, Login};

type Outcome<T = ()> = Result<T, CallError>;

/// Calls of [`Client::call_each`] in flight. With a round trip of 20 ms, that allows 6,400 calls a second.
const CALLS_IN_FLIGHT_MAX: usize = 128;
/// Size limit of a response to a client without retries.
const CLIENT_ANSWER_BYTES_MAX: usize = 64 * KIB as usize;

/// Credentials for a cluster that has rejected the password of [`ClientAccess::login`].
#[derive(Clone)]
pub enum Fallback {
    Login(Login),
    /// Calls have no token, so the client's certificate names the user.
    Certificate,
}

#[derive(Clone, Default)]
pub struct Settings {
    pub access: ClientAccess,
    pub fallback: Option<Fallback>,
    /// Whether endpoints without a scheme, and those with `unix`, use TLS.
    pub prefers_tls: bool,
    pub keep_alive: Option<KeepAlive>,
    pub request_bytes_max: u64,
    pub response_bytes_max: u64,
    /// Token with which a client begins, in place of a login.
    pub first_token: Option<String>,
    /// If false, a call makes one attempt, and returns its error.
    pub retries: bool,
    /// Reports a failed connection, and with `logs_calls` each call.
    pub log: Option<fn(level: &str, endpoint: &str, text: &str)>,
    pub logs_calls: bool,
    pub shard: Option<u32>,
    /// Whether calls are for the member itself, and not for the source of its migration.
    pub is_local: bool,
}

pub struct Client {
    pub settings: Settings,
    /// Token of the next call. Empty if the cluster needs none, and `None` if a login is due.
    pub token: Option<String>,
    /// Whether the next connection waits without a limit while an endpoint or its name server is silent. Holds once.
    pub is_patient: bool,
    /// Configuration for the endpoints that ask for TLS.
    pub(crate) tls: Option<Arc<ClientConfig>>,
    /// Endpoints as typed, with their URLs. The first is in use.
    endpoints: Vec<(String, Url)>,
    channel: Option<Channel>,
    /// Cluster that each new connection must reach.
    cluster: Option<u64>,
}

impl Client {
    pub fn new(settings: Settings, names: &[String]) -> Outcome<Client> {
        assert!(!names.is_empty(), "a client has an endpoint");
        let endpoints = names
            .iter()
            .map(|name| endpoint(name.trim(), settings.prefers_tls))
            .collect::<Outcome<Vec<_>>>()?;
        let needs_tls = endpoints.iter().any(|(_, url)| url.is_secure());
        let tls = needs_tls
            .then(|| settings.access.files.load(b"h2"))
            .transpose();
        Ok(Client {
            token: settings.first_token.clone(),
            is_patient: false,
            settings,
            tls: tls.map_err(|error| ClientError::Tls(error.into()))?,
            endpoints,
            channel: None,
            cluster: None,
        })
    }

    /// Returns a client of one member, for a caller that decides itself what follows an error.
    pub fn without_retries(member: &Url, access: &ClientAccess) -> Outcome<Client> {
        let settings = Settings {
            access: access.clone(),
            request_bytes_max: u64::MAX,
            response_bytes_max: CLIENT_ANSWER_BYTES_MAX as u64,
            ..Settings::default()
        };
        Client::new(settings, &[member.to_string()])
    }

    /// Returns a client of one endpoint, with a configuration for TLS that is already loaded.
    pub fn with_tls(settings: Settings, url: &Url, tls: Option<Arc<ClientConfig>>) -> Client {
        Client {
            token: settings.first_token.clone(),
            is_patient: false,
            settings,
            tls,
            endpoints: vec![(url.to_string(), url.clone())],
            channel: None,
            cluster: None,
        }
    }

    /// Returns a client with the same endpoints and a connection of its own.
    pub fn fork(&self) -> Client {
        Client {
            settings: self.settings.clone(),
            token: self.token.clone(),
            is_patient: self.is_patient,
            tls: self.tls.clone(),
            endpoints: self.endpoints.clone(),
            channel: None,
            cluster: self.cluster,
        }
    }

    /// Returns a client of other endpoints, with the same settings and token. Reads the files for TLS again.
    pub fn for_endpoints(&self, names: &[String]) -> Outcome<Client> {
        Ok(Client {
            token: self.token.clone(),
            is_patient: self.is_patient,
            ..Client::new(self.settings.clone(), names)?
        })
    }

    /// Makes this client and its forks skip each endpoint of another cluster, before they send anything else to it.
    pub fn require_cluster(&mut self, cluster: u64) {
        self.cluster = Some(cluster);
    }

    /// Returns the cluster of the endpoint in use, from a single attempt at a connection of its own.
    pub fn identify(&self) -> Result<u64, ClientError> {
        let dialer = Dialer {
            cluster: None,
            attempt_time: self.settings.access.connect_time,
            ..self.dialer()
        };
        let mut channel = dialer.connect(self.url(), self.deadline())?;
        identity::read(&mut channel, dialer.is_local, now() + dialer.attempt_time)
    }

    /// Returns a client for each endpoint, or for each client URL of the whole cluster.
    pub fn split(&mut self, whole_cluster: bool) -> Outcome<Vec<Client>> {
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
            .map(|name| self.for_endpoints(name))
            .collect()
    }

    /// Returns the endpoint in use, as it was typed.
    pub fn endpoint(&self) -> &str {
        &self.endpoints[0].0
    }

    pub(crate) fn url(&self) -> &Url {
        &self.endpoints[0].1
    }

    /// Returns the deadline of a request that begins now.
    pub fn deadline(&self) -> Instant {
        now() + self.settings.access.call_time
    }

    /// Makes a unary call.
    pub fn call<R: Request>(&mut self, request: &R) -> Outcome<R::Response> {
        self.call_method(Unary::of(request), request)
    }

    /// Like [`Client::call`], for messages of other types. A request that a member may have received is not repeated.
    pub fn call_path<R: Message + Default>(
        &mut self,
        path: &str,
        request: &impl Message,
    ) -> Outcome<R> {
        self.call_method(
            Unary {
                path,
                is_repeatable: false,
                is_linearizable: false,
            },
            request,
        )
    }

    fn call_method<R: Message + Default>(
        &mut self,
        method: Unary<'_>,
        request: &impl Message,
    ) -> Outcome<R> {
        let (size, size_max) = (
            request.encoded_len() as u64,
            self.settings.request_bytes_max,
        );
        if size > size_max {
            return Err(CallError::Call(ClientError::Refused {
                code: Code::ResourceExhausted as u32,
                message: format!("trying to send message larger than max ({size} vs. {size_max})"),
            }));
        }
        if self.token.is_none() {
            self.log_in()?;
        }
        match self.call_any(method, request) {
            Err(ClientError::Refused { message, .. }) if self.needs_login(&message) => {
                self.log_in()?;
                Ok(self.call_any(method, request)?)
            }
            response => Ok(response?),
        }
    }

    /// Makes small unary calls, many in one round trip. Returns their responses in the order of the requests.
    pub fn call_each<R: Request>(&mut self, requests: &[R]) -> Outcome<Vec<R::Response>> {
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
    pub fn stream(&mut self, path: &str, metadata: &[(&'static str, &str)]) -> Outcome {
        self.log_in()?;
        self.connect_patiently()?;
        Ok(self.begin(path, metadata, self.deadline())?)
    }

    /// Makes a watch that has just begun return large responses as fragments, although the member sends none.
    pub fn cut_into_fragments(&mut self) -> Result<(), ClientError> {
        self.channel()?.cut_into_fragments()
    }

    pub fn send(&mut self, request: &impl Message, is_last: bool) -> Result<(), ClientError> {
        self.channel()?.send(request, is_last)
    }

    /// Returns the next message of the stream, or `None` at its end.
    pub fn receive<M: Message + Default>(
        &mut self,
        due: Instant,
    ) -> Result<Option<M>, ClientError> {
        self.channel()?.receive(due)?.map(decode).transpose()
    }

    /// Returns whether [`Client::receive`] has a message without waiting.
    pub fn has_response(&mut self) -> bool {
        // After an error, `receive` finds the connection closed.
        let has_response = self.channel().and_then(Channel::has_response);
        has_response
            .inspect_err(|_| self.disconnect())
            .unwrap_or(false)
    }

    /// Makes a single attempt at a new connection to the endpoint in use.
    pub fn connect(&mut self, due: Instant) -> Result<(), ClientError> {
        self.channel = Some(self.dialer().connect(self.url(), due)?);
        Ok(())
    }

    /// Closes the connection after a long pause. If its member stands still by now, the next call skips it.
    pub fn disconnect(&mut self) {
        self.channel = None;
    }

    /// Closes the connection, and makes the next endpoint the one in use.
    pub fn fail_over(&mut self) {
        self.channel = None;
        addresses::forget(self.url());
        self.endpoints.rotate_left(1);
    }

    pub fn endpoint_count(&self) -> usize {
        self.endpoints.len()
    }

    /// Returns whether a new login cures the error with this text.
    pub fn needs_login(&self, text: &str) -> bool {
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
    pub fn should_skip_learner(&self, error: &ClientError) -> bool {
        self.endpoints.len() > 1 && error.is(status::NOT_FOR_LEARNERS)
    }

    /// Replaces the token. Does nothing without a user.
    pub fn log_in(&mut self) -> Outcome {
        let Some(login) = self.settings.access.login.clone() else {
            return Ok(());
        };
        self.token = None;
        let mut token = self.authenticate(login);
        if let Err(error) = &token
            && (error.is(AuthError::LoginFailed) || error.is(AuthError::NoPassword))
            && let Some(fallback) = self.settings.fallback.clone()
        {
            token = match fallback {
                Fallback::Login(login) => self.authenticate(login),
                Fallback::Certificate => Ok(String::new()),
            };
        }
        self.token = Some(token.map_err(CallError::Login)?);
        Ok(())
    }

    /// Returns a token, which is empty if the cluster needs none.
    fn authenticate(&mut self, login: Login) -> Result<String, ClientError> {
        let request = AuthenticateRequest {
            name: login.user,
            password: login.password,
        };
        match self.call_any::<AuthenticateResponse>(Unary::of(&request), &request) {
            Err(error) if error.is(AuthError::NotEnabled) => Ok(String::new()),
            response => Ok(response?.token),
        }
    }

    fn call_any<R: Message + Default>(
        &mut self,
        method: Unary<'_>,
        request: &impl Message,
    ) -> Result<R, ClientError> {
        self.connect_patiently()?;
        let due = self.deadline();
        // The last pause ends before the deadline.
        let time = self.settings.access.call_time.saturating_sub(TICK);
        let mut retry = Retry::every(TICK).until(now() + time);
        // A member without a leader holds a read until the deadline, unless the call requires a leader. The attempt at
        // the last endpoint waits for one.
        let may_leave = self.settings.retries && method.is_linearizable;
        let mut others = self.endpoints.len() - 1;
        loop {
            let requires_leader = (may_leave && others > 0).then_some(("hasleader", "true"));
            others = others.saturating_sub(1);
            self.begin(method.path, requires_leader.as_slice(), due)?;
            self.send(request, true)?;
            let error = match self.channel()?.finish(due) {
                Ok(response) => return decode(response),
                Err(error) => error,
            };
            let is_learner = self.should_skip_learner(&error);
            if !is_learner && !error.is_transient() {
                return Err(error);
            }
            self.fail_over();
            // A learner has not applied the request. Any other member may have.
            let is_safe = is_learner || method.is_repeatable;
            if !(is_safe && self.settings.retries && retry.wait()) {
                return Err(error);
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

    /// Begins a call on the present connection, or else on a new one.
    fn begin(
        &mut self,
        path: &str,
        metadata: &[(&'static str, &str)],
        due: Instant,
    ) -> Result<(), ClientError> {
        if self.begin_here(path, metadata, true).is_ok() {
            return Ok(());
        }
        if !self.settings.retries {
            self.connect(due)?;
            return self.begin_here(path, metadata, true);
        }
        loop {
            self.connect_any(due, false)?;
            if self.begin_here(path, metadata, true).is_ok() {
                return Ok(());
            }
            self.fail_over();
            pause(TICK);
        }
    }

    /// Makes the first connection of a patient client, before the time of its call begins. A command that catches signals
    /// must call it before that.
    pub fn connect_patiently(&mut self) -> Result<(), ClientError> {
        match std::mem::take(&mut self.is_patient) {
            true => self.connect_any(self.deadline(), true),
            false => Ok(()),
        }
    }

    /// Makes the endpoint that responds first the one in use.
    fn connect_any(&mut self, due: Instant, is_patient: bool) -> Result<(), ClientError> {
        let urls = Vec::from_iter(self.endpoints.iter().map(|(_, url)| url));
        let patience = is_patient.then_some(self.settings.access.call_time);
        let mut reported = BTreeSet::new();
        let report = |index: usize, error| {
            if let Some(log) = self.settings.log.filter(|_| reported.insert(index)) {
                log(
                    "warn",
                    &self.endpoints[index].0,
                    &format!("cannot connect: {error}"),
                );
            }
        };
        let (index, channel) = self.dialer().connect_any(&urls, due, patience, report)?;
        self.endpoints.rotate_left(index);
        self.channel = Some(channel);
        Ok(())
    }

    fn dialer(&self) -> Dialer {
        let settings = &self.settings;
        Dialer {
            settings: ChannelSettings {
                tls: self.tls.clone(),
                connect_time: settings.access.connect_time,
                response_bytes_max: settings.response_bytes_max,
                keep_alive: settings.keep_alive,
            },
            cluster: self.cluster,
            is_local: settings.is_local,
            // Leaves time for further attempts.
            attempt_time: match settings.retries {
                true => settings.access.connect_time,
                false => NEVER.since(now()),
            },
        }
    }

    /// Begins a call on the present connection. If `is_alone`, cancels all others.
    fn begin_here(
        &mut self,
        path: &str,
        metadata: &[(&'static str, &str)],
        is_alone: bool,
    ) -> Result<(), ClientError> {
        let token = self.token.clone().filter(|token| !token.is_empty());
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
        if let Some(log) = self.settings.log.filter(|_| self.settings.logs_calls) {
            log("debug", self.endpoint(), path);
        }
        Ok(())
    }

    fn channel(&mut self) -> Result<&mut Channel, ClientError> {
        self.channel.as_mut().ok_or(ClientError::Closed)
    }
}

/// Runs `work` for all items at once. Returns the results in their order.
pub fn in_parallel<M: Send, T: Send>(
    items: impl IntoIterator<Item = M>,
    work: impl Fn(M) -> T + Sync,
) -> Vec<T> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = items
            .into_iter()
            .map(|item| scope.spawn(|| work(item)))
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("no work panics"))
            .collect()
    })
}

/// Runs `work`, which may log in with ssh, for a few hosts at a time. Returns the results in their order.
pub fn at_all<'h, H: Sync, T: Send>(
    hosts: &'h [H],
    work: impl Fn(&'h H) -> T + Sync,
) -> impl Iterator<Item = T> {
    /// By default, the sshd of a jump host drops logins beyond ten.
    const LOGINS_MAX: usize = 8;
    let batches = hosts.chunks(LOGINS_MAX);
    batches.flat_map(move |batch| in_parallel(batch, &work))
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
        _ => parse_endpoint(name, prefers_tls),
    };
    let name = name.to_owned();
    match url {
        Ok(url) => Ok((name, url)),
        Err(fault) => Err(ClientError::Endpoint { name, fault }.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a client of one member takes each form of URL that the flags accept.
    #[test]
    fn urls_of_members() {
        for text in ["HTTP://Member:1", "http://[::1]:1", "unix://member:1"] {
            let url = Url::parse_for_clients(text).expect(text);
            let client = Client::without_retries(&url, &ClientAccess::default()).expect(text);
            assert_eq!(client.endpoints[0].1, url);
        }
    }
}
