//! `snapshot`. A saved file gets its name only when it is complete, checked and durable.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use kontiki_client::{Client, NEVER, now};
use kontiki_datadir::directory::rename_durably;
use kontiki_datadir::private;
use kontiki_engine::base::Instant;
use kontiki_etcd::api::maintenance::{SnapshotRequest, SnapshotResponse};
use kontiki_etcd::api::pb::etcdserverpb as pb;
use kontiki_etcd::api::pb::kontiki::ShardsRequest;
use kontiki_host::permission;

use super::snapshot_file;
use crate::backup::restore;
use crate::changes::snapshot::receive_snapshot;
use crate::connect::flags::Flags;
use crate::terminal::failure::{EXIT_INTERRUPTED, Failure, Outcome};
use crate::terminal::{print, print_line, progress};

#[derive(Subcommand)]
pub(crate) enum Snapshot {
    /// Save the state of one member in a file
    Save { file: PathBuf },
    /// Print hash, revision, number of keys and size of a file
    Status { file: PathBuf },
    /// Create the data directory of a new Kontiki member from a file
    Restore(Restore),
}

#[derive(Args)]
pub(crate) struct Restore {
    #[command(flatten)]
    arguments: restore::Arguments,
    #[arg(long, hide = true)]
    initial_memory_map_size: Option<u64>,
}

impl Snapshot {
    pub(super) fn run(self, flags: &Flags) -> Outcome {
        match self {
            Snapshot::Save { file } => {
                let client = flags.patient_client()?;
                let due = flags.command_timeout.map_or(NEVER, |time| now() + time);
                save(client, &file, due).map_err(|failure| Failure::new(EXIT_INTERRUPTED, failure))
            }
            Snapshot::Status { file } => snapshot_file::status(&file, flags.printer()),
            Snapshot::Restore(restore) => restore.run(),
        }
    }
}

impl Restore {
    pub(super) fn run(self) -> Outcome {
        if self.initial_memory_map_size.is_some() {
            eprintln!("Warning: --initial-memory-map-size has no effect: no database is mapped");
        }
        let command = self.arguments.check().map_err(Failure::arguments)?;
        print(restore::restore(&command).map_err(Failure::error)?)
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
    let file = private::open(&part).map_err(file_error(&part))?;
    // Other errors come from a file system without locks.
    if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
        return Err(Failure::error(format!(
            "{}: another process is saving a snapshot there: wait for it, or choose another name",
            part.display()
        )));
    }
    let saved =
        download(&mut client, SnapshotRequest::default(), &file, &part, due).and_then(|last| {
            rename_durably(&part, path).map_err(file_error(path))?;
            Ok(last.version)
        });
    // Ignore errors: the first one is reported.
    let version = saved.inspect_err(|_| drop(fs::remove_file(&part)))?;
    print_line(format!("Snapshot saved at {}", path.display()))?;
    if !version.is_empty() {
        print_line(format!("Server version {version}"))?;
    }
    Ok(())
}

/// Returns whether the member, or the shard in the settings, has no leader.
fn is_without_leader(client: &mut Client) -> Outcome<bool> {
    let Some(id) = client.settings.shard else {
        return Ok(client.call(&pb::StatusRequest {})?.leader == 0);
    };
    let mut shards = client.call(&ShardsRequest {})?.shards.into_iter();
    Ok(shards.any(|shard| shard.id == id && shard.leader == 0))
}

/// Writes a snapshot, whose last message is the digest of the earlier ones. Returns that message.
/// Warns if the member has no leader.
pub(super) fn download(
    client: &mut Client,
    request: SnapshotRequest,
    mut file: &File,
    path: &Path,
    due: Instant,
) -> Outcome<SnapshotResponse> {
    file.set_len(0).map_err(file_error(path))?;
    let status = "waiting for the member to prepare a snapshot";
    let (last, had_no_leader) = progress::show(status, || -> Outcome<_> {
        let had_no_leader = is_without_leader(client)?;
        let mut received = 0_u64;
        let write = |message: &SnapshotResponse| {
            received += message.blob.len() as u64;
            let [done, total] =
                [0, message.remaining_bytes].map(|more| received.saturating_add(more) >> 20);
            progress::LINE.set_message(format!("saving a snapshot: {done} of {total} MiB"));
            file.write_all(&message.blob).map_err(file_error(path))
        };
        let last = receive_snapshot(client, request, |_| now() >= due, write)?;
        file.write_all(&last.blob).map_err(file_error(path))?;
        file.sync_all().map_err(file_error(path))?;
        // An isolated member notices the loss of its leader only after an election timeout.
        let has_lost_leader = !had_no_leader && matches!(is_without_leader(client), Ok(true));
        Ok((last, had_no_leader || has_lost_leader))
    })?;
    if had_no_leader {
        eprintln!(
            "Warning: the snapshot may lack acknowledged writes: {} has no leader. If another member has a leader, \
             save the snapshot there",
            client.endpoint()
        );
    }
    Ok(last)
}

pub(super) fn file_error(path: &Path) -> impl Fn(io::Error) -> Failure {
    |error| {
        let error = permission::explain(path, error);
        Failure::error(format!("{}: {error}", path.display()))
    }
}
