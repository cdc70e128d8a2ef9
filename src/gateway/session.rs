//! One way to probe a member: the most informative that the member allows. Blocks its thread.
//!
//! A rejected probe is not repeated before `--retry-delay`, so that it floods neither the member's log nor its counters.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kontiki_client::{Channel, ChannelSettings, ClientError, Request, identity, now};
use kontiki_engine::base::Instant;
use kontiki_engine::base::url::Url;
use kontiki_etcd::api::method::Method;
use kontiki_etcd::api::pb::Message as _;
use kontiki_etcd::api::pb::etcdserverpb::{MemberListRequest, StatusRequest};
use kontiki_etcd::api::pb::health::HealthCheckRequest;
use kontiki_etcd::api::status::{NO_LEADER, NOT_FOR_LEARNERS, TOO_MANY_REQUESTS};
use kontiki_host::tls::ClientFiles;
use rustls::ClientConfig;

use super::Settings;
use super::greeting::{Greeting, knock};
use super::limits::{PROBE_TIME, REFRESH_INTERVAL, RESPONSE_BYTES_MAX};
use super::probe::Advertised;
use super::roster::{Response, UNIDENTIFIED};

/// Asks a migrating member about itself, and not about its source.
const LOCAL: (&str, &str) = ("kontiki-local", "true");

/// An address to probe, and what its sessions have found out.
pub(super) struct Target {
    pub(super) address: SocketAddr,
    pub(super) settings: Arc<Settings>,
    url: Url,
    has_tls: AtomicBool,
    has_responded: AtomicBool,
    /// Set if the last session could make calls.
    had_calls: AtomicBool,
    /// Warnings that are in the log.
    warned: Mutex<BTreeSet<&'static str>>,
}

pub(super) enum Session {
    Calls(Box<Calls>),
    /// The member accepts no connection of the gateway. Shows only that its process runs.
    Knocks {
        time_max: Duration,
        until: Instant,
        fails_handshakes: bool,
    },
}

pub(super) struct Calls {
    channel: Channel,
    cluster: u64,
    member: u64,
    /// Time before which `Status` is not tried, because the member wants a user for it.
    anonymous_until: Instant,
}

impl Target {
    pub(super) fn new(url: &Url, address: SocketAddr, settings: &Arc<Settings>) -> Target {
        Target {
            address,
            settings: Arc::clone(settings),
            url: url.clone(),
            has_tls: AtomicBool::new(url.is_secure()),
            has_responded: AtomicBool::new(false),
            had_calls: AtomicBool::new(false),
            warned: Mutex::default(),
        }
    }

    /// etcd's gateway ignores the scheme of an endpoint. So the scheme is only the first guess. With TLS flags, a
    /// member that has responded with TLS must keep it.
    pub(super) fn open(&self) -> Result<Session, ClientError> {
        let has_tls = self.has_tls.load(Ordering::Relaxed);
        self.open_as(has_tls).or_else(|error| {
            let is_frozen = is_timeout(&error) && self.has_responded.load(Ordering::Relaxed);
            let needs_tls = self.settings.domain.is_some()
                || has_tls
                    && !self.settings.files.trusts_all
                    && self.has_responded.load(Ordering::Relaxed);
            if needs_tls || is_frozen || is_absent(&error) {
                return Err(error);
            }
            self.open_as(!has_tls).map_err(|_| error)
        })
    }

    fn open_as(&self, has_tls: bool) -> Result<Session, ClientError> {
        let session = if has_tls {
            self.open_tls()
        } else {
            self.connect(None)
        }?;
        self.has_tls.store(has_tls, Ordering::Relaxed);
        self.has_responded.store(true, Ordering::Relaxed);
        self.had_calls
            .store(matches!(session, Session::Calls(_)), Ordering::Relaxed);
        Ok(session)
    }

