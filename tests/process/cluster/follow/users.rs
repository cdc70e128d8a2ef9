//! Users of the newest point, when the source is lost before a check or a snapshot has them.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use kontiki_etcd::api::watch::USERS;
use kontiki_harness::messages::watch_request::RequestUnion;
use kontiki_harness::messages::{
    AuthenticateRequest, AuthenticateResponse, WATCH, WatchCreateRequest, WatchRequest,
    WatchResponse,
};

use super::proofs::ENABLE_AUTH;
use super::*;

const ROOT: &str = "--user=root:secret";
const CHECK: &[u8] = b"AuthStatus";
const SNAPSHOT: &[u8] = b"Snapshot";
/// The filter [`USERS`] in a request for a watch.
const FILTER: &[u8] = b"\x2a\x02\x90\x4e";

/// Starts a relay to the first member that makes these methods or filters unknown ones. Returns the flag for its endpoint.
fn without(source: &Group, features: [&'static [u8]; 2]) -> String {
    let relay = move |mut from: &TcpStream, mut to: &TcpStream| {
        let mut buffer = [0; 16_384];
        while let Ok(size @ 1..) = from.read(&mut buffer) {
            for feature in features {
                let mut windows = buffer[..size].windows(feature.len());
                if let Some(at) = windows.position(|bytes| bytes == feature) {
                    buffer[at + feature.len() - 1] = b'X';
                }
            }
            if to.write_all(&buffer[..size]).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    };
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let flag = format!("--endpoints={}", listener.local_addr().expect("an address"));
    let member = source.options[0].client_address().to_string();
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let ends = Arc::new([client, TcpStream::connect(&member).expect("a connection")]);
            for side in 0..2 {
                let ends = Arc::clone(&ends);
                std::thread::spawn(move || relay(&ends[side], &ends[1 - side]));
            }
        }
    });
    flag
}

#[track_caller]
fn as_root(group: &Group, line: &str) -> String {
    ctl(group, &[&format!("{line} {ROOT}")])
}

/// Returns the last revision in the segments of a shard.
fn stored(source: &Group, shard: u32) -> i64 {
    let last = |path: &PathBuf| {
        let name = path.file_name()?.to_str()?;
        let (_, span) = name.split_once(&format!("-shard-{shard}-"))?;
        span.split('-').nth(1)?.parse().ok()
    };
    let segments = files(&archive(source), ".changes");
    segments.iter().filter_map(last).max().unwrap_or(0)
}

/// Goal: without any check or snapshot, the newest point has every stored write and the last users. That includes a
/// change that only a prefix shard's write follows, and one that no write follows.
#[test]
fn streams_carry_the_users() {
    let source = single("carried", &["--bcrypt-cost=4", "--shard-prefixes=m/"]);
    Follower::start(&source, &[])
        .expect("saved a snapshot")
        .stop();
    let _follower = Follower::of(&source, &[&without(&source, [CHECK, SNAPSHOT]), ROOT]);
    ctl(&source, &["put a open"]);
    eventually(|| stored(&source, 0) == 2);
    restore(&source, "--verify").expect("no fault");
    assert_eq!(ctl(&restored(&source, ""), &["get a"]), "a\nopen\n");

    ctl(&source, &ENABLE_AUTH);
    as_root(&source, "put m/1 secret");
    eventually(|| stored(&source, 1) == 2);
    let listing = restore(&source, "--verify").expect("no fault");
    assert!(listing.contains("shard 1: revisions 1 to 2,"), "{listing}");
    for point in ["", "--to-revision=2,2"] {
        let copy = restored(&source, point);
        for key in ["a", "m/1"] {
            copy.ctl(0, &format!("get {key}")).expect_err(key);
        }
        assert_eq!(as_root(&copy, "get m/1"), "m/1\nsecret\n");
    }

    as_root(&source, "role add late");
    eventually(|| as_root(&restored(&source, ""), "role list").contains("late"));
    assert_eq!(files(&archive(&source), ".manifest").len(), 1);
}

