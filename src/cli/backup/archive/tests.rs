//! Names, objects, retention and replay, without a cluster.

use kontiki_etcd::api::pb::mvccpb::KeyValue;

use super::replay::{Goal, Replay};
use super::retention::expired;
use super::state::State;
use super::*;

/// Returns the revision that puts `value` under the only key, which revision 2 creates.
fn put(number: i64, value: &'static str) -> Revision {
    let change = KeyValue {
        key: "k".into(),
        create_revision: 2,
        mod_revision: number,
        version: number - 1,
        value: value.into(),
        lease: 0,
    };
    Revision {
        number,
        seen_ms: number * 100,
        changes: vec![change],
        ..Revision::default()
    }
}

/// Goal: the bytes of a segment never change, and every flipped bit, cut or other name is detected.
#[test]
fn segments_are_checked() {
    let segment = Segment {
        previous: Some(7),
        revisions: vec![put(2, "v")],
        ..Segment::default()
    };
    let sealed = segment::seal("name", Form::Plain, segment.encode_to_vec());
    let body = b"\x0d\x07\0\0\0\x12\x13\x08\x02\x18\xc8\x01\x22\x0c\x0a\x01k\x10\x02\x18\x02\x20\x01\x2a\x01v";
    assert_eq!(sealed, [&body[..], b"\nkontiki-1 79afcd17\n"].concat());
    let read = |name, bytes, numbers| Segment::decode(segment::unseal(name, bytes)?.1, numbers);
    assert_eq!(read("name", sealed.clone(), 2..=2), Some(segment));
    assert_eq!(read("name", sealed.clone(), 2..=3), None);
    assert_eq!(read("other", sealed.clone(), 2..=2), None);
    for bit in 0..sealed.len() * 8 {
        let mut flipped = sealed.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(read("name", flipped, 2..=2), None);
        assert_eq!(read("name", sealed[..bit / 8].to_vec(), 2..=2), None);
    }
}

const PART: &str = "1-snapshot-2-shard-0-00003.part";
const SEGMENT: &str = "1-shard-0-000000000002-000000000009-77.changes";

/// Returns the content of an object that has this body under a valid trailer.
fn expand(name: &str, frame: &[u8]) -> Option<Vec<u8>> {
    let sealed = segment::seal(name, Form::Zstd, frame.to_vec());
    compression::unseal(Name::parse(name).expect(name), sealed)
}

/// Goal: parts and segments shrink, and have a trailer that 0.5.0 rejects. All other objects keep the one that it reads.
#[test]
fn only_parts_and_segments_are_compressed() {
    let directory = tempfile::tempdir().expect("a directory");
    let archive = Archive {
        store: Store::Directory(directory.path().to_owned()),
        updating: Mutex::default(),
    };
    let mut file = tempfile::tempfile().expect("a file");
    file.write_all(&[7; 100_000]).expect("written");
    let part = Name::parse(PART).expect(PART);
    assert!(archive.write_part(part, &file, 0).expect("written"));
    let revisions = Vec::from_iter((2..1_000).map(|number| put(number, PART)));
    let encoded = Archive::encode_segment(1, &Position::default(), revisions, 0, 0);
    let (segment, sealed) = encoded.expect("revisions");
    archive.write_sealed(segment, &sealed).expect("written");
    let index = Index::default();
    archive.write_json(Name::Index, &index).expect("written");
    for (name, form) in [(part, 2), (segment, 2), (Name::Index, 1)] {
        let stored = std::fs::read(directory.path().join(name.to_string())).expect("read");
        let trailer = format!("\nkontiki-{form} ");
        assert!(stored[stored.len() - 20..].starts_with(trailer.as_bytes()));
        let content = archive.read(name).expect("intact");
        assert_eq!(stored.len() < content.len() / 3, form == 2, "{name}");
    }
}

/// Goal: a frame yields no more than it announces, and than its kind of object may have.
#[test]
fn expansion_is_bounded() {
    let frame = |size: u64| zstd::bulk::compress(&vec![0; size as usize], 1).expect("a frame");
    let size = |name, frame: &[u8]| expand(name, frame).map(|content| content.len() as u64);
    assert_eq!(size(PART, &frame(PART_BYTES)), Some(PART_BYTES));
    assert_eq!(size(PART, &frame(PART_BYTES + 1)), None);
    assert_eq!(size(SEGMENT, &frame(PART_BYTES + 1)), Some(PART_BYTES + 1));
    assert_eq!(size(SEGMENT, &[frame(9), frame(9)].concat()), None);
    let without_size = b"\x28\xb5\x2f\xfd\0\0\x4b\0\0x";
    assert_eq!(size(SEGMENT, without_size), None);
    // Announces a size in eight bytes, and has one block that repeats a byte nine times.
    let announcing = |size: u64| {
        [
            &b"\x28\xb5\x2f\xfd\xe0"[..],
            &size.to_le_bytes(),
            b"\x4b\0\0x",
        ]
        .concat()
    };
    assert_eq!(expand(SEGMENT, &announcing(9)), Some(vec![b'x'; 9]));
    for announced in [8, 10, 1 << 40, u64::MAX - 2] {
        assert_eq!(size(SEGMENT, &announcing(announced)), None, "{announced}");
    }
}

