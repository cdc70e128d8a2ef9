//! Members on a disk that returns read errors.

use std::collections::BTreeSet;
use std::ops::Range;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::PathBuf;
use std::process::Command;

use kontiki_datadir::checkpoint::{checkpoints_in, damaged_checkpoint};
use kontiki_datadir::log::WriteMode;
use kontiki_engine::base::Index;
use kontiki_engine::wal::{
    self, CommitSequence, Geometry, SealedSegment, SegmentHeader, SegmentSummary,
};
use kontiki_harness::client::block_on;
use kontiki_harness::server::Server;
use kontiki_harness::values::random_value;
use kontiki_replica::driver::scrub;
use kontiki_runtime::io::executor;

use crate::cluster::bad_disk::{BadDisk, Fault, PAGE};
use crate::cluster::group::{Group, TIME_MAX, get, program, put, wait_for_text};

const SEGMENT: &str = "shard-0/wal/0000000000000001.wal";
const SPARE: &str = "shard-0/wal/0000000000000002.wal";
/// Beginning of each value.
const MARK: &str = "a value";
const KEYS: usize = 30;
const ALL_READS: Fault = Fault::AllReads { has_begun: false };
const PROBE_FAILED: &str = "A disk write probe also failed";

/// Members with [`KEYS`] keys. At least the first one is on the bad disk.
struct Bed {
    group: Group,
    disk: BadDisk,
}

impl Bed {
    fn start(count: usize) -> Bed {
        Bed::start_with(count, 1)
    }

    fn start_with(count: usize, on_bad_disk: usize) -> Bed {
        let disk = BadDisk::mount();
        let mut group = Group::prepare("read-errors", count, &["--wal-write=mapped"]);
        for member in &mut group.options[..on_bad_disk] {
            member.data_dir = disk.path.join(&member.name);
        }
        group.start_missing();
        let bed = Bed { group, disk };
        block_on(bed.group.wait(|_| bed.file(SPARE).exists().then_some(())));
        bed.write(0..KEYS, 100);
        bed
    }

    fn file(&self, name: &str) -> PathBuf {
        self.group.options[0].data_dir.join(name)
    }

    fn write(&self, keys: Range<usize>, size: usize) {
        block_on(async {
            let client = self.group.client(0).await;
            for key in keys {
                let value = MARK.to_owned() + &random_value(size - MARK.len());
                put(&client, &key.to_string(), &value).await.expect("a put");
            }
        });
    }

    /// Starts all members, and returns how many of the first `count` keys one of them has.
    fn keys(&mut self, member: usize, count: usize) -> usize {
        self.group.start_missing();
        block_on(async {
            let client = self.group.client(member).await;
            let mut found = 0;
            for key in 0..count {
                let value = get(&client, &key.to_string()).await.expect("a response");
                found += usize::from(value.is_some());
            }
            found
        })
    }

    fn head(&self) -> Vec<u8> {
        kontiki_datadir::read::read_part(&self.file(SEGMENT), 0, 2 << 20, WriteMode::Mapped)
            .expect("read")
    }

    /// Returns the page in which the next commit would begin.
    fn next_page(&self) -> u64 {
        1 + wal::read::commits_end(&self.head()[PAGE as usize..]) as u64 / PAGE
    }

    fn break_page(&self, name: &str, page: u64, fault: Fault) {
        self.disk.break_page(&self.file(name), page, fault);
    }

    /// Makes the first member write a checkpoint, and makes that unreadable. Returns its index.
    fn break_checkpoint(&self) -> Index {
        self.group.checkpoint(0);
        let found = checkpoints_in(&self.file("shard-0/checkpoints")).expect("listed");
        self.disk.break_page(&found[0].2, 0, Fault::Remapped);
        found[0].0
    }

    /// Returns the name, the inode and the time of the last write of each file on the bad disk.
    fn listing(&self) -> BTreeSet<String> {
        let mut find = Command::new("find");
        find.arg(&self.disk.path)
            .args(["-type", "f", "-printf", "%P %i %T@\n"]);
        let output = find.output().expect("it runs");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout)
            .lines()
            .map(str::to_owned)
            .collect()
    }

    /// Checks that a start of the first member fails.
    #[track_caller]
    fn exits(&self, expected: &str) {
        let (status, log) = self.group.options[0].run_to_end(TIME_MAX).expect("an end");
        assert!(status.code() == Some(1) && log.contains(expected), "{log}");
    }

    /// Runs a command on the data of the first member.
    #[track_caller]
    fn offline(&self, words: &[&str], code: i32, expected: &str) {
        let output = Command::new(program())
            .args(words)
            .arg("--data-dir")
            .arg(self.file(""))
            .output()
            .expect("it runs");
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert!(
            [&output.stdout, &output.stderr]
                .iter()
                .any(|said| String::from_utf8_lossy(said).contains(expected)),
            "{output:?}"
        );
    }
}

