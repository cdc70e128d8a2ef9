//! Sum of the counts of all threads.

use std::collections::BTreeMap;
use std::time::Duration;

use super::tally::Sample;
use crate::result::{Interval, OpResult};
use crate::workload::Kind;

const SECOND: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Collector(BTreeMap<Kind, OpResult>);

impl Collector {
    /// Adds the counts of a thread.
    pub(crate) fn add(&mut self, sample: Sample) {
        for (kind, mut counted) in sample.kinds {
            let all = self
                .0
                .entry(kind)
                .or_insert_with(|| OpResult::new(kind.name()));
            counted.series.push(Interval {
                second: sample.second,
                length: SECOND,
                latency: counted.latency.pack(),
                timed_out: counted.timed_out,
                errors: counted.error_count(),
            });
            all.merge(&counted);
        }
    }

    /// Returns the number of failed operations.
    pub(crate) fn errors(&self) -> u64 {
        self.0.values().map(OpResult::error_count).sum()
    }

    /// Returns the number of requests that have ended. Events and expiries are not requests.
    pub(crate) fn requests(&self) -> u64 {
        let all = self.0.iter();
        let requests = all.filter(|(kind, _)| !matches!(kind, Kind::Event | Kind::Expiry));
        requests
            .map(|(_, all)| all.count() + all.error_count())
            .sum()
    }

    /// Returns the latencies of one second, for a line of progress.
    pub(crate) fn second(&self, second: u32) -> impl Iterator<Item = (Kind, &Interval)> {
        self.0.iter().filter_map(move |(kind, all)| {
            let at = all.series.binary_search_by_key(&second, |each| each.second);
            Some((*kind, &all.series[at.ok()?]))
        })
    }

    /// Returns the results for a measured part of `duration`, whose last second may be shorter.
    pub(crate) fn finish(mut self, duration: Duration) -> Vec<OpResult> {
        for interval in self.0.values_mut().flat_map(|all| &mut all.series) {
            interval.length = duration
                .saturating_sub(SECOND * interval.second)
                .min(SECOND);
        }
        self.0.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::measure::Tally;

    /// Goal: totals, seconds and errors of two threads add up, and a tally begins again after its hand-over.
    #[test]
    fn adds_up() {
        let mut collector = Collector::default();
        let mut lanes = [Tally::default(), Tally::default()];
        for second in 0..3 {
            for (number, lane) in lanes.iter_mut().enumerate() {
                lane.done(Kind::Put, 1000 * (number as u64 + 1));
                if second == 1 {
                    lane.failed(Kind::Get, "Unavailable", "no leader");
                }
                collector.add(lane.hand_over(second));
            }
        }
        assert_eq!(collector.errors(), 2);
        assert_eq!(collector.second(1).next().expect("puts").1.count(), 2);
        let operations = collector.finish(Duration::from_millis(2500));
        let [put, get] = &operations[..] else {
            panic!("two kinds: {operations:?}");
        };
        assert_eq!(put.series.len(), 3);
        assert_eq!(put.series[2].length, Duration::from_millis(500));
        assert_eq!(put.latency.max_ns() / 10, 200);
        assert_eq!(get.errors["Unavailable"].count, 2);
        assert_eq!((get.series[0].second, get.series[0].errors), (1, 2));
    }
}
