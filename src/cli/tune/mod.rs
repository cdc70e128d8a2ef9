//! `kontiki tune`: advises a heartbeat interval and an election timeout from the metrics of a running cluster.
//!
//! Only reads from that cluster. The experiment of `--prove` has members of its own.

mod prove;

use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;

use kontiki_node::config::{ClientAccess, Url, UrlFault};
use kontiki_node::rpc::advice::metrics::Metrics;
use kontiki_node::rpc::advice::timeouts::{Delays, SAMPLES_ADVISED, SHARES};
use kontiki_node::rpc::client::{self, ClientError};
use kontiki_node::tls::ClientFiles;

use crate::output::say;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Client or metrics URLs of all members, comma-separated.
    #[arg(
        long,
        env = "ETCDCTL_ENDPOINTS",
        value_delimiter = ',',
        default_value = "127.0.0.1:2379"
    )]
    endpoints: Vec<String>,
    /// CAs of the members.
    #[arg(long, env = "ETCDCTL_CACERT", value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// Certificate of this client.
    #[arg(long, env = "ETCDCTL_CERT", value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// Key of that certificate.
    #[arg(long, env = "ETCDCTL_KEY", value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    #[command(flatten)]
    experiment: prove::Experiment,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("--endpoints {0:?}: {1}")]
    Endpoint(String, UrlFault),
    #[error("cannot read the metrics of {0}: {1}; check the port and the scheme")]
    Scrape(String, ClientError),
    #[error("cannot read the metrics of {0}: HTTP status {1}; check the port and the scheme")]
    Status(String, u16),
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
        "cannot run kontiki-load: {0}; build it with `cargo build --profile dist -p kontiki-load`, and name it with --load"
    )]
    NoLoadTool(io::Error),
    #[error("the experiment has failed ({0})")]
    Experiment(ExitStatus),
}

pub(crate) fn run(arguments: Arguments) -> Result<(), Error> {
    let mut access = ClientAccess::default();
    access.files.ca_file = arguments.cacert;
    access.files.own = arguments.cert.zip(arguments.key);
    let mut delays = Delays::default();
    for endpoint in &arguments.endpoints {
        let url = Url::parse_endpoint(endpoint, access.files != ClientFiles::default())
            .map_err(|fault| Error::Endpoint(endpoint.clone(), fault))?;
        let page = match client::page(&url, &access, "/metrics") {
            Ok((status, body)) if status.is_success() => Metrics(body),
            Ok((status, _)) => return Err(Error::Status(endpoint.clone(), status.as_u16())),
            Err(error) => return Err(Error::Scrape(endpoint.clone(), error)),
        };
        if !delays.add_disk(&page, format!("sync at {endpoint}")) {
            return Err(Error::NoSyncs(endpoint.clone()));
        }
        delays.add_links(&page, |peer| {
            format!("round trip from {endpoint} to {peer}")
        });
    }
    if delays.links.is_empty() {
        return Err(Error::NoRoundTrips);
    }
    print_table(&delays);
    let advice = delays.advice().ok_or(Error::TooSlow)?;
    say!("\n{advice}");
    if delays.lacks_samples() {
        say!(
            "Rows with fewer than {SAMPLES_ADVISED} samples may miss rare stalls. Run it again after the cluster has served its usual load."
        );
    }
    say!(
        "A commit takes up to {:.1} ms at the median.",
        delays.commit_ms()
    );
    arguments.experiment.run(&advice)
}

fn print_table(delays: &Delays) {
    say!("   samples     p50     p99  p99.99  (upper bounds in ms)");
    for (name, histogram) in delays.rows() {
        let [median, usual, tail] = SHARES.map(|share| histogram.quantile_ms(share));
        say!(
            "{:10}{median:8.1}{usual:8.1}{tail:8.1}  {name}",
            histogram.count()
        );
    }
}
