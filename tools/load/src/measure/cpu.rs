//! CPU time of processes, and binding to CPUs.

use std::io;
use std::time::Duration;

use procfs::process::{Process, Stat};
use procfs::{CurrentSI as _, KernelStats};

use crate::result::CpuCost;

impl CpuCost {
    /// Returns the CPU time of a process since its start, with exited threads.
    ///
    /// The kernel's io_uring workers (`iou-wrk-*`) are threads of the process that uses the ring, so their time is
    /// included.
    pub fn of_process(pid: u32) -> io::Result<CpuCost> {
        let stat = Process::new(pid.cast_signed()).and_then(|it| it.stat());
        Ok(CpuCost::of(&[stat.map_err(io::Error::other)?]))
    }

    /// Returns the CPU time of a process's threads with a wanted name; `None` if it has no such thread.
    pub fn of_threads(pid: u32, is_wanted: impl Fn(&str) -> bool) -> Option<CpuCost> {
        let tasks = Process::new(pid.cast_signed()).ok()?.tasks().ok()?;
        // A thread may exit between the listing and the reading.
        let stats = tasks.flatten().flat_map(|task| task.stat());
        let wanted = Vec::from_iter(stats.filter(|stat| is_wanted(&stat.comm)));
        (!wanted.is_empty()).then(|| CpuCost::of(&wanted))
    }

    fn of(stats: &[Stat]) -> CpuCost {
        CpuCost {
            user: ticks_to_time(stats.iter().map(|stat| stat.utime).sum()),
            system: ticks_to_time(stats.iter().map(|stat| stat.stime).sum()),
        }
    }
}

/// Times of all CPUs together since the start of the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MachineTime {
    /// Time of processes and the kernel.
    pub busy: Duration,
    /// Time in which a virtual CPU had work, and the hypervisor did not run it.
    pub stolen: Duration,
}

impl MachineTime {
    /// Reads the times from the kernel.
    pub fn read() -> io::Result<MachineTime> {
        let ticks = KernelStats::current().map_err(io::Error::other)?.total;
        let interrupts = ticks.irq.unwrap_or(0) + ticks.softirq.unwrap_or(0);
        Ok(MachineTime {
            busy: ticks_to_time(ticks.user + ticks.nice + ticks.system + interrupts),
            stolen: ticks_to_time(ticks.steal.unwrap_or(0)),
        })
    }
}

/// Binds the calling thread, and the threads it starts later, to one CPU.
pub fn bind_to_cpu(cpu: usize) -> io::Result<()> {
    let mut set = rustix::thread::CpuSet::new();
    set.set(cpu);
    Ok(rustix::thread::sched_setaffinity(None, &set)?)
}

fn ticks_to_time(ticks: u64) -> Duration {
    let per_second = rustix::param::clock_ticks_per_second();
    Duration::from_nanos(ticks.saturating_mul(1_000_000_000 / per_second))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a thread is found by its whole name, also with blanks and parentheses.
    #[test]
    fn finds_a_thread_by_name() {
        let find = |name| CpuCost::of_threads(std::process::id(), |own| own == name).is_some();
        let thread = std::thread::Builder::new().name("a) b (c)".into());
        let found = thread.spawn(move || ["a) b (c)", "c"].map(find));
        assert_eq!(found.expect("a thread").join().ok(), Some([true, false]));
    }

    /// Goal: time a thread spent before it exited is still counted.
    #[test]
    fn exited_threads_count() {
        let before = CpuCost::of_process(std::process::id()).expect("this process");
        let work = std::thread::spawn(|| {
            let used = || rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
            while used().tv_nsec < 100_000_000 {
                std::hint::spin_loop();
            }
        });
        work.join().expect("no panic");
        let after = CpuCost::of_process(std::process::id()).expect("this process");
        assert!(after.total() - before.total() >= Duration::from_millis(50));
    }
}
