//! `make-mirror`: copies the keys at one revision, and then each later revision as a transaction.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use kontiki_client::flags::ClusterFlags;
use kontiki_client::{Client, now};
use kontiki_engine::base::Instant;
use kontiki_etcd::api::pb::etcdserverpb::{self as pb, request_op::Request};
use kontiki_etcd::api::pb::mvccpb::{Event, KeyValue, event::EventType};

use super::kv::operation;
use crate::connect::flags::Flags;
use crate::connect::keys::{after, prefix_range};
use crate::connect::watches::{Watches, cancel_reason};
use crate::terminal::failure::{Failure, Outcome};
use crate::terminal::print_line;

/// Keys of one read of the first copy.
const PAGE_KEYS_MAX: i64 = 1_000;
/// Time between two lines with the number of copied changes.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Args)]
pub(crate) struct Mirror {
    /// Endpoint of the other cluster
    destination: String,
    /// Begin of the keys to copy
    #[arg(long, default_value = "")]
    prefix: OsString,
    /// Copy only the changes from this revision on
    #[arg(long, default_value_t)]
    rev: i64,
    /// Most changes in one transaction; 0 for a whole revision
    #[arg(long, default_value_t = 128)]
    max_txn_ops: usize,
    /// Replacement for the prefix
    #[arg(long, default_value = "", conflicts_with = "no_dest_prefix")]
    dest_prefix: OsString,
    /// Remove the prefix
    #[arg(long)]
    no_dest_prefix: bool,
    #[command(flatten)]
    flags: DestinationFlags,
}

// No doc comment: clap would show it as the help of the command.
#[derive(Args)]
pub(super) struct DestinationFlags {
    /// --cacert for the destination
    #[arg(long)]
    dest_cacert: Option<PathBuf>,
    /// --cert for the destination
    #[arg(long)]
    dest_cert: Option<PathBuf>,
    /// --key for the destination
    #[arg(long)]
    dest_key: Option<PathBuf>,
    /// --insecure-transport for the destination
    #[arg(long, default_value = "true")]
    dest_insecure_transport: bool,
    /// --user for the destination
    #[arg(long)]
    dest_user: Option<String>,
    /// --password for the destination
    #[arg(long)]
    dest_password: Option<String>,
}

impl DestinationFlags {
    /// Returns a client of the destination. It has the limits of the source, and none of its credentials.
    pub(super) fn client(&self, endpoint: &str, mut flags: Flags) -> Outcome<Client> {
        flags.cluster = ClusterFlags {
            endpoints: vec![endpoint.to_owned()],
            cacert: self.dest_cacert.clone(),
            cert: self.dest_cert.clone(),
            key_file: self.dest_key.clone(),
            insecure_transport: Some(self.dest_insecure_transport),
            login: self.dest_user.clone(),
            password: self.dest_password.clone(),
            ..ClusterFlags::default()
        };
        flags.auth_jwt_token = None;
        flags.patient_client()
    }
}

struct Destination {
    client: Client,
    change_count: usize,
    report_due: Instant,
}

impl Mirror {
    pub(super) fn run(self, flags: &Flags) -> Outcome {
        let mut destination = Destination {
            client: self.flags.client(&self.destination, flags.clone())?,
            change_count: 0,
            report_due: now() + REPORT_INTERVAL,
        };
        let mut source = flags.patient_client()?;
        let start_revision = if self.rev > 1 {
            self.rev
        } else {
            self.copy_keys(&mut source, &mut destination)? + 1
        };
        let (key, range_end) = prefix_range(self.prefix.as_bytes());
        let mut watches = Watches::new(source);
        watches.add(pb::WatchCreateRequest {
            key,
            range_end,
            start_revision,
            ..Default::default()
        });
        loop {
            for (_, response) in watches.poll()? {
                if response.canceled {
                    return Err(Failure::error(cancel_reason(&response)));
                }
                self.copy_events(&response.events, &mut destination)?;
            }
            destination.report()?;
        }
    }

    /// Copies the current keys. Returns their revision.
    fn copy_keys(&self, source: &mut Client, destination: &mut Destination) -> Outcome<i64> {
        let (key, range_end) = prefix_range(self.prefix.as_bytes());
        let mut request = pb::RangeRequest {
            key,
            range_end,
            limit: PAGE_KEYS_MAX,
            ..Default::default()
        };
        loop {
            let page = source.call(&request)?;
            if request.revision == 0 {
                request.revision = page.header.unwrap_or_default().revision;
            }
            for pair in &page.kvs {
                destination.write(vec![self.change(EventType::Put, pair)])?;
            }
            match page.kvs.last() {
                Some(last) if page.more => request.key = after(&last.key),
                _ => return Ok(request.revision),
            }
        }
    }

    fn copy_events(&self, events: &[Event], destination: &mut Destination) -> Outcome {
        let revision = |event: &Event| event.kv.as_ref().map(|pair| pair.mod_revision);
        let count_max = if self.max_txn_ops == 0 {
            usize::MAX
        } else {
            self.max_txn_ops
        };
        for batch in events
            .chunk_by(|a, b| revision(a) == revision(b))
            .flat_map(|events| events.chunks(count_max))
        {
            let changes = batch
                .iter()
                .filter_map(|event| Some(self.change(event.r#type(), event.kv.as_ref()?)));
            destination.write(changes.collect())?;
        }
        Ok(())
    }

    fn change(&self, kind: EventType, pair: &KeyValue) -> pb::RequestOp {
        let renames = self.no_dest_prefix || !self.dest_prefix.is_empty();
        let key = match pair.key.strip_prefix(self.prefix.as_bytes()) {
            Some(rest) if renames => Bytes::from([self.dest_prefix.as_bytes(), rest].concat()),
            _ => pair.key.clone(),
        };
        operation(match kind {
            EventType::Put => Request::RequestPut(pb::PutRequest {
                key,
                value: pair.value.clone(),
                ..Default::default()
            }),
            EventType::Delete => Request::RequestDeleteRange(pb::DeleteRangeRequest {
                key,
                ..Default::default()
            }),
        })
    }
}

impl Destination {
    fn write(&mut self, changes: Vec<pb::RequestOp>) -> Outcome {
        self.change_count += changes.len();
        self.client.call(&pb::TxnRequest {
            success: changes,
            ..Default::default()
        })?;
        self.report()
    }

    fn report(&mut self) -> Outcome {
        if now() < self.report_due {
            return Ok(());
        }
        self.report_due = now() + REPORT_INTERVAL;
        print_line(self.change_count.to_string())
    }
}
