//! Cuts that stay: links that work in one direction, on one path or not at all, and a leader that stays down.

use std::collections::BTreeSet;
use std::time::Duration;

use kontiki_engine::raft::majority_size;

use super::clock::Moment;
use super::cluster::{Cluster, Next};
use super::dice::Dice;
use super::network::{Link, Path, Silence};
use super::trace::What;

/// Mean number of looks between two times that a transport acts on a faulty link.
const LOOKS_PER_NOTICE: u64 = 30;

/// Messages that two members exchange in both directions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reach {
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

/// Faults of links. A pair is a sender and a receiver.
#[derive(Debug, Default)]
pub(super) struct Cuts {
    cut: BTreeSet<(usize, usize)>,
    /// Links whose ordered path is stuck, as when large packets are dropped.
    stuck: BTreeSet<(usize, usize)>,
    /// Whether entries wait for narrow links or hung syncs, so that no member is sure to get them.
    pub(super) has_backlog: bool,
    stopped: Option<usize>,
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

    pub(super) fn reach(&self, one: usize, other: usize) -> Reach {
        let has =
            |links: &BTreeSet<_>| links.contains(&(one, other)) || links.contains(&(other, one));
        if has(&self.cut)
            || self
                .stopped
                .is_some_and(|stopped| [one, other].contains(&stopped))
        {
            Reach::Nothing
        } else if has(&self.stuck) || self.has_backlog {
            Reach::Prompt
        } else {
            Reach::All
        }
    }

    /// Draws the events by which transports react at this look.
    pub(super) fn noticed(&self, dice: &mut Dice) -> Vec<Next> {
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
    /// Cuts links so that at least one voter keeps its links to a majority.
    pub(super) fn cut_links(&mut self, voters: &[usize]) -> Cuts {
        let members = self.serving();
        let leader = voters.iter().find(|&&voter| self.leads(voter));
        let leader = *leader.unwrap_or(&voters[0]);
        let cuts = std::iter::repeat_with(|| Cuts::draw(&members, leader, &mut self.link_dice))
            .find(|cuts| cuts.leaves_majority(voters))
            .expect("the draws never end");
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
        cuts
    }

    pub(super) fn end_cuts(&mut self, cuts: &Cuts) {
        self.mend();
        if let Some(number) = cuts.stopped {
            self.members[number].is_off = false;
            self.plan_in(Duration::ZERO, Next::Start(number));
        }
    }
}
