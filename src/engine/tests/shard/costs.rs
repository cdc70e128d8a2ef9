//! Costs of large writes, in counted turns and steps: how they grow, and how long other writes wait.

use bytes::Bytes;
use kontiki_engine::base::LeaseId;
use kontiki_engine::base::limits::{
    AUTH_LEASE_LOOKUPS_MAX, CHANGES_BYTES_MAX, SLICE_STEPS_MAX, WRITE_RESPONSE_BYTES_MAX,
};
use kontiki_engine::base::prng::Prng;
use kontiki_engine::keyspace::auth::{Access, AuthError, Change, Permission, Principal, Proof};
use kontiki_engine::keyspace::request::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, KeyRange, KeyspaceError, PutRequest,
    RangeRequest, RequestOp, SortOrder, SortTarget, TxnRequest,
};
use kontiki_engine::keyspace::steps::Steps;
use kontiki_engine::keyspace::write::txn::WriteLimit;
use kontiki_engine::shard::event::{
    Caller, ChangesRequest, Event, LeaseRequest, LeaseResponse, ReadRequest, Refusal, Request,
    Response, WriteRequest,
};
use kontiki_engine::shard::feed::{Feed, KeyPosition};
use kontiki_engine::shard::size::answer_bytes;

use crate::shard::driver::{Disk, Driver, settings};
use crate::shard::fresh;

/// `--max-write-keys` in these tests.
const KEYS_MAX: usize = 5_000;

/// Cost of one request.
#[derive(Debug)]
struct Cost {
    turns: usize,
    /// Most steps by which one of these turns exceeded its slice.
    overdraft: usize,
    result: Result<Response, Refusal>,
}

impl Cost {
    fn limit(&self) -> Option<WriteLimit> {
        match self.result {
            Ok(_) => None,
            Err(Refusal::Keyspace(KeyspaceError::Limit(limit))) => Some(limit),
            Err(ref other) => panic!("{other}"),
        }
    }
}

impl Driver {
    /// Starts a member with [`KEYS_MAX`] and this many keys.
    fn with_keys(count: usize) -> Driver {
        let mut settings = settings();
        settings.write_keys_max = KEYS_MAX;
        let mut driver = Driver::start(Disk::default(), settings);
        driver.put_keys(count, 0);
        driver
    }

    fn put_keys(&mut self, count: usize, lease: i64) {
        self.call_all((0..count).step_by(1_000).map(|first| {
            let numbers = first..count.min(first + 1_000);
            txn(numbers.map(|number| RequestOp::Put(put(number, lease))))
        }));
    }

    /// Makes a request and counts the turns until nothing is left to do.
    fn cost(&mut self, request: impl Into<Request>) -> Cost {
        self.overdraft_max = 0;
        let number = self.ask(vec![request.into()])[0];
        let mut turns = 1;
        while self.shard.has_work() {
            self.hand_in(Event::Continue);
            turns += 1;
        }
        self.settle();
        Cost {
            turns,
            overdraft: self.overdraft_max,
            result: self.take(number).expect("a response").1,
        }
    }

    /// Makes requests that must succeed.
    fn call_all<R: Into<Request>>(&mut self, requests: impl IntoIterator<Item = R>) {
        let mut requests = requests.into_iter().map(Into::into).peekable();
        while requests.peek().is_some() {
            self.ask(requests.by_ref().take(1_000).collect());
            self.settle();
            for answer in self.answers.drain(..) {
                answer.result.expect("a valid request");
            }
        }
    }

    /// Enables authentication, and continues as a user with one role for each of these ranges.
    fn become_user_of(&mut self, ranges: impl Iterator<Item = KeyRange>) {
        let add = |user: &str| Change::AddUser {
            user: user.into(),
            password: None,
        };
        let grant = |user: &str, role: &str| Change::GrantRole {
            user: user.into(),
            role: role.into(),
        };
        self.call_all([add("root"), grant("root", "root"), add("ann")]);
        self.call_all(ranges.enumerate().flat_map(|(number, range)| {
            let role = number.to_string();
            let permission = Permission {
                access: Access::ReadWrite,
                key: range.key.into(),
                range_end: range.range_end.into(),
            };
            let granted = grant("ann", &role);
            let added = Change::AddRole { role: role.clone() };
            [added, Change::Grant { role, permission }, granted]
        }));
        self.call_all([Change::Enable]);
        self.caller = Caller::User(Principal {
            name: "ann".into(),
            proof: Proof::Certificate,
        });
    }
}

