//! Result of a benchmark, and its report.

use kontiki_stalls::Cause;
use serde::{Deserialize, Serialize};

use super::Baseline;
use super::model::{Model, Path};
use super::verdict::{Verdict, exceeds, slow_disks};
use crate::experiment::{Found, Outcome};
use crate::failover::Failovers;
use crate::report::chart::{Bar, BarChart};
use crate::report::number::time;
use crate::report::{Block, Chart, Report, Table, Unit, csv, runs};
use crate::result::{FORMAT_VERSION, MemberResult, RunResult, sum};

const NO_FLOOR: &str = "The floor of the hardware is unknown. It needs a first rate without errors, links between the \
                        members that fit its latency, and the single syncs that only Kontiki records.";
const TYPICAL: &str = "A typical put at the leader, at the first rate";

/// Findings of a benchmark. `report` and `--baseline` can also read its file as a result of ordinary runs.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Benchmark {
    /// The lowest rate of puts, that of a workload, and the highest that held. The last run has the steps of all rates.
    pub runs: Vec<RunResult>,
    /// Words that complete "the search ended at", if higher rates may hold.
    pub limit: Option<String>,
    pub links: Vec<Link>,
    pub preflights: Vec<Preflight>,
    /// Warning of `kontiki deploy` about racks whose loss would stop the cluster.
    pub rack_risk: Option<String>,
    /// Advice of `kontiki tune`.
    pub timeouts: Option<String>,
    pub failover: Option<Outcome<Failovers>>,
    /// Sentences about what could not be measured.
    pub omitted: Vec<String>,
    #[serde(default)]
    pub label: String,
    /// Violations of `--require`.
    #[serde(default)]
    pub unmet: Vec<String>,
    pub baseline: Option<Baseline>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Link {
    pub from: String,
    pub to: String,
    /// Median time between the kernels.
    pub round_trip_ns: u64,
    /// Set if it begins at a generator, and not at a member.
    pub is_from_client: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Preflight {
    pub member: String,
    pub output: String,
}

impl Found for Benchmark {
    const NAME: &'static str = "benchmark";
    const FORMAT: u32 = FORMAT_VERSION;
    const JSON_FILE: &'static str = "result.json";

    fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    fn failures(&self) -> Vec<String> {
        let failover = self.failover.iter().filter_map(Outcome::failure);
        runs::failures(&self.runs)
            .into_iter()
            .chain(failover)
            .chain(self.unmet.clone())
            .collect()
    }

    fn sentence(&self) -> String {
        let Some(run) = self.runs.first().filter(|run| run.count() > 0) else {
            return "No put has succeeded".to_owned();
        };
        // A follower may need further round trips.
        let text = match (self.verdict(), run.leader().and_then(MemberResult::p50_ns)) {
            (Some(verdict), _) => format!(
                "A put to the leader takes {} at p50, {:.1} times this hardware's floor of {}",
                time(verdict.p50_ns),
                verdict.p50_ns as f64 / verdict.floor_ns() as f64,
                time(verdict.floor_ns())
            ),
            (None, Some(ns)) => format!("A put to the leader takes {} at p50", time(ns)),
            (None, None) => format!(
                "A put takes {} at p50",
                time(run.latency().quantile_ns(0.5))
            ),
        };
        let last = self.runs.last().expect("there is a run");
        if let Some(multiple) = runs::multiple(last) {
            return format!("{multiple}. {text}");
        }
        let bound = time(last.p99_max_ns.unwrap_or(0));
        if last.steps.is_empty() {
            return text;
        }
        match self.shown_rate() {
            Some(rate) => format!("{text}. The highest rate with p99 below {bound} is {rate}"),
            None => format!("{text}. No rate has kept p99 below {bound}"),
        }
    }

    fn opening(&self) -> Vec<Block> {
        let unknown = || {
            [
                slow_disks(self.syncs().collect()),
                vec![Block::Text(NO_FLOOR.to_owned())],
            ]
            .concat()
        };
        let mut blocks = self.verdict().map_or_else(unknown, |it| it.blocks());
        // With a workload, the texts about plain puts follow its figures.
        blocks.retain(|it| self.workload_run().is_none() || matches!(it, Block::Warning(_)));
        blocks.extend(self.rack_risk.clone().map(Block::Warning));
        blocks.extend(self.runs.last().and_then(runs::obstacles));
        // The outcome tells of an early end.
        let is_doubt = |block: &Block| matches!(block, Block::Warning(_));
        let of_runs = runs::report(&self.runs).sections.into_iter().take(1);
        blocks.extend(of_runs.flat_map(|opening| opening.blocks).filter(is_doubt));
        let limit = (self.limit.iter())
            .map(|limit| format!("The search for the highest rate ended at {limit}."));
        let failover = (self.failover.iter()).map(|outcome| outcome.found.sentence() + ".");
        let timeouts = self
            .timeouts
            .iter()
            .map(|advice| format!("Timeouts: {advice}"));
        let texts = limit
            .chain(failover)
            .chain(timeouts)
            .chain(self.omitted.clone());
        blocks.extend(texts.map(Block::Text));
        blocks
    }

    fn show(&self, report: &mut Report) {
        if !self.label.is_empty() {
            report.title = format!("{}: {}", self.label, report.title);
        }
        let workload = self.workload_run();
        if let Some(run) = workload {
            let rate = run.workload.rate().unwrap_or_default();
            let scale = match run
                .workload
                .stated_rate
                .is_some_and(|it| format!("{it:.0}/s") == rate)
            {
                true => "scale 1".to_owned(),
                false => rate.to_owned(),
            };
            report.lead(
                format!("Latency by prefix, at {scale}"),
                runs::latencies(run),
            );
        }
        report.lead(
            "Compared with the baseline",
            self.baseline.iter().flat_map(Baseline::blocks).collect(),
        );
        if workload.is_none() {
            self.show_puts(report);
        }
        let mut sections = runs::report(&self.runs).sections.into_iter();
        let opening = sections.next().map(|it| it.blocks).unwrap_or_default();
        let (charts, texts): (Vec<_>, Vec<_>) = opening
            .into_iter()
            .partition(|it| matches!(it, Block::Chart(_)));
        let mut sections = Vec::from_iter(sections.filter(|it| it.heading != runs::SETUP));
        let mut take = |heading| {
            Vec::from_iter(
                sections
                    .extract_if(.., |it| it.heading == heading)
                    .flat_map(|it| it.blocks),
            )
        };
        report.push(
            "Latency at rising rates",
            [charts, take(runs::RATES)].concat(),
        );
        report.push(runs::STAGES, take(runs::STAGES));
        if let Some(outcome) = &self.failover {
            // Percentiles of single trials would say nothing.
            let is_text = |block: &Block| !matches!(block, Block::Table(_) | Block::Chart(_));
            let has_failed = outcome.failure().is_some();
            let trials = outcome
                .report()
                .sections
                .into_iter()
                .filter(|it| it.heading == "Trials" || has_failed && it.heading == "Checks");
            let texts = outcome.found.opening().into_iter().filter(is_text);
            report.push(
                "Failover",
                trials.flat_map(|it| it.blocks).chain(texts).collect(),
            );
        }
        let told = self.runs.last().and_then(runs::obstacles);
        let causes = (texts.into_iter())
            .filter(|it| matches!(it, Block::Text(_)) && Some(it) != told.as_ref());
        report.push(runs::SLOWEST, causes.chain(take(runs::SLOWEST)).collect());
        if workload.is_some() {
            self.show_puts(report);
        }
        let links = Table::of(&self.links)
            .name("from", |link| link.from.as_str())
            .name("to", |link| link.to.as_str())
            .time("round trip", |link| link.round_trip_ns);
        report.push("Links", vec![links.block()]);
        let outputs = self
            .preflights
            .iter()
            .map(|it| Block::Verbatim(format!("Preflight of {}\n{}", it.member, it.output)));
        report.push("Preflight", outputs.collect());
        report.push("Requests by member", take(runs::MEMBERS));
        for section in sections {
            report.push(section.heading, section.blocks);
        }
        report.make_room(&[runs::MEMBERS, TYPICAL]);
    }

    fn csv(&self) -> String {
        csv::steps(self.runs.last().map_or(&[], |run| &run.steps))
    }
}

impl Benchmark {
    /// Names the benchmark and its runs, unless `label` is empty.
    pub(crate) fn set_label(&mut self, label: &str) {
        label.clone_into(&mut self.label);
        for run in self.runs.iter_mut().filter(|_| !label.is_empty()) {
            run.label = format!("{label} {}", run.label);
        }
    }

    /// Adds the sections about plain puts. Beside a workload, they are no part of the summary.
    fn show_puts(&self, report: &mut Report) {
        let (verdict, leads) = (self.verdict(), self.workload_run().is_none());
        let mut typical = Vec::from_iter(verdict.iter().flat_map(parts));
        let texts = verdict.iter().filter(|_| !leads).flat_map(Verdict::blocks);
        typical.extend(texts.filter(|it| matches!(it, Block::Text(_))));
        report.add(TYPICAL.into(), typical, leads);
        report.add(runs::MEMBERS.into(), Vec::from_iter(self.members()), leads);
        report.push(
            "Floor and expected p50, for each leader and loss",
            verdict.iter().flat_map(cases).collect(),
        );
    }

    /// Returns the first rate of a workload. A result of 0.5.0 has only its highest.
    pub(crate) fn workload_run(&self) -> Option<&RunResult> {
        self.runs
            .iter()
            .find(|run| run.workload.stated_rate.is_some())
    }

    /// Returns the run whose latencies `--require` bounds.
    pub(crate) fn guarded_run(&self) -> Option<&RunResult> {
        self.workload_run().or(self.runs.first())
    }

    /// Returns the operations per second of the highest rate that held.
    pub(crate) fn highest_rate(&self) -> Option<f64> {
        Some(self.runs.last()?.knee()[0]?.achieved_per_second)
    }

    pub(super) fn shown_rate(&self) -> Option<String> {
        let is_open = self.limit.is_some() || self.runs.last()?.partial.is_some();
        let at_least = if is_open { "at least " } else { "" };
        Some(at_least.to_owned() + &Unit::PerSecond.format(self.highest_rate()?))
    }

    /// Returns the median sync at the first rate, for each member that records its syncs.
    pub(super) fn syncs(&self) -> impl Iterator<Item = (&str, u64)> {
        let members = self.runs.iter().take(1).flat_map(|run| &run.members);
        members.filter_map(|it| Some((it.name.as_str(), sync_ns(it)?)))
    }

    pub(crate) fn after_loss_ns(&self) -> Option<u64> {
        Some(self.verdict()?.after_loss()?.1)
    }

    /// Judges the lowest rate. Returns `None` if a put has failed, or unless the links and syncs of all voters are known.
    fn verdict(&self) -> Option<Verdict<'_>> {
        let run = self.runs.first().filter(|run| run.errors() == 0)?;
        let leader = run.leader()?;
        let model = Model::new(self.syncs().collect(), &self.links, run.rate_per_second())
            .filter(|model| model.members.len() == run.members.len())?;
        let known = run
            .generators
            .iter()
            .filter(|it| model.clients.contains(&it.name.as_str()));
        let clients =
            Vec::from_iter(known.filter_map(|it| Some((it.leader_p50_ns?, it.name.as_str()))));
        let slowest = clients.iter().copied().max();
        let mut path = model.path(slowest.map(|it| it.1), &leader.name, None)?;
        if slowest.is_none() {
            // A result of 0.4.0 has one latency for all client hosts. Their mean may stand only for equal ones.
            let all = Vec::from_iter(
                model
                    .clients
                    .iter()
                    .map(|it| model.client_ns(it, path.leader)),
            );
            all.iter()
                .min()
                .filter(|ns| !exceeds(path.client_ns, **ns))?;
            (path.client, path.client_ns) =
                ("the clients", sum(all.iter().copied()) / all.len() as u64);
        }
        let reason = run.tail.as_ref().and_then(|tail| tail.main_reason("put"));
        let verdict = Verdict {
            model,
            path,
            p50_ns: slowest.map(|it| it.0).or(leader.p50_ns())?,
            clients,
            stages_us: leader.write_stages_us,
            lacks_cpu: reason.is_some_and(|it| matches!(it.cause, Cause::Cpu | Cause::Busy)),
        };
        verdict.checked()
    }

    /// Returns the table of the members at the lowest rate.
    fn members(&self) -> Option<Block> {
        let highest = |member: &MemberResult, is_from_client| {
            let own = (self.links.iter())
                .filter(|link| link.to == member.name && link.is_from_client == is_from_client);
            own.map(|link| link.round_trip_ns).max()
        };
        let table = Table::of(&self.runs.first()?.members)
            .name("member", |member| member.name.as_str())
            .name("role", |member| member.role.name())
            .time("put p50", MemberResult::p50_ns)
            .time("typical sync", sync_ns)
            .time("sync p99", |member| {
                Some(member.syncs.as_ref()?.summary().p99_ns)
            })
            .time("farthest peer", |member| highest(member, false))
            .time("farthest client", |member| highest(member, true))
            .count("preflight warnings", |member| {
                let own = self.preflights.iter().find(|it| it.member == member.name);
                own.map(Preflight::warning_count)
            });
        Some(table.block())
    }
}

