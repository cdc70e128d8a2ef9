//! `shards` and `backup`. A backup gets its name only when all its files are complete, checked and durable.

use std::fs;
use std::path::Path;

use kontiki_engine::base::{Instant, ShardId};
use kontiki_etcd::api::pb::kontiki::{Shard, ShardsRequest};
use kontiki_node::server::{Manifest, SavedShard};

use super::snapshot::{download, file_error, publish, require_single_endpoint};
use crate::ctl::client::{Client, NEVER, now};
use crate::ctl::failure::{Failure, Outcome};
use crate::ctl::flags::Flags;
use crate::ctl::output::{Printer, Table, size};
use crate::ctl::terminal::print_line;

pub(super) fn show(mut client: Client, out: Printer) -> Outcome {
    let response = client.call(&ShardsRequest {})?;
    let row = |shard: &Shard| {
        vec![
            shard.id.to_string(),
            shard.prefix.clone(),
            format!("{:x}", shard.leader),
            shard.revision.to_string(),
            size(shard.db_size),
            shard.is_learner.to_string(),
        ]
    };
    let table = Table::new(
        "shard, prefix, leader, revision, size, is learner",
        response.shards.iter().map(row),
    );
    out.show(&response, table.bare())
}

pub(super) fn back_up(flags: &Flags, directory: &Path) -> Outcome {
    let mut client = flags.client()?;
    require_single_endpoint(&mut client)?;
    if directory.exists() {
        return Err(Failure::error(format!(
            "{} exists: choose a new directory",
            directory.display()
        )));
    }
    let part = directory.with_added_extension("part");
    if part.exists() {
        return Err(Failure::error(format!(
            "{} exists: remove it, unless another backup is running",
            part.display()
        )));
    }
    fs::create_dir(&part).map_err(file_error(&part))?;
    let due = flags.command_timeout.map_or(NEVER, |time| now() + time);
    // Ignore errors of the removal: the first error matters.
    save_shards(client, &part, due).inspect_err(|_| drop(fs::remove_dir_all(&part)))?;
    publish(&part, directory).map_err(file_error(directory))?;
    print_line(format!("Backup saved at {}", directory.display()))
}

fn save_shards(mut client: Client, directory: &Path, due: Instant) -> Outcome {
    let mut shards = Vec::new();
    for Shard { id, prefix, .. } in client.call(&ShardsRequest {})?.shards {
        client.settings.shard = Some(id);
        let (_, sha256) = download(
            &mut client,
            &Manifest::snapshot_path(directory, ShardId(id)),
            due,
        )?;
        shards.push(SavedShard { prefix, sha256 });
    }
    Manifest { shards }.store(directory).map_err(Failure::error)
}

/// Returns the prefix shard with the keys that begin with `prefix`, if the cluster has such a shard.
pub(super) fn shard_of(client: &mut Client, prefix: &[u8]) -> Option<u32> {
    let mut shards = client
        .call(&ShardsRequest {})
        .ok()?
        .shards
        .into_iter()
        .skip(1);
    Some(
        shards
            .find(|shard| prefix.starts_with(shard.prefix.as_bytes()))?
            .id,
    )
}
