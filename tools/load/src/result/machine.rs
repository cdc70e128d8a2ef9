//! Machine of the generator.
//!
//! Read from /proc at the start of a run. What cannot be read stays empty, because a missing name must not fail a
//! measurement.

use std::fs;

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
        let text = |path: &str| fs::read_to_string(path).unwrap_or_default();
        let release = text("/proc/sys/kernel/osrelease");
        let cpus = std::thread::available_parallelism().map_or(0, usize::from);
        Machine {
            cpu: field(&text("/proc/cpuinfo"), "model name"),
            cpus: u32::try_from(cpus).unwrap_or(u32::MAX),
            memory_bytes: kibibytes(&field(&text("/proc/meminfo"), "MemTotal")),
            kernel: format!("Linux {}", release.trim()),
        }
    }
}

/// Returns the first value of `name` in lines of `name : value`.
pub(crate) fn field(text: &str, name: &str) -> String {
    text.lines()
        .filter_map(|line| line.split_once(':'))
        .find(|(key, _)| key.trim() == name)
        .map_or_else(String::new, |(_, value)| value.trim().to_owned())
}

/// Returns the bytes of `1234 kB`.
pub(crate) fn kibibytes(text: &str) -> u64 {
    let number = text.split_whitespace().next().unwrap_or_default();
    number.parse::<u64>().unwrap_or(0).saturating_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    // Goal: the files of the kernel are read as they are, and garbage gives nothing.
    #[test]
    fn fields_of_proc() {
        let check =
            |text: &str, name: &str, expected: &str| assert_eq!(field(text, name), expected);
        check("a: 1\nmodel name\t: Fast CPU\n", "model name", "Fast CPU");
        check("no colon\n", "model name", "");
        assert_eq!(kibibytes("24632992 kB"), 24_632_992 * 1024);
        assert_eq!(kibibytes("many"), 0);
    }
}
