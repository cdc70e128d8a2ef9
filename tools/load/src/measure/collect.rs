//! Sum of the counts of all threads.

use std::collections::BTreeMap;
use std::time::Duration;

use super::tally::Sample;
use crate::result::{Interval, OpResult};
use crate::workload::{Kind, PrefixKind, WorkloadSpec};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Collector {
    /// Name of each load.
    names: Vec<String>,
    all: BTreeMap<PrefixKind, OpResult>,
}

impl Collector {
    pub(crate) fn new(workload: &WorkloadSpec) -> Collector {
        Collector {
            names: Vec::from_iter(workload.loads.iter().map(|load| load.name.clone())),
            all: BTreeMap::new(),
        }
    }

    /// Adds the counts of a thread.
    pub(crate) fn add(&mut self, sample: Sample) {
        for (operation, mut counted) in sample.kinds {
            let name = || operation.kind.name_at(&self.names[operation.load]);
            let all = self
                .all
                .entry(operation)
                .or_insert_with(|| OpResult::new(name()));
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
        self.all.values().map(OpResult::error_count).sum()
    }

    /// Returns the number of requests that have ended. Events and expiries are not requests.
    pub(crate) fn requests(&self) -> u64 {
        let all = self.all.iter();
        let requests = all.filter(|(it, _)| !matches!(it.kind, Kind::Event | Kind::Expiry));
        requests
            .map(|(_, all)| all.count() + all.error_count())
            .sum()
    }

    /// Returns the latencies of one second at all prefixes together, for a line of progress.
    pub(crate) fn second(&self, second: u32) -> BTreeMap<Kind, OpResult> {
        let mut kinds = BTreeMap::new();
        for (operation, all) in &self.all {
            if let Ok(at) = all.series.binary_search_by_key(&second, |each| each.second) {
                let sum = kinds
                    .entry(operation.kind)
                    .or_insert_with(|| OpResult::new(""));
                sum.latency.add(&all.series[at].latency.unpack());
                sum.timed_out += all.series[at].timed_out;
            }
        }
        kinds
    }

    /// Returns the results for a measured part of `duration`, whose last second may be shorter.
    pub(crate) fn finish(mut self, duration: Duration) -> Vec<OpResult> {
        for interval in self.all.values_mut().flat_map(|all| &mut all.series) {
            interval.length = duration
                .saturating_sub(SECOND * interval.second)
                .min(SECOND);
        }
        self.all.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::measure::Tally;
    use crate::workload::PrefixLoad;

    /// Goal: totals, seconds and errors of two threads add up, and a tally begins again after its hand-over.
    #[test]
    fn adds_up() {
        let mut collector = Collector::new(&PrefixLoad::puts("k", 1, 1, 1).into());
        let [put, get] = [Kind::Put, Kind::Get].map(|kind| PrefixKind { load: 0, kind });
        let mut lanes = [Tally::default(), Tally::default()];
        for second in 0..3 {
            for (number, lane) in lanes.iter_mut().enumerate() {
                lane.done(put, 1000 * (number as u64 + 1));
                if second == 1 {
                    lane.failed(get, "Unavailable", "no leader");
                }
                collector.add(lane.hand_over(second));
            }
        }
        assert_eq!(collector.errors(), 2);
        assert_eq!(collector.second(1)[&Kind::Put].count(), 2);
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
