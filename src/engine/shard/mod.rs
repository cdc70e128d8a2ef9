//! One replica of one shard: raft, log and keyspace as one deterministic machine. Events and the time
//! go in, effects come out; the same inputs give the same bytes.
//!
//! It runs on the core that owns the shard and shares nothing. It must never do I/O, read a clock, or
//! work longer than a slice before it gives the core back: what is left it says by [`Shard::has_work`].
//!
//! ```text
//! Requests -> evaluate at the head -> one entry: raft position, log, apply -> waiter for its index
//!                                                   |
//! CommitDurable -> raft counts -> Committed(index) -+-> keyspace and waiters follow -> Answers
//! ```

mod group;
mod memory;
mod requests;
mod sharding;
mod state;
mod storage;

pub mod activity;
pub mod event;
pub mod feed;
pub mod figures;
pub mod held;
pub mod peer_queue;
pub mod renewal_stream;
mod request;
pub mod restart;
mod upkeep;
mod view;
pub mod watch;
pub mod workers;

use std::time::Duration;

use self::activity::Activity;
use self::event::{
    AuthResponse, Caller, ClientRequest, Effects, EndReason, Event, Header, Identity, KnownMembers,
    LeaseRequest, LocalRequest, Member, Notice, Refusal, Request, Response, WriteRequest,
};
use self::group::Group;
use self::group::consensus::has_others;
use self::group::delays::Delays;
pub use self::group::leaderless::LeaderLoss;
use self::memory::Memory;
pub use self::memory::heap::{HeapEffects, HeapUsage};
pub use self::memory::thresholds::Thresholds;
use self::requests::Requests;
pub use self::requests::bulk_writes::BulkLimits;
pub use self::requests::deadlines::request_time_max;
use self::requests::members::MembershipRules;
use self::requests::origin::{Origin, Outgoing};
use self::requests::pending::{Awaits, RequestKey};
pub use self::requests::{members, size};
use self::sharding::Sharding;
pub use self::sharding::prefixes::{PrefixError, Prefixes};
use self::state::State;
pub use self::state::auto_compaction::AutoCompaction;
use self::state::auto_compaction::AutoCompactor;
use self::state::cluster::ClusterChange;
use self::state::entry::{ClusterEffect, EntryBody};
pub use self::state::first::{FirstCheckpoint, FirstState};
use self::state::leases::LeaseTimers;
use self::state::replay::Replayed;
pub use self::state::write_wait::WriteWait;
pub use self::state::{cluster, replay, salvage};
use self::storage::Storage;
pub use self::storage::checkpoints;
use self::storage::checkpoints::CheckpointLimits;
use crate::base::limits::RESPONSE_ESTIMATE_KEYS_MAX;
use crate::base::planted::{Defect, Planted};
use crate::base::{FeatureLevel, Incarnation, Index, Instant, MemberId, ShardId, Term};
use crate::keyspace::auth::{self, AuthError};
use crate::keyspace::steps::Steps;
use crate::raft::{self, Output, Raft, Windows};
use crate::wal::Appender;

