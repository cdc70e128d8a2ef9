//! A leader whose disk completes no sync hands over where that helps, and leads on otherwise.

use super::*;

/// Time at which the sync begins.
const BEGAN: Instant = Instant(5_000_000_000);

fn after(ms: u64) -> Instant {
    BEGAN + Duration::from_millis(ms)
}

/// Returns a leader of five whose log ends at 2, durable everywhere, which begins a sync and then appends an entry.
fn syncing() -> Raft {
    let mut raft = leader_of_five(BEGAN);
    for id in 8..=11 {
        says(&mut raft, id, 2, 2, BEGAN);
    }
    assert_eq!(raft.commit(), Index(2));
    raft.append(10);
    raft
}

/// Returns the member that the leader hands over to, `at_ms` after its sync began.
fn gives_way(raft: &mut Raft, at_ms: u64, stall: SyncStall) -> Option<MemberId> {
    let stall = SyncStall {
        span: Duration::from_millis(at_ms),
        ..stall
    };
    let seen = outputs(|out| raft.sync_stalled(stall, after(at_ms), out));
    let stalled = Output::SteppedDown(StepDown::SyncStalled);
    assert_eq!(seen.contains(&stalled), raft.role() != Role::Leader);
    raft.transfer_target()
}

/// Returns a first attempt, with a log that ended at `mark` at the last look.
fn stall(mark: u64, is_full: bool) -> SyncStall {
    SyncStall {
        span: Duration::ZERO,
        mark: Index(mark),
        is_full,
        again: false,
    }
}

/// Goal: a follower's disk counts as better if it made entries durable that were appended since the last look, or all
/// entries when no more can be appended. The leader gives up only if such followers are a majority without it.
#[test]
fn better_disks() {
    // `durable` lists the last durable entry of four followers that have received entry 3.
    let check = |durable: [u64; 4], stall: SyncStall, expected: Option<u64>| {
        let mut raft = syncing();
        for (id, durable) in (8..).zip(durable) {
            says(&mut raft, id, durable, 3, after(400));
        }
        let to = gives_way(&mut raft, 500, stall);
        assert_eq!(to, expected.map(MemberId), "{durable:?} {stall:?}");
        assert_eq!(raft.role(), Role::Leader);
        // A second attempt steps down if the first one found a successor.
        raft.tick(after(1_000), &mut Vec::new());
        raft.leading.transfer = None;
        let again = SyncStall {
            again: true,
            ..stall
        };
        for (id, durable) in (8..).zip(durable) {
            says(&mut raft, id, durable, 3, after(1_400));
        }
        gives_way(&mut raft, 1_500, again);
        assert_eq!(raft.role() != Role::Leader, expected.is_some());
    };
    check([2; 4], stall(2, false), None);
    check([3; 4], stall(2, false), Some(11));
    check([3, 3, 3, 2], stall(2, false), Some(10));
    check([3, 3, 2, 2], stall(2, false), None);
    // The entry was there at the last look: the other disks may have stopped since.
    check([3; 4], stall(3, false), None);
    check([3; 4], stall(3, true), Some(11));
    check([3, 3, 2, 2], stall(3, true), None);
}

/// Goal: a follower that lacks older entries, and has made durable all that it received, cannot be sent them: after
/// four timeouts its disk counts as better. One that is silent, or still owes entries, is no better.
#[test]
fn what_cannot_be_sent() {
    let check = |verified: u64, at_ms: u64, silent_ms: u64, mark: u64, expected: Option<u64>| {
        let mut raft = syncing();
        for id in 8..=11 {
            says(&mut raft, id, 2, verified, after(at_ms - silent_ms));
        }
        let to = gives_way(&mut raft, at_ms, stall(mark, false));
        assert_eq!(
            to,
            expected.map(MemberId),
            "{verified} {at_ms} {silent_ms} {mark}"
        );
    };
    check(2, 4_000, 100, 3, Some(11));
    check(3, 4_000, 100, 3, None);
    check(2, 4_000, 250, 3, None);
    // The leader's disk may only be slow. Then it completes the sync, and the entry is sent.
    check(2, 500, 100, 3, None);
    check(2, 3_999, 100, 3, None);
    // The entry was appended just now and may be in flight.
    check(2, 4_000, 100, 2, None);
}

/// Goal: the time of a follower's own slow sync does not count as a wait for the leader's disk.
#[test]
fn slow_followers_have_not_waited() {
    let mut raft = syncing();
    raft.append(10);
    for (at_ms, expected) in [(3_000, None), (6_999, None), (7_000, Some(MemberId(11)))] {
        for id in 8..=11 {
            says(&mut raft, id, 3, 3, after(at_ms));
        }
        assert_eq!(gives_way(&mut raft, at_ms, stall(4, false)), expected);
    }
}
