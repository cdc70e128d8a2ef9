//! One member: its disk, its clock, and its process while it runs.
//!
//! A start does what the node does, on bytes in memory. The product's own recovery reads the files and its replay
//! applies them. Repairs that recovery asks for are made, and everything is synced before anything counts as durable.

mod flags;
mod levels;
mod life;
mod perform;
mod recovery;
mod stops;
mod workers;
pub(crate) mod writes;

use std::collections::{BTreeSet, VecDeque};

use kontiki_engine::base::advice::RETRANSMISSION_MS_SHORT;
use kontiki_engine::base::limits::WRITE_KEYS_DEFAULT;
use kontiki_engine::base::planted::{Defect, Planted};
use kontiki_engine::base::timeouts::PRIORITY_DEFAULT;
use kontiki_engine::base::{
    ClusterId, FeatureLevel, HistoryId, Incarnation, Index, Instant, MemberId, ShardId,
};
use kontiki_engine::checkpoint::Source;
use kontiki_engine::keyspace::Keyspace;
use kontiki_engine::keyspace::auth::AuthTable;
use kontiki_engine::keyspace::walk::state::{StateBuilder, StateMark};
use kontiki_engine::keyspace::write::digest::Digest;
use kontiki_engine::shard::event::{
    Admission, AlarmKind, Identity, KnownMembers, LogRead, Member as ShardMember,
};
use kontiki_engine::shard::restart::{Restart, repairs};
use kontiki_engine::shard::{FirstState, Settings, Shard};
use kontiki_engine::wal::{
    self, Appender, Commit, Geometry, LogIdentity, Outcome, Recovered, SegmentOpening,
    SegmentSequence,
};

use self::flags::Flags;
use self::recovery::recover;
use self::stops::Stop;
use self::writes::CheckpointWrite;
use super::clock::{Clock, Moment};
use super::conditions::Conditions;
use super::dice::Dice;
use super::disk::{Disk, Loss, Tear};
use super::trace::StartFailure;
use crate::clients::watchers::Hub;
use crate::operator::runbooks::Runbook;
use crate::operator::upgrades::Setup;

const CLUSTER: ClusterId = ClusterId(0xc1);

/// Member of the cluster, running or not.
pub(super) struct Member {
    number: usize,
    /// Number of members that form the cluster; zero for one that joins later.
    founders: usize,
    pub(super) conditions: Conditions,
    /// Setup of its next start.
    pub(super) setup: Setup,
    /// Whether it has gone back to the previous release.
    pub(super) was_downgraded: bool,
    pub(super) disk: Disk,
    pub(super) clock: Clock,
    pub(super) process: Option<Process>,
    /// Number of starts and attempts to start.
    pub(super) life: u32,
    /// End of its pause.
    pub(super) paused_until: Moment,
    /// Time on its own clock since which it could always seal its log.
    pub(super) undisturbed_since: Instant,
    /// Time at which it last installed a checkpoint of a leader.
    pub(super) installed_at: Moment,
    pub(super) faults: DiskFaults,
    /// Incarnation of the data directory.
    incarnation: Incarnation,
    /// Content of the file about known members.
    pub(super) known: KnownMembers,
    /// Its own directory, while another one lies in its place.
    aside: Option<Aside>,
    /// Whether its directory replaced a lost one. Members that have not heard of that agreement refuse it.
    pub(super) adopted: bool,
    /// Whether an old copy has ever replaced its directory.
    was_rolled_back: bool,
    /// Whether it was removed, or never joined; it is not started again.
    pub(super) retired: bool,
    /// Whether the operator keeps it stopped.
    pub(super) is_off: bool,
    /// History of the directory from before a restore, while its host runs on that one. It only responds to greetings.
    pub(super) stale: Option<HistoryId>,
    /// Trap that ends it after some more effects.
    pub(super) trap: Option<Trap>,
    /// Voters in force when its process died.
    last_voters: BTreeSet<MemberId>,
}

/// A member's own directory, while another one lies in its place.
struct Aside {
    disk: Disk,
    incarnation: Incarnation,
    known: KnownMembers,
    /// Whether the directory in its place is another member's, not an empty one.
    foreign: bool,
}

/// Present faults of a disk.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DiskFaults {
    pub(super) slow_until: Moment,
    pub(super) full_until: Moment,
    /// End of the time in which it completes no sync.
    pub(super) hangs_until: Moment,
    /// Whether it completes no read either.
    pub(super) hangs_reads: bool,
    pub(super) sync_fails: bool,
    pub(super) read_fails: bool,
    pub(super) checkpoint_fails: bool,
}

