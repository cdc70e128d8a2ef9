//! Choice and bytes of the requests.
//!
//! A [`WorkloadSpec`] is the load that a file or the command line asks for. A `RequestGenerator` writes the requests of one
//! thread and checks the responses. Deterministic: the same seed writes the same requests. Must never use a clock or a
//! socket.

pub(crate) mod file;
mod generator;
mod keys;
pub(crate) mod messages;
mod proto;
mod requests;
mod revisions;
mod values;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use keys::{KeyOrder, KeySpec};
pub use values::ValueSpec;

pub(crate) use generator::{Effect, RequestGenerator, RequestInfo};
pub(crate) use keys::{KEY_BYTES, PREFIX_DEFAULT, own_prefix};
pub(crate) use revisions::Revisions;
pub(crate) use values::{COMPRESSION_MAX, STAMP_BYTES, stamped_start_ns, value_size};

/// Kind of operation. Each is counted on its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    /// Put of one key.
    Put,
    /// Read of one key.
    Get,
    /// Read of many keys.
    Range,
    /// Compare-and-swap of one key.
    Txn,
    /// Deletion of one key.
    Delete,
    /// Grant of a lease.
    Grant,
    /// Renewal of a lease, over a stream that stays open.
    Renew,
    /// Revocation of a lease.
    Revoke,
    /// Event at a watcher. Its latency is the time from the planned start of the put.
    Event,
    /// Deletion of a key at the end of its lease. Its latency is the delay after the promised time.
    Expiry,
    /// Put of a new key.
    Create,
}

/// Kind of operation at one prefix, which is named by its index in the workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PrefixKind {
    pub(crate) load: usize,
    pub(crate) kind: Kind,
}

impl Kind {
    /// All kinds. The number of a kind is its index here.
    pub const ALL: [Kind; 11] = [
        Kind::Put,
        Kind::Get,
        Kind::Range,
        Kind::Txn,
        Kind::Delete,
        Kind::Grant,
        Kind::Renew,
        Kind::Revoke,
        Kind::Event,
        Kind::Expiry,
        Kind::Create,
    ];

    pub(crate) fn at(self, load: usize) -> PrefixKind {
        PrefixKind { load, kind: self }
    }

    /// Returns whether such a request takes space.
    pub(crate) fn writes(self) -> bool {
        !matches!(self, Kind::Get | Kind::Range | Kind::Renew)
    }

    pub fn name(self) -> &'static str {
        match self {
            Kind::Put => "put",
            Kind::Get => "get",
            Kind::Range => "range",
            Kind::Txn => "txn",
            Kind::Delete => "delete",
            Kind::Grant => "lease grant",
            Kind::Renew => "lease renew",
            Kind::Revoke => "lease revoke",
            Kind::Event => "watch event",
            Kind::Expiry => "lease expiry",
            Kind::Create => "create",
        }
    }

    /// Returns the name of this kind in the results of a prefix, such as `put of /app/`.
    pub(crate) fn name_at(self, prefix: &str) -> String {
        match prefix {
            "" => self.name().to_owned(),
            _ => format!("{self} of {prefix}"),
        }
    }

    /// Returns the name of the kind in a name of [`Kind::name_at`].
    pub(crate) fn name_in(name: &str) -> &str {
        name.split_once(" of ").map_or(name, |(kind, _)| kind)
    }

    /// Returns whether such a name is that of requests. Events and expiries follow from requests.
    pub(crate) fn is_request(name: &str) -> bool {
        ![Kind::Event, Kind::Expiry]
            .map(Kind::name)
            .contains(&Kind::name_in(name))
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Operations of a Kubernetes API server, with weights in percent: guarded updates, reads, lists, renewals.
pub const KUBE_MIX: [(Kind, f64); 4] = [
    (Kind::Txn, 60.0),
    (Kind::Get, 20.0),
    (Kind::Range, 5.0),
    (Kind::Renew, 15.0),
];

/// Loads that run together. Each has keys of its own.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WorkloadSpec {
    /// Prefix of the keys of all loads.
    pub prefix: String,
    /// At least one of them has operations.
    pub loads: Vec<PrefixLoad>,
    /// Operations per second that the file states. `None` for a load of the command line.
    pub stated_rate: Option<f64>,
}

impl From<PrefixLoad> for WorkloadSpec {
    fn from(load: PrefixLoad) -> WorkloadSpec {
        WorkloadSpec {
            prefix: load.keys.prefix.clone(),
            loads: vec![load],
            stated_rate: None,
        }
    }
}

