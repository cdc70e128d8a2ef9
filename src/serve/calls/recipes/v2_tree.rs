//! Admin.V2Tree: sends a copy of the v2 tree, as fast as the client reads it. The shard only makes that copy.

use bytes::Bytes;
use futures_lite::future::yield_now;
use kontiki_engine::base::limits::V2_PIECE_BYTES;
use kontiki_engine::keyspace::v2::{Found, Read, ReadKind, Scope, Walk};
use kontiki_engine::shard::event::{LocalRequest, ReadRequest, Response};
use kontiki_etcd::api::convert;
use kontiki_etcd::api::pb::kontiki::{V2TreeRequest, V2TreeResponse};
use kontiki_etcd::api::status::{self, Status};
use kontiki_runtime::io::pool::Pool;

use super::Run;

static FREEING: Pool = Pool::new("v2-tree");

/// Items that were not sent. They may be the last copy of a removed directory.
struct Unsent(Option<Walk>);

impl Drop for Unsent {
    fn drop(&mut self) {
        FREEING.free(self.0.take());
    }
}

impl Run {
    pub(super) async fn v2_tree(&self, request: V2TreeRequest) -> Result<Bytes, Status> {
        let read = Read {
            path: Bytes::new(),
            is_recursive: true,
            kind: ReadKind::Quorum,
        };
        if !request.index_only {
            self.shard.ask(LocalRequest::RequireRoot.into()).await?;
        }
        let read = ReadRequest::V2(Box::new(read));
        let (header, Response::V2(reply)) = self.shard.ask(read.into()).await? else {
            return Err(status::WRONG_ANSWER);
        };
        let Ok(Found::Node(root)) = reply.outcome else {
            return Err(status::WRONG_ANSWER);
        };
        let mut response = V2TreeResponse {
            header: self.header(&header),
            index: root.item.modified,
            rows: Vec::new(),
        };
        if request.index_only {
            return convert::frame(&response);
        }
        // Limits the versions of the tree that slow clients keep alive.
        let _running = self.begin_backup()?;
        let (mut unsent, mut size_bytes) = (Unsent(Some(root.walk(Scope::All))), 0);
        for (_, item) in unsent.0.iter_mut().flatten() {
            if size_bytes >= V2_PIECE_BYTES {
                self.link.send(convert::frame(&response)?);
                (response.rows, size_bytes) = (Vec::new(), 0);
                self.link.taken().await;
                yield_now().await;
            }
            size_bytes += item.size_bytes();
            response.rows.push(item.to_row().into());
        }
        convert::frame(&response)
    }
}
