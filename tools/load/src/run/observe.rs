//! Reads of each member's `/metrics` and recorded stalls during the measured part.
//!
//! Each member has a thread, so that a member without a response delays neither the load nor the other reads. A read
//! delays requests at its member. So the threads take turns, and of several generators only the first reads the metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use kontiki_stalls::Id;

use super::recordings::Recordings;
use super::target::Reached;
use super::worker::Plan;
use super::{Survey, whole_ns};
use crate::measure::{Coincidence, Evidence, Server};
use crate::report::number::time;
use crate::result::{INTERVALS_MAX, Reading, Role, RunResult};
use crate::wire::{Metrics, metrics};

const INTERVAL: Duration = Duration::from_secs(1);
/// Shortest time with means. The last reading may be shorter, and servers count CPU time in steps of 10 ms.
const MEAN_SECONDS_MIN: f64 = 0.2;
/// Highest latency that a sync could explain, as a multiple of the bucket that the sync has exceeded.
const SYNC_FACTOR: u64 = 4;
const SYNC_BUCKETS: &str = "etcd_disk_wal_fsync_duration_seconds_bucket";

/// Calls `load`, and adds the readings of that time to the members of its result and to its evidence.
pub(super) fn during(
    plan: &Plan,
    found: &Survey,
    result: &mut RunResult,
    load: impl FnOnce(&mut RunResult) -> Evidence,
) -> Evidence {
    let begin_ns = plan.now_ns() + whole_ns(plan.spec.warm_up);
    std::thread::scope(|scope| {
        let start = |(number, member)| {
            let (running, end) = mpsc::sync_channel(0);
            let (place, places) = plan.spec.place;
            let turn =
                INTERVAL * (number * places + place) as u32 / (found.up.len() * places) as u32;
            let is_kontiki = found.target.program == "kontiki";
            (
                running,
                scope.spawn(move || observe(member, plan, is_kontiki, begin_ns, turn, &end)),
            )
        };
        let (running, threads): (Vec<_>, Vec<_>) = found
            .up
            .iter()
            .filter(|_| plan.spec.reads_metrics)
            .enumerate()
            .map(start)
            .unzip();
        let mut evidence = load(result);
        let end_ns = plan.now_ns();
        drop(running);
        for member in &found.listed {
            evidence.timeline.set_name(Id(member.id), &member.name);
        }
        evidence
            .members
            .extend(found.up.iter().map(|member| Server {
                name: member.name.clone(),
                id: Id(member.id()),
                has_recording: false,
                is_local: member.is_local(),
            }));
        for ((member, server), thread) in result
            .members
            .iter_mut()
            .zip(&mut evidence.members)
            .zip(threads)
        {
            let observed = thread.join().expect("reading metrics does not panic");
            member.readings = observed.readings;
            (member.settings, member.defaults) = (observed.settings, observed.defaults);
            if observed.has_restarted {
                result
                    .notes
                    .push(format!("{} restarted during the run", member.name));
            }
            if observed.has_changed_role {
                member.role = Role::Changed;
            }
            evidence.coincidences.extend(observed.coincidences);
            for (recording, offset_us) in observed
                .recordings
                .all
                .into_iter()
                .filter(|_| !observed.is_balanced)
            {
                server.has_recording = true;
                evidence.timeline.add(recording, offset_us);
            }
            if server.has_recording
                && observed.recordings.read_ns < evidence.recorded_until_ns.unwrap_or(end_ns)
            {
                evidence.recorded_until_ns = Some(observed.recordings.read_ns);
            }
        }
        evidence
    })
}

#[derive(Default)]
struct Observed {
    readings: Vec<Reading>,
    settings: BTreeMap<String, String>,
    defaults: BTreeSet<String>,
    has_changed_role: bool,
    has_restarted: bool,
    /// Whether the endpoint has led to several members, so that the member of a request is unknown.
    is_balanced: bool,
    recordings: Recordings,
    coincidences: Vec<Coincidence>,
}

