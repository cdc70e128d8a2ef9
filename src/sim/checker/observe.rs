//! Observation of a member after each event: its term as leader, its log, its committed state.

use kontiki_engine::base::Index;
use kontiki_engine::keyspace::read::events::{Event, EventReader};
use kontiki_engine::keyspace::revision::Revision;
use kontiki_engine::keyspace::steps::Steps;
use kontiki_engine::raft::Role;
use kontiki_engine::shard::event::Member;

use super::replicas::{Life, LoggedEntry};
use super::{Promise, Verdict, broken};
use crate::cluster::Cluster;
use crate::member::{Process, Watched};
use crate::trace::What;

/// Steps for the checkers' reading of the history: unlimited.
const CHECKER_STEPS: usize = 1 << 30;

impl Cluster {
    /// Shows the checkers the changes at a member.
    pub(crate) fn observe(&mut self, number: usize) -> Verdict {
        self.look_for_cuts(number);
        let member = &self.members[number];
        let Some(process) = &member.process else {
            return Ok(());
        };
        let Process { shard, watched, .. } = process;
        let keyspace = shard.keyspace();
        let log = shard.log();
        let waits = process.waiting_for_room.is_some() && log.has_work() && !log.in_flight();
        let may_write = !shard.is_fenced() && !shard.awaits_stored_level();
        if waits && !log.is_sealed() && may_write && !member.known.just_cut {
            return Err(broken(
                Promise::DamageNoticed,
                format_args!(
                    "member {number} waits for a segment, and its last commit has no seal"
                ),
            ));
        }
        let raft = shard.raft();
        let mut seen: Watched = *watched;
        let leads = raft.role() == Role::Leader;
        let mut leader_term = None;
        if leads && !seen.leads {
            seen.leads_since = self.now;
            let life = Life {
                member: number,
                life: member.life,
            };
            let (log, base) = (raft.log(), raft.log().base().index);
            self.replicas
                .leads_after(base, life, raft.term(), |index| log.term_at(index))?;
            leader_term = Some(What::Leads {
                term: raft.term().0,
            });
        } else if !leads && seen.leads {
            leader_term = Some(What::Follows {
                term: raft.term().0,
            });
        }
        let agreed = raft.commit();
        if leads && seen.leads && agreed > seen.agreed {
            let written_in = raft.log().term_at(agreed);
            let life = Life {
                member: number,
                life: member.life,
            };
            self.replicas
                .counts(life, raft.term(), agreed, written_in)?;
        }
        let differences = keyspace.tally().differences;
        if leads && seen.leads {
            self.statistics.differences += differences - seen.differences;
        }
        seen.differences = differences;
        // An install begins a new tally.
        let packed = keyspace.tally().packed;
        self.statistics.packed +=
            packed.saturating_sub(std::mem::replace(&mut seen.packed, packed));
        seen.uncommitted_bytes = raft.uncommitted_bytes();
        seen.agreed = agreed;
        seen.leads = leads;
        let committed = keyspace.committed_index();
        let applied = keyspace.applied_index();
        if raft.commit() > applied {
            self.history.applying = self.history.applying.max(keyspace.head_revision() + 1);
        }
        if leads {
            self.history.at_leaders = self.history.at_leaders.max(keyspace.committed_revision());
        }
        let mut truncated = None;
        let kept = keyspace.digest(seen.applied).map(|digest| digest.0);
        if seen.applied > Index(0) && (applied < seen.applied || kept != Some(seen.applied_digest))
        {
            // A tail was cut. No committed entry was in it.
            truncated = Some(What::Truncated { index: applied.0 });
            seen.applied = seen.applied.min(seen.committed);
        }
        if seen.applied == Index(0) {
            // A new life: the committed entries were checked in an earlier life, or on another member.
            let known = self.replicas.committed_index();
            seen.applied = Index(committed.min(known).0.saturating_sub(1));
            seen.committed = seen.applied;
        }
        while seen.applied < applied {
            seen.applied = seen.applied.next();
            if let Some(held) = held(shard, seen.applied) {
                self.replicas.holds(number, held)?;
                seen.applied_digest = held.digest;
            }
        }
        let moved = committed > seen.committed;
        while seen.committed < committed {
            seen.committed = seen.committed.next();
            if let Some(held) = held(shard, seen.committed) {
                self.replicas.commits(number, held, raft.term())?;
            }
        }
        let changed_at = shard.cluster().changed_at();
        if changed_at != seen.changed_at {
            seen.changed_at = changed_at;
            let list = shard.cluster().members();
            let before = voters(self.group.newest());
            self.group.shows(number, changed_at, list)?;
            match (before, voters(self.group.newest())) {
                (1, 2) => self.statistics.grown += 1,
                (2, 1) => self.statistics.shrunk += 1,
                _ => {}
            }
            let committed = shard.cluster().memberships().into_iter().next();
            for (id, incarnation) in committed.into_iter().flat_map(|(_, of)| of.incarnations) {
                let first = *self.agreed.entry(id).or_insert_with(|| {
                    self.pledges.agreed((id, incarnation));
                    incarnation
                });
                if first != incarnation {
                    return Err(broken(
                        Promise::OneHistory,
                        format_args!(
                            "the group agrees on {incarnation:?} for {id:?}, and has on {first:?}"
                        ),
                    ));
                }
            }
        }
        let mut events = Vec::new();
        let shown = self.history.model().revision();
        if keyspace.committed_revision() > shown {
            let from = Revision {
                main: shown + 1,
                sub: 0,
            };
            let mut reader = EventReader::new(&self.everything, false, from, usize::MAX);
            let page = reader.run(keyspace, &mut Steps::new(CHECKER_STEPS));
            let page = page.filter(|page| page.next > from);
            events = page
                .expect("clients compact only what was shown to them")
                .events;
        }
        if !events.is_empty() {
            // A follower knows only the mean size of the entries in a message.
            if leads && raft.log().term_at(watched.committed.next()) == Some(raft.term()) {
                check_counted_size(number, watched, committed, &events)?;
            }
            self.leases.committed(self.now, &events);
            self.history.committed(&events)?;
        }
        let commits = moved.then(|| What::Commits {
            index: committed.0,
            digest: keyspace.digest(committed).map_or(0, |digest| digest.0),
        });
        if truncated.is_some() {
            self.statistics.truncations += 1;
        }
        if matches!(leader_term, Some(What::Follows { .. })) {
            self.note_end_of_leading(number);
        }
        for what in [leader_term, truncated, commits].into_iter().flatten() {
            self.line(number, what);
        }
        if matches!(leader_term, Some(What::Leads { .. })) {
            self.strike_new_leader();
        }
        if let Some(process) = &mut self.members[number].process {
            process.watched = seen;
        }
        Ok(())
    }
}

/// Checks that newly committed entries had counted against the limit of uncommitted bytes with their whole values.
fn check_counted_size(
    number: usize,
    before: &Watched,
    committed: Index,
    events: &[Event],
) -> Verdict {
    let were_all_counted = before.agreed == before.committed && committed <= before.applied;
    let bytes: u64 = events.iter().map(|event| event.kv.value.len() as u64).sum();
    if were_all_counted && bytes > before.uncommitted_bytes {
        return Err(broken(
            Promise::WithinLimit,
            format_args!(
                "member {number} commits {bytes} bytes of values, and has counted {} uncommitted bytes",
                before.uncommitted_bytes
            ),
        ));
    }
    Ok(())
}

fn voters(members: &[Member]) -> usize {
    members.iter().filter(|member| !member.is_learner).count()
}

fn held(shard: &kontiki_engine::shard::Shard, index: Index) -> Option<LoggedEntry> {
    Some(LoggedEntry {
        index,
        term: shard.raft().log().term_at(index)?,
        digest: shard.keyspace().digest(index)?.0,
    })
}
