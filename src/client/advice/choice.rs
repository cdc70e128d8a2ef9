//! Threshold for replacing the timeouts in force, and the sentence that ends a tuning run.
//!
//! `tune` estimates the costs, and the sweep of `kontiki-load` measures them.

use std::fmt::Display;

/// Highest share of the present failover time that justifies a change.
const FAILOVER_SHARE_MAX: f64 = 0.8;

/// Fixed timeouts that could replace those in force.
pub struct Alternative {
    pub heartbeat_ms: u64,
    pub election_ms: u64,
    /// Failover time and elections, in words.
    pub cost: String,
}

impl Alternative {
    pub fn flags(&self) -> String {
        format!(
            "--heartbeat-interval {} --election-timeout {}",
            self.heartbeat_ms, self.election_ms
        )
    }

    /// Returns the conclusion without its full stop. `present` names the timeout in force and its cost.
    pub fn sentence(&self, present: &str, keeps_present: bool) -> String {
        let (ms, flags, cost) = (self.election_ms, self.flags(), &self.cost);
        match keeps_present {
            true => format!("Keep {present} rather than a fixed {ms} ms ({cost})"),
            false => format!("Run `kontiki timeouts set {flags}` ({cost}) to replace {present}"),
        }
    }
}

/// Returns whether a failover time justifies a change from the `present` time, which has the same unit.
pub fn is_clearly_faster(failover: u64, present: u64) -> bool {
    failover as f64 <= FAILOVER_SHARE_MAX * present as f64
}

/// Names the election timeout in force. `source` is as members report it.
pub fn present_name(source: &str, ms: impl Display) -> String {
    match source {
        "adaptive" => format!("the adaptive timeout, now {ms} ms"),
        "lease-reads" => format!("the {ms} ms that lease reads need"),
        _ => format!("the present timeout of {ms} ms"),
    }
}
