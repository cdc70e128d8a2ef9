//! The steps of `--restore` and `--recover`. Both start a new cluster on one host, which the other hosts then join.
//!
//! ```text
//! stage the new data beside the old -> set the old data aside on all hosts -> rename the new data -> an ordinary plan
//! ```
//!
//! The new directory has a label with its source until the command succeeds. So a repeated command continues, and does
//! not discard the writes that the new cluster has taken meanwhile.

use std::fs::File;
use std::path::{Path, PathBuf};

use kontiki_node::io::clock;
use sha2::{Digest as _, Sha256};

use super::error::Error;
use super::inventory::Host;
use super::report::Report;
use super::ssh::quote;
use super::steps::Deployment;
use super::survey::State;
use super::{checks, files};
use crate::terminal::output::say;

/// Least rise of the revision, so that clients never see two states of one revision.
const REVISION_BUMP: i64 = 1_000_000_000;
const MANIFEST: &str = "manifest.json";

/// Snapshot, or directory of snapshots, on this machine.
pub(super) struct Backup {
    /// Each file with its name in the upload directory of the host.
    files: Vec<(PathBuf, String)>,
    digest: String,
}

impl Backup {
    pub(super) fn open(path: &Path) -> Result<Backup, Error> {
        let files = if path.join(MANIFEST).exists() {
            let shards = (0..).map(|shard| format!("shard-{shard}.db"));
            let names = shards
                .take_while(|name| path.join(name).exists())
                .chain([MANIFEST.into()]);
            names
                .map(|name| (path.join(&name), format!("backup/{name}")))
                .collect()
        } else if path.is_file() {
            vec![(path.to_owned(), "backup".into())]
        } else {
            return Err(Error::NoBackup(path.into()));
        };
        let mut digest = Sha256::new();
        for (path, _) in &files {
            File::open(path)
                .and_then(|mut file| std::io::copy(&mut file, &mut digest))
                .map_err(Error::file(path))?;
        }
        Ok(Backup {
            files,
            digest: format!("{:x}", digest.finalize()),
        })
    }
}

impl Deployment<'_> {
    /// Returns the label of the data that this run stages.
    pub(super) fn label(&self) -> &str {
        self.backup
            .as_ref()
            .map_or("recovery", |backup| &backup.digest)
    }

    /// Prints where the log of each stopped survivor ends. Fails if another log is newer than that of `chosen`.
    pub(super) fn compare_logs(&self, chosen: &Host, states: &[State]) -> Result<(), Error> {
        let read = |host: &Host| {
            let report = self.ssh(host).run("verify_data")?;
            let lines = report.lines().filter_map(|line| line.strip_prefix("log "));
            lines.for_each(|line| say!("      {}: {}", host.name, line.trim()));
            log_ends(&report).ok_or_else(|| Error::NoLog(host.name.clone()))
        };
        let own = read(chosen)?;
        for State { host, facts, .. } in states {
            if facts.has_data && !host.retired && host.name != chosen.name {
                let other = read(host)
                    .map_err(|error| Error::Uncompared(host.name.clone(), error.into()))?;
                if is_newer(&other, &own) {
                    return Err(Error::NewerLog(host.name.clone()));
                }
                if exceeds(&other, &own) {
                    say!(
                        "      Warning: {} may have writes that {} lacks",
                        host.name,
                        chosen.name
                    );
                }
            }
        }
        Ok(())
    }

    /// Makes the data directory of the new cluster beside the old data: from the backup, or else from that data.
    pub(super) fn stage(&self, host: &Host, states: &[State]) -> Result<(), Error> {
        let ssh = self.ssh(host);
        ssh.run("clear_staging")?;
        if let Some(backup) = &self.backup {
            for (path, name) in &backup.files {
                ssh.feed(
                    &format!("upload {name}"),
                    File::open(path).map_err(Error::file(path))?,
                )?;
            }
        } else {
            ssh.run("back_up_data")?;
        }
        // An earlier restore may have raised the revision since this backup.
        let headers = states
            .iter()
            .filter_map(|state| state.status.as_ref()?.header.as_ref());
        let seen = headers
            .map(|header| header.revision)
            .max()
            .filter(|_| self.backup.is_some());
        let flags = [
            format!("--name={}", host.name),
            format!("--initial-advertise-peer-urls={}", host.peer_url()),
            // With new ids, no member of an earlier cluster can disturb this one.
            format!(
                "--initial-cluster-token={}-{}",
                self.inventory.cluster,
                clock::wall().as_millis()
            ),
            format!("--bump-revision={}", REVISION_BUMP + seen.unwrap_or(0)),
        ];
        let report = Report(ssh.run(&format!(
            "restore {}",
            flags.map(|flag| quote(&flag)).join(" ")
        ))?);
        for line in report
            .0
            .lines()
            .filter(|line| !line.starts_with("identity "))
        {
            say!("      {line}");
        }
        checks::prefixes(self.inventory, host, &report)?;
        ssh.run(&format!("stage {}", self.label())).map(drop)
    }

    pub(super) fn activate(&self, host: &Host) -> Result<(), Error> {
        let variables = files::first_start(None, [host].into_iter());
        self.ssh(host)
            .run(&format!("activate {}", quote(&variables)))
            .map(drop)
    }
}

/// Last index, commit index and term of a shard.
type LogEnd = [u64; 3];

/// Returns the end of each shard's log, from the output of `kontiki verify`.
fn log_ends(report: &str) -> Option<Vec<LogEnd>> {
    let lines = report.lines().filter(|line| line.starts_with("log "));
    let words = lines.flat_map(|line| line.split([' ', ',']));
    let numbers: Vec<u64> = words.filter_map(|word| word.parse().ok()).collect();
    let (ends, rest) = numbers.as_chunks();
    (!ends.is_empty() && rest.is_empty()).then(|| ends.to_vec())
}

/// Returns whether `a` is the better source. Never true in both directions.
pub(super) fn is_newer(a: &[LogEnd], b: &[LogEnd]) -> bool {
    // Lost elections also raise a term, so missing committed entries decide first.
    let commits_beyond = |a: &[LogEnd], b: &[LogEnd]| {
        a.iter()
            .zip(b)
            .any(|([_, commit, _], [last, ..])| commit > last)
    };
    !commits_beyond(b, a) && (commits_beyond(a, b) || exceeds(a, b) && !exceeds(b, a))
}

/// Returns whether any index or term of `a` is higher than that of `b`.
fn exceeds(a: &[LogEnd], b: &[LogEnd]) -> bool {
    a.iter()
        .flatten()
        .zip(b.iter().flatten())
        .any(|(a, b)| a > b)
}
