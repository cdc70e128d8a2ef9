//! The Election service. The leader is the candidate with the oldest key in the queue.

use bytes::Bytes;
use kontiki_engine::base::LeaseId;
use kontiki_engine::keyspace::request::{KeyRange, PutRequest, RequestOp};
use kontiki_engine::shard::event::{Header, Response};
use kontiki_etcd::api::convert;
use kontiki_etcd::api::pb::etcdserverpb::ResponseHeader;
use kontiki_etcd::api::pb::etcdserverpb::watch_create_request::FilterType;
use kontiki_etcd::api::pb::mvccpb::{self, event::EventType};
use kontiki_etcd::api::pb::v3electionpb as pb;
use kontiki_etcd::api::status::{self, Status};

use super::Run;
use super::queue::{CallLease, deletion, if_created, oldest, only, queue};

/// Value of a leader, with the header of its message.
type Proclamation = (Option<ResponseHeader>, mvccpb::KeyValue);

impl Run {
    /// Responds once the client is elected.
    pub(super) async fn campaign(&self, request: pb::CampaignRequest) -> Result<Bytes, Status> {
        self.with_lease(request.lease, async |lease| {
            self.campaign_with(request, lease).await
        })
        .await
    }

    async fn campaign_with(
        &self,
        request: pb::CampaignRequest,
        lease: &CallLease,
    ) -> Result<Bytes, Status> {
        let pb::CampaignRequest { name, value, .. } = request;
        let (header, place) = self.join(&name, lease, value.clone()).await?;
        let leader = pb::LeaderKey {
            name,
            key: place.key.clone(),
            rev: place.revision,
            lease: lease.id.0,
        };
        if place
            .value_before
            .as_ref()
            .is_some_and(|before| *before != value)
            && let Err(status) = self.change_value(&leader, lease.id, value).await
        {
            self.leave(&place).await;
            return Err(status);
        }
        // As in etcd, a candidate learns only from its first proclamation that its lease has ended meanwhile.
        self.take_turn(&place, lease).await?;
        convert::frame(&pb::CampaignResponse {
            header: self.header(&header),
            leader: Some(leader),
        })
    }

    async fn change_value(
        &self,
        leader: &pb::LeaderKey,
        lease: LeaseId,
        value: Bytes,
    ) -> Result<Header, Status> {
        let put = RequestOp::Put(PutRequest {
            key: leader.key.clone(),
            value,
            lease,
            ..PutRequest::default()
        });
        let (header, response) = self
            .change(if_created(&leader.key, leader.rev, put))
            .await?;
        match response.succeeded {
            true => Ok(header),
            false => Err(status::ELECTION_LOST),
        }
    }

    /// Changes the value of a leader.
    pub(super) async fn proclaim(
        &self,
        leader: pb::LeaderKey,
        value: Bytes,
    ) -> Result<Bytes, Status> {
        // Without a lease the key gets a new one, as in etcd.
        let changed = self.with_lease(leader.lease, async |lease| {
            // A large value that was cancelled must not overwrite a later one.
            self.until_ended(self.change_value(&leader, lease.id, value))
                .await
        });
        convert::frame(&pb::ProclaimResponse {
            header: self.header(&changed.await?),
        })
    }

    /// Ends a leadership, if it is still there.
    pub(super) async fn resign(&self, leader: pb::LeaderKey) -> Result<Bytes, Status> {
        let deletion = RequestOp::DeleteRange(deletion(&leader.key));
        let (header, _) = self
            .change(if_created(&leader.key, leader.rev, deletion))
            .await?;
        convert::frame(&pb::ResignResponse {
            header: self.header(&header),
        })
    }

    /// Responds with the leader.
    pub(super) async fn leader(&self, request: pb::LeaderRequest) -> Result<Bytes, Status> {
        let answer = self.ask(oldest(&queue(&request.name)).into()).await?;
        match self.proclamation(answer)? {
            (_, Some(leader)) => message(leader),
            (_, None) => Err(status::NOT_ELECTED),
        }
    }

    /// Returns the revision of a read, and the leader that it has found.
    fn proclamation(
        &self,
        (header, response): (Header, Response),
    ) -> Result<(i64, Option<Proclamation>), Status> {
        let Response::Range(response) = response else {
            return Err(status::WRONG_ANSWER);
        };
        let leader = response.kvs.into_iter().next();
        let leader = leader.map(|leader| (self.header(&header), convert::key_value(leader)));
        Ok((header.revision, leader))
    }

    /// Sends the leader, then each new value and each new leader. Ends only with an error.
    pub(super) async fn observe(&self, request: pb::LeaderRequest) -> Result<Bytes, Status> {
        let queue = queue(&request.name);
        let mut sent = (Bytes::new(), 0);
        loop {
            let answer = self.insist(oldest(&queue).into()).await?;
            let (revision, leader) = self.proclamation(answer)?;
            let leader = match leader {
                Some(leader) => leader,
                None => match self.first_candidate(&queue, revision + 1).await? {
                    Some(leader) => leader,
                    None => continue,
                },
            };
            self.observe_leader(leader, &mut sent).await?;
        }
    }

    /// Waits for the first candidate of an empty queue.
    async fn first_candidate(
        &self,
        queue: &KeyRange,
        from: i64,
    ) -> Result<Option<Proclamation>, Status> {
        let ignored = [FilterType::Nodelete];
        let changes = self.next_changes(queue.clone(), from, &ignored).await?;
        let first = changes.and_then(|changes| {
            let leader = changes.events.into_iter().next()?.kv?;
            let header = changes.header.map(|header| ResponseHeader {
                // There may be further changes in the same response.
                revision: leader.mod_revision,
                ..header
            });
            Some((header, leader))
        });
        Ok(first)
    }

    /// Sends a leader and its further values, until it leads no more or has to be read again. `sent` is the key and the
    /// revision of the last message.
    async fn observe_leader(
        &self,
        leader: Proclamation,
        sent: &mut (Bytes, i64),
    ) -> Result<(), Status> {
        let from = leader.0.map_or(0, |header| header.revision) + 1;
        // One watch for all values, so that each has its own revision in its header, and no compaction skips any.
        let watch = self.watch(only(&Bytes::copy_from_slice(&leader.1.key)), from, &[]);
        self.send_once(leader, sent)?;
        loop {
            // A client that does not read makes its watch fall behind.
            self.link.taken().await;
            let Some(changes) = watch.next_changes().await? else {
                return Ok(());
            };
            for event in changes.events {
                if event.r#type() == EventType::Delete {
                    return Ok(());
                }
                if let Some(value) = event.kv {
                    self.send_once((changes.header, value), sent)?;
                }
            }
        }
    }

    /// Sends a message, unless it was the last one.
    fn send_once(&self, leader: Proclamation, sent: &mut (Bytes, i64)) -> Result<(), Status> {
        // A slice would keep the whole response of the watch.
        let now = (Bytes::copy_from_slice(&leader.1.key), leader.1.mod_revision);
        if *sent != now {
            *sent = now;
            self.link.send(message(leader)?);
        }
        Ok(())
    }
}

fn message((header, kv): Proclamation) -> Result<Bytes, Status> {
    convert::frame(&pb::LeaderResponse {
        header,
        kv: Some(kv),
    })
}
