//! Part of a run that concerns one member: the requests that it got, and its own metrics.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{OpResult, Packed};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MemberResult {
    /// Name in the cluster, or else the endpoint.
    pub name: String,
    pub role: Role,
    /// Requests of all kinds that were sent to it, without a time series.
    pub requests: OpResult,
    /// Readings of `/metrics`, in order.
    pub readings: Vec<Reading>,
    /// Settings that its metrics showed at the start.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
    /// Names of the settings that had their defaults.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub defaults: BTreeSet<String>,
    /// Lengths of its syncs, if it records them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub syncs: Option<Packed>,
    /// Lengths of the stages of its median write, if it records them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub write_stages_us: Option<[f64; 6]>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Leader,
    #[default]
    Follower,
    Learner,
    /// The member has gained or lost leadership during the run.
    Changed,
}

impl Role {
    pub fn name(self) -> &'static str {
        match self {
            Role::Leader => "leader",
            Role::Follower => "follower",
            Role::Learner => "learner",
            Role::Changed => "changed",
        }
    }
}

/// Changes of a member's metrics since their previous read. A figure is missing after a restart.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Reading {
    /// Middle between the two reads, from the begin of the measured part.
    pub at_seconds: f64,
    /// CPU time of the process, as a share of one CPU.
    pub cpu_share: Option<f64>,
    /// Mean time of a sync of the log.
    pub sync_mean_ns: Option<f64>,
    pub leader_changes: Option<u64>,
    /// Seconds in which the busiest core has ordered requests, and the revisions that were written meanwhile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ordering: Option<(f64, u64)>,
}

impl MemberResult {
    /// Returns its name in legends.
    pub(crate) fn with_role(&self) -> String {
        format!("{} ({})", self.name, self.role.name())
    }

    /// Returns the median latency of its requests; `None` without any.
    pub(crate) fn p50_ns(&self) -> Option<u64> {
        (self.requests.count() > 0).then(|| self.requests.latency.quantile_ns(0.5))
    }

    /// Returns the mean of a figure over all readings; NaN without any.
    pub(crate) fn mean(&self, of: fn(&Reading) -> Option<f64>) -> f64 {
        let values = self.readings.iter().filter_map(of);
        values.clone().sum::<f64>() / values.count() as f64
    }

    /// Returns the time of the member's busiest core for each write, with the reads beside it; NaN without writes, or for an etcd.
    pub(crate) fn ordering_ns(&self) -> f64 {
        let readings = self.readings.iter().filter_map(|reading| reading.ordering);
        match readings.fold((0.0, 0.0), |sum, it| (sum.0 + it.0, sum.1 + it.1 as f64)) {
            (seconds, writes) if seconds > 0.0 && writes > 0.0 => seconds * 1e9 / writes,
            _ => f64::NAN,
        }
    }

    /// Returns the leader changes that the member has seen; `None` without metrics.
    pub fn leader_changes(&self) -> Option<u64> {
        self.readings
            .iter()
            .filter_map(|reading| reading.leader_changes)
            .reduce(u64::saturating_add)
    }
}

/// Adds the members of a run that begins `offset_seconds` later. Known members have readings for its first `overlap_seconds`.
pub(super) fn append(
    members: &mut Vec<MemberResult>,
    later: &[MemberResult],
    offset_seconds: f64,
    overlap_seconds: f64,
) {
    for mut next in later.iter().cloned() {
        for reading in &mut next.readings {
            reading.at_seconds += offset_seconds;
        }
        let Some(own) = members.iter_mut().find(|own| own.name == next.name) else {
            members.push(next);
            continue;
        };
        own.requests.merge(&next.requests);
        if overlap_seconds > 0.0 && !own.readings.is_empty() {
            next.readings
                .retain(|reading| reading.at_seconds > offset_seconds + overlap_seconds);
        }
        own.readings.extend(next.readings);
        if own.settings.is_empty() {
            (own.settings, own.defaults) = (next.settings, next.defaults);
        }
        if overlap_seconds == 0.0 {
            own.write_stages_us = None;
            own.syncs = (own.syncs.iter().zip(&next.syncs))
                .map(|(a, b)| Packed::sum([a, b]))
                .next();
        }
        if own.role != next.role {
            own.role = Role::Changed;
        }
    }
}
