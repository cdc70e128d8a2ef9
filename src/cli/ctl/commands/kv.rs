//! `get`, `put`, `del` and `compaction`. The first three are also the requests of a transaction.

use std::ffi::OsString;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, Parser, ValueEnum};
use kontiki_client::{Client, pause};
use kontiki_etcd::api::method::Method;
use kontiki_etcd::api::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use kontiki_etcd::api::pb::etcdserverpb::{self as pb, request_op::Request};

use super::lease::lease_id;
use crate::connect::keys::{Keys, bytes};
use crate::ctl::output::{Format, Printer};
use crate::ctl::quoting::quote;
use crate::terminal::failure::{Failure, Outcome};
use crate::terminal::{self, print_line};

/// Time to interrupt `del a b`, which may have been meant for two keys.
const RANGE_DELETE_DELAY: Duration = Duration::from_secs(2);

#[derive(Parser)]
pub(crate) enum Operation {
    /// Print a key or a range of keys
    Get(Get),
    /// Set the value of a key
    Put(Put),
    /// Delete a key or a range of keys
    Del(Del),
}

#[derive(Args)]
pub(crate) struct Get {
    #[command(flatten)]
    keys: Keys,
    /// Linearizable, or serializable: from the state of one member
    #[arg(long, default_value = "l", value_parser = ["l", "s"])]
    consistency: String,
    /// Direction of the order
    #[arg(long, ignore_case = true)]
    order: Option<Order>,
    /// Field of the order
    #[arg(long, ignore_case = true, default_value = "key")]
    sort_by: SortBy,
    /// Most keys to print; 0 for all
    #[arg(long, default_value_t)]
    limit: i64,
    /// Revision to read at; 0 for the newest
    #[arg(long, default_value_t)]
    rev: i64,
    /// Leave out the values
    #[arg(long, conflicts_with = "count_only")]
    keys_only: bool,
    /// Only count the keys; needs --write-out=fields
    #[arg(long)]
    count_only: bool,
    /// Leave out the keys
    #[arg(long)]
    print_value_only: bool,
    /// Skip keys created before this revision
    #[arg(long, default_value_t)]
    min_create_rev: i64,
    /// Skip keys created after this revision
    #[arg(long, default_value_t)]
    max_create_rev: i64,
    /// Skip keys last changed before this revision
    #[arg(long, default_value_t)]
    min_mod_rev: i64,
    /// Skip keys last changed after this revision
    #[arg(long, default_value_t)]
    max_mod_rev: i64,
    /// Receive the range in several messages
    #[arg(long)]
    stream: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Order {
    Ascend,
    Descend,
}

#[derive(Clone, Copy, ValueEnum)]
enum SortBy {
    Key = SortTarget::Key as isize,
    Version = SortTarget::Version as isize,
    Create = SortTarget::Create as isize,
    Modify = SortTarget::Mod as isize,
    Value = SortTarget::Value as isize,
}

#[derive(Args)]
pub(crate) struct Put {
    key: OsString,
    /// Value; without it, the standard input
    #[arg(conflicts_with = "ignore_value")]
    value: Option<OsString>,
    /// Lease of the key, in hexadecimal
    #[arg(long, default_value = "0")]
    lease: String,
    /// Print the pair that is replaced
    #[arg(long)]
    prev_kv: bool,
    /// Keep the value
    #[arg(long)]
    ignore_value: bool,
    /// Keep the lease
    #[arg(long)]
    ignore_lease: bool,
}

#[derive(Args)]
pub(crate) struct Del {
    #[command(flatten)]
    keys: Keys,
    /// Print the deleted pairs
    #[arg(long)]
    prev_kv: bool,
    /// Delete a range without warning and delay
    #[arg(long)]
    range: bool,
}

#[derive(Args)]
pub(crate) struct Compaction {
    revision: i64,
    /// Wait until the space is reclaimed
    #[arg(long)]
    physical: bool,
}

impl Operation {
    pub(super) fn run(self, mut client: Client, out: Printer) -> Outcome {
        match self {
            Operation::Get(get) => get.run(client, out),
            Operation::Put(put) => {
                let response = client.call(&put.request()?)?;
                out.show(&response, put_text(&response, out))
            }
            Operation::Del(del) => {
                let response = client.call(&del.request())?;
                out.show(&response, del_text(&response, out))
            }
        }
    }

