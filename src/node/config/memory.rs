//! Default of `--memory-budget-bytes`, and a warning when the memory limit leaves a member too little.
//!
//! Pure: the texts of the kernel's files are arguments.
//!
//! ```text
//! limit of the container or machine
//! | staging | recent entries | buffers of connections |  budget  | slack |
//! '----------- fixed: needed with any data ----------'    3/4      1/4
//! ```
//!
//! Files on a memory file system come out of the same limit: see [`FilesInMemory`].

use std::fmt;

use kontiki_engine::base::limits::{
    CHECKPOINT_RESERVE_HEADROOM_BYTES, KIB, LOG_BYTES_MAX, MIB, RECENT_ENTRIES_BYTES_MAX,
    SEGMENT_SIZE_BYTES, SHARD_STAGED_BYTES_MAX,
};

use super::Cores;

/// The buffers of `--cores=all` take at most one part in this many of the memory limit.
const CORES_SHARE_DIVISOR: u64 = 8;
/// Cores that any memory limit allows.
const CORES_ALLOWED_MIN: u64 = 2;
/// Memory that is set aside for each core: idle buffers, mailboxes, rings and caches of the allocator.
const CORE_FIXED_BYTES: u64 = 20 * MIB;
/// Smallest memory budget that a member can work with.
const MEMORY_BUDGET_BYTES_MIN: u64 = 64 * MIB;
/// One part in this many of the available memory stays outside the default memory budget.
const MEMORY_BUDGET_SHARE_DIVISOR: u64 = 4;

/// Returns the size in the line of `/proc/meminfo` that begins with `label`.
#[must_use]
pub fn meminfo_bytes(meminfo: &str, label: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix(label))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kib.checked_mul(KIB)
}

/// Memory that a member needs whatever data it holds: staged and recent entries, and the buffers of connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FixedMemory {
    bytes: u64,
    files: FilesInMemory,
}

/// Files of a member that are on a memory file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FilesInMemory {
    pub log: bool,
    pub checkpoints: bool,
}

impl FilesInMemory {
    /// Returns the size of a shard's files with any data: two segments, and the headroom for a checkpoint.
    fn fixed_bytes(self) -> u64 {
        2 * (u64::from(self.log) * SEGMENT_SIZE_BYTES
            + u64::from(self.checkpoints) * CHECKPOINT_RESERVE_HEADROOM_BYTES)
    }

    /// Returns their further size in thirds of the budget: two checkpoints, and the log between them.
    fn budget_thirds(self) -> u64 {
        2 * u64::from(self.log) + 6 * u64::from(self.checkpoints)
    }

    /// Returns the log that a leader keeps for a follower. Only the default of `--checkpoint-log-bytes` is lowered.
    #[must_use]
    pub fn log_bytes_max(self, asked_bytes: u64, budget_bytes: u64) -> u64 {
        if self.log && asked_bytes == LOG_BYTES_MAX {
            asked_bytes.min((budget_bytes / 3 * 2).max(4 * SEGMENT_SIZE_BYTES))
        } else {
            asked_bytes
        }
    }
}

impl FixedMemory {
    /// Fixed part for a number of cores.
    #[must_use]
    pub fn new(core_count: u64) -> FixedMemory {
        let buffers_bytes = SHARD_STAGED_BYTES_MAX
            + RECENT_ENTRIES_BYTES_MAX as u64
            + core_count * CORE_FIXED_BYTES;
        FixedMemory {
            bytes: buffers_bytes,
            files: FilesInMemory::default(),
        }
    }

    /// Adds the buffers of prefix shards.
    #[must_use]
    pub fn with_prefixes(self, count: usize) -> FixedMemory {
        let bytes = self.bytes + count as u64 * FixedMemory::new(0).bytes;
        FixedMemory { bytes, ..self }
    }

