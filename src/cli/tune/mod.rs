//! `kontiki tune`: advises a heartbeat interval and an election timeout from the metrics of a running cluster.
//!
//! Only reads from that cluster, except with `--apply`, or with `--prove` and a way to fail its members.

mod prove;

use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;

use kontiki_engine::base::timeouts::{FixedTimeouts, TimeoutPolicy};
use kontiki_node::client::{Client, in_parallel};
use kontiki_node::observe::advice::conclusion::{Conclusion, Present};
use kontiki_node::observe::advice::metrics::Metrics;
use kontiki_node::observe::advice::timeouts::{Delays, SHARES};

use crate::connect::flags::Flags;
use crate::ctl::timeouts;
use crate::terminal::failure::Failure;
use crate::terminal::output::say;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Set the advised timeouts for the whole cluster, as `kontiki timeouts set` does, unless the conclusion is to keep those in force
    #[arg(long, conflicts_with = "prove")]
    apply: bool,
    #[command(flatten)]
    experiment: prove::Experiment,
    #[command(flatten)]
    flags: Flags,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Client(#[from] Failure),
    #[error("cannot read the metrics of {0}: {1}; check the port and the scheme")]
    Scrape(String, Failure),
    #[error("{0} reports no log syncs; check that it is a member")]
    NoSyncs(String),
    #[error(
        "no round trips were measured: only leaders do that, so name all members in --endpoints. A lone member needs no tuning"
    )]
    NoRoundTrips,
    #[error(
        "the latencies are too long for any election timeout; fix the slowest disk or link in the table"
    )]
    TooSlow,
    #[error(
        "cannot run kontiki-load: {0}; build it with `cargo build --release --workspace --bin kontiki-load`, and name it with --load"
    )]
    NoLoadTool(io::Error),
    #[error("the experiment has failed ({0})")]
    Experiment(ExitStatus),
    #[error("cannot read the conclusion in {0:?}; use the kontiki-load of this version")]
    NoConclusion(PathBuf),
}

pub(crate) fn run(arguments: Arguments) -> Result<(), Error> {
    let pages = scrape(&arguments.flags)?;
    let endpoint_of = |id: &str| {
        let has_id = |page: &Metrics| page.label("etcd_server_id", "server_id") == Some(id);
        let found = pages.iter().find(|(_, page)| has_id(page));
        found.map_or(format!("member {}", id.escape_debug()), |(endpoint, _)| {
            endpoint.clone()
        })
    };
    let mut delays = Delays::default();
    for (endpoint, page) in &pages {
        if !delays.add_disk(page, format!("sync at {endpoint}")) {
            return Err(Error::NoSyncs(endpoint.clone()));
        }
        delays.add_links(page, |peer| {
            format!("round trip from {endpoint} to {}", endpoint_of(peer))
        });
    }
    if delays.links.is_empty() {
        return Err(Error::NoRoundTrips);
    }
    print_in_force(&pages);
    print_table(&delays);
    match delays.commit_ms() {
        ms if ms.is_finite() => say!("A commit takes up to {ms:.1} ms at the median."),
        _ => say!("The median commit takes longer than the metrics can measure."),
    }
    if let Some(recent) = &delays.recent {
        say!("\n{recent}");
    }
    let advice = delays.advice().ok_or(Error::TooSlow)?;
    say!("\nShortest fixed timeouts that cover these delays:\n{advice}");
    if delays.lacks_samples() {
        say!(
            "Rare stalls may be missing so far, so the advice is at least 250 ms. Run this again after the cluster has served its usual load for ten minutes."
        );
    }
    let present = Present::read(&Vec::from_iter(pages.iter().map(|(_, page)| page)));
    let estimate = Conclusion::new(present.as_ref(), &advice, delays.lacks_samples());
    let measured = arguments
        .experiment
        .run(present.as_ref(), &advice, &arguments.flags)?;
    if arguments.apply && estimate.keeps {
        say!(
            "--apply changes nothing. To use these timeouts anyway, pass them to `kontiki timeouts set`."
        );
    }
    say!("\n{}", measured.unwrap_or(estimate.sentence));
    if arguments.apply && !estimate.keeps {
        let fixed = FixedTimeouts::new(advice.heartbeat_ms, advice.election_ms)
            .expect("an advice is valid");
        timeouts::change(&arguments.flags, TimeoutPolicy::Fixed(fixed), false)?;
    }
    Ok(())
}

/// Returns the endpoints that respond, with their metrics. Fails unless they are a majority.
fn scrape(flags: &Flags) -> Result<Vec<(String, Metrics)>, Error> {
    let read = |client: &mut Client| {
        let endpoint = client.endpoint().to_owned();
        match client.page("/metrics") {
            Ok((true, body)) => Ok((endpoint, Metrics(body))),
            Ok((false, _)) => Err(Error::Scrape(
                endpoint,
                Failure::error("the HTTP status is an error"),
            )),
            Err(failure) => Err(Error::Scrape(endpoint, failure.into())),
        }
    };
    let members = flags.anonymous_client()?.split(false);
    let results = in_parallel(&mut members.map_err(Failure::from)?, read);
    if 2 * results.iter().flatten().count() <= results.len() {
        return results.into_iter().collect();
    }
    let pages = results
        .into_iter()
        .map(|page| page.inspect_err(|error| eprintln!("Warning: {error}")));
    Ok(pages.flatten().collect())
}

fn print_in_force(pages: &[(String, Metrics)]) {
    say!("In force:\n heartbeat  timeout       source  leaders seen");
    for (endpoint, page) in pages {
        // The first series is that of the root shard.
        let first = |name| {
            page.series(name)
                .next()
                .map_or("-".to_owned(), |(_, value)| value.to_string())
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
