//! Machine of the generator.
//!
//! Read from /proc at the start of a run. What cannot be read stays empty, because a missing name must not fail a
//! measurement.

use procfs::{CpuInfo, Current as _, Meminfo};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    pub cpu: String,
    /// Number of CPUs that the generator may use.
    pub cpus: u32,
    /// Memory of the machine.
    pub memory_bytes: u64,
    /// Name and release of the kernel.
    pub kernel: String,
}

impl Machine {
    pub fn read() -> Machine {
        let model = CpuInfo::current()
            .ok()
            .and_then(|it| Some(it.model_name(0)?.to_owned()));
        let cpus = std::thread::available_parallelism().map_or(0, usize::from);
        Machine {
            cpu: model.unwrap_or_default(),
            cpus: u32::try_from(cpus).unwrap_or(u32::MAX),
            memory_bytes: Meminfo::current().map_or(0, |it| it.mem_total),
            kernel: format!(
                "Linux {}",
                rustix::system::uname().release().to_string_lossy()
            ),
        }
    }
}
