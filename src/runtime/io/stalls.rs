//! The queue by which the cores report stalls to the member's recording. Takes no lock, and wakes no thread.

use std::sync::OnceLock;
use std::time::Duration;

use crossbeam::queue::ArrayQueue;
use kontiki_engine::base::Instant;
use kontiki_stalls::{Cause, Leadership, Span, Stall};

/// Shortest wait that is reported.
pub const STALL_MIN: Duration = Duration::from_millis(2);
/// Reports of all cores between two readings, which are a second apart.
const REPORTS_MAX: usize = 2_048;

static REPORTS: OnceLock<ArrayQueue<Report>> = OnceLock::new();

#[derive(Debug)]
pub enum Report {
    Stall(Stall),
    Leadership(Leadership),
}

/// Has the cores that start from now on report their stalls.
pub fn enable() {
    REPORTS.get_or_init(|| ArrayQueue::new(REPORTS_MAX));
}

pub(super) fn is_enabled() -> bool {
    REPORTS.get().is_some()
}

#[cold]
pub fn report(report: Report) {
    let Some(reports) = REPORTS.get() else { return };
    let room = match &report {
        // A longer stall may fill more of the queue: from about half at 2 ms, to seven eighths at 64 ms.
        Report::Stall(stall) => {
            let doublings = (stall.longest_us / 1_000).clamp(2, 64).ilog2() as usize;
            REPORTS_MAX * (8 + doublings) / 16
        }
        Report::Leadership(_) => REPORTS_MAX,
    };
    if reports.len() < room {
        let _full = reports.push(report);
    }
}

pub fn take() -> impl Iterator<Item = Report> {
    std::iter::from_fn(|| REPORTS.get()?.pop()).take(REPORTS_MAX)
}

pub fn between(cause: Cause, begin: Instant, end: Instant) -> Stall {
    let span = Span {
        begin_us: micros(begin),
        end_us: micros(end),
    };
    Stall::new(cause, span)
}

/// Returns a time as recordings have it.
#[must_use]
pub fn micros(at: Instant) -> i64 {
    (at.0 / 1_000).cast_signed()
}
