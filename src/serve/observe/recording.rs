//! The member's last ten minutes: a thread collects the reports of the cores once a second.
//!
//! Only background threads take the lock.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kontiki_engine::base::MemberId;
use kontiki_host::clock::{Clock, pause, wall};
use kontiki_runtime::io::background::spawn_background;
use kontiki_runtime::io::stalls::{self, Report};
use kontiki_stalls::{Id, Recording, Retained, Second, StolenTime, Timeline};

use super::metrics::Metrics;
use super::notes::RareLog;
use super::sampler::Sampler;

/// Length from which a call or a stall gets a line in the log.
const LOGGED_MS_MIN: f64 = 100.0;
/// Shortest time between two such lines.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

#[derive(Debug, Default)]
pub(super) struct Recent(Mutex<Kept>);

#[derive(Debug, Default)]
struct Kept {
    id: Id,
    name: String,
    retained: Retained,
    stolen: StolenTime,
}

impl Metrics {
    /// Starts the thread, which lives as long as the process. Call it before the cores start.
    pub fn start_recording(self: &Arc<Self>, id: MemberId, name: &str) -> io::Result<()> {
        let (metrics, clock) = (Arc::clone(self), Clock::new());
        stalls::enable();
        *self.collect() = Kept {
            id: Id(id.0),
            name: name.to_owned(),
            retained: Retained::new(stalls::micros(clock.now())),
            stolen: StolenTime::default(),
        };
        let thread = spawn_background("recording", move || {
            let mut sampler = Sampler::new(&metrics, clock.now());
            let log = RareLog::new(LOG_INTERVAL);
            loop {
                pause(Duration::from_secs(1));
                let mut kept = metrics.collect();
                let (second, syncs) = sampler.sample(&metrics, clock.now(), wall());
                let has_calls = second.calls > 0;
                kept.retained.end_second(second);
                if !syncs.counts.is_empty() {
                    kept.retained.add_syncs(syncs);
                }
                drop(kept);
                // Two seconds, because a core may report a pause after this thread has resumed from it.
                if has_calls
                    && let Some((cause, took_ms)) = longest_wait(metrics.recording(2))
                    && log.may_log(clock.now()).is_some()
                {
                    tracing::info!(
                        "waited {took_ms:.0} ms for {cause}; `kontiki explain` shows more"
                    );
                }
            }
        });
        thread.map(drop)
    }

    /// Returns the last `seconds`. Must not run on a core.
    pub(crate) fn recording(&self, seconds: usize) -> Recording {
        let kept = self.collect();
        Recording {
            id: kept.id,
            name: kept.name.clone(),
            cores: self.cores().count() as u32,
            ..kept
                .retained
                .recording(stalls::micros(Clock::new().now()), seconds)
        }
    }

    /// Must not run on a core.
    pub(super) fn last_second(&self) -> Option<Second> {
        self.kept().retained.last_second().cloned()
    }

    fn kept(&self) -> MutexGuard<'_, Kept> {
        self.recent.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn collect(&self) -> MutexGuard<'_, Kept> {
        let mut kept = self.kept();
        let reports = Vec::from_iter(stalls::take());
        kept.stolen
            .advance(&std::fs::read_to_string("/proc/stat").unwrap_or_default());
        for report in reports {
            match report {
                Report::Stall(mut stall) => {
                    kept.stolen.correct(&mut stall);
                    kept.retained.add_stall(stall);
                }
                Report::Leadership(change) => kept.retained.add_leadership(change),
            }
        }
        for (number, (core, stats)) in self.cores().enumerate() {
            for call in core.latencies.take_slowest() {
                kept.retained.add_call(call);
            }
            for call in core.sampled.take() {
                kept.retained.add_sampled(call);
            }
            let sleep_us = stats.take_sleep().as_micros().try_into();
            kept.retained
                .add_sleep(number, sleep_us.unwrap_or(u32::MAX));
        }
        kept
    }
}

/// Returns the cause and the milliseconds of a long stall, or else of a long call with a known cause.
fn longest_wait(recording: Recording) -> Option<(String, f64)> {
    let (id, now_us) = (recording.id, recording.now_us);
    let slowest = recording
        .calls
        .iter()
        .copied()
        .max_by_key(|call| call.span().length_us());
    let lengths_us = recording.stalls.iter().map(|stall| stall.longest_us.into());
    let longest_us = lengths_us
        .chain(slowest.map(|call| call.span().length_us()))
        .max()?;
    if (longest_us as f64) < LOGGED_MS_MIN * 1e3 {
        return None;
    }
    let mut timeline = Timeline::default();
    timeline.add(recording, 0);
    let stalls = timeline.incidents(now_us).into_iter();
    let call = slowest.and_then(|call| {
        let blame = timeline.blame_call(id, &call)?;
        Some((
            timeline.text(Some(blame)),
            call.span().length_us() as f64 / 1e3,
        ))
    });
    let mut waits = stalls
        .map(|stall| (stall.text, stall.longest_ms))
        .chain(call);
    waits.find(|(_, took_ms)| *took_ms >= LOGGED_MS_MIN)
}
