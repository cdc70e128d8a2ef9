//! The workload that explains the observed sums. Pure.

use kontiki_client::metrics::label;

use super::check::doubts;
use super::groups::{Group, groups};
use super::names::Named;
use super::prefixes::{Seen, ratio};
use crate::wire::Metrics;
use crate::workload::file::{self, COUNT_MAX, KEYS_MAX, PREFIXES_MAX};
use crate::workload::{Kind, PrefixLoad};

/// Bytes of a response or an event beside its key and value.
pub(super) const ENVELOPE_BYTES: f64 = 30.0;
/// Bytes of HTTP/2 around a message, and of a version's index in etcd. Only some servers count them.
pub(super) const OVERHEAD_BYTES: f64 = 100.0;
/// Traffic of idle clients in a second.
const IDLE_BYTES: f64 = 1_000.0;
/// Keys of a guessed list, as in a page of Kubernetes.
const RANGE_KEYS: f64 = 500.0;
/// Reads and events for each of Kontiki's samples, at low rates.
const READS_PER_SAMPLE: f64 = 32.0;
const EVENTS_PER_SAMPLE: f64 = 256.0;
/// Samples from which an estimate is within a third.
const SAMPLES_MIN: f64 = 50.0;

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
    /// Whether Kontiki has counted the stored bytes.
    pub(super) has_sizes: bool,
    /// Readings of Kontiki's samples, the sum of their windows, and that of the shares in which the watch was open.
    pub(super) readings: f64,
    pub(super) sampled_seconds: f64,
    pub(super) watched_readings: f64,
    /// Size of the database in use, and the revisions in its history.
    pub(super) used_bytes: f64,
    pub(super) revisions: f64,
    pub(super) calls: f64,
    pub(super) events: f64,
    pub(super) sent_bytes: f64,
    pub(super) received_bytes: f64,
    puts: f64,
    txns: f64,
    reads: f64,
    grants: f64,
    renewals: f64,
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
        let methods = "Put Txn DeleteRange Range RangeStream LeaseGrant LeaseRevoke LeaseKeepAlive";
        self.calls += methods.split(' ').map(requests).sum::<f64>();
        self.received_bytes += growth("etcd_network_client_grpc_received_bytes_total");
        let value = |name| after.sum(name).unwrap_or(0.0);
        self.used_bytes = value("etcd_mvcc_db_total_size_in_use_in_bytes");
        self.revisions = value("etcd_debugging_mvcc_current_revision")
            - value("etcd_debugging_mvcc_compact_revision");
        self.events += growth("etcd_debugging_mvcc_events_total");
        self.sent_bytes += growth("etcd_network_client_grpc_sent_bytes_total");
        true
    }
}

/// Prefix with its part of the calls that the members count in sum.
struct Entry<'a> {
    name: &'a str,
    seen: &'a Seen,
    groups: Vec<Group>,
    watchers: f64,
    /// Reads with the lists, and the bytes of the lists.
    reads: f64,
    list_bytes: f64,
}

/// Returns the text of the file, and its figures that are off; `None` if it has no operation. Unless the prefixes are
/// `whole`, they cannot explain the events and bytes of the cluster.
pub(super) fn file(
    mut named: Named,
    totals: &Totals,
    whole: bool,
) -> Option<(String, Vec<String>)> {
    // Each prefix has at least one group, and all sizes together have fewer groups than a file may have.
    let mut excess = named.0.len().saturating_sub(PREFIXES_MAX);
    loop {
        (0..excess.min(named.0.len() - 1)).for_each(|_| named.fold_last());
        let mut entries = entries(&named, totals, whole);
        let previous_values = add_lists(&mut entries, totals, whole);
        let count: usize = entries.iter().map(|entry| entry.groups.len()).sum();
        if count <= PREFIXES_MAX || named.0.len() == 1 {
            return text(&entries, totals, whole, previous_values);
        }
        excess = (count - PREFIXES_MAX).div_ceil(4);
    }
}

