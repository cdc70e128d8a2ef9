//! `top`: a row for each member, from its status and from the difference between two readings of its metrics.

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use clap::Args;
use kontiki_client::metrics::Metrics;
use kontiki_client::{CallError, Client, ClientError, in_parallel, now, pause, shown};
use kontiki_engine::base::Instant;
use kontiki_etcd::api::pb::etcdserverpb::StatusResponse;
use serde_json::{Value, json};

use super::endpoint::{is_leader, probe};
use crate::connect::flags::duration;
use crate::ctl::output::{Format, Printer, Table, size};
use crate::terminal::failure::{Failure, Outcome};
use crate::terminal::{print, print_line};

const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

#[derive(Args)]
pub(crate) struct Top {
    /// All members of the cluster
    #[arg(long)]
    cluster: bool,
    /// Time between two reports
    #[arg(long, value_parser = duration, default_value = "1s")]
    interval: Duration,
    /// End after this many reports, and do not clear the screen
    #[arg(long, short = 'n')]
    count: Option<u64>,
}

/// Title, name in JSON, source and text of a figure.
type Column = (
    &'static str,
    &'static str,
    fn(&Row) -> Option<f64>,
    fn(f64) -> String,
);

#[rustfmt::skip]
const COLUMNS: [Column; 13] = [
    ("term", "term", |row| Some(row.status()?.raft_term as f64), whole),
    ("revision", "revision", |row| Some(row.status()?.header?.revision as f64), whole),
    ("keys", "keys", |row| row.gauge("etcd_debugging_mvcc_keys_total"), whole),
    ("size", "size_bytes", |row| Some(row.status()?.db_size as f64), bytes),
    ("calls/s", "calls_per_second", |row| row.rate("grpc_server_started_total"), whole),
    ("errors/s", "errors_per_second", |row| row.rate_of(failed_calls), whole),
    ("reads/s", "reads_per_second", |row| row.rate("etcd_mvcc_range_total"), whole),
    ("puts/s", "puts_per_second", |row| row.rate("etcd_mvcc_put_total"), whole),
    ("pending", "pending_writes", |row| row.gauge("etcd_server_proposals_pending"), whole),
    ("watches", "watches", |row| row.gauge("etcd_debugging_mvcc_watcher_total"), whole),
    ("sync", "sync_seconds", |row| row.mean("etcd_disk_wal_fsync_duration_seconds"), |seconds| format!("{:.1}ms", seconds * 1e3)),
    ("cpu", "cpu_cores", |row| row.rate("process_cpu_seconds_total"), |cores| format!("{:.0}%", cores * 100.0)),
    ("memory", "memory_bytes", |row| row.gauge("process_resident_memory_bytes"), bytes),
];

struct Reading {
    status: Result<StatusResponse, CallError>,
    metrics: Metrics,
    time: Instant,
}

struct Row<'a> {
    endpoint: &'a str,
    before: &'a Reading,
    after: &'a Reading,
}

impl Top {
    pub(super) fn run(self, mut client: Client, out: Printer) -> Outcome {
        let mut members = client.split(self.cluster)?;
        let clears =
            self.count.is_none() && out.format != Format::Json && io::stdout().is_terminal();
        let mut before = in_parallel(&mut members, Reading::take);
        for _ in 0..self.count.unwrap_or(u64::MAX) {
            pause(self.interval);
            let after = in_parallel(&mut members, Reading::take);
            let rows: Vec<_> = members
                .iter()
                .zip(before.iter().zip(&after))
                .map(|(member, (before, after))| Row {
                    endpoint: member.endpoint(),
                    before,
                    after,
                })
                .collect();
            if clears {
                print(CLEAR_SCREEN)?;
            }
            show(&rows, out)?;
            before = after;
        }
        if before.iter().all(|reading| reading.status.is_err()) {
            return Err(Failure::error("no endpoint reports its status"));
        }
        Ok(())
    }
}

