//! `kontiki-load clean` and `--clean`: removal of the keys that loads have written.
//!
//! Deletes only ranges in which every key is the prefix and a number, because the prefix may hold other data. The keys of
//! a workload file have two digits and a slash between them.

use std::time::Duration;

use kontiki_harness::messages::{
    DeleteRangeRequest, DeleteRangeResponse, KeyValue, RangeResponse, StatusResponse,
};

use crate::connect::ConnectFlags;
use crate::flags::Failure;
use crate::output::note;
use crate::report::number::counted;
use crate::run::{Reached, Survey};
use crate::wire::{Access, Endpoint, Method};
use crate::workload::{PREFIX_DEFAULT, messages, own_prefix};

/// Limit of keys in one read and one deletion.
const PAGE_KEYS_MAX: i64 = 5_000;
const CALL_TIME_MAX: Duration = Duration::from_secs(15);

/// Command line of `kontiki-load clean`.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct Arguments {
    /// Prefix of the load. Unless it contains kontiki-load, kontiki-load/ is appended.
    #[arg(long, default_value = PREFIX_DEFAULT, value_parser = own_prefix)]
    prefix: String,
    #[command(flatten)]
    connect: ConnectFlags,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let (endpoints, access) = arguments.connect.resolve()?;
    clean(&endpoints, &access, &arguments.prefix)
}

pub(super) fn clean(endpoints: &[Endpoint], access: &Access, prefix: &str) -> Result<(), Failure> {
    let mut survey = Survey::take(endpoints, access, CALL_TIME_MAX)?;
    survey.identify(access);
    note(format_args!("Cleaning {survey}"));
    let count = delete_numbered(&survey.up[0].endpoint, access, prefix).map_err(|error| {
        format!("cannot delete the keys: {error}; repeat it with `kontiki-load clean`")
    })?;
    note(format_args!(
        "Deleted {} with the prefix {prefix:?}",
        counted(count, "key")
    ));
    let remedy = space_remedy(&survey.up[0], access, prefix)
        .map_err(|error| format!("cannot check the alarms: {error}"))?;
    if let Some(commands) = remedy {
        note(format_args!(
            "The cluster still rejects writes (alarm NOSPACE), because deleted keys take space until a compaction. \
             To discard the history of all keys, run these with the same connection flags:\n{commands}"
        ));
    }
    Ok(())
}

/// Returns the commands that make a full cluster writable; `None` if it is not full.
fn space_remedy(
    member: &Reached,
    access: &Access,
    prefix: &str,
) -> Result<Option<String>, Failure> {
    let status: StatusResponse =
        access.call(&member.endpoint, Method::Status, &(), CALL_TIME_MAX)?;
    if !status.errors.iter().any(|error| error.contains("NOSPACE")) {
        return Ok(None);
    }
    let revision = match member.prefix_shard(access, prefix, CALL_TIME_MAX)? {
        Some(shard) => format!("--shard {} {}", shard.id, shard.revision),
        None => status.header.unwrap_or_default().revision.to_string(),
    };
    Ok(Some(format!(
        "  kontiki ctl compaction --physical {revision}\n  kontiki ctl defrag --cluster\n  kontiki ctl alarm disarm"
    )))
}

fn delete_numbered(endpoint: &Endpoint, access: &Access, prefix: &str) -> Result<u64, Failure> {
    let is_numbered = |pair: &KeyValue| {
        pair.key
            .strip_prefix(prefix.as_bytes())
            .is_some_and(|rest| match rest {
                [_, b'0'..=b'9', b'/', number @ ..] if !number.is_empty() => {
                    number.iter().all(u8::is_ascii_digit)
                }
                number => number.iter().all(u8::is_ascii_digit),
            })
    };
    let after = |pair: &KeyValue| [&pair.key[..], &[0]].concat().into();
    // The colon follows the digits.
    let mut read = messages::range(
        format!("{prefix}0").as_bytes(),
        format!("{prefix}:").as_bytes(),
        false,
    );
    (read.keys_only, read.limit) = (true, PAGE_KEYS_MAX);
    let mut count = 0;
    loop {
        let page: RangeResponse = access.call(endpoint, Method::Range, &read, CALL_TIME_MAX)?;
        for own in page.kvs.split(|pair| !is_numbered(pair)) {
            let Some((first, last)) = own.first().zip(own.last()) else {
                continue;
            };
            let delete = DeleteRangeRequest {
                key: first.key.clone(),
                range_end: after(last),
                prev_kv: false,
            };
            let response: DeleteRangeResponse =
                access.call(endpoint, Method::DeleteRange, &delete, CALL_TIME_MAX)?;
            count += response.deleted.unsigned_abs();
        }
        match page.kvs.last() {
            Some(last) if page.more => read.key = after(last),
            _ => return Ok(count),
        }
    }
}
