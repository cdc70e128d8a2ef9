//! State that the client connections of one core share: identity, limits, the way to the shards, budgets.
//!
//! Built once per core and never crosses threads. Holds no connection: each owns itself and is only
//! counted here. Must never block, and never let one client's use exceed the budgets of all.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use kontiki_engine::base::limits::{
    EDGE_CONNECTION_BYTES, EDGE_CONNECTION_HELD_BYTES_MAX, EDGE_CONNECTIONS_DEFAULT,
    EDGE_CORE_HELD_BYTES_DEFAULT, EDGE_HTTP1_BYTES, EDGE_OVERLOAD_LOG_INTERVAL,
    EDGE_SLOW_LOG_INTERVAL, EDGE_STREAMS_DEFAULT, EDGE_STREAMS_MAX, EDGE_TLS_BYTES,
    GRPC_OVERHEAD_BYTES, REQUEST_SIZE_BYTES_DEFAULT, TXN_OPERATIONS_DEFAULT,
};
use kontiki_engine::base::prng::Prng;
use kontiki_engine::base::{CoreId, Instant, ShardId};
use kontiki_engine::shard::Prefixes;
use kontiki_engine::shard::event::{ClientRequest, Header, Identity, Refusal};
use kontiki_etcd::api::form::FormLimits;
use kontiki_etcd::api::method::{self, Method};
use kontiki_etcd::api::status::{Code, Status};
use slab::Slab;

use super::Client;
use super::audit::AuditLog;
use super::backups::Backups;
use super::busy::Samples;
use super::callers::{CheckedTokens, SignedTokens};
use super::counters::{EdgeCounters, Stages, count};
use super::large::Turns;
use super::memory::{Budget, ClientMemory, Held, Share, Urgency};
use super::metrics::Metrics;
use super::observer::{Observer, Source};
use super::recipes::Recipes;
use super::relay::MigrationSource;
use super::spread::{Loads, Spread};
use super::watches::Watches;
use crate::driver::demand::Demand;
use crate::driver::leaders::Leaders;
use crate::driver::router::{Router, Session};

/// Executions above which etcd's metrics call a write or a read slow.
const SLOW_WRITE: Duration = Duration::from_millis(100);
const SLOW_READ: Duration = Duration::from_millis(500);

/// Election timeouts without a leader after which streams end that require one, as in etcd.
const LEADERLESS_TIMEOUTS_MAX: u32 = 3;

/// Time, as the driver of this core has it.
pub trait Clock {
    /// The member's monotonic clock.
    fn now(&self) -> Instant;

    /// Wall time since the Unix epoch. Makes ids unpredictable; never decides an order.
    fn wall(&self) -> Duration;

    /// Completes once `span` has passed. Dropping it cancels the timer.
    fn sleep(&self, span: Duration) -> Pin<Box<dyn Future<Output = ()>>>;
}

/// The clock of the core this runs on.
pub struct CoreClock(pub crate::io::clock::Clock);

impl Clock for CoreClock {
    fn now(&self) -> Instant {
        self.0.now()
    }

    fn wall(&self) -> Duration {
        crate::io::clock::wall()
    }

    fn sleep(&self, span: Duration) -> Pin<Box<dyn Future<Output = ()>>> {
        Box::pin(crate::io::executor::sleep(span))
    }
}

/// Names that HTTP/1.1 requests may carry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Allowed {
    /// All.
    #[default]
    Any,
    /// These, compared exactly.
    These(Vec<String>),
}

impl Allowed {
    /// Whether `name` is among them.
    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        match self {
            Allowed::Any => true,
            Allowed::These(these) => these.iter().any(|this| this == name),
        }
    }
}

