//! Figure of a comparison, as result files have it for other programs.

use serde::{Deserialize, Serialize};

/// One compared figure at one point.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Figure {
    pub name: String,
    /// Load of both sides.
    pub point: String,
    /// Median of the side that ran first.
    pub ours: f64,
    /// Median of the other side.
    pub theirs: f64,
    /// Unit of both medians: `us` of CPU, `ns`, `per_second`, `bytes`, `share`, `ratio`.
    pub unit: String,
    /// Median of the ratios of the pairs.
    pub value: f64,
    pub lowest: f64,
    pub highest: f64,
    pub pairs: usize,
    pub wanted: Better,
}

/// Direction in which a figure improves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Better {
    /// Costs and latencies.
    #[serde(rename = "at_most")]
    Lower,
    /// Rates.
    #[serde(rename = "at_least")]
    Higher,
}

impl Better {
    /// Returns whether all ratios are on the better side of one, or all on the worse side; `None` if they disagree.
    pub fn verdict(self, ratios: &[f64]) -> Option<bool> {
        let all = |holds: fn(&f64) -> bool| !ratios.is_empty() && ratios.iter().all(holds);
        let (below, above) = (all(|ratio| *ratio < 1.0), all(|ratio| *ratio > 1.0));
        (below || above).then_some(below == (self == Better::Lower))
    }
}