/// Settings of a shard, beside its log.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Number of the shard.
    pub shard: ShardId,
    /// Prefixes of all shards of the cluster.
    pub prefixes: Prefixes,
    /// Cluster and member.
    pub identity: Identity,
    /// Introduction of this member: name, peer and client URLs.
    pub member: Member,
    /// The cluster version this member supports.
    pub version: (u32, u32),
    /// Highest feature level that this build knows: [`FeatureLevel::NEWEST`], unless a test plays another build.
    pub level: FeatureLevel,
    /// Highest feature level that the identity of the data directory allows.
    pub stored_level: FeatureLevel,
    /// `--quota-backend-bytes` in force; `None` is no quota.
    pub quota_bytes: Option<u64>,
    /// Memory the process may use, in bytes; above it writes that grow the keyspace are refused.
    pub memory_budget_bytes: u64,
    /// See [`Keyspace::limit_plain`](crate::keyspace::Keyspace::limit_plain). For the simulator: a server packs by its budget alone.
    pub plain_bytes_max: u64,
    /// `--max-write-keys`.
    pub write_keys_max: usize,
    /// This member's data directory.
    pub incarnation: Incarnation,
    /// See [`HistoryId::restored_from`](crate::base::HistoryId::restored_from).
    pub restored_from: u64,
    /// `--bootstrap-with-majority`. First members that were restored from a snapshot need no flag for it.
    pub bootstraps_with_majority: bool,
    /// Stored file about known members.
    pub known: KnownMembers,
    /// The members that form a new cluster, this one among them: what every first member is started with.
    /// None for a member that joins an existing cluster: its log begins empty, and everything comes from the
    /// leader. Only an empty log looks at them.
    pub initial_members: Vec<Member>,
    /// The members that a member which joins connects to while its log is empty.
    pub contacts: Vec<Member>,
    /// Checks before a change of the membership.
    pub membership: MembershipRules,
    /// `--election-timeout`.
    pub election_timeout: Duration,
    /// `--heartbeat-interval`.
    pub heartbeat_interval: Duration,
    /// `--adaptive-timeouts`.
    pub adapts_timeouts: bool,
    /// Shortest time after which the kernel resends a lost segment to a peer.
    pub retransmission_ms: u64,
    /// `--leader-priority`.
    pub leader_priority: u32,
    /// `--pre-vote`.
    pub pre_vote: bool,
    /// Limits on messages in flight to one follower.
    pub windows: Windows,
    /// Bytes of the newest entries that are kept in memory for followers.
    pub recent_bytes_max: usize,
    /// History that automatic compaction keeps. None: all of it.
    pub auto_compaction: Option<AutoCompaction>,
    /// Conditions for taking a checkpoint.
    pub checkpoints: CheckpointLimits,
    /// Time between two checkpoints of a long lease. `None` without the gate `LeaseCheckpoint`.
    pub lease_checkpoint_interval: Option<Duration>,
    /// Time after its last use at which a simple token ends.
    pub token_ttl: Duration,
    /// `--client-cert-optional`: while authentication is off, callers that [need a login](Caller::needs_login) have no rights.
    pub has_optional_certificates: bool,
    /// Decides every random choice.
    pub seed: u64,
    /// Planted defects; none in a build that serves.
    pub planted: Planted,
}

impl Settings {
    /// Returns the limit of the recent entries, which only peers need.
    fn recent_bytes(&self, has_peers: bool) -> usize {
        usize::from(has_peers) * self.recent_bytes_max
    }

    /// Returns whether this first member and a bare majority of the others may found the cluster.
    fn is_majority_enough(&self) -> bool {
        let is_restored =
            self.restored_from != 0 && !self.planted.has(Defect::RestoredMajorityWaits);
        let is_asked =
            self.bootstraps_with_majority || self.planted.has(Defect::MajorityFoundsUnasked);
        !self.initial_members.is_empty() && (is_restored || is_asked)
    }
}

/// One replica of one shard.
pub struct Shard {
    settings: Settings,
    raft: Raft,
    /// Outputs of consensus that are not carried out yet.
    outputs: Vec<Output>,
    state: State,
    storage: Storage,
    memory: Memory,
    requests: Requests,
    leases: LeaseTimers,
    compactor: AutoCompactor,
    group: Group,
    sharding: Sharding,
    delays: Delays,
    /// Reports for the operator, of this event.
    notices: Vec<Notice>,
    /// Reason why this member must not go on.
    end: Option<EndReason>,
    stopping: bool,
    /// Whether the driver has workers for jobs.
    offloads: bool,
    counts: figures::Counts,
    activity: Activity,
}

