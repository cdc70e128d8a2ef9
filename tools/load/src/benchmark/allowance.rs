//! Limits of a benchmark's writes. Pure. Without the metrics of the quota, no write is allowed.

use std::time::Duration;

use crate::wire::{Metrics, metrics};

/// Parts of the free quota and budget that the writes may take, with their names: of a cluster in use, and of an unused one.
pub(super) const SHARES: [(f64, &str); 2] = [(0.1, "a tenth"), (0.75, "three quarters")];
/// Part of the remaining puts that one rate may take, so that the later ones can still narrow the result.
const STEP_DIVISOR: f64 = 4.0;
/// Shortest time of one rate, with its warm-up.
const STEP_TIME_MIN: Duration = Duration::from_millis(1_200);

/// Returns the bytes that a member has room for.
pub(super) fn free_bytes(page: &Metrics) -> Option<u64> {
    // With shards, each has a series.
    let free = |limit: &str, used: &str| {
        let pairs = page.series(limit).zip(page.series(used));
        pairs.map(|(limit, used)| limit.1 - used.1).reduce(f64::min)
    };
    let quota = free(
        "etcd_server_quota_backend_bytes",
        "etcd_mvcc_db_total_size_in_bytes",
    )?;
    let budget = free("kontiki_memory_budget_bytes", "kontiki_memory_used_bytes");
    Some(quota.min(budget.unwrap_or(quota)) as u64)
}

/// Returns whether a member keeps a fixed number of revisions; `None` if it does not tell.
pub(super) fn compacts_by_revision(page: &Metrics) -> Option<bool> {
    let settings = metrics::settings(page);
    let mode = settings.get("--auto-compaction-mode")?;
    let retention = settings.get("--auto-compaction-retention")?;
    Some(mode == "revision" && !retention.trim_matches('0').is_empty())
}

/// Space of a workload, in puts of `--value-size`.
pub(super) struct Cost {
    pub(super) fill_puts: u64,
    pub(super) puts_per_operation: f64,
    /// Part of that which stays after a compaction, because the keys are new.
    pub(super) kept_per_operation: f64,
}

impl Cost {
    /// Returns the time for a rate of operations, up to `wanted`; `None` if too few puts are left.
    pub(super) fn step_time(
        &self,
        puts_left: u64,
        rate: f64,
        wanted: Duration,
    ) -> Option<Duration> {
        let rate = rate * self.puts_per_operation;
        let seconds_left = puts_left as f64 / rate;
        let time = Duration::from_secs_f64((seconds_left / STEP_DIVISOR).min(wanted.as_secs_f64()));
        let time = time.max(STEP_TIME_MIN.min(wanted));
        (puts_in(rate, time) <= puts_left).then_some(time)
    }
}

/// Returns the most puts that start at `rate` within `time`.
pub(super) fn puts_in(rate: f64, time: Duration) -> u64 {
    (rate * time.as_secs_f64()).ceil() as u64 + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: the fullest limit counts, and a missing or exceeded one allows nothing.
    #[test]
    fn free_room() {
        let check = |page: &str, expected| assert_eq!(free_bytes(&Metrics(page.into())), expected);
        let quota = "etcd_server_quota_backend_bytes 9000\netcd_mvcc_db_total_size_in_bytes 1000\n";
        let budget = |used| {
            format!("{quota}kontiki_memory_budget_bytes 5000\nkontiki_memory_used_bytes {used}\n")
        };
        check(quota, Some(8_000));
        check(&budget(2_000), Some(3_000));
        check(&budget(6_000), Some(0));
        check("etcd_server_quota_backend_bytes 9000\n", None);
    }

    /// Goal: only a retention in revisions counts.
    #[test]
    fn compaction_modes() {
        let check = |mode: &str, retention: &str, expected| {
            let page = format!(
                "kontiki_flag{{name=\"auto-compaction-mode\",value=\"{mode}\"}} 1\n\
                 kontiki_flag{{name=\"auto-compaction-retention\",value=\"{retention}\"}} 1\n"
            );
            assert_eq!(compacts_by_revision(&Metrics(page)), Some(expected));
        };
        check("revision", "1000", true);
        check("revision", "0", false);
        check("periodic", "1000", false);
        assert_eq!(compacts_by_revision(&Metrics(String::new())), None);
    }

    /// Goal: steps get shorter as the rate grows, and all together stay within the allowance.
    #[test]
    fn steps_fit() {
        let (mut left, mut rate, mut times) = (400_000, 500.0, Vec::new());
        let cost = Cost {
            fill_puts: 0,
            puts_per_operation: 1.0,
            kept_per_operation: 0.0,
        };
        while let Some(time) = cost.step_time(left, rate, Duration::from_secs(6)) {
            left = left.checked_sub(puts_in(rate, time)).expect("it fits");
            times.push(time.as_millis());
            rate *= 2.0;
        }
        assert_eq!(
            times,
            [6_000, 6_000, 6_000, 6_000, 6_000, 4_796, 1_798, 1_200]
        );
    }
}