/// Divides the reads and the events among the prefixes.
fn entries<'a>(named: &'a Named, totals: &Totals, whole: bool) -> Vec<Entry<'a>> {
    let is_used =
        |seen: &Seen| !seen.keys.is_empty() || !seen.written.is_empty() || seen.reads > 0.0;
    let used = named
        .0
        .iter()
        .filter(|it| named.0.len() == 1 || is_used(&it.1));
    let sum = |of: &dyn Fn(&Seen) -> f64| used.clone().map(|it| of(&it.1)).sum::<f64>();
    let writes = |seen: &Seen| seen.writes().count();
    // Factor from the rates of the samples to counts. If the members have counted the sum, it decides.
    let scale = |counted: f64, sampled: f64| match whole {
        true => ratio(counted, sampled),
        false => ratio(totals.seconds, totals.readings),
    };

    // One of the watchers is the capture.
    let own_rate = |seen: &Seen| writes(seen) / totals.seconds * totals.watched_readings;
    let event_rate = |seen: &Seen| (seen.events - own_rate(seen)).max(0.0) * writes(seen).min(1.0);
    let events = (totals.events - sum(&writes)).max(0.0);
    let mean_watchers = if whole {
        ratio(events, sum(&writes))
    } else {
        1.0
    };
    let event_scale = scale(events, sum(&event_rate));
    // Few samples cannot tell a prefix from the mean, which is exact.
    let differs = |seen: &Seen| {
        let expected = own_rate(seen) + ratio(mean_watchers * writes(seen), event_scale);
        let [found, expected] =
            [seen.events, expected].map(|it| totals.samples(it) / EVENTS_PER_SAMPLE);
        (found - expected).powi(2) > 9.0 * (expected + 1.0)
    };
    let has_watchers = event_scale > 0.0 && used.clone().any(|it| differs(&it.1));

    // A later leg of a list is no call of its own, but shows that its prefix had one.
    let read_rate = |seen: &Seen| match seen.list_bytes > 0.0 {
        true => seen.reads.max(ratio(1.0, totals.samples(1.0))),
        false => seen.reads.max(0.0),
    };
    let has_reads = totals.readings > 0.0 && (!whole || sum(&read_rate) > 0.0);
    let has_writes = sum(&writes) > 0.0;
    let interest = |seen: &Seen| match has_reads {
        true => read_rate(seen),
        false if has_writes => writes(seen),
        false => seen.key_count.max(1.0),
    };
    let reads = (totals.reads - totals.own_reads).max(0.0);
    let read_scale = if has_reads {
        scale(reads, sum(&interest))
    } else {
        ratio(reads, sum(&interest))
    };
    let entry = |(name, seen): &'a (String, Seen)| Entry {
        name,
        seen,
        groups: groups(seen, false),
        watchers: match has_watchers {
            true => ratio(event_scale * event_rate(seen), writes(seen)).round(),
            false => mean_watchers.round(),
        },
        reads: read_scale * interest(seen),
        list_bytes: 0.0,
    };
    used.clone().map(entry).collect()
}