impl Shard {
    /// A member's replica, from its replayed log. The empty log of a first member is bootstrapped: the first
    /// entry, of term 1, is the membership that every first member computes alike, as in etcd. That of
    /// a member that joins stays empty until its leader speaks.
    #[must_use]
    pub fn new(settings: Settings, log: Appender, replayed: Replayed) -> Shard {
        let Replayed {
            mut state,
            mut terms,
            hard_state,
            checkpoint,
        } = replayed;
        let durable = log.durable_index();
        let mut log = log;
        log.plant(settings.planted);
        state.keyspace.plant(settings.planted);
        if !settings.prefixes.is_empty() {
            state.keyspace.share_leases();
        }
        let mut hard_state = hard_state;
        // A log that was lost as a whole comes back from the leader, from its first entry on.
        let founds = !settings.initial_members.is_empty() && settings.known.rebuild.is_none();
        if terms.last_index() == Index(0) && founds {
            let index = Index(1);
            let mut members = settings.initial_members.clone();
            members.sort_by_key(|member| member.id);
            let changes: Vec<ClusterChange> = members
                .into_iter()
                .map(|member| {
                    ClusterChange::MemberAdded(Member {
                        name: String::new(),
                        client_urls: Vec::new(),
                        ..member
                    })
                })
                .collect();
            let body = EntryBody::Cluster(changes.iter().map(ClusterEffect::from).collect());
            let staged = log
                .stage_entry(Term(1), index, &body)
                .expect("an empty log has room for the first members");
            terms.append(Term(1), staged.size_bytes as u64);
            state.append_changes(index, changes);
            // Every first member computes the same: there is nothing to agree on.
            hard_state.term = Term(1);
            hard_state.commit = index;
        }
        let id = settings.identity.member;
        if settings.known.rebuild.is_none() {
            let alone = state
                .cluster
                .committed_alone(id, hard_state.commit, durable);
            hard_state.commit = hard_state.commit.max(alone);
        }
        let memberships = state.cluster.memberships();
        state.commit(hard_state.commit);
        // The age of the tokens in the log is unknown.
        state.cluster.tokens.clear();
        // Removed members may still be in the file, if it was not written since.
        let mut known = settings.known.clone();
        known
            .incarnations
            .retain(|&member, _| !state.cluster.is_removed(member));
        let config = raft::Config {
            id,
            incarnation: settings.incarnation,
            confirmed: known.confirmed,
            incarnations: known.incarnations.clone(),
            memberships,
            rebuild: known.rebuild,
            vote_floor: known.vote_floor,
            election_timeout: settings.election_timeout,
            heartbeat_interval: settings.heartbeat_interval,
            windows: settings.windows,
            pre_vote: settings.pre_vote,
            check_quorum: true,
            seed: settings.seed,
        };
        let end = state.cluster.is_removed(id).then_some(EndReason::Removed);
        let mut raft = Raft::new(config, hard_state, terms, durable);
        raft.plant(settings.planted);
        if settings.is_majority_enough() {
            raft.count_own_confirmation();
        }
        log.set_hard_state(raft.hard_state());
        let has_peers = has_others(id, raft.membership().members());
        log.keep_recent(settings.recent_bytes(has_peers));
        let mut storage =
            Storage::new(log, settings.checkpoints, checkpoint, settings.stored_level);
        // The identity file may have come from a backup.
        storage.level.require(state.cluster.feature_level_at_head());
        Shard {
            raft,
            outputs: Vec::new(),
            state,
            storage,
            memory: Memory::default(),
            requests: Requests::new(settings.seed),
            leases: LeaseTimers::default(),
            compactor: AutoCompactor::default(),
            sharding: Sharding::default(),
            delays: Delays::default(),
            group: Group::new(has_peers, &settings.known, known),
            settings,
            notices: Vec::new(),
            end,
            stopping: false,
            offloads: false,
            counts: figures::Counts::default(),
            activity: Activity::default(),
        }
    }

    /// Reports the work in progress to `activity` from now on.
    pub fn report_to(&mut self, activity: Activity) {
        self.activity = activity;
    }

