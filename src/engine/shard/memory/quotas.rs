//! Quotas by prefix in a shard: the counts follow the table, and a leader rejects the writes that exceed a limit.

use crate::keyspace::auth::Change;
use crate::keyspace::quota::{self, QuotaError, QuotaFigures};
use crate::keyspace::steps::Steps;
use crate::keyspace::write::txn::Plan;
use crate::shard::Shard;
use crate::shard::event::Refusal;

impl Shard {
    /// Makes the keyspace count for the quotas at the head.
    #[inline]
    pub(in crate::shard) fn follow_quotas(&mut self) {
        let quotas = self.auth_at_head().quotas();
        if !self.state.keyspace.counts_quotas(quotas) {
            self.state.keyspace.follow_quotas(quotas.clone());
        }
    }

    /// Rejects a plan that exceeds a quota.
    #[inline]
    pub(in crate::shard) fn check_quotas(
        &mut self,
        plan: &Plan,
        steps: &mut Steps,
    ) -> Result<(), Refusal> {
        if self.auth_at_head().quotas().all().is_empty() {
            return Ok(());
        }
        self.follow_quotas();
        let now = self.requests.pending.now;
        let admitted = self.state.keyspace.admit(&plan.effects, now, steps);
        // Other clients lose their large reads only if that can make room for the write.
        if let Err(QuotaError::Bytes {
            limit,
            used,
            needed,
            freeable,
            ..
        }) = admitted
            && used + needed - freeable <= limit
        {
            self.end_compacted_cursors(now);
        }
        Ok(admitted?)
    }

    /// Rejects a change of quotas before it is forwarded, unless every member can read it.
    pub(in crate::shard) fn check_quota_level(&self, change: &Change) -> Result<(), Refusal> {
        if change.is_of_quotas() {
            quota::check_level(self.state.cluster.feature_level())?;
        }
        Ok(())
    }

    /// Returns the quotas of this shard's keys.
    pub(in crate::shard) fn quota_figures(&self) -> Vec<QuotaFigures> {
        let is_own = |figures: &QuotaFigures| {
            let range = quota::range_of(&figures.quota.prefix);
            self.settings.prefixes.shard_of_range(&range) == Ok(self.settings.shard)
        };
        self.state.keyspace.quota_figures().filter(is_own).collect()
    }
}