/// Goal: a lone member starts with all keys if unused pages, a header or a small file are unreadable. Its log then grows
/// past sectors that reject writes too.
#[test]
#[ignore = "needs root; tools/test system runs it"]
fn nothing_is_lost() {
    let mut bed = Bed::start(1);
    bed.group.kill(0);
    let tail = bed.next_page() + 1;
    for (name, page) in [(SEGMENT, 0), (SEGMENT, tail), (SPARE, 0), (SPARE, 1)] {
        bed.break_page(name, page, Fault::Permanent);
    }
    bed.offline(&["verify"], 0, "disk read error in 2 of its pages");
    assert_eq!(bed.keys(0, KEYS), KEYS);
    bed.write(KEYS..2 * KEYS, 100);
    for names in [
        ["identity", "shard-0/held", "shard-0/wal/members"],
        ["identity.copy", "log-place", "shard-0/wal/owner"],
    ] {
        bed.group.kill(0);
        for name in names {
            bed.break_page(name, 0, Fault::Remapped);
        }
        assert_eq!(bed.keys(0, 2 * KEYS), 2 * KEYS);
        for name in names {
            assert!(!std::fs::read(bed.file(name)).expect(name).is_empty());
        }
    }
}

/// Goal: a brief outage of the disk damages neither the log nor a small file.
#[test]
#[ignore = "needs root; tools/test system runs it"]
fn brief_outage() {
    let mut bed = Bed::start(1);
    bed.group.kill(0);
    bed.break_page(SEGMENT, 3, Fault::Brief(None));
    bed.break_page("log-place", 0, Fault::Brief(None));
    assert_eq!(bed.keys(0, KEYS), KEYS);
    assert_eq!(bed.disk.outage_count(), 2);
    let log = std::fs::read_to_string(&bed.group.options[0].log).expect("a log");
    assert!(!log.contains("Check the disk"), "{log}");
}

/// Goal: each member of three meets an outage of reads and writes while it reads its log. On a healthy disk, the cluster
/// then has all keys.
#[test]
#[ignore = "needs root; tools/test system runs it"]
fn outage_at_every_member() {
    let mut bed = Bed::start_with(3, 3);
    for member in 0..3 {
        bed.group.kill(member);
    }
    for member in &bed.group.options {
        bed.disk
            .break_page(&member.data_dir.join(SEGMENT), 1, Fault::Everything(None));
        // On a slow machine, the outage ends before the member gives up.
        drop(Server::start(member));
        assert_eq!(bed.disk.outage_count(), 1);
        bed.disk.repair();
        let cuts = std::fs::read_to_string(member.data_dir.join("shard-0/wal/cuts"));
        assert!(cuts.is_err(), "{cuts:?}");
    }
    assert_eq!(bed.keys(0, KEYS), KEYS);
}

/// Goal: an outage of any length changes no file, at whichever file it begins, and although writes succeed.
#[test]
#[ignore = "needs root; tools/test system runs it"]
fn endless_outage_changes_nothing() {
    let mut bed = Bed::start(3);
    bed.group.checkpoint(0);
    bed.group.kill(0);
    let checkpoints = bed.file("shard-0/checkpoints");
    let found = checkpoints_in(&checkpoints).expect("listed");
    let checkpoint = found[0].2.to_str().expect("text");
    let before = bed.listing();
    let check = |name: &str, run: &dyn Fn()| {
        bed.break_page(name, 0, ALL_READS);
        run();
        bed.disk.repair();
        assert_eq!(bed.listing(), before, "{name}");
    };
    for name in [
        SEGMENT,
        SPARE,
        checkpoint,
        "identity",
        "shard-0/held",
        "shard-0/wal/members",
        "shard-0/wal/owner",
    ] {
        check(name, &|| bed.exits(PROBE_FAILED));
    }
    let target = bed.group.home().join("salvaged");
    let salvage = ["recover", "--salvage", target.to_str().expect("text")];
    check(SEGMENT, &|| {
        bed.offline(&["recover", "--accept-cut"], 1, PROBE_FAILED)
    });
    // These only read, and must work on a disk that takes no probe.
    check(SEGMENT, &|| bed.offline(&["verify"], 1, "shard-0/wal"));
    check(SEGMENT, &|| bed.offline(&salvage, 0, "a part of the log"));
    check(checkpoint, &|| {
        assert_eq!(damaged_checkpoint(&checkpoints), None)
    });
    assert_eq!(bed.keys(0, KEYS), KEYS);
}

