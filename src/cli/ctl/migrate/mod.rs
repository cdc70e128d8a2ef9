//! `kontiki migrate`: copies a running etcd or Kontiki, the *source*, into a new cluster, and then lets that serve.
//!
//! The command keeps no state: the new cluster has the phase and the last copied revision, and rejects every step that
//! does not continue them. So any number of commands may run, and each may be killed at any time.
//!
//! ```text
//! cut_over -> copier -> load     a snapshot, as far as the new cluster lacks it
//!                    -> target   batches of revisions, and the other steps
//! ```

mod copier;
mod cut_over;
mod load;
mod patience;
mod target;

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use kontiki_engine::shard::event::MigrationRefusal;
use kontiki_etcd::api::pb::etcdserverpb::StatusRequest;
use kontiki_etcd::api::pb::kontiki::{MigrationPhase, MigrationResponse};

use self::copier::Copier;
use self::patience::Patience;
use self::target::Target;
use super::change_stream::read_header;
use super::client::{Client, in_parallel};
use super::failure::{Failure, Outcome};
use super::flags::Flags;
use super::output::Format;
use super::terminal::print_line;
use crate::metrics::Metrics;

const HEADING: &str = "Source";
const START_AGAIN: &str = "start the new members again with empty data directories";

#[derive(Args)]
pub(crate) struct Migrate {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    source: SourceFlags,
    #[command(flatten)]
    flags: Flags,
}

#[derive(Subcommand)]
enum Command {
    /// Copy the source, and follow it until the migration is finished or aborted
    #[command(after_help = "Example:
  kontiki migrate start --from 10.0.0.1:2379,10.0.0.2:2379 --endpoints 10.0.1.1:2379,10.0.1.2:2379")]
    Start {
        /// Migrate although the source has keys of the v2 API, which are not copied
        #[arg(long)]
        without_v2: bool,
    },
    /// Show the phase of the migration and its lag
    #[command(after_help = "Example:
  kontiki migrate status --from 10.0.0.1:2379 --endpoints 10.0.1.1:2379")]
    Status,
    /// Stop the source's writes, and let the new cluster serve
    #[command(after_help = "Example:
  kontiki migrate finish --from 10.0.0.1:2379,10.0.0.2:2379 --endpoints 10.0.1.1:2379,10.0.1.2:2379")]
    Finish {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        /// Finish without the source, which must be gone for good; revisions that were not copied are lost
        #[arg(long)]
        force: bool,
    },
    /// Stop following, and undo an unfinished cut-over
    #[command(after_help = "Example:
  kontiki migrate abort --from 10.0.0.1:2379 --endpoints 10.0.1.1:2379")]
    Abort,
}

// No doc comment: clap would show it as the help of the command.
#[derive(Args)]
struct SourceFlags {
    /// Members of the source; --endpoints names those of the new cluster
    #[arg(long, global = true, value_delimiter = ',', value_name = "ENDPOINTS", help_heading = HEADING)]
    from: Vec<String>,
    /// --cacert for the source, if it differs
    #[arg(long, global = true, value_name = "FILE", help_heading = HEADING)]
    from_cacert: Option<PathBuf>,
    /// --cert for the source, if it differs
    #[arg(long, global = true, value_name = "FILE", help_heading = HEADING)]
    from_cert: Option<PathBuf>,
    /// --key for the source, if it differs
    #[arg(long, global = true, value_name = "FILE", help_heading = HEADING)]
    from_key: Option<PathBuf>,
    /// --user for the source, if it differs
    #[arg(long, global = true, value_name = "USER", help_heading = HEADING)]
    from_user: Option<String>,
    /// Do not compare the hashes of source and copy
    #[arg(long, global = true, help_heading = HEADING)]
    skip_hash_check: bool,
}

