//! The memory limit of the machine and of this process's control groups, from the kernel's files. The default memory
//! budget follows it.

use std::fs::read_to_string;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kontiki_host::clock;
use kontiki_node::config::{MemoryPlan, meminfo_bytes};
use kontiki_runtime::io::memory_budget;

/// Time between two readings of the limit.
const READ_INTERVAL: Duration = Duration::from_secs(5);

/// Memory that this process may use.
pub(super) struct MemoryLimit {
    pub(super) bytes: u64,
    /// Files that exist and are unreadable, each with its error.
    pub(super) errors: Vec<String>,
}

impl MemoryLimit {
    /// Reads the lowest limit. `root` is the directory with `proc` and `sys`.
    pub(super) fn read(root: &Path) -> MemoryLimit {
        let mut errors = Vec::new();
        let mut read = |path: &Path| {
            let path = root.join(path);
            read_to_string(&path).unwrap_or_else(|error| {
                if error.kind() != io::ErrorKind::NotFound {
                    errors.push(format!("{}: {error}", path.display()));
                }
                String::new()
            })
        };
        let [meminfo, groups, mode] = ["meminfo", "self/cgroup", "sys/vm/overcommit_memory"]
            .map(|name| read(&Path::new("proc").join(name)));
        // A sandbox may hide the file. Where it exists, it may show a container's limit.
        let total = meminfo_bytes(&meminfo, "MemTotal:").unwrap_or_else(machine_bytes);
        // Without overcommit, allocations fail at the commit limit, which by default is half of the memory.
        let commit_limit = meminfo_bytes(&meminfo, "CommitLimit:").filter(|_| mode.trim() == "2");
        // Without the list of groups, a container still has its own group at the root.
        let groups = match groups.as_str() {
            "" => "0::/\n1:memory:/",
            groups => groups,
        };
        let limits = groups
            .lines()
            .filter_map(|line| group_limit(line, &mut read));
        let bytes = limits.chain(commit_limit).fold(total, u64::min);
        MemoryLimit { bytes, errors }
    }

    /// Starts the thread that changes the memory budget with the limit. `plan` is that for the present limit.
    pub(super) fn follow(mut self, mut plan: MemoryPlan) -> io::Result<()> {
        let follow = move || {
            loop {
                clock::pause(READ_INTERVAL);
                self.update(Path::new("/"));
                let next = MemoryPlan::new(self.bytes, plan.fixed, None);
                if next == std::mem::replace(&mut plan, next) {
                    continue;
                }
                memory_budget::set(plan.budget_bytes);
                tracing::info!(
                    memory_limit_bytes = self.bytes,
                    memory_budget_bytes = plan.budget_bytes,
                    "the memory limit has changed"
                );
                if let Some(shortage) = plan.shortage {
                    tracing::warn!("{shortage}");
                }
            }
        };
        let thread = std::thread::Builder::new().name("memory-limit".into());
        thread.spawn(follow).map(drop)
    }

    /// Reads the limit again. A new error, such as a lack of file descriptors, may hide a limit, and so changes nothing.
    fn update(&mut self, root: &Path) {
        let next = MemoryLimit::read(root);
        if next.errors.iter().all(|error| self.errors.contains(error)) {
            *self = next;
        }
    }
}

fn machine_bytes() -> u64 {
    let machine = rustix::system::sysinfo();
    machine.totalram * u64::from(machine.mem_unit)
}

/// Returns the lowest limit for one line of `/proc/self/cgroup` (`id:controllers:path`), from the group up to the root.
/// In a container the path may be the host's; then only the root's files exist.
fn group_limit(line: &str, read: &mut impl FnMut(&Path) -> String) -> Option<u64> {
    let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
    let is_v1 = controllers.split(',').any(|name| name == "memory");
    let (mount, names): (_, &[_]) = match controllers {
        // Above `memory.high` the kernel throttles the process. Without swap, that stops a member as surely as a kill.
        "" => ("sys/fs/cgroup", &["memory.max", "memory.high"]),
        _ if is_v1 => ("sys/fs/cgroup/memory", &["memory.limit_in_bytes"]),
        _ => return None,
    };
    let groups = Path::new(path.trim_start_matches('/')).ancestors();
    let groups = Vec::from_iter(groups.map(|group| Path::new(mount).join(group)));
    let inherited = is_v1.then(|| inherited_limit(&groups, read)).flatten();
    let files = groups
        .iter()
        .flat_map(|group| names.iter().map(|name| group.join(name)));
    // "max" means no limit and is no number.
    let limits = files.filter_map(|file| read(&file).trim().parse().ok());
    limits.chain(inherited).min()
}

