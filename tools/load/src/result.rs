//! Result of a run: measured, written to a file, read back, merged, and shown.
//!
//! Owns the meaning and the unit of every figure, and the format of result files. Latencies are whole histograms,
//! because percentiles of threads and runs cannot be added. Must never measure, and refuses impossible numbers in
//! files. Only the functions that read or write a file block.

mod figure;
mod generator;
mod host;
mod latency;
mod machine;
mod member;
mod merge;
mod optimum;
mod steady;
mod tail;
mod watch_memory;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::time::Duration;

use jiff::Timestamp;
use kontiki_stalls::Breakdown;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::workload::Kind;

pub use figure::{Better, Figure};
pub use generator::{Generator, GeneratorFault};
pub(crate) use host::busy_warning;
pub use host::{Host, Stalled};
pub use latency::{LATENCY_NS_MAX, Latency, LatencyParts, Packed, Summary};
pub use machine::Machine;
pub use member::{MemberResult, Reading, Role};
pub use optimum::Optimum;
pub use steady::{CHECKPOINTS_MIN, Steady};
pub use tail::{Reason, SPIKES_MAX, Spike, Tail, TailShare};
pub use watch_memory::WatchMemory;

/// Version of the file format. A file of a later version is refused.
pub const FORMAT_VERSION: u32 = 1;

/// Begin of a note that concerns a whole comparison, although its first run holds it.
pub const COMPARISON_FAILED: &str = "the comparison failed";

/// Limit of seconds with a histogram of their own. Later seconds count in the totals only.
pub const INTERVALS_MAX: usize = 7_200;

pub const ERROR_CODES_MAX: usize = 64;

/// Limit of a kept error message.
pub const ERROR_MESSAGE_BYTES_MAX: usize = 512;

/// Limit of a result file.
pub const RESULT_FILE_BYTES_MAX: u64 = 256 << 20;

/// Limit of times in a file, about 31 years, so that their sums cannot overflow.
const SECONDS_MAX: f64 = 1e9;

/// Content of a result file: one run, or all runs of a comparison.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ResultFile {
    pub format: u32,
    /// Figures of a comparison, computed from the runs for other programs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub figures: Vec<Figure>,
    /// Runs in their order.
    pub runs: Vec<RunResult>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RunResult {
    /// Name in columns and legends: `etcd`, `kontiki 256 in flight`.
    pub label: String,
    /// The command line as given.
    pub command: Vec<String>,
    pub generator_version: String,
    /// Start of the warm-up.
    #[serde(with = "rfc3339")]
    pub started: Timestamp,
    /// Load before the measured part, counted in no figure.
    #[serde(rename = "warmup_seconds", with = "seconds")]
    pub warmup: Duration,
    #[serde(rename = "duration_seconds", with = "seconds")]
    pub duration: Duration,
    pub endpoints: Vec<String>,
    pub target: Target,
    pub machine: Machine,
    pub workload: Workload,
    /// Kinds of operations, in the order of the workload.
    pub operations: Vec<OpResult>,
    /// Parts of the latency of all successful requests of an open loop.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parts: Option<LatencyParts>,
    /// Members behind the endpoints; empty for servers that this program has started.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<MemberResult>,
    /// Servers whose processes were watched; may be empty.
    pub servers: Vec<ServerCost>,
    /// CPU time of the generator over the measured part.
    pub generator: CpuCost,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<Host>,
    /// `None` for servers that this program has started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tail: Option<Tail>,
    /// Stages of the members' calls; empty unless all loaded members have sampled some.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stages: Vec<Breakdown>,
    /// Generators on other hosts; empty if this process has made the load.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub generators: Vec<Generator>,
    /// Steps of a ramp; empty for other shapes.
    #[serde(default)]
    pub steps: Vec<RampStep>,
    /// Bound of the 99th percentile in a ramp.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub p99_max_ns: Option<u64>,
    /// Position among alternating runs (A B A B ...).
    pub pairing: Option<Pairing>,
    /// Time that disk and network alone would have taken, if measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub optimum: Option<Optimum>,
    /// Latency of the same puts without what this run adds to them: watchers, or leases that end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub baseline: Option<Packed>,
    /// Memory of idle watches, if measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub watch_memory: Option<WatchMemory>,
    /// Work of the members, if the run is a steady load.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub steady: Option<Steady>,
    /// Warnings for the reader, for example a failed check of the responses.
    #[serde(default)]
    pub notes: Vec<String>,
    /// Reason of an early end. The figures then cover only the part that ran.
    pub partial: Option<String>,
    /// Set if the run has ended before it would exceed the quota. A file has only the words in `partial`.
    #[serde(skip)]
    pub has_reached_quota: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// `etcd`, `kontiki`, or the name of another program.
    pub program: String,
    pub version: String,
    /// Number of members; zero if unknown.
    pub members: u32,
    /// Further settings, such as flags.
    #[serde(default)]
    pub details: BTreeMap<String, String>,
}

