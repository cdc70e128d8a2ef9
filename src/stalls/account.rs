//! The kernel's account of a thread. It tells a pause from a wait for a CPU, and both from long work.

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
