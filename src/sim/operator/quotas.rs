//! Small quotas and memory budgets, and the operator's response to alarms: delete, compact, disarm.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_engine::base::limits::{
    ANSWER_VALUE_SHARED_BYTES_MIN, DIFFERENCE_VALUE_BYTES_MIN, RECLAIM_HEADROOM_DIVISOR,
};
use kontiki_engine::keyspace::request::{DeleteRangeRequest, PutRequest};
use kontiki_engine::raft::majority_value;
use kontiki_engine::shard::HeapUsage;
use kontiki_engine::shard::event::{
    AlarmKind, AlarmRequest, Refusal, Request, Response, WriteRequest,
};
use kontiki_engine::shard::size::answer_bytes;

use crate::checker::history::{TEXT_ALPHABET, value_of};
use crate::checker::{Promise, Verdict, Violation, broken};
use crate::clock::Moment;
use crate::cluster::{Cluster, Next};
use crate::conditions::Conditions;
use crate::dice::Dice;
use crate::member::Process;

/// Room for short values and leases.
const SHORT_VALUES_BYTES: u64 = 10_000;
/// Ratio of the large budgets to the small ones.
const LARGE_BUDGET_FACTOR: u64 = 3;
/// Changes of the leader while large members are down, and the election timeouts between two of them.
const LEADER_CHANGES: u32 = 5;
const LEADER_CHANGE_TIMEOUTS: u32 = 5;
/// Prefix of the runbook's keys. It is below all ranges that the clients delete.
const FILLER_PREFIX: &str = "f";
/// Mean number of the runbook's looks between two puts that are expected to fail.
const LOOKS_PER_PUT: u64 = 25;
/// Large responses that slow clients keep at a time.
const UNREAD_RESPONSES: usize = 8;
/// Holes that leave writes no room under any budget.
const HOLE_BYTES: u64 = 1 << 62;

/// Limit on the memory of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    pub bytes: u64,
    /// Whether it is `--memory-budget-bytes`, not `--quota-backend-bytes`.
    pub is_budget: bool,
    /// A bit for each member with a large budget. The pattern repeats after eight members.
    pub large_members: u8,
}

impl Limit {
    /// Draws a limit that the clients reach now and then.
    pub(crate) fn draw(conditions: &Conditions, dice: &mut Dice) -> Limit {
        let bytes = SHORT_VALUES_BYTES + dice.between(1, 3) * conditions.value_long_max as u64;
        let is_budget = dice.below(2) == 0;
        Limit {
            bytes,
            is_budget,
            large_members: if is_budget { dice.below(256) as u8 } else { 0 },
        }
    }

    pub(crate) fn bytes_of(self, number: usize) -> u64 {
        match (self.large_members >> (number % 8)) & 1 {
            0 => self.bytes,
            _ => LARGE_BUDGET_FACTOR * self.bytes,
        }
    }
}

impl Process {
    /// Returns the measured memory: the keys, what readers keep, and a rest that varies up to three eighths of a small budget.
    pub(crate) fn memory_used_bytes(&self, now: Moment) -> u64 {
        let eighths = now.since(Moment(0)).as_secs() / 2 % 4;
        self.setup.limit.map_or(0, |limit| {
            let keyspace = self.shard.keyspace();
            keyspace.stored_bytes() + keyspace.reader_bytes() + limit.bytes * eighths / 8
        })
    }
}

impl Cluster {
    /// Lets a slow client keep a response, and with it versions that the member may drop.
    pub(crate) fn read_slowly(&mut self, result: &Result<Response, Refusal>) {
        if answer_bytes(result) >= ANSWER_VALUE_SHARED_BYTES_MIN as u64 {
            self.unread.push_front(result.clone());
            self.unread.truncate(UNREAD_RESPONSES);
        }
    }

    /// Checks that a leader which rejects writes for space counts no memory that only readers keep.
    pub(crate) fn check_no_space(&self) -> Verdict {
        let leader = self.first_leader();
        let process = leader.and_then(|leader| self.members[leader].process.as_ref());
        let Some((shard, limit)) = process.and_then(|it| Some((&it.shard, it.setup.limit?))) else {
            return Ok(());
        };
        let (keyspace, used_bytes) = (shard.keyspace(), shard.figures().memory_used_bytes);
        let own_bytes = keyspace.stored_bytes() + keyspace.deletion_bytes() + limit.bytes * 3 / 8;
        if used_bytes > own_bytes {
            return Err(broken(
                Promise::WithinLimit,
                format_args!(
                    "a write is rejected for {used_bytes} bytes of memory, and the leader has at most {own_bytes} without readers"
                ),
            ));
        }
        Ok(())
    }

