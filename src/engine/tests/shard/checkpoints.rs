//! Checkpoints of a shard: when they are taken, what a crash between any two steps leaves, and that the
//! log gets shorter.

use std::time::Duration;

use bytes::Bytes;
use kontiki_engine::base::Index;
use kontiki_engine::base::limits::CHECKPOINT_RETRY_SECONDS;
use kontiki_engine::shard::Settings;
use kontiki_engine::shard::checkpoints::CheckpointLimits;
use kontiki_engine::shard::event::{
    AlarmKind, AlarmRequest, Event, LocalRequest, ReadRequest, Refusal, Request, Response,
    WriteRequest,
};

use super::driver::{Disk, Driver, SEGMENT_SIZE_BYTES, put, random_value, settings};

/// Entries between two checkpoints, and the size of the values here.
const PAYLOAD_BYTES: u64 = 200_000;
const VALUE_BYTES: usize = 20_000;

fn small() -> Settings {
    let checkpoints = CheckpointLimits {
        payload_bytes_min: PAYLOAD_BYTES,
        log_bytes_max: 8 * SEGMENT_SIZE_BYTES,
        ..CheckpointLimits::default()
    };
    Settings {
        checkpoints,
        ..settings()
    }
}

fn write(driver: &mut Driver, key: &str, value_bytes: usize) {
    let (_, answer) = driver.call(put(key, random_value(value_bytes)));
    assert!(matches!(answer, Ok(Response::Put(_))));
}

fn compact(driver: &mut Driver) {
    let revision = driver.shard.keyspace().committed_revision();
    let (_, answer) = driver.call(Request::from(WriteRequest::Compact {
        revision,
        physical: true,
    }));
    assert!(matches!(answer, Ok(Response::Compact)));
}

fn digest(driver: &Driver) -> (Index, kontiki_engine::keyspace::write::digest::Digest) {
    let keyspace = driver.shard.keyspace();
    let index = keyspace.committed_index();
    (index, keyspace.digest(index).expect("kept"))
}

/// Goal: a damaged checkpoint is written anew, though nothing has changed since, and from then on restarts find it.
#[test]
fn damaged_checkpoint_is_written_anew() {
    let mut driver = Driver::start(Disk::default(), small());
    while driver.shard.last_checkpoint().is_none() {
        write(&mut driver, "a", VALUE_BYTES);
    }
    driver.settle();
    let last = driver.shard.last_checkpoint().expect("just taken").id;
    for blocks in driver.disk.checkpoints.values_mut() {
        blocks.clear();
    }
    driver.hand_in(Event::CheckpointDamaged(last.index));
    driver.settle();
    let after = driver.shard.last_checkpoint().expect("another one").id;
    assert!(after.index >= last.index);
    assert!(!driver.disk.checkpoints[&after.index].is_empty());
    let before = driver.contents();
    assert_eq!(driver.crash().contents(), before);
}

/// Goal: a request gets a checkpoint with everything that was committed when it came, and the last one if that has it. A
/// member that stops keeps none waiting.
#[test]
fn checkpoint_on_request() {
    let mut driver = Driver::start(Disk::default(), small());
    let back_up = |driver: &mut Driver| {
        write(driver, "a", 10);
        let committed = driver.shard.keyspace().committed_index();
        let (_, answer) = driver.call(Request::from(LocalRequest::Checkpoint));
        let Ok(Response::Checkpoint(index)) = answer else {
            panic!("{answer:?}");
        };
        assert!(index >= committed);
        let (_, again) = driver.call(Request::from(LocalRequest::Checkpoint));
        assert!(matches!(again, Ok(Response::Checkpoint(same)) if same == index));
        index
    };
    let first = back_up(&mut driver);
    assert!(back_up(&mut driver) > first);
    write(&mut driver, "a", 10);
    let waiting = driver.ask(vec![Request::from(LocalRequest::Checkpoint)]);
    driver.hand_in(Event::Stop);
    let answer = driver.take(waiting[0]);
    assert!(
        matches!(answer, Some((_, Err(Refusal::Stopped)))),
        "{answer:?}"
    );
}

/// Goal: a request fails when its checkpoint cannot be written, and succeeds once there is room. It once waited for an hour.
#[test]
fn request_on_a_full_disk() {
    let mut driver = Driver::start(Disk::default(), small());
    write(&mut driver, "a", 10);
    driver.checkpoint_space = false;
    let (_, answer) = driver.call(Request::from(LocalRequest::Checkpoint));
    assert!(matches!(answer, Err(Refusal::NoCheckpoint)), "{answer:?}");
    driver.checkpoint_space = true;
    driver.now = driver.now + Duration::from_secs(CHECKPOINT_RETRY_SECONDS);
    driver.tick();
    let (_, answer) = driver.call(Request::from(LocalRequest::Checkpoint));
    assert!(matches!(answer, Ok(Response::Checkpoint(_))), "{answer:?}");
}