    /// Takes one event and says what must be done. The same upkeep follows every event. `steps` is what
    /// is left of the turn, for all of its events together.
    pub fn handle(
        &mut self,
        event: Event<'_>,
        now: Instant,
        steps: &mut Steps,
        effects: &mut Effects,
    ) {
        if !self.is_fenced() {
            // The replay may have failed.
            self.check_rebuilds(now, effects);
        }
        if let Some(fence) = &mut self.group.fence {
            return group::fence::handle(fence, event, now, effects);
        }
        self.leases.advance(now);
        self.requests.pending.now = now;
        match event {
            Event::Requests(batch) => {
                let mut visits = RESPONSE_ESTIMATE_KEYS_MAX;
                for request in batch.drain(..) {
                    if self.concerns_all_shards(&request) {
                        self.spread(request);
                    } else {
                        self.take_in_turn(request, &mut visits, &mut effects.answers, now);
                    }
                }
                self.take_bulk_writes(false, now);
            }
            Event::Answered(answer) => self.shard_answered(answer),
            Event::CommitDurable(commit) => {
                self.storage.sync.measure(now);
                let durable = self.storage.commit_durable(commit);
                if durable.hard_state {
                    self.raft
                        .hard_state_durable(self.raft.hard_state(), &mut self.outputs);
                }
                self.raft.log_durable(durable.index, &mut self.outputs);
                // What the log begins anew with is in its first commit.
                let kept = self.settings.planted.has(Defect::LossTakenForTheCut);
                if !kept && std::mem::take(&mut self.group.known.just_cut) {
                    self.group.store_known_members = true;
                }
            }
            Event::SegmentOpened(opening) => self.storage.segment_opened(opening),
            Event::SegmentPrepared(prepared) => self.storage.segment_prepared(prepared),
            Event::SegmentRefused => self.segment_refused(),
            Event::Peer {
                from,
                incarnation,
                level,
                message,
            } => {
                self.note_level(from, incarnation, level);
                self.take_peer_message(from, incarnation, message, now);
            }
            // Only the election timeout judges the silence of a leader.
            Event::PeerSilent(peer) if self.raft.leader() == Some(peer) => {
                self.forget_connection(peer)
            }
            Event::PeerDisconnected(peer) | Event::PeerSilent(peer) => {
                self.forget_connection(peer);
                self.raft.peer_disconnected(peer, now, &mut self.outputs);
                if self.raft.leader() == Some(peer) {
                    self.requests.forwards.leader_lost();
                }
            }
            Event::PeerStalled(peer) => self.raft.peer_stalled(peer, now),
            Event::KnownMembersStored(stored) => self.known_members_stored(&stored),
            Event::LevelStored(level) => self.level_stored(level),
            Event::LogRead { read, bytes } => self.log_read(&read, &bytes),
            Event::Tick { memory_used_bytes } => self.tick(memory_used_bytes, now, effects),
            Event::LogIdle => {
                if self.storage.log.needs_seal() {
                    self.storage.log.stage_seal();
                }
            }
            Event::LogDamaged => self.damage_found(),
            Event::SegmentLost => self.replace_sealed_segments(),
            Event::CheckpointDamaged(index) => self.checkpoint_damaged(index),
            Event::CheckpointBlock => self.storage.checkpoints.block_written(),
            Event::CheckpointDurable(id) => self.storage.checkpoints.durable(id),
            Event::CheckpointRead { read, bytes } => self.checkpoint_read(&read, &bytes),
            Event::CheckpointFailed => {
                self.storage.checkpoints.failed(now);
                self.refuse_backups();
            }
            Event::CheckpointRoom(has_room) => {
                self.storage.space.lacks_checkpoint = !has_room;
            }
            Event::JobDone(result) => self.job_done(result, steps),
            Event::Continue => self.take_bulk_writes(false, now),
            Event::HandOver => {
                self.group.preference.is_leaving = true;
                // Refused unless it leads, a successor exists and no hand-over is under way.
                let _handing_over = self.raft.transfer_leader(None, now);
            }
            Event::Stop => {
                self.take_bulk_writes(true, now);
                self.stopping = true;
            }
        }
        self.upkeep(now, steps, effects);
    }

