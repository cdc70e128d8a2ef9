//! Measurements and advice as text.

use kontiki_client::advice::timeouts::{Delays, SHARES};
use kontiki_client::metrics::Metrics;
use kontiki_client::shown;
use kontiki_engine::base::advice::Advice;
use kontiki_stalls::Incident;

use crate::terminal::output::say;

pub(super) fn print(pages: &[(String, Metrics)], delays: &Delays, stalls: Option<&[Incident]>) {
    print_in_force(pages);
    print_table(delays);
    match delays.commit_ms() {
        ms if ms.is_finite() => say!("A commit takes up to {ms:.1} ms at the median."),
        _ => say!("The median commit takes longer than the metrics can measure."),
    }
    if let Some(recent) = &delays.recent {
        say!("\n{recent}");
    }
    if let Some(stalls) = stalls {
        print_stalls(stalls);
    }
}

/// Prints the timeouts that the conclusion is about to recommend, with their reason.
pub(super) fn print_advice(delays: &Delays, advice: &Advice) {
    say!("\nShortest fixed timeouts that cover these delays:\n{advice}");
    if delays.lacks_samples() {
        say!(
            "Rare stalls may be missing so far, so the advised election timeout is never below 250 ms. Run this again after the cluster has served its usual load for ten minutes."
        );
    }
}

fn print_stalls(stalls: &[Incident]) {
    let Some(longest) = stalls.first() else {
        return say!(
            "\nThe longest delay limits the timeout, but no recorded stall explains it. Look for lost packets."
        );
    };
    say!("\nStalls that limit the timeout:");
    for stall in stalls {
        let (ms, age, text) = (stall.longest_ms, stall.age_seconds, shown(&stall.text));
        say!("{ms:10.1} ms  waiting for {text}, {age:.0} s ago");
    }
    say!("{}", longest.cause.remedy());
}

fn print_in_force(pages: &[(String, Metrics)]) {
    say!("In force:\n heartbeat  timeout       source  leaders seen");
    for (endpoint, page) in pages {
        let first = |name| {
            page.of_root(name)
                .map_or("-".to_owned(), |value| value.to_string())
        };
        say!(
            "{:>7} ms{:>6} ms{:>13}{:>14}  {endpoint}",
            first("kontiki_heartbeat_interval_milliseconds"),
            first("kontiki_election_timeout_milliseconds"),
            page.label("kontiki_timeout_source", "source")
                .unwrap_or("-")
                .escape_debug()
                .to_string(),
            first("etcd_server_leader_changes_seen_total"),
        );
    }
}

fn print_table(delays: &Delays) {
    say!("\nSince the members started:\n   samples     p50     p99  p99.99  (upper bounds in ms)");
    let mut has_overflow = false;
    for (name, histogram) in delays.rows() {
        let [median, usual, tail] = SHARES.map(|share| match histogram.quantile_ms(share) {
            ms if ms.is_finite() => format!("{ms:.1}"),
            _ => {
                has_overflow = true;
                "over".to_owned()
            }
        });
        say!(
            "{:10}{median:>8}{usual:>8}{tail:>8}  {name}",
            histogram.count()
        );
    }
    if has_overflow {
        say!("over: longer than the histogram's highest bucket, as after a freeze.");
    }
}
