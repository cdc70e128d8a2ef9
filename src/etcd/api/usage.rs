//! Admin.Usage: its request, and the order of its lists.
//!
//! Pure functions, on the connection's core or in a client.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_engine::keyspace::read::usage::{
    Grouping, Sizes, USAGE_KEY_BYTES_MAX, USAGE_SEPARATOR_BYTES_MAX,
};

use super::form;
use super::method::{Call, Context, Recipe};
use super::pb::kontiki::{self as pb, BusyOrder};
use super::status::{Code, Status};

pub const ROWS_DEFAULT: u32 = 20;
pub const ROWS_MAX: u32 = 1_000;
/// Bytes that weigh as much as one request in [`BusyOrder::Load`].
const LOAD_BYTES: u64 = 1_024;

/// Checked request.
#[derive(Clone, Debug)]
pub struct UsageQuery {
    pub grouping: Grouping,
    pub rows_max: usize,
    pub skips_scan: bool,
    pub order: BusyOrder,
}

/// Decodes a request for the usage.
///
/// # Errors
/// The status for the client.
pub fn read(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let request: pb::UsageRequest = form::decode(message)?;
    let invalid = |text| Status::new(Code::InvalidArgument, format!("kontiki: {text}"));
    for (name, bytes, size_max) in [
        ("prefix", &request.prefix, USAGE_KEY_BYTES_MAX),
        ("separator", &request.separator, USAGE_SEPARATOR_BYTES_MAX),
    ] {
        if bytes.len() > size_max {
            return Err(invalid(format!(
                "the {name} exceeds {size_max} bytes: use a shorter one"
            )));
        }
    }
    let order = BusyOrder::try_from(request.order).map_err(|_| {
        invalid("invalid order: use LOAD, WRITES, READS, BYTES or WATCH_EVENTS".to_owned())
    })?;
    let rows_max = match request.limit {
        0 => ROWS_DEFAULT,
        limit => limit.min(ROWS_MAX),
    };
    Ok(Call::Recipe(Recipe::Usage(UsageQuery {
        // Copies, because the message may be large.
        grouping: Grouping {
            prefix: Bytes::copy_from_slice(&request.prefix),
            separator: match &request.separator[..] {
                [] => Bytes::from_static(b"/"),
                given => Bytes::copy_from_slice(given),
            },
            depth: request.depth.max(1),
        },
        rows_max: rows_max as usize,
        skips_scan: request.skip_scan,
        order,
    })))
}

/// Largest rows of a scan. Holds no more than it returns.
#[derive(Debug, Default)]
pub struct LargestRows {
    rows_max: usize,
    rows: BTreeMap<(Reverse<u64>, Bytes), Sizes>,
    /// Row that further parts may add to.
    open: Option<(Bytes, Sizes)>,
    total: Sizes,
    is_truncated: bool,
}

impl LargestRows {
    #[must_use]
    pub fn new(rows_max: usize) -> LargestRows {
        LargestRows {
            rows_max,
            ..LargestRows::default()
        }
    }

    /// Adds a part of a row. The parts of one row must follow each other.
    pub fn add(&mut self, name: Bytes, part: Sizes) {
        self.total += part;
        match &mut self.open {
            Some((open, sizes)) if *open == name => *sizes += part,
            _ => {
                self.close();
                self.open = Some((name, part));
            }
        }
    }

    /// Puts the rows and their total into a response.
    pub fn finish(mut self, prefix: Bytes, response: &mut pb::UsageResponse) {
        self.close();
        let message = |prefix, sizes: Sizes| pb::PrefixUsage {
            prefix,
            keys: sizes.keys,
            bytes: sizes.bytes,
            history_versions: sizes.history_versions,
            history_bytes: sizes.history_bytes,
            stored_bytes: sizes.stored_bytes,
        };
        let rows = self.rows.into_iter();
        response.prefixes = rows.map(|(key, sizes)| message(key.1, sizes)).collect();
        response.total = Some(message(prefix, self.total));
        response.truncated = self.is_truncated;
    }

    fn close(&mut self) {
        let Some((name, sizes)) = self.open.take() else {
            return;
        };
        let size = sizes.bytes + sizes.history_bytes;
        self.rows.insert((Reverse(size), name), sizes);
        if self.rows.len() > self.rows_max {
            self.rows.pop_last();
            self.is_truncated = true;
        }
    }
}

/// Adds up the rows with equal names, and returns the busiest first. Drops rows that have nothing of the order's kind.
#[must_use]
pub fn busiest(
    parts: impl IntoIterator<Item = pb::Busy>,
    order: BusyOrder,
    rows_max: usize,
) -> Vec<pb::Busy> {
    let mut rows: Vec<_> = parts.into_iter().collect();
    rows.sort_by(|one, other| one.name.cmp(&other.name));
    rows.dedup_by(|part, row| {
        let is_same = part.name == row.name;
        if is_same {
            row.writes = row.writes.saturating_add(part.writes);
            row.reads = row.reads.saturating_add(part.reads);
            row.bytes = row.bytes.saturating_add(part.bytes);
            row.watch_events = row.watch_events.saturating_add(part.watch_events);
        }
        is_same
    });
    let rank = |row: &pb::Busy| match order {
        BusyOrder::Load => [row.writes, row.reads, row.watch_events]
            .into_iter()
            .fold(row.bytes / LOAD_BYTES, u64::saturating_add),
        BusyOrder::Writes => row.writes,
        BusyOrder::Reads => row.reads,
        BusyOrder::Bytes => row.bytes,
        BusyOrder::WatchEvents => row.watch_events,
    };
    rows.retain(|row| rank(row) > 0);
    rows.sort_by_key(|row| Reverse(rank(row)));
    rows.truncate(rows_max);
    rows
}