/// Goal: the newest point has the last quotas without a snapshot, also after the removal of the last one.
#[test]
fn streams_carry_the_quotas() {
    let source = single("quotas", &[]);
    source.set_quota("early --keys=1");
    Follower::start(&source, &[])
        .expect("saved a snapshot")
        .stop();
    let _follower = Follower::of(&source, &[&without(&source, [CHECK, SNAPSHOT])]);
    let list = || restored(&source, "").quota(0, "list").expect("a list");
    source.set_quota("late --keys=1");
    eventually(|| list().contains("late"));
    for words in ["remove early", "remove late"] {
        source.quota(0, words).expect(words);
    }
    eventually(|| list() == "No prefix has a quota\n");
    assert_eq!(files(&archive(&source), ".manifest").len(), 1);
}

/// Goal: a source sends no users, and no snapshot follows `auth enable`. The newest point needs a login all the same.
#[test]
fn a_check_reveals_auth_enable() {
    let source = single("enabled", &["--bcrypt-cost=4"]);
    ctl(&source, &ENABLE_AUTH[..2]);
    Follower::start(&source, &[])
        .expect("saved a snapshot")
        .stop();
    let _follower = Follower::of(&source, &[&without(&source, [FILTER, SNAPSHOT]), ROOT]);
    ctl(&source, &["put a 1"]);
    listed(&source, "revisions 1 to 2,");
    ctl(&source, &ENABLE_AUTH[2..]);
    as_root(&source, "put a secret");
    listed(&source, "revisions 1 to 3,");
    let copy = restored(&source, "");
    copy.ctl(0, "get a").expect_err("protected");
    assert_eq!(as_root(&copy, "get a"), "a\nsecret\n");
}

/// Goal: if root is as new as `auth enable`, no point has its password. A restore is then open only on request.
#[test]
fn a_check_reveals_a_new_root() {
    let source = single("new-root", &["--bcrypt-cost=4"]);
    Follower::start(&source, &[])
        .expect("saved a snapshot")
        .stop();
    ctl(&source, &ENABLE_AUTH);
    let follower = Follower::of(&source, &[&without(&source, [FILTER, SNAPSHOT]), ROOT]);
    as_root(&source, "put a secret");
    eventually(|| stored(&source, 0) == 2);
    drop(follower);
    for flags in ["--name=default", "--to-revision=1", "--verify"] {
        check_refused(&source, flags, "with authentication off");
    }
    ctl(&restored(&source, "--accept-earlier-users"), &["get a"]);
}

/// Goal: a cluster dies under writes, also right after `auth enable`. A plain restore has every stored write, and
/// none of the protected ones is open.
#[test]
fn a_cluster_dies_under_writes() {
    for enables_auth in [false, true] {
        let mut source = Group::start("dies", &["--bcrypt-cost=4"]);
        let follower = Follower::start(&source, &[ROOT]).expect("saved a snapshot");
        if enables_auth {
            ctl(&source, &ENABLE_AUTH);
        }
        let mut writer = client_command();
        let endpoints = format!("--endpoints={}", source.options[0].client_address());
        writer.args([
            "ctl",
            &endpoints,
            ROOT,
            "--command-timeout=1s",
            "put",
            "k",
            "v",
        ]);
        let is_dead = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_dead.load(Relaxed) {
                    writer.output().expect("it runs");
                }
            });
            let waited = catch_unwind(AssertUnwindSafe(|| eventually(|| stored(&source, 0) > 5)));
            (0..3).for_each(|member| source.kill(member));
            is_dead.store(true, Relaxed);
            waited.expect("stored writes");
        });
        drop(follower.expect("cannot read changes"));
        restore(&source, "--verify").expect("no fault");
        let copy = restored(&source, "");
        assert_eq!(copy.ctl(0, "get k").is_err(), enables_auth);
        let found = as_root(&copy, "get k --write-out=json");
        let revision = format!("\"mod_revision\":{},", stored(&source, 0));
        assert!(found.contains(&revision), "{revision}: {found}");
    }
}

