//! Watchdog of the cores: a thread that looks at their progress.
//!
//! A core counts its own freezes. They are logged here if they were long enough to matter, with cause and remedy, and
//! at most once in [`REPORT_INTERVAL`]. A core that stays frozen ends the process, because it holds leadership and
//! connections.
//!
//! Time is counted in looks and not by a clock. Otherwise a process that was stopped as a whole, by a debugger or a
//! paused machine, would look stuck.

use std::fmt;
use std::fs::File;
use std::io::Read as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, park_timeout};
use std::time::Duration;

use kontiki_host::clock::Clock;
use kontiki_stalls::read_cpu_wait;

use super::fatal::fatal;
use super::stats::CoreStats;

/// Pause between two looks.
const LOOK: Duration = Duration::from_secs(2);
/// Shortest freeze that is worth a report: half the usual election timeout.
const REPORTED_FREEZE_MIN: Duration = Duration::from_millis(500);
/// Shortest time between two reports about one core.
const REPORT_INTERVAL: Duration = Duration::from_mins(10);

const STUCK_LOOKS: u32 = looks(CORE_STUCK);
/// A core without progress for this long ends the process, because it holds leadership and connections.
const CORE_STUCK: Duration = Duration::from_secs(30);

const fn looks(span: Duration) -> u32 {
    (span.as_millis() / LOOK.as_millis()) as u32
}

/// Handle of the thread.
#[derive(Debug)]
pub(super) struct Watchdog {
    thread: JoinHandle<()>,
    stopped: Arc<AtomicBool>,
}

impl Watchdog {
    /// Starts the thread for the cores with these `stats`, by core.
    pub(super) fn start(stats: Vec<Arc<CoreStats>>) -> std::io::Result<Watchdog> {
        let stopped = Arc::new(AtomicBool::new(false));
        let is_stopped = Arc::clone(&stopped);
        let mut watched: Vec<Watched> = stats.into_iter().map(Watched::new).collect();
        let thread = std::thread::Builder::new()
            .name("watchdog".into())
            .spawn(move || {
                loop {
                    // A channel would spin and yield before each look.
                    park_timeout(LOOK);
                    if is_stopped.load(Ordering::Acquire) {
                        return;
                    }
                    for (core, watched) in watched.iter_mut().enumerate() {
                        watched.look(core);
                    }
                }
            })?;
        Ok(Watchdog { thread, stopped })
    }

    /// Ends the thread.
    pub(super) fn stop(self) {
        self.stopped.store(true, Ordering::Release);
        self.thread.thread().unpark();
        self.thread.join().expect("the watchdog does not panic");
    }
}

/// State of one core.
struct Watched {
    stats: Arc<CoreStats>,
    progress: Option<u64>,
    looks_without: u32,
    /// Time that the core had waited for its CPU at the last look before a freeze.
    cpu_wait: Option<Duration>,
    freezes: Freezes,
}

impl Watched {
    fn new(stats: Arc<CoreStats>) -> Watched {
        Watched {
            progress: stats.progress(Clock::new().now()),
            looks_without: 0,
            cpu_wait: cpu_wait(&stats),
            stats,
            freezes: Freezes::default(),
        }
    }

    fn look(&mut self, core: usize) {
        self.freezes.looks_since_report = self.freezes.looks_since_report.saturating_add(1);
        let progress = self.stats.progress(Clock::new().now());
        if progress.is_none() || progress != self.progress {
            (self.progress, self.looks_without) = (progress, 0);
            return self.report_freeze(core);
        }
        self.looks_without += 1;
        if self.looks_without >= STUCK_LOOKS {
            fatal(self.last_line(core));
        }
    }

    fn last_line(&self, core: usize) -> String {
        let cause = match self.stats.activity.work() {
            Some(work) => format!(
                "It was working on {work}. Unless the machine lacks memory or CPU time, this is a bug: report it \
                 with this line"
            ),
            None => "Look for a disk or a file system that does not respond".to_owned(),
        };
        format!(
            "core {core} has stalled for {CORE_STUCK:?}: exiting, so that another member can become leader. {cause}"
        )
    }

    fn report_freeze(&mut self, core: usize) {
        let before = std::mem::replace(&mut self.cpu_wait, cpu_wait(&self.stats));
        let waited = before.zip(self.cpu_wait);
        let waited = waited.map(|(before, now)| now.saturating_sub(before));
        if let Some(length) = self.stats.take_freeze()
            && let Some(report) = self.freezes.ended(length, waited)
        {
            tracing::warn!("core {core} {report}");
        }
    }
}