/// Goal: a page fails while the rest of the disk works, and is readable again before the cut. Neither a start nor an
/// operator cuts the log.
#[test]
#[ignore = "needs root; tools/test system runs it"]
fn pages_are_read_again_before_a_cut() {
    let mut bed = Bed::start(3);
    bed.group.kill(0);
    let before = bed.listing();
    let check = |run: &dyn Fn(&str)| {
        bed.break_page(SEGMENT, 3, Fault::Permanent);
        bed.break_page(SPARE, 0, Fault::EndsOthers);
        run("a disk read error was temporary");
        assert_eq!(bed.listing(), before);
    };
    check(&|error| bed.offline(&["recover", "--accept-cut"], 1, error));
    check(&|error| bed.exits(error));
    assert_eq!(bed.keys(0, KEYS), KEYS);
}

/// Goal: without room for a probe, or for a copy of a segment with a bad page, a member does not start. With room, it
/// has all keys.
#[test]
#[ignore = "needs root; tools/test system runs it"]
fn no_room_for_the_copy() {
    let mut bed = Bed::start(1);
    bed.group.kill(0);
    bed.break_page(SEGMENT, bed.next_page() + 1, Fault::Permanent);
    let filler = std::fs::File::create(bed.disk.path.join("filler")).expect("made");
    let filled = rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), 0, 4 << 30);
    assert_eq!(filled, Err(rustix::io::Errno::NOSPC));
    let shrink = |size| {
        filler
            .set_len(size)
            .and_then(|()| filler.sync_all())
            .expect("freed")
    };
    bed.exits(&format!("{PROBE_FAILED}: No space left"));
    // A command that discards nothing needs no probe.
    bed.offline(&["verify"], 0, "");
    shrink(filler.metadata().expect("a file").len() - (8 << 20));
    bed.exits("cannot replace the file after a disk read error: No space left");
    shrink(0);
    assert_eq!(bed.keys(0, KEYS), KEYS);
}

/// Goal: a store into an unreadable page of the mapping does not end the member, and the commit is durable.
#[test]
#[ignore = "needs root; tools/test system runs it"]
fn store_into_an_unreadable_page() {
    let mut bed = Bed::start(1);
    bed.break_page(SEGMENT, 1_000, Fault::Remapped);
    bed.write(KEYS..KEYS + 5, 1 << 20);
    wait_for_text(&bed.group.options[0].log, "cannot use a mapping");
    bed.group.kill(0);
    assert_eq!(bed.keys(0, KEYS + 5), KEYS + 5);
}

/// Goal: a lone member stops if the page of its next commit is unreadable, until the operator accepts that. A salvage
/// keeps the commits after an unreadable one.
#[test]
#[ignore = "needs root; tools/test system runs it"]
fn a_write_may_be_hidden() {
    let mut bed = Bed::start(1);
    bed.group.kill(0);
    bed.break_page(SEGMENT, bed.next_page(), Fault::Permanent);
    let hidden = "may hold an acknowledged write";
    bed.exits(hidden);
    bed.offline(&["verify"], 1, hidden);
    // As under sudo: the new files are private, and must belong to the member's user.
    let (log, user) = (bed.file("shard-0/wal"), 54_321);
    chown(&log, Some(user), None).expect("changed");
    bed.offline(&["recover", "--accept-cut"], 0, hidden);
    for file in [log.join("members"), log.join("cuts"), bed.file(SEGMENT)] {
        let found = file.metadata().expect("a file");
        assert_eq!((found.uid(), found.mode() & 0o777), (user, 0o600));
    }
    assert_eq!(bed.keys(0, KEYS), KEYS);

    bed.group.kill(0);
    let head = bed.head();
    let first_value = head
        .windows(MARK.len())
        .position(|bytes| bytes == MARK.as_bytes());
    bed.break_page(
        SEGMENT,
        first_value.expect("a put") as u64 / PAGE,
        Fault::Permanent,
    );
    let target = bed.group.home().join("salvaged");
    bed.offline(
        &["recover", "--salvage", target.to_str().expect("text")],
        0,
        "LOST",
    );
    bed.group.options[0].data_dir = target;
    assert_eq!(bed.keys(0, KEYS), KEYS - 1);
}

