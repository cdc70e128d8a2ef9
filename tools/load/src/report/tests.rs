//! Tests of reports of small made-up runs: exact text, well-formed pages, readable logs.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::serialization::interval_log::{IntervalLogIterator, LogEntry};

use super::*;
use crate::result::{
    Better, CpuCost, Host, Latency, Machine, MemberResult, OpResult, Pairing, RampStep, Reason,
    RunResult, ServerCost, Spike, Tail, TailShare, Target, Workload,
};

/// Text that needs escaping in HTML, in CSV and on a terminal.
const HOSTILE: &str = "</style><script>alert('x')</script> & \"a\",\u{1b}[2J\u{0}\n]]>";

/// Puts of `step`, 2 `step`, ... up to a thousand steps in each of four seconds, the third one silent.
fn sample(label: &str, step_ns: u64) -> RunResult {
    let mut put = OpResult::new("put");
    for second in [0, 1, 3] {
        let mut latency = Latency::new();
        for at in 1..=1_000 {
            latency.record_ns(at * step_ns);
        }
        put.close_interval(second, Duration::from_secs(1), &latency, 0);
    }
    let cpu = |user_ms, system_ms| CpuCost {
        user: Duration::from_millis(user_ms),
        system: Duration::from_millis(system_ms),
    };
    RunResult {
        parts: None,
        members: Vec::new(),
        p99_max_ns: None,
        label: label.to_owned(),
        command: ["kontiki-load", "put", "--in-flight", "64"]
            .map(str::to_owned)
            .to_vec(),
        generator_version: "0.1.0".to_owned(),
        started: jiff::Timestamp::UNIX_EPOCH + Duration::from_secs(1_790_000_000),
        warmup: Duration::from_secs(1),
        duration: Duration::from_secs(4),
        endpoints: vec!["http://127.0.0.1:2379".to_owned()],
        target: Target {
            program: "etcd".to_owned(),
            version: "3.5.30".to_owned(),
            members: 1,
            details: BTreeMap::new(),
        },
        machine: Machine {
            cpu: "Some CPU".to_owned(),
            cpus: 2,
            memory_bytes: 24 << 30,
            kernel: "Linux 6.1".to_owned(),
        },
        workload: Workload {
            stated_rate: None,
            summary: "put, 64 in flight, 256 B values".to_owned(),
            parameters: BTreeMap::from([("keys".to_owned(), "100,000, uniform".to_owned())]),
        },
        operations: vec![put],
        servers: vec![ServerCost {
            pid: 42,
            name: "etcd".to_owned(),
            cpu: cpu(90, 30),
            rss_bytes: 50 << 20,
        }],
        generator: cpu(6, 3),
        steps: Vec::new(),
        pairing: None,
        optimum: None,
        baseline: None,
        watch_memory: None,
        steady: None,
        host: None,
        tail: None,
        stages: Vec::new(),
        generators: Vec::new(),
        notes: Vec::new(),
        partial: None,
        has_reached_quota: false,
    }
}

/// Three pairs at one point, ours twice as fast.
fn paired() -> Vec<RunResult> {
    let mut runs = Vec::new();
    for pair in 0..3 {
        for (side, step_ns) in [("kontiki", 1_000), ("etcd", 2_000)] {
            let mut run = sample(side, step_ns * (u64::from(pair) + 10));
            run.pairing = Some(Pairing {
                point: "put, 64 in flight".to_owned(),
                side: side.to_owned(),
                pair,
            });
            runs.push(run);
        }
    }
    runs
}

/// Parses a page, and returns its texts.
fn parsed(html: &str) -> String {
    let options = roxmltree::ParsingOptions {
        allow_dtd: true,
        ..Default::default()
    };
    let document = roxmltree::Document::parse_with_options(html, options);
    let document = document.unwrap_or_else(|error| panic!("not well-formed: {error}"));
    for element in document.descendants().filter(|node| node.is_element()) {
        let name = element.tag_name().name();
        let loads = ["script", "link", "img", "iframe", "object", "use", "image"];
        assert!(!loads.contains(&name), "the page has a <{name}>");
        for attribute in element.attributes() {
            let name = attribute.name();
            assert!(!name.starts_with("on") && name != "src" && name != "href");
        }
    }
    let text = |node: roxmltree::Node<'_, '_>| node.text().map(str::to_owned);
    document
        .descendants()
        .filter_map(text)
        .collect::<Vec<_>>()
        .join("\n")
}

