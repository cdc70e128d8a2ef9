//! Procedures of an operator, with which a run may begin.
//!
//! A runbook is a list of steps. No random fault strikes meanwhile, so each step must complete, as the manual promises.
//! Clients and checkers run as ever. The faults begin after the last step, in the cluster that it leaves.

use std::ops::Range;
use std::time::Duration;

use kontiki_engine::base::{FeatureLevel, HistoryId, Index};
use kontiki_engine::raft::{Body, majority_size};
use kontiki_engine::shard::Shard;
use kontiki_engine::shard::event::{DivergenceOutcome, PeerMessage};

use super::rolling::Rolling;
use crate::checker::{Promise, Verdict, Violation, broken};
use crate::clock::Moment;
use crate::cluster::{Cluster, Next};
use crate::member::{Directory, member_id};
use crate::trace::What;

/// Time between two attempts at a step. Short, because scripts act at once.
const POLL: Duration = Duration::from_millis(2);
/// Longest time of a step.
const STEP_TIME_MAX: Duration = Duration::from_secs(60);
/// Commits that prove that a cluster serves.
const COMMITS_MIN: u64 = 10;
/// Length of the log of a settled cluster. A tenth of it, which a learner may lack, exceeds a burst of writes.
const SETTLED_INDEX: Index = Index(300);

/// Procedure of an operator. The *majority* is the first members, and the *minority* the rest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Runbook {
    /// The majority is restored from a snapshot. The other hosts are dead, or run on their old directories.
    Restore,
    /// The majority founds the cluster with `--bootstrap-with-majority`.
    BootstrapWithMajority,
    /// The same, and the minority meets only an emptied directory of the first member, whose own one then returns.
    WipeAfterBootstrap,
    /// Without that flag, the majority starts, and then the minority with a wiped member. Neither may found the cluster.
    BootstrapTwice,
    /// A minority fails, and a voter is added before the leader notices.
    AddAfterFailure,
    /// A member is rebuilt, and a minority is stopped as soon as it reports that it is ready.
    RollingRestart,
    /// A learner is promoted as soon as it reports that it has started.
    AddLearner,
    /// All followers see another digest than their own. None may give up its data.
    LeaderDiverges,
    /// One follower does, and is rebuilt.
    FollowerDiverges,
    /// All members are stopped and started in turn, and no client notices.
    GracefulRestart,
    /// The quota or the memory budget is exhausted, also while members are down and leaders change. The operator makes
    /// room without a restart.
    OutOfSpace,
    /// A follower restarts on an old copy of its directory, while a minority lacks the same entries. Then the leader fails.
    OldCopy,
}

