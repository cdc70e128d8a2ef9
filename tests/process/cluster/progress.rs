//! Requests for the progress of watches, at a leader that lags behind a follower.

use std::time::Duration;

use kontiki_harness::client::block_on;
use kontiki_harness::messages::{
    WATCH, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
    watch_request::RequestUnion,
};
use kontiki_harness::server::free_listener;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

use crate::cluster::group::{Group, TIME_MAX, put};

/// One-way latency between members. The leader learns of a follower's commit that much later.
const LATENCY: Duration = Duration::from_millis(20);

/// Goal: the leader's progress includes a put that a follower has acknowledged, whether or not its key is watched.
#[test]
fn includes_acknowledged_writes() {
    let mut group = Group::prepare("progress", 3, &[]);
    for member in &mut group.options {
        member.peer_proxy_port = Some(slow_proxy(member.peer_port));
    }
    group.set_initial_cluster();
    group.start_missing();
    // The leader waits for one heartbeat interval at most.
    group.set_long_timeouts();
    let request = |request| WatchRequest {
        request_union: Some(request),
    };
    let create = request(RequestUnion::CreateRequest(WatchCreateRequest {
        key: "watched".into(),
        ..WatchCreateRequest::default()
    }));
    let progress = request(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    block_on(async {
        let (leader, _) = group.leader().await;
        let writer = group.client((leader + 1) % 3).await;
        let watcher = group.client(leader).await;
        let mut stream = watcher.stream(WATCH, &create).await.expect("a stream");
        let created: WatchResponse = stream.next().await.expect("a response");
        assert!(created.created);
        for (key, event_counts) in [("watched", &[1, 0, 0][..]), ("other", &[0, 0])].repeat(15) {
            let revision = put(&writer, key, "v").await.expect("a put");
            stream.send(&progress).expect("sent");
            stream.send(&progress).expect("sent");
            for count in event_counts {
                let next = tokio::time::timeout(TIME_MAX, stream.next()).await;
                let next: WatchResponse = next.expect("in time").expect("a response");
                let found = (next.header.expect("a header").revision, next.events.len());
                assert_eq!(found, (revision, *count), "{key}");
            }
        }
    });
}

/// Returns a port that leads to `port` with [`LATENCY`].
fn slow_proxy(port: u16) -> u16 {
    let listener = free_listener().expect("a port");
    let own = listener.local_addr().expect("an address").port();
    listener.set_nonblocking(true).expect("set");
    let serve = async move {
        let listener = TcpListener::from_std(listener).expect("a reactor");
        while let Ok((near, _)) = listener.accept().await {
            if let Ok(far) = TcpStream::connect(("127.0.0.1", port)).await {
                let (near, far) = (near.into_split(), far.into_split());
                tokio::task::spawn_local(copy_slowly(near.0, far.1));
                tokio::task::spawn_local(copy_slowly(far.0, near.1));
            }
        }
    };
    std::thread::spawn(move || block_on(serve));
    own
}

async fn copy_slowly(mut from: OwnedReadHalf, mut to: OwnedWriteHalf) -> std::io::Result<()> {
    to.as_ref().set_nodelay(true)?;
    let mut bytes = vec![0; 1 << 16];
    while let length @ 1.. = from.read(&mut bytes).await? {
        tokio::time::sleep(LATENCY).await;
        to.write_all(&bytes[..length]).await?;
    }
    Ok(())
}
