//! Time of leases, which only the leader counts: it renews them, and ends those whose time is over by an entry of the log.
//!
//! A lease has its whole time again with each renewal, and with each new leader unless it has a checkpoint. The clock of
//! leases stands still while this process does: clients cannot renew then. Renewals are in the leader's memory only.
//!
//! Clients need time to find a new leader. So a lease that gets its whole time from that leader also gets an *extension*,
//! which ends with its first renewal.
//!
//! A *checkpoint* logs how much time a lease has left, and a new leader starts from that. A renewal clears it by an entry,
//! and its response waits for that entry's commit. With the gate `LeaseCheckpoint`, long leases get checkpoints at intervals.
//!
//! A run of elections must not keep a lease alive. So if the previous term was too short to end a lease, the leader logs
//! the time for which it stays unrenewed. The intervals double, which records at least half of each term. The record
//! begins as a *countdown* from twice the TTL, and becomes a checkpoint when it falls below the TTL. So only a lease that
//! was unrenewed for a whole TTL makes a renewal wait for a commit. A renewal clears a countdown in the background.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use super::evaluate::{Recipient, WriteJob};
use crate::base::limits::{
    LEASE_GAP_MAX, LEASE_RETRY_MS, LEASE_SLOT_MS, LEASES_DUE_MAX, LEASES_ENDED_EARLY_MAX,
};
use crate::base::planted::{Defect, Planted};
use crate::base::{Index, Instant, LeaseId, Term};
use crate::keyspace::Keyspace;
use crate::keyspace::leases::{Lease, LeaseTimer};
use crate::keyspace::request::KeyspaceError;
use crate::keyspace::steps::Steps;
use crate::keyspace::write::txn::WriteLimit;
use crate::shard::Shard;
use crate::shard::activity::Work;
use crate::shard::event::{
    LeaseRequest, LeaseResponse, PeerMessage, Refusal, Response, WriteRequest,
};

/// Steps to look up a lease and to set its timer.
const LEASE_STEPS: usize = 2;
/// Leases that get their timers in one go.
const LEASES_BEGUN_AT_ONCE: usize = 64;

/// Configured timeouts by which a new leader extends leases, as in etcd.
const EXTENSION_TIMEOUTS: u32 = 1;
/// Extension after a failover. etcd elects its leader up to two timeouts later, and counts no time until then.
const FAILOVER_EXTENSION_TIMEOUTS: u32 = EXTENSION_TIMEOUTS + 2;
/// Shortest time between an election and a checkpoint. Checkpoints hold whole seconds.
const FIRST_CHECKPOINT_MS_MIN: u64 = 1_000;
/// Grace periods that the previous term must have lasted for a new leader to grant another. Otherwise they could add more
/// time than checkpoints take away.
const GRACES_PER_TERM_MIN: u64 = 8;
/// Shortest time without a leader that is added to remaining times. Clients may have backed off for as long.
const OUTAGE_MS_MIN: u64 = 10_000;

/// Timers of a leader.
#[derive(Debug, Default)]
pub(crate) struct LeaseTimers {
    clock: LeaseClock,
    /// Set on a leader only.
    leading: Option<Leading>,
    /// Last term with a leader, and the time at which this member learned of that leader.
    term: Option<(Term, u64)>,
    /// Time at which this member last lost a leader.
    lost_ms: u64,
    /// Length of the term before `term`; zero if unknown.
    earlier_term_ms: u64,
}

/// Time that passes while the process runs.
#[derive(Debug, Default)]
struct LeaseClock {
    elapsed: Duration,
    last: Option<Instant>,
}

impl LeaseClock {
    fn advance(&mut self, now: Instant) {
        let gap = self.last.map_or(Duration::ZERO, |last| now.since(last));
        self.elapsed += gap.min(LEASE_GAP_MAX);
        self.last = Some(now);
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.elapsed.as_millis()).expect("a process ends before that")
    }
}

