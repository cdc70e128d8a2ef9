//! Every kind of read at once, on packed values in a member near its budget.
//!
//! `KONTIKI_CROWD_WAVES` repeats the reads that write nothing, each time with new stalled clients.

use std::cell::RefCell;
use std::ops::Range;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use kontiki_harness::client::{CallError, Client, block_on};
use kontiki_harness::messages::compare::CompareResult;
use kontiki_harness::messages::range_request::{SortOrder, SortTarget};
use kontiki_harness::messages::*;

use super::any_read::{BegunRead, Protocol, Read};
use super::datasets::*;
use super::group::{Group, TIME_MAX};
use super::stalled_client::{is_overload, may_end_stalled, says};

/// The writer edits each of them in each round, so that their old versions form chains.
const EDITED: Dataset = Dataset::documents("edited", 4, 128 * KIB);
/// Written once, and packed for lack of room.
const COLD: Dataset = Dataset::documents("cold", 48, 128 * KIB);
/// Cold values of which each client that writes has its own.
const OWNED: Dataset = Dataset::documents("owned", CLIENTS * OWNED_KEYS, 128 * KIB);
const OWNED_KEYS: usize = 24;
/// Clients of each kind of read: a stalled one and a fast one for each protocol.
const CLIENTS: usize = 4;
/// Rounds that a compaction leaves. Reads go back half as far.
const KEPT_ROUNDS: usize = 24;
/// Time before a client repeats a call.
const RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    OldGet,
    OldGetsInTxn,
    OldList,
    List,
    RangeStream,
    SortByRevision,
    SortByValue,
    SortByValueWithLimit,
    Compare,
    Watch,
    Hash,
    Snapshot,
    ReadsInWrite,
    PutWithPrevious,
    IgnoreValue,
    DeleteWithPrevious,
}

const READS: [Kind; 13] = [
    Kind::OldGet,
    Kind::OldGetsInTxn,
    Kind::OldList,
    Kind::List,
    Kind::RangeStream,
    Kind::SortByRevision,
    Kind::SortByValue,
    Kind::SortByValueWithLimit,
    Kind::Compare,
    Kind::Watch,
    Kind::Hash,
    Kind::Snapshot,
    Kind::ReadsInWrite,
];
/// Calls that change the keys which they return, so that they run only once.
const CHANGES: [Kind; 3] = [
    Kind::PutWithPrevious,
    Kind::IgnoreValue,
    Kind::DeleteWithPrevious,
];

/// Call, with the number and the version of each key that it must return.
struct Case {
    read: Read,
    data: Dataset,
    expected: Vec<(usize, i64)>,
}

impl Case {
    fn new(
        read: Read,
        data: Dataset,
        numbers: impl IntoIterator<Item = usize>,
        version: i64,
    ) -> Case {
        let expected = numbers
            .into_iter()
            .map(|number| (number, version))
            .collect();
        Case {
            read,
            data,
            expected,
        }
    }
}

struct Crowd {
    group: Group,
    writer: Client,
    /// Last revision of each round of edits.
    rounds: RefCell<Vec<i64>>,
    /// Numbers of the keys of acknowledged changes.
    changed: RefCell<Vec<usize>>,
}

impl Crowd {
    async fn edit(&self) {
        let done = self.rounds.borrow().len();
        let revision = EDITED.write(&self.writer, done as i64 + 1).await;
        self.rounds.borrow_mut().push(revision);
        if let Some(round) = done.checked_sub(KEPT_ROUNDS) {
            let floor = self.rounds.borrow()[round];
            compact(&self.writer, floor).await;
        }
    }

