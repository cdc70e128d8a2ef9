//! The kernel's account of a thread. It tells a pause from a wait for a CPU, and both from long work.

use crate::cause::Cause;
use crate::recording::Stall;

/// Unit of `/proc/stat`.
const TICK_US: u64 = 10_000;

#[derive(Clone, Copy, Debug, Default)]
pub struct Account {
    /// Take it from the thread's CPU clock: the run time in `schedstat` lags by up to a tick.
    pub ran_ns: u64,
    /// Ready to run, without a CPU.
    pub waited_ns: u64,
}

impl Account {
    /// Replaces this reading, and returns the change.
    pub fn advance(&mut self, new: Account) -> Account {
        let old = std::mem::replace(self, new);
        Account {
            ran_ns: new.ran_ns.saturating_sub(old.ran_ns),
            waited_ns: new.waited_ns.saturating_sub(old.waited_ns),
        }
    }
}

/// Returns a thread's nanoseconds without a CPU, the second field of its file `schedstat`. `read` fills a buffer from the
/// start of that file. Such a read waits for no device.
#[must_use]
pub fn read_cpu_wait(read: impl FnOnce(&mut [u8]) -> Option<usize>) -> Option<u64> {
    let mut bytes = [0; 64];
    let length = read(&mut bytes)?;
    let mut fields = str::from_utf8(&bytes[..length]).ok()?.split(' ');
    fields.nth(1)?.parse().ok()
}

/// Time that a hypervisor has taken from the CPUs. Without `CONFIG_PARAVIRT_TIME_ACCOUNTING`, the kernel adds it to the run
/// time of a thread, so it looks like a long turn.
#[derive(Debug, Default)]
pub struct StolenTime {
    /// Counter of each CPU at the last reading.
    ticks: Vec<u64>,
    /// Largest growth of a counter at that reading, less the turns that it has explained.
    unused_us: u64,
}

impl StolenTime {
    /// Takes the text of `/proc/stat`, read after the stalls that [`StolenTime::correct`] gets next.
    pub fn advance(&mut self, stat: &str) {
        let cpus = stat
            .lines()
            .skip(1)
            .take_while(|line| line.starts_with("cpu"));
        let ticks =
            Vec::from_iter(cpus.filter_map(|line| line.split(' ').nth(8)?.parse::<u64>().ok()));
        let growths = ticks
            .iter()
            .zip(&self.ticks)
            .map(|(new, old)| new.saturating_sub(*old));
        self.unused_us = growths.max().unwrap_or(0).saturating_mul(TICK_US);
        self.ticks = ticks;
    }

    /// Changes the cause of a long turn, if stolen time may have been half of it.
    pub fn correct(&mut self, stall: &mut Stall) {
        if stall.cause == Cause::LongTurn
            && let Some(rest_us) = self.unused_us.checked_sub(u64::from(stall.longest_us) / 2)
        {
            (stall.cause, self.unused_us) = (Cause::Steal, rest_us);
        }
    }
}
