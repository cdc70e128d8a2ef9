//! Choice between the timeouts in force and the advised pair, from metrics alone.
//!
//! The advice covers the longest delay with a margin. A shorter timeout that has outlasted this delay is kept all the same.

use kontiki_engine::base::advice::Advice;
use kontiki_engine::base::timeouts::TimeoutSource;

use super::choice::{Alternative, is_clearly_faster, present_name};
use super::failover::Failover;
use crate::metrics::Metrics;

/// Timeouts in force, and the elections under them.
pub struct Present {
    pub heartbeat_ms: u64,
    pub election_ms: u64,
    /// Longest election timeout of any member.
    longest_ms: u64,
    source: String,
    /// Time for which the leader has measured delays; zero if no leader reports it.
    leader_seconds: u64,
    /// Set if a recent election has followed silence. A longer timeout prevents no other election.
    has_timed_out: bool,
}

pub struct Conclusion {
    pub keeps: bool,
    pub sentence: String,
}

impl Present {
    /// Takes the shortest timeout, because that member campaigns first. Returns `None` if no member reports any, as with etcd.
    #[must_use]
    pub fn read(pages: &[&Metrics]) -> Option<Present> {
        let each = |name: &'static str| {
            pages
                .iter()
                .filter_map(move |&page| Some((page.of_root(name)?, page)))
        };
        let highest = |name| each(name).map(|(value, _)| value).max().unwrap_or(0);
        let (election_ms, page) =
            each("kontiki_election_timeout_milliseconds").min_by_key(|(ms, _)| *ms)?;
        let leader_seconds = highest("kontiki_quorum_window_seconds");
        // A follower that has missed a handover takes it for silence, so the leader's view counts.
        let mut witnesses = pages.iter().filter(|page| {
            leader_seconds == 0 || page.sum("kontiki_quorum_window_seconds") > Some(0.0)
        });
        Some(Present {
            heartbeat_ms: page.of_root("kontiki_heartbeat_interval_milliseconds")?,
            election_ms,
            longest_ms: highest("kontiki_election_timeout_milliseconds"),
            source: page.label("kontiki_timeout_source", "source")?.to_owned(),
            leader_seconds,
            has_timed_out: witnesses
                .any(|page| page.sum("kontiki_silent_leader_replaced") > Some(0.0)),
        })
    }

    #[must_use]
    pub fn is(&self, source: TimeoutSource) -> bool {
        self.source == source.to_string()
    }

    fn has_unequal_flags(&self) -> bool {
        self.is(TimeoutSource::Flags) && self.longest_ms > self.election_ms
    }

    fn is_kept(&self, advice: &Advice, lacks_samples: bool) -> bool {
        let is_adaptive = self.is(TimeoutSource::Adaptive);
        if self.is(TimeoutSource::BackOff) || self.has_unequal_flags() {
            return false;
        }
        if advice.election_ms > self.election_ms {
            // An adaptive timeout rises by itself after a spurious election.
            return is_adaptive || !self.has_timed_out;
        }
        !is_clearly_faster(advice.election_ms, self.election_ms)
            || self.is(TimeoutSource::LeaseReads)
            || (is_adaptive && lacks_samples)
    }

    fn describe(&self, failover: &Failover) -> String {
        let leader_seconds = self.leader_seconds;
        let (ms, longest_ms) = match self.has_unequal_flags() {
            true => (
                format!("{} to {}", self.election_ms, self.longest_ms),
                self.longest_ms,
            ),
            false => (self.election_ms.to_string(), self.election_ms),
        };
        let name = present_name(&self.source, &ms);
        let elections = match leader_seconds {
            0 => "no leader reports its last election".to_owned(),
            _ if !self.has_timed_out => format!("no election in the last {leader_seconds} s"),
            _ => format!("last election {leader_seconds} s ago"),
        };
        let failover = failover.text([self.election_ms, longest_ms]);
        format!("{name} ({failover}, {elections})")
    }
}

impl Conclusion {
    #[must_use]
    pub fn new(
        present: Option<&Present>,
        advice: &Advice,
        failover: &Failover,
        lacks_samples: bool,
    ) -> Conclusion {
        let election_ms = advice.election_ms;
        let advised = Alternative {
            heartbeat_ms: advice.heartbeat_ms,
            election_ms,
            cost: format!(
                "{}, no spurious election at the measured delays",
                failover.text([election_ms; 2])
            ),
        };
        let keeps = present.is_some_and(|present| present.is_kept(advice, lacks_samples));
        let is_advised = present.is_some_and(|present| present.election_ms == election_ms);
        let sentence = match present.map(|present| present.describe(failover)) {
            None => format!(
                "Start the members with `{}` ({}); they do not report their present timeouts.",
                advised.flags(),
                advised.cost
            ),
            Some(present) if keeps && is_advised => {
                format!("Keep {present}, which covers the measured delays.")
            }
            Some(present) => advised.sentence(&present, keeps) + ".",
        };
        Conclusion { keeps, sentence }
    }
}