    fn case(&self, kind: Kind, client: usize) -> Case {
        let rounds = self.rounds.borrow();
        let round = rounds.len() - KEPT_ROUNDS / 2;
        let (revision, version) = (rounds[round], round as i64 + 1);
        let (edited, cold, owned) = (0..EDITED.count, 0..COLD.count, client * OWNED_KEYS);
        let list = COLD.list(cold.clone());
        let put_owned = |number| PutRequest {
            key: OWNED.key(number).into(),
            prev_kv: true,
            ..PutRequest::default()
        };
        match kind {
            Kind::OldGet => Case::new(Read::Range(EDITED.get(0, revision)), EDITED, [0], version),
            Kind::OldGetsInTxn => {
                let numbers = edited.cycle().take(128);
                let txn = txn_of(numbers.clone().map(|number| EDITED.get(number, revision)));
                Case::new(Read::Txn(txn), EDITED, numbers, version)
            }
            Kind::OldList => {
                let list = RangeRequest {
                    revision,
                    ..EDITED.list(edited.clone())
                };
                Case::new(Read::Range(list), EDITED, edited, version)
            }
            Kind::List => Case::new(Read::Range(list), COLD, cold, 1),
            Kind::RangeStream => Case::new(Read::RangeStream(list), COLD, cold, 1),
            Kind::SortByRevision => sorted(SortTarget::Mod, 0),
            Kind::SortByValue => sorted(SortTarget::Value, 0),
            Kind::SortByValueWithLimit => sorted(SortTarget::Value, 5),
            Kind::Compare => {
                let compare = vec![
                    compare_values(list, CompareResult::Less, "x"),
                    compare_values(COLD.get(0, 0), CompareResult::Equal, &COLD.value(0, 1)),
                    compare_values(EDITED.list(edited), CompareResult::NotEqual, "x"),
                ];
                let txn = TxnRequest {
                    compare,
                    ..txn_of([COLD.get(0, 0)])
                };
                Case::new(Read::Txn(txn), COLD, [0], 1)
            }
            Kind::Watch => catch_up(revision, version),
            Kind::Hash => Case::new(Read::Hash, COLD, [], 1),
            Kind::Snapshot => Case::new(Read::Snapshot, COLD, [], 1),
            Kind::ReadsInWrite => {
                let mut txn = txn_of([list]);
                txn.success.push(put_of_other_key());
                Case::new(Read::Txn(txn), COLD, cold, 1)
            }
            Kind::PutWithPrevious => {
                let put = PutRequest {
                    value: OWNED.value(owned, 2).into(),
                    ..put_owned(owned)
                };
                Case::new(Read::Put(put), OWNED, [owned], 1)
            }
            Kind::IgnoreValue => {
                let put = PutRequest {
                    ignore_value: true,
                    ..put_owned(owned + 1)
                };
                Case::new(Read::Put(put), OWNED, [owned + 1], 1)
            }
            Kind::DeleteWithPrevious => {
                let numbers = owned + 2..owned + OWNED_KEYS;
                Case::new(
                    Read::Delete(OWNED.deletion(numbers.clone())),
                    OWNED,
                    numbers,
                    1,
                )
            }
        }
    }

    /// Reads the rest of a response, and checks its keys. After an error, they must be the first expected ones.
    async fn finish(&self, kind: Kind, case: &Case, begun: BegunRead) -> Result<(), CallError> {
        let mut keys = Vec::new();
        let end = case.read.finish(begun, &mut keys).await;
        let mut found: Vec<_> = keys.iter().map(|kv| case.data.check(kv)).collect();
        if kind == Kind::Watch {
            self.add_compacted_previous(&mut found);
            found.truncate(case.expected.len());
        }
        let count = if end.is_ok() {
            case.expected.len()
        } else {
            found.len()
        };
        assert_eq!(found, case.expected[..count], "{kind:?}");
        if end.is_ok() && CHANGES.contains(&kind) {
            let numbers = found.iter().map(|(number, _)| number);
            self.changed.borrow_mut().extend(numbers);
        }
        end
    }

    /// Completes the events of the revisions at which the writer has compacted. As in etcd, they may lack `prev_kv`.
    fn add_compacted_previous(&self, events: &mut Vec<(usize, i64)>) {
        let compacted_rounds = (self.rounds.borrow().len() - KEPT_ROUNDS) as i64;
        let mut at = 0;
        while let Some(&(number, version)) = events.get(at) {
            let was_floor = number == EDITED.count - 1 && version <= compacted_rounds;
            if was_floor && events.get(at + 1) != Some(&(number, version - 1)) {
                events.insert(at + 1, (number, version - 1));
            }
            at += 2;
        }
    }

