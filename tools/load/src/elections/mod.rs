//! Spurious elections: terms that begin under puts and a busy machine, although no member has failed.
//!
//! Owns a cluster, a closed loop of puts over a bounded set of keys, compactions that keep the store small, and threads
//! that burn CPU. Requests the status of every member at a fixed interval. A planned transfer of leadership begins a term
//! and counts; a pre-vote without an election does not. Never disturbs a member. The calling thread counts; load,
//! compactions and stress have threads of their own.

mod count;
mod report;

use std::collections::BTreeMap;
use std::hint::black_box;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, ClusterOptions, Timing};
use crate::experiment::{Experiment, Setup};
use crate::flags::{Failure, check_compact_every, duration, within};
use crate::output::note;
use crate::progress::time_left;
use crate::report::Facts;
use crate::run::{Background, RunSpec, SuccessCounter, compact_beside, whole_ns};
use crate::shape::Shape;
use crate::wire::Endpoint;
use crate::workload::PrefixLoad;

pub use crate::run::Compactions;
pub use count::{Count, Election};

/// Number of revisions that stay readable.
const KEPT_REVISIONS: i64 = 10_000;
/// Limit of keys, because the members keep all of them in memory.
const KEYS_MAX: u64 = 10_000_000;
/// Limit of threads that burn CPU.
const STRESS_MAX: usize = 256;
/// Longest run.
const DURATION_MAX: Duration = Duration::from_secs(7 * 24 * 3_600);
/// Interval of status requests.
const STATUS_INTERVAL: Duration = Duration::from_millis(100);
/// Interval of lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Time limit of one put, and longest time without any connection.
const PATIENCE: Duration = Duration::from_secs(30);
/// Messages of kontiki and etcd about a slow sync.
const SLOW_SYNCS: [&str; 2] = ["slow disk: ", "slow fdatasync"];

/// Command line of `kontiki-load elections`.
#[derive(Clone, Debug, clap::Args)]
pub struct Spec {
    /// Puts in flight, over all members.
    #[arg(long, default_value_t = 1_000)]
    in_flight: usize,
    /// Connections of the load to each member.
    #[arg(long, value_name = "COUNT", default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..))]
    connections_per_member: u8,
    /// Number of keys, which are overwritten again and again.
    #[arg(long, default_value_t = 100_000)]
    keys: u64,
    /// Threads of this program that burn CPU beside the servers.
    #[arg(long, value_name = "THREADS", default_value_t = 0)]
    stress: usize,
    /// Interval of compactions.
    #[arg(long, value_parser = duration, default_value = "5s")]
    compact_every: Duration,
    /// Duration of the load.
    #[arg(long, value_parser = duration, default_value = "1m")]
    duration: Duration,
    /// Limit of elections. More of them are a failure, and so are 30 s without a successful put [default: any number].
    /// After an election, --out also gets the logs of the members.
    #[arg(long, value_name = "COUNT")]
    elections_max: Option<u64>,
    #[command(flatten)]
    setup: Setup,
    #[command(flatten)]
    timing: Timing,
}

/// Puts of a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Puts {
    pub acknowledged: u64,
    /// Acknowledged puts per second.
    pub per_second: f64,
    pub p50_ns: u64,
    pub p99_ns: u64,
    pub max_ns: u64,
    /// Failed puts by code: count and first message.
    pub failed: BTreeMap<String, (u64, String)>,
    /// Longest time without an acknowledgement.
    pub longest_gap_ns: u64,
    /// Begin of that time, from the beginning of the load.
    pub longest_gap_at_ns: u64,
}

/// Observations of one cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Seen {
    /// Terms and leaders.
    pub count: Count,
    pub puts: Puts,
    /// Duration of the load.
    pub duration_ns: u64,
    pub compactions: Compactions,
    /// CPU time of the stress.
    pub stress_cpu_ns: u64,
    /// Highest resident memory of each member, in bytes.
    pub rss: Vec<u64>,
    /// Lines about slow syncs in each member's log.
    pub slow_syncs: Vec<u64>,
}

/// Findings of a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Elections {
    pub seen: Seen,
    /// Limit of elections; `None` for any number.
    pub elections_max: Option<u64>,
}

impl Experiment for Spec {
    type Found = Elections;
    /// The stress must disturb the members wherever they are.
    const BINDS_GENERATOR: bool = false;

    fn setup(&self) -> &Setup {
        &self.setup
    }