// Goal: the report of one run, exactly as a terminal shows it. Scripts in benches/ read the columns of its summary.
#[test]
fn one_run_as_text() {
    let mut run = sample("etcd", 10_000);
    run.operations[0].add_error("Unavailable", "connection closed");
    run.partial = Some("the server went away".to_owned());
    let expected = "\
kontiki-load: put, 64 in flight, 256 B values

The servers completed 750 operations per second for 4.0 s, with p50 5 ms and p99 9.90 ms, but 1 operation failed
(Unavailable: connection closed), the run was partial and p99 has too few samples.

!! PARTIAL RESULT: the server went away. All figures are of the 4.0 s that ran.

Operations
operation  count   rate     mean   p50   p90       p99     p99.9    max  errors
put        3,000  750/s  5.01 ms  5 ms  9 ms  9.90 ms*  9.99 ms*  10 ms       1

* Too few samples: p50 needs 6 operations or trials in a run, p90 needs 30, and p99 and p99.9 need 5,000.

operation  error        first message      count
put        Unavailable  connection closed      1

Cost
process        CPU per op   user  system      CPU  memory
etcd (pid 42)       40 us  30 us   10 us      3 %  50 MiB
generator            3 us   2 us    1 us  0.225 %       -
";
    let setup = "
Setup
target     etcd 3.5.30, 1 member
endpoints  http://127.0.0.1:2379
workload   put, 64 in flight, 256 B values
keys       100,000, uniform
started    2026-09-21 14:13:20 UTC
measured   4.0 s after 1.0 s of warm-up
machine    2 CPUs, Some CPU, 24 GiB, Linux 6.1
generator  kontiki-load 0.1.0
command    kontiki-load put --in-flight 64
";
    let report = runs::report(&[run]);
    assert_eq!(report.to_summary(), expected);
    assert_eq!(
        report.to_text(),
        expected.replace("failed\n(", "failed (") + setup
    );
}

/// Pairs of closed loops at one point. Ours takes the given percentage of the latency of theirs.
fn pairs_at(point: &str, percents: &[u64]) -> Vec<RunResult> {
    let mut runs = Vec::new();
    for (pair, percent) in (0..).zip(percents) {
        for (side, step_ns) in [("kontiki", percent * 10), ("etcd", 1_000)] {
            let mut run = sample(side, step_ns);
            // Enough samples for a p99.
            run.append(&run.clone());
            run.duration = Duration::from_millis(step_ns);
            let shape = ("shape".to_owned(), "64 in flight".to_owned());
            run.workload.parameters.extend([shape]);
            run.pairing = Some(Pairing {
                point: point.to_owned(),
                side: side.to_owned(),
                pair,
            });
            runs.push(run);
        }
    }
    runs
}

