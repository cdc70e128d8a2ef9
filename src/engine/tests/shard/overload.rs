//! A follower that applies more slowly than its leader writes.

use std::time::Duration;

use kontiki_engine::base::MemberId;
use kontiki_engine::keyspace::steps::Steps;

use crate::shard::driver::put;
use crate::shard::group::Group;

/// Puts that reach the leader in each tenth of a second, unless so many still wait.
const PUTS: usize = 1_000;
/// Steps of the slow follower in that time: enough for half of them.
const SLOW_STEPS: usize = 3 * PUTS;

/// Overloads a slow follower for `ticks`. Returns the longest wait of its own puts in ticks, and the leader's entries.
fn overload(ticks: usize, has_clients: bool) -> (usize, u64) {
    let mut group = Group::start(3, 64 << 20);
    let (leader, slow) = (group.leader(), group.followers()[0]);
    let value = bytes::Bytes::from(vec![0; 400]);
    let (mut asked, mut longest) = (None, 0);
    for tick in 0..ticks {
        group.member(slow).steps = Some(Steps::new(SLOW_STEPS));
        if has_clients && asked.is_none() {
            asked = Some((group.ask(slow, put("slow", "v")), tick));
        }
        let driver = group.member(leader);
        driver.answers.clear();
        let count = PUTS.saturating_sub(driver.shard.queued_write_count());
        driver.ask(vec![put("k", value.clone()); count]);
        run_tick(&mut group, slow);
        if let Some((number, since)) = asked {
            longest = longest.max(tick - since);
            if let Some((_, result)) = group.member(slow).take(number) {
                result.expect("a put in time");
                asked = None;
            }
        }
    }
    assert_eq!(group.leader(), leader);
    (longest, group.member(leader).shard.log().last_index().0)
}

/// Lets a tenth of a second pass, in which `slow` has no further turn.
fn run_tick(group: &mut Group, slow: MemberId) {
    for driver in group.members.values_mut() {
        driver.now = driver.now + Duration::from_millis(100);
        driver.tick();
    }
    loop {
        let mut mail = Vec::new();
        for (&from, driver) in &mut group.members {
            if from == slow {
                while driver.perform_one() {}
            } else {
                driver.settle();
            }
            mail.extend(driver.messages.drain(..).map(|sent| (from, sent)));
        }
        if mail.is_empty() {
            return;
        }
        for (from, (to, message)) in mail {
            group.deliver(from, to, message);
        }
    }
}

/// Goal: the puts of a slow follower's clients wait for a bounded time. They once waited longer and longer, until they
/// timed out.
#[test]
fn a_late_follower_with_clients_slows_its_leader() {
    let (longest, _) = overload(80, true);
    assert!(longest <= 20, "{longest} ticks");
}

/// Goal: a slow follower without clients does not slow the others down.
#[test]
fn a_late_follower_without_clients_does_not() {
    let (_, entries) = overload(30, false);
    assert!(entries >= 30 * PUTS as u64, "{entries}");
}

/// Goal: a follower with clients whose disk is slow applies in time, and does not slow the others down.
#[test]
fn a_slow_disk_does_not() {
    let mut group = Group::start(3, 64 << 20);
    let (leader, slow) = (group.leader(), group.followers()[0]);
    group.member(slow).sync_takes = Duration::from_millis(700);
    for _ in 0..40 {
        group.member(slow).ask(vec![put("slow", "v")]);
        let driver = group.member(leader);
        let count = PUTS.saturating_sub(driver.shard.queued_write_count());
        driver.ask(vec![put("k", "v"); count]);
        run_tick(&mut group, MemberId(0));
    }
    let entries = group.member(leader).shard.log().last_index().0;
    assert!(entries >= 40 * PUTS as u64, "{entries}");
}
