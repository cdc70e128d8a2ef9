//! Lasting faults: the network stays bad, and the members that it still connects must serve.
//!
//! This phase follows the calm, so it begins with whole members and a leader. Either links stay cut, or the leader's
//! connections break or stall again and again. A member is *connected* if it has a two-way link to a leader that has such links
//! to a majority. Nothing is relayed through third members.
//!
//! With several shards a request may need all leaders, and each needs the root shard's. So there only a voter that reaches
//! all members is connected, after a time in which leaders can move.
//!
//! A *backlog* comes first: clients flood the members while links are narrow, or while the syncs of all followers hang.
//! Behind narrow links, one follower's syncs may hang during a hand-over. Requests may fail then, but no session may
//! end.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_engine::base::ShardId;
use kontiki_engine::raft::{Raft, majority_size};
use kontiki_engine::shard::BulkLimits;

use super::cuts::{Cuts, Reach};
use crate::checker::{Promise, Verdict, broken};
use crate::clients::{Asked, CALM_GRACE};
use crate::clock::Moment;
use crate::cluster::{Cluster, Next, Phase};
use crate::siblings::News;
use crate::trace::What;

/// Time limit of a request in this phase: that of a server with default flags.
pub(crate) const PATIENCE: Duration = Duration::from_secs(7);
pub(crate) const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// Time before the faults, in which sessions get their leases.
const PRELUDE: Duration = Duration::from_secs(1);
const FAULTS_FOR: Duration = Duration::from_secs(20);
/// Election timeouts within which the leaders of several shards must have moved. The faults last that much longer.
const SHARDS_GRACE_TIMEOUTS: u32 = 10;
const SESSION_TTL: Duration = Duration::from_secs(10);
const BACKLOG_FOR: Duration = Duration::from_secs(10);
/// Shorter than [`PATIENCE`], so that a renewal cannot wait for the deadlines of writes.
const BACKLOG_SESSION_TTL: Duration = Duration::from_secs(5);
/// Limit of a follower's forwards in a backlog, so that floods exceed it.
const BACKLOG_FORWARDED_BYTES_MAX: u64 = 10_000;
const BACKLOG_FLOODS: u32 = 5;
/// Election timeouts that the phase may spend without a leader, in total, while a member could be elected.
const LEADERLESS_TIMEOUTS_MAX: u32 = 6;
/// Most leaders after the first. Faults that stay need one, and each higher priority may add two.
const ELECTIONS_MAX: u32 = 6;
/// Shortest time between two breaks.
const INTACT_MIN: Duration = Duration::from_secs(1);

/// Steps of the phase.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    Backlog,
    /// Leadership moves to another member than these.
    HandOver([usize; 2]),
    Strike,
    Break,
    Stall,
    Look,
    Over,
}

/// State of the phase.
#[derive(Debug, Default)]
pub(crate) struct Lasting {
    /// Whether the backlog is over.
    had_backlog: bool,
    voters: Vec<usize>,
    cuts: Cuts,
    /// Election or resumption of the last leader with a majority, and the number of those.
    led_since: Moment,
    tenures: u32,
    leaderless: Duration,
    /// Time since which each member is connected, to one leader after the other.
    connected: BTreeMap<usize, Moment>,
    /// Time before which no member is connected.
    grace_until: Moment,
    /// Whether the last leader could commit, unless no member can succeed it.
    pub(crate) commits: bool,
}

impl Cluster {
    /// Returns the voters, if this shard is ready for the phase. Without pre-votes, a member that hears no leader deposes
    /// every one.
    pub(crate) fn lasting_voters(&self) -> Option<Vec<usize>> {
        let mut processes = self.members.iter().flat_map(|member| &member.process);
        let has_pre_votes = processes.all(|process| process.flags.pre_vote);
        self.settled_voters().filter(|_| has_pre_votes)
    }

    /// Begins the phase, or without voters the end of the run. `timeout` is the longest election timeout of all shards.
    pub(crate) fn begin_lasting(
        &mut self,
        voters: Option<Vec<usize>>,
        timeout: Duration,
    ) -> Verdict {
        let Some(voters) = voters else {
            self.plan_end(Duration::ZERO);
            return Ok(());
        };
        self.phase = Phase::Lasting;
        self.lasting.voters = voters;
        let grace = SHARDS_GRACE_TIMEOUTS * timeout * u32::from(self.options.shards > 1);
        self.lasting.grace_until = self.now.after(PRELUDE + grace);
        let (first, span, ttl) = match self.lasting.had_backlog {
            false => (Step::Backlog, BACKLOG_FOR, BACKLOG_SESSION_TTL),
            true => (Step::Strike, grace + FAULTS_FOR, SESSION_TTL),
        };
        self.plan_in(PRELUDE, Next::Lasting(first));
        self.plan_in(PRELUDE + span, Next::Lasting(Step::Over));
        if self.conditions.shard != ShardId::ROOT {
            return Ok(());
        }
        self.open_sessions(ttl)
    }

