//! Report, CSV file and failures of a run about a slow follower.

use serde_json::json;

use super::{Phase, Sample, Slowness, median};
use crate::experiment::Found;
use crate::report::number::{listed, time};
use crate::report::{Block, Report, Table, Unit, csv};
use crate::result::{Better, sum};

const METHOD: &str = "Medians over the rounds. A ratio compares a phase with the healthy phase of the same round: median, \
    lowest and highest; ~ marks noise.";
const MEMORY: &str = "Memory is the leader's. It grows with every put, so compare its growth per put with that of the \
    healthy phase.";

impl Found for Slowness {
    const NAME: &'static str = "slow-follower";
    const FORMAT: u32 = 1;

    fn is_empty(&self) -> bool {
        self.samples.is_empty()
    }

    fn sentence(&self) -> String {
        let effect = |phase: Phase| {
            let ratios = self.ratios(phase, |sample| sample.p99_ns);
            let noise = match Better::Lower.verdict(&ratios) {
                Some(_) => "",
                None => ", within the noise",
            };
            Some(format!("{:.2} ({}{noise})", median(ratios)?, phase.name()))
        };
        let faults = self
            .phases()
            .into_iter()
            .filter(|phase| *phase != Phase::Healthy);
        let effects: Vec<String> = faults.filter_map(effect).collect();
        match effects.is_empty() {
            true => "No fault of a follower was measured beside a healthy phase".to_owned(),
            false => format!(
                "One faulty follower changed the p99 latency of puts by a factor of {}",
                listed(&effects)
            ),
        }
    }

    fn opening(&self) -> Vec<Block> {
        let left_out = self.left_out.iter();
        let warnings = left_out.map(|(phase, why)| format!("left out: {}: {why}", phase.name()));
        let figures = [latencies(self), Block::Text(METHOD.to_owned())];
        warnings.map(Block::Warning).chain(figures).collect()
    }

    fn show(&self, report: &mut Report) {
        report.push(
            "Recovery",
            vec![Block::Text(MEMORY.to_owned()), recovery(self)],
        );
        let rounds = Table::of(&self.samples)
            .name("round", |sample| sample.round.to_string())
            .name("follower", |sample| sample.phase.name())
            .count("puts/s", |sample| sample.rate as u64)
            .percentile(50.0, |sample| (sample.p50_ns, sample.puts))
            .percentile(99.0, |sample| (sample.p99_ns, sample.puts))
            .time("max", |sample| sample.max_ns)
            .figure("RSS before", Unit::Bytes, |sample| sample.rss_before as f64)
            .figure("highest", Unit::Bytes, |sample| sample.rss_max as f64)
            .figure("after", Unit::Bytes, |sample| sample.rss_after as f64)
            .time("caught up after", |sample| sample.level_ns)
            .count("errors", |sample| sample.errors)
            .count("elections", |sample| sample.elections);
        report.push("Rounds", vec![rounds.block()]);
    }

    /// Formats one row for each phase of each round.
    fn csv(&self) -> String {
        let columns = "round,phase,puts_per_second,puts,puts_all,p50_ns,p99_ns,max_ns,errors,rss_before,rss_max,rss_after,\
                       elections,level_ns";
        let rows = self.samples.iter().map(|sample| {
            let mut row = json!(sample);
            row["phase"] = json!(sample.phase.name());
            row["puts_per_second"] = json!(format!("{:.1}", sample.rate));
            row
        });
        csv::of_objects(columns, rows)
    }

    fn failures(&self) -> Vec<String> {
        let errors: u64 = self.samples.iter().map(|sample| sample.errors).sum();
        let elections: u64 = self.samples.iter().map(|sample| sample.elections).sum();
        let mut reasons = Vec::new();
        if errors > 0 {
            reasons.push(format!("{errors} puts failed"));
        }
        if elections > 0 {
            reasons.push(format!("{elections} spurious elections"));
        }
        for (phase, why) in &self.left_out {
            if self.required.contains(phase) {
                reasons.push(format!("{} was left out: {why}", phase.name()));
            }
        }
        for phase in self.phases() {
            let ratio = median(self.ratios(phase, |sample| sample.p99_ns));
            if let Some((ratio, max)) = ratio.zip(self.ratio_max).filter(|(ratio, max)| ratio > max)
            {
                let name = phase.name();
                reasons.push(format!("{name}: p99 {ratio:.2} of healthy, above {max:.2}"));
            }
        }
        reasons
    }
}

