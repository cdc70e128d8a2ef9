//! Keeps the copy up to date: revisions come from the change stream; compactions, leases and users are polled.

mod leases;
mod revisions;

use std::convert::Infallible;
use std::time::Duration;

use kontiki_client::{Client, Request, Retry, now};
use kontiki_datadir::checkpoint::PacedFile;
use kontiki_engine::base::Instant;
use kontiki_engine::base::limits::WHOLE_STATE_TIME_MAX;
use kontiki_engine::keyspace::request::KeyspaceError;
use kontiki_engine::keyspace::revision::FIRST_MAIN;
use kontiki_engine::shard::event::{MigrationStep, Refusal};
use kontiki_etcd::api::pb::etcdserverpb as pb;
use kontiki_etcd::backup::{auth, import};

use super::history::{self, Sample};
use super::load::load;
use super::note;
use super::retries::Retries;
use super::target::{Setback, Target};
use crate::changes::snapshot::open_database;
use crate::changes::stream::{Break, ChangeStream, StreamError, read_header, take_snapshot};
use crate::connect::keys::ZERO;
use crate::terminal::failure::{Failure, Outcome};
use crate::terminal::progress;

const SOURCE: &str = "the source";
/// Time between two looks at the phase and at the source's floor, and between two at its leases and users.
const FLOOR_INTERVAL: Duration = Duration::from_secs(1);
const LEASES_INTERVAL: Duration = Duration::from_secs(5);
/// Age of a snapshot before a change of users causes another one, as a multiple of the time that it took.
const SNAPSHOT_AGE_FACTOR: u32 = 10;
/// First timeout of a call during the cut-over. A call that a failed leader has taken gets no earlier error.
const HELD_CALL_TIME: Duration = Duration::from_secs(1);
/// Silence of the change stream during the cut-over, before it tries another member.
const HELD_STALL_MAX: Duration = Duration::from_secs(3);
/// Breaks of the change stream that a cut-over tolerates. Each costs a snapshot while clients wait.
const HELD_BREAKS_MAX: usize = 3;
/// Pause before a snapshot that follows another one. It doubles, so that the source is not flooded with snapshots.
const SNAPSHOT_RETRY: Retry = Retry::every(SNAPSHOT_PAUSE_MIN).growing(2, SNAPSHOT_PAUSE_MAX);
const SNAPSHOT_PAUSE_MIN: Duration = Duration::from_millis(100);
const SNAPSHOT_PAUSE_MAX: Duration = Duration::from_mins(1);
/// Comparisons that compactions may spoil.
const HASH_ATTEMPTS_MAX: usize = 20;
/// TTL of a lease that the source no longer has. Its keys then expire even if their deletion is never copied.
const ENDED_LEASE_SECONDS: i64 = 1;

pub(super) struct Copier {
    source: Client,
    pub(super) target: Target,
    /// Retries at the source.
    retries: Retries,
    /// Whether the next snapshot may start the migration.
    starts: bool,
    /// `None` while a snapshot is needed.
    stream: Option<ChangeStream>,
    /// Revision of the last snapshot's users, and whether authentication is enabled there.
    users: (u64, bool),
    users_due: Instant,
    snapshot_at: Instant,
    /// `None` before the first snapshot.
    snapshot_retry: Option<Retry>,
    /// Whether a snapshot has continued an earlier copy, and no hash has confirmed that they have the same history.
    is_unverified: bool,
    /// Time at which the collected revisions are sent.
    batch_due: Option<Instant>,
    /// Set while clients wait for the cut-over.
    is_hurried: bool,
    /// Breaks of the stream during the cut-over.
    held_breaks: usize,
}

impl Copier {
    pub(super) fn new(source: Client, target: Target, starts: bool) -> Copier {
        Copier {
            source,
            retries: target.retries.clone(),
            target,
            starts,
            stream: None,
            users: (0, false),
            users_due: now(),
            snapshot_at: now(),
            snapshot_retry: None,
            is_unverified: false,
            batch_due: None,
            is_hurried: false,
            held_breaks: 0,
        }
    }

