//! Idle time of the machine's CPUs, which tells whether other processes use the CPU of a core.
//!
//! The kernel may take milliseconds to tell, so a background thread measures. It sleeps until a core asks.

use std::fs::File;
use std::io::Read;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crossbeam::channel::{Sender, bounded};
use kontiki_engine::base::Instant;
use kontiki_host::clock::{Clock, pause};

use super::background::spawn_background;

/// Time of one measurement. The kernel counts in steps of 10 ms.
const SPAN: Duration = Duration::from_millis(100);
/// Time after its end for which a measurement is used.
const AGE_MAX: Duration = Duration::from_millis(300);

/// Idle time of some CPUs.
#[derive(Debug, Default)]
pub struct CpuIdle {
    measured: Arc<Measured>,
    requests: OnceLock<Sender<()>>,
}

#[derive(Debug, Default)]
struct Measured {
    cpus: Vec<usize>,
    percent: Vec<AtomicU64>,
    ended: AtomicU64,
    has_failed: AtomicBool,
}

impl CpuIdle {
    /// Measures nothing yet.
    #[must_use]
    pub fn new(cpus: &[usize]) -> CpuIdle {
        let measured = Arc::new(Measured {
            cpus: cpus.to_vec(),
            percent: cpus.iter().map(|_| AtomicU64::new(0)).collect(),
            ..Measured::default()
        });
        let requests = OnceLock::new();
        CpuIdle { measured, requests }
    }

    /// Returns whether the last measurement has failed.
    pub fn is_unknown(&self) -> bool {
        self.measured.has_failed.load(Ordering::Relaxed)
    }

    /// Returns the idle share of each CPU in percent, or nothing without a recent measurement. Asks for the next one.
    pub fn percent(&self, now: Instant) -> Vec<u64> {
        let requests = self.requests.get_or_init(|| {
            let (requests, requested) = bounded(1);
            let measured = Arc::clone(&self.measured);
            let measure = move || {
                for () in requested {
                    let has_failed = measured.renew().is_none();
                    measured.has_failed.store(has_failed, Ordering::Relaxed);
                }
            };
            let _no_measurement_without_it = spawn_background("cpu-idle", measure);
            requests
        });
        let _one_waits_already = requests.try_send(());
        let Measured { percent, ended, .. } = &*self.measured;
        let is_recent = now.since(Instant(ended.load(Ordering::Acquire))) < AGE_MAX;
        let percent = percent.iter().filter(|_| is_recent);
        percent.map(|idle| idle.load(Ordering::Relaxed)).collect()
    }
}

impl Measured {
    /// Returns `None` if the kernel does not tell.
    fn renew(&self) -> Option<()> {
        let read = || {
            // Without a capacity, the file would be read in many small steps.
            let mut stat = String::with_capacity(8 << 10);
            File::open("/proc/stat")
                .ok()?
                .read_to_string(&mut stat)
                .ok()?;
            Some((Clock::new().now(), parse(&stat, &self.cpus)?))
        };
        let (began, before) = read()?;
        pause(SPAN);
        let (ended, after) = read()?;
        let span = ended.since(began).max(SPAN);
        for ((percent, before), after) in self.percent.iter().zip(before).zip(after) {
            let idle = after.saturating_sub(before).as_nanos() * 100 / span.as_nanos();
            percent.store(idle as u64, Ordering::Relaxed);
        }
        self.ended.store(ended.0, Ordering::Release);
        Some(())
    }
}

/// Returns the time since the machine's start for which each of `cpus` was idle.
///
/// A CPU's line has its name, then the ticks of user, nice, system, idle and iowait.
fn parse(stat: &str, cpus: &[usize]) -> Option<Vec<Duration>> {
    let tick =
        Duration::from_secs(1) / u32::try_from(rustix::param::clock_ticks_per_second()).ok()?;
    let idle = |cpu: &usize| {
        let name = format!("cpu{cpu} ");
        let line = stat.lines().find_map(|line| line.strip_prefix(&name))?;
        let ticks = line
            .split(' ')
            .skip(3)
            .take(2)
            .map(|ticks| ticks.parse::<u64>().ok());
        Some(tick.mul_f64(ticks.sum::<Option<u64>>()? as f64))
    };
    cpus.iter().map(idle).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: there is no measurement before a core asks, one after it, and none that is old.
    #[test]
    fn measures_on_request() {
        let (idle, clock) = (CpuIdle::new(&[0]), Clock::new());
        assert!(idle.percent(clock.now()).is_empty());
        let mut attempts = 0..1_000;
        while idle.percent(clock.now()).is_empty() {
            attempts.next().expect("a measurement");
            pause(SPAN / 2);
        }
        assert!(idle.percent(clock.now() + 100 * AGE_MAX).is_empty());
    }

    /// Goal: idle and iowait count, each CPU has its own line, and a missing one is no time of zero.
    #[test]
    fn lines() {
        let stat = "cpu  9 9 9 9 9\ncpu1 7 7 7 100 200 7\ncpu10 7 7 7 500 0 7\nintr 5\n";
        let seconds = [5, 3].map(Duration::from_secs);
        assert_eq!(parse(stat, &[10, 1]), Some(seconds.into()));
        assert_eq!(parse(stat, &[0]), None);
    }
}