impl Target {
    pub(crate) fn add(&mut self, name: &str, value: String) {
        self.details.insert(name.to_owned(), value);
    }
}

/// Load requested from the servers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Workload {
    /// One line: `put, 256 in flight over 10 connections, 256 B values`.
    pub summary: String,
    /// Settings by name, with units.
    #[serde(default)]
    pub parameters: BTreeMap<String, String>,
    /// Operations per second that a workload file states.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stated_rate: Option<f64>,
}

impl Workload {
    /// Returns the planned rate of an open loop: `1000/s`.
    pub fn rate(&self) -> Option<&str> {
        Some(self.parameters.get("shape")?.split_once(" at ")?.0)
    }

    /// Returns whether the number of operations in flight was fixed, and not their rate.
    pub fn is_closed_loop(&self) -> bool {
        let shape = self.parameters.get("shape");
        shape.is_some_and(|shape| shape.ends_with(" in flight"))
    }
}

/// Position of a run in a comparison.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pairing {
    /// Load of both sides: `put, 256 in flight`.
    pub point: String,
    /// Side of this run: `kontiki`.
    pub side: String,
    /// Pair at this point, counted from zero.
    pub pair: u32,
}

/// Results of one kind of operation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct OpResult {
    /// `put`, `get`, `watch event`.
    pub name: String,
    /// Latency of the operations that succeeded or timed out.
    pub latency: Latency,
    /// Number of failed operations in `latency`, each with the time until it was given up.
    #[serde(default)]
    pub timed_out: u64,
    /// Successful reads and deletions that found no key.
    #[serde(default)]
    pub misses: u64,
    /// Successful compare-and-swaps that wrote nothing, because the key had changed.
    #[serde(default)]
    pub conflicts: u64,
    /// Failed operations, by the name of the gRPC code or of a fault of the connection.
    pub errors: BTreeMap<String, ErrorCount>,
    /// Seconds in ascending order, at most [`INTERVALS_MAX`].
    pub series: Vec<Interval>,
    /// Number of intervals that count in the totals only.
    #[serde(default)]
    pub intervals_dropped: u64,
}

/// Errors of one code.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorCount {
    pub count: u64,
    /// First message.
    pub first: String,
}

/// One second of one operation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Interval {
    /// Second of the measured part, counted from zero.
    pub second: u32,
    /// Measured part of that second: less than one at the end.
    #[serde(rename = "length_seconds", with = "seconds")]
    pub length: Duration,
    /// Latency of the operations that succeeded or timed out in it.
    pub latency: Packed,
    /// Number of failed operations in `latency`.
    #[serde(default)]
    pub timed_out: u64,
    /// Operations that ended in it and failed.
    pub errors: u64,
}

/// CPU time in user mode and in the kernel. In a result, it is that of the measured part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CpuCost {
    #[serde(rename = "user_seconds", with = "seconds")]
    pub user: Duration,
    #[serde(rename = "system_seconds", with = "seconds")]
    pub system: Duration,
}

