//! One run from start to result. Worker threads load the servers; the main thread collects the counts, watches the
//! servers and prints progress.

mod calls;
mod compact;
mod edges;
mod expected;
mod link;
mod observe;
mod quota;
mod ramp;
mod record;
mod recordings;
mod share;
mod spread;
mod successes;
mod target;
mod worker;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use kontiki_stalls::Span;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::generators::Generators;
use crate::history::RecordWriter;
use crate::measure::{Collector, Evidence, Watched};
use crate::output::note;
use crate::progress::time_left;
use crate::report::Facts;
use crate::report::number::counted;
use crate::result::{Host, MemberResult, OpResult, RunResult, Workload};
use crate::shape::Shape;
use crate::wire::{Access, CallError, CallOptions, Endpoint};
use crate::workload::{Kind, WorkloadSpec};

use calls::{SECOND_NS, Totals, Window};
use edges::Edges;
use link::Destination;
use quota::Allowance;
use record::Recorder;
use worker::{Plan, Worker, WorkerEvent};

pub(crate) use calls::WRONG_ANSWER;
pub use compact::Compactions;
pub(crate) use compact::{check_compaction, compact_all, compact_beside};
pub(crate) use quota::{Gauge, put_bytes};
pub use ramp::ramp;
pub(crate) use ramp::search;
pub use record::{RecordClock, RecordSpec};
pub(crate) use successes::whole_ns;
pub use successes::{Gap, SuccessCounter};
pub(crate) use target::{Reached, Survey, UNIMPLEMENTED};

/// Limit of messages that wait for the main thread.
const NOTES_MAX: usize = 64;
/// Name of the parameter that holds the number of all successful operations.
pub(crate) const SUCCEEDED_ALL: &str = "succeeded with fill and warm-up";
/// Pause between the last thread's readiness and the first operation.
const START_DELAY: Duration = Duration::from_millis(5);
/// Interval of checks for the edges of an open loop's measured part.
const EDGE_LOOK_NS: u64 = 2_000_000;
/// Longest time without a success at the end of a complete run.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// Size from which Kontiki takes a write for large.
const LARGE_VALUE_BYTES: usize = 16 << 10;

/// Limit up to which a load of deletions raises its number of keys, so that a high rate cannot exhaust the quota.
const KEYS_TO_DELETE_MAX: u64 = 1_000_000;

/// Plan of a run. Generators on other hosts get it as JSON, with endpoints and secrets beside it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RunSpec {
    pub label: String,
    #[serde(skip)]
    pub endpoints: Vec<Endpoint>,
    #[serde(skip)]
    pub access: Access,
    /// Whether the cluster is named on stderr before the first write.
    pub announces: bool,
    /// Whether the result has the requests of each member.
    pub reports_members: bool,
    /// Whether the members' `/metrics` are read.
    pub reads_metrics: bool,
    /// Whether the writes stop before the cluster's quota.
    pub spares_quota: bool,
    /// Whether only the leader gets load.
    pub leader_only: bool,
    pub workload: WorkloadSpec,
    pub shape: Shape,
    /// Connections of all threads together.
    pub connections: usize,
    pub threads: usize,
    /// Whether the threads poll during the load, and never sleep.
    pub spins: bool,
    pub warm_up: Duration,
    pub duration: Duration,
    /// Number of operations after which the run ends, with those of the warm-up.
    pub operations_max: Option<u64>,
    /// Time limit of one operation.
    pub timeout: Duration,
    /// Whether requests carry this time limit.
    pub send_timeout: bool,
    /// Time limit to reach an endpoint before the load starts.
    pub connect_timeout: Duration,
    /// Longest time without any connection during the load.
    pub patience: Duration,
    /// Server processes on this machine whose CPU time and memory are measured.
    pub server_pids: Vec<u32>,
    /// Interval of compactions during the load.
    pub compact_every: Option<Duration>,
    #[serde(skip)]
    pub record: Option<RecordSpec>,
    /// Counter of every success, read by other threads. Ignored with a record, which has its own clock.
    #[serde(skip)]
    pub successes: Option<Arc<SuccessCounter>>,
    /// Whether each second prints a line on stderr.
    pub progress: bool,
    /// Generators that make the load instead of this process.
    #[serde(skip)]
    pub generators: Option<Arc<Generators>>,
    /// Number of this generator, and of all that share the load.
    pub place: (usize, usize),
}

