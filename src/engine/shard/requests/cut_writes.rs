//! Writes whose entries were cut from the log of a deposed leader.
//!
//! A cut decides nothing: another member may hold the same entry, be elected, and commit it. Term and index name an entry,
//! so the committed log tells its fate:
//!
//! ```text
//! its index is committed with its term     it took effect on the same state, so the kept response is true
//! its index is committed with another term,
//! or a later term is committed before it   it never takes effect, and the write goes to the next leader
//! its index lies inside a checkpoint       the outcome is unknown
//! ```

use super::pending::RequestKey;
use super::waiters::{Teller, Waiter};
use crate::shard::Shard;
use crate::shard::event::Refusal;

impl Shard {
    /// Takes the response of an entry that was cut.
    pub(in crate::shard) fn keep_cut_write(&mut self, waiter: Waiter) {
        match waiter.teller {
            Teller::Leader(Some(_)) => self.requests.waiters.push_cut(waiter),
            // The member that forwarded the write finds the outcome in its own log.
            _ => self.finish(waiter.key, Err(Refusal::TimedOut)),
        }
    }

    /// Responds to the writes that were committed after all, and retries those that cannot be committed any more.
    pub(in crate::shard) fn decide_cut_writes(&mut self) {
        let committed = self.state.keyspace.committed_index();
        for waiter in self.requests.waiters.take_cut(committed) {
            let Teller::Leader(term) = waiter.teller else {
                unreachable!("only responses of a leader are kept");
            };
            let is_passed = waiter.index <= committed;
            let found = self.raft.log().term_at(waiter.index.min(committed));
            if !is_passed && found <= term {
                self.requests.waiters.keep_cut(waiter);
            } else if found.is_none() {
                self.finish(waiter.key, Err(Refusal::TimedOut));
            } else if found == term {
                let revision = waiter.reclaim_through.unwrap_or(i64::MIN);
                self.requests.physical.push((revision, waiter));
            } else {
                self.retry_write(waiter.key);
            }
        }
    }

    /// Queues a write that was not applied for the next leader. A member that forwarded it gets an error, and retries itself.
    pub(in crate::shard) fn retry_write(&mut self, key: RequestKey) {
        match self.requests.pending.take_write(key) {
            Some(write) => self.requests.put_back(write),
            None => self.finish(key, Err(Refusal::LeaderChanged)),
        }
    }
}