/// Copy of a member's directory.
#[derive(Debug)]
pub(super) struct Directory {
    disk: Disk,
    incarnation: Incarnation,
    known: KnownMembers,
}

/// Death between two effects.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trap {
    pub(super) effects_left: u32,
    /// Springs during the next write instead.
    pub(super) writing: bool,
    /// Set when the machine loses power, too.
    pub(super) power: Option<Tear>,
}

/// Running process of a member.
pub(super) struct Process {
    pub(super) shard: Shard,
    pub(super) flags: Flags,
    pub(super) setup: Setup,
    pub(super) stop: Option<Stop>,
    /// Whether an earlier process has left a CORRUPT alarm.
    pub(super) began_with_corrupt_alarm: bool,
    /// Whether the next checkpoint fits, as last reported to the shard.
    pub(super) has_checkpoint_room: bool,
    /// Whether it keeps the record of the held state. That second defence would hide planted defects of the first.
    records: bool,
    /// Write in progress.
    pub(super) job: Option<Job>,
    /// Segment that was asked for while the disk was full.
    pub(super) waiting_for_room: Option<SegmentSequence>,
    /// Time at which the checkpoint thread will have done everything.
    pub(super) checkpoints_until: Moment,
    /// Writes of that thread in progress. They end in this order, even if a hang and a pause reorder their events.
    pub(super) checkpoint_writes: VecDeque<CheckpointWrite>,
    pub(super) last_write: Instant,
    /// Whether a seal, or another turn, is planned.
    pub(super) seal_planned: bool,
    pub(super) turn_planned: bool,
    /// Time of the next planned tick; others are stale.
    pub(super) tick_planned: Option<Moment>,
    /// Time of the last planned release of held messages.
    pub(super) release_planned: Moment,
    pub(super) watched: Watched,
    /// Connections that it accepts, as its shard said last.
    pub(super) admission: Admission,
    /// Its watches.
    pub(super) hub: Hub,
}

/// Last observation of a member's present life by the checkers.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Watched {
    pub(super) applied: Index,
    pub(super) applied_digest: u64,
    pub(super) committed: Index,
    /// Index of the last committed change of the cluster's state.
    pub(super) changed_at: Index,
    /// Commit index of consensus; the state may lag behind it.
    pub(super) agreed: Index,
    /// Size of the later entries, as the limits count it.
    pub(super) uncommitted_bytes: u64,
    /// Number of differences that it has applied.
    pub(super) differences: u64,
    /// Number of versions that it has packed.
    pub(super) packed: u64,
    pub(super) leads: bool,
    /// Time of its last election or resumption.
    pub(super) leads_since: Moment,
}

/// Result of a start.
#[derive(Clone, Copy, Debug)]
pub(super) struct Started {
    /// Position of a torn tail that was cut.
    pub(super) torn: Option<(u64, u64)>,
    /// Whether durable data is gone and has to be rebuilt.
    pub(super) cut: bool,
    /// Number of damaged checkpoints.
    pub(super) unusable: usize,
    /// Whether the start used a damaged checkpoint.
    pub(super) misread: bool,
    /// Whether files of the log were lost since the last start.
    pub(super) lost: bool,
}

/// Bytes on their way to the disk.
pub(super) enum Job {
    Commit(Commit),
    Opening(SegmentOpening),
}

impl Job {
    /// Returns the places of the bytes, one or two.
    pub(super) fn writes(&self) -> impl Iterator<Item = (SegmentSequence, u64, Vec<u8>)> {
        let (segment, offset, also_at, bytes) = match self {
            Job::Commit(commit) => (commit.segment, commit.offset, None, commit.to_vec()),
            Job::Opening(opening) => {
                let [offset, copy] = opening.offsets;
                (
                    opening.sequence,
                    offset,
                    Some(copy),
                    opening.page().to_vec(),
                )
            }
        };
        std::iter::once(offset)
            .chain(also_at)
            .map(move |offset| (segment, offset, bytes.clone()))
    }
}

