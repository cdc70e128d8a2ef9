//! Large responses to a follower's writes are built at that follower.

use std::sync::mpsc;

use kontiki_engine::base::MemberId;
use kontiki_engine::keyspace::request::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, KeyRange, PutRequest, RangeRequest,
    RequestOp, TxnRequest,
};
use kontiki_engine::shard::event::{PeerMessage, Request, Response, WriteRequest};

use crate::shard::cluster::Cluster;
use crate::shard::driver::{everything, put};
use crate::shard::failover::has_entries;

/// Returns a transaction that reads all keys. It also writes if the key `k` has this version, and otherwise deletes `new`.
fn txn(version: i64) -> Request {
    let key = |key: &'static str| KeyRange {
        key: key.into(),
        ..KeyRange::default()
    };
    let read = RequestOp::Range(RangeRequest {
        range: everything(),
        ..RangeRequest::default()
    });
    let write = RequestOp::Put(PutRequest {
        key: "written".into(),
        ..PutRequest::default()
    });
    let deletion = RequestOp::DeleteRange(DeleteRangeRequest {
        range: key("new"),
        prev_kv: true,
    });
    Request::from(TxnRequest {
        compare: vec![Compare {
            range: key("k"),
            result: CompareResult::Equal,
            target: CompareTarget::Version(version),
        }],
        success: vec![write, read.clone()],
        failure: vec![deletion, read],
    })
}

/// Starts a group with a large value at revision 2, which has not reached the follower. The channel gets the responses
/// that cross the link.
fn lagging() -> (Cluster, [MemberId; 2], mpsc::Receiver<Response>) {
    let mut cluster = Cluster::start(3, |_| {});
    let (leader, follower) = (cluster.group.leader(), cluster.group.followers()[0]);
    let (sent, responses) = mpsc::channel();
    cluster.lose(move |_, to, message| {
        if let PeerMessage::Forwarded {
            result: Ok(response),
            ..
        } = message
        {
            sent.send(response.clone()).unwrap();
        }
        to == follower && has_entries(message)
    });
    cluster.call(leader, put("k", vec![0; 5_000])).0.unwrap();
    (cluster, [leader, follower], responses)
}

/// Goal: a failed compare gets the leader's response, although it would succeed by the time that the follower builds it.
/// It adds no entry, and the response does not cross the link.
#[test]
fn failed_compare_is_read_at_its_revision() {
    let (mut cluster, [leader, follower], responses) = lagging();
    let last = cluster.group.member(leader).shard.raft().last_index();
    let (expected, _) = cluster.call(leader, txn(2));
    let call = cluster.group.ask(follower, txn(2));
    cluster.run(20);
    assert_eq!(cluster.group.member(leader).shard.raft().last_index(), last);
    for key in ["k", "new"] {
        cluster.call(leader, put(key, "2")).0.unwrap();
    }
    cluster.heal();
    let (found, _) = cluster.wait(follower, call);
    assert_eq!(format!("{found:?}"), format!("{expected:?}"));
    assert_eq!(responses.try_iter().count(), 0);
}

/// Goal: a transaction takes effect once, whether it has an entry at once, or is forwarded again after a compaction.
#[test]
fn compaction_fails_no_response() {
    for version in [1, 2] {
        let (mut cluster, [leader, follower], responses) = lagging();
        let call = cluster.group.ask(follower, txn(version));
        cluster.run(20);
        cluster.call(leader, put("k", vec![1; 5_000])).0.unwrap();
        cluster
            .call(
                leader,
                WriteRequest::Compact {
                    revision: 3,
                    physical: false,
                },
            )
            .0
            .unwrap();
        cluster.heal();
        let (found, _) = cluster.wait(follower, call);
        assert!(
            matches!(&found, Ok(Response::Txn(txn)) if txn.succeeded),
            "{version}"
        );
        assert_eq!(
            cluster
                .group
                .member(leader)
                .shard
                .keyspace()
                .head_revision(),
            4
        );
        assert_eq!(responses.try_iter().count(), 0);
    }
}