/// Settings of the operator.
#[derive(Clone, Debug)]
pub struct EdgeConfig {
    /// `--max-request-bytes`.
    pub request_size_bytes_max: u64,
    /// `--max-txn-ops`.
    pub transaction_operations_max: usize,
    /// The server's own limit for a request: 5 s and two election timeouts.
    pub request_timeout: Duration,
    /// `--max-concurrent-streams`, at most `EDGE_STREAMS_MAX`.
    pub streams_per_connection_max: u32,
    /// Client connections of all cores.
    pub connections_max: usize,
    /// Loads of all cores.
    pub loads: Arc<Loads>,
    /// Memory for the clients of all cores, of which the limits of the shares are parts.
    pub held_bytes_max: u64,
    /// Memory that they hold.
    pub memory: Arc<ClientMemory>,
    /// `--grpc-keepalive-min-time`: clients that ping more often than this are sent away.
    pub keepalive_min_time: Duration,
    /// `--grpc-keepalive-interval`: a silent client is pinged after this.
    pub keepalive_interval: Duration,
    /// `--grpc-keepalive-timeout`: and closed when it does not answer within this.
    pub keepalive_timeout: Duration,
    /// `--warning-unary-request-duration`: a unary call that is answered later than this is logged.
    pub slow_request: Duration,
    /// `--cors`: web pages of these origins may read answers over HTTP/1.1.
    pub origins: Allowed,
    /// `--host-whitelist`: host names that HTTP/1.1 requests may be meant for.
    pub hosts: Allowed,
    /// Whether this member is a learner now. Set by the shard's core.
    pub is_learner: Arc<AtomicBool>,
    /// Open watches of all cores. The shard's core reads changes only while there are some.
    pub demand: Arc<Demand>,
    /// Leaders and term. Set by the cores of the shards.
    pub leaders: Arc<Leaders>,
    /// `--watch-progress-notify-interval`: time after which a watch that wants it gets an empty response.
    pub watch_notify_interval: Duration,
    /// Division of the keys among the shards.
    pub prefixes: Prefixes,
    /// Snapshots and hashes.
    pub backups: Backups,
    /// `--auth-token=jwt`. `None` for simple tokens.
    pub signed_tokens: Option<Arc<SignedTokens>>,
    /// `--bcrypt-cost`, 4 to 31.
    pub bcrypt_cost: u32,
    /// `--enable-grpc-gateway`.
    pub has_gateway: bool,
    /// `--enable-v2`.
    pub has_v2: bool,
    /// `None` with `--console=false`, and without the gateway.
    pub console: Option<Arc<super::Console>>,
    /// Counters of all cores.
    pub metrics: Arc<Metrics>,
    /// `--audit-log`.
    pub audit: Option<Arc<AuditLog>>,
    /// Samples of all cores, for the busy lists.
    pub samples: Arc<Samples>,
    /// `--migrate-from`.
    pub migration_source: Option<Arc<MigrationSource>>,
}

impl Default for EdgeConfig {
    /// etcd's defaults where it has them.
    fn default() -> EdgeConfig {
        EdgeConfig {
            request_size_bytes_max: REQUEST_SIZE_BYTES_DEFAULT,
            transaction_operations_max: usize::try_from(TXN_OPERATIONS_DEFAULT)
                .expect("a small number"),
            request_timeout: Duration::from_secs(7),
            streams_per_connection_max: EDGE_STREAMS_DEFAULT,
            connections_max: EDGE_CONNECTIONS_DEFAULT,
            loads: Arc::default(),
            held_bytes_max: EDGE_CORE_HELD_BYTES_DEFAULT,
            memory: Arc::default(),
            keepalive_min_time: Duration::from_secs(5),
            keepalive_interval: Duration::from_secs(2 * 60 * 60),
            keepalive_timeout: Duration::from_secs(20),
            slow_request: Duration::from_millis(300),
            origins: Allowed::Any,
            hosts: Allowed::Any,
            is_learner: Arc::default(),
            demand: Arc::default(),
            leaders: Arc::default(),
            watch_notify_interval: Duration::from_secs(10 * 60),
            backups: Backups::default(),
            prefixes: Prefixes::default(),
            signed_tokens: None,
            bcrypt_cost: 10,
            has_gateway: true,
            has_v2: false,
            console: None,
            metrics: Arc::default(),
            audit: None,
            samples: Arc::default(),
            migration_source: None,
        }
    }
}

/// The shared part of one core's client connections.
pub struct Edge {
    pub(super) identity: Identity,
    pub(super) config: EdgeConfig,
    pub(super) form: FormLimits,
    /// Open streams of one connection.
    pub(super) streams_max: u32,
    pub(super) router: Rc<Router>,
    pub(super) clock: Rc<dyn Clock>,
    pub(super) budget: Rc<Budget>,
    pub(super) turns: Turns,
    pub(super) watches: Watches,
    pub(super) recipes: Recipes,
    pub(super) observer: Rc<Observer>,
    pub(super) spread: Spread,
    pub(super) v2: super::v2::Shared,
    pub(super) checked_tokens: RefCell<CheckedTokens>,
    counters: Arc<EdgeCounters>,
    slow: RareLog,
    failed_logins: RareLog,
    rejections: RareLog,
    expulsions: RareLog,
    overloads: RareLog,
    stream_limits: RareLog,
    source_failures: RareLog,
    /// Source of ids that clients leave to the server.
    random: RefCell<Prng>,
    stopping: Cell<bool>,
    /// Wakers of the connections, for the stop of the core.
    connections: RefCell<Slab<Option<Waker>>>,
}