/// Settings of a leader for leases.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LeaseTimes {
    /// Time between two checkpoints of a lease. `None` if this leader writes none.
    pub(crate) interval: Option<Duration>,
    /// Time that is added to a recorded remaining time, because clients cannot renew during an election.
    pub(crate) grace_seconds: i64,
    /// Time that is added to the whole time of a lease at the start of the term.
    pub(crate) extension: Duration,
}

#[derive(Debug)]
struct Leading {
    since_ms: u64,
    /// `u64::MAX` if unknown.
    previous_term_ms: u64,
    /// Length of the longer of the last two terms.
    longer_term_ms: u64,
    /// Time between two checkpoints of a lease; `u64::MAX` for none.
    interval_ms: u64,
    grace_seconds: i64,
    extension_ms: u64,
    /// Leases that wait for a checkpoint.
    to_checkpoint: Vec<LeaseId>,
    /// Leases up to this one have their timers. None for all of them.
    begun: Option<Option<LeaseId>>,
    /// Leases by the time of the next look at them, in slots of [`LEASE_SLOT_MS`].
    slots: BTreeMap<u64, Vec<LeaseId>>,
    /// Number of leases in the slots, with those that have ended since.
    scheduled: usize,
    /// Leases whose time seems to be over. A renewal may still come before their end.
    due: VecDeque<LeaseId>,
}

impl Leading {
    /// Returns the end of a lease that this leader has not renewed.
    fn first_end_ms(&self, lease: &Lease) -> u64 {
        let seconds = match lease.remaining_seconds {
            0 => lease.ttl_seconds,
            remaining => remaining
                .saturating_abs()
                .saturating_add(self.grace_seconds),
        };
        self.since_ms + millis(seconds.min(lease.ttl_seconds))
    }

    /// Adds the extension to the end of a lease, if it has its full TTL.
    fn extended_ms(&self, ttl_seconds: i64, ends_ms: u64) -> u64 {
        let ttl_ms = millis(ttl_seconds);
        // No checkpoint can shorten a lease of one second, so extensions would keep it through a run of elections.
        let is_endless = ttl_seconds <= 1 && self.follows_short_term(ttl_ms);
        if self.has_full_ttl(ttl_ms, ends_ms) && !is_endless {
            ends_ms + self.extension_ms
        } else {
            ends_ms
        }
    }

    /// Returns whether a lease is unrenewed in this term, and may outlast terms like the previous one.
    fn may_outlast_term(&self, ttl_seconds: i64, timer: &LeaseTimer) -> bool {
        let ttl_ms = millis(ttl_seconds);
        timer.ends_ms <= self.since_ms + ttl_ms && self.follows_short_term(ttl_ms)
    }

    /// Returns whether a lease ends one TTL after the start of this term: it has no checkpoint and no renewal.
    fn has_full_ttl(&self, ttl_ms: u64, ends_ms: u64) -> bool {
        ends_ms == self.since_ms + ttl_ms
    }

    fn follows_short_term(&self, ttl_ms: u64) -> bool {
        self.previous_term_ms.saturating_sub(self.extension_ms) / 2 < ttl_ms
    }

    /// Returns the time from the election to the first record of a lease that may outlast this term, in whole seconds.
    ///
    /// Clients renew after a third of the TTL, and records of all their leases would fill the log. So the leader waits
    /// for half of it, unless two terms in a row were too short for that.
    fn first_record_ms(&self, ttl_seconds: i64, timer: &LeaseTimer) -> u64 {
        let ttl_ms = millis(ttl_seconds);
        let may_wait = self.has_full_ttl(ttl_ms, timer.ends_ms)
            && self.longer_term_ms >= ttl_ms / 2 + FIRST_CHECKPOINT_MS_MIN;
        let wait_ms = if may_wait {
            ttl_ms / 2
        } else {
            self.previous_term_ms / 4
        };
        (wait_ms - wait_ms % 1_000).max(FIRST_CHECKPOINT_MS_MIN)
    }

