//! Locks and elections of a real server, with several clients.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kontiki_harness::client::{CallError, CallStream, Client, block_on};
use kontiki_harness::messages::pb::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use kontiki_harness::messages::pb::v3lockpb::{
    LockRequest, LockResponse, UnlockRequest, UnlockResponse,
};
use kontiki_harness::messages::{
    LEASE_GRANT, LeaseGrantRequest, LeaseGrantResponse, LeaseLeasesRequest, LeaseLeasesResponse,
    RANGE, RangeRequest, RangeResponse, WATCH, WatchCreateRequest, WatchRequest, WatchResponse,
    watch_request::RequestUnion,
};
use kontiki_harness::server::{Server, ServerOptions};
use tokio::task::JoinHandle;

const LOCK: &str = "/v3lockpb.Lock/Lock";
const UNLOCK: &str = "/v3lockpb.Lock/Unlock";
const CAMPAIGN: &str = "/v3electionpb.Election/Campaign";
const PROCLAIM: &str = "/v3electionpb.Election/Proclaim";
const LEADER: &str = "/v3electionpb.Election/Leader";
const OBSERVE: &str = "/v3electionpb.Election/Observe";
const RESIGN: &str = "/v3electionpb.Election/Resign";
const LEASE_LEASES: &str = "/etcdserverpb.Lease/LeaseLeases";

/// Time to live of leases that outlast a test.
const HOUR: i64 = 3_600;
/// Limit for a server that stops.
const STOP_TIME_MAX: Duration = Duration::from_secs(30);

/// Server with an empty data directory.
struct Rig {
    options: ServerOptions,
    server: Server,
    /// Removed at the end.
    home: tempfile::TempDir,
}

impl Rig {
    fn start() -> Rig {
        let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        let program = std::env::var_os("KONTIKI_BIN");
        let program = program.unwrap_or_else(|| env!("CARGO_BIN_EXE_kontiki").into());
        let mut options = ServerOptions::new(program.as_ref(), home.path()).expect("free ports");
        options.extra = vec!["--cores=1".to_owned()];
        Rig {
            server: Server::start(&options).expect("a start"),
            options,
            home,
        }
    }

    async fn client(&self) -> Rc<User> {
        let client = Client::connect(self.options.client_address()).await;
        Rc::new(User(client.expect("a connection")))
    }
}

/// Client of locks and elections.
struct User(Client);

type Waiting<T> = JoinHandle<Result<T, CallError>>;

impl User {
    async fn grant(&self, id: i64, ttl: i64) {
        let request = LeaseGrantRequest { id, ttl };
        let granted: LeaseGrantResponse =
            self.0.call(LEASE_GRANT, &request).await.expect("a lease");
        assert_eq!(granted.id, id);
    }

    async fn lock(&self, lease: i64) -> Result<LockResponse, CallError> {
        let name = Bytes::from_static(b"l");
        self.0.call(LOCK, &LockRequest { name, lease }).await
    }

    async fn unlock(&self, key: &'static str) {
        let request = UnlockRequest { key: key.into() };
        let _: UnlockResponse = self.0.call(UNLOCK, &request).await.expect("an answer");
    }

    async fn campaign(&self, lease: i64, value: &'static str) -> Result<LeaderKey, CallError> {
        let request = CampaignRequest {
            name: "e".into(),
            lease,
            value: value.into(),
        };
        let elected: CampaignResponse = self.0.call(CAMPAIGN, &request).await?;
        Ok(elected.leader.expect("a leader"))
    }

    async fn proclaim(&self, leader: &LeaderKey, value: &'static str) -> Result<(), CallError> {
        let request = ProclaimRequest {
            leader: Some(leader.clone()),
            value: value.into(),
        };
        let changed = self.0.call::<ProclaimResponse>(PROCLAIM, &request).await;
        changed.map(drop)
    }

    async fn resign(&self, leader: LeaderKey) {
        let leader = Some(leader);
        let request = ResignRequest { leader };
        let _: ResignResponse = self.0.call(RESIGN, &request).await.expect("an answer");
    }

    async fn leader(&self) -> Result<Bytes, CallError> {
        let name = Bytes::from_static(b"e");
        let leader: LeaderResponse = self.0.call(LEADER, &LeaderRequest { name }).await?;
        Ok(leader.kv.expect("a key").value)
    }

