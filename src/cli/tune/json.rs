//! Measurements and advice for `--write-out=json`. Unknown and infinite values are null.

use kontiki_client::advice::timeouts::{Delays, SHARES};
use kontiki_client::metrics::Metrics;
use kontiki_engine::base::advice::Advice;
use kontiki_stalls::Incident;
use serde_json::{Value, json};

pub(super) fn report(
    pages: &[(String, Metrics)],
    delays: &Delays,
    stalls: Option<&[Incident]>,
    advice: &Advice,
) -> Value {
    let members = pages.iter().map(|(endpoint, page)| {
        json!({
            "endpoint": endpoint,
            "heartbeat_ms": page.of_root("kontiki_heartbeat_interval_milliseconds"),
            "election_ms": page.of_root("kontiki_election_timeout_milliseconds"),
            "source": page.label("kontiki_timeout_source", "source"),
            "leaders_seen": page.of_root("etcd_server_leader_changes_seen_total"),
        })
    });
    let rows = delays.rows().map(|(name, histogram)| {
        let [median, usual, tail] = SHARES.map(|share| histogram.quantile_ms(share));
        json!({"name": name, "samples": histogram.count(), "p50_ms": median, "p99_ms": usual, "p9999_ms": tail})
    });
    json!({
        "members": Value::from_iter(members),
        "delays": Value::from_iter(rows),
        "recent": delays.recent,
        "stalls": stalls,
        "advice": {"heartbeat_ms": advice.heartbeat_ms, "election_ms": advice.election_ms},
        "lacks_samples": delays.lacks_samples(),
    })
}
