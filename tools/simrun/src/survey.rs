//! Seeds that find each planted defect, with the time and the broken promise.
//!
//! Every defect runs over the seeds in their order until enough have found it. Each find has a control: the same run without
//! the defect, which must pass. A thread takes one defect at a time, so only the order of the rows depends on the threads.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use kontiki_engine::base::planted::{Defect, Planted};
use kontiki_sim::checker::{Promise, Verdict};
use kontiki_sim::{Options, run};

use crate::shape;

/// Last seed of a search by default. About one seed in a hundred finds the rarest defect.
pub(crate) const SEEDS_MAX: u64 = 1_000;

/// Settings of a survey.
pub(crate) struct Survey<'a> {
    /// Defects to plant.
    pub(crate) defects: Vec<Defect>,
    /// Most seeds to run.
    pub(crate) seeds: Range<u64>,
    /// A defect is found when so many seeds have found it.
    pub(crate) found_by: usize,
    /// Threads.
    pub(crate) jobs: usize,
    /// The run of a seed with a defect.
    pub(crate) options: &'a (dyn Fn(Defect, u64) -> Options + Sync),
    /// Whether no further seed may begin.
    pub(crate) is_over: &'a (dyn Fn() -> bool + Sync),
}

/// One seed that found a defect.
#[derive(Clone, Copy, Debug)]
struct Found {
    seed: u64,
    after: Duration,
    promise: Promise,
}

/// Result of one defect.
#[derive(Debug)]
struct Row {
    defect: Defect,
    members: usize,
    faults_for: Duration,
    /// In the order of seeds, no more than were asked for.
    found: Vec<Found>,
    /// Number of seeds that were run.
    tried: u64,
}

/// Controls that have passed, by members, duration of the faults and seed. Defects share them.
#[derive(Default)]
struct Controls(Mutex<BTreeSet<(usize, Duration, u64)>>);

impl Survey<'_> {
    /// Prints one row per defect as soon as it is known. Returns the number of defects that enough seeds have found.
    pub(crate) fn run(&self) -> usize {
        println!("{HEAD}");
        let (next, found) = (AtomicUsize::new(0), AtomicUsize::new(0));
        let controls = Controls::default();
        let work = || {
            while let Some(&defect) = self.defects.get(next.fetch_add(1, Ordering::Relaxed)) {
                let row = self.look_for(defect, &controls);
                println!("{}", row.line());
                if row.found.len() == self.found_by {
                    found.fetch_add(1, Ordering::Relaxed);
                } else {
                    eprintln!(
                        "{defect:?}: found by {} of {} seeds",
                        row.found.len(),
                        row.tried
                    );
                }
            }
        };
        thread::scope(|scope| {
            for _ in 0..self.jobs.max(1) {
                scope.spawn(work);
            }
        });
        found.into_inner()
    }

    fn look_for(&self, defect: Defect, controls: &Controls) -> Row {
        let first = (self.options)(defect, self.seeds.start);
        let mut row = Row {
            defect,
            members: first.members,
            faults_for: first.faults_for,
            found: Vec::new(),
            tried: 0,
        };
        for seed in self.seeds.clone() {
            if row.found.len() == self.found_by || (self.is_over)() {
                break;
            }
            let options = (self.options)(defect, seed);
            if !shape::suits(defect, &options.conditions()) {
                continue;
            }
            row.tried += 1;
            let report = run(options);
            let Some(violation) = report.violation else {
                continue;
            };
            if let Err(violation) = controls.check(options) {
                eprintln!("{defect:?}: seed {seed} also fails without the defect: {violation}");
                break;
            }
            row.found.push(Found {
                seed,
                after: Duration::from_nanos(report.statistics.simulated_nanos),
                promise: violation.promise,
            });
        }
        row
    }
}

impl Controls {
    /// Repeats a run without its defect, unless that has passed before.
    fn check(&self, options: Options) -> Verdict {
        let passed = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (options.members, options.faults_for, options.seed);
        if !passed().contains(&key) {
            let planted = Planted::NOTHING;
            if let Some(violation) = run(Options { planted, ..options }).violation {
                return Err(violation);
            }
            passed().insert(key);
        }
        Ok(())
    }
}

const HEAD: &str = "| defect | members | minutes | found by seeds | of | simulated time to find | by |\n|---|---|---|---|---|---|---|";

impl Row {
    fn line(&self) -> String {
        let each = |text: &dyn Fn(&Found) -> String| {
            let texts: Vec<String> = self.found.iter().map(text).collect();
            texts.join(", ")
        };
        format!(
            "| `{:?}` | {} | {} | {} | {} | {} | {} |",
            self.defect,
            self.members,
            self.faults_for.as_secs() / 60,
            each(&|found| found.seed.to_string()),
            self.tried,
            each(&|found| format!("{:.0} s", found.after.as_secs_f64().ceil())),
            each(&|found| format!("{:?}", found.promise)),
        )
    }
}
