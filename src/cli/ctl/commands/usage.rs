//! `usage`: sizes by prefix, and the busiest prefixes, keys and clients.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args, ValueEnum, value_parser};
use kontiki_client::{Client, in_parallel};
use kontiki_etcd::api::pb::etcdserverpb::StatusRequest;
use kontiki_etcd::api::pb::kontiki::{Busy, BusyOrder, PrefixUsage, UsageRequest, UsageResponse};
use kontiki_etcd::api::usage::{ROWS_DEFAULT, ROWS_MAX, busiest};

use crate::connect::flags::Flags;
use crate::connect::keys::bytes;
use crate::ctl::output::{Format, Table, size};
use crate::ctl::quoting::quote_if_needed;
use crate::terminal::failure::{Failure, Outcome};
use crate::terminal::print;

/// Time for a scan, unless `--command-timeout` is given.
const SCAN_TIME_DEFAULT: Duration = Duration::from_mins(10);

#[derive(Args)]
pub(crate) struct Usage {
    /// Count only the keys that begin with this
    prefix: Option<OsString>,
    /// Levels below the prefix that a row has
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..))]
    depth: u32,
    /// End of a level
    #[arg(long, default_value = "/")]
    separator: OsString,
    /// Rows of each table
    #[arg(long, default_value_t = ROWS_DEFAULT, value_parser = value_parser!(u32).range(1..=i64::from(ROWS_MAX)))]
    limit: u32,
    /// Order of the busiest; load is the sum of writes, reads, watch events and KiB
    #[arg(long, value_enum, default_value = "load")]
    sort_by: Order,
    /// Show only the busiest, and scan no keys
    #[arg(long)]
    skip_scan: bool,
    /// Add up the busiest of all members of the cluster
    #[arg(long)]
    cluster: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Order {
    Load,
    Writes,
    Reads,
    Bytes,
    WatchEvents,
}

impl Usage {
    pub(super) fn run(self, flags: &Flags) -> Outcome {
        let (mut client, out) = (flags.client()?, flags.printer());
        let mut request = UsageRequest {
            prefix: bytes(&self.prefix.unwrap_or_default()),
            depth: self.depth,
            separator: bytes(&self.separator),
            limit: self.limit,
            skip_scan: self.skip_scan,
            order: 0,
        };
        request.set_order(match self.sort_by {
            Order::Load => BusyOrder::Load,
            Order::Writes => BusyOrder::Writes,
            Order::Reads => BusyOrder::Reads,
            Order::Bytes => BusyOrder::Bytes,
            Order::WatchEvents => BusyOrder::WatchEvents,
        });
        let mut members = client.split(self.cluster)?;
        if !self.skip_scan && flags.command_timeout.is_none() {
            // An unreachable endpoint fails within the usual time.
            client.call(&StatusRequest {})?;
            client.settings.access.call_time = SCAN_TIME_DEFAULT;
        }
        let mut response = client.call(&request)?;
        let missing = match self.cluster || members.len() > 1 {
            true => gather(&mut members, request, &mut response),
            false => Vec::new(),
        };
        let place = match members.len() {
            _ if self.cluster => "in the cluster".to_owned(),
            1 => format!("at {}", client.endpoint()),
            count => format!("at {} of {count} endpoints", count - missing.len()),
        };
        let nearest = client.metrics().nearest_limit();
        let room = nearest.map_or(String::new(), |nearest| {
            format!("\nNearest limit: {nearest} is used.\n")
        });
        match out.format {
            Format::Table => print(report(&response, &place, Table::with_frame) + &room),
            _ => out.show(&response, report(&response, &place, Table::bare) + &room),
        }?;
        if missing.is_empty() {
            return Ok(());
        }
        let gap = format!(
            "the busy lists lack the clients of {}: see `kontiki explain --cluster`",
            missing.join(", ")
        );
        if self.cluster {
            return Err(Failure::error(gap));
        }
        // Scripts name several endpoints so that one may fail.
        eprintln!("Warning: {gap}");
        Ok(())
    }
}

