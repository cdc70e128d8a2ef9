//! Events of the clients of one core that are counted, and logged at a limited rate.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kontiki_engine::base::Instant;
use kontiki_etcd::api::method::Method;
use kontiki_runtime::io::core_clock::Clock;
use kontiki_runtime::limits::EDGE_OVERLOAD_LOG_INTERVAL;

use super::counters::{EdgeCounters, Stages, count};
use crate::budget::Budget;
use crate::limits::EDGE_SLOW_LOG_INTERVAL;

/// Executions above which etcd's metrics call a write or a read slow.
const SLOW_WRITE: Duration = Duration::from_millis(100);
const SLOW_READ: Duration = Duration::from_millis(500);

pub struct Notes {
    budget: Rc<Budget>,
    clock: Rc<dyn Clock>,
    slow_request: Duration,
    pub(crate) counters: Arc<EdgeCounters>,
    slow: RareLog,
    failed_logins: RareLog,
    rejections: RareLog,
    closures: RareLog,
    overloads: RareLog,
    stream_limits: RareLog,
    source_failures: RareLog,
}

impl Notes {
    pub(crate) fn new(budget: &Rc<Budget>, clock: &Rc<dyn Clock>, slow_request: Duration) -> Notes {
        Notes {
            budget: Rc::clone(budget),
            clock: Rc::clone(clock),
            slow_request,
            counters: Arc::default(),
            rejections: RareLog::new(EDGE_SLOW_LOG_INTERVAL),
            closures: RareLog::new(EDGE_SLOW_LOG_INTERVAL),
            failed_logins: RareLog::new(EDGE_SLOW_LOG_INTERVAL),
            slow: RareLog::new(EDGE_SLOW_LOG_INTERVAL),
            overloads: RareLog::new(EDGE_OVERLOAD_LOG_INTERVAL),
            stream_limits: RareLog::new(EDGE_OVERLOAD_LOG_INTERVAL),
            source_failures: RareLog::new(EDGE_SLOW_LOG_INTERVAL),
        }
    }

    /// Counts a call that was refused for want of room, and logs the reason now and then.
    #[cold]
    pub(crate) fn overload(&self, reason: &'static str) {
        self.overload_of(None, None, reason);
    }

    /// Does the same, and names the client by its address and its user.
    #[cold]
    pub(crate) fn overload_of(
        &self,
        address: Option<SocketAddr>,
        user: Option<&str>,
        reason: &'static str,
    ) {
        count(&self.counters.overloaded);
        if let Some(unlogged) = self.overloads.may_log(self.clock.now()) {
            self.counters
                .last_rejected
                .store(address.map(|address| (address.ip(), reason)));
            tracing::warn!(
                reason,
                remote_addr = address.map(tracing::field::display),
                user,
                unlogged,
                held_bytes = self.budget.total_bytes(),
                held_bytes_max = self.budget.client_bytes(),
                "rejected a client request: too many requests. Find the client that reads slowly or sends too much, \
                 or raise --memory-budget-bytes"
            );
        }
    }

    /// Counts a connection that ended before its first request, and logs the reason at a limited rate.
    pub fn rejected(&self, address: Option<SocketAddr>, error: &str) {
        count(&self.counters.refused);
        if let Some(unlogged) = self.rejections.may_log(self.clock.now()) {
            let remote_addr = address.map(tracing::field::display);
            tracing::warn!(
                remote_addr,
                error,
                unlogged,
                "rejected connection on client endpoint"
            );
        }
    }

    /// Counts a connection that the server has closed because of its client, and logs the reason at a limited rate.
    #[cold]
    pub(crate) fn closed(&self, address: Option<SocketAddr>, reason: &str) {
        count(&self.counters.expelled);
        if let Some(unlogged) = self.closures.may_log(self.clock.now()) {
            let remote_addr = address.map(tracing::field::display);
            tracing::warn!(remote_addr, reason, unlogged, "closed a client connection");
        }
    }

