//! Locks of a cluster that loses its leader.

use bytes::Bytes;
use kontiki_harness::client::{CallError, Client, block_on};
use kontiki_harness::messages::pb::v3lockpb::{
    LockRequest, LockResponse, UnlockRequest, UnlockResponse,
};
use kontiki_harness::messages::{
    LEASE_GRANT, LeaseGrantRequest, LeaseGrantResponse, WATCH, WatchCreateRequest, WatchRequest,
    WatchResponse, watch_request::RequestUnion,
};

use crate::cluster::group::{Group, TIME_MAX};

async fn lock(client: Client, lease: i64) -> Result<Bytes, CallError> {
    let name = Bytes::from_static(b"l");
    let request = LockRequest { name, lease };
    let locked: LockResponse = client.call("/v3lockpb.Lock/Lock", &request).await?;
    Ok(locked.key)
}

/// Goal: a call that waits for a lock outlives the leader, and gets the lock under the next one.
#[test]
fn waiting_outlives_leader() {
    let mut group = Group::start("locks", &[]);
    block_on(async {
        let (leader, _) = group.leader().await;
        let client = group.client((leader + 1) % 3).await;
        for id in [1, 2] {
            let request = LeaseGrantRequest { id, ttl: 3_600 };
            let granted = client.call::<LeaseGrantResponse>(LEASE_GRANT, &request);
            granted.await.expect("a lease");
        }
        lock(client.clone(), 1).await.expect("a free lock");
        let create = WatchCreateRequest {
            key: "l/2".into(),
            ..WatchCreateRequest::default()
        };
        let request = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        let mut joined = client.stream(WATCH, &request).await.expect("a stream");
        let created: WatchResponse = joined.next().await.expect("a response");
        assert!(created.created);
        let waiting = tokio::task::spawn_local(lock(client.clone(), 2));
        let joined: WatchResponse = joined.next().await.expect("a change");
        assert_eq!(joined.events.len(), 1);

        group.kill(leader);
        group.leader().await;
        assert!(!waiting.is_finished());
        let request = UnlockRequest { key: "l/1".into() };
        let unlocked = client.call::<UnlockResponse>("/v3lockpb.Lock/Unlock", &request);
        unlocked.await.expect("the holder has released it");
        let locked = tokio::time::timeout(TIME_MAX, waiting).await;
        let locked = locked.expect("its turn").expect("no panic");
        assert_eq!(locked.expect("the lock"), "l/2");
    });
}