/// Goal: a member of three is rebuilt if the end or the middle of its log is unreadable.
#[test]
#[ignore = "needs root; tools/test system runs it"]
fn rebuilt_from_peers() {
    let mut bed = Bed::start(3);
    for (cut_count, page) in [(1, None), (2, Some(3))] {
        bed.group.kill(0);
        let page = page.unwrap_or_else(|| bed.next_page());
        bed.break_page(SEGMENT, page, Fault::Remapped);
        assert_eq!(bed.keys(0, KEYS), KEYS);
        let cuts = std::fs::read_to_string(bed.file("shard-0/wal/cuts")).expect("a record");
        assert_eq!(cuts.matches("disk read error").count(), cut_count, "{cuts}");
        let aside = bed.file("shard-0/wal/damaged");
        block_on(bed.group.wait(|_| (!aside.exists()).then_some(())));
    }
}

/// Goal: a follower catches up from a leader that can read neither the entries for it nor its checkpoint.
#[test]
#[ignore = "needs root; tools/test system runs it"]
fn reads_for_a_follower() {
    let mut bed = Bed::start(3);
    bed.group.kill(2);
    block_on(bed.group.leader());
    // More than a leader keeps in memory.
    bed.write(KEYS..KEYS + 20, 1 << 20);
    bed.break_checkpoint();
    bed.break_page(SEGMENT, 600, Fault::Remapped);
    // Only the first member has the entries now.
    bed.group.kill(1);
    let follower = Server::start(&bed.group.options[2]);
    bed.group.servers[2] = Some(follower.expect("a start"));
    wait_for_text(&bed.group.options[2].log, "checkpoint durable");
    assert_eq!(bed.keys(2, KEYS + 20), KEYS + 20);
}

/// Goal: the scrub reports an unreadable segment and an unreadable checkpoint as damaged. A start replaces the checkpoint
/// with the log.
#[test]
#[ignore = "needs root; tools/test system runs it"]
fn scrubbed() {
    let mut bed = Bed::start(1);
    let index = bed.break_checkpoint();
    assert_eq!(
        damaged_checkpoint(&bed.file("shard-0/checkpoints")),
        Some(index)
    );
    bed.group.kill(0);
    bed.offline(&["verify"], 0, "cannot read the checkpoint");
    assert_eq!(bed.keys(0, KEYS), KEYS);

    bed.group.kill(0);
    let header = SegmentHeader::parse(&bed.head()).expect("a header");
    let sealed = SealedSegment {
        summary: SegmentSummary {
            sequence: header.sequence,
            salt: header.salt,
            first_index: header.first_index,
            first_commit: header.first_commit,
        },
        next_commit: CommitSequence(KEYS as u64),
    };
    bed.break_page(SEGMENT, 9, Fault::Permanent);
    let log = bed.file("shard-0/wal");
    executor::run(async move {
        let damage = scrub::check(&log, Geometry::default(), header.identity, &sealed).await;
        assert_eq!(damage.map(|damage| damage.offset), Some(9 * PAGE));
    })
    .expect("an executor");
    assert!(bed.file(SEGMENT).with_extension("unreadable").exists());
}

/// Goal: a lack of memory while a checkpoint is read is an error, and never damage.
#[test]
fn other_errors_are_no_damage() {
    let mut group = Group::prepare("other-errors", 1, &[]);
    group.start_missing();
    group.checkpoint(0);
    group.kill(0);
    // The thread that reads the checkpoint gets no stack.
    let output = Command::new(program())
        .args(["verify", "--data-dir"])
        .arg(&group.options[0].data_dir)
        .env("RUST_MIN_STACK", (1_u64 << 60).to_string())
        .output()
        .expect("it runs");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success()
            && said.contains("checkpoint-")
            && said.contains("cannot read the file"),
        "{output:?}"
    );
}

/// Goal: with `--wal-dir`, a start replaces a mark that says, or may say, that the log is in the data directory.
#[test]
fn place_of_the_log_is_corrected() {
    let mut group = Group::prepare("log-place", 1, &[]);
    let flag = format!("--wal-dir={}", group.home().join("wal").display());
    group.options[0].extra.push(flag);
    group.start_missing();
    let mark = group.options[0].data_dir.join("log-place");
    for content in ["", "inside\n"] {
        group.kill(0);
        std::fs::write(&mark, content).expect("written");
        group.start_missing();
        assert_eq!(std::fs::read(&mark).expect("read"), b"apart\n");
    }
}
