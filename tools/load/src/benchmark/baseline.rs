//! Comparison of a benchmark with a saved one: the results, and each disk, link, build or setting that differs.

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::Benchmark;
use super::report::sync_ns;
use super::verdict::exceeds;
use crate::experiment::{Found as _, Outcome};
use crate::flags::Failure;
use crate::report::number::time;
use crate::report::runs::Settings;
use crate::report::{Block, Table, Unit};
use crate::result::{parse, read_whole};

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
            [
                name,
                old.as_deref().unwrap_or("-"),
                new.as_deref().unwrap_or("-"),
            ]
            .map(str::to_owned)
        };
        let quantile =
            |share| both.map(|it| Some(time(it.found.runs.first()?.latency().quantile_ns(share))));
        let rate = |it: &Benchmark| {
            Some(Unit::PerSecond.format(it.runs.last()?.knee()[0]?.achieved_per_second))
        };
        let mut rows = vec![
            row("p50 at the first rate", quantile(0.5)),
            row("p99 at the first rate", quantile(0.99)),
            row(
                "p50 after the worst loss",
                both.map(|it| it.found.after_loss_ns().map(time)),
            ),
            row("highest rate", both.map(|it| rate(&it.found))),
        ];
        let [old, new] = both.map(|it| it.found.hardware());
        for (name, (old, new)) in new
            .iter()
            .filter_map(|(name, ns)| Some((name, (*old.get(name)?, *ns))))
        {
            rows.extend(
                (exceeds(old, new) || exceeds(new, old))
                    .then(|| row(name, [old, new].map(|ns| Some(time(ns))))),
            );
        }
        // A setting that one side does not tell is no difference.
        let [old, new] = both.map(facts);
        let changed = new.into_iter().filter_map(|(name, new)| {
            Some(row(
                &name,
                [
                    Some(old.get(&name).filter(|old| **old != new)?.clone()),
                    Some(new),
                ],
            ))
        });
        rows.extend(changed);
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
    /// Returns whether a saved benchmark has the same first rate without errors, and for `is_rate` the same whole search.
    pub(crate) fn is_comparable(&self, saved: &Benchmark, is_rate: bool) -> bool {
        let search = |it: &Benchmark| {
            it.runs
                .last()
                .map(|run| (run.p99_max_ns, run.workload.stated_rate))
        };
        let is_same = self.runs[0].load() == saved.runs[0].load() && saved.runs[0].errors() == 0;
        is_same
            && (!is_rate
                || search(self) == search(saved)
                    && saved.runs.iter().all(|run| run.partial.is_none()))
    }

    /// Returns the time of each disk and link, by name.
    fn hardware(&self) -> BTreeMap<String, u64> {
        let syncs = self.runs[0]
            .members
            .iter()
            .filter_map(|it| Some((format!("sync at {}", it.name), sync_ns(it)?)));
        let links = self.links.iter().map(|it| {
            (
                format!("round trip from {} to {}", it.from, it.to),
                it.round_trip_ns,
            )
        });
        syncs.chain(links).collect()
    }
}
