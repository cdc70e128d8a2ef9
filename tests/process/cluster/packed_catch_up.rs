//! A new voter that catches up with a packed history.

use std::time::Duration;

use kontiki_harness::client::{Client, block_on};
use kontiki_harness::messages::{PUT, PutRequest, PutResponse};

use super::datasets::{BUDGET, Dataset, MIB, start};
use super::group::{TIME_MAX, wait_for};
use super::stalled_client::says;

/// Time after which the client gives up a put and sends the next one, so that puts arrive during the whole catch-up.
const PUT_TIME_MAX: Duration = Duration::from_millis(50);

/// Goal: the history is several times the budget, and an equal member has room for it too. So puts wait for that member's
/// catch-up, and none gets NOSPACE.
#[test]
fn puts_wait_for_an_equal_voter() {
    let mut group = start("equal-voter", &[BUDGET]);
    let data = Dataset::documents("document", 1, MIB);
    block_on(async {
        let client = group.client(0).await;
        for version in 1..=200 {
            data.write(&client, version).await;
        }
    });
    group.add("m2", false).expect("added");
    group.options[1].extra.push(BUDGET.to_owned());
    let request = PutRequest {
        key: "other".into(),
        ..PutRequest::default()
    };
    let put = |address, time_max| {
        let written = block_on(Client::call_once::<PutResponse>(
            address, PUT, &request, time_max,
        ));
        written.inspect_err(|error| assert!(!says(error, "space exceeded"), "{error}"))
    };
    let [old, new] = [0, 1].map(|member| group.options[member].client_address());
    std::thread::scope(|scope| {
        let joiner = scope.spawn(|| {
            group.start_missing();
            // The response follows the apply of the whole history.
            wait_for(|| put(new, TIME_MAX));
        });
        while !joiner.is_finished() {
            // It may wait or time out.
            let _ = put(old, PUT_TIME_MAX);
        }
    });
    wait_for(|| put(old, TIME_MAX));
}
