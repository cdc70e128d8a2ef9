//! The change stream of a Kontiki or an etcd: snapshots of all shards, and then each later revision of a shard.
//!
//! Uses only the client API. Must never skip or repeat a revision, and never continue with another history. So after
//! each new connection it compares the cluster with its [`Position`], and reads the last revisions again.

mod batches;
mod leases;

use std::collections::VecDeque;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, Write as _};
use std::num::NonZeroU64;
use std::time::Duration;

use bytes::Bytes;
use kontiki_client::{Client, ClientError, Request as _, TICK, now, shown};
use kontiki_datadir::checkpoint::PacedFile;
use kontiki_datadir::paced_writer::PacedWriter;
use kontiki_engine::base::Instant;
use kontiki_engine::keyspace::revision::FIRST_MAIN;
use kontiki_etcd::api::maintenance::SnapshotRequest;
use kontiki_etcd::api::pb::Message as _;
use kontiki_etcd::api::pb::etcdserverpb::watch_request::RequestUnion;
use kontiki_etcd::api::pb::etcdserverpb::{self as pb, WatchRequest, WatchResponse};
use kontiki_etcd::api::pb::mvccpb::KeyValue;
use kontiki_etcd::api::watch::{self, SHARD_WATCH_ID_FIRST};

use self::batches::{Batches, last_revision};
use self::leases::KnownLeases;
pub(crate) use self::leases::look_up_leases;
use crate::changes::snapshot::{list_shards, open_database, receive_snapshot};
use crate::changes::{Lease, Position, Revision, wall_ms};
use crate::terminal::failure::{Failure, Outcome};

/// Time between two reads of the source's current revision.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// Probes that wait for the stream to reach their revision.
const PROBES_MAX: usize = 256;
/// Silence of a watch that owes events, before the stream leaves its member: one minute.
const STALL_TICKS_MAX: u32 = 600;
/// Least number of silent watches that end a comparison, because one endpoint may stand for several members.
const SILENT_WATCHES_MIN: usize = 3;
/// Silence of a snapshot, after which another member is tried. A member sends nothing while it writes and sorts its
/// checkpoint. This allows for 30 GB on a disk with 150 MB/s.
const SNAPSHOT_SILENCE_MAX: Duration = Duration::from_mins(11);
/// Calls in which a balancer must reach a given member.
const BALANCED_CALLS_MAX: usize = 16;
/// Memory of one revision.
const REVISION_BYTES_MAX: usize = 512 << 20;
/// Responses that are read ahead for their leases, and their encoded size. The last one may exceed that size.
const AHEAD_RESPONSES_MAX: usize = 2_048;
const AHEAD_BYTES_MAX: usize = 16 << 20;

/// Snapshots of all shards, taken one after the other.
pub(crate) struct Snapshot {
    /// Wall time at which the last file was complete.
    pub(crate) taken_ms: i64,
    /// Ends of the files.
    pub(crate) positions: Vec<Position>,
    pub(crate) files: Vec<File>,
}

/// Users and roles that a Kontiki has sent in the stream. They are not older than any revision that the stream has returned.
#[derive(Clone)]
pub(crate) struct StreamUsers {
    /// See [`AuthTable::version`](kontiki_engine::keyspace::auth::AuthTable::version).
    pub(crate) version: u64,
    /// Encoded [`Rows`](kontiki_etcd::backup::auth::Rows).
    pub(crate) rows: Bytes,
    /// Shard of the stream, and the revision that it had at the source.
    pub(crate) sent_at: (u32, i64),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum StreamError {
    /// The next call connects again.
    #[error(transparent)]
    Source(#[from] Failure),
    /// Only a new snapshot leads on.
    #[error(transparent)]
    Broken(#[from] Break),
}

/// Reason why the source cannot continue a position.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Break {
    #[error("the source has compacted revisions {first} to {last} before they were read")]
    Compacted { first: i64, last: i64 },
    #[error("the source has compacted revision {0}, so its history cannot be compared")]
    Unverified(i64),
    #[error("no endpoint has sent revision {0} again, so the source's history cannot be compared")]
    Silent(i64),
    #[error("the source has skipped revisions {first} to {last}")]
    Skipped { first: i64, last: i64 },
    #[error("revision {0} exceeds {mib} MiB", mib = REVISION_BYTES_MAX >> 20)]
    TooLarge(i64),
    #[error(
        "the source cannot send the changes after revision {0}, because they exceed its largest response"
    )]
    Unsendable(i64),
    #[error("the source has another history: its cluster id is {0:x}")]
    OtherCluster(u64),
    #[error("the source has another history: its revision has fallen to {0}")]
    LowerRevision(i64),
    #[error("the source has another history: its Raft index has started again")]
    LowerIndex,
    #[error("the source has another history: its revision {0} has other changes")]
    OtherChanges(i64),
}

