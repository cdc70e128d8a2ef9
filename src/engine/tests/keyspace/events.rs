//! Pages of events: their cost in steps, their size, and compactions between their slices.

use bytes::Bytes;
use kontiki_engine::base::prng::Prng;
use kontiki_engine::keyspace::read::events::{Event, EventReader, Quiet};
use kontiki_engine::keyspace::reclaim::compact::Pin;
use kontiki_engine::keyspace::request::{DeleteRangeRequest, KeyRange, PutRequest};
use kontiki_engine::keyspace::revision::Revision;
use kontiki_engine::keyspace::steps::Steps;
use kontiki_engine::keyspace::write::copy::{CopyBatch, Version};

use crate::keyspace::rig::{Rig, Write, archive};

const SLICE: usize = 16;
const PAGE_BYTES: usize = 16 << 10;

fn range(key: &'static str, range_end: &'static str) -> KeyRange {
    KeyRange {
        key: key.into(),
        range_end: range_end.into(),
    }
}

fn commit(rig: &mut Rig, write: Write) {
    rig.write(write).expect("a valid write");
    rig.keyspace.commit(rig.keyspace.applied_index());
}

fn put(rig: &mut Rig, key: impl Into<Bytes>) {
    let key = key.into();
    commit(
        rig,
        Write::Put(PutRequest {
            key,
            ..PutRequest::default()
        }),
    );
}

/// Reads all events, and checks the size and the ends of each page. Returns them with the number of steps.
fn read(rig: &Rig, range: &KeyRange) -> (Vec<Event>, usize) {
    let (mut next, mut events, mut steps) = (Revision::default(), Vec::new(), 0);
    while next.main <= rig.keyspace.committed_revision() {
        let (page, slices) = rig.page(range, next, PAGE_BYTES);
        assert!(page.events.iter().map(Event::size_bytes).sum::<usize>() <= PAGE_BYTES);
        if let Some(part) = [next, page.next].iter().find(|end| end.sub != 0) {
            assert!(
                page.events
                    .iter()
                    .all(|event| event.revision.main == part.main)
            );
        }
        events.extend(page.events);
        (next, steps) = (page.next, steps + slices * SLICE);
    }
    assert!(events.is_sorted_by(|one, other| one.revision < other.revision));
    (events, steps)
}

/// Goal: the steps of a watch with few keys do not grow with the changes of other keys. Each watch once walked all of them.
#[test]
fn resumed_watches_walked_the_whole_history() {
    let steps = |others: usize| {
        let mut rig = Rig::new(SLICE);
        for number in 0..others {
            put(&mut rig, format!("other/{number}"));
            if number % (others / 10) == 0 {
                put(&mut rig, format!("few/{}", number / (others / 10) % 3));
            }
        }
        [("few/0", "", 4), ("few/", "few0", 10), ("none", "", 0)].map(|(key, end, count)| {
            let (events, steps) = read(&rig, &range(key, end));
            assert_eq!(events.len(), count, "{key}");
            steps
        })
    };
    assert_eq!(steps(1_000), steps(10_000));
}

/// Goal: the steps of a watch with many keys and pages grow linearly, whether its changes are dense or sparse.
#[test]
fn many_pages_are_linear() {
    for others in [0, 3] {
        let steps = |keys: usize| {
            let mut rig = Rig::new(SLICE);
            for number in (0..keys).rev() {
                put(&mut rig, format!("many/{:05}", number / 4));
                (0..others).for_each(|_| put(&mut rig, "other"));
            }
            let (events, steps) = read(&rig, &range("many/", "many0"));
            assert_eq!(events.len(), keys);
            steps
        };
        let (few, many) = (steps(400), steps(4_000));
        assert!(many <= 15 * few, "{few} and {many} steps");
    }
}

/// Goal: a revision that exceeds a page is read in parts, and shares none of them with other revisions.
#[test]
fn large_revision_in_parts() {
    let mut rig = Rig::new(SLICE);
    (0..1_000).for_each(|number| put(&mut rig, format!("k{number:04}")));
    let deletion = DeleteRangeRequest {
        range: range("k", "l"),
        prev_kv: false,
    };
    commit(&mut rig, Write::DeleteRange(deletion));
    put(&mut rig, "k0700");
    assert_eq!(read(&rig, &range("k", "l")).0.len(), 2_001);
    assert_eq!(read(&rig, &range("k07", "k08")).0.len(), 201);
}