impl WorkloadSpec {
    /// Returns the operations of all loads with their weights.
    pub(crate) fn mix(&self) -> impl Iterator<Item = (PrefixKind, f64)> {
        self.loads.iter().enumerate().flat_map(|(load, spec)| {
            (spec.mix.iter()).map(move |&(kind, weight)| (PrefixKind { load, kind }, weight))
        })
    }

    pub(crate) fn weight_sum(&self) -> f64 {
        self.mix().map(|(_, weight)| weight).sum()
    }

    pub fn does(&self, kind: Kind) -> bool {
        self.loads.iter().any(|load| load.does(kind))
    }

    /// Returns whether the operations take space, beside the fill.
    pub(crate) fn writes(&self) -> bool {
        self.mix().any(|(operation, _)| operation.kind.writes())
    }

    /// Rejects a rate at which a lease would expire during a run before its next use, or none of `expire` would.
    pub(crate) fn check_leases(&self, rate: f64, run_seconds: f64) -> Result<(), String> {
        for load in &self.loads {
            let ttl = load.lease_ttl_seconds as f64;
            let interval = |kind| self.weight_sum() / (rate * load.weight(kind));
            let round = |kind| load.leases as f64 * interval(kind);
            // Seconds between two uses of a lease, and until the first use of an expired one.
            let (gap, failure) = if load.does(Kind::Renew) {
                (round(Kind::Renew), ttl)
            } else if load.does(Kind::Grant) {
                (
                    2.0 * round(Kind::Grant),
                    round(Kind::Grant).max(2.0 * ttl - round(Kind::Grant)),
                )
            } else if load.does(Kind::Expiry) && self.stated_rate.is_some() {
                if run_seconds <= ttl {
                    return Err(format!(
                        "no lease of {} would expire during the run; lower its `ttl`",
                        load.name
                    ));
                }
                // Other prefixes come between a grant and its put at random.
                (20.0 * interval(Kind::Expiry), 0.0)
            } else {
                continue;
            };
            if gap >= ttl && run_seconds >= failure {
                return Err(format!(
                    "at {rate}/s, a lease may wait {gap:.0} s for its next use, but it expires after {ttl} s; raise the rate, or lower --leases or `leases`"
                ));
            }
        }
        Ok(())
    }

    pub(crate) fn fills(&self) -> bool {
        self.loads.iter().any(|load| load.fill)
    }

    pub(crate) fn watcher_count(&self) -> u64 {
        self.loads.iter().map(|load| load.watchers).sum()
    }

    /// Returns the load of a watcher that is numbered over all loads, and its number in that load.
    pub(crate) fn watcher(&self, mut number: u64) -> (usize, u64) {
        let mut load = 0;
        while number >= self.loads[load].watchers {
            number -= self.loads[load].watchers;
            load += 1;
        }
        (load, number)
    }

    /// Returns a short description. Saved results are matched by it, so it differs if any load does.
    pub fn summary(&self) -> String {
        if self.stated_rate.is_none() {
            return self.loads[0].summary();
        }
        let texts = file::text(&self.loads, |_, _| None);
        let keys = counted(self.loads.iter().map(|load| load.keys.count).sum(), "key");
        format!(
            "workload {:08x} with {keys}",
            crc_fast::crc32_iscsi(texts.as_bytes())
        )
    }
}

/// Keys, operations, watchers and leases of one prefix.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PrefixLoad {
    /// Prefix that the load imitates, for the results. Empty for a load of the command line.
    pub name: String,
    /// Kinds of operations with their weights, which are above zero.
    pub mix: Vec<(Kind, f64)>,
    pub keys: KeySpec,
    pub values: ValueSpec,
    /// Whether reads are serializable.
    pub serializable: bool,
    /// Keys of one range.
    pub range_keys: u64,
    /// Whether every key is put once before the load.
    pub fill: bool,
    /// Whether an earlier rate has done that.
    pub is_filled: bool,
    /// Number of open watchers, over all connections.
    pub watchers: u64,
    /// Whether events include `prev_kv`.
    pub previous_values: bool,
    /// Watch streams of one connection. The highest number of all loads applies.
    pub watch_streams: u64,
    /// Number of watched keys, the first ones of the key space. Zero: every watcher watches the whole key space.
    pub watched_keys: u64,
    /// Number of leases at the same time, over all threads. A further grant revokes the oldest one.
    pub leases: u64,
    pub lease_ttl_seconds: i64,
    pub seed: u64,
}

