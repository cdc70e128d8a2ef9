//! Checks that the endpoints reach the right cluster, and that the source still has the history of the copy.
//!
//! Another history is stored in the new cluster, which then rejects all copying and any promotion. That is final, so a
//! check here must never report a mere lag. Another cluster id is only an error, because it comes from a wrong address.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_client::identity::OtherCluster;
use kontiki_client::{Client, ClientError, in_parallel};
use kontiki_engine::base::checksum::Crc32c;
use kontiki_engine::keyspace::request::KeyspaceError;
use kontiki_engine::keyspace::revision::FIRST_MAIN;
use kontiki_engine::shard::event::{MigrationRefusal, MigrationStep, NEVER_WHOLE, Refusal};
use kontiki_etcd::api::pb::etcdserverpb::{
    AlarmRequest, AlarmType, AuthStatusRequest, MemberListRequest, RangeRequest,
};
use kontiki_etcd::api::pb::kontiki::{MigrationPhase, MigrationResponse};
use kontiki_etcd::api::pb::mvccpb::KeyValue;
use kontiki_etcd::backup::import;

use super::note;
use super::target::{Setback, Target};
use crate::changes::snapshot::Database;
use crate::changes::stream::read_header;
use crate::connect::keys::{ZERO, after};
use crate::terminal::failure::{Failure, Outcome};

const DIVERGED: &str = "\
The copy has diverged from the source, and cannot be promoted. If the source has lost data, save the copy with \
`kontiki ctl --local snapshot save FILE`. Then start the new members again with empty data directories";
/// Last revisions of the copy from which a sample takes keys, and the number of those keys.
const SAMPLE_REVISIONS: i64 = 8;
const SAMPLE_KEYS_MAX: i64 = 8;
/// Keys in one read of the copy, and the size of their values.
const PAGE_KEYS_MAX: usize = 4_096;
const PAGE_BYTES_MAX: usize = 4 << 20;

/// Makes the client use only connections to `cluster`. Fails if an endpoint of `flag` belongs to another one.
///
/// Returns an error text for each endpoint that cannot be reached.
pub(super) fn bind(client: &mut Client, flag: &str, cluster: u64) -> Outcome<Vec<String>> {
    client.require_cluster(cluster);
    let results = in_parallel(&mut client.split(false)?, |one| {
        one.require_cluster(cluster);
        let Err(error) = one.connect(one.deadline()) else {
            return Ok(None);
        };
        let text = format!("cannot use {} of {flag}: {error}", one.endpoint());
        let is_foreign = matches!(&error, ClientError::Io(error)
            if error.get_ref().is_some_and(|cause| cause.is::<OtherCluster>()));
        match is_foreign {
            true => Err(Failure::error(text)),
            false => Ok(Some(text)),
        }
    });
    results.into_iter().filter_map(Result::transpose).collect()
}

/// Binds the client to the source of the migration. Before the start, the first endpoint that responds defines it.
pub(super) fn bind_source(source: &mut Client, state: &MigrationResponse) -> Outcome<Vec<String>> {
    let cluster = match state.phase() {
        MigrationPhase::Unstarted => read_header(source, "").map_err(unreadable)?.cluster_id,
        _ => state.source,
    };
    bind(source, "--from", cluster)
}

pub(super) fn unreadable(error: Failure) -> Failure {
    let text = format!("cannot read from the source: {error}");
    Failure::new(error.exit_code(), text)
}

/// Fails if the new cluster has stored a divergence.
pub(super) fn check_stored(state: &MigrationResponse) -> Outcome {
    match state.whole_from {
        NEVER_WHOLE => Err(Failure::error(format!(
            "the source has another history, as after a restore. {DIVERGED}"
        ))),
        _ => Ok(()),
    }
}

/// Returns the ids of the alarms by which cut-overs have stopped the source. Real corruption names a member, or zero.
pub(super) fn cut_overs(source: &mut Client) -> Outcome<Vec<u64>> {
    let mut alarms = source.call(&AlarmRequest::default())?.alarms;
    alarms.retain(|alarm| alarm.alarm() == AlarmType::Corrupt && alarm.member_id != 0);
    if !alarms.is_empty() {
        let members = source.call(&MemberListRequest::default())?.members;
        alarms.retain(|alarm| members.iter().all(|member| member.id != alarm.member_id));
    }
    Ok(alarms.iter().map(|alarm| alarm.member_id).collect())
}

