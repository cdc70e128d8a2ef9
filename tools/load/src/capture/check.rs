//! Comparison of a captured file with what the cluster has counted. Pure.

use super::model::{ENVELOPE_BYTES, OVERHEAD_BYTES, Totals};
use super::prefixes::{Seen, ratio};
use crate::report::Unit;
use crate::workload::{Kind, PrefixLoad};

/// Share by which a figure may be off.
const TOLERANCE: f64 = 1.0 / 3.0;
/// Size of an empty database of etcd.
const EMPTY_BYTES: f64 = 100_000.0;

/// Returns a sentence for each figure that is off. Unless the capture is `whole`, the counters include other keys.
pub(super) fn doubts(
    loads: &[PrefixLoad],
    seen: &[&Seen],
    totals: &Totals,
    whole: bool,
) -> Vec<String> {
    let sum = |of: &dyn Fn(&PrefixLoad, f64) -> f64| -> f64 {
        let pair =
            |it: &PrefixLoad| it.keys.size_bytes + it.values.size_min.midpoint(it.values.size_max);
        loads.iter().map(|load| of(load, pair(load) as f64)).sum()
    };
    let rate =
        |load: &PrefixLoad, kinds: &[Kind]| kinds.iter().map(|it| load.weight(*it)).sum::<f64>();
    let puts = |load: &PrefixLoad| rate(load, &[Kind::Put, Kind::Txn, Kind::Create]);
    let previous = |load: &PrefixLoad| match load.previous_values {
        true => rate(load, &[Kind::Put, Kind::Txn, Kind::Delete]),
        false => 0.0,
    };
    let calls = sum(&|load, _| rate(load, &Kind::ALL));
    let stored = sum(&|load, pair| load.keys.count as f64 * pair);
    let received =
        sum(&|load, pair| puts(load) * pair + rate(load, &Kind::ALL) * load.keys.size_bytes as f64);
    let sent = sum(&|load, pair| {
        let reads = load.weight(Kind::Get) + load.weight(Kind::Range) * load.range_keys as f64;
        (reads + load.watchers as f64 * (puts(load) + previous(load))) * (pair + ENVELOPE_BYTES)
    });
    let largest = loads.iter().map(|load| load.values.size_max as f64);
    let known = seen.iter().flat_map(|seen| seen.keys.values());
    let written = seen.iter().map(|seen| seen.writes().sizes.largest);
    let observed = known.map(|key| key.value_bytes.into()).chain(written);

    let mut doubts = Vec::new();
    // No file can explain the `hidden` part of a count.
    let mut check = |name: &str, unit: Unit, own: f64, counted: f64, hidden: f64| {
        let counted = counted.max(0.0);
        if own < (1.0 - TOLERANCE) * (counted - hidden) || own > (1.0 + TOLERANCE) * counted {
            let [own, counted] = [own, counted].map(|it| unit.format(it));
            doubts.push(format!(
                "{name}: the file has {own}, but the cluster had {counted}"
            ));
        }
    };
    let [largest, observed] = [largest.fold(0.0, f64::max), observed.fold(0.0, f64::max)];
    check(
        "largest value",
        Unit::Bytes,
        largest,
        observed,
        ENVELOPE_BYTES,
    );
    if totals.has_sizes {
        let counted = seen.iter().map(|seen| seen.stored_bytes).sum();
        check("stored bytes", Unit::Bytes, stored, counted, 0.0);
    }
    if !whole || totals.used_bytes == 0.0 {
        return doubts;
    }
    if !totals.has_sizes {
        // etcd's size includes the history, and pages that may be half empty.
        let version_bytes = ratio(received, sum(&|load, _| puts(load))) + OVERHEAD_BYTES;
        let index_bytes = sum(&|load, _| load.keys.count as f64) * OVERHEAD_BYTES;
        let used = totals.used_bytes;
        let hidden = EMPTY_BYTES + used / 2.0 + index_bytes + totals.revisions * version_bytes;
        check(
            "stored bytes, against the database in use",
            Unit::Bytes,
            stored,
            used,
            hidden,
        );
    }
    let rate = |count: f64| count / totals.seconds;
    let counted = rate(totals.calls - totals.own_reads);
    check("calls", Unit::PerSecond, calls, counted, 0.0);
    let framing = rate(totals.framing_bytes());
    let counted = [totals.received_bytes, totals.sent_bytes - totals.own_bytes].map(rate);
    check(
        "bytes a second to the cluster",
        Unit::Bytes,
        received,
        counted[0],
        framing,
    );
    check(
        "bytes a second from the cluster",
        Unit::Bytes,
        sent,
        counted[1],
        framing,
    );
    doubts
}