/// Resources that a watched server used.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ServerCost {
    pub pid: u32,
    /// Name in tables: program and member.
    pub name: String,
    /// CPU time over the measured part, with exited threads and kernel workers.
    pub cpu: CpuCost,
    /// Highest observed resident memory.
    pub rss_bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RampStep {
    /// Requested operations per second.
    pub offered_per_second: f64,
    /// Acknowledged operations per second.
    pub achieved_per_second: f64,
    /// Latency from the intended send time.
    pub latency: Packed,
    /// Whether the rate was reached with a latency below the bound.
    pub held: bool,
    /// Clause about why the rate did not hold.
    pub obstacle: Option<String>,
    /// Main cause of its slowest requests, if it did not hold.
    pub reason: Option<Reason>,
    /// Obstacle of the first attempt, if the rate was repeated.
    pub first_obstacle: Option<String>,
}

impl ResultFile {
    /// Creates the content of a file for these runs.
    pub fn new(runs: Vec<RunResult>) -> ResultFile {
        ResultFile {
            format: FORMAT_VERSION,
            figures: Vec::new(),
            runs,
        }
    }

    /// Formats JSON with one field per line, for people who read and compare results.
    pub fn to_json(&self) -> String {
        let mut text = serde_json::to_string_pretty(self).expect("maps have text keys only");
        text.push('\n');
        text
    }

    /// Parses JSON; `name` is the file's name in an error.
    pub fn from_json(name: &str, text: &str) -> Result<ResultFile, String> {
        parse(name, text, FORMAT_VERSION)
    }

    /// Reads a file with the text of [`ResultFile::to_json`].
    pub fn read(path: &Path) -> Result<ResultFile, String> {
        ResultFile::from_json(&path.display().to_string(), &read_whole(path)?)
    }
}

/// Parses a result file of a format up to `format_max`; `name` is the file's name in an error.
pub(crate) fn parse<T: DeserializeOwned>(
    name: &str,
    text: &str,
    format_max: u32,
) -> Result<T, String> {
    /// Read first: other fields may differ between versions.
    #[derive(Deserialize)]
    struct Header {
        format: u32,
    }
    let content = |error| format!("{name}: not a result of kontiki-load: {error}");
    let Header { format } = serde_json::from_str(text).map_err(content)?;
    if format > format_max {
        return Err(format!(
            "{name}: format {format}; this version reads up to {format_max}"
        ));
    }
    serde_json::from_str(text).map_err(content)
}

/// Reads a result file, up to [`RESULT_FILE_BYTES_MAX`].
pub(crate) fn read_whole(path: &Path) -> Result<String, String> {
    let file = File::open(path).map_err(failed(path))?;
    let size = file.metadata().map_err(failed(path))?.len();
    if size > RESULT_FILE_BYTES_MAX {
        let path = path.display();
        return Err(format!(
            "{path}: {size} bytes, more than {RESULT_FILE_BYTES_MAX}"
        ));
    }
    // The file may grow while it is read.
    io::read_to_string(file.take(RESULT_FILE_BYTES_MAX)).map_err(failed(path))
}