    /// Ends a turn, which is any number of events: sends the held messages that are due. Returns the time by which the
    /// driver must run another turn, with or without an event.
    pub fn end_turn(&mut self, now: Instant, effects: &mut Effects) -> Option<Instant> {
        if self.is_fenced() {
            return None;
        }
        self.requests.announcement.end_turn();
        self.release_recent();
        let held = self
            .group
            .release_held(&self.raft, now, &mut effects.messages);
        held.into_iter().chain(self.requests.rounds.due).min()
    }

    #[cold]
    fn tick(&mut self, memory_used_bytes: u64, now: Instant, effects: &mut Effects) {
        self.memory_measured(memory_used_bytes, now);
        self.plan_packing();
        self.plan_offloading();
        self.state.keyspace.measure_quota_rates(now);
        self.storage.checkpoints.tick(now);
        self.requests.forwards.tick();
        self.delays.tick(&self.raft, now);
        self.raft.tick(now, &mut self.outputs);
        self.chase_overdue_forwards(now);
        self.tick_renewals(now);
        self.tick_reads();
        self.tick_pace(now);
        self.watch_sync(now);
        self.watch_disk_space(now);
        self.hand_over_for_deleted_files(now);
        self.tick_budgets(now);
        self.tick_membership();
        self.adapt_timeouts(now);
        self.tick_priority(now);
        self.group.leaderless.tick(&self.raft, now);
        self.state.cluster.tokens.tick(now, self.settings.token_ttl);
        if let Some(kept) = self.settings.auto_compaction {
            let revision = self.state.keyspace.committed_revision();
            let leads = self.raft.role() == raft::Role::Leader;
            self.compactor.tick(kept, now, revision, leads);
        }
        self.tick_sharding(now);
        self.tick_v2(now);
        self.expire(now);
        self.requests.bulk.expire(&mut effects.answers, now);
    }

    fn take_from_client(&mut self, asked: ClientRequest) {
        self.identify(
            Origin::Client(asked.ticket),
            asked.deadline,
            asked.caller,
            asked.request,
        );
    }

    /// Takes a request of a client, here or at another member: answers it at once, or adds it to the pending ones.
    fn take(&mut self, origin: Origin, deadline: Instant, caller: Caller, request: Request) {
        if self.stopping || self.has_left_before_root() {
            return self.refuse(origin, Refusal::Stopped);
        }
        if caller == Caller::BadToken && self.auth().is_enabled() {
            return self.refuse(origin, AuthError::InvalidToken.into());
        }
        match request {
            Request::Read(request) => self.take_read(origin, deadline, caller, request),
            Request::Write(WriteRequest::Auth(login @ auth::Change::Login { .. }))
                if self.has_deleted_files() && matches!(origin, Origin::Client(_)) =>
            {
                let result = self.log_in_locally(&login);
                self.answer(origin, result);
            }
            Request::Write(mut request) => {
                if let Err(error) = self.admit_write(&origin, &caller, &request) {
                    return self.refuse(origin, error.into());
                }
                // A member that forwards a grant compares its entry with what it has sent.
                if let WriteRequest::Lease(LeaseRequest::Grant { ttl_seconds, .. }) = &mut request
                    && matches!(origin, Origin::Client(_))
                {
                    *ttl_seconds = (*ttl_seconds).max(self.lease_seconds_min());
                }
                if let WriteRequest::Auth(change) = &request
                    && matches!(origin, Origin::Client(_))
                    && let Err(refusal) = self.check_quota_level(change)
                {
                    return self.refuse(origin, refusal);
                }
                if let WriteRequest::Lease(LeaseRequest::KeepAlive(leases)) = request {
                    return self.take_renewal(origin, deadline, caller, leases);
                }
                if !self.requests.writes.has_room(&origin, &request) {
                    return self.refuse(origin, Refusal::TooManyRequests);
                }
                let key = self.requests.add(origin, deadline, Awaits::Evaluation);
                self.requests.writes.push(key, &origin, caller, request);
            }
            Request::Local(request) => self.take_local(origin, deadline, &caller, request),
        }
    }

