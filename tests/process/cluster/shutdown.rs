//! Logins, locks and elections at a member that gets SIGTERM.

use bytes::Bytes;
use h2::SendStream;
use h2::client::{ResponseFuture, SendRequest};
use kontiki_harness::client::{Client, block_on, framed};
use kontiki_harness::messages::pb::v3electionpb::LeaderRequest;
use kontiki_harness::messages::pb::v3lockpb::{LockRequest, UnlockRequest};
use kontiki_harness::messages::{AuthenticateRequest, AuthenticateResponse, RANGE, RangeRequest};
use prost::Message;
use rustix::process::Signal;

use crate::cluster::group::{Group, TIME_MAX};

const LOGIN: &str = "/etcdserverpb.Auth/Authenticate";
const LOCK: &str = "/v3lockpb.Lock/Lock";

/// Goal: a shutdown finishes logins and unlocks, and ends locks and observers. Both hold for calls that run at the
/// signal, and for calls whose message arrives after it.
#[test]
fn ends_only_calls_that_wait() {
    let mut group = Group::start("shutdown", &["--bcrypt-cost=4"]);
    group.set_long_timeouts();
    let (leader, _) = block_on(group.leader());
    for words in ["user add root:secret", "auth enable"] {
        group.ctl(0, words).expect(words);
    }
    let login = AuthenticateRequest {
        name: "root".into(),
        password: "secret".into(),
    };
    let lock = LockRequest {
        name: "lock".into(),
        lease: 0,
    };
    let follower = (leader + 1) % 3;
    let stopping = group.servers[follower].take().expect("it runs");
    let leader = group.servers[leader].as_ref().expect("it runs");
    block_on(async {
        let mut root = Connection::log_in(&group, follower, &login).await;
        assert_eq!(outcome(root.open(LOCK).await.send(&lock)).await, Ok(()));
        let waiter = root.open(LOCK).await.send(&lock);
        let observer = root.open("/v3electionpb.Election/Observe").await;
        let observer = observer.send(&LeaderRequest { name: "e".into() });
        let (late_login, late_lock) = (root.open(LOGIN).await, root.open(LOCK).await);
        let late_unlock = root.open("/v3lockpb.Lock/Unlock").await;
        // A login needs the leader, so it is in flight at the signal.
        leader.signal(Signal::STOP);
        let running_login = root.open(LOGIN).await.send(&login);
        // The response shows that the member has read the earlier calls.
        let read = root.open(RANGE).await.send(&RangeRequest {
            key: "k".into(),
            serializable: true,
            ..RangeRequest::default()
        });
        assert_eq!(outcome(read).await, Ok(()));

        stopping.signal(Signal::TERM);
        let stopped = Err("etcdserver: server stopped".to_owned());
        assert_eq!(outcome(observer).await, stopped);
        leader.signal(Signal::CONT);
        assert_eq!(outcome(waiter).await, stopped);
        assert_eq!(outcome(late_lock.send(&lock)).await, stopped);
        let finished = [
            outcome(running_login).await,
            outcome(late_login.send(&login)).await,
            outcome(late_unlock.send(&UnlockRequest { key: "k".into() })).await,
        ];
        assert_eq!(finished, [Ok(()), Ok(()), Ok(())]);
    });
    assert!(stopping.wait(TIME_MAX).expect("an exit").success());
}

/// Connection that sends the head of a call apart from its message.
struct Connection {
    client: Client,
    send: SendRequest<Bytes>,
    token: String,
}

struct OpenCall(ResponseFuture, SendStream<Bytes>);

impl Connection {
    async fn log_in(group: &Group, member: usize, login: &AuthenticateRequest) -> Connection {
        let client = group.client(member).await;
        let AuthenticateResponse { token, .. } = client.call(LOGIN, login).await.expect("a token");
        let socket = tokio::net::TcpStream::connect(group.options[member].client_address()).await;
        let handshake = h2::client::handshake(socket.expect("a connection"));
        let (send, driver) = handshake.await.expect("a handshake");
        tokio::task::spawn_local(driver);
        Connection {
            client,
            send,
            token,
        }
    }

    async fn open(&mut self, path: &'static str) -> OpenCall {
        let mut head = self.client.prepare(path);
        head.headers_mut()
            .insert("token", self.token.parse().expect("text"));
        std::future::poll_fn(|cx| self.send.poll_ready(cx))
            .await
            .expect("a connection");
        let (response, body) = self.send.send_request(head, false).expect("a stream");
        OpenCall(response, body)
    }
}

impl OpenCall {
    fn send(mut self, message: &impl Message) -> ResponseFuture {
        self.1.send_data(framed(message), true).expect("sent");
        self.0
    }
}

/// Waits for the end of a call, and returns the text of its error.
async fn outcome(response: ResponseFuture) -> Result<(), String> {
    let (head, mut body) = response.await.expect("a response").into_parts();
    while let Some(Ok(_)) = body.data().await {}
    let status = body
        .trailers()
        .await
        .expect("an end")
        .unwrap_or(head.headers);
    match status["grpc-status"] == "0" {
        true => Ok(()),
        false => Err(status["grpc-message"].to_str().expect("text").to_owned()),
    }
}
