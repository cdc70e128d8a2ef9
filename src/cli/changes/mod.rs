//! The change stream: a snapshot of a cluster, and then each later revision exactly as it happened.
//!
//! `stream` reads it from a cluster. `position` and `revision` are its values, and have no connection and no file.

mod position;
mod revision;
pub(crate) mod snapshot;
pub(crate) mod stream;
pub(crate) mod v2;

pub(crate) use self::position::{Position, read_records};
pub(crate) use self::revision::{Lease, Revision};

/// Returns the wall time in milliseconds since the Unix epoch.
pub(crate) fn wall_ms() -> i64 {
    i64::try_from(kontiki_host::clock::wall().as_millis()).unwrap_or(i64::MAX)
}

/// Formats such a time as RFC 3339, in UTC.
pub(crate) fn time_text(time_ms: i64) -> String {
    let time = jiff::Timestamp::from_millisecond(time_ms);
    time.map_or_else(|_| format!("{time_ms} ms"), |time| format!("{time:.3}"))
}

/// Joins numbers with commas, as `--to-revision` takes them.
pub(crate) fn numbers_text(numbers: impl Iterator<Item = i64>) -> String {
    Vec::from_iter(numbers.map(|number| number.to_string())).join(",")
}
