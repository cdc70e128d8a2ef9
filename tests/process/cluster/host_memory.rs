//! Freed memory returns to the kernel on any host: without overcommit, with locked memory, and with huge pages.
//!
//! Only the member sees a changed setting. The tests print their figures.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{File, read_to_string};
use std::os::unix::fs::FileExt;

use kontiki_harness::client::block_on;
use kontiki_harness::messages::*;
use kontiki_harness::sandbox::refuse_argument;
use kontiki_harness::values::random_value;
use kontiki_node::config::meminfo_bytes;

use super::group::{Group, eventually, get, program, put, wait_for, wait_for_text};
use super::readers::memory;

const MIB: usize = 1 << 20;
/// With its key, such a value takes one page, which its deletion frees.
const VALUE_BYTES: usize = 3_900;
const KEY_COUNT: usize = 60_000;
const DATA_MIB: usize = KEY_COUNT * VALUE_BYTES / MIB;

/// Launcher that shows the mode 2 in a private mount namespace.
const WITHOUT_OVERCOMMIT: [&str; 6] = [
    "unshare",
    "--mount",
    "--propagation=private",
    "sh",
    "-ec",
    r#"mode=$(mktemp); echo 2 >"$mode"; mount --bind "$mode" /proc/sys/vm/overcommit_memory; rm "$mode"; exec "$0" "$@""#,
];
/// Launcher that sets a finite limit on locked memory: 4 GiB if it may, so that a starting member fits.
const WITH_LIMIT: [&str; 3] = ["sh", "-c", r#"ulimit -l 4194304; exec "$0" "$@""#];
/// Launcher that leaves only `CAP_IPC_LOCK`, so that the member cannot raise its limit.
const AS_IN_A_POD: [&str; 2] = ["setpriv", "--bounding-set=-all,+ipc_lock"];

fn start(launchers: &[&[&str]], flags: &[&str]) -> Group {
    let mut group = Group::prepare_on_disk("host-memory", 1, flags);
    group.options[0].launcher = launchers.concat().iter().map(OsString::from).collect();
    group.start_missing();
    group
}

/// Puts keys that begin with a random digit, so that the deletion of a range leaves scattered keys.
fn fill(group: &Group) {
    let mut rng = fastrand::Rng::with_seed(1);
    let value = bytes::Bytes::from(random_value(VALUE_BYTES));
    let mut put = |number| RequestOp {
        request: Some(request_op::Request::RequestPut(PutRequest {
            key: format!("{}/{number}", rng.digit(10)).into(),
            value: value.clone(),
            ..PutRequest::default()
        })),
    };
    block_on(async {
        let client = group.client(0).await;
        for first in (0..KEY_COUNT).step_by(100) {
            let txn = TxnRequest {
                success: (first..first + 100).map(&mut put).collect(),
                ..TxnRequest::default()
            };
            client.call::<TxnResponse>(TXN, &txn).await.expect("room");
        }
    });
}

/// Deletes and compacts this many tenths of the keys. Waits until `measure` has fallen by three quarters of their size.
fn check_release(group: &Group, tenths: usize, measure: fn(&Group) -> usize) {
    let full = measure(group) / MIB;
    let deletion = format!("del 0 {}~", tenths - 1);
    group.ctl(0, &deletion).expect("a deletion");
    let revision = block_on(async { put(&group.client(0).await, "other", "v").await });
    let compaction = format!("compaction --physical {}", revision.expect("a put"));
    group.ctl(0, &compaction).expect("a compaction");
    let figures = wait_for(|| {
        let left = measure(group) / MIB;
        let figures = format!("{full} MiB when full, {left} MiB after the compaction");
        match left + DATA_MIB * tenths / 10 * 3 / 4 <= full {
            true => Ok(figures),
            false => Err(figures),
        }
    });
    println!("{figures}");
}

fn resident_bytes(group: &Group) -> usize {
    memory(group, 0, "RssAnon")
}

fn process_file(group: &Group, name: &str) -> String {
    let pid = group.servers[0].as_ref().expect("it runs").pid();
    format!("/proc/{pid}/{name}")
}

/// Returns the sum of a field of `smaps`, over the mappings that have a flag.
fn flagged_bytes(group: &Group, flag: &str, field: &str) -> usize {
    let smaps = read_to_string(process_file(group, "smaps")).expect("it runs");
    let (mut sum, mut bytes) = (0, 0);
    for line in smaps.lines() {
        bytes = meminfo_bytes(line, field).unwrap_or(bytes);
        if line.starts_with("VmFlags:") && line.split(' ').any(|own| own == flag) {
            sum += bytes;
        }
    }
    sum as usize
}

/// Returns the member's anonymous memory, with the unmapped parts of its huge pages. The kernel's `pagemap.rst` has the bits.
fn physical_bytes(group: &Group) -> usize {
    const PRESENT: u64 = 1 << 63;
    const OF_FILE: u64 = 1 << 61;
    const FRAME: u64 = (1 << 55) - 1;
    const COMPOUND_TAIL: u64 = 1 << 16;
    let words = |file: &File, first: u64, count: u64| {
        let mut bytes = vec![0; count as usize * 8];
        let size = file.read_at(&mut bytes, first * 8).expect("readable");
        let (words, _) = bytes[..size].as_chunks::<8>();
        Vec::from_iter(words.iter().copied().map(u64::from_ne_bytes))
    };
    let [pagemap, flags] = [&process_file(group, "pagemap"), "/proc/kpageflags"]
        .map(|path| File::open(path).expect(path));
    let page_bytes = rustix::param::page_size() as u64;
    let mut frames = Vec::new();
    let maps = read_to_string(process_file(group, "maps")).expect("it runs");
    for line in maps.lines().filter(|line| line.contains(" rw-p ")) {
        let mut bounds = line.split(['-', ' ']);
        let mut page = || u64::from_str_radix(bounds.next().expect(line), 16).expect(line);
        let (first, end) = (page() / page_bytes, page() / page_bytes);
        let mut entries = words(&pagemap, first, end - first);
        entries.retain(|entry| entry & (PRESENT | OF_FILE) == PRESENT);
        frames.extend(entries.iter().map(|entry| entry & FRAME));
    }
    // A huge page replaces one page of a page table.
    let per_huge = page_bytes / 8;
    let mut huge = BTreeSet::from_iter(frames.iter().map(|frame| frame / per_huge));
    huge.retain(|block| {
        let tails = words(&flags, block * per_huge + 1, per_huge - 1);
        tails.iter().all(|tail| tail & COMPOUND_TAIL != 0)
    });
    frames.retain(|frame| !huge.contains(&(frame / per_huge)));
    (frames.len() + huge.len() * per_huge as usize) * page_bytes as usize
}

/// Goal: without overcommit, scattered free pages return to the kernel and add no mappings, also in a restart. Above
/// `vm.max_map_count`, the member aborted. The heap still requests huge pages.
#[test]
#[ignore = "needs root; tools/test system runs it"]
fn each_hole_took_a_mapping_without_overcommit() {
    let check_mappings = |group: &Group| {
        let maps = read_to_string(process_file(group, "maps")).expect("it runs");
        let count = maps.lines().count();
        println!("{count} mappings");
        assert!(count < 1_000);
    };
    let mut group = start(&[&WITHOUT_OVERCOMMIT], &[]);
    fill(&group);
    let marked_mib = flagged_bytes(&group, "hg", "Rss:") / MIB;
    check_release(&group, 5, resident_bytes);
    check_mappings(&group);
    let enabled = read_to_string("/sys/kernel/mm/transparent_hugepage/enabled");
    if enabled.is_ok_and(|modes| modes.contains("[madvise]")) {
        assert!(marked_mib >= DATA_MIB, "{marked_mib} MiB");
    }
    group.kill(0);
    group.start_missing();
    let other = block_on(async { get(&group.client(0).await, "other").await });
    assert!(other.expect("a read").is_some());
    check_mappings(&group);
}

/// Goal: without overcommit, the default budget fits the commit limit, and `kontiki preflight` names the setting.
#[test]
#[ignore = "needs root; tools/test system runs it"]
fn commit_limit_is_respected_and_named() {
    let group = start(&[&WITHOUT_OVERCOMMIT], &[]);
    let meminfo = read_to_string("/proc/meminfo").expect("readable");
    let limit = meminfo_bytes(&meminfo, "CommitLimit:").expect("a limit");
    assert!(group.metric(0, "kontiki_memory_budget_bytes") < limit as f64 * 0.75);
    let output = std::process::Command::new(WITHOUT_OVERCOMMIT[0])
        .args(&WITHOUT_OVERCOMMIT[1..])
        .arg(program())
        .args(["preflight", "--seconds=0", "--data-dir"])
        .arg(group.home())
        .output();
    let report = String::from_utf8(output.expect("it runs").stdout).expect("text");
    let warning = "WARN  overcommit     vm.overcommit_memory=2";
    assert!(report.contains(warning), "{report}");
}

/// Goal: the default budget follows a container's limit up and down, and decides on writes. An explicit budget stays.
#[test]
#[ignore = "needs root; tools/test system runs it"]
fn budget_ignored_a_resized_container() {
    const BUDGET: &str = "kontiki_memory_budget_bytes";
    let files = tempfile::tempdir().expect("a directory");
    std::fs::create_dir(files.path().join("memory")).expect("created");
    let resize = |mib: usize| {
        for name in ["memory.max", "memory/memory.limit_in_bytes"] {
            let new = files.path().join("new");
            std::fs::write(&new, (mib * MIB).to_string()).expect("written");
            std::fs::rename(new, files.path().join(name)).expect("renamed");
        }
    };
    let script = format!(
        r#"mount --bind '{}' /sys/fs/cgroup; exec "$0" "$@""#,
        files.path().display()
    );
    let launcher = [&WITHOUT_OVERCOMMIT[..5], &[&script]];
    resize(160);
    let explicit = start(&launcher, &["--memory-budget-bytes=300000000"]);
    let group = start(&launcher, &[]);
    let small = group.metric(0, BUDGET);
    let write = || block_on(async { put(&group.client(0).await, "key", &random_value(MIB)).await });
    let check_full = |error: String| assert!(error.contains("space exceeded"), "{error}");
    let error = (0..100).find_map(|_| write().err()).expect("a full member");
    check_full(error.to_string());

    resize(1_024);
    eventually(|| group.metric(0, BUDGET) > (600 * MIB) as f64);
    group.ctl(0, "alarm disarm").expect("no alarm");
    for _ in 0..20 {
        write().expect("room");
    }

    resize(160);
    eventually(|| group.metric(0, BUDGET) == small);
    check_full(write().expect_err("no room").to_string());
    assert_eq!(explicit.metric(0, BUDGET), 3e8);
}

/// Goal: `CAP_IPC_LOCK` suffices to lock the data. Neither unused nor freed memory is resident.
#[test]
#[ignore = "needs root; tools/test system runs it"]
fn locked_memory_stayed_resident() {
    let group = start(&[&WITH_LIMIT, &AS_IN_A_POD], &["--memory-mlock"]);
    let empty_mib = resident_bytes(&group) / MIB;
    assert!(empty_mib < 50, "{empty_mib} MiB without data");
    fill(&group);
    let locked_mib = flagged_bytes(&group, "lo", "Rss:") / MIB;
    assert!(locked_mib >= DATA_MIB, "{locked_mib} MiB are locked");
    check_release(&group, 10, resident_bytes);
    assert!(!group.log(0).contains("--memory-mlock"));
}

/// Goal: under a finite limit nothing is locked, because later allocations would fail. A capability in a user namespace
/// does not lift the limit.
#[test]
#[ignore = "needs root; tools/test system runs it"]
fn finite_limit_locks_nothing() {
    for launcher in [
        ["setpriv", "--bounding-set=-all"],
        ["unshare", "--map-root-user"],
    ] {
        let group = start(&[&WITH_LIMIT, &launcher], &["--memory-mlock"]);
        let warning = "--memory-mlock has no effect: this process may lock only";
        wait_for_text(&group.options[0].log, warning);
        assert_eq!(memory(&group, 0, "VmLck"), 0);
        let limits = read_to_string(process_file(&group, "limits")).expect("it runs");
        let (_, columns) = limits.split_once("Max locked memory").expect("a limit");
        let mut columns = columns.split_whitespace();
        assert_eq!(columns.next(), columns.next(), "the soft limit is restored");
    }
}

/// Goal: on a kernel that cannot release locked pages, the member locks its memory, and warns.
#[test]
#[ignore = "needs root; tools/test system runs it"]
fn older_kernel_locks_and_warns() {
    let test = || {
        let advice = (2, libc::MADV_DONTNEED_LOCKED as u64);
        refuse_argument(libc::SYS_madvise, advice, libc::EINVAL).expect("a filter");
        let group = start(&[&WITH_LIMIT, &AS_IN_A_POD], &["--memory-mlock"]);
        wait_for_text(&group.options[0].log, "cannot release locked pages");
        assert!(memory(&group, 0, "VmLck") > 0);
    };
    // The filter ends with its thread.
    std::thread::spawn(test).join().expect("it passes");
}

/// Goal: the free parts of huge pages return to the kernel, and do not merely leave the resident memory.
#[test]
#[ignore = "needs root; tools/test system runs it"]
fn survivors_pinned_huge_pages() {
    let group = start(&[], &[]);
    fill(&group);
    let huge_mib = flagged_bytes(&group, "wr", "AnonHugePages:") / MIB;
    let modes = read_to_string("/sys/kernel/mm/transparent_hugepage/enabled");
    if modes.is_ok_and(|modes| !modes.contains("[never]")) {
        assert!(huge_mib > 0, "the kernel has given the member no huge page");
    }
    println!("{huge_mib} MiB in huge pages");
    check_release(&group, 9, physical_bytes);
}
