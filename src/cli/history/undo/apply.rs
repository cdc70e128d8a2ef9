//! The writes of a plan, as guarded transactions. A step may be sent twice, because its guards fail the second time.

use kontiki_client::{ClientError, Code};
use kontiki_etcd::api::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kontiki_etcd::api::pb::etcdserverpb::request_op::Request;
use kontiki_etcd::api::pb::etcdserverpb::{self as pb, TxnRequest};
use kontiki_etcd::api::status;
use prost::Message as _;

use super::file::PlanFile;
use super::plan::{CHANGED, Content, Entry, Totals, print_stay};
use crate::history::cluster::{Cluster, RETRY};
use crate::history::text::{Lines, counted};
use crate::terminal::failure::{Failure, Outcome};
use crate::terminal::progress;

/// Default limits of etcd for a transaction, less the header with the user's name that the member adds.
const STEP_KEYS_MAX: usize = 128;
const STEP_BYTES_MAX: usize = (3 << 19) - 512;

/// Size of the step that is being filled.
#[derive(Default)]
pub(super) struct StepSize {
    count: usize,
    size_bytes: usize,
}

struct Writer<'a> {
    cluster: &'a mut Cluster,
    out: &'a mut Lines,
    done_count: u64,
    stay_count: u64,
    /// Whether a value was too large. The file may have its only copy.
    has_large: bool,
    /// First and last revision of the writes.
    revisions: Option<(i64, i64)>,
}

impl StepSize {
    /// Returns whether the entry begins a new step.
    pub(super) fn add(&mut self, entry: &Entry) -> bool {
        let size_bytes = transaction(std::slice::from_ref(entry)).encoded_len();
        if self.count == STEP_KEYS_MAX || self.size_bytes + size_bytes > STEP_BYTES_MAX {
            *self = StepSize::default();
        }
        self.count += 1;
        self.size_bytes += size_bytes;
        self.count == 1
    }
}

/// Writes the entries of the file. Returns the number of keys that stay although the plan would write them.
pub(super) fn run(
    cluster: &mut Cluster,
    file: &PlanFile,
    totals: &Totals,
    out: &mut Lines,
) -> Outcome<u64> {
    let mut writer = Writer {
        cluster,
        out,
        done_count: 0,
        stay_count: 0,
        has_large: false,
        revisions: None,
    };
    let (mut step, mut size) = (Vec::new(), StepSize::default());
    for (index, entry) in (0..).zip(file.entries()?) {
        let entry = entry?;
        if entry.stays {
            continue;
        }
        if size.add(&entry) && !step.is_empty() {
            writer.write(std::mem::take(&mut step))?;
            if !writer.has_large {
                file.note_finished(index)?;
            }
            let count = totals.put_count + totals.delete_count;
            progress::update(format!("{} of {count} keys written", writer.done_count));
        }
        step.push(entry);
    }
    writer.write(step)?;
    let revisions = match writer.revisions {
        None => String::new(),
        Some((first, last)) if first == last => format!(", in revision {first}"),
        Some((first, last)) => format!(", in revisions {first}-{last}"),
    };
    writer.out.push(format!(
        "undone: {}{revisions}",
        counted(writer.done_count, "key")
    ))?;
    match writer.has_large {
        true => Err(Failure::error(
            "some values exceed the cluster's --max-request-bytes: raise that limit",
        )),
        false => Ok(writer.stay_count),
    }
}

impl Writer<'_> {
    fn write(&mut self, mut step: Vec<Entry>) -> Outcome {
        while !step.is_empty() {
            let request = transaction(&step);
            let client = &mut self.cluster.client;
            let response = match RETRY.run(Failure::is_transient, || Ok(client.call(&request)?)) {
                Err(failure) if is_too_large(&failure) => return self.halve(step),
                response => response?,
            };
            let revision = response.header.ok_or(ClientError::Nonsense)?.revision;
            if response.succeeded {
                self.done_count += step.len() as u64;
                self.revisions = Some((self.revisions.map_or(revision, |known| known.0), revision));
                break;
            }
            step = self.without_changed(step, revision)?;
        }
        Ok(())
    }

    fn halve(&mut self, mut step: Vec<Entry>) -> Outcome {
        if let [entry] = &step[..] {
            self.has_large = true;
            return self.leave(entry, "the write exceeds --max-request-bytes");
        }
        let rest = step.split_off(step.len() / 2);
        self.write(step)?;
        self.write(rest)
    }

    /// Returns the entries whose guards have held at `revision`.
    fn without_changed(&mut self, step: Vec<Entry>, revision: i64) -> Outcome<Vec<Entry>> {
        let keys = Vec::from_iter(step.iter().map(|entry| entry.key.clone()));
        let mut found = self.cluster.look_up(&keys, revision)?;
        let mut left = Vec::new();
        for entry in step {
            let current = found.seek(&entry.key)?;
            if Content::of(current.as_ref()) == entry.old {
                self.done_count += 1;
            } else if entry.guard == Some(current.map_or(0, |current| current.mod_revision)) {
                left.push(entry);
            } else {
                self.leave(&entry, CHANGED)?;
            }
        }
        match left.len() < keys.len() {
            true => Ok(left),
            false => Err(ClientError::Nonsense.into()),
        }
    }

    fn leave(&mut self, entry: &Entry, reason: &str) -> Outcome {
        self.stay_count += 1;
        print_stay(&entry.key, reason, self.out)?;
        self.out.flush()
    }
}

/// gRPC's limits of a message have the same code as a full store.
fn is_too_large(failure: &Failure) -> bool {
    failure.is(status::REQUEST_TOO_LARGE)
        || failure.is(status::TOO_MANY_OPERATIONS)
        || failure.has_code(Code::ResourceExhausted)
            && failure.to_string().contains("larger than max")
}

fn transaction(step: &[Entry]) -> TxnRequest {
    let guard = |entry: &Entry| pb::Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: entry.key.clone(),
        target_union: Some(TargetUnion::ModRevision(entry.guard.unwrap_or_default())),
        ..pb::Compare::default()
    };
    let write = |entry: &Entry| {
        let key = entry.key.clone();
        let request = Some(match &entry.old {
            Some(old) => Request::RequestPut(pb::PutRequest {
                key,
                value: old.value.clone(),
                ..pb::PutRequest::default()
            }),
            None => Request::RequestDeleteRange(pb::DeleteRangeRequest {
                key,
                ..pb::DeleteRangeRequest::default()
            }),
        });
        pb::RequestOp { request }
    };
    TxnRequest {
        compare: step.iter().map(guard).collect(),
        success: step.iter().map(write).collect(),
        failure: Vec::new(),
    }
}
