//! The download of one snapshot into a file, for `backup` and `ctl snapshot save`.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;

use kontiki_client::{Client, now};
use kontiki_datadir::paced_writer::PacedWriter;
use kontiki_engine::base::Instant;
use kontiki_etcd::api::maintenance::{SnapshotRequest, SnapshotResponse};
use kontiki_etcd::api::pb::etcdserverpb as pb;
use kontiki_etcd::api::pb::kontiki::ShardsRequest;
use kontiki_host::permission;

use crate::changes::snapshot::receive_snapshot;
use crate::terminal::failure::{Failure, Outcome};
use crate::terminal::progress;

pub(crate) fn require_single_endpoint(client: &mut Client) -> Outcome {
    if client.split(false)?.len() > 1 {
        return Err(Failure::error(
            "a snapshot is the state of one member: name a single endpoint",
        ));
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
pub(crate) fn download(
    client: &mut Client,
    request: SnapshotRequest,
    file: &File,
    path: &Path,
    due: Instant,
) -> Outcome<SnapshotResponse> {
    file.set_len(0).map_err(file_error(path))?;
    let status = "waiting for the member to prepare a snapshot";
    let (last, had_no_leader) = progress::show(status, || -> Outcome<_> {
        let had_no_leader = is_without_leader(client)?;
        let (mut received, mut writer) = (0_u64, PacedWriter::new(file));
        let write = |message: &SnapshotResponse| {
            received += message.blob.len() as u64;
            let [done, total] =
                [0, message.remaining_bytes].map(|more| received.saturating_add(more) >> 20);
            progress::LINE.set_message(format!("saving a snapshot: {done} of {total} MiB"));
            writer.write_all(&message.blob).map_err(file_error(path))
        };
        let last = receive_snapshot(client, request, |_| now() >= due, write)?;
        writer.write_all(&last.blob).map_err(file_error(path))?;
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

pub(crate) fn file_error(path: &Path) -> impl Fn(io::Error) -> Failure {
    |error| {
        let error = permission::explain(path, error);
        Failure::error(format!("{}: {error}", path.display()))
    }
}
