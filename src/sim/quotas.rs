//! Small quotas and memory budgets, and the operator's response to alarms: delete, compact, disarm.

use bytes::Bytes;
use kontiki_engine::base::limits::RECLAIM_HEADROOM_DIVISOR;
use kontiki_engine::keyspace::request::{DeleteRangeRequest, PutRequest};
use kontiki_engine::shard::event::{AlarmKind, AlarmRequest, Request, WriteRequest};

use super::checker::history::value_of;
use super::checker::{Promise, Verdict, Violation, broken};
use super::clock::Moment;
use super::cluster::Cluster;
use super::conditions::Conditions;
use super::dice::Dice;
use super::member::Process;

/// Room for short values and leases.
const SHORT_VALUES_BYTES: u64 = 10_000;

/// Limit on the memory of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    pub bytes: u64,
    /// Whether it is `--memory-budget-bytes`, not `--quota-backend-bytes`.
    pub is_budget: bool,
}

impl Limit {
    /// Draws a limit that the clients reach now and then.
    pub(super) fn draw(conditions: &Conditions, dice: &mut Dice) -> Limit {
        Limit {
            bytes: SHORT_VALUES_BYTES + dice.between(1, 3) * conditions.value_long_max as u64,
            is_budget: dice.below(2) == 0,
        }
    }
}

impl Process {
    /// Returns the measured memory: the keys, and a rest that varies up to three eighths of the budget.
    pub(super) fn memory_used_bytes(&self, now: Moment) -> u64 {
        let eighths = now.since(Moment(0)).as_secs() / 2 % 4;
        self.setup.limit.map_or(0, |limit| {
            self.shard.keyspace().size_bytes() + limit.bytes * eighths / 8
        })
    }
}

impl Cluster {
    /// Checks that the values above the compaction floor fit into the limit, while all members have it.
    pub(super) fn check_limit(&self) -> Verdict {
        let leader = self.first_leader().and_then(|leader| self.shard(leader));
        let (Some(limit), Some(leader)) = (self.conditions.setup.limit, leader) else {
            return Ok(());
        };
        let keyspace = leader.keyspace();
        let kept = keyspace.compacted_revision().max(1) + 1..=keyspace.committed_revision();
        let changes = kept.filter_map(|revision| self.history.model().changes(revision));
        let values = changes.flatten().filter_map(|change| change.value.as_ref());
        let bytes: u64 = values.map(|value| value.len() as u64).sum();
        if bytes > limit.bytes + limit.bytes / RECLAIM_HEADROOM_DIVISOR {
            return Err(broken(
                Promise::WithinLimit,
                format_args!("the history has {bytes} bytes of values under {limit:?}"),
            ));
        }
        Ok(())
    }

    /// Frees space and disarms alarms. A process must clear the CORRUPT alarm that it has raised by itself.
    pub(super) fn attend_to_alarms(&mut self) -> Verdict {
        let Some(leader) = self.first_leader() else {
            return Ok(());
        };
        let process = self.members[leader]
            .process
            .as_ref()
            .expect("a leader runs");
        let mut alarms = process.shard.cluster().alarms();
        alarms.retain(|alarm| alarm.kind == AlarmKind::NoSpace || process.began_with_corrupt_alarm);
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

    /// Step of a runbook: puts long values until the cluster rejects one.
    pub(super) fn fill(&mut self) -> Result<bool, Violation> {
        self.check_limit()?;
        match self.is_filler_stored() {
            Some(false) if self.statistics.no_space > 0 => return Ok(true),
            Some(_) => self.put_filler()?,
            None => {}
        }
        Ok(false)
    }

    /// Step of a runbook: frees space until the cluster accepts a long value again.
    pub(super) fn make_room(&mut self) -> Result<bool, Violation> {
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
        self.progress.filler = Some(operation);
        let put = PutRequest {
            key: filler_key(operation),
            value: value_of(operation, 0, self.conditions.value_long_max / 3),
            ..PutRequest::default()
        };
        self.ask(0, Request::from(put), "fill", false)
    }

    /// Returns whether the key of the last such put exists; `None` while that put is pending.
    fn is_filler_stored(&self) -> Option<bool> {
        let Some(operation) = self.progress.filler else {
            return Some(true);
        };
        let model = self.history.model();
        let stored = model.key_at(&filler_key(operation), model.revision());
        (!self.asked.contains_key(&operation)).then_some(stored.is_some())
    }
}

/// Returns a key below all ranges that the clients delete.
fn filler_key(operation: u32) -> Bytes {
    Bytes::from(format!("f{operation}"))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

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