/// Reads the metrics each second from `begin_ns` on, and once more when the sender of `end` is dropped. The first
/// interval is longer by `turn`.
fn observe(
    member: &Reached,
    plan: &Plan,
    is_kontiki: bool,
    begin_ns: u64,
    mut turn: Duration,
    end: &Receiver<()>,
) -> Observed {
    let mut observed = Observed {
        recordings: Recordings::new(begin_ns),
        ..Observed::default()
    };
    let (mut previous, mut due_ns) = (None, begin_ns);
    loop {
        let waited = end.recv_timeout(Duration::from_nanos(due_ns.saturating_sub(plan.now_ns())));
        let has_ended = waited != Err(RecvTimeoutError::Timeout)
            || observed.readings.len() + 1 >= INTERVALS_MAX;
        due_ns = plan.now_ns() + whole_ns(INTERVAL + std::mem::take(&mut turn));
        let reads = plan.spec.place.0 == 0;
        match reads
            .then(|| plan.spec.access.metrics(&member.endpoint))
            .flatten()
        {
            // The causes of its own slowest requests need the recordings at each generator.
            None if !reads && is_kontiki => observed.recordings.update(plan, member, has_ended),
            // The next reading covers the time of a failed read.
            None => {}
            Some(page) if page.member_id().is_some_and(|id| id != member.id()) => {
                observed.is_balanced = true
            }
            Some(page) => {
                let leads = page.sum("etcd_server_is_leader");
                observed.has_changed_role |=
                    leads.is_some_and(|leads| (leads > 0.0) != member.leads());
                let current = (plan.now_ns().saturating_sub(begin_ns) as f64 / 1e9, page);
                match &previous {
                    Some(previous) => observed.compare(&member.name, begin_ns, previous, &current),
                    None => {
                        observed.settings = metrics::settings(&current.1);
                        observed.defaults = metrics::defaults(&current.1);
                    }
                }
                if let Some(("kontiki", _)) = metrics::program(&current.1) {
                    observed.recordings.update(plan, member, has_ended);
                }
                previous = Some(current);
            }
        }
        if has_ended {
            return observed;
        }
    }
}

impl Observed {
    /// Adds the changes between two pages of the member `name`, each with its seconds since `begin_ns`.
    fn compare(
        &mut self,
        name: &str,
        begin_ns: u64,
        before: &(f64, Metrics),
        after: &(f64, Metrics),
    ) {
        let [from_ns, until_ns] =
            [before.0, after.0].map(|seconds| begin_ns + (seconds * 1e9) as u64);
        let mut add = |text, latency_ns_max| {
            self.coincidences.push(Coincidence {
                between_ns: from_ns..until_ns,
                latency_ns_max,
                text,
            })
        };
        if self
            .readings
            .push_mut(reading(before, after))
            .leader_changes
            > Some(0)
        {
            add("a leader change".to_owned(), u64::MAX);
        }
        if !is_same_process(&before.1, &after.1) {
            self.has_restarted = true;
            add(format!("a restart of {name}"), u64::MAX);
        } else if let Some(seconds) = metrics::exceeded_since(&after.1, &before.1, SYNC_BUCKETS) {
            let sync_ns = (seconds * 1e9) as u64;
            add(
                format!("a sync of over {} at {name}", time(sync_ns)),
                sync_ns.saturating_mul(SYNC_FACTOR),
            );
        }
    }
}

fn is_same_process(before: &Metrics, after: &Metrics) -> bool {
    before.sum("process_start_time_seconds") == after.sum("process_start_time_seconds")
}