/// Explains the sent bytes that single values do not: by lists, or by previous values. Returns whether events have those.
fn add_lists(entries: &mut [Entry<'_>], totals: &Totals, whole: bool) -> bool {
    let responses = totals.calls - totals.own_reads;
    let mut rest_bytes = totals.sent_bytes - totals.own_bytes - responses * ENVELOPE_BYTES;
    let mut previous_bytes = 0.0;
    for entry in &*entries {
        for (group, share) in entry.groups.iter().zip(entry.read_shares()) {
            let events = entry.watchers * group.writes.sizes.count;
            rest_bytes -= (events + entry.reads * share) * (group.pair_bytes() + ENVELOPE_BYTES);
            previous_bytes += entry.watchers
                * (group.writes.count() - group.writes.creations)
                * (group.pair_bytes() + ENVELOPE_BYTES);
        }
    }
    let sampled_bytes: f64 = entries.iter().map(|it| it.seen.list_bytes).sum();
    let mut scale = ratio(totals.seconds, totals.readings);
    // The samples may have missed some lists.
    let previous_values = whole
        && previous_bytes > 0.0
        && rest_bytes - 1.5 * scale * sampled_bytes > previous_bytes / 2.0;
    rest_bytes -= if previous_values { previous_bytes } else { 0.0 };
    let noise_bytes = totals.sent_bytes / 10.0 + totals.framing_bytes();
    if whole && rest_bytes > noise_bytes && totals.reads > totals.own_reads {
        scale = ratio(rest_bytes, sampled_bytes);
        let largest = entries
            .iter_mut()
            .max_by(|a, b| a.seen.stored_bytes.total_cmp(&b.seen.stored_bytes));
        if let Some(largest) = largest.filter(|_| sampled_bytes == 0.0) {
            largest.list_bytes = rest_bytes;
        }
    }
    for entry in entries {
        entry.list_bytes += scale * entry.seen.list_bytes;
        entry.groups = groups(entry.seen, entry.list_bytes > 0.0);
    }
    previous_values
}

impl Totals {
    /// Returns the most bytes in one direction that are no keys or values.
    pub(super) fn framing_bytes(&self) -> f64 {
        IDLE_BYTES * self.seconds + OVERHEAD_BYTES * (self.calls + self.events)
    }

    /// Returns the calls or events that Kontiki's samples have covered for a sum of rates.
    fn samples(&self, rate: f64) -> f64 {
        rate * ratio(self.sampled_seconds, self.readings)
    }
}

impl Entry<'_> {
    /// Returns the share of each group in the reads of single keys. Those of unknown keys go by the number of keys.
    fn read_shares(&self) -> Vec<f64> {
        let sum = |of: fn(&Group) -> f64| self.groups.iter().map(of).sum::<f64>();
        let unknown = (self.seen.reads - self.seen.lists - sum(|it| it.reads)).max(f64::EPSILON);
        let key_count = sum(|it| it.key_count.max(1.0));
        let reads = |it: &Group| it.reads + unknown * it.key_count.max(1.0) / key_count;
        let total: f64 = self.groups.iter().map(reads).sum();
        self.groups.iter().map(|it| reads(it) / total).collect()
    }

    /// Returns the index of the group that is listed, the number of lists, and the keys of each. There are at most
    /// `reads_max` lists.
    fn lists(&self, reads_max: f64) -> Option<(usize, f64, f64)> {
        let groups = self
            .groups
            .iter()
            .enumerate()
            .filter(|_| self.list_bytes > 0.0);
        let (index, group) =
            groups.max_by(|a, b| a.1.stored_bytes().total_cmp(&b.1.stored_bytes()))?;
        let keys = match (self.seen.lists > 0.0, self.seen.list_bytes > 0.0) {
            (true, _) => ratio(self.seen.list_bytes / self.seen.lists, group.pair_bytes()),
            (false, true) => group.key_count,
            (false, false) => RANGE_KEYS,
        };
        let all_keys = self.list_bytes / (group.pair_bytes() + ENVELOPE_BYTES);
        // The samples may have only the first legs of a large list.
        let keys = keys.max(ratio(all_keys, reads_max)).min(group.key_count);
        let keys = keys.round().clamp(1.0, KEYS_MAX as f64);
        Some((index, (all_keys / keys).min(reads_max), keys))
    }
}

