//! Users and roles in a group: members that lag, lose entries or restart, and random roles beside a plain model.

use std::time::Duration;

use bytes::Bytes;
use kontiki_engine::base::prng::Prng;
use kontiki_engine::base::{FeatureLevel, LeaseId, MemberId};
use kontiki_engine::keyspace::auth::{
    Access, AuthError, Change, Permission, Principal, Proof, TokenDigest,
};
use kontiki_engine::keyspace::request::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, KeyRange, KeyValue, PutRequest,
    RangeRequest, RequestOp, ResponseOp, TxnRequest,
};
use kontiki_engine::shard::Settings;
use kontiki_engine::shard::event::{
    Caller, ChangesRequest, LeaseRequest, LocalRequest, Refusal, Request, Response,
};

use crate::shard::driver::{Disk, Driver, put, settings};
use crate::shard::group::Group;

const SECOND: Duration = Duration::from_secs(1);

pub(crate) fn user(name: &str) -> Caller {
    Caller::User(Principal {
        name: name.into(),
        proof: Proof::Certificate,
    })
}

/// Returns a caller with a signed token of this revision.
pub(crate) fn signed(name: &str, revision: u64) -> Caller {
    Caller::User(Principal {
        name: name.into(),
        proof: Proof::SignedToken(revision),
    })
}

pub(crate) fn grant(role: &str, access: Access, key: &str, end: &str) -> Change {
    Change::Grant {
        role: role.into(),
        permission: Permission {
            access,
            key: key.into(),
            range_end: end.into(),
        },
    }
}

fn get(key: &'static str, serializable: bool) -> Request {
    RangeRequest {
        range: KeyRange {
            key: key.into(),
            range_end: Bytes::new(),
        },
        serializable,
        ..RangeRequest::default()
    }
    .into()
}

/// Root, and ann with two roles without permissions.
pub(crate) fn users() -> Vec<Change> {
    let add = |user: &str| Change::AddUser {
        user: user.into(),
        password: Some("hash".into()),
    };
    let mut changes = vec![add("root"), add("ann")];
    for (user, role) in [("root", "root"), ("ann", "one"), ("ann", "two")] {
        changes.push(Change::AddRole { role: role.into() });
        changes.push(Change::GrantRole {
            user: user.into(),
            role: role.into(),
        });
    }
    changes.push(Change::Enable);
    changes
}

impl Group {
    /// Three members, at which ann may use the key `a`.
    pub(crate) fn with_users() -> Group {
        Group::with_users_and(|_| {})
    }

    fn with_users_and(change: impl Fn(&mut Settings)) -> Group {
        let mut group = Group::start_changed(3, 1 << 20, change);
        users()
            .into_iter()
            .for_each(|change| group.change_auth(change));
        group.change_auth(grant("one", Access::ReadWrite, "a", ""));
        group
    }

    pub(crate) fn change_auth(&mut self, change: Change) {
        assert_eq!(
            self.error_of(self.leader(), &user("root"), change.into()),
            None
        );
    }

    fn log_in(&mut self) -> Caller {
        let token = TokenDigest::of(b"token");
        let revision = self.members[&self.leader()]
            .shard
            .cluster()
            .auth()
            .revision();
        self.change_auth(Change::Login {
            user: "ann".into(),
            token,
            revision,
        });
        Caller::Token(token)
    }

    /// Sends a request, and lets a member that lags catch up only afterwards.
    fn error_of(
        &mut self,
        through: MemberId,
        caller: &Caller,
        request: Request,
    ) -> Option<AuthError> {
        self.member(through).caller = caller.clone();
        let number = self.ask(through, request);
        self.cut_off.remove(&through);
        self.settle();
        self.run(SECOND / 2);
        match self.member(through).take(number).expect("a response").1 {
            Ok(_) => None,
            Err(Refusal::Auth(error)) => Some(error),
            Err(other) => panic!("{other}"),
        }
    }

    fn cut_off_follower(&mut self) -> MemberId {
        let follower = self.followers()[0];
        self.cut_off.insert(follower);
        follower
    }
}

