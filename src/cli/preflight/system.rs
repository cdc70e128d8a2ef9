//! Checks of the kernel, the CPUs, memory and the clock. A check returns `None` if the kernel does not show its setting.

use std::collections::BTreeSet;

use kontiki_node::config::meminfo_bytes;

use super::finding::{Finding, Verdict};
use super::machine::Machine;

const KERNEL_ADVISED: (u32, u32) = (6, 6);
/// Descriptors that the unit grants. Each connection takes one.
const DESCRIPTORS_ADVISED: u64 = 65_536;
/// Longest acceptable wake-up from an idle state. A single put wakes each member several times.
const WAKE_LATENCY_US_MAX: u64 = 20;
/// Interrupts of a network card with a single queue: receive, send and link state.
const SINGLE_QUEUE_INTERRUPTS_MAX: usize = 3;
const CPUS: &str = "/sys/devices/system/cpu";

type Check = fn(&'static str, &Machine) -> Option<Finding>;

const CHECKS: [(&str, Check); 10] = [
    ("kernel", kernel),
    ("limits", limits),
    ("CPU governor", governor),
    ("C-states", idle_states),
    ("NUMA", numa),
    ("IRQ affinity", interrupts),
    ("huge pages", huge_pages),
    ("swap", swap),
    ("overcommit", overcommit),
    ("clock", clock),
];

pub(super) fn check(machine: &Machine) -> Vec<Finding> {
    CHECKS
        .map(|(topic, check)| check(topic, machine).unwrap_or_else(|| Finding::unknown(topic)))
        .into()
}

/// Runs the checks of a starting member in this process.
pub(super) fn io_uring() -> Finding {
    if let Err(error) = kontiki_runtime::io::preflight::check() {
        return Finding::new("io_uring", Verdict::Failure, error.to_string());
    }
    match kontiki_runtime::io::backend::probe() {
        Ok(()) => Finding::good("io_uring", "is available"),
        Err(error) => Finding::new(
            "io_uring",
            Verdict::Warning,
            format!("a member will use epoll: {error}"),
        ),
    }
}

fn kernel(topic: &'static str, machine: &Machine) -> Option<Finding> {
    let release = machine.read("/proc/sys/kernel/osrelease")?;
    let mut numbers = release.split(['.', '-']).map(|part| part.parse().ok());
    let version = (numbers.next()??, numbers.next()??);
    let (major, minor) = KERNEL_ADVISED;
    let install = format!("install Linux {major}.{minor} or newer");
    // Root passes the check of io_uring at level 1, but the member's user does not.
    let is_restricted = machine
        .read("/proc/sys/kernel/io_uring_disabled")
        .is_some_and(|level| level != "0");
    let finding = Finding::good(topic, &release)
        .warn_if(version < KERNEL_ADVISED, &install)
        .warn_if(
            is_restricted,
            "allow io_uring to the member's user: sysctl -w kernel.io_uring_disabled=0",
        );
    Some(finding)
}

fn limits(topic: &'static str, machine: &Machine) -> Option<Finding> {
    let limits = machine.read("/proc/self/limits")?;
    let (_, columns) = limits.split_once("Max open files")?;
    let hard: u64 = columns.split_whitespace().nth(1)?.parse().ok()?;
    let remedy = format!("ulimit -n {DESCRIPTORS_ADVISED}; the unit of the package does that");
    Some(
        Finding::good(topic, format!("{hard} open files"))
            .warn_if(hard < DESCRIPTORS_ADVISED, &remedy),
    )
}

fn governor(topic: &'static str, machine: &Machine) -> Option<Finding> {
    let policies = machine.list(&format!("{CPUS}/cpufreq"), "policy");
    let slow: Vec<String> = policies
        .iter()
        .map(|policy| format!("{policy}/scaling_governor"))
        .filter(|path| machine.read(path).is_some_and(|name| name != "performance"))
        .collect();
    let text = format!(
        "{} of {} policies lower the frequency",
        slow.len(),
        policies.len()
    );
    (!policies.is_empty()).then(|| Finding::good(topic, text).wants("performance", slow))
}

fn idle_states(topic: &'static str, machine: &Machine) -> Option<Finding> {
    let enabled = |state: String| {
        let latency_us: u64 = machine.read(&format!("{state}/latency"))?.parse().ok()?;
        let switch = format!("{state}/disable");
        (machine.read(&switch)? == "0").then_some((latency_us, switch))
    };
    let mut states: Vec<(u64, String)> = machine
        .list(CPUS, "cpu")
        .iter()
        .flat_map(|cpu| machine.list(&format!("{cpu}/cpuidle"), "state"))
        .filter_map(enabled)
        .collect();
    let text = format!("an idle CPU wakes within {} us", states.iter().max()?.0);
    states.retain(|(latency_us, _)| *latency_us > WAKE_LATENCY_US_MAX);
    Some(Finding::good(topic, text).wants("1", states.into_iter().map(|(_, switch)| switch)))
}

fn numa(topic: &'static str, machine: &Machine) -> Option<Finding> {
    let nodes = machine.node_sizes();
    let core_count = nodes.iter().max()?;
    if nodes.len() == 1 {
        return Some(Finding::good(topic, "one node"));
    }
    // Balancing unmaps pages to see their users. Pinned cores gain nothing from these faults.
    let path = "/proc/sys/kernel/numa_balancing";
    let is_balancing = machine.read(path).is_some_and(|mode| mode != "0");
    let text = format!(
        "{} nodes; a member fills one first, and --cores {core_count} keeps all its threads there",
        nodes.len()
    );
    Some(Finding::good(topic, text).wants("0", is_balancing.then_some(path)))
}

fn interrupts(topic: &'static str, machine: &Machine) -> Option<Finding> {
    let cpus_of = |interrupt: &String| {
        let number = interrupt.rsplit('/').next()?;
        machine.read(&format!("/proc/irq/{number}/effective_affinity_list"))
    };
    let mut finding = None;
    for card in machine.list("/sys/class/net", "") {
        let interrupts = machine.list(&format!("{card}/device/msi_irqs"), "");
        let targets: Vec<String> = interrupts.iter().filter_map(cpus_of).collect();
        let Some(cpu) = targets.first() else { continue };
        let is_one_cpu = BTreeSet::from_iter(&targets).len() == 1 && !cpu.contains([',', '-']);
        let is_up = machine.read(&format!("{card}/operstate")).as_deref() == Some("up");
        if is_up && is_one_cpu && targets.len() > SINGLE_QUEUE_INTERRUPTS_MAX {
            let text = format!("CPU {cpu} takes all interrupts of {card}");
            return Some(Finding::good(topic, text).warn_if(
                true,
                "irqbalance --oneshot, or leave this CPU out of --cores",
            ));
        }
        finding = Some(Finding::good(
            topic,
            "no network card has several queues on a single CPU",
        ));
    }
    finding
}

/// A page fault may stall a core until the kernel has compacted memory. Where huge pages are given on request only, the
/// allocator marks the heap with `madvise`, so the modes for marked memory stall too.
fn huge_pages(topic: &'static str, machine: &Machine) -> Option<Finding> {
    let path = "/sys/kernel/mm/transparent_hugepage/defrag";
    let mode = machine.setting(path)?;
    let enabled = machine.setting("/sys/kernel/mm/transparent_hugepage/enabled")?;
    let stalls = match enabled.as_str() {
        "never" => false,
        "always" => mode == "always",
        _ => ["always", "madvise", "defer+madvise"].contains(&mode.as_str()),
    };
    let effect = if stalls { "may" } else { "does not" };
    let text =
        format!("enabled={enabled}, defrag={mode}: a page fault {effect} wait for compaction");
    Some(Finding::good(topic, text).wants("defer", stalls.then_some(path)))
}

fn swap(topic: &'static str, machine: &Machine) -> Option<Finding> {
    let has_swap = machine.read("/proc/swaps")?.lines().count() > 1;
    let finding = Finding::good(topic, if has_swap { "on" } else { "off" });
    Some(finding.warn_if(
        has_swap,
        "swapoff --all, or start the member with --memory-mlock",
    ))
}

/// Other programs, such as PostgreSQL, may rely on mode 2, so `--fix` leaves it.
fn overcommit(topic: &'static str, machine: &Machine) -> Option<Finding> {
    let mode = machine.read("/proc/sys/vm/overcommit_memory")?;
    if mode != "2" {
        return Some(Finding::good(topic, format!("vm.overcommit_memory={mode}")));
    }
    let meminfo = machine.read("/proc/meminfo")?;
    let mib = |label| meminfo_bytes(&meminfo, label).map(|bytes| bytes >> 20);
    let (limit, used) = (mib("CommitLimit:")?, mib("Committed_AS:")?);
    let text = format!(
        "vm.overcommit_memory=2: a member aborts when all programs have reserved {limit} MiB; {} MiB are left",
        limit.saturating_sub(used)
    );
    let remedy = "sysctl -w vm.overcommit_memory=0, or keep --memory-budget-bytes below half of what is left";
    Some(Finding::good(topic, text).warn_if(true, remedy))
}

/// The kernel leaves the TSC when it is unstable, so `--fix` does not switch back.
fn clock(topic: &'static str, machine: &Machine) -> Option<Finding> {
    let source =
        machine.read("/sys/devices/system/clocksource/clocksource0/current_clocksource")?;
    let is_slow = ["hpet", "acpi_pm", "jiffies", "refined-jiffies"].contains(&source.as_str());
    let remedy =
        "this source is slow or coarse; `dmesg | grep -i tsc` shows why the kernel chose it";
    Some(Finding::good(topic, source).warn_if(is_slow, remedy))
}