impl Member {
    pub(super) fn new(
        number: usize,
        founders: usize,
        conditions: &Conditions,
        dice: &mut Dice,
        now: Moment,
    ) -> Member {
        let clock = Clock::new(dice.below(1 << 40), drift_ppm(dice), now);
        let mut member = Member {
            is_off: false,
            stale: None,
            number,
            founders,
            conditions: conditions.clone(),
            setup: conditions.setup,
            was_downgraded: false,
            incarnation: Incarnation(number as u128 + 1),
            known: KnownMembers::default(),
            aside: None,
            adopted: false,
            was_rolled_back: false,
            retired: false,
            disk: Disk::new(Geometry::new(conditions.segment_size_bytes)),
            clock,
            process: None,
            life: 0,
            paused_until: Moment(0),
            undisturbed_since: Instant(0),
            installed_at: Moment(0),
            faults: DiskFaults::default(),
            trap: None,
            last_voters: BTreeSet::new(),
        };
        if conditions.runbook == Some(Runbook::Restore) && founders > 0 {
            member.restore();
        }
        member
    }

    /// Makes the directory from the snapshot of an empty store, as `kontiki restore` does.
    fn restore(&mut self) {
        let (position, empty) = (FirstState::POSITION, Keyspace::new());
        let builder = StateBuilder::new(StateMark {
            index: position.index,
            revision: empty.committed_revision(),
            floor: empty.compacted_revision(),
            digest: Digest::default(),
        });
        let state = FirstState {
            keyspace: builder
                .and_then(StateBuilder::finish)
                .expect("an empty state is valid"),
            auth: AuthTable::default(),
            position,
            downgrade_level: None,
        };
        let members = (0..self.founders).map(|number| ShardMember {
            id: member_id(number),
            peer_urls: introduction(number).peer_urls,
            ..ShardMember::default()
        });
        for block in state.checkpoint((CLUSTER, self.conditions.shard), members) {
            self.disk.write_checkpoint(block.offset(), &block.bytes);
        }
        self.disk.name_checkpoint(position.index, Source::Member);
        self.disk.finish_checkpoint(position.index);
        self.disk.level = FeatureLevel::NEWEST;
        self.known.just_cut = true;
    }

    /// Returns whether it has yet to find itself in the member list of a running member.
    pub(super) fn must_join(&self) -> bool {
        self.founders == 0 && self.life == 0 && self.conditions.shard == ShardId::ROOT
    }

    /// Removes log and checkpoints, as the start after a divergence does.
    pub(super) fn set_aside(&mut self, dice: &mut Dice, now: Moment) {
        self.disk.lose(Loss::Everything, dice, self.clock.read(now));
        self.disk.remove_checkpoints_before(Index(u64::MAX));
        self.known.just_cut = false;
    }

    /// Returns the incarnation of the directory that it runs on.
    pub(super) fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    fn id(&self) -> MemberId {
        member_id(self.number)
    }

    /// Returns the voters in force here.
    pub(super) fn voters(&self) -> &BTreeSet<MemberId> {
        match &self.process {
            Some(process) => &process.shard.raft().membership().voters,
            None => &self.last_voters,
        }
    }

    /// Puts an empty directory in place of the member's own.
    pub(super) fn wipe(&mut self, incarnation: u64) {
        let empty = Disk::new(self.disk.geometry());
        let incarnation = Incarnation(u128::from(incarnation) << 64 | u128::from(incarnation));
        self.put_aside(empty, incarnation, KnownMembers::default(), false);
    }

    /// Replaces the member's own directory by an empty one.
    pub(super) fn wipe_for_good(&mut self, incarnation: u64) {
        self.wipe(incarnation);
        self.aside = None;
    }

    /// Puts a copy of another member's directory in place of the member's own.
    pub(super) fn misplace(&mut self, other: Directory) {
        self.put_aside(other.disk, other.incarnation, other.known, true);
    }

    fn put_aside(
        &mut self,
        disk: Disk,
        incarnation: Incarnation,
        known: KnownMembers,
        foreign: bool,
    ) {
        self.aside = Some(Aside {
            disk: std::mem::replace(&mut self.disk, disk),
            incarnation: std::mem::replace(&mut self.incarnation, incarnation),
            known: std::mem::replace(&mut self.known, known),
            foreign,
        });
    }

    /// Returns a copy of its directory.
    pub(super) fn directory(&self) -> Directory {
        Directory {
            disk: self.disk.clone(),
            incarnation: self.incarnation,
            known: self.known.clone(),
        }
    }

