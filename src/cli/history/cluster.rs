//! Reads of a cluster's past: pages and lookups at a revision, and the changes between two revisions.

use std::time::Duration;

use bytes::Bytes;
use kontiki_client::{CallError, Client, ClientError, Code, Request as _, Retry, TICK, now, shown};
use kontiki_etcd::api::pb::Message as _;
use kontiki_etcd::api::pb::etcdserverpb::watch_create_request::FilterType;
use kontiki_etcd::api::pb::etcdserverpb::watch_request::RequestUnion;
use kontiki_etcd::api::pb::etcdserverpb::{self as pb, WatchRequest, WatchResponse};
use kontiki_etcd::api::pb::kontiki::Shard;
use kontiki_etcd::api::pb::mvccpb::{Event, KeyValue};
use kontiki_etcd::api::status;
use kontiki_etcd::api::watch::SHARD_WATCH_ID_FIRST;

use super::scope::{Range, Scope};
use super::spool::Sorted;
use crate::changes::snapshot::list_shards;
use crate::connect::flags::Flags;
use crate::connect::keys::after;
use crate::terminal::failure::{Failure, Outcome};
use crate::terminal::progress;

/// Keys of the first page, and of any page. An etcd counts all remaining keys for each page, so pages should be few.
const PAGE_KEYS_FIRST: i64 = 32;
const PAGE_KEYS_MAX: i64 = 32_768;
/// Size for which the next page is planned, and size above which it is requested again with fewer keys.
const PAGE_BYTES: usize = 8 << 20;
const PAGE_BYTES_MAX: u64 = 128 << 20;
/// More than an etcd counts for the largest request.
const REQUEST_BYTES: i64 = 2 << 20;
/// Silence of a watch, after which another endpoint is tried.
const SILENCE_MAX: Duration = Duration::from_mins(1);
/// Attempts after a lost connection or leader.
pub(super) const RETRY: Retry = Retry::every(TICK)
    .growing(2, Duration::from_secs(2))
    .times(5);

pub(super) struct Cluster {
    pub(super) client: Client,
    pub(super) scope: Scope,
    pub(super) id: u64,
    /// Revision of the shard when the command has connected, or at the last [`Cluster::refresh`].
    pub(super) revision: i64,
    is_etcd: bool,
}

/// Changes that a watch reads, from the revision `first` to `last`.
#[derive(Default)]
pub(super) struct Watch {
    pub(super) first: i64,
    pub(super) last: i64,
    /// Whether it begins later if `first` is compacted. Otherwise that is an error.
    pub(super) skips_compacted: bool,
    pub(super) wants_previous: bool,
    pub(super) wants_only_deletions: bool,
}

/// Place of a watch, from which a new connection continues.
#[derive(Default)]
struct Place {
    revision: i64,
    /// Events of that revision that have been passed on.
    count: u64,
}

type Receiver<'a> = dyn FnMut(i64, &KeyValue, Option<&KeyValue>) -> Outcome + 'a;

impl Cluster {
    pub(super) fn connect(flags: &Flags, range: Range) -> Outcome<Cluster> {
        let mut client = flags.client()?;
        let shard = client.settings.shard.take();
        let shards = list_shards(&mut client)?;
        let prefixes = Vec::from_iter(shards.iter().map(|shard| shard.prefix.clone()));
        let mut cluster = Cluster {
            client,
            scope: Scope::new(range, &prefixes, shard)?,
            id: 0,
            revision: 0,
            is_etcd: shards == [Shard::default()],
        };
        cluster.refresh()?;
        cluster.client.require_cluster(cluster.id);
        Ok(cluster)
    }

    pub(super) fn refresh(&mut self) -> Outcome {
        let header = self.header_at(0)?;
        (self.id, self.revision) = (header.cluster_id, header.revision);
        Ok(())
    }

    pub(super) fn is_compacted(&mut self, revision: i64) -> Outcome<bool> {
        match self.header_at(revision) {
            Err(failure) if failure.is(status::COMPACTED) => Ok(true),
            header => header.map(|_| false),
        }
    }

    pub(super) fn future(&self, revision: i64) -> Failure {
        Failure::error(format!(
            "revision {revision} is in the future: the cluster is at revision {}",
            self.revision
        ))
    }