// Goal: the sentence names a difference only with its noise, covers losses as well as wins, and tells of errors.
#[test]
fn sentences_are_honest() {
    let check = |runs: &[RunResult], expected: &[&str]| {
        let report = runs::report(runs);
        let Block::Headline(sentence) = &report.sections[0].blocks[0] else {
            panic!("{report:?}");
        };
        for part in expected {
            assert!(sentence.contains(part), "{part} is not in: {sentence}");
        }
    };
    let (faster, noisy) = (pairs_at("a", &[50, 50, 50]), pairs_at("b", &[70, 80, 99]));
    check(
        &faster,
        &[
            "Compared with etcd, kontiki had 2 times the rate and 0.500 times the p99 latency; ",
            "the difference in CPU time per operation is within the noise.",
        ],
    );
    check(
        &noisy,
        &[
            "The difference between kontiki and etcd in rate, p99 latency and CPU time per operation is within the noise.",
        ],
    );
    check(
        &[faster.clone(), noisy, pairs_at("c", &[200, 200, 200])].concat(),
        &["0.500 to 2 times the rate (within the noise at 1 of 3 loads)"],
    );
    check(
        &faster[..2],
        &["(one pair of runs cannot tell this from noise)."],
    );
    let mut open = faster.clone();
    open.iter_mut()
        .for_each(|run| run.workload.parameters.clear());
    check(&open, &["kontiki had 0.500 times the p99 latency;"]);
    open.iter_mut().for_each(|run| run.servers.clear());
    check(
        &open,
        &["0.500 times the median latency and 0.500 times the p99 latency."],
    );
    let mut others = pairs_at("d", &[10, 10, 10]);
    others.reverse();
    check(
        &[faster.clone(), others].concat(),
        &["kontiki had 2 times the rate"],
    );
    let mut marred = faster;
    marred[0].operations[0].add_errors("Unavailable", "gone", 1_200);
    marred[1].partial = Some("cut".to_owned());
    check(
        &marred,
        &[
            ", but 1,200 operations failed on kontiki (Unavailable: gone), 1 of 6 runs were partial and 1 pair had to be left out.",
        ],
    );
    check(&marred[..2], &["There is no complete pair"]);
    check(&[sample("a", 1_000), sample("b", 2_000)], &["may be noise"]);
    let unordered = [(2_000, 3), (1_000, 1), (4_000, 2)].map(|(step_ns, seconds)| RunResult {
        duration: Duration::from_secs(seconds),
        ..sample("a", step_ns)
    });
    check(
        &unordered,
        &["1.98 ms at 1,000/s, 3.96 ms at 1,500/s and 990 us at 3,000/s in runs of 1.0 to 3.0 s"],
    );
}

// Goal: a comparison opens with both sides' percentiles and their latency over throughput. A line never mixes shared
// connections with one for each operation.
#[test]
fn comparisons_open_with_two_charts() {
    let loads = [(1, 1, 50), (256, 10, 10), (64, 10, 25), (64, 64, 40)];
    let runs = loads.map(|(in_flight, connections, percent)| {
        let point = format!("put, {in_flight} in flight, {connections} connections");
        pairs_at(&point, &[percent])
    });
    let report = runs::report(&runs.concat());
    let [
        _,
        Block::Chart(Chart::Line(curve)),
        Block::Chart(Chart::Line(over)),
        Block::Table(_),
        ..,
    ] = &report.sections[0].blocks[..]
    else {
        panic!("{:?}", report.sections[0]);
    };
    assert!(curve.title.ends_with("put, 64 in flight, 10 connections"));
    let slowest_us = |line: &chart::Line| (line.points.last().expect("drawn").1 / 1e3).round();
    assert!(curve.lines.iter().map(slowest_us).eq([250.0, 1_000.0]));
    let rates = |line: &chart::Line| {
        line.points
            .iter()
            .map(|at| at.0.round())
            .collect::<Vec<_>>()
    };
    assert_eq!(over.lines[0].name, "kontiki p99");
    assert_eq!(rates(&over.lines[0]), [12_000.0, 24_000.0, 60_000.0]);
    assert_eq!(over.lines[2].name, "etcd p99");
    assert_eq!(rates(&over.lines[2]), [6_000.0; 3]);
    let [Block::Chart(further)] = &report.sections[1].blocks[..] else {
        panic!("{:?}", report.sections[1]);
    };
    assert!(
        further
            .title()
            .ends_with("1 and 64 in flight, one connection each")
    );
}

// Goal: a summary of many long points and many warnings fits the screen, and says what it leaves out.
#[test]
fn summaries_fit_one_screen() {
    let point = |number| pairs_at(&format!("{number} {}", "long ".repeat(20)), &[50]);
    let mut runs: Vec<RunResult> = (0..30).flat_map(point).collect();
    runs[0].notes = vec!["many words ".repeat(15); 9];
    let summary = runs::report(&runs).to_summary();
    assert_eq!(summary.lines().count(), 27, "{summary}");
    assert!(summary.lines().all(|line| line.len() <= 120), "{summary}");
    let shown = summary.matches("...").count();
    let more = format!("and {} more rows", 30 - shown);
    assert!(
        summary.contains(&more) && summary.contains("!! and 5 more"),
        "{summary}"
    );
}

