//! Series of the limits on space. The page needs no login, so it names a quota by its number and not by its prefix.

use kontiki_engine::shard::figures::Figures;
use prometheus::proto::MetricType::{COUNTER, GAUGE};

use super::Sheet;

impl Sheet {
    /// `shard` has the label of a prefix shard.
    pub(super) fn add_limits(&mut self, shard: &[(&str, &str)], figures: &Figures) {
        let (limit, share) = figures.nearest_limit();
        self.add(
            GAUGE,
            "kontiki_nearest_limit_used_ratio",
            "Used share of the limit on space that is nearest, which the label names.",
            &[&[("limit", &*limit.to_string())], shard].concat(),
            share,
        );
        for figures in &figures.quotas {
            let number = figures.quota.number.to_string();
            let quota = ("quota", &*number);
            for (limit, share) in ["bytes", "keys"].into_iter().zip(figures.used_shares()) {
                if let Some(share) = share {
                    let (name, help) = (
                        "kontiki_prefix_quota_used_ratio",
                        "Used share of a limit of a prefix.",
                    );
                    self.add(GAUGE, name, help, &[("limit", limit), quota], share);
                }
            }
            self.add(
                COUNTER,
                "kontiki_prefix_quota_rejected_writes_total",
                "Writes that this member has rejected for the quota of a prefix, as the leader.",
                &[quota],
                figures.rejected_count as f64,
            );
        }
    }
}
