//! Results as comma-separated values: one row for each operation of a run, or for each second of it.
//!
//! For programs: plain numbers, with the unit in the name of the column, and the same columns for every workload.
//! Every text from outside must pass through `as_text`.

use serde_json::Value;

use crate::result::{OpResult, RampStep, RunResult, Summary};

/// Columns that identify the run of a row.
const RUN: &str = "run,label,point,side,pair,operation";

/// Columns of a [`Summary`].
const LATENCY: &str = "count,mean_us,p50_us,p90_us,p99_us,p999_us,max_us";

/// Formats one row for each operation of each run, and one row for an idle run. Costs are those of the whole run,
/// divided by all its operations.
pub fn operations(runs: &[RunResult]) -> String {
    let columns = format!(
        "{RUN},{LATENCY},seconds,per_second,errors,server_us_per_operation,server_rss_bytes,server_cpu_seconds,\
         generator_us_per_operation,partial"
    );
    let (nothing, mut rows) = ([OpResult::new("")], Vec::new());
    for (index, run) in runs.iter().enumerate() {
        let operations = match &run.operations[..] {
            [] => &nothing[..],
            operations => operations,
        };
        for operation in operations {
            let mut row = identity(index, run, operation);
            row.extend(latency(operation.count(), &operation.latency.summary()));
            row.extend([
                format!("{:.3}", run.duration.as_secs_f64()),
                format!("{:.2}", run.per_second(operation.count())),
                operation.error_count().to_string(),
                optional(run.server_us_per_operation()),
                run.server_rss_bytes()
                    .map_or_default(|bytes| bytes.to_string()),
                optional(run.server_cpu().map(|cpu| cpu.total().as_secs_f64())),
                optional(run.generator_us_per_operation()),
                as_text(run.partial.as_deref().unwrap_or_default()),
            ]);
            rows.push(row);
        }
    }
    table(&columns, rows)
}

/// Formats one row for each second of each operation of each run.
pub fn intervals(runs: &[RunResult]) -> String {
    let rows = runs.iter().enumerate().flat_map(|(index, run)| {
        run.operations.iter().flat_map(move |operation| {
            operation.series.iter().map(move |interval| {
                let mut row = identity(index, run, operation);
                row.push(interval.second.to_string());
                row.push(format!("{:.3}", interval.length.as_secs_f64()));
                row.extend(latency(interval.count(), interval.latency.summary()));
                row.push(interval.errors.to_string());
                row
            })
        })
    });
    let columns = format!("{RUN},second,length_seconds,{LATENCY},errors");
    table(&columns, rows)
}

/// Formats one row for each rate of a search, in the order of their trial.
pub(crate) fn steps(steps: &[RampStep]) -> String {
    let rows = steps.iter().map(|step| {
        let all = step.latency.summary();
        let fields = [
            format!("{:.2}", step.offered_per_second),
            format!("{:.2}", step.achieved_per_second),
            step.held.to_string(),
        ];
        fields.into_iter().chain(latency(all.count, all))
    });
    let columns = format!("offered_per_second,achieved_per_second,held,{LATENCY}");
    table(&columns, rows)
}

/// Formats the fields of JSON objects that `columns` names, separated by commas. A missing field stays empty.
pub(crate) fn of_objects(columns: &str, objects: impl IntoIterator<Item = Value>) -> String {
    let rows = objects.into_iter().map(|object| {
        columns.split(',').map(move |column| match &object[column] {
            Value::Null => String::new(),
            Value::String(text) => as_text(text),
            other => other.to_string(),
        })
    });
    table(columns, rows)
}

fn table(columns: &str, rows: impl IntoIterator<Item: IntoIterator<Item = String>>) -> String {
    let mut writer = csv::Writer::from_writer(format!("{columns}\n").into_bytes());
    for row in rows {
        writer.write_record(row).expect("rows of equal length");
    }
    String::from_utf8(writer.into_inner().expect("written to memory")).expect("made of texts")
}

fn identity(index: usize, run: &RunResult, operation: &OpResult) -> Vec<String> {
    let (point, side, pair) = match &run.pairing {
        Some(it) => (as_text(&it.point), as_text(&it.side), it.pair.to_string()),
        None => Default::default(),
    };
    let (label, name) = (as_text(&run.label), as_text(&operation.name));
    vec![index.to_string(), label, point, side, pair, name]
}

fn latency(successes: u64, all: &Summary) -> impl Iterator<Item = String> {
    let times = [
        all.mean_ns,
        all.p50_ns,
        all.p90_ns,
        all.p99_ns,
        all.p999_ns,
        all.max_ns,
    ];
    let times = times.map(|ns| format!("{:.3}", ns as f64 / 1e3));
    [successes.to_string()].into_iter().chain(times)
}

fn optional(value: Option<f64>) -> String {
    value.map_or_default(|value| format!("{value:.3}"))
}

/// Adds an apostrophe where a spreadsheet would evaluate the field as a formula.
fn as_text(text: &str) -> String {
    match text.trim_start().starts_with(['=', '+', '-', '@']) {
        true => format!("'{text}"),
        false => text.to_owned(),
    }
}
