//! State that the client connections of one core share: identity, limits, the way to the shards, budgets.
//!
//! Built once per core and never crosses threads. Holds no connection: each owns itself and is only
//! counted here. Must never block, and never let one client's use exceed the budgets of all.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use bytes::Bytes;
use kontiki_engine::base::limits::GRPC_OVERHEAD_BYTES;
use kontiki_engine::base::prng::Prng;
use kontiki_engine::base::{CoreId, Instant, ShardId};
use kontiki_engine::keyspace::auth::{Principal, TokenDigest};
use kontiki_engine::shard::LeaderLoss;
use kontiki_engine::shard::event::{ClientRequest, Header, Identity, Refusal};
use kontiki_etcd::api::form::FormLimits;
use kontiki_etcd::api::method::{self, Method};
use kontiki_etcd::api::status::{Code, Status};
use kontiki_replica::driver::router::{Router, Session};
use kontiki_runtime::io::core_clock::Clock;
use kontiki_runtime::io::spread::Spread;
use slab::Slab;

use super::callers::CheckedTokens;
use super::config::EdgeConfig;
use super::large::Turns;
use super::recipes::{LoginTurns, Recipes};
use super::relay::MigrationSource;
use super::watches::Watches;
use crate::budget::{Booking, Budget, Share};
use crate::limits::{EDGE_CONNECTION_HELD_BYTES_MAX, EDGE_STREAMS_MAX};
use crate::observe::counters::EdgeCounters;
use crate::observe::notes::Notes;
use crate::observe::observer::{Observer, Source};
use crate::observe::partial_calls::PartialCalls;

