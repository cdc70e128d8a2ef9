//! Limits of the machine and of this process's control groups, from the kernel's files.

use std::fs::read_to_string;
use std::path::{Path, PathBuf};

use kontiki_node::config;

/// Returns the memory that this process may use. `root` is the directory with `proc` and `sys`.
pub(crate) fn memory_bytes(root: &Path) -> Option<u64> {
    let meminfo = read_to_string(root.join("proc/meminfo")).ok();
    let groups = read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let read = |path| read_to_string(root.join("sys/fs/cgroup").join(path)).ok();
    let limits = Vec::from_iter(groups.lines().flat_map(limit_files).filter_map(read));
    let limit = config::memory_limit(meminfo.as_deref(), limits.iter().map(String::as_str));
    // Without overcommit, allocations fail at the commit limit, which by default is half of the memory.
    let mode = read_to_string(root.join("proc/sys/vm/overcommit_memory")).unwrap_or_default();
    let commit_limit = meminfo
        .filter(|_| mode.trim() == "2")
        .and_then(|text| config::meminfo_bytes(&text, "CommitLimit:"));
    limit.into_iter().chain(commit_limit).min()
}

/// Returns the files for one line of `/proc/self/cgroup` (`id:controllers:path`), from the group up to the root. In a
/// container the path may be the host's; then only the root's files exist.
fn limit_files(group: &str) -> Vec<PathBuf> {
    let mut parts = group.splitn(3, ':').skip(1);
    let (Some(controllers), Some(path)) = (parts.next(), parts.next()) else {
        return Vec::new();
    };
    let (mount, names): (_, &[_]) = match controllers {
        // Above `memory.high` the kernel throttles the process. Without swap, that stops a member as surely as a kill.
        "" => ("", &["memory.max", "memory.high"]),
        v1 if v1.split(',').any(|name| name == "memory") => ("memory", &["memory.limit_in_bytes"]),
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