    /// Returns the next [`Lease::remaining_seconds`] of a lease that has `left_seconds`, or `None` for no change.
    fn next_record(&self, lease: &Lease, left_seconds: i64, now_ms: u64) -> Option<i64> {
        let ttl = lease.ttl_seconds;
        let checkpoint = (0 < left_seconds && left_seconds < ttl).then_some(left_seconds);
        if millis(ttl) > self.interval_ms && checkpoint.is_some() {
            return checkpoint;
        }
        if !self.may_outlast_term(ttl, &lease.timer) {
            return lease.has_countdown().then_some(0);
        }
        if lease.has_checkpoint() {
            return checkpoint.map(|seconds| -seconds);
        }
        // Any previous check was at half of this time.
        let led_ms = now_ms - self.since_ms;
        let is_first = led_ms < 2 * self.first_record_ms(ttl, &lease.timer);
        let passed_seconds = (if is_first { led_ms } else { led_ms / 2 } / 1_000).cast_signed();
        let before = match lease.remaining_seconds {
            0 => ttl.saturating_mul(2),
            countdown => countdown.saturating_neg(),
        };
        checkpoint.map(|seconds| -seconds.max(before - passed_seconds))
    }

    /// Schedules the next look at a lease: at its end, or at its next checkpoint.
    fn schedule_next(
        &mut self,
        id: LeaseId,
        ttl_seconds: i64,
        timer: &mut LeaseTimer,
        now_ms: u64,
    ) {
        let mut interval_ms = self.interval_ms;
        if self.may_outlast_term(ttl_seconds, timer) {
            let first_ms = self.first_record_ms(ttl_seconds, timer);
            interval_ms = interval_ms.min(first_ms.max(now_ms - self.since_ms));
        }
        // A renewal ends the extension, so the lease may be over a whole time from now.
        interval_ms = interval_ms.min(millis(ttl_seconds.max(1)));
        let ends_ms = self.extended_ms(ttl_seconds, timer.ends_ms);
        let at_ms = ends_ms.min(now_ms + interval_ms);
        self.schedule(id, timer, at_ms);
    }

    fn schedule(&mut self, id: LeaseId, timer: &mut LeaseTimer, at_ms: u64) {
        let slot = at_ms.div_ceil(LEASE_SLOT_MS);
        timer.wakes_ms = slot * LEASE_SLOT_MS;
        self.slots.entry(slot).or_default().push(id);
        self.scheduled += 1;
    }

    /// Makes the slots anew if most of their leases have ended. Those that ended long before their time would pile up.
    fn forget_ended(&mut self, lease_count: usize) {
        if self.scheduled > 2 * lease_count + LEASES_ENDED_EARLY_MAX {
            self.slots = BTreeMap::new();
            self.scheduled = 0;
            self.begun = Some(None);
        }
    }

    /// Gives the leases that this leader found their time. Returns false at the end of the slice.
    fn begin(&mut self, now_ms: u64, keyspace: &mut Keyspace, steps: &mut Steps) -> bool {
        while let Some(last) = self.begun {
            if !steps.take_many(LEASES_BEGUN_AT_ONCE * LEASE_STEPS) {
                return false;
            }
            let leases = keyspace.leases_behind(last, LEASES_BEGUN_AT_ONCE);
            for &id in &leases {
                let ends_ms = self.first_end_ms(keyspace.lease(id).expect("the lease exists"));
                let (ttl, timer) = keyspace.lease_timer_mut(id).expect("the lease exists");
                timer.ends_ms = timer.ends_ms.max(ends_ms);
                self.schedule_next(id, ttl, timer, now_ms);
            }
            self.begun = leases.last().map(|last| Some(*last));
        }
        true
    }