impl Edge {
    /// Builds the shared part for one core.
    #[must_use]
    pub fn new(
        identity: Identity,
        config: EdgeConfig,
        router: Rc<Router>,
        clock: Rc<dyn Clock>,
    ) -> Rc<Edge> {
        let seed = clock.wall().as_nanos() as u64;
        let (memory, loads) = (Arc::clone(&config.memory), Arc::clone(&config.loads));
        let budget = Budget::new(memory, config.held_bytes_max, router.core(), loads);
        Rc::new(Edge {
            identity,
            form: FormLimits {
                request_size_bytes_max: config.request_size_bytes_max,
                transaction_operations_max: config.transaction_operations_max,
                member: identity.member,
            },
            watches: Watches::new(
                &router,
                &budget,
                Arc::clone(&config.demand),
                config.prefixes.shard_count(),
                seed,
            ),
            streams_max: config.streams_per_connection_max.clamp(1, EDGE_STREAMS_MAX),
            recipes: Recipes::default(),
            observer: Observer::new(&config, &router, Rc::clone(&clock), seed),
            spread: Spread::default(),
            v2: super::v2::Shared::default(),
            checked_tokens: RefCell::default(),
            rejections: RareLog::new(EDGE_SLOW_LOG_INTERVAL),
            expulsions: RareLog::new(EDGE_SLOW_LOG_INTERVAL),
            failed_logins: RareLog::new(EDGE_SLOW_LOG_INTERVAL),
            turns: Turns::new(&budget, config.loads.core_count()),
            config,
            router,
            clock,
            budget,
            counters: Arc::default(),
            slow: RareLog::new(EDGE_SLOW_LOG_INTERVAL),
            overloads: RareLog::new(EDGE_OVERLOAD_LOG_INTERVAL),
            stream_limits: RareLog::new(EDGE_OVERLOAD_LOG_INTERVAL),
            source_failures: RareLog::new(EDGE_SLOW_LOG_INTERVAL),
            random: RefCell::new(Prng::from_seed(seed ^ identity.member.0)),
            stopping: Cell::new(false),
            connections: RefCell::default(),
        })
    }

    /// Submits a request to the shard. Returns false if the queue is full. `source` is called if the request is observed.
    pub(super) fn submit(
        &self,
        session: &Session,
        shard: ShardId,
        mut request: ClientRequest,
        source: impl FnOnce() -> Source,
    ) -> bool {
        if self.observer.wants_next() {
            self.observer.begin(self, shard, &mut request, source());
        }
        let ticket = request.ticket;
        let submitted = match self.watches.delays(&request.request) && !self.is_stopping() {
            true => session.submit_delayed(shard, request),
            false => session.submit(shard, request),
        };
        submitted.map_err(|_| self.observer.cancel(ticket)).is_ok()
    }

    /// Returns a shard's header as clients get it: with the present term of the root shard.
    ///
    /// Clients such as Patroni take a member for stale if the term is lower than in any earlier response. The terms of two
    /// shards are unrelated.
    pub(super) fn public_header(&self, header: Header) -> Header {
        let root = self.config.leaders.root_term();
        let term = match self.config.prefixes.is_empty() {
            // The response may have left its shard before the end of the turn.
            true => root.max(header.term),
            false => root,
        };
        Header { term, ..header }
    }

    /// Returns the cluster that new calls are passed to, until this process has seen the promotion.
    pub(super) fn migration_source(&self) -> Option<&Arc<MigrationSource>> {
        let source = self.config.migration_source.as_ref();
        source.filter(|source| !source.is_promoted())
    }

    /// Returns whether a new call that requires a leader is rejected.
    ///
    /// A follower notices at once that its leader has exited, where one of etcd names it for another election timeout. The
    /// clients of that leader arrive in this time, and Kubernetes reads all keys again if its watch is rejected.
    pub(super) fn lacks_leader(&self, shard: ShardId, now: Instant) -> bool {
        self.config.leaders.has_lacked_leader(shard, 1, now)
    }

