//! Forwards with a difference in the place of a value. The follower keeps the whole request for its retries and its response.

use crate::base::Feature;
use crate::keyspace::auth::{Access, Need};
use crate::keyspace::steps::Steps;
use crate::shard::Shard;
use crate::shard::event::{Caller, WriteRequest};

impl Shard {
    /// Replaces the value of a guarded update by its difference, if the leader can read that.
    #[inline]
    pub(super) fn shrink_forward(
        &mut self,
        write: &mut WriteRequest,
        caller: &Caller,
        steps: &mut Steps,
    ) {
        if let WriteRequest::Txn(txn) = write
            && self.state.cluster.feature_level() >= Feature::ForwardedDifferences.level()
            && let Some((put, guard)) = self.state.keyspace.guarded_put(txn)
            && self.may_compress(&put.key, caller, steps)
        {
            self.state.keyspace.shrink_put(put, guard, steps);
        }
    }

    /// Returns whether the caller may read and write a key. The size of a difference tells how close a guess is to its base.
    fn may_compress(&self, key: &[u8], caller: &Caller, steps: &mut Steps) -> bool {
        let (table, need) = (self.auth(), Need::Keys(Access::ReadWrite, key, &[]));
        self.has_auth()
            && self.prepare_check(table, caller, steps)
            && self
                .authorize(table, caller, steps, |check| check(need))
                .is_ok()
    }
}