    /// Finds leases whose time is over, or whose checkpoint is due.
    fn look(&mut self, now_ms: u64, keyspace: &mut Keyspace, steps: &mut Steps) {
        while self.due.len() + self.to_checkpoint.len() < LEASES_DUE_MAX && !steps.spent() {
            let Some(mut first) = self.slots.first_entry() else {
                return;
            };
            let wakes_ms = *first.key() * LEASE_SLOT_MS;
            if wakes_ms > now_ms {
                return;
            }
            let Some(id) = first.get_mut().pop() else {
                first.remove();
                continue;
            };
            self.scheduled -= 1;
            steps.take_many(LEASE_STEPS);
            // It may have ended, and another one may have its id.
            let Some((ttl, timer)) = keyspace
                .lease_timer_mut(id)
                .filter(|(_, timer)| timer.wakes_ms == wakes_ms)
            else {
                continue;
            };
            if self.extended_ms(ttl, timer.ends_ms) <= now_ms {
                self.due.push_back(id);
                self.schedule(id, timer, now_ms + LEASE_RETRY_MS);
            } else {
                if millis(ttl) > self.interval_ms || self.may_outlast_term(ttl, timer) {
                    self.to_checkpoint.push(id);
                }
                self.schedule_next(id, ttl, timer, now_ms);
            }
        }
    }
}

impl LeaseTimers {
    /// Lets time pass.
    pub(crate) fn advance(&mut self, now: Instant) {
        self.clock.advance(now);
    }

    /// Notes that another member leads in this term, or that no member does.
    pub(crate) fn leader_changed(&mut self, term: Option<Term>) {
        match term {
            None => self.lost_ms = self.clock.now_ms(),
            Some(term) if self.term.is_some_and(|(known, _)| known == term) => {}
            Some(term) => self.begin_tenure(term),
        }
    }

    /// Notes that a leader has restarted all timers, so a resumed term counts as a new term. That leader calls
    /// [`Self::lead`] before.
    pub(crate) fn begin_tenure(&mut self, term: Term) {
        let previous = self.term.replace((term, self.clock.now_ms()));
        self.earlier_term_ms =
            previous.map_or(0, |(_, began_ms)| self.lost_ms.saturating_sub(began_ms));
    }

    /// This member leads from now on.
    pub(crate) fn lead(&mut self, times: LeaseTimes, planted: Planted) {
        let since_ms = if planted.has(Defect::LeasesEndWithTheLeader) {
            0
        } else {
            self.clock.now_ms()
        };
        // Unknown after a start, and when a migration is finished in the middle of a term.
        let previous_term_ms = self
            .term
            .and_then(|(_, began_ms)| self.lost_ms.checked_sub(began_ms));
        let leaderless_ms = previous_term_ms.map_or(0, |_| since_ms.saturating_sub(self.lost_ms));
        let outage_ms = Some(leaderless_ms).filter(|ms| *ms >= OUTAGE_MS_MIN);
        let mut grace_seconds = outage_ms.map_or(0, |ms| (ms / 1_000).cast_signed());
        let previous_term_ms = previous_term_ms.unwrap_or(u64::MAX);
        if previous_term_ms / GRACES_PER_TERM_MIN >= millis(times.grace_seconds) {
            grace_seconds = grace_seconds.max(times.grace_seconds);
        }
        self.leading = Some(Leading {
            since_ms,
            previous_term_ms,
            longer_term_ms: previous_term_ms.max(self.earlier_term_ms),
            interval_ms: times
                .interval
                .map_or(u64::MAX, |interval| interval.as_millis() as u64),
            grace_seconds,
            extension_ms: times.extension.as_millis() as u64,
            to_checkpoint: Vec::new(),
            begun: Some(None),
            slots: BTreeMap::new(),
            scheduled: 0,
            due: VecDeque::new(),
        });
    }

    /// This member leads no longer.
    pub(crate) fn step_down(&mut self) {
        self.leading = None;
    }

    /// Whether leases wait for their timers or for their end.
    pub(crate) fn has_work(&self) -> bool {
        let is_over = |slot: &u64| *slot * LEASE_SLOT_MS <= self.clock.now_ms();
        self.leading.as_ref().is_some_and(|leading| {
            leading.begun.is_some()
                || !leading.due.is_empty()
                || !leading.to_checkpoint.is_empty()
                || leading.slots.keys().next().is_some_and(is_over)
        })
    }

    /// Sets the timers of new leases, and finds those whose time is over.
    fn run(&mut self, keyspace: &mut Keyspace, steps: &mut Steps) {
        let now_ms = self.clock.now_ms();
        // Writes and renewals go on beside a new leader's first timers.
        let mut half = steps.half();
        if let Some(leading) = &mut self.leading
            && leading.begin(now_ms, keyspace, &mut half)
        {
            leading.look(now_ms, keyspace, &mut half);
        }
        steps.put_back(half);
    }

