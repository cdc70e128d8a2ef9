//! `snapshot`. A saved file gets its name only when it is complete, checked and durable.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use kontiki_engine::base::Instant;
use kontiki_etcd::api::pb::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use kontiki_etcd::api::pb::kontiki::ShardsRequest;
use kontiki_node::config::{RestoreInvocation, parse_restore};
use kontiki_node::server;
use sha2::{Digest as _, Sha256};

use super::snapshot_file;
use crate::ctl::calls::Request as _;
use crate::ctl::client::{Client, NEVER, now};
use crate::ctl::failure::{EXIT_INTERRUPTED, Failure, Outcome};
use crate::ctl::flags::Flags;
use crate::ctl::terminal::{print, print_line};

#[derive(Subcommand)]
pub(crate) enum Snapshot {
    /// Save the state of one member in a file
    Save { file: PathBuf },
    /// Print hash, revision, number of keys and size of a file
    Status { file: PathBuf },
    /// Make the data directory of a new member of Kontiki from a file
    Restore(Restore),
}

#[derive(Args)]
pub(crate) struct Restore {
    file: String,
    /// New directory of the data; NAME.kontiki by default
    #[arg(long)]
    data_dir: Option<String>,
    /// New directory of the log
    #[arg(long)]
    wal_dir: Option<String>,
    /// Name of the member
    #[arg(long)]
    name: Option<String>,
    /// All members of the new cluster: name=url,...
    #[arg(long)]
    initial_cluster: Option<String>,
    /// Part of all ids of the new cluster
    #[arg(long)]
    initial_cluster_token: Option<String>,
    /// URLs of this member for the other members
    #[arg(long)]
    initial_advertise_peer_urls: Option<String>,
    /// Accept a file without a valid digest
    #[arg(long)]
    skip_hash_check: bool,
    /// Raise the revision by this much
    #[arg(long)]
    bump_revision: Option<String>,
    /// Compact everything before the raised revision
    #[arg(long)]
    mark_compacted: bool,
    #[arg(long, hide = true)]
    initial_memory_map_size: Option<u64>,
}

impl Snapshot {
    pub(super) fn run(self, flags: &Flags) -> Outcome {
        match self {
            Snapshot::Save { file } => {
                let client = flags.client()?;
                let due = flags.command_timeout.map_or(NEVER, |time| now() + time);
                save(client, &file, due).map_err(|failure| Failure::new(EXIT_INTERRUPTED, failure))
            }
            Snapshot::Status { file } => snapshot_file::status(&file, flags.printer()),
            Snapshot::Restore(restore) => restore.run(),
        }
    }
}

impl Restore {
    /// Runs `kontiki restore`, which has the defaults and the checks.
    fn run(self) -> Outcome {
        if self.initial_memory_map_size.is_some() {
            eprintln!("Warning: --initial-memory-map-size has no effect: no database is mapped");
        }
        let flags = [
            ("data-dir", self.data_dir),
            ("wal-dir", self.wal_dir),
            ("name", self.name),
            ("initial-cluster", self.initial_cluster),
            ("initial-cluster-token", self.initial_cluster_token),
            (
                "initial-advertise-peer-urls",
                self.initial_advertise_peer_urls,
            ),
            ("skip-hash-check", Some(self.skip_hash_check.to_string())),
            ("bump-revision", self.bump_revision),
            ("mark-compacted", Some(self.mark_compacted.to_string())),
        ];
        let words: Vec<_> = flags
            .into_iter()
            .filter_map(|(name, value)| Some(format!("--{name}={}", value?)))
            .chain([self.file])
            .collect();
        match parse_restore(&words).map_err(Failure::arguments)? {
            RestoreInvocation::Print(text) => print(text),
            RestoreInvocation::Run(command) => {
                print(server::restore(&command).map_err(Failure::error)?)
            }
        }
    }
}

pub(super) fn require_single_endpoint(client: &mut Client) -> Outcome {
    if client.split(false)?.len() > 1 {
        return Err(Failure::error(
            "a snapshot is the state of one member: name a single endpoint",
        ));
    }
    Ok(())
}

fn save(mut client: Client, path: &Path, due: Instant) -> Outcome {
    require_single_endpoint(&mut client)?;
    let part = path.with_added_extension("part");
    let saved = download(&mut client, &part, due).and_then(|(version, _)| {
        publish(&part, path).map_err(file_error(path))?;
        Ok(version)
    });
    // Ignore errors: the file may never have been created.
    let version = saved.inspect_err(|_| drop(fs::remove_file(&part)))?;
    print_line(format!("Snapshot saved at {}", path.display()))?;
    if client
        .call(&ShardsRequest {})
        .is_ok_and(|response| response.shards.len() > 1)
    {
        eprintln!(
            "Warning: the snapshot lacks the keys of the other shards; `kontiki backup` saves all shards"
        );
    }
    if !version.is_empty() {
        print_line(format!("Server version {version}"))?;
    }
    Ok(())
}

/// Writes a snapshot, whose last message is the digest of the earlier ones. Returns the version of its storage, and
/// the digest.
pub(super) fn download(
    client: &mut Client,

    path: &Path,
    due: Instant,
) -> Outcome<(String, String)> {
    let mut file = File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)
        .map_err(file_error(path))?;
    client.stream(SnapshotRequest::PATH, &[])?;
    client.send(&SnapshotRequest {}, true)?;
    let (mut digest, mut last) = (Sha256::new(), SnapshotResponse::default());
    while let Some(message) = client.receive::<SnapshotResponse>(due)? {
        file.write_all(&message.blob).map_err(file_error(path))?;
        digest.update(&last.blob);
        last = message;
    }
    if digest.finalize()[..] != last.blob[..] {
        return Err(Failure::error(
            "the snapshot does not end with the digest of its content",
        ));
    }
    file.sync_all().map_err(file_error(path))?;
    Ok((last.version, format!("{:x}", last.blob)))
}

pub(super) fn publish(part: &Path, path: &Path) -> io::Result<()> {
    fs::rename(part, path)?;
    File::open(path.with_file_name("."))?.sync_all()
}

pub(super) fn file_error(path: &Path) -> impl Fn(io::Error) -> Failure {
    |error| Failure::error(format!("{}: {error}", path.display()))
}