/// Fails if one of the [`cut_overs`] belongs to another copy. That is not stored, because the other may be aborted.
pub(super) fn check_only_copy(target: &mut Target, cut_overs: &[u64]) -> Outcome {
    if cut_overs.iter().all(|id| *id == target.alarm_id) {
        return Ok(());
    }
    // An id is stored before its alarm is raised, so the state must be read last.
    let own = target.state()?.alarm_id;
    match cut_overs.iter().find(|id| **id != own) {
        None => Ok(()),
        Some(id) => Err(Failure::error(format!(
            "another cut-over has stopped the source (CORRUPT alarm {id}), so another cluster may have later writes. \
             If that cluster serves, copy from it into empty data directories. Otherwise run `kontiki migrate abort` \
             there, or `alarm disarm` at the source if that cluster is gone for good"
        ))),
    }
}

/// Stores a divergence, and returns the error of the command.
pub(super) fn store(target: &mut Target, reason: &str) -> Failure {
    let state = target.state();
    // The divergence replaces the record of the load, so no later snapshot is rejected for it.
    if let Ok(state) = &state
        && check_stored(state).is_ok()
        && state.header.unwrap_or_default().revision < state.whole_from
    {
        note(&format!("Warning: {}", MigrationRefusal::Partial));
    }
    let stored = state.and_then(|state| target.step(&MigrationStep::divergence(state.source)));
    let is_stored = |state: MigrationResponse| state.whole_from == NEVER_WHOLE;
    Failure::error(match stored {
        Err(error) if !target.state().is_ok_and(is_stored) => format!(
            "{reason}. The new cluster has failed to store that: {error}. Do not promote it"
        ),
        _ => format!("{reason}. {DIVERGED}"),
    })
}

/// Facts about the copy that are cheap to compare. They are read before the source, which can only be further.
pub(super) struct Sample {
    revision: i64,
    /// Revision of the users, and whether authentication is enabled.
    users: (u64, bool),
    /// Recently changed keys, and the number of all keys. `None` during the load of a snapshot.
    keys: Option<(Vec<KeyValue>, i64)>,
}

impl Sample {
    /// Returns `None` before the start.
    pub(super) fn read(target: &mut Target, state: &MigrationResponse) -> Outcome<Option<Sample>> {
        check_stored(state)?;
        if state.phase() == MigrationPhase::Unstarted {
            return Ok(None);
        }
        let revision = state.header.unwrap_or_default().revision;
        let users = target.call(&AuthStatusRequest {})?;
        let mut keys = None;
        if revision >= state.whole_from {
            let recent = retained(target.call(&RangeRequest {
                min_mod_revision: (revision - SAMPLE_REVISIONS + 1).max(FIRST_MAIN),
                limit: SAMPLE_KEYS_MAX,
                ..range(ZERO, ZERO, revision)
            }))?;
            let all = retained(target.call(&count(revision)))?;
            keys = recent.zip(all).map(|(recent, all)| (recent.kvs, all.count));
        }
        Ok(Some(Sample {
            revision: revision.max(state.whole_from),
            users: (users.auth_revision, users.enabled),
            keys,
        }))
    }

    /// Returns the proof that the source has another history, if the sample has one.
    pub(super) fn compare(&self, source: &mut Client) -> Outcome<Option<String>> {
        let (revision, theirs) = (self.revision, read_header(source, "")?.revision);
        if theirs < revision {
            return Ok(Some(format!(
                "the source has another history: it is at revision {theirs}, and has been at {revision}"
            )));
        }
        let users = source.call(&AuthStatusRequest {})?;
        if (users.auth_revision.max(1), users.enabled) < self.users {
            return Ok(Some(OLDER_USERS.to_owned()));
        }
        let Some((recent, key_count)) = &self.keys else {
            return Ok(None);
        };
        for pair in recent {
            let found = retained(source.call(&range(pair.key.clone(), Bytes::new(), revision)))?;
            if found.is_some_and(|found| found.kvs.first() != Some(pair)) {
                return Ok(Some(other_key(&pair.key, revision)));
            }
        }
        let all = retained(source.call(&count(revision)))?;
        let other = all.filter(|all| all.count != *key_count);
        Ok(other.map(|all| other_count(all.count, *key_count, revision)))
    }
}

pub(super) const OLDER_USERS: &str =
    "the source has another history: the revision of its users and roles has fallen";

