//! Metrics of events outside the path of a put or a read. All cores share them.

use std::borrow::Cow;
use std::sync::LazyLock;

use kontiki_etcd::api::status::Status;
use kontiki_runtime::io::meters::{counters, gauges, histogram};
use prometheus::{Histogram, IntCounterVec, IntGaugeVec};

pub(crate) static RARE: LazyLock<Rare> = LazyLock::new(Rare::new);

pub(crate) struct Rare {
    pub(crate) lease_seconds: Histogram,
    errors: IntCounterVec,
    checks: IntCounterVec,
    last_checks: IntGaugeVec,
}

impl Rare {
    #[rustfmt::skip]
    fn new() -> Rare {
        Rare {
            lease_seconds: histogram("etcd_debugging_lease_ttl_total", "Times to live of the leases granted through this member.", 1.0, 24),
            errors: counters("kontiki_errors_total", "Calls that failed, by the text of the error.", &["error"]),
            checks: counters("etcd_server_healthchecks_total", "Checks of /livez and /readyz.", &["type", "name", "status"]),
            last_checks: gauges("etcd_server_healthcheck", "1 if the last such check has passed.", &["type", "name"]),
        }
    }

    pub(crate) fn note_error(&self, status: &Status) {
        // Texts that are not constant may repeat a client's bytes, and would make series without a bound.
        let text = match status.message {
            Cow::Borrowed(text) => text,
            Cow::Owned(_) => "other",
        };
        self.errors.with_label_values(&[text]).inc();
    }

    pub(crate) fn note_check(&self, page: &str, name: &str, has_passed: bool) {
        let status = if has_passed { "success" } else { "error" };
        self.checks.with_label_values(&[page, name, status]).inc();
        self.last_checks
            .with_label_values(&[page, name])
            .set(has_passed.into());
    }
}
