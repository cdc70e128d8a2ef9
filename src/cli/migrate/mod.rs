//! `kontiki migrate`: copies a running etcd or Kontiki, the *source*, into a new cluster, and then lets that serve.
//!
//! The command keeps no state: the new cluster has the phase and the last copied revision, and rejects every step that
//! does not continue them. So any number of commands may run, and each may be killed at any time.
//!
//! ```text
//! cut_over -> copier -> load     a snapshot, as far as the new cluster lacks it
//!                    -> target   batches of revisions, and the other steps
//! status, and both   -> history  whether the source is the right cluster, with the copy's history
//! status, cut_over   -> members  where the calls of clients go
//! ```

mod copier;
mod cut_over;
mod history;
mod load;
mod members;
mod retries;
mod status;
mod target;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use kontiki_client::flags::listed;
use kontiki_client::{Client, Fallback, Settings, in_parallel};
use kontiki_engine::shard::event::MigrationRefusal;
use kontiki_etcd::api::pb::etcdserverpb::StatusRequest;
use kontiki_etcd::api::pb::kontiki::{MigrationPhase, V2TreeRequest};
use kontiki_etcd::api::status::Code;

use self::copier::Copier;
use self::cut_over::Checks;
use self::retries::Retries;
use self::target::Target;
use crate::changes::snapshot::V2_INDEX_FIRST;
use crate::changes::stream::read_header;
use crate::changes::v2::hidden_paths;
use crate::changes::{time_text, wall_ms};
use crate::connect::flags::{Flags, duration};
use crate::terminal::failure::{Failure, Outcome, finish};
use crate::terminal::output::print_error;
use crate::terminal::print_line;

const HEADING: &str = "Source";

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
    /// Show the phase of the migration and its lag; exit 1 on any fault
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
        /// Do not begin a cut-over that is expected to hold calls for longer
        #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "2s")]
        max_hold: Duration,
        /// Finish although the source has keys of the v2 API, which are not copied
        #[arg(long)]
        without_v2: bool,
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
    /// Returns a client of the source, unless `--from` is missing. Gives `target` the source's login in any case.
    fn client(&self, flags: &Flags, target: &mut Client) -> Outcome<Option<Client>> {
        let ours = listed(&flags.cluster.endpoints);
        if let Some(both) = listed(&self.from)
            .iter()
            .find(|from| !self.from.is_empty() && ours.contains(from))
        {
            return Err(Failure::arguments(format!(
                "{both} is in both --from and --endpoints: --endpoints names the new cluster"
            )));
        }
        let mut flags = flags.clone();
        (flags.cluster.login, flags.cluster.password) = (self.from_user.clone(), None);
        if self.from.is_empty() {
            share_logins(&mut flags.settings()?, &mut target.settings);
            return Ok(None);
        }
        (flags.cluster.endpoints, flags.cluster.discovery_srv) = (self.from.clone(), None);
        flags.cluster.cacert = self.from_cacert.clone().or(flags.cluster.cacert);
        flags.cluster.cert = self.from_cert.clone().or(flags.cluster.cert);
        flags.cluster.key_file = self.from_key.clone().or(flags.cluster.key_file);
        let mut source = flags.client()?;
        (source.settings.shard, source.settings.is_local) = (None, false);
        share_logins(&mut source.settings, &mut target.settings);
        Ok(Some(source))
    }
}

/// The new cluster has its own users at first, and then those of the source. So its client needs both credentials.
fn share_logins(source: &mut Settings, target: &mut Settings) {
    let (theirs, ours) = (&mut source.access, &mut target.access);
    target.fallback = match ours.login {
        Some(_) => theirs.login.clone().map(Fallback::Login),
        None => ours.files.own.is_some().then_some(Fallback::Certificate),
    };
    theirs.login = theirs.login.take().or_else(|| ours.login.clone());
    ours.login = ours.login.take().or_else(|| theirs.login.clone());
}

impl Migrate {
    pub(crate) fn run(self) -> std::process::ExitCode {
        finish(self.try_run())
    }

