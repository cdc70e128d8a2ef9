//! Result of a benchmark, and its report.

use serde::{Deserialize, Serialize};

use super::floor::{Floor, Part, sync_ns};
use crate::experiment::{Found, Outcome};
use crate::failover::Failovers;
use crate::report::chart::{Bar, BarChart};
use crate::report::number::{counted, time};
use crate::report::{Block, Chart, Report, Table, Unit, csv, runs};
use crate::result::{FORMAT_VERSION, MemberResult, Role, RunResult};

const NO_FLOOR: &str = "The floor of the hardware is unknown. It needs a first rate without errors, the links between the \
                        members, and the single syncs that only Kontiki records.";

/// Findings of a benchmark. `report` and `--baseline` can also read its file as a result of ordinary runs.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Benchmark {
    /// The lowest rate, and the highest that held. The last run has the steps of all rates.
    pub runs: Vec<RunResult>,
    /// Words that complete "the search ended at", if higher rates may hold.
    pub limit: Option<String>,
    pub links: Vec<Link>,
    pub preflights: Vec<Preflight>,
    /// Advice of `kontiki tune`.
    pub timeouts: Option<String>,
    pub failover: Option<Outcome<Failovers>>,
    /// Sentences about what could not be measured.
    pub omitted: Vec<String>,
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
            .collect()
    }

    fn sentence(&self) -> String {
        let Some((run, p50_ns)) = self.typical() else {
            return "No put has succeeded".to_owned();
        };
        let has_leader = run.members.iter().any(|it| it.role == Role::Leader);
        let place = if has_leader { " to the leader" } else { "" };
        let mut text = format!("A put{place} takes {} at p50", time(p50_ns));
        if let Some(floor) = Floor::of(self, run) {
            let factor = p50_ns as f64 / floor.total_ns() as f64;
            text += &format!(
                ", {factor:.1} times this hardware's floor of {}",
                time(floor.total_ns())
            );
        }
        let last = self.runs.last().expect("there is a run");
        if let Some(multiple) = runs::multiple(last) {
            return format!("{multiple}. {text}");
        }
        let bound = time(last.p99_max_ns.unwrap_or(0));
        if last.steps.is_empty() {
            return text;
        }
        if !last.steps.iter().any(|step| step.held) {
            return format!("{text}. No rate has kept p99 below {bound}");
        }
        let rate = Unit::PerSecond.format(last.rate_per_second());
        let is_open = self.limit.is_some() || last.partial.is_some();
        let at_least = if is_open { "at least " } else { "" };
        format!("{text}. The highest rate with p99 below {bound} is {at_least}{rate}")
    }

    fn opening(&self) -> Vec<Block> {
        let mut blocks = Vec::new();
        if let Some((run, p50_ns)) = self.typical() {
            match Floor::of(self, run) {
                Some(floor) => blocks.extend(self.compare(&floor, run, p50_ns)),
                None => blocks.push(Block::Text(NO_FLOOR.to_owned())),
            }
        }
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
        report.lead(runs::MEMBERS, Vec::from_iter(self.members()));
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
        let causes = texts.into_iter().filter(|it| matches!(it, Block::Text(_)));
        report.push(runs::SLOWEST, causes.chain(take(runs::SLOWEST)).collect());
        let links = Table::of(&self.links)
            .name("from", |link| link.from.as_str())
            .name("to", |link| link.to.as_str())
            .time("round trip", |link| link.round_trip_ns);
        report.push("Links", vec![links.block()]);
        for Preflight { member, output } in &self.preflights {
            report.push(
                format!("Preflight of {member}"),
                vec![Block::Verbatim(output.clone())],
            );
        }
        if let Some(outcome) = &self.failover {
            report.push("Failover", outcome.found.opening());
            for section in outcome
                .report()
                .sections
                .into_iter()
                .skip(1)
                .filter(|it| it.heading != runs::SETUP)
            {
                report.push(format!("Failover: {}", section.heading), section.blocks);
            }
        }
        report.push("Requests by member", take(runs::MEMBERS));
        for section in sections {
            report.push(section.heading, section.blocks);
        }
        report.make_room(&[runs::MEMBERS]);
    }

    fn csv(&self) -> String {
        csv::steps(self.runs.last().map_or(&[], |run| &run.steps))
    }
}

impl Benchmark {
    /// Returns the run at the lowest rate, with the median at the leader. A follower may need further round trips.
    fn typical(&self) -> Option<(&RunResult, u64)> {
        let run = self.runs.first().filter(|run| run.count() > 0)?;
        let leader = run.members.iter().find(|it| it.role == Role::Leader);
        let latency = leader.map_or_else(|| run.latency(), |it| it.requests.latency.clone());
        Some((run, latency.quantile_ns(0.5)))
    }

    fn compare(&self, floor: &Floor<'_>, run: &RunResult, p50_ns: u64) -> [Block; 3] {
        let Floor { leader, member, .. } = floor;
        let name = |part| match part {
            Part::ClientLink => format!("round trip from the clients to {leader}"),
            Part::PeerLink => format!("round trip from {leader} to {member}"),
            Part::Sync => format!("sync at {member}"),
            Part::Rest => "above the floor".to_owned(),
        };
        let mut parts = floor.parts(p50_ns).to_vec();
        parts.retain(|(part, _)| *part != Part::PeerLink || leader != member);
        let (largest, _) = *parts
            .iter()
            .max_by_key(|(_, ns)| *ns)
            .expect("there are parts");
        let advice = match largest {
            Part::ClientLink => "the network between clients and members. Move the clients closer to the leader".to_owned(),
            Part::PeerLink => "the network between the members. Move a majority closer together".to_owned(),
            Part::Sync => {
                let has_modes = self.preflights.iter().any(|it| it.output.contains("write mode"));
                let when = if has_modes { "In the report, each host's preflight" } else { "With --load-disks, preflight" };
                format!("the disks. A majority needs SSDs with power-loss protection. {when} names the fastest write mode")
            }
            Part::Rest => match self.preflights.iter().map(Preflight::warning_count).sum() {
                0 => "the time in which threads wake and work. Give members and clients fast CPUs of their own".to_owned(),
                count => format!(
                    "the time in which threads wake and work. Preflight has {}; apply their remedies, and give members and clients CPUs of their own",
                    counted(count, "warning")
                ),
            },
        };
        let rate = run.workload.rate().unwrap_or_default();
        let table = Table::of(&parts)
            .name(
                &format!("p50 of a put at the leader, at {rate}"),
                |(part, _)| name(*part),
            )
            .time("time", |(_, ns)| *ns)
            .figure("share", Unit::Share, |(_, ns)| {
                *ns as f64 / p50_ns.max(floor.total_ns()) as f64
            });
        let chart = BarChart {
            title: "The measured p50, and the floor of the hardware".to_owned(),
            unit: Unit::Nanoseconds,
            parts: parts.iter().map(|(part, _)| name(*part)).collect(),
            bars: vec![Bar {
                name: "put".to_owned(),
                values: parts.iter().map(|(_, ns)| *ns as f64).collect(),
            }],
        };
        [
            Block::Text(format!("Improve first: {advice}.")),
            Block::Chart(Chart::Bars(chart)),
            table.whole().block(),
        ]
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
            .time("put p50", |member| member.requests.latency.quantile_ns(0.5))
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

impl Preflight {
    /// Counts failures too. The findings about the machine appear once for each disk.
    fn warning_count(&self) -> u64 {
        let is_marked = |line: &&str| line.starts_with("WARN") || line.starts_with("FAIL");
        crate::report::pairs::distinct(self.output.lines().filter(is_marked)).len() as u64
    }
}
