//! Causes of the slowest requests of a run.

use std::cmp::Reverse;

use kontiki_stalls::Cause;
use serde::{Deserialize, Serialize};

/// Limit of the spikes of a run. The lowest are dropped.
pub const SPIKES_MAX: usize = 500;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Tail {
    /// The slowest percent of each operation, from its largest share down.
    pub slowest: Vec<TailShare>,
    /// From the highest down.
    pub spikes: Vec<Spike>,
    /// Names of the members whose recorded stalls were read.
    pub recorded: Vec<String>,
    /// Part of the run that all their recordings cover, unless it is the whole.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recorded_seconds: Option<f64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TailShare {
    pub operation: String,
    #[serde(flatten)]
    pub reason: Reason,
    /// From 0 to 1.
    pub share: f64,
    /// Highest latency among the sampled requests and the spikes.
    pub longest_ns: u64,
}

/// Slowest request among those that were slow at the same time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Spike {
    pub operation: String,
    /// Member that got the request; `None` if it was never sent.
    pub sent_to: Option<String>,
    /// Planned start, from the begin of the measured part.
    pub at_seconds: f64,
    pub latency_ns: u64,
    /// Part of the latency before the send.
    pub lateness_ns: u64,
    #[serde(flatten)]
    pub reason: Reason,
    /// Events that the metrics show in the same seconds, if the cause is unknown.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub coincidences: Vec<String>,
}

/// Main cause of a request's delay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reason {
    pub cause: Cause,
    /// `None` for the generator and its machine, and for an unknown cause.
    pub member: Option<String>,
    /// Words that complete "waited for".
    pub text: String,
}

impl Tail {
    /// Returns the cause that most of an operation's slowest requests have waited for, at any members.
    pub(crate) fn main_reason(&self, operation: &str) -> Option<&Reason> {
        let own = || self.slowest.iter().filter(|it| it.operation == operation);
        let total = |cause| {
            own()
                .filter(|it| it.reason.cause == cause)
                .map(|it| it.share)
                .sum::<f64>()
        };
        own()
            .map(|it| &it.reason)
            .find(|it| it.cause != Cause::Unknown && total(it.cause) > 0.5)
    }

    /// Gives each spike of unknown cause the events of a similar, simultaneous one at the generator that read the metrics.
    pub(super) fn copy_coincidences(&mut self, observed: &Tail) {
        let end = |spike: &Spike| spike.at_seconds + spike.latency_ns as f64 / 1e9;
        for spike in self
            .spikes
            .iter_mut()
            .filter(|it| it.reason.cause == Cause::Unknown)
        {
            let twin = observed.spikes.iter().find(|it| {
                it.at_seconds < end(spike)
                    && spike.at_seconds < end(it)
                    && it.latency_ns >= spike.latency_ns / 2
            });
            if let Some(twin) = twin.filter(|_| spike.coincidences.is_empty()) {
                spike.coincidences.clone_from(&twin.coincidences);
            }
        }
    }

    /// Adds a run that begins `offset_seconds` later. The slowest percent of both runs together is unknown.
    pub(super) fn append(&mut self, next: Option<&Tail>, offset_seconds: f64) {
        self.slowest.clear();
        for spike in next.iter().flat_map(|next| &next.spikes) {
            self.spikes.push_mut(spike.clone()).at_seconds += offset_seconds;
        }
        self.spikes.sort_by_key(|spike| Reverse(spike.latency_ns));
        self.spikes.truncate(SPIKES_MAX);
    }
}
