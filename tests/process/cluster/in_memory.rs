//! A member on tmpfs, where its files take memory.

use std::process::Command;

use kontiki_datadir::directory::files_in;
use kontiki_engine::base::limits::{MIB, SEGMENT_SIZE_BYTES};
use kontiki_harness::client::block_on;
use kontiki_harness::values::random_value;
use kontiki_node::config::meminfo_bytes;

use crate::cluster::group::{Group, get, put};

/// Directory with a tmpfs, mounted until it is dropped. `/dev/shm` may be too small.
struct Tmpfs(tempfile::TempDir);

impl Tmpfs {
    fn mount() -> Tmpfs {
        let home = tempfile::tempdir().expect("a directory");
        let mounted = Command::new("mount")
            .args(["-ttmpfs", "-osize=8g", "tmpfs"])
            .arg(home.path())
            .status();
        assert!(mounted.expect("mount runs").success());
        Tmpfs(home)
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(self.0.path()).status();
    }
}

/// Goal: rewriting one key leaves two segments, and the default budget leaves room for the files.
#[test]
#[ignore = "needs root; tools/test system runs it"]
fn the_log_stays_short() {
    let tmpfs = Tmpfs::mount();
    let mut group = Group::prepare("in-memory", 1, &[]);
    group.options[0].data_dir = tmpfs.0.path().join("data");
    let log = group.options[0].data_dir.join("shard-0/wal");
    let log_bytes = || -> u64 {
        let files = files_in(&log).expect("listed");
        files
            .iter()
            .filter_map(|path| Some(path.metadata().ok()?.len()))
            .sum()
    };
    group.start_missing();
    let (mut value, mut revision) = (String::new(), 0);
    block_on(async {
        let client = group.client(0).await;
        for _ in 0..14 {
            for _ in 0..10 {
                value = random_value(MIB as usize);
                revision = put(&client, "key", &value).await.expect("a put");
            }
            group
                .ctl(0, &format!("compaction {revision}"))
                .expect("compacted");
            group
                .wait(|_| (log_bytes() < 2 * SEGMENT_SIZE_BYTES + MIB).then_some(()))
                .await;
        }
    });
    let meminfo = std::fs::read_to_string("/proc/meminfo").expect("read");
    let total = meminfo_bytes(&meminfo, "MemTotal:").expect("a total");
    assert!(group.metric(0, "kontiki_memory_budget_bytes") < total as f64 / 4.0);
    group.kill(0);
    group.start_missing();
    let found = block_on(async { get(&group.client(0).await, "key").await });
    assert!(found.expect("a response") == Some((value, revision)));
}
