//! The Lock service.

use bytes::Bytes;
use kontiki_etcd::api::pb::etcdserverpb::DeleteRangeRequest;
use kontiki_etcd::api::pb::v3lockpb as pb;
use kontiki_etcd::api::status::{self, Status};
use kontiki_etcd::api::{convert, form};

use super::queue::CallLease;
use super::{Run, without_code};

impl Run {
    /// Responds once the client holds the lock.
    pub(super) async fn lock(&self, request: pb::LockRequest) -> Result<Bytes, Status> {
        self.with_lease(request.lease, async |lease| {
            self.lock_with(&request.name, lease).await
        })
        .await
    }

    async fn lock_with(&self, name: &[u8], lease: &CallLease) -> Result<Bytes, Status> {
        let (joined, place) = self.join(name, lease, Bytes::new()).await?;
        let header = match self.take_turn(&place, lease).await? {
            None => joined,
            Some((header, true)) => header,
            Some((_, false)) => return Err(status::LOCK_SESSION_EXPIRED),
        };
        convert::frame(&pb::LockResponse {
            header: self.header(&header),
            key: place.key,
        })
    }

    /// Deletes the key of a lock, whether or not it exists.
    pub(super) async fn unlock(&self, request: pb::UnlockRequest) -> Result<Bytes, Status> {
        let deletion = DeleteRangeRequest {
            key: request.key,
            ..DeleteRangeRequest::default()
        };
        form::check_delete_range(&deletion, &self.edge.form).map_err(without_code)?;
        let (header, _) = self.ask(convert::delete_range(deletion).into()).await?;
        convert::frame(&pb::UnlockResponse {
            header: self.header(&header),
        })
    }
}
