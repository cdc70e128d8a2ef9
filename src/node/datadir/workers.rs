//! Priority of the threads that write the log.
//!
//! They share their core's CPU. When all cores are busy, a sync would wait tens of milliseconds behind requests. So these
//! threads get a better priority, if that is permitted. Those of a ring are the kernel's, which starts and ends them at
//! any time; the disk thread looks for new ones every second.

use rustix::io::Errno;
use rustix::process::{Pid, setpriority_process};
use rustix::thread::gettid;

/// Priority of the workers. The member itself keeps the priority that it was started with.
const NICE: i32 = -10;

/// Returns the id of the calling thread, for `Reported::raise_priority`.
#[must_use]
pub fn current_thread() -> i32 {
    gettid().as_raw_nonzero().get()
}

/// Workers that have the priority, and whether the first outcome was logged.
#[derive(Debug, Default)]
pub(super) struct Reported {
    raised: Vec<Pid>,
    said: bool,
    /// Bytes of all commits at the last look.
    logged_bytes: Option<u64>,
}

impl Reported {
    /// Raises the priority of new I/O workers of `core_thread`. Logs the first outcome.
    pub(super) fn raise_priority(&mut self, core_thread: i32) {
        // Only a commit starts a worker that matters, and a look reads a file for each thread.
        let logged_bytes = Some(super::pace::logged_bytes());
        if std::mem::replace(&mut self.logged_bytes, logged_bytes) == logged_bytes {
            return;
        }
        let workers = workers_of(core_thread);
        self.raised.retain(|raised| workers.contains(raised));
        for worker in workers {
            if self.raised.contains(&worker) {
                continue;
            }
            match setpriority_process(Some(worker), NICE) {
                // The worker has ended meanwhile.
                Err(Errno::SRCH) => continue,
                outcome if !self.said => {
                    self.said = true;
                    say(outcome);
                }
                Ok(()) | Err(_) => {}
            }
            self.raised.push(worker);
        }
    }
}

/// Raises the priority of the calling thread, which writes the log.
pub(super) fn raise_own_priority() {
    // None is the calling thread here, and not its whole process.
    say(setpriority_process(None, NICE));
}

fn say(outcome: Result<(), Errno>) {
    match outcome {
        Ok(()) => tracing::info!(
            nice = NICE,
            "raised the priority of the threads that write the log"
        ),
        Err(error) => tracing::warn!(
            %error,
            "cannot raise the priority of the threads that write the log: syncs may wait behind other work on \
             saturated CPUs (LimitNICE=-10 or CAP_SYS_NICE allows it)"
        ),
    }
}

/// Returns the I/O workers of a thread. The kernel names them after that thread.
fn workers_of(core_thread: i32) -> Vec<Pid> {
    let name = format!("iou-wrk-{core_thread}");
    let Ok(tasks) = std::fs::read_dir("/proc/self/task") else {
        return Vec::new();
    };
    tasks
        .flatten()
        .filter(|task| {
            std::fs::read_to_string(task.path().join("comm"))
                .is_ok_and(|comm| comm.trim_end() == name)
        })
        .filter_map(|task| Pid::from_raw(task.file_name().to_str()?.parse().ok()?))
        .collect()
}