// Goal: pairs are compared by the median of their ratios, and a run that is partial takes its pair away.
#[test]
fn pairs_as_ratios() {
    let mut runs = paired();
    runs[2].partial = Some("cut".to_owned());
    let compared = pairs::compare(&runs);
    let [comparison] = &compared[..] else {
        panic!("one point, not {}", compared.len());
    };
    assert_eq!(
        (comparison.ours.as_str(), comparison.theirs.as_str()),
        ("kontiki", "etcd")
    );
    assert_eq!(comparison.pairs_left_out, 1);
    let p50 = comparison
        .rows
        .iter()
        .find(|row| row.0.name == "latency p50");
    let (p50, ..) = p50.expect("measured on both sides");
    assert_eq!(p50.pairs, 2);
    assert!((p50.value - 0.5).abs() < 0.001, "{p50:?}");
    let text = runs::report(&runs).to_text();
    assert!(text.contains("Compared: put, 64 in flight"), "{text}");
    assert!(text.contains("1 of the pairs left out"), "{text}");
    let is_noise = |line: &str| line.starts_with("server memory") && line.contains("~1");
    assert!(text.lines().any(is_noise), "{text}");
}

// Goal: a steady run counts only its puts. A silent second, few checkpoints and an unknown count are all reported.
#[test]
fn steady_runs() {
    let mut runs = paired();
    for (run, count) in runs
        .iter_mut()
        .zip([Some(2), Some(2), Some(1), Some(2), None, Some(2)])
    {
        let mut events = sample("", 1_000_000).operations.remove(0);
        "watch event".clone_into(&mut events.name);
        run.operations.push(events);
        run.steady = Some(crate::result::Steady {
            checkpoints: vec![Some(3), count],
            shard_cpu: Some(run.generator),
        });
    }
    let mut slow = Latency::new();
    (0..10).for_each(|_| slow.record_ns(500_000_000));
    runs[1].operations[0].close_interval(2, Duration::from_secs(1), &slow, 0);
    assert_eq!((runs[0].count(), runs[0].latency().count()), (3_000, 3_000));
    assert_eq!(runs[0].shard_us_per_put().map(f64::round), Some(3.0));
    assert_eq!(runs[0].puts_of_worst_second(), Some(0));
    assert_eq!(runs[1].puts_of_worst_second(), Some(10));
    assert_eq!(
        runs[1].latency_of_worst_second(),
        Some(slow.pack().summary())
    );
    let figures = pairs::figures(&runs);
    let worst = figures
        .iter()
        .find(|each| each.name == "worst second: puts");
    assert_eq!(worst.map(|figure| figure.pairs), Some(3));
    let text = runs::report(&runs).to_text();
    for part in [
        "2 checkpoints in 2 of 3 runs",
        "3, ?",
        "Medians of kontiki in runs of 4.0 s",
    ] {
        assert!(text.contains(part), "{part} is not in {text}");
    }
    assert_eq!(text.matches("fewer than").count(), 1, "{text}");
}

// Goal: result files get every compared figure, with its direction.
#[test]
fn figures_for_programs() {
    let figures = pairs::figures(&paired());
    let check = |name: &str, unit: &str, value: f64, wanted: Better| {
        let figure = figures
            .iter()
            .find(|figure| figure.name == name)
            .expect(name);
        assert_eq!(
            (figure.unit.as_str(), figure.wanted, figure.pairs),
            (unit, wanted, 3)
        );
        assert!((figure.value - value).abs() < 0.01, "{figure:?}");
        assert!(figure.lowest <= figure.value && figure.value <= figure.highest);
    };
    check("latency max", "ns", 0.5, Better::Lower);
    assert!(
        figures.iter().all(|it| it.name != "put p99"),
        "one name each"
    );
    check("latency p99.9 / p50", "ratio", 1.0, Better::Lower);
    check("operations per second", "per_second", 1.0, Better::Higher);
    assert_eq!(pairs::figures(&[sample("alone", 1_000)]), []);
}

// Goal: medians of an even and an odd number of values, and of none.
#[test]
fn medians() {
    let check = |values: &[f64], expected: Option<f64>| assert_eq!(pairs::median(values), expected);
    check(&[], None);
    check(&[3.0], Some(3.0));
    check(&[9.0, 1.0, 2.0], Some(2.0));
    check(&[4.0, 1.0, 2.0, 9.0], Some(3.0));
}