/// Goal: a frame that was changed before it got its trailer never yields other content.
#[test]
fn changed_frames_are_detected() {
    let content = (0..99).map(|number| format!("{PART}{}", number * number));
    let content = String::from_iter(content).into_bytes();
    let sealed = compression::seal(Name::parse(PART).expect(PART), &content);
    let (_, frame) = segment::unseal(PART, sealed).expect("intact");
    assert_eq!(expand(PART, &frame).as_ref(), Some(&content));
    for bit in 0..frame.len() * 8 {
        let mut flipped = frame.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert!(expand(PART, &flipped).is_none_or(|found| found == content));
        assert_eq!(expand(PART, &frame[..bit / 8]), None);
    }
}

/// Goal: only the exact names of an archive are recognised, so that no other file is removed.
#[test]
fn names() {
    for name in [
        "1-snapshot-2.manifest",
        "1-snapshot-2-shard-0-00003.part",
        "1-shard-4.head",
        "snapshots.index",
        "1-v2-000000000002-000000000009-70-77.tree",
        "1-shard-0-000000000002-000000000009-77.changes",
    ] {
        assert_eq!(Name::parse(name).expect(name).to_string(), name);
        for other in [
            format!("0{name}"),
            format!("{name}.old"),
            format!("-{name}"),
        ] {
            assert_eq!(Name::parse(&other), None);
        }
    }
    assert_eq!(Name::parse("."), None);
    assert_eq!(Name::parse("9223372036854775807-shard-4.head"), None);
}

/// Goal: retention keeps every point after the cutoff, an ended timeline until its successor is that old, and other histories.
#[test]
fn retention() {
    // Timeline, time, history and revision.
    let taken = [
        (3, 3, 0, 1),
        (5, 5, 9, 1),
        (10, 10, 1, 1),
        (20, 20, 0, 1),
        (20, 30, 1, 5),
        (20, 40, 1, 9),
    ];
    let segment =
        |timeline, first, last| format!("{timeline}-shard-0-{first:012}-{last:012}-1.changes");
    let part = |timeline, time| format!("{timeline}-snapshot-{time}-shard-0-00000.part");
    let manifest = |timeline, time| format!("{timeline}-snapshot-{time}.manifest");
    let mut names = vec![
        segment(5, 2, 3),
        segment(10, 2, 3),
        segment(20, 2, 4),
        segment(20, 5, 6),
        segment(20, 7, 9),
    ];
    names.extend([part(20, 35), part(20, 45)]);
    let mut snapshots = Vec::new();
    for (timeline, time, history, revision) in taken {
        names.extend([manifest(timeline, time), part(timeline, time)]);
        let position = Position {
            history: NonZeroU64::new(history),
            revision,
            ..Position::default()
        };
        let shards = vec![(position, 1)];
        snapshots.push((
            timeline,
            time,
            Manifest {
                shards,
                users: None,
                lineage: None,
                v2_index: None,
            },
        ));
    }
    let check = |lost: &str, cutoff_ms, expected: &[String]| {
        let names = names.iter().filter(|name| *name != lost);
        let catalog = Catalog {
            names: names.map(|name| Name::parse(name).expect(name)).collect(),
            ..Catalog::default()
        };
        let found = expired(&catalog, &snapshots, cutoff_ms);
        assert_eq!(Vec::from_iter(found.iter().map(Name::to_string)), expected);
    };
    check("", 19, &[part(20, 35)]);
    let ended = [
        manifest(10, 10),
        part(10, 10),
        part(20, 35),
        segment(10, 2, 3),
    ];
    check("", 29, &ended);
    check(&part(20, 30), 39, &ended);
    let manifests = [manifest(10, 10), manifest(20, 20)];
    let rest = [
        part(10, 10),
        part(20, 20),
        part(20, 35),
        segment(10, 2, 3),
        segment(20, 2, 4),
    ];
    check("", 39, &[&manifests[..], &rest].concat());

    // Without history ids and lineages, only the newest timeline expires.
    for (_, _, manifest) in &mut snapshots {
        manifest.shards[0].0.history = None;
    }
    let catalog = Catalog {
        names: names.iter().filter_map(|name| Name::parse(name)).collect(),
        ..Catalog::default()
    };
    let found = expired(&catalog, &snapshots, 39);
    assert_eq!(
        Vec::from_iter(found.into_iter().map(Name::timeline)),
        [20; 4]
    );
}

