//! Proof that only the benchmark uses a cluster, so that it may fill most of it and discard its history.
//!
//! Any error counts as use. Must never write.

use std::time::Duration;

use kontiki_client::{CallError, Client, ClientError};
use kontiki_harness::messages::pb::kontiki::{
    MigrationPhase, MigrationResponse, V2TreeRequest, V2TreeResponse,
};
use kontiki_harness::messages::{RANGE, RangeResponse, WATCH, WatchResponse};

use super::CALL_TIME_MAX;
use crate::capture::spans;
use crate::run::{self, RunSpec, Survey, UNIMPLEMENTED};
use crate::workload::messages;

/// Time for an event of another client to arrive.
const EVENT_WAIT: Duration = Duration::from_millis(100);

pub(super) struct Unused {
    reader: Client,
    /// Ranges of all keys but the benchmark's.
    foreign: Vec<(Vec<u8>, Vec<u8>)>,
    /// Watch of those ranges. It also sees a key that is deleted again, which leaves only history.
    watcher: Client,
}

impl Unused {
    /// Returns `None` if the cluster has keys, history or a migration, or if the user may not compact.
    pub(super) fn find(load: &RunSpec, survey: &Survey) -> Option<Unused> {
        let (member, own) = (&survey.up[0], &load.workload.prefix);
        let shards = member.prefix_shards(&load.access, CALL_TIME_MAX).ok()?;
        let cuts = shards.iter().map(|shard| &shard.prefix).chain([own]);
        let mut foreign = spans("", cuts.map(String::as_str));
        foreign.retain(|(first, _)| first != own.as_bytes());
        let open = |client: &mut Client| {
            let (mut reader, mut watcher) = (client.fork(), client.fork());
            watcher.stream(WATCH, &[])?;
            for (first, end) in &foreign {
                watcher.send(&messages::watch(first, end, false), false)?;
                watcher.receive::<WatchResponse>(kontiki_client::now() + CALL_TIME_MAX)?;
            }
            let mut is_new = true;
            for (first, _) in &foreign {
                is_new &= !has_history(&mut reader, first)?;
            }
            Ok(is_new.then_some(Unused {
                reader,
                foreign,
                watcher,
            }))
        };
        let mut unused = (load.access)
            .with_client(&member.endpoint, CALL_TIME_MAX, open)
            .ok()??;
        (unused.still_holds() && run::check_compaction(load, survey, "").is_ok()).then_some(unused)
    }

    /// Returns whether no other client has written, and no migration has begun.
    pub(super) fn still_holds(&mut self) -> bool {
        let is_empty = |(first, end): &(Vec<u8>, Vec<u8>)| {
            let mut read = messages::range(first, end, false);
            read.count_only = true;
            (self.reader.call_path(RANGE, &read)).is_ok_and(|it: RangeResponse| it.count == 0)
        };
        let is_empty = self.foreign.iter().all(is_empty);
        let phases = [MigrationPhase::Unstarted, MigrationPhase::Promoted];
        let migration = self.reader.call_path("/kontiki.Admin/Migration", &());
        let tree =
            (self.reader).call_path("/kontiki.Admin/V2Tree", &V2TreeRequest { index_only: true });
        is_empty
            && migration.map_or_else(is_missing, |it: MigrationResponse| {
                phases.contains(&it.phase())
            })
            && tree.map_or_else(is_missing, |it: V2TreeResponse| it.index <= 1)
            && matches!(
                (self.watcher).receive::<WatchResponse>(kontiki_client::now() + EVENT_WAIT),
                Err(ClientError::Late)
            )
    }
}

/// Returns whether the shard of a key has an older revision than its newest.
fn has_history(reader: &mut Client, key: &[u8]) -> Result<bool, CallError> {
    let mut read = messages::range(key, &[], false);
    let newest: RangeResponse = reader.call_path(RANGE, &read)?;
    read.revision = newest.header.unwrap_or_default().revision - 1;
    match reader.call_path::<RangeResponse>(RANGE, &read) {
        Err(error) if error.to_string().contains("has been compacted") => Ok(false),
        older => older.map(|_| read.revision > 0),
    }
}

/// Returns whether the server lacks a call, as etcd does.
fn is_missing(error: CallError) -> bool {
    matches!(
        error.cause(),
        ClientError::Refused {
            code: UNIMPLEMENTED,
            ..
        }
    )
}
