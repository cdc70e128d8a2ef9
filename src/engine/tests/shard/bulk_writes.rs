//! Large writes that wait for their turn.

use std::sync::Arc;

use kontiki_engine::keyspace::request::DeleteRangeRequest;
use kontiki_engine::shard::event::{ClientRequest, Event, Response};

use crate::shard::driver::{Driver, PATIENCE, everything, put};
use crate::shard::group::Group;

const COUNT: usize = 150;

/// Sends more large puts than the window takes. Returns the tokens of their calls.
fn burst(driver: &mut Driver) -> Vec<Arc<()>> {
    let puts = (0..COUNT).map(|key| driver.address(put(&key.to_string(), vec![0; 20_000])));
    let mut puts = Vec::from_iter(puts);
    let tokens = puts
        .iter_mut()
        .map(ClientRequest::make_cancellable)
        .collect();
    driver.hand_in(Event::Requests(&mut puts));
    tokens
}

/// Goal: a small deletion passes waiting puts, but no put follows it after a cancel or a deadline. Puts that were
/// evaluated or forwarded stay, and each call gets one response.
#[test]
fn abandoned_writes_undo_no_deletion() {
    for (is_leader, is_cancelled, is_late) in [
        (true, false, false),
        (true, true, false),
        (false, true, false),
        (true, false, true),
    ] {
        let mut group = Group::start(if is_leader { 1 } else { 3 }, 1 << 24);
        let id = group.followers().pop().unwrap_or(group.leader());
        let driver = group.member(id);
        let mut tokens = burst(driver);
        tokens.retain(|_| !is_cancelled);
        driver.now = driver.now + PATIENCE * u32::from(is_late);
        let deletion = DeleteRangeRequest {
            range: everything(),
            prev_kv: false,
        };
        let Ok(Response::DeleteRange(deletion)) = group.call(id, deletion.into()) else {
            panic!("the deletion failed");
        };
        let passed = COUNT - deletion.deleted as usize;
        assert!((1..COUNT).contains(&passed), "{passed}");
        let left = if is_cancelled || is_late { 0 } else { passed };
        assert_eq!(group.contents(id).len(), left);
        assert_eq!(group.member(id).answers.len(), COUNT);
    }
}

/// Goal: a stop completes the writes that wait for their turn.
#[test]
fn stop_completes_waiting_writes() {
    let mut driver = crate::shard::fresh();
    let _tokens = burst(&mut driver);
    driver.hand_in(Event::Stop);
    driver.settle();
    assert_eq!(
        driver
            .answers
            .iter()
            .filter(|answer| answer.result.is_ok())
            .count(),
        COUNT
    );
}
