//! Counters of one core's clients. That core writes them, and the core that serves `/metrics` reads them.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crossbeam::atomic::AtomicCell;
use kontiki_etcd::api::method::Method;
use kontiki_etcd::api::status::Code;

use super::latencies::Latencies;
use super::sampled::SampledCalls;

/// Number with a single writer, and so without locked instructions.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }

    pub(crate) fn add(&self, more: usize) {
        self.set(self.get() + more as u64);
    }
}

/// Histogram of durations with a single writer.
#[derive(Debug, Default)]
pub(crate) struct Durations {
    /// Each bucket ends at twice the duration of the one before. The last one has no end.
    pub(crate) buckets: [Counter; Durations::BOUNDS + 1],
    pub(crate) sum_micros: Counter,
}

impl Durations {
    pub(crate) const FIRST_BOUND_MICROS: u64 = 100;
    pub(crate) const BOUNDS: usize = 20;

    pub(crate) fn observe(&self, took: Duration) {
        let micros = took.as_micros() as u64;
        // A bound belongs to the bucket below it.
        let bounds_exceeded = micros.saturating_sub(1) / Self::FIRST_BOUND_MICROS;
        let bucket = u64::BITS - bounds_exceeded.leading_zeros();
        count(&self.buckets[Self::BOUNDS.min(bucket as usize)]);
        self.sum_micros.add(micros as usize);
    }
}

/// Times of a unary call, until its response is back from the shard.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stages {
    /// From its head to the end of its message.
    pub(crate) receiving: Duration,
    /// In the mail to the shard, and behind other writes or without a leader.
    pub(crate) queued: Duration,
    /// For a write: evaluation, replication and sync. For a read: confirmation of the leader, and reading.
    pub(crate) executing: Duration,
}

impl Stages {
    pub(crate) const NAMES: [&str; 3] = ["receiving", "queued", "executing"];

    pub(crate) fn all(&self) -> [Duration; 3] {
        [self.receiving, self.queued, self.executing]
    }
}

/// Counters of the calls of one method.
#[derive(Debug, Default)]
pub(crate) struct CallCounters {
    pub(crate) started: Counter,
    pub(crate) messages_received: Counter,
    pub(crate) messages_sent: Counter,
    /// Whole calls that have failed, and those that have succeeded.
    pub(crate) durations: [Durations; 2],
    /// Times in [`Stages::executing`], of failed calls and of successful calls.
    pub(crate) executions: [Durations; 2],
    /// Ended calls, by the number of their code.
    pub(crate) handled: [Counter; Code::Unauthenticated as usize + 1],
}

/// On the heap, because each copy on the stack of a core would stay resident.
#[derive(Debug)]
struct ByMethod(Box<[CallCounters]>);

impl Default for ByMethod {
    fn default() -> ByMethod {
        ByMethod(
            Method::ALL
                .iter()
                .map(|_| CallCounters::default())
                .collect(),
        )
    }
}

/// Counters of connections since the start, for metrics.
#[derive(Debug, Default)]
pub struct EdgeCounters {
    /// Connections taken.
    pub accepted: Counter,
    /// Connections closed at once because the core had too many, or for their handshake.
    pub refused: Counter,
    /// Connections closed for breaking a limit or the protocol, or for not reading.
    pub expelled: Counter,
    /// Calls begun.
    pub calls: Counter,
    /// Calls refused because a budget or a queue was full.
    pub overloaded: Counter,
    /// Client and reason of the last such call that was logged.
    pub(crate) last_rejected: AtomicCell<Option<(IpAddr, &'static str)>>,
    /// Unary calls answered later than `--warning-unary-request-duration`.
    pub slow: Counter,
    /// Bytes on connections with HTTP/2.
    pub(crate) received_bytes: Counter,
    pub(crate) sent_bytes: Counter,
    pub(crate) watch_events: Counter,
    pub(crate) stages: [Durations; Stages::NAMES.len()],
    /// Unary calls and streams, by the minor version of their client; zero if it is unknown.
    pub(crate) by_client: [[Counter; 10]; 2],
    /// Writes and reads whose execution was slow by etcd's limits.
    pub(crate) slow_writes: Counter,
    pub(crate) slow_reads: Counter,
    pub(crate) failed_logins: Counter,
    /// Logins that needed bcrypt.
    pub password_checks: Counter,
    /// Responses of `/health`.
    pub(crate) healthy: Counter,
    pub(crate) unhealthy: Counter,
    /// Present numbers, from here on.
    pub(crate) connections: Counter,
    pub(crate) watch_streams: Counter,
    pub(crate) watches: Counter,
    pub(crate) slow_watches: Counter,
    pub(crate) unread_watch_responses: Counter,
    pub(crate) latencies: Latencies,
    pub(crate) sampled: SampledCalls,
    by_method: ByMethod,
}

/// A reading of [`EdgeCounters`], field by field.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EdgeReading {
    /// [`EdgeCounters::accepted`].
    pub accepted: u64,
    /// [`EdgeCounters::refused`].
    pub refused: u64,
    /// [`EdgeCounters::expelled`].
    pub expelled: u64,
    /// [`EdgeCounters::calls`].
    pub calls: u64,
    /// [`EdgeCounters::overloaded`].
    pub overloaded: u64,
    /// [`EdgeCounters::slow`].
    pub slow: u64,
}

impl EdgeCounters {
    pub(crate) fn of(&self, method: Method) -> &CallCounters {
        &self.by_method.0[method as usize]
    }

    /// The counters now, as a value that may leave the core.
    #[must_use]
    pub fn read(&self) -> EdgeReading {
        EdgeReading {
            accepted: self.accepted.get(),
            refused: self.refused.get(),
            expelled: self.expelled.get(),
            calls: self.calls.get(),
            overloaded: self.overloaded.get(),
            slow: self.slow.get(),
        }
    }
}

/// Adds one to a counter.
pub(crate) fn count(counter: &Counter) {
    counter.add(1);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a duration counts in the first bucket whose bound it does not exceed.
    #[test]
    fn bucket_bounds() {
        let last = Durations::BOUNDS;
        for (micros, bucket) in [
            (0, 0),
            (100, 0),
            (101, 1),
            (200, 1),
            (201, 2),
            (401, 3),
            (1 << 40, last),
        ] {
            let durations = Durations::default();
            durations.observe(Duration::from_micros(micros));
            assert_eq!(durations.buckets[bucket].get(), 1, "{micros}");
        }
    }
}