/// Returns the limit that version 1 derives from all groups above a process, also from those outside its container.
/// Version 2 has no such figure.
fn inherited_limit(groups: &[PathBuf], read: &mut impl FnMut(&Path) -> String) -> Option<u64> {
    // The first file suffices. For each of these files, the kernel sums the statistics of all groups below it.
    groups.iter().find_map(|group| {
        let statistics = read(&group.join("memory.stat"));
        let mut lines = statistics.lines();
        lines.find_map(|line| {
            line.strip_prefix("hierarchical_memory_limit ")?
                .parse()
                .ok()
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(root: &Path, path: &str, text: &str) {
        let path = root.join(path);
        std::fs::create_dir_all(path.parent().expect("below the root")).expect("created");
        std::fs::write(path, text).expect("written");
    }

    /// Checks the memory of a process in the group `a/b` of a machine with 1,024,000 bytes and these files.
    #[track_caller]
    fn check(files: &[(&str, &str)], expected: u64) {
        let root = tempfile::tempdir().expect("a directory");
        let write = |path: &str, text| write(root.path(), path, text);
        write("proc/meminfo", "MemTotal: 1000 kB\n");
        write("proc/self/cgroup", "4:memory:/a/b\n0::/a/b\n");
        for (path, text) in files {
            write(&format!("sys/fs/cgroup/{path}"), text);
        }
        assert_eq!(MemoryLimit::read(root.path()).bytes, expected);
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

    /// Goal: with version 1, the limit of a parent group counts although a container cannot see that group.
    #[test]
    fn hidden_parent_limit_was_ignored() {
        const UNLIMITED: &str = "9223372036854771712\n";
        let stat =
            "cache 1\nhierarchical_memory_limit 400\nhierarchical_memsw_limit 800\ntotal_cache 2\n";
        // The container's own group is the root of its mount.
        let own = ("memory/memory.limit_in_bytes", UNLIMITED);
        check(&[own, ("memory/memory.stat", stat)], 400);
        let unlimited = format!("cache 1\nhierarchical_memory_limit {UNLIMITED}");
        check(&[own, ("memory/memory.stat", &unlimited)], 1_024_000);
        // A group inside the container.
        let root = ("memory/memory.stat", unlimited.as_str());
        check(&[root, ("memory/a/b/memory.stat", stat)], 400);
    }

    /// Goal: without `/proc`, the machine's memory and a container's limit still count.
    #[test]
    fn hidden_files_gave_a_small_default() {
        let root = tempfile::tempdir().expect("a directory");
        let meminfo = read_to_string("/proc/meminfo").expect("readable");
        let total = meminfo_bytes(&meminfo, "MemTotal:").expect("a size");
        assert!(MemoryLimit::read(root.path()).bytes >= total);
        write(root.path(), "sys/fs/cgroup/memory.max", "900\n");
        assert_eq!(MemoryLimit::read(root.path()).bytes, 900);
    }

    /// Goal: a file that becomes unreadable keeps its limit. A file that was never readable is named, and stops no update.
    #[test]
    fn unreadable_file_lifts_no_limit() {
        const FILE: &str = "sys/fs/cgroup/memory.max";
        let directory = tempfile::tempdir().expect("a directory");
        let root = directory.path();
        // Even root cannot read a directory.
        write(root, "proc/meminfo/file", "");
        write(root, FILE, "900\n");
        let mut limit = MemoryLimit::read(root);
        assert!(limit.errors[0].contains("proc/meminfo: "));
        for bytes in [2_000, 700] {
            write(root, FILE, &bytes.to_string());
            limit.update(root);
            assert_eq!(limit.bytes, bytes);
        }
        std::fs::remove_file(root.join(FILE)).expect("removed");
        std::fs::create_dir(root.join(FILE)).expect("created");
        limit.update(root);
        assert_eq!(limit.bytes, 700);
    }
}
