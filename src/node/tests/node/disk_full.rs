//! A full disk is an answer: the segment comes as soon as there is space.

use std::path::Path;
use std::process::Command;

use kontiki_datadir::log::WriteMode;
use kontiki_datadir::segments::{DiskResponse, DiskSettings, DiskThread};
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
