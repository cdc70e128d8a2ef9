//! Large responses with packed values, or with values that the member tries to pack meanwhile. They fail no put.

use std::time::Instant;

use futures_util::future::join_all;
use kontiki_harness::client::{CallError, block_on};
use kontiki_harness::messages::*;

use super::datasets::*;
use super::group::{Group, TIME_MAX, eventually};
use super::stalled_client::{StalledCall, is_overload, may_end_stalled, read_to_end, says};

/// Most operations of a transaction.
const GETS: usize = 128;

/// Transaction of gets that all find the same version.
struct Gets {
    data: Dataset,
    revision: i64,
    version: i64,
}

impl Gets {
    fn numbers(&self) -> impl Iterator<Item = usize> {
        (0..self.data.count).cycle().take(GETS)
    }

    fn request(&self) -> TxnRequest {
        txn_of(
            self.numbers()
                .map(|number| self.data.get(number, self.revision)),
        )
    }

    fn check(&self, responses: Vec<TxnResponse>) {
        let found = responses.into_iter().flat_map(found_by);
        let expected = self.numbers().map(|number| (number, self.version));
        assert_eq!(
            Vec::from_iter(found.map(|kv| self.data.check(&kv))),
            Vec::from_iter(expected)
        );
    }

    /// Reads the response at full speed, and repeats the call after an overload.
    async fn read(&self, group: &Group) {
        let (client, began) = (group.client(0).await, Instant::now());
        let call = async || read_to_end(client.open(TXN, &self.request(), true).await?).await;
        loop {
            match call().await {
                Err(error) if is_overload(&error) && began.elapsed() < TIME_MAX => {}
                responses => return self.check(responses.expect("a response")),
            }
        }
    }

    /// Has fast clients read during `write`, and puts until they have finished.
    async fn read_beside(&self, group: &Group, clients: usize, write: impl Future) {
        let client = group.client(0).await;
        let read = join_all((0..clients).map(|_| self.read(group)));
        tokio::join!(
            repeat_during(read, async || put_small(&client).await),
            write
        );
    }

    async fn stall(&self, group: &Group, clients: usize) -> Vec<StalledCall> {
        let request = self.request();
        join_all((0..clients).map(|_| StalledCall::begin(group, TXN, &request))).await
    }

    /// Reads the rest of the responses. Returns the number of complete ones.
    async fn finish(&self, calls: Vec<StalledCall>, may_end: fn(&CallError) -> bool) -> usize {
        let finish = async |call: StalledCall| {
            let checked = call.finish().await.map(|responses| self.check(responses));
            checked
                .inspect_err(|error| assert!(may_end(error), "{error}"))
                .is_ok()
        };
        let ends = join_all(calls.into_iter().map(finish)).await;
        ends.into_iter().filter(|is_complete| *is_complete).count()
    }

    /// Has clients stall during `write`. At least one of them then gets its whole response.
    async fn stall_beside(&self, group: &Group, clients: usize, write: impl Future) {
        let calls = self.stall(group, clients).await;
        write.await;
        // The member measures its memory only now and then.
        let client = group.client(0).await;
        for _ in 0..100 {
            put_small(&client).await;
        }
        assert!(self.finish(calls, may_end_stalled).await > 0);
    }
}

/// Edits a document once. Returns gets of its old version, which is packed.
async fn old_document(group: &Group) -> Gets {
    let (data, client) = (
        Dataset::documents("document", 1, 256 * KIB),
        group.client(0).await,
    );
    let revision = data.write(&client, 1).await;
    data.write(&client, 2).await;
    eventually(|| packed_away_bytes(group) > data.body_bytes / 2);
    Gets {
        data,
        revision,
        version: 1,
    }
}

/// Goal: fast clients that get a packed version many times in one transaction stay within the memory of reads.
#[test]
fn fast_gets_of_a_packed_version() {
    let group = start("fast-packed", &[BUDGET]);
    block_on(async {
        let gets = old_document(&group).await;
        gets.read_beside(&group, 12, async {}).await;
    });
    assert_fits_container(&group);
}

/// Goal: the same for clients that stall.
#[test]
fn stalled_gets_of_a_packed_version() {
    let group = start("stalled-packed", &[BUDGET]);
    block_on(async {
        let gets = old_document(&group).await;
        gets.stall_beside(&group, 12, async {}).await;
    });
    assert_fits_container(&group);
}

/// Fills the member with values that do not shrink, to just below the threshold of packing. Returns gets of most of them.
async fn encrypted_values(group: &Group) -> Gets {
    let data = Dataset::encrypted("encrypted", GETS, 256 * KIB);
    let revision = data.write(&group.client(0).await, 1).await;
    Dataset {
        prefix: "ballast",
        ..data
    }
    .fill_to(group, 72)
    .await;
    Gets {
        data,
        revision,
        version: 1,
    }
}

/// Adds values up to about four fifths of the budget, so that the member tries to pack all.
async fn exceed_packing_threshold(group: &Group) {
    let more = Dataset::encrypted("more", 24, 256 * KIB);
    more.write(&group.client(0).await, 1).await;
}

/// Goal: a failed attempt to pack a value does not copy it while the responses of fast clients hold it.
#[test]
fn fast_gets_during_attempts_to_pack() {
    let group = start("fast-tried", &[BUDGET]);
    block_on(async {
        let gets = encrypted_values(&group).await;
        gets.read_beside(&group, 12, exceed_packing_threshold(&group))
            .await;
    });
    assert_fits_container(&group);
}

/// Goal: the same for clients that stall.
#[test]
fn stalled_gets_during_attempts_to_pack() {
    let group = start("stalled-tried", &[BUDGET]);
    block_on(async {
        let gets = encrypted_values(&group).await;
        gets.stall_beside(&group, 4, exceed_packing_threshold(&group))
            .await;
    });
    assert_fits_container(&group);
}

/// Has clients stall in gets of all values, and replaces those values. In each further round, the earlier clients
/// still stall.
fn replace_under_stalled_gets(name: &str, versions_per_body: i64, rounds: i64) {
    let group = start(name, &[BUDGET]);
    let data = Dataset {
        versions_per_body,
        ..Dataset::encrypted("data", GETS, 256 * KIB)
    };
    block_on(async {
        let (client, mut stalled) = (group.client(0).await, Vec::new());
        let mut revision = data.write(&client, 1).await;
        for version in (0..rounds).map(|round| 1 + round * versions_per_body) {
            for edit in 1..versions_per_body {
                data.write(&client, version + edit).await;
                eventually(|| packed_away_bytes(&group) > GETS * data.body_bytes * 9 / 10);
            }
            let gets = Gets {
                data,
                revision,
                version,
            };
            stalled.push((gets.stall(&group, 2).await, gets));
            revision = data.rewrite(&client, version + versions_per_body).await;
        }
        let may_end =
            |error: &CallError| may_end_stalled(error) || says(error, "has been compacted");
        for (calls, gets) in stalled {
            gets.finish(calls, may_end).await;
        }
    });
    assert_fits_container(&group);
}

/// Goal: stalled responses do not fill the budget with plain values that the keyspace has dropped.
#[test]
fn stalled_gets_of_compacted_values() {
    replace_under_stalled_gets("dropped-plain", 1, 3);
}

/// Goal: the same for packed versions, which also need their bases.
#[test]
fn stalled_gets_of_compacted_chains() {
    // After a round of new bodies, the member tries few differences for a while.
    replace_under_stalled_gets("dropped-chains", 2, 1);
}
