//! Regular compactions through the public API, so that the store stays small during a long run.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use kontiki_harness::messages::{CompactionRequest, StatusResponse};
use serde::{Deserialize, Serialize};

use super::{RunError, RunSpec, Survey};
use crate::report::number::counted;
use crate::result::RunResult;
use crate::wire::{Access, CallError, Endpoint, Method};

/// Time limit of one compaction.
const PATIENCE: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compactions {
    pub done: u64,
    /// Highest compacted revision.
    pub revision: i64,
    /// Failed compactions, with those without a response in time.
    pub failed: u64,
    pub first_failure: Option<String>,
}

impl Compactions {
    /// Compacts up to the `wanted` revision, unless that is done already.
    fn advance(&mut self, endpoint: &Endpoint, access: &Access, wanted: Result<i64, CallError>) {
        if matches!(wanted, Ok(revision) if revision <= self.revision) {
            return;
        }
        match wanted
            .and_then(|revision| compact(endpoint, access, revision, false).map(|()| revision))
        {
            Ok(revision) => {
                self.done += 1;
                self.revision = revision;
            }
            Err(error) => {
                self.failed += 1;
                self.first_failure.get_or_insert_with(|| error.to_string());
            }
        }
    }
}

/// Calls `load`. Meanwhile compacts up to the `wanted` revision after every interval, through the members in turn.
pub(crate) fn compact_beside(
    endpoints: &[Endpoint],
    access: &Access,
    every: Duration,
    mut wanted: impl FnMut(&Endpoint) -> Result<i64, CallError> + Send,
    load: impl FnOnce(),
) -> Compactions {
    let mut compactions = Compactions::default();
    std::thread::scope(|scope| {
        // Dropping the sender ends the compactions, even during a panic.
        let (_running, end) = mpsc::sync_channel::<()>(0);
        let is_due = move |_: &_| end.recv_timeout(every) == Err(RecvTimeoutError::Timeout);
        scope.spawn(|| {
            for endpoint in endpoints.iter().cycle().take_while(is_due) {
                compactions.advance(endpoint, access, wanted(endpoint));
            }
        });
        load();
    });
    compactions
}

/// Fails if compactions would not free the history of the run's keys. `flag` has asked for them.
pub(crate) fn check_compaction(spec: &RunSpec, found: &Survey, flag: &str) -> Result<(), RunError> {
    let member = &found.up[0];
    let shard = compact(&member.endpoint, &spec.access, 0, false)
        .and_then(|()| member.prefix_shard(&spec.access, &spec.workload.prefix, PATIENCE));
    Err(RunError::Preparation(match shard {
        Ok(None) => return Ok(()),
        Ok(Some(shard)) => format!(
            "{flag} compacts the root shard, but the prefix lies in shard {}; \
             start the members with --auto-compaction-retention instead",
            shard.id
        ),
        Err(error) => {
            format!("cannot compact: {error}; use a user with the role root, or omit {flag}")
        }
    }))
}

/// Calls `load`. Meanwhile discards the history before the previous interval, so that watchers have time to read it.
pub(super) fn during(
    spec: &RunSpec,
    found: &Survey,
    result: &mut RunResult,
    load: impl FnOnce(&mut RunResult),
) {
    let Some(every) = spec.compact_every else {
        return load(result);
    };
    let endpoints = Vec::from_iter(found.up.iter().map(|member| member.endpoint.clone()));
    let (access, mut previous) = (&spec.access, found.up[0].revision());
    let wanted = |endpoint: &Endpoint| {
        revision_at(endpoint, access).map(|now| std::mem::replace(&mut previous, now))
    };
    let mut compactions = compact_beside(&endpoints, access, every, wanted, || load(result));
    if compactions.done == 0 {
        // Otherwise a series of runs that are shorter than the interval would never compact.
        compactions.advance(&endpoints[0], access, Ok(previous));
    }
    let Compactions {
        done,
        revision,
        failed,
        first_failure,
    } = compactions;
    result.workload.parameters.insert(
        "compactions".to_owned(),
        format!("{done}, every {every:?}, up to revision {revision}"),
    );
    result.notes.extend(
        first_failure.map(|why| format!("{} failed, first: {why}", counted(failed, "compaction"))),
    );
}

/// Discards all history, and waits until its space is free.
///
/// Asks `may` after it has read the revision, so no write escapes that check. Returns whether it has compacted.
pub(crate) fn compact_all(
    endpoint: &Endpoint,
    access: &Access,
    may: impl FnOnce() -> bool,
) -> Result<bool, CallError> {
    let revision = revision_at(endpoint, access)?;
    match may() {
        true => compact(endpoint, access, revision, true).map(|()| true),
        false => Ok(false),
    }
}

fn revision_at(endpoint: &Endpoint, access: &Access) -> Result<i64, CallError> {
    let status: StatusResponse = access.call(endpoint, Method::Status, &(), PATIENCE)?;
    Ok(status.header.unwrap_or_default().revision)
}

fn compact(
    endpoint: &Endpoint,
    access: &Access,
    revision: i64,
    physical: bool,
) -> Result<(), CallError> {
    let request = CompactionRequest { revision, physical };
    match access.call(endpoint, Method::Compact, &request, PATIENCE) {
        // The cluster may also compact by itself.
        Err(CallError::Refused { message, .. }) if message.contains("has been compacted") => Ok(()),
        result => result,
    }
}
