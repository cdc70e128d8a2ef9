//! `kontiki restore` and `kontiki ctl snapshot restore`: the flags of `etcdutl snapshot restore`, and their checks.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{fs, io};

use kontiki_engine::base::ShardId;
use kontiki_node::config::{self, ConfigError, Given, Place, Url};
use kontiki_node::server::{self, RestoreCommand, RestoreError};

use crate::etcd_names::Program;
use crate::terminal::progress;

/// Highest value of `--bump-revision`: revisions stay far below the end of their range.
const BUMP_MAX: u64 = 1 << 60;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Snapshot of Kontiki or etcd, directory of `kontiki backup`, or copy of member/snap/db of a stopped etcd
    file: OsString,
    /// Restore a file with only this shard of its cluster, as a cluster without shards
    #[arg(long, value_name = "NUMBER")]
    shard: Option<u32>,
    /// New data directory; NAME.kontiki by default, or NAME.etcd as etcdutl or etcdctl
    #[arg(long, value_name = "DIRECTORY")]
    data_dir: Option<OsString>,
    /// New directory for the log, on another disk; inside --data-dir by default
    #[arg(long, value_name = "DIRECTORY")]
    wal_dir: Option<OsString>,
    /// Name of the member
    #[arg(long, default_value = "default")]
    name: String,
    /// All members of the new cluster, as name=url,...; this member alone by default
    #[arg(long, value_name = "MEMBERS")]
    initial_cluster: Option<String>,
    /// Token that distinguishes clusters with equal URLs; part of all ids
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    initial_cluster_token: String,
    /// Peer URLs of this member, comma-separated
    #[arg(long, value_name = "URLS", default_value = "http://localhost:2380")]
    initial_advertise_peer_urls: String,
    /// Accept a file with a missing or wrong checksum; required for a copy of member/snap/db
    #[arg(long)]
    skip_hash_check: bool,
    /// Raise the revision by this much, so that clients never see two states of one revision; needs --mark-compacted
    #[arg(long, value_name = "NUMBER", default_value = "0")]
    bump_revision: String,
    /// Compact the history before the raised revision, so that clients restart their watches and caches
    #[arg(long)]
    mark_compacted: bool,
}

/// Restores a snapshot, and shows the progress. Returns a line about the result.
pub(crate) fn restore(command: &RestoreCommand) -> Result<String, RestoreError> {
    let best = best_inside(&command.file);
    if !best.is_empty() {
        let names = Vec::from_iter(best.iter().map(|path| path.display().to_string()));
        return Err(RestoreError::Read {
            path: command.file.clone(),
            source: io::Error::other(format!(
                "it is a directory of backups; name one of them, such as {}",
                names.join(", or from an earlier history ")
            )),
        });
    }
    progress::show_io("restoring", || server::restore(command))
}

/// Returns the complete backup with the most writes of each history, in a directory that is not itself a backup.
///
/// The last history comes first, but may be that of an empty cluster. Among equals, prefers a confirmed backup, and then
/// the later one.
fn best_inside(directory: &Path) -> Vec<PathBuf> {
    let has_manifest = |path: &Path| path.join("manifest.json").exists();
    if has_manifest(directory) {
        return Vec::new();
    }
    let entries = directory.read_dir().into_iter().flatten().flatten();
    let mut paths = Vec::from_iter(entries.map(|entry| entry.path()));
    paths.retain(|path| has_manifest(path) && path.extension() != Some("part".as_ref()));
    paths.sort_by_key(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        (!name.starts_with("unconfirmed"), path.clone())
    });
    let history = |path: &Path| fs::read(path.join("history-id")).ok();
    let writes = |path: &PathBuf| {
        let label = fs::read(path.join("revisions")).unwrap_or_default();
        let revisions: Vec<i64> = serde_json::from_slice(&label).unwrap_or_default();
        // Without a history, revisions are not comparable.
        history(path).map(|_| revisions.into_iter().map(i128::from).sum::<i128>())
    };
    let mut best = Vec::new();
    while let Some(last) = paths.last().map(|path| history(path)) {
        best.extend(
            paths
                .extract_if(.., |path| history(path) == last)
                .max_by_key(writes),
        );
    }
    best
}

impl Arguments {
    pub(crate) fn check(self) -> Result<RestoreCommand, ConfigError> {
        let bump_revision = self.bump_revision()?;
        let parse = |url: &str| {
            Url::parse(url).map_err(|fault| ConfigError::Url {
                place: Place::Flag("initial-advertise-peer-urls"),
                url: url.to_owned(),
                fault,
            })
        };
        let urls = config::tidy_list(&self.initial_advertise_peer_urls);
        let mut advertised = urls.split(',').map(parse).collect::<Result<Vec<_>, _>>()?;
        advertised.sort();
        let founding = config::discovered(
            "initial-cluster",
            config::tidy_list(&self.initial_cluster.unwrap_or_default()),
            &self.name,
            &advertised,
            &self.initial_cluster_token,
        )?;
        server::check_advertised(&founding, &advertised)?;
        let path = |text: Option<OsString>| text.filter(|text| !text.is_empty()).map(PathBuf::from);
        Ok(RestoreCommand {
            file: self.file.into(),
            shard: self.shard.map(ShardId),
            data_dir: path(self.data_dir)
                .unwrap_or_else(|| Program::current().default_data_dir(&self.name)),
            wal_dir: path(self.wal_dir),
            name: self.name,
            founding,
            checks_digest: !self.skip_hash_check,
            bump_revision,
        })
    }

    fn bump_revision(&self) -> Result<i64, ConfigError> {
        let given = Given::flag("bump-revision", &self.bump_revision);
        match (self.bump_revision.parse::<u64>(), self.mark_compacted) {
            (Ok(bump @ 0), false) | (Ok(bump @ 1..=BUMP_MAX), true) => Ok(bump.cast_signed()),
            (Ok(0), true) => Err(ConfigError::Needs {
                given: Given::flag("mark-compacted", "true"),
                needed: "bump-revision",
            }),
            (Ok(1..=BUMP_MAX), false) => Err(ConfigError::Needs {
                given,
                needed: "mark-compacted",
            }),
            _ => Err(ConfigError::OutOfRange {
                given,
                bounds: format!("0 to {BUMP_MAX}"),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;

    fn parse(line: &str) -> RestoreCommand {
        let command = Arguments::augment_args(clap::Command::new("restore").no_binary_name(true));
        let matches = command.get_matches_from(line.split_whitespace());
        let arguments = Arguments::from_arg_matches(&matches).expect(line);
        arguments.check().expect(line)
    }

    /// Goal: the flags of etcdutl, with its defaults.
    #[test]
    fn flags_reach_their_fields() {
        let alone = parse("snapshot.db");
        assert_eq!(alone.file, PathBuf::from("snapshot.db"));
        assert_eq!(alone.data_dir, PathBuf::from("default.kontiki"));
        assert_eq!((alone.founding.members.len(), alone.bump_revision), (1, 0));
        assert!(alone.checks_digest && alone.wal_dir.is_none());
        let one = parse(
            "--data-dir d --name=b --initial-cluster a=http://x:1,b=http://x:2, f --wal-dir w \
             --initial-advertise-peer-urls http://x:2 --skip-hash-check --bump-revision 7 --mark-compacted",
        );
        assert_eq!((one.founding.members.len(), one.bump_revision), (2, 7));
        assert_eq!((one.name.as_str(), one.checks_digest), ("b", false));
        assert_eq!(one.wal_dir, Some(PathBuf::from("w")));
    }
}