/// Compares two pages, each with its time in seconds.
fn reading((from, before): &(f64, Metrics), (until, after): &(f64, Metrics)) -> Reading {
    let is_comparable = is_same_process(before, after);
    let growth = |name| {
        Some(after.sum(name)? - before.sum(name)?).filter(|growth| is_comparable && *growth >= 0.0)
    };
    let is_long = until - from >= MEAN_SECONDS_MIN;
    let syncs = growth("etcd_disk_wal_fsync_duration_seconds_count")
        .filter(|count| is_long && *count > 0.0);
    let sync_seconds = growth("etcd_disk_wal_fsync_duration_seconds_sum");
    let cpu_seconds = growth("process_cpu_seconds_total").filter(|_| is_long);
    let [earlier, later] =
        [before, after].map(|it| it.series("kontiki_core_ordering_seconds_total"));
    let ordering_seconds = earlier.zip(later).map(|(from, until)| until.1 - from.1);
    Reading {
        at_seconds: from.midpoint(*until),
        cpu_share: cpu_seconds.map(|seconds| seconds / (until - from)),
        sync_mean_ns: sync_seconds
            .zip(syncs)
            .map(|(seconds, count)| seconds * 1e9 / count),
        leader_changes: growth("etcd_server_leader_changes_seen_total").map(|count| count as u64),
        ordering: ordering_seconds
            .reduce(f64::max)
            .zip(growth("etcd_debugging_mvcc_current_revision").map(|count| count as u64)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::result::MemberResult;

    /// Goal: only events between two pages of one process count.
    #[test]
    fn coincidences() {
        let page = |start: u32, changes: u32, counts: [u32; 4]| {
            let mut text = format!(
                "process_start_time_seconds {start}\netcd_server_leader_changes_seen_total {changes}\n"
            );
            for (bound, count) in ["0.001", "0.064", "0.128", "+Inf"].into_iter().zip(counts) {
                text += &format!(
                    "etcd_disk_wal_fsync_duration_seconds_bucket{{le=\"{bound}\"}} {count}\n"
                );
            }
            (0.0, Metrics(text))
        };
        let check = |after, expected: &[&str]| {
            let mut observed = Observed::default();
            observed.compare("m2", 0, &page(1, 1, [0, 0, 0, 1]), &after);
            assert_eq!(
                Vec::from_iter(observed.coincidences.into_iter().map(|event| event.text)),
                expected
            );
        };
        check(page(1, 1, [5, 5, 5, 6]), &[]);
        check(
            page(1, 2, [5, 5, 6, 7]),
            &["a leader change", "a sync of over 64 ms at m2"],
        );
        check(page(2, 2, [5, 5, 6, 7]), &["a restart of m2"]);
    }

    /// Goal: the time of a write comes from all readings and the busiest core, and only from a member that reports it.
    #[test]
    fn ordering_time_of_a_write() {
        let page = |seconds: f64, revision: u32| {
            let text = format!(
                "kontiki_core_ordering_seconds_total{{core=\"0\"}} {seconds}\n\
                 kontiki_core_ordering_seconds_total{{core=\"1\"}} {seconds}\n\
                 etcd_debugging_mvcc_current_revision {revision}\n"
            );
            (0.0, Metrics(text))
        };
        let etcd = (
            0.0,
            Metrics("etcd_debugging_mvcc_current_revision 1\n".into()),
        );
        let time_ns = |pages: &[(f64, Metrics)]| {
            let readings = pages
                .array_windows()
                .map(|[before, after]| reading(before, after));
            let readings = readings.collect();
            MemberResult {
                readings,
                ..MemberResult::default()
            }
            .ordering_ns()
        };
        assert_eq!(
            time_ns(&[page(0.0, 1), page(0.5, 1), page(1.0, 100_001)]),
            10_000.0
        );
        assert!(time_ns(&[page(0.0, 1), page(0.5, 1)]).is_nan());
        assert!(time_ns(&[page(0.0, 1), etcd]).is_nan());
    }

    /// Goal: a reading has the growth of all series of a metric, and nothing after a restart.
    #[test]
    fn growth_of_metrics() {
        let page = |n: u32| {
            Metrics(format!(
                "process_cpu_seconds_total {n}\nprocess_cpu_seconds_total_other {n}\n\
                 etcd_disk_wal_fsync_duration_seconds_sum {n}\n\
                 etcd_disk_wal_fsync_duration_seconds_count{{shard=\"0\"}} {n}\n\
                 etcd_disk_wal_fsync_duration_seconds_count{{shard=\"1\"}} {n}\n\
                 etcd_server_leader_changes_seen_total {n}\n"
            ))
        };
        let figures = |before, after| {
            let read = reading(&(1.0, page(before)), &(5.0, page(after)));
            (read.cpu_share, read.sync_mean_ns, read.leader_changes)
        };
        assert_eq!(figures(2, 3), (Some(0.25), Some(5e8), Some(1)));
        assert_eq!(figures(3, 3), (Some(0.0), None, Some(0)));
        assert_eq!(figures(3, 1), (None, None, None));
        // The counters of a new process may have passed those of the old one.
        let restarted = Metrics(page(3).0 + "process_start_time_seconds 9\n");
        assert_eq!(reading(&(1.0, page(2)), &(5.0, restarted)).cpu_share, None);
    }
}