/// Returns the median of a member's syncs. Their mean is no substitute: it may exceed the latency of a whole put.
fn sync_ns(member: &MemberResult) -> Option<u64> {
    Some(member.syncs.as_ref()?.summary().p50_ns)
}

fn parts(verdict: &Verdict<'_>) -> [Block; 2] {
    let parts = verdict.parts();
    let total_ns = sum(parts.iter().map(|(_, ns)| *ns));
    let table = Table::of(&parts)
        .name("part of p50", |(name, _)| name.as_str())
        .time("time", |(_, ns)| *ns)
        .figure("share", Unit::Share, |(_, ns)| *ns as f64 / total_ns as f64);
    let chart = BarChart {
        title: "The measured p50, and the floor of the hardware".to_owned(),
        unit: Unit::Nanoseconds,
        parts: parts.iter().map(|(name, _)| name.clone()).collect(),
        bars: vec![Bar {
            name: "put".to_owned(),
            values: parts.iter().map(|(_, ns)| *ns as f64).collect(),
        }],
    };
    [Block::Chart(Chart::Bars(chart)), table.whole().block()]
}

/// Returns the floor and the expected p50 for each leader, with all members up and with each other one lost.
fn cases(verdict: &Verdict<'_>) -> Option<Block> {
    let model = &verdict.model;
    let mut table = Table::of(&model.members).name("leader", |(name, _)| *name);
    for lost in [None].into_iter().chain(model.names().map(Some)) {
        let heading = lost.map_or("all up".to_owned(), |it| format!("without {it}"));
        let times = |path: Path<'_>| {
            format!(
                "{}, {}",
                time(path.floor_ns()),
                time(verdict.predicted_ns(&path))
            )
        };
        table = table.number(&heading, |(leader, _)| {
            let path = model
                .path(None, leader, lost)
                .filter(|_| Some(*leader) != lost);
            path.map_or("-".to_owned(), times)
        });
    }
    (model.members.len() > 1).then(|| table.block())
}

impl Preflight {
    /// Counts failures too. The findings about the machine appear once for each disk.
    fn warning_count(&self) -> u64 {
        let is_marked = |line: &&str| line.starts_with("WARN") || line.starts_with("FAIL");
        crate::report::pairs::distinct(self.output.lines().filter(is_marked)).len() as u64
    }
}