/// Goal: a follower that has not seen a login yet accepts its token, and no other one.
#[test]
fn token_reaches_a_follower_before_its_login() {
    let mut group = Group::with_users();
    let follower = group.cut_off_follower();
    let ann = group.log_in();
    assert_eq!(group.error_of(follower, &ann, get("a", true)), None);
    assert_eq!(group.error_of(follower, &ann, put("a", "1")), None);
    assert_eq!(
        group.error_of(follower, &ann, put("b", "1")),
        Some(AuthError::Denied)
    );
    let forged = Caller::Token(TokenDigest::of(b"forged"));
    assert_eq!(
        group.error_of(follower, &forged, get("a", true)),
        Some(AuthError::InvalidToken)
    );
}

/// Goal: a signed token with a revision that was never reached is invalid. A follower that lags accepts a fresh one, and
/// judges it by the permissions of its revision.
#[test]
fn signed_token_from_the_future() {
    let mut group = Group::with_users();
    let follower = group.cut_off_follower();
    group.change_auth(grant("two", Access::Read, "b", ""));
    let leader = group.leader();
    let revision = group.members[&leader].shard.cluster().auth().revision();
    assert_eq!(
        group.error_of(follower, &signed("ann", revision), get("b", true)),
        None
    );
    let status = LocalRequest::Status.into();
    for request in [get("a", true), get("a", false), put("a", "1"), status] {
        for member in [leader, follower] {
            assert_eq!(
                group.error_of(member, &signed("ann", revision + 1), request.clone()),
                Some(AuthError::InvalidToken)
            );
        }
    }
}

/// Goal: an acknowledged revocation or change of a password holds at a follower that has not seen it.
#[test]
fn follower_that_lags_gives_no_old_permission() {
    for (change, expected) in [
        (Change::DeleteRole { role: "one".into() }, AuthError::Denied),
        (
            Change::SetPassword {
                user: "ann".into(),
                password: "new".into(),
            },
            AuthError::InvalidToken,
        ),
        (
            Change::DeleteUser { user: "ann".into() },
            AuthError::InvalidToken,
        ),
    ] {
        for request in [put("a", "1"), get("a", false)] {
            let mut group = Group::with_users();
            let ann = group.log_in();
            let follower = group.cut_off_follower();
            group.change_auth(change.clone());
            assert_eq!(group.error_of(follower, &ann, request), Some(expected));
        }
    }
}

/// Goal: a grant that only a deposed leader has logged is taken back with its entry.
#[test]
fn grant_of_a_deposed_leader_is_undone() {
    let mut group = Group::with_users();
    let old = group.leader();
    let at_head = |group: &Group| group.members[&old].shard.cluster().auth_at_head().clone();
    let before = at_head(&group);
    group.cut_off.insert(old);
    group.ask(old, grant("one", Access::Read, "b", "").into());
    // A grant whose client still waits would go to the next leader.
    group.run(crate::shard::driver::PATIENCE + SECOND);
    assert_ne!(at_head(&group), before);
    assert_eq!(
        group.error_of(old, &user("ann"), get("b", true)),
        Some(AuthError::Denied)
    );
    group.run(2 * SECOND);
    assert_eq!(at_head(&group), before);
}

/// Goal: users and roles outlive a restart, from the log and from a checkpoint. Simple tokens do not.
#[test]
fn restart_keeps_users_and_drops_tokens() {
    for has_checkpoint in [false, true] {
        let mut group = Group::with_users();
        let ann = group.log_in();
        group.change_auth(grant("two", Access::Read, "x", "z"));
        let follower = group.followers()[0];
        if has_checkpoint {
            assert_eq!(
                group.error_of(follower, &user("root"), LocalRequest::Checkpoint.into()),
                None
            );
        }
        group.restart(follower, FeatureLevel::NEWEST);
        group.run(SECOND);
        let table = |id| group.members[&id].shard.cluster().auth();
        assert_eq!(table(follower), table(group.leader()));
        assert_eq!(
            group.error_of(follower, &ann, get("a", true)),
            Some(AuthError::InvalidToken)
        );
    }
}