    fn try_run(self) -> Outcome {
        let mut client = self.flags.client()?;
        let source = self.source.client(&self.flags, &mut client)?;
        let required = |source: Option<Client>| {
            source.ok_or_else(|| Failure::arguments("--from is missing: name the source's members"))
        };
        // The other commands outlast a restart of the new cluster.
        if matches!(self.command, Command::Status) {
            let results = in_parallel(&mut client.split(false)?, |one| one.connect(one.deadline()));
            if let [Err(error), ..] = &results[..]
                && results.iter().all(Result::is_err)
            {
                return Err(Failure::error(format!(
                    "cannot reach the new cluster: {error}. Check --endpoints and the TLS flags"
                )));
            }
        }
        let target = || -> Outcome<Target> {
            let mut target = Target::new(client);
            let cluster = target.state()?.header.unwrap_or_default().cluster_id;
            target.unreachable = history::bind(&mut target.client, "--endpoints", cluster)?;
            Ok(target)
        };
        let checks_hashes = !self.source.skip_hash_check;
        let format = self.flags.write_out;
        match self.command {
            Command::Status => status::run(target()?, source, format),
            Command::Abort => {
                required(source).and_then(|source| cut_over::abort(target()?, source))
            }
            Command::Finish {
                yes, force: true, ..
            } => cut_over::force(target()?, source, yes),
            Command::Finish {
                yes,
                max_hold,
                without_v2,
                ..
            } => {
                let source = required(source)?;
                let checks = Checks {
                    hashes: checks_hashes,
                    v2: !without_v2,
                };
                cut_over::finish(target()?, source, yes, checks, max_hold)
            }
            Command::Start { without_v2 } => {
                let source = required(source)?;
                start(target()?, source, without_v2, checks_hashes)
            }
        }
    }
}

fn start(mut target: Target, mut source: Client, without_v2: bool, checks_hashes: bool) -> Outcome {
    let state = target.state()?;
    if state.phase() == MigrationPhase::Promoted {
        return print_line(MigrationRefusal::Promoted.to_string());
    }
    history::check_stored(&state)?;
    history::bind_source(&mut source, &state)?;
    read_header(&mut source, "").map_err(history::unreadable)?;
    if !without_v2 {
        check_no_v2_keys(&mut source)?;
    }
    cut_over::clear_alarm(&mut source, &state)?;
    target.retries = Retries::endless();
    // An abort during the download of the snapshot must stay in force.
    let starts = matches!(
        state.phase(),
        MigrationPhase::Unstarted | MigrationPhase::Aborted
    );
    let mut copier = Copier::new(source, target, starts);
    let checked = copier.check_only_copy();
    let Err(failure) = checked.and_then(|_| copier.follow(checks_hashes));
    match copier.target.state()?.phase() {
        MigrationPhase::Promoted => print_line(MigrationRefusal::Promoted.to_string()),
        MigrationPhase::Aborted if failure.is(refusal(MigrationRefusal::Aborted)) => {
            print_line(MigrationRefusal::Aborted.to_string())
        }
        _ => Err(failure),
    }
}

fn check_no_v2_keys(source: &mut Client) -> Outcome {
    if may_have_v2_keys(source).map_err(history::unreadable)? {
        return Err(Failure::error(
            "the source may have keys of the v2 API, which a migration does not copy: add --without-v2, and copy them \
             with `kontiki ctl copy-v2` after the cut-over",
        ));
    }
    Ok(())
}

/// Returns false only if the source has shown that it has no such keys, or cannot have any.
fn may_have_v2_keys(source: &mut Client) -> Outcome<bool> {
    // Unlike a listing, this call covers hidden keys, and members without --enable-v2.
    match source.call(&V2TreeRequest { index_only: true }) {
        Err(error) if error.cause().has_code(Code::Unimplemented) => {}
        response => return Ok(response?.index > V2_INDEX_FIRST),
    }
    Ok(match source.form("GET", "/v2/keys/", "") {
        Ok((200, body)) => serde_json::from_str::<serde_json::Value>(&body).is_ok_and(|listing| {
            listing["node"]["nodes"].get(0).is_some()
                || !matches!(hidden_paths(source, ""), Ok(Some(paths)) if paths.is_empty())
        }),
        Ok((404, _)) => false,
        Ok((401 | 403, _)) => true,
        // The endpoint may serve only gRPC. etcd has had no v2 API since 3.6.
        _ => {
            let version = source.call(&StatusRequest {})?.version;
            version.starts_with("3.4.") || version.starts_with("3.5.")
        }
    })
}

fn refusal(refusal: impl Into<MigrationRefusal>) -> kontiki_engine::shard::event::Refusal {
    refusal.into().into()
}

/// Reports a step on standard error.
fn note(text: &str) {
    print_error(format!("{} {text}", time_text(wall_ms())));
}