impl RunSpec {
    /// Creates the plan of a load on servers of this program: one thread without warm-up, record or output.
    pub fn new(
        endpoints: Vec<Endpoint>,
        workload: impl Into<WorkloadSpec>,
        shape: Shape,
    ) -> RunSpec {
        RunSpec {
            label: String::new(),
            endpoints,
            access: Access::default(),
            announces: false,
            reports_members: false,
            reads_metrics: false,
            spares_quota: false,
            leader_only: false,
            workload: workload.into(),
            shape,
            connections: 10,
            threads: 1,
            spins: false,
            warm_up: Duration::ZERO,
            duration: Duration::ZERO,
            operations_max: None,
            timeout: Duration::from_secs(30),
            send_timeout: false,
            connect_timeout: Duration::from_secs(5),
            patience: Duration::from_secs(10),
            server_pids: Vec::new(),
            compact_every: None,
            record: None,
            successes: None,
            progress: false,
            generators: None,
            place: (0, 1),
        }
    }

    /// Returns the plan with a key for every deletion, if the load only deletes. A closed loop has no known number of
    /// operations, so it ends with its keys.
    fn with_keys_to_delete(&self) -> RunSpec {
        let mut spec = self.clone();
        let load = match &mut spec.workload.loads[..] {
            [load] if load.only_deletes() => load,
            _ => return spec,
        };
        let keys = &mut load.keys.count;
        let deletions = match (spec.operations_max, spec.shape) {
            (Some(total), _) => total,
            (None, Shape::Open { rate, poisson, .. }) => {
                let mean = rate * (spec.warm_up + spec.duration).as_secs_f64();
                let deviation = if poisson {
                    (mean * spec.threads as f64).sqrt()
                } else {
                    0.0
                };
                (mean + 5.0 * deviation).ceil() as u64
            }
            (None, Shape::Closed { .. }) => {
                (spec.operations_max, spec.warm_up) = (Some(*keys), Duration::ZERO);
                *keys
            }
        };
        if load.fill {
            *keys = deletions.min(KEYS_TO_DELETE_MAX).max(*keys);
        }
        spec
    }

    /// Returns the plan of one of several open loops in a row.
    pub(crate) fn step(&self, rate: f64, is_first: bool) -> RunSpec {
        let mut step = self.clone();
        if let Shape::Open { rate: planned, .. } = &mut step.shape {
            *planned = rate;
        }
        step.announces &= is_first;
        // Deletions use up the keys, and swaps learn the revisions from the fill.
        for load in &mut step.workload.loads {
            load.fill &= is_first || load.does(Kind::Delete) || load.does(Kind::Txn);
            load.is_filled = !is_first;
        }
        step
    }
}

/// Reason why a run has no result.
#[derive(Debug, Error)]
pub enum RunError {
    /// No endpoint responds.
    #[error("no endpoint responds: {0}")]
    NoEndpoint(String),
    #[error("interrupted while waiting for an endpoint")]
    Interrupted,
    #[error("none of the endpoints is the leader")]
    NoLeader,
    #[error("{0}; check --user and --password, or ETCDCTL_USER and ETCDCTL_PASSWORD")]
    Login(CallError),
    #[error("{0} and {1} belong to different clusters; check the endpoints")]
    TwoClusters(String, String),
    /// Missing server process, or an error of the system.
    #[error("{0}")]
    System(#[from] io::Error),
    #[error("{0}")]
    Preparation(String),
}

/// Runs the load. `stop` ends it early, with a partial result. Only a load that could not begin is an error.
pub fn run(spec: &RunSpec, stop: &Arc<AtomicBool>) -> Result<RunResult, RunError> {
    match &spec.generators {
        Some(generators) => generators.run(spec, stop),
        None => run_told(spec, stop, || {}),
    }
}

/// Runs the next load of a series. If it cannot begin, the last run ends early with the words `missing`.
pub(crate) fn run_next(
    runs: &mut [RunResult],
    spec: &RunSpec,
    stop: &Arc<AtomicBool>,
    missing: &str,
) -> Result<Option<RunResult>, RunError> {
    let next = match stop.load(Ordering::Relaxed) {
        true => Err(RunError::Preparation("interrupted".into())),
        false => run(spec, stop),
    };
    if let (Err(error), Some(last)) = (&next, runs.last_mut()) {
        last.end_early(format!("{missing}: {error}"));
        return Ok(None);
    }
    next.map(Some)
}

/// Run on a thread of its own.
pub(crate) struct Background(JoinHandle<Result<RunResult, RunError>>);

impl Background {
    /// Starts a run, and waits until its load begins: every connection is up, and the keys are filled. From then on
    /// servers may fail and return, within [`RunSpec::patience`].
    pub(crate) fn start(spec: RunSpec, stop: &Arc<AtomicBool>) -> Result<Background, RunError> {
        let (loading, begun) = mpsc::sync_channel(1);
        let stop = Arc::clone(stop);
        let body = move || {
            run_told(&spec, &stop, move || {
                loading.send(()).expect("the starter waits")
            })
        };
        let run = Background(std::thread::Builder::new().spawn(body)?);
        match begun.recv() {
            Ok(()) => Ok(run),
            Err(_) => Err(run.join().expect_err("a run that has not begun has failed")),
        }
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.0.is_finished()
    }

