//! Drives a keyspace as a shard does: plan, archive, apply; each job in slices of a chosen size.

use std::ops::ControlFlow;

use kontiki_engine::base::{Index, LeaseId};
use kontiki_engine::keyspace::read::events::{Event, EventPage, EventReader, EventsCompacted};
use kontiki_engine::keyspace::read::range::{RangeJob, RangeResult};
use kontiki_engine::keyspace::request::*;
use kontiki_engine::keyspace::revision::{Revision, View};
use kontiki_engine::keyspace::steps::Steps;
use kontiki_engine::keyspace::walk::state::{StateVersion, StateWalk};
use kontiki_engine::keyspace::write::apply::{Applied, ApplyJob};
use kontiki_engine::keyspace::write::effects::{ArchivedEffect, Effect};
use kontiki_engine::keyspace::write::txn::{Plan, PlanJob};
use kontiki_engine::keyspace::{Form, Keyspace, TruncateJob};
use rkyv::rancor::Error;

/// A request that may change something.
#[derive(Clone, Debug)]
pub(crate) enum Write {
    Put(PutRequest),
    DeleteRange(DeleteRangeRequest),
    Txn(TxnRequest),
    Compact(i64),
    GrantLease(LeaseId, i64),
    EndLease(LeaseId),
}

pub(crate) struct Rig {
    pub(crate) keyspace: Keyspace,
    pub(crate) slice: usize,
}

impl Rig {
    pub(crate) fn new(slice: usize) -> Rig {
        Rig {
            keyspace: Keyspace::new(),
            slice,
        }
    }

    pub(crate) fn plan(&mut self, write: Write) -> Result<Plan, KeyspaceError> {
        let keyspace = &mut self.keyspace;
        let mut job = match write {
            Write::Put(request) => return keyspace.plan_put(request),
            Write::Compact(revision) => return keyspace.plan_compact(revision),
            Write::GrantLease(id, ttl) => return keyspace.plan_lease_grant(id, ttl),
            Write::EndLease(id) => return keyspace.plan_lease_end(id),
            Write::DeleteRange(request) => PlanJob::delete_range(keyspace, request),
            Write::Txn(request) => PlanJob::txn(keyspace, request, View::Head),
        };
        loop {
            if let Some(result) = job.run(keyspace, &mut Steps::new(self.slice)) {
                return result;
            }
        }
    }

    /// Plans and applies; the entry's effects are empty when none was needed.
    pub(crate) fn write(&mut self, write: Write) -> Result<(Applied, Vec<u8>), KeyspaceError> {
        let plan = self.plan(write)?;
        if plan.effects.is_empty() {
            return Ok((self.read(plan), vec![]));
        }
        let entry = archive(&plan.effects);
        let index = self.keyspace.applied_index().next();
        let job = ApplyJob::lead(&mut self.keyspace, index, plan.script);
        Ok((self.finish(job, &entry), entry))
    }

    pub(crate) fn replay(&mut self, entry: &[u8]) -> Applied {
        let index = self.keyspace.applied_index().next();
        let job = ApplyJob::replay(&mut self.keyspace, index);
        self.finish(job, entry)
    }

    pub(crate) fn read(&mut self, plan: Plan) -> Applied {
        let mut job = ApplyJob::read(plan.script);
        loop {
            if let Some(applied) = job.run(&mut self.keyspace, &[], &mut Steps::new(self.slice)) {
                return applied;
            }
        }
    }

    pub(crate) fn finish(&mut self, mut job: ApplyJob, entry: &[u8]) -> Applied {
        loop {
            if let Some(applied) = job.run(
                &mut self.keyspace,
                effects(entry),
                &mut Steps::new(self.slice),
            ) {
                return applied;
            }
        }
    }

    pub(crate) fn range(&mut self, request: RangeRequest) -> Result<RangeResult, KeyspaceError> {
        let mut job = RangeJob::new(&mut self.keyspace, request)?;
        loop {
            if let Some(answer) = job.run(&self.keyspace, &mut Steps::new(self.slice)) {
                return Ok(answer);
            }
        }
    }

    pub(crate) fn truncate(&mut self, after: Index) {
        let mut job = TruncateJob::new(&mut self.keyspace, after);
        while !job.run(&mut self.keyspace, &mut Steps::new(self.slice)) {}
    }

    pub(crate) fn reclaim_all(&mut self) {
        while self.keyspace.reclaim(&mut Steps::new(self.slice)) {}
    }

    pub(crate) fn events(
        &self,
        from: i64,
        range: &KeyRange,
    ) -> Result<Vec<Event>, EventsCompacted> {
        let mut events = vec![];
        let mut next = Revision { main: from, sub: 0 };
        let floor = self.keyspace.compacted_revision();
        if from < floor {
            return Err(EventsCompacted { floor });
        }
        while next.main <= self.keyspace.committed_revision() {
            // Pages of one, a few or all events.
            let (mut page, _) = self.page(range, next, 200 * self.slice.min(1 << 20));
            events.append(&mut page.events);
            next = page.next;
        }
        Ok(events)
    }

    /// Reads a page of events. Returns it with the number of slices.
    pub(crate) fn page(
        &self,
        range: &KeyRange,
        from: Revision,
        bytes_max: usize,
    ) -> (EventPage, usize) {
        let mut reader = EventReader::new(range, true, from, bytes_max);
        let run = |slices| {
            Some((
                reader.run(&self.keyspace, &mut Steps::new(self.slice))?,
                slices,
            ))
        };
        (1..).find_map(run).expect("a page ends")
    }
}

pub(crate) fn archive(effects: &Vec<Effect>) -> Vec<u8> {
    rkyv::to_bytes::<Error>(effects)
        .expect("memory suffices")
        .to_vec()
}

pub(crate) fn effects(entry: &[u8]) -> &[ArchivedEffect] {
    rkyv::access::<rkyv::Archived<Vec<Effect>>, Error>(entry).expect("it was just archived")
}

/// Shows all versions of a walk.
pub(crate) fn show_all(
    mut walk: StateWalk,
    keyspace: &Keyspace,
    mut show: impl FnMut(StateVersion<'_>, Form),
) {
    walk.run(keyspace, &mut Steps::new(usize::MAX), |version, _| {
        version.show(&mut show).expect("an intact value");
        ControlFlow::Continue(())
    });
}