/// Returns the share of the updates that were transactions.
fn guarded_share(entries: &[Entry<'_>], totals: &Totals, whole: bool) -> f64 {
    let writes = entries.iter().map(|entry| entry.seen.writes());
    let (creations, updates) = writes.fold((0.0, 0.0), |sum, it| {
        (sum.0 + it.creations, sum.1 + it.updates())
    });
    // Puts that exceed the creations are updates.
    let plain = match whole {
        true => ratio(totals.puts - creations, updates),
        false => ratio(totals.puts, totals.puts + totals.txns),
    };
    (20.0 * (1.0 - plain)).round().clamp(0.0, 20.0) / 20.0 * totals.txns.min(1.0)
}

fn text(
    entries: &[Entry<'_>],
    totals: &Totals,
    whole: bool,
    previous_values: bool,
) -> Option<(String, Vec<String>)> {
    let guarded = guarded_share(entries, totals, whole);
    let leased = entries
        .iter()
        .rev()
        .max_by_key(|entry| entry.seen.leased)?
        .name;
    // A guessed list takes its calls from the reads of all prefixes.
    let all_reads: f64 = entries.iter().map(|entry| entry.reads).sum();
    let lists = |entry: &Entry<'_>| entry.lists(all_reads).map_or(0.0, |it| it.1);
    let gets = |entry: &Entry<'_>| (entry.reads - lists(entry)).max(0.0);
    let get_scale = ratio(
        all_reads - entries.iter().map(lists).sum::<f64>(),
        entries.iter().map(gets).sum(),
    );
    let (mut loads, mut sources, mut keys_left) = (Vec::new(), Vec::new(), KEYS_MAX);
    for entry in entries {
        for (index, (group, read_share)) in entry.groups.iter().zip(entry.read_shares()).enumerate()
        {
            let (mut load, writes) = (group.load(), &group.writes);
            let state = if writes.count() > 0.0 { "" } else { " at rest" };
            load.name = match index {
                0 => entry.name.to_owned(),
                _ => format!("{} ({} B{state})", entry.name, load.values.size_max),
            };
            // Groups that only have deletions may have equal sizes.
            if loads.iter().any(|it: &PrefixLoad| it.name == load.name) {
                load.name += &format!(" {index}");
            }
            load.keys.count = load
                .keys
                .count
                .min(keys_left.saturating_sub(PREFIXES_MAX as u64))
                .max(1);
            keys_left -= load.keys.count;
            load.mix = vec![
                (Kind::Put, writes.updates() * (1.0 - guarded)),
                (Kind::Txn, writes.updates() * guarded),
                (Kind::Create, writes.creations),
                (Kind::Delete, writes.deletions),
                (Kind::Get, gets(entry) * get_scale * read_share),
            ];
            if let Some((.., keys)) = entry.lists(all_reads).filter(|it| it.0 == index) {
                load.mix.push((Kind::Range, lists(entry)));
                load.range_keys = keys as u64;
            }
            if writes.count() > 0.0 && entry.watchers > 0.0 {
                load.watchers = (entry.watchers as u64).min(COUNT_MAX);
                load.previous_values = previous_values;
            }
            if entry.name == leased && index == 0 {
                add_leases(&mut load, totals);
            }
            // Less than half a call is an effect of the estimates.
            load.mix.retain(|(_, count)| *count >= 0.5);
            (load.mix.iter_mut()).for_each(|(_, count)| *count /= totals.seconds);
            if !load.mix.is_empty() || group.key_count > 0.0 {
                loads.push(load);
                sources.push((entry.seen, group));
            }
        }
    }
    loads.iter().find(|load| !load.mix.is_empty())?;
    let text = file::text(&loads, |index, key| {
        let (seen, group) = sources[index];
        let is_resting = group.writes.sizes.count == 0.0;
        let from_samples =
            |rate: f64, calls_per_sample: f64| match totals.samples(rate) / calls_per_sample {
                _ if totals.watched_readings < totals.readings / 2.0 => {
                    "guessed from samples that are mostly older than the capture"
                }
                SAMPLES_MIN.. => "from samples",
                _ => "guessed from few samples",
            };
        Some(match key {
            "value-size"
                if is_resting && !totals.has_sizes && group.known_count < group.key_count =>
            {
                "guessed from the first keys"
            }
            "keys" if !is_resting && !totals.has_sizes && group.known_count < group.key_count => {
                "guessed: some keys had no update, and their size is unknown"
            }
            "compression" if is_resting => "guessed from the first keys",
            "changed" if loads[index].values.size_max < 1_000 => {
                "rough, because the values are small"
            }
            "put" | "txn" if 0.0 < guarded && guarded < 1.0 => {
                "the sum of put and txn is measured, and their shares are guessed"
            }
            "get" if totals.readings > 0.0 => from_samples(seen.reads, READS_PER_SAMPLE),
            "get" if !whole => "guessed: the reads of the whole cluster",
            "get" => "guessed: the members count reads, but not by prefix",
            "range" | "range-keys" if seen.list_bytes > 0.0 => {
                from_samples(seen.lists, READS_PER_SAMPLE)
            }
            "range" | "range-keys" | "previous-values" => {
                "guessed from the bytes that the members sent"
            }
            "watchers" if totals.readings > 0.0 => from_samples(seen.events, EVENTS_PER_SAMPLE),
            "watchers" if whole => "guessed from the number of events per write",
            "leases" if totals.lease_count.is_none() => "guessed: the user may not list the leases",
            "grant" | "renew" | "leases" => "of the whole cluster; the prefix is guessed",
            "ttl" | "watchers" => "guessed",
            _ => return None,
        })
    });
    let seen = Vec::from_iter(entries.iter().map(|entry| entry.seen));
    Some((text, doubts(&loads, &seen, totals, whole)))
}

/// Adds the leases of the whole cluster, with their calls as counts.
fn add_leases(load: &mut PrefixLoad, totals: &Totals) {
    let turns = totals.renewals.max(totals.grants);
    if turns == 0.0 {
        return;
    }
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