/// Goal: under endless puts to the same keys, with compaction, the log and the checkpoints keep to a bound;
/// a restart needs only the newest checkpoint and the log after it, and finds the same state.
#[test]
fn the_log_gets_shorter() {
    let mut driver = Driver::start(Disk::default(), small());
    let mut taken = 0;
    let mut last = None;
    for number in 0..400 {
        write(&mut driver, &format!("{}", number % 5), VALUE_BYTES);
        if number % 10 == 9 {
            compact(&mut driver);
        }
        assert!(
            driver.disk.log_size_bytes() <= 5 * SEGMENT_SIZE_BYTES,
            "{} bytes of log after put {number}",
            driver.disk.log_size_bytes()
        );
        assert!(driver.disk.checkpoints.len() <= 1, "older ones are removed");
        let newest = driver.shard.last_checkpoint();
        taken += u32::from(newest != last);
        last = newest;
    }
    assert!(taken > 20, "{taken} checkpoints");
    let status = driver.shard.status();
    let before = digest(&driver);
    let contents = driver.contents();
    let mut driver = driver.crash();
    assert_eq!(
        driver.shard.last_checkpoint().map(|last| last.id),
        last.map(|last| last.id)
    );
    assert_eq!(driver.shard.keyspace().digest(before.0), Some(before.1));
    assert_eq!(driver.contents(), contents);
    let (_, Ok(Response::MemberList(members))) =
        driver.call(Request::from(ReadRequest::MemberList))
    else {
        panic!("no member list");
    };
    assert_eq!(members, [driver.settings.member.clone()]);
    assert!(driver.shard.status().raft_term > status.raft_term);
    let revision = driver.shard.keyspace().committed_revision();
    let (next, _) = driver.call(put("next", "v"));
    assert_eq!(next, revision + 1);
}

/// Goal: whichever step of log and checkpoint is the last before a crash, nothing acknowledged is lost,
/// and revisions go on; the steps of the two interleave in many ways.
#[test]
fn crash_at_every_step() {
    let mut checkpoints_seen = 0;
    for crash_after in 0..150 {
        let mut driver = Driver::start(Disk::default(), small());
        let mut random = fastrand::Rng::with_seed(crash_after);
        let mut asked = 0;
        let mut acknowledged = 0;
        let mut performed = 0;
        while performed < crash_after {
            if random.u8(..) < 100 {
                asked += 1;
                driver.ask(vec![put(&format!("{asked:06}"), vec![b'v'; VALUE_BYTES])]);
            }
            performed += match random.u8(..3) {
                0 => u64::from(driver.perform_checkpoint()),
                1 => u64::from(driver.perform_one()),
                _ => {
                    if driver.shard.has_work() {
                        driver.hand_in(Event::Continue);
                    }
                    u64::from(driver.perform_one())
                }
            };
            let answers = driver.answers.drain(..);
            acknowledged += answers.filter(|answer| answer.result.is_ok()).count();
        }
        checkpoints_seen += driver.disk.checkpoints.len();
        // Twice, because the first restart takes up again what the crash left.
        let mut driver = driver.crash().crash();
        let found: Vec<Bytes> = driver.contents().into_keys().collect();
        assert!(
            found.len() >= acknowledged,
            "{} of {acknowledged} acknowledged, crash after {crash_after}",
            found.len()
        );
        let prefix: Vec<Bytes> = (1..=found.len())
            .map(|n| Bytes::from(format!("{n:06}")))
            .collect();
        assert_eq!(found, prefix, "crash after {crash_after}");
        let (revision, _) = driver.call(put("next", "v"));
        assert_eq!(revision, 2 + found.len() as i64);
    }
    assert!(checkpoints_seen > 20, "{checkpoints_seen} crashes with one");
}

/// Goal: a checkpoint that cannot be written is given up without harm, tried again after a while and not
/// before, and then taken.
#[test]
fn failure_is_retried() {
    let mut driver = Driver::start(Disk::default(), small());
    driver.checkpoint_space = false;
    let fill = |driver: &mut Driver| {
        for number in 0..20 {
            write(driver, &format!("{number}"), VALUE_BYTES);
        }
    };
    fill(&mut driver);
    driver.checkpoint_space = true;
    fill(&mut driver);
    assert_eq!(driver.shard.last_checkpoint(), None, "not yet");
    driver.now = driver.now + Duration::from_secs(CHECKPOINT_RETRY_SECONDS);
    driver.tick();
    driver.settle();
    assert!(driver.shard.last_checkpoint().is_some());
    assert_eq!(driver.disk.checkpoints.len(), 1);
}

