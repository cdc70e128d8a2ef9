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
use kontiki_node::server::{RestoreError, check_backup};
use sha2::{Digest as _, Sha256};

use super::error::Error;
use super::inventory::Host;
use super::report::Report;
use super::ssh::quote;
use super::steps::Deployment;
use super::survey::State;
use super::{checks, files};
use crate::terminal::output::say;
use crate::terminal::progress;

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
        match progress::show_io("checking", || check_backup(path)) {
            // Its own text names a flag that this command lacks.
            Err(RestoreError::NoDigest { path }) => return Err(Error::Truncated(path)),
            checked => checked.map_err(Box::new)?,
        }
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

    /// Makes the data directory of the new cluster beside the old data: from the backup, or else from that data.
    pub(super) fn stage(&self, host: &Host, states: &[State]) -> Result<(), Error> {
        for state in states.iter().filter(|state| state.facts.has_data) {
            self.ssh(state.host).run("check_movable")?;
        }
        let ssh = self.ssh(host);
        if let Some(backup) = &self.backup {
            ssh.run("clear_staging")?;
            for (path, name) in &backup.files {
                ssh.feed(
                    &format!("upload {name}"),
                    File::open(path).map_err(Error::file(path))?,
                )?;
            }
        } else {
            self.save_survivor(host, states)?;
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
        let data = Report(ssh.run("verify $staging/data")?);
        for member in self.inventory.members() {
            checks::prefixes(self.inventory, member, &report)?;
            checks::room(self.inventory, member, &data)?;
        }
        ssh.run(&format!("stage {}", self.label())).map(drop)
    }

    pub(super) fn activate(&self, host: &Host) -> Result<(), Error> {
        let variables = files::first_start(None, [host].into_iter());
        self.ssh(host)
            .run(&format!("activate {}", quote(&variables)))
            .map(drop)
    }
}