/// Goal: a member that was down while authentication was turned on opened watches for every client, which then stayed open.
#[test]
fn watch_at_a_member_that_has_just_started() {
    let mut group = Group::start(3, 1 << 20);
    let follower = group.cut_off_follower();
    users()
        .into_iter()
        .for_each(|change| group.change_auth(change));
    group.restart(follower, FeatureLevel::NEWEST);
    let watch = ChangesRequest {
        from: i64::MAX,
        from_sub: 0,
        bytes_max: 0,
        range: crate::shard::driver::everything(),
        with_previous: false,
        pin: None,
    };
    assert_eq!(
        group.error_of(follower, &Caller::Anonymous, watch.into()),
        Some(AuthError::UserEmpty)
    );
}

/// Bounds of all intervals below. Each key is followed by its successor, so that these also stand for all keys between them.
const KEYS: [&str; 8] = ["a", "a\0", "b", "b\0", "c", "c\0", "d", "d\0"];
/// Keys of the only lease, one bit each.
const LEASED: u8 = 0b0001_0001;

/// Source of random requests, with the keys that they read and write, one bit each.
struct Dice {
    prng: Prng,
    read: u8,
    written: u8,
}

impl Dice {
    fn below(&mut self, count: usize) -> usize {
        (self.prng.next_u64() % count as u64) as usize
    }

    fn interval(&mut self) -> (&'static str, &'static str, u8) {
        let first = 2 * self.below(4);
        let behind = first + 1 + self.below(8 - first);
        let bits = (first..behind).map(|place| 1 << place).sum();
        match self.below(2) {
            0 => (KEYS[first], "", 1 << first),
            _ => (KEYS[first], KEYS.get(behind).unwrap_or(&"\0"), bits),
        }
    }

    fn range(&mut self, reads: bool, writes: bool) -> KeyRange {
        let (key, end, bits) = self.interval();
        self.read |= bits * u8::from(reads);
        self.written |= bits * u8::from(writes);
        KeyRange {
            key: key.into(),
            range_end: end.into(),
        }
    }

    /// At most one operation in each branch, so that no key is written twice.
    fn txn(&mut self, depth: usize) -> TxnRequest {
        let compare = (self.below(3) == 0).then(|| Compare {
            range: self.range(true, false),
            result: CompareResult::Equal,
            target: CompareTarget::Version(1),
        });
        let failure = (self.below(3) == 0).then(|| self.operation(depth));
        TxnRequest {
            compare: compare.into_iter().collect(),
            success: vec![self.operation(depth)],
            failure: failure.into_iter().collect(),
        }
    }

    fn operation(&mut self, depth: usize) -> RequestOp {
        let prev_kv = self.below(2) == 0;
        match self.below(if depth == 0 { 3 } else { 5 }) {
            0 => RequestOp::Range(RangeRequest {
                range: self.range(true, false),
                ..RangeRequest::default()
            }),
            1 => RequestOp::DeleteRange(DeleteRangeRequest {
                range: self.range(prev_kv, true),
                prev_kv,
            }),
            2 => {
                let (place, is_leased) = (2 * self.below(4), self.below(3) == 0);
                self.read |= u8::from(prev_kv) << place;
                self.written |= (1 << place) | (LEASED * u8::from(is_leased));
                RequestOp::Put(PutRequest {
                    prev_kv,
                    ..put_at(place, is_leased)
                })
            }
            _ => RequestOp::Txn(self.txn(depth - 1)),
        }
    }
}

fn put_at(place: usize, is_leased: bool) -> PutRequest {
    PutRequest {
        key: KEYS[place].into(),
        lease: LeaseId(is_leased.into()),
        ..PutRequest::default()
    }
}

/// Returns the keys that responses show, one bit each.
fn shown(responses: &[ResponseOp]) -> u8 {
    let bit = |kv: &KeyValue| 1 << KEYS.iter().position(|key| kv.key == key).unwrap();
    responses.iter().fold(0, |bits, response| {
        bits | match response {
            ResponseOp::Range { response, .. } => response.kvs.iter().map(bit).sum(),
            ResponseOp::Put { response, .. } => response.prev_kvs().iter().map(bit).sum(),
            ResponseOp::DeleteRange { response, .. } => response.prev_kvs.iter().map(bit).sum(),
            ResponseOp::Txn(nested) => shown(&nested.responses),
        }
    })
}