impl SourceFlags {
    /// Returns a client of the source, unless `--from` is missing.
    fn client(&self, flags: &Flags, target: &mut Client) -> Outcome<Option<Client>> {
        if self.from.is_empty() {
            return Ok(None);
        }
        if let Some(both) = self.from.iter().find(|from| flags.endpoints.contains(from)) {
            return Err(Failure::arguments(format!(
                "{both} is in both --from and --endpoints: --endpoints names the new cluster"
            )));
        }
        let mut flags = flags.clone();
        (flags.endpoints, flags.discovery_srv) = (self.from.clone(), None);
        flags.cacert = self.from_cacert.clone().or(flags.cacert);
        flags.cert = self.from_cert.clone().or(flags.cert);
        flags.key_file = self.from_key.clone().or(flags.key_file);
        (flags.login, flags.password) = (self.from_user.clone(), None);
        let mut source = flags.client()?;
        (source.settings.shard, source.settings.is_local) = (None, false);
        // The new cluster gets the source's users, so one login serves for both.
        let (theirs, ours) = (&mut source.settings.access, &mut target.settings.access);
        theirs.login = theirs.login.take().or_else(|| ours.login.clone());
        ours.login = ours.login.take().or_else(|| theirs.login.clone());
        Ok(Some(source))
    }
}

impl Migrate {
    pub(crate) fn run(self) -> std::process::ExitCode {
        super::finish(self.try_run())
    }

    fn try_run(self) -> Outcome {
        let mut client = self.flags.client()?;
        let source = self.source.client(&self.flags, &mut client)?;
        let required = |source: Option<Client>| {
            source.ok_or_else(|| Failure::arguments("--from is missing: name the source's members"))
        };
        let mut target = Target::new(client);
        let checks_hashes = !self.source.skip_hash_check;
        let format = self.flags.printer().format;
        match self.command {
            Command::Status => status(&mut target, source, format),
            Command::Abort => cut_over::abort(target, required(source)?),
            Command::Finish { yes, force: true } => cut_over::force(target, source, yes),
            Command::Finish { yes, .. } => {
                cut_over::finish(target, required(source)?, yes, checks_hashes)
            }
            Command::Start { without_v2 } => {
                start(target, required(source)?, without_v2, checks_hashes)
            }
        }
    }
}

fn start(mut target: Target, mut source: Client, without_v2: bool, checks_hashes: bool) -> Outcome {
    let state = target.state()?;
    if state.phase() == MigrationPhase::Promoted {
        return print_line(MigrationRefusal::Promoted.to_string());
    }
    check_source(&mut source, &state)?;
    if !without_v2 && has_v2_keys(&source) {
        return Err(Failure::error(
            "the source has keys of the v2 API, which a migration does not copy: add --without-v2, and copy them with \
             `kontiki ctl copy-v2` after the cut-over",
        ));
    }
    cut_over::clear_alarm(&mut source, &state)?;
    target.patience = Patience::endless();
    // An abort during the download of the snapshot must stay in force.
    let starts = matches!(
        state.phase(),
        MigrationPhase::Unstarted | MigrationPhase::Aborted
    );
    let mut copier = Copier::new(source, target, starts);
    let Err(failure) = copier.follow(checks_hashes);
    match copier.target.state()?.phase() {
        MigrationPhase::Promoted => print_line(MigrationRefusal::Promoted.to_string()),
        MigrationPhase::Aborted if failure.is(refusal(MigrationRefusal::Aborted)) => {
            print_line(MigrationRefusal::Aborted.to_string())
        }
        _ => Err(failure),
    }
}

fn status(target: &mut Target, source: Option<Client>, format: Format) -> Outcome {
    let state = target.state()?;
    let phase = state.phase().as_str_name().to_lowercase();
    let revision = state.header.unwrap_or_default().revision;
    let is_promoted = state.phase() == MigrationPhase::Promoted;
    let mut source = source.filter(|_| !is_promoted);
    let source_revision = source.as_mut().and_then(|source| {
        let checked = check_source(source, &state);
        checked.map_err(|error| eprintln!("Warning: {error}")).ok()
    });
    let mut report = serde_json::json!({
        "phase": phase,
        "revision": revision,
        "compact_revision": state.compact_revision,
        "loading": revision < state.whole_from,
    });
    let mut text = format!("phase: {phase}\nrevision: {revision}");
    if let Some(source_revision) = source_revision {
        let lag = (source_revision - revision).max(0);
        (report["source_revision"], report["lag"]) = (source_revision.into(), lag.into());
        text += &format!("\nsource revision: {source_revision}\nlag: {lag} revisions");
    }
    if revision < state.whole_from {
        text += &format!("\nloading a snapshot, up to revision {}", state.whole_from);
    }
    match format {
        Format::Json => print_line(report.to_string()),
        Format::Simple if state.source == 0 || is_promoted => print_line(text),
        Format::Simple => {
            print_line(text + &pass_through_report(target, state.source)?)?;
            if let Some(source) = source.as_mut().filter(|_| source_revision.is_some()) {
                warn_of_clients(source, &mut target.client);
            }
            Ok(())
        }
        _ => Err(Failure::unsupported("the output is simple or json")),
    }
}