    /// Reads at full speed, until a call succeeds or a change has an unknown outcome.
    async fn read(&self, kind: Kind, client: usize) {
        let began = Instant::now();
        loop {
            let case = self.case(kind, client);
            let begun = case.read.begin(&self.group, protocol_of(client)).await;
            let Err(error) = self.finish(kind, &case, begun).await else {
                return;
            };
            if CHANGES.contains(&kind) && says(&error, "request timed out") {
                return;
            }
            let may_retry = is_overload(&error) || is_compacted(&error);
            assert!(
                may_retry && began.elapsed() < TIME_MAX,
                "{kind:?} of client {client}: {error}"
            );
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn stall(&self, kind: Kind, client: usize) -> (Kind, Case, BegunRead) {
        let case = self.case(kind, client);
        let begun = case.read.begin(&self.group, protocol_of(client)).await;
        (kind, case, begun)
    }

    async fn finish_stalled(&self, (kind, case, begun): (Kind, Case, BegunRead)) {
        if let Err(error) = self.finish(kind, &case, begun).await {
            println!("stalled {kind:?}: {error}");
            let is_closed = says(&error, "watch stream closed");
            assert!(may_end_stalled(&error) || is_compacted(&error) || is_closed);
        }
    }

    /// Checks the changes of a client. One without a response may be missing, but only completely.
    async fn check_changes(&self, client: usize) {
        let first = client * OWNED_KEYS;
        let list = OWNED.list(first..first + OWNED_KEYS);
        let found: RangeResponse = self.writer.call(RANGE, &list).await.expect("a list");
        let count = found.kvs.len();
        assert!([2, OWNED_KEYS].contains(&count), "client {client}: {count}");
        for (number, kv) in (first..).zip(found.kvs) {
            let is_changed = number < first + 2 && kv.version == 2;
            let is_untouched = kv.version == 1 && !self.changed.borrow().contains(&number);
            // The put of the second key has `ignore_value`, and copies the packed value.
            let value = OWNED.value(number, if number == first { kv.version } else { 1 });
            let is_right = kv.key == OWNED.key(number) && kv.value == value;
            assert!(is_right && (is_changed || is_untouched), "key {number}");
        }
    }

    /// Runs all clients of these kinds. Half of them stall until the writer has compacted what they read.
    async fn wave(&self, kinds: &[Kind]) {
        let each = |clients: Range<usize>| {
            clients.flat_map(|client| kinds.iter().map(move |kind| (*kind, client)))
        };
        let slow = async {
            let stalled = each(0..CLIENTS / 2).map(|(kind, client)| self.stall(kind, client));
            let stalled = repeat_during(join_all(stalled), async || self.edit().await).await;
            for _ in 0..KEPT_ROUNDS {
                self.edit().await;
            }
            join_all(stalled.into_iter().map(|call| self.finish_stalled(call))).await;
        };
        let fast = each(CLIENTS / 2..CLIENTS).map(|(kind, client)| self.read(kind, client));
        let all = async { tokio::join!(slow, join_all(fast)) };
        repeat_during(all, async || put_small(&self.writer).await).await;
    }
}

fn protocol_of(client: usize) -> Protocol {
    [Protocol::Grpc, Protocol::Json][client % 2]
}

fn is_compacted(error: &CallError) -> bool {
    says(error, "has been compacted")
}

/// Returns a list of the cold values in descending order. The limit 0 stands for all.
fn sorted(target: SortTarget, limit: usize) -> Case {
    let mut numbers: Vec<usize> = (0..COLD.count).collect();
    if target == SortTarget::Value {
        numbers.sort_by_cached_key(|number| COLD.value(*number, 1));
    }
    let list = RangeRequest {
        sort_target: target.into(),
        sort_order: SortOrder::Descend.into(),
        limit: limit as i64,
        ..COLD.list(0..COLD.count)
    };
    let count = if limit == 0 { COLD.count } else { limit };
    Case::new(
        Read::Range(list),
        COLD,
        numbers.into_iter().rev().take(count),
        1,
    )
}

/// Returns a watch of the rounds after the one that wrote `version` and ended at `revision`.
fn catch_up(revision: i64, version: i64) -> Case {
    let RangeRequest { key, range_end, .. } = EDITED.list(0..EDITED.count);
    let create = WatchCreateRequest {
        key,
        range_end,
        start_revision: revision + 1,
        prev_kv: true,
        ..WatchCreateRequest::default()
    };
    let round =
        |old: i64| (0..EDITED.count).flat_map(move |number| [(number, old + 1), (number, old)]);
    let expected: Vec<_> = (version..).take(KEPT_ROUNDS / 3).flat_map(round).collect();
    Case {
        read: Read::Watch(create, expected.len()),
        data: EDITED,
        expected,
    }
}

/// Goal: whatever slow and fast clients read, they get the right values, no put fails, and the member fits its container.
#[test]
fn all_reads_of_packed_values_at_once() {
    let waves =
        std::env::var("KONTIKI_CROWD_WAVES").map_or(1, |text| text.parse().expect("a number"));
    let group = start("crowd", &[BUDGET]);
    block_on(async {
        let (writer, rounds) = (group.client(0).await, RefCell::default());
        let crowd = Crowd {
            group,
            writer,
            rounds,
            changed: RefCell::default(),
        };
        COLD.write(&crowd.writer, 1).await;
        OWNED.write(&crowd.writer, 1).await;
        for _ in 0..KEPT_ROUNDS {
            crowd.edit().await;
        }
        // The member stays above three quarters of its budget only when it has packed all that shrinks.
        Dataset::encrypted("ballast", 0, 256 * KIB)
            .fill_to(&crowd.group, 80)
            .await;
        crowd.wave(&[&READS[..], &CHANGES[..]].concat()).await;
        for _ in 1..waves {
            crowd.wave(&READS).await;
        }
        for client in 0..CLIENTS {
            crowd.check_changes(client).await;
        }
        assert_fits_container(&crowd.group);
    });
}