/// Writes a temporary file beside `path`, and renames it.
pub(crate) fn write_whole(path: &Path, content: &[u8]) -> Result<(), String> {
    let beside = path.with_added_extension("part");
    std::fs::write(&beside, content).map_err(failed(path))?;
    std::fs::rename(&beside, path).map_err(failed(path))
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> String {
    move |error| format!("{}: {error}", path.display())
}

impl RunResult {
    /// Begins the result of a run that starts now.
    pub fn begin(label: &str) -> RunResult {
        RunResult {
            label: label.to_owned(),
            command: crate::connect::command_line(),
            generator_version: env!("CARGO_PKG_VERSION").to_owned(),
            started: Timestamp::now(),
            machine: Machine::read(),
            ..RunResult::default()
        }
    }

    /// Marks the result as partial. The first reason stays.
    pub fn end_early(&mut self, why: impl Into<String>) {
        self.partial.get_or_insert(why.into());
    }

    /// Returns whether the run is complete, without failed operations and wrong responses.
    pub fn is_clean(&self) -> bool {
        self.partial.is_none() && self.errors() == 0
    }

    /// Returns whether no operation has succeeded or failed.
    pub(crate) fn is_empty(&self) -> bool {
        self.count() == 0 && self.errors() == 0
    }

    /// Returns operation, code and count of all errors.
    pub fn each_error(&self) -> impl Iterator<Item = (&str, &str, &ErrorCount)> {
        self.operations.iter().flat_map(|done| {
            let errors = done.errors.iter();
            errors.map(|(code, error)| (done.name.as_str(), code.as_str(), error))
        })
    }

    /// Returns the number of errors with this code.
    pub fn errors_of(&self, code: &str) -> u64 {
        let errors = self.each_error().filter(|(_, other, _)| *other == code);
        sum(errors.map(|(.., error)| error.count))
    }

    /// Returns the kinds of operations in the totals. The events of a steady load are part of the cost of its puts.
    pub(crate) fn counted(&self) -> impl Iterator<Item = &OpResult> {
        let all = self.operations.iter();
        all.filter(|done| self.steady.is_none() || done.name != Kind::Event.name())
    }

    pub fn count(&self) -> u64 {
        sum(self.counted().map(OpResult::count))
    }

    pub fn errors(&self) -> u64 {
        sum(self.operations.iter().map(OpResult::error_count))
    }

    /// Returns successful operations per second of the measured part; zero for an empty run.
    pub fn rate_per_second(&self) -> f64 {
        self.per_second(self.count())
    }

    /// Returns the same without events and expiries, as `--rate` counts.
    pub(crate) fn requests_per_second(&self) -> f64 {
        let requests = self
            .operations
            .iter()
            .filter(|done| Kind::is_request(&done.name));
        self.per_second(sum(requests.map(OpResult::count)))
    }

    /// Divides by the seconds of the measured part; zero for an empty run.
    pub fn per_second(&self, count: u64) -> f64 {
        per(count as f64, self.duration.as_secs_f64()).unwrap_or(0.0)
    }

    /// Returns the latency of all kinds of operations together.
    pub fn latency(&self) -> Latency {
        self.counted().map(|done| &done.latency).sum()
    }

    /// Returns the summary of the load, without the words about a search.
    pub(crate) fn load(&self) -> &str {
        let summary = &self.workload.summary;
        summary
            .split_once("; the highest rate")
            .map_or(summary, |it| it.0)
    }

    /// Returns the member that has led for the whole run.
    pub(crate) fn leader(&self) -> Option<&MemberResult> {
        self.members.iter().find(|it| it.role == Role::Leader)
    }

    /// Returns the highest rate of a search that held, and the lowest that did not.
    pub(crate) fn knee(&self) -> [Option<&RampStep>; 2] {
        let by_rate =
            |a: &&RampStep, b: &&RampStep| a.offered_per_second.total_cmp(&b.offered_per_second);
        let steps = |held| self.steps.iter().filter(move |step| step.held == held);
        [steps(true).max_by(by_rate), steps(false).min_by(by_rate)]
    }

    /// Returns the kind of operation with the highest p99.
    pub(crate) fn slowest_kind(&self) -> Option<&OpResult> {
        let kinds = self.operations.iter().filter(|done| done.count() > 0);
        kinds.max_by_key(|done| done.latency.quantile_ns(0.99))
    }

    pub(crate) fn operation(&self, name: &str) -> Option<&OpResult> {
        self.operations.iter().find(|done| done.name == name)
    }

    /// Returns an operation by its name, or a kind at all prefixes.
    fn named<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a OpResult> {
        (self.operations.iter())
            .filter(move |done| done.name == name || Kind::name_in(&done.name) == name)
    }

    pub fn latency_of(&self, name: &str) -> Latency {
        self.named(name).map(|done| &done.latency).sum()
    }

    /// Returns the number of successes.
    pub fn count_of(&self, name: &str) -> u64 {
        sum(self.named(name).map(OpResult::count))
    }

    /// Returns the highest rate of ending leases that held, or zero; `None` if none was tried.
    pub fn expiries_per_second(&self) -> Option<f64> {
        let held = self.steps.iter().filter(|step| step.held);
        let highest = held
            .map(|step| step.achieved_per_second)
            .fold(0.0, f64::max);
        (!self.steps.is_empty()).then_some(highest)
    }

    /// Returns the CPU time of all watched servers; `None` if none was watched.
    pub fn server_cpu(&self) -> Option<CpuCost> {
        self.servers.iter().map(|it| it.cpu).reduce(CpuCost::plus)
    }

    /// Returns the servers' CPU time per acknowledged operation, in microseconds.
    pub fn server_us_per_operation(&self) -> Option<f64> {
        us_per(self.server_cpu()?.total(), self.count())
    }

    /// Returns the share of one CPU that idle servers used together: 0.05 is 50 ms per second.
    pub fn idle_cpu_share(&self) -> Option<f64> {
        let cpu = self.server_cpu().filter(|_| self.operations.is_empty())?;
        per(cpu.total().as_secs_f64(), self.duration.as_secs_f64())
    }

    /// Returns the shortest possible time of a commit, divided by the median latency. Only for one client without
    /// concurrent operations.
    pub fn share_of_optimum(&self) -> Option<f64> {
        let optimum = self.optimum.as_ref()?;
        let p50_ns = self.latency().quantile_ns(0.5);
        per(optimum.commit_ns() as f64, p50_ns as f64)
    }

    /// Returns the generator's CPU time per acknowledged operation, in microseconds.
    pub fn generator_us_per_operation(&self) -> Option<f64> {
        us_per(self.generator.total(), self.count())
    }

    /// Returns the resident memory of all watched servers; `None` if none was watched.
    pub fn server_rss_bytes(&self) -> Option<u64> {
        let servers = self.servers.iter().map(|server| server.rss_bytes);
        (!self.servers.is_empty()).then(|| sum(servers))
    }

    /// Returns the saved run of the same load. If `is_lenient`, a single saved run counts with any load.
    pub(crate) fn counterpart<'a>(
        &self,
        saved: &'a [RunResult],
        is_lenient: bool,
    ) -> Option<&'a RunResult> {
        match saved {
            [only] if is_lenient => Some(only),
            _ => saved
                .iter()
                .find(|old| old.workload.summary == self.workload.summary),
        }
    }
}