/// The shared part of one core's client connections.
pub struct Edge {
    pub(crate) identity: Identity,
    pub(crate) config: EdgeConfig,
    pub(super) form: FormLimits,
    /// Open streams of one connection.
    pub(crate) streams_max: u32,
    pub(crate) router: Rc<Router>,
    pub(crate) clock: Rc<dyn Clock>,
    pub(crate) budget: Rc<Budget>,
    pub(crate) turns: Turns,
    pub(super) watches: Watches,
    pub(super) recipes: Recipes,
    pub observer: Rc<Observer>,
    pub(crate) spread: Spread,
    /// Users of the v2 API by the digest of their credentials. The shard rejects one whose password has changed since.
    pub(crate) logins: RefCell<BTreeMap<TokenDigest, Principal>>,
    pub(super) login_turns: LoginTurns,
    pub(super) checked_tokens: RefCell<CheckedTokens>,
    pub notes: Notes,
    pub(super) partial_calls: PartialCalls,
    /// Source of ids that clients leave to the server.
    random: RefCell<Prng>,
    stopping: Cell<bool>,
    /// Wakers of the connections, for the stop of the core and the loss of the leader.
    pub(super) connections: RefCell<Slab<Option<Waker>>>,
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
        let budget = Budget::new(
            memory,
            config.held_bytes_max,
            router.core(),
            loads,
            Rc::clone(&clock),
        );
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
            observer: Observer::new(
                config.audit.clone(),
                &config.samples,
                config.request_timeout,
                &router,
                Rc::clone(&clock),
                seed,
            ),
            spread: Spread::default(),
            login_turns: LoginTurns::default(),
            logins: RefCell::default(),
            notes: Notes::new(&budget, &clock, config.slow_request),
            partial_calls: PartialCalls::new(),
            checked_tokens: RefCell::default(),
            turns: Turns::new(),
            config,
            router,
            clock,
            budget,
            random: RefCell::new(Prng::from_seed(seed ^ identity.member.0)),
            stopping: Cell::new(false),
            connections: RefCell::default(),
        })
    }

    /// Submits a request to the shard. Returns false if the queue is full. `source` is called if the request is observed.
    pub(crate) fn submit(
        &self,
        session: &Session,
        shard: ShardId,
        mut request: ClientRequest,
        source: impl FnOnce() -> Source,
    ) -> bool {
        if self.observer.wants_next() {
            self.observer.begin(shard, &mut request, source());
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
    pub(crate) fn public_header(&self, header: Header) -> Header {
        let root = self.config.leaders.root_term();
        let term = match self.config.prefixes.is_empty() {
            // The response may have left its shard before the end of the turn.
            true => root.max(header.term),
            false => root,
        };
        Header { term, ..header }
    }

    /// Returns the cluster that new calls are passed to, until this process has seen the promotion.
    pub(crate) fn migration_source(&self) -> Option<&Arc<MigrationSource>> {
        let source = self.config.migration_source.as_ref();
        source.filter(|source| !source.is_promoted())
    }

    /// Returns whether a new call that requires a leader is rejected.
    pub(crate) fn lacks_leader(&self, shard: ShardId) -> bool {
        let leaders = &self.config.leaders;
        leaders.has_reached(shard, LeaderLoss::RejectsCalls)
    }

    /// Returns whether open streams that require a leader of this shard end.
    pub(crate) fn ends_leaderless_streams(&self, shard: ShardId) -> bool {
        let leaders = &self.config.leaders;
        leaders.has_reached(shard, LeaderLoss::EndsStreams)
    }

    /// Returns the status of a refusal, with the prefixes of the shards that it names.
    pub(crate) fn explain(&self, refusal: Refusal) -> Status {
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
        self.wake_connections();
    }

    pub(super) fn wake_connections(&self) {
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
    pub(crate) fn read(&self, method: Method, message: Bytes) -> Result<method::Call, Status> {
        let context = method::Context {
            limits: &self.form,
            wall: &|| self.clock.wall(),
            random: &|| self.random(),
            stopping: self.is_stopping(),
        };
        method.read(message, &context)
    }

    /// Returns a number that no other call gets, with all likelihood.
    pub(crate) fn random(&self) -> u64 {
        self.random.borrow_mut().next_u64()
    }

    pub(crate) fn is_learner(&self) -> bool {
        self.config.is_learner.load(Ordering::Relaxed)
    }

    /// Bytes of requests and responses that the calls of this core hold now.
    #[must_use]
    pub fn held_bytes(&self) -> u64 {
        let shares = Share::ALL.iter().map(|(share, _)| *share);
        let of_calls = shares.filter(|share| !matches!(share, Share::Connections | Share::Buffers));
        of_calls.map(|share| self.budget.own_bytes(share)).sum()
    }

    /// Returns the bytes that one connection may hold in a share: no more than half of it, if the largest request fits.
    pub(crate) fn connection_bytes_max(&self, share: Share) -> u64 {
        let half = self.budget.bytes_max(share) / 2;
        EDGE_CONNECTION_HELD_BYTES_MAX
            .min(half.max(self.message_size_bytes_max().saturating_mul(3)))
    }

    /// Returns whether large reads wait for memory that stalled clients may hold.
    pub(crate) fn has_waiting_readers(&self) -> bool {
        self.budget.is_contended(Share::Listings)
    }

    /// Returns whether others need the memory of a connection that serves one call at a time.
    pub(crate) fn needs_http1_memory(&self, is_uploading: bool, has_unsent: bool) -> bool {
        is_uploading && self.budget.is_contended(Share::Calls)
            || has_unsent
                && (self.budget.is_contended(Share::Buffers) || self.has_waiting_readers())
    }

    /// Sets a booking if there is room. Otherwise counts a rejected request, and returns false.
    pub(crate) fn try_hold(&self, held: &Booking, bytes: usize) -> bool {
        let fits = held.try_set(bytes);
        if !fits {
            let reason = "HTTP requests and responses exceed their memory budget";
            self.notes.overload(reason);
        }
        fits
    }

    /// Returns the core that is to serve a new connection, if not this one.
    #[must_use]
    pub fn core_for_new_connection(&self) -> Option<CoreId> {
        self.spread_round(self.clock.now());
        // A new connection has no calls, so it can always move.
        self.spread.count_busy(false, || true)
    }

    /// Returns the start of the present round of [`Spread`].
    pub(crate) fn spread_round(&self, now: Instant) -> Instant {
        self.spread
            .round(&self.config.loads, self.router.core(), now)
    }

    /// Returns the counters.
    #[must_use]
    pub fn counters(&self) -> &Arc<EdgeCounters> {
        &self.notes.counters
    }

    /// The largest gRPC message taken from a client, in bytes.
    pub(crate) fn message_size_bytes_max(&self) -> u64 {
        self.config
            .request_size_bytes_max
            .saturating_add(GRPC_OVERHEAD_BYTES)
    }
}
