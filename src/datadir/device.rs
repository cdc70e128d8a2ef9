//! The device below a log directory: one log line at the start, to explain slow writes later.
//!
//! Reads /sys and /proc, and times a few synced writes. Blocks for some milliseconds, on a background thread. No
//! failure here prevents a start.

use std::fmt;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::Duration;

use kontiki_engine::base::limits::PAGE_SIZE_BYTES;
use kontiki_host::clock::Clock;
use kontiki_host::mounts;

/// Types of tmpfs and ramfs, from statfs(2).
const IN_MEMORY: [u32; 2] = [0x0102_1994, 0x8584_58f6];

/// Synced writes that are timed.
const PROBE_WRITES: u64 = 15;

/// The device and file system of a directory. Fields are `None` where the kernel does not say.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DeviceReport {
    /// The file system's type.
    pub file_system: Option<String>,
    /// The block device's name.
    pub device: Option<String>,
    /// Whether the device has a volatile write cache, which each sync must flush.
    pub write_cache: Option<bool>,
    /// Whether it can write past its cache, which saves the flush.
    pub fua: Option<bool>,
    /// Whether pages must not change while they are written.
    pub stable_pages: Option<bool>,
    /// Median time of a synced write of one page.
    pub synced_write: Option<Duration>,
}

impl DeviceReport {
    /// Looks at the device below `directory` and times a few writes to it.
    #[must_use]
    pub fn of(directory: &Path) -> DeviceReport {
        let synced_write = probe(directory).ok();
        let Ok(number) = directory.metadata().map(|metadata| metadata.dev()) else {
            return DeviceReport::default();
        };
        let number = format!(
            "{}:{}",
            rustix::fs::major(number),
            rustix::fs::minor(number)
        );
        let mut report = DeviceReport {
            file_system: file_system(&number),
            synced_write,
            ..DeviceReport::default()
        };
        // Without a block device of its own (overlay, btrfs, memory) there is no more to tell.
        let Ok(device) = std::fs::canonicalize(Path::new("/sys/dev/block").join(&number)) else {
            return report;
        };
        report.device = device
            .file_name()
            .map(|name| name.to_string_lossy().into_owned());
        let queue = if device.join("queue").exists() {
            device.join("queue")
        } else {
            // A partition: the queue is its disk's.
            device.join("../queue")
        };
        report.write_cache = attribute(&queue, "write_cache").map(|text| text == "write back");
        report.fua = attribute(&queue, "fua").map(|text| text == "1");
        report.stable_pages = attribute(&queue, "stable_writes").map(|text| text == "1");
        report
    }

    /// Writes the line to the log.
    pub fn log(&self) {
        tracing::info!("log device: {self}");
    }
}

impl fmt::Display for DeviceReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = |known: Option<bool>| match known {
            Some(true) => "yes",
            Some(false) => "no",
            None => "unknown",
        };
        write!(
            f,
            "file system {}, device {}, volatile write cache {}, FUA {}, stable pages {}, synced write ",
            self.file_system.as_deref().unwrap_or("unknown"),
            self.device.as_deref().unwrap_or("unknown"),
            word(self.write_cache),
            word(self.fua),
            word(self.stable_pages),
        )?;
        match self.synced_write {
            Some(time) => write!(f, "{:.1} ms", time.as_secs_f64() * 1_000.0),
            None => write!(f, "unknown"),
        }
    }
}

/// Returns whether files in `directory` take memory. The directory need not exist yet.
#[must_use]
pub fn is_in_memory(directory: &Path) -> bool {
    let directory = std::path::absolute(directory).unwrap_or_default();
    let found = directory
        .ancestors()
        .find_map(|path| rustix::fs::statfs(path).ok());
    found.is_some_and(|found| IN_MEMORY.contains(&(found.f_type as u32)))
}

fn attribute(queue: &Path, name: &str) -> Option<String> {
    let text = std::fs::read_to_string(queue.join(name)).ok()?;
    Some(text.trim().to_owned())
}

/// The type of the file system with this device number, from this process's mounts.
fn file_system(number: &str) -> Option<String> {
    let table = mounts::read().ok()?;
    let mount = mounts::parse(&table).find(|mount| mount.device == number)?;
    Some(mount.kind.to_owned())
}

/// Median time of a synced write of one page to a file in `directory`.
fn probe(directory: &Path) -> io::Result<Duration> {
    let path = directory.join("probe.tmp");
    let time = probe_in(&path);
    std::fs::remove_file(path)?;
    time
}

fn probe_in(path: &Path) -> io::Result<Duration> {
    let file = super::private::create(path)?;
    let page = [0x5a; PAGE_SIZE_BYTES as usize];
    let offsets = (0..PROBE_WRITES).map(|write| write * PAGE_SIZE_BYTES);
    // Like the log, into blocks that the file has already.
    for offset in offsets.clone() {
        file.write_all_at(&page, offset)?;
    }
    file.sync_all()?;
    let clock = Clock::new();
    let mut times = Vec::new();
    for offset in offsets {
        let start = clock.now();
        file.write_all_at(&page, offset)?;
        file.sync_data()?;
        times.push(clock.now().since(start));
    }
    times.sort_unstable();
    Ok(times[times.len() / 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a real directory gives a line and keeps no probe file; a missing one gives "unknown", not an error.
    #[test]
    fn report() {
        let root = tempfile::tempdir().expect("a directory");
        let report = DeviceReport::of(root.path());
        assert!(report.file_system.is_some(), "{report}");
        assert_eq!(root.path().read_dir().expect("listed").count(), 0);
        let nowhere = DeviceReport::of(Path::new("/nowhere")).to_string();
        assert!(nowhere.ends_with("synced write unknown"), "{nowhere}");
    }
}
