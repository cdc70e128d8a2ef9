//! Checks of the migration's phase, one at a time for each connection.
//!
//! A check is a linearizable read, and decides only for bytes that arrived before it began. If it finds that the source
//! still serves, those calls began before the promotion. The source's last state is then a valid result for them.

use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use kontiki_engine::base::{Instant, ShardId};
use kontiki_engine::shard::event::{
    Caller, Migration, MigrationPhase, ReadRequest, Request, Response,
};

use super::Task;
use crate::calls::ask::ShardClient;
use crate::calls::edge::Edge;

/// Pause after a check that has held the calls.
pub(super) const RETRY: Duration = Duration::from_millis(10);

pub(super) struct Gate {
    shard: Rc<ShardClient>,
    check: Option<Task<Option<Migration>>>,
    paused_until: Instant,
    /// Cluster id of the source. Known once a check has passed a call.
    pub(super) source: u64,
}

impl Gate {
    pub(super) fn new(edge: &Rc<Edge>) -> Gate {
        Gate {
            shard: Rc::new(ShardClient::new(Rc::clone(edge), Caller::Member)),
            check: None,
            paused_until: Instant::default(),
            source: 0,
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
        self.check = Some(Box::pin(async move {
            match shard
                .ask_shard(ShardId::ROOT, Request::Read(ReadRequest::Migration))
                .await
            {
                Ok((_, Response::Migration { migration, .. })) => Some(migration),
                _ => None,
            }
        }));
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
        let migration = ready!(check.as_mut().poll(cx));
        self.check = None;
        self.source = migration.map_or(self.source, |migration| migration.source);
        let phase = migration.map(|migration| migration.phase);
        if matches!(phase, None | Some(MigrationPhase::Holding)) {
            self.pause(now);
        }
        Poll::Ready(phase)
    }
}
