//! A full disk is an answer: the segment comes as soon as there is space, and the identity needs none.

use std::path::Path;
use std::process::Command;

use kontiki_datadir::directory::DataDirectory;
use kontiki_datadir::identity::{self, Identity, IdentityFiles};
use kontiki_datadir::log::WriteMode;
use kontiki_datadir::segments::{DiskResponse, DiskSettings, DiskThread};
use kontiki_engine::base::{ClusterId, FeatureLevel, Incarnation, MemberId};
use kontiki_engine::shard::Prefixes;
use kontiki_runtime::io::{executor, mailbox};

const SIZE: u64 = 256 << 10;

/// A small file system in memory, unmounted when dropped.
struct Mounted<'a>(&'a Path);

impl Mounted<'_> {
    fn new(path: &Path) -> Mounted<'_> {
        let status = Command::new("mount")
            .args(["-t", "tmpfs", "-o", "size=400k", "tmpfs"])
            .arg(path)
            .status();
        assert!(status.expect("mount runs").success(), "cannot mount");
        Mounted(path)
    }
}

impl Drop for Mounted<'_> {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.0).status();
    }
}

/// Goal: out of space is said once, leaves nothing behind, and ends when somebody makes room.
#[test]
#[ignore = "needs root; tools/test system runs it"]
fn room_comes_later() {
    let root = tempfile::tempdir().expect("a directory");
    let mounted = Mounted::new(root.path());
    let path = mounted.0.to_owned();
    let outcome = std::thread::spawn(move || {
        executor::run(async move {
            let (sender, mut answers) = mailbox::mailbox(4);
            let settings = DiskSettings {
                directory: path.clone(),
                segment_size_bytes: SIZE,
                mode: WriteMode::Written,
                is_in_memory: false,
            };
            let disk = DiskThread::start(settings, sender).expect("a thread");
            let ballast = path.join("ballast");
            std::fs::write(&ballast, vec![1; 300 << 10]).expect("it fits");
            disk.prepare(1, path.join("1.wal")).expect("taken");
            match answers.receive().await {
                Some(DiskResponse::OutOfSpace { sequence: 1 }) => {}
                other => panic!("{other:?}"),
            }
            assert_eq!(
                path.read_dir().expect("listed").count(),
                1,
                "only the ballast"
            );
            std::fs::remove_file(ballast).expect("removed");
            match answers.receive().await {
                Some(DiskResponse::Ready(segment)) => assert_eq!(segment.sequence, 1),
                other => panic!("{other:?}"),
            }
        })
        .expect("a ring");
    })
    .join();
    drop(mounted);
    outcome.expect("the test passes");
}

/// Goal: a disk without a free block still gets a new feature level in both identity files, so the log does not wait.
#[test]
#[ignore = "needs root; tools/test system runs it"]
fn identity_is_raised_without_room() {
    let root = tempfile::tempdir().expect("a directory");
    let mounted = Mounted::new(root.path());
    let directory = DataDirectory::open(mounted.0).expect("opened");
    let old = Identity {
        cluster: ClusterId(1),
        member: MemberId(2),
        incarnation: Incarnation(3),
        name: "m".into(),
        created_by: "0.4.0".into(),
        first_members: Vec::new(),
        prefixes: Prefixes::default(),
        restored_from: 0,
        has_large_values: false,
        level: FeatureLevel::OLDEST,
    };
    identity::store(&directory, &old).expect("written");
    identity::keep_copy(&directory, &old).expect("written");
    std::fs::write(mounted.0.join("ballast"), vec![1; 1 << 20]).expect_err("the disk is full");
    let files = IdentityFiles::new(&directory, old);
    files.raise(FeatureLevel::NEWEST).expect("raised");
    let raised = identity::load(&directory).expect("readable");
    assert_eq!(raised.expect("a member").level, FeatureLevel::NEWEST);
    let read = |name| std::fs::read(mounted.0.join(name)).expect("readable");
    assert_eq!(read(identity::COPY), read(identity::FILE));
}
