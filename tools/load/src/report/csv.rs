//! Results as comma-separated values: one row for each operation of a run, or for each second of it.
//!
//! For programs: plain numbers, with the unit in the name of the column, and the same columns for every workload.
//! Fields from outside are quoted as in RFC 4180.

use serde_json::Value;

use crate::result::{OpResult, RampStep, RunResult, Summary};

/// Columns that identify the run of a row.
const RUN: &str = "run,label,point,side,pair,operation";

/// Columns of a [`Summary`].
const LATENCY: &str = "count,mean_us,p50_us,p90_us,p99_us,p999_us,max_us";

/// Formats one row for each operation of each run, and one row for an idle run. Costs are those of the whole run,
/// divided by all its operations.
pub fn operations(runs: &[RunResult]) -> String {
    let mut text = format!(
        "{RUN},{LATENCY},seconds,per_second,errors,server_us_per_operation,server_rss_bytes,server_cpu_seconds,\
         generator_us_per_operation,partial\n"
    );
    let nothing = [OpResult::new("")];
    for (index, run) in runs.iter().enumerate() {
        let operations = match &run.operations[..] {
            [] => &nothing[..],
            operations => operations,
        };
        for operation in operations {
            let fields = [
                identity(index, run, operation),
                latency(operation.count(), &operation.latency.summary()),
                format!("{:.3}", run.duration.as_secs_f64()),
                format!("{:.2}", run.per_second(operation.count())),
                operation.error_count().to_string(),
                optional(run.server_us_per_operation()),
                run.server_rss_bytes()
                    .map_or_else(String::new, |bytes| bytes.to_string()),
                optional(run.server_cpu().map(|cpu| cpu.total().as_secs_f64())),
                optional(run.generator_us_per_operation()),
                quoted(run.partial.as_deref().unwrap_or_default()),
            ];
            push_row(&mut text, &fields);
        }
    }
    text
}

/// Formats one row for each second of each operation of each run.
pub fn intervals(runs: &[RunResult]) -> String {
    let mut text = format!("{RUN},second,length_seconds,{LATENCY},errors\n");
    for (index, run) in runs.iter().enumerate() {
        for operation in &run.operations {
            let identity = identity(index, run, operation);
            for interval in &operation.series {
                let fields = [
                    identity.clone(),
                    interval.second.to_string(),
                    format!("{:.3}", interval.length.as_secs_f64()),
                    latency(interval.count(), interval.latency.summary()),
                    interval.errors.to_string(),
                ];
                push_row(&mut text, &fields);
            }
        }
    }
    text
}

/// Formats one row for each rate of a search, in the order of their trial.
pub(crate) fn steps(steps: &[RampStep]) -> String {
    let mut text = format!("offered_per_second,achieved_per_second,held,{LATENCY}\n");
    for step in steps {
        let all = step.latency.summary();
        let fields = [
            format!("{:.2}", step.offered_per_second),
            format!("{:.2}", step.achieved_per_second),
            step.held.to_string(),
            latency(all.count, all),
        ];
        push_row(&mut text, &fields);
    }
    text
}

/// Formats the fields of JSON objects that `columns` names, separated by commas. A missing field stays empty.
pub(crate) fn of_objects(columns: &str, rows: impl IntoIterator<Item = Value>) -> String {
    let mut text = format!("{columns}\n");
    for row in rows {
        let fields = columns.split(',').map(|column| match &row[column] {
            Value::Null => String::new(),
            Value::String(text) => quoted(text),
            other => other.to_string(),
        });
        push_row(&mut text, &fields.collect::<Vec<_>>());
    }
    text
}

fn push_row(text: &mut String, fields: &[String]) {
    text.push_str(&fields.join(","));
    text.push('\n');
}

fn identity(index: usize, run: &RunResult, operation: &OpResult) -> String {
    let (point, side, pair) = match &run.pairing {
        Some(pairing) => (
            quoted(&pairing.point),
            quoted(&pairing.side),
            pairing.pair.to_string(),
        ),
        None => Default::default(),
    };
    let label = quoted(&run.label);
    let name = quoted(&operation.name);
    format!("{index},{label},{point},{side},{pair},{name}")
}

fn latency(successes: u64, all: &Summary) -> String {
    let times = [
        all.mean_ns,
        all.p50_ns,
        all.p90_ns,
        all.p99_ns,
        all.p999_ns,
        all.max_ns,
    ];
    let times = times.map(|ns| format!("{:.3}", ns as f64 / 1e3));
    format!("{successes},{}", times.join(","))
}

fn optional(value: Option<f64>) -> String {
    value.map_or_else(String::new, |value| format!("{value:.3}"))
}

/// Quotes a field if it needs quotes. An apostrophe keeps a spreadsheet from evaluating the field as a formula.
fn quoted(text: &str) -> String {
    let text = match text.trim_start().starts_with(['=', '+', '-', '@']) {
        true => format!("'{text}"),
        false => text.to_owned(),
    };
    if text.contains([',', '"', '\n', '\r']) {
        format!("\"{}\"", text.replace('"', "\"\""))
    } else {
        text
    }
}
