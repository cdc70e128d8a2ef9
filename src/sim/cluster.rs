//! The cluster and its world: the event loop of a run.
//!
//! One thread and one queue of planned events. Each step hands one event to a member, lets the checkers look at that
//! member, and performs its effects one by one. A trap may end the member between any two effects. A run begins with
//! faults; in the calm that follows, the cluster must serve again. Then lasting faults test the members that stay
//! connected, and at the end all members must agree.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use kontiki_engine::base::limits::SIM_MEMBERS_MAX;
use kontiki_engine::base::{FeatureLevel, Incarnation, MemberId, ShardId};
use kontiki_engine::keyspace::request::KeyRange;
use kontiki_engine::shard::FirstState;
use kontiki_engine::shard::event::{
    Answer, CheckpointRead, ClientRequest, Effects, Event, KnownMembers, LogRead, Refusal, Response,
};
use kontiki_engine::shard::peer_queue::Path;
use kontiki_engine::shard::workers::WorkerJob;
use kontiki_engine::wal::SegmentSequence;

use super::Options;
use super::checker::history::History;
use super::checker::leases::Leases;
use super::checker::members::Members;
use super::checker::pledges::Pledges;
use super::checker::replicas::Replicas;
use super::checker::{Verdict, Violation};
use super::clients::Asked;
use super::clock::Moment;
use super::conditions::{Conditions, FaultKind};
use super::dice::Dice;
use super::disk::Tear;
use super::member::{Member, Process, member_id};
use super::network::Network;
use super::operator::Operator;
use super::report::Statistics;
use super::schedule::Schedule;
use super::siblings::{News, Siblings};
use super::trace::{Line, Trace, What};
use crate::clients::floods::Flood;
use crate::clients::sessions::Sessions;
use crate::clients::snapshots::SnapshotClients;
use crate::clients::v2::V2Clients;
use crate::clients::watchers::Watchers;
use crate::clients::workload::Workload;
use crate::faults::estranged::Estranged;
use crate::faults::hung::SlowCalm;
use crate::faults::lasting::{Lasting, Step};
use crate::network::narrow::Pipes;
use crate::network::post::Delivery;
use crate::operator::runbooks::{Progress, Runbook};

/// Time in which the last entries reach all members.
pub(super) const DRAIN_TIME: Duration = Duration::from_secs(1);

/// Planned event. A number names a member. Events of a life that has ended are dropped.
#[derive(Debug)]
pub(super) enum Next {
    Start(usize),
    Tick(usize, u32),
    Written(usize, u32),
    Prepared(usize, u32, SegmentSequence),
    Seal(usize, u32),
    Turn(usize, u32),
    /// Writes or messages that the member holds are due.
    Release(usize, u32),
    Deliver(Box<Delivery>),
    /// A narrow link from the first member to the second has sent a message.
    Transmit(usize, usize, Path),
    Flood(usize),
    FloodOfCompares(usize),
    /// The client of the last flood gives up.
    Cancel(usize),
    /// The first member's connection to the second was closed and made anew.
    Disconnected(usize, usize),
    /// The same for a link that is down: a device between the members has closed the connection.
    Broken(usize, usize),
    /// The first member closes a connection to the second that has been silent for long.
    Silent(usize, usize),
    /// The first member notices that its ordered path to the second delivers nothing.
    Stalled(usize, usize),
    /// Some connection breaks.
    Break,
    Known(usize, u32, Box<KnownMembers>),
    /// The identity of a member has this level.
    LevelStored(usize, u32, FeatureLevel),
    /// Request that lay in a paused member's sockets.
    Request(usize, u32, Box<ClientRequest>),
    /// Response of another shard of the member.
    Answered(usize, u32, Box<Answer>),
    LogRead(usize, u32, Box<LogRead>),
    /// The checkpoint thread has done its oldest write.
    CheckpointWritten(usize, u32),
    CheckpointRead(usize, u32, Box<CheckpointRead>),
    /// A worker runs this job.
    Job(usize, u32, Box<WorkerJob>),
    /// The watches of a process get what has arrived for them.
    Watches(usize, u32),
    /// Clients that watch leave and resume.
    Watchers,
    /// A member that stops looks whether its present stage is complete.
    Stop(usize, u32),
    Scrub(usize, u32),
    /// The operator looks at alarms, and upgrades a member from this time on.
    Maintain(Moment),
    Mend,
    /// A rebuilt member loses its log once more.
    LoseLog(usize),
    Unwipe(usize),
    /// The link between two members works for the first time.
    Meet(usize, usize),
    /// A member that the leader has never met loses its directory and meets the leader.
    Estrange,
    Emptied(Estranged),
    /// One disk hangs while nothing else is wrong.
    CalmHang,
    CalmHangOver(usize),
    /// All disks are slow while nothing else is wrong; a leader must remain all the same.
    CalmSlow,
    CalmSlowLook,
    CalmSlowOver,
    Burst,
    /// A client of the v2 API makes a request.
    V2,
    /// The client of a snapshot with this number makes a request.
    Snapshot(u32),
    /// The operator tries the next step.
    Runbook(Runbook),
    /// The operator changes users or roles, and may switch to lease reads.
    Auth,
    Fault,
    /// An extra fault, beside the planned ones.
    Strike,
    /// All faults end.
    Calm,
    /// Lasting faults begin, or else the end of the run.
    CalmOver,
    Lasting(Step),
    /// The session at this member renews its lease.
    Renew(usize),
    Crash(usize, u32, Option<Tear>),
    /// Clients stop asking.
    Quiet,
    /// Every request has a response, or will never have one.
    LastReads,
    /// Clocks stop ticking, so that no lease ends any more, and the last entries reach all members.
    Drain,
    Over,
}