impl Break {
    /// Returns whether the source was restored or replaced, and not merely compacted.
    pub(crate) fn is_other_history(&self) -> bool {
        matches!(
            self,
            Break::OtherCluster(_)
                | Break::LowerRevision(_)
                | Break::LowerIndex
                | Break::OtherChanges(_)
        )
    }
}

/// Downloads a snapshot of each shard into a file of `create`. Fails soon after `is_cancelled` returns true.
pub(crate) fn take_snapshot(
    client: &Client,
    create: impl Fn() -> io::Result<File>,
    is_cancelled: impl Fn() -> bool,
) -> Outcome<Snapshot> {
    let client = &mut client.fork();
    let prefixes = list_shards(client)?.into_iter().map(|shard| shard.prefix);
    let (mut positions, mut files) = (Vec::<Position>::new(), Vec::new());
    for (shard, prefix) in (0..).zip(prefixes) {
        client.settings.shard = None;
        let current_ms = wall_ms();
        let (cluster, index_surplus, _) = identify(client, i64::MIN)?;
        if positions.iter().any(|other| other.cluster != cluster) {
            return Err(Failure::error("the endpoints belong to different clusters"));
        }
        let revision_min = read_header(client, &prefix)?.revision;
        client.settings.shard = Some(shard);
        let file = PacedFile(create().map_err(scratch_error)?);
        let request = SnapshotRequest {
            is_of_all_shards: true,
        };
        let is_late = |silence| is_cancelled() || silence >= SNAPSHOT_SILENCE_MAX;
        let mut writer = PacedWriter::new(&file.0);
        let last = receive_snapshot(client, request, is_late, |message| {
            writer.write_all(&message.blob).map_err(scratch_error)
        })?;
        let mut position = Position {
            cluster,
            history: NonZeroU64::new(last.history),
            shard,
            prefix,
            index_surplus,
            current_ms,
            seen_ms: wall_ms(),
            ..Position::default()
        };
        let database = open_database(&file).map_err(Failure::error)?;
        position.read_snapshot(&database).map_err(Failure::error)?;
        if position.revision < revision_min {
            let reason = "the snapshot lacks acknowledged writes, so its member lags";
            return Err(ClientError::Io(io::Error::other(reason)).into());
        }
        positions.push(position);
        files.push(file.0);
    }
    if positions.is_empty() {
        return Err(ClientError::Nonsense.into());
    }
    Ok(Snapshot {
        taken_ms: wall_ms(),
        positions,
        files,
    })
}

/// Revisions of one shard. Reads from the source only while its caller does.
pub(crate) struct ChangeStream {
    position: Position,
    watcher: Client,
    /// Makes the unary calls, because a client has one call at a time.
    caller: Client,
    watch: Option<Watch>,
    /// Whether the position is that of a new snapshot, and no connection has been lost since.
    is_fresh: bool,
    /// Compacted revision, as far as the source has reported it.
    floor: i64,
    /// Watches that have stalled since the last successful comparison.
    silent_count: usize,
    stall_ticks_max: u32,
    probe_due: Instant,
    leases: KnownLeases,
    /// Number of batches that the next connection collects. `None` for a single watch.
    batch_count: Option<usize>,
    wants_users: bool,
}