// Goal: pages of one run, several runs, pairs and empty results are well-formed and load nothing.
#[test]
fn pages_are_well_formed() {
    let mut ramp = sample("ramp", 5_000);
    ramp.steps = vec![RampStep {
        offered_per_second: 1_000.0,
        achieved_per_second: 990.0,
        latency: ramp.operations[0].latency.pack(),
        held: true,
        ..RampStep::default()
    }];
    let mut empty = sample("empty", 1);
    empty.operations = vec![OpResult::new("put")];
    empty.duration = Duration::ZERO;
    let check = |runs: &[RunResult], expected: &str| {
        let text = parsed(&runs::report(runs).to_html());
        assert!(
            text.contains(expected),
            "{text} does not contain {expected}"
        );
    };
    check(&[sample("etcd", 10_000)], "9.90 ms");
    check(&[sample("a", 1_000), sample("a", 2_000)], "a (2)");
    check(&paired(), "kontiki / etcd, each pair and the median");
    ramp.steps.push(ramp.steps[0].clone());
    ramp.p99_max_ns = Some(10_000_000);
    check(&[ramp], "bound of p99, 10 ms");
    let mut idle = paired();
    for run in &mut idle {
        run.operations.clear();
    }
    check(&idle, "server CPU while idle, of one CPU");
    check(&[empty], "No data to draw.");
    check(&[], "kontiki-load: 0 runs");
}

// Goal: no text of a result can leave its place, in any of the renderings.
#[test]
fn hostile_texts_stay_texts() {
    let mut run = sample(HOSTILE, 1_000);
    run.command = vec![HOSTILE.to_owned()];
    run.workload.summary = HOSTILE.to_owned();
    run.target.version = HOSTILE.to_owned();
    run.operations[0].name = HOSTILE.to_owned();
    run.operations[0].add_error(HOSTILE, HOSTILE);
    run.servers[0].name = HOSTILE.to_owned();
    run.notes.push(HOSTILE.to_owned());
    run.partial = Some(HOSTILE.to_owned());
    let mut other = run.clone();
    other.pairing = Some(Pairing {
        point: HOSTILE.to_owned(),
        side: HOSTILE.to_owned(),
        pair: 0,
    });
    for runs in [vec![run.clone()], vec![run, other]] {
        let report = runs::report(&runs);
        let page = report.to_html();
        assert!(
            parsed(&page).contains("<script>alert('x')</script>"),
            "shown as text"
        );
        assert!(!page.contains("<script"));
        let text = report.to_text() + &report.to_summary();
        let bad = |c: char| c.is_control() && c != '\n';
        assert!(!text.contains(bad), "{text:?}");
        let row = csv::operations(&runs);
        let quoted = HOSTILE.replace('"', "\"\"");
        assert!(row.contains(&format!("0,\"{quoted}\",")), "{row}");
        let log = hlog::log(&runs[0]).expect("written");
        assert!(IntervalLogIterator::new(&log).all(|entry| entry.is_ok()));
    }
}

// Goal: a partial result says so at the top of the page.
#[test]
fn partial_results_are_marked() {
    let mut run = sample("etcd", 1_000);
    assert!(
        !runs::report(std::slice::from_ref(&run))
            .to_html()
            .contains("PARTIAL")
    );
    run.partial = Some("deadline".to_owned());
    let page = runs::report(&[run]).to_html();
    let (warning, table) = (page.find("PARTIAL RESULT: deadline"), page.find("<table"));
    assert!(warning.is_some() && warning < table);
}

