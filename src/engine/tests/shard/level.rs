//! The feature level of a cluster whose members run different builds.

use std::time::Duration;

use kontiki_engine::base::{Feature, FeatureLevel, MemberId};
use kontiki_engine::keyspace::Keyspace;
use kontiki_engine::keyspace::auth::AuthTable;
use kontiki_engine::keyspace::walk::state::{StateBuilder, StateMark};
use kontiki_engine::keyspace::write::digest::Digest;
use kontiki_engine::shard::FirstState;
use kontiki_engine::shard::checkpoints::CheckpointLimits;
use kontiki_engine::shard::event::{DowngradeRequest, MembershipRequest, Request, WriteRequest};

use crate::shard::driver::{Disk, Driver, put, settings};
use crate::shard::group::{Group, settings_of};

const SECOND: Duration = Duration::from_secs(1);
/// Level of a later build. This build reads no entry with it, so only the head of the leader shows it.
const NEXT: FeatureLevel = FeatureLevel(FeatureLevel::NEWEST.0 + 1);

impl Group {
    fn highest_level(&self) -> FeatureLevel {
        let drivers = self.members.values();
        let levels = drivers.map(|driver| driver.shard.cluster().feature_level_at_head());
        levels.max().expect("a member")
    }

    /// Stops a member and starts it with a build of another level.
    pub(crate) fn restart(&mut self, id: MemberId, level: FeatureLevel) {
        let Driver {
            disk,
            mut settings,
            now,
            ..
        } = self.members.remove(&id).expect("a member");
        settings.level = level;
        let mut driver = Driver::recover(disk, settings);
        driver.now = now;
        self.members.insert(id, driver);
    }
}

/// Goal: a lone member uses all that its build knows from its first entries on, and after a restart from its log or from
/// a checkpoint.
#[test]
fn lone_member_raises_its_level_at_once() {
    let mut settings = settings();
    settings.checkpoints = CheckpointLimits {
        payload_bytes_min: 10_000,
        ..CheckpointLimits::default()
    };
    let mut driver = Driver::start(Disk::default(), settings);
    assert!(driver.shard.may_write(Feature::Baseline));
    driver = driver.crash();
    assert_eq!(driver.shard.cluster().feature_level(), FeatureLevel::NEWEST);
    driver
        .call(put("k", "v".repeat(20_000)))
        .1
        .expect("a lone member writes");
    driver.settle();
    assert!(driver.shard.last_checkpoint().is_some());
    let before = driver.shard.log().last_index();
    let driver = driver.crash();
    assert_eq!(driver.shard.cluster().feature_level(), FeatureLevel::NEWEST);
    // A no-op, and no second change of the level.
    assert_eq!(driver.shard.log().last_index(), before.next());
}

/// Goal: the level rises when the last member has a newer build, and not before.
#[test]
fn level_rises_with_the_last_member() {
    let mut group = Group::start(3, 1 << 20);
    for id in (1..=3).map(MemberId) {
        assert_eq!(group.highest_level(), FeatureLevel::NEWEST);
        group.restart(id, NEXT);
        group.run(4 * SECOND);
    }
    assert_eq!(group.highest_level(), NEXT);
}

/// Goal: a learner with an old build counts as much as a voter, and so does a member that was not heard so far.
#[test]
fn learners_hold_the_level_back() {
    let mut group = Group::start(1, 1 << 20);
    let (first, learner) = (MemberId(1), MemberId(2));
    let add = MembershipRequest::Add {
        id: learner,
        peer_urls: vec!["http://m2:2380".into()],
        is_learner: true,
    };
    group
        .call(first, Request::from(add))
        .expect("a learner is added");
    group.restart(first, NEXT);
    group.run(2 * SECOND);
    assert_eq!(group.highest_level(), FeatureLevel::NEWEST, "not heard yet");
    let mut driver = Driver::recover(Disk::default(), settings_of(2, 0, 1 << 20));
    driver.now = group.member(first).now;
    group.members.insert(learner, driver);
    group.run(2 * SECOND);
    assert_eq!(group.highest_level(), FeatureLevel::NEWEST);
    group.restart(learner, NEXT);
    group.run(2 * SECOND);
    assert_eq!(group.highest_level(), NEXT);
}