fn key(number: usize) -> Bytes {
    format!("{number:07}").into()
}

fn keys(first: usize, end: usize) -> KeyRange {
    KeyRange {
        key: key(first),
        range_end: key(end),
    }
}

fn put(number: usize, lease: i64) -> PutRequest {
    PutRequest {
        key: key(number),
        lease: LeaseId(lease),
        ..PutRequest::default()
    }
}

fn read(range: KeyRange) -> RangeRequest {
    RangeRequest {
        range,
        ..RangeRequest::default()
    }
}

fn delete(range: KeyRange, prev_kv: bool) -> DeleteRangeRequest {
    DeleteRangeRequest { range, prev_kv }
}

fn txn(operations: impl IntoIterator<Item = RequestOp>) -> TxnRequest {
    TxnRequest {
        success: operations.into_iter().collect(),
        ..TxnRequest::default()
    }
}

/// Returns a transaction with one put and 127 times this read.
fn put_and_reads(read: RangeRequest) -> TxnRequest {
    let reads = std::iter::repeat_n(RequestOp::Range(read), 127);
    txn(reads.chain([RequestOp::Put(put(0, 0))]))
}

fn grant(id: i64) -> LeaseRequest {
    LeaseRequest::Grant {
        id: LeaseId(id),
        ttl_seconds: 60,
    }
}

/// Goal: the permissions of a user with many roles are merged once, in slices, and each check is then one lookup. With
/// 2,000 roles, this transaction ended two of three members.
#[test]
fn user_with_many_roles() {
    let turns = [2_000, 20_000].map(|roles| {
        let mut driver = fresh();
        driver.become_user_of((0..roles).map(|number| keys(number, number + 1)));
        let first = driver.cost(put_and_reads(read(keys(0, roles))));
        assert!(first.result.is_ok(), "{first:?}");
        assert!(first.overdraft < SLICE_STEPS_MAX, "{first:?}");
        assert!(first.turns > roles / SLICE_STEPS_MAX, "{first:?}");
        let again = driver.cost(put_and_reads(read(keys(0, roles))));
        assert!(again.result.is_ok() && again.turns <= 2, "{again:?}");
        let beyond = driver.cost(put_and_reads(read(keys(0, roles + 1))));
        assert_eq!(beyond.result.err(), Some(AuthError::Denied.into()));
        // Reads have a cache of their own.
        let read = driver.cost(read(keys(0, roles)));
        assert!(read.result.is_ok(), "{read:?}");
        assert!(read.turns > roles / SLICE_STEPS_MAX, "{read:?}");
        first.turns
    });
    assert!(turns[1] <= 15 * turns[0], "{turns:?}");
}

/// Goal: watches of one range that resume behind many other changes search these once, whether they come together or one
/// after the other, and from whichever revision. Each once searched alone.
#[test]
fn resumed_watches_repeated_one_search() {
    const WATCHES: usize = 200;
    for at_once in [WATCHES, 1] {
        let mut driver = Driver::with_keys(KEYS_MAX);
        let first = driver.shard.keyspace().committed_revision() + 1;
        // One change in a thousand is watched.
        let key = |number| number + if number % 1_000 == 999 { 0 } else { KEYS_MAX };
        driver.call_all((0..KEYS_MAX).map(|number| put(key(number), 0)));
        let starts = Vec::from_iter((0..WATCHES as i64).rev().map(|watch| first + 10 * watch));
        let mut turns = 0;
        for starts in starts.chunks(at_once) {
            let requests = starts.iter().map(|&from| ChangesRequest {
                from,
                from_sub: 0,
                bytes_max: CHANGES_BYTES_MAX,
                range: keys(0, KEYS_MAX),
                with_previous: false,
                pin: None,
            });
            let numbers = driver.ask(requests.map(Into::into).collect());
            while driver.shard.has_work() {
                driver.hand_in(Event::Continue);
                turns += 1;
            }
            for (number, from) in numbers.into_iter().zip(starts) {
                let Some((_, Ok(Response::Changes(changes)))) = driver.take(number) else {
                    panic!("no changes");
                };
                let all = (first + 999..first + KEYS_MAX as i64).step_by(1_000);
                let found = changes.events.iter().map(|event| event.revision.main);
                assert!(found.eq(all.filter(|main| main >= from)));
                assert_eq!(changes.next, first + KEYS_MAX as i64);
            }
        }
        // Searches of their own take 800 turns together, and 6,000 one after the other.
        assert!(turns < WATCHES, "{turns} turns for {at_once} at once");
    }
}

