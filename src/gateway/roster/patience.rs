//! The *patience* of a member: the silence after which its connections may be reset. It follows the measured delays.

use std::time::Duration;

use kontiki_engine::base::Instant;

/// A gap between two responses counts for one to two of these periods.
const PERIOD: Duration = Duration::from_secs(30);
/// Ratio of the patience to the longest recent gap.
const MARGIN: u32 = 3;
/// Added to the patience where a reset would cost more than a pause of a few seconds.
const GRACE: Duration = Duration::from_secs(3);

/// Times that follow from `--min-patience`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    pub(crate) patience_min: Duration,
}

impl Timing {
    pub(crate) fn patience_max(self) -> Duration {
        self.patience_min * 5
    }

    /// Returns the pause between a response and the next probe.
    pub(crate) fn probe_interval(self) -> Duration {
        self.patience_min / 4
    }

    /// Returns the time after its last bytes at which a client no longer counts as busy.
    pub(super) fn request_gap(self) -> Duration {
        self.patience_min / 2
    }

    /// Returns the time between two ticks that counts as a pause of the gateway.
    pub(super) fn stall(self) -> Duration {
        self.patience_min / 2
    }
}

pub(crate) struct Patience {
    timing: Timing,
    /// Longest gap between two responses, in this period and in the period before.
    gaps: [Duration; 2],
    period_end: Instant,
    /// End of the last gap that exceeded the patience.
    exceeded: Option<Instant>,
}

impl Patience {
    pub(super) fn new(timing: Timing) -> Patience {
        Patience {
            timing,
            gaps: [Duration::ZERO; 2],
            period_end: Instant::default(),
            exceeded: None,
        }
    }

    pub(crate) fn span(&self) -> Duration {
        let gap = self.gaps[0].max(self.gaps[1]);
        (gap * MARGIN).clamp(self.timing.patience_min, self.timing.patience_max())
    }

    pub(super) fn long_span(&self) -> Duration {
        self.span() + GRACE
    }

    /// Takes the times of two successive responses.
    pub(super) fn measure(&mut self, last: Instant, now: Instant) {
        let (gap, longest) = (now.since(last), self.timing.patience_max());
        if gap > self.span() {
            // A single outage must not slow the next failover down. Long gaps in a row are a slow link.
            let before = self.exceeded.replace(now);
            if gap > longest || before.is_none_or(|before| last.since(before) > longest) {
                return;
            }
        }
        if now >= self.period_end {
            (self.gaps, self.period_end) = ([Duration::ZERO, self.gaps[0]], now + PERIOD);
        }
        self.gaps[0] = self.gaps[0].max(gap);
    }
}
