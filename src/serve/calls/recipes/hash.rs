//! Hash and HashKV: the shard hands out batches of versions, and a background thread hashes each while the next is collected.
//!
//! Reads only memory, and writes nothing.

use bytes::Bytes;
use futures_lite::future::zip;
use kontiki_engine::keyspace::request::KeyspaceError;
use kontiki_engine::keyspace::version_scan::{
    Batch, Hashed, ScanRequest, ScanResponse, ScanScope, VersionScan,
};
use kontiki_engine::shard::event::{Caller, Header, LocalRequest, ReadRequest, Refusal, Response};
use kontiki_etcd::api::maintenance;
use kontiki_etcd::api::status::{self, Status};
use kontiki_etcd::backup::hash::Hasher;
use kontiki_runtime::io::background::OwnCpu;
use kontiki_runtime::io::pool::Pool;

use super::Run;
use crate::budget::Share;
use crate::calls::ask::ShardClient;
use crate::calls::backups::{BACKUPS_FULL, HistoryHash};
use crate::limits::RECIPE_PAUSE;

static HASHERS: Pool = Pool::with_own_cpu("hashes", OwnCpu::Avoided);

impl Run {
    pub(super) async fn hash_state(&self, hashed: Hashed) -> Result<Bytes, Status> {
        let (shard, backups) = (self.link.place.shard, &self.edge.config.backups);
        self.shard
            .ask_shard(shard, LocalRequest::RequireRoot.into())
            .await?;
        let Some(_running) = backups.begin() else {
            self.edge.notes.overload(BACKUPS_FULL);
            return Err(status::TOO_MANY_REQUESTS);
        };
        // The begin checks the caller against the state that is hashed. A token may expire during the further legs.
        let client = ShardClient::new(self.edge.clone(), Caller::Member);
        loop {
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
        let mut hasher = Freed(Some(
            on_thread(move || Hasher::new(scope, sort_bytes)).await?,
        ));
        let mut batch = Batch::default();
        loop {
            let (mut own, is_done) = (hasher, scan.is_done());
            let adding = on_thread(move || {
                let hasher = own.0.as_mut().expect("only its drop takes it");
                hasher.add(&batch);
                let hash = is_done.then(|| hasher.end_round()).flatten();
                (hasher.lease_bytes(), hash, own)
            });
            if is_done {
                (hasher, batch) = match adding.await? {
                    (_, Some(hash), _) => return Ok(hash),
                    (_, None, hasher) => (hasher, Batch::default()),
                };
                scan.repeat_kept();
                continue;
            }
            let (added, next) = zip(adding, self.scan_leg(client, ScanRequest::Next(scan))).await;
            let ((lease_bytes, _, own), (_, ScanResponse::Next(next, rest))) = (added?, next?)
            else {
                unreachable!("a further leg returns a batch");
            };
            held.set(sort_bytes as usize + lease_bytes);
            (hasher, batch, scan) = (own, next, rest);
        }
    }

    async fn scan_leg(
        &self,
        client: &ShardClient,
        request: ScanRequest,
    ) -> Result<(Header, ScanResponse), Refusal> {
        loop {
            let leg = ReadRequest::Versions(request.clone()).into();
            match client.ask_shard(self.link.place.shard, leg).await {
                Ok((header, Response::Versions(response))) => return Ok((header, *response)),
                Ok(_) => unreachable!("the shard responds to a scan with versions"),
                // A moment of overload must not discard the work of all earlier legs.
                Err(Refusal::TooManyRequests | Refusal::TimedOut)
                    if matches!(request, ScanRequest::Next(_)) =>
                {
                    self.edge.clock.sleep(RECIPE_PAUSE).await;
                }
                Err(refusal) => return Err(refusal),
            }
        }
    }
}

/// Owner of a hasher. Drops it on a background thread, because freeing its memory would block the core.
struct Freed(Option<Hasher>);

impl Drop for Freed {
    fn drop(&mut self) {
        HASHERS.free(self.0.take());
    }
}

async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Refusal> {
    HASHERS
        .run(work)
        .await
        .map_err(|_| Refusal::TooManyRequests)
}
