//! The workload that explains the observed sums. Pure.

use std::collections::BTreeMap;

use kontiki_client::metrics::label;

use super::prefixes::Seen;
use crate::wire::Metrics;
use crate::workload::file::{self, COUNT_MAX, KEY_BYTES_MAX, KEYS_MAX};
use crate::workload::{COMPRESSION_MAX, KeyOrder, Kind, PrefixLoad, ValueSpec};

/// Bytes of a difference that the generator's documents have without any change: zstd's frame, and the stamp.
const DIFFERENCE_BYTES_MIN: f64 = 28.0;
/// Bytes of a response or an event beside its key and value.
const ENVELOPE_BYTES: f64 = 40.0;
/// Keys of a guessed list, as in a page of Kubernetes.
const RANGE_KEYS: u64 = 500;
/// Ranks of the keys for which a distribution is summed up.
const RANKS_MAX: u64 = 200_000;

/// Sums over all members during the watch.
#[derive(Default)]
pub(super) struct Totals {
    pub(super) seconds: f64,
    /// Watchers and reads of the capture itself, and the bytes that they have received.
    pub(super) watch_count: u64,
    pub(super) own_reads: f64,
    pub(super) own_bytes: f64,
    /// `None` if the user may not list them.
    pub(super) lease_count: Option<u64>,
    puts: f64,
    txns: f64,
    reads: f64,
    grants: f64,
    renewals: f64,
    events: f64,
    sent_bytes: f64,
}

impl Totals {
    /// Adds the growth of a member's counters, unless it has restarted. Returns whether it has added them.
    pub(super) fn add(&mut self, before: &Metrics, after: &Metrics) -> bool {
        let start = |page: &Metrics| page.sum("process_start_time_seconds");
        if start(before)
            .zip(start(after))
            .is_none_or(|(before, after)| (after - before).abs() > 1.0)
        {
            return false;
        }
        let growth = |name| after.sum(name).unwrap_or(0.0) - before.sum(name).unwrap_or(0.0);
        let requests = |method| {
            let count = |page: &Metrics| -> f64 {
                let series = page.series("grpc_server_msg_received_total");
                series
                    .filter(|it| label(it.0, "grpc_method") == Some(method))
                    .map(|it| it.1)
                    .sum()
            };
            count(after) - count(before)
        };
        self.puts += requests("Put");
        self.txns += requests("Txn");
        self.reads += requests("Range") + requests("RangeStream");
        self.grants += requests("LeaseGrant");
        self.renewals += requests("LeaseKeepAlive");
        self.events += growth("etcd_debugging_mvcc_events_total");
        self.sent_bytes += growth("etcd_network_client_grpc_sent_bytes_total");
        true
    }
}

