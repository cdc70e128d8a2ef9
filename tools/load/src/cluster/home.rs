//! Directory of the servers' data: always on a disk, and removed with the servers.

use std::path::Path;

use rustix::fs::statfs;
use tempfile::TempDir;

use super::system;
use crate::flags::Failure;

/// File systems in memory, by their number in statfs(2).
const IN_MEMORY: [(i64, &str); 2] = [(0x0102_1994, "tmpfs"), (0x8584_58f6, "ramfs")];

/// Creates a new directory in `data_dir`.
pub(super) fn prepare(data_dir: &Path) -> Result<TempDir, Failure> {
    let shown = data_dir.display();
    std::fs::create_dir_all(data_dir).map_err(system(&shown))?;
    let found = statfs(data_dir).map_err(|error| system(&shown)(error.into()))?;
    refuse_memory(data_dir, found.f_type)?;
    let home = TempDir::with_prefix_in("cluster-", data_dir);
    Ok(home.map_err(system(&shown))?)
}

fn refuse_memory(path: &Path, number: i64) -> Result<(), String> {
    match IN_MEMORY.iter().find(|(known, _)| *known == number) {
        Some((_, file_system)) => Err(format!(
            "{} is on {file_system}, where a sync costs nothing and all figures would be wrong; name a directory on a disk with --data-dir",
            path.display()
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: memory file systems are refused by name, disks are taken, and nothing is left behind.
    #[test]
    fn only_disks() {
        let check = |number, expected: &str| {
            let refused = refuse_memory(Path::new("/x"), number).expect_err("memory");
            assert!(refused.to_string().contains(expected), "{refused}");
        };
        check(0x0102_1994, "/x is on tmpfs");
        check(0x8584_58f6, "/x is on ramfs");
        assert!(refuse_memory(Path::new("/x"), 0xef53).is_ok(), "ext4");
        let shared = Path::new("/dev/shm");
        if statfs(shared).is_ok_and(|found| found.f_type == IN_MEMORY[0].0) {
            assert!(prepare(shared).is_err());
        }
        let below = tempfile::tempdir_in(".").expect("the build is on a disk");
        let home = prepare(below.path()).expect("a directory");
        let path = home.path().to_owned();
        drop(home);
        assert!(!path.exists());
    }
}
