//! A group that is the copy of another cluster: its phases, its leases and its users.

use std::time::Duration;

use bytes::Bytes;
use kontiki_engine::base::MemberId;
use kontiki_engine::base::prng::Prng;
use kontiki_engine::keyspace::auth::{AuthError, Change};
use kontiki_engine::keyspace::request::RangeRequest;
use kontiki_engine::keyspace::write::copy::{CopyBatch, CopyError, Version};
use kontiki_engine::shard::event::{
    AlarmKind, AlarmRequest, Caller, LeaseRequest, LocalRequest, Migration, MigrationPhase,
    MigrationRefusal, MigrationStep, NEVER_WHOLE, ReadRequest, Refusal, Request, Response,
    WriteRequest,
};

use crate::shard::auth::signed;
use crate::shard::driver::{Driver, everything, put};
use crate::shard::group::{Group, pair};
use crate::shard::quotas::set;

const SECOND: Duration = Duration::from_secs(1);
const SOURCE: u64 = 77;
const LEASE: i64 = 5;

fn snapshot(source: u64, whole_from: i64, users: Vec<Change>) -> MigrationStep {
    MigrationStep::Snapshot {
        source,
        whole_from,
        users,
        starts: true,
    }
}

/// Copies a put of the key `a` with a lease of ten seconds.
fn copy(after: i64, main: i64, floor: i64) -> MigrationStep {
    let version = Version {
        main,
        key: Bytes::from_static(b"a"),
        create: main,
        version: 1,
        lease: LEASE,
        ..Version::default()
    };
    let batch = CopyBatch {
        after,
        versions: vec![version],
        floor,
        leases: vec![(LEASE, 10)],
        ..CopyBatch::default()
    };
    MigrationStep::Copy { batch, alarm_id: 0 }
}

fn promote(alarm_id: u64, revision: i64) -> MigrationStep {
    MigrationStep::Promote { alarm_id, revision }
}

fn request(step: MigrationStep) -> Request {
    WriteRequest::Migrate(Box::new(step)).into()
}

impl Group {
    /// Sends a step through a follower.
    #[track_caller]
    fn check_step(&mut self, step: MigrationStep, expected: Option<MigrationRefusal>) {
        let error = self.call(self.followers()[0], request(step)).err();
        assert_eq!(error, expected.map(Refusal::from));
    }

    fn migration(&mut self, through: MemberId) -> Migration {
        match self.call(through, ReadRequest::Migration.into()) {
            Ok(Response::Migration { migration, .. }) => migration,
            other => panic!("no state: {other:?}"),
        }
    }

    fn restart_from_checkpoints(&mut self) {
        for id in (1..=3).map(MemberId) {
            self.call(id, LocalRequest::Checkpoint.into()).unwrap();
        }
        let restart = |(id, old): (MemberId, Driver)| (id, Driver::recover(old.disk, old.settings));
        self.members = std::mem::take(&mut self.members)
            .into_iter()
            .map(restart)
            .collect();
        self.run(4 * SECOND);
    }
}

