//! Comparison of a benchmark with a saved one: the results, and each disk, link, build or setting that differs.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::Benchmark;
use super::verdict::exceeds;
use crate::experiment::{Found as _, Outcome};
use crate::flags::Failure;
use crate::report::number::time;
use crate::report::runs::Settings;
use crate::report::{Block, Table};
use crate::result::{parse, read_whole};

/// Operations of a workload that are compared: those whose p99 has grown most.
const OPERATIONS_MAX: usize = 3;

#[derive(Debug, Serialize, Deserialize)]
pub struct Baseline {
    /// Label and start of the saved run.
    name: String,
    /// Each with its name, its saved value and its present one.
    rows: Vec<[String; 3]>,
}

pub(crate) fn read(path: &Path) -> Result<Outcome<Benchmark>, Failure> {
    let name = path.display().to_string();
    let saved = parse::<Outcome<Benchmark>>(&name, &read_whole(path)?, Benchmark::FORMAT).ok();
    let error = || {
        format!(
            "{name} is not a result that this version of benchmark reads; name a directory of its --out"
        )
    };
    Ok(saved.filter(|it| !it.found.is_empty()).ok_or_else(error)?)
}

impl Baseline {
    pub(crate) fn of(now: &Outcome<Benchmark>, saved: &Outcome<Benchmark>) -> Baseline {
        let (name, both) = (&saved.found.label, [saved, now]);
        let row = |name: &str, [old, new]: [Option<String>; 2]| {
            [Some(name.to_owned()), old, new].map(|it| it.unwrap_or("-".to_owned()))
        };
        let quantile =
            |share| both.map(|it| Some(time(it.found.guarded_run()?.latency().quantile_ns(share))));
        let mut rows = vec![
            row("p50 at the first rate", quantile(0.5)),
            row("p99 at the first rate", quantile(0.99)),
            row(
                "p50 after the worst loss",
                both.map(|it| it.found.after_loss_ns().map(time)),
            ),
            row("highest rate", both.map(|it| it.found.shown_rate())),
        ];
        if let [Some(old), Some(new)] = both.map(|it| it.found.workload_run())
            && old.load() == new.load()
        {
            let p99s = new.operations.iter().filter_map(|done| {
                let both = [old.operation(&done.name)?, done];
                Some((
                    &done.name,
                    both.map(|it| it.latency.quantile_ns(0.99).max(1)),
                ))
            });
            let mut p99s = Vec::from_iter(p99s);
            p99s.sort_by_key(|(_, [old, new])| Reverse(new.saturating_mul(1_000) / old));
            let worst = p99s.into_iter().take(OPERATIONS_MAX);
            rows.splice(
                ..0,
                worst.map(|(name, ns)| row(&format!("p99, {name}"), ns.map(|ns| Some(time(ns))))),
            );
        }
        // A setting that one side does not tell is no difference.
        let [old, new] = both.map(facts);
        let changed = new.into_iter().filter_map(|(name, new)| {
            let old = old.get(&name).filter(|old| **old != new)?;
            Some([name, old.clone(), new])
        });
        rows.extend(changed);
        let [old, new] = both.map(|it| it.found.hardware());
        for name in BTreeSet::from_iter(old.keys().chain(new.keys())) {
            let times = [&old, &new].map(|it| it.get(name).copied());
            if !matches!(times, [Some(old), Some(new)] if !exceeds(old, new) && !exceeds(new, old))
            {
                rows.push(row(name, times.map(|ns| ns.map(time))));
            }
        }
        Baseline {
            name: format!("{name} {}", saved.origin.started).trim().to_owned(),
            rows,
        }
    }

    pub(super) fn blocks(&self) -> [Block; 2] {
        let table = Table::of(&self.rows)
            .name("figure", |[name, ..]| name.as_str())
            .number("saved", |[_, old, _]| old.as_str())
            .number("now", |[.., new]| new.as_str());
        let note = format!(
            "Saved: {}. Disks, links, builds and settings are listed only if they differ.",
            self.name
        );
        [table.whole().block(), Block::Text(note)]
    }
}

/// Returns the builds, the members, the load and the settings, by name.
fn facts(outcome: &Outcome<Benchmark>) -> BTreeMap<String, String> {
    let (target, first) = (&outcome.origin.target, &outcome.found.runs[0]);
    let mut names = Vec::from_iter(first.members.iter().map(|it| it.name.as_str()));
    names.sort_unstable();
    let own = [
        ("build", format!("{} {}", target.program, target.version)),
        ("members", names.join(", ")),
        (
            "leader",
            first.leader().map_or("-", |it| &it.name).to_owned(),
        ),
        ("load", first.load().to_owned()),
    ];
    let own = own.map(|(name, value)| (name.to_owned(), value));
    own.into_iter().chain(Settings::of([first]).all()).collect()
}

impl Benchmark {
    /// Returns whether `saved` may be the reference of a factor. Its first rate must be complete, without errors, and of
    /// the same load. If `is_rate`, the same applies to its search.
    pub(crate) fn is_comparable(&self, saved: &Benchmark, is_rate: bool) -> bool {
        let [Some(own), Some(old)] = [self, saved].map(|it| it.runs.last()) else {
            return false;
        };
        // The summary of a workload file begins with its checksum.
        let [search, old_search] =
            [own, old].map(|run| (run.p99_max_ns, run.load().split(", ").next()));
        // A search that ended at a limit cannot tell how much a cluster has lost.
        let hides_loss = saved.limit.is_some() && own.knee()[1].is_some();
        self.runs[0].load() == saved.runs[0].load()
            && saved.runs[0].is_clean()
            && (!is_rate || search == old_search && old.is_clean() && !hides_loss)
    }

    /// Returns the time of each disk and link, by name.
    fn hardware(&self) -> BTreeMap<String, u64> {
        let syncs = self
            .syncs()
            .map(|(name, ns)| (format!("sync at {name}"), ns));
        let links = self.links.iter().map(|it| {
            (
                format!("round trip from {} to {}", it.from, it.to),
                it.round_trip_ns,
            )
        });
        syncs.chain(links).collect()
    }
}