// Goal: another reader of HdrHistogram logs gets the same seconds, tags and latencies.
#[test]
fn interval_logs_parse() {
    use base64::Engine as _;
    let run = sample("etcd", 10_000);
    let log = hlog::log(&run).expect("written");
    assert!(log.starts_with(b"#[Histogram log format version 1.3]\n"));
    let mut seconds = Vec::new();
    let mut sum = Latency::new();
    let mut base = None;
    for entry in IntervalLogIterator::new(&log) {
        match entry.expect("every line parses") {
            LogEntry::Interval(interval) => {
                assert_eq!(interval.tag().expect("tagged").as_str(), "put");
                assert!((interval.max() - 10.0).abs() < 0.1, "milliseconds");
                seconds.push(interval.start_timestamp().as_secs());
                let encoded = base64::engine::general_purpose::STANDARD
                    .decode(interval.encoded_histogram())
                    .expect("base64");
                let histogram: hdrhistogram::Histogram<u64> =
                    hdrhistogram::serialization::Deserializer::new()
                        .deserialize(&mut encoded.as_slice())
                        .expect("a histogram");
                for value in histogram.iter_recorded() {
                    for _ in 0..value.count_at_value() {
                        sum.record_ns(value.value_iterated_to());
                    }
                }
            }
            LogEntry::BaseTime(time) => base = Some(time.as_secs()),
            LogEntry::StartTime(_) => {}
        }
    }
    assert_eq!(seconds, [0, 1, 3]);
    assert_eq!(
        base,
        Some(1_790_000_001),
        "the measured part begins after the warm-up"
    );
    assert_eq!(sum.summary().count, 3_000);
    assert_eq!(
        sum.summary().p99_ns,
        run.operations[0].latency.summary().p99_ns
    );
}

// Goal: CSV has the same number of fields in every row, and the figures of the table.
#[test]
fn csv_rows() {
    let check = |text: &str, rows: usize, expected: &str| {
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), rows + 1, "{text}");
        let fields = |line: &str| line.split(',').count();
        assert!(
            lines.iter().all(|line| fields(line) == fields(lines[0])),
            "{text}"
        );
        assert!(lines.contains(&expected), "{text}");
    };
    let runs = [sample("etcd", 10_000)];
    check(
        &csv::operations(&runs),
        1,
        "0,etcd,,,,put,3000,5005.013,5001.215,9003.007,9904.127,9994.239,10002.431,4.000,750.00,0,40.000,52428800,0.120,3.000,",
    );
    let mut idle = sample("idle", 1);
    idle.operations.clear();
    check(
        &csv::operations(&[idle]),
        1,
        "0,idle,,,,,0,0.000,0.000,0.000,0.000,0.000,0.000,4.000,0.00,0,,52428800,0.120,,",
    );
    check(
        &csv::intervals(&runs),
        3,
        "0,etcd,,,,put,3,1.000,1000,5005.013,5001.215,9003.007,9904.127,9994.239,10002.431,0",
    );
}

// Goal: no text of a user or a server becomes a formula in a spreadsheet. Negative numbers stay numbers.
#[test]
fn csv_without_formulas() {
    for (label, field) in [
        ("=1+1", "'=1+1"),
        ("\t@a", "'\t@a"),
        ("-a,b", "\"'-a,b\""),
        ("a=b", "a=b"),
    ] {
        let runs = [sample(label, 10_000)];
        for text in [csv::operations(&runs), csv::intervals(&runs)] {
            assert!(text.contains(&format!("\n0,{field},")), "{text}");
        }
        let row = serde_json::json!({"a": label, "b": -1});
        assert_eq!(csv::of_objects("a,b", [row]), format!("a,b\n{field},-1\n"));
    }
}

// Goal: a percentile with too few samples is marked and explained, alone, beside a baseline and in a comparison.
#[test]
fn percentiles_of_few_samples_are_marked() {
    for (count, marks) in [(29, 3), (299, 2), (4_999, 2), (5_000, 0)] {
        let mut runs = paired();
        for run in &mut runs {
            let latency = &mut run.operations[0].latency;
            latency.clear();
            (0..count).for_each(|_| latency.record_ns(1_000_000));
        }
        let page = runs::report(&runs).to_html();
        assert_eq!(
            page.contains("Too few samples for 2 of 2 p99 values."),
            3 * count < 5_000
        );
        let page = runs::report(&runs[..1]).to_html();
        assert_eq!(
            page.contains("Too few samples above 99.0"),
            (299..5_000).contains(&count)
        );
        let of_p99 = usize::from(count < 5_000);
        let of_three_runs = usize::from(3 * count < 5_000);
        for (report, marks) in [
            (runs::report(&runs[..1]), marks),
            (runs::report_beside(&runs[..1], &runs[1..2]), marks + of_p99),
            (runs::report(&runs), of_three_runs),
        ] {
            let text = report.to_summary().replace('\n', " ");
            assert_eq!(text.matches("ms*").count(), marks, "{text}");
            assert_eq!(text.matches(MARK_NOTE).count(), marks.min(1), "{text}");
            let mut copy = Report::new(&report.title);
            for section in report.sections.clone() {
                copy.add(section.heading, section.blocks, section.leads);
            }
            assert_eq!(copy.to_text(), report.to_text());
            assert_eq!(
                text.matches("p99 has too few samples").count(),
                marks.min(1),
                "{text}"
            );
        }
    }
}

