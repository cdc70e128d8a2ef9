//! Questions of a prefix shard's replica to the root shard, and its copy of users, roles and tokens.
//!
//! Two questions may be in flight. A poll reads the local replica on each tick, and needs no majority. A check is linearizable,
//! and serves all requests that have waited for it.
//!
//! The log of a prefix shard names the oldest state of users and roles that may judge its requests. While the copy is older,
//! requests wait.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::root::{RootQuestion, RootView};
use crate::base::limits::{ROOT_QUESTION_ITEMS_MAX, SHARD_QUEUE_REQUESTS_MAX, TICK_MILLIS};
use crate::base::{Index, Instant, ShardId};
use crate::keyspace::auth::{AuthTable, TokenDigest};
use crate::shard::event::{Answer, Caller, ReadRequest, Refusal, Request, Response};
use crate::shard::requests::origin::Origin;
use crate::shard::requests::pending::{Awaits, RequestKey};
use crate::shard::state::cluster::ClusterChange;
use crate::shard::{Shard, request_time_max};

/// Shortest time between two polls, and after a failed question. Below a tick, so that an early tick is not skipped.
const PAUSE: Duration = Duration::from_millis(TICK_MILLIS * 3 / 4);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Lane {
    Poll,
    Check,
}

#[derive(Default)]
pub(super) struct Link {
    /// Numbers and deadlines of the questions in flight, by [`Lane`].
    asked: [Option<(u32, Instant)>; 2],
    paused_until: [Instant; 2],
    next_poll: Instant,
    is_poll_due: bool,
    /// Users and roles, with the index of their view.
    auth: Option<(Index, Arc<AuthTable>)>,
    /// Index that the log demanded of them at the last poll.
    polled_for: Index,
    /// Tokens that were used since the last poll, and must not expire in the root shard.
    used: BTreeSet<TokenDigest>,
    unidentified: VecDeque<Unidentified>,
    /// Requests with their tokens in the check in flight.
    identifying: Vec<Unidentified>,
}

struct Unidentified {
    key: RequestKey,
    caller: Caller,
    request: Request,
}

impl Unidentified {
    fn simple_token(&self) -> Option<TokenDigest> {
        match self.caller {
            Caller::Token(token) => Some(token),
            _ => None,
        }
    }
}

impl Shard {
    /// Returns whether the users and roles are new enough to judge requests.
    pub(in crate::shard) fn has_auth(&self) -> bool {
        self.is_root()
            || self
                .sharding
                .link
                .auth
                .as_ref()
                .is_some_and(|(index, _)| *index >= self.state.cluster.root_auth_at_head())
    }

    /// Returns the users and roles that judge reads.
    pub(in crate::shard) fn auth(&self) -> &AuthTable {
        self.copied_auth()
            .map_or(self.state.cluster.auth(), Arc::as_ref)
    }

    /// Returns the users and roles that judge reads, unless they may be older than the committed keys.
    pub(in crate::shard) fn current_auth(&self) -> Option<Arc<AuthTable>> {
        let own = || self.state.cluster.shared_auth().1;
        self.has_auth()
            .then(|| self.copied_auth().map_or_else(own, Arc::clone))
    }

    /// Returns the users and roles that judge writes.
    pub(in crate::shard) fn auth_at_head(&self) -> &AuthTable {
        self.copied_auth()
            .map_or(self.state.cluster.auth_at_head(), Arc::as_ref)
    }

    /// Returns a prefix shard's copy of the root shard's users and roles.
    pub(in crate::shard) fn copied_auth(&self) -> Option<&Arc<AuthTable>> {
        Some(&self.sharding.link.auth.as_ref()?.1)
    }

    /// Takes a request with a simple token, or with a signed one that is newer than the copy. Only the root shard can judge them.
    pub(in crate::shard) fn identify_by_root(
        &mut self,
        origin: Origin,
        deadline: Instant,
        caller: Caller,
        request: Request,
    ) {
        let link = &mut self.sharding.link;
        if let Caller::Token(token) = caller
            && let Some(user) = self
                .state
                .cluster
                .tokens
                .use_token(token, self.settings.token_ttl)
        {
            if link.used.len() < ROOT_QUESTION_ITEMS_MAX {
                link.used.insert(token);
            }
            return self.take(origin, deadline, Caller::User(user), request);
        }
        if link.unidentified.len() >= SHARD_QUEUE_REQUESTS_MAX {
            return self.refuse(origin, Refusal::TooManyRequests);
        }
        let key = self.requests.add(origin, deadline, Awaits::Read);
        link.unidentified.push_back(Unidentified {
            key,
            caller,
            request,
        });
    }

    pub(in crate::shard) fn forget_late_awaiting_root(&mut self) {
        let is_pending = |key| self.requests.pending.contains(key);
        self.sharding
            .link
            .unidentified
            .retain(|waiting| is_pending(waiting.key));
        self.sharding.following.retain(is_pending);
    }