    /// Returns all keys of the scope at a revision.
    pub(super) fn pages(&self, revision: i64) -> Outcome<Sorted> {
        let mut client = self.client.fork();
        let size_max = &mut client.settings.response_bytes_max;
        *size_max = PAGE_BYTES_MAX.min(*size_max);
        let mut pieces = self.scope.pieces.clone();
        pieces.reverse();
        let (mut limit, mut page) = (PAGE_KEYS_FIRST, Vec::new().into_iter());
        let mut next = move || -> Outcome<Option<KeyValue>> {
            while page.len() == 0
                && let Some((first, end)) = pieces.pop()
            {
                let request = range(first.clone(), end.clone(), revision, limit);
                let response = match client.call(&request) {
                    Err(error) if limit > 1 && error.cause().has_code(Code::ResourceExhausted) => {
                        pieces.push((first, end));
                        limit = (limit / 4).max(1);
                        continue;
                    }
                    response => response.map_err(read_error(revision))?,
                };
                if let Some(last) = response.kvs.last().filter(|_| response.more) {
                    pieces.push((after(&last.key), end));
                    let fitting = PAGE_BYTES * response.kvs.len() / response.encoded_len();
                    limit = (fitting as i64).clamp(1, PAGE_KEYS_MAX.min(4 * limit));
                }
                page = response.kvs.into_iter();
            }
            Ok(page.next())
        };
        Sorted::new(vec![Box::new(std::iter::from_fn(move || {
            next().transpose()
        }))])
    }

    /// Returns some keys, which are in ascending order, at a revision.
    pub(super) fn look_up(&mut self, keys: &[Bytes], revision: i64) -> Outcome<Sorted> {
        let (mut found, mut left) = (Vec::new(), keys);
        // One range reads neighbours much faster than a call for each.
        if let [first, .., last] = keys
            && self.scope.is_unbroken(first, last)
        {
            let request = range(first.clone(), after(last), revision, keys.len() as i64);
            let response = self.client.call(&request).map_err(read_error(revision))?;
            let end = response.kvs.last().filter(|_| response.more);
            left = end.map_or(&[], |end| {
                &keys[keys.partition_point(|key| *key <= end.key)..]
            });
            found = response.kvs;
        }
        let single = |key: &Bytes| range(key.clone(), Bytes::new(), revision, 0);
        let requests = Vec::from_iter(left.iter().map(single));
        let responses = self.client.call_each(&requests);
        let responses = responses.map_err(read_error(revision))?.into_iter();
        found.extend(responses.flat_map(|response| response.kvs));
        Sorted::new(vec![Box::new(found.into_iter().map(Ok))])
    }

    /// Calls `each` with the first revision of the watch, a change, and perhaps the version before it. Returns that first
    /// revision.
    pub(super) fn changes(&mut self, mut watch: Watch, each: &mut Receiver<'_>) -> Outcome<i64> {
        let mut place = Place::default();
        let mut retry = RETRY;
        while watch.first <= watch.last {
            let before = place.revision;
            match self.follow(&watch, &mut place, each) {
                Ok(None) => break,
                Ok(Some(floor)) if watch.skips_compacted && place.count == 0 => {
                    watch.first = floor.max(watch.first + 1);
                }
                Ok(Some(_)) => return Err(compacted(watch.first.max(place.revision))),
                Err(failure) => {
                    if place.revision > before {
                        retry = RETRY;
                    }
                    if !(failure.is_transient() && retry.wait()) {
                        return Err(failure);
                    }
                    self.client.fail_over();
                }
            }
        }
        self.client.disconnect();
        Ok(watch.first)
    }

    /// Returns the bytes that the shard can still take, if the cluster tells that to this user.
    pub(super) fn room_bytes(&mut self) -> Outcome<Option<i64>> {
        let status = self.status()?.unwrap_or_default();
        let alarm = pb::AlarmType::Nospace.as_str_name();
        if status.errors.iter().any(|text| text.contains(alarm)) {
            return Ok(Some(0));
        }
        let shards = list_shards(&mut self.client)?;
        let (size_max, size) = match shards.get(self.scope.shard as usize) {
            Some(shard) if shard.db_size_max > 0 => (shard.db_size_max, shard.db_size),
            // An etcd reuses free pages, but first compares its whole file and the request with the quota.
            _ if status.db_size_quota - status.db_size < REQUEST_BYTES => {
                (status.db_size_quota, status.db_size)
            }
            _ => (status.db_size_quota, status.db_size_in_use),
        };
        Ok((size_max > 0).then(|| size_max.saturating_sub(size).max(0)))
    }

