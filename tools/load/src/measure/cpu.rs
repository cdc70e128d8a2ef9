//! CPU time of processes, and binding to CPUs.

use std::fs;
use std::io;
use std::time::Duration;

/// CPU time of a process since its start, with exited threads.
///
/// The kernel's io_uring workers (`iou-wrk-*`) are threads of the process that uses the ring, so their time is
/// included.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CpuTime {
    /// Time in user mode.
    pub user: Duration,
    /// Time in the kernel.
    pub system: Duration,
}

impl CpuTime {
    /// Returns the CPU time of a process.
    pub fn of_process(pid: u32) -> io::Result<CpuTime> {
        parse_stat(&fs::read_to_string(format!("/proc/{pid}/stat"))?)
    }

    /// Returns the CPU time of a process's running io_uring workers, which is part of [`CpuTime::of_process`].
    pub fn of_io_workers(pid: u32) -> io::Result<CpuTime> {
        Ok(CpuTime::of_threads(pid, "(iou-wrk-")?.unwrap_or_default())
    }

    /// Returns the CPU time of a process's thread with this name; `None` if it has no such thread.
    pub fn of_thread(pid: u32, name: &str) -> io::Result<Option<CpuTime>> {
        CpuTime::of_threads(pid, &format!("({name})"))
    }

    /// Adds the times of the threads whose `stat` file contains `pattern`.
    fn of_threads(pid: u32, pattern: &str) -> io::Result<Option<CpuTime>> {
        let mut sum: Option<CpuTime> = None;
        for task in fs::read_dir(format!("/proc/{pid}/task"))? {
            // A thread may exit between the listing and the reading.
            let Ok(stat) = fs::read_to_string(task?.path().join("stat")) else {
                continue;
            };
            if stat.contains(pattern) {
                let sum = sum.get_or_insert_default();
                let time = parse_stat(&stat)?;
                sum.user += time.user;
                sum.system += time.system;
            }
        }
        Ok(sum)
    }

    /// Returns user and system time together.
    pub fn total(self) -> Duration {
        self.user + self.system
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
        MachineTime::parse(&fs::read_to_string("/proc/stat")?)
    }

    fn parse(stat: &str) -> io::Result<MachineTime> {
        let fields = stat.lines().next().unwrap_or_default().split_whitespace();
        let ticks: Vec<u64> = fields.filter_map(|field| field.parse().ok()).collect();
        let [user, nice, system, _idle, _iowait, irq, softirq, steal, ..] = ticks[..] else {
            return Err(io::Error::other("/proc/stat has an unknown form"));
        };
        Ok(MachineTime {
            busy: ticks_to_time(user + nice + system + irq + softirq),
            stolen: ticks_to_time(steal),
        })
    }
}

/// Binds the calling thread, and the threads it starts later, to one CPU.
pub fn bind_to_cpu(cpu: usize) -> io::Result<()> {
    let mut set = rustix::thread::CpuSet::new();
    set.set(cpu);
    Ok(rustix::thread::sched_setaffinity(None, &set)?)
}

fn parse_stat(stat: &str) -> io::Result<CpuTime> {
    // The name may contain blanks and parentheses. The fields begin after the last parenthesis.
    let fields: Vec<&str> = stat
        .rsplit_once(')')
        .map(|(_, rest)| rest.split_whitespace().collect())
        .unwrap_or_default();
    // Fields 14 and 15 of proc(5); the first one after the name has number 3.
    let ticks = |number: usize| fields.get(number - 3).and_then(|field| field.parse().ok());
    let (Some(user), Some(system)) = (ticks(14), ticks(15)) else {
        return Err(io::Error::other(format!(
            "unknown form of a stat file: {stat}"
        )));
    };
    Ok(CpuTime {
        user: ticks_to_time(user),
        system: ticks_to_time(system),
    })
}

fn ticks_to_time(ticks: u64) -> Duration {
    let per_second = rustix::param::clock_ticks_per_second();
    Duration::from_nanos(ticks.saturating_mul(1_000_000_000 / per_second))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a name with blanks and parentheses does not shift the fields.
    #[test]
    fn stat_with_a_hostile_name() {
        let tail = "S 1 2 3 4 5 6 7 8 9 10 150 250 0 0 20 0 1";
        let time = parse_stat(&format!("42 (a) b (c)) {tail}")).expect("well formed");
        let tick = ticks_to_time(1);
        assert_eq!(time.user, tick * 150);
        assert_eq!(time.system, tick * 250);
    }

    /// Goal: time a thread spent before it exited is still counted.
    #[test]
    fn exited_threads_count() {
        let before = CpuTime::of_process(std::process::id()).expect("this process");
        let work = std::thread::spawn(|| {
            let used = || rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
            while used().tv_nsec < 100_000_000 {
                std::hint::spin_loop();
            }
        });
        work.join().expect("no panic");
        let after = CpuTime::of_process(std::process::id()).expect("this process");
        assert!(after.total() - before.total() >= Duration::from_millis(50));
    }
}