/// State of one shard's group in a run.
pub(super) struct Cluster {
    pub(super) now: Moment,
    pub(super) options: Options,
    pub(super) conditions: Conditions,
    pub(super) members: Vec<Member>,
    pub(super) schedule: Schedule<Next>,
    pub(super) dice: Dice,
    pub(super) trace: Trace,
    pub(super) statistics: Statistics,
    pub(super) phase: Phase,
    /// End of the random faults, once they have begun.
    pub(super) faults_until: Moment,
    pub(super) network: Network,
    pub(super) pipes: Pipes,
    pub(super) flood: Flood,
    pub(super) network_dice: Dice,
    /// Dice for broken connections and lasting faults.
    pub(super) link_dice: Dice,
    pub(super) worker_dice: Dice,
    pub(super) workload: Workload,
    pub(super) watchers: Watchers,
    pub(super) v2: Option<V2Clients>,
    pub(super) snapshots: SnapshotClients,
    pub(super) replicas: Replicas,
    pub(super) history: History,
    pub(super) leases: Leases,
    pub(super) siblings: Siblings,
    /// Members of the cluster, as committed.
    pub(super) group: Members,
    pub(super) operator: Operator,
    pub(super) progress: Progress,
    /// Data directories that the cluster has committed for its members.
    pub(super) agreed: BTreeMap<MemberId, Incarnation>,
    /// Member whose disk hangs in the calm, and until when it is excused from serving.
    pub(super) hung_in_calm: Option<(usize, Moment)>,
    /// All disks are slow in the calm.
    pub(super) slow_in_calm: Option<SlowCalm>,
    pub(super) lasting: Lasting,
    pub(super) sessions: Sessions,
    pub(super) everything: KeyRange,
    /// Requests without a response, by number.
    pub(super) asked: BTreeMap<u32, Asked>,
    /// Responses that slow clients still hold, the newest first.
    pub(super) unread: VecDeque<Result<Response, Refusal>>,
    pub(super) pledges: Pledges,
    /// Member that the last fault struck.
    pub(super) last_victim: Option<usize>,
    pub(super) effects: Effects,
    pub(super) turns_of_moment: u32,
}

/// Phase of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Runbook,
    Faults,
    Calm { since: Moment },
    Lasting,
    Quiet,
    Drain,
}