/// Returns a line for each member, which says whether its clients reach the source.
fn pass_through_report(target: &mut Target, source: u64) -> Outcome<String> {
    let mut report = String::new();
    for mut member in target.client.split(true)? {
        (member.settings.is_local, member.settings.token) = (false, None);
        let header = member.call(&StatusRequest {}).map(|status| status.header);
        let verdict = match header.map(Option::unwrap_or_default) {
            Ok(header) if header.cluster_id == source => "passes clients through".to_owned(),
            Ok(_) => "does not pass clients to the source: check its --migrate-from".to_owned(),
            Err(error) => error.to_string(),
        };
        report += &format!("\n{}: {verdict}", member.endpoint());
    }
    Ok(report)
}

/// Warns if the source has more watch and keep-alive streams than the new members pass through. Clients without such a
/// stream go unnoticed, and so do all clients of a source without metrics.
fn warn_of_clients(source: &mut Client, target: &mut Client) {
    let sum = |client: &mut Client, count: fn(&Metrics) -> f64| -> f64 {
        let mut members = client.split(true).unwrap_or_default();
        // A member may have several client URLs.
        let counts = in_parallel(&mut members, |member| {
            let header = member.call(&StatusRequest {}).ok()?.header?;
            Some((header.member_id, count(&member.metrics())))
        });
        BTreeMap::from_iter(counts.into_iter().flatten())
            .values()
            .sum()
    };
    let open = sum(source, |page| {
        let count = |name| -> f64 {
            let is_stream = |labels: &str| labels.contains(r#"grpc_type="bidi_stream""#);
            page.series(name)
                .filter(|series| is_stream(series.0))
                .map(|series| series.1)
                .sum()
        };
        count("grpc_server_started_total") - count("grpc_server_handled_total")
    });
    let passed = sum(target, |page| {
        page.sum("kontiki_migration_passed_streams")
            .unwrap_or_default()
    });
    // `migrate start` has one.
    let direct = open - passed - 1.0;
    if direct > 0.0 {
        note(&format!(
            "Warning: the source has about {direct} watch or keep-alive streams of clients that have not moved. A Go \
             client keeps its streams when its endpoints change, so restart it"
        ));
    }
}

/// Checks that the source is that of the migration, and has all revisions of the copy. Returns its revision.
fn check_source(source: &mut Client, state: &MigrationResponse) -> Outcome<i64> {
    let header = read_header(source, "").map_err(|error| {
        let text = format!("cannot read from the source: {error}");
        Failure::new(error.exit_code(), text)
    })?;
    check_history(header.cluster_id, header.revision, state)?;
    Ok(header.revision)
}

/// `revision` is one that the source had after `state` was read.
fn check_history(cluster: u64, revision: i64, state: &MigrationResponse) -> Outcome {
    let copied = state.header.unwrap_or_default().revision;
    match state.phase() {
        MigrationPhase::Unstarted => Ok(()),
        _ if cluster != state.source => Err(Failure::error(MigrationRefusal::OtherSource)),
        _ if revision < copied => Err(Failure::error(format!(
            "the source is at revision {revision} and the copy at {copied}, so the source has another history: \
             {START_AGAIN}"
        ))),
        _ => Ok(()),
    }
}

/// A source that denies the listing may have such keys.
fn has_v2_keys(source: &Client) -> bool {
    match source.form("GET", "/v2/keys/", "") {
        Ok((200, body)) => serde_json::from_str::<serde_json::Value>(&body)
            .is_ok_and(|listing| listing["node"]["nodes"].get(0).is_some()),
        Ok((status, _)) => matches!(status, 401 | 403),
        Err(_) => false,
    }
}

fn refusal(refusal: impl Into<MigrationRefusal>) -> kontiki_engine::shard::event::Refusal {
    refusal.into().into()
}

/// Reports a step on standard error.
fn note(text: &str) {
    use std::io::Write as _;
    let time = crate::changes::time_text(crate::changes::wall_ms());
    let _hidden = crate::progress::hide();
    // Ignore errors: a closed log must not interrupt a cut-over.
    let _ = writeln!(std::io::stderr(), "{time} {text}");
}