    /// Returns whether open streams that require a leader of this shard end.
    pub(super) fn ends_leaderless_streams(&self, shard: ShardId, now: Instant) -> bool {
        self.config
            .leaders
            .has_lacked_leader(shard, LEADERLESS_TIMEOUTS_MAX, now)
    }

    /// Returns the status of a refusal, with the prefixes of the shards that it names.
    pub(super) fn explain(&self, refusal: Refusal) -> Status {
        let Refusal::SpansShards(one, other) = refusal else {
            return refusal.into();
        };
        let name = |shard| match self.config.prefixes.text(shard) {
            "" => "shard 0 (no prefix)".to_owned(),
            prefix => format!("shard {shard} ({prefix})"),
        };
        Status::new(
            Code::FailedPrecondition,
            format!(
                "kontiki: the keys of a request must lie in a single shard, and these lie in {} and {}",
                name(one),
                name(other)
            ),
        )
    }

    /// Begins the shutdown: every connection finishes its calls, for a limited time, takes no new
    /// streams and closes. New connections are closed at once.
    pub fn stop(&self) {
        self.stopping.set(true);
        self.router.release_delayed();
        for waker in self.connections.borrow_mut().iter_mut() {
            if let Some(waker) = waker.1.take() {
                waker.wake();
            }
        }
    }