/// Goal: what is in no key survives in a checkpoint: alarms, members, the version.
#[test]
fn tables_are_kept() {
    let mut driver = Driver::start(Disk::default(), small());
    let member = driver.settings.identity.member;
    let alarm = AlarmRequest::Activate(member, AlarmKind::NoSpace);
    assert!(driver.call(Request::from(alarm)).1.is_ok());
    let clear = AlarmRequest::Deactivate(member, AlarmKind::NoSpace);
    assert!(driver.call(Request::from(clear)).1.is_ok());
    for number in 0..20 {
        write(&mut driver, &format!("{number}"), VALUE_BYTES);
    }
    let alarm = AlarmRequest::Activate(member, AlarmKind::Corrupt);
    assert!(driver.call(Request::from(alarm)).1.is_ok());
    let first = driver.shard.last_checkpoint().expect("one was taken");
    // From here on each start takes one, of the entries of its election.
    driver.settings.checkpoints.log_bytes_max = 1;
    let alarms = driver.shard.status().alarms;
    assert_eq!(alarms.len(), 1);
    let driver = driver.crash().crash().crash();
    let last = driver.shard.last_checkpoint().expect("still there");
    assert!(last.id.index > first.id.index, "a later one was taken");
    assert!(last.id.term > first.id.term);
    assert_eq!(driver.shard.status().alarms, alarms);
}

/// Goal: a log of small commits is long on disk although few entries are in it; its length alone makes a
/// checkpoint due, once for every segment it has grown.
#[test]
fn a_long_log_of_few_entries() {
    let mut settings = small();
    settings.checkpoints.payload_bytes_min = u64::MAX;
    settings.checkpoints.log_bytes_max = 4 * SEGMENT_SIZE_BYTES;
    let mut driver = Driver::start(Disk::default(), settings);
    let mut taken = 0;
    let mut last = None;
    for _ in 0..1_000 {
        write(&mut driver, "key", 1);
        taken += u32::from(driver.shard.last_checkpoint() != last);
        last = driver.shard.last_checkpoint();
        assert!(driver.disk.log_size_bytes() <= 6 * SEGMENT_SIZE_BYTES);
    }
    // A commit takes a page: 62 of them fill a segment.
    assert!((4..=16).contains(&taken), "{taken} checkpoints");
}

/// Goal: with a state of four times the log's limit, checkpoints write about half as much as the log. Without room on the
/// disk, or with a fixed limit, the log keeps to that limit.
#[test]
fn checkpoints_grow_with_the_log() {
    let run = |grows_with_state, room_bytes, value_bytes| {
        let mut settings = small();
        settings.checkpoints.log_bytes_max = 4 * SEGMENT_SIZE_BYTES;
        settings.checkpoints.grows_with_state = grows_with_state;
        let mut driver = Driver::start(Disk::default(), settings);
        driver.shard.set_log_room(room_bytes);
        for number in 0..16 * SEGMENT_SIZE_BYTES / VALUE_BYTES as u64 {
            write(&mut driver, &format!("{number}"), VALUE_BYTES);
        }
        let (_, taken) = driver.call(Request::from(LocalRequest::Checkpoint));
        assert!(taken.is_ok());
        let end = driver.shard.log().next_segment().0 + 75;
        let (mut count, mut longest) = (0, 0);
        while driver.shard.log().next_segment().0 < end {
            let last = driver.shard.last_checkpoint();
            write(&mut driver, "key", value_bytes);
            compact(&mut driver);
            count += u32::from(driver.shard.last_checkpoint() != last);
            longest = longest.max(driver.disk.log_size_bytes() / SEGMENT_SIZE_BYTES);
        }
        // Another program fills the disk.
        driver.shard.set_log_room(0);
        driver.tick();
        driver.settle();
        assert!(driver.disk.log_size_bytes() <= 6 * SEGMENT_SIZE_BYTES);
        (count, longest)
    };
    for value_bytes in [1, VALUE_BYTES] {
        assert_eq!(run(true, u64::MAX, value_bytes).0, 2);
    }
    let longest = |grows, segments: u64| run(grows, segments * SEGMENT_SIZE_BYTES, VALUE_BYTES).1;
    assert!(longest(false, 1_000) <= 6);
    assert!(longest(true, 20) <= 6);
    assert!((10..=14).contains(&longest(true, 30)));
}

