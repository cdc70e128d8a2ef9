//! Hashes, which ask the shard many times.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use kontiki_engine::keyspace::Keyspace;
use kontiki_engine::keyspace::request::KeyspaceError;
use kontiki_engine::keyspace::steps::Steps;
use kontiki_engine::keyspace::walk::version_scan::{
    ScanJob, ScanRequest, ScanResponse, VersionScan,
};
use kontiki_engine::shard::event::{LocalRequest, ReadRequest, Refusal, Request, Response};
use kontiki_etcd::api::pb::etcdserverpb as pb;
use kontiki_serve::limits::{HASH_ATTEMPTS_MAX, RECIPE_PAUSE};
use kontiki_serve::rpc::{EdgeConfig, serve_recipes};

use super::support::{Core, call, run, settle};

const HASH_KV: &str = "/etcdserverpb.Maintenance/HashKV";

/// Goal: a hash outlasts a full queue, and begins again if its scan is ended. If its revision is gone by then, it returns
/// etcd's error for that.
#[test]
fn ended_hash_begins_again() {
    let compacted = || Refusal::Keyspace(KeyspaceError::Compacted);
    for is_gone in [false, true] {
        run(async {
            let (keyspace, begun) = (Keyspace::new(), Rc::new(Cell::new(0)));
            let was_full = Rc::new(Cell::new(false));
            let (count, is_refused) = (Rc::clone(&begun), Rc::clone(&was_full));
            let core = Core::start(EdgeConfig::default(), move |request| {
                let response = match request {
                    Request::Local(LocalRequest::RequireRoot) => {
                        return Some(Ok(Response::Permitted));
                    }
                    Request::Read(ReadRequest::Versions(ScanRequest::Begin(hashed))) => {
                        if count.replace(count.get() + 1) == 1 && is_gone {
                            return Some(Err(compacted()));
                        }
                        let (scope, scan) =
                            VersionScan::begin(&keyspace, *hashed, Arc::default()).unwrap();
                        ScanResponse::Begun(scope, scan)
                    }
                    Request::Read(ReadRequest::Versions(ScanRequest::Next(scan))) => {
                        if count.get() == 1 {
                            return Some(Err(compacted()));
                        }
                        if !is_refused.replace(true) {
                            return Some(Err(Refusal::TooManyRequests));
                        }
                        let leg = ScanJob::new(scan.clone()).run(&keyspace, &mut Steps::new(1_000));
                        let (batch, scan) = leg.unwrap().unwrap();
                        ScanResponse::Next(batch, scan)
                    }
                    other => panic!("{other:?}"),
                };
                Some(Ok(Response::Versions(Box::new(response))))
            });
            tokio::task::spawn_local(serve_recipes(Rc::clone(&core.edge)));
            let (client, _server) = core.client().await;
            let request = pb::HashKvRequest::default();
            let pause = async {
                while !was_full.get() {
                    settle().await;
                }
                settle().await;
                core.clock.advance(RECIPE_PAUSE);
                std::future::pending().await
            };
            let reply = futures_lite::future::or(call(&client, HASH_KV, &request), pause).await;
            assert_eq!(begun.get(), 2);
            if is_gone {
                assert_eq!(
                    reply.message,
                    "etcdserver: mvcc: required revision has been compacted"
                );
            } else {
                // What etcd returns for an empty store.
                assert_eq!(reply.message::<pb::HashKvResponse>().hash, 1_084_519_789);
            }
        });
    }
}

/// Goal: a hash whose scan is ended each time gives up with an error. It once began again without a limit.
#[test]
fn hash_gives_up() {
    run(async {
        let (keyspace, begun) = (Keyspace::new(), Rc::new(Cell::new(0)));
        let count = Rc::clone(&begun);
        let core = Core::start(EdgeConfig::default(), move |request| {
            Some(match request {
                Request::Local(LocalRequest::RequireRoot) => Ok(Response::Permitted),
                Request::Read(ReadRequest::Versions(ScanRequest::Begin(hashed))) => {
                    assert!(count.replace(count.get() + 1) < HASH_ATTEMPTS_MAX);
                    let (scope, scan) =
                        VersionScan::begin(&keyspace, *hashed, Arc::default()).unwrap();
                    Ok(Response::Versions(Box::new(ScanResponse::Begun(
                        scope, scan,
                    ))))
                }
                _ => Err(KeyspaceError::Compacted.into()),
            })
        });
        tokio::task::spawn_local(serve_recipes(Rc::clone(&core.edge)));
        let (client, _server) = core.client().await;
        let reply = call(&client, HASH_KV, &pb::HashKvRequest::default()).await;
        assert!(
            reply.message.contains("interrupted repeatedly"),
            "{}",
            reply.message
        );
        assert_eq!(begun.get(), HASH_ATTEMPTS_MAX);
    });
}
