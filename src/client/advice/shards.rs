//! Calls that cover less in a cluster with shards than they do in etcd. The log and `explain` share these texts.

use super::findings::{Finding, finding};
use crate::metrics::{Metrics, label};

/// Counter of these calls. Its label `call` has [`PartialCall::name`].
pub const METRIC: &str = "kontiki_partial_calls_total";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum PartialCall {
    Compaction,
    Watch,
}

impl PartialCall {
    pub const ALL: [Self; 2] = [Self::Compaction, Self::Watch];

    pub fn name(self) -> &'static str {
        match self {
            Self::Compaction => "compaction",
            Self::Watch => "watch",
        }
    }

    /// Returns what has happened, and the remedy.
    pub fn texts(self) -> (&'static str, &'static str) {
        match self {
            Self::Compaction => (
                "a compaction has named no shard, so its revision counted as the root shard's",
                "That is right if the revision came from the status or from a key outside the prefixes, as in \
                 Kubernetes. Otherwise use `kontiki ctl compaction --shard N`, or the gRPC metadata kontiki-shard.",
            ),
            Self::Watch => (
                "a watch has started at a future revision of its shard, and misses all events before it",
                "Each shard has its own revisions. Take the start revision from a read of the watched keys.",
            ),
        }
    }
}

/// Returns a warning for each kind of these calls that the member has served.
pub(super) fn warnings(metrics: &Metrics) -> impl Iterator<Item = Finding> {
    metrics.series(METRIC).filter_map(|(labels, count)| {
        let name = label(labels, "call")?;
        let call = PartialCall::ALL
            .into_iter()
            .find(|call| call.name() == name)?;
        let (fact, advice) = call.texts();
        Some(finding(
            format!("{fact} ({count} since the member's start)"),
            advice,
        ))
    })
}