    /// Whether [`Edge::stop`] has been called.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.stopping.get()
    }

    /// Decodes and checks a message of a call.
    pub(super) fn read(&self, method: Method, message: Bytes) -> Result<method::Call, Status> {
        let context = method::Context {
            limits: &self.form,
            wall: &|| self.clock.wall(),
            random: &|| self.random(),
            stopping: self.is_stopping(),
        };
        method.read(message, &context)
    }

    /// Returns a number that no other call gets, with all likelihood.
    pub(super) fn random(&self) -> u64 {
        self.random.borrow_mut().next_u64()
    }

    pub(super) fn is_learner(&self) -> bool {
        self.config.is_learner.load(Ordering::Relaxed)
    }

    /// Connections that are open.
    #[must_use]
    pub fn connection_count(&self) -> usize {
        self.counters.connections.get() as usize
    }

    /// Bytes of requests and responses that the calls of this core hold now.
    #[must_use]
    pub fn held_bytes(&self) -> u64 {
        let shares = Share::ALL.iter().map(|(share, _)| *share);
        let of_calls = shares.filter(|share| !matches!(share, Share::Connections | Share::Buffers));
        of_calls.map(|share| self.budget.own_bytes(share)).sum()
    }

    /// Returns the bytes that one connection may hold in a share: no more than half of it, if the largest request fits.
    pub(super) fn connection_bytes_max(&self, share: Share) -> u64 {
        let half = self.budget.bytes_max(share) / 2;
        EDGE_CONNECTION_HELD_BYTES_MAX
            .min(half.max(self.message_size_bytes_max().saturating_mul(3)))
    }

    /// Returns whether large reads wait for memory that stalled clients may hold.
    pub(super) fn has_waiting_readers(&self) -> bool {
        self.turns.pages.is_contended() || self.v2.listings.is_contended()
    }

    /// Sets a booking if there is room. Otherwise counts a rejected request, and returns false.
    pub(super) fn try_hold(&self, held: &Held, bytes: usize) -> bool {
        let fits = held.try_set(bytes);
        if !fits {
            let reason = "HTTP requests and responses exceed their memory budget";
            self.note_overload(reason, self.clock.now());
        }
        fits
    }

    /// Counts a call that was refused for want of room, and logs the reason now and then.
    #[cold]
    pub(super) fn note_overload(&self, reason: &'static str, now: Instant) {
        count(&self.counters.overloaded);
        if let Some(unlogged) = self.overloads.may_log(now) {
            tracing::warn!(
                reason,
                unlogged,
                held_bytes = self.budget.total_bytes(),
                held_bytes_max = self.budget.held_bytes_max,
                "rejected a client request: too many requests. Find the client that reads slowly or sends too much, \
                 or raise --memory-budget-bytes"
            );
        }
    }

    /// Returns the number of further connections that the member takes.
    #[must_use]
    pub fn connections_free(&self) -> usize {
        let open = self.config.loads.connections.load(Ordering::Relaxed);
        self.config.connections_max.saturating_sub(open)
    }

    /// Returns the core that is to serve a new connection, if not this one.
    #[must_use]
    pub fn core_for_new_connection(&self) -> Option<CoreId> {
        self.spread_round(self.clock.now());
        // A new connection has no calls, so it can always move.
        self.spread.count_busy(|| true)
    }

    /// Returns the start of the present round of [`Spread`].
    pub(super) fn spread_round(&self, now: Instant) -> Instant {
        self.spread
            .round(&self.config.loads, self.router.core(), now)
    }

    /// Counts a connection that ended before its first request, and logs the reason at a limited rate.
    pub fn note_rejected(&self, address: Option<SocketAddr>, error: &str) {
        count(&self.counters.refused);
        if let Some(unlogged) = self.rejections.may_log(self.clock.now()) {
            let remote_addr = address.map(tracing::field::display);
            tracing::warn!(
                remote_addr,
                error,
                unlogged,
                "rejected connection on client endpoint"
            );
        }
    }

    /// Counts a connection that the server has closed because of its client, and logs the reason at a limited rate.
    #[cold]
    pub(super) fn note_expelled(&self, address: Option<SocketAddr>, reason: &str) {
        count(&self.counters.expelled);
        if let Some(unlogged) = self.expulsions.may_log(self.clock.now()) {
            let remote_addr = address.map(tracing::field::display);
            tracing::warn!(remote_addr, reason, unlogged, "closed a client connection");
        }
    }

    /// Logs that a connection has reached its limit of streams, at a limited rate. Its client gets no error.
    #[cold]
    pub(super) fn note_stream_limit(&self, address: Option<SocketAddr>, streams_max: usize) {
        if let Some(unlogged) = self.stream_limits.may_log(self.clock.now()) {
            let remote_addr = address.map(tracing::field::display);
            tracing::warn!(
                remote_addr,
                streams_max,
                unlogged,
                "a client connection has reached --max-concurrent-streams: its further calls wait until a stream \
                 ends; put several watches on one stream, or use more connections"
            );
        }
    }

    /// Logs that a connection to the source of a migration has failed, at a limited rate.
    pub(super) fn note_source_failure(&self, url: &str, error: &std::io::Error) {
        if let Some(unlogged) = self.source_failures.may_log(self.clock.now()) {
            tracing::warn!(
                url,
                %error,
                unlogged,
                "a connection to the migration's source failed; check the source, --migrate-from and its certificates"
            );
        }
    }

    /// Logs a login with a wrong user or password, at a limited rate.
    pub(super) fn note_failed_login(&self, user: &str) {
        count(&self.counters.failed_logins);
        if let Some(unlogged) = self.failed_logins.may_log(self.clock.now()) {
            tracing::warn!(
                user = format!("{user:.64}"),
                unlogged,
                "invalid authentication was requested"
            );
        }
    }

    /// Returns the counters.
    #[must_use]
    pub fn counters(&self) -> &Arc<EdgeCounters> {
        &self.counters
    }

    /// Counts the times of a unary call. Logs slow calls at a limited rate, and all at the level debug.
    pub(super) fn note_stages(
        &self,
        method: Method,
        is_ok: bool,
        stages: Stages,
        remote: Option<SocketAddr>,
    ) {
        let Stages {
            receiving,
            queued,
            executing,
        } = stages;
        let counters = &self.counters;
        for (durations, took) in counters.stages.iter().zip(stages.all()) {
            durations.observe(took);
        }
        counters.of(method).executions[usize::from(is_ok)].observe(executing);
        if method.may_write() && executing > SLOW_WRITE {
            count(&counters.slow_writes);
        } else if method == Method::Range && executing > SLOW_READ {
            count(&counters.slow_reads);
        }
        let (method, remote) = (method.path(), remote.map(tracing::field::display));
        let (took, expected_duration) = (queued + executing, self.config.slow_request);
        if took > expected_duration {
            count(&counters.slow);
            if let Some(unlogged) = self.slow.may_log(self.clock.now()) {
                return tracing::warn!(
                    method,
                    remote,
                    is_ok,
                    ?took,
                    ?receiving,
                    ?queued,
                    ?executing,
                    ?expected_duration,
                    unlogged,
                    "request stats: unary request took too long"
                );
            }
        }
        tracing::debug!(
            method,
            remote,
            is_ok,
            ?took,
            ?receiving,
            ?queued,
            ?executing,
            "request stats"
        );
    }

    /// The largest gRPC message taken from a client, in bytes.
    pub(super) fn message_size_bytes_max(&self) -> u64 {
        self.config
            .request_size_bytes_max
            .saturating_add(GRPC_OVERHEAD_BYTES)
    }

    /// Counts a new connection, unless there are too many or the core stops.
    pub(super) fn admit(self: &Rc<Self>, client: &Client) -> Option<Admission> {
        let admission = self.reserve(client.address)?;
        admission.count_memory(client);
        count(&self.counters.accepted);
        Some(admission)
    }

    /// Takes a place among the connections, unless there are too many or the core stops.
    pub(super) fn reserve(self: &Rc<Self>, address: Option<SocketAddr>) -> Option<Admission> {
        if self.is_stopping() {
            count(&self.counters.refused);
            return None;
        }
        if self.connections_free() == 0 {
            let error = format!(
                "the limit of {} client connections is reached; it depends on the limit of file descriptors: raise \
                 LimitNOFILE or ulimit -n, or find the client that leaks connections",
                self.config.connections_max
            );
            self.note_rejected(address, &error);
            return None;
        }
        if !self.budget.admits(
            Share::Connections,
            EDGE_CONNECTION_BYTES as u64,
            Urgency::Low,
        ) {
            let error = "client connections exceed their memory budget: raise --memory-budget-bytes, or find the \
                         client that leaks connections";
            self.note_rejected(address, error);
            return None;
        }
        Some(self.admit_moved(&Client::default()))
    }

    /// Counts a connection that another core had admitted.
    pub(super) fn admit_moved(self: &Rc<Self>, client: &Client) -> Admission {
        count(&self.counters.connections);
        let all = &self.config.loads.connections;
        all.fetch_add(1, Ordering::Relaxed);
        let admission = Admission {
            edge: Rc::clone(self),
            slot: self.connections.borrow_mut().insert(None),
            held: self.budget.hold(Share::Connections),
        };
        admission.count_memory(client);
        admission
    }
}