/// Goal: after a compaction between any two slices, a page has all events below its end and none above.
#[test]
fn compaction_between_slices() {
    for slices in 0..40 {
        let mut rig = Rig::new(SLICE);
        for number in 0..100 {
            put(&mut rig, if number % 5 == 0 { "few" } else { "other" });
        }
        let few = range("few", "");
        let (mut expected, _) = read(&rig, &few);
        let mut reader = EventReader::new(&few, true, Revision::default(), PAGE_BYTES);
        let mut run = |rig: &Rig| reader.run(&rig.keyspace, &mut Steps::new(3));
        let early = (0..slices).find_map(|_| run(&rig));
        commit(&mut rig, Write::Compact(50));
        rig.reclaim_all();
        let page = early.or_else(|| (0..1_000).find_map(|_| run(&rig)));
        let page = page.expect("a page ends");
        expected.retain(|event| event.revision < page.next);
        let revisions =
            |events: &[Event]| Vec::from_iter(events.iter().map(|event| event.revision));
        assert_eq!(revisions(&page.events), revisions(&expected), "{slices}");
    }
}

/// Goal: readers that jump over each other's quiet stretches get the pages of a lone reader, from any position and beside
/// large revisions and compactions.
#[test]
fn quiet_stretches_hide_no_event() {
    let (watched, mut prng) = (range("b", "c"), Prng::from_seed(1));
    let (mut rig, mut quiet) = (Rig::new(SLICE), Quiet::default());
    let mut from = Revision::default();
    for _ in 0..3_000 {
        let newest = rig.keyspace.committed_revision();
        match prng.below(200) {
            0 => {
                let (range, prev_kv) = (range("a", "d"), false);
                commit(
                    &mut rig,
                    Write::DeleteRange(DeleteRangeRequest { range, prev_kv }),
                );
            }
            1 if newest > rig.keyspace.compacted_revision() + 101 => {
                commit(&mut rig, Write::Compact(newest - 100));
                rig.reclaim_all();
            }
            number => {
                let prefix = ["b", "a", "a", "a", "c", "c"][number as usize % 6];
                put(&mut rig, format!("{prefix}{}", prng.below(40)));
            }
        }
        if prng.below(3) == 0 {
            let main = (newest + 2 - prng.below(300) as i64).max(0);
            from = Revision { main, sub: 0 };
        }
        let bytes_max = [500, 2_000, PAGE_BYTES][prng.below(3) as usize];
        let [shared, alone] = [&quiet, &Quiet::default()].map(|quiet| {
            let mut reader = EventReader::new(&watched, true, from, bytes_max);
            let mut run = || reader.run_past(quiet, &rig.keyspace, &mut Steps::new(SLICE));
            (0..10_000).find_map(|_| run()).expect("a page ends")
        });
        assert_eq!((&shared.events, shared.next), (&alone.events, alone.next));
        quiet.add(from, &shared);
        from = shared.next;
    }
}

/// Reads the events of the key `k` from revision 3 on. Returns them with the reader's floor.
fn read_pinned(rig: &Rig, pin: &Pin) -> (Vec<Event>, i64) {
    let from = Revision { main: 3, sub: 0 };
    let reader = EventReader::new(&range("k", ""), true, from, PAGE_BYTES);
    let mut reader = reader.with_pin(Some(pin.clone()));
    let page = reader.run(&rig.keyspace, &mut Steps::new(1_000));
    (
        page.expect("one slice").events,
        reader.events_floor(&rig.keyspace),
    )
}

/// Goal: a pin and its successor keep events with their `prev_kv` through a compaction, until memory is short.
#[test]
fn pinned_events_outlast_a_compaction() {
    let mut rig = Rig::new(SLICE);
    let mut pin = rig.keyspace.pin_events(2, None);
    (2..=9).for_each(|_| put(&mut rig, "k"));
    let (expected, _) = read_pinned(&rig, &pin);
    assert_eq!(expected.iter().filter(|it| it.prev_kv.is_some()).count(), 7);
    commit(&mut rig, Write::Compact(9));
    pin = rig.keyspace.pin_events(3, Some(&pin));
    rig.reclaim_all();
    assert_eq!(read_pinned(&rig, &pin), (expected, 2));
    for (from, held) in [(3, None), (6, Some(&pin))] {
        let late = rig.keyspace.pin_events(from, held);
        assert_eq!(read_pinned(&rig, &late), (Vec::new(), 9));
    }
    assert!(rig.keyspace.end_compacted_cursors());
    rig.reclaim_all();
    assert_eq!(read_pinned(&rig, &pin), (Vec::new(), 9));
}

/// Goal: a pin does not hide that a copy lacks the revisions below its floor.
#[test]
fn pin_shows_no_gaps_of_a_copy() {
    let mut rig = Rig::new(SLICE);
    put(&mut rig, "k");
    let pin = rig.keyspace.pin_events(3, None);
    let batch = CopyBatch {
        after: 2,
        versions: vec![Version::placeholder(9, 0)],
        floor: 9,
        ..CopyBatch::default()
    };
    let plan = rig.keyspace.plan_copy(batch).expect("a valid copy");
    rig.replay(&archive(&plan.effects));
    rig.keyspace.commit(rig.keyspace.applied_index());
    assert_eq!(read_pinned(&rig, &pin), (Vec::new(), 10));
}
