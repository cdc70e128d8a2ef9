//! `kontiki-load report`: renders kept results.

use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::outputs::RunOutputs;
use crate::benchmark::Benchmark;
use crate::elections::Elections;
use crate::experiment::{Found, Outcome};
use crate::failover::Failovers;
use crate::flags::Failure;
use crate::report::pairs::distinct;
use crate::report::runs::target;
use crate::result::{ResultFile, RunResult, parse, read_whole};
use crate::slow::Slowness;

/// Command line of `kontiki-load report`.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct Arguments {
    /// JSON results of loads or comparisons, shown side by side; or one result of failover, elections or slow-follower.
    /// Each is a file of --json, or a directory of --out.
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// Adds all runs up, as if they had been one. They must have the same target. Time in which runs overlap counts once.
    #[arg(long)]
    merge: bool,
    #[command(flatten)]
    outputs: RunOutputs,
}

/// Fields that only the result of one experiment has.
#[derive(Default, Deserialize)]
struct Marks {
    cells: Option<IgnoredAny>,
    seen: Option<IgnoredAny>,
    samples: Option<IgnoredAny>,
    links: Option<IgnoredAny>,
}

/// Partial and failed results in the files are no failure.
pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let mut files = Vec::new();
    for path in &arguments.files {
        let file = &result_file(path)?;
        let (name, text) = (file.display().to_string(), read_whole(file)?);
        arguments
            .outputs
            .protect(file, arguments.files.len() == 1 && !arguments.merge)?;
        match serde_json::from_str(&text).unwrap_or_default() {
            Marks { cells: Some(_), .. } => {
                return experiment::<Failovers>(arguments, &name, &text);
            }
            Marks { seen: Some(_), .. } => return experiment::<Elections>(arguments, &name, &text),
            Marks {
                samples: Some(_), ..
            } => return experiment::<Slowness>(arguments, &name, &text),
            // Beside other files, the runs of a benchmark are ordinary ones.
            Marks { links: Some(_), .. } if arguments.files.len() == 1 && !arguments.merge => {
                return experiment::<Benchmark>(arguments, &name, &text);
            }
            Marks { .. } => match ResultFile::from_json(&name, &text)?.runs {
                read if read.is_empty() => return Err(empty(&name)),
                read => files.push((path, read)),
            },
        }
    }
    let mut runs = Vec::new();
    for (path, own) in &files {
        let others = || files.iter().filter(|it| it.0 != *path).flat_map(|it| &it.1);
        // Only their files tell apart two runs of one load and label.
        let has_twin =
            |run: &RunResult| others().any(|it| it.label == run.label && it.load() == run.load());
        let is_ambiguous = !arguments.merge && own.iter().any(has_twin);
        for run in own {
            let label = &mut runs.push_mut(run.clone()).label;
            if is_ambiguous && run.pairing.is_none() {
                *label = format!("{} {label}", path.display());
            }
        }
    }
    if arguments.merge {
        if distinct(runs.iter().map(|run| (run.started, &run.command))).len() < runs.len() {
            return Err(
                "the files have a run twice, which would double its rate; name each result once"
                    .into(),
            );
        }
        let warning = check_same_target(&runs)?;
        runs[0].notes.extend(warning);
        runs = Vec::from_iter(RunResult::merge(runs));
    }
    arguments.outputs.deliver(runs, &[])
}

/// Fails if the runs differ in program, version, number of members, or side of a comparison. Returns a warning if they
/// may differ: without metrics, a run knows only the version of the API.
fn check_same_target(runs: &[RunResult]) -> Result<Option<String>, Failure> {
    let sides = runs
        .iter()
        .filter_map(|run| Some(run.pairing.as_ref()?.side.clone()));
    let may_differ = runs
        .iter()
        .any(|run| run.target.program.is_empty() && run.endpoints != runs[0].endpoints);
    for names in [distinct(runs.iter().map(target)), distinct(sides)] {
        if let [first, second, ..] = &names[..] {
            return Err(format!("cannot merge runs of {first:?} with runs of {second:?}; omit --merge to compare them").into());
        }
    }
    let warning = "the merged runs may be of different programs: their endpoints differ, and they have no metrics";
    Ok(may_differ.then(|| warning.to_owned()))
}

/// Returns the JSON file in a directory of `--out`, or any other path unchanged.
fn result_file(path: &Path) -> Result<PathBuf, Failure> {
    if !path.is_dir() {
        return Ok(path.to_owned());
    }
    let [result, raw] = ["result.json", "raw.json"].map(|name| path.join(name));
    let found = match (result.exists(), raw.exists()) {
        (true, false) => return Ok(result),
        (false, true) => return Ok(raw),
        (true, true) => "both result.json and raw.json",
        (false, false) => "neither result.json nor raw.json",
    };
    Err(format!("{} contains {found}; name the JSON file", path.display()).into())
}

fn experiment<F: Found>(arguments: &Arguments, name: &str, text: &str) -> Result<(), Failure> {
    let outputs = &arguments.outputs;
    if arguments.files.len() > 1 || outputs.csv_intervals.is_some() || outputs.hlog.is_some() {
        let remedy = "name it alone, without --csv-intervals and --hlog";
        return Err(format!("{name} is a result of {}: {remedy}", F::NAME).into());
    }
    let outcome: Outcome<F> = parse(name, text, F::FORMAT)?;
    if outcome.found.is_empty() {
        return Err(empty(name));
    }
    outputs.files.deliver(&outcome)
}

fn empty(name: &str) -> Failure {
    format!("{name} contains no runs; name a file of --json, or a directory of --out").into()
}
