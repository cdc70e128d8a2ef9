//! Messages of all methods: decoding, checks of form and conversion return a request or a status and never panic. The
//! first byte chooses the method. The rest is read as protobuf, as JSON, and as the parts of a request of the v2 API.

use std::time::Duration;

use bytes::Bytes;
use kontiki_engine::base::MemberId;
use kontiki_engine::base::limits::TXN_NESTING_MAX;
use kontiki_engine::keyspace::v2::{Store, Verb};
use kontiki_etcd::api::form::FormLimits;
use kontiki_etcd::api::method::{Context, Method};
use kontiki_etcd::api::pb::etcdserverpb as pb;
use kontiki_etcd::api::{json, v2};
use prost::Message;

const LIMITS: FormLimits = FormLimits {
    request_size_bytes_max: 4096,
    transaction_operations_max: 2 * TXN_NESTING_MAX,
    member: MemberId(1),
};

pub(crate) fn check(data: &[u8]) {
    let Some((&method, message)) = data.split_first() else {
        return;
    };
    if let Ok(path) = std::str::from_utf8(message) {
        std::hint::black_box(Method::find(path).is_ok());
        std::hint::black_box(v2::decode_path(path).is_ok());
    }
    let (path, form) = message.split_at(message.len().min(usize::from(method / 4)));
    let request = v2::KeysRequest {
        verb: [None, Some(Verb::Put), Some(Verb::Post), Some(Verb::Delete)]
            [usize::from(method % 4)],
        is_head: false,
        path,
        query: b"",
        form,
    };
    std::hint::black_box(v2::keys_request(&request, Duration::from_secs(1), 4096).is_ok());
    std::hint::black_box(Store::default().restore(message));
    let message = Bytes::copy_from_slice(message);
    let context = Context {
        limits: &LIMITS,
        wall: &|| Duration::from_secs(1),
        random: &|| 7,
        stopping: false,
    };
    let method = Method::ALL[usize::from(method) % Method::ALL.len()];
    std::hint::black_box(json::requests(method, &message, 0).is_ok());
    std::hint::black_box(method.read(message, &context).is_ok());
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let key = Bytes::from_static(b"key");
    let put = pb::PutRequest {
        key: key.clone(),
        value: Bytes::from_static(b"value"),
        lease: 1,
        prev_kv: true,
        ..Default::default()
    };
    let range = pb::RangeRequest {
        key: key.clone(),
        range_end: Bytes::from_static(&[0]),
        limit: 5,
        revision: 3,
        sort_order: 1,
        sort_target: 2,
        min_mod_revision: 1,
        ..Default::default()
    };
    let deletion = pb::DeleteRangeRequest {
        key: key.clone(),
        range_end: Bytes::from_static(b"kez"),
        prev_kv: true,
    };
    let operation = |request| pb::RequestOp {
        request: Some(request),
    };
    let inner = pb::TxnRequest {
        success: vec![operation(pb::request_op::Request::RequestPut(put.clone()))],
        ..Default::default()
    };
    let transaction = pb::TxnRequest {
        compare: vec![pb::Compare {
            result: 1,
            target: 3,
            key,
            target_union: Some(pb::compare::TargetUnion::Value(Bytes::from_static(b"v"))),
            ..Default::default()
        }],
        success: vec![
            operation(pb::request_op::Request::RequestRange(range.clone())),
            operation(pb::request_op::Request::RequestTxn(inner)),
        ],
        failure: vec![operation(pb::request_op::Request::RequestDeleteRange(
            deletion.clone(),
        ))],
    };
    let mut deep = pb::TxnRequest::default();
    for _ in 1..TXN_NESTING_MAX {
        deep = pb::TxnRequest {
            success: vec![operation(pb::request_op::Request::RequestTxn(deep))],
            ..Default::default()
        };
    }
    let compaction = pb::CompactionRequest {
        revision: 4,
        physical: true,
    };
    let alarm = pb::AlarmRequest {
        action: 2,
        member_id: 9,
        alarm: 1,
    };
    let seed = |method: Method, message: Vec<u8>| {
        let place = Method::ALL.iter().position(|other| *other == method);
        let place = u8::try_from(place.expect("ALL has all methods")).expect("the table is short");
        [vec![place], message].concat()
    };
    vec![
        seed(Method::Range, range.encode_to_vec()),
        seed(Method::Put, put.encode_to_vec()),
        seed(Method::DeleteRange, deletion.encode_to_vec()),
        seed(Method::Txn, transaction.encode_to_vec()),
        seed(Method::Compact, compaction.encode_to_vec()),
        seed(Method::RangeStream, range.encode_to_vec()),
        seed(Method::Alarm, alarm.encode_to_vec()),
        seed(Method::MemberList, vec![8, 1]),
seed(Method::Txn, br#"{"compare":[{"target":"MOD","modRevision":"1"}],"success":[{"requestPut":{"key":"YQ=="}}]}"#.to_vec()),
        seed(Method::Txn, deep.encode_to_vec()),
        seed(Method::HealthCheck, b"/etcdserverpb.KV/Put".to_vec()),
    ]
}