/// Compares the keys of the copy with a snapshot that ends at `last`, and returns the first difference.
///
/// If the snapshot is compacted past the copy, only the versions that it has kept are compared. The load deletes or
/// replaces all other keys.
pub(super) fn compare_snapshot(
    target: &mut Target,
    file: &Database<'_>,
    floor: i64,
    last: i64,
) -> Result<Option<String>, Setback> {
    let state = target.rewind()?;
    check_stored(&state)?;
    let revision = target.revision.min(last);
    if revision == FIRST_MAIN {
        return Ok(None);
    }
    if last < state.compact_revision.max(state.whole_from) {
        let reason = "the copy has a part of a newer snapshot, or is compacted past this one";
        return Err(Setback::NeedsSnapshot(reason.to_owned()));
    }
    // Up to the floor of its snapshot, a load leaves out the versions that do not live there.
    let has_gaps = state.compact_revision == revision && revision < state.whole_from;
    let live_at = floor.max(if has_gaps { state.whole_from } else { revision });
    // Checksum and size of each version that the copy must have.
    let mut expected = BTreeMap::new();
    import::versions(file, floor, &mut |key, record| {
        // The marker of a bumped revision has no key, and no read returns it.
        if key.revision.main <= revision && !key.is_tombstone && !record.key.is_empty() {
            let numbers = [
                record.create,
                record.modified,
                record.version,
                record.lease.0,
            ];
            let version = (checksum(numbers, record.value), record.value.len());
            expected.insert(Bytes::copy_from_slice(record.key), version);
        } else if key.revision.main <= live_at {
            expected.remove(record.key);
        }
        Ok(())
    })?;
    let theirs = i64::try_from(expected.len()).unwrap_or(i64::MAX);
    let mut read = |request| retained(target.call(&request))?.ok_or(Setback::Overtaken);
    while let Some(request) = next_page(&expected, revision) {
        let first = request.key.clone();
        for pair in read(request)?.kvs {
            let numbers = [
                pair.create_revision,
                pair.mod_revision,
                pair.version,
                pair.lease,
            ];
            let version = expected.remove(&pair.key);
            if version.is_some_and(|(sum, _)| sum != checksum(numbers, &pair.value)) {
                return Ok(Some(other_key(&pair.key, revision)));
            }
        }
        if expected.contains_key(&first) {
            return Ok(Some(other_key(&first, revision)));
        }
    }
    let ours = read(count(revision))?.count;
    Ok((live_at == revision && ours != theirs).then(|| other_count(theirs, ours, revision)))
}

/// Returns a read of the first expected keys.
fn next_page(expected: &BTreeMap<Bytes, (u32, usize)>, revision: i64) -> Option<RangeRequest> {
    let mut size_bytes = 0;
    let page = expected
        .iter()
        .take(PAGE_KEYS_MAX)
        .take_while(|(_, (_, size))| {
            let fits = size_bytes < PAGE_BYTES_MAX;
            size_bytes += size;
            fits
        });
    let (limit, (last, _)) = (1..).zip(page).last()?;
    let first = expected.keys().next()?;
    Some(RangeRequest {
        limit,
        ..range(first.clone(), after(last), revision)
    })
}

fn range(key: Bytes, range_end: Bytes, revision: i64) -> RangeRequest {
    RangeRequest {
        key,
        range_end,
        revision,
        serializable: true,
        ..RangeRequest::default()
    }
}

fn count(revision: i64) -> RangeRequest {
    RangeRequest {
        count_only: true,
        ..range(ZERO, ZERO, revision)
    }
}

/// Returns `None` if the member has compacted the revision, or does not have it yet.
pub(super) fn retained<T>(response: Result<T, impl Into<Failure>>) -> Outcome<Option<T>> {
    let kinds = [KeyspaceError::Compacted, KeyspaceError::FutureRevision];
    match response.map_err(Into::into) {
        Err(error) if kinds.iter().any(|kind| error.is(Refusal::Keyspace(*kind))) => Ok(None),
        response => response.map(Some),
    }
}

fn checksum(numbers: [i64; 4], value: &[u8]) -> u32 {
    let mut sum = Crc32c::new();
    sum.update(numbers.map(i64::to_le_bytes).as_flattened());
    sum.update(value);
    sum.finish()
}

fn other_key(key: &[u8], revision: i64) -> String {
    let key = key.escape_ascii();
    format!("the source has another history: the key \"{key}\" differs at revision {revision}")
}

fn other_count(theirs: i64, ours: i64, revision: i64) -> String {
    format!(
        "the source has another history: at revision {revision} it has {theirs} keys, and the copy {ours}"
    )
}