    /// Returns the next lease whose time is over.
    fn next_over(&mut self, keyspace: &Keyspace) -> Option<LeaseId> {
        let now_ms = self.clock.now_ms();
        let due = &mut self.leading.as_mut()?.due;
        let is_over = |id: LeaseId| {
            let lease = keyspace.lease(id);
            lease.is_some_and(|lease| lease.timer.ends_ms <= now_ms)
        };
        std::iter::from_fn(|| due.pop_front()).find(|id| is_over(*id))
    }

    /// Takes the leases whose checkpoint is due, each with its [`Lease::remaining_seconds`], rounded up. The extension
    /// does not count, or short terms would record nothing.
    fn take_checkpoints(&mut self, keyspace: &Keyspace, planted: Planted) -> Vec<(LeaseId, i64)> {
        let Some(leading) = &mut self.leading else {
            return Vec::new();
        };
        let ids = std::mem::take(&mut leading.to_checkpoint);
        let remaining = |id| {
            let left_ms = self
                .end_ms(keyspace, id)
                .saturating_sub(self.clock.now_ms());
            let mut seconds = left_ms.div_ceil(1_000).max(1).cast_signed();
            let lease = keyspace.lease(id)?;
            if planted.has(Defect::ElapsedTimeRecorded) {
                seconds = lease.ttl_seconds - seconds;
            }
            Some((
                id,
                self.leading
                    .as_ref()?
                    .next_record(lease, seconds, self.clock.now_ms())?,
            ))
        };
        ids.into_iter().filter_map(remaining).collect()
    }

    /// Begins the time of a lease that this leader has granted.
    fn granted(&mut self, keyspace: &mut Keyspace, id: LeaseId) {
        self.renew(keyspace, id);
        let is_begun = |leading: &Leading| {
            let begun = leading.begun;
            begun.is_none_or(|last| last.is_some_and(|last| id <= last))
        };
        if let Some(leading) = &mut self.leading
            && is_begun(leading)
            && let Some((ttl, timer)) = keyspace.lease_timer_mut(id)
        {
            leading.schedule_next(id, ttl, timer, self.clock.now_ms());
            leading.forget_ended(keyspace.lease_count());
        }
    }

    /// Gives a lease its whole time again. Returns that in seconds, and zero if there is no such lease.
    fn renew(&mut self, keyspace: &mut Keyspace, id: LeaseId) -> i64 {
        // Without room, the next renewal clears the countdown.
        if keyspace.has_lease_checkpoints()
            && keyspace.lease(id).is_some_and(Lease::has_countdown)
            && let Some(leading) = &mut self.leading
            && leading.to_checkpoint.len() < LEASES_DUE_MAX
        {
            leading.to_checkpoint.push(id);
        }
        let Some((ttl, timer)) = keyspace.lease_timer_mut(id) else {
            return 0;
        };
        timer.ends_ms = timer.ends_ms.max(self.clock.now_ms() + millis(ttl));
        ttl
    }

    /// Returns the end of a lease on the lease clock, without its extension. Zero on other members than the leader.
    pub(crate) fn end_ms(&self, keyspace: &Keyspace, id: LeaseId) -> u64 {
        let lease = self.leading.as_ref().zip(keyspace.lease(id));
        // The timer may not be set yet.
        lease.map_or(0, |(leading, lease)| {
            lease.timer.ends_ms.max(leading.first_end_ms(lease))
        })
    }

    /// Returns the time that is left to a lease, and at most its whole time.
    fn left_ms(&self, keyspace: &Keyspace, id: LeaseId) -> u64 {
        let lease = self.leading.as_ref().zip(keyspace.lease(id));
        lease.map_or(0, |(leading, lease)| {
            let ends_ms = leading.extended_ms(lease.ttl_seconds, self.end_ms(keyspace, id));
            ends_ms
                .saturating_sub(self.clock.now_ms())
                .min(millis(lease.ttl_seconds))
        })
    }
}

