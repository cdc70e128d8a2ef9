//! The note of the last commit tells its corruption from a torn tail.

use kontiki_engine::base::Index;
use kontiki_engine::wal::damage::Evidence;
use kontiki_engine::wal::{CommitNote, Outcome, Recovery, SegmentFile, SegmentSequence};

use crate::wal::disk::{Disk, identity};

/// Returns a log of one segment, with one commit for each size of an entry.
fn log(sizes: &[usize]) -> Disk {
    let mut disk = Disk::new(64 << 10);
    sizes.iter().for_each(|size| disk.commit(1, &[*size]));
    disk
}

fn last_note(disk: &Disk) -> CommitNote {
    let last = disk.commits.last().expect("a commit");
    last.note.expect("it has an entry")
}

fn outcome(disk: &Disk, file: &[u8], note: CommitNote, was_cut: bool) -> Outcome {
    let files = [SegmentFile {
        sequence: SegmentSequence(1),
        size_bytes: file.len() as u64,
    }];
    let mut recovery = Recovery::new(disk.geometry, identity(), Index(0), &files).expect("a file");
    recovery.noted(note);
    if was_cut {
        recovery.was_cut();
    }
    recovery.segment(file, &mut |_| Ok(())).expect("accepted");
    recovery.finish().outcome
}

/// Goal: any bad byte of the noted commit is corruption, and so is the loss of its page. With an older note, as after a
/// power cut, the log continues.
#[test]
fn every_byte_of_the_last_commit() {
    let (disk, older) = (log(&[10, 20, 30]), log(&[10, 20]));
    let last = disk.commits.last().expect("a commit");
    let note = last_note(&disk);
    assert_eq!(outcome(&disk, &disk.files[&1], note, false), Outcome::Clean);
    for at in last.offset..=last.offset + last.used {
        let mut file = disk.files[&1].clone();
        match at < last.offset + last.used {
            true => file[at] ^= 4,
            false => file[last.range()].fill(0),
        }
        let Outcome::Corrupt(damage) = outcome(&disk, &file, note, false) else {
            panic!("byte {at} passes");
        };
        assert_eq!((damage.evidence, damage.index), (Evidence::Noted, Index(3)));
        assert!(outcome(&disk, &file, last_note(&older), false).may_continue());
    }
}

/// Goal: a note says nothing once its commit was cut away, or another commit has taken its place or that of an earlier one.
#[test]
fn void_notes() {
    let note = last_note(&log(&[10, 20, 30]));
    for (sizes, was_cut) in [(&[10, 20][..], true), (&[10], false), (&[10, 21], false)] {
        let disk = log(sizes);
        let found = outcome(&disk, &disk.files[&1], note, was_cut);
        assert_eq!(found, Outcome::Clean, "{sizes:?}");
    }
    let disk = log(&[10, 20, 31]);
    let (last, mut file) = (
        disk.commits.last().expect("a commit"),
        disk.files[&1].clone(),
    );
    file[last.offset + last.used - 1] ^= 1;
    let found = outcome(&disk, &file, note, false);
    assert!(matches!(found, Outcome::TornTail { .. }), "{found:?}");
}

/// Goal: a seal has no note, so that its corruption does not stop a member that has lost nothing.
#[test]
fn seal_is_not_noted() {
    let mut disk = log(&[10]);
    disk.seal();
    assert_eq!(disk.commits.last().expect("the seal").note, None);
}