/// Returns the time that the thread of a core has been ready to run without a CPU, if the kernel tells.
fn cpu_wait(stats: &CoreStats) -> Option<Duration> {
    let thread = stats.thread()?;
    let path = format!("/proc/self/task/{}/schedstat", thread.as_raw_nonzero());
    read_cpu_wait(|bytes| File::open(path).ok()?.read(bytes).ok()).map(Duration::from_nanos)
}

/// Freezes of one core since the last report.
#[derive(Debug, Default)]
struct Freezes {
    count: u32,
    longest: Duration,
    /// Whether other work used the CPU during the longest freeze, if the kernel tells.
    by_other_work: Option<bool>,
    reported_before: bool,
    looks_since_report: u32,
}

impl Freezes {
    /// Notes a freeze, during which the core `waited` for its CPU. Returns a report if one is due.
    fn ended(&mut self, length: Duration, waited: Option<Duration>) -> Option<Report> {
        self.count += 1;
        if length > self.longest {
            self.longest = length;
            self.by_other_work = waited.map(|waited| waited >= length / 2);
        }
        let is_recent = self.reported_before && self.looks_since_report < looks(REPORT_INTERVAL);
        if self.longest < REPORTED_FREEZE_MIN || is_recent {
            return None;
        }
        let report = Report {
            count: self.count,
            longest: self.longest,
            by_other_work: self.by_other_work,
        };
        *self = Freezes {
            reported_before: true,
            ..Freezes::default()
        };
        Some(report)
    }
}

/// Log line for the operator, without the name of the core.
#[derive(Debug, PartialEq, Eq)]
struct Report {
    count: u32,
    longest: Duration,
    by_other_work: Option<bool>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report {
            count,
            longest,
            by_other_work,
        } = self;
        let longest = longest.as_millis();
        match count {
            1 => write!(f, "stalled for {longest} ms")?,
            _ => write!(f, "stalled {count} times, for up to {longest} ms")?,
        }
        f.write_str(", and requests waited. ")?;
        f.write_str(match by_other_work {
            Some(true) => {
                "Other processes used its CPU: give this member CPUs of its own, or raise the CPU limit of its container"
            }
            Some(false) => {
                "Its CPU was free: look for a slow disk, a paused virtual machine or a lack of memory"
            }
            None => {
                "Look for other processes on its CPU, a slow disk, a paused virtual machine or a lack of memory"
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use kontiki_engine::shard::activity::{Kind, Work};

    use super::*;

    /// Goal: the last line names the request in progress, and blames the disk only if there is none.
    #[test]
    fn last_line_names_the_request() {
        let watched = Watched::new(Arc::default());
        let (kind, size_bytes) = (Kind::Txn, 23_456);
        watched.stats.activity.begin(Work { kind, size_bytes });
        let line = watched.last_line(0);
        assert!(line.contains("a Txn request of 23456 bytes"), "{line}");
        assert!(!line.contains("disk"), "{line}");
        watched.stats.activity.end();
        assert!(watched.last_line(0).contains("disk"));
    }

    /// Goal: short freezes on a busy machine are not reported, and long ones at intervals, with their cause. A busy
    /// machine once gave 82 lines in 15 minutes.
    #[test]
    fn a_busy_machine_fills_the_log() {
        let mut freezes = Freezes::default();
        let short = Duration::from_millis(200);
        let long = Duration::from_millis(700);
        for _ in 0..82 {
            assert_eq!(freezes.ended(short, Some(short)), None);
        }
        let report = freezes.ended(long, Some(long)).expect("it is long");
        assert_eq!((report.count, report.longest), (83, long));
        assert!(report.to_string().contains("CPU limit of its container"));
        let waited = Some(Duration::ZERO);
        assert_eq!(freezes.ended(long, waited), None, "too soon");
        freezes.looks_since_report = looks(REPORT_INTERVAL);
        let report = freezes.ended(short, Some(short)).expect("it is time");
        assert!(report.to_string().contains("Its CPU was free"));
    }

    /// Goal: the kernel's account of the time without a CPU is found.
    #[test]
    fn waiting_for_a_cpu() {
        let stats = CoreStats::default();
        assert_eq!(cpu_wait(&stats), None, "no thread yet");
        stats.set_thread(rustix::thread::gettid());
        assert!(cpu_wait(&stats).is_some());
    }
}