    pub(crate) fn join(self) -> Result<RunResult, RunError> {
        self.0.join().expect("a run does not panic")
    }
}

/// Asks the endpoints on a thread of its own, so that `stop` ends the wait for a silent one.
fn survey(spec: &RunSpec, stop: &AtomicBool) -> Result<Survey, RunError> {
    const LOOK_INTERVAL: Duration = Duration::from_millis(500);
    let (sender, found) = mpsc::sync_channel(1);
    let (endpoints, access, time_max) = (
        spec.endpoints.clone(),
        spec.access.clone(),
        spec.connect_timeout,
    );
    // Ignores errors: the caller has stopped waiting.
    std::thread::Builder::new()
        .spawn(move || drop(sender.send(Survey::take(&endpoints, &access, time_max))))?;
    loop {
        match found.recv_timeout(LOOK_INTERVAL) {
            Err(mpsc::RecvTimeoutError::Timeout) if stop.load(Ordering::Relaxed) => {
                return Err(RunError::Interrupted);
            }
            Err(mpsc::RecvTimeoutError::Timeout) => {}
            found => return found.expect("a survey does not panic"),
        }
    }
}

/// Runs the load, and calls `loading` when it begins.
pub(crate) fn run_told(
    spec: &RunSpec,
    stop: &Arc<AtomicBool>,
    loading: impl FnOnce(),
) -> Result<RunResult, RunError> {
    let spec = &spec.with_keys_to_delete();
    let mut found = survey(spec, stop)?;
    if spec.reads_metrics {
        found.identify(&spec.access);
    }
    if spec.announces {
        note(format_args!(
            "Target: {found}; keys with the prefix {:?}",
            spec.workload.prefix
        ));
    }
    for why in &found.down {
        note(format_args!("kontiki-load: skipping an endpoint: {why}"));
    }
    if spec.compact_every.is_some() {
        check_compaction(spec, &found, "--compact-every")?;
    }
    let shard = found.shard_of(spec);
    let mut watched = Watched::new(&spec.server_pids)?;
    let places = destinations(spec, &found)?;
    let is_limited = spec.spares_quota && (spec.workload.fills() || spec.workload.writes());
    let allowance = is_limited.then(|| Allowance::start(spec, &found));
    let allowance = allowance.transpose()?;
    let epoch = match (&spec.record, &spec.successes) {
        (Some(record), _) => record.clock.zero,
        (None, Some(successes)) => successes.zero(),
        (None, None) => Instant::now(),
    };
    let record = match &spec.record {
        Some(record) => Some(record::start(record, spec, &found.up[places[0].member])?),
        None => None,
    };
    let mut result = RunResult::begin(&spec.label);
    let plan = Arc::new(Plan::new(spec, places, epoch, allowance));
    let workers = Workers::start(&plan, stop, record.as_ref())?;
    if let Some(successes) = &spec.successes {
        successes.begin(plan.now_ns());
    }
    loading();
    result.started = jiff::Timestamp::now();
    result.warmup = spec.warm_up;
    result.endpoints = spec.endpoints.iter().map(Endpoint::to_string).collect();
    result.target = found.target.clone();
    let members = found.up.iter().filter(|_| spec.reports_members);
    result.members.extend(members.map(|member| MemberResult {
        name: member.name.clone(),
        role: member.role(),
        requests: OpResult::new("requests"),
        ..MemberResult::default()
    }));
    result.workload = describe(spec, plan.connections, plan.worker_count);
    let mut evidence = Evidence::default();
    compact::during(spec, &found, &mut result, |result| {
        let measure = |result: &mut RunResult| workers.measure(&plan, stop, &mut watched, result);
        evidence = observe::during(&plan, &found, result, measure);
    });
    if let Some(record) = record {
        record.finish()?;
    }
    if let Some(endpoint) = found.relay() {
        result.notes.push(format!(
            "{endpoint} passes requests on to another cluster, as during a migration: \
             the figures are of both together"
        ));
    }
    for why in &found.down {
        result
            .notes
            .push(format!("an endpoint was unreachable at the start: {why}"));
        result.end_early(why);
    }
    if spec.reports_members {
        evidence.shard = shard;
        evidence.has_serializable_reads = spec.workload.loads.iter().any(|load| load.serializable);
        evidence.has_small_values =
            (spec.workload.loads.iter()).all(|it| it.values.size_max < LARGE_VALUE_BYTES);
        result.tail = Some(evidence.tail(&result.operations));
        let begin_us = (evidence.from_ns / 1_000).cast_signed();
        let end_us = begin_us + result.duration.as_micros() as i64;
        evidence.add_stages(Span { begin_us, end_us }, &mut result);
    }
    let local_members = found.local_cpu(&result);
    watched.finish(&mut result, local_members);
    let wrong = result.errors_of(WRONG_ANSWER);
    if wrong > 0 {
        result.notes.push(format!("{wrong} responses were wrong"));
    }
    // The protocol has no name of the program, but its process has one.
    if let Some(server) = result.servers.first()
        && result.target.program.is_empty()
    {
        result.target.program.clone_from(&server.name);
    }
    Ok(result)
}

/// Returns the endpoints that get load.
fn destinations(spec: &RunSpec, found: &Survey) -> Result<Vec<Destination>, RunError> {
    let timeout = spec
        .send_timeout
        .then(|| format!("{}m", spec.timeout.as_millis().max(1)));
    let loaded = match (spec.leader_only, found.up.iter().position(Reached::leads)) {
        (false, _) => 0..found.up.len(),
        (true, Some(leader)) => leader..leader + 1,
        (true, None) => return Err(RunError::NoLeader),
    };
    let destination = |member: usize| {
        let endpoint = &found.up[member].endpoint;
        Destination {
            member,
            endpoint: endpoint.clone(),
            address: found.up[member].address,
            tls: spec.access.tls.clone(),
            options: CallOptions {
                scheme: endpoint.scheme(),
                authority: endpoint.authority(),
                timeout: timeout.clone(),
                auth_token: spec.access.token(),
            },
        }
    };
    Ok(loaded.map(destination).collect())
}

struct Workers {
    notes: Receiver<WorkerEvent>,
    go: Vec<SyncSender<(u64, Window)>>,
    threads: Vec<JoinHandle<()>>,
}

impl Workers {
    /// Starts the threads, and waits until each is connected, has filled its keys and created its watchers.
    fn start(
        plan: &Arc<Plan>,
        stop: &Arc<AtomicBool>,
        record: Option<&RecordWriter<File>>,
    ) -> Result<Workers, RunError> {
        let (notes_in, notes) = mpsc::sync_channel(NOTES_MAX);
        let mut workers = Workers {
            notes,
            go: Vec::new(),
            threads: Vec::new(),
        };
        for number in 0..plan.worker_count {
            let (go_in, go) = mpsc::sync_channel(1);
            workers.go.push(go_in);
            let first_client = plan.links_of(number).start as u32;
            let recorder = record.map(|record| Recorder::new(record.recorder(), first_client));
            let (plan, notes, stop) = (Arc::clone(plan), notes_in.clone(), Arc::clone(stop));
            let body = move || work(Worker::new(plan, number, recorder), &go, &stop, &notes);
            let thread = std::thread::Builder::new().name(format!("worker-{number}"));
            workers.threads.push(thread.spawn(body)?);
        }
        for _ in 0..plan.worker_count {
            match workers.notes.recv() {
                Ok(WorkerEvent::Prepared(Ok(()))) => {}
                Ok(WorkerEvent::Prepared(Err(why))) => {
                    workers.dismiss();
                    return Err(RunError::Preparation(why));
                }
                _ => return Err(RunError::Preparation("a thread panicked".into())),
            }
        }
        Ok(workers)
    }