/// Goal: each step is accepted only in its phase, and clients are served only after the promotion.
#[test]
fn phases() {
    use MigrationRefusal::*;
    let mut group = Group::start(3, 1 << 20);
    group.check_step(copy(1, 2, 0), Some(Unstarted));
    group.check_step(snapshot(SOURCE, 9, Vec::new()), None);
    group.check_step(snapshot(SOURCE + 1, 9, Vec::new()), Some(OtherSource));
    group.check_step(copy(1, 4, 4), None);
    group.restart_from_checkpoints();
    group.check_step(MigrationStep::Hold { alarm_id: 1 }, Some(Partial));
    group.check_step(copy(1, 9, 9), Some(CopyError::Moved.into()));
    group.check_step(copy(4, 9, 9), None);
    group.check_step(promote(0, 9), Some(OtherAlarm));
    group.check_step(MigrationStep::Hold { alarm_id: 1 }, None);
    group.check_step(copy(9, 10, 9), Some(OtherAlarm));
    let (leader, member, kind) = (group.leader(), MemberId(1), AlarmKind::Corrupt);
    group
        .call(leader, AlarmRequest::Activate(member, kind).into())
        .unwrap();
    group.check_step(MigrationStep::Abort, None);
    group
        .call(leader, AlarmRequest::Deactivate(member, kind).into())
        .unwrap();
    group.check_step(promote(1, 9), Some(Aborted));
    group.check_step(copy(9, 10, 9), Some(Aborted));
    group.check_step(snapshot(SOURCE, 9, Vec::new()), None);
    group.check_step(MigrationStep::Hold { alarm_id: 2 }, None);
    group.check_step(MigrationStep::Hold { alarm_id: 3 }, None);
    group.restart_from_checkpoints();

    let leader = group.leader();
    let range = RangeRequest {
        range: everything(),
        ..RangeRequest::default()
    };
    let renewal = LeaseRequest::KeepAlive(Vec::new());
    for request in [
        put("b", "c"),
        range.into(),
        renewal.into(),
        Change::Disable.into(),
    ] {
        assert_eq!(group.call(leader, request).err(), Some(IsCopy.into()));
    }
    group.check_step(promote(1, 9), Some(OtherAlarm));
    group.check_step(promote(3, 9), Some(OtherAlarm));
    group.check_step(promote(2, 10), Some(CopyError::Moved.into()));
    group.check_step(promote(2, 9), None);
    group.check_step(promote(2, 9), None);
    for late in [
        MigrationStep::Abort,
        copy(9, 10, 9),
        snapshot(SOURCE, 9, Vec::new()),
    ] {
        group.check_step(late, Some(Promoted));
    }
    let number = group.ask(leader, put("b", "c"));
    group.settle();
    assert_eq!(group.member(leader).take(number).unwrap().0, 10);
    assert_eq!(group.contents(leader), [pair("a", ""), pair("b", "c")]);
    group.assert_same();
}

/// Goal: a cluster with keys of its own never becomes a copy, and none loses its authentication to one.
#[test]
fn own_data_is_kept() {
    let mut group = Group::start(3, 1 << 20);
    let (leader, start) = (group.leader(), snapshot(SOURCE, 0, Vec::new()));
    for change in crate::shard::auth::users() {
        group.call(leader, change.into()).unwrap();
    }
    for member in group.members.values_mut() {
        member.caller = signed("root", member.shard.cluster().auth().revision());
    }
    group.check_step(start.clone(), Some(MigrationRefusal::Unprotected));
    group.call(leader, put("a", "b")).unwrap();
    group.check_step(start, Some(MigrationRefusal::NotEmpty));
}

/// Goal: a copied lease does not expire under any leader. At the promotion it gets its whole time and an extension.
#[test]
fn leases_wait_for_the_promotion() {
    let mut group = Group::start(3, 1 << 20);
    group.check_step(snapshot(SOURCE, 0, Vec::new()), None);
    group.check_step(copy(1, 2, 0), None);
    let batch = CopyBatch {
        ended: vec![LEASE],
        ..CopyBatch::default()
    };
    group.check_step(MigrationStep::Copy { batch, alarm_id: 0 }, None);
    group.run(15 * SECOND);
    group.restart_from_checkpoints();
    group.run(15 * SECOND);
    group.check_step(MigrationStep::Hold { alarm_id: 1 }, None);
    group.check_step(promote(1, 2), None);
    group.run(12 * SECOND);
    assert_eq!(group.contents(group.leader()), [pair("a", "")]);
    group.run(2 * SECOND);
    assert_eq!(group.contents(group.leader()), []);
}

/// Goal: a copy passes the quotas of the new cluster, which are no sign of another history and hold after the promotion.
#[test]
fn copy_keeps_its_quotas() {
    let mut group = Group::start(3, 1 << 20);
    group
        .call(group.leader(), set("a", [1, 1, 1]).into())
        .unwrap();
    for _ in 0..2 {
        let users = vec![set("b", [1, 1, 1]), Change::Revision(7)];
        group.check_step(snapshot(SOURCE, 2, users), None);
    }
    group.check_step(copy(1, 2, 0), None);
    group.check_step(MigrationStep::Hold { alarm_id: 1 }, None);
    group.check_step(promote(1, 2), None);
    let mut write = |key| group.call(group.leader(), put(key, ""));
    assert!(matches!(
        (write("a"), write("b")),
        (Err(Refusal::Quota(_)), Ok(_))
    ));
}