    /// Gives a member with a limit many holes in every third quarter of a second. Members differ in these times, so a
    /// defragmentation that changes any state makes them diverge.
    pub(crate) fn measure_heap(&mut self, number: usize, used_bytes: u64) {
        let member = &mut self.members[number];
        let Some(process) = member
            .process
            .as_mut()
            .filter(|process| process.setup.limit.is_some())
        else {
            return;
        };
        let quarters = self.now.since(Moment(0)).as_millis() as usize / 250;
        let usage = HeapUsage {
            used_bytes,
            hole_bytes: HOLE_BYTES * u64::from(quarters % 3 == number % 3),
            large_bytes: self.conditions.value_long_max / 2,
            ..HeapUsage::default()
        };
        let effects = process
            .shard
            .heap_measured(usage, member.clock.read(self.now));
        self.statistics.heap_passes += u64::from(effects.has_pass);
    }

    /// Checks that the values fit into the largest limit, while all members have theirs. Under faults, a leader may lack
    /// the reports of smaller followers.
    pub(crate) fn check_limit(&self) -> Verdict {
        let limits = (0..self.members.len())
            .filter_map(|number| Some(self.conditions.setup.limit?.bytes_of(number)));
        limits
            .max()
            .map_or(Ok(()), |bytes| self.check_values(i64::MAX, bytes))
    }

    /// Checks that the values from the compaction floor up to `revision` fit into a limit.
    fn check_values(&self, revision: i64, limit_bytes: u64) -> Verdict {
        let Some(leader) = self.first_leader().and_then(|leader| self.shard(leader)) else {
            return Ok(());
        };
        let keyspace = leader.keyspace();
        let kept =
            keyspace.compacted_revision().max(1) + 1..=keyspace.committed_revision().min(revision);
        let changes = kept.filter_map(|revision| self.history.model().changes(revision));
        let values = changes
            .flatten()
            .filter_map(|change| Some((&change.key, change.value.as_ref()?)));
        let is_budget = self
            .conditions
            .setup
            .limit
            .is_some_and(|limit| limit.is_budget);
        let (mut bytes, mut last_large) = (0, BTreeMap::new());
        for (key, value) in values {
            match is_budget && value.len() >= DIFFERENCE_VALUE_BYTES_MIN {
                true => drop(last_large.insert(key, value)),
                false => bytes += value.len() as u64,
            }
        }
        // A budget counts stored bytes. No packing saves the random bytes of a value that has no large successor.
        let last_bytes = last_large.into_values().flat_map(|value| value.iter());
        bytes += last_bytes.filter(|byte| **byte >= TEXT_ALPHABET).count() as u64;
        if bytes > limit_bytes + limit_bytes / RECLAIM_HEADROOM_DIVISOR {
            return Err(broken(
                Promise::WithinLimit,
                format_args!(
                    "the history has {bytes} bytes of values under a limit of {limit_bytes}"
                ),
            ));
        }
        Ok(())
    }

    /// Frees space and disarms alarms. A process must clear the CORRUPT alarm that it has raised by itself.
    pub(crate) fn attend_to_alarms(&mut self) -> Verdict {
        let Some(leader) = self.first_leader() else {
            return Ok(());
        };
        let process = self.members[leader]
            .process
            .as_ref()
            .expect("a leader runs");
        let mut alarms = process.shard.cluster().alarms();
        alarms.retain(|alarm| alarm.kind == AlarmKind::NoSpace || process.began_with_corrupt_alarm);
        // The alarm for a budget is not in the log, and ends by itself.
        let has_budget = |number| {
            self.setup_of(number)
                .limit
                .is_some_and(|limit| limit.is_budget)
        };
        if alarms.is_empty()
            && self.present().into_iter().any(has_budget)
            && process
                .shard
                .status()
                .alarms
                .iter()
                .any(|alarm| alarm.kind == AlarmKind::NoSpace)
        {
            return self.free_space(leader);
        }
        for alarm in alarms {
            let serving = self.serving();
            let at = serving[self.dice.place(serving.len())];
            if alarm.kind == AlarmKind::NoSpace {
                self.free_space(at)?;
            }
            self.statistics.disarms += 1;
            let disarm = WriteRequest::Alarm(AlarmRequest::Deactivate(alarm.member, alarm.kind));
            self.ask(at, disarm.into(), "disarm", false)?;
        }
        Ok(())
    }