    pub(super) fn request(&self) -> Outcome<pb::RequestOp> {
        Ok(operation(match self {
            Operation::Get(get) => Request::RequestRange(get.request()?),
            Operation::Put(Put {
                value: None,
                ignore_value: false,
                ..
            }) => return Err(Failure::arguments("put needs a value in a transaction")),
            Operation::Put(put) => Request::RequestPut(put.request()?),
            Operation::Del(del) => Request::RequestDeleteRange(del.request()),
        }))
    }
}

impl Get {
    fn run(&self, mut client: Client, out: Printer) -> Outcome {
        if self.count_only && out.format != Format::Fields {
            return Err(Failure::arguments("--count-only needs --write-out=fields"));
        }
        if self.print_value_only && out.format != Format::Simple {
            return Err(Failure::arguments(
                "--print-value-only needs --write-out=simple",
            ));
        }
        let request = self.request()?;
        let response = if self.stream {
            streamed(client, &request)?
        } else {
            client.call(&request)?
        };
        if self.print_value_only {
            return terminal::print(out.lines(response.kvs.iter().map(|pair| &pair.value[..])));
        }
        out.show(&response, out.pairs(&response.kvs))
    }

    fn request(&self) -> Outcome<pb::RangeRequest> {
        for (name, min, max) in [
            ("create", self.min_create_rev, self.max_create_rev),
            ("mod", self.min_mod_rev, self.max_mod_rev),
        ] {
            if 0 < max && max < min {
                return Err(Failure::unsupported(format!(
                    "--min-{name}-rev is above --max-{name}-rev"
                )));
            }
        }
        let sort_order = match (self.order, self.sort_by) {
            // Keys ascend anyway, and a member that need not sort can stop at the limit.
            (None, _) | (Some(Order::Ascend), SortBy::Key) => SortOrder::None,
            (Some(Order::Ascend), _) => SortOrder::Ascend,
            (Some(Order::Descend), _) => SortOrder::Descend,
        };
        let (key, range_end) = self.keys.range();
        Ok(pb::RangeRequest {
            key,
            range_end,
            limit: self.limit,
            revision: self.rev.max(0),
            sort_order: sort_order.into(),
            sort_target: self.sort_by as i32,
            serializable: self.consistency == "s",
            keys_only: self.keys_only,
            count_only: self.count_only,
            min_mod_revision: self.min_mod_rev.max(0),
            max_mod_revision: self.max_mod_rev.max(0),
            min_create_revision: self.min_create_rev.max(0),
            max_create_revision: self.max_create_rev.max(0),
        })
    }
}

impl Put {
    fn request(&self) -> Outcome<pb::PutRequest> {
        let value = match &self.value {
            Some(value) => bytes(value),
            None if self.ignore_value => Bytes::new(),
            None => Some(Bytes::from(terminal::read_all()?))
                .filter(|input| !input.is_empty())
                .ok_or_else(|| {
                    Failure::arguments("put needs a value, as an argument or as input")
                })?,
        };
        Ok(pb::PutRequest {
            key: bytes(&self.key),
            value,
            lease: lease_id(&self.lease)?,
            prev_kv: self.prev_kv,
            ignore_value: self.ignore_value,
            ignore_lease: self.ignore_lease,
        })
    }
}

impl Del {
    fn request(&self) -> pb::DeleteRangeRequest {
        let (key, range_end) = self.keys.range();
        if self.keys.range_end.is_some() && !self.range {
            eprintln!(
                "Warning: Keys between {} and {} will be deleted. Please interrupt the command within next {} seconds \
                 to cancel. You can provide `--range` flag to avoid the delay.",
                quote(&key),
                quote(&range_end),
                RANGE_DELETE_DELAY.as_secs()
            );
            pause(RANGE_DELETE_DELAY);
        }
        pb::DeleteRangeRequest {
            key,
            range_end,
            prev_kv: self.prev_kv,
        }
    }
}

impl Compaction {
    pub(super) fn run(self, mut client: Client) -> Outcome {
        let Compaction { revision, physical } = self;
        client.call(&pb::CompactionRequest { revision, physical })?;
        print_line(format!("compacted revision {revision}"))
    }
}

pub(super) fn operation(request: Request) -> pb::RequestOp {
    pb::RequestOp {
        request: Some(request),
    }
}

pub(super) fn put_text(response: &pb::PutResponse, out: Printer) -> Vec<u8> {
    [b"OK\n".to_vec(), out.pairs(&response.prev_kv)].concat()
}

pub(super) fn del_text(response: &pb::DeleteRangeResponse, out: Printer) -> Vec<u8> {
    [
        format!("{}\n", response.deleted).into_bytes(),
        out.pairs(&response.prev_kvs),
    ]
    .concat()
}

/// Joins the messages of a range. The last message has the header and the count.
fn streamed(mut client: Client, request: &pb::RangeRequest) -> Outcome<pb::RangeResponse> {
    client.stream(Method::RangeStream.path(), &[])?;
    client.send(request, true)?;
    let due = client.deadline();
    let (mut kvs, mut last) = (Vec::new(), pb::RangeResponse::default());
    while let Some(part) = client.receive::<pb::RangeStreamResponse>(due)? {
        last = part.range_response.unwrap_or_default();
        kvs.append(&mut last.kvs);
    }
    Ok(pb::RangeResponse { kvs, ..last })
}