/// Goal: the source's users replace all others and guard the next steps. Those of an older snapshot change nothing.
#[test]
fn users_are_replaced() {
    let users = |revision, other: &str| {
        let add = |user: &str| Change::AddUser {
            user: user.into(),
            password: None,
        };
        let (user, role) = ("root".to_owned(), "root".to_owned());
        let changes = [add("root"), add(other), Change::GrantRole { user, role }];
        [&changes[..], &[Change::Enable, Change::Revision(revision)]].concat()
    };
    let mut group = Group::start(3, 1 << 20);
    let leader = group.leader();
    let own = Change::AddRole { role: "own".into() };
    group.call(leader, own.into()).unwrap();
    let mut check = |caller: Caller, step, expected: Result<&str, AuthError>| {
        group.member(leader).caller = caller;
        let result = group.call(leader, request(step)).map(|_| {
            let table = group.members[&leader].shard.cluster().auth();
            assert!(table.is_enabled() && table.roles().is_empty());
            Vec::from_iter(table.users().keys().cloned()).join(" ")
        });
        assert_eq!(
            result.as_deref(),
            expected.map_err(Refusal::from).as_deref()
        );
    };
    let step = |revision, other| snapshot(SOURCE, 0, users(revision, other));
    check(Caller::Anonymous, step(8, "ann"), Ok("ann root"));
    check(Caller::Anonymous, step(9, "eve"), Err(AuthError::UserEmpty));
    check(signed("ann", 8), step(9, "eve"), Err(AuthError::Denied));
    check(signed("root", 8), step(7, "old"), Ok("ann root"));
    check(signed("root", 8), step(9, "bob"), Ok("bob root"));
    let locked = snapshot(SOURCE, 0, vec![Change::Revision(20), Change::Enable]);
    check(signed("root", 9), locked, Err(AuthError::NoRootUser));
    group.run(SECOND);
    group.assert_same();
}

/// Goal: a divergence is final, whether a command reports it or the users show it. Another hash of a password is copied.
#[test]
fn divergence_is_final() {
    let users = |user: &str, hash: u8| {
        let (user, password) = (user.into(), Some(vec![hash]));
        let changes = vec![Change::AddUser { user, password }, Change::Revision(2)];
        snapshot(SOURCE, 0, changes)
    };
    for verdict in [MigrationStep::divergence(SOURCE), users("bob", 2)] {
        let mut group = Group::start(3, 1 << 20);
        group.check_step(users("ann", 1), None);
        group.check_step(users("ann", 2), None);
        group.check_step(MigrationStep::Hold { alarm_id: 1 }, None);
        group.check_step(verdict, None);
        group.restart_from_checkpoints();
        let hold = MigrationStep::Hold { alarm_id: 1 };
        for step in [users("ann", 2), copy(1, 2, 0), hold, promote(1, 1)] {
            group.check_step(step, Some(MigrationRefusal::OtherSource));
        }
        group.check_step(MigrationStep::Abort, None);
        let leader = group.leader();
        let state = group.migration(leader);
        assert_eq!(state.phase, MigrationPhase::Aborted);
        assert_eq!(state.whole_from, NEVER_WHOLE);
        let table = group.members[&leader].shard.cluster().auth();
        assert_eq!(table.users()["ann"].password, Some(vec![2]));
    }
}

/// Goal: of a promotion and an abort that race at different members, while members are cut off, never both succeed. The
/// one that succeeds decides on all members.
#[test]
fn one_entry_decides() {
    let mut outcomes = Vec::new();
    for seed in 0..40 {
        let mut random = Prng::from_seed(seed);
        let mut group = Group::start(3, 1 << 20);
        group.check_step(snapshot(SOURCE, 0, Vec::new()), None);
        group.check_step(MigrationStep::Hold { alarm_id: 1 }, None);
        let mut sent = Vec::new();
        for _ in 0..4 {
            group.cut_off = [MemberId(1 + random.below(3))].into();
            let (step, phase) = match random.below(2) {
                0 => (promote(1, 1), MigrationPhase::Promoted),
                _ => (MigrationStep::Abort, MigrationPhase::Aborted),
            };
            let through = MemberId(1 + random.below(3));
            sent.push((through, group.ask(through, request(step)), phase));
            group.run(random.below(3) as u32 * SECOND);
        }
        group.cut_off.clear();
        group.run(15 * SECOND);
        let decided = group.migration(MemberId(1)).phase;
        for (through, number, phase) in sent {
            assert_eq!(group.migration(through).phase, decided, "seed {seed}");
            let (_, result) = group.member(through).take(number).expect("a response");
            assert!(result.is_err() || phase == decided, "seed {seed}");
        }
        outcomes.push(decided);
    }
    assert!(outcomes.contains(&MigrationPhase::Promoted));
    assert!(outcomes.contains(&MigrationPhase::Aborted));
}
