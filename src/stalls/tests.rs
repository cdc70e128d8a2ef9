//! Recordings of three members, of which m1 leads. Each member has another clock.

use crate::Cause::*;
use crate::retention::{CALLS_MAX, STALLS_MAX};
use crate::*;

/// Member, cause, peer or zero, and the span in milliseconds.
type Row = (u64, Cause, u64, i64, i64);

fn span(begin_ms: i64, end_ms: i64) -> Span {
    Span {
        begin_us: begin_ms * 1_000,
        end_us: end_ms * 1_000,
    }
}

fn stall(cause: Cause, peer: u64, span: Span) -> Stall {
    Stall {
        shard: Some(0),
        peer: (peer > 0).then_some(Id(peer)),
        ..Stall::new(cause, span)
    }
}

fn call(count: u32, end_ms: i64, stages: Stages) -> SlowCall {
    SlowCall {
        class: Class::Write,
        shard: 0,
        end_us: end_ms * 1_000,
        count,
        stages,
    }
}

fn executing(millis: u32) -> Stages {
    Stages {
        executing_us: millis * 1_000,
        ..Stages::default()
    }
}

/// Returns the timeline of these members, with `calls` among the 1,000 calls of m3.
fn timeline(members: &[u64], rows: &[Row], calls: &[SlowCall]) -> Timeline {
    timeline_with(0, members, rows, calls)
}

/// Like [`timeline`], with cores that may have missed a pause of this length.
fn timeline_with(sleep_ms: u32, members: &[u64], rows: &[Row], calls: &[SlowCall]) -> Timeline {
    let mut timeline = Timeline::default();
    for &id in members {
        let zero_ms = id as i64 * 77_777;
        let Span { begin_us, end_us } = span(zero_ms - 1_000, zero_ms + 1_000);
        let mut retained = Retained::new(begin_us);
        retained.add_leadership(Leadership {
            at_us: begin_us,
            shard: 0,
            leader: Id(1),
            voters: 3,
        });
        for &(_, cause, peer, begin, end) in rows.iter().filter(|row| row.0 == id) {
            retained.add_stall(stall(cause, peer, span(zero_ms + begin, zero_ms + end)));
        }
        retained.add_sleep(0, sleep_ms * 1_000);
        if id == 3 {
            for mut call in calls.iter().copied() {
                call.end_us += zero_ms * 1_000;
                retained.add_call(call);
            }
            retained.end_second(Second {
                end_us,
                calls: 1_000,
                ..Second::default()
            });
        }
        let mut recording = retained.recording(end_us, SECONDS_MAX);
        (recording.id, recording.name) = (Id(id), format!("m{id}"));
        let offset_us = recording.offset_us(1_000_000);
        // A repeated recording adds nothing.
        timeline.add(recording.clone(), offset_us);
        timeline.add(recording, offset_us);
    }
    timeline
}

/// Checks the cause of a request from 0 to 100 ms at `member`, or at an unknown one for zero.
#[track_caller]
fn check_in(members: &[u64], class: Class, member: u64, rows: &[Row], expected: &str) {
    let timeline = timeline(members, rows, &[]);
    let request = Request {
        member: (member > 0).then_some(Id(member)),
        shard: None,
        class,
        span: span(0, 100),
    };
    let blame = dominant(request.span, |at_us| timeline.blame_at(&request, at_us));
    assert_eq!(timeline.text(blame), expected);
}

#[track_caller]
fn check(member: u64, rows: &[Row], expected: &str) {
    check_in(&[1, 2, 3], Class::Write, member, rows, expected);
}

const UNKNOWN: &str = "an unknown cause";