/// Goal: the feed sends all keys of a large revision without a gap, also beside a compaction, and then the next revision.
#[test]
fn large_revision_left_a_gap() {
    let mut driver = Driver::with_keys(KEYS_MAX);
    let (mut feed, mut position) = (Feed::default(), KeyPosition::default());
    feed.batch_bytes_max = Some(CHANGES_BYTES_MAX);
    feed.begin_turn(&driver.shard, true);
    let large = driver.shard.keyspace().committed_revision() + 1;
    driver.call_all([delete(keys(0, KEYS_MAX), false)]);
    driver.call_all([put(7, 0)]);
    let (mut next, mut found, mut events) = (large, Vec::new(), Vec::new());
    while next <= large + 1 {
        let Some(batch) = feed.read(&driver.shard, false, &mut Steps::new(100)) else {
            continue;
        };
        assert_eq!(position.gap_end(&batch), next);
        if let Some(keys) = &batch.keys {
            position.take(batch.from, keys);
            found.extend(keys.iter().map(Bytes::copy_from_slice));
            assert!(keys.iter().count() <= 100);
        }
        if found.len() == 100 {
            let (revision, physical) = (large + 1, false);
            driver.call_all([WriteRequest::Compact { revision, physical }]);
        }
        next = batch.next;
        events.extend(batch.events.into_iter().map(|event| event.kv.key));
    }
    assert_eq!(found, Vec::from_iter((0..KEYS_MAX).map(key)));
    assert_eq!(events, [key(7)]);
}

/// Goal: lists of all leases are made in slices, are complete, and begin with the earliest end.
#[test]
fn leases_are_listed_in_slices() {
    let turns = [2_000, 20_000].map(|count| {
        let mut driver = fresh();
        driver.call_all((1..=count).map(|id| LeaseRequest::Grant {
            id: LeaseId(id),
            ttl_seconds: 100_000 - id,
        }));
        let other = driver.ask(vec![ReadRequest::Leases.into()])[0];
        let cost = driver.cost(ReadRequest::Leases);
        assert!(cost.overdraft < SLICE_STEPS_MAX, "{}", cost.overdraft);
        let expected = LeaseResponse::Leases((1..=count).rev().map(LeaseId).collect());
        for result in [cost.result, driver.take(other).expect("a response").1] {
            assert!(matches!(result, Ok(Response::Lease(list)) if list == expected));
        }
        cost.turns
    });
    assert!(turns[0] > 10 && turns[1] <= 15 * turns[0], "{turns:?}");
}

/// Goal: a request checks the keys of each lease once, and the lookups of all its leases are bounded.
#[test]
fn leases_across_many_permissions() {
    const RANGES: usize = 1_000;
    let leases = 1..=(AUTH_LEASE_LOOKUPS_MAX / RANGES + 3) as i64;
    let mut driver = fresh();
    driver.call_all(leases.clone().map(grant));
    driver.call_all(leases.clone().map(|lease| {
        let puts = (0..RANGES).map(|range| put(200 * range + lease as usize, lease));
        txn(puts.map(RequestOp::Put))
    }));
    driver.become_user_of((0..RANGES).map(|range| keys(200 * range, 200 * range + 100)));
    let puts = (0..100).map(|number| RequestOp::Put(put(number, 1)));
    driver.cost(txn(puts)).result.expect("one lease");
    let renewals = driver.cost(LeaseRequest::KeepAlive(leases.map(LeaseId).collect()));
    let too_many = Refusal::Auth(AuthError::TooManyLookups);
    assert_eq!(renewals.result.err(), Some(too_many));
    let revoked = driver.cost(LeaseRequest::Revoke(LeaseId(2)));
    revoked.result.expect("one lease");
}

