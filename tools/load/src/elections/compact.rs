//! Regular compactions through the public API, so that the store stays small during a long run.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use kontiki_harness::client::{CallError, Client, block_on};
use kontiki_harness::messages::{COMPACT, CompactionRequest, CompactionResponse};
use serde::{Deserialize, Serialize};

/// Number of revisions that stay readable.
pub(super) const KEPT_REVISIONS: i64 = 10_000;
/// Time limit of one compaction.
const PATIENCE: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compactions {
    pub done: u64,
    /// Highest compacted revision.
    pub revision: i64,
    /// Failed compactions, with those without a response in time.
    pub failed: u64,
    pub first_failure: Option<String>,
}

/// Compacts after every interval, through the members in turn, until the sender of `end` is dropped.
pub(super) fn compact_regularly(
    addresses: &[SocketAddr],
    every: Duration,
    newest: &AtomicI64,
    end: &Receiver<()>,
) -> Compactions {
    let mut compactions = Compactions::default();
    let mut turn = 0;
    while let Err(RecvTimeoutError::Timeout) = end.recv_timeout(every) {
        let last = compactions.revision;
        let Some(revision) = due(newest.load(Ordering::Relaxed), last) else {
            continue;
        };
        let address = addresses[turn % addresses.len()];
        turn += 1;
        match block_on(compact(address, revision)) {
            Ok(()) => {
                compactions.done += 1;
                compactions.revision = revision;
            }
            Err(error) => {
                compactions.failed += 1;
                let first = &mut compactions.first_failure;
                first.get_or_insert_with(|| error.to_string());
            }
        }
    }
    compactions
}

/// Returns the next revision to compact; `None` if it is compacted already.
fn due(newest: i64, last: i64) -> Option<i64> {
    Some(newest - KEPT_REVISIONS).filter(|revision| *revision > last)
}

async fn compact(address: SocketAddr, revision: i64) -> Result<(), CallError> {
    let request = CompactionRequest {
        revision,
        physical: false,
    };
    let called = Client::call_once::<CompactionResponse>(address, COMPACT, &request, PATIENCE);
    called.await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: some revisions stay, and nothing is asked that the server would refuse as done.
    #[test]
    fn where_to_compact() {
        let check = |newest, last, expected| assert_eq!(due(newest, last), expected);
        check(0, 0, None);
        check(KEPT_REVISIONS, 0, None);
        check(KEPT_REVISIONS + 1, 0, Some(1));
        check(KEPT_REVISIONS + 5, 5, None);
        check(KEPT_REVISIONS + 6, 5, Some(6));
    }
}