    fn begin_backlog(&mut self) {
        self.line(0, What::Says("a backlog begins"));
        self.statistics.lasting_backlogs += 1;
        self.lasting.cuts.has_backlog = true;
        let leader = self.majority_leader().unwrap_or(self.lasting.voters[0]);
        let until = self.now.after(BACKLOG_FOR);
        let mut flooded = self.peers(leader);
        let mut kind: fn(usize) -> Next = Next::Flood;
        match self.link_dice.below(3) {
            0 => {
                flooded
                    .iter()
                    .for_each(|&peer| self.hang_until(peer, until));
                flooded.push(leader);
            }
            1 => {
                self.limit_forwards(BACKLOG_FORWARDED_BYTES_MAX);
                flooded = self.narrow(leader, until);
                flooded.push(leader);
            }
            _ => {
                kind = Next::FloodOfCompares;
                flooded = vec![flooded[self.link_dice.place(flooded.len())]];
                for peer in self.peers(flooded[0]) {
                    self.narrow_link(peer, flooded[0], until);
                }
                self.hang_until(flooded[0], self.now.after(BACKLOG_FOR / 2));
                let after = self.link_dice.time(BACKLOG_FOR / 5, BACKLOG_FOR / 2);
                self.plan_in(after, Next::Lasting(Step::HandOver([leader, flooded[0]])));
            }
        }
        for flood in 0..BACKLOG_FLOODS {
            let number = flooded[self.link_dice.place(flooded.len())];
            self.plan_in(flood * BACKLOG_FOR / 2 / BACKLOG_FLOODS, kind(number));
        }
    }

    fn limit_forwards(&mut self, forwarded_bytes_max: u64) {
        for process in self
            .members
            .iter_mut()
            .flat_map(|member| &mut member.process)
        {
            process.shard.set_bulk_limits(BulkLimits {
                forwarded_bytes_max,
                ..self.conditions.bulk
            });
        }
    }

    pub(crate) fn step_lasting(&mut self, step: Step) -> Verdict {
        match step {
            _ if self.phase != Phase::Lasting => {}
            Step::Backlog => {
                self.begin_backlog();
                return self.look_at_links();
            }
            Step::HandOver(not_to) => {
                self.order_transfer(&not_to);
            }
            Step::Strike => {
                self.line(0, What::Says("lasting faults begin"));
                let cuts = self.siblings.root_cuts.take().unwrap_or_else(|| {
                    let cuts = self.draw_cuts(&self.lasting.voters.clone());
                    self.siblings.news.push(News::Cuts(cuts.clone()));
                    cuts
                });
                self.begin_cuts(&cuts);
                self.lasting.cuts = cuts;
                return self.look_at_links();
            }
            Step::Stall => self.stall_links(&self.lasting.cuts.clone()),
            Step::Break => {
                let leader = self.majority_leader();
                let span = leader.map_or(Duration::ZERO, |leader| self.break_connection(leader));
                self.plan_in(2 * span + INTACT_MIN, Next::Lasting(Step::Break));
            }
            Step::Look => return self.look_at_links(),
            Step::Over => {
                self.phase = Phase::Calm { since: self.now };
                self.line(0, What::Calm);
                let cuts = std::mem::take(&mut self.lasting.cuts);
                if cuts.has_backlog {
                    self.limit_forwards(self.conditions.bulk.forwarded_bytes_max);
                    self.lasting = Lasting {
                        had_backlog: true,
                        ..Lasting::default()
                    };
                    self.plan_in(PATIENCE, Next::CalmOver);
                } else {
                    self.end_cuts(&cuts);
                    self.plan_end(CALM_GRACE);
                }
            }
        }
        Ok(())
    }

    /// Returns whether a request had to succeed, because its member has been connected since it was made.
    pub(crate) fn was_connected_for(&self, asked: &Asked) -> bool {
        let since = self.lasting.connected.get(&asked.member);
        // A checkpoint hides the entries that it covers, and so the outcome of a forwarded write.
        let has_skipped = self.members[asked.member].installed_at >= asked.at;
        asked.is_lasting && !has_skipped && since.is_some_and(|since| *since <= asked.at)
    }

