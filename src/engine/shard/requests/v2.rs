//! The shard's part in the v2 API: reads, clients that wait for an event, and expiry.
//!
//! Only the leader expires keys, by its wall clock and with one entry each. A wait is an ordinary read that is held
//! until a committed event matches it. It then starts again, so its permissions are checked again.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::pending::RequestKey;
use crate::base::Instant;
use crate::base::limits::{V2_WAIT_ROUND, V2_WAITERS_MAX};
use crate::keyspace::revision::View;
use crate::keyspace::steps::Steps;
use crate::keyspace::v2::{Event, Found, Read, ReadKind, descendants};
use crate::shard::Shard;
use crate::shard::event::{Caller, ReadRequest, Refusal, Response};
use crate::shard::state::evaluate::Recipient;

/// Steps to respond to a waiter, which then asks again.
const RELEASE_STEPS: usize = 16;

#[derive(Default)]
pub(super) struct V2Requests {
    /// By path. No event up to `seen` matches any of them.
    waiters: BTreeMap<Bytes, Vec<Waiter>>,
    waiter_count: usize,
    seen: u64,
    round_end: Instant,
    /// Waits whose round has ended, each with the index up to which no event matches.
    released: Vec<(RequestKey, u64)>,
    /// Wall time in nanoseconds, while a deadline at the head is not after it.
    expires_through: Option<u64>,
}

struct Waiter {
    key: RequestKey,
    caller: Caller,
    is_recursive: bool,
    from: u64,
}

impl V2Requests {
    fn release_all(&mut self) {
        let waiters = std::mem::take(&mut self.waiters).into_values().flatten();
        self.released
            .extend(waiters.map(|waiter| (waiter.key, waiter.from.max(self.seen + 1))));
        self.waiter_count = 0;
    }

    /// Removes the waiters that an event matches. Returns them with their paths.
    fn take_matching(&mut self, event: &Event, steps: &mut Steps) -> Vec<(Bytes, Waiter)> {
        let changed = &event.change.item.path;
        let ends = (0..=changed.len()).filter(|end| changed.get(*end).is_none_or(|at| *at == b'/'));
        let mut paths: Vec<Bytes> = ends.map(|end| changed.slice(..end)).collect();
        if event.removes_directory() {
            let [begin, end] = descendants(changed).map(Bytes::from);
            paths.extend(self.waiters.range(begin..end).map(|(path, _)| path.clone()));
        }
        let mut matching = Vec::new();
        for path in paths {
            steps.take();
            let Some(waiters) = self.waiters.get_mut(&path) else {
                continue;
            };
            steps.take_many(waiters.len());
            let is_woken = |waiter: &mut Waiter| {
                waiter.from <= event.index() && event.matches(&path, waiter.is_recursive)
            };
            let woken = waiters.extract_if(.., is_woken);
            matching.extend(woken.map(|waiter| (path.clone(), waiter)));
            if waiters.is_empty() {
                self.waiters.remove(&path);
            }
        }
        self.waiter_count -= matching.len();
        matching
    }
}

impl Shard {
    /// Takes the time since the Unix epoch. The driver calls this before each tick.
    pub fn set_wall_time(&mut self, wall: Duration) {
        let now = u64::try_from(wall.as_nanos()).unwrap_or(u64::MAX);
        let earliest = self.state.keyspace.v2().earliest_deadline();
        self.requests.v2.expires_through = earliest.is_some_and(|at| at <= now).then_some(now);
    }

    pub(in crate::shard) fn has_v2_expiry(&self) -> bool {
        self.requests.v2.expires_through.is_some()
    }

    /// Logs the expiry of one item. Returns false if none is due, or if the next tick has to try again.
    #[cold]
    pub(in crate::shard) fn expire_v2(&mut self, steps: &mut Steps) -> bool {
        let now = self.requests.v2.expires_through.take();
        let is_blocked = self.stopping || self.check_writable(0).is_err();
        let plan = now.and_then(|now| self.state.keyspace.plan_v2_expiry(now));
        let Some(plan) = plan.filter(|_| !is_blocked) else {
            return false;
        };
        let last = self.raft.last_index();
        self.carry_out(Recipient::NOBODY, plan, steps);
        self.requests.v2.expires_through = now.filter(|_| self.raft.last_index() > last);
        true
    }

    /// Responds to a permitted read, or holds it.
    pub(super) fn read_v2(
        &mut self,
        key: RequestKey,
        caller: Caller,
        read: Read,
        steps: &mut Steps,
    ) {
        let reply = self.state.keyspace.read_v2(&read, steps);
        let v2 = &mut self.requests.v2;
        match (read.kind, &reply.outcome) {
            (ReadKind::BeginWait(_) | ReadKind::Wait(_), _)
                if v2.waiter_count >= V2_WAITERS_MAX =>
            {
                self.finish(key, Err(Refusal::TooManyRequests));
            }
            (ReadKind::Wait(_), Ok(Found::Events { events, next })) if events.is_empty() => {
                if v2.waiter_count == 0 {
                    v2.seen = reply.index;
                }
                v2.waiter_count += 1;
                v2.waiters.entry(read.path).or_default().push(Waiter {
                    key,
                    caller,
                    is_recursive: read.is_recursive,
                    from: *next,
                });
            }
            _ => self.finish(key, Ok(Response::V2(Box::new(reply)))),
        }
    }

    /// Returns whether waiters are released, or have not seen all committed events.
    pub(in crate::shard) fn has_due_v2_waiters(&self) -> bool {
        let v2 = &self.requests.v2;
        !v2.released.is_empty()
            || v2.waiter_count > 0 && v2.seen < self.state.keyspace.v2().index(View::Committed)
    }

    /// Responds to released waiters, and starts the reads of matching ones again, for what is left of the slice.
    #[cold]
    pub(super) fn wake_v2_waiters(&mut self, steps: &mut Steps) {
        while !steps.spent()
            && let Some((key, next)) = self.requests.v2.released.pop()
        {
            steps.take_many(RELEASE_STEPS);
            let events = Vec::new();
            let reply = self
                .state
                .keyspace
                .v2_reply(View::Committed, Ok(Found::Events { events, next }));
            self.finish(key, Ok(Response::V2(Box::new(reply))));
        }
        if self.requests.v2.waiter_count == 0 {
            return;
        }
        let (v2, reads) = (&mut self.requests.v2, &mut self.requests.reads);
        let Some(events) = self.state.keyspace.v2().events(v2.seen + 1) else {
            // Their next request reports the gap.
            return v2.release_all();
        };
        for event in events {
            if steps.spent() {
                break;
            }
            for (path, waiter) in v2.take_matching(event, steps) {
                let read = Read {
                    path,
                    is_recursive: waiter.is_recursive,
                    kind: ReadKind::Wait(event.index()),
                };
                reads.start(waiter.key, waiter.caller, ReadRequest::V2(Box::new(read)));
            }
            v2.seen = event.index();
        }
    }

    pub(in crate::shard) fn tick_v2(&mut self, now: Instant) {
        if now >= self.requests.v2.round_end || self.stopping {
            self.requests.v2.round_end = now + V2_WAIT_ROUND;
            self.requests.v2.release_all();
        }
    }
}