fn millis(ttl_seconds: i64) -> u64 {
    let millis = u64::try_from(ttl_seconds)
        .unwrap_or(0)
        .saturating_mul(1_000);
    // Leaves room for the clock. The API bounds the time of a new lease, but not that of one in a restored snapshot.
    millis.min(u64::MAX / 2)
}

impl Shard {
    /// Gives every lease its whole or its remaining time. The leases of a copy have no timers, because their clients renew at the source.
    pub(in crate::shard) fn lead_leases(&mut self) {
        if self.state.cluster.migration_at_head().is_copy() {
            return self.leases.step_down();
        }
        let extension_timeouts = match self.raft.has_failed_over() {
            true => FAILOVER_EXTENSION_TIMEOUTS,
            false => EXTENSION_TIMEOUTS,
        };
        let times = LeaseTimes {
            extension: extension_timeouts * self.raft.timeout_ceiling(),
            interval: self.settings.lease_checkpoint_interval,
            grace_seconds: self.lease_seconds_min(),
        };
        self.leases.lead(times, self.settings.planted);
    }

    /// Sets timers of leases. Called when nothing is left to apply: then every lease that this leader did not grant is in the
    /// table.
    pub(in crate::shard) fn run_lease_timers(&mut self, steps: &mut Steps) {
        self.leases.run(&mut self.state.keyspace, steps);
        if self.settings.planted.has(Defect::ExpiredByFormerLeader)
            && let Some(leader) = self
                .raft
                .leader()
                .filter(|leader| *leader != self.raft.id())
            && let Some(id) = self.leases.next_over(&self.state.keyspace)
        {
            let body = WriteRequest::Lease(LeaseRequest::Revoke(id));
            self.group.messages.push((
                leader,
                PeerMessage::Forward {
                    request: 0,
                    patience: LEASE_GAP_MAX,
                    term: None,
                    user: None,
                    body,
                },
            ));
        }
    }

    /// Ends a lease whose time is over, by an entry of its own as etcd does. Returns false if there is none.
    pub(in crate::shard) fn end_lease(&mut self, steps: &mut Steps) -> bool {
        if self.stopping {
            return false;
        }
        let Some(id) = self.leases.next_over(&self.state.keyspace) else {
            return false;
        };
        let end = WriteRequest::Lease(LeaseRequest::Revoke(id));
        // If it cannot be ended now, its timer tries again.
        if self.check_state(&end).is_ok()
            && let Ok(plan) = self.state.keyspace.plan_lease_end(id)
        {
            self.counts.leases_expired += 1;
            self.requests.work = Work::of_write(&end);
            self.carry_out(Recipient::NOBODY, plan, steps);
        }
        true
    }

    /// Logs the checkpoints of leases that are due. Returns false if there are none.
    pub(in crate::shard) fn checkpoint_leases(&mut self, steps: &mut Steps) -> bool {
        let mut leases = self
            .leases
            .take_checkpoints(&self.state.keyspace, self.settings.planted);
        if leases.is_empty() {
            return false;
        }
        // A lease without this checkpoint only lasts longer. With a checkpoint that cannot commit, it could not be renewed.
        leases.retain(|(_, seconds)| *seconds == 0 || !self.raft.is_commit_stalled());
        if !(leases.is_empty() || self.stopping || self.storage.is_full()) {
            let _logged = self.log_checkpoints(&leases, steps);
        }
        true
    }

    /// Clears the checkpoints of leases that are renewed. The next leader would end them too early otherwise.
    pub(in crate::shard) fn clear_checkpoints(
        &mut self,
        ids: &[LeaseId],
        steps: &mut Steps,
    ) -> Result<(), Refusal> {
        let keyspace = &self.state.keyspace;
        let has_checkpoint =
            |id: &&LeaseId| keyspace.lease(**id).is_some_and(Lease::has_checkpoint);
        let leases: Vec<_> = ids
            .iter()
            .filter(has_checkpoint)
            .map(|id| (*id, 0))
            .collect();
        if leases.is_empty() {
            return Ok(());
        }
        self.log_checkpoints(&leases, steps)?;
        for (id, _) in leases {
            if let Some((_, timer)) = self.state.keyspace.lease_timer_mut(id) {
                timer.checkpointed = self.raft.last_index();
            }
        }
        Ok(())
    }

