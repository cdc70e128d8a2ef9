//! Load from several hosts: starts a generator on each, gives them shares of a run, and merges their results.
//!
//! All start when the last one is ready. A generator that is late, saturated or lost makes the run incomplete, because the
//! servers then got less load than the result would claim.

mod agent;
mod protocol;
mod session;

use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

pub(crate) use agent::serve;
pub(crate) use session::{Place, Session};

use self::protocol::{Job, Notice, Order, RoundTrips};
use self::session::POLL_INTERVAL;
use crate::locked;
use crate::output::note;
use crate::progress::time_left;
use crate::report::Unit;
use crate::report::number::{listed, time};
use crate::result::{Generator, GeneratorFault, RunResult};
use crate::run::{RunError, RunSpec, whole_ns};

/// Limit of generators. Each one's keys have two digits of their own.
pub(crate) const GENERATORS_MAX: usize = 100;
/// A generator is late if it starts after the first one by more than both this time and this part of the run.
const START_DELAY_MAX: Duration = Duration::from_millis(500);
const LATE_SHARE_MAX: f64 = 0.1;
/// Share of its threads' time from which a generator is saturated: they ran, or waited for a CPU.
const BUSY_SHARE_MAX: f64 = 0.9;
/// The kernel reports user and system time in ticks of 10 ms each, which can exceed a short run.
const CPU_TIME_ERROR: Duration = Duration::from_millis(20);

/// Running generators. Dropping this ends them.
#[derive(Debug)]
pub struct Generators(Mutex<Vec<Session>>);

/// State of one generator in a run.
#[derive(Default)]
struct Progress {
    is_ready: bool,
    started: Option<Instant>,
    /// An error completes "the generator on HOST".
    done: Option<Result<RunResult, String>>,
    /// Set if it has ended early without an order to.
    has_failed: bool,
}