    /// Reads a watch on one connection. Returns the compacted revision if that has ended it.
    fn follow(
        &mut self,
        watch: &Watch,
        place: &mut Place,
        each: &mut Receiver<'_>,
    ) -> Outcome<Option<i64>> {
        let old_etcd = self.etcd_without_progress()?;
        self.open(watch, watch.first.max(place.revision))?;
        let (mut repeated, mut heard) = (place.count, now());
        loop {
            let response: WatchResponse = match self.client.receive(now() + TICK) {
                Err(ClientError::Late) => {
                    let silence = now().since(heard);
                    match &old_etcd {
                        Some(version) if silence > self.client.settings.access.call_time => {
                            return Err(Failure::error(format!(
                                "etcd {version} cannot confirm that a watch has sent all changes: upgrade it to 3.5.13 or later"
                            )));
                        }
                        Some(_) => {}
                        None if silence > SILENCE_MAX => return Err(ClientError::Late.into()),
                        // An etcd drops this request while the watch catches up.
                        None => self.request_progress()?,
                    }
                    continue;
                }
                response => response?.ok_or(ClientError::Closed)?,
            };
            if response.compact_revision > 0 {
                return Ok(Some(response.compact_revision));
            }
            if response.canceled {
                let reason = shown(&response.cancel_reason);
                return Err(Failure::error(format!("cannot watch these keys: {reason}")));
            }
            for Event { kv, prev_kv, .. } in &response.events {
                let change = kv.as_ref().ok_or(ClientError::Nonsense)?;
                if change.mod_revision > watch.last {
                    return Ok(None);
                }
                if change.mod_revision != place.revision {
                    (place.revision, place.count, repeated) = (change.mod_revision, 0, 0);
                }
                if repeated > 0 {
                    repeated -= 1;
                    continue;
                }
                each(watch.first, change, prev_kv.as_ref())?;
                place.count += 1;
            }
            let reached = match &response.events[..] {
                [] if response.created => {
                    if old_etcd.is_none() {
                        self.request_progress()?;
                    }
                    continue;
                }
                [] => response.header.unwrap_or_default().revision,
                _ => {
                    heard = now();
                    place.revision - i64::from(response.fragment)
                }
            };
            if reached >= watch.last {
                return Ok(None);
            }
            progress::update(format!("reading revision {reached} of {}", watch.last));
        }
    }

    fn open(&mut self, watch: &Watch, start_revision: i64) -> Outcome {
        let client = &mut self.client;
        client.stream(WatchRequest::PATH, &[("hasleader", "true")])?;
        // etcd needs quadratic time for its own fragments.
        if self.is_etcd {
            client.cut_into_fragments()?;
        }
        let filter = watch
            .wants_only_deletions
            .then_some(FilterType::Noput as i32);
        let (key, range_end) = self.scope.range.clone();
        self.send(RequestUnion::CreateRequest(pb::WatchCreateRequest {
            key,
            range_end,
            start_revision,
            watch_id: SHARD_WATCH_ID_FIRST + i64::from(self.scope.shard),
            fragment: !self.is_etcd,
            prev_kv: watch.wants_previous,
            filters: Vec::from_iter(filter),
            ..pb::WatchCreateRequest::default()
        }))
    }

    fn request_progress(&mut self) -> Outcome {
        self.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}))
    }

    fn send(&mut self, request: RequestUnion) -> Outcome {
        let request_union = Some(request);
        Ok(self.client.send(&WatchRequest { request_union }, false)?)
    }

    /// Returns the member's version, if it reports the progress of a watch before the events that it still owes.
    fn etcd_without_progress(&mut self) -> Outcome<Option<String>> {
        let version = self.status()?.unwrap_or_default().version;
        let numbers = Vec::from_iter(
            version
                .split(['.', '-'])
                .map_while(|part| part.parse().ok()),
        );
        let is_old = matches!(numbers[..], [3_u32, ..4, ..] | [3, 4, ..31] | [3, 5, ..13]);
        Ok(is_old.then_some(version))
    }

    /// Some versions of etcd give their status only to root.
    fn status(&mut self) -> Outcome<Option<pb::StatusResponse>> {
        match self.client.call(&pb::StatusRequest {}) {
            Err(error) if error.cause().has_code(Code::PermissionDenied) => Ok(None),
            status => Ok(Some(status?)),
        }
    }

    fn header_at(&mut self, revision: i64) -> Outcome<pb::ResponseHeader> {
        let request = pb::RangeRequest {
            count_only: true,
            ..range(self.scope.pieces[0].0.clone(), Bytes::new(), revision, 0)
        };
        match self.client.call(&request) {
            Err(error) if error.cause().has_code(Code::PermissionDenied) => Err(Failure::error(
                format!("{error}: name a key or a --prefix that this user may read"),
            )),
            response => Ok(response?.header.ok_or(ClientError::Nonsense)?),
        }
    }
}

pub(super) fn compacted(revision: i64) -> Failure {
    Failure::error(format!(
        "the cluster has compacted revision {revision}: read it from a continuous backup, with --from ARCHIVE"
    ))
}

fn read_error(revision: i64) -> impl Fn(CallError) -> Failure {
    move |error| match error.is(status::COMPACTED) {
        true => compacted(revision),
        false => error.into(),
    }
}

fn range(key: Bytes, range_end: Bytes, revision: i64, limit: i64) -> pb::RangeRequest {
    pb::RangeRequest {
        key,
        range_end,
        revision,
        limit,
        ..pb::RangeRequest::default()
    }
}
