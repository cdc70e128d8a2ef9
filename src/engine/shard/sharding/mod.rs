//! Cooperation of the shards of a member. Without prefixes nothing here has any work.
//!
//! The root shard decides about members, leases, users and compactions, and each prefix shard follows it. Every member has a
//! replica of every shard, so shards ask each other inside the process only, with ordinary requests.
//!
//! ```text
//! link     prefix shard, each replica   asks the root shard; keeps a copy of users and roles
//! root     root shard, each replica     responds with a view of its committed state
//! follow   prefix shard, leader         turns the views into entries
//! fitness  prefix shard, each replica   moves the leadership away from a member that cannot follow
//! spread   root shard, each replica     holds a client's response until all shards have followed
//! members  leaders                      keep the same members in all groups, and the leaders on different members
//! ```
//!
//! # Why a revoked permission is gone in all shards
//!
//! 1. The root shard commits the revocation at index `i`, and holds the client's response (`spread`).
//! 2. Each prefix shard gets a write, `CatchUp`. Its leader takes a linearizable view of the root shard, which has `i`, and
//!    logs `RootAuth` with at least `i` (`follow`). The client gets its response when all these writes are done.
//! 3. A later write or linearizable read of a prefix shard runs on a replica whose log has that entry.
//! 4. That replica serves nothing until its copy of users and roles is as new as its log demands (`link`).
//!
//! Without the response, the revocation still reaches each shard with the next poll. A serializable read at a replica that
//! lags may use the old permissions, as it may see old keys.

pub(super) mod prefixes;

mod link;
pub(super) mod root;

mod fitness;
mod follow;
mod members;
mod spread;

use super::Shard;
use super::event::{Answer, Caller, Effects, Question, Request, ShardStatus};
use crate::base::{Instant, ShardId};

#[derive(Default)]
pub(super) struct Sharding {
    outbox: Outbox,
    link: link::Link,
    fitness: fitness::Fitness,
    pub(super) following: follow::Following,
    spreads: spread::Spreads,
    members: members::Members,
}

/// Questions and responses that leave at the end of this event.
#[derive(Default)]
struct Outbox {
    last_number: u32,
    questions: Vec<Question>,
    answers: Vec<Answer>,
}

impl Outbox {
    /// Returns the number of the question.
    fn ask(&mut self, to: ShardId, deadline: Instant, caller: Caller, request: Request) -> u32 {
        self.last_number = self.last_number.wrapping_add(1);
        self.questions.push(Question {
            to,
            number: self.last_number,
            deadline,
            caller,
            request,
        });
        self.last_number
    }
}

impl Sharding {
    pub(super) fn deliver(&mut self, effects: &mut Effects) {
        if self.outbox.questions.is_empty() && self.outbox.answers.is_empty() {
            return;
        }
        effects.questions.append(&mut self.outbox.questions);
        effects.answers.append(&mut self.outbox.answers);
    }
}

impl Shard {
    pub(super) fn is_root(&self) -> bool {
        self.settings.shard == ShardId::ROOT
    }

    pub(super) fn shard_answered(&mut self, answer: Answer) {
        if self.is_root() {
            self.gather(answer);
        } else {
            self.take_root_view(answer);
        }
    }

    pub(super) fn tick_sharding(&mut self, now: Instant) {
        if self.is_root() {
            self.sharding.tick_spreads(now);
            self.hand_over_before_leaving(now);
        } else {
            self.tick_link(now);
            self.hand_over_if_unfit(now);
            self.balance_leaders(now);
        }
    }

    pub(super) fn shard_status(&self) -> ShardStatus {
        ShardStatus {
            id: self.id(),
            prefix: self.settings.prefixes.text(self.id()).to_owned(),
            figures: self.figures(),
        }
    }
}
