//! Faults that stay: links that work in one direction, on one path or not at all, a leader that stays down, and connections
//! that break or stall again and again. All shards of a run have the same ones.

use std::collections::BTreeSet;
use std::time::Duration;

use kontiki_engine::raft::majority_size;

use super::lasting::{LOOK_INTERVAL, Step};
use crate::clock::Moment;
use crate::cluster::{Cluster, Next};
use crate::dice::Dice;
use crate::network::{Link, Path, Silence};
use crate::trace::What;

/// Mean number of looks between two times that a transport acts on a faulty link.
const LOOKS_PER_NOTICE: u64 = 30;

/// Messages that two members exchange in both directions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reach {
    Nothing,
    Prompt,
    All,
}

/// Action of the members' transports on a faulty link.
#[derive(Clone, Copy, Debug, Default)]
enum Reaction {
    #[default]
    Nothing,
    ReportStall,
    Close,
}

/// Links towards one member that hold their messages again and again.
#[derive(Clone, Copy, Debug)]
struct Stalls {
    to: usize,
    held: Duration,
    open: Duration,
}

/// Faults of links. A pair is a sender and a receiver.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cuts {
    cut: BTreeSet<(usize, usize)>,
    /// Links whose ordered path is stuck, as when large packets are dropped.
    stuck: BTreeSet<(usize, usize)>,
    /// Whether entries wait for narrow links or hung syncs, so that no member is sure to get them.
    pub(crate) has_backlog: bool,
    stopped: Option<usize>,
    stalls: Option<Stalls>,
    /// Whether the leader's connections break again and again.
    has_breaks: bool,
    reaction: Reaction,
}

impl Cuts {
    /// Draws faults of single links, and often one of all the leader's links.
    fn draw(members: &[usize], leader: usize, dice: &mut Dice) -> Cuts {
        let mut cuts = Cuts {
            reaction: [Reaction::Nothing, Reaction::ReportStall, Reaction::Close][dice.place(3)],
            ..Cuts::default()
        };
        let faulty_per_million = [150_000, 300_000, 500_000][dice.place(3)];
        for (place, &one) in members.iter().enumerate() {
            for &other in &members[..place] {
                if dice.chance(faulty_per_million) {
                    cuts.add(one, other, dice.below(6));
                }
            }
        }
        match dice.below(10) {
            kind @ 0..5 => {
                for &other in members.iter().filter(|&&other| other != leader) {
                    cuts.add(leader, other, kind);
                }
            }
            5..8 => cuts.stopped = Some(leader),
            _ => {}
        }
        cuts
    }

    fn add(&mut self, one: usize, other: usize, kind: u64) {
        let (out, back) = ((one, other), (other, one));
        match kind {
            0 => self.cut.extend([out]),
            1 => self.cut.extend([back]),
            2 => self.stuck.extend([out]),
            3 => self.stuck.extend([out, back]),
            _ => self.cut.extend([out, back]),
        }
    }

    pub(crate) fn reach(&self, one: usize, other: usize) -> Reach {
        let has =
            |links: &BTreeSet<_>| links.contains(&(one, other)) || links.contains(&(other, one));
        if has(&self.cut)
            || self
                .stopped
                .is_some_and(|stopped| [one, other].contains(&stopped))
        {
            Reach::Nothing
        } else if has(&self.stuck)
            || self.has_backlog
            || self
                .stalls
                .is_some_and(|stalls| (one == stalls.to) != (other == stalls.to))
        {
            Reach::Prompt
        } else {
            Reach::All
        }
    }

    /// Returns whether a member exchanges all messages with every member that runs and does not stall.
    pub(crate) fn reaches_all(&self, one: usize, members: &[usize]) -> bool {
        let absent = self.stopped.or(self.stalls.map(|stalls| stalls.to));
        let mut others = members.iter().filter(|&&other| Some(other) != absent);
        others.all(|&other| self.reach(one, other) == Reach::All)
    }

