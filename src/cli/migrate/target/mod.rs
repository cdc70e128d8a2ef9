//! The new cluster: collects revisions of the source into batches, and sends these and the other steps.

mod deletions;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kontiki_client::{Client, Request, Retry, TICK};
use kontiki_engine::keyspace::auth::AuthError;
use kontiki_engine::keyspace::write::copy::{CopyBatch, CopyError, PLACEHOLDERS_MAX, Version};
use kontiki_engine::shard::event::{MigrationRefusal, MigrationStep, Refusal};
use kontiki_etcd::api::pb::etcdserverpb::RangeRequest;
use kontiki_etcd::api::pb::kontiki::{MigrateRequest, MigrationRequest, MigrationResponse};
use kontiki_etcd::api::status::Code;

use super::refusal;
use super::retries::Retries;
use crate::connect::keys::{self, ZERO};
use crate::terminal::failure::{Failure, Outcome};

/// Size of a batch of several revisions. It fits into a message whatever `--max-request-bytes` is.
const BATCH_BYTES_MAX: usize = 256 << 10;
/// Leases in one batch.
const BATCH_LEASES_MAX: usize = 4_096;
/// Most placeholders that the leader should have to add to the last revision of a batch.
const FILLED_SUBS_MAX: u32 = 1_024;
/// Keys in one read of the new cluster.
const PAGE_KEYS_MAX: i64 = 10_000;

/// Reason why copying cannot continue as it is.
#[derive(Debug, thiserror::Error)]
pub(super) enum Setback {
    /// Ends the command.
    #[error(transparent)]
    Fatal(#[from] Failure),
    #[error("another command has changed the copy during the load of a snapshot")]
    Overtaken,
    /// Only a new snapshot leads on.
    #[error("{0}")]
    NeedsSnapshot(String),
}

pub(super) struct Target {
    pub(super) client: Client,
    pub(super) retries: Retries,
    /// An error text for each endpoint that could not be reached at the start.
    pub(super) unreachable: Vec<String>,
    /// Last revision that the cluster is known to have.
    pub(super) revision: i64,
    /// Compacted revision of the source, as far as it is known.
    pub(super) source_floor: i64,
    /// Alarm of the cut-over that this command makes; zero for none.
    pub(super) alarm_id: u64,
    /// Versions and leases that are not sent yet, and the size of the versions.
    versions: Vec<Version>,
    leases: BTreeMap<i64, i64>,
    size_bytes: usize,
}

impl Target {
    pub(super) fn new(mut client: Client) -> Target {
        (client.settings.is_local, client.settings.shard) = (true, None);
        client.settings.request_bytes_max = u64::MAX;
        Target {
            client,
            retries: Retries::default(),
            unreachable: Vec::new(),
            revision: 0,
            source_floor: 0,
            alarm_id: 0,
            versions: Vec::new(),
            leases: BTreeMap::new(),
            size_bytes: 0,
        }
    }

    pub(super) fn call<R: Request>(&mut self, request: &R) -> Outcome<R::Response> {
        loop {
            let outcome = self.client.call(request).map_err(Failure::from);
            let Some(error) = self.retries.transient(&outcome) else {
                return outcome;
            };
            self.retries
                .back_off("the new cluster", &mut self.client, error)?;
        }
    }

    pub(super) fn state(&mut self) -> Outcome<MigrationResponse> {
        self.call(&MigrationRequest {}).map_err(|error| {
            if is_login_rejected(&error) {
                let text = format!(
                    "cannot log in to the new cluster: {error}. Give its own login as --user, and the source's as \
                     --from-user"
                );
                return Failure::new(error.exit_code(), text);
            }
            if !error.has_code(Code::Unimplemented) {
                return error;
            }
            Failure::error(format!(
                "{} is not a Kontiki that can migrate: --endpoints names the new cluster, and --from the source",
                self.client.endpoint()
            ))
        })
    }

