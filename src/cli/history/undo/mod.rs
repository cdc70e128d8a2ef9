//! `kontiki undo`: returns keys to what they were, by new writes.
//!
//! `sources` reads what each key was and is. `plan` decides for each key, `file` keeps the decisions, and `apply` writes
//! them. No write happens before the whole plan is in the file, and each is guarded by the revision of its key.

mod apply;
mod file;
mod plan;
mod sources;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use kontiki_client::shell::quote_path;
use kontiki_engine::keyspace::revision::FIRST_MAIN;

use self::file::{Draft, PlanFile};
use self::plan::{Planner, Totals};
use self::sources::{Past, Point};
use super::ArchiveFlags;
use super::cluster::Cluster;
use super::scope::Scope;
use super::text::{Lines, counted, size};
use crate::backup::archive::{Goal, Reader, parse_time};
use crate::connect::flags::{Flags, Format};
use crate::connect::keys::{bytes, prefix_range};
use crate::terminal::failure::{Failure, Outcome, finish};
use crate::terminal::progress;

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("point").args(["revision", "to_revision", "to_time"]).required(true))]
pub(crate) struct Undo {
    /// Take back this revision, or the revisions FIRST-LAST
    #[arg(long, value_name = "REVISIONS", value_parser = parse_revisions)]
    revision: Option<(i64, i64)>,
    /// Return the prefix to its state at this revision
    #[arg(long, value_name = "REVISION", requires = "prefix", value_parser = clap::value_parser!(i64).range(1..))]
    to_revision: Option<i64>,
    /// Return the prefix to its state at this time, such as 2027-01-31T14:05:00Z; needs --from
    #[arg(long, value_name = "TIME", requires_all = ["prefix", "from"], value_parser = parse_time)]
    to_time: Option<i64>,
    /// Only the keys that begin with this
    #[arg(long)]
    prefix: Option<OsString>,
    /// Revision of the plan that you have read; keys that have changed after it stay
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    seen: Option<i64>,
    /// Make the writes of the plan
    #[arg(long)]
    apply: bool,
    /// Directory for the private file that holds the old values until all are written
    #[arg(long, value_name = "DIRECTORY", default_value = ".")]
    work_dir: PathBuf,
    #[command(flatten)]
    archive: ArchiveFlags,
    #[command(flatten)]
    flags: Flags,
}

impl Undo {
    pub(crate) fn run(self) -> ExitCode {
        let mut out = Lines::new(self.flags.hex);
        let outcome = self.connect().and_then(|mut cluster| {
            progress::show("reading the old values", || {
                self.undo(&mut cluster, &mut out)
            })
        });
        finish(outcome.and(out.flush()))
    }

    fn connect(&self) -> Outcome<Cluster> {
        if self.flags.write_out != Format::Simple {
            return Err(Failure::unsupported("use --write-out simple"));
        }
        if self.apply && self.revision.is_none() && self.seen.is_none() {
            return Err(Failure::arguments(
                "returning a prefix to a point needs --seen: run this without --apply, and then the command that it prints",
            ));
        }
        let prefix = self.prefix.as_deref().map(bytes).unwrap_or_default();
        let mut cluster = Cluster::connect(&self.flags, prefix_range(&prefix))?;
        if let Some(seen) = self.seen.filter(|seen| *seen > cluster.revision) {
            return Err(cluster.future(seen));
        }
        // The cluster has taken each old value once, so only its own limit should count.
        if self.flags.max_request_bytes == 0 {
            cluster.client.settings.request_bytes_max = u64::MAX;
        }
        Ok(cluster)
    }

    fn undo(&self, cluster: &mut Cluster, out: &mut Lines) -> Outcome {
        let path = self.file_path(cluster);
        let (mut timeline, mut seen) = (None, self.seen);
        let past = match PlanFile::open(&path)? {
            Some(file) => {
                let planned = file.revision()?;
                if planned > cluster.revision {
                    return Err(Failure::error(format!(
                        "{} has an undo of revision {planned}, and the cluster is only at {}, so it has another history: \
                         move that file away",
                        quote_path(&path),
                        cluster.revision
                    )));
                }
                // A client may have deleted a key that the first attempt has created.
                seen.get_or_insert(planned);
                out.push(format!(
                    "continuing with the old values in {}",
                    quote_path(&path)
                ))?;
                Past::Saved(file)
            }
            None => {
                self.check_seen(cluster)?;
                let reader = self.archive.open(self.to_time)?;
                timeline = reader.as_ref().map(|reader| reader.timeline);
                self.read_past(cluster, reader.as_ref(), out)?
            }
        };
        cluster.refresh()?;
        let mut draft = self
            .apply
            .then(|| Draft::create(&path, cluster.revision))
            .transpose()?;
        let is_repeat = matches!(past, Past::Saved(_));
        let mut planner = Planner::new(cluster, seen, self.revision.is_some(), is_repeat)?;
        past.compare(cluster, &mut |entry, current| match (
            planner.decide(entry, current.as_ref(), out)?,
            &mut draft,
        ) {
            (Some(entry), Some(draft)) => draft.push(&entry),
            _ => Ok(()),
        })?;
        let totals = planner.totals;
        out.push(totals.summary())?;
        let Some(draft) = draft else {
            // Further flags would name another file.
            let seen = self.seen.is_none() && !is_repeat;
            let seen = seen.then(|| format!("--seen {}", cluster.revision));
            let timeline = timeline.filter(|_| self.archive.timeline.is_none());
            let flags = timeline
                .map(|id| format!("--timeline {id}"))
                .into_iter()
                .chain(seen);
            return print_command(cluster, &totals, flags, out);
        };
        let file = draft.publish()?;
        out.flush()?;
        let applied =
            check_room(cluster, &totals).and_then(|()| apply::run(cluster, &file, &totals, out));
        let stay_count =
            totals.stay_count + applied.map_err(|failure| unfinished(failure, &file))?;
        file.remove()?;
        match stay_count {
            0 => Ok(()),
            _ => Err(Failure::error(format!(
                "the undo has left out {}: see the lines that begin with `stay`",
                counted(stay_count, "key")
            ))),
        }
    }