/// Goal: the blame follows a request to the leader and to the decisive follower, and names causes, not consequences.
#[test]
#[rustfmt::skip]
fn follows_the_path() {
    let by = |peer| (1, Commit, peer, 1, 99);
    for at in 0..=3 {
        check(at, &[(1, Pause, 0, 5, 95), (1, Disk, 0, 1, 96), by(1)], "a pause of m1");
        check(at, &[(1, Disk, 0, 1, 99), by(1), (2, Disk, 0, 0, 150)], "the disk of m1");
        check(at, &[(1, Disk, 0, 1, 150), by(2), (2, Disk, 0, 2, 98)], "the disk of m2");
        check(at, &[by(2), (2, Cpu, 0, 2, 98), (2, Disk, 0, 1, 99)], "a CPU for m2");
        check(at, &[by(2)], "the link between m2 and m1");
        check(at, &[(1, LargeDeletion, 0, 0, 90), (1, Busy, 0, 0, 100)], "a large deletion at m1");
        check(at, &[(1, LongTurn, 0, 0, 90), (1, Checkpoint, 0, -500, 500)], "a checkpoint at m1");
    }
    check(3, &[(1, Peer, 3, 0, 100)], "the link between m3 and m1");
    check(3, &[(3, Commit, 3, 0, 100), (3, Disk, 0, 0, 100)], "the disk of m3");
    check(3, &[(3, Apply, 0, 0, 100)], "m3 to apply entries");
    check(3, &[(3, Election, 1, 0, 100)], "an election after the leader m1");
    check(3, &[(3, Election, 1, 0, 100), (1, Pause, 0, 0, 200)], "a pause of m1");
    let deletion = [(1, LargeDeletion, 0, -90, -10), (3, Apply, 0, 0, 100), (3, Cpu, 0, 0, 40), (3, Cpu, 0, 50, 90)];
    check(3, &deletion, "a large deletion at m1");
    check(1, &[(1, LargeWrite, 0, 0, 100), (1, Cpu, 0, 2, 98)], "a CPU for m1");
    check(3, &[by(2), (2, Disk, 0, 2, 98), (1, Cpu, 0, 10, 80)], "the disk of m2");
    let both_late = [(1, Peer, 2, 0, 100), (1, Peer, 3, 0, 300), (2, Pause, 0, 0, 99)];
    check_in(&[1, 2, 3], Class::Read, 1, &both_late, "a pause of m2");
}

/// Goal: no blame for a stall off the path, for one that is too short, or for a guess about a missing member.
#[test]
#[rustfmt::skip]
fn does_not_guess() {
    for cause in [Pause, Cpu, Disk, Apply, Busy] {
        check(3, &[(2, cause, 0, 0, 100), (1, Peer, 2, 0, 100)], UNKNOWN);
    }
    check(1, &[(1, Disk, 0, 0, 100)], UNKNOWN);
    check(1, &[(1, Checkpoint, 0, 0, 100)], UNKNOWN);
    check(1, &[(1, Pause, 0, 40, 60)], UNKNOWN);
    let mut short_syncs: Vec<_> = (0..25).map(|at| (2, Disk, 0, 4 * at, 4 * at + 4)).collect();
    short_syncs.push((1, Commit, 2, 0, 100));
    check(1, &short_syncs, "the link between m2 and m1");
    check_in(&[1, 3], Class::Write, 1, &short_syncs, "a response of 2, for an unknown reason");
    check_in(&[1, 2, 3], Class::Local, 3, &[(1, Pause, 0, 0, 100)], UNKNOWN);
    check_in(&[2, 3], Class::Write, 1, &[(3, Election, 1, 0, 100)], "an election after the leader 1");
}

fn put_at(member: u64) -> Request {
    Request {
        member: Some(Id(member)),
        shard: Some(0),
        class: Class::Write,
        span: span(0, 100),
    }
}

/// Goal: a link gets the blame only if both ends were provably running, or if its quickest round trip is that long.
#[test]
fn link_needs_evidence() {
    let cause = |timeline: &Timeline| {
        timeline
            .blame_at(&put_at(1), 50_000)
            .map(|blame| blame.cause)
    };
    let commit = [(1, Commit, 2, 0, 100)];
    assert_eq!(
        cause(&timeline_with(24, &[1, 2, 3], &commit, &[])),
        Some(Link)
    );
    assert_eq!(
        cause(&timeline_with(26, &[1, 2, 3], &commit, &[])),
        Some(Peer)
    );
    // Without recorded sleeps, only the round trip can prove a slow link.
    for (round_trip_us, expected) in [(0, Peer), (45_000, Peer), (55_000, Link)] {
        let mut timeline = Timeline::default();
        let wait = Stall {
            round_trip_us: round_trip_us.try_into().ok(),
            ..stall(Commit, 2, span(0, 100))
        };
        for (id, stalls) in [(Id(1), vec![wait]), (Id(2), Vec::new())] {
            let leaders = vec![Leadership {
                at_us: 0,
                shard: 0,
                leader: Id(1),
                voters: 3,
            }];
            let (since_us, now_us) = (-1_000_000, 1_000_000);
            timeline.add(
                Recording {
                    id,
                    since_us,
                    now_us,
                    leaders,
                    stalls,
                    ..Recording::default()
                },
                0,
            );
        }
        assert_eq!(cause(&timeline), Some(expected));
    }
}