/// State of one connection.
#[derive(Default)]
struct Watch {
    /// Whether the source is known to have the history of the position.
    is_verified: bool,
    /// Changes that were received and not yet returned, and their memory.
    changes: VecDeque<KeyValue>,
    size_bytes: usize,
    /// Whether the last of these revisions may continue in the next response.
    is_fragment: bool,
    received_ms: i64,
    /// Responses that follow `changes`, each with the wall time at which it was read.
    ahead: VecDeque<(WatchResponse, i64)>,
    /// Wall times, each with the revision that the source had then.
    probes: VecDeque<(i64, i64)>,
    stall_ticks: u32,
    /// Responses of several watches. They move to `ahead` when all have arrived.
    batches: Option<Batches>,
    /// Memory of the changes in the fragments of the present response.
    response_bytes: usize,
    /// Revisions that the source had beyond the last whole response.
    backlog: Option<i64>,
    /// Whether the connection was closed to catch up. A new one follows the responses in `ahead`.
    is_closed: bool,
    users: Option<StreamUsers>,
}

impl ChangeStream {
    /// Connects at the first [`ChangeStream::poll`]. `is_fresh` says that [`take_snapshot`] has just returned the position.
    pub(crate) fn new(client: &Client, position: Position, is_fresh: bool) -> ChangeStream {
        ChangeStream {
            position,
            watcher: client.fork(),
            caller: client.fork(),
            watch: None,
            is_fresh,
            floor: FIRST_MAIN,
            silent_count: 0,
            stall_ticks_max: STALL_TICKS_MAX,
            probe_due: now(),
            leases: KnownLeases::default(),
            batch_count: None,
            wants_users: false,
        }
    }

    /// Makes the stream ask for the users and roles. An etcd, and a Kontiki up to 0.5.0, send none.
    pub(crate) fn with_users(mut self) -> ChangeStream {
        self.wants_users = true;
        self
    }

    /// Returns the last users of the present connection, if its source has the history of the position.
    pub(crate) fn users(&self) -> Option<&StreamUsers> {
        let watch = self.watch.as_ref().filter(|watch| watch.is_verified)?;
        watch.users.as_ref()
    }

    pub(crate) fn position(&self) -> &Position {
        &self.position
    }

    /// Returns whether the stream has read more than it has returned, beside an incomplete revision.
    pub(crate) fn has_backlog(&self) -> bool {
        let has_more = |watch: &Watch| watch.has_whole_revision() || !watch.ahead.is_empty();
        self.watch.as_ref().is_some_and(has_more)
    }

    /// Makes the stream leave a silent member after this time.
    pub(crate) fn limit_stalls(&mut self, span: Duration) {
        self.caller.settings.access.call_time = span;
        self.stall_ticks_max = span.div_duration_f32(TICK) as u32;
    }

    /// Returns the next revision, or `None` after about a tick.
    pub(crate) fn poll(&mut self) -> Result<Option<Revision>, StreamError> {
        let polled = self.try_poll();
        if let Err(StreamError::Source(_)) = polled {
            (self.is_fresh, self.batch_count) = (false, None);
            self.watcher.fail_over();
            self.caller.disconnect();
        }
        polled
    }

    /// Drops the watch at an error.
    fn try_poll(&mut self) -> Result<Option<Revision>, StreamError> {
        let mut watch = match self.watch.take() {
            Some(watch) => watch,
            None => self.open()?,
        };
        if now() >= self.probe_due {
            self.probe(&mut watch)?;
        }
        if !watch.has_whole_revision() && !self.receive(&mut watch)? {
            // A stream that catches up reaches a probe only on a later connection.
            let probes = watch.probes;
            self.watch = Some(Watch {
                probes,
                ..self.open()?
            });
            return Ok(None);
        }
        self.settle(&mut watch);
        let revision = match watch.take_revision() {
            Some(revision) => self.accept(&mut watch, revision)?,
            None => None,
        };
        self.settle(&mut watch);
        self.watch = Some(watch);
        Ok(revision)
    }