// Goal: runs of several commands are named by their rates, and a baseline that matches none of them names its load.
#[test]
fn unlike_runs_are_named() {
    let runs = [100, 200, 100].map(|rate| {
        let mut run = sample("put", 1_000);
        run.workload.summary = format!("{rate}/s at equal intervals");
        let shape = ("shape".to_owned(), run.workload.summary.clone());
        run.workload.parameters.extend([shape]);
        run
    });
    let text = runs::report_beside(&runs, &[sample("old", 1_000)]).to_text();
    for part in [
        "put at 200/s  ",
        "put at 100/s (2)",
        "baseline was: put, 64 in flight",
    ] {
        assert!(text.contains(part), "{part} is not in: {text}");
    }
    assert!(!text.contains("saved rate"), "{text}");
}

// Goal: the command of a conclusion is set apart, and stays text.
#[test]
fn command_in_a_headline() {
    let mut report = Report::new("");
    report.lead("", vec![Block::Headline("Run `a <b>` now.".to_owned())]);
    assert!(
        report
            .to_html()
            .contains(">Run <code>a &lt;b&gt;</code> now.<")
    );
}

// Goal: a summary says what to do, and what has disturbed the machine. The table of causes gives way to that of the
// operations. Texts of members stay texts.
#[test]
fn causes_and_disturbances() {
    let reason = |text: &str| Reason {
        cause: kontiki_stalls::Cause::Disk,
        member: Some("m2".to_owned()),
        text: text.to_owned(),
    };
    let shares = [
        ("the disk of m2", 0.82),
        ("b", 0.06),
        ("c", 0.05),
        ("d", 0.04),
        ("e", 0.03),
    ];
    let shares = shares.map(|(text, share)| TailShare {
        operation: "put".to_owned(),
        reason: reason(text),
        share,
        longest_ns: 1,
    });
    let spike = Spike {
        operation: "put".to_owned(),
        sent_to: None,
        at_seconds: 1.0,
        latency_ns: 200_000_000,
        lateness_ns: 0,
        reason: reason("<script>"),
        coincidences: Vec::new(),
    };
    let mut run = sample("", 10_000);
    run.tail = Some(Tail {
        slowest: shares.to_vec(),
        spikes: vec![spike],
        recorded: vec!["m2".to_owned()],
        recorded_seconds: None,
    });
    let summary = |run: &RunResult| {
        let report = runs::report(std::slice::from_ref(run));
        assert!(parsed(&report.to_html()).contains("<script>: 200 ms at 1 s"));
        Vec::from_iter(report.to_summary().split_whitespace()).join(" ")
    };
    let advice = "82 % of the slowest puts waited for the disk of m2. Check it with `kontiki preflight`. The slowest request took 200 ms";
    let text = summary(&run);
    assert!(
        text.contains(advice) && text.contains("other causes put 7 %"),
        "{text}"
    );

    run.operations
        .extend(["a", "b", "c", "d"].map(OpResult::new));
    run.members.push(MemberResult {
        name: "m1".to_owned(),
        ..MemberResult::default()
    });
    run.host = Some(Host {
        stolen_ns: Some(400_000_000),
        others_ns: Some(2_000_000_000),
        ..Host::default()
    });
    let text = summary(&run);
    for part in [
        advice,
        "the hypervisor withheld 10 %",
        "other processes used 50 %",
    ] {
        assert!(text.contains(part), "{part} is not in {text}");
    }
    assert!(
        !text.contains("other causes") && !text.contains("more rows"),
        "{text}"
    );
}

