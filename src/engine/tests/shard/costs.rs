//! Costs of large writes, in counted turns and steps: how they grow, and how long other writes wait.

use bytes::Bytes;
use kontiki_engine::base::LeaseId;
use kontiki_engine::base::limits::{AUTH_LEASE_LOOKUPS_MAX, SLICE_STEPS_MAX};
use kontiki_engine::keyspace::auth::{Access, AuthError, Change, Permission, Principal, Proof};
use kontiki_engine::keyspace::request::{
    KeyRange, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use kontiki_engine::shard::event::{Caller, Event, LeaseRequest, Refusal, Request, Response};

use crate::driver::Driver;
use crate::fresh;

/// Cost of one request.
#[derive(Debug)]
struct Cost {
    turns: usize,
    /// Most steps by which one of these turns exceeded its slice.
    overdraft: usize,
    result: Result<Response, Refusal>,
}

impl Driver {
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
        first.turns
    });
    assert!(turns[1] <= 15 * turns[0], "{turns:?}");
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
