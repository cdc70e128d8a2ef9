//! Quotas by prefix: the operator's changes, and the comparison of each member's counts with a recount.

use kontiki_engine::keyspace::auth::Change;
use kontiki_engine::keyspace::quota::{QuotaChange, UNLIMITED};

use crate::checker::{Promise, Verdict, broken};
use crate::cluster::Cluster;

/// Prefixes of the clients' keys. Some of them nest.
const PREFIXES: [&str; 5] = ["k", "k00", "k01", "k001", "k002"];

impl Cluster {
    /// Draws a change of the quotas. Only those of single keys reject writes, so that the history keeps growing.
    pub(super) fn draw_quota_change(&mut self) -> Change {
        let prefix = PREFIXES[self.dice.place(PREFIXES.len())].to_owned();
        if self.dice.below(2) == 0 {
            return Change::RemoveQuota { prefix };
        }
        let is_one_key = prefix.len() == "k001".len();
        let mut limit = |limit_max| match self.dice.below(3) {
            0 => None,
            1 if is_one_key => Some(self.dice.below(limit_max)),
            _ => Some(UNLIMITED - self.dice.below(2) * (UNLIMITED / 2)),
        };
        Change::SetQuota(Box::new(QuotaChange {
            bytes: limit(20_000),
            keys: limit(2),
            writes_per_second: limit(4),
            number: None,
            prefix,
        }))
    }

    pub(crate) fn check_quota_counts(&mut self, number: usize) -> Verdict {
        let Some(process) = &self.members[number].process else {
            return Ok(());
        };
        let keyspace = process.shard.keyspace();
        for figures in keyspace.quota_figures() {
            let (prefix, Some(used)) = (&figures.quota.prefix, figures.used) else {
                continue;
            };
            let recount = keyspace.recount(prefix);
            if used != recount {
                return Err(broken(
                    Promise::WithinLimit,
                    format_args!(
                        "member {number} counts {used:?} for {prefix}, and holds {recount:?}"
                    ),
                ));
            }
            self.statistics.quota_recounts += 1;
        }
        Ok(())
    }
}