    fn cluster(&self) -> Result<ClusterOptions, Failure> {
        within("--in-flight", self.in_flight, 1..=10_000)?;
        within("--keys", self.keys, 1..=KEYS_MAX)?;
        within("--value-size", self.setup.value_size, 16..=1 << 20)?;
        within("--stress", self.stress, 0..=STRESS_MAX)?;
        within(
            "--duration",
            self.duration,
            Duration::from_micros(1)..=DURATION_MAX,
        )?;
        check_compact_every(self.compact_every)?;
        let settings = self.timing.settings();
        if settings.is_some_and(|both| both.heartbeat_ms.min(both.election_ms) == 0) {
            return Err("--heartbeat and --election must be at least 1ms".into());
        }
        Ok(ClusterOptions {
            settings,
            ..self.setup.cluster()?
        })
    }

    fn run(
        &self,
        options: &ClusterOptions,
        out: Option<&Path>,
        found: &mut Elections,
        stop: &Arc<AtomicBool>,
    ) -> Result<(), Failure> {
        found.elections_max = self.elections_max;
        let cluster = Cluster::start(options)?;
        let seen = &mut found.seen;
        seen.count = Count::new(&cluster.wait_agreed()?);
        let loaded = self.load_and_count(&cluster, stop, seen);
        // The last status has the terms of members that did not respond in time before.
        let after = cluster.wait_agreed();
        if let Ok(after) = &after {
            seen.count
                .look(Duration::from_nanos(seen.duration_ns), after);
        }
        seen.slow_syncs = cluster.lines_in_logs(&SLOW_SYNCS)?;
        if let Some(directory) = out.filter(|_| seen.count.elections() > 0) {
            cluster.copy_logs(directory)?;
        }
        loaded?;
        after.map(drop)
    }

    fn describe(&self, _: &Elections, parameters: &mut Facts) {
        let Spec {
            in_flight,
            keys,
            compact_every,
            ..
        } = self;
        let value_size = self.setup.value_size;
        let load = format!("{in_flight} puts in flight, {keys} keys, values of {value_size} B");
        let compaction =
            format!("every {compact_every:?}, {KEPT_REVISIONS} revisions below the newest");
        parameters.add(
            "heartbeat interval, election timeout",
            self.timing.describe(),
        );
        parameters.add("load, to all members", load);
        parameters.add("connections to each member", self.connections_per_member);
        parameters.add("threads that burn CPU", self.stress);
        parameters.add("compaction", compaction);
        parameters.add("asked for", format!("{:?}", self.duration));
    }
}

impl Spec {
    /// Loads a cluster, and counts elections until the load has ended. An early end is an error.
    fn load_and_count(
        &self,
        cluster: &Cluster,
        stop: &Arc<AtomicBool>,
        seen: &mut Seen,
    ) -> Result<(), Failure> {
        let successes = Arc::new(SuccessCounter::start());
        let load = Background::start(self.load(cluster, &successes), stop)?;
        let begun = Instant::now();
        let (endpoints, newest) = (&cluster.endpoints(), &AtomicI64::new(0));
        let wanted = |_: &Endpoint| Ok(newest.load(Ordering::Relaxed) - KEPT_REVISIONS);
        let count = || {
            let mut printed = (Duration::ZERO, 0);
            while !load.is_finished() {
                let status = cluster.status();
                let now = begun.elapsed();
                seen.count.look(now, &status);
                let revisions = status.0.iter().flatten().map(|member| member.revision);
                newest.fetch_max(revisions.max().unwrap_or(0), Ordering::Relaxed);
                if !self.setup.quiet && now >= printed.0 + PROGRESS_INTERVAL {
                    let rate =
                        (successes.count() - printed.1) as f64 / (now - printed.0).as_secs_f64();
                    let (elections, changes) = (seen.count.elections(), seen.count.leader_changes);
                    note(format_args!(
                        "[{}] {rate:.0} puts/s, {elections} elections, {changes} leader changes",
                        time_left(self.duration.saturating_sub(now))
                    ));
                    printed = (now, successes.count());
                }
                std::thread::sleep(STATUS_INTERVAL);
            }
        };
        std::thread::scope(|scope| {
            let stress = Vec::from_iter((0..self.stress).map(|_| scope.spawn(|| burn(&load))));
            let (access, every) = (&cluster.access, self.compact_every);
            seen.compactions = compact_beside(endpoints, access, every, wanted, count);
            for thread in stress {
                seen.stress_cpu_ns += whole_ns(thread.join().expect("burning CPU does not panic"));
            }
        });
        let result = load.join()?;
        let latency = result.latency().summary();
        let gap = successes.longest_gap(whole_ns(successes.zero().elapsed()));
        let failed = result.each_error();
        let failed =
            failed.map(|(_, code, error)| (code.to_owned(), (error.count, error.first.clone())));
        seen.puts = Puts {
            acknowledged: result.count(),
            per_second: result.rate_per_second(),
            p50_ns: latency.p50_ns,
            p99_ns: latency.p99_ns,
            max_ns: latency.max_ns,
            failed: failed.collect(),
            longest_gap_ns: gap.length_ns,
            longest_gap_at_ns: gap
                .from_ns
                .saturating_sub(whole_ns(begun - successes.zero())),
        };
        seen.duration_ns = whole_ns(result.duration);
        seen.rss = result.servers.iter().map(|each| each.rss_bytes).collect();
        result.partial.map_or(Ok(()), |why| Err(why.into()))
    }

