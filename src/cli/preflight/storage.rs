//! Checks of the file system of the data directory, and of the disks below it.

use std::path::Path;

use kontiki_host::mounts::{self, Mount};

use super::finding::Finding;
use super::machine::Machine;

/// Room for two segments of the log, a spare, and a small state.
const FREE_BYTES_MIN: u64 = 256 << 20;
/// Room for a log of 2 GiB and three checkpoints, at the default quota.
const FREE_BYTES_ADVISED: u64 = 8 << 30;
/// Layers of volumes, encryption and RAID that are followed down to the disks.
const DEVICE_DEPTH_MAX: usize = 8;
/// Mount options with which a sync does not reach the medium.
const UNSAFE_OPTIONS: [&str; 4] = ["nobarrier", "barrier=0", "volatile", "fsync=volatile"];

pub(super) fn check(machine: &Machine, directory: &Path) -> Vec<Finding> {
    let table = machine.read(mounts::FILE).unwrap_or_default();
    // Of several mounts at one point, the last is visible.
    let mount = mounts::parse(&table)
        .filter(|mount| directory.starts_with(&mount.point))
        .max_by_key(|mount| mount.point.components().count());
    let Some(mount) = mount else {
        return vec![Finding::unknown("file system")];
    };
    let mut findings = vec![file_system(&mount), mount_options(&mount)];
    let disks = disks(machine, &format!("/sys/dev/block/{}", mount.device), 0);
    if disks.is_empty() {
        findings.push(Finding::unknown("disk"));
    }
    for name in disks {
        findings.extend(disk(machine, &name));
        findings.extend(write_cache(machine, &name));
    }
    findings
}

pub(super) fn space(free_bytes: u64) -> Finding {
    let remedy = format!(
        "provide {} GiB for the default quota",
        FREE_BYTES_ADVISED >> 30
    );
    Finding::good("free space", format!("{} MiB", free_bytes >> 20))
        .warn_if(free_bytes < FREE_BYTES_ADVISED, &remedy)
        .fail_if(free_bytes < FREE_BYTES_MIN, &remedy)
}

fn file_system(mount: &Mount<'_>) -> Finding {
    let remedy = "mount a local disk with XFS or ext4 at the data directory";
    Finding::good(
        "file system",
        format!("{} at {}", mount.kind, mount.point.display()),
    )
    .warn_if(!["xfs", "ext4"].contains(&mount.kind), remedy)
    .fail_if(["tmpfs", "ramfs"].contains(&mount.kind), remedy)
}

fn mount_options(mount: &Mount<'_>) -> Finding {
    let has = |option: &str| mount.options.contains(&option);
    let mut finding = Finding::good("mount options", mount.options.join(","))
        .warn_if(
            has("discard"),
            "mount without discard, which delays syncs; systemctl enable --now fstrim.timer",
        )
        .warn_if(
            has("data=journal"),
            "mount without data=journal, which writes the log twice",
        )
        .fail_if(has("ro"), &format!("mount -o remount,rw {:?}", mount.point));
    for option in UNSAFE_OPTIONS {
        let remedy =
            format!("mount without {option}, or a power failure can lose acknowledged writes");
        finding = finding.fail_if(has(option), &remedy);
    }
    finding
}

/// Returns the names of the whole disks below a block device.
fn disks(machine: &Machine, device: &str, depth: usize) -> Vec<String> {
    let whole = match machine.read(&format!("{device}/partition")) {
        Some(_) => &format!("{device}/.."),
        None => device,
    };
    let lower = machine.list(&format!("{whole}/slaves"), "");
    if lower.is_empty() || depth == DEVICE_DEPTH_MAX {
        return Vec::from_iter(machine.real_name(whole));
    }
    lower
        .iter()
        .flat_map(|device| disks(machine, device, depth + 1))
        .collect()
}

fn disk(machine: &Machine, name: &str) -> Option<Finding> {
    let path = format!("/sys/block/{name}/queue/scheduler");
    let scheduler = machine.setting(&path)?;
    let rotates = machine.read(&format!("/sys/block/{name}/queue/rotational"))? == "1";
    let finding = Finding::good("disk", format!("{name}, scheduler {scheduler}"))
        .wants(
            "none",
            (name.starts_with("nvme") && scheduler != "none").then_some(path),
        )
        .warn_if(
            rotates,
            "the disk reports that it rotates; unless it is virtual, use an SSD",
        );
    Some(finding)
}

/// Never fixed: `write through` in this file stops the kernel's flushes, and leaves the cache of the disk on.
fn write_cache(machine: &Machine, name: &str) -> Option<Finding> {
    let is_volatile =
        machine.read(&format!("/sys/block/{name}/queue/write_cache"))? == "write back";
    let text = match is_volatile {
        true => format!("{name} has a volatile cache: safe, but each sync waits for a flush"),
        false => {
            format!("{name} gets no flushes; its data sheet must promise power-loss protection")
        }
    };
    Some(Finding::good("disk cache", text).warn_if(
        is_volatile,
        "if syncs are slow, use an SSD with power-loss protection",
    ))
}