    fn take_local(
        &mut self,
        origin: Origin,
        deadline: Instant,
        caller: &Caller,
        request: LocalRequest,
    ) {
        if *caller != Caller::Member && !self.has_auth() {
            return self.refuse(origin, Refusal::NoLeader);
        }
        let cluster = &self.state.cluster;
        if let Err(refusal) = self.authorize_local(caller, request) {
            return self.refuse(origin, refusal);
        }
        let response = match request {
            LocalRequest::Status => Response::Status(Box::new(self.status())),
            LocalRequest::MemberList => Response::MemberList(cluster.members()),
            LocalRequest::ReadMode => Response::ReadMode(cluster.read_mode()),
            LocalRequest::Timeouts => Response::Timeouts(Box::new(self.timeout_status())),
            LocalRequest::Shards => Response::Shards(vec![self.shard_status()]),
            LocalRequest::Quotas => Response::Quotas(self.quota_figures()),
            LocalRequest::Figures => Response::Figures(Box::new(self.figures())),
            LocalRequest::User => Response::Auth(AuthResponse::User(caller.user().cloned())),
            LocalRequest::RequireRoot => Response::Permitted,
            LocalRequest::MoveLeader(to) => return self.take_move(origin, deadline, to),
            LocalRequest::Snapshot | LocalRequest::Checkpoint => {
                return self.take_backup(origin, deadline, caller.clone(), request);
            }
        };
        self.answer(origin, Ok(response));
    }

    /// Forgets what was in flight to a peer, its delays and its build.
    fn forget_connection(&mut self, peer: MemberId) {
        self.group.peer_disconnected(peer);
        self.delays.forget(peer);
        self.requests.forwards.peer_disconnected(peer);
        if self.raft.leader() == Some(peer) {
            self.requests.renewals.restart();
        }
    }

    /// Returns the shortest time to live of a lease. An election must not take it up.
    fn lease_seconds_min(&self) -> i64 {
        let millis = self.raft.timeout_ceiling().as_millis() * 3 / 2;
        i64::try_from(millis.div_ceil(1_000)).unwrap_or(i64::MAX)
    }

    /// Answers a pending request at the state that readers see. Does nothing if the request has left.
    fn finish(&mut self, key: RequestKey, result: Result<Response, Refusal>) {
        self.finish_at(key, self.state.keyspace.committed_revision(), result);
    }

    fn finish_at(&mut self, key: RequestKey, revision: i64, result: Result<Response, Refusal>) {
        if let Some(request) = self.requests.pending.remove(key) {
            self.answer_at(request.origin, request.begun, revision, result);
        }
    }

    fn refuse(&mut self, origin: Origin, refusal: Refusal) {
        self.answer(origin, Err(refusal));
    }

    /// Answers at the state that readers see.
    fn answer(&mut self, origin: Origin, result: Result<Response, Refusal>) {
        self.answer_at(
            origin,
            self.requests.pending.now,
            self.state.keyspace.committed_revision(),
            result,
        );
    }

    fn answer_at(
        &mut self,
        to: Origin,
        begun: Instant,
        revision: i64,
        result: Result<Response, Refusal>,
    ) {
        let header = Header {
            revision,
            term: self.raft.term(),
        };
        self.requests.outgoing.push(Outgoing {
            to,
            begun,
            index: self.state.keyspace.committed_index(),
            header,
            result,
        });
    }
}