    pub(super) fn step(&mut self, step: &MigrationStep) -> Outcome {
        let step = step.encode().into();
        self.call(&MigrateRequest { step }).map(drop)
    }

    fn copy(&mut self, batch: CopyBatch) -> Outcome {
        let alarm_id = self.alarm_id;
        let step = MigrationStep::Copy { batch, alarm_id };
        // `start` waits for the end of another command's cut-over.
        let waits = self.retries.is_endless;
        let is_held = |error: &Failure| waits && error.is(refusal(MigrationRefusal::OtherAlarm));
        Retry::every(TICK).run(is_held, || self.step(&step))
    }

    /// Returns false if the last revision lacks so many compacted changes that their placeholders would make it large.
    pub(super) fn may_end_batch(&self) -> bool {
        let is_sparse =
            |last: &Version| last.main < self.source_floor && last.sub > FILLED_SUBS_MAX;
        !self.versions.last().is_some_and(is_sparse)
    }

    /// Drops what is not sent, and continues at the cluster's revision.
    pub(super) fn rewind(&mut self) -> Outcome<MigrationResponse> {
        let state = self.state()?;
        (self.versions, self.leases, self.size_bytes) = Default::default();
        self.revision = state.header.unwrap_or_default().revision;
        Ok(state)
    }

    /// Returns the last revision that is sent or collected.
    pub(super) fn last(&self) -> i64 {
        self.versions.last().map_or(self.revision, |last| last.main)
    }

    /// Collects a lease, for the next batch.
    pub(super) fn add_lease(&mut self, id: i64, ttl_seconds: i64) -> Result<(), Setback> {
        if self.leases.len() >= BATCH_LEASES_MAX {
            self.flush()?;
        }
        self.leases.insert(id, ttl_seconds);
        Ok(())
    }

    pub(super) fn end_leases(&mut self, ids: &[i64]) -> Outcome {
        ids.chunks(BATCH_LEASES_MAX).try_for_each(|ids| {
            self.copy(CopyBatch {
                ended: ids.to_vec(),
                ..CopyBatch::default()
            })
        })
    }

    /// Collects the versions of one revision, unless the cluster has it.
    pub(super) fn add(&mut self, versions: Vec<Version>) -> Result<(), Setback> {
        let Some(main) = versions.first().map(|first| first.main) else {
            return Ok(());
        };
        let size_bytes = size_bytes(&versions);
        if main > self.last()
            && self.size_bytes + size_bytes > BATCH_BYTES_MAX
            && self.may_end_batch()
        {
            self.flush()?;
        }
        if main <= self.last() {
            return Ok(());
        }
        if has_many_deletions(&versions)
            && main == self.revision + 1
            && self.send_short(&versions)?
        {
            return Ok(());
        }
        self.size_bytes += size_bytes;
        self.versions.extend(versions);
        Ok(())
    }

    /// Sends what is collected, and the source's floor.
    pub(super) fn flush(&mut self) -> Result<(), Setback> {
        self.send(Vec::new(), self.last())
    }

    /// Sends what is collected, and deletes key ranges in the revision `last`.
    pub(super) fn send(&mut self, deleted: Vec<(Bytes, Bytes)>, last: i64) -> Result<(), Setback> {
        let floor = self.source_floor.min(self.last());
        if floor < self.source_floor {
            mark_incomplete(&mut self.versions);
        }
        let is_too_sparse = |one: &Version| one.main == floor && one.sub > PLACEHOLDERS_MAX;
        if self.versions.iter().any(is_too_sparse) {
            return Err(Failure::error(format!(
                "cannot copy revision {floor}, which is compacted and has more than {PLACEHOLDERS_MAX} changes before \
                 a put: compact the source past that revision"
            ))
            .into());
        }
        let batch = CopyBatch {
            after: self.revision,
            versions: std::mem::take(&mut self.versions),
            deleted,
            floor,
            leases: std::mem::take(&mut self.leases).into_iter().collect(),
            ended: Vec::new(),
        };
        self.size_bytes = 0;
        self.send_batch(batch, last)
    }