    fn log_checkpoints(
        &mut self,
        leases: &[(LeaseId, i64)],
        steps: &mut Steps,
    ) -> Result<(), Refusal> {
        self.storage.check_room(0)?;
        let last = self.raft.last_index();
        let plan = self.state.keyspace.plan_lease_checkpoints(leases);
        self.carry_out(Recipient::NOBODY, plan, steps);
        if self.raft.last_index() == last {
            return Err(Refusal::TooManyRequests);
        }
        Ok(())
    }

    /// Gives leases their whole time again. Returns each with that time in seconds, or with zero if it has ended.
    pub(in crate::shard) fn reset_timers(
        &mut self,
        ids: &[LeaseId],
        steps: &mut Steps,
    ) -> Vec<(LeaseId, i64)> {
        steps.take_many(ids.len() * LEASE_STEPS);
        let keyspace = &mut self.state.keyspace;
        let apply = self.requests.job.as_ref().and_then(WriteJob::apply);
        let mut renew = |id: LeaseId| {
            if apply.is_some_and(|apply| apply.ends(id)) {
                return 0;
            }
            if self.settings.planted.has(Defect::LeaseNotRenewed) {
                return keyspace.lease(id).map_or(0, |lease| lease.ttl_seconds);
            }
            self.leases.renew(keyspace, id)
        };
        ids.iter().map(|&id| (id, renew(id))).collect()
    }

    /// Returns the index of the last entry that a response about these renewals relies on. `None` if a checkpoint must be
    /// cleared first.
    pub(in crate::shard) fn renewals_rely_on(
        &self,
        renewed: &[(LeaseId, i64)],
        steps: &mut Steps,
    ) -> Option<Index> {
        let (keyspace, last) = (&self.state.keyspace, self.raft.last_index());
        renewed
            .iter()
            .try_fold(Index(0), |highest, &(id, ttl_seconds)| {
                let index = match keyspace.lease(id) {
                    None => keyspace.lease_absent_from(id, steps),
                    Some(_) if ttl_seconds == 0 => last,
                    Some(lease) if lease.has_checkpoint() => return None,
                    Some(lease) => lease.logged().min(last),
                };
                Some(highest.max(index))
            })
    }

    /// Renews a lease whose revocation is not committed. Returns its TTL, and the commit indexes at which it still exists.
    /// `None` if its time is over, or if a checkpoint would shorten it under a leader that lacks the revocation.
    pub(in crate::shard) fn renew_revoked(
        &mut self,
        id: LeaseId,
        steps: &mut Steps,
    ) -> Option<(i64, Range<Index>)> {
        let (end, lease) = self.state.keyspace.ending_lease_mut(id, steps)?;
        let now_ms = self.leases.clock.now_ms();
        (now_ms < lease.timer.ends_ms && !lease.has_checkpoint()).then(|| {
            lease.timer.ends_ms = now_ms + millis(lease.ttl_seconds);
            (lease.ttl_seconds, lease.logged()..end)
        })
    }

    /// Begins the time of a lease that was granted just now.
    pub(in crate::shard) fn begin_lease(&mut self, id: LeaseId) {
        self.leases.granted(&mut self.state.keyspace, id);
    }

