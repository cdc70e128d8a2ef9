//! Checks and fixes on a made-up `/proc` and `/sys`.

use std::fs;
use std::os::unix::fs::symlink;

use kontiki_datadir::log::WriteMode;
use tempfile::TempDir;

use super::finding::Verdict::{Failure, Fixed, Good, Unknown, Warning};
use super::*;

/// Files of a host without faults. Its data is on a volume over a partition.
const GOOD: &str = "\
proc/sys/kernel/osrelease=6.12.1-amd64
proc/sys/kernel/io_uring_disabled=0
proc/sys/kernel/numa_balancing=0
proc/self/limits=Max open files  1024  524288  files
proc/self/mountinfo=1 0 0:1 / / rw - tmpfs none rw|2 1 253:0 / /my\\040data rw shared:1 - xfs /dev/dm-0 rw|3 1 0:2 / /my ro - nfs x ro
proc/swaps=Filename
proc/sys/vm/overcommit_memory=0
proc/meminfo=CommitLimit: 4096 kB|Committed_AS: 1024 kB
proc/irq/1/effective_affinity_list=0
proc/irq/2/effective_affinity_list=0
proc/irq/3/effective_affinity_list=0
proc/irq/4/effective_affinity_list=1
sys/class/net/eth0/operstate=up
sys/class/net/eth0/device/msi_irqs/1=msix
sys/class/net/eth0/device/msi_irqs/2=msix
sys/class/net/eth0/device/msi_irqs/3=msix
sys/class/net/eth0/device/msi_irqs/4=msix
sys/devices/system/cpu/cpufreq/policy0/scaling_governor=performance
sys/devices/system/cpu/cpu0/cpuidle/state1/latency=2
sys/devices/system/cpu/cpu0/cpuidle/state1/disable=0
sys/devices/system/cpu/cpu0/cpuidle/state2/latency=170
sys/devices/system/cpu/cpu0/cpuidle/state2/disable=1
sys/devices/system/cpu/cpu1/topology/thread_siblings_list=0-1
sys/devices/system/cpu/cpu9/topology/thread_siblings_list=8-9
sys/devices/system/node/node0/cpulist=0-7
sys/devices/system/node/node1/cpulist=8-15
sys/devices/system/clocksource/clocksource0/current_clocksource=tsc
sys/kernel/mm/transparent_hugepage/defrag=always [defer] madvise never
sys/kernel/mm/transparent_hugepage/enabled=always [madvise] never
sys/block/nvme0n1/nvme0n1p1/partition=1
sys/block/nvme0n1/queue/scheduler=[none] bfq
sys/block/nvme0n1/queue/rotational=0
sys/block/nvme0n1/queue/write_cache=write through";

/// Returns the good host, with `text` in the file whose path ends with `changed`.
fn host(changed: &str, text: &str) -> (TempDir, Machine) {
    let root = TempDir::new().unwrap();
    for (path, good) in GOOD.lines().filter_map(|line| line.split_once('=')) {
        let path = root.path().join(path);
        let text = if path.ends_with(changed) { text } else { good };
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text.replace('|', "\n")).unwrap();
    }
    let lower = root.path().join("sys/dev/block/253:0/slaves");
    fs::create_dir_all(&lower).unwrap();
    symlink(
        root.path().join("sys/block/nvme0n1/nvme0n1p1"),
        lower.join("nvme0n1p1"),
    )
    .unwrap();
    let machine = Machine::at(root.path());
    (root, machine)
}

fn objections(machine: &Machine) -> Vec<Finding> {
    let mut findings = check_settings(machine, Path::new("/my data/kontiki"));
    findings.retain(|finding| finding.verdict != Good);
    findings
}

/// Checks that a changed file causes one finding, which has this verdict after `--fix`.
#[track_caller]
fn check(changed: &str, text: &str, topic: &str, verdict: Verdict) {
    let (_root, machine) = host(changed, text);
    let mut findings = objections(&machine);
    findings
        .iter_mut()
        .for_each(|finding| finding.fix(&machine));
    let found: Vec<_> = findings.iter().map(|f| (f.topic, f.verdict)).collect();
    assert_eq!(found, [(topic, verdict)]);
    assert_eq!(objections(&machine).is_empty(), verdict == Fixed);
}

/// Goal: safe settings are found and fixed.
#[test]
fn safe_settings_are_fixed() {
    check("scaling_governor", "powersave", "CPU governor", Fixed);
    check("state2/disable", "0", "C-states", Fixed);
    check("numa_balancing", "1", "NUMA", Fixed);
    check("defrag", "[always] madvise", "huge pages", Fixed);
    check("scheduler", "none [bfq]", "disk", Fixed);
}