    fn open_tls(&self) -> Result<Session, ClientError> {
        let Settings {
            files,
            domain,
            dialed_host,
            ..
        } = &*self.settings;
        let anonymous = load_tls(&ClientFiles {
            own: None,
            trusts_all: domain.is_none(),
            ..files.clone()
        })?;
        let name = domain.as_deref().unwrap_or(self.url.host());
        let greeting = Greeting::read(self.address, name, &anonymous, self.deadline())?;
        if let Some(host) = dialed_host
            .as_ref()
            .filter(|host| !greeting.is_valid_for(host))
        {
            self.warn(
                "the member's certificate lacks the gateway's address",
                &format!("clients that dial {host} reject it; add {host} to its subjectAltName"),
            );
        }
        let reason = if greeting.wants_certificate && files.own.is_none() {
            Some("the member requires a client certificate".to_owned())
        } else {
            // The files may have been renewed.
            match load_tls(files).and_then(|tls| self.connect(Some(tls))) {
                Err(error) if is_hang_up(&error) => None,
                Err(error) if !is_timeout(&error) && !is_absent(&error) => Some(error.to_string()),
                outcome => return outcome,
            }
        };
        match &reason {
            Some(reason) => self.warn(
                "probes detect only silence, and not a learner, another cluster, a lost quorum or a stalled member",
                &format!("{reason}; check --trusted-ca-file, --cert and --key"),
            ),
            None => self.warn(
                "the member closes new connections, so probes detect only silence",
                "unless it is shutting down, see its log for the reason",
            ),
        }
        // A first failure may be a restart of the member.
        let delay = match self.had_calls.load(Ordering::Relaxed) {
            true => REFRESH_INTERVAL.min(self.settings.retry_delay),
            false => self.settings.retry_delay,
        };
        Ok(Session::Knocks {
            time_max: self.settings.timing().probe_interval(),
            until: now() + delay,
            fails_handshakes: reason.is_none(),
        })
    }

    fn connect(&self, tls: Option<Arc<ClientConfig>>) -> Result<Session, ClientError> {
        let url = Url::parse_endpoint(&self.url.authority(), tls.is_some())
            .expect("only the scheme is new");
        let settings = ChannelSettings {
            tls,
            connect_time: PROBE_TIME,
            response_bytes_max: RESPONSE_BYTES_MAX,
            keep_alive: None,
        };
        Ok(Session::Calls(Box::new(Calls {
            channel: Channel::connect(&url, &[self.address], &settings, self.deadline())?,
            cluster: UNIDENTIFIED,
            member: 0,
            anonymous_until: Instant::default(),
        })))
    }

    fn deadline(&self) -> Instant {
        now() + PROBE_TIME.max(self.settings.timing().patience_max())
    }

    fn warn(&self, fault: &'static str, details: &str) {
        let mut warned = self.warned.lock().unwrap_or_else(PoisonError::into_inner);
        if warned.insert(fault) {
            tracing::warn!(endpoint = %self.address, "{fault}: {details}");
        }
    }
}

impl Session {
    /// Returns whether a better probe is worth a try: after a delay, or because the other thread has succeeded.
    pub(super) fn has_expired(&self, target: &Target) -> bool {
        matches!(self, Session::Knocks { until, .. } if now() >= *until || target.had_calls.load(Ordering::Relaxed))
    }

    /// Reads an idle connection without waiting. Returns whether the member has ended it, or wants to.
    pub(super) fn is_closing(&mut self) -> bool {
        match self {
            Session::Calls(calls) => calls.channel.cancel().is_err() || !calls.channel.has_room(),
            Session::Knocks { .. } => false,
        }
    }

    /// After an error other than an overload, the session must not be used again.
    pub(super) fn probe(&mut self, target: &Target) -> Result<Response, ClientError> {
        let (time_max, fails_handshakes) = match self {
            Session::Calls(calls) => return calls.probe(target),
            Session::Knocks {
                time_max,
                fails_handshakes,
                ..
            } => (time_max, *fails_handshakes),
        };
        // TCP would wait a second after a lost SYN.
        let due = target.deadline();
        loop {
            let begun = now();
            match knock(target.address, due.min(begun + *time_max)) {
                Err(error) if is_timeout(&error) && now() < due => *time_max *= 2,
                outcome => {
                    *time_max = target
                        .settings
                        .timing()
                        .probe_interval()
                        .max(2 * now().since(begun));
                    return outcome.map(|()| Response {
                        fails_handshakes,
                        ..Response::default()
                    });
                }
            }
        }
    }

