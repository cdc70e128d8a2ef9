//! Fuzz targets for all parsers of outside bytes. `tests/corpora.rs` runs them in an ordinary build, and `run` with
//! libFuzzer.
//!
//! Each target makes its seeds with the product's encoders, so that they follow the format.

mod archive;
mod configuration;
mod difference;
mod entry;
mod etcd_wal;
mod frame;
mod http2;
mod http2_peer;
mod peer;
mod request;
mod segment;

use std::alloc::System;

use bytes::Bytes;
use cap::Cap;
use kontiki_engine::base::{ClusterId, Incarnation, MemberId, ShardId};
use kontiki_engine::keyspace::write::effects::{ArchivedEffect, Effect};
use kontiki_engine::wal::LogIdentity;

// The included files of the archive name this module by its path in the command line's crate.
use crate::archive::changes;

/// Lets targets measure and limit their memory.
#[global_allocator]
static HEAP: Cap<System> = Cap::new(System, usize::MAX);

/// A parser under test.
pub struct Target {
    /// Name of the target, and of its directory in `corpus`.
    pub name: &'static str,
    /// Panics if the parser mishandles the input.
    pub check: fn(&[u8]),
    pub seeds: fn() -> Vec<Vec<u8>>,
}

macro_rules! targets {
    ($($name:ident)*) => {
        &[$(Target { name: stringify!($name), check: $name::check, seeds: $name::seeds }),*]
    };
}

pub const TARGETS: &[Target] = targets!(frame segment entry difference request configuration peer http2 http2_peer etcd_wal archive);

/// Some effects that differ from each other and with `number`.
fn effects(number: u64) -> Vec<Effect> {
    let key = Bytes::copy_from_slice(&number.to_be_bytes());
    let put = Effect::Put {
        key: key.clone(),
        value: vec![u8::try_from(number % 251).expect("below 251"); 40].into(),
        lease: 0,
    };
    let deletion = Effect::DeleteRange {
        key: key.clone(),
        range_end: Bytes::from_static(&[0]),
    };
    let compaction = Effect::Compact {
        revision: i64::try_from(number).unwrap_or(i64::MAX),
    };
    match number % 4 {
        0 => Vec::new(),
        1 => vec![put],
        2 => vec![put, deletion],
        _ => vec![compaction],
    }
}

/// Touches every byte that a checked archive claims to hold.
fn weigh(effects: &[ArchivedEffect]) -> u64 {
    let sum = |bytes: &[u8]| bytes.iter().map(|byte| u64::from(*byte)).sum::<u64>();
    effects
        .iter()
        .map(|effect| match effect {
            ArchivedEffect::Put { key, value, lease } => {
                sum(key) + sum(value) + lease.to_native().unsigned_abs() % 7
            }
            ArchivedEffect::DeleteRange { key, range_end } => sum(key) + sum(range_end),
            ArchivedEffect::Copy(version) => sum(&version.key) + sum(&version.value),
            ArchivedEffect::Difference(put) => sum(&put.key) + sum(&put.frame),
            ArchivedEffect::V2(change) => sum(&change.item.path),
            ArchivedEffect::Compact { revision } => revision.to_native().unsigned_abs() % 7,
            ArchivedEffect::GrantLease { id, ttl_seconds }
            | ArchivedEffect::AdoptLease {
                id, ttl_seconds, ..
            } => id.to_native().unsigned_abs() % 7 + ttl_seconds.to_native().unsigned_abs() % 7,
            ArchivedEffect::EndLease { id } | ArchivedEffect::CheckpointLease { id, .. } => {
                id.to_native().unsigned_abs() % 7
            }
        })
        .sum()
}

/// Returns the identity of the fuzzed segments' log.
fn identity() -> LogIdentity {
    LogIdentity {
        cluster: ClusterId(0xcdf8_1819_4e3a_8c32),
        member: MemberId(0x8e9e_05c5_2164_694d),
        incarnation: Incarnation(1),
        shard: ShardId(0),
    }
}