/// Action or condition, with its name. Returns whether it is done.
type Step = (&'static str, fn(&mut Cluster) -> Result<bool, Violation>);

const START_MAJORITY: Step = ("start the majority", |cluster| {
    Ok(cluster.switch_on(cluster.majority()))
});
const START_ALL: Step = ("start all members", |cluster| Ok(cluster.start_all()));
const SERVES: Step = ("the cluster serves", |cluster| {
    let since = cluster.progress.committed;
    Ok(cluster.replicas.committed_index().0 >= since.0 + COMMITS_MIN)
});
const HAS_ALL_FEATURES: Step = ("the cluster has leases and users", |cluster| {
    let level = |shard: &Shard| shard.cluster().feature_level();
    Ok(cluster.shard(0).map(level) >= Some(FeatureLevel::OLDEST))
});
const SETTLES: Step = ("all members vote", |cluster| {
    let has_grown = cluster.replicas.committed_index() >= SETTLED_INDEX;
    Ok(has_grown && cluster.settled_voters().is_some())
});
const PAUSE: Step = ("wait for some elections", |cluster| {
    Ok(cluster.now.since(cluster.progress.since) > 6 * cluster.conditions.election_timeout)
});
const IS_READY: Step = ("the rebuilt member is ready", |cluster| {
    let is_ready = |shard: &Shard| shard.is_serving() && !shard.status().lacks_vote;
    Ok(cluster
        .shard(cluster.progress.subject)
        .is_some_and(is_ready))
});
const DIVERGENCE_ENDS: Step = ("the members that have diverged end", |cluster| {
    let is_fenced = |number| cluster.shard(number).is_some_and(Shard::is_fenced);
    Ok(!cluster.progress.falsifies_digests && !cluster.present().into_iter().any(is_fenced))
});

impl Runbook {
    pub const ALL: [Runbook; 12] = [
        Runbook::Restore,
        Runbook::BootstrapWithMajority,
        Runbook::WipeAfterBootstrap,
        Runbook::BootstrapTwice,
        Runbook::AddAfterFailure,
        Runbook::RollingRestart,
        Runbook::AddLearner,
        Runbook::LeaderDiverges,
        Runbook::FollowerDiverges,
        Runbook::GracefulRestart,
        Runbook::OutOfSpace,
        Runbook::OldCopy,
    ];

    /// Returns whether the first members have `--bootstrap-with-majority`.
    pub(crate) fn has_majority_flag(self) -> bool {
        matches!(
            self,
            Runbook::BootstrapWithMajority | Runbook::WipeAfterBootstrap
        )
    }

    fn steps(self) -> &'static [Step] {
        match self {
            Runbook::Restore => &[
                ("boot stale hosts", Cluster::boot_stale_hosts),
                START_MAJORITY,
                SERVES,
                HAS_ALL_FEATURES,
                START_ALL,
            ],
            Runbook::BootstrapWithMajority => {
                &[START_MAJORITY, SERVES, HAS_ALL_FEATURES, START_ALL]
            }
            Runbook::WipeAfterBootstrap => &[
                START_MAJORITY,
                (
                    "wipe the first member once it is confirmed",
                    Cluster::wipe_confirmed,
                ),
                ("put its directory back", Cluster::put_directory_back),
                SERVES,
                ("its directory is committed", |cluster| {
                    Ok(cluster.agreed.contains_key(&member_id(0)))
                }),
                START_ALL,
            ],
            Runbook::BootstrapTwice => &[
                START_MAJORITY,
                PAUSE,
                (
                    "start the minority with a wiped member",
                    Cluster::swap_founders,
                ),
                PAUSE,
                ("wipe all members", Cluster::wipe_all),
                START_ALL,
                SERVES,
            ],
            Runbook::AddAfterFailure => &[
                START_ALL,
                SETTLES,
                (
                    "add a voter just after a failure",
                    Cluster::add_after_failure,
                ),
                SERVES,
                START_ALL,
            ],
            Runbook::RollingRestart => &[
                START_ALL,
                SETTLES,
                ("the first member loses its log", |cluster| {
                    Ok(cluster.lose_log(0))
                }),
                IS_READY,
                ("stop the minority", |cluster| {
                    Ok(cluster.switch_off(cluster.minority()))
                }),
                SERVES,
                START_ALL,
            ],
            Runbook::GracefulRestart => &[
                START_ALL,
                SETTLES,
                ("restart all members in turn", Cluster::roll),
                HAS_ALL_FEATURES,
            ],
            Runbook::OutOfSpace => &[
                START_ALL,
                SERVES,
                HAS_ALL_FEATURES,
                PAUSE,
                ("fill the small members", Cluster::fill_small_members),
                ("stop a minority of large members", |cluster| {
                    Ok(cluster.switch_off(cluster.large_minority()))
                }),
                PAUSE,
                ("change the leader", Cluster::fill_across_leaders),
                START_ALL,
                PAUSE,
                ("fill the store", Cluster::fill),
                PAUSE,
                ("delete, compact and disarm", Cluster::make_room),
            ],
            Runbook::OldCopy => &[
                START_ALL,
                SETTLES,
                (
                    "copy a follower, and stop a minority",
                    Cluster::copy_follower,
                ),
                SERVES,
                ("restart the follower on its copy", Cluster::roll_back),
                PAUSE,
                (
                    "stop the leader, and start the minority",
                    Cluster::swap_leader,
                ),
                PAUSE,
                START_ALL,
                IS_READY,
                SERVES,
            ],
            Runbook::AddLearner => &[
                START_ALL,
                SETTLES,
                ("add a learner", |cluster| Ok(cluster.order_add(true))),
                ("the learner has started", Cluster::check_promotion),
            ],
            Runbook::LeaderDiverges => &[
                START_ALL,
                SETTLES,
                ("corrupt the leader", Cluster::falsify_digests),
                DIVERGENCE_ENDS,
                SERVES,
            ],
            Runbook::FollowerDiverges => &[
                START_ALL,
                SETTLES,
                ("corrupt a follower", Cluster::falsify_digests),
                DIVERGENCE_ENDS,
                IS_READY,
            ],
        }
    }
}

