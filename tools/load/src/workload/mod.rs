//! Choice and bytes of the requests.
//!
//! A [`WorkloadSpec`] is the load that the command line asks for. A `RequestGenerator` writes the requests of one
//! thread and checks the responses. Deterministic: the same seed writes the same requests. Must never use a clock or a
//! socket.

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

pub(crate) use keys::{KEY_BYTES, PREFIX_DEFAULT, own_prefix};
pub(crate) use requests::{Effect, RequestGenerator, RequestInfo};
pub(crate) use revisions::Revisions;
pub(crate) use values::{STAMP_BYTES, stamped_start_ns};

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
}

impl Kind {
    /// All kinds. The number of a kind is its index here.
    pub const ALL: [Kind; 10] = [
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
    ];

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
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Operations of a Kubernetes API server, with weights in percent: guarded updates, reads, lists, renewals.
pub const KUBE_MIX: [(Kind, u32); 4] = [
    (Kind::Txn, 60),
    (Kind::Get, 20),
    (Kind::Range, 5),
    (Kind::Renew, 15),
];

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WorkloadSpec {
    /// Kinds of operations with their weights; never empty.
    pub mix: Vec<(Kind, u32)>,
    pub keys: KeySpec,
    pub values: ValueSpec,
    /// Whether reads are serializable.
    pub serializable: bool,
    /// Keys of one range.
    pub range_keys: u64,
    /// Whether every key is put once before the load.
    pub fill: bool,
    /// Number of open watchers, over all connections.
    pub watchers: u64,
    /// Watch streams of one connection.
    pub watch_streams: u64,
    /// Number of watched keys, the first ones of the key space. Zero: every watcher watches the whole key space.
    pub watched_keys: u64,
    /// Number of leases at the same time, over all threads. A further grant revokes the oldest one.
    pub leases: u64,
    pub lease_ttl_seconds: i64,
    pub seed: u64,
}

impl WorkloadSpec {
    /// Creates a workload without fill, watchers or leases.
    pub fn new(mix: Vec<(Kind, u32)>, keys: KeySpec, values: ValueSpec, seed: u64) -> WorkloadSpec {
        WorkloadSpec {
            mix,
            keys,
            values,
            serializable: false,
            range_keys: 100,
            fill: false,
            watchers: 0,
            watch_streams: 1,
            watched_keys: 0,
            leases: 1,
            lease_ttl_seconds: 60,
            seed,
        }
    }

    /// Creates a workload of puts to uniformly chosen keys.
    pub fn puts(prefix: &str, keys: u64, value_bytes: usize, seed: u64) -> WorkloadSpec {
        let (keys, values) = (
            KeySpec::uniform(prefix, keys),
            ValueSpec::equal(value_bytes),
        );
        WorkloadSpec::new(vec![(Kind::Put, 1)], keys, values, seed)
    }

    /// Returns whether `kind` is among the operations.
    pub fn does(&self, kind: Kind) -> bool {
        self.mix
            .iter()
            .any(|(other, weight)| *other == kind && *weight > 0)
    }

    /// Returns whether the operations take space, beside the fill.
    pub(crate) fn writes(&self) -> bool {
        self.mix.iter().any(|(kind, _)| kind.writes())
    }

    /// Returns whether all operations are deletions. Each key is then chosen once.
    pub(crate) fn only_deletes(&self) -> bool {
        matches!(self.mix[..], [(Kind::Delete, _)])
    }

    /// Returns the share of the operations that are of `kind`.
    pub(crate) fn share(&self, kind: Kind) -> f64 {
        let weight = |(_, weight): &(Kind, u32)| f64::from(*weight);
        let own = self.mix.iter().find(|(other, _)| *other == kind);
        own.map_or(0.0, weight) / self.mix.iter().map(weight).sum::<f64>()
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
        let values = match self.values {
            ValueSpec {
                size_min, size_max, ..
            } if size_min == size_max => {
                format!("{size_max} B values")
            }
            ValueSpec {
                size_min, size_max, ..
            } => format!("values of {size_min} to {size_max} B"),
        };
        let mut summary = format!(
            "{}{consistency}, {} ({order}), {values}",
            self.mix_text(),
            counted(self.keys.count, "key")
        );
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
        summary
    }

    fn mix_text(&self) -> String {
        let alone = self.mix.len() == 1;
        let part = |(kind, weight): &(Kind, u32)| match alone {
            true => kind.to_string(),
            false => format!("{kind} {weight}"),
        };
        let parts: Vec<String> = self.mix.iter().map(part).collect();
        parts.join(" : ")
    }
}

/// Formats a number with its noun. It has no separators, because saved results are matched by their summaries.
fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
