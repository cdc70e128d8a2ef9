//! Times at which a thread of the generator neither sent nor received, although it should have.
//!
//! A turn that lasts longer than its planned wait is a stall. The kernel's account of the thread then tells a pause from
//! a wait for a CPU, and both from long work. Needs no privilege, and no thread of its own.

use std::cmp::Reverse;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use kontiki_stalls::{Account, Cause, read_cpu_wait};

use crate::result::Host;

/// Shortest stall. Also the longest wait with requests in flight, because a pause within a wait goes unnoticed.
pub(crate) const STALL_NS_MIN: u64 = 2_000_000;
/// Limit of kept stalls. At the limit, the shorter half is dropped.
const STALLS_MAX: usize = 65_536;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stall {
    /// [`Cause::Pause`], [`Cause::Cpu`] or [`Cause::Busy`].
    pub(crate) cause: Cause,
    pub(crate) span_ns: Range<u64>,
}

/// Source of the calling thread's [`Account`]. If the kernel has no such file, waits for a CPU count as pauses.
pub(crate) struct Schedstat(Option<File>);

impl Schedstat {
    pub(crate) fn open() -> Schedstat {
        Schedstat(File::open("/proc/thread-self/schedstat").ok())
    }

    pub(crate) fn read(&self) -> Account {
        Account {
            ran_ns: kontiki_host::clock::thread_cpu_time().as_nanos() as u64,
            waited_ns: read_cpu_wait(|bytes| self.0.as_ref()?.read_at(bytes, 0).ok()).unwrap_or(0),
        }
    }
}

/// Stalls of one thread.
#[derive(Debug, Default)]
pub(crate) struct Stalls {
    /// Totals, with the dropped stalls.
    pub(crate) host: Host,
    /// In no order.
    pub(crate) kept: Vec<Stall>,
    /// Planned end of the last wait.
    deadline_ns: Option<u64>,
    account: Account,
    account_at_ns: u64,
}

impl Stalls {
    /// Ends a turn, before the next `wait_ns`. Stalls count from `from_ns` on.
    pub(crate) fn end_turn(
        &mut self,
        from_ns: u64,
        wait_ns: Range<u64>,
        read: impl FnOnce() -> Account,
    ) {
        let now_ns = wait_ns.start;
        let deadline_ns = self.deadline_ns.replace(wait_ns.end).unwrap_or(now_ns);
        // A recent account mixes little else with the next stall.
        if now_ns - self.account_at_ns < STALL_NS_MIN {
            return;
        }
        let Account { ran_ns, waited_ns } = self.account.advance(read());
        self.account_at_ns = now_ns;
        let span_ns = deadline_ns.max(from_ns)..now_ns;
        if now_ns < span_ns.start + STALL_NS_MIN {
            return;
        }
        // Unlike in a member, a turn includes both the wait and the work, so one rule covers all three causes.
        let (cause, total) = if ran_ns + waited_ns < (now_ns - deadline_ns) / 2 {
            (Cause::Pause, &mut self.host.pauses)
        } else if waited_ns > ran_ns {
            (Cause::Cpu, &mut self.host.cpu_waits)
        } else {
            (Cause::Busy, &mut self.host.long_turns)
        };
        total.record_ns(now_ns - span_ns.start);
        if self.kept.len() == STALLS_MAX {
            self.kept
                .select_nth_unstable_by_key(STALLS_MAX / 2, |stall| {
                    Reverse(stall.span_ns.end - stall.span_ns.start)
                });
            self.kept.truncate(STALLS_MAX / 2);
        }
        self.kept.push(Stall { cause, span_ns });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    /// Runs turns with a planned wait of 2 ms. Each has its length, run time and wait for a CPU in milliseconds.
    fn after(from_ms: u64, turns: &[[u64; 3]]) -> Stalls {
        let (mut stalls, mut account, mut now_ns) = (Stalls::default(), Account::default(), 0);
        for [length, ran, waited] in [&[0; 3]].into_iter().chain(turns) {
            now_ns += length * MS;
            account.ran_ns += ran * MS;
            account.waited_ns += waited * MS;
            stalls.end_turn(from_ms * MS, now_ns..now_ns + 2 * MS, || account);
        }
        stalls
    }

    /// Goal: the three causes are told apart. Neither the warm-up, a planned wait, nor earlier short waits count.
    #[test]
    fn causes() {
        let turns = [
            &[[30, 0, 0]][..],
            &[[1, 0, 1]; 20],
            &[[10, 0, 1], [2, 0, 0], [10, 1, 7], [10, 9, 1]],
        ]
        .concat();
        let found = after(40, &turns).kept.into_iter().map(|stall| {
            (
                stall.cause,
                stall.span_ns.start / MS..stall.span_ns.end / MS,
            )
        });
        assert_eq!(
            Vec::from_iter(found),
            [
                (Cause::Pause, 52..60),
                (Cause::Cpu, 64..72),
                (Cause::Busy, 74..82)
            ]
        );
    }

    /// Goal: a long run keeps its totals and its longest stall.
    #[test]
    fn bounded() {
        let mut turns = vec![[5, 0, 0]; 2 * STALLS_MAX];
        turns[0][0] = 500;
        let stalls = after(0, &turns);
        assert_eq!(stalls.host.pauses.count, turns.len() as u64);
        assert!(stalls.kept.len() <= STALLS_MAX);
        assert!(
            stalls
                .kept
                .iter()
                .any(|stall| stall.span_ns.end == 500 * MS)
        );
    }
}