/// Goal: the connection gets the blame only if its member was running, and no call of that time can have been the request.
#[test]
fn connection_needs_evidence() {
    let is_blamed = |sleep_ms, members: &[u64], calls: &[SlowCall]| {
        timeline_with(sleep_ms, members, &[], calls).blame_connection(&put_at(3))
            == Some(Connection.at(Id(3)))
    };
    assert!(is_blamed(
        0,
        &[3],
        &[call(5, 50, executing(30)), call(1, 500, executing(90))]
    ));
    assert!(!is_blamed(15, &[3], &[call(1, 50, executing(40))]));
    assert!(!is_blamed(0, &[3], &[call(2, 500, executing(90))]));
    assert!(!is_blamed(55, &[3], &[]));
    assert!(!is_blamed(0, &[1, 2], &[]));
}

/// Goal: stolen time explains only long turns, and only as many as it is long.
#[test]
fn stolen_time_is_no_long_turn() {
    let mut steal = StolenTime::default();
    let mut after = |[first, second]: [u64; 2], stalls: &[(Cause, i64)]| {
        let line = |name, ticks| format!("cpu{name} 9 9 9 9 9 9 9 {ticks} 0 0\n");
        steal.advance(
            &(line(" ", first + second)
                + &line("0", first)
                + &line("1", second)
                + "intr 1 2 3 4 5 6 7 8\n"),
        );
        Vec::from_iter(stalls.iter().map(|&(cause, length_ms)| {
            let mut stall = stall(cause, 0, span(0, length_ms));
            steal.correct(&mut stall);
            stall.cause
        }))
    };
    assert_eq!(after([500, 700], &[(LongTurn, 50)]), [LongTurn]);
    let stalls = [(Pause, 50), (LongTurn, 90), (LongTurn, 50), (LongTurn, 50)];
    assert_eq!(
        after([502, 704], &stalls),
        [Pause, LongTurn, Steal, LongTurn]
    );
    assert_eq!(after([502, 704], &[(LongTurn, 3)]), [LongTurn]);
}

/// Goal: a follower's election counts for requests at the former leader only if it has replaced that leader.
#[test]
fn isolated_leader() {
    for next in [1, 2] {
        let (mut timeline, span) = (timeline(&[1], &[], &[]), span(0, 100));
        let leaders = vec![Leadership {
            at_us: span.end_us,
            shard: 0,
            leader: Id(next),
            voters: 3,
        }];
        let stalls = vec![stall(Election, 1, span)];
        timeline.add(
            Recording {
                id: Id(3),
                now_us: span.end_us,
                leaders,
                stalls,
                ..Recording::default()
            },
            0,
        );
        let request = Request {
            member: Some(Id(1)),
            shard: None,
            class: Class::Write,
            span,
        };
        assert_eq!(
            timeline.blame_at(&request, 50_000),
            (next == 2).then(|| Election.at(Id(1)))
        );
    }
}

/// Goal: a stall of another shard at the leader counts only if both shards share a core, or if it is a pause.
#[test]
fn other_shards() {
    for (cause, shard, counts) in [
        (Cpu, 1, false),
        (LongTurn, 1, false),
        (Busy, 1, false),
        (Pause, 1, true),
        (Cpu, 2, true),
        (Busy, 2, true),
    ] {
        let (mut timeline, span) = (timeline(&[2, 3], &[], &[]), span(0, 100));
        let stalls = vec![Stall {
            shard: Some(shard),
            ..Stall::new(cause, span)
        }];
        timeline.add(
            Recording {
                id: Id(1),
                cores: 2,
                now_us: span.end_us,
                stalls,
                ..Recording::default()
            },
            0,
        );
        let request = Request {
            member: Some(Id(3)),
            shard: Some(0),
            class: Class::Write,
            span,
        };
        assert_eq!(
            timeline.blame_at(&request, 50_000),
            counts.then(|| cause.at(Id(1)))
        );
    }
}

