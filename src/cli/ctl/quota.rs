//! `kontiki quota`: sets, lists and removes the quotas of prefixes.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use kontiki_client::size::parse_bytes;
use kontiki_client::{CallError, Client, Code, Request};
use kontiki_etcd::api::pb::kontiki::{Quota, QuotasRequest, RemoveQuotaRequest, SetQuotaRequest};
use kontiki_etcd::api::quotas::NO_LIMIT;
use serde_json::{Value, json};

use super::output::{Format, Table, size};
use super::quoting::quote_if_needed;
use crate::connect::flags::Flags;
use crate::terminal::failure::{Failure, Outcome, finish};
use crate::terminal::{print, print_line};

#[derive(Args)]
pub(crate) struct Quotas {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    flags: Flags,
}

#[derive(Subcommand)]
enum Command {
    /// Limit the keys that begin with a prefix. Limits that are not named stay as they are
    #[command(after_help = "Example:
  kontiki quota set /apps/shop/ --bytes 100MB --keys 50000 --writes 200/s")]
    Set {
        prefix: String,
        /// Plain size with the history, such as 100MB, or none
        #[arg(long, value_name = "SIZE", value_parser = bytes_limit)]
        bytes: Option<i64>,
        /// Number of keys, or none
        #[arg(long, value_name = "COUNT", value_parser = keys_limit)]
        keys: Option<i64>,
        /// Puts per second, such as 200/s, or none
        #[arg(long, value_name = "RATE", value_parser = writes_limit)]
        writes: Option<i64>,
    },
    /// Show each quota with its use
    #[command(after_help = "Example:
  kontiki quota list")]
    List,
    /// Remove the quota of a prefix. Its keys stay
    #[command(after_help = "Example:
  kontiki quota remove /apps/shop/")]
    Remove { prefix: String },
}

impl Quotas {
    pub(crate) fn run(self) -> ExitCode {
        finish(self.command.run(&self.flags))
    }
}

impl Command {
    fn run(self, flags: &Flags) -> Outcome {
        let client = &mut flags.client()?;
        match self {
            Command::Set {
                prefix,
                bytes,
                keys,
                writes,
            } => {
                let request = SetQuotaRequest {
                    prefix,
                    bytes,
                    keys,
                    writes_per_second: writes,
                };
                call(client, &request)?;
                print_line(format!("Set the quota of {}", name(&request.prefix)))
            }
            Command::List => show(flags, &call(client, &QuotasRequest {})?.quotas),
            Command::Remove { prefix } => {
                let request = RemoveQuotaRequest { prefix };
                call(client, &request)?;
                print_line(format!("Removed the quota of {}", name(&request.prefix)))
            }
        }
    }
}

/// Returns a row for each quota, with its use beside its limits.
pub(crate) fn table(quotas: &[Quota]) -> Table {
    let row = |quota: &Quota| {
        let counted = |text| {
            if quota.is_counted {
                text
            } else {
                "counting".to_owned()
            }
        };
        let beside = |used: String, limit: i64, text: fn(i64) -> String| match limit {
            NO_LIMIT => used,
            _ => format!("{used} of {}", text(limit)),
        };
        let number = |number: i64| number.to_string();
        vec![
            name(&quota.prefix),
            quota.number.to_string(),
            beside(
                counted(size(quota.bytes.cast_signed())),
                quota.bytes_limit,
                size,
            ),
            counted(size(quota.freeable_bytes.cast_signed())),
            beside(counted(quota.keys.to_string()), quota.keys_limit, number),
            beside(
                quota.writes_per_second.to_string(),
                quota.writes_per_second_limit,
                number,
            ),
        ]
    };
    let titles = "prefix, number, bytes, compaction frees, keys, writes/s";
    Table::new(titles, quotas.iter().map(row)).with_names_first()
}

pub(crate) fn json(quotas: &[Quota]) -> Value {
    let object = |quota: &Quota| {
        let counted = |number: u64| quota.is_counted.then_some(number);
        let limit = |limit: i64| (limit != NO_LIMIT).then_some(limit);
        json!({
            "prefix": quota.prefix,
            "number": quota.number,
            "bytes": counted(quota.bytes),
            "bytes_limit": limit(quota.bytes_limit),
            "freeable_bytes": counted(quota.freeable_bytes),
            "keys": counted(quota.keys),
            "keys_limit": limit(quota.keys_limit),
            "writes_per_second": quota.writes_per_second,
            "writes_per_second_limit": limit(quota.writes_per_second_limit),
        })
    };
    quotas.iter().map(object).collect()
}

fn show(flags: &Flags, quotas: &[Quota]) -> Outcome {
    match flags.printer().format {
        Format::Simple if quotas.is_empty() => print_line("No prefix has a quota"),
        Format::Simple => print(table(quotas).bare()),
        Format::Table => print(table(quotas).with_frame()),
        Format::Json => print_line(json(quotas).to_string()),
        Format::Fields | Format::Protobuf => Err(flags.printer().unsupported()),
    }
}

fn call<R: Request>(client: &mut Client, request: &R) -> Result<R::Response, Failure> {
    client.call(request).map_err(|error: CallError| match error.cause().has_code(Code::Unimplemented) {
        true => Failure::error(format!(
            "{} has no quotas by prefix: it is an etcd, or a Kontiki before 0.6.0. Upgrade all members first",
            client.endpoint()
        )),
        false => error.into(),
    })
}

fn name(prefix: &str) -> String {
    quote_if_needed(prefix.as_bytes())
}

fn bytes_limit(text: &str) -> Result<i64, String> {
    match text {
        "none" => Ok(NO_LIMIT),
        _ => Ok(parse_bytes(text)
            .map_err(|error| error.to_string())?
            .cast_signed()),
    }
}

fn keys_limit(text: &str) -> Result<i64, &'static str> {
    count_limit(text).ok_or("use a whole number such as 50000, or none")
}

fn writes_limit(text: &str) -> Result<i64, &'static str> {
    count_limit(text.strip_suffix("/s").unwrap_or(text))
        .ok_or("use a whole number of puts per second such as 200/s, or none")
}

fn count_limit(text: &str) -> Option<i64> {
    match text {
        "none" => Some(NO_LIMIT),
        _ => text.parse().ok().filter(|count| *count >= 0),
    }
}