    /// Adds the files of all shards.
    #[must_use]
    pub fn with_files(self, files: FilesInMemory, shard_count: usize) -> FixedMemory {
        let bytes = self.bytes + shard_count as u64 * files.fixed_bytes();
        FixedMemory { bytes, files }
    }

    /// Memory of a member that has used up `budget`, without slack.
    fn full_bytes(self, budget: u64) -> u64 {
        let files = (budget / 3).saturating_mul(self.files.budget_thirds());
        self.bytes.saturating_add(budget).saturating_add(files)
    }

    /// Smallest limit that leaves the least budget a member can work with.
    fn limit_min(self) -> u64 {
        self.limit_for(MEMORY_BUDGET_BYTES_MIN)
    }

    /// Limit of which `budget` is the share.
    fn limit_for(self, budget: u64) -> u64 {
        let slack = budget / (MEMORY_BUDGET_SHARE_DIVISOR - 1);
        self.full_bytes(budget).saturating_add(slack)
    }
}

/// Reduces `all`, which stands for `available` cores, to those that suit the memory limit. Returns the number in use.
pub(crate) fn fit_cores(cores: &mut Cores, available: usize, limit_bytes: u64) -> usize {
    let share_bytes = limit_bytes / CORES_SHARE_DIVISOR;
    let allowed = (share_bytes / CORE_FIXED_BYTES).max(CORES_ALLOWED_MIN) as usize;
    match cores {
        Cores::Count(count) => *count,
        Cores::List(cpus) => cpus.len(),
        Cores::All if available <= allowed => available,
        Cores::All => {
            *cores = Cores::Count(allowed);
            allowed
        }
    }
}

/// The memory budget of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryPlan {
    /// Bytes above which puts are refused.
    pub budget_bytes: u64,
    /// Set when the limit is too low.
    pub shortage: Option<MemoryShortage>,
    /// Fixed part, for the plan under another limit.
    pub fixed: FixedMemory,
}

impl MemoryPlan {
    /// Budget under `limit_bytes`: `asked_bytes` from the operator, or a safe share of what the fixed part leaves. A quarter
    /// stays free for the allocator's slack and the kernel's page cache.
    #[must_use]
    pub fn new(limit_bytes: u64, fixed: FixedMemory, asked_bytes: Option<u64>) -> MemoryPlan {
        let rest = limit_bytes.saturating_sub(fixed.bytes);
        // The budget and its slack are four thirds of the budget.
        let thirds = fixed.files.budget_thirds();
        let rest = rest - rest / (4 + thirds) * thirds;
        let share = rest - rest / MEMORY_BUDGET_SHARE_DIVISOR;
        let budget_bytes = asked_bytes.unwrap_or(share.max(MEMORY_BUDGET_BYTES_MIN));
        // The operator may use the slack, but not more.
        let needed_bytes = match asked_bytes {
            Some(asked) => fixed.full_bytes(asked),
            None => fixed.limit_min(),
        };
        let shortage = MemoryShortage {
            limit_bytes,
            needed_bytes: needed_bytes.max(fixed.limit_min()),
            is_asked: asked_bytes.is_some_and(|asked| asked > share),
        };
        MemoryPlan {
            budget_bytes,
            shortage: (limit_bytes < shortage.needed_bytes).then_some(shortage),
            fixed,
        }
    }
}

/// A limit below what a member needs: the kernel may kill it while it works.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryShortage {
    limit_bytes: u64,
    needed_bytes: u64,
    /// Whether `--memory-budget-bytes` asks for too much.
    is_asked: bool,
}