    /// Replaces its directory with an old copy of it.
    pub(super) fn roll_back(&mut self, copy: Directory) {
        (self.disk, self.known) = (copy.disk, copy.known);
        self.was_rolled_back = true;
    }

    /// Returns whether a leader may have acknowledgements of this member that its directory does not hold.
    pub(super) fn may_lack_entries(&self) -> bool {
        self.was_rolled_back || self.adopted || self.is_wiped()
    }

    /// Restores the member's own directory, if it was replaced.
    pub(super) fn unwipe(&mut self) {
        if let Some(own) = self.aside.take() {
            (self.disk, self.incarnation, self.known) = (own.disk, own.incarnation, own.known);
        }
    }

    /// Makes the directory that replaced the lost one the member's own.
    pub(super) fn adopt(&mut self) {
        self.aside = None;
        self.adopted = true;
    }

    /// Returns whether it runs, or will run, on a directory that is not its own.
    pub(super) fn is_displaced(&self) -> bool {
        self.aside.is_some()
    }

    /// Returns whether it holds everything it promised, in its own directory.
    pub(super) fn is_whole(&self) -> bool {
        !self.is_displaced() && !self.disk.is_damaged() && self.known.rebuild.is_none()
    }

    /// Returns whether its disk completes nothing at present.
    pub(super) fn is_hung(&self, now: Moment) -> bool {
        self.faults.hangs_until > now
    }

    /// Returns whether the directory in place of its own was empty.
    pub(super) fn is_wiped(&self) -> bool {
        self.aside.as_ref().is_some_and(|own| !own.foreign)
    }

    /// Returns whether the directory in place of its own is another member's.
    pub(super) fn is_misplaced(&self) -> bool {
        self.aside.as_ref().is_some_and(|own| own.foreign)
    }

    /// Returns whether it runs and its log names a directory for it, committed or not. That must be this directory, and
    /// then no other member can refuse it.
    pub(super) fn log_names_own(&self) -> bool {
        let raft = self.process.as_ref().map(|process| process.shard.raft());
        raft.is_some_and(|raft| {
            let named = &raft.membership().incarnations;
            named.contains_key(&self.id())
                || raft.peer_incarnations().committed.contains_key(&self.id())
        })
    }

    /// Returns whether its log says to which directory it belongs: only while it has a segment.
    pub(super) fn is_marked(&self) -> bool {
        self.process.is_some() && self.disk.has_segments()
    }

    /// Reads a part of a segment from the page cache.
    pub(super) fn read_log(&self, read: &LogRead) -> Vec<u8> {
        if !self.disk.holds(read.location.segment) {
            // The segment was recycled meanwhile.
            return Vec::new();
        }
        let file = self.disk.read(read.location.segment);
        let from = usize::try_from(read.location.offset).expect("an offset fits in an address");
        let size = usize::try_from(read.size_bytes).expect("a read fits in memory");
        let to = file.len().min(from.saturating_add(size));
        let found = &file[from.min(to)..to];
        let jobs = self.process.iter().flat_map(|process| &process.job);
        let writes = Vec::from_iter(jobs.flat_map(Job::writes));
        let writes = writes.iter().filter_map(|write| {
            let (segment, offset, ref written) = *write;
            let offset = usize::try_from(offset).expect("an offset fits in an address");
            let (first, last) = (offset.max(from), to.min(offset + written.len()));
            let is_read = segment == read.location.segment && first < last;
            is_read.then(|| (first - from, &written[first - offset..last - offset]))
        });
        // The shard reads as far as there are commits. Copies of all the rest would take a quarter of a run's time.
        let mut bytes = Vec::new();
        for (first, written) in writes.chain(std::iter::once((found.len(), &[][..]))) {
            let before = &found[bytes.len()..first];
            let end = wal::read::commits_end(before);
            bytes.extend_from_slice(&before[..end]);
            if end < before.len() {
                break;
            }
            bytes.extend_from_slice(written);
        }
        bytes
    }

    pub(super) fn log_identity(&self) -> LogIdentity {
        LogIdentity {
            cluster: CLUSTER,
            member: self.id(),
            incarnation: self.incarnation,
            shard: self.conditions.shard,
        }
    }

