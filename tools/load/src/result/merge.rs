//! Sum of several runs, as if they had been one.
//!
//! Requests always add up. Time, and all that was read from the servers, count once where runs overlap.

use std::time::{Duration, SystemTime};

use super::{CpuCost, RunResult, member};
use crate::run::SUCCEEDED_ALL;

const OVERLAP_NOTE: &str = "some merged runs overlap in time, by the clocks of their machines, so their rates add up. \
                            The settings shown are those of the first run";

impl RunResult {
    /// Adds runs up in the order of their starts, and leaves out the pauses between them. Returns `None` without runs.
    pub(crate) fn merge(mut runs: Vec<RunResult>) -> Option<RunResult> {
        runs.sort_by_key(RunResult::measured_from);
        let mut runs = runs.into_iter();
        let mut all = runs.next()?;
        // Wall time at which the sum ends, and the second of the sum's series at that time.
        let (mut end, mut end_second) = (
            all.measured_from() + all.duration,
            all.duration.as_secs_f64(),
        );
        for next in runs {
            let early = end.duration_since(next.measured_from()).unwrap_or_default();
            let offset_seconds = match early.is_zero() {
                true => end_second.ceil(),
                false => end_second - early.as_secs_f64(),
            };
            all.add(&next, offset_seconds, early.min(next.duration));
            if !early.is_zero() && !all.notes.iter().any(|note| note == OVERLAP_NOTE) {
                all.notes.push(OVERLAP_NOTE.to_owned());
            }
            end = end.max(next.measured_from() + next.duration);
            end_second = end_second.max(offset_seconds + next.duration.as_secs_f64());
        }
        Some(all)
    }

    /// Adds up the runs of generators that have started together. Returns `None` without runs.
    ///
    /// Only the first has read the metrics. The causes, and the disturbances of the host, are those of the generator with the
    /// highest p99.
    pub(crate) fn of_generators(mut runs: Vec<RunResult>) -> Option<RunResult> {
        let succeeded = |run: &RunResult| run.workload.parameters.get(SUCCEEDED_ALL)?.parse().ok();
        let succeeded = super::sum(runs.iter().filter_map(succeeded));
        // Only the first generator compacts.
        let mut parameters = runs.first()?.workload.parameters.clone();
        parameters.insert(SUCCEEDED_ALL.to_owned(), succeeded.to_string());
        let observed = runs[0].tail.clone().unwrap_or_default();
        runs.sort_by_cached_key(|run| run.latency().quantile_ns(0.99));
        let slowest = runs.pop()?;
        let mut all = slowest.clone();
        for next in &runs {
            all.add(next, 0.0, all.duration.min(next.duration));
        }
        (all.tail, all.host, all.stages) = (slowest.tail, slowest.host, slowest.stages);
        if let Some(tail) = &mut all.tail {
            tail.copy_coincidences(&observed);
        }
        all.notes = crate::report::pairs::distinct(all.notes);
        all.workload.parameters = parameters;
        Some(all)
    }

    /// Appends a later run. Times and counts add up, and its seconds follow those of this run. Label, command and
    /// target stay.
    pub fn append(&mut self, next: &RunResult) {
        self.add(next, self.duration.as_secs_f64().ceil(), Duration::ZERO);
    }

    pub(crate) fn measured_from(&self) -> SystemTime {
        let since_1970 = self.started.as_duration().unsigned_abs();
        SystemTime::UNIX_EPOCH + since_1970 + self.warmup
    }

    /// Adds a run that begins at `offset_seconds`. This run already covers its first `overlap`.
    fn add(&mut self, next: &RunResult, offset_seconds: f64, overlap: Duration) {
        self.duration += next.duration.saturating_sub(overlap);
        for operation in &next.operations {
            let mut shifted = operation.clone();
            for interval in &mut shifted.series {
                interval.second = interval
                    .second
                    .saturating_add(offset_seconds.round() as u32);
            }
            match self
                .operations
                .iter_mut()
                .find(|own| own.name == shifted.name)
            {
                Some(own) => own.merge(&shifted),
                None => self.operations.push(shifted),
            }
        }
        self.add_servers(next, overlap);
        if let Some(parts) = &next.parts {
            self.parts.get_or_insert_default().add(parts);
        }
        member::append(
            &mut self.members,
            &next.members,
            offset_seconds,
            overlap.as_secs_f64(),
        );
        self.generator = self.generator.plus(next.generator);
        // Generators on one machine see the same disturbances, and each counts as another process for the others.
        let hosts = self.host.zip(next.host).filter(|_| overlap.is_zero());
        self.host = hosts.map(|(own, next)| own.plus(next));
        if self.tail.is_some() || next.tail.is_some() {
            self.tail
                .get_or_insert_default()
                .append(next.tail.as_ref(), offset_seconds);
        }
        let both = self.steady.as_ref().zip(next.steady.as_ref());
        self.steady = both.map(|(own, next)| own.plus(next));
        self.steps.extend(next.steps.iter().cloned());
        self.notes.extend(next.notes.iter().cloned());
        // The percentiles of both runs together have other requests.
        self.stages.clear();
        self.generators.extend(next.generators.iter().cloned());
        if self.partial.is_none() {
            self.partial.clone_from(&next.partial);
        }
    }

    fn add_servers(&mut self, next: &RunResult, overlap: Duration) {
        let new_share = match overlap.is_zero() {
            true => 1.0,
            false => 1.0 - overlap.div_duration_f64(next.duration),
        };
        for server in &next.servers {
            match self.servers.iter_mut().find(|own| own.name == server.name) {
                Some(own) => {
                    own.cpu = own.cpu.plus(CpuCost {
                        user: server.cpu.user.mul_f64(new_share),
                        system: server.cpu.system.mul_f64(new_share),
                    });
                    own.rss_bytes = own.rss_bytes.max(server.rss_bytes);
                }
                None => self.servers.push(server.clone()),
            }
        }
    }
}