/// Goal: the index has at most one change of users between two snapshots. A snapshot lacks each change that was seen after it
/// was requested, also when retention has dropped the earlier snapshots.
#[test]
fn user_changes() {
    let change = |after_ms, seen_ms| UserChange {
        timeline: 10,
        after_ms,
        seen_ms,
        ..UserChange::default()
    };
    let lacks = |index: &Index, current_ms| {
        let root = Position {
            current_ms,
            ..Position::default()
        };
        let (shards, users) = (vec![(root, 1)], None);
        index.user_change_after(
            10,
            &Manifest {
                shards,
                users,
                lineage: None,
                v2_index: None,
            },
        )
    };
    let mut index = Index::default();
    index.snapshots.insert((10, 10));
    index.add_user_change(change(11, 12));
    index.add_user_change(change(17, 18));
    index.snapshots.insert((10, 20));
    assert_eq!(lacks(&index, 18), None);
    index.expire((10, 20), |_| false);
    assert_eq!(Vec::from_iter(index.snapshots.clone()), [(10, 20)]);
    assert_eq!(lacks(&index, 15), Some(change(11, 18)));
    index.add_user_change(change(21, 22));
    assert_eq!(lacks(&index, 18), Some(change(21, 22)));
    assert_eq!(lacks(&index, 15), Some(change(11, 22)));
}

/// Goal: a catalog has each change of users that a backup process has stored before the last listing.
#[test]
fn changes_during_a_load_are_seen() {
    let directory = tempfile::tempdir().expect("a directory");
    let archive = Archive {
        store: Store::Directory(directory.path().to_owned()),
        updating: Mutex::default(),
    };
    let (path, mut index) = (directory.path().join("snapshots.index"), Index::default());
    index.snapshots.insert((10, 10));
    archive.write_json(Name::Index, &index).expect("written");
    let earlier = std::fs::read(&path).expect("read");
    index.add_user_change(UserChange {
        timeline: 10,
        after_ms: 11,
        seen_ms: 12,
        ..UserChange::default()
    });
    // A pipe holds the first read until the index has changed.
    std::fs::remove_file(&path).expect("removed");
    let made = std::process::Command::new("mkfifo").arg(&path).status();
    assert!(made.expect("it runs").success());
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut pipe = File::create(&path).expect("opened");
            archive.write_json(Name::Index, &index).expect("written");
            pipe.write_all(&earlier).expect("written");
        });
        assert_eq!(Catalog::load(&archive).expect("loaded").index, index);
    });
}

/// Replays segments from an empty state. Each is written by a backup process that has seen the revisions in its first list.
fn replay(segments: &[(&[Revision], &[Revision])], goal: Goal) -> Result<Option<i64>> {
    let directory = tempfile::tempdir().expect("a directory");
    let archive = Archive {
        store: Store::Directory(directory.path().to_owned()),
        updating: Mutex::default(),
    };
    let empty = Position {
        revision: 1,
        ..Position::default()
    };
    for (before, revisions) in segments {
        let mut position = empty.clone();
        before
            .iter()
            .for_each(|revision| position.advance(revision));
        let encoded = Archive::encode_segment(1, &position, revisions.to_vec(), 0, 0);
        let (name, sealed) = encoded.expect("revisions");
        archive.write_sealed(name, &sealed)?;
    }
    let replay = Replay {
        archive: &archive,
        catalog: &Catalog::load(&archive)?,
        timeline: 1,
    };
    let mut position = empty;
    let is_reached = replay.run(goal, &mut State::default(), &mut position)?;
    Ok(is_reached.then_some(position.revision))
}

/// Goal: segments of two backup processes may overlap. A gap, or a segment of another history, stops a replay that has to pass it.
#[test]
fn replay_accepts_only_one_history() {
    let all = [2, 3, 4, 5].map(|number| put(number, "a"));
    let other = [2, 3, 4, 5].map(|number| put(number, "b"));
    let overlapping = [(&all[..0], &all[..2]), (&all[..1], &all[1..])];
    for (goal, expected) in [
        (Goal::Newest, Some(5)),
        (Goal::Revision(3), Some(3)),
        (Goal::Revision(6), None),
        (Goal::Time(499), Some(4)),
        (Goal::Time(500), Some(5)),
        (Goal::Time(501), None),
    ] {
        assert_eq!(replay(&overlapping, goal).expect("intact"), expected);
    }
    let gap = [(&all[..0], &all[..1]), (&all[..3], &all[3..])];
    assert_eq!(
        replay(&gap, Goal::Revision(2)).expect("before the gap"),
        Some(2)
    );
    let error = replay(&gap, Goal::Newest).expect_err("a gap");
    assert!(matches!(
        error,
        ArchiveError::Gap {
            first: 3,
            last: 4,
            ..
        }
    ));
    let mut wrong_version = [put(4, "a")];
    wrong_version[0].changes[0].version = 9;
    for foreign in [
        (&other[..2], &other[2..]),
        (&other[..1], &other[1..]),
        (&all[..2], &wrong_version[..]),
    ] {
        let error = replay(&[(&all[..0], &all[..2]), foreign], Goal::Newest);
        assert!(matches!(error, Err(ArchiveError::Foreign(_))), "{error:?}");
    }
}