/// Formats the line of progress after a phase.
pub(super) fn progress(sample: &Sample) -> String {
    let Sample {
        round,
        rate,
        errors,
        ..
    } = sample;
    let [p50, p99, max, level] =
        [sample.p50_ns, sample.p99_ns, sample.max_ns, sample.level_ns].map(time);
    let [before, after] =
        [sample.rss_before, sample.rss_after].map(|rss| Unit::Bytes.format(rss as f64));
    format!(
        "round {round}, {}: {rate:.0} puts/s, p50 {p50}, p99 {p99}, max {max}, {errors} errors; \
         leader {before} -> {after}; caught up after {level}",
        sample.phase.name()
    )
}

fn sorted(found: &Slowness, phase: Phase, figure: fn(&Sample) -> u64) -> Vec<u64> {
    let mut values: Vec<u64> = found.of(phase).map(figure).collect();
    values.sort_unstable();
    values
}

fn latencies(found: &Slowness) -> Block {
    let middle = |figure| move |phase: &Phase| median(sorted(found, *phase, figure));
    let quantile = |figure| {
        move |phase: &Phase| {
            let fewest = found.of(*phase).map(|sample| sample.puts).min();
            middle(figure)(phase).zip(fewest).unwrap_or_default()
        }
    };
    let total = |figure| move |phase: &Phase| sum(sorted(found, *phase, figure).into_iter());
    let phases = found.phases();
    let table = Table::of(&phases)
        .name("follower", |phase| phase.name())
        .count("rounds", total(|_| 1))
        .count("puts/s", middle(|sample| sample.rate as u64))
        .percentile(50.0, quantile(|sample| sample.p50_ns))
        .percentile(99.0, quantile(|sample| sample.p99_ns))
        .number("p50 ratio", |phase| {
            ratio(found, *phase, |sample| sample.p50_ns)
        })
        .number("p99 ratio", |phase| {
            ratio(found, *phase, |sample| sample.p99_ns)
        })
        .count("errors", total(|sample| sample.errors))
        .count("elections", total(|sample| sample.elections));
    table.block()
}

fn recovery(found: &Slowness) -> Block {
    let phases = found.phases();
    let table = Table::of(&phases)
        .name("follower", |phase| phase.name())
        .number("growth per put", |phase| {
            let growth = median(sorted(found, *phase, growth_per_put));
            format!("{} B", growth.unwrap_or(0))
        })
        .figure("highest RSS", Unit::Bytes, |phase| {
            let highest = found.of(*phase).map(|sample| sample.rss_max).max();
            highest.unwrap_or(0) as f64
        })
        .time("caught up after", |phase| {
            median(sorted(found, *phase, |sample| sample.level_ns))
        });
    table.block()
}

/// Returns the memory of the leader per put of the phase and its warm-up.
fn growth_per_put(sample: &Sample) -> u64 {
    let highest = sample.rss_max.max(sample.rss_after);
    highest.saturating_sub(sample.rss_before) / sample.puts_all.max(1)
}

fn ratio(found: &Slowness, phase: Phase, figure: fn(&Sample) -> u64) -> String {
    if phase == Phase::Healthy {
        return "1".to_owned();
    }
    let ratios = found.ratios(phase, figure);
    let mark = Better::Lower.verdict(&ratios).map_or("~", |_| "");
    let ends = ratios.first().copied().zip(ratios.last().copied());
    let Some(((lowest, highest), middle)) = ends.zip(median(ratios)) else {
        return "-".to_owned();
    };
    format!("{mark}{middle:.2} ({lowest:.2} to {highest:.2})")
}

#[cfg(test)]
mod tests {
    use super::super::tests::{found, sample};
    use super::*;
    use crate::experiment::Outcome;

    /// Goal: results are read back from JSON as they were, and shown with ratios, and with what was left out and why.
    #[test]
    fn phases_are_shown() {
        let mut found = found(vec![
            sample(1, Phase::Healthy, 1_000_000),
            sample(1, Phase::Stopped, 1_500_000),
        ]);
        found
            .left_out
            .push((Phase::SlowSyncs, "no right to it".to_owned()));
        let outcome = Outcome {
            found,
            ..Outcome::default()
        };
        let written = serde_json::to_string(&outcome).expect("text");
        let read: Outcome<Slowness> = serde_json::from_str(&written).expect("an outcome");
        assert_eq!(read, outcome);
        let text = outcome.report().to_text();
        for expected in [
            "by a factor of 1.50 (stopped, within the noise).",
            "~1.50 (1.50 to 1.50)",
            "left out: slow syncs: no right to it",
            "209 B",
        ] {
            assert!(text.contains(expected), "{expected} is not in\n{text}");
        }
        let columns: Vec<usize> = outcome
            .found
            .csv()
            .lines()
            .map(|line| line.split(',').count())
            .collect();
        assert_eq!(columns, [14, 14, 14]);
    }
}
