//! The feature level of a cluster whose members run different builds.

use std::time::Duration;

use kontiki_engine::base::{Feature, FeatureLevel, MemberId};
use kontiki_engine::shard::checkpoints::CheckpointLimits;
use kontiki_engine::shard::event::{MembershipRequest, PeerMessage, Request, Response};

use crate::driver::{Disk, Driver, put, settings};
use crate::group::{Group, settings_of};

const SECOND: Duration = Duration::from_secs(1);

impl Group {
    fn levels(&self) -> Vec<FeatureLevel> {
        let drivers = self.members.values();
        drivers
            .map(|driver| driver.shard.cluster().feature_level())
            .collect()
    }

    /// Puts through a follower. Returns whether the follower looks for the entry: then the leader names it there.
    fn names_forwards(&mut self) -> bool {
        let through = self.followers()[0];
        let number = self.ask(through, put("k", "v"));
        let mut named = None;
        self.settle_and_see(|_, message| {
            if let PeerMessage::Forward { term, .. } = message {
                named = Some(term.is_some());
            }
        });
        let answer = self.member(through).take(number).expect("answered").1;
        assert!(matches!(answer, Ok(Response::Put(_))), "{answer:?}");
        named.expect("a follower forwards")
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
    assert!(driver.shard.may_write(Feature::Level));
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

/// Goal: one member with the first release keeps the whole cluster from writing anything new, forwards included; when the
/// last one has a newer build, the level rises everywhere.
#[test]
fn level_rises_with_the_last_member() {
    let mut group = Group::start(3, 1 << 20);
    assert_eq!(group.levels(), [FeatureLevel::NEWEST; 3]);

    let old = |id| {
        let mut settings = settings_of(id, 3, 1 << 20);
        settings.level = FeatureLevel::FIRST;
        (MemberId(id), Driver::recover(Disk::default(), settings))
    };
    group.members = (1..=3).map(old).collect();
    group.run(4 * SECOND);
    for id in (1..=3).map(MemberId) {
        assert_eq!(group.levels(), [FeatureLevel::FIRST; 3]);
        assert!(!group.member(id).shard.may_write(Feature::Level));
        assert!(!group.names_forwards());
        group.restart(id, FeatureLevel::NEWEST);
        group.run(4 * SECOND);
    }
    assert_eq!(group.levels(), [FeatureLevel::NEWEST; 3]);
    assert!(group.names_forwards());
}

/// Goal: a learner with an old build counts as much as a voter, and so does a member that was not heard so far.
#[test]
fn learners_hold_the_level_back() {
    let mut group = Group::start(1, 1 << 20);
    let first = MemberId(1);
    let mut settings = settings_of(1, 1, 1 << 20);
    settings.level = FeatureLevel::FIRST;
    let driver = Driver::recover(Disk::default(), settings);
    group.members.insert(first, driver);
    group.run(2 * SECOND);
    let learner = MemberId(2);
    let add = MembershipRequest::Add {
        id: learner,
        peer_urls: vec!["http://m2:2380".into()],
        is_learner: true,
    };
    group
        .call(first, Request::from(add))
        .expect("a learner is added");
    group.restart(first, FeatureLevel::NEWEST);
    group.run(2 * SECOND);
    assert_eq!(group.levels(), [FeatureLevel::FIRST], "not heard yet");
    let mut settings = settings_of(2, 0, 1 << 20);
    settings.level = FeatureLevel::FIRST;
    let mut driver = Driver::recover(Disk::default(), settings);
    driver.now = group.member(first).now;
    group.members.insert(learner, driver);
    group.run(2 * SECOND);
    assert_eq!(group.levels(), [FeatureLevel::FIRST; 2]);
    group.restart(learner, FeatureLevel::NEWEST);
    group.run(2 * SECOND);
    assert_eq!(group.levels(), [FeatureLevel::NEWEST; 2]);
}