    /// Fails early if the changes after `--seen` are no longer known.
    fn check_seen(&self, cluster: &mut Cluster) -> Outcome {
        match self.seen {
            Some(seen) if self.archive.from.is_some() && cluster.is_compacted(seen)? => {
                Err(plan::outdated(seen))
            }
            _ => Ok(()),
        }
    }

    fn read_past(
        &self,
        cluster: &mut Cluster,
        reader: Option<&Reader>,
        out: &mut Lines,
    ) -> Outcome<Past> {
        let point = match (self.revision, self.to_revision, self.to_time) {
            (Some((first, last)), ..) => Point::Before { first, last },
            (_, Some(revision), _) => Point::At(Goal::Revision(revision)),
            (.., time_ms) => Point::At(Goal::Time(time_ms.expect("clap requires a point"))),
        };
        let (past, revision) = match reader {
            None => Past::of_cluster(cluster, point)?,
            Some(reader) => {
                let scope = &cluster.scope;
                let archived =
                    Scope::new(scope.range.clone(), &reader.prefixes(), self.flags.shard)?;
                if archived.pieces != scope.pieces {
                    return Err(Failure::error(
                        "the archive and the cluster have other shards: name a --prefix inside one shard of both",
                    ));
                }
                out.push(format!("the old values are from {}", reader.title()))?;
                if reader.cluster() != cluster.id {
                    out.push(format!(
                        "the writes go to another cluster, {:x}",
                        cluster.id
                    ))?;
                }
                Past::of_archive(reader, &archived, point)?
            }
        };
        out.push(match point {
            Point::Before { first, last } if first == last => {
                format!("taking back revision {first}")
            }
            Point::Before { first, last } => format!("taking back revisions {first} to {last}"),
            Point::At(_) => format!("returning to revision {revision}"),
        })?;
        Ok(past)
    }

    /// Returns a path that only a repeat of this undo uses.
    fn file_path(&self, cluster: &Cluster) -> PathBuf {
        let point = (self.revision, self.to_revision, self.to_time, self.seen);
        let source = (&self.archive.from, self.archive.timeline);
        let identity = (cluster.id, &cluster.scope.pieces, point, source);
        self.work_dir.join(file::name(&format!("{identity:?}")))
    }
}

/// Prints this command line with further `flags`.
fn print_command(
    cluster: &mut Cluster,
    totals: &Totals,
    flags: impl Iterator<Item = String>,
    out: &mut Lines,
) -> Outcome {
    if totals.step_count == 0 {
        return Ok(());
    }
    if let Err(failure) = check_room(cluster, totals) {
        out.push(format!("warning: {failure}"))?;
    }
    let mut words = without_secrets(std::env::args_os());
    words.extend(flags);
    out.push("nothing was written. To apply this plan, run:")?;
    out.push(format!("  {} --apply", words.join(" ")))
}

fn check_room(cluster: &mut Cluster, totals: &Totals) -> Outcome {
    match cluster.room_bytes()?.map(|room| room as usize) {
        Some(room) if room < totals.needed_bytes => Err(Failure::error(format!(
            "the old values need {}, but the cluster has room for {}: raise its quota or memory, or free space, defragment an etcd, and disarm any alarm",
            size(totals.needed_bytes),
            size(room)
        ))),
        _ => Ok(()),
    }
}

fn unfinished(failure: Failure, file: &PlanFile) -> Failure {
    Failure::error(format!(
        "{failure}\nThe undo is not finished. Its old values are in {}, so the same command continues it, also after a compaction",
        quote_path(&file.path)
    ))
}

/// Quotes the words of a command line. Leaves out the password, for which the command then asks, and the token.
fn without_secrets(words: impl Iterator<Item = OsString>) -> Vec<String> {
    let (mut kept, mut words) = (Vec::new(), words);
    while let Some(word) = words.next() {
        let text = word.to_string_lossy();
        let (flag, value) = text
            .split_once('=')
            .map_or((&*text, None), |(flag, value)| (flag, Some(value)));
        let mut value = || {
            value
                .map(str::to_owned)
                .or_else(|| words.next()?.into_string().ok())
        };
        match flag {
            "--password" => drop(value()),
            "--auth-jwt-token" => kept.extend(value().map(|_| format!("{flag} TOKEN"))),
            "--user" => {
                let login = value().unwrap_or_default();
                let user = login.split(':').next().unwrap_or_default();
                kept.push(format!("{flag} {}", quote_path(user)));
            }
            _ => kept.push(quote_path(&word)),
        }
    }
    kept
}

fn parse_revisions(text: &str) -> Result<(i64, i64), &'static str> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.trim().parse(), last.trim().parse()) {
        (Ok(first), Ok(last)) if FIRST_MAIN < first && first <= last => Ok((first, last)),
        _ => Err("write a revision above 1, or the first and the last one, such as 120-125"),
    }
}