    /// Compacts all that clients have seen, and deletes all keys for the next compaction.
    fn free_space(&mut self, at: usize) -> Verdict {
        let compact = WriteRequest::Compact {
            revision: self.history.seen().max(1),
            physical: true,
        };
        self.ask(at, compact.into(), "compact", false)?;
        let delete = DeleteRangeRequest {
            range: self.everything.clone(),
            prev_kv: false,
        };
        self.ask(at, delete.into(), "delete all", false)
    }

    /// Step of a runbook: puts long values until the cluster rejects one. An accepted value must fit at a majority, and a
    /// smaller member must not stop that majority.
    pub(crate) fn fill(&mut self) -> Result<bool, Violation> {
        self.check_limit()?;
        let (Some(limit), Some(leader)) = (self.conditions.setup.limit, self.first_leader()) else {
            self.progress.filler = None;
            return Ok(false);
        };
        let majority_bytes =
            majority_value((0..self.options.members).map(|number| limit.bytes_of(number)));
        let keyspace = self.shard(leader).expect("a leader runs").keyspace();
        let is_full = majority_bytes == limit.bytes || keyspace.size_bytes() > majority_bytes / 2;
        match self.is_filler_stored() {
            Some(false) if self.statistics.no_space > 0 && is_full => return Ok(true),
            Some(_) => {
                if let Some(revision) = self.filler_revision() {
                    self.check_values(revision, majority_bytes)?;
                }
                self.put_filler()?;
            }
            None => {}
        }
        Ok(false)
    }

    /// Step of a runbook: puts long values until they exceed the small limit, or the cluster rejects one.
    pub(crate) fn fill_small_members(&mut self) -> Result<bool, Violation> {
        let limit = self
            .conditions
            .setup
            .limit
            .expect("the runbook has a limit");
        let Some(is_stored) = self.is_filler_stored() else {
            return Ok(false);
        };
        if self.fillers_bytes() > limit.bytes * 3 / 2 || !is_stored && self.statistics.no_space > 0
        {
            self.progress.filler = None;
            return Ok(true);
        }
        self.put_filler().map(|()| false)
    }

    /// Returns the members with the largest limits, as many as may fail.
    pub(crate) fn large_minority(&self) -> Vec<usize> {
        let limit = self
            .conditions
            .setup
            .limit
            .expect("the runbook has a limit");
        let mut members = self.present();
        members.sort_by_key(|&number| limit.bytes_of(number));
        members.split_off(self.minority().start)
    }

    /// Step of a runbook: puts long values while the leader stalls, hands over and restarts. A minority is down, so an
    /// accepted value must fit at all other members.
    pub(crate) fn fill_across_leaders(&mut self) -> Result<bool, Violation> {
        let limit = self
            .conditions
            .setup
            .limit
            .expect("the runbook has a limit");
        let running = self.present().into_iter();
        let running = running.filter(|&number| !self.members[number].is_off);
        let least_bytes = running.map(|number| limit.bytes_of(number)).min();
        let least_bytes = least_bytes.expect("a majority runs");
        let bytes = self.fillers_bytes();
        if self.filler_revision().is_some() && bytes > least_bytes * 3 / 2 {
            return Err(broken(
                Promise::WithinLimit,
                format_args!(
                    "a put makes {bytes} bytes, but the majority needs a member with {least_bytes}"
                ),
            ));
        }
        let ((count, at), timeout) = (self.progress.changes, self.longest_timeout());
        let is_due = self.now.since(at) >= LEADER_CHANGE_TIMEOUTS * timeout;
        if is_due && count == LEADER_CHANGES {
            return Ok(self.is_filler_stored().is_some());
        }
        if is_due && let Some(leader) = self.first_leader() {
            self.progress.changes = (count + 1, self.now);
            self.statistics.overfull_changes += u64::from(bytes > least_bytes);
            self.change_leader(leader);
        }
        if self.is_filler_stored().is_some() && self.dice.below(LOOKS_PER_PUT) == 0 {
            self.put_filler()?;
        }
        Ok(false)
    }