    fn settings(&self, flags: Flags, seed: u64, planted: Planted) -> Settings {
        let conditions = &self.conditions;
        // An emptied directory was not restored, and the operator has removed the flag by then.
        let is_emptied_founder = self.founders > 0 && (self.is_wiped() || self.adopted);
        let runbook = conditions.runbook.filter(|_| !is_emptied_founder);
        let limit = |is_budget| {
            let limit = self
                .setup
                .limit
                .filter(|limit| limit.is_budget == is_budget);
            limit.map(|limit| limit.bytes_of(self.number))
        };
        let (quota_bytes, budget_bytes) = (limit(false), limit(true));
        let mut checkpoints = conditions.checkpoints;
        checkpoints.states_bytes_max = budget_bytes.unwrap_or(checkpoints.states_bytes_max);
        Settings {
            shard: conditions.shard,
            prefixes: conditions.prefixes.clone(),
            identity: Identity {
                cluster: CLUSTER,
                member: self.id(),
            },
            member: introduction(self.number),
            incarnation: self.incarnation,
            restored_from: u64::from(runbook == Some(Runbook::Restore)),
            bootstraps_with_majority: runbook.is_some_and(Runbook::has_majority_flag),
            known: self.known.clone(),
            initial_members: (0..self.founders).map(introduction).collect(),
            contacts: Vec::new(),
            membership: conditions.membership,
            heartbeat_interval: flags.heartbeat_interval,
            write_keys_max: WRITE_KEYS_DEFAULT,
            lease_checkpoint_interval: flags.lease_checkpoint_interval,
            adapts_timeouts: flags.adapts_timeouts,
            retransmission_ms: RETRANSMISSION_MS_SHORT,
            // Another one with each start.
            leader_priority: if conditions.has_priorities {
                (seed % 3) as u32
            } else {
                PRIORITY_DEFAULT
            },
            pre_vote: flags.pre_vote,
            windows: flags.windows,
            recent_bytes_max: conditions.recent_bytes_max,
            checkpoints,
            version: (3, 7),
            level: self.setup.level,
            stored_level: self.disk.level,
            quota_bytes,
            token_ttl: std::time::Duration::from_mins(5),
            has_optional_certificates: false,
            auto_compaction: None,
            memory_budget_bytes: budget_bytes.unwrap_or(u64::MAX),
            plain_bytes_max: conditions.plain_bytes_max[(self.number + self.life as usize) % 4],
            election_timeout: flags.election_timeout,
            seed,
            planted,
        }
    }

    /// Starts the process on the disk's content. With damage, a member that others can rebuild cuts its log. If
    /// `interrupted`, it dies during the cut and has to be started again.
    ///
    /// # Errors
    /// The product's own reason not to start.
    pub(super) fn start(
        &mut self,
        now: Moment,
        seed: u64,
        planted: Planted,
        interrupted: bool,
    ) -> Result<Started, (StartFailure, String)> {
        self.life += 1;
        if std::mem::take(&mut self.faults.read_fails) {
            return Err((StartFailure::ReadError, "a file cannot be read".to_owned()));
        }
        let now = self.clock.read(now);
        let lost = self.disk.has_lost();
        let mut cuts = 0;
        let mut unusable = 0;
        let mut restart = Restart::new(
            self.id(),
            self.known.clone(),
            self.disk.held,
            self.founders != 1,
        );
        let (recovered, replayer, (file, of_file), unneeded) = loop {
            let found = if planted.has(Defect::RecoveredBeforeSync) {
                let mut cached = self.disk.clone();
                cached.sync(now);
                recover(&cached, self.log_identity(), &mut restart, planted)?
            } else {
                // Everything is synced before the state is used, as in the product's recovery.
                self.disk.sync(now);
                recover(&self.disk, self.log_identity(), &mut restart, planted)?
            };
            unusable = found.corrupt.len().max(unusable);
            let loss = match found.log {
                Ok(recovered) => {
                    break (
                        recovered,
                        found.replayer,
                        (found.file, found.held),
                        found.corrupt,
                    );
                }
                Err(loss) => loss,
            };
            cuts += 1;
            self.known = restart.known.clone();
            // In the product's order: a crash may come before, between and within the steps.
            if !interrupted || seed.is_multiple_of(2) {
                self.disk.held = restart.held;
                for &name in found.corrupt.iter().filter(|_| loss.removes_checkpoints()) {
                    self.disk.remove_checkpoint(name);
                }
                if let Some(cut) = loss.cut() {
                    self.disk.cut(cut, interrupted);
                }
            }
            if interrupted {
                return Err((StartFailure::CutInterrupted, loss.cause.to_string()));
            }
        };
        let misread = file.is_some_and(|file| self.disk.is_spoiled(file));
        // The log does not need them. The next own checkpoint replaces them.
        for name in unneeded {
            if name.1 == Source::Member {
                self.disk.remove_checkpoint(name);
            }
        }
        let torn = self.repair(&recovered);
        // Damage that an own checkpoint covers is still there, and a start from a received checkpoint will find it.
        // Other damage that recovery accepted is part of the log now.
        self.disk.accept_loss();
        self.disk.accept_missing_checkpoint();
        if recovered.covered.is_none() {
            self.disk.accept_damage();
        }
        let replayed = replayer.finish(recovered.hard_state);
        let records = planted == Planted::NOTHING;
        if records {
            self.disk.held.resume(&replayed, of_file);
        }
        let appender = Appender::resume(self.disk.geometry(), self.log_identity(), recovered);
        let flags = Flags::of(&self.conditions, seed);
        let mut shard = Shard::new(self.settings(flags, seed, planted), appender, replayed);
        shard.set_bulk_limits(self.conditions.bulk);
        let keyspace = shard.keyspace();
        let applied = keyspace.applied_index();
        let watched = Watched {
            applied_digest: keyspace.digest(applied).map_or(0, |digest| digest.0),
            ..Watched::default()
        };
        self.process = Some(Process {
            setup: self.setup,
            stop: None,
            began_with_corrupt_alarm: shard.cluster().in_force(AlarmKind::Corrupt),
            has_checkpoint_room: true,
            shard,
            flags,
            records,
            job: None,
            waiting_for_room: None,
            checkpoints_until: Moment(0),
            checkpoint_writes: VecDeque::new(),
            last_write: now,
            seal_planned: false,
            turn_planned: false,
            tick_planned: None,
            release_planned: Moment(0),
            watched,
            admission: Admission::default(),
            hub: Hub::default(),
        });
        Ok(Started {
            torn,
            cut: cuts > 0,
            unusable,
            misread,
            lost,
        })
    }