    /// Draws the events by which transports react at this look.
    pub(crate) fn noticed(&self, dice: &mut Dice) -> Vec<Next> {
        let links = self.cut.union(&self.stuck);
        links
            .filter(|_| dice.below(LOOKS_PER_NOTICE) == 0)
            .flat_map(|&(from, to)| match self.reaction {
                Reaction::Nothing => vec![],
                Reaction::ReportStall => vec![Next::Stalled(from, to)],
                Reaction::Close => vec![Next::Broken(from, to), Next::Broken(to, from)],
            })
            .collect()
    }

    fn leaves_majority(&self, voters: &[usize]) -> bool {
        voters.iter().any(|&one| {
            let linked = voters
                .iter()
                .filter(|&&other| self.reach(one, other) == Reach::All);
            linked.count() >= majority_size(voters.len())
        })
    }
}

impl Cluster {
    /// Draws faults under which at least one voter keeps its links to a majority.
    pub(crate) fn draw_cuts(&mut self, voters: &[usize]) -> Cuts {
        let members = self.serving();
        let leader = voters.iter().find(|&&voter| self.leads(voter));
        let leader = *leader.unwrap_or(&voters[0]);
        let timeout = self
            .shard(leader)
            .map(|shard| shard.raft().timeout_ceiling());
        let timeout = timeout.unwrap_or(self.conditions.election_timeout);
        let (dice, mut cuts) = (&mut self.link_dice, Cuts::default());
        match dice.below(8) {
            0 | 1 => {
                self.statistics.lasting_breaks += 1;
                cuts.has_breaks = true;
            }
            2 => {
                self.statistics.lasting_stalls += 1;
                cuts.stalls = Some(Stalls {
                    to: leader,
                    held: dice.time(timeout * 6 / 5, 2 * timeout),
                    open: dice.time(timeout / 5, timeout / 2),
                });
            }
            // One link of the root shard's leader. Its other end often leads a prefix shard.
            3..6 if self.options.shards > 1 => {
                self.statistics.lasting_cuts += 1;
                let others = Vec::from_iter(voters.iter().filter(|&&voter| voter != leader));
                cuts.add(leader, *others[dice.place(others.len())], dice.below(6));
            }
            _ => {
                self.statistics.lasting_cuts += 1;
                cuts = std::iter::repeat_with(|| Cuts::draw(&members, leader, dice))
                    .find(|cuts| cuts.leaves_majority(voters))
                    .expect("the draws never end");
            }
        }
        cuts
    }

    pub(crate) fn begin_cuts(&mut self, cuts: &Cuts) {
        if cuts.has_breaks {
            self.plan_in(LOOK_INTERVAL, Next::Lasting(Step::Break));
        }
        self.stall_links(cuts);
        for &(from, to) in &cuts.cut {
            self.network.cut(from, to);
            self.line(from, What::CutOff { to });
        }
        for &(from, to) in &cuts.stuck {
            let (path, span) = (Path::Ordered, Duration::MAX);
            let silence = Silence {
                until: Moment(u64::MAX),
                late_per_million: 0,
            };
            self.network.silence(Link { from, to, path }, silence);
            self.line(from, What::Silent { to, path, span });
        }
        if let Some(number) = cuts.stopped {
            self.crash(number, None);
            self.members[number].is_off = true;
        }
    }

    /// Holds the messages towards the member that stalls, if there is one, and plans the next stall.
    pub(crate) fn stall_links(&mut self, cuts: &Cuts) {
        let Some(Stalls { to, held, open }) = cuts.stalls else {
            return;
        };
        self.line(to, What::Says("its incoming links stall"));
        for from in self.peers(to) {
            self.network.hold(from, to, self.now.after(held));
        }
        self.plan_in(held + open, Next::Lasting(Step::Stall));
    }

    pub(crate) fn end_cuts(&mut self, cuts: &Cuts) {
        self.mend();
        if let Some(number) = cuts.stopped {
            self.members[number].is_off = false;
            self.plan_in(Duration::ZERO, Next::Start(number));
        }
    }
}
