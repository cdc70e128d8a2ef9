//! Measurement of sync latency.
//!
//! Commits go through the log's own code, in sequence, into a file that was filled beforehand. Concurrent writers share a
//! commit there, so 64 writers are one commit of 64 records.

use std::io;
use std::path::Path;
use std::time::Duration;

use hdrhistogram::Histogram;
use kontiki_datadir::log::WriteMode;
use kontiki_datadir::segments::trial_segment;
use kontiki_host::clock::Clock;

use super::finding::Finding;
use crate::terminal::Interrupt;

/// Approximate size of a put of 256 bytes in the log.
const RECORD_SIZE_BYTES: usize = 320;
const PAGE_SIZE_BYTES: usize = 4_096;
const FILE_SIZE_BYTES: usize = 16 << 20;
/// Highest p99 without a warning.
const LATENCY_MS_P99_MAX: f64 = 10.0;
/// Longer syncs count as this long.
const LATENCY_NS_MAX: u64 = 60_000_000_000;

/// Commits of one mode in a row. The modes take turns, so that a change of the disk's speed affects all.
const TURN_COMMITS: usize = 16;
/// Gain in p50 from which another mode than the default is worth a flag: this part of it, and this time.
const WORTHWHILE_DIVISOR: u64 = 10;
const WORTHWHILE_NS_MIN: u64 = 5_000;

/// Mode, and the latencies of its commits in nanoseconds.
pub(super) type Measured = (WriteMode, Histogram<u64>);

/// Measures the disk twice for `duration`, and shows each finding as soon as it is known.
pub(super) fn check(
    directory: &Path,
    duration: Duration,
    interrupt: &Interrupt,
    mut show: impl FnMut(Finding),
) -> io::Result<()> {
    let default = WriteMode::best_for(directory);
    let mut modes = WriteMode::ALL;
    modes.sort_by_key(|mode| *mode != default);
    let lone = measure(directory, &modes, 1, duration, interrupt)?;
    show(judge(1, &lone[0].1));
    show(judge(
        64,
        &measure(directory, &[default], 64, duration, interrupt)?[0].1,
    ));
    show(compare(&lone));
    Ok(())
}

/// Returns at least one latency for each mode that the file system supports, in the order of `modes`.
pub(super) fn measure(
    directory: &Path,
    modes: &[WriteMode],
    writer_count: usize,
    duration: Duration,
    interrupt: &Interrupt,
) -> io::Result<Vec<Measured>> {
    let mut commit = vec![0; (writer_count * RECORD_SIZE_BYTES).next_multiple_of(PAGE_SIZE_BYTES)];
    let mut trials = Vec::new();
    for &mode in modes {
        let latencies = Histogram::new_with_max(LATENCY_NS_MAX, 3).expect("the bounds are valid");
        trials.push((
            trial_segment(directory, FILE_SIZE_BYTES as u64, mode)?,
            mode,
            latencies,
        ));
    }
    let clock = Clock::new();
    let end = clock.now() + duration;
    loop {
        for (file, _, latencies) in &mut trials {
            for _ in 0..TURN_COMMITS {
                if interrupt.is_raised() {
                    return Err(io::ErrorKind::Interrupted.into());
                }
                let place = latencies.len() % (FILE_SIZE_BYTES / commit.len()) as u64;
                // Some disks compress or deduplicate.
                fastrand::fill(&mut commit);
                let start = clock.now();
                file.log.try_commit(place * commit.len() as u64, &commit)?;
                latencies.saturating_record(clock.now().since(start).as_nanos() as u64);
                if start >= end {
                    break;
                }
            }
        }
        if clock.now() >= end {
            let supported = trials
                .into_iter()
                .filter(|(file, mode, _)| file.log.mode_in_use() == *mode);
            let found = Vec::from_iter(supported.map(|(_, mode, latencies)| (mode, latencies)));
            // A member would write such a log too.
            return match found.is_empty() {
                true => measure(
                    directory,
                    &[WriteMode::Written],
                    writer_count,
                    duration,
                    interrupt,
                ),
                false => Ok(found),
            };
        }
    }
}

/// Names the fastest mode for a lone writer. The first one is the default.
pub(super) fn compare(modes: &[Measured]) -> Finding {
    let p50s = Vec::from_iter(
        modes
            .iter()
            .map(|(mode, all)| (mode.name(), all.value_at_quantile(0.5))),
    );
    let list = p50s
        .iter()
        .map(|(mode, p50)| format!("{mode} {:.3} ms", *p50 as f64 / 1e6));
    let list = Vec::from_iter(list).join(", ");
    let (default, default_p50) = p50s[0];
    let (fastest, p50) = p50s
        .into_iter()
        .min_by_key(|(_, p50)| *p50)
        .expect("the default is measured");
    let advice = if fastest == default {
        format!("{default}, the default, is the fastest")
    } else if default_p50 - p50 < WORTHWHILE_NS_MIN.max(default_p50 / WORTHWHILE_DIVISOR) {
        format!("{fastest} is the fastest, but close to {default}, the default")
    } else {
        format!("{fastest} is the fastest: use --wal-write {fastest}")
    };
    Finding::good("write mode", format!("p50 of 1 writing: {list}\n{advice}"))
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