impl OpResult {
    /// Creates an empty result.
    pub fn new(name: impl Into<String>) -> OpResult {
        OpResult {
            name: name.into(),
            ..OpResult::default()
        }
    }

    /// Returns the number of successful operations.
    pub fn count(&self) -> u64 {
        self.latency.count().saturating_sub(self.timed_out)
    }

    /// Returns a key that sorts the worst operation first: by errors, and then by p99.
    pub(crate) fn rank(&self) -> Reverse<(u64, u64)> {
        Reverse((self.error_count(), self.latency.quantile_ns(0.99)))
    }

    /// Adds a timeout to the latencies. Without it, the percentiles would improve when the slowest operations fail.
    pub fn add_timeout(&mut self, waited_ns: u64) {
        self.latency.record_ns(waited_ns);
        self.timed_out += 1;
    }

    pub fn error_count(&self) -> u64 {
        sum(self.errors.values().map(|error| error.count))
    }

    /// Counts one failure. Codes beyond [`ERROR_CODES_MAX`] count as `other`.
    pub fn add_error(&mut self, code: &str, message: &str) {
        self.add_errors(code, message, 1);
    }

    /// Counts `count` failures of one code.
    pub fn add_errors(&mut self, code: &str, message: &str, count: u64) {
        let full = self.errors.len() >= ERROR_CODES_MAX && !self.errors.contains_key(code);
        let code = if full { "other" } else { code };
        let entry = self.errors.entry(code.to_owned()).or_default();
        if entry.count == 0 {
            let end = message.floor_char_boundary(ERROR_MESSAGE_BYTES_MAX);
            message[..end].clone_into(&mut entry.first);
        }
        entry.count = entry.count.saturating_add(count);
    }

    /// Adds the successes of one second to the total and to the series.
    #[cfg(test)]
    pub fn close_interval(
        &mut self,
        second: u32,
        length: Duration,
        latency: &Latency,
        errors: u64,
    ) {
        self.latency.add(latency);
        self.add_interval(&Interval {
            second,
            length,
            latency: latency.pack(),
            timed_out: 0,
            errors,
        });
    }

