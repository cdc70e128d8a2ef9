//! Cursors against whole responses, while the keyspace changes under them.

use bytes::Bytes;
use fastrand::Rng;
use kontiki_engine::base::limits::CURSOR_PAGE_BYTES;
use kontiki_engine::keyspace::Keyspace;
use kontiki_engine::keyspace::read::cursor::{Cursor, CursorEnded, CursorJob};
use kontiki_engine::keyspace::request::*;
use kontiki_engine::keyspace::steps::Steps;

use super::rig::{Rig, Write};

const KEYS: usize = 3_000;
const VALUE_BYTES_MAX: usize = 3_000;

fn key(number: usize) -> Bytes {
    format!("key-{number:05}").into()
}

/// Commits some puts and a deletion.
fn change(rig: &mut Rig, rng: &mut Rng, puts: usize) {
    for _ in 0..puts {
        let size = [0, 7, 200, VALUE_BYTES_MAX][rng.usize(..4)];
        let put = PutRequest {
            key: key(rng.usize(..KEYS)),
            value: vec![rng.u8(..4); size].into(),
            ..PutRequest::default()
        };
        rig.write(Write::Put(put)).unwrap();
    }
    let first = rng.usize(..KEYS);
    let range = KeyRange {
        key: key(first),
        range_end: key(first + 5),
    };
    let deletion = DeleteRangeRequest {
        range,
        prev_kv: false,
    };
    rig.write(Write::DeleteRange(deletion)).unwrap();
    rig.keyspace.commit(rig.keyspace.applied_index());
}

fn compact(rig: &mut Rig) {
    rig.write(Write::Compact(rig.keyspace.committed_revision()))
        .unwrap();
    rig.keyspace.commit(rig.keyspace.applied_index());
    rig.reclaim_all();
}

pub(crate) fn leg(
    keyspace: &Keyspace,
    cursor: Box<Cursor>,
    slice: usize,
) -> Result<RangeResponse, CursorEnded> {
    let mut job = CursorJob::new(cursor);
    loop {
        if let Some(page) = job.run(keyspace, &mut Steps::new(slice)) {
            return page;
        }
    }
}

fn random_read(rng: &mut Rng, revision: i64) -> RangeRequest {
    use SortTarget::{Create, Key, Mod, Value, Version};
    RangeRequest {
        range: KeyRange {
            key: key(rng.usize(..KEYS / 2)),
            range_end: key(rng.usize(KEYS / 3..=KEYS)),
        },
        limit: [0, 0, 2, 700][rng.usize(..4)],
        sort_order: [SortOrder::None, SortOrder::Ascend, SortOrder::Descend][rng.usize(..3)],
        sort_target: [Key, Key, Key, Version, Create, Mod, Value][rng.usize(..7)],
        keys_only: rng.usize(..5) == 0,
        min_mod_revision: if rng.usize(..4) == 0 {
            rng.i64(1..revision)
        } else {
            0
        },
        ..RangeRequest::default()
    }
}

/// Goal: the pages of any read are its whole response, of the announced size and each of bounded memory, although keys
/// are changed and compacted between all legs.
#[test]
fn pages_are_the_whole_response() {
    let (mut rng, mut rig) = (Rng::with_seed(1), Rig::new(128));
    change(&mut rig, &mut rng, 2 * KEYS);
    let mut pages = 0;
    for round in 0..120 {
        rig.slice = [3, 128, 1 << 30][round % 3];
        let mut request = random_read(&mut rng, rig.keyspace.committed_revision());
        let whole = rig.range(request.clone()).unwrap().response;
        request.whole_bytes_max = Some([0, 5_000, 300_000][rng.usize(..3)]);
        let mut joined = rig.range(request.clone()).unwrap().response;
        while let Some(cursor) = joined.rest.take() {
            change(&mut rig, &mut rng, 40);
            compact(&mut rig);
            let Some(size) = cursor.size_bytes() else {
                joined = leg(&rig.keyspace, cursor, rig.slice).unwrap();
                continue;
            };
            let left = whole.kvs[joined.kvs.len()..]
                .iter()
                .map(KeyValue::wire_size);
            let fields = left.map(|size| size + if size < 128 { 2 } else { 3 });
            assert_eq!(size, fields.sum::<usize>(), "{request:?}");
            let page = leg(&rig.keyspace, cursor, rig.slice).unwrap();
            let held: usize = page.kvs.iter().map(KeyValue::held_bytes).sum();
            assert!(held < CURSOR_PAGE_BYTES + 2 * VALUE_BYTES_MAX);
            joined.kvs.extend(page.kvs);
            joined.rest = page.rest;
            pages += 1;
        }
        assert!(joined == whole, "{request:?}");
    }
    assert!(pages > 120, "only {pages} pages");
}

/// Goal: a cursor keeps compacted versions only until it is dropped or ended, and no other keyspace continues it.
#[test]
fn pins_end() {
    let (mut rng, mut rig) = (Rng::with_seed(2), Rig::new(128));
    let mut pinned = |rig: &mut Rig| {
        change(rig, &mut rng, 500);
        let range = KeyRange {
            key: key(0),
            range_end: key(KEYS),
        };
        let request = RangeRequest {
            range,
            whole_bytes_max: Some(0),
            ..RangeRequest::default()
        };
        let cursor = rig.range(request).unwrap().response.rest.expect("a cursor");
        change(rig, &mut rng, 500);
        compact(rig);
        assert!(rig.keyspace.holds_compacted());
        assert_eq!(
            rig.keyspace.reclaimed_through(),
            rig.keyspace.compacted_revision()
        );
        cursor
    };
    let cursor = pinned(&mut rig);
    assert_eq!(
        leg(&Keyspace::new(), cursor, 128),
        Err(CursorEnded::Replaced)
    );
    rig.reclaim_all();
    assert!(!rig.keyspace.holds_compacted());

    let cursor = pinned(&mut rig);
    assert!(rig.keyspace.end_compacted_cursors());
    rig.reclaim_all();
    assert!(!rig.keyspace.holds_compacted());
    assert_eq!(leg(&rig.keyspace, cursor, 128), Err(CursorEnded::Compacted));
}
