//! Binding statements between members, and whether each member keeps them.
//!
//! A vote and an acknowledgement bind their member beyond its process: both must lie on its disk before they leave. So
//! a restarted member must remember its last vote with its term, and every acknowledged entry that no leader has cut
//! off since. Each start checks that, whether or not a lapse has consequences.

use std::collections::BTreeMap;

use kontiki_engine::base::{Incarnation, Index, MemberId, Term};
use kontiki_engine::raft::Position;

use super::{Promise, Verdict, broken};

/// Data directory of one member.
pub type Directory = (MemberId, Incarnation);

/// Content of a directory when its member starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remembered {
    /// The term.
    pub term: Term,
    /// Candidate that got the member's vote in that term.
    pub vote: Option<MemberId>,
    /// End of the log.
    pub last_index: Index,
    /// Position after which the log begins. A checkpoint covers it, so it is committed.
    pub base: Position,
}

/// Vote: a term and its candidate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Vote {
    term: Term,
    candidate: MemberId,
}

/// Statements that bind one directory.
#[derive(Clone, Copy, Debug, Default)]
struct Bond {
    vote: Option<Vote>,
    /// Highest acknowledged entry.
    acknowledged: Index,
    /// End of the log at the last look.
    last: Position,
}

/// Statements of all members.
#[derive(Clone, Debug, Default)]
pub struct Pledges {
    /// Last vote of each member that left, whatever its directory, and from which one.
    votes: BTreeMap<MemberId, (Incarnation, Vote)>,
    bonds: BTreeMap<Directory, Bond>,
}

impl Pledges {
    /// Takes a vote that leaves a member. A request for votes counts as a vote for the sender.
    ///
    /// # Errors
    /// The member has voted for another candidate in that term.
    pub fn votes(&mut self, directory: Directory, term: Term, candidate: MemberId) -> Verdict {
        let vote = Vote { term, candidate };
        let bond = self.bonds.entry(directory).or_default();
        if bond.vote.is_none_or(|given| given.term <= term) {
            bond.vote = Some(vote);
        }
        let (member, incarnation) = directory;
        let (from, given) = self.votes.entry(member).or_insert((incarnation, vote));
        if given.term == term && given.candidate != candidate {
            return Err(broken(
                Promise::OneVote,
                format_args!(
                    "{member} votes for {candidate} in term {term}, in which it has voted for {}",
                    given.candidate
                ),
            ));
        }
        if given.term < term {
            *given = vote;
            *from = incarnation;
        }
        Ok(())
    }

    /// Takes an acknowledgement: the member's log durably holds everything up to `index`.
    pub fn acknowledges(&mut self, directory: Directory, index: Index) {
        let bond = self.bonds.entry(directory).or_default();
        bond.acknowledged = bond.acknowledged.max(index);
    }

    /// Takes the end of a running member's log after each event. `held` tells the term at an index. If it does not know
    /// the former end any more, a leader has cut off a tail, and its uncommitted part is acknowledged no longer.
    pub fn log(
        &mut self,
        directory: Directory,
        last: Position,
        commit: Index,
        held: impl Fn(Index) -> Option<Term>,
    ) {
        let bond = self.bonds.entry(directory).or_default();
        let former = std::mem::replace(&mut bond.last, last);
        if former != last && held(former.index) != Some(former.term) {
            bond.acknowledged = bond.acknowledged.min(commit);
        }
    }

    /// Takes a directory that the cluster has committed for a member: votes from the member's other directories count
    /// no longer. A leader that they elect lacks this entry, and without it no candidate is elected any more.
    pub fn agreed(&mut self, (member, incarnation): Directory) {
        let another = |(from, _): &(Incarnation, Vote)| *from != incarnation;
        if self.votes.get(&member).is_some_and(another) {
            self.votes.remove(&member);
        }
    }

    /// Takes noticed damage of a directory: other members restore what it once remembered. Its votes for others still
    /// count, because it gives no further ones in their terms. If its last term is lost as well, a vote for itself died
    /// with its campaign, which may have reached no member.
    pub fn void(&mut self, directory: Directory, term_lost: bool) {
        let (member, _) = directory;
        let own = |(_, given): &(Incarnation, Vote)| given.candidate == member;
        if term_lost && self.votes.get(&member).is_some_and(own) {
            self.votes.remove(&member);
        }
        let bond = self.bonds.entry(directory).or_default();
        bond.vote = None;
        bond.acknowledged = Index(0);
    }

    /// Checks a member's memory at its start.
    ///
    /// # Errors
    /// The member has forgotten something.
    pub fn remembers(&mut self, directory: Directory, found: Remembered) -> Verdict {
        let (member, _) = directory;
        let bond = self.bonds.entry(directory).or_default();
        // A start completes the installation of a received checkpoint. Entries of earlier terms behind it conflict with it.
        if found.base.term > bond.last.term {
            bond.acknowledged = bond.acknowledged.min(found.base.index);
        }
        if found.last_index < bond.acknowledged {
            return Err(broken(
                Promise::NothingForgotten,
                format_args!(
                    "{member} starts with a log that ends at {} and has acknowledged {}",
                    found.last_index, bond.acknowledged
                ),
            ));
        }
        let Some(vote) = bond.vote else {
            return Ok(());
        };
        let same = found.term == vote.term && found.vote == Some(vote.candidate);
        if found.term > vote.term || same {
            return Ok(());
        }
        Err(broken(
            Promise::NothingForgotten,
            format_args!(
                "{member} starts in term {} with its vote for {:?} and has voted for {} in term {}",
                found.term, found.vote, vote.candidate, vote.term
            ),
        ))
    }
}