    /// Adds the results of another run for the same seconds.
    pub fn merge(&mut self, other: &OpResult) {
        self.latency.add(&other.latency);
        self.timed_out = self.timed_out.saturating_add(other.timed_out);
        self.misses = self.misses.saturating_add(other.misses);
        self.conflicts = self.conflicts.saturating_add(other.conflicts);
        for (code, error) in &other.errors {
            self.add_errors(code, &error.first, error.count);
        }
        self.intervals_dropped = self
            .intervals_dropped
            .saturating_add(other.intervals_dropped);
        for interval in &other.series {
            self.add_interval(interval);
        }
    }

    fn add_interval(&mut self, interval: &Interval) {
        match self
            .series
            .binary_search_by_key(&interval.second, |own| own.second)
        {
            Ok(at) => {
                let own = &mut self.series[at];
                own.length = own.length.max(interval.length);
                own.timed_out = own.timed_out.saturating_add(interval.timed_out);
                own.errors = own.errors.saturating_add(interval.errors);
                own.latency = Packed::sum([&own.latency, &interval.latency]);
            }
            Err(_) if self.series.len() >= INTERVALS_MAX => {
                self.intervals_dropped = self.intervals_dropped.saturating_add(1);
            }
            Err(at) => self.series.insert(at, interval.clone()),
        }
    }
}

impl RampStep {
    /// Returns the obstacle with its cause.
    pub(crate) fn why(&self) -> Option<String> {
        let cause = self
            .reason
            .iter()
            .map(|it| format!(", waiting for {}", it.text));
        Some(self.obstacle.clone()? + &String::from_iter(cause))
    }
}

impl Interval {
    /// Returns the number of successful operations.
    pub fn count(&self) -> u64 {
        self.latency.summary().count.saturating_sub(self.timed_out)
    }
}

impl CpuCost {
    pub fn total(&self) -> Duration {
        self.user.saturating_add(self.system)
    }

    pub fn plus(self, other: CpuCost) -> CpuCost {
        CpuCost {
            user: self.user.saturating_add(other.user),
            system: self.system.saturating_add(other.system),
        }
    }

    pub(crate) fn since(self, earlier: CpuCost) -> CpuCost {
        CpuCost {
            user: self.user.saturating_sub(earlier.user),
            system: self.system.saturating_sub(earlier.system),
        }
    }
}

/// Returns microseconds per operation; `None` if `count` is zero.
pub(crate) fn us_per(time: Duration, count: u64) -> Option<f64> {
    per(time.as_secs_f64() * 1e6, count as f64)
}

/// Adds counts without overflow: a file may contain any number.
pub(crate) fn sum(counts: impl Iterator<Item = u64>) -> u64 {
    counts.fold(0, u64::saturating_add)
}

/// Divides; `None` if `by` is zero.
fn per(value: f64, by: f64) -> Option<f64> {
    (by > 0.0).then(|| value / by)
}

/// Serializes durations as seconds with a fraction.
mod seconds {
    use std::time::Duration;

    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(value: &Duration, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_f64(value.as_secs_f64())
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<Duration, D::Error> {
        let seconds = f64::deserialize(from)?;
        if !(0.0..=super::SECONDS_MAX).contains(&seconds) {
            return Err(D::Error::custom(format!("{seconds} is not a time span")));
        }
        Ok(Duration::from_secs_f64(seconds))
    }
}

/// Serializes points in time as RFC 3339.
mod rfc3339 {

    use jiff::Timestamp;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(stamp: &Timestamp, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(stamp)
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<Timestamp, D::Error> {
        let text = String::deserialize(from)?;
        let stamp: Timestamp = text.parse().map_err(D::Error::custom)?;
        if stamp < Timestamp::UNIX_EPOCH {
            return Err(D::Error::custom(format!("{stamp} is before 1970")));
        }
        Ok(stamp)
    }
}

#[cfg(test)]
mod tests;
