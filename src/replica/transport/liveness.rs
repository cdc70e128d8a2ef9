//! Decides whether a connection is alive, from the bytes that this member receives.
//!
//! The kernel cannot tell, because a proxy may acknowledge bytes and forward none. So both sides send a ping at each
//! check, and each side judges the direction in which it receives. Silence is counted in checks and not by
//! the clock: a pause of this member counts as one check, however long it is.

use std::cell::Cell;
use std::time::Duration;

use kontiki_engine::base::Instant;
use kontiki_host::clock::Clock;
use kontiki_runtime::io::executor::sleep;
use kontiki_runtime::io::retransmission::Backoff;

use super::TransportConfig;
use crate::limits::PEER_RECONNECT_MAX;

/// Checks without received bytes after which a connection is stalled, and a fresh one is opened beside it.
const PEER_STALL_CHECKS: u32 = 2;
/// Consecutive retransmissions after which a connection is stalled, if the next one is later than a fresh attempt.
const PEER_STALL_RETRANSMISSIONS: u8 = 2;

/// Traffic of one connection.
pub(super) struct Liveness {
    /// Whether the kernel has taken bytes since the last check.
    pub(super) has_sent: Cell<bool>,
    /// Whether bytes have arrived since the last check.
    pub(super) has_received: Cell<bool>,
    /// Whether this member reads nothing, because its shard has not taken the earlier messages.
    pub(super) is_held_back: Cell<bool>,
    /// Consecutive checks without received bytes.
    silent_checks: Cell<u32>,
    silent_checks_max: u32,
    /// Consecutive checks that found the connection stalled.
    stalled_checks: Cell<u32>,
    /// Whether TCP had backed off far at the last check.
    has_backed_off: Cell<bool>,
    interval: Duration,
}

impl Liveness {
    pub(super) fn new(config: &TransportConfig) -> Liveness {
        Liveness {
            has_sent: Cell::new(false),
            // The greeting.
            has_received: Cell::new(true),
            is_held_back: Cell::new(false),
            silent_checks: Cell::new(0),
            silent_checks_max: config
                .silence_max
                .div_duration_f32(config.ping_interval)
                .round() as u32,
            stalled_checks: Cell::new(0),
            has_backed_off: Cell::new(false),
            interval: config.ping_interval,
        }
    }

    /// Waits for the next multiple of the interval, so that one wake serves all connections of a core.
    pub(super) async fn next_check(&self) {
        let since_origin = Clock::new().now().since(Instant::default());
        let passed_nanos = since_origin.as_nanos() % self.interval.as_nanos();
        sleep(
            self.interval
                .saturating_sub(Duration::from_nanos(passed_nanos as u64)),
        )
        .await;
    }

    /// Counts one check.
    pub(super) fn check(&self, backoff: Backoff) {
        self.has_backed_off.set(
            backoff.count >= PEER_STALL_RETRANSMISSIONS && backoff.timeout > PEER_RECONNECT_MAX,
        );
        let is_silent = !self.has_received.take() && !self.is_held_back.get();
        self.silent_checks
            .update(|count| if is_silent { count + 1 } else { 0 });
        self.stalled_checks
            .update(|count| if self.is_stalled() { count + 1 } else { 0 });
    }

    /// Returns whether a fresh connection is likely to deliver sooner than this one.
    pub(super) fn is_stalled(&self) -> bool {
        self.has_backed_off.get() || self.silent_checks.get() >= PEER_STALL_CHECKS
    }

    /// Returns whether the stall has lasted so long that either side may close the connection for its silence.
    pub(super) fn is_long_stalled(&self) -> bool {
        self.is_dead() || self.stalled_checks.get() > self.silent_checks_max / 2
    }

    pub(super) fn is_dead(&self) -> bool {
        self.silent_checks.get() >= self.silent_checks_max
    }
}
