//! Figures that depend on packed sizes, as a cluster with authentication publishes them.
//!
//! The size of a packed value tells how much of it repeats. A user who may edit one field of a document could guess a
//! secret beside it, one character at a time. So these figures stand still until they have moved by about 1 MiB.
//!
//! Each step has a new random size, so a user cannot find its edge and test guesses there. Each published value has a
//! new random offset, so the difference between two of them is not exact either.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::{Mutex, PoisonError};

use kontiki_engine::base::ShardId;
use kontiki_engine::base::limits::KIB;
use kontiki_engine::shard::figures::Figures;
use kontiki_runtime::io::random::random_u64;

const STEP_BYTES_MIN: u64 = 768 * KIB;
/// Range of the random part of a step, and of an offset.
const RANDOM_BYTES_MAX: u64 = 512 * KIB;
const _: () = assert!(RANDOM_BYTES_MAX < STEP_BYTES_MIN, "a counter never falls");
/// Precision of the share that a sample of values packs to. It is rounded by up to an eighth.
const SHARE_STEPS_PER_HALVING: f64 = 3.0;
/// Series of former peers stay until there are this many.
const SERIES_MAX: usize = 4_096;

/// Series that [`Coarse::figures`] does not cover.
const NAMES: [&str; 5] = [
    "etcd_disk_wal_write_bytes_total",
    "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_sent_bytes_total",
    "kontiki_value_logged_bytes_total",
    "process_resident_memory_bytes",
];

/// Published values.
#[derive(Debug, Default)]
pub(crate) struct Coarse(Mutex<Published>);

#[derive(Debug, Default)]
struct Published {
    /// Whether authentication was off when the root shard last gave its figures.
    is_exact: bool,
    steps: BTreeMap<String, Step>,
}

#[derive(Debug, Default)]
struct Step {
    /// Exact value at the beginning of the step.
    start: u64,
    size: u64,
    shown: u64,
}

impl Coarse {
    /// Replaces the sizes in `figures`, and notes whether authentication is on. The root shard comes first.
    pub(crate) fn figures<'a>(&self, figures: impl Iterator<Item = (ShardId, &'a mut Figures)>) {
        let mut published = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for (shard, figures) in figures {
            if shard == ShardId::ROOT {
                published.is_exact = !figures.is_auth_enabled;
            }
            if published.is_exact {
                return;
            }
            let steps = (figures.sampled_share.log2() * SHARE_STEPS_PER_HALVING).round();
            figures.sampled_share = (steps / SHARE_STEPS_PER_HALVING).exp2();
            for (name, bytes) in [
                ("stored", &mut figures.stored_bytes),
                ("untried", &mut figures.untried_bytes),
                ("used", &mut figures.memory_used_bytes),
                ("holes", &mut figures.heap_hole_bytes),
            ] {
                *bytes = published.show(format!("{name} {shard}"), *bytes);
            }
        }
    }

    /// Replaces the values of [`NAMES`] in a page.
    pub(super) fn page(&self, exact: String) -> String {
        let mut published = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if published.is_exact {
            return exact;
        }
        let mut page = String::with_capacity(exact.len());
        for line in exact.split_inclusive('\n') {
            let is_listed = NAMES.iter().any(|name| line.starts_with(name));
            match is_listed
                .then(|| line.trim_end().rsplit_once(' '))
                .flatten()
            {
                Some((series, value)) => {
                    let bytes = value.parse::<f64>().expect("a sample ends with its value");
                    let shown = published.show(series.to_owned(), bytes as u64);
                    writeln!(page, "{series} {shown}").expect("a string takes all text");
                }
                None => page.push_str(line),
            }
        }
        page
    }
}

impl Published {
    fn show(&mut self, series: String, exact: u64) -> u64 {
        if self.steps.len() >= SERIES_MAX {
            self.steps.clear();
        }
        let step = self.steps.entry(series).or_default();
        // Without randomness, the last value stays.
        if exact.abs_diff(step.start) >= step.size
            && let Ok(random) = random_u64()
        {
            *step = Step {
                start: exact,
                size: STEP_BYTES_MIN + random % RANDOM_BYTES_MAX,
                // Upwards, so that no counter falls when authentication is turned on.
                shown: exact + (random >> 32) % RANDOM_BYTES_MAX,
            };
        }
        step.shown
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Goal: a counter never falls and stays near its value. Its steps vary, and a step back does not undo one.
    #[test]
    fn steps() {
        let mut published = Published::default();
        let mut show = |exact| published.show(String::new(), exact);
        let (mut last, mut last_at) = (show(0), 0);
        let (mut sizes, mut offsets) = (BTreeSet::new(), BTreeSet::new());
        for exact in (0..100_000 * KIB).step_by(1_000) {
            let shown = show(exact);
            assert!(shown >= last && shown.abs_diff(exact) < 1_280 * KIB);
            if shown != last {
                assert!(exact - last_at >= 768 * KIB);
                assert_eq!(show(exact - 1_000), shown);
                sizes.insert(exact - last_at);
                offsets.insert(shown - exact);
                (last, last_at) = (shown, exact);
            }
        }
        assert!(sizes.len() > 20 && offsets.len() > 20);
    }
}