/// Goal: a write with reads over too many keys is rejected after a time that does not grow with the keys. Reads that
/// stop early stay possible.
#[test]
fn reads_of_a_write_are_bounded() {
    for count in [3_000, 30_000] {
        let mut driver = Driver::with_keys(count);
        let revision = driver.shard.keyspace().head_revision();
        let first = RangeRequest {
            limit: 1,
            ..read(keys(0, count))
        };
        let sorted = driver.cost(put_and_reads(RangeRequest {
            sort_target: SortTarget::Mod,
            sort_order: SortOrder::Descend,
            ..first.clone()
        }));
        assert_eq!(sorted.limit(), Some(WriteLimit::Keys));
        assert!(sorted.turns <= KEYS_MAX / SLICE_STEPS_MAX + 2, "{sorted:?}");
        assert_eq!(driver.shard.keyspace().head_revision(), revision);
        let last = RangeRequest {
            sort_order: SortOrder::Descend,
            ..first.clone()
        };
        let counted = RangeRequest {
            count_only: true,
            ..read(keys(0, count))
        };
        for short in [first, last, counted] {
            let cost = driver.cost(put_and_reads(short));
            assert!(cost.limit().is_none() && cost.turns <= 4, "{cost:?}");
        }
    }
}

/// Goal: any range can be deleted, and a write can read across any number of deleted keys, as a lock does. Many passes
/// over them in one write are rejected.
#[test]
fn a_write_passes_each_key_once() {
    let count = 4 * KEYS_MAX;
    let mut driver = Driver::with_keys(count);
    let all = delete(keys(0, count), false);
    let repeated = txn(vec![RequestOp::DeleteRange(all.clone()); 100]);
    assert_eq!(driver.cost(repeated).limit(), Some(WriteLimit::Keys));
    let returned = driver.cost(delete(keys(0, count), true));
    assert_eq!(returned.limit(), Some(WriteLimit::Keys));
    assert_eq!(driver.cost(all).limit(), None);
    let across = read(keys(0, count));
    let once = txn([RequestOp::Put(put(0, 0)), RequestOp::Range(across.clone())]);
    assert_eq!(driver.cost(once).limit(), None);
    let often = driver.cost(put_and_reads(across));
    assert_eq!(often.limit(), Some(WriteLimit::Keys));
}

/// Goal: a write whose response would be too large has no effect, also if the values come from its own puts. Large
/// responses that wait for a commit keep further writes from beginning.
#[test]
fn responses_of_writes_are_bounded() {
    let large = PutRequest {
        value: vec![0; 50_000].into(),
        ..put(0, 0)
    };
    let with_reads = |count| {
        let reads = vec![RequestOp::Range(read(keys(0, 1))); count];
        txn([RequestOp::Put(large.clone())].into_iter().chain(reads))
    };
    let mut driver = fresh();
    let too_large = driver.cost(with_reads(1_400));
    assert_eq!(too_large.limit(), Some(WriteLimit::ResponseBytes));
    assert!(driver.contents().is_empty());

    driver.disk_hangs = true;
    let numbers = driver.ask(vec![with_reads(500).into(); 10]);
    driver.settle();
    assert_eq!(driver.shard.queued_write_count(), 7);
    driver.disk_hangs = false;
    driver.settle();
    for number in numbers {
        driver.take(number).expect("a response").1.expect("it fits");
    }
}