    fn repair(&mut self, recovered: &Recovered) -> Option<(u64, u64)> {
        for &segment in recovered.unreadable.keys() {
            self.disk.replace_unreadable(segment);
        }
        for (segment, offset, page) in repairs(recovered) {
            self.disk.repair(segment, offset, &page);
        }
        let Outcome::TornTail { segment, offset } = recovered.outcome else {
            return None;
        };
        Some((segment.0, offset))
    }

    /// Ends the process. Its current write is in the page cache, and lost as well if the power fails.
    pub(super) fn die(&mut self, power: Option<Tear>, dice: &mut Dice, now: Moment) {
        self.trap = None;
        self.faults.hangs_until = Moment(0);
        self.last_voters = self.voters().clone();
        let process = self.process.take();
        // The newest record that a driver could have written. A power cut may keep it too.
        if let Some(process) = process.as_ref().filter(|process| process.records) {
            self.disk.held.advance(&process.shard);
        }
        for (segment, offset, bytes) in process
            .iter()
            .flat_map(|process| process.job.iter().flat_map(Job::writes))
        {
            self.disk.write_unsynced(segment, offset, &bytes);
        }
        self.disk.abandon_checkpoint(dice);
        if let Some(tear) = power {
            self.disk.power_cut(tear, dice, self.clock.read(now));
        }
    }
}

/// Returns the id of a member, counted from zero.
pub(super) fn member_id(number: usize) -> MemberId {
    MemberId(number as u64 + 1)
}

/// Returns the number of a member.
pub(super) fn member_number(id: MemberId) -> usize {
    usize::try_from(id.0 - 1).expect("members are few")
}

pub(super) fn introduction(number: usize) -> ShardMember {
    let name = format!("m{number}");
    ShardMember {
        id: member_id(number),
        peer_urls: vec![format!("http://{name}:2380")],
        client_urls: vec![format!("http://{name}:2379")],
        name,
        is_learner: false,
    }
}

/// Draws the error of a clock: mostly small, sometimes a per cent, sometimes almost half of the tenth by which two
/// clocks may differ.
pub(super) fn drift_ppm(dice: &mut Dice) -> i64 {
    let most = match dice.below(8) {
        0 => return if dice.below(2) == 0 { -45_000 } else { 45_000 },
        1 => 10_000,
        _ => 200,
    };
    dice.between(0, 2 * most) as i64 - most as i64
}
