//! Readers of packed values: responses expand nothing, and no write fails for the memory that only readers keep.

use bytes::Bytes;
use kontiki_engine::base::limits::{ENTRY_SIZE_BYTES_MAX, TXN_WHOLE_BYTES_MAX};
use kontiki_engine::keyspace::request::{
    Compare, CompareResult, CompareTarget, KeyRange, KeyValue, KeyspaceError, PutRequest,
    RangeRequest, RangeResponse, RequestOp, ResponseOp, SortOrder, SortTarget, TxnRequest,
};
use kontiki_engine::keyspace::write::txn::WriteLimit;
use kontiki_engine::shard::event::{ReadRequest, Refusal, Request, Response};

use crate::shard::driver::{Driver, everything, put, random_value};
use crate::shard::snapshots::{compact, measure, start};

const VALUE_BYTES: usize = 20_000;
const KEYS: usize = 100;

fn document(number: usize) -> Vec<u8> {
    format!("{number:09} ").repeat(VALUE_BYTES / 10).into()
}

/// Returns a member with [`KEYS`] documents, packed if it keeps at most `plain_bytes_max` plain.
fn with_documents(plain_bytes_max: u64) -> Driver {
    let mut driver = start(|settings| {
        settings.plain_bytes_max = plain_bytes_max;
        settings.write_keys_max = 1_000;
    });
    for number in 0..KEYS {
        let written = driver.call(put(&number.to_string(), document(number)));
        written.1.expect("a put");
    }
    driver.tick();
    driver.settle();
    driver
}

fn one(number: usize) -> RangeRequest {
    let (key, range_end) = (number.to_string().into(), Bytes::new());
    RangeRequest {
        range: KeyRange { key, range_end },
        whole_bytes_max: Some(256 << 10),
        ..RangeRequest::default()
    }
}

fn range(driver: &mut Driver, request: impl Into<Request>) -> RangeResponse {
    match driver.call(request.into()).1 {
        Ok(Response::Range(range)) => range,
        other => panic!("{other:?}"),
    }
}

/// Returns the keys of a response, with those of its cursor.
fn all_keys(driver: &mut Driver, mut response: RangeResponse) -> Vec<KeyValue> {
    let mut kvs = response.kvs;
    while let Some(cursor) = response.rest {
        response = range(driver, ReadRequest::Cursor(cursor));
        kvs.extend(response.kvs);
    }
    kvs
}

fn txn(success: impl Iterator<Item = RequestOp>) -> TxnRequest {
    TxnRequest {
        success: success.collect(),
        ..TxnRequest::default()
    }
}

/// Goal: a response has a handle of a packed value, which outlasts its version.
#[test]
fn response_keeps_a_handle() {
    let mut driver = with_documents(0);
    let value = range(&mut driver, one(7)).kvs.remove(0).value;
    assert!(value.kept_bytes() < VALUE_BYTES / 10);
    driver.call(put("7", "next")).1.expect("a put");
    compact(&mut driver);
    assert_eq!(value.expand(), document(7));
}

/// Goal: readers keep half of the budget, while the keyspace packs, marks, replaces and drops those versions. No put fails,
/// and the memory is freed with the last reader.
#[test]
fn readers_cost_no_put() {
    for value in [document, |_| random_value(VALUE_BYTES)] {
        let budget_bytes = (KEYS * VALUE_BYTES * 5 / 4) as u64;
        let mut driver = start(|settings| settings.memory_budget_bytes = budget_bytes);
        let mut held = Vec::new();
        for number in (0..KEYS).chain(0..KEYS) {
            let written = driver.call(put(&number.to_string(), value(number)));
            assert!(written.1.is_ok(), "key {number}: {written:?}");
            held.push(range(&mut driver, one(number)));
            compact(&mut driver);
            measure(&mut driver);
        }
        assert!(driver.shard.keyspace().reader_bytes() > budget_bytes / 2);
        held.truncate(1);
        measure(&mut driver);
        driver.settle();
        let reader_bytes = driver.shard.keyspace().reader_bytes() as usize;
        assert_eq!(reader_bytes / VALUE_BYTES, 1);
    }
}

/// Goal: a vain attempt to pack a value does not copy it while a reader holds it.
#[test]
fn mark_copies_nothing() {
    let mut driver = start(|_| {});
    let written = driver.call(put("0", random_value(VALUE_BYTES)));
    written.1.expect("a put");
    let get = |driver: &mut Driver| range(driver, one(0)).kvs.remove(0).value.expand();
    let held = get(&mut driver);
    let budget_bytes = VALUE_BYTES as u64 * 9 / 8;
    driver.shard.set_memory_budget(budget_bytes, u64::MAX);
    driver.tick();
    driver.settle();
    assert_eq!(get(&mut driver).as_ptr(), held.as_ptr());
}