    /// Notes which members are connected, and checks that there is a leader if there can be one.
    fn look_at_links(&mut self) -> Verdict {
        self.plan_in(LOOK_INTERVAL, Next::Lasting(Step::Look));
        for next in self.lasting.cuts.noticed(&mut self.link_dice) {
            self.plan_in(Duration::ZERO, next);
        }
        let Some(leader) = self.majority_leader() else {
            return self.look_without_leader();
        };
        let since = self.leads_since(leader).expect("a leader runs");
        if std::mem::replace(&mut self.lasting.led_since, since) != since {
            self.lasting.tenures += 1;
        }
        if self.lasting.tenures > ELECTIONS_MAX + 1 {
            return Err(broken(
                Promise::Liveness,
                format_args!(
                    "more than {ELECTIONS_MAX} elections under {:?}",
                    self.lasting.cuts
                ),
            ));
        }
        let commits = self.has_majority(|voter| self.reach(leader, voter) == Reach::All);
        self.lasting.commits = commits;
        for number in self.serving() {
            let reach = self.reach(leader, number);
            if commits && reach == Reach::All && self.reaches_other_shards(number) {
                self.lasting.connected.entry(number).or_insert(self.now);
            } else {
                self.lasting.connected.remove(&number);
            }
            self.look_at_session((leader, number), reach >= Reach::Prompt, commits)?;
        }
        Ok(())
    }

    fn reaches_other_shards(&self, number: usize) -> bool {
        let Lasting { voters, cuts, .. } = &self.lasting;
        self.options.shards == 1
            || self.now >= self.lasting.grace_until
                && self.siblings.all_commit
                && voters.contains(&number)
                && cuts.reaches_all(number, voters)
    }

    fn look_without_leader(&mut self) -> Verdict {
        let mut voters = self.lasting.voters.iter().copied();
        let Some(candidate) = voters.find(|&voter| self.may_win(voter)) else {
            self.lasting.commits = false;
            self.lasting.connected.clear();
            return Ok(());
        };
        self.lasting.leaderless += LOOK_INTERVAL;
        let timeout = self.longest_timeout();
        let Lasting {
            leaderless, cuts, ..
        } = &self.lasting;
        if *leaderless > LEADERLESS_TIMEOUTS_MAX * timeout {
            return Err(broken(
                Promise::Liveness,
                format_args!(
                    "no leader for {leaderless:?}, though member {candidate} can win under {cuts:?}"
                ),
            ));
        }
        Ok(())
    }

    pub(crate) fn longest_timeout(&self) -> Duration {
        let rafts = self
            .serving()
            .into_iter()
            .filter_map(|number| self.raft(number));
        rafts.map(Raft::timeout_ceiling).max().unwrap_or_default()
    }

    /// Returns the newest leader that exchanges heartbeats with a majority.
    fn majority_leader(&self) -> Option<usize> {
        let voters = self.lasting.voters.iter().copied();
        voters
            .filter(|&number| self.leads(number))
            .filter(|&leader| self.has_majority(|voter| self.reach(leader, voter) >= Reach::Prompt))
            .max_by_key(|&leader| self.raft(leader).map(Raft::term))
    }

    /// Returns whether a member exchanges all messages with a majority whose logs are not ahead of its own.
    fn may_win(&self, candidate: usize) -> bool {
        let last = |number| self.raft(number).map(|raft| raft.log().last());
        self.has_majority(|voter| {
            let syncs = |number: usize| !self.members[number].is_hung(self.now);
            let is_linked =
                self.lasting.cuts.has_backlog || self.reach(candidate, voter) == Reach::All;
            is_linked && syncs(candidate) && syncs(voter) && last(voter) <= last(candidate)
        })
    }

    fn has_majority(&self, counts: impl Fn(usize) -> bool) -> bool {
        let voters = &self.lasting.voters;
        voters.iter().filter(|&&voter| counts(voter)).count() >= majority_size(voters.len())
    }

    fn reach(&self, one: usize, other: usize) -> Reach {
        self.lasting.cuts.reach(one, other)
    }

    pub(crate) fn leads_since(&self, number: usize) -> Option<Moment> {
        Some(self.members[number].process.as_ref()?.watched.leads_since)
    }

    fn raft(&self, number: usize) -> Option<&Raft> {
        Some(self.members[number].process.as_ref()?.shard.raft())
    }
}
