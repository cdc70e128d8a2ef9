//! Report, CSV file and failures of a run about spurious elections.

use std::time::Duration;

use serde_json::json;

use super::count::KEPT_MAX;
use super::{Compactions, Count, Elections, PATIENCE, Seen};
use crate::experiment::Found;
use crate::report::number::{counted, lacks_samples, time, whole};
use crate::report::{Block, Facts, Report, Table, Unit, csv};
use crate::result::sum;
use crate::run::WRONG_ANSWER;

impl Found for Elections {
    const NAME: &'static str = "elections";
    const FORMAT: u32 = 1;
    const JSON_FILE: &'static str = "result.json";

    fn is_empty(&self) -> bool {
        self.seen.duration_ns == 0
    }

    fn sentence(&self) -> String {
        let seen = &self.seen;
        let failed = match sum(seen.puts.failed.values().map(|(count, _)| *count)) {
            0 => String::new(),
            count => format!(", and {} failed", counted(count, "put")),
        };
        format!(
            "The cluster had {} in {} at {} puts per second{failed}",
            counted(seen.count.elections(), "spurious election"),
            seconds(seen.duration_ns),
            whole(seen.puts.per_second as u64)
        )
    }

    fn opening(&self) -> Vec<Block> {
        vec![Block::Facts(facts(&self.seen, self.elections_max))]
    }

    fn show(&self, report: &mut Report) {
        let seen = &self.seen;
        let kept = &seen.count.kept;
        if !kept.is_empty() {
            let table = Table::of(kept)
                .number("seen at", |election| seconds(election.at_ns))
                .count("term", |election| election.term)
                .count("terms", |election| election.terms)
                .number("leader", |election| member(election.leader))
                .number("leader seen at", |election| {
                    election.led_at_ns.map_or("-".to_owned(), seconds)
                });
            let cut =
                (kept.len() == KEPT_MAX).then(|| format!("Only the first {KEPT_MAX} are listed."));
            let blocks = [table.block()].into_iter().chain(cut.map(Block::Text));
            report.push("Elections", blocks.collect());
        }
        let failed: Vec<_> = seen.puts.failed.iter().collect();
        if !failed.is_empty() {
            let table = Table::of(&failed)
                .name("code", |(code, _)| code.as_str())
                .name("first message", |(_, (_, first))| first.as_str())
                .count("puts", |(_, (count, _))| *count);
            report.push("Failed puts", vec![table.block()]);
        }
    }

    /// Formats one row for each election.
    fn csv(&self) -> String {
        let rows = self.seen.count.kept.iter().map(|election| json!(election));
        csv::of_objects("at_ns,term,terms,leader,led_at_ns", rows)
    }

    /// Too many elections, a limit that was checked without load, and wrong responses. Single failed puts are no failure.
    fn failures(&self) -> Vec<String> {
        let mut reasons = Vec::new();
        let elections = self.seen.count.elections();
        if let Some(max) = self.elections_max.filter(|max| elections > *max) {
            reasons.push(format!("{elections} spurious elections, above {max}"));
        }
        let puts = &self.seen.puts;
        let gap = Duration::from_nanos(puts.longest_gap_ns);
        if self.elections_max.is_some() && (puts.acknowledged == 0 || gap > PATIENCE) {
            reasons.push(format!(
                "no put succeeded for {gap:.0?}, so elections were not counted under load"
            ));
        }
        if let Some((wrong, first)) = self.seen.puts.failed.get(WRONG_ANSWER) {
            reasons.push(format!("{wrong} wrong responses, the first: {first}"));
        }
        reasons
    }
}