/// Goal: a lost majority is named, and neither the healthy leader nor its short waits for a CPU.
#[test]
#[rustfmt::skip]
fn lost_majority() {
    let short_waits = (0..16).map(|at| (1, Cpu, 0, at * 25 / 4 + 1, at * 25 / 4 + 5));
    let rows = Vec::from_iter(short_waits.chain([(1, Commit, 2, 0, 100)]));
    check_in(&[1], Class::Write, 1, &rows, "a response of 2, for an unknown reason");
    let paused = [(1, Election, 1, 0, 100), (2, Pause, 0, 0, 100), (3, Pause, 0, 0, 100)];
    check(1, &paused, "a pause of m2");
    check(1, &paused[..2], "an election after the leader m1");
    // The recording of m2 begins during the wait.
    check(1, &[(1, Commit, 2, -1_500, 100)], "a response of m2, for an unknown reason");
}

/// Goal: a follower's queue gets no blame while its leader may be down.
#[test]
fn queue_behind_a_missing_leader() {
    let queued = Stages {
        queued_us: 800_000,
        ..executing(1)
    };
    let cause = |members| {
        timeline(members, &[], &[call(1, 900, queued)])
            .summary(0)
            .slowest[0]
            .cause
    };
    assert_eq!([cause(&[3]), cause(&[1, 3])], [Peer, Queue]);
}

/// Goal: the advice does not hide a pause that has ended before the member read its requests.
#[test]
fn pause_without_calls() {
    let summary = timeline(
        &[3],
        &[(3, Pause, 0, 0, 600)],
        &[call(1, 700, executing(8))],
    )
    .summary(0);
    let advice = summary.advice.expect("a slow call");
    assert!(advice.starts_with("Any clients of m3 waited up to 600 ms for a pause of m3"));
}

/// Goal: the slow calls are among the counted ones, also before a member's first second has ended.
#[test]
fn calls_of_the_first_second() {
    let mut retained = Retained::new(0);
    retained.add_call(call(2, 400, executing(8)));
    let mut timeline = Timeline::default();
    timeline.add(retained.recording(500_000, SECONDS_MAX), 0);
    let summary = timeline.summary(500_000);
    assert_eq!((summary.slow_calls, summary.calls), (1, 2));
}

/// Goal: the summary weighs calls by their counts up to one percent, and the list of stalls has no consequences.
#[test]
fn summarises() {
    let rows = [
        (1, Pause, 0, 0, 100),
        (1, Disk, 0, -1, 101),
        (2, Disk, 0, 300, 500),
    ];
    let for_memory = Stages {
        memory_us: 40_000,
        ..executing(1)
    };
    let calls = [
        call(5, 101, executing(101)),
        call(2, 100, executing(90)),
        call(50, 700, for_memory),
        call(900, 800, executing(3)),
    ];
    let all = timeline(&[1, 2, 3], &rows, &calls);
    let summary = all.summary(1_000_000);
    let shares = summary
        .slowest
        .iter()
        .map(|share| (share.cause, share.percent, share.longest_ms));
    assert_eq!(
        Vec::from_iter(shares),
        [(Pause, 70.0, 101.0), (Memory, 30.0, 41.0)]
    );
    let listed = summary
        .stalls
        .iter()
        .map(|stall| (&*stall.text, stall.age_seconds));
    assert_eq!(
        Vec::from_iter(listed),
        [("the disk of m2", 0.5), ("a pause of m1", 0.9)]
    );
    let advice = timeline(&[3], &rows, &calls)
        .summary(0)
        .advice
        .expect("slow calls");
    assert!(advice.starts_with(
        "70 % of the slowest requests waited for a response of 1, for an unknown reason. Check"
    ));
}

