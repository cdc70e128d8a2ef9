//! The members' logs against each other: leaders, appended entries, committed entries.
//!
//! An entry is known by its index, its term and the digest of everything up to it. The digest is chained, so two logs
//! with one digest at an index are equal up to there.

use std::collections::BTreeMap;

use kontiki_engine::base::{Index, Term};

use super::{Promise, Verdict, broken};

/// One life of one member: a restart begins another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Life {
    /// Member, counted from zero.
    pub member: usize,
    /// Number of its starts.
    pub life: u32,
}

/// Entry as one member holds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoggedEntry {
    /// Where.
    pub index: Index,
    /// Term of the leader that wrote it.
    pub term: Term,
    /// Digest of the state after it.
    pub digest: u64,
}

#[derive(Clone, Copy, Debug)]
struct Committed {
    term: Term,
    digest: u64,
    /// Term of the member that first knew it to be committed: it was committed in that term or before.
    known_in: Term,
}

/// Everything that the members were ever seen to hold.
#[derive(Clone, Debug, Default)]
pub struct Replicas {
    leaders: BTreeMap<Term, Life>,
    /// By index, from one: every term and digest seen there. Mostly one.
    appended: Vec<Vec<(Term, u64)>>,
    /// By index, from one.
    committed: Vec<Committed>,
    /// Index of the first state of a restored cluster.
    first: Index,
}

impl Replicas {
    /// Notes that the cluster begins with a checkpoint at `first`. Entries below it belong to no history.
    pub fn begin_at(&mut self, first: Index) {
        let nothing = Committed {
            term: Term(0),
            digest: 0,
            known_in: Term(0),
        };
        self.committed.resize(place(first), nothing);
        self.first = first;
    }

    /// Takes a leader of a term; `holds` tells which term its log has at an index.
    ///
    /// # Errors
    /// The term has two leaders, or the leader lacks a committed entry.
    pub fn leads(
        &mut self,
        life: Life,
        term: Term,
        holds: impl Fn(Index) -> Option<Term>,
    ) -> Verdict {
        self.leads_after(Index(0), life, term, holds)
    }

    /// The same for a member whose log begins after `base`. Everything below is in a checkpoint; its digest is compared
    /// when the member shows its committed state.
    ///
    /// # Errors
    /// As [`Self::leads`].
    pub fn leads_after(
        &mut self,
        base: Index,
        life: Life,
        term: Term,
        holds: impl Fn(Index) -> Option<Term>,
    ) -> Verdict {
        let first = *self.leaders.entry(term).or_insert(life);
        if first != life {
            return Err(broken(
                Promise::OneLeader,
                format_args!("{life:?} leads term {term}, which {first:?} led"),
            ));
        }
        // Only the last entry known to be committed in an earlier term matters, because terms never fall along the log.
        let before = self
            .committed
            .iter()
            .enumerate()
            .rev()
            .find(|(_, committed)| committed.known_in < term);
        let Some((at, committed)) = before else {
            return Ok(());
        };
        let index = Index(at as u64 + 1);
        let held = holds(index);
        if index < base || held == Some(committed.term) {
            return Ok(());
        }
        Err(broken(
            Promise::LeaderCompleteness,
            format_args!(
                "{life:?} leads term {term} and holds term {held:?} at index {index}, where term {} was \
                 committed",
                committed.term
            ),
        ))
    }

    /// Takes a leader's commit index, when it has moved by counting.
    ///
    /// # Errors
    /// That entry has another term: a later leader may lack it, though a majority has it.
    pub fn counts(
        &self,
        life: Life,
        term: Term,
        index: Index,
        written_in: Option<Term>,
    ) -> Verdict {
        if written_in == Some(term) {
            return Ok(());
        }
        Err(broken(
            Promise::OwnTermCounted,
            format_args!(
                "{life:?} leads term {term} and commits up to index {index}, written in term {written_in:?}"
            ),
        ))
    }

    /// Returns the number of terms that had a leader.
    #[must_use]
    pub fn leaders_count(&self) -> u64 {
        self.leaders.len() as u64
    }

    /// Takes an entry of a member's log, committed or not.
    ///
    /// # Errors
    /// Another member's log differs up to an entry of the same index and term.
    pub fn holds(&mut self, member: usize, held: LoggedEntry) -> Verdict {
        let at = place(held.index);
        if self.appended.len() <= at {
            self.appended.resize(at + 1, Vec::new());
        }
        let seen = &mut self.appended[at];
        match seen.iter().find(|(term, _)| *term == held.term) {
            None => seen.push((held.term, held.digest)),
            Some((_, digest)) if *digest == held.digest => {}
            Some((_, digest)) => {
                return Err(broken(
                    Promise::LogMatching,
                    format_args!(
                        "member {member} holds index {} of term {} with digest {:x}, another one with {digest:x}",
                        held.index, held.term, held.digest
                    ),
                ));
            }
        }
        Ok(())
    }

    /// Takes an entry that a member of term `known_in` knows to be committed. Committed entries come without gaps, up
    /// to one that was seen before.
    ///
    /// # Errors
    /// Another entry was committed there.
    pub fn commits(&mut self, member: usize, held: LoggedEntry, known_in: Term) -> Verdict {
        let at = place(held.index);
        match self.committed.get(at) {
            _ if held.index < self.first => Ok(()),
            Some(committed) if committed.digest == held.digest && committed.term == held.term => {
                Ok(())
            }
            Some(committed) => Err(broken(
                Promise::OneHistory,
                format_args!(
                    "member {member} commits index {} of term {} with digest {:x}; committed there is term \
                     {} with {:x}",
                    held.index, held.term, held.digest, committed.term, committed.digest
                ),
            )),
            None => {
                assert_eq!(
                    at,
                    self.committed.len(),
                    "committed entries are reported in order"
                );
                self.committed.push(Committed {
                    term: held.term,
                    digest: held.digest,
                    known_in,
                });
                Ok(())
            }
        }
    }

    /// Returns the last index that any member was seen to know committed.
    #[must_use]
    pub fn committed_index(&self) -> Index {
        Index(self.committed.len() as u64)
    }

    /// Takes the start of a member that is a majority by itself, with a log that ends at `last_index`.
    ///
    /// # Errors
    /// A committed entry is missing.
    pub fn lone_restart(&self, member: usize, last_index: Index) -> Verdict {
        let committed = self.committed_index();
        if last_index < committed {
            return Err(broken(
                Promise::NothingLost,
                format_args!(
                    "member {member} restarts with a log that ends at {last_index}; {committed} was committed"
                ),
            ));
        }
        Ok(())
    }
}

fn place(index: Index) -> usize {
    usize::try_from(index.0 - 1).expect("an index fits in an address")
}