impl fmt::Display for MemoryShortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mib = |bytes: u64| bytes.div_ceil(MIB);
        write!(
            f,
            "this member may use {} MiB of memory and needs {} MiB: the kernel may kill it. Raise the memory limit of its \
             container or service, or the CommitLimit under vm.overcommit_memory=2",
            self.limit_bytes / MIB,
            mib(self.needed_bytes)
        )?;
        if self.is_asked {
            f.write_str(", or lower --memory-budget-bytes")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: in a container of 512 MiB, what a member needs beside its data and the data together stay below the limit. The
    /// budget once was three quarters of the limit, and the kernel killed the member before it refused a put.
    #[test]
    fn killed_before_it_refuses() {
        let limit = 512 * MIB;
        let fixed = FixedMemory::new(2);
        let plan = MemoryPlan::new(limit, fixed, None);
        assert_eq!(plan.shortage, None);
        let free = limit - fixed.bytes - plan.budget_bytes;
        assert!(free >= plan.budget_bytes / 4, "{plan:?}");
        assert!(plan.budget_bytes >= 2 * MEMORY_BUDGET_BYTES_MIN, "{plan:?}");
    }

    /// Goal: a limit below what works is reported with a number that works, and so is a budget that does not fit.
    #[test]
    fn shortages() {
        let fixed = FixedMemory::new(2);
        let plan = MemoryPlan::new(128 * MIB, fixed, None);
        assert_eq!(plan.budget_bytes, MEMORY_BUDGET_BYTES_MIN);
        let shortage = plan.shortage.expect("too little");
        let text = shortage.to_string();
        assert!(text.contains("may use 128 MiB"), "{text}");
        assert!(!text.contains("--memory-budget-bytes"), "{text}");
        let enough = MemoryPlan::new(shortage.needed_bytes, fixed, None);
        assert_eq!(enough.shortage, None);

        let plan = MemoryPlan::new(1_024 * MIB, fixed, Some(1_000 * MIB));
        assert_eq!(plan.budget_bytes, 1_000 * MIB);
        let text = plan.shortage.expect("too much").to_string();
        assert!(text.contains("lower --memory-budget-bytes"), "{text}");
    }

    /// Goal: on tmpfs, a full member fits into its limit with its files, and a budget that does not is reported.
    #[test]
    fn files_in_memory() {
        let limit = 2_048 * MIB;
        for (log, checkpoints, budget_mib, log_mib) in [
            (false, false, 1_470, 2_048),
            (true, false, 916, 610),
            (false, true, 583, 2_048),
            (true, true, 454, 302),
        ] {
            let files = FilesInMemory { log, checkpoints };
            let fixed = FixedMemory::new(2).with_files(files, 1);
            let plan = MemoryPlan::new(limit, fixed, None);
            assert_eq!((plan.budget_bytes / MIB, plan.shortage), (budget_mib, None));
            assert_eq!(
                files.log_bytes_max(2_048 * MIB, plan.budget_bytes) / MIB,
                log_mib
            );
            let asked = MemoryPlan::new(limit, fixed, Some(1_400 * MIB));
            assert_eq!(asked.shortage.is_some(), log || checkpoints);
        }
    }

    /// Goal: a pod of 1 GiB has room for 500 MB and a third more for their overhead, however many CPUs it sees.
    #[test]
    fn large_host_left_no_budget() {
        let limit = 1_024 * MIB;
        for (mut cores, available, expected) in [
            (Cores::All, 2, (2, Cores::All)),
            (Cores::All, 128, (6, Cores::Count(6))),
            (Cores::Count(1), 128, (1, Cores::Count(1))),
            (Cores::List(vec![7, 9]), 128, (2, Cores::List(vec![7, 9]))),
        ] {
            let count = fit_cores(&mut cores, available, limit);
            assert_eq!((count, cores), expected);
            let plan = MemoryPlan::new(limit, FixedMemory::new(count as u64), None);
            assert!(plan.budget_bytes >= 667_000_000, "{plan:?}");
        }
        assert_eq!(fit_cores(&mut Cores::Count(16), 128, limit), 16);
        assert_eq!(fit_cores(&mut Cores::All, 128, 256 * MIB), 2);
        assert_eq!(fit_cores(&mut Cores::All, 128, u64::MAX), 128);
    }
}
