//! Pages that the disk cannot read.

use kontiki_engine::base::{HardState, Index, MemberId, Term};
use kontiki_engine::wal::{
    Checkpoint, InMemory, Outcome, SegmentSequence, UnreadablePages, check_sealed,
};

use crate::wal::disk::{Disk, Found, identity, recover_without};
use crate::wal::sectors::log;

const PAGE: usize = 4_096;

/// Recovers without these pages of one file.
fn without(disk: &Disk, start: (u64, Option<Checkpoint>), name: u64, pages: &[usize]) -> Found {
    let offsets = pages.iter().map(|page| (page * PAGE) as u64);
    let unreadable = UnreadablePages::from([(SegmentSequence(name), offsets.collect())]);
    recover_without(disk.geometry, identity(), &disk.files, start, &unreadable).expect("accepted")
}

fn is_loss(found: &Found) -> bool {
    matches!(found.outcome(), Outcome::Corrupt(damage) if damage.is_loss())
}

/// Goal: for every set of unreadable pages in every file, a log that continues has all its entries. A single page is a
/// loss exactly if it has a commit, sealed or not, or if the next commit would begin there.
#[test]
fn every_set_of_pages() {
    for (disk, start) in [log(false), log(true)] {
        let last = disk.commits.last().expect("commits");
        let next = (last.segment, last.range().end / PAGE);
        for &name in disk.files.keys() {
            for set in 1..=u8::MAX {
                let pages = Vec::from_iter((0..8).filter(|page| (set >> page) & 1 == 1));
                let found = without(&disk, (start, None), name, &pages);
                let what = format!("file {name}, pages {pages:?}: {:?}", found.outcome());
                assert_eq!(found.recovered.unreadable.len(), 1, "{what}");
                if !is_loss(&found) {
                    assert_eq!(found.outcome(), Outcome::Clean, "{what}");
                    assert_eq!(found.entries, disk.entries[start as usize..], "{what}");
                }
                if let [page] = pages[..] {
                    let is_next = (name, page) == next && page < 7;
                    assert_eq!(
                        is_loss(&found),
                        has_commit(&disk, name, page) || is_next,
                        "{what}"
                    );
                }
            }
        }
    }
}

fn has_commit(disk: &Disk, name: u64, page: usize) -> bool {
    let mut commits = disk.commits.iter();
    commits.any(|commit| commit.segment == name && commit.range().contains(&(page * PAGE)))
}

/// Goal: the scrub reports unreadable headers and commits, and no unused page.
#[test]
fn scrubbed() {
    let (disk, _) = log(true);
    let sealed = disk.appender.sealed_segments()[0];
    let name = sealed.summary.sequence.0;
    for page in 0..8 {
        let mut file = InMemory::with_unreadable(&disk.files[&name], [(page * PAGE) as u64].into());
        let damage = check_sealed(disk.geometry, identity(), &sealed, &mut file).err();
        let is_used = page == 0 || page == 7 || has_commit(&disk, name, page);
        let is_named = damage.map(|damage| damage.to_string().contains("disk read error"));
        assert_eq!(is_named, is_used.then_some(true), "page {page}");
    }
}

/// Goal: a vote survives one unreadable page. If both of its commits may be hidden, recovery reports that.
#[test]
fn hidden_vote() {
    let mut disk = Disk::new(64 * 1024);
    disk.commit(1, &[10]);
    let voted = HardState {
        term: Term(5),
        vote: Some(MemberId(2)),
        commit: Index(0),
    };
    disk.appender.set_hard_state(voted);
    disk.flush();
    for page in 2..=4 {
        let found = without(&disk, (0, None), 1, &[page]).recovered;
        assert_eq!((found.hard_state, found.term_lost), (voted, false));
    }
    for pages in [&[2, 3][..], &[0, 2, 3, 15]] {
        assert!(without(&disk, (0, None), 1, pages).recovered.term_lost);
    }
}

/// Goal: an invalid last commit is a torn tail only if the page after it is readable.
#[test]
fn hidden_seal() {
    let mut disk = Disk::new(64 * 1024);
    disk.commit(1, &[5_000]);
    disk.files.get_mut(&1).expect("a segment")[2 * PAGE] ^= 1;
    assert!(is_loss(&without(&disk, (0, None), 1, &[3])));
    let found = without(&disk, (0, None), 1, &[4]);
    assert!(matches!(found.outcome(), Outcome::TornTail { .. }));
}

/// Goal: pages that the checkpoint covers cost nothing, also in successive commits, and after zeros have replaced them.
#[test]
fn covered_by_the_checkpoint() {
    let mut disk = Disk::new(64 * 1024);
    for _ in 0..5 {
        disk.commit(1, &[5_000]);
    }
    let start = (
        4,
        Some(Checkpoint {
            term: Term(1),
            led_to: Index(4),
        }),
    );
    let unreadable = without(&disk, start, 1, &[3, 6]);
    for page in [3, 6] {
        disk.files.get_mut(&1).expect("a segment")[page * PAGE..][..PAGE].fill(0);
    }
    for found in [unreadable, without(&disk, start, 1, &[])] {
        assert_eq!(found.outcome(), Outcome::Clean);
        assert_eq!(found.entries, disk.entries[4..]);
        assert!(found.recovered.covered.is_some());
    }
}