/// Goal: a member that has never started counts with the oldest level.
#[test]
fn absent_member_has_the_oldest_level() {
    let start = |id| {
        let mut settings = settings_of(id, 3, 1 << 20);
        (settings.level, settings.bootstraps_with_majority) = (NEXT, true);
        (MemberId(id), Driver::recover(Disk::default(), settings))
    };
    let mut group = Group {
        members: (1..=2).map(start).collect(),
        cut_off: [MemberId(3)].into(),
        ..Group::default()
    };
    group.run(10 * SECOND);
    group.call(MemberId(1), put("k", "v")).expect("a majority");
    assert_eq!(group.highest_level(), FeatureLevel::OLDEST);
}

/// Goal: a downgrade that was enabled below the oldest level holds only the levels above it, until it is cancelled.
#[test]
fn downgrade_holds_only_higher_levels() {
    let (mut settings, position, empty) = (settings(), FirstState::POSITION, Keyspace::new());
    settings.level = NEXT;
    let builder = StateBuilder::new(StateMark {
        index: position.index,
        revision: empty.committed_revision(),
        floor: empty.compacted_revision(),
        digest: Digest::default(),
    });
    let state = FirstState {
        keyspace: builder.and_then(StateBuilder::finish).expect("it is empty"),
        auth: AuthTable::default(),
        position,
        downgrade_level: Some(FeatureLevel(5)),
    };
    let members = settings.initial_members.iter().cloned();
    let blocks = state.checkpoint((settings.identity.cluster, settings.shard), members);
    let mut disk = Disk::default();
    disk.checkpoints.insert(position.index, blocks.collect());
    disk.received.insert(position.index);
    disk.known.just_cut = true;

    let mut driver = Driver::start(disk, settings);
    driver.call(put("k", "v")).1.expect("a lone member writes");
    driver.tick();
    let level = |driver: &Driver| driver.shard.cluster().feature_level_at_head();
    assert_eq!(level(&driver), FeatureLevel::OLDEST);
    let cancel = WriteRequest::Downgrade(DowngradeRequest::Cancel);
    driver.call(cancel.into()).1.expect("it was enabled");
    driver.tick();
    assert_eq!(level(&driver), NEXT);
}

/// Returns three members of an earlier release, whose identities have its level.
pub(crate) fn earlier_release(level: FeatureLevel) -> Group {
    let start = |id| {
        let mut settings = settings_of(id, 3, 1 << 20);
        (settings.level, settings.stored_level) = (level, level);
        (MemberId(id), Driver::recover(Disk::default(), settings))
    };
    let mut group = Group {
        members: (1..=3).map(start).collect(),
        ..Group::default()
    };
    group.run(4 * SECOND);
    group
}

/// Goal: no identity changes before the last member is upgraded. Then a follower's log waits for its identity, while the
/// other members commit.
#[test]
fn log_waits_for_the_identity() {
    let mut group = earlier_release(FeatureLevel::OLDEST_BUILD);
    let last = group.followers()[0];
    let levels = |group: &Group| {
        let drivers = group.members.values();
        Vec::from_iter(drivers.map(|driver| driver.settings.stored_level))
    };
    for id in (1..=3).map(MemberId).filter(|&id| id != last) {
        group.restart(id, FeatureLevel::NEWEST);
        group.run(4 * SECOND);
    }
    let leader = group.leader();
    let slow = group.followers().into_iter().find(|&id| id != last);
    let slow = slow.expect("one of two upgraded members follows");
    assert_eq!(levels(&group), [FeatureLevel::OLDEST_BUILD; 3]);

    group.member(slow).identity_hangs = true;
    group.restart(last, FeatureLevel::NEWEST);
    group.run(4 * SECOND);
    group.call(leader, put("k", "v")).expect("a majority");
    let Driver { disk, settings, .. } = group.member(slow);
    let after_crash = Driver::recover(disk.clone(), settings.clone());
    let level = after_crash.shard.cluster().feature_level_at_head();
    assert_eq!(level, FeatureLevel::OLDEST_BUILD);
    let log = group.member(slow).shard.log();
    assert!(log.durable_index() < log.last_index());

    group.member(slow).identity_hangs = false;
    group.run(SECOND);
    assert_eq!(levels(&group), [FeatureLevel::NEWEST; 3]);
    let log = group.member(slow).shard.log();
    assert_eq!(log.durable_index(), log.last_index());
}

/// Goal: an old identity that was restored beside newer data is raised at the start.
#[test]
fn old_identity_is_raised_again() {
    let Driver {
        disk, mut settings, ..
    } = Driver::start(Disk::default(), settings());
    settings.stored_level = FeatureLevel::OLDEST;
    let driver = Driver::start(disk, settings);
    assert_eq!(driver.settings.stored_level, FeatureLevel::NEWEST);
}