/// State of the runbook in progress.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    step: usize,
    /// Time and committed index at the start of this step.
    since: Moment,
    committed: Index,
    /// Member that is rebuilt.
    subject: usize,
    /// Old copy of the subject's directory.
    copy: Option<Directory>,
    /// Member that led when that copy was taken.
    leader: usize,
    falsifies_digests: bool,
    pub(crate) rolling: Option<Rolling>,
    /// Last put that was to fill the store.
    pub(crate) filler: Option<u32>,
    /// Changes of the leader while the store is filled, and the time of the last.
    pub(crate) changes: (u32, Moment),
}

impl Cluster {
    /// Tries the present step. After the last one the faults begin.
    pub(crate) fn follow_runbook(&mut self, runbook: Runbook) -> Verdict {
        while let Some((name, step)) = runbook.steps().get(self.progress.step) {
            if !step(self)? {
                if self.now.since(self.progress.since) > STEP_TIME_MAX {
                    return Err(broken(
                        Promise::Liveness,
                        format_args!("{runbook:?} does not get past the step: {name}"),
                    ));
                }
                self.plan_in(POLL, Next::Runbook(runbook));
                return Ok(());
            }
            self.line(0, What::Says(name));
            self.progress.step += 1;
            self.progress.since = self.now;
            self.progress.committed = self.replicas.committed_index();
        }
        self.statistics.runbooks += 1;
        self.begin_faults();
        Ok(())
    }

    /// Changes the digest of a heartbeat, as if the state of its sender or of its receiver were corrupt.
    pub(crate) fn falsify_digest(&self, to: usize, message: &mut PeerMessage) {
        let hits_all = self.conditions.runbook == Some(Runbook::LeaderDiverges);
        if self.progress.falsifies_digests
            && (hits_all || to == self.progress.subject)
            && let PeerMessage::Raft { message, .. } = message
            && let Body::Heartbeat(heartbeat) = &mut message.body
            && let Some(digest) = &mut heartbeat.digest
        {
            digest.digest ^= 1;
        }
    }

    /// Returns whether a member may end with this outcome of a divergence.
    pub(crate) fn expects_divergence(&self, outcome: DivergenceOutcome) -> bool {
        match self
            .conditions
            .runbook
            .filter(|_| self.statistics.runbooks == 0)
        {
            Some(Runbook::LeaderDiverges) => outcome == DivergenceOutcome::NoMajority,
            Some(Runbook::FollowerDiverges) => true,
            _ => false,
        }
    }

    /// Does what the driver and the operator do after a divergence.
    pub(crate) fn restart_diverged(&mut self, number: usize, outcome: DivergenceOutcome) {
        self.crash(number, None);
        let is_outvoted = outcome == DivergenceOutcome::Outvoted;
        if is_outvoted {
            self.members[number].set_aside(&mut self.dice, self.now);
        }
        if is_outvoted || self.conditions.runbook == Some(Runbook::LeaderDiverges) {
            self.progress.falsifies_digests = false;
        }
    }

    fn majority(&self) -> Range<usize> {
        0..majority_size(self.options.members)
    }

    pub(crate) fn minority(&self) -> Range<usize> {
        self.majority().end..self.options.members
    }

    pub(crate) fn shard(&self, number: usize) -> Option<&Shard> {
        Some(&self.members[number].process.as_ref()?.shard)
    }

    fn switch_on(&mut self, members: impl IntoIterator<Item = usize>) -> bool {
        for number in members {
            self.members[number].is_off = false;
            self.members[number].stale = None;
            self.schedule.plan(self.now, Next::Start(number));
        }
        true
    }

    fn switch_off(&mut self, members: impl IntoIterator<Item = usize>) -> bool {
        for number in members {
            self.crash(number, None);
            self.members[number].is_off = true;
        }
        true
    }