    /// Sends a batch that ends with the revision `last`, as far as the cluster lacks it.
    fn send_batch(&mut self, mut batch: CopyBatch, last: i64) -> Result<(), Setback> {
        while let Err(error) = self.copy(batch.clone()) {
            if error.has_code(Code::ResourceExhausted) && batch.size_bytes() > BATCH_BYTES_MAX
                || error.is(Refusal::TooLarge)
            {
                return Err(Failure::error(format!(
                    "cannot copy revision {last}, which has {} bytes: {error}. Raise --max-request-bytes of the new \
                     members, or compact the source past that revision. A live value above 15 MiB needs a restore",
                    batch.size_bytes()
                ))
                .into());
            }
            if !error.is(refusal(CopyError::Moved)) {
                return Err(error.into());
            }
            // Another command was faster, or the response to this batch was lost.
            let state = self.state()?;
            let head = state.header.unwrap_or_default().revision;
            if head < state.whole_from.max(batch.after) {
                return Err(Setback::Overtaken);
            }
            batch.after = head;
            batch.versions.retain(|version| version.main > head);
            batch.deleted.retain(|_| last > head);
        }
        self.revision = last.max(batch.after);
        Ok(())
    }

    /// Returns ranges that delete all keys of the cluster that are not in `kept`, and contain no key of `kept`.
    pub(super) fn ranges_without(
        &mut self,
        kept: &BTreeSet<Bytes>,
    ) -> Result<Vec<(Bytes, Bytes)>, Setback> {
        let mut ranges = Vec::<(Bytes, Bytes)>::new();
        self.scan(ZERO, ZERO, &mut |key| {
            let end = kept.range(key.clone()..).next();
            let is_covered = |(_, last): &(Bytes, Bytes)| last == end.unwrap_or(&ZERO);
            if end != Some(&key) && !ranges.last().is_some_and(is_covered) {
                ranges.push((Bytes::copy_from_slice(&key), end.cloned().unwrap_or(ZERO)));
            }
        })?;
        Ok(ranges)
    }

    /// Shows the keys of a range at [`Target::revision`], in their order.
    fn scan(&mut self, key: Bytes, end: Bytes, each: &mut dyn FnMut(Bytes)) -> Result<(), Setback> {
        let mut request = RangeRequest {
            key,
            range_end: end,
            revision: self.revision,
            limit: PAGE_KEYS_MAX,
            keys_only: true,
            serializable: true,
            ..RangeRequest::default()
        };
        loop {
            let page = match self.call(&request) {
                // The revision is compacted, or this member does not have it yet.
                Err(error) if error.has_code(Code::OutOfRange) => return Err(Setback::Overtaken),
                page => page?,
            };
            let next = page.kvs.last().map(|last| keys::after(&last.key));
            page.kvs.into_iter().for_each(|pair| each(pair.key));
            match next.filter(|_| page.more) {
                Some(next) => request.key = next,
                None => return Ok(()),
            }
        }
    }
}

fn is_login_rejected(error: &Failure) -> bool {
    let is = |one| matches!(error, Failure::Client(call) if call.cause().is(one));
    is(AuthError::LoginFailed) || is(AuthError::NoPassword) || is(AuthError::UserEmpty)
}

/// Appends a placeholder to the last revision, so that a watch from there is told that it is compacted.
pub(super) fn mark_incomplete(versions: &mut Vec<Version>) {
    let after = |last: &Version| Version::placeholder(last.main, last.sub.saturating_add(1));
    versions.extend(versions.last().map(after));
}

fn size_bytes<'a>(versions: impl IntoIterator<Item = &'a Version>) -> usize {
    versions.into_iter().map(Version::size_bytes).sum()
}

/// Returns whether the deletions of a revision alone exceed a batch.
pub(super) fn has_many_deletions(versions: &[Version]) -> bool {
    size_bytes(versions.iter().filter(|version| version.create == 0)) > BATCH_BYTES_MAX
}
