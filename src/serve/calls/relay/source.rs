//! The source of a migration as all cores share it: its URLs, the certificates for it, and whether it is still needed.

use std::sync::LazyLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::Duration;

use kontiki_engine::base::Instant;
use kontiki_engine::base::url::Url;
use kontiki_engine::keyspace::auth::AuthError;
use kontiki_etcd::api::status::Status;
use kontiki_runtime::io::meters::register;
use kontiki_runtime::tls::Connector;
use prometheus::IntGauge;

use crate::calls::edge::Edge;

/// Time between two checks for the promotion while calls are open at the source.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Time for which a URL that has failed is tried last.
const AVOID_TIME: Duration = Duration::from_secs(10);
/// Time after the promotion in which a stream may still arrive with a token of the source.
const OLD_TOKEN_TIME: Duration = Duration::from_secs(10);

static PASSED_STREAMS: LazyLock<IntGauge> = LazyLock::new(|| {
    register(IntGauge::new(
        "kontiki_migration_passed_streams",
        "Watch and keep-alive streams that this member passes through to the source of a migration.",
    ))
});

static FOREIGN_URLS: LazyLock<IntGauge> = LazyLock::new(|| {
    register(IntGauge::new(
        "kontiki_migration_foreign_urls",
        "URLs of --migrate-from whose last connection has reached another cluster than the source.",
    ))
});

/// Counts a stream while it lives. `kontiki migrate` takes the source's other streams for clients that have not moved.
pub(super) struct PassedStream(());

impl PassedStream {
    pub(super) fn new() -> PassedStream {
        PASSED_STREAMS.inc();
        PassedStream(())
    }
}

impl Drop for PassedStream {
    fn drop(&mut self) {
        PASSED_STREAMS.dec();
    }
}

/// Cluster that `--migrate-from` names.
#[derive(Debug)]
pub struct MigrationSource {
    /// Each with the time until which it is tried last.
    urls: Vec<(Url, AtomicU64)>,
    /// Whether the last connection to each URL has reached another cluster.
    is_foreign: Vec<AtomicBool>,
    /// One for each certificate, or one without a certificate. Empty if no URL uses https.
    pub(super) connectors: Vec<Connector>,
    /// Spreads the connections over the URLs.
    dial_count: AtomicUsize,
    /// Start of the last check of any connection.
    checked: AtomicU64,
    /// Time at which this process has seen the promotion; zero before.
    promoted: AtomicU64,
}

impl MigrationSource {
    #[must_use]
    pub fn new(urls: &[Url], connectors: Vec<Connector>) -> MigrationSource {
        assert!(!urls.is_empty(), "a source has no URL");
        MigrationSource {
            urls: urls
                .iter()
                .map(|url| (url.clone(), AtomicU64::new(0)))
                .collect(),
            is_foreign: urls.iter().map(|_| AtomicBool::new(false)).collect(),
            connectors,
            dial_count: AtomicUsize::new(0),
            checked: AtomicU64::new(0),
            promoted: AtomicU64::new(0),
        }
    }

    /// Returns whether this process has seen the promotion, which is final.
    pub(crate) fn is_promoted(&self) -> bool {
        self.promoted.load(Relaxed) != 0
    }

    pub(super) fn note_promotion(&self, now: Instant) {
        if self.promoted.swap(now.0.max(1), Relaxed) == 0 {
            tracing::info!(
                "the migration is finished: this member serves its clients itself; remove --migrate-from"
            );
        }
    }

    /// Returns whether a check for the promotion is due. One check serves all connections.
    pub(super) fn needs_check(&self, now: Instant) -> bool {
        now.since(Instant(self.checked.load(Relaxed))) >= CHECK_INTERVAL
    }

    pub(super) fn note_check(&self, now: Instant) {
        self.checked.store(now.0, Relaxed);
    }

    pub(super) fn url(&self, place: usize) -> &Url {
        &self.urls[place].0
    }

    pub(super) fn url_count(&self) -> usize {
        self.urls.len()
    }

    pub(super) fn avoid(&self, place: usize, now: Instant) {
        self.urls[place].1.store((now + AVOID_TIME).0, Relaxed);
    }

    /// Notes the outcome of a new connection. `kontiki migrate` reads the gauge.
    pub(super) fn note_dial(&self, place: usize, is_foreign: bool) {
        let was_foreign = self.is_foreign[place].swap(is_foreign, Relaxed);
        FOREIGN_URLS.add(i64::from(is_foreign) - i64::from(was_foreign));
    }

    pub(super) fn is_all_foreign(&self) -> bool {
        self.is_foreign.iter().all(|flag| flag.load(Relaxed))
    }

    /// Returns the places of all URLs, the first one to try last.
    pub(super) fn dial_order(&self, now: Instant) -> Vec<usize> {
        let mut places: Vec<_> = (0..self.urls.len()).rev().collect();
        places.rotate_right(self.dial_count.fetch_add(1, Relaxed) % self.urls.len());
        places.sort_by_cached_key(|place| self.urls[*place].1.load(Relaxed) <= now.0);
        places
    }
}

impl Edge {
    /// Returns the status that makes a client open its stream again, if the promotion may have caused `error`.
    ///
    /// etcd's Go client logs in before each stream, but gives up if that token is rejected. A login at the source can
    /// end just before the promotion, or after it.
    pub(crate) fn retry_after_promotion(&self, error: AuthError) -> Option<Status> {
        let promoted = self
            .config
            .migration_source
            .as_ref()?
            .promoted
            .load(Relaxed);
        let is_recent = promoted != 0 && self.clock.now().since(Instant(promoted)) < OLD_TOKEN_TIME;
        let is_token = matches!(error, AuthError::InvalidToken | AuthError::OldRevision);
        (is_recent && is_token).then(|| super::unavailable(super::call::PROMOTED))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: connections rotate through the URLs, and try one that has failed last for a while.
    #[test]
    fn failed_urls_come_last() {
        let urls = ["http://a:1", "http://b:1", "http://c:1"].map(|url| Url::parse(url).unwrap());
        let (source, now) = (MigrationSource::new(&urls, Vec::new()), Instant(1));
        assert_eq!(source.dial_order(now), [2, 1, 0]);
        source.avoid(1, now);
        assert_eq!(source.dial_order(now), [1, 0, 2]);
        assert_eq!(source.dial_order(now + AVOID_TIME), [1, 0, 2]);
        assert_eq!(source.dial_order(now + AVOID_TIME), [2, 1, 0]);
    }
}