    /// Answers a request about leases that changes no key and no grant.
    pub(in crate::shard) fn answer_lease(
        &mut self,
        recipient: Recipient,
        request: LeaseRequest,
        steps: &mut Steps,
    ) {
        let keyspace = &self.state.keyspace;
        let response = match request {
            LeaseRequest::TimeToLive { id, keys: true }
                if keyspace.has_too_large_lease_keys(id) =>
            {
                steps.take_many(keyspace.lease_key_count(id));
                let limit = KeyspaceError::Limit(WriteLimit::ResponseBytes);
                return self.wait_at_head(recipient, Err(limit.into()));
            }
            LeaseRequest::TimeToLive { id, keys } => {
                let keys = match keys {
                    true => keyspace.lease_keys(id),
                    false => Vec::new(),
                };
                steps.take_many(keys.len());
                let left_seconds = self.leases.left_ms(keyspace, id) / 1_000;
                let lease = keyspace.lease(id);
                LeaseResponse::TimeToLive {
                    id,
                    left_seconds: lease.map(|_| left_seconds),
                    granted_seconds: lease.map_or(0, |lease| lease.ttl_seconds),
                    keys,
                }
            }
            LeaseRequest::Grant { .. } | LeaseRequest::Revoke(_) | LeaseRequest::KeepAlive(_) => {
                return;
            }
        };
        self.wait_at_head(recipient, Ok(Response::Lease(response)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::write::apply::ApplyJob;
    use crate::keyspace::write::effects::{ArchivedEffect, Effect};

    /// Table of leases with a leader's timers.
    struct Leader {
        keyspace: Keyspace,
        timers: LeaseTimers,
        now: Instant,
    }

    impl Leader {
        fn new() -> Leader {
            let mut timers = LeaseTimers::default();
            timers.lead(LeaseTimes::default(), Planted::NOTHING);
            let mut leader = Leader {
                keyspace: Keyspace::new(),
                timers,
                now: Instant(1),
            };
            leader.pass(Duration::from_secs(1));
            leader
        }

        fn apply(&mut self, effect: Effect) {
            let bytes =
                rkyv::to_bytes::<rkyv::rancor::Error>(&vec![effect]).expect("memory suffices");
            let effects = rkyv::access::<rkyv::Archived<Vec<Effect>>, rkyv::rancor::Error>(&bytes);
            let effects: &[ArchivedEffect] = effects.expect("just archived");
            let index = Index(self.keyspace.applied_index().0 + 1);
            let mut apply = ApplyJob::replay(&mut self.keyspace, index);
            let applied = apply.run(&mut self.keyspace, effects, &mut Steps::new(1_000));
            assert!(applied.is_some());
            self.keyspace.commit(index);
        }

        fn grant(&mut self, id: i64, ttl_seconds: i64) {
            self.apply(Effect::GrantLease { id, ttl_seconds });
            self.timers.granted(&mut self.keyspace, LeaseId(id));
        }

        fn pass(&mut self, span: Duration) {
            self.now = self.now + span;
            self.timers.advance(self.now);
            self.timers
                .run(&mut self.keyspace, &mut Steps::new(1_000_000));
        }

        fn scheduled(&self) -> usize {
            let leading = self.timers.leading.as_ref().expect("it leads");
            let scheduled = leading.slots.values().map(Vec::len).sum();
            assert_eq!(leading.scheduled, scheduled);
            scheduled
        }
    }

    /// Goal: leases that are revoked long before their time do not pile up, and the others still end at theirs.
    #[test]
    fn leases_that_end_early_are_forgotten() {
        let mut leader = Leader::new();
        leader.grant(1, 2);
        for _ in 0..3 * LEASES_ENDED_EARLY_MAX {
            leader.grant(2, 1_000_000);
            leader.apply(Effect::EndLease { id: 2 });
            leader.pass(Duration::ZERO);
            assert!(leader.scheduled() <= LEASES_ENDED_EARLY_MAX + 4);
        }
        leader.pass(Duration::from_secs(1));
        assert_eq!(leader.timers.next_over(&leader.keyspace), None);
        leader.pass(Duration::from_secs(1));
        leader.pass(Duration::from_secs(1));
        let over = leader.timers.next_over(&leader.keyspace);
        assert_eq!(over, Some(LeaseId(1)));
    }

    /// Goal: no time to live is too long for the clock.
    #[test]
    fn endless_lease() {
        let mut leader = Leader::new();
        leader.grant(1, i64::MAX);
        leader.pass(Duration::from_secs(1));
        assert!(leader.timers.left_ms(&leader.keyspace, LeaseId(1)) > u64::MAX / 4);
    }
}