impl PrefixLoad {
    /// Creates a workload without fill, watchers or leases.
    pub fn new(mix: Vec<(Kind, f64)>, keys: KeySpec, values: ValueSpec, seed: u64) -> PrefixLoad {
        PrefixLoad {
            name: String::new(),
            mix,
            keys,
            values,
            serializable: false,
            range_keys: 100,
            fill: false,
            is_filled: false,
            watchers: 0,
            previous_values: false,
            watch_streams: 1,
            watched_keys: 0,
            leases: 1,
            lease_ttl_seconds: 60,
            seed,
        }
    }

    /// Creates a workload of puts to uniformly chosen keys.
    pub fn puts(prefix: &str, keys: u64, value_bytes: usize, seed: u64) -> PrefixLoad {
        let (keys, values) = (
            KeySpec::uniform(prefix, keys),
            ValueSpec::equal(value_bytes),
        );
        PrefixLoad::new(vec![(Kind::Put, 1.0)], keys, values, seed)
    }

    /// Returns whether `kind` is among the operations.
    pub fn does(&self, kind: Kind) -> bool {
        self.weight(kind) > 0.0
    }

    /// Makes room in each value for the planned start of its put, from which the delay of an event counts.
    pub(crate) fn add_room_for_stamps(&mut self) {
        self.values.size_min = self.values.size_min.max(STAMP_BYTES);
        self.values.size_max = self.values.size_max.max(STAMP_BYTES);
    }

    /// Returns whether the operations expect that the keys exist.
    pub(crate) fn needs_keys(&self) -> bool {
        [Kind::Get, Kind::Range, Kind::Txn, Kind::Delete]
            .into_iter()
            .any(|kind| self.does(kind))
    }

    /// Returns whether all operations are deletions. Each key is then chosen once.
    pub(crate) fn only_deletes(&self) -> bool {
        matches!(self.mix[..], [(Kind::Delete, _)])
    }

    pub(crate) fn weight(&self, kind: Kind) -> f64 {
        let own = self.mix.iter().find(|(other, _)| *other == kind);
        own.map_or(0.0, |(_, weight)| *weight)
    }

    /// Returns a short description: `put 20 : get 80, 100000 keys (uniform), 256 B values`.
    pub fn summary(&self) -> String {
        if let [(kind @ (Kind::Grant | Kind::Renew), _)] = self.mix[..] {
            return format!(
                "{kind}, {} at a time, TTL {} s",
                self.leases, self.lease_ttl_seconds
            );
        }
        let reads = self.does(Kind::Get) || self.does(Kind::Range);
        let consistency = match (reads, self.serializable) {
            (false, _) => "",
            (true, false) => ", linearizable",
            (true, true) => ", serializable",
        };
        let order = match self.keys.order {
            KeyOrder::Sequential => "sequential".to_owned(),
            _ if self.only_deletes() => "scattered".to_owned(),
            KeyOrder::Uniform => "uniform".to_owned(),
            KeyOrder::Zipfian { exponent } => format!("zipfian {exponent}"),
        };
        let values = match (self.values.size_min, self.values.size_max) {
            (min, max) if min == max => format!("{max} B values"),
            (min, max) => format!("values of {min} to {max} B"),
        };
        let mut summary = format!(
            "{}{consistency}, {} ({order}), {values}",
            self.mix_text(),
            counted(self.keys.count, "key")
        );
        if self.values.changed < 1.0 || self.values.compression > 1.0 {
            let (percent, factor) = (100.0 * self.values.changed, self.values.compression);
            summary += &format!(" that compress {factor}x and change by {percent:.1} %");
        }
        if self.does(Kind::Range) {
            summary += &format!(", ranges of {}", counted(self.range_keys, "key"));
        }
        if self.watchers > 0 {
            let watched = match self.watched_keys {
                0 => "of all keys".to_owned(),
                keys => format!("of {}", counted(keys, "key")),
            };
            summary += &format!(", {} {watched}", counted(self.watchers, "watcher"));
        }
        if self.previous_values {
            summary += " with previous values";
        }
        summary
    }

    fn mix_text(&self) -> String {
        let alone = self.mix.len() == 1 && self.name.is_empty();
        let part = |(kind, weight): &(Kind, f64)| match alone {
            true => kind.to_string(),
            false => format!("{kind} {weight}"),
        };
        let parts: Vec<String> = self.mix.iter().map(part).collect();
        parts.join(" : ")
    }
}

/// Formats a number with its noun. It has no separators, because saved results are matched by their summaries.
pub(crate) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