impl Cluster {
    pub(super) fn new(options: Options, shard: ShardId) -> Cluster {
        let mut conditions = options.conditions();
        if options.shards > 1 {
            conditions.divide(shard, &options);
        }
        let seed = options.seed ^ u64::from(shard.0) << 56;
        let mut dice = Dice::new(seed, 2);
        let members = (0..options.members)
            .map(|number| Member::new(number, options.members, &conditions, &mut dice, Moment(0)))
            .collect();
        let everything = KeyRange {
            key: bytes::Bytes::from_static(b"\0"),
            range_end: bytes::Bytes::from_static(b"\0"),
        };
        let mut history = History::default();
        if shard != ShardId::ROOT {
            history.allow_compactions();
        }
        let mut replicas = Replicas::default();
        if conditions.runbook == Some(Runbook::Restore) {
            replicas.begin_at(FirstState::POSITION.index);
        }
        Cluster {
            now: Moment(0),
            workload: Workload::new(Dice::new(seed, 3), &conditions),
            watchers: Watchers::new(Dice::new(seed, 5), &conditions),
            v2: (options.has_v2 && shard == ShardId::ROOT)
                .then(|| V2Clients::new(Dice::new(seed, 9))),
            snapshots: SnapshotClients::new(Dice::new(seed, 40)),
            members,
            conditions,
            schedule: Schedule::new(),
            dice,
            trace: Trace::new(options.keep),
            options,
            statistics: Statistics::default(),
            phase: Phase::Runbook,
            faults_until: Moment(0),
            network: Network::new(SIM_MEMBERS_MAX),
            pipes: Pipes::new(),
            flood: Flood::default(),
            network_dice: Dice::new(seed, 4),
            link_dice: Dice::new(seed, 12),
            worker_dice: Dice::new(seed, 41),
            replicas,
            everything,
            history,
            leases: Leases::default(),
            siblings: Siblings::default(),
            group: Members::default(),
            operator: Operator::default(),
            progress: Progress::default(),
            agreed: BTreeMap::new(),
            hung_in_calm: None,
            slow_in_calm: None,
            lasting: Lasting::default(),
            sessions: Sessions::new(),
            asked: BTreeMap::new(),
            unread: VecDeque::new(),
            pledges: Pledges::default(),
            last_victim: None,
            effects: Effects::default(),
            turns_of_moment: 0,
        }
    }

    /// Plans the first events.
    pub(super) fn begin(&mut self) {
        self.schedule.plan(Moment(0), Next::Watchers);
        self.plan_in(self.conditions.burst_interval, Next::Burst);
        if let Some(runbook) = self.conditions.runbook {
            self.members
                .iter_mut()
                .for_each(|member| member.is_off = true);
            return self.schedule.plan(Moment(0), Next::Runbook(runbook));
        }
        for member in 0..self.members.len() {
            self.schedule.plan(Moment(0), Next::Start(member));
        }
        self.keep_strangers_apart();
        self.begin_faults();
    }

    /// Begins the faults, and plans the calm after them.
    pub(super) fn begin_faults(&mut self) {
        self.phase = Phase::Faults;
        let calm = self.now.after(self.options.faults_for);
        self.faults_until = calm;
        self.schedule.plan(calm, Next::Calm);
        self.schedule
            .plan(calm.after(self.options.calm_for), Next::CalmOver);
        self.plan_in(self.conditions.fault_interval, Next::Fault);
        self.plan_break();
        self.begin_maintenance();
        if self.v2.is_some() {
            self.schedule.plan(self.now, Next::V2);
        }
        if self.conditions.shard == ShardId::ROOT {
            self.plan_in(self.conditions.fault_interval, Next::Auth);
        }
    }

    /// Plans the end of the run: clients stop `after` this time.
    pub(super) fn plan_end(&mut self, after: Duration) {
        let patience = self.conditions.patience;
        self.plan_in(after, Next::Quiet);
        self.plan_in(after + 2 * patience, Next::LastReads);
        self.plan_in(after + 3 * patience, Next::Drain);
        self.plan_in(after + 3 * patience + DRAIN_TIME, Next::Over);
    }

    /// Lets the next event happen. Returns false at the end of the run.
    pub(super) fn step(&mut self) -> Result<bool, Violation> {
        let (at, next) = self.schedule.next().expect("the end is planned");
        if at > self.now {
            self.turns_of_moment = 0;
        }
        self.now = at;
        self.statistics.events += 1;
        let goes_on = !matches!(next, Next::Over);
        self.happen(next).map(|()| goes_on)
    }

    /// Returns the counts so far.
    pub(super) fn statistics(&self) -> Statistics {
        let mut statistics = self.statistics.clone();
        statistics.simulated_nanos = self.now.0;
        statistics.leader_changes = self.replicas.leaders_count().saturating_sub(1);
        statistics
    }