    /// Copies until the new cluster rejects a step, as it does when the migration has ended.
    pub(super) fn follow(&mut self, checks_hashes: bool) -> Outcome<Infallible> {
        let revision = self.catch_up()?;
        note(&format!(
            "Following from revision {revision}. Move the clients to the new members, then run `kontiki migrate finish`"
        ));
        let (mut floor_due, mut leases_due) = (now(), now());
        loop {
            if self.is_unverified && checks_hashes {
                self.compare_hashes()?;
            }
            self.advance(i64::MAX)?;
            if now() >= floor_due {
                self.copy_floor()?;
                floor_due = now() + FLOOR_INTERVAL;
            }
            if now() >= leases_due {
                self.check_only_copy()?;
                self.copy_leases()?;
                if now() >= self.users_due {
                    self.copy_users()?;
                }
                leases_due = now() + LEASES_INTERVAL;
            }
        }
    }

    /// Copies everything up to the source's present revision, and returns that.
    pub(super) fn catch_up(&mut self) -> Outcome<i64> {
        let goal = self.source_revision()?;
        while self.stream.is_none() || self.target.revision < goal {
            self.advance(goal)?;
        }
        Ok(goal)
    }

    /// Fails if the cut-over of another copy has stopped the source. Returns whether that of this command has.
    pub(super) fn check_only_copy(&mut self) -> Outcome<bool> {
        let cut_overs = self.retry(history::cut_overs)?;
        history::check_only_copy(&mut self.target, &cut_overs)?;
        Ok(cut_overs.contains(&self.target.alarm_id))
    }

    /// Prepares for the time in which clients wait.
    pub(super) fn hurry(&mut self) {
        self.retries.shorten(&mut self.source, HELD_CALL_TIME);
        let target = &mut self.target;
        target.retries.shorten(&mut target.client, HELD_CALL_TIME);
        self.is_hurried = true;
        self.limit_stalls();
    }

    /// Gives the stream a short limit while clients wait. It grows with the source's timeout.
    fn limit_stalls(&mut self) {
        if let Some(stream) = self.stream.as_mut().filter(|_| self.is_hurried) {
            stream.limit_stalls(HELD_STALL_MAX.max(self.source.settings.access.call_time));
        }
    }

    /// Makes a call of the source, and retries after errors that may pass.
    pub(super) fn call<R: Request>(&mut self, request: &R) -> Outcome<R::Response> {
        self.retry(|source| Ok(source.call(request)?))
    }

    fn retry<T>(&mut self, mut attempt: impl FnMut(&mut Client) -> Outcome<T>) -> Outcome<T> {
        loop {
            let outcome = attempt(&mut self.source);
            match self.retries.transient(&outcome) {
                Some(error) => self.back_off(error)?,
                None => return outcome,
            }
        }
    }

    fn back_off(&mut self, error: &Failure) -> Outcome {
        // Fails if the migration has ended meanwhile.
        if !self.starts {
            self.flush()?;
        }
        self.retries.back_off(SOURCE, &mut self.source, error)?;
        self.limit_stalls();
        Ok(())
    }

    pub(super) fn source_revision(&mut self) -> Outcome<i64> {
        Ok(self.retry(|source| read_header(source, ""))?.revision)
    }

    /// Loads a snapshot if one is needed, or else takes the next revision. Sends `goal` without delay.
    fn advance(&mut self, goal: i64) -> Outcome {
        let outcome = match self.stream.as_mut().map(ChangeStream::poll) {
            None => self.load_snapshot(),
            Some(Ok(revision)) => {
                // A new connection alone is no success: its watch may fail again.
                if revision.is_some() {
                    self.retries.succeed();
                }
                self.collect(revision, goal)
            }
            Some(Err(StreamError::Source(error))) => return self.back_off(&error),
            // Each connection has reached the source at first, so a balancer has sent this call elsewhere.
            Some(Err(StreamError::Broken(reason @ Break::OtherCluster(_)))) => {
                return Err(Failure::error(format!("{reason}; check --from")));
            }
            Some(Err(StreamError::Broken(reason))) if reason.is_other_history() => {
                return Err(history::store(&mut self.target, &reason.to_string()));
            }
            Some(Err(StreamError::Broken(reason))) => {
                self.held_breaks += usize::from(self.is_hurried);
                if self.held_breaks > HELD_BREAKS_MAX {
                    return Err(Failure::error(format!("{SOURCE} keeps failing: {reason}")));
                }
                Err(Setback::NeedsSnapshot(reason.to_string()))
            }
        };
        self.settle(outcome)
    }

