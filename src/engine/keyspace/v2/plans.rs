//! Requests of the v2 API, as plans and reads of the keyspace.

use super::{Error, Found, Read, Reply, Store, Write};
use crate::keyspace::Keyspace;
use crate::keyspace::revision::View;
use crate::keyspace::steps::Steps;
use crate::keyspace::write::effects::Effect;
use crate::keyspace::write::txn::{Plan, Step};

impl Keyspace {
    pub fn v2(&self) -> &Store {
        &self.v2
    }

    /// Returns the store, to restore it or to free its garbage.
    pub fn v2_mut(&mut self) -> &mut Store {
        &mut self.v2
    }

    /// Plans a write against the head. The plan of a failed write has no effects.
    pub fn plan_v2(&self, write: &Write) -> Plan {
        self.assert_free();
        match self.v2.evaluate(write) {
            Ok(change) => self.plan_one(Effect::V2(Box::new(change)), false),
            Err(error) => {
                let reply = self.v2_reply(View::Head, Err(error));
                self.plan_step(Vec::new(), Step::V2Failed(Box::new(reply)))
            }
        }
    }

    /// Plans the expiry of one item whose deadline is not after `now`.
    pub fn plan_v2_expiry(&self, now: u64) -> Option<Plan> {
        self.assert_free();
        Some(self.plan_one(Effect::V2(Box::new(self.v2.expiry(now)?)), false))
    }

    pub fn read_v2(&self, read: &Read, steps: &mut Steps) -> Reply {
        self.v2_reply(View::Committed, self.v2.read(read, steps))
    }

    pub fn v2_reply(&self, view: View, outcome: Result<Found, Error>) -> Reply {
        let log_index = match view {
            View::Head => self.applied_index(),
            View::Committed => self.committed_index(),
        };
        Reply {
            index: self.v2.index(view),
            log_index: log_index.0,
            outcome,
        }
    }
}