    /// Ends threads that still wait for their start, and joins all.
    fn dismiss(self) {
        drop(self.go);
        drop(self.notes);
        for thread in self.threads {
            // Ignore a panic: it was reported on stderr.
            let _ = thread.join();
        }
    }

    /// Starts the load, and collects the counts in `result`.
    fn measure(
        self,
        plan: &Plan,
        stop: &AtomicBool,
        watched: &mut Watched,
        result: &mut RunResult,
    ) -> Evidence {
        let begin_ns = plan.now_ns() + whole_ns(START_DELAY);
        let from_ns = begin_ns + whole_ns(plan.spec.warm_up);
        let until_ns = from_ns + whole_ns(plan.spec.duration);
        let window = Window { from_ns, until_ns };
        for go in &self.go {
            // Ignore errors: a missing thread shows in `collect`.
            let _ = go.send((begin_ns, window));
        }
        let mut coordinator = Coordinator {
            plan,
            window,
            edges: matches!(plan.spec.shape, Shape::Open { .. }).then_some(&plan.edges),
            begin_ns: from_ns,
            done_ns: 0,
            handed_over: BTreeMap::new(),
            collector: Collector::new(&plan.spec.workload),
            endings: Vec::new(),
            result,
            stopped_ns: None,
            next_login_ns: 0,
        };
        coordinator.collect(&self.notes, stop, watched);
        self.dismiss();
        coordinator.finish(stop)
    }
}

fn work(
    worker: io::Result<Worker>,
    go: &Receiver<(u64, Window)>,
    stop: &AtomicBool,
    notes: &SyncSender<WorkerEvent>,
) {
    let worker = worker.map_err(|error| error.to_string());
    let worker = worker.and_then(|mut worker| worker.prepare(stop).map(|()| worker));
    let prepared = worker.as_ref().map(drop).map_err(String::clone);
    // Ignore errors: the main thread has given up.
    let _ = notes.send(WorkerEvent::Prepared(prepared));
    if let Ok(mut worker) = worker
        && let Ok((begin_ns, window)) = go.recv()
    {
        let ending = worker.load(begin_ns, window, stop, notes);
        let _ = notes.send(WorkerEvent::Finished(Box::new(ending)));
    }
}

/// State of the main thread during the load.
struct Coordinator<'a> {
    plan: &'a Plan,
    window: Window,
    /// Edges of an open loop; `None` for a closed one.
    edges: Option<&'a Edges>,
    begin_ns: u64,
    /// Last success that is covered by the measured costs.
    done_ns: u64,
    /// Number of threads that have handed over each second; complete seconds are removed.
    handed_over: BTreeMap<u32, usize>,
    collector: Collector,
    endings: Vec<Totals>,
    result: &'a mut RunResult,
    /// Time of an early end.
    stopped_ns: Option<u64>,
    /// Earliest time of another login. Calls with the old token may still fail after the last one.
    next_login_ns: u64,
}