    /// Logs that a connection has reached its limit of streams, at a limited rate. Its client gets no error.
    #[cold]
    pub(crate) fn stream_limit(&self, address: Option<SocketAddr>, streams_max: usize) {
        if let Some(unlogged) = self.stream_limits.may_log(self.clock.now()) {
            let remote_addr = address.map(tracing::field::display);
            tracing::warn!(
                remote_addr,
                streams_max,
                unlogged,
                "a client connection has reached --max-concurrent-streams: its further calls wait until a stream \
                 ends; put several watches on one stream, or use more connections"
            );
        }
    }

    /// Logs that a connection to the source of a migration has failed, at a limited rate.
    pub(crate) fn source_failure(&self, url: &str, error: &std::io::Error) {
        if let Some(unlogged) = self.source_failures.may_log(self.clock.now()) {
            tracing::warn!(
                url,
                %error,
                unlogged,
                "a connection to the migration's source failed; check the source, --migrate-from and its certificates"
            );
        }
    }

    /// Logs a login with a wrong user or password, at a limited rate.
    pub(crate) fn failed_login(&self, user: &str) {
        count(&self.counters.failed_logins);
        if let Some(unlogged) = self.failed_logins.may_log(self.clock.now()) {
            tracing::warn!(
                user = format!("{user:.64}"),
                unlogged,
                "invalid authentication was requested"
            );
        }
    }

    /// Counts the times of a unary call. Logs slow calls at a limited rate, and all at the level debug.
    pub(crate) fn stages(
        &self,
        method: Method,
        is_ok: bool,
        stages: Stages,
        remote: Option<SocketAddr>,
    ) {
        let Stages {
            receiving,
            queued,
            executing,
        } = stages;
        let counters = &self.counters;
        for (durations, took) in counters.stages.iter().zip(stages.all()) {
            durations.observe(took);
        }
        counters.of(method).executions[usize::from(is_ok)].observe(executing);
        if method.may_write() && executing > SLOW_WRITE {
            count(&counters.slow_writes);
        } else if method == Method::Range && executing > SLOW_READ {
            count(&counters.slow_reads);
        }
        let (method, remote) = (method.path(), remote.map(tracing::field::display));
        let (took, expected_duration) = (queued + executing, self.slow_request);
        if took > expected_duration {
            count(&counters.slow);
            if let Some(unlogged) = self.slow.may_log(self.clock.now()) {
                return tracing::warn!(
                    method,
                    remote,
                    is_ok,
                    ?took,
                    ?receiving,
                    ?queued,
                    ?executing,
                    ?expected_duration,
                    unlogged,
                    "request stats: unary request took too long"
                );
            }
        }
        tracing::debug!(
            method,
            remote,
            is_ok,
            ?took,
            ?receiving,
            ?queued,
            ?executing,
            "request stats"
        );
    }
}

/// Log lines about one kind of event, at a limited rate.
pub(super) struct RareLog {
    interval: Duration,
    /// Time of the last line.
    last: Cell<Option<Instant>>,
    /// Events since then, which have no line.
    unlogged: Cell<u64>,
}

impl RareLog {
    pub(super) fn new(interval: Duration) -> RareLog {
        RareLog {
            interval,
            last: Cell::new(None),
            unlogged: Cell::new(0),
        }
    }

    /// Returns the number of events without a line if this one gets a line.
    pub(super) fn may_log(&self, now: Instant) -> Option<u64> {
        if self
            .last
            .get()
            .is_some_and(|last| now.since(last) < self.interval)
        {
            self.unlogged.set(self.unlogged.get() + 1);
            return None;
        }
        self.last.set(Some(now));
        Some(self.unlogged.take())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: one line in an interval, with the number of events that had none.
    #[test]
    fn rare_lines() {
        let interval = Duration::from_secs(60);
        let log = RareLog::new(interval);
        let start = Instant(7);
        assert_eq!(log.may_log(start), Some(0));
        assert_eq!(log.may_log(start), None);
        assert_eq!(
            log.may_log(start + (interval - Duration::from_nanos(1))),
            None
        );
        assert_eq!(log.may_log(start + interval), Some(2));
        assert_eq!(log.may_log(start + 2 * interval), Some(0));
    }
}