    fn open(&mut self) -> Result<Watch, StreamError> {
        let (cluster, surplus_min, surplus_max) =
            identify(&mut self.caller, self.position.index_surplus)?;
        let position = &mut self.position;
        if cluster != position.cluster {
            return Err(Break::OtherCluster(cluster).into());
        }
        if surplus_max < position.index_surplus {
            return Err(Break::LowerIndex.into());
        }
        position.index_surplus = position.index_surplus.max(surplus_min);
        // Some etcds lose the deletions at the floor. That must not fail a new snapshot, or no timeline could start.
        let floor = self.floor.saturating_add(self.is_fresh.into());
        let oldest = match position.remnant {
            Some(_) if !self.is_fresh => position.revision,
            _ => position.oldest_known(),
        };
        let start_revision = oldest.max(floor);
        let has_overlap = start_revision <= position.revision;
        // Every history continues an empty one.
        if !has_overlap && !self.is_fresh && position.revision > FIRST_MAIN {
            return Err(Break::Unverified(position.revision).into());
        }
        let batches = self
            .batch_count
            .take()
            .map(|count| Batches::new(start_revision, count));
        let watches = match &batches {
            Some(batches) => batches.watches().collect(),
            None => vec![(
                SHARD_WATCH_ID_FIRST + i64::from(position.shard),
                start_revision,
            )],
        };
        self.watcher
            .stream(WatchRequest::PATH, &[("hasleader", "true")])
            .map_err(Failure::from)?;
        // etcd needs quadratic time for its own fragments.
        let is_etcd = self.is_etcd();
        if is_etcd {
            self.watcher.cut_into_fragments().map_err(Failure::from)?;
        }
        let wants_users = self.wants_users && batches.is_none();
        for (watch_id, start_revision) in watches {
            let create = pb::WatchCreateRequest {
                key: Bytes::from_static(&[0]),
                range_end: Bytes::from_static(&[0]),
                start_revision,
                watch_id,
                fragment: !is_etcd,
                filters: Vec::from_iter(wants_users.then_some(watch::USERS)),
                ..pb::WatchCreateRequest::default()
            };
            let request = WatchRequest {
                request_union: Some(RequestUnion::CreateRequest(create)),
            };
            self.watcher.send(&request, false).map_err(Failure::from)?;
        }
        self.probe_due = now();
        Ok(Watch {
            is_verified: !has_overlap,
            batches,
            ..Watch::default()
        })
    }