/// Goal: a transaction with many gets keeps few values. The others come through cursors, which the shard can end.
#[test]
fn many_gets_become_cursors() {
    let mut driver = with_documents(u64::MAX);
    let gets = txn((0..KEYS).map(|number| RequestOp::Range(one(number))));
    let Ok(Response::Txn(response)) = driver.call(ReadRequest::Txn(gets).into()).1 else {
        panic!("no response");
    };
    let mut whole_bytes = 0;
    for (number, operation) in response.responses.into_iter().enumerate() {
        let ResponseOp::Range { response, .. } = operation else {
            panic!("{operation:?}");
        };
        whole_bytes += response.kvs.len() * VALUE_BYTES;
        let values = all_keys(&mut driver, response).into_iter();
        assert!(values.map(|kv| kv.value.expand()).eq([document(number)]));
    }
    assert!(whole_bytes <= TXN_WHOLE_BYTES_MAX as usize + VALUE_BYTES);
}

/// Goal: a sort by value names the memory of its expanded values before it has expanded any.
#[test]
fn sort_is_measured_first() {
    let mut driver = with_documents(0);
    for (limit, expanded_count, count) in [(0, KEYS, KEYS), (20, 21, 20)] {
        let sort = RangeRequest {
            range: everything(),
            limit,
            sort_order: SortOrder::Ascend,
            sort_target: SortTarget::Value,
            ..one(0)
        };
        let response = range(&mut driver, sort);
        let cursor = response.rest.as_ref().expect("a cursor");
        assert_eq!(cursor.sort_bytes() / VALUE_BYTES, expanded_count);
        assert!(limit == 0 || cursor.sort_bytes_min() < VALUE_BYTES);
        let values = all_keys(&mut driver, response).into_iter();
        assert!(
            values
                .map(|kv| kv.value.expand())
                .eq((0..count).map(document))
        );
    }
}

/// Goal: a sorted cursor that waits for its turn keeps no value alive.
#[test]
fn waiting_sort_holds_no_values() {
    for sort_target in [SortTarget::Mod, SortTarget::Value] {
        let mut driver = with_documents(u64::MAX);
        let sort = RangeRequest {
            range: everything(),
            sort_order: SortOrder::Ascend,
            sort_target,
            ..one(0)
        };
        let response = range(&mut driver, sort);
        let budget_bytes = (KEYS * VALUE_BYTES / 4) as u64;
        driver.shard.set_memory_budget(budget_bytes, u64::MAX);
        driver.tick();
        driver.settle();
        let keyspace = driver.shard.keyspace();
        assert!(keyspace.stored_bytes() < budget_bytes);
        assert_eq!(keyspace.reader_bytes(), 0);
        let values = all_keys(&mut driver, response).into_iter();
        assert!(
            values
                .map(|kv| kv.value.expand())
                .eq((0..KEYS).map(document))
        );
    }
}

/// Goal: a compare with a short value expands nothing, or counts the whole packed value. Plain values count as before.
#[test]
fn compares_count_what_they_expand() {
    let too_many = Err(Refusal::Keyspace(KeyspaceError::Limit(WriteLimit::Keys)));
    for (plain_bytes_max, result, expected) in [
        (0, CompareResult::NotEqual, Ok(true)),
        (0, CompareResult::Less, too_many),
        (u64::MAX, CompareResult::Less, Ok(true)),
    ] {
        let points = (0..KEYS).map(|number| one(number).range);
        for ranges in [vec![everything()], points.collect()] {
            let mut driver = with_documents(plain_bytes_max);
            let compare = |range| Compare {
                range,
                result,
                target: CompareTarget::Value("x".into()),
            };
            let write = TxnRequest {
                compare: ranges.into_iter().map(compare).collect(),
                ..txn([RequestOp::Txn(TxnRequest::default())].into_iter())
            };
            let outcome = driver.call(write.into()).1;
            let succeeded = |response| matches!(response, Response::Txn(txn) if txn.succeeded);
            assert_eq!(outcome.map(succeeded), expected);
        }
    }
}

/// Goal: the puts of a transaction expand no more kept values than fit into an entry.
#[test]
fn kept_values_are_bounded() {
    let mut driver = with_documents(0);
    let keep = |number: usize| {
        RequestOp::Put(PutRequest {
            key: (number % KEYS).to_string().into(),
            ignore_value: true,
            ..PutRequest::default()
        })
    };
    assert!(driver.call(txn((0..2).map(keep)).into()).1.is_ok());
    // The plan must fail before it reaches the missing key.
    let count = ENTRY_SIZE_BYTES_MAX as usize / VALUE_BYTES + 1;
    let missing = RequestOp::Put(PutRequest {
        key: "missing".into(),
        ignore_value: true,
        ..PutRequest::default()
    });
    let too_large = txn((0..count).map(keep).chain([missing]));
    assert_eq!(
        driver.call(too_large.into()).1.err(),
        Some(Refusal::TooLarge)
    );
}