/// Goal: a source sends no users, and its checks fail. A plain restore ends at the last checked point, unless that drops
/// the writes of more than two seconds. A restart keeps the time of the last successful check, and the next one saves
/// the users.
#[test]
fn failed_checks_of_users_prove_nothing() {
    let source = single("unchecked", &["--bcrypt-cost=4"]);
    let follower = Follower::start(&source, &[]).expect("saved a snapshot");
    ctl(&source, &["put a 1"]);
    follower.stop();
    ctl(&source, &ENABLE_AUTH);
    let flags = [&without(&source, [CHECK, FILTER]), ROOT];
    let put_unchecked = || {
        let follower = Follower::of(&source, &flags).expect("cannot check the users");
        as_root(&source, "put a secret");
        follower.stop();
    };
    put_unchecked();
    let listing = restore(&source, "--verify").expect("no fault");
    assert!(listing.contains("revisions 1 to 2,"), "{listing}");
    for text in [
        listing,
        restore(&source, "--save=plain").expect("a restore"),
    ] {
        assert!(text.contains("the last 1 stored revisions"), "{text}");
    }
    assert_eq!(ctl(&restored(&source, ""), &["get a"]), "a\n1\n");

    let now = || std::time::UNIX_EPOCH.elapsed().expect("a time");
    let due = now() + std::time::Duration::from_secs(2);
    eventually(|| now() > due);
    put_unchecked();
    let ways = "--to-revision 2 to leave out the last 2 revisions, or --accept-earlier-users";
    for flags in ["--name=default", "--list", "--verify"] {
        for text in ["no check of users", ways, "with authentication off"] {
            check_refused(&source, flags, text);
        }
    }
    check_refused(&source, "--to-revision=3", "no check of users");
    for (point, value) in [
        ("--to-revision=2", "1"),
        ("--accept-earlier-users", "secret"),
    ] {
        assert_eq!(
            ctl(&restored(&source, point), &["get a"]),
            format!("a\n{value}\n")
        );
    }
    Follower::start(&source, &[ROOT])
        .expect("saved a snapshot")
        .stop();
    restored(&source, "")
        .ctl(0, "get a")
        .expect_err("protected");
}

/// Goal: a watch gets the users before a change, but none once authentication is on and its caller is not root.
#[test]
fn only_root_gets_the_users() {
    let source = single("root-only", &["--bcrypt-cost=4"]);
    let request = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest {
            key: "k".into(),
            filters: vec![USERS],
            ..WatchCreateRequest::default()
        })),
    };
    block_on(async {
        let client = source.client(0).await;
        let mut stream = client.stream(WATCH, &request).await.expect("a stream");
        let mut next = async || stream.next::<WatchResponse>().await.expect("a response");
        assert!(next().await.created);
        ctl(&source, &["put k 1", "put k 2"]);
        for kind in [USERS, 0, 0] {
            assert_eq!(next().await.events[0].r#type, kind);
        }
        ctl(&source, &ENABLE_AUTH);
        as_root(&source, "put k 3");
        let last = next().await;
        assert!(last.canceled && last.events.is_empty(), "{last:?}");
    });
    for line in [
        "user add reader:x",
        "role add all",
        "role grant-permission all read a --from-key",
        "user grant-role reader all",
    ] {
        as_root(&source, line);
    }
    block_on(async {
        let client = source.client(0).await;
        let login = AuthenticateRequest {
            name: "reader".into(),
            password: "x".into(),
        };
        let response = client.call("/etcdserverpb.Auth/Authenticate", &login).await;
        let AuthenticateResponse { token, .. } = response.expect("a login");
        let client = client.with_token(&token);
        let mut stream = client.stream(WATCH, &request).await.expect("a stream");
        let mut next = async || stream.next::<WatchResponse>().await.expect("a response");
        assert!(!next().await.canceled);
        as_root(&source, "put k 4");
        let last = next().await;
        assert!(last.cancel_reason.contains("permission denied"), "{last:?}");
    });
}