/// Replaces the busy lists by the sums of all members. Returns the endpoints that are missing from them.
fn gather(members: &mut [Client], request: UsageRequest, whole: &mut UsageResponse) -> Vec<String> {
    let (order, rows_max) = (request.order(), request.limit as usize);
    let request = UsageRequest {
        // At the highest limit, a member also lists the rows with too few samples.
        limit: request.limit.max(ROWS_MAX / 2),
        skip_scan: true,
        ..request
    };
    let responses = in_parallel(members.iter_mut(), |member| {
        // Does not wait for a member that is down.
        member.connect(member.deadline())?;
        member.call(&request)
    });
    let (mut parts, mut missing) = (Vec::new(), Vec::new());
    for (member, response) in members.iter().zip(responses) {
        match response {
            Ok(part) => parts.push(part),
            Err(_) => missing.push(member.endpoint().to_owned()),
        }
    }
    // A member may have several client URLs.
    let id = |part: &UsageResponse| part.header.map(|header| header.member_id);
    parts.sort_by_key(id);
    parts.dedup_by_key(|part| id(part));
    let window = whole.window_seconds;
    let sum = |list: fn(&UsageResponse) -> &[Busy]| {
        let rows = parts.iter().flat_map(|part| {
            // The windows of the members differ.
            let scale = |count: u64| count.saturating_mul(window) / part.window_seconds.max(1);
            list(part).iter().map(move |row| Busy {
                name: row.name.clone(),
                writes: scale(row.writes),
                reads: scale(row.reads),
                bytes: scale(row.bytes),
                watch_events: scale(row.watch_events),
            })
        });
        busiest(rows, order, rows_max)
    };
    whole.busy_prefixes = sum(|part| &part.busy_prefixes);
    whole.busy_keys = sum(|part| &part.busy_keys);
    whole.busy_clients = sum(|part| &part.busy_clients);
    missing
}

fn report(response: &UsageResponse, place: &str, draw: fn(&Table) -> String) -> String {
    let mut parts = Vec::new();
    if let Some(total) = &response.total {
        let row = |name, usage: &PrefixUsage| {
            vec![
                name,
                usage.keys.to_string(),
                size(usage.bytes.cast_signed()),
                usage.history_versions.to_string(),
                size(usage.history_bytes.cast_signed()),
                // A member that reports none packs nothing.
                size(
                    match usage.stored_bytes {
                        0 => usage.bytes + usage.history_bytes,
                        stored => stored,
                    }
                    .cast_signed(),
                ),
            ]
        };
        let rows = response.prefixes.iter();
        let rows = rows.map(|usage| row(quote_if_needed(&usage.prefix), usage));
        let table = Table::new(
            "prefix, keys, size, old versions, history size, stored",
            rows.chain([row("(total)".to_owned(), total)]),
        );
        let mut text = draw(&table.with_names_first());
        if response.truncated {
            text += "Smaller prefixes are only in the total: raise --limit, or name a prefix.\n";
        }
        parts.push(text);
    }
    let seconds = response.window_seconds.max(1);
    let lists = [
        ("prefix", &response.busy_prefixes),
        ("key", &response.busy_keys),
        ("client", &response.busy_clients),
    ];
    let is_quiet = lists.iter().all(|(_, list)| list.is_empty());
    parts.push(match is_quiet {
        true => format!("Too few requests for an estimate {place} in the last {seconds} s.\n"),
        false => format!("Busiest {place} in the last {seconds} s, estimated from a sample:\n"),
    });
    let rate = |count: u64| match count as f64 / seconds as f64 {
        rate if count > 0 && rate < 10.0 => format!("{rate:.1}"),
        rate => format!("{rate:.0}"),
    };
    let row = |busy: &Busy| {
        vec![
            quote_if_needed(&busy.name),
            rate(busy.writes),
            rate(busy.reads),
            size((busy.bytes / seconds).cast_signed()),
            rate(busy.watch_events),
        ]
    };
    for (title, list) in lists {
        if !list.is_empty() {
            let titles = format!("{title}, writes/s, reads/s, bytes/s, watch events/s");
            let table = Table::new(&titles, list.iter().map(row));
            parts.push(draw(&table.with_names_first()));
        } else if !is_quiet {
            parts.push(format!("No {title} stands out.\n"));
        }
    }
    parts.join("\n")
}