/// Goal: under a flood of stalls and calls, a member keeps ten minutes within its limits, with each long stall. A wait
/// that is reported again and again is kept once.
#[test]
fn retention_is_bounded() {
    let (mut random, mut retained) = (fastrand::Rng::with_seed(1), Retained::new(0));
    for begin in (0..610_000).step_by(1_000) {
        let long = random.usize(..55);
        for at in 0..60 {
            let from = begin + 16 * at as i64;
            let (cause, length) = if at == long {
                (Pause, 50)
            } else {
                (Disk, random.i64(2..9))
            };
            retained.add_stall(stall(cause, 0, span(from, from + length)));
            retained.add_call(call(1, from + 1, executing(1 << (at % 16))));
        }
        retained.add_stall(stall(Election, 2, span(0, begin + 1_000)));
        retained.end_second(Second {
            end_us: (begin + 1_000) * 1_000,
            ..Second::default()
        });
    }
    let Recording {
        seconds,
        stalls,
        calls,
        since_us,
        ..
    } = retained.recording(610_000_000, usize::MAX);
    assert_eq!(
        (since_us, seconds.len(), calls.len()),
        (10_000_000, SECONDS_MAX, SECONDS_MAX * CALLS_MAX)
    );
    assert!(stalls.len() <= SECONDS_MAX * STALLS_MAX);
    let count = |cause| stalls.iter().filter(|stall| stall.cause == cause).count();
    assert_eq!((count(Pause), count(Election)), (SECONDS_MAX, 1));
    assert_eq!(retained.recording(610_000_000, 3).seconds.len(), 3);
}

/// Goal: no numbers in a recording make its reader panic or hang.
#[test]
fn any_numbers() {
    let mut random = fastrand::Rng::with_seed(2);
    for _ in 0..300 {
        let mut any = || [i64::MIN, -1, 0, 1, 2, 50_000, 1 << 40, i64::MAX][random.usize(..8)];
        let mut timeline = Timeline::default();
        for id in [1, 2, 1] {
            let stalls = [Pause, Disk, Commit, Peer, Election].map(|cause| Stall {
                span: Span {
                    begin_us: any(),
                    end_us: any(),
                },
                longest_us: any() as u32,
                ..stall(cause, any() as u64, span(0, 0))
            });
            let stages = Stages {
                queued_us: any() as u32,
                executing_us: any() as u32,
                ..executing(0)
            };
            let recording = Recording {
                cores: 0,
                sleeps_us: vec![any() as u32],
                id: Id(id),
                name: String::new(),
                since_us: any(),
                now_us: any(),
                leaders: vec![Leadership {
                    at_us: any(),
                    shard: 0,
                    leader: Id(any() as u64),
                    voters: any() as usize,
                }],
                seconds: vec![Second {
                    end_us: any(),
                    calls: any() as u64,
                    ..Second::default()
                }],
                stalls: stalls.into(),
                sampled: vec![SampledCall {
                    class: Class::Write,
                    end_us: any(),
                    count: any() as u32,
                    peer: None,
                    stages_us: [any() as u32; 6],
                }],
                syncs: vec![Syncs {
                    end_us: any(),
                    counts: vec![(any() as u32, any() as u32)],
                }],
                calls: vec![SlowCall {
                    end_us: any(),
                    ..call(any() as u32, 0, stages)
                }],
            };
            let offset_us = recording.offset_us(0);
            timeline.add(recording, offset_us);
        }
        let percent: f64 = timeline
            .summary(0)
            .slowest
            .iter()
            .map(|share| share.percent)
            .sum();
        assert!([0.0, 100.0].contains(&percent.round()));
        assert!(
            timeline
                .incidents(0)
                .iter()
                .all(|stall| stall.age_seconds >= 0.0)
        );
    }
}

/// Goal: a core is the limit only if it is saturated for some seconds, and mostly orders. An older member reports nothing.
#[test]
fn ordering_limit() {
    let limits = |count: i64, core_load: f32, ordering_loads: &[f32]| {
        let seconds = (1..=count).map(|at| Second {
            end_us: at * 1_000_000,
            core_loads: vec![core_load, 1.0],
            ordering_loads: ordering_loads.to_vec(),
            ..Second::default()
        });
        let recording = Recording {
            now_us: count * 1_000_000,
            seconds: seconds.collect(),
            ..Recording::default()
        };
        let mut timeline = Timeline::default();
        timeline.add(recording, 0);
        let limits = timeline.summary(0).ordering_limits.into_iter();
        Vec::from_iter(limits.map(|limit| (limit.seconds, limit.percent)))
    };
    assert_eq!(limits(8, 0.95, &[0.75, 0.0]), [(8, 75.0)]);
    assert_eq!(limits(4, 0.95, &[0.75, 0.0]), []);
    assert_eq!(limits(8, 0.8, &[0.75, 0.0]), []);
    assert_eq!(limits(8, 0.95, &[0.5, 0.0]), []);
    assert_eq!(limits(8, 0.95, &[]), []);
}
