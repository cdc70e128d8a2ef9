//! Hash and HashKV: the shard hands out batches of versions, and a background thread hashes each while the next is collected.
//!
//! Reads only memory, and writes nothing.

use bytes::Bytes;
use futures_lite::future::zip;
use kontiki_engine::keyspace::request::KeyspaceError;
use kontiki_engine::keyspace::walk::version_scan::{
    Hashed, ScanLeg, ScanRequest, ScanResponse, ScanScope, VersionScan,
};
use kontiki_engine::shard::event::{Caller, LocalRequest, Refusal};
use kontiki_etcd::api::maintenance;
use kontiki_etcd::api::status::{self, Status};
use kontiki_etcd::backup::hash::Hasher;

use super::Run;
use super::scan::OffCore;
use crate::budget::Share;
use crate::calls::ask::ShardClient;
use crate::calls::backups::HistoryHash;
use crate::limits::HASH_ATTEMPTS_MAX;

impl Run {
    pub(super) async fn hash_state(&self, hashed: Hashed) -> Result<Bytes, Status> {
        let (shard, backups) = (self.link.place.shard, &self.edge.config.backups);
        self.shard
            .ask_shard(shard, LocalRequest::RequireRoot.into())
            .await?;
        let _running = self.begin_backup()?;
        // The begin checks the caller against the state that is hashed. A token may expire during the further legs.
        let client = ShardClient::new(self.edge.clone(), Caller::Member);
        for _ in 0..HASH_ATTEMPTS_MAX {
            let (header, ScanResponse::Begun(scope, scan)) = self
                .scan_leg(&self.shard, ScanRequest::Begin(hashed))
                .await?
            else {
                return Err(status::WRONG_ANSWER);
            };
            let (compacted, revision) = (scope.floor, scope.revision);
            let respond = |found: HistoryHash| {
                maintenance::hash_kv_response(
                    &self.edge.identity,
                    &header,
                    found.hash,
                    (found.compacted, found.revision),
                )
            };
            if hashed == Hashed::History(compacted)
                && let Some(known) = backups.hashes.find(shard, compacted)
            {
                return respond(known);
            }
            let hash = match self.hash_scan(&client, scope, scan).await {
                // A full member has ended the scan, or a checkpoint has replaced the state.
                Err(Refusal::Keyspace(KeyspaceError::Compacted) | Refusal::LeaderChanged) => {
                    continue;
                }
                hash => hash?,
            };
            if hashed == Hashed::Everything {
                return maintenance::hash_response(&self.edge.identity, &header, hash);
            }
            let found = HistoryHash {
                hash,
                compacted,
                revision,
            };
            if revision > compacted {
                backups.hashes.keep(shard, found);
            }
            return respond(found);
        }
        Err(status::HASH_INTERRUPTED)
    }

    async fn hash_scan(
        &self,
        client: &ShardClient,
        scope: ScanScope,
        mut scan: Box<VersionScan>,
    ) -> Result<u32, Refusal> {
        let sort_bytes = Hasher::sort_bytes(&scope, self.edge.config.backups.sort_bytes_max());
        let held = self.edge.budget.hold(Share::Backups);
        held.set(sort_bytes as usize);
        let mut hasher = OffCore::new(Hasher::new(scope, sort_bytes));
        let mut batch = ScanLeg::default();
        loop {
            let is_done = scan.is_done();
            let adding = hasher.run(move |hasher| {
                hasher.add(&batch);
                is_done.then(|| hasher.end_round()).flatten()
            });
            if is_done {
                (hasher, batch) = match adding.await? {
                    (Some(hash), _) => return Ok(hash),
                    (None, hasher) => (hasher, ScanLeg::default()),
                };
                scan.repeat_kept();
                continue;
            }
            let (added, next) = zip(adding, self.scan_leg(client, ScanRequest::Next(scan))).await;
            let ((_, own), (_, ScanResponse::Next(next, rest))) = (added?, next?) else {
                unreachable!("a further leg returns a batch");
            };
            held.set(sort_bytes as usize + own.lease_bytes());
            (hasher, batch, scan) = (own, next, rest);
        }
    }
}
