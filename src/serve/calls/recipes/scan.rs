//! Parts that hashes and snapshots share: their limit, the legs of their scans, and the threads that take the batches.

use std::ops::Deref;

use kontiki_engine::keyspace::walk::version_scan::{ScanRequest, ScanResponse};
use kontiki_engine::shard::event::{Header, ReadRequest, Refusal, Response};
use kontiki_etcd::api::status::{self, Status};
use kontiki_runtime::io::background::OwnCpu;
use kontiki_runtime::io::pool::Pool;

use super::Run;
use crate::calls::ask::ShardClient;
use crate::calls::backups::{BACKUPS_FULL, Running};
use crate::limits::{RECIPE_PAUSE, SCAN_LEG_RETRIES_MAX};

static THREADS: Pool = Pool::with_own_cpu("scans", OwnCpu::Avoided);

/// Value that only background threads work on. They also drop it, because freeing its memory would block the core.
pub(super) struct OffCore<T: Send + 'static>(Option<Box<T>>);

impl Run {
    /// Counts the call among the member's snapshots and hashes.
    pub(super) fn begin_backup(&self) -> Result<Running, Status> {
        self.edge.config.backups.begin().ok_or_else(|| {
            self.edge.notes.overload(BACKUPS_FULL);
            status::TOO_MANY_REQUESTS
        })
    }

    pub(super) async fn scan_leg(
        &self,
        client: &ShardClient,
        request: ScanRequest,
    ) -> Result<(Header, ScanResponse), Refusal> {
        // A moment of overload must not discard the work of all earlier legs.
        let mut retries_left = match request {
            ScanRequest::Begin(_) => 0,
            ScanRequest::Next(_) | ScanRequest::Snapshot(_) => SCAN_LEG_RETRIES_MAX,
        };
        loop {
            let leg = ReadRequest::Versions(request.clone()).into();
            match client.ask_shard(self.link.place.shard, leg).await {
                Ok((header, Response::Versions(response))) => return Ok((header, *response)),
                Ok(_) => unreachable!("the shard responds to a scan with versions"),
                Err(Refusal::TooManyRequests | Refusal::TimedOut) if retries_left > 0 => {
                    retries_left -= 1;
                    self.edge.clock.sleep(RECIPE_PAUSE).await;
                }
                Err(refusal) => return Err(refusal),
            }
        }
    }
}

impl<T: Send + 'static> OffCore<T> {
    pub(super) fn new(value: T) -> OffCore<T> {
        OffCore(Some(Box::new(value)))
    }

    /// Runs `work` on a thread. Returns its result, and the value.
    pub(super) async fn run<R: Send + 'static>(
        mut self,
        work: impl FnOnce(&mut T) -> R + Send + 'static,
    ) -> Result<(R, OffCore<T>), Refusal> {
        on_thread(move || (work(self.0.as_mut().expect("only its drop takes it")), self)).await
    }
}

impl<T: Send + 'static> Deref for OffCore<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect("only its drop takes it")
    }
}

impl<T: Send + 'static> Drop for OffCore<T> {
    fn drop(&mut self) {
        THREADS.free(self.0.take());
    }
}

pub(super) async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Refusal> {
    THREADS
        .run(work)
        .await
        .map_err(|_| Refusal::TooManyRequests)
}