    fn probe(&mut self, watch: &mut Watch) -> Result<(), StreamError> {
        let time_ms = wall_ms();
        let header = read_header(&mut self.caller, &self.position.prefix)?;
        if header.cluster_id != self.position.cluster {
            return Err(Break::OtherCluster(header.cluster_id).into());
        }
        if header.revision < self.position.revision {
            return Err(Break::LowerRevision(header.revision).into());
        }
        watch.probes.truncate(PROBES_MAX - 1);
        watch.probes.push_back((time_ms, header.revision));
        self.probe_due = now() + PROBE_INTERVAL;
        // Without writes, only this request makes a Kontiki send changed users.
        if self.wants_users && !self.is_etcd() {
            let request_union = Some(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
            let sent = self.watcher.send(&WatchRequest { request_union }, false);
            sent.map_err(Failure::from)?;
        }
        Ok(())
    }

    /// Notes the time of the last probe that the stream has reached.
    fn settle(&mut self, watch: &mut Watch) {
        let position = &mut self.position;
        while watch.is_verified
            && let Some(&(time_ms, revision)) = watch.probes.front()
            && revision <= position.revision
        {
            position.current_ms = position.current_ms.max(time_ms);
            watch.probes.pop_front();
        }
    }

    /// Waits a tick for a response. Returns false if the stream needs a new watch, at a later revision.
    fn receive(&mut self, watch: &mut Watch) -> Result<bool, StreamError> {
        if watch.is_closed && watch.ahead.is_empty() {
            return Ok(false);
        }
        let (response, received_ms) = match watch.ahead.pop_front().map_or_else(|| self.read(), Ok)
        {
            Ok(read) => read,
            Err(ClientError::Late) => return self.note_silence(watch).map(|()| true),
            Err(error) if is_unsendable(&error) => {
                let revision = self.position.revision;
                // A new snapshot needs no comparison, so its last revisions are skipped like compacted ones.
                if self.is_fresh && !watch.is_verified && self.floor < revision {
                    self.floor = revision;
                    return Ok(false);
                }
                return Err(Break::Unsendable(revision).into());
            }
            Err(error) => return Err(Failure::from(error).into()),
        };
        if let Some(batches) = &mut watch.batches {
            if !response.events.is_empty() {
                watch.stall_ticks = 0;
            }
            batches.add(response, received_ms);
            if let Some(batches) = watch.batches.take_if(|batches| batches.is_complete()) {
                watch.ahead.extend(batches.into_responses());
                self.close(watch);
            }
            return Ok(true);
        }
        if self.is_ended_by(&response, watch)? {
            return Ok(false);
        }
        self.add_changes(watch, response, received_ms)
            .map(|()| true)
    }

    /// Returns whether the source has ended the watch so that a new one can continue. Fails if none can.
    fn is_ended_by(
        &mut self,
        response: &WatchResponse,
        watch: &Watch,
    ) -> Result<bool, StreamError> {
        if response.compact_revision > self.position.revision.saturating_add(1) {
            let (first, last) = (self.position.revision + 1, response.compact_revision - 1);
            return Err(Break::Compacted { first, last }.into());
        }
        if response.compact_revision > self.position.revision {
            return Err(Break::Unverified(self.position.revision).into());
        }
        if response.compact_revision > self.floor {
            self.floor = response.compact_revision;
            return Ok(true);
        }
        // After `auth enable`, the users are sent only to a watch that was created with a login.
        if watch.users.is_some() && self.watcher.needs_login(&response.cancel_reason) {
            self.is_fresh = false;
            return Ok(true);
        }
        if response.canceled {
            return Err(self.cancellation(&response.cancel_reason).into());
        }
        Ok(false)
    }

    /// Takes the events or the users of a response.
    fn add_changes(
        &mut self,
        watch: &mut Watch,
        response: WatchResponse,
        received_ms: i64,
    ) -> Result<(), StreamError> {
        let header = response.header.unwrap_or_default();
        if header.cluster_id != self.position.cluster {
            return Err(Break::OtherCluster(header.cluster_id).into());
        }
        if let [event] = &response.events[..]
            && let (watch::USERS, Some(users)) = (event.r#type, &event.kv)
        {
            watch.users = Some(StreamUsers {
                version: users.version.cast_unsigned(),
                rows: Bytes::copy_from_slice(&users.value),
                sent_at: (self.position.shard, header.revision),
            });
            return Ok(());
        }
        if let Some(last) = last_revision(&response) {
            (watch.stall_ticks, watch.received_ms) = (0, received_ms);
            watch.is_fragment = response.fragment;
            let size_bytes = batches::size_bytes(&response);
            watch.size_bytes += size_bytes;
            watch.response_bytes += size_bytes;
            self.batch_count = match response.fragment {
                true => None,
                false => self.plan_batches(watch, last, header.revision),
            };
            if self.batch_count.is_some() {
                self.close(watch);
            }
        }
        for event in response.events {
            let mut change = event.kv.ok_or(Failure::from(ClientError::Nonsense))?;
            // Copies, because a part of the response would keep its whole buffer in memory.
            change.key = Bytes::copy_from_slice(&change.key);
            change.value = Bytes::copy_from_slice(&change.value);
            watch.changes.push_back(change);
        }
        if watch.size_bytes > REVISION_BYTES_MAX && !watch.has_whole_revision() {
            return Err(Break::TooLarge(watch.changes[0].mod_revision).into());
        }
        Ok(())
    }

    /// Returns the number of batches that should follow a whole response, which ends at the revision `last`.
    fn plan_batches(&self, watch: &mut Watch, last: i64, source_revision: i64) -> Option<usize> {
        let batch_bytes = std::mem::take(&mut watch.response_bytes);
        let backlog = source_revision.saturating_sub(last);
        let has_grown = watch
            .backlog
            .replace(backlog)
            .is_some_and(|before| before < backlog);
        // A Kontiki does not slow down a watch that lags.
        let is_etcd = self.is_etcd();
        // Otherwise connections could follow each other without a new revision.
        let has_advanced = last > self.position.revision;
        Batches::plan(backlog, has_grown, batch_bytes).filter(|_| is_etcd && has_advanced)
    }

    /// Only a Kontiki reports its history.
    fn is_etcd(&self) -> bool {
        self.position.history.is_none()
    }

    /// Ends the connection at once, because the source would read the backlog again in each round.
    fn close(&mut self, watch: &mut Watch) {
        (watch.is_closed, self.is_fresh) = (true, false);
        self.watcher.disconnect();
    }

    fn read(&mut self) -> Result<(WatchResponse, i64), ClientError> {
        let response = self.watcher.receive(now() + TICK)?;
        Ok((response.ok_or(ClientError::Closed)?, wall_ms()))
    }

    fn note_silence(&mut self, watch: &mut Watch) -> Result<(), StreamError> {
        let is_owed = |&(_, revision): &(i64, i64)| revision > self.position.revision;
        if !watch.is_verified || watch.probes.back().is_some_and(is_owed) {
            watch.stall_ticks += 1;
        }
        if watch.stall_ticks < self.stall_ticks_max {
            return Ok(());
        }
        if !watch.is_verified {
            if self.floor >= self.position.revision {
                return Err(Break::Unverified(self.position.revision).into());
            }
            // The member may only be behind.
            self.silent_count += 1;
            if self.silent_count >= self.watcher.endpoint_count().max(SILENT_WATCHES_MIN) {
                return Err(Break::Silent(self.position.revision).into());
            }
        }
        Err(Failure::from(ClientError::Late).into())
    }

    fn cancellation(&self, reason: &str) -> Failure {
        if self.watcher.needs_login(reason) {
            return Failure::from(ClientError::Closed);
        }
        Failure::error(format!(
            "the source has cancelled the watch of all keys: {}",
            shown(reason)
        ))
    }

    /// Compares a revision that the position already has, or moves the position behind a new one.
    fn accept(
        &mut self,
        watch: &mut Watch,
        mut revision: Revision,
    ) -> Result<Option<Revision>, StreamError> {
        let (known, number) = (self.position.revision, revision.number);
        if number <= known {
            if self.position.contradicts(&revision) || self.position.contradicts_remnant(&revision)
            {
                return Err(Break::OtherChanges(number).into());
            }
            if number == known {
                (watch.is_verified, self.silent_count) = (true, 0);
            }
            return Ok(None);
        }
        if !watch.is_verified {
            return Err(Break::Unverified(known).into());
        }
        if number > known + 1 {
            let (first, last) = (known + 1, number - 1);
            return Err(Break::Skipped { first, last }.into());
        }
        revision.leases = self.leases_of(&revision, watch)?;
        revision.after_ms = self.position.current_ms;
        revision.seen_ms = watch.received_ms.max(self.position.seen_ms);
        self.position.advance(&revision);
        Ok(Some(revision))
    }

    /// If a lease of the revision is unknown, also looks up those of all later revisions that have arrived. So a stream that
    /// lags makes larger lookups, until it keeps up.
    fn leases_of(&mut self, revision: &Revision, watch: &mut Watch) -> Outcome<Vec<Lease>> {
        self.leases.expire(revision.number);
        if let Some(leases) = self.leases.find(revision) {
            return Ok(leases);
        }
        let sizes = watch
            .ahead
            .iter()
            .map(|(response, _)| response.encoded_len());
        let mut size_bytes: usize = sizes.sum();
        while watch.ahead.len() < AHEAD_RESPONSES_MAX
            && size_bytes < AHEAD_BYTES_MAX
            && self.watcher.has_response()
        {
            let read = self.read()?;
            size_bytes += read.0.encoded_len();
            watch.ahead.push_back(read);
        }
        let events = watch
            .ahead
            .iter()
            .flat_map(|(response, _)| &response.events);
        let ahead = events.filter_map(|event| event.kv.as_ref());
        let changes = revision.changes.iter().chain(&watch.changes).chain(ahead);
        self.leases.learn(&mut self.caller, changes)?;
        Ok(self
            .leases
            .find(revision)
            .expect("its leases were just looked up"))
    }
}

impl Watch {
    fn has_whole_revision(&self) -> bool {
        let ends = self.changes.front().zip(self.changes.back());
        ends.is_some_and(|(first, last)| {
            !self.is_fragment || first.mod_revision != last.mod_revision
        })
    }

    fn take_revision(&mut self) -> Option<Revision> {
        if !self.has_whole_revision() {
            return None;
        }
        let number = self.changes.front()?.mod_revision;
        let is_part = |change: &&KeyValue| change.mod_revision == number;
        let count = self.changes.iter().take_while(is_part).count();
        let changes: Vec<_> = self.changes.drain(..count).collect();
        self.size_bytes -= changes.iter().map(Revision::change_bytes).sum::<usize>();
        Some(Revision {
            number,
            changes,
            ..Revision::default()
        })
    }
}

/// Returns the cluster id, and a lower and an upper bound of [`Position::index_surplus`].
///
/// An upper bound below `known_surplus` means a restored source, so it must not come from a member that lags.
fn identify(client: &mut Client, known_surplus: i64) -> Outcome<(u64, i64, i64)> {
    let before = client.call(&pb::StatusRequest {})?.raft_index;
    let header = read_header(client, "")?;
    let surplus = |index: u64| index.cast_signed().saturating_sub(header.revision);
    let after = repeat_until_current(
        || Ok(client.call(&pb::StatusRequest {})?),
        |status| {
            is_from(status.header.as_ref(), header.member_id)
                || surplus(status.raft_index) >= known_surplus
        },
    )?;
    Ok((
        header.cluster_id,
        surplus(before),
        surplus(after.raft_index),
    ))
}

/// Repeats a call until a member responds that cannot lag. A balancer may send each call to another member.
pub(crate) fn repeat_until_current<T>(
    mut call: impl FnMut() -> Outcome<T>,
    is_current: impl Fn(&T) -> bool,
) -> Outcome<T> {
    for _ in 0..BALANCED_CALLS_MAX {
        let response = call()?;
        if is_current(&response) {
            return Ok(response);
        }
    }
    let reason = "the connection failed over to a member that may lag";
    Err(ClientError::Io(io::Error::other(reason)).into())
}

pub(crate) fn is_from(header: Option<&pb::ResponseHeader>, member: u64) -> bool {
    header.is_some_and(|header| header.member_id == member)
}

/// Makes a linearizable read of the shard with this prefix.
pub(crate) fn read_header(client: &mut Client, prefix: &str) -> Outcome<pb::ResponseHeader> {
    let request = pb::RangeRequest {
        key: [prefix.as_bytes(), &[0]].concat().into(),
        count_only: true,
        ..pb::RangeRequest::default()
    };
    let header = client.call(&request)?.header;
    Ok(header.ok_or(ClientError::Nonsense)?)
}

/// Returns whether etcd's response has exceeded gRPC's limit of 2 GiB. A retry would only make it encode that again.
fn is_unsendable(error: &ClientError) -> bool {
    const TEXTS: [&str; 2] = ["send message larger than max", "message too large"];
    matches!(error, ClientError::Refused { message, .. } if TEXTS.iter().any(|text| message.contains(text)))
}

fn scratch_error(error: impl Display) -> Failure {
    Failure::error(format!(
        "cannot write the temporary file of a snapshot: {error}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a response of a member that may lag is never returned, and a round-robin balancer is no obstacle.
    #[test]
    fn only_a_current_member_counts() {
        let mut members = (1..=7).cycle();
        let mut ask =
            |wanted| repeat_until_current(|| Ok(members.next()), |&member| member == Some(wanted));
        assert_eq!(ask(7).unwrap(), Some(7));
        assert!(ask(8).unwrap_err().is_transient());
    }
}