/// Returns the text of the file; `None` if it has no operation. Unless the prefixes are `whole`, they cannot explain the
/// events and bytes of the cluster.
pub(super) fn file(
    prefixes: &BTreeMap<String, Seen>,
    totals: &Totals,
    whole: bool,
) -> Option<String> {
    let is_used = |(_, seen): &(_, &Seen)| {
        prefixes.len() == 1 || seen.stored.count + seen.written.count + seen.deletions > 0.0
    };
    let (names, all): (Vec<_>, Vec<_>) = prefixes.iter().filter(is_used).unzip();
    let sum = |of: &dyn Fn(&Seen) -> f64| all.iter().map(|seen| of(seen)).sum::<f64>();
    let events = |seen: &Seen| seen.written.count + seen.deletions;
    let pair_bytes = |seen: &Seen| {
        let sizes = if seen.written.count > 0.0 {
            &seen.written
        } else {
            &seen.stored
        };
        ratio(sizes.key_bytes + sizes.bytes, sizes.count) + ENVELOPE_BYTES
    };
    // Puts that exceed the creations are updates. The other updates were transactions.
    let plain = ratio(
        totals.puts - sum(&|seen| seen.creations),
        sum(&|seen| seen.written.count - seen.creations),
    );
    let plain = if whole {
        plain
    } else {
        ratio(totals.puts, totals.puts + totals.txns)
    };
    let guarded = if totals.txns > 0.0 {
        (20.0 * (1.0 - plain)).round().clamp(0.0, 20.0) / 20.0
    } else {
        0.0
    };
    let (events_per_write, sent_bytes) = match whole {
        true => (ratio(totals.events, sum(&events)), totals.sent_bytes),
        false => (2.0, 0.0),
    };
    // One of the watchers is the capture.
    let watchers = (events_per_write - 1.0)
        .round()
        .clamp(0.0, COUNT_MAX as f64);

    let has_reads_by_prefix = sum(&|seen| seen.reads) > 0.0;
    let interest = |seen: &Seen| match has_reads_by_prefix {
        true => seen.reads,
        false if sum(&events) > 0.0 => events(seen),
        false => seen.key_count as f64,
    };
    let (interest_sum, reads) = (sum(&interest), (totals.reads - totals.own_reads).max(0.0));
    let share = |seen: &Seen| ratio(interest(seen), interest_sum);
    let range_keys = |seen: &Seen| seen.key_count.clamp(1, RANGE_KEYS);
    // Bytes that single values do not explain were previous values, or lists.
    let event_bytes = watchers * sum(&|seen| events(seen) * pair_bytes(seen));
    let other_responses = totals.puts + totals.txns + totals.renewals + totals.grants;
    let explained = totals.own_bytes
        + event_bytes
        + other_responses * ENVELOPE_BYTES
        + reads * sum(&|seen| share(seen) * pair_bytes(seen));
    let previous_bytes = watchers * sum(&|seen| (events(seen) - seen.creations) * pair_bytes(seen));
    let previous_values = previous_bytes > 0.0 && sent_bytes - explained > previous_bytes / 2.0;
    let rest_bytes = sent_bytes - explained - if previous_values { previous_bytes } else { 0.0 };
    let list_bytes = sum(&|seen| share(seen) * pair_bytes(seen) * (range_keys(seen) - 1) as f64);
    let lists = if rest_bytes > sent_bytes / 10.0 {
        ratio(rest_bytes, list_bytes).min(reads)
    } else {
        0.0
    };

    let leased = all
        .iter()
        .enumerate()
        .max_by_key(|(_, seen)| seen.leased)
        .map(|(index, _)| index);
    let load = |(index, (prefix, seen)): (usize, (&String, &Seen))| {
        let mut load = keys_and_values(prefix, seen);
        let updates = seen.written.count - seen.creations;
        load.mix = vec![
            (Kind::Put, updates * (1.0 - guarded)),
            (Kind::Txn, updates * guarded),
            (Kind::Create, seen.creations),
            (Kind::Delete, seen.deletions),
            (Kind::Get, (reads - lists) * share(seen)),
            (Kind::Range, lists * share(seen)),
        ];
        if load.does(Kind::Range) {
            load.range_keys = range_keys(seen);
        }
        if events(seen) > 0.0 {
            (load.watchers, load.previous_values) = (watchers as u64, previous_values);
        }
        let turns = totals.renewals.max(totals.grants);
        if Some(index) == leased && turns > 0.0 {
            load.mix.extend([
                (Kind::Grant, 2.0 * totals.grants),
                (Kind::Renew, totals.renewals),
            ]);
            load.leases = totals
                .lease_count
                .unwrap_or(turns as u64)
                .clamp(1, COUNT_MAX);
            // Clients renew a lease three times within its TTL.
            let rounds = if totals.renewals > 0.0 {
                totals.renewals
            } else {
                turns
            } / load.leases as f64;
            load.lease_ttl_seconds = (3.0 * totals.seconds / rounds).clamp(60.0, 3_600.0) as i64;
        }
        load.mix
            .iter_mut()
            .for_each(|(_, count)| *count /= totals.seconds);
        load
    };
    let loads = Vec::from_iter(names.into_iter().zip(all.clone()).enumerate().map(load));
    loads
        .iter()
        .find(|load| load.mix.iter().any(|(_, rate)| *rate > 0.0))?;
    Some(file::text(&loads, |index, key| {
        Some(match key {
            "value-size" | "compression" if all[index].written.count == 0.0 => {
                "guessed from the first keys"
            }
            "changed" if loads[index].values.size_max < 1_000 => {
                "rough, because the values are small"
            }
            "put" | "txn" if 0.0 < guarded && guarded < 1.0 => {
                "the sum of put and txn is measured, and their shares are guessed"
            }
            "get" if !whole => "guessed: the reads of the whole cluster",
            "get" if has_reads_by_prefix => "the prefix is from a sample of the last minutes",
            "get" => "guessed: the members count reads, but not by prefix",
            "range" | "range-keys" | "previous-values" => {
                "guessed from the bytes that the members sent"
            }
            "watchers" if whole => "guessed from the number of events per write",
            "leases" if totals.lease_count.is_none() => "guessed: the user may not list the leases",
            "grant" | "renew" | "leases" => "of the whole cluster; the prefix is guessed",
            "ttl" | "watchers" => "guessed",
            _ => return None,
        })
    }))
}

