//! Measurement of sync latency.
//!
//! Like the log, syncs each write, in sequence, in a file that was filled beforehand. Concurrent writers share a
//! commit there, so 64 writers are one write of 64 records.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::Duration;

use hdrhistogram::Histogram;
use kontiki_node::io::clock::Clock;

use super::finding::Finding;

pub(super) const WRITER_COUNTS: [usize; 2] = [1, 64];
/// Approximate size of a put of 256 bytes in the log.
const RECORD_SIZE_BYTES: usize = 320;
const PAGE_SIZE_BYTES: usize = 4_096;
const FILE_SIZE_BYTES: usize = 16 << 20;
/// Highest p99 without a warning.
const LATENCY_MS_P99_MAX: f64 = 10.0;
/// Longer syncs count as this long.
const LATENCY_NS_MAX: u64 = 60_000_000_000;

/// Returns the latencies of commits in nanoseconds, at least one.
pub(super) fn measure(
    directory: &Path,
    writer_count: usize,
    duration: Duration,
) -> io::Result<Histogram<u64>> {
    let file = filled_file(directory)?;
    let mut commit = vec![0; (writer_count * RECORD_SIZE_BYTES).next_multiple_of(PAGE_SIZE_BYTES)];
    let mut latencies = Histogram::new_with_max(LATENCY_NS_MAX, 3).expect("the bounds are valid");
    let clock = Clock::new();
    let end = clock.now() + duration;
    for offset in (0..FILE_SIZE_BYTES - commit.len())
        .step_by(commit.len())
        .cycle()
    {
        // Some disks compress or deduplicate.
        fastrand::fill(&mut commit);
        let start = clock.now();
        file.write_all_at(&commit, offset as u64)?;
        latencies.saturating_record(clock.now().since(start).as_nanos() as u64);
        if start >= end {
            break;
        }
    }
    Ok(latencies)
}

pub(super) fn judge(writer_count: usize, latencies: &Histogram<u64>) -> Finding {
    let [p50, p99, p999] =
        [0.5, 0.99, 0.999].map(|share| latencies.value_at_quantile(share) as f64 / 1e6);
    let text = format!(
        "{writer_count} writing: p50 {p50:.2} ms, p99 {p99:.2} ms, p99.9 {p999:.2} ms of {} syncs\n\
         allows up to {:.0} puts/s, before network and CPU",
        latencies.len(),
        writer_count as f64 * 1e9 / latencies.mean(),
    );
    Finding::good("sync latency", text).warn_if(
        p99 > LATENCY_MS_P99_MAX,
        "give the member a faster disk, or a disk of its own",
    )
}

/// Returns a file for synchronous writes. It has no name, so an interrupted measurement leaves nothing.
fn filled_file(directory: &Path) -> io::Result<File> {
    let path = directory.join(format!(".kontiki-preflight-{:x}", fastrand::u64(..)));
    let mut file = File::create_new(&path)?;
    let synchronous = File::options()
        .write(true)
        .custom_flags(libc::O_DSYNC | libc::O_NOFOLLOW)
        .open(&path);
    fs::remove_file(&path)?;
    // Larger writes would make large folios, which a sync may write as a whole.
    for _ in 0..FILE_SIZE_BYTES / PAGE_SIZE_BYTES {
        file.write_all(&[0; PAGE_SIZE_BYTES])?;
    }
    file.sync_all()?;
    synchronous
}