    fn happen(&mut self, next: Next) -> Verdict {
        if let Some(until) = self.held_up(&next) {
            // The order of a request and another event of the same moment is random.
            let later = match next {
                Next::Request(..) => 2 * self.dice.below(2),
                _ => 1,
            };
            self.schedule
                .plan(until.after(Duration::from_micros(later)), next);
            return Ok(());
        }
        match next {
            Next::Tick(..) | Next::Watchers if self.phase == Phase::Drain => Ok(()),
            Next::Start(member) => self.start(member),
            Next::Tick(member, life) => {
                let now = self.now;
                let Some(process) = self.process(member, life) else {
                    return Ok(());
                };
                // This tick was planned before an earlier one became necessary.
                if process.tick_planned.is_none_or(|planned| planned > now) {
                    return Ok(());
                }
                process.tick_planned = None;
                process.shard.set_wall_time(Duration::from_nanos(now.0));
                let memory_used_bytes = process.memory_used_bytes(now);
                self.measure_heap(member, memory_used_bytes);
                self.choose_offloading(member);
                self.hand_in(member, Event::Tick { memory_used_bytes })?;
                self.check_quota_counts(member)?;
                self.report_checkpoint_room(member)
            }
            Next::Written(member, life) => self.written(member, life),
            Next::Prepared(member, life, segment) => self.prepared(member, life, segment),
            Next::Seal(member, life) => self.seal(member, life),
            Next::Turn(member, life) => {
                let Some(process) = self.process(member, life) else {
                    return Ok(());
                };
                process.turn_planned = false;
                self.hand_in(member, Event::Continue)
            }
            Next::Release(member, life) if self.members[member].life == life => {
                self.turn(member, None)
            }
            Next::Release(..) => Ok(()),
            Next::Deliver(delivery) => self.deliver(*delivery),
            Next::Disconnected(member, peer) | Next::Broken(member, peer) => {
                let told = matches!(next, Next::Broken(..)) || !self.network.is_cut(member, peer);
                if !told || self.members[member].process.is_none() {
                    return Ok(());
                }
                self.line(member, What::Disconnected { from: peer });
                self.hand_in(member, Event::PeerDisconnected(member_id(peer)))
            }
            Next::Silent(member, _) if self.members[member].process.is_none() => Ok(()),
            Next::Silent(member, peer) => {
                self.line(member, What::Disconnected { from: peer });
                self.hand_in(member, Event::PeerSilent(member_id(peer)))
            }
            Next::Stalled(member, peer) => {
                self.line(member, What::Stalled { to: peer });
                self.hand_in(member, Event::PeerStalled(member_id(peer)))
            }
            Next::Break => {
                self.break_any();
                Ok(())
            }
            Next::Known(member, life, known) => {
                if self.process(member, life).is_none() {
                    return Ok(());
                }
                let before = std::mem::replace(&mut self.members[member].known, (*known).clone());
                if before.rebuild.is_some() && known.rebuild.is_none() {
                    self.statistics.rebuilt += 1;
                    self.line(member, What::Rebuilt);
                    self.strike_rebuilt(member);
                }
                let (others, confirmed) = (known.incarnations.len(), known.confirmed);
                self.line(member, What::Knows { others, confirmed });
                self.hand_in(member, Event::KnownMembersStored(*known))
            }
            Next::LevelStored(member, life, level) => self.level_stored(member, life, level),
            Next::LogRead(member, life, read) => {
                if self.process(member, life).is_none() {
                    return Ok(());
                }
                let index = read.index.0;
                self.line(member, What::LogRead { index });
                let bytes = self.members[member].read_log(&read);
                self.hand_in(member, Event::LogRead { read: *read, bytes })
            }
            Next::Request(member, life, request) => {
                if self.process(member, life).is_none() {
                    return Ok(());
                }
                self.hand_in(member, Event::Requests(&mut vec![*request]))
            }
            Next::Answered(member, life, answer) => {
                if self.process(member, life).is_none() {
                    return Ok(());
                }
                self.hand_in(member, Event::Answered(*answer))
            }
            Next::CheckpointWritten(member, life) => self.checkpoint_written(member, life),
            Next::CheckpointRead(member, life, read) => {
                if self.process(member, life).is_none() {
                    return Ok(());
                }
                let bytes = self.members[member].disk.read_checkpoint(&read);
                self.hand_in(member, Event::CheckpointRead { read: *read, bytes })
            }
            Next::Job(member, life, job) => self.run_job(member, life, *job),
            Next::Watches(member, life) => self.serve_watches(member, life),
            Next::Watchers => {
                self.move_watchers();
                Ok(())
            }
            Next::Stop(member, life) => self.continue_stop(member, life),
            Next::Scrub(member, life) => self.scrub(member, life),
            Next::Maintain(due) => self.maintain(due),
            Next::Mend => {
                // The calm began with a reset, and no connection breaks during it.
                if self.phase == Phase::Faults {
                    self.mend();
                }
                Ok(())
            }
            Next::LoseLog(member) => {
                if self.phase == Phase::Faults {
                    self.strike_one(member, FaultKind::LoseLog);
                }
                Ok(())
            }
            Next::Unwipe(member) => {
                self.unwipe(member);
                Ok(())
            }
            Next::Meet(one, other) => {
                self.meet(one, other);
                Ok(())
            }
            Next::Estrange => {
                if self.phase == Phase::Faults {
                    self.estrange();
                }
                Ok(())
            }
            Next::Emptied(estranged) => {
                self.empty(estranged);
                Ok(())
            }
            Next::CalmHang => {
                self.hang_in_calm();
                Ok(())
            }
            Next::CalmHangOver(member) => self.calm_hang_over(member),
            Next::CalmSlow => {
                self.slow_disks_in_calm();
                Ok(())
            }
            Next::CalmSlowLook => {
                self.look_for_leader();
                Ok(())
            }
            Next::CalmSlowOver => self.slow_calm_over(),
            Next::Transmit(from, to, path) => {
                self.transmit(from, to, path);
                Ok(())
            }
            Next::Flood(member) => self.flood(member, false),
            Next::FloodOfCompares(member) => self.flood(member, true),
            Next::Cancel(member) => self.cancel_flood(member),
            Next::Burst => self.burst(),
            Next::V2 => self.ask_v2(),
            Next::Snapshot(number) => self.ask_snapshot(number),
            Next::Runbook(runbook) => self.follow_runbook(runbook),
            Next::Auth => {
                if self.phase == Phase::Faults {
                    self.order_auth_change();
                    self.order_lease_reads();
                }
                Ok(())
            }
            Next::Fault => {
                if self.phase == Phase::Faults {
                    self.fault();
                }
                Ok(())
            }
            Next::Strike => {
                if self.phase == Phase::Faults {
                    self.strike();
                }
                Ok(())
            }
            Next::Calm => self.calm(),
            Next::CalmOver => {
                let is_root = self.conditions.shard == ShardId::ROOT;
                self.siblings.news.extend(is_root.then_some(News::CalmOver));
                Ok(())
            }
            Next::Lasting(step) => self.step_lasting(step),
            Next::Renew(member) => self.renew_session(member),
            Next::Quiet => {
                self.phase = Phase::Quiet;
                Ok(())
            }
            Next::Crash(member, life, power) => {
                // A trap for such a long write is dropped when the faults have ended.
                if self.phase == Phase::Faults && self.process(member, life).is_some() {
                    self.crash(member, power);
                }
                Ok(())
            }
            Next::LastReads => self.last_reads(),
            Next::Drain => {
                self.phase = Phase::Drain;
                Ok(())
            }
            Next::Over => Ok(()),
        }
    }

