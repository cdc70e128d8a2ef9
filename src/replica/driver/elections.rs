//! Elections as this member has seen them, with their causes, for the console and the advice on timeouts.
//!
//! Runs on the shard's core, and infers a cause from the events of the peers. Must never decide or wait.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use crossbeam::queue::ArrayQueue;
use kontiki_engine::base::advice::WINDOW_MINUTES;
use kontiki_engine::base::{Instant, MemberId, ShardId, Term};
use kontiki_engine::raft::Body;
use kontiki_engine::shard::Shard;
use kontiki_engine::shard::event::PeerMessage;
use kontiki_host::clock::wall;

use super::group::PeerEvent;

/// Elections of all shards that are kept.
pub const ELECTIONS_MAX: usize = 64;

/// Elections that the console has not taken yet. A new election displaces the oldest.
pub static UNREAD: LazyLock<ArrayQueue<Election>> =
    LazyLock::new(|| ArrayQueue::new(ELECTIONS_MAX));

/// Time of the last election that replaced a silent leader, in seconds since the Unix epoch.
static AFTER_SILENCE_SECONDS: AtomicU64 = AtomicU64::new(0);

/// Returns whether a shard has replaced a silent leader within the window of the advice.
pub fn has_replaced_silent_leader() -> bool {
    let last = AFTER_SILENCE_SECONDS.load(Ordering::Relaxed);
    last > 0 && wall().as_secs().abs_diff(last) < 60 * (WINDOW_MINUTES as u64 - 1)
}

#[derive(Clone, Copy, Debug)]
pub struct Election {
    /// Time at which this member learned the result, since the Unix epoch.
    pub time_ms: u64,
    pub shard: ShardId,
    pub term: Term,
    pub leader: MemberId,
    pub previous: Option<MemberId>,
    pub cause: Cause,
    /// Time since this member had noticed the loss of the leader. `None` for its first leader.
    pub leaderless_ms: Option<f64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The first leader since this member has started.
    Start,
    /// The previous leader asked for the election.
    Transfer,
    /// The connection to the previous leader was closed.
    Disconnect,
    /// The election timeout has passed, here or at another member.
    Timeout,
    /// This member was the leader, and lost its majority, or its disk stalled or failed.
    StepDown,
}

/// Evidence about the next election of one shard.
#[derive(Default)]
pub(super) struct Observer {
    /// Last leader that was known, and its term.
    last: Option<(MemberId, Term)>,
    /// Whether the connection to that leader was closed since its last heartbeat.
    is_disconnected: bool,
    /// Term of the last campaign that a leader has asked for.
    transfer_term: Option<Term>,
    /// Time at which the leader was lost, and the cause by the evidence up to then.
    loss: Option<(Instant, Cause)>,
}

impl Observer {
    pub(super) fn note(&mut self, event: &PeerEvent) {
        let leader = self.last.map(|(leader, _)| leader);
        match event {
            PeerEvent::Disconnected(peer) => self.is_disconnected |= leader == Some(*peer),
            PeerEvent::Received {
                from,
                message: PeerMessage::Raft { message, .. },
                ..
            } => match &message.body {
                Body::Heartbeat(_) if leader == Some(*from) => self.is_disconnected = false,
                Body::TimeoutNow => {
                    self.transfer_term = Some(Term(message.term.0.saturating_add(1)));
                }
                Body::VoteRequest(request) if request.transfer && !request.pre => {
                    self.transfer_term = Some(request.term);
                }
                _ => {}
            },
            PeerEvent::Received { .. } | PeerEvent::Silent(_) => {}
        }
    }

    /// Notes that the shard has lost its leader, or has a new one.
    pub(super) fn observe(&mut self, shard: &Shard, now: Instant) {
        let (raft, term) = (shard.raft(), shard.raft().term());
        let suspected = match self.last {
            None => Cause::Start,
            Some((leader, _)) if leader == raft.id() => Cause::StepDown,
            Some(_) if self.is_disconnected => Cause::Disconnect,
            Some(_) => Cause::Timeout,
        };
        let (lost_at, cause) = self.loss.take().unwrap_or((now, suspected));
        let Some(leader) = raft.leader() else {
            self.loss = Some((lost_at, cause));
            return;
        };
        self.is_disconnected = false;
        let last = self.last.replace((leader, term));
        // The leader has resumed its term, or a follower has found it again.
        if last == self.last {
            return;
        }
        let is_transfer = self.transfer_term == Some(term);
        let cause = if is_transfer { Cause::Transfer } else { cause };
        // A leader that returns after its step-down has only waited for its followers.
        if cause == Cause::Timeout || cause == Cause::StepDown && leader != raft.id() {
            AFTER_SILENCE_SECONDS.store(wall().as_secs(), Ordering::Relaxed);
        }
        UNREAD.force_push(Election {
            time_ms: wall().as_millis() as u64,
            shard: shard.id(),
            term,
            leader,
            previous: last.map(|(leader, _)| leader),
            cause,
            leaderless_ms: last.map(|_| now.since(lost_at).as_secs_f64() * 1e3),
        });
    }
}