    /// Prepares a new snapshot after a setback that allows one.
    fn settle(&mut self, outcome: Result<(), Setback>) -> Outcome {
        match outcome {
            Ok(()) => Ok(()),
            Err(Setback::Fatal(failure)) if failure.is(Refusal::NoSpace) => {
                Err(Failure::error(format!(
                    "the new cluster has no room for the copy: {failure}. Check the disks, --quota-backend-bytes and \
                     --memory-budget-bytes of its members, and run `kontiki ctl --local alarm disarm`"
                )))
            }
            Err(Setback::Fatal(failure)) => Err(failure),
            Err(reason) => {
                note(&format!("Starting over: {reason}"));
                self.stream = None;
                self.target.rewind().map(drop)
            }
        }
    }

    fn flush(&mut self) -> Outcome {
        self.batch_due = None;
        let flushed = self.target.flush();
        self.settle(flushed)
    }

    fn load_snapshot(&mut self) -> Result<(), Setback> {
        match &mut self.snapshot_retry {
            Some(retry) if now().since(self.snapshot_at) <= 2 * SNAPSHOT_PAUSE_MAX => {
                retry.wait();
            }
            _ => self.snapshot_retry = Some(SNAPSHOT_RETRY),
        }
        let state = self.target.rewind()?;
        if let Some(sample) = Sample::read(&mut self.target, &state)?
            && let Some(reason) = self.retry(|source| sample.compare(source))?
        {
            return Err(history::store(&mut self.target, &reason).into());
        }
        note("Taking a snapshot of the source");
        let begun = now();
        let mut snapshot = self.retry(|source| {
            let taken = progress::show_io("Downloading", || {
                take_snapshot(source, tempfile::tempfile, || false)
            });
            taken.inspect_err(|_| source.fail_over())
        })?;
        if snapshot.files.len() > 1 {
            let text = "the source has shards, and a migration copies only one: use `kontiki backup` and `kontiki restore`";
            return Err(Failure::error(text).into());
        }
        let (position, file) = (snapshot.positions.remove(0), snapshot.files.remove(0));
        let file = PacedFile(file);
        let database = open_database(&file).map_err(Failure::error)?;
        let (floor, users) = (
            import::compacted(&database)?,
            auth::import(&database)?.without_quotas(),
        );
        let last = position.revision;
        let compare =
            |target: &mut Target| history::compare_snapshot(target, &database, floor, last);
        if let Some(reason) = progress::show_io("Comparing", || self.until_undisturbed(compare))? {
            return Err(history::store(&mut self.target, &reason).into());
        }
        // A copy that the snapshot only continues stays a state of the source, which a standby may need at any time.
        let continues = self.target.revision > FIRST_MAIN && self.target.revision >= floor;
        self.target.step(&MigrationStep::Snapshot {
            source: position.cluster,
            whole_from: if continues { 0 } else { last },
            users: users.changes(),
            starts: self.starts,
        })?;
        // The new cluster has compared the users.
        history::check_stored(&self.target.state()?)?;
        self.starts = false;
        self.users = (users.revision(), users.is_enabled());
        self.is_unverified |= self.target.revision > FIRST_MAIN;
        note(&format!("Copying up to revision {last}"));
        let load = |target: &mut Target| load(target, &database, floor, last);
        progress::show_io("Copying", || self.until_undisturbed(load))?;
        self.snapshot_at = now();
        self.users_due = now() + SNAPSHOT_AGE_FACTOR * now().since(begun);
        self.stream = Some(ChangeStream::new(&self.source, position, true));
        self.limit_stalls();
        Ok(())
    }

    /// Repeats `work` until no other command has changed the copy meanwhile.
    fn until_undisturbed<T>(
        &mut self,
        work: impl Fn(&mut Target) -> Result<T, Setback>,
    ) -> Result<T, Setback> {
        let is_overtaken = |setback: &Setback| matches!(setback, Setback::Overtaken);
        Retry::every(SNAPSHOT_PAUSE_MIN).run(is_overtaken, || work(&mut self.target))
    }