    /// Returns until when an event has to wait, because its member is paused or its disk hangs.
    fn held_up(&self, next: &Next) -> Option<Moment> {
        let member = match next {
            Next::Start(member)
            | Next::Tick(member, _)
            | Next::Written(member, _)
            | Next::Prepared(member, ..)
            | Next::Seal(member, _)
            | Next::Turn(member, _)
            | Next::Release(member, _)
            | Next::Disconnected(member, _)
            | Next::Broken(member, _)
            | Next::Silent(member, _)
            | Next::Request(member, ..)
            | Next::Answered(member, ..)
            | Next::Job(member, ..)
            | Next::Watches(member, _)
            | Next::CheckpointWritten(member, _)
            | Next::CheckpointRead(member, ..)
            | Next::Stop(member, _)
            | Next::Scrub(member, _)
            | Next::Known(member, ..)
            | Next::LevelStored(member, ..)
            | Next::LogRead(member, ..) => *member,
            Next::Deliver(delivery) => delivery.to,
            _ => return None,
        };
        let Member {
            paused_until,
            faults,
            ..
        } = &self.members[member];
        let hangs = match next {
            Next::Written(..)
            | Next::Prepared(..)
            | Next::CheckpointWritten(..)
            | Next::LevelStored(..)
            | Next::Known(..) => true,
            Next::CheckpointRead(..) | Next::LogRead(..) => faults.hangs_reads,
            _ => false,
        };
        let until = if hangs {
            faults.hangs_until.max(*paused_until)
        } else {
            *paused_until
        };
        (until > self.now).then_some(until)
    }

    pub(super) fn plan_in(&mut self, after: Duration, next: Next) {
        self.schedule.plan(self.now.after(after), next);
    }

    pub(super) fn line(&mut self, member: usize, what: What) {
        let at = self.now;
        self.trace.add(Line { at, member, what });
    }

    pub(super) fn process(&mut self, member: usize, life: u32) -> Option<&mut Process> {
        let member = &mut self.members[member];
        let same = member.life == life;
        member.process.as_mut().filter(|_| same)
    }
}