    pub(super) fn tick_link(&mut self, now: Instant) {
        self.sharding.link.is_poll_due |= now >= self.sharding.link.next_poll;
        for lane in [Lane::Poll, Lane::Check] {
            if self.sharding.link.asked[lane as usize]
                .take_if(|(_, deadline)| *deadline < now)
                .is_some()
            {
                self.question_failed(lane);
            }
        }
    }

    /// Asks the questions that are due, at the end of an event.
    #[inline(never)]
    pub(in crate::shard) fn ask_root(&mut self) {
        for lane in [Lane::Poll, Lane::Check] {
            let link = &self.sharding.link;
            let is_free = link.asked[lane as usize].is_none()
                && link.paused_until[lane as usize] <= self.requests.pending.now;
            let is_due = match lane {
                Lane::Poll => {
                    link.is_poll_due || link.polled_for != self.state.cluster.root_auth_at_head()
                }
                Lane::Check => !link.unidentified.is_empty() || self.is_check_due(),
            };
            if is_free && (is_due || self.leader_has_question(lane)) {
                self.ask_in(lane);
            }
        }
    }

    fn ask_in(&mut self, lane: Lane) {
        let now = self.requests.pending.now;
        let mut question = RootQuestion {
            is_linearizable: lane == Lane::Check,
            from: self.id(),
            removed: self.state.cluster.removed().clone(),
            ..RootQuestion::default()
        };
        question
            .removed
            .extend(self.has_left_before_root().then(|| self.raft.id()));
        self.add_leader_question(lane, &mut question);
        let link = &mut self.sharding.link;
        match lane {
            Lane::Poll => {
                link.is_poll_due = false;
                link.next_poll = now + PAUSE;
                link.polled_for = self.state.cluster.root_auth_at_head();
                question.tokens.extend(std::mem::take(&mut link.used));
            }
            Lane::Check => {
                let count = link.unidentified.len().min(ROOT_QUESTION_ITEMS_MAX);
                link.identifying.extend(link.unidentified.drain(..count));
                question.tokens.extend(
                    link.identifying
                        .iter()
                        .filter_map(Unidentified::simple_token),
                );
            }
        }
        let deadline = now + request_time_max(self.settings.election_timeout);
        let number = self.sharding.outbox.ask(
            ShardId::ROOT,
            deadline,
            Caller::Member,
            ReadRequest::Root(Box::new(question)).into(),
        );
        link.asked[lane as usize] = Some((number, deadline));
    }

    pub(super) fn take_root_view(&mut self, answer: Answer) {
        let asked = &mut self.sharding.link.asked;
        let is_answered = |lane: &Lane| {
            asked[*lane as usize].is_some_and(|(number, _)| number == answer.ticket.request)
        };
        let Some(lane) = [Lane::Poll, Lane::Check].into_iter().find(is_answered) else {
            return;
        };
        asked[lane as usize] = None;
        let Ok(Response::Root(view)) = answer.result else {
            return self.question_failed(lane);
        };
        self.copy_auth(&view);
        self.sharding.fitness.has_root_leader = view.group.leader.is_some();
        if lane == Lane::Check && self.has_root_lost_entries(&view) {
            // If this is refused, the next check tries again.
            let _appended =
                self.append_cluster_change(ClusterChange::RootAuth(view.auth_changed_at));
            return self.question_failed(lane);
        }
        if lane == Lane::Check {
            self.sharding.fitness.checked = Some(self.requests.pending.now);
            self.take_identified(&view.callers);
        }
        self.plan_following(lane, *view);
    }

    fn copy_auth(&mut self, view: &RootView) {
        let copied = self.sharding.link.auth.as_ref().map(|(index, _)| *index);
        if copied < Some(view.auth_changed_at) {
            // The change may have ended tokens.
            self.state.cluster.tokens.clear();
        }
        if copied <= Some(view.index) {
            self.sharding.link.auth = Some((view.index, Arc::clone(&view.auth)));
        }
    }

    fn take_identified(&mut self, callers: &[Caller]) {
        let mut callers = callers.iter().cloned();
        for waiting in std::mem::take(&mut self.sharding.link.identifying) {
            let caller = match waiting.simple_token() {
                Some(token) => {
                    let caller = callers.next().unwrap_or(Caller::BadToken);
                    if let Some(user) = caller.user() {
                        self.state.cluster.tokens.insert(token, user.clone());
                    }
                    caller
                }
                None => self.known_caller(waiting.caller),
            };
            if let Some(pending) = self.requests.pending.remove(waiting.key) {
                self.take(pending.origin, pending.deadline, caller, waiting.request);
            }
        }
    }

    pub(super) fn question_failed(&mut self, lane: Lane) {
        let link = &mut self.sharding.link;
        link.paused_until[lane as usize] = self.requests.pending.now + PAUSE;
        if lane == Lane::Check {
            link.unidentified.extend(link.identifying.drain(..));
        }
        self.sharding.following.question_failed(lane);
        self.forget_late_awaiting_root();
    }
}
