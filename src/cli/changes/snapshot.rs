//! The download of a snapshot, and the files that hold it.

use std::time::Duration;

use kontiki_client::{Client, ClientError, Request as _, TICK, now};
use kontiki_datadir::checkpoint::PacedFile;
pub(crate) use kontiki_engine::keyspace::v2::FIRST_INDEX as V2_INDEX_FIRST;
use kontiki_engine::keyspace::v2::Item;
use kontiki_etcd::api::maintenance::{SnapshotRequest, SnapshotResponse};
use kontiki_etcd::api::pb::etcdserverpb as pb;
use kontiki_etcd::api::pb::kontiki::{Shard, ShardsRequest};
use kontiki_etcd::api::status::Code;
use kontiki_etcd::backup::bbolt::{self, FileError};
use kontiki_etcd::backup::digest::FileDigest;
use kontiki_etcd::backup::v2;

use crate::terminal::failure::{Failure, Outcome};

pub(crate) const CORRUPT_SOURCE: &str = "\
the source has a CORRUPT alarm. After `kontiki migrate finish`, its data is stale: set --endpoints to the new cluster. \
Otherwise check its members";

pub(crate) type Database<'a> = bbolt::File<'a, PacedFile>;

pub(crate) fn open_database(file: &PacedFile) -> Result<Database<'_>, FileError> {
    Database::open(file, file.0.metadata()?.len())
}

/// Returns the index of a snapshot's v2 tree.
pub(crate) fn v2_index(snapshot: &Database<'_>) -> Result<u64, FileError> {
    let mut root = None;
    snapshot.bucket(v2::BUCKET, &mut |_, row| {
        root = root.take().or_else(|| Item::from_row(row));
        Ok::<_, FileError>(())
    })?;
    Ok(root.map_or(V2_INDEX_FIRST, |root| root.modified))
}

/// Returns the shards of a cluster. An etcd has one, also behind a member that passes its clients through.
pub(crate) fn list_shards(client: &mut Client) -> Outcome<Vec<Shard>> {
    match client.call(&ShardsRequest {}) {
        Err(error) if error.cause().has_code(Code::Unimplemented) => Ok(vec![Shard::default()]),
        response => Ok(response?.shards),
    }
}

/// Returns whether a member knows of the alarm that a cut-over leaves behind.
pub(crate) fn has_corrupt_alarm(status: &pb::StatusResponse) -> bool {
    let name = pb::AlarmType::Corrupt.as_str_name();
    status.errors.iter().any(|text| text.contains(name))
}

/// Passes each message of a snapshot to `write`, except the last. Returns that one, which has the verified digest.
///
/// Fails soon after `is_late` returns true. It gets the time since the last message.
pub(crate) fn receive_snapshot(
    client: &mut Client,
    request: SnapshotRequest,
    is_late: impl Fn(Duration) -> bool,
    mut write: impl FnMut(&SnapshotResponse) -> Outcome,
) -> Outcome<SnapshotResponse> {
    client.stream(pb::SnapshotRequest::PATH, &[])?;
    client.send(&request, true)?;
    let (mut digest, mut last, mut last_at) =
        (FileDigest::default(), SnapshotResponse::default(), now());
    while !is_late(now().since(last_at)) {
        match client.receive(now() + TICK) {
            Ok(Some(message)) => {
                write(&last)?;
                digest.update(&last.blob);
                (last, last_at) = (message, now());
            }
            Ok(None) if digest.bytes()[..] == last.blob[..] => return Ok(last),
            Ok(None) => {
                let text = "snapshot checksum mismatch: the download is incomplete or corrupt";
                return Err(Failure::error(text));
            }
            Err(ClientError::Late) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(ClientError::Late.into())
}
