//! Figure of a comparison, as result files have it for other programs.

use serde::{Deserialize, Serialize};

/// One compared figure at one point. For a maximum latency, the maxima of all runs and their ratio replace the medians.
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

/// Student's t for a confidence of 95 %, for two ratios, three, and so on. The last value serves all larger samples.
const T_95: [f64; 10] = [12.71, 4.30, 3.18, 2.78, 2.57, 2.45, 2.36, 2.31, 2.26, 2.23];

impl Better {
    /// Returns whether the ratios are better or worse than one; `None` if that cannot be told from noise.
    ///
    /// All ratios must be on the same side of one, and so must the confidence interval of their geometric mean. The
    /// first rule alone would find a difference between equal programs in every fourth sample of three pairs.
    pub fn verdict(self, ratios: &[f64]) -> Option<bool> {
        let t = T_95[ratios.len().checked_sub(2)?.min(T_95.len() - 1)];
        let (logs, count) = (ratios.iter().map(|ratio| ratio.ln()), ratios.len() as f64);
        let mean = logs.clone().sum::<f64>() / count;
        let variance = logs.clone().map(|log| (log - mean).powi(2)).sum::<f64>() / (count - 1.0);
        let agree = logs.clone().all(|log| log * mean > 0.0);
        let is_clear = agree && mean.abs() > t * (variance / count).sqrt();
        is_clear.then_some((mean < 0.0) == (self == Better::Lower))
    }
}
