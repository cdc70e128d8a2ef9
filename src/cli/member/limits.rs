//! Limits of the machine and of this process's control groups, from the kernel's files.

use std::fs::read_to_string;
use std::path::{Path, PathBuf};

use kontiki_node::config;

/// Files of one controller that hold limits.
struct Controller {
    name: &'static str,
    v2: &'static [&'static str],
    v1: &'static [&'static str],
}

/// Above `memory.high` the kernel throttles the process. Without swap, that stops a member as surely as a kill.
const MEMORY: Controller = Controller {
    name: "memory",
    v2: &["memory.max", "memory.high"],
    v1: &["memory.limit_in_bytes"],
};

const CPU: Controller = Controller {
    name: "cpu",
    v2: &["cpu.max"],
    v1: &["cpu.cfs_quota_us"],
};

/// Returns the memory that this process may use. `root` is the directory with `proc` and `sys`.
pub(crate) fn memory_bytes(root: &Path) -> Option<u64> {
    let meminfo = read_to_string(root.join("proc/meminfo")).ok();
    let limits = MEMORY.read(root);
    config::memory_limit(meminfo.as_deref(), limits.iter().map(String::as_str))
}

/// Returns whether a control group of this process limits its CPU time.
pub(crate) fn has_cpu_quota() -> bool {
    // Without a limit, the files begin with "max" or "-1".
    CPU.read(Path::new("/"))
        .iter()
        .any(|text| text.starts_with(|first: char| first.is_ascii_digit()))
}

impl Controller {
    /// Returns the texts of the limits in all control groups of this process.
    fn read(&self, root: &Path) -> Vec<String> {
        let groups = read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
        let files = groups.lines().flat_map(|group| self.files(group));
        files
            .filter_map(|path| read_to_string(root.join("sys/fs/cgroup").join(path)).ok())
            .collect()
    }

    /// Returns the files for one line of `/proc/self/cgroup` (`id:controllers:path`), from the group up to the root. In a
    /// container the path may be the host's; then only the root's files exist.
    fn files(&self, group: &str) -> Vec<PathBuf> {
        let mut parts = group.splitn(3, ':').skip(1);
        let (Some(controllers), Some(path)) = (parts.next(), parts.next()) else {
            return Vec::new();
        };
        let (mount, names) = match controllers {
            "" => ("", self.v2),
            v1 if v1.split(',').any(|name| name == self.name) => (self.name, self.v1),
            _ => return Vec::new(),
        };
        let groups = Path::new(path.trim_start_matches('/')).ancestors();
        groups
            .flat_map(|group| {
                names
                    .iter()
                    .map(move |name| Path::new(mount).join(group).join(name))
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the memory of a process in the group `a/b` of a machine with 1,024,000 bytes and these files.
    #[track_caller]
    fn check(files: &[(&str, &str)], expected: u64) {
        let root = tempfile::tempdir().expect("a directory");
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().expect("below the root")).expect("created");
            std::fs::write(path, text).expect("written");
        };
        write("proc/meminfo", "MemTotal: 1000 kB\n");
        write("proc/self/cgroup", "4:memory:/a/b\n0::/a/b\n");
        for (path, text) in files {
            write(&format!("sys/fs/cgroup/{path}"), text);
        }
        assert_eq!(memory_bytes(root.path()), Some(expected));
    }

    /// Goal: the lowest of `memory.max` and `memory.high` counts, in the own group and those above it.
    #[test]
    fn lowest_memory_limit_counts() {
        check(
            &[("a/b/memory.high", "max\n"), ("c/memory.high", "1\n")],
            1_024_000,
        );
        check(
            &[("a/b/memory.max", "900\n"), ("a/b/memory.high", "800\n")],
            800,
        );
        check(
            &[("a/b/memory.max", "max\n"), ("a/memory.high", "700\n")],
            700,
        );
        check(
            &[("memory.max", "600\n"), ("a/b/memory.high", "800\n")],
            600,
        );
        check(&[("memory/a/memory.limit_in_bytes", "500\n")], 500);
    }
}
