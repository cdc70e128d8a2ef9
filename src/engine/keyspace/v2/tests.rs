//! Properties of the store that a comparison with etcd cannot show.

use super::*;
use crate::base::prng::Prng;

fn put(path: &str, value: &str, deadline: Option<u64>) -> Write {
    Write {
        path: Bytes::copy_from_slice(path.as_bytes()),
        value: Bytes::copy_from_slice(value.as_bytes()),
        deadline,
        ..Write::default()
    }
}

fn remove(path: &str) -> Write {
    Write {
        verb: Verb::Delete,
        is_recursive: true,
        ..put(path, "", None)
    }
}

/// Applies a change as the entry with the same index.
fn apply(store: &mut Store, change: &Change) -> Index {
    let bytes = rkyv::to_bytes::<Failure>(change).unwrap();
    let index = Index(change.item.modified);
    let archived = frame::access::<Change>(&bytes).unwrap();
    store.apply(index, archived, &mut Steps::new(1));
    index
}

fn commit(store: &mut Store, write: &Write) {
    if let Ok(change) = store.evaluate(write) {
        let index = apply(store, &change);
        store.commit(index);
    }
}

fn paths(root: &Node, scope: Scope) -> Vec<Bytes> {
    let items = root.clone().walk(scope).skip(1);
    items.map(|(_, item)| item.path).collect()
}

/// Goal: the cached size and deadline equal a scan after every write, and the rows restore the same tree.
#[test]
fn summaries_equal_a_scan() {
    let (mut store, mut prng) = (Store::default(), Prng::from_seed(1));
    for _ in 0..3_000 {
        let name = |_| ["/a", "/a-", "/b", "/_c"][prng.below(4) as usize];
        let names: Vec<_> = (0..3).map(name).collect();
        let path = names[..=prng.below(3) as usize].concat();
        let write = Write {
            is_directory: prng.below(4) == 0,
            must_exist: (prng.below(4) == 0).then_some(true),
            ..put(&path, "", (prng.below(2) == 0).then(|| prng.below(50)))
        };
        commit(
            &mut store,
            &if prng.below(5) == 0 {
                remove(&path)
            } else {
                write
            },
        );
        let items: Vec<Item> = store
            .rows()
            .into_iter()
            .flatten()
            .map(|(_, item)| item)
            .collect();
        let earliest = items.iter().filter_map(|item| item.deadline).min();
        assert_eq!(store.earliest_deadline(), earliest);
        let expired = store.expiry(25).map(|change| change.item.path);
        let deadline = expired.map(|path| store.committed.find(&path).unwrap().item.deadline);
        assert_eq!(deadline.flatten(), earliest.filter(|at| *at <= 25));
        let size: u64 = items.iter().skip(1).map(Item::size_bytes).sum();
        assert_eq!(store.committed.content_bytes(), size);
        let mut restored = Store::default();
        assert!(items.iter().all(|item| restored.restore(&item.to_row())));
        assert_eq!(restored.committed, store.committed);
    }
}

/// Goal: readers see no uncommitted change, and a cut leaves no trace.
#[test]
fn head_and_watermark() {
    let mut store = Store::default();
    let [first, _] = ["/a", "/b"].map(|path| {
        let change = store.evaluate(&put(path, "", None)).unwrap();
        apply(&mut store, &change)
    });
    assert!(store.rows().is_none());
    store.commit(first);
    assert_eq!(paths(store.root(View::Committed), Scope::All), ["/a"]);
    assert_eq!(paths(store.root(View::Head), Scope::All), ["/a", "/b"]);
    store.truncate(first);
    assert_eq!(store.root(View::Head), store.root(View::Committed));
    assert_eq!(store.events(1).unwrap().count(), 1);
}

/// Goal: a removed directory is freed in slices, and a listing that began before still has all of it.
#[test]
fn removal_is_sliced() {
    let mut store = Store::default();
    for number in 0..100 {
        commit(
            &mut store,
            &put(&format!("/d/{}/{number}", number % 10), "", None),
        );
    }
    let listing = store.committed.clone();
    commit(&mut store, &remove("/d"));
    let slices = (1..).find(|_| !store.reclaim(&mut Steps::new(10 * LEVEL_STEPS)));
    assert!(slices > Some(10), "{slices:?}");
    assert_eq!(paths(&listing, Scope::Visible).len(), 111);
}

/// Goal: the history is bounded by count and by bytes, and a wait from before its begin fails.
#[test]
fn history_is_bounded() {
    let oldest = |store: &Store, kind| {
        let (path, is_recursive) = (Bytes::new(), true);
        let read = Read {
            path,
            is_recursive,
            kind,
        };
        match store.read(&read, &mut Steps::new(1)) {
            Err(Error::Outdated { oldest, .. }) => store.index(View::Committed) + 1 - oldest,
            other => panic!("{other:?}"),
        }
    };
    let mut store = Store::default();
    for _ in 0..=V2_HISTORY_EVENTS_MAX {
        commit(&mut store, &put("/a", "", None));
    }
    assert_eq!(oldest(&store, ReadKind::BeginWait(Some(1))), 1_000);
    assert_eq!(oldest(&store, ReadKind::Wait(1)), 10_000);
    for _ in 0..20 {
        commit(&mut store, &put("/a", &"v".repeat(1 << 20), None));
    }
    assert_eq!(oldest(&store, ReadKind::Wait(1)), 15);
}

/// Goal: the bytes of a row stay what they are, and invalid rows are rejected.
#[test]
fn rows() {
    let mut item = Item {
        path: Bytes::from_static(b"/a"),
        value: Some(Bytes::from_static(b"v")),
        created: 2,
        modified: 3,
        deadline: Some(4),
    };
    let hex: String = item
        .to_row()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    assert_eq!(
        hex,
        "2f6176fdffffff0200000001f6ffffff0100000002000000000000000300000000000000010400000000000000"
    );
    for path in ["a", "/a/", "//a", &"/a".repeat(65)] {
        item.path = Bytes::copy_from_slice(path.as_bytes());
        assert!(!Store::default().restore(&item.to_row()), "{path}");
    }
    assert!(!Store::default().restore(b"no archive"));
}