    fn change_leader(&mut self, leader: usize) {
        match self.dice.below(3) {
            0 => self.isolate(leader, self.longest_timeout() * 3 / 2),
            1 => {
                let mut not_to = self.large_minority();
                not_to.push(leader);
                self.order_transfer(&not_to);
            }
            _ => {
                self.crash(leader, None);
                self.schedule.plan(self.now, Next::Start(leader));
            }
        }
    }

    /// Returns the bytes of the values that the runbook has stored.
    fn fillers_bytes(&self) -> u64 {
        self.history.model().prefix_bytes(FILLER_PREFIX.as_bytes())
    }

    /// Step of a runbook: frees space until the cluster accepts a long value again.
    pub(crate) fn make_room(&mut self) -> Result<bool, Violation> {
        let is_stored = self.is_filler_stored();
        if is_stored == Some(false) {
            self.free_space(0)?;
            self.attend_to_alarms()?;
            self.put_filler()?;
        }
        Ok(is_stored == Some(true))
    }

    fn put_filler(&mut self) -> Verdict {
        let operation = self.history.next_operation();
        let mut members = self.present().into_iter();
        let Some(at) = members.find(|&number| self.accepts_calls(number)) else {
            return Ok(());
        };
        self.progress.filler = Some(operation);
        let put = PutRequest {
            key: filler_key(operation),
            value: value_of(operation, 0, self.conditions.value_long_max / 3),
            ..PutRequest::default()
        };
        self.ask(at, Request::from(put), "fill", false)
    }

    /// Returns whether the key of the last such put exists; `None` while that put is pending.
    fn is_filler_stored(&self) -> Option<bool> {
        let Some(operation) = self.progress.filler else {
            return Some(true);
        };
        (!self.asked.contains_key(&operation)).then(|| self.filler_revision().is_some())
    }

    fn filler_revision(&self) -> Option<i64> {
        let model = self.history.model();
        let stored = model.key_at(&filler_key(self.progress.filler?), model.revision());
        stored.map(|kv| kv.mod_revision)
    }
}

fn filler_key(operation: u32) -> Bytes {
    Bytes::from(format!("{FILLER_PREFIX}{operation}"))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Fills three members. Those in `actual` have large budgets, while the checks assume those in `expected`.
    fn fill(actual: u8, expected: u8) -> Result<(), Promise> {
        let mut cluster = Cluster::scripted(3);
        let bytes = 3 * cluster.conditions.value_long_max as u64;
        let limit = |large_members| {
            Some(Limit {
                bytes,
                is_budget: true,
                large_members,
            })
        };
        cluster.conditions.setup.limit = limit(expected);
        for member in &mut cluster.members {
            member.setup.limit = limit(actual);
        }
        cluster.run_for(Duration::from_secs(5));
        for _ in 0..300 {
            cluster.run_for(Duration::from_millis(100));
            if cluster.fill().map_err(|violation| violation.promise)? {
                return Ok(());
            }
        }
        Err(Promise::Liveness)
    }

    /// Goal: with any mix of budgets, a cluster holds what a majority has room for. The checks notice more and less.
    #[test]
    fn unequal_budgets() {
        for large_members in 0..8 {
            assert_eq!(
                fill(large_members, large_members),
                Ok(()),
                "{large_members:03b}"
            );
        }
        assert_eq!(fill(0b111, 0b001), Err(Promise::WithinLimit));
        assert_eq!(fill(0b001, 0b011), Err(Promise::Liveness));
    }

    /// Goal: the check notices members that ignore their limit.
    #[test]
    fn exceeded_limit_is_noticed() {
        let mut cluster = Cluster::scripted(1);
        cluster.conditions.setup.limit = Some(Limit::draw(&cluster.conditions, &mut cluster.dice));
        let violation = (0..100).find_map(|_| {
            cluster.run_for(Duration::from_secs(1));
            cluster.fill().err()
        });
        assert_eq!(
            violation.map(|violation| violation.promise),
            Some(Promise::WithinLimit)
        );
    }
}
