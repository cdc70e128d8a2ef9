//! `shards`.

use kontiki_client::Client;
use kontiki_etcd::api::pb::kontiki::{Shard, ShardsRequest};

use crate::changes::snapshot::list_shards;
use crate::ctl::output::{Printer, Table, size};
use crate::terminal::failure::Outcome;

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

/// Returns the shard with the keys that begin with `prefix`.
pub(super) fn shard_of(client: &mut Client, prefix: &[u8]) -> Option<u32> {
    let mut shards = list_shards(client).ok()?.into_iter();
    // The root shard is the first, and has the empty prefix.
    let shard = shards.rfind(|shard| prefix.starts_with(shard.prefix.as_bytes()))?;
    Some(shard.id)
}
