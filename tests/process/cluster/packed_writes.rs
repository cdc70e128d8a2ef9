//! Writes that compare or return packed values.

use futures_util::future::join_all;
use kontiki_harness::client::{CallError, Client, block_on};
use kontiki_harness::messages::compare::CompareResult;
use kontiki_harness::messages::*;

use super::datasets::*;
use super::group::put;
use super::stalled_client::{StalledCall, says};

/// Puts a key if `count` equal compares hold for all values. Returns whether they held.
async fn put_if(
    client: &Client,
    data: Dataset,
    count: usize,
    result: CompareResult,
) -> Result<bool, CallError> {
    // Values begin with a digit, so each compare holds and visits all keys.
    let given = if result == CompareResult::Greater {
        "!"
    } else {
        "x"
    };
    let txn = TxnRequest {
        compare: vec![compare_values(data.list(0..data.count), result, given); count],
        success: vec![put_of_other_key()],
        ..TxnRequest::default()
    };
    Ok(client.call::<TxnResponse>(TXN, &txn).await?.succeeded)
}

/// Goal: a compare for inequality expands no value of another length. Otherwise this transaction would expand about
/// 20 GB, and it or the put would time out.
#[test]
fn unequal_lengths_need_no_expansion() {
    let group = start("unequal", &[BUDGET]);
    let data = Dataset::documents("document", 200, MIB);
    block_on(async {
        let client = group.client(0).await;
        data.write(&client, 1).await;
        let compared = put_if(&client, data, 127, CompareResult::NotEqual);
        let (compared, written) = tokio::join!(compared, put(&client, "k", "v"));
        assert_eq!(compared, Ok(true));
        written.expect("a put behind the transaction");
    });
}

/// Goal: a compare of the order counts a packed value at its whole size, and a plain one only as far as it is compared.
#[test]
fn ordering_compares_count_expansions() {
    const ORDERS: [CompareResult; 2] = [CompareResult::Less, CompareResult::Greater];
    let group = start("ordering", &[BUDGET]);
    let data = Dataset::documents("document", 16, MIB);
    block_on(async {
        let client = group.client(0).await;
        data.write(&client, 1).await;
        for order in ORDERS {
            assert_eq!(put_if(&client, data, 32, order).await, Ok(true));
        }
        // The oldest values are packed first.
        Dataset::documents("newer", 64, MIB).write(&client, 1).await;
        assert_eq!(
            put_if(&client, data, 32, CompareResult::NotEqual).await,
            Ok(true)
        );
        for order in ORDERS {
            let error = put_if(&client, data, 32, order)
                .await
                .expect_err("too much to expand");
            assert!(
                says(&error, "kontiki: this write reads more keys"),
                "{error}"
            );
        }
    });
}

/// Goal: unread responses to deletions of packed values stop neither puts nor an operator's new connection.
#[test]
fn unread_deletions_leave_room_for_operators() {
    const DELETIONS: usize = 4;
    const KEYS: usize = 48;
    let group = start("unread-deletions", &[BUDGET]);
    let data = Dataset::documents("document", DELETIONS * KEYS, MIB);
    block_on(async {
        let client = group.client(0).await;
        data.write(&client, 1).await;
        // Checks after each response, because a later deletion may end the earlier calls.
        let delete = async |number: usize| {
            let deletion = data.deletion(number * KEYS..(number + 1) * KEYS);
            let call = StalledCall::begin(&group, DELETE_RANGE, &deletion).await;
            put_small(&client).await;
            let page = group.page(0, "/metrics");
            assert!(
                page.contains("kontiki_memory_used_bytes"),
                "no metrics: {page}"
            );
            call
        };
        let _unread = join_all((0..DELETIONS).map(delete)).await;
        assert_fits_container(&group);
    });
}