/// Goal: with random roles, a nested transaction is accepted exactly if its user may use all its keys, and no response shows
/// a key that the user may not read.
#[test]
fn random_roles_and_requests() {
    let (mut accepted, mut denied) = (0, 0);
    for seed in 0..60 {
        let mut dice = Dice {
            prng: Prng::from_seed(seed),
            read: 0,
            written: 0,
        };
        let mut granted = std::collections::BTreeMap::new();
        let mut changes = users();
        for _ in 0..2 + dice.below(8) {
            let (role, (key, end, bits)) = (["one", "two"][dice.below(2)], dice.interval());
            let access = [Access::Read, Access::Write, Access::ReadWrite][dice.below(3)];
            granted.insert((role, key, end), (access, bits));
            changes.push(grant(role, access, key, end));
        }
        let all_but = |other| {
            granted
                .values()
                .filter(|one| one.0 != other)
                .fold(0, |all, one| all | one.1)
        };
        let (readable, writable) = (all_but(Access::Write), all_but(Access::Read));
        let mut driver = Driver::start(Disk::default(), settings());
        driver.caller = user("root");
        let lease = LeaseRequest::Grant {
            id: LeaseId(1),
            ttl_seconds: 1_000,
        };
        for request in changes.into_iter().map(Request::from).chain([lease.into()]) {
            driver.call(request).1.unwrap();
        }
        for _ in 0..50 {
            driver.caller = user("root");
            let success = (0..8)
                .map(|place| RequestOp::Put(put_at(place, LEASED >> place & 1 == 1)))
                .collect();
            driver
                .call(
                    TxnRequest {
                        success,
                        ..TxnRequest::default()
                    }
                    .into(),
                )
                .1
                .unwrap();
            driver.caller = user("ann");
            (dice.read, dice.written) = (0, 0);
            let txn = dice.txn(3);
            let is_allowed = dice.read & !readable == 0 && dice.written & !writable == 0;
            match driver.call(txn.clone().into()).1 {
                Ok(Response::Txn(response)) if is_allowed => {
                    assert_eq!(shown(&response.responses) & !readable, 0, "seed {seed}");
                    accepted += 1;
                }
                Err(Refusal::Auth(AuthError::Denied)) if !is_allowed => denied += 1,
                other => panic!("seed {seed}: {granted:?} {txn:?}: {other:?}"),
            }
        }
    }
    assert!(accepted > 300 && denied > 300, "{accepted} and {denied}");
}

/// Goal: with optional certificates, only a certificate gives access once authentication is off. That includes the
/// requests of a follower that has not seen the change.
#[test]
fn optional_certificates_close_with_authentication() {
    let forged = Caller::Token(TokenDigest::of(b"forged"));
    let renewal = LeaseRequest::KeepAlive(vec![LeaseId(1)]).into();
    for request in [put("a", "1"), get("a", false), renewal] {
        for case in 0..5 {
            let mut group =
                Group::with_users_and(|settings| settings.has_optional_certificates = true);
            let (leader, ann) = (group.leader(), group.log_in());
            let revision = group.members[&leader].shard.cluster().auth().revision();
            let follower = group.followers()[0];
            assert_eq!(group.error_of(follower, &ann, request.clone()), None);
            assert!(
                group
                    .error_of(follower, &Caller::Admitted, request.clone())
                    .is_some()
            );
            let callers = [
                ann,
                signed("ann", revision),
                forged.clone(),
                Caller::Anonymous,
                Caller::BadToken,
            ];
            group.cut_off.insert(follower);
            group.change_auth(Change::Disable);
            for member in [follower, follower, leader] {
                let error = group.error_of(member, &callers[case], request.clone());
                assert!(error.is_some(), "{:?} may make {request:?}", callers[case]);
            }
            for caller in [user("ann"), Caller::Admitted] {
                assert_eq!(group.error_of(follower, &caller, request.clone()), None);
            }
        }
    }
}
