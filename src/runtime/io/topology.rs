//! Topology of the CPUs, from sysfs: nodes, sockets, caches, physical cores and kinds of cores.
//!
//! Containers and virtual machines may show only a part of it. A CPU that sysfs does not describe counts as a fast
//! physical core of its own. Blocks: call it before the cores start.

use std::collections::BTreeMap;
use std::path::Path;

/// Highest CPU number that Linux supports.
pub const CPU_NUMBER_MAX: usize = 8_191;

/// Number of speed classes. Cores of one kind differ by a few percent, and must fall into the same class.
const SPEED_CLASSES: usize = 5;

/// One hardware thread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cpu {
    /// The kernel's number.
    pub number: usize,
    /// Lowest CPU of its physical core, even if this process may not use that CPU.
    pub physical: usize,
    /// Lowest CPU of its level 3 cache.
    pub cache: Option<usize>,
    /// NUMA node.
    pub node: Option<usize>,
    pub socket: Option<usize>,
    /// Speed class: zero for the fastest kind, and higher for efficiency cores.
    pub slowness: usize,
}

/// Describes the CPUs with these numbers. `root` is the directory that contains `sys`.
#[must_use]
pub fn read(root: &Path, numbers: &[usize]) -> Vec<Cpu> {
    let first = |cpu: usize, file: &str| {
        let path = root.join(format!("sys/devices/system/cpu/cpu{cpu}/{file}"));
        let text = std::fs::read_to_string(path).ok()?;
        text.trim().split([',', '-']).next()?.parse::<usize>().ok()
    };
    // Arm's kinds differ in capacity, and AMD's in frequency. Intel lists its efficiency cores.
    let top_speeds = ["cpu_capacity", "cpufreq/cpuinfo_max_freq"].map(|file| {
        let speeds = numbers.iter().filter_map(|&cpu| first(cpu, file));
        (file, speeds.max().unwrap_or(0))
    });
    let efficient = read_list(&root.join("sys/devices/cpu_atom/cpus"));
    let slowness = |cpu| {
        let classes = top_speeds.iter().filter_map(|&(file, top)| {
            let deficit = top.saturating_sub(first(cpu, file)?);
            deficit.saturating_mul(SPEED_CLASSES).checked_div(top)
        });
        classes.fold(usize::from(efficient.contains(&cpu)), usize::max)
    };
    let nodes = nodes(root);
    let describe = |&number: &usize| Cpu {
        number,
        physical: first(number, "topology/thread_siblings_list").unwrap_or(number),
        cache: first(number, "cache/index3/shared_cpu_list"),
        node: nodes.get(&number).copied(),
        socket: first(number, "topology/physical_package_id"),
        slowness: slowness(number),
    };
    numbers.iter().map(describe).collect()
}

/// Returns the NUMA node of each CPU that has one.
#[must_use]
pub fn nodes(root: &Path) -> BTreeMap<usize, usize> {
    let entries = root.join("sys/devices/system/node").read_dir();
    let cpus_of = |entry: std::fs::DirEntry| {
        let name = entry.file_name();
        let node: usize = name.to_str()?.strip_prefix("node")?.parse().ok()?;
        let cpus = read_list(&entry.path().join("cpulist"));
        Some(cpus.into_iter().map(move |cpu| (cpu, node)))
    };
    let entries = entries.into_iter().flatten().flatten();
    entries.filter_map(cpus_of).flatten().collect()
}

/// Returns the number of physical cores in each node.
#[must_use]
pub fn cores_by_node(cpus: &[Cpu]) -> BTreeMap<Option<usize>, usize> {
    let cores: BTreeMap<_, _> = cpus.iter().map(|cpu| (cpu.physical, cpu.node)).collect();
    let mut counts = BTreeMap::new();
    for node in cores.into_values() {
        *counts.entry(node).or_default() += 1;
    }
    counts
}

/// Reads a list such as `0-3,8,10-11`. Skips parts that are invalid.
fn read_list(path: &Path) -> Vec<usize> {
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(first.parse().ok()?..=CPU_NUMBER_MAX.min(last.parse().ok()?))
    };
    let text = std::fs::read_to_string(path).unwrap_or_default();
    text.trim().split(',').filter_map(range).flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads CPUs from a mock sysfs. `files` has words of the form `path=content`, relative to the CPUs' directory.
    fn mock(files: &str, numbers: &[usize]) -> Vec<Cpu> {
        let root = tempfile::tempdir().unwrap();
        for file in files.split_whitespace() {
            let (path, text) = file.split_once('=').unwrap();
            let path = root.path().join("sys/devices/system/cpu").join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, format!("{text}\n")).unwrap();
        }
        read(root.path(), numbers)
    }

    /// Goal: each file is understood, also beside nodes without CPUs, and with siblings outside the cpuset.
    #[test]
    fn complete_tree() {
        let files = "../node/online=0-10 ../node/node0/cpulist=0-3,8-11 ../node/node2/cpulist=
            ../node/node10/cpulist=4-7,12-15 cpu13/topology/thread_siblings_list=5,13
            cpu13/topology/physical_package_id=1 cpu13/cache/index3/shared_cpu_list=4-7,12-15";
        let expected = Cpu {
            number: 13,
            physical: 5,
            cache: Some(4),
            node: Some(10),
            socket: Some(1),
            slowness: 0,
        };
        assert_eq!(mock(files, &[13]), [expected]);
    }

    /// Goal: a CPU with missing or invalid files is a fast core of its own.
    #[test]
    fn missing_and_invalid_files() {
        let invalid = "../node/node0/cpulist=x-3,9-99999999999 cpu3/topology/thread_siblings_list=
            cpu3/topology/physical_package_id=-1 cpu3/cpu_capacity=0 cpu3/cpufreq/cpuinfo_max_freq=<unknown>";
        let expected = Cpu {
            number: 3,
            physical: 3,
            ..Cpu::default()
        };
        for files in ["", invalid, "cpu0/cpu_capacity=1024"] {
            assert_eq!(mock(files, &[0, 3])[1], expected, "{files}");
        }
    }

    /// Goal: the efficiency cores of each vendor are slow. A slightly higher boost does not make another kind.
    #[test]
    fn kinds_of_cores() {
        let check = |files: &str, expected: [usize; 3]| {
            let cpus = mock(files, &[0, 1, 2]);
            let found: Vec<_> = cpus.iter().map(|cpu| cpu.slowness).collect();
            assert_eq!(found, expected, "{files}");
        };
        let each =
            |file, [a, b, c]: [u32; 3]| format!("cpu0/{file}={a} cpu1/{file}={b} cpu2/{file}={c}");
        check("../../cpu_atom/cpus=1-2", [0, 1, 1]);
        check(&each("cpu_capacity", [414, 768, 1_024]), [2, 1, 0]);
        let kilohertz = [5_100_000, 4_900_000, 3_300_000];
        check(&each("cpufreq/cpuinfo_max_freq", kilohertz), [0, 0, 1]);
    }
}
