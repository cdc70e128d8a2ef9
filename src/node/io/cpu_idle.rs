//! Idle time of the machine's CPUs, which tells whether other processes use the CPU of a core.

use std::time::Duration;

/// Returns the time since the machine's start for which each of `cpus` was idle. `None` if the kernel does not tell.
#[must_use]
pub fn idle_times(cpus: &[usize]) -> Option<Vec<Duration>> {
    parse(&std::fs::read_to_string("/proc/stat").ok()?, cpus)
}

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

    /// Goal: idle and iowait count, each CPU has its own line, and a missing one is no time of zero.
    #[test]
    fn lines() {
        let stat = "cpu  9 9 9 9 9\ncpu1 7 7 7 100 200 7\ncpu10 7 7 7 500 0 7\nintr 5\n";
        let seconds = [5, 3].map(Duration::from_secs);
        assert_eq!(parse(stat, &[10, 1]), Some(seconds.into()));
        assert_eq!(parse(stat, &[0]), None);
    }
}