    /// Finds the source's compacted revision by bisection, because no cheap call reports it.
    pub(super) fn copy_floor(&mut self) -> Outcome {
        let mut low = self.target.source_floor.max(FIRST_MAIN);
        if self.is_compacted(low)? {
            let mut high = self.source_revision()?;
            while low + 1 < high {
                let middle = low.midpoint(high);
                match self.is_compacted(middle)? {
                    true => low = middle,
                    false => high = middle,
                }
            }
            // The source may have compacted again, but never less.
            self.target.source_floor = low + 1;
        }
        self.flush()
    }

    fn is_compacted(&mut self, revision: i64) -> Outcome<bool> {
        let request = pb::RangeRequest {
            key: ZERO,
            revision,
            count_only: true,
            serializable: true,
            ..pb::RangeRequest::default()
        };
        match self.call(&request) {
            Err(error) if error.is(Refusal::Keyspace(KeyspaceError::Compacted)) => Ok(true),
            Err(error) if !error.is(Refusal::Keyspace(KeyspaceError::FutureRevision)) => Err(error),
            _ => Ok(false),
        }
    }

    /// Takes snapshots until the copy has the source's users. No other call returns the hashes of passwords.
    pub(super) fn copy_users(&mut self) -> Outcome {
        let status = self.call(&pb::AuthStatusRequest {})?;
        if (status.auth_revision.max(1), status.enabled) < self.users {
            return Err(history::store(&mut self.target, history::OLDER_USERS));
        }
        while self.users < (status.auth_revision, status.enabled) {
            note("Users or roles have changed");
            self.stream = None;
            self.catch_up()?;
        }
        Ok(())
    }

    /// Catches up, and fails unless both sides have the same history up to that revision.
    pub(super) fn compare_hashes(&mut self) -> Outcome {
        note("Comparing hashes");
        for _ in 0..HASH_ATTEMPTS_MAX {
            let revision = self.catch_up()?;
            self.copy_floor()?;
            // At a compacted revision, etcd returns the hash from before that compaction. Zero means the newest revision.
            let is_compacted = self.target.source_floor >= revision;
            let request = pb::HashKvRequest {
                revision: if is_compacted { 0 } else { revision },
            };
            let theirs = self.retry(|source| hash(source, &request))?;
            // Linearizable, so that the member has the revision and the floor.
            self.target.state()?;
            let ours = match hash(&self.target.client, &request) {
                Err(error) if error.is_transient() => None,
                ours => ours?,
            };
            let Some((theirs, ours)) = theirs.zip(ours) else {
                continue;
            };
            let scope = |hash: &pb::HashKvResponse| {
                let newest = hash.header.unwrap_or_default().revision;
                (hash.compact_revision.max(0), is_compacted.then_some(newest))
            };
            if scope(&theirs) != scope(&ours) {
                self.target.source_floor = self.target.source_floor.max(theirs.compact_revision);
                continue;
            }
            self.is_unverified = false;
            if theirs.hash == ours.hash {
                return Ok(());
            }
            let reason = format!(
                "hash mismatch at revision {revision}: the source has {} and the copy {}. Check the source with \
                 `etcdctl endpoint hashkv --cluster`",
                theirs.hash, ours.hash
            );
            // One corrupt member of the source must not end the migration for good.
            let mut members = self.source.split(false)?;
            let differs = |member: &mut Client| {
                member.require_cluster(theirs.header.unwrap_or_default().cluster_id);
                let other = hash(member, &request).ok().flatten();
                other.is_some_and(|other| scope(&other) == scope(&ours) && other.hash != ours.hash)
            };
            let is_proved = members.len() == 1 || members.iter_mut().all(differs);
            return Err(match is_proved {
                true => history::store(&mut self.target, &reason),
                false => Failure::error(format!(
                    "{reason}. Not every endpoint confirms the mismatch: remove the faulty members from --from"
                )),
            });
        }
        Err(Failure::error(
            "cannot compare hashes, because a compaction or an error has interrupted each attempt: try again, or add \
             --skip-hash-check",
        ))
    }
}

/// Returns `None` if the member has compacted the revision, or does not have it yet.
fn hash(client: &Client, request: &pb::HashKvRequest) -> Outcome<Option<pb::HashKvResponse>> {
    let mut client = client.fork();
    client.settings.access.call_time = client.settings.access.call_time.max(WHOLE_STATE_TIME_MAX);
    history::retained(client.call(request))
}