/// Goal: compaction for marked memory is reported where the allocator marks the heap, and only there.
#[test]
fn compaction_stalls_a_marked_heap() {
    for defrag in ["defer [madvise]", "[defer+madvise] madvise"] {
        check("defrag", defrag, "huge pages", Fixed);
        for enabled in ["[always] madvise", "madvise [never]"] {
            let (_root, machine) = host("defrag", defrag);
            let path = "/sys/kernel/mm/transparent_hugepage/enabled";
            machine.write(path, enabled).unwrap();
            assert!(objections(&machine).is_empty(), "{enabled}, {defrag}");
        }
    }
}

/// Goal: all other faults are found, and left to the operator.
#[test]
fn other_faults_stay() {
    check("osrelease", "5.14.0-427.el9", "kernel", Warning);
    check("osrelease", "6.1.0-9", "kernel", Warning);
    check("osrelease", "six", "kernel", Unknown);
    check("io_uring_disabled", "1", "kernel", Warning);
    check("limits", "Max open files 64 4096", "limits", Warning);
    check("4/effective_affinity_list", "0", "IRQ affinity", Warning);
    check("swaps", "Filename|/swap", "swap", Warning);
    check("overcommit_memory", "2", "overcommit", Warning);
    check("current_clocksource", "hpet", "clock", Warning);
    check("rotational", "1", "disk", Warning);
    check("write_cache", "write back", "disk cache", Warning);
    for (mount, topic, verdict) in [
        ("tmpfs x rw", "file system", Failure),
        ("nfs4 x rw", "file system", Warning),
        ("", "file system", Unknown),
        ("ext4 x rw,discard", "mount options", Warning),
        ("ext4 x rw,nobarrier,discard", "mount options", Failure),
    ] {
        let line = format!("1 0 253:0 / / rw - {mount}");
        check("mountinfo", &line, topic, verdict);
    }
}

/// Goal: the advice counts the physical cores of the largest node. A node with only memory does not count.
#[test]
fn numa_advice_follows_placement() {
    for (cpus, advice) in [("0-3", "--cores 7 keeps"), ("", "one node")] {
        let (_root, machine) = host("node0/cpulist", cpus);
        let findings = check_settings(&machine, Path::new("/my data"));
        let numa = findings.iter().find(|f| f.topic == "NUMA").unwrap();
        assert!(numa.to_string().contains(advice), "{numa}");
    }
}

/// Goal: a write that fails is not reported as a fix.
#[test]
fn refused_fix_fails() {
    let (root, machine) = host("numa_balancing", "1");
    let mut finding = objections(&machine).remove(0);
    assert!(
        finding
            .to_string()
            .ends_with("echo 0 >/proc/sys/kernel/numa_balancing")
    );
    drop(root);
    finding.fix(&machine);
    assert_eq!(finding.verdict, Failure);
}

/// Goal: a measurement leaves no file, and slow syncs cause a warning with the rate that they allow.
#[test]
fn syncs_are_measured() {
    let directory = TempDir::new().unwrap();
    let never = crate::terminal::Interrupt::default();
    let mut measured = sync::measure(
        directory.path(),
        &WriteMode::ALL,
        64,
        Duration::ZERO,
        &never,
    )
    .unwrap();
    let (mode, mut latencies) = measured.remove(1);
    assert_eq!(mode, WriteMode::Written);
    assert_eq!(latencies.len(), 1);
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 0);
    latencies.reset();
    latencies += 500_000_000;
    let finding = sync::judge(64, &latencies);
    assert_eq!(finding.verdict, Warning);
    assert!(finding.to_string().contains("128 puts/s"), "{finding}");
}

/// Goal: the fastest mode is named, and a flag is advised only for a clear gain.
#[test]
fn modes_are_compared() {
    for (p50s_us, expected) in [
        ([100, 120, 130], "mapped, the default, is the fastest"),
        ([100, 95, 130], "written is the fastest, but close to"),
        ([2, 1, 3], "written is the fastest, but close to"),
        ([100, 95, 70], "use --wal-write direct"),
    ] {
        let modes = WriteMode::ALL.into_iter().zip(p50s_us).map(|(mode, us)| {
            let mut latencies = hdrhistogram::Histogram::new(3).unwrap();
            latencies += 1_000 * us;
            (mode, latencies)
        });
        let text = sync::compare(&Vec::from_iter(modes)).to_string();
        assert!(
            text.contains(expected) && text.contains(&format!("mapped 0.{:03} ms", p50s_us[0])),
            "{text}"
        );
    }
}