    fn start_all(&mut self) -> bool {
        self.mend();
        self.switch_on(0..self.options.members)
    }

    /// A stale host has the data of a release, without a history id, or that of a cluster with one.
    fn boot_stale_hosts(&mut self) -> Result<bool, Violation> {
        for number in self.minority() {
            let founding = self.dice.below(2);
            self.members[number].stale = (self.dice.below(4) != 0).then_some(HistoryId {
                restored_from: 0,
                founding,
            });
        }
        Ok(true)
    }

    fn wipe_confirmed(&mut self) -> Result<bool, Violation> {
        if !self.members[0].known.confirmed {
            return Ok(false);
        }
        self.crash(0, None);
        self.members[0].wipe(self.dice.number());
        let is_apart = |number| usize::from(number == 0 || self.minority().contains(&number));
        let groups: Vec<usize> = (0..self.options.members).map(is_apart).collect();
        self.part(&groups, true);
        Ok(self.switch_on(self.minority().chain([0])))
    }

    /// Afterwards the minority reaches only the first member, so it cannot have the group commit the emptied directory.
    fn put_directory_back(&mut self) -> Result<bool, Violation> {
        let has_met = |number: usize| {
            self.members[number]
                .known
                .incarnations
                .contains_key(&member_id(0))
        };
        if !self.minority().all(has_met) {
            return Ok(false);
        }
        self.crash(0, None);
        self.members[0].unwipe();
        self.mend();
        for one in self.majority().skip(1) {
            for other in self.minority() {
                self.network.cut(one, other);
                self.network.cut(other, one);
            }
        }
        Ok(self.switch_on([0]))
    }

    fn swap_founders(&mut self) -> Result<bool, Violation> {
        self.switch_off(self.majority());
        self.members[0].wipe(self.dice.number());
        Ok(self.switch_on(self.minority().chain([0])))
    }

    fn wipe_all(&mut self) -> Result<bool, Violation> {
        self.switch_off(0..self.options.members);
        for member in &mut self.members {
            member.wipe_for_good(self.dice.number());
        }
        Ok(true)
    }

    fn add_after_failure(&mut self) -> Result<bool, Violation> {
        let followers = (0..self.options.members).filter(|&number| !self.leads(number));
        let failed: Vec<usize> = followers.take(self.minority().len()).collect();
        Ok(self.order_add(false) && self.switch_off(failed))
    }

    fn check_promotion(&mut self) -> Result<bool, Violation> {
        let learner = self.options.members;
        let leader = (0..learner).find(|&number| self.leads(number));
        let leader = leader.and_then(|leader| self.shard(leader));
        let Some(leader) = leader.filter(|_| self.shard(learner).is_some_and(Shard::has_started))
        else {
            return Ok(false);
        };
        if !leader.raft().is_in_sync(member_id(learner)) {
            return Err(broken(
                Promise::Liveness,
                format_args!("learner {learner} has started, and cannot be promoted"),
            ));
        }
        Ok(true)
    }

    fn copy_follower(&mut self) -> Result<bool, Violation> {
        let Some(leader) = self.first_leader() else {
            return Ok(false);
        };
        let followers = self.peers(leader);
        (self.progress.leader, self.progress.subject) = (leader, followers[0]);
        self.progress.copy = Some(self.members[followers[0]].directory());
        Ok(self.switch_off(followers.into_iter().skip(1).take(self.minority().len())))
    }

    /// The leader is needed for every majority until it has sent the lost entries again, or has told the follower.
    fn roll_back(&mut self) -> Result<bool, Violation> {
        let subject = self.progress.subject;
        self.crash(subject, None);
        let copy = self.progress.copy.take().expect("an earlier step took it");
        self.members[subject].roll_back(copy);
        self.pledges.void(self.directory(subject), true);
        Ok(self.switch_on([subject]))
    }

    fn swap_leader(&mut self) -> Result<bool, Violation> {
        let leader = self.progress.leader;
        Ok(self.switch_off([leader]) && self.switch_on(self.peers(leader)))
    }

    fn falsify_digests(&mut self) -> Result<bool, Violation> {
        self.progress.subject = usize::from(self.leads(0));
        self.progress.falsifies_digests = true;
        Ok(true)
    }
}
