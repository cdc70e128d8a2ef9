//! Reads of each member's `/metrics` during the measured part.
//!
//! Each member has a thread, so that a member without a response delays neither the load nor the other reads.

use std::collections::BTreeMap;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use super::target::Reached;
use super::{RunSpec, Survey};
use crate::result::{INTERVALS_MAX, MemberResult, Reading, RunResult};
use crate::wire::{Access, Metrics};

const INTERVAL: Duration = Duration::from_secs(1);
/// Shortest time with means. The last reading may be shorter, and servers count CPU time in steps of 10 ms.
const MEAN_SECONDS_MIN: f64 = 0.2;

/// Calls `load`, and adds the readings of that time to the members of its result.
pub(super) fn during(
    spec: &RunSpec,
    found: &Survey,
    result: &mut RunResult,
    load: impl FnOnce(&mut RunResult),
) {
    let begin = Instant::now() + spec.warm_up;
    std::thread::scope(|scope| {
        let start = |member| {
            let (running, end) = mpsc::sync_channel(0);
            (
                running,
                scope.spawn(move || observe(member, &spec.access, begin, &end)),
            )
        };
        let (running, threads): (Vec<_>, Vec<_>) = found
            .up
            .iter()
            .filter(|_| spec.reads_metrics)
            .map(start)
            .unzip();
        load(result);
        drop(running);
        for (member, thread) in result.members.iter_mut().zip(threads) {
            let observed = thread.join().expect("reading metrics does not panic");
            member.readings = observed.readings;
            member.settings = observed.settings;
            if observed.has_restarted {
                result
                    .notes
                    .push(format!("{} restarted during the run", member.name));
            }
            if observed.has_changed_role {
                MemberResult::CHANGED.clone_into(&mut member.role);
            }
        }
    });
}

#[derive(Default)]
struct Observed {
    readings: Vec<Reading>,
    settings: BTreeMap<String, String>,
    has_changed_role: bool,
    has_restarted: bool,
}

/// Reads the metrics each second from `begin` on, and once more when the sender of `end` is dropped.
fn observe(member: &Reached, access: &Access, begin: Instant, end: &Receiver<()>) -> Observed {
    let (mut observed, mut previous, mut due) = (Observed::default(), None, begin);
    loop {
        let waited = end.recv_timeout(due.saturating_duration_since(Instant::now()));
        due = Instant::now() + INTERVAL;
        // The next reading covers the time of a failed read.
        if let Ok(page) = Metrics::read(&member.endpoint, access)
            && !page.is_foreign_to(member.id())
        {
            match &previous {
                Some((_, before)) => observed.has_restarted |= !is_same_process(before, &page),
                None => observed.settings = page.settings(),
            }
            let leads = page.sum("etcd_server_is_leader");
            observed.has_changed_role |= leads.is_some_and(|leads| (leads > 0.0) != member.leads());
            let current = (begin.elapsed().as_secs_f64(), page);
            observed
                .readings
                .extend(previous.map(|previous| reading(&previous, &current)));
            previous = Some(current);
        }
        if waited != Err(RecvTimeoutError::Timeout) || observed.readings.len() >= INTERVALS_MAX {
            return observed;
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
    Reading {
        at_seconds: from.midpoint(*until),
        cpu_share: cpu_seconds.map(|seconds| seconds / (until - from)),
        sync_mean_ns: sync_seconds
            .zip(syncs)
            .map(|(seconds, count)| seconds * 1e9 / count),
        leader_changes: growth("etcd_server_leader_changes_seen_total").map(|count| count as u64),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