fn facts(seen: &Seen, elections_max: Option<u64>) -> Facts {
    let (count, puts) = (&seen.count, &seen.puts);
    let mut facts = Facts::default();

    let allowed = elections_max.map_or_default(|max| format!(", {max} allowed"));
    let (elections, duration) = (count.elections(), seconds(seen.duration_ns));
    facts.add("elections", format!("{elections} in {duration}{allowed}"));
    facts.add("terms", format!("{} -> {}", count.first_term, count.term));
    let [first, last] = [count.first_leader, count.leader].map(member);
    let leader = format!("member {first} -> {last}, {} changes", count.leader_changes);
    facts.add("leader", leader);
    let Count {
        looks,
        leaderless,
        unanswered,
        ..
    } = count;
    let apart = time(count.longest_between_ns);
    let looks = format!(
        "{looks}, at most {apart} apart; {leaderless} without a leader, {unanswered} responses missing"
    );
    facts.add("status requests", looks);

    let [acknowledged, rate] = [puts.acknowledged, puts.per_second as u64].map(whole);
    let failed = sum(puts.failed.values().map(|(count, _)| *count));
    facts.add(
        "puts",
        format!("{acknowledged} acknowledged, {rate}/s, {failed} failed"),
    );
    let [p50, p99, max] = [puts.p50_ns, puts.p99_ns, puts.max_ns].map(time);
    let mark = |quantile| match lacks_samples(puts.acknowledged, quantile) {
        true => " (too few samples)",
        false => "",
    };
    facts.add(
        "latency",
        format!("p50 {p50}{}, p99 {p99}{}, max {max}", mark(0.5), mark(0.99)),
    );
    let (gap, at) = (time(puts.longest_gap_ns), seconds(puts.longest_gap_at_ns));
    let gap = format!("{gap} without an acknowledged put, from {at} on");
    facts.add("longest gap", gap);

    let Compactions {
        done,
        revision,
        failed,
        first_failure,
    } = &seen.compactions;
    let compactions = format!("{done}, the last at revision {revision}; {failed} failed");
    facts.add("compactions", compactions);
    facts.add(
        "first compaction error",
        first_failure.as_deref().unwrap_or(""),
    );
    facts.add("CPU time of the stress", time(seen.stress_cpu_ns));
    let rss = seen.rss.iter().map(|rss| Unit::Bytes.format(*rss as f64));
    facts.add(
        "highest RSS of each member",
        rss.collect::<Vec<_>>().join(", "),
    );
    let slow_syncs: Vec<_> = seen.slow_syncs.iter().map(u64::to_string).collect();
    facts.add("slow syncs in each log", slow_syncs.join(", "));
    facts
}

fn seconds(ns: u64) -> String {
    format!("{:.1} s", ns as f64 / 1e9)
}

/// Formats the number of a member, counted from one.
fn member(member: Option<usize>) -> String {
    member.map_or_else(|| "-".to_owned(), |member| (member + 1).to_string())
}

#[cfg(test)]
mod tests {
    use super::super::Election;
    use super::*;
    use crate::experiment::Outcome;

    /// Goal: only percentiles with too few samples are marked.
    #[test]
    fn few_samples() {
        for (puts, marks) in [(5, 2), (4_999, 1), (5_000, 0)] {
            let mut seen = Seen::default();
            seen.puts.acknowledged = puts;
            let text = format!("{:?}", facts(&seen, None));
            assert_eq!(text.matches("too few samples").count(), marks, "{text}");
        }
    }

    /// Goal: results are read back from JSON as they were, and shown with every election and every kind of failure.
    #[test]
    fn what_was_seen_is_shown() {
        let mut seen = Seen {
            count: Count {
                first_term: 2,
                term: 4,
                first_leader: Some(0),
                leader: Some(2),
                leader_changes: 1,
                kept: vec![Election {
                    at_ns: 1_500_000_000,
                    term: 4,
                    terms: 2,
                    leader: Some(2),
                    led_at_ns: Some(1_600_000_000),
                }],
                ..Count::default()
            },
            duration_ns: 20_000_000_000,
            ..Seen::default()
        };
        seen.puts.acknowledged = 12_345;
        let timeout = ("timeout".to_owned(), (3, "no answer".to_owned()));
        seen.puts.failed.extend([timeout]);
        let found = Outcome {
            found: Elections {
                seen,
                elections_max: Some(0),
            },
            ..Outcome::default()
        };
        let written = serde_json::to_string(&found).expect("text");
        let read: Outcome<Elections> = serde_json::from_str(&written).expect("an outcome");
        assert_eq!(read, found);
        let text = found.report().to_text();
        for expected in [
            "had 2 spurious elections in 20.0 s at 0 puts per second, and 3 puts failed, but the run failed.",
            "2 in 20.0 s, 0 allowed",
            "member 1 -> 3, 1 changes",
            "1.6 s",
            "timeout",
            "no answer",
        ] {
            assert!(text.contains(expected), "{expected} is not in\n{text}");
        }
    }
}