    fn load(&self, cluster: &Cluster, successes: &Arc<SuccessCounter>) -> RunSpec {
        let (setup, in_flight) = (&self.setup, self.in_flight);
        let workload = PrefixLoad::puts(
            "kontiki-load/steady/",
            self.keys,
            setup.value_size,
            setup.seed,
        );
        RunSpec {
            connections: in_flight.min(usize::from(self.connections_per_member) * cluster.size()),
            duration: self.duration,
            timeout: PATIENCE,
            connect_timeout: PATIENCE,
            patience: PATIENCE,
            server_pids: cluster.pids(),
            successes: Some(Arc::clone(successes)),
            ..RunSpec::new(cluster.endpoints(), workload, Shape::Closed { in_flight })
        }
    }
}

/// Burns CPU with the priority of the servers until the end of the load, and returns the CPU time of this thread.
fn burn(load: &Background) -> Duration {
    while !load.is_finished() {
        // Far less than a millisecond.
        (0..100_000_u64).for_each(|turn| _ = black_box(turn));
    }
    kontiki_host::clock::thread_cpu_time()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::experiment::Found as _;
    use crate::flags::parsed;
    use crate::run::WRONG_ANSWER;

    /// Goal: what has no bound, or no sense, is refused with the flag's name before any server starts.
    #[test]
    fn bounds() {
        let refused = |line: &str| {
            let spec = parsed::<Spec>(&format!("--kontiki /bin/echo --etcd /bin/echo {line}"))
                .expect("well-formed");
            spec.cluster().err().map(|error| error.to_string())
        };
        assert_eq!(refused(""), None);
        let whole = "--program etcd --heartbeat 50ms --election 250ms --in-flight 1000 --keys 100000 --value-size 256 \
                     --stress 2 --duration 1h --elections-max 0";
        assert_eq!(refused(whole), None);
        for line in [
            "--members 2",
            "--members 10",
            "--in-flight 0",
            "--in-flight 10001",
            "--keys 0",
            "--keys 10000001",
            "--value-size 15",
            "--stress 257",
            "--duration 0s",
            "--duration 8.1m --compact-every 99ms",
            "--heartbeat 0ms --election 1s",
        ] {
            let said = refused(line).unwrap_or_default();
            let flag = line.split(' ').find(|word| said.starts_with(word));
            let other = line.contains("--compact-every") && said.starts_with("--compact-every");
            assert!(flag.is_some() || other, "{line}: {said}");
        }
        assert!(refused("--duration 200h").is_some());
    }

    /// Goal: one of the two times alone is a wrong command line.
    #[test]
    fn both_times_or_none() {
        assert!(parsed::<Spec>("--heartbeat 50ms").is_err());
        assert!(parsed::<Spec>("--election 250ms").is_err());
        assert!(parsed::<Spec>("--elections-max -1").is_err());
    }

    /// Goal: elections fail a run only above the requested limit, wrong responses always do, and unanswered puts never.
    #[test]
    fn what_fails() {
        let check = |elections_max, code: &str, expected: &[&str]| {
            let mut found = Elections {
                elections_max,
                ..Elections::default()
            };
            (found.seen.count.first_term, found.seen.count.term) = (2, 3);
            found.seen.puts.acknowledged = 1;
            let failed = (code.to_owned(), (4, "why".to_owned()));
            found.seen.puts.failed = BTreeMap::from([failed]);
            assert_eq!(found.failures(), expected);
        };
        check(None, "timeout", &[]);
        check(Some(1), "timeout", &[]);
        let above = "1 spurious elections, above 0";
        check(Some(0), "timeout", &[above]);
        let wrong = "4 wrong responses, the first: why";
        check(None, WRONG_ANSWER, &[wrong]);
    }

    /// Goal: a cluster that accepts no puts does not pass the limit of elections.
    #[test]
    fn limit_needs_load() {
        for (acknowledged, gap_seconds, failure_count) in [(0, 5, 1), (9, 31, 1), (9, 30, 0)] {
            let mut found = Elections::default();
            found.seen.puts.acknowledged = acknowledged;
            found.seen.puts.longest_gap_ns = whole_ns(Duration::from_secs(gap_seconds));
            assert!(found.failures().is_empty());
            found.elections_max = Some(0);
            assert_eq!(found.failures().len(), failure_count);
        }
    }
}