/// Log lines about one kind of event, at a limited rate.
struct RareLog {
    interval: Duration,
    /// Time of the last line.
    last: Cell<Option<Instant>>,
    /// Events since then, which have no line.
    unlogged: Cell<u64>,
}

impl RareLog {
    fn new(interval: Duration) -> RareLog {
        RareLog {
            interval,
            last: Cell::new(None),
            unlogged: Cell::new(0),
        }
    }

    /// Returns the number of events without a line if this one gets a line.
    fn may_log(&self, now: Instant) -> Option<u64> {
        if self
            .last
            .get()
            .is_some_and(|last| now.since(last) < self.interval)
        {
            self.unlogged.set(self.unlogged.get() + 1);
            return None;
        }
        self.last.set(Some(now));
        Some(self.unlogged.take())
    }
}

/// The place of one connection among those of its core; given back on drop.
pub(super) struct Admission {
    edge: Rc<Edge>,
    slot: usize,
    held: Held,
}

impl Admission {
    /// Counts the buffers that the HTTP/1.1 library keeps.
    pub(super) fn count_http1(&self) {
        self.held.add(EDGE_HTTP1_BYTES);
    }

    fn count_memory(&self, client: &Client) {
        let tls_bytes = if client.has_tls { EDGE_TLS_BYTES } else { 0 };
        self.held.set(EDGE_CONNECTION_BYTES + tls_bytes);
    }

    /// Whether the core is stopping; if not, `waker` is woken when it does.
    pub(super) fn is_stopping(&self, waker: &Waker) -> bool {
        if self.edge.is_stopping() {
            return true;
        }
        let mut connections = self.edge.connections.borrow_mut();
        match &mut connections[self.slot] {
            Some(present) if present.will_wake(waker) => {}
            entry => *entry = Some(waker.clone()),
        }
        false
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        self.edge.connections.borrow_mut().remove(self.slot);
        let open = &self.edge.counters.connections;
        open.set(open.get() - 1);
        let all = &self.edge.config.loads.connections;
        all.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: one line in an interval, with the number of events that had none.
    #[test]
    fn rare_lines() {
        let interval = Duration::from_secs(60);
        let log = RareLog::new(interval);
        let start = Instant(7);
        assert_eq!(log.may_log(start), Some(0));
        assert_eq!(log.may_log(start), None);
        assert_eq!(
            log.may_log(start + (interval - Duration::from_nanos(1))),
            None
        );
        assert_eq!(log.may_log(start + interval), Some(2));
        assert_eq!(log.may_log(start + 2 * interval), Some(0));
    }
}