    /// Returns the keys of the lock, in their order.
    async fn queue(&self) -> Vec<Bytes> {
        let request = RangeRequest {
            key: "l/".into(),
            range_end: "l0".into(),
            ..RangeRequest::default()
        };
        let found: RangeResponse = self.0.call(RANGE, &request).await.expect("an answer");
        found.kvs.into_iter().map(|kv| kv.key).collect()
    }

    /// Watches the keys of a lock or an election.
    async fn changes(&self, name: &str) -> Queue {
        let create = WatchCreateRequest {
            key: format!("{name}/").into(),
            range_end: format!("{name}0").into(),
            ..WatchCreateRequest::default()
        };
        let request = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        let mut stream = self.0.stream(WATCH, &request).await.expect("a stream");
        let created: WatchResponse = stream.next().await.expect("a response");
        assert!(created.created);
        Queue(stream)
    }
}

/// Watch on the keys of a lock or an election.
struct Queue(CallStream);

impl Queue {
    /// Waits until one key changes.
    async fn next(&mut self, key: &str, is_deletion: bool) {
        let changes: WatchResponse = self.0.next().await.expect("a change");
        let changes = changes.events.iter();
        let changes = changes.map(|event| (event.kv.clone().unwrap().key, event.r#type == 1));
        let changes: Vec<(Bytes, bool)> = changes.collect();
        assert_eq!(changes, [(Bytes::from(key.to_owned()), is_deletion)]);
    }
}

/// Begins to wait for the lock.
fn locking(user: &Rc<User>, lease: i64) -> Waiting<LockResponse> {
    let user = Rc::clone(user);
    tokio::task::spawn_local(async move { user.lock(lease).await })
}

async fn locked(waiting: Waiting<LockResponse>) -> Bytes {
    waiting.await.expect("no panic").expect("the lock").key
}

fn refused(text: &str) -> CallError {
    CallError::Refused {
        code: 2,
        message: text.to_owned(),
    }
}

/// Goal: a lock passes from one client to the next in the order in which they have asked, by a release and by the end of
/// the holder's lease.
#[test]
fn in_order() {
    let rig = Rig::start();
    block_on(async {
        let user = rig.client().await;
        for lease in [1, 2, 4] {
            user.grant(lease, HOUR).await;
        }
        // Expires in this test.
        user.grant(3, 1).await;
        let mut queue = user.changes("l").await;
        assert_eq!(user.lock(4).await.expect("a free lock").key, "l/4");
        queue.next("l/4", false).await;
        // The holder may ask again.
        assert_eq!(user.lock(4).await.expect("its lock").key, "l/4");
        let third = locking(&user, 3);
        queue.next("l/3", false).await;
        let second = locking(&user, 2);
        queue.next("l/2", false).await;
        let first = locking(&user, 1);
        queue.next("l/1", false).await;
        assert_eq!(user.queue().await, ["l/1", "l/2", "l/3", "l/4"]);

        user.unlock("l/4").await;
        assert_eq!(locked(third).await, "l/3");
        assert_eq!(locked(second).await, "l/2");
        assert!(!first.is_finished());
        assert_eq!(user.queue().await, ["l/1", "l/2"]);
        user.unlock("l/2").await;
        assert_eq!(locked(first).await, "l/1");

        let lost = user.lock(77).await;
        let text = "etcdserver: requested lease not found";
        assert_eq!(lost.expect_err("no lease"), refused(text));
    });
}

/// Goal: calls that end before they have the lock leave the queue at once, by cancellation and with their connection, and a
/// lease that was the server's ends with them.
#[test]
fn given_up() {
    let rig = Rig::start();
    block_on(async {
        let user = rig.client().await;
        for lease in [1, 2, 3] {
            user.grant(lease, HOUR).await;
        }
        let mut queue = user.changes("l").await;
        assert_eq!(user.lock(1).await.expect("a free lock").key, "l/1");
        queue.next("l/1", false).await;

        let cancelled = locking(&user, 2);
        queue.next("l/2", false).await;
        let patient = locking(&user, 3);
        queue.next("l/3", false).await;
        cancelled.abort();
        queue.next("l/2", true).await;

        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let address = rig.options.client_address();
        // The runtime of this thread ends with the call under way, and so does its connection, without a word.
        let leaver = std::thread::spawn(move || {
            block_on(async {
                let user = User(Client::connect(address).await.expect("a connection"));
                tokio::select! {
                    answer = user.lock(0) => panic!("{answer:?}"),
                    _ = stopped => {}
                }
            });
        });
        let joined: WatchResponse = queue.0.next().await.expect("a change");
        let joined = joined.events[0].kv.clone().expect("a key");
        let leases = async || {
            let leases = user.0.call(LEASE_LEASES, &LeaseLeasesRequest {}).await;
            let leases: LeaseLeasesResponse = leases.expect("an answer");
            leases.leases.iter().map(|lease| lease.id).collect()
        };
        let before: Vec<i64> = leases().await;
        assert!(before.contains(&joined.lease), "{before:?}");
        stop.send(()).expect("it waits");
        leaver.join().expect("no panic");
        let key = String::from_utf8(joined.key.to_vec()).unwrap();
        queue.next(&key, true).await;
        let after: Vec<i64> = leases().await;
        assert!(!after.contains(&joined.lease), "{after:?}");

        assert!(!patient.is_finished());
        user.unlock("l/1").await;
        assert_eq!(locked(patient).await, "l/3");
    });
}

/// Goal: a server that stops ends the waiting, and the call leaves no key for the time after.
#[test]
fn server_stops() {
    let Rig {
        options,
        server,
        home: _home,
    } = Rig::start();
    block_on(async {
        let client = Client::connect(options.client_address()).await;
        let user = Rc::new(User(client.expect("a connection")));
        user.grant(1, HOUR).await;
        user.grant(2, HOUR).await;
        let mut queue = user.changes("l").await;
        user.lock(1).await.expect("a free lock");
        queue.next("l/1", false).await;
        let waiting = locking(&user, 2);
        queue.next("l/2", false).await;
        let stopping = std::thread::spawn(move || server.terminate(STOP_TIME_MAX));
        let ended = waiting.await.expect("no panic").expect_err("no lock");
        let expected = CallError::Refused {
            code: 14,
            message: "etcdserver: server stopped".to_owned(),
        };
        assert_eq!(ended, expected);
        drop((user, queue));
        let status = stopping.join().expect("no panic").expect("an end");
        assert!(status.success(), "{status}");
    });
    let _server = Server::start(&options).expect("a start");
    block_on(async {
        let client = Client::connect(options.client_address()).await;
        let user = User(client.expect("a connection"));
        assert_eq!(user.queue().await, ["l/1"]);
    });
}

/// Goal: an election has one leader at a time, and an observer sees each value of each leader.
#[test]
fn elections() {
    let rig = Rig::start();
    block_on(async {
        let user = rig.client().await;
        user.grant(1, HOUR).await;
        user.grant(2, HOUR).await;
        let nobody = refused("election: no leader");
        assert_eq!(user.leader().await, Err(nobody.clone()));

        // An observer gets a response only with the first leader, so this call waits.
        let observing = Rc::clone(&user);
        let observing = tokio::task::spawn_local(async move {
            let name = Bytes::from_static(b"e");
            observing.0.stream(OBSERVE, &LeaderRequest { name }).await
        });
        let first = user.campaign(1, "a").await.expect("elected");
        assert_eq!((&*first.key, first.lease), (&b"e/1"[..], 1));
        let mut observer = observing.await.expect("no panic").expect("a stream");
        let mut observed = async |value: &'static str, key: &'static str| {
            let leader: LeaderResponse = observer.next().await.expect("a leader");
            let leader = leader.kv.expect("a key");
            assert_eq!(
                (&*leader.value, &*leader.key),
                (value.as_bytes(), key.as_bytes())
            );
        };
        observed("a", "e/1").await;
        user.proclaim(&first, "b").await.expect("it leads");
        observed("b", "e/1").await;

        let mut queue = user.changes("e").await;
        let next = Rc::clone(&user);
        let next = tokio::task::spawn_local(async move { next.campaign(2, "c").await });
        queue.next("e/2", false).await;
        assert_eq!(user.leader().await.expect("a leader"), "b");
        assert!(!next.is_finished());
        user.resign(first.clone()).await;
        let second = next.await.expect("no panic").expect("elected");
        assert_eq!((&*second.key, second.rev > first.rev), (&b"e/2"[..], true));
        observed("c", "e/2").await;

        let lost = user.proclaim(&first, "never").await;
        assert_eq!(lost, Err(refused("election: not leader")));
        assert_eq!(user.leader().await.expect("a leader"), "c");
        user.resign(second).await;
        assert_eq!(user.leader().await, Err(nobody));
    });
}