impl Generators {
    /// Starts a generator at each named place. Fails unless all greet.
    pub(crate) fn start(places: &[(&str, Place<'_>)]) -> Result<Generators, String> {
        let sessions = kontiki_client::at_all(places, |(name, place)| Session::start(name, *place));
        Ok(Generators(Mutex::new(sessions.collect::<Result<_, _>>()?)))
    }

    /// Returns each generator's name, with its round trip to each address.
    pub(crate) fn links(
        &self,
        addresses: &[SocketAddr],
    ) -> Result<Vec<(String, RoundTrips)>, String> {
        let measure = |it: &mut Session| Ok((it.name.clone(), it.links(addresses.to_vec())?));
        locked(&self.0).iter_mut().map(measure).collect()
    }

    /// Runs the load. Only a load that could not begin is an error.
    pub(crate) fn run(&self, spec: &RunSpec, stop: &AtomicBool) -> Result<RunResult, RunError> {
        let mut sessions = locked(&self.0);
        let names = Vec::from_iter(sessions.iter().map(|it| it.name.clone()));
        if spec.announces {
            let endpoints = Vec::from_iter(spec.endpoints.iter().map(ToString::to_string));
            let (to, prefix) = (endpoints.join(", "), &spec.workload.prefix);
            note(format_args!(
                "Target: {to}, from {}; keys with the prefix {prefix:?}",
                listed(&names)
            ));
        }
        let jobs = (0..names.len()).map(|number| Job::new(spec.share(number, names.len())));
        for (session, job) in sessions.iter().zip(jobs.collect::<Result<Vec<_>, _>>()?) {
            session.order(&Order::Prepare(Box::new(job)));
        }
        let all = follow(&mut sessions, spec, stop);
        let first_start = all.iter().filter_map(|it| it.started).min();
        let (mut runs, mut generators, mut faults) = (Vec::new(), Vec::new(), Vec::new());
        let count = names.len();
        for (number, (name, progress)) in names.into_iter().zip(all).enumerate() {
            let delay = progress
                .started
                .zip(first_start)
                .map(|(own, first)| own - first);
            let done = progress.done.expect("all have ended");
            let fault = match &done {
                Ok(RunResult {
                    partial: Some(why), ..
                }) => progress
                    .has_failed
                    .then(|| GeneratorFault::Failed(format!("has an incomplete run: {why}"))),
                Ok(run) => fault_of(run, &spec.share(number, count), delay.unwrap_or_default()),
                Err(why) => Some(GeneratorFault::Failed(why.clone())),
            };
            faults.extend(
                fault
                    .iter()
                    .map(|why| format!("the generator on {name} {}", why.text())),
            );
            generators.push(Generator::of(&name, done.as_ref().ok(), delay, fault));
            runs.extend(done);
        }
        let merged = RunResult::of_generators(runs).filter(|_| first_start.is_some());
        let Some(mut result) = merged else {
            return Err(match faults.is_empty() {
                true => RunError::Interrupted,
                false => RunError::Preparation(faults.join("; ")),
            });
        };
        result.workload = spec.describe_shares(&result.workload, generators.len());
        (result.command, result.generators) = (crate::connect::command_line(), generators);
        if !faults.is_empty() {
            result.partial = Some(faults.join("; "));
        }
        Ok(result)
    }
}

/// Starts the generators once all are ready, and waits for their ends. After a failure of one, stops the others.
fn follow(sessions: &mut [Session], spec: &RunSpec, stop: &AtomicBool) -> Vec<Progress> {
    let mut all = Vec::from_iter(sessions.iter().map(|_| Progress::default()));
    let (mut started, mut is_stopped, mut shown_seconds) = (None, false, 0);
    while all.iter().any(|it| it.done.is_none()) {
        std::thread::sleep(POLL_INTERVAL);
        for (session, own) in sessions
            .iter_mut()
            .zip(&mut all)
            .filter(|it| it.1.done.is_none())
        {
            match session.poll() {
                Ok(Some((_, Notice::Ready))) => own.is_ready = true,
                Ok(Some((at, Notice::Started))) => own.started = Some(at),
                Ok(Some((_, Notice::Done(Ok(run))))) => {
                    own.has_failed = run.partial.is_some() && !is_stopped;
                    own.done = Some(Ok(*run));
                }
                Ok(Some((_, Notice::Done(Err(why))))) if !is_stopped => {
                    own.done = Some(Err(format!("could not begin: {why}")));
                }
                Ok(Some((_, Notice::Done(Err(_))))) => own.done = Some(Err("was stopped".into())),
                Ok(_) => {}
                Err(why) => own.done = Some(Err(why)),
            }
        }
        let has_failed = all
            .iter()
            .any(|it| it.has_failed || matches!(it.done, Some(Err(_))));
        if !is_stopped && (has_failed || stop.load(Ordering::Relaxed)) {
            is_stopped = true;
            sessions.iter().for_each(|it| it.order(&Order::Stop));
        } else if !is_stopped && started.is_none() && all.iter().all(|it| it.is_ready) {
            started = Some(Instant::now());
            sessions.iter().for_each(|it| it.order(&Order::Start));
        }
        let measured = started.map_or(Duration::ZERO, |at| {
            at.elapsed().saturating_sub(spec.warm_up)
        });
        if spec.progress && measured.as_secs() > shown_seconds {
            shown_seconds = measured.as_secs();
            let left = time_left(
                spec.duration
                    .saturating_sub(Duration::from_secs(shown_seconds)),
            );
            note(format_args!("[{shown_seconds} s, {left}]"));
        }
    }
    all
}

/// Returns the reason why a generator has not made the load of its share, `spec`, as planned.
fn fault_of(run: &RunResult, spec: &RunSpec, start_delay: Duration) -> Option<GeneratorFault> {
    let host = run.host.unwrap_or_default();
    let cpu = run.generator.total().saturating_sub(CPU_TIME_ERROR);
    let running = cpu.div_duration_f64(run.duration) / spec.threads.min(spec.connections) as f64;
    let busy = running + run.share_of(host.cpu_waits.total_ns);
    let late_max = START_DELAY_MAX.max(run.duration.mul_f64(LATE_SHARE_MAX));
    if start_delay > late_max {
        let delay = time(whole_ns(start_delay));
        Some(GeneratorFault::Late(format!(
            "was late: it started {delay} after the first"
        )))
    } else if host.pauses.total_ns > whole_ns(late_max) {
        let pauses = time(host.pauses.total_ns);
        Some(GeneratorFault::Late(format!(
            "was late: it stood still for {pauses}"
        )))
    } else if busy > BUSY_SHARE_MAX && !spec.spins {
        let share = Unit::Share.format(busy.min(1.0));
        Some(GeneratorFault::Failed(format!(
            "was saturated: its threads were busy for {share} of the time; add --threads, or hosts"
        )))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::result::Host;
    use crate::shape::Shape;
    use crate::workload::PrefixLoad;

    /// Goal: a late start, a standstill and busy threads are faults. A spinning thread is always busy.
    #[test]
    fn faults() {
        let check =
            |threads, spins, [delay_ms, paused_ms, cpu_ms]: [u64; 3], expected: Option<&str>| {
                let workload = PrefixLoad::puts("k", 1, 1, 1);
                let mut spec = RunSpec::new(Vec::new(), workload, Shape::steady(1.0));
                (spec.threads, spec.spins) = (threads, spins);
                let (mut run, mut host) = (RunResult::begin(""), Host::default());
                host.pauses.total_ns = paused_ms * 1_000_000;
                (run.duration, run.host) = (Duration::from_secs(10), Some(host));
                run.generator.user = Duration::from_millis(cpu_ms);
                let fault = fault_of(&run, &spec, Duration::from_millis(delay_ms));
                let is_late = matches!(fault, Some(GeneratorFault::Late(_)));
                assert_eq!(is_late, expected == Some("was late"));
                assert_eq!(
                    fault.as_ref().and_then(|it| it.text().split(':').next()),
                    expected
                );
            };
        check(1, false, [900, 900, 8_900], None);
        check(1, false, [1_100, 0, 0], Some("was late"));
        check(1, false, [0, 1_100, 0], Some("was late"));
        check(1, false, [0, 0, 9_010], None);
        check(1, false, [0, 0, 9_100], Some("was saturated"));
        check(2, false, [0, 0, 9_100], None);
        check(1, true, [0, 0, 9_900], None);
    }
}