/// Goal: a full lease takes no further key, its keys can be updated, and it can be revoked above the limit too.
#[test]
fn keys_of_a_lease_are_bounded() {
    let mut driver = Driver::with_keys(0);
    driver.call_all([grant(1)]);
    driver.put_keys(KEYS_MAX, 1);
    let further = driver.cost(put(KEYS_MAX, 1));
    assert_eq!(further.limit(), Some(WriteLimit::LeaseKeys));
    assert_eq!(driver.cost(put(7, 1)).limit(), None);
    driver.settings.write_keys_max = KEYS_MAX / 10;
    let mut driver = driver.crash();
    let revoked = driver.cost(LeaseRequest::Revoke(LeaseId(1)));
    assert!(revoked.limit().is_none() && revoked.overdraft < SLICE_STEPS_MAX);
    assert!(driver.contents().is_empty());
}

/// Returns a random transaction with at most `left` compares and operations.
fn random_txn(prng: &mut Prng, left: &mut usize, kinds: u64, depth: usize) -> TxnRequest {
    let range = |prng: &mut Prng| {
        let first = prng.below(20_000) as usize;
        let longest = [1, 10, 300, 20_000][(kinds >> 8) as usize % 4];
        keys(first, first + 1 + prng.below(longest) as usize)
    };
    let mut txn = TxnRequest::default();
    for _ in 0..=prng.below(128) {
        let kind = prng.below(6);
        if *left == 0 || kinds >> kind & 1 == 0 {
            continue;
        }
        *left -= 1;
        txn.success.push(match kind {
            0 => RequestOp::Put(PutRequest {
                prev_kv: prng.below(2) == 0,
                ..put(prng.below(20_000) as usize, prng.below(2) as i64)
            }),
            1 => RequestOp::DeleteRange(delete(range(prng), prng.below(2) == 0)),
            2 => RequestOp::Range(RangeRequest {
                limit: prng.below(3) as i64,
                sort_target: [SortTarget::Key, SortTarget::Value][prng.below(2) as usize],
                sort_order: [SortOrder::Ascend, SortOrder::Descend][prng.below(2) as usize],
                ..read(range(prng))
            }),
            3 => {
                txn.compare.push(Compare {
                    range: range(prng),
                    result: CompareResult::Less,
                    target: CompareTarget::Version(i64::MAX),
                });
                continue;
            }
            _ if depth < 2 => RequestOp::Txn(random_txn(prng, left, kinds, depth + 1)),
            _ => RequestOp::Txn(TxnRequest::default()),
        });
    }
    txn
}

/// Goal: whatever a large write consists of, no turn exceeds its slice by more than two steps for each of its
/// operations, the number of turns follows from the limits, and the response is within its limit.
#[test]
fn random_large_writes_are_bounded() {
    const KEYS: usize = 20_000;
    /// As many as fit into an entry of the driver's small segments.
    const OPERATIONS: usize = 1_500;
    let mut prng = Prng::from_seed(1);
    let mut driver = Driver::with_keys(0);
    let (mut accepted, mut rejected) = (0, 0);
    for round in 0..200 {
        if round % 20 == 0 {
            driver.call_all([grant(1)]);
            driver.put_keys(KEYS, 0);
        }
        let kinds = prng.next_u64();
        let mut request = random_txn(&mut prng, &mut { OPERATIONS }, kinds, 0);
        request.success.push(RequestOp::Put(put(KEYS, 0)));
        let cost = match round % 20 {
            19 => driver.cost(LeaseRequest::Revoke(LeaseId(1))),
            _ => driver.cost(request),
        };
        let (turns, overdraft) = (cost.turns, cost.overdraft);
        assert!(
            overdraft <= 2 * OPERATIONS,
            "round {round}: {overdraft} steps"
        );
        // The dearest key is one that is sorted and returned.
        let steps_max = 16 * KEYS_MAX + 4 * (KEYS + KEYS_MAX) + 16 * OPERATIONS;
        assert!(
            turns <= steps_max / SLICE_STEPS_MAX,
            "round {round}: {turns} turns"
        );
        assert!(answer_bytes(&cost.result) <= WRITE_RESPONSE_BYTES_MAX);
        match cost.limit() {
            None => accepted += usize::from(turns > 4),
            Some(_) => rejected += 1,
        }
    }
    assert!(accepted > 20 && rejected > 20, "{accepted}, {rejected}");
}
