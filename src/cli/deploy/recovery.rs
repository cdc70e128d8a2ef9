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

use kontiki_client::shell::{join, quote};
use kontiki_etcd::backup::digest::FileDigest;
use kontiki_host::clock;
use kontiki_node::server::{RestoreError, check_backup};

use super::error::Error;
use super::inventory::{Host, Inventory};
use super::logins::Logins;
use super::report::Report;
use super::ssh::Ssh;
use super::steps::Deployment;
use super::survey::State;
use super::{checks, files};
use crate::terminal::output::say;
use crate::terminal::progress;

/// Least rise of the revision, so that clients never see two states of one revision.
const REVISION_BUMP: i64 = 1_000_000_000;
const MANIFEST: &str = "manifest.json";

/// Snapshot, or directory of snapshots.
pub(super) struct Backup {
    place: Place,
    digest: String,
}

enum Place {
    /// Each file of this machine, with its name in the upload directory of the host.
    Local(Vec<(PathBuf, String)>),
    Host {
        name: String,
        path: String,
    },
}

impl Backup {
    /// Checks a backup on this machine, or at `NAME:/PATH` on a member's host.
    pub(super) fn open(
        source: &Path,
        inventory: &Inventory,
        logins: &Logins,
    ) -> Result<Backup, Error> {
        let remote = source.to_str().and_then(|text| text.split_once(':'));
        let Some((name, path)) =
            remote.filter(|(_, path)| path.starts_with('/') && !source.exists())
        else {
            return Backup::open_local(source);
        };
        let host = inventory.members().find(|host| host.name == name);
        let ssh = Ssh {
            host: host.ok_or_else(|| Error::UnknownName(name.into()))?,
            logins,
        };
        let check = || ssh.run(&format!("check_backup {}", quote(path)));
        let report = Report(progress::show(
            &format!("checking the backup on {name}"),
            check,
        )?);
        Ok(Backup {
            digest: files::digest(report.text("sum")),
            place: Place::Host {
                name: name.into(),
                path: path.into(),
            },
        })
    }

    /// Returns the name of the host that has the backup.
    pub(super) fn host(&self) -> Option<&str> {
        match &self.place {
            Place::Local(_) => None,
            Place::Host { name, .. } => Some(name),
        }
    }

    /// Puts the backup into the staging directory.
    fn deliver(&self, ssh: &Ssh) -> Result<(), Error> {
        ssh.run("clear_staging")?;
        match &self.place {
            Place::Host { path, .. } => ssh.run(&format!("copy_backup {}", quote(path))).map(drop),
            Place::Local(files) => files.iter().try_for_each(|(path, name)| {
                let file = File::open(path).map_err(Error::file(path))?;
                ssh.feed(&format!("upload {name}"), file).map(drop)
            }),
        }
    }

    fn open_local(path: &Path) -> Result<Backup, Error> {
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
            // Their own texts name flags that this command lacks.
            Err(RestoreError::NoDigest { path }) => return Err(Error::Truncated(path)),
            Err(RestoreError::OneShard { path, part }) => {
                return Err(Error::OneShard(path, part.shard.0));
            }
            checked => checked.map_err(Box::new)?,
        }
        let mut digest = FileDigest::default();
        for (path, _) in &files {
            File::open(path)
                .and_then(|mut file| std::io::copy(&mut file, &mut digest))
                .map_err(Error::file(path))?;
        }
        Ok(Backup {
            place: Place::Local(files),
            digest: digest.to_string(),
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
        match &self.backup {
            Some(backup) => backup.deliver(&ssh)?,
            None => self.save_survivor(host, states)?,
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
        let report = Report(ssh.run(&format!("restore {}", join(flags)))?);
        for line in report
            .0
            .lines()
            .filter(|line| !line.starts_with("identity "))
        {
            say!("      {line}");
        }
        let data = Report(ssh.run("verify $staging/data")?);
        for member in self.inventory.members() {
            checks::prefixes(self.inventory, member, &report).map_err(|error| match error {
                Error::Prefixes(name, found) if self.backup.is_some() => {
                    Error::BackupPrefixes(name, found)
                }
                error => error,
            })?;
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
