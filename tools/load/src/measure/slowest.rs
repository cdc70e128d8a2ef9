//! The slowest requests of a run with their times, in bounded memory.
//!
//! The 99th percentile is known only at the end. So each range of latencies keeps a random sample, whose requests stand
//! for all of that range. Beside these, each spike keeps its slowest request.

use std::cmp::Reverse;

use foldhash::HashMap;

use crate::result::SPIKES_MAX;
use crate::workload::Kind;

/// Requests in the sample of one kind and range. Each power of two has four ranges.
const SAMPLE_MAX: usize = 128;
/// Lowest latency of a spike.
const SPIKE_NS_MIN: u64 = 5_000_000;

/// Request that has succeeded or timed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Timed {
    pub(crate) kind: Kind,
    /// Index of the endpoint; `None` if the request was never sent.
    pub(crate) member: Option<usize>,
    pub(crate) thread: usize,
    pub(crate) due_ns: u64,
    pub(crate) sent_ns: u64,
    pub(crate) end_ns: u64,
}

impl Timed {
    pub(crate) fn latency_ns(&self) -> u64 {
        self.end_ns.saturating_sub(self.due_ns)
    }
}

/// Requests of one thread.
#[derive(Debug, Default)]
pub(crate) struct Slowest {
    /// Number of requests and their sample, by kind and by the lowest latency of the range.
    ranges: HashMap<(u8, u64), (usize, Vec<Timed>)>,
    spikes: Vec<Timed>,
    random: fastrand::Rng,
}

impl Slowest {
    /// Adds requests in the order of their ends.
    pub(crate) fn add(&mut self, request: Timed) {
        let latency_ns = request.latency_ns();
        let shift = latency_ns.max(4).ilog2() - 2;
        let (count, sample) = self
            .ranges
            .entry((request.kind as u8, latency_ns >> shift << shift))
            .or_default();
        *count += 1;
        if sample.len() < SAMPLE_MAX {
            sample.push(request);
        } else if let Some(replaced) = sample.get_mut(self.random.usize(..*count)) {
            *replaced = request;
        }
        if latency_ns < SPIKE_NS_MIN {
            return;
        }
        match self.spikes.last_mut() {
            Some(peak) if request.due_ns < peak.end_ns => {
                *peak = std::cmp::max_by_key(*peak, request, Timed::latency_ns)
            }
            _ => {
                if self.spikes.len() == 2 * SPIKES_MAX {
                    self.spikes
                        .select_nth_unstable_by_key(SPIKES_MAX, |peak| Reverse(peak.latency_ns()));
                    self.spikes.truncate(SPIKES_MAX);
                }
                self.spikes.push(request);
            }
        }
    }

    /// Returns requests that stand for the slowest percent of a kind, each with its share of that percent.
    pub(crate) fn percent(threads: &[Slowest], kind: Kind) -> Vec<(Timed, f64)> {
        let (mut all, mut total) = (Vec::new(), 0);
        let ranges = threads.iter().flat_map(|thread| &thread.ranges);
        for (_, (count, sample)) in ranges.filter(|(range, _)| range.0 == kind as u8) {
            total += count;
            all.extend(
                sample
                    .iter()
                    .map(|request| (*request, *count as f64 / sample.len() as f64)),
            );
        }
        all.sort_by_key(|(request, _)| Reverse(request.latency_ns()));
        let wanted = total.div_ceil(100) as f64;
        let taken = all.into_iter().scan(wanted, |left, (request, weight)| {
            let weight = left.min(weight);
            *left -= weight;
            (weight > 0.0).then_some((request, weight / wanted))
        });
        taken.collect()
    }

    /// Returns the slowest requests that overlap no slower one, from the slowest down.
    pub(crate) fn spikes(threads: &[Slowest]) -> Vec<Timed> {
        let mut all = Vec::from_iter(threads.iter().flat_map(|thread| &thread.spikes));
        all.sort_by_key(|peak| Reverse(peak.latency_ns()));
        let mut spikes: Vec<Timed> = Vec::new();
        for peak in all {
            let overlaps =
                |slower: &Timed| slower.due_ns < peak.end_ns && peak.due_ns < slower.end_ns;
            if spikes.len() < SPIKES_MAX && !spikes.iter().any(overlaps) {
                spikes.push(*peak);
            }
        }
        spikes
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns a put at the first endpoint that was sent on time.
    pub(crate) fn put(due_ms: u64, latency_ms: u64) -> Timed {
        let [due_ns, end_ns] = [due_ms, due_ms + latency_ms].map(|ms| ms * 1_000_000);
        Timed {
            kind: Kind::Put,
            member: Some(0),
            thread: 0,
            due_ns,
            sent_ns: due_ns,
            end_ns,
        }
    }

    /// Goal: small samples give the true shares of the slowest percent, and cover the whole run.
    #[test]
    fn weighted_samples() {
        let mut slowest = Slowest {
            random: fastrand::Rng::with_seed(1),
            ..Slowest::default()
        };
        for at in 0..200_000 {
            let latency_ms = match at % 1_000 {
                0 => 90,
                1..20 => 9,
                _ => 1,
            };
            slowest.add(put(at * 100, latency_ms));
        }
        assert!(slowest.spikes.len() <= 2 * SPIKES_MAX);
        let threads = [slowest];
        let percent = Slowest::percent(&threads, Kind::Put);
        assert!(percent.len() <= 2 * SAMPLE_MAX);
        let share = |is_meant: fn(&Timed) -> bool| -> f64 {
            percent
                .iter()
                .filter(|each| is_meant(&each.0))
                .map(|each| each.1)
                .sum()
        };
        assert!((share(|put| put.latency_ns() == 90_000_000) - 0.1).abs() < 1e-9);
        assert!((share(|put| put.latency_ns() == 9_000_000) - 0.9).abs() < 1e-9);
        assert!((share(|put| put.due_ns < 10_000_000_000_000) - 0.5).abs() < 0.25);
        assert_eq!(Slowest::spikes(&threads)[199].latency_ns(), 90_000_000);
    }

    /// Goal: a stall is one spike, however many requests and threads it delays.
    #[test]
    fn one_spike_for_each_stall() {
        let mut threads = [Slowest::default(), Slowest::default()];
        for (end_ms, length_ms) in [(100, 50), (400, 200), (500, 4)] {
            for latency_ms in 1..=length_ms {
                threads[latency_ms as usize % 2].add(put(end_ms - latency_ms, latency_ms));
            }
        }
        assert_eq!(Slowest::spikes(&threads), [put(200, 200), put(50, 50)]);
    }
}