/// Goal: a search names only multiples of a workload that it has measured.
#[test]
fn multiples_of_a_workload() {
    let check = |rates: &[f64], expected: &str| {
        let mut run = sample("", 1_000_000);
        run.workload.stated_rate = Some(10.0);
        // A negative rate has not held.
        run.steps = Vec::from_iter(rates.iter().map(|rate| RampStep {
            offered_per_second: rate.abs(),
            achieved_per_second: rate.abs(),
            held: *rate > 0.0,
            obstacle: Some(format!("{rate} fails")),
            ..RampStep::default()
        }));
        assert_eq!(
            runs::multiple(&run).expect(expected),
            format!("The cluster {expected}")
        );
    };
    check(
        &[10.0, 239.0, -320.0, -250.0],
        "holds 23 times this workload; beyond that, -250 fails",
    );
    check(
        &[80.0, -160.0],
        "holds 8 times this workload; at 16 times this workload, -160 fails",
    );
    check(&[10.0, 15.0], "holds at least 1.5 times this workload");
    check(&[-10.0], "does not hold this workload: -10 fails");
}

/// Returns a run with the puts of `count` prefixes. Each is slower than the one before.
fn of_prefixes(count: u64) -> RunResult {
    let mut run = sample("", 1);
    run.operations = Vec::from_iter((1..=count).map(|number| OpResult {
        name: format!("put of /{number}/"),
        ..sample("", number * 1_000).operations.remove(0)
    }));
    run
}

/// Goal: the terminal shows the worst rows, and no chart has more than eight lines.
#[test]
fn worst_rows_and_few_lines() {
    let mut run = of_prefixes(44);
    run.operations[2].add_error("Unavailable", "gone");
    let summary = runs::report(std::slice::from_ref(&run)).to_summary();
    let rows = summary
        .lines()
        .filter_map(|line| line.strip_prefix("put of ")?.split(' ').next());
    assert!(rows.take(3).eq(["/3/", "/44/", "/43/"]), "{summary}");
    let many = Vec::from_iter((1..=12).map(|number| sample(&number.to_string(), number * 1_000)));
    for (runs, worst) in [(vec![run], "put of /44/"), (many, "12")] {
        let page = runs::report(&runs).to_html();
        let mut charts = page.split("<figure").skip(1);
        assert!(
            charts
                .clone()
                .all(|it| it.matches("class=\"key\"").count() <= 8)
        );
        assert!(
            charts
                .next()
                .expect("a chart")
                .contains(&format!("</span>{worst}</span>"))
        );
    }
}

/// Goal: sentences count the requests of all prefixes, name no slower request than the table, and name rates without events.
#[test]
fn sentences_agree_with_tables() {
    let reason = Reason {
        cause: kontiki_stalls::Cause::Disk,
        member: None,
        text: "a disk".into(),
    };
    let mut run = of_prefixes(2);
    for (done, ns) in run.operations.iter_mut().zip([5_000_000, 30_000_000]) {
        done.latency.clear();
        done.latency.record_many_ns(ns, 100);
    }
    let share = TailShare {
        operation: "put".into(),
        reason: reason.clone(),
        share: 0.5,
        longest_ns: 1,
    };
    let spike = Spike {
        operation: "put".into(),
        sent_to: None,
        at_seconds: 1.0,
        latency_ns: 5_000_000,
        lateness_ns: 0,
        reason: Reason {
            text: "a link".into(),
            ..reason
        },
        coincidences: Vec::new(),
    };
    run.tail = Some(Tail {
        slowest: vec![share],
        spikes: vec![spike],
        ..Tail::default()
    });
    let text = runs::report(&[run]).to_text();
    for part in [
        "1 of the 2 slowest puts waited for a disk",
        "The highest spike took 5 ms",
    ] {
        assert!(text.contains(part), "{text}");
    }

    let watched = [4, 2].map(|seconds| {
        let mut run = RunResult {
            duration: Duration::from_secs(seconds),
            ..of_prefixes(2)
        };
        run.operations[1].name = "watch event of /1/".into();
        run
    });
    let text = runs::report(&watched).to_text();
    assert!(text.contains(" at 750/s and 1.98 ms at 1,500/s"), "{text}");
}