    /// Returns the client URLs of all voters that have the scheme of this member, if the member tells them.
    pub(super) fn advertised(&mut self, target: &Target) -> Option<Advertised> {
        let calls = match self {
            Session::Calls(calls) if now() >= calls.anonymous_until => calls,
            _ => return None,
        };
        let list = calls
            .call(&MemberListRequest::default(), target.deadline())
            .ok()?;
        let has_tls = target.has_tls.load(Ordering::Relaxed);
        let mut advertised = Advertised::new();
        for member in list.members.iter().filter(|member| !member.is_learner) {
            let urls = member
                .client_ur_ls
                .iter()
                .filter_map(|url| Url::parse(url).ok());
            advertised.extend(
                urls.filter(|url| url.is_secure() == has_tls)
                    .map(|url| (member.id, url)),
            );
        }
        Some(advertised)
    }
}

impl Calls {
    fn probe(&mut self, target: &Target) -> Result<Response, ClientError> {
        let due = target.deadline();
        if now() >= self.anonymous_until {
            match self.status(due) {
                Err(error @ ClientError::Refused { .. })
                    if !error.is_transient() && !is_overload(&error) =>
                {
                    self.anonymous_until = now() + target.settings.retry_delay;
                    target.warn(
                        "cannot follow changes of membership, or detect a stalled member",
                        &format!(
                            "{error}; list all members in --endpoints, or set a --cert that may call Status"
                        ),
                    );
                }
                outcome => return outcome,
            }
        }
        let (is_learner, lacks_leader) = match self.check_anonymously(due) {
            Ok(()) => (false, false),
            Err(error) if error.is(NOT_FOR_LEARNERS) => (true, false),
            Err(error) if error.is(NO_LEADER) => (false, true),
            Err(error) => return Err(error),
        };
        Ok(Response {
            cluster: self.cluster,
            member: self.member,
            is_learner,
            lacks_leader,
            ..Response::default()
        })
    }

    fn status(&mut self, due: Instant) -> Result<Response, ClientError> {
        let status = self.call(&StatusRequest {}, due)?;
        let header = status.header.ok_or(ClientError::Nonsense)?;
        Ok(Response {
            cluster: header.cluster_id,
            member: header.member_id,
            term: status.raft_term,
            commit_index: status.raft_index,
            applied_index: status.raft_applied_index,
            is_learner: status.is_learner,
            lacks_leader: status.leader == 0,
            fails_handshakes: false,
        })
    }

    /// Opens a stream of the health service. It needs no user, but a learner rejects it, and a member without a leader.
    fn check_anonymously(&mut self, due: Instant) -> Result<(), ClientError> {
        if self.cluster == UNIDENTIFIED {
            let header = identity::read_header(&mut self.channel, true, due)?;
            (self.cluster, self.member) = (header.cluster_id, header.member_id);
        }
        self.channel
            .begin(Method::HealthWatch.path(), &[("hasleader", "true")])?;
        self.channel.send(&HealthCheckRequest::default(), true)?;
        self.channel.receive(due)?.ok_or(ClientError::Closed)?;
        // An open stream would delay the member's shutdown.
        self.channel.cancel()
    }

    fn call<R: Request>(&mut self, request: &R, due: Instant) -> Result<R::Response, ClientError> {
        self.channel.begin(R::PATH, &[LOCAL])?;
        self.channel.send(request, true)?;
        R::Response::decode(self.channel.finish(due)?).map_err(|_| ClientError::Nonsense)
    }
}

pub(super) fn load_tls(files: &ClientFiles) -> Result<Arc<ClientConfig>, ClientError> {
    Ok(files.load(b"h2").map_err(Box::new)?)
}

pub(super) fn is_timeout(error: &ClientError) -> bool {
    match error {
        ClientError::Io(error) => error.kind() == io::ErrorKind::TimedOut,
        error => matches!(error, ClientError::Late),
    }
}

/// Returns whether the member lives, but has no room for the probe.
pub(super) fn is_overload(error: &ClientError) -> bool {
    error.is(TOO_MANY_REQUESTS)
}

/// Returns whether the attempt has reached no process.
pub(super) fn is_absent(error: &ClientError) -> bool {
    use io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut};
    matches!(error, ClientError::Io(error)
        if [ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut].contains(&error.kind()))
}

/// Returns whether the member has ended the connection without a TLS alert.
fn is_hang_up(error: &ClientError) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    match error {
        ClientError::Io(error) => {
            [BrokenPipe, ConnectionReset, UnexpectedEof].contains(&error.kind())
        }
        error => matches!(error, ClientError::Closed),
    }
}