impl Coordinator<'_> {
    /// Completes the result after the end of all threads, and returns their records.
    fn finish(self, stop: &AtomicBool) -> Evidence {
        let (result, window) = (self.result, self.window);
        let end_ns = self.stopped_ns.unwrap_or(u64::MAX).min(window.until_ns);
        // If the servers fall behind an open loop, the measured part ends with the last success.
        let span = |from_ns| Duration::from_nanos(end_ns.max(self.done_ns).saturating_sub(from_ns));
        result.duration = span(self.begin_ns);
        result.operations = self.collector.finish(span(window.from_ns));
        if stop.load(Ordering::Relaxed) {
            result.end_early("interrupted");
        }
        let endings = self.endings.iter();
        if let Some(why) = endings.clone().find_map(|ending| ending.refusal.as_ref()) {
            result.has_reached_quota = true;
            result.end_early(why);
        } else if endings.clone().any(|ending| ending.has_waited) {
            let note = "near the quota, the load has waited for the members' sizes: the figures are unreliable";
            result.notes.push(note.into());
        }
        for why in endings.clone().flat_map(|ending| &ending.down) {
            result.end_early(format!("a connection is down at the end: {why}"));
        }
        let last_ns = endings
            .clone()
            .map(|ending| ending.last_success_ns)
            .max()
            .unwrap_or(0);
        if end_ns.saturating_sub(last_ns) > whole_ns(SILENCE_MAX)
            && self.plan.spec.operations_max.is_none()
        {
            let silent = end_ns.saturating_sub(last_ns.max(window.from_ns)) as f64 / 1e9;
            result.end_early(format!("no operation succeeded in the last {silent:.1} s"));
        }
        if result.is_empty() {
            result.end_early("no operation was measured; raise --duration or --rate");
        }
        let succeeded: u64 = endings.clone().map(|ending| ending.succeeded).sum();
        let parameters = &mut result.workload.parameters;
        parameters.insert(SUCCEEDED_ALL.to_owned(), succeeded.to_string());
        result.host = endings
            .map(|ending| ending.stalls.host)
            .reduce(Host::with_thread);
        let mut evidence = Evidence::default();
        evidence.from_ns = window.from_ns;
        for ending in self.endings {
            if let Some(parts) = &ending.parts {
                result.parts.get_or_insert_default().add(parts);
            }
            for (member, requests) in result.members.iter_mut().zip(&ending.members) {
                member.requests.merge(requests);
            }
            evidence.add_thread(ending.thread, ending.slowest, ending.stalls);
        }
        evidence
    }

    /// Returns the begin of the measured part, never before the planned one.
    fn begins_ns(&self) -> u64 {
        let observed_ns = self
            .edges
            .map_or(0, |it| it.begin_ns.load(Ordering::Relaxed));
        observed_ns.max(self.window.from_ns)
    }

    /// Measures the costs again after a new last success.
    fn follow_end(&mut self, watched: &mut Watched) {
        let end_ns = self.edges.map_or(0, |it| it.end_ns.load(Ordering::Relaxed));
        if end_ns > self.done_ns {
            self.done_ns = end_ns;
            watched.look();
        }
    }

    /// Handles messages until every thread has finished. Measures costs at the edges of the measured part.
    fn collect(&mut self, notes: &Receiver<WorkerEvent>, stop: &AtomicBool, watched: &mut Watched) {
        let mut begun = false;
        let mut ended = false;
        let mut next_look_ns = 0;
        while self.endings.len() < self.plan.worker_count {
            let now_ns = self.plan.now_ns();
            if !begun && now_ns >= self.begins_ns() {
                begun = true;
                self.begin_ns = self.begins_ns();
                watched.begin();
                next_look_ns = self.begin_ns + SECOND_NS;
            }
            if begun && !ended && now_ns >= self.window.until_ns {
                ended = true;
                watched.look();
            }
            if begun && !ended && now_ns >= next_look_ns {
                watched.look();
                next_look_ns += SECOND_NS;
            }
            if ended {
                self.follow_end(watched);
            }
            if stop.load(Ordering::Relaxed) {
                self.stopped_ns.get_or_insert(now_ns);
            }
            let next_ns = match (begun, ended) {
                (false, _) => self.window.from_ns.max(now_ns + EDGE_LOOK_NS),
                (true, false) => next_look_ns.min(self.window.until_ns),
                (true, true) if self.edges.is_some() => now_ns + EDGE_LOOK_NS,
                (true, true) => now_ns + SECOND_NS,
            };
            let wait = Duration::from_nanos(next_ns.saturating_sub(now_ns))
                .min(Duration::from_millis(100));
            match notes.recv_timeout(wait) {
                Ok(note) => self.take(note, stop),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        if ended {
            self.follow_end(watched);
        } else {
            // All operations are done, or all threads have ended.
            self.stopped_ns.get_or_insert(self.plan.now_ns());
            watched.look();
        }
    }

    fn take(&mut self, note: WorkerEvent, stop: &AtomicBool) {
        match note {
            WorkerEvent::Sample(sample) => {
                let second = sample.second;
                self.collector.add(sample);
                let handed_over = self.handed_over.entry(second).or_default();
                *handed_over += 1;
                if *handed_over == self.plan.worker_count {
                    self.handed_over.remove(&second);
                    if self.plan.spec.progress {
                        self.print(second);
                    }
                }
            }
            WorkerEvent::RejectedToken(endpoint) => {
                if self.plan.now_ns() >= self.next_login_ns {
                    let spec = &self.plan.spec;
                    // After an error the next rejection causes another attempt.
                    let _ = spec.access.log_in(&endpoint, spec.connect_timeout);
                    self.next_login_ns = self.plan.now_ns() + SECOND_NS;
                }
            }
            WorkerEvent::Lost(why) => {
                self.result
                    .end_early(format!("the servers are gone: {why}"));
                // With a thread missing, the others would measure less load than requested.
                stop.store(true, Ordering::Relaxed);
            }
            WorkerEvent::Finished(ending) => self.endings.push(*ending),
            WorkerEvent::Prepared(_) => {}
        }
    }

    /// Prints one line about a complete second.
    fn print(&self, second: u32) {
        let (spec, elapsed) = (&self.plan.spec, Duration::from_secs(u64::from(second) + 1));
        let mut left = spec.duration.saturating_sub(elapsed);
        if let Some(total) = spec.operations_max {
            let done = self.collector.requests();
            let seconds = elapsed.as_secs_f64() * total.saturating_sub(done) as f64 / done as f64;
            left = left.min(Duration::try_from_secs_f64(seconds).unwrap_or(left));
        }
        let mut line = format!("[{} s, {}]", second + 1, time_left(left));
        for (kind, interval) in self.collector.second(second) {
            let all = interval.latency.summary();
            let [p50, p99] = [all.p50_ns, all.p99_ns].map(Duration::from_nanos);
            line += &format!(
                "  {kind} {}/s p50 {p50:.1?} p99 {p99:.1?}",
                interval.count()
            );
        }
        if let errors @ 1.. = self.collector.errors() {
            line += &format!("  {errors} errors");
        }
        note(line);
    }
}

fn describe(spec: &RunSpec, connections: usize, thread_count: usize) -> Workload {
    let workload = &spec.workload;
    let shape = match spec.shape {
        Shape::Closed { in_flight } => format!("{in_flight} in flight"),
        Shape::Open { rate, poisson, .. } => {
            let intervals = if poisson { "random" } else { "equal" };
            format!("{rate:.0}/s at {intervals} intervals")
        }
    };
    let to = match spec.leader_only {
        true => "the leader",
        false => "all endpoints",
    };
    let mut facts = Facts::default();
    facts.add("shape", &shape);
    facts.add("connections", connections);
    facts.add("threads of the generator", thread_count);
    if spec.spins {
        facts.add("generator spins", true);
    }
    if let (None, [load]) = (workload.stated_rate, &workload.loads[..]) {
        let (size_min, size_max) = (load.values.size_min, load.values.size_max);
        facts.add("keys", load.keys.count);
        facts.add("bytes of a key", load.keys.key_bytes());
        facts.add("bytes of a value", format!("{size_min} to {size_max}"));
        if load.does(Kind::Range) {
            facts.add("keys of a range", load.range_keys);
        }
    } else {
        for load in &workload.loads {
            facts.add(&format!("prefix {}", load.name), load.summary());
        }
    }
    facts.add("filled first", workload.fills());
    facts.add("load goes to", to);
    facts.add("timeout of one operation", format!("{:?}", spec.timeout));
    facts.add("seed", workload.loads[0].seed);
    if workload.watcher_count() > 0 {
        facts.add("watchers", workload.watcher_count());
    }
    Workload {
        summary: format!(
            "{}, {shape} over {}",
            workload.summary(),
            counted(connections as u64, "connection")
        ),
        parameters: facts.0.into_iter().collect(),
        stated_rate: workload.stated_rate,
    }
}
