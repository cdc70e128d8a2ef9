//! `kontiki tune`: advises a heartbeat interval and an election timeout from the metrics of a running cluster.
//!
//! Only reads from that cluster, except with `--apply`, or with `--prove` and a way to fail its members.

mod json;
mod prove;
mod stalls;
mod text;

use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;

use kontiki_client::advice::conclusion::{Conclusion, Present};
use kontiki_client::advice::failover::Failover;
use kontiki_client::advice::timeouts::Delays;
use kontiki_client::metrics::Metrics;
use kontiki_client::{Client, in_parallel};
use kontiki_engine::base::timeouts::{FixedTimeouts, TimeoutPolicy};

use crate::connect::endpoints::check_one_cluster;
use crate::connect::flags::{Flags, Format};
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
    #[error("cannot read the metrics of {0}: {1}")]
    Scrape(String, Failure),
    #[error(
        "{0}. A majority of the endpoints must respond: check that those members run, and the addresses and TLS flags"
    )]
    NoMajority(Box<Error>),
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
    let flags = &arguments.flags;
    let members = flags.anonymous_client()?.split(false);
    let mut members = members.map_err(Failure::from)?;
    let pages = scrape(&mut members)?;
    members.retain(|member| {
        pages
            .iter()
            .any(|(endpoint, _)| endpoint == member.endpoint())
    });
    check_one_cluster(&mut members)?;
    let delays = read_delays(&pages)?;
    let stalls = stalls::limiting(&mut members, &pages, &delays);
    let advice = delays.advice();
    if flags.write_out != Format::Json {
        text::print(&pages, &delays, stalls.as_deref());
    }
    let advice = advice.ok_or(Error::TooSlow)?;
    let all = Vec::from_iter(pages.iter().map(|(_, page)| page));
    let learners = all
        .iter()
        .filter(|page| page.of_root("etcd_server_is_learner") == Some(1));
    let failover = Failover::read(
        &all,
        &Vec::from_iter(learners.filter_map(|page| page.member_id())),
    );
    let present = Present::read(&all);
    let estimate = Conclusion::new(present.as_ref(), &advice, &failover, delays.lacks_samples());
    let measured = arguments.experiment.run(present.as_ref(), &advice, flags)?;
    let fixed = FixedTimeouts::new(advice.heartbeat_ms, advice.election_ms);
    let policy = TimeoutPolicy::Fixed(fixed.expect("an advice is valid"));
    let applies = arguments.apply && !estimate.keeps;
    if flags.write_out == Format::Json {
        if applies {
            timeouts::commit(flags, policy, false)?;
        }
        let mut report = json::report(&pages, &delays, stalls.as_deref(), &advice);
        report["keep"] = measured.is_none().then_some(estimate.keeps).into();
        report["conclusion"] = measured.unwrap_or(estimate.sentence).into();
        report["applied"] = applies.into();
        say!("{report}");
        return Ok(());
    }
    if arguments.apply && estimate.keeps {
        say!("\n--apply changes nothing.");
    } else if !estimate.keeps && measured.is_none() {
        text::print_advice(&delays, &advice);
    }
    say!("\n{}", measured.unwrap_or(estimate.sentence));
    if applies {
        timeouts::change(flags, policy, false)?;
    }
    Ok(())
}

fn read_delays(pages: &[(String, Metrics)]) -> Result<Delays, Error> {
    let endpoint_of = |id: &str| {
        let has_id = |page: &Metrics| {
            page.member_id()
                .is_some_and(|own| u64::from_str_radix(id, 16) == Ok(own))
        };
        let found = pages.iter().find(|(_, page)| has_id(page));
        found.map_or(format!("member {}", id.escape_debug()), |(endpoint, _)| {
            endpoint.clone()
        })
    };
    let mut delays = Delays::default();
    for (endpoint, page) in pages {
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
    Ok(delays)
}

/// Returns the endpoints that respond, with their metrics. Fails unless they are a majority.
fn scrape(members: &mut [Client]) -> Result<Vec<(String, Metrics)>, Error> {
    let read = |client: &mut Client| {
        let endpoint = client.endpoint().to_owned();
        match client.page("/metrics") {
            Ok((status, body)) if status.is_success() => Ok((endpoint, Metrics(body))),
            Ok(_) => Err(Error::Scrape(
                endpoint,
                Failure::error("the HTTP status is an error"),
            )),
            Err(failure) => Err(Error::Scrape(endpoint, failure.into())),
        }
    };
    let results = in_parallel(members, read);
    if 2 * results.iter().flatten().count() <= results.len() {
        let pages = results.into_iter().collect::<Result<_, _>>();
        return pages.map_err(|error| Error::NoMajority(Box::new(error)));
    }
    let pages = results
        .into_iter()
        .map(|page| page.inspect_err(|error| eprintln!("Warning: {error}")));
    Ok(pages.flatten().collect())
}