fn show(rows: &[Row], out: Printer) -> Outcome {
    let titles = format!(
        "endpoint, role, {}, nearest limit",
        COLUMNS.map(|(title, ..)| title).join(", ")
    );
    let table = Table::new(&titles, rows.iter().map(Row::cells));
    let mut text = match out.format {
        Format::Simple => table.bare(),
        Format::Table => table.with_frame(),
        Format::Json => {
            return print_line(rows.iter().map(Row::json).collect::<Value>().to_string());
        }
        Format::Fields | Format::Protobuf => return Err(out.unsupported()),
    };
    for row in rows {
        text.extend(
            row.errors()
                .iter()
                .map(|error| format!("{}: {}\n", row.endpoint, shown(error))),
        );
    }
    print(text)
}

impl Reading {
    fn take(member: &mut Client) -> Reading {
        let status = probe(member);
        let metrics = match status {
            // The page would take another timeout.
            Err(CallError::Call(ClientError::Late)) => Metrics(String::new()),
            _ => member.metrics(),
        };
        Reading {
            status,
            metrics,
            time: now(),
        }
    }
}

impl Row<'_> {
    fn cells(&self) -> Vec<String> {
        let nearest = self.after.metrics.nearest_limit();
        let figures = COLUMNS.map(|(_, _, source, text)| source(self).map_or("-".to_owned(), text));
        [
            &[self.endpoint, self.role()].map(str::to_owned)[..],
            &figures,
            &[nearest.map_or("-".to_owned(), |nearest| nearest.to_string())],
        ]
        .concat()
    }

    fn json(&self) -> Value {
        let mut object =
            json!({"endpoint": self.endpoint, "role": self.role(), "errors": self.errors()});
        for (_, name, source, _) in COLUMNS {
            object[name] = match source(self) {
                Some(figure) if figure.fract() == 0.0 => json!(figure as u64),
                figure => json!(figure),
            };
        }
        let nearest = self.after.metrics.nearest_limit();
        object["nearest_limit_used_ratio"] = json!(nearest.as_ref().map(|it| it.used_share));
        object["nearest_limit"] = json!(nearest.map(|it| it.name));
        object
    }

    fn role(&self) -> &'static str {
        match self.status() {
            None => "unknown",
            Some(status) if is_leader(status) => "leader",
            Some(status) if status.is_learner => "learner",
            Some(_) => "follower",
        }
    }

    fn errors(&self) -> Vec<String> {
        match &self.after.status {
            Ok(status) => status.errors.clone(),
            Err(failure) => vec![failure.to_string()],
        }
    }

    fn status(&self) -> Option<&StatusResponse> {
        self.after.status.as_ref().ok()
    }

    fn gauge(&self, name: &str) -> Option<f64> {
        self.after.metrics.sum(name)
    }

    fn rate(&self, name: &str) -> Option<f64> {
        self.rate_of(|metrics| metrics.sum(name))
    }

    /// Returns the growth of a counter per second, or `None` if a restart has set it back.
    fn rate_of(&self, counter: impl Fn(&Metrics) -> Option<f64>) -> Option<f64> {
        let growth = counter(&self.after.metrics)? - counter(&self.before.metrics)?;
        (growth >= 0.0).then(|| growth / self.after.time.since(self.before.time).as_secs_f64())
    }

    fn mean(&self, histogram: &str) -> Option<f64> {
        let count = self
            .rate(&format!("{histogram}_count"))
            .filter(|count| *count > 0.0)?;
        Some(self.rate(&format!("{histogram}_sum"))? / count)
    }
}

/// Counts the calls that have ended with an error. Cancellation is the regular end of a stream.
fn failed_calls(metrics: &Metrics) -> Option<f64> {
    let is_regular = |labels: &str| labels.contains("\"OK\"") || labels.contains("\"Canceled\"");
    metrics
        .series("grpc_server_handled_total")
        .map(|(labels, count)| if is_regular(labels) { 0.0 } else { count })
        .reduce(|sum, count| sum + count)
}

fn whole(figure: f64) -> String {
    format!("{figure:.0}")
}

fn bytes(figure: f64) -> String {
    size(figure as i64)
}
