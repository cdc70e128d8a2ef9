//! Metrics of the process, as the kernel counts them.

use std::time::Duration;

use kontiki_runtime::io::stats::CoreStats;
use rustix::process::{Resource, getrlimit};

use super::{COUNTER, GAUGE, Sheet};

/// Unit of the times in `/proc`, on every architecture.
const TICKS_PER_SECOND: f64 = 100.0;

impl Sheet {
    pub(super) fn add_core_time(&mut self, core: usize, stats: &CoreStats) {
        self.add(
            COUNTER,
            "kontiki_core_ordering_seconds_total",
            "CPU time of a core's shards and their peer connections, estimated from a sample.",
            &[("core", &core.to_string())],
            stats.read().ordering.as_secs_f64(),
        );
        if let Some(thread) = stats.thread()
            && let Some(seconds) =
                cpu_seconds(&format!("/proc/self/task/{}/stat", thread.as_raw_nonzero()))
        {
            self.add(
                COUNTER,
                "kontiki_core_busy_seconds_total",
                "User and system time of a core.",
                &[("core", &core.to_string())],
                seconds,
            );
        }
    }

    /// Leaves out the series that cannot be read.
    pub(super) fn add_process(&mut self, started: Duration) {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let bytes = |name| {
            let line = status.lines().find_map(|line| line.strip_prefix(name))?;
            Some(1_024.0 * line.split_whitespace().next()?.parse::<f64>().ok()?)
        };
        let open = open_descriptors().map(|count| count as f64);
        let limit = getrlimit(Resource::Nofile)
            .current
            .map(|limit| limit as f64);
        for (name, help, value) in [
            (
                "process_resident_memory_bytes",
                "Resident memory.",
                bytes("VmRSS:"),
            ),
            (
                "process_virtual_memory_bytes",
                "Address space.",
                bytes("VmSize:"),
            ),
            (
                "process_start_time_seconds",
                "Start, since the Unix epoch.",
                Some(started.as_secs_f64()),
            ),
            ("process_open_fds", "Open descriptors.", open),
            ("process_max_fds", "Limit of descriptors.", limit),
            ("os_fd_used", "Open descriptors.", open),
            ("os_fd_limit", "Limit of descriptors.", limit),
        ] {
            if let Some(value) = value {
                self.add(GAUGE, name, help, &[], value);
            }
        }
        if let Some(seconds) = cpu_seconds("/proc/self/stat") {
            self.add(
                COUNTER,
                "process_cpu_seconds_total",
                "User and system time.",
                &[],
                seconds,
            );
        }
    }
}

/// Since Linux 6.2, the size of the directory is their number. Listing it takes a microsecond for each connection.
fn open_descriptors() -> Option<u64> {
    const PATH: &str = "/proc/self/fd";
    match std::fs::metadata(PATH).ok()?.len() {
        0 => Some(std::fs::read_dir(PATH).ok()?.count() as u64),
        count => Some(count),
    }
}

fn cpu_seconds(path: &str) -> Option<f64> {
    let stat = std::fs::read_to_string(path).ok()?;
    // Fields 14 and 15. Field 2 is the name, in brackets and perhaps with blanks.
    let times = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
    times
        .map(|ticks| Some(ticks.parse::<f64>().ok()? / TICKS_PER_SECOND))
        .sum()
}