/// Goal: however much room the disk has, a checkpoint is due when differences have saved the size of the last one.
#[test]
fn differences_do_not_lengthen_the_replay() {
    const KEYS: usize = 30;
    let mut driver = Driver::start(Disk::default(), small());
    driver.shard.set_log_room(u64::MAX);
    driver.tick();
    (0..KEYS).for_each(|key| write(&mut driver, &key.to_string(), VALUE_BYTES));
    let mut value = random_value(VALUE_BYTES);
    assert!(driver.call(put("0", value.clone())).1.is_ok());
    compact(&mut driver);
    assert!(driver.call(LocalRequest::Checkpoint.into()).1.is_ok());
    let last = driver.shard.last_checkpoint();
    let mut count = 0;
    while driver.shard.last_checkpoint() == last {
        (value[0], count) = (count as u8, count + 1);
        assert!(driver.call(put("0", value.clone())).1.is_ok());
    }
    assert!((KEYS..KEYS + 5).contains(&count), "{count}");
}

/// Goal: a small state in memory has two segments, the spare included, and takes one checkpoint for each.
#[test]
fn a_log_in_memory() {
    let mut settings = settings();
    settings.checkpoints.is_log_in_memory = true;
    let mut driver = Driver::start(Disk::default(), settings);
    let mut taken = std::collections::BTreeSet::new();
    for _ in 0..1_000 {
        write(&mut driver, "key", 1);
        taken.extend(driver.shard.last_checkpoint().map(|last| last.id.index));
        assert!(driver.disk.log_size_bytes() <= 2 * SEGMENT_SIZE_BYTES);
    }
    assert!((taken.len() as u64) < driver.shard.log().next_segment().0);
}

/// Goal: damage in a segment that is not written any more is repaired by a checkpoint, before one is due: nothing
/// damaged is left of the log, and the alarm, which ends writes meanwhile, is taken back.
#[test]
fn damage_is_repaired_by_a_checkpoint() {
    let mut driver = Driver::start(
        Disk::default(),
        Settings {
            checkpoints: CheckpointLimits {
                payload_bytes_min: u64::MAX,
                log_bytes_max: u64::MAX,
                ..CheckpointLimits::default()
            },
            ..settings()
        },
    );
    while driver.shard.log().sealed_segments().len() < 3 {
        write(&mut driver, "a", VALUE_BYTES);
    }
    let damaged = driver.shard.log().sealed_segments()[1].summary.sequence;
    assert_eq!(driver.shard.last_checkpoint(), None);
    let before = driver.contents();
    driver.hand_in(Event::LogDamaged);
    driver.settle();
    let (_, raised) = driver.call(put("b", vec![b'v'; 10]));
    let corrupt = matches!(raised, Err(kontiki_engine::shard::event::Refusal::Corrupt));
    let repaired = |driver: &Driver| {
        let sealed = driver.shard.log().sealed_segments();
        sealed
            .iter()
            .all(|segment| segment.summary.sequence > damaged)
    };
    assert!(corrupt || repaired(&driver));
    for _ in 0..10 {
        driver.tick();
        driver.settle();
    }
    assert!(repaired(&driver), "the damaged segment is still needed");
    let (_, alarms) = driver.call(Request::from(AlarmRequest::List(Some(AlarmKind::Corrupt))));
    assert!(matches!(alarms, Ok(Response::Alarm(alarms)) if alarms.is_empty()));
    write(&mut driver, "b", VALUE_BYTES);
    let mut driver = driver.crash();
    assert!(driver.contents().len() == before.len() + 1);
}

/// Goal: a repair whose checkpoint fails is retried without a second report, because the next scrub is a day away. A lone
/// member rejects writes until then.
#[test]
fn failed_repair_is_retried() {
    for is_log in [true, false] {
        let mut settings = settings();
        settings.checkpoints.payload_bytes_min = u64::MAX;
        let mut driver = Driver::start(Disk::default(), settings);
        let (_, backup) = driver.call(Request::from(LocalRequest::Checkpoint));
        let Ok(Response::Checkpoint(old)) = backup else {
            panic!("{backup:?}");
        };
        while driver.shard.log().sealed_segments().is_empty() {
            write(&mut driver, "a", VALUE_BYTES);
        }
        let newest = |driver: &Driver| driver.shard.last_checkpoint().map(|last| last.id.index);
        driver.checkpoint_space = false;
        driver.hand_in(match is_log {
            true => Event::LogDamaged,
            false => Event::CheckpointDamaged(old),
        });
        driver.settle();
        assert_eq!(newest(&driver), Some(old));
        driver.checkpoint_space = true;
        driver.now = driver.now + Duration::from_secs(CHECKPOINT_RETRY_SECONDS);
        for _ in 0..10 {
            driver.tick();
            driver.settle();
        }
        assert!(newest(&driver) > Some(old), "damage in the log: {is_log}");
        write(&mut driver, "b", 10);
    }
}