fn keys_and_values(prefix: &str, seen: &Seen) -> PrefixLoad {
    let mut load = file::default_load();
    prefix.clone_into(&mut load.name);
    let sizes = if seen.written.count > 0.0 {
        &seen.written
    } else {
        &seen.stored
    };
    load.keys.count = seen
        .key_count
        .max(seen.updates_by_key.len() as u64)
        .clamp(1, KEYS_MAX);
    load.keys.size_bytes =
        (ratio(sizes.key_bytes, sizes.count).round() as usize).min(KEY_BYTES_MAX);
    load.keys.order = order(seen, load.keys.count);
    // Equally likely sizes with the same mean, and with the same deviation if that fits.
    let mean = ratio(sizes.bytes, sizes.count);
    let spread = (3.0 * (ratio(sizes.squares, sizes.count) - mean * mean))
        .max(0.0)
        .sqrt()
        .min(0.9 * mean);
    load.values = ValueSpec::random(
        (mean - spread).round() as usize,
        (mean + spread).round() as usize,
    );
    load.values.compression =
        (ratio(sizes.bytes, sizes.compressed_bytes).clamp(1.0, COMPRESSION_MAX) * 100.0).round()
            / 100.0;
    if seen.difference_bytes < 0.9 * seen.updated_compressed_bytes {
        let changed_bytes = seen.difference_bytes - DIFFERENCE_BYTES_MIN * seen.difference_count;
        load.values.changed = changed_bytes.max(0.0) / seen.updated_compressed_bytes;
    }
    load
}

/// Returns the order in which two updates collide at one key as often as they did.
fn order(seen: &Seen, key_count: u64) -> KeyOrder {
    let pairs = |count: u64| count as f64 * count.saturating_sub(1) as f64;
    let collisions: f64 = seen
        .updates_by_key
        .values()
        .map(|count| pairs(*count))
        .sum();
    let chance = ratio(collisions, pairs(seen.updates_by_key.values().sum()));
    // A few collisions happen by chance.
    if collisions < 20.0 || chance * (key_count as f64) < 1.5 {
        return KeyOrder::Uniform;
    }
    let harmonic = |power: f64| {
        (1..=key_count.min(RANKS_MAX))
            .map(|rank| (rank as f64).powf(-power))
            .sum::<f64>()
    };
    let exponents = Vec::from_iter((1..=100).map(|step| f64::from(step) / 20.0));
    let at =
        exponents[..99].partition_point(|it| harmonic(2.0 * it) / harmonic(*it).powi(2) < chance);
    KeyOrder::Zipfian {
        exponent: exponents[at],
    }
}

fn ratio(part: f64, whole: f64) -> f64 {
    if whole > 0.0 { part / whole } else { 0.0 }
}
