//! Checks of the migration's phase, one at a time for each connection.
//!
//! A check is a linearizable read, and decides only for bytes that arrived before it began. If it finds that the source
//! still serves, those calls began before the promotion. The source's last state is then a valid result for them.

use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use kontiki_client::Unstarted;
use kontiki_engine::base::{Instant, ShardId};
use kontiki_engine::keyspace::revision::FIRST_MAIN;
use kontiki_engine::shard::event::{
    Caller, Migration, MigrationPhase, ReadRequest, Request, Response,
};
use kontiki_etcd::api::status::{self, Status};

use super::Task;
use crate::calls::ask::ShardClient;
use crate::calls::edge::Edge;

/// Pause after a check that has held the calls.
pub(super) const RETRY: Duration = Duration::from_millis(10);

/// Fails if a member with `--migrate-from` can never serve a client.
///
/// An empty member passes, although it waits for `kontiki migrate start`. A failed probe would hide it from that command.
pub(crate) async fn check_can_migrate(shard: &ShardClient) -> Result<(), Status> {
    let (migration, revision) = read(shard).await?;
    if migration.phase == MigrationPhase::Unstarted && Unstarted::at(revision) == Unstarted::OwnData
    {
        return Err(Unstarted::OwnData.into());
    }
    Ok(())
}

pub(super) struct Gate {
    shard: Rc<ShardClient>,
    check: Option<Task<Option<(Migration, i64)>>>,
    paused_until: Instant,
    /// Cluster id of the source. Known once a check has passed a call.
    pub(super) source: u64,
    /// Revision of this cluster at the last successful check.
    revision: i64,
}

impl Gate {
    pub(super) fn new(edge: &Rc<Edge>) -> Gate {
        Gate {
            shard: Rc::new(ShardClient::new(Rc::clone(edge), Caller::Member)),
            check: None,
            paused_until: Instant::default(),
            source: 0,
            revision: FIRST_MAIN,
        }
    }

    pub(super) fn may_begin(&self, now: Instant) -> bool {
        self.check.is_none() && self.paused_until <= now
    }

    pub(super) fn pause(&mut self, now: Instant) {
        self.paused_until = now + RETRY;
    }

    pub(super) fn begin(&mut self) {
        let shard = Rc::clone(&self.shard);
        self.check = Some(Box::pin(async move { read(&shard).await.ok() }));
    }

    /// Returns the error of a call whose check has found no migration.
    pub(super) fn unstarted(&self) -> Status {
        Unstarted::at(self.revision).into()
    }

    /// Ready with the result of a check, which is `None` if it has failed.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
    ) -> Poll<Option<MigrationPhase>> {
        let Some(check) = &mut self.check else {
            return Poll::Pending;
        };
        let found = ready!(check.as_mut().poll(cx));
        self.check = None;
        if let Some((migration, revision)) = found {
            (self.source, self.revision) = (migration.source, revision);
        }
        let phase = found.map(|(migration, _)| migration.phase);
        if matches!(phase, None | Some(MigrationPhase::Holding)) {
            self.pause(now);
        }
        Poll::Ready(phase)
    }
}

/// Returns the state of the migration, and the revision of this cluster.
async fn read(shard: &ShardClient) -> Result<(Migration, i64), Status> {
    let request = Request::Read(ReadRequest::Migration);
    match shard.ask_shard(ShardId::ROOT, request).await? {
        (header, Response::Migration { migration, .. }) => Ok((migration, header.revision)),
        _ => Err(status::WRONG_ANSWER),
    }
}
