//! Life of a member: start, death, and its own decision to end.

use std::time::Duration;

use kontiki_engine::base::limits::JOIN_PAUSE;
use kontiki_engine::raft::majority_size;
use kontiki_engine::shard::event::EndReason;

use super::{Member, Process, Started, member_id};
use crate::checker::{Promise, Verdict, broken};
use crate::cluster::{Cluster, Next};
use crate::disk::Tear;
use crate::trace::{StartFailure, What};

/// Time to notice a closed connection, or to make one.
const CONNECT_TIME: Duration = Duration::from_millis(1);

impl Cluster {
    pub(crate) fn start(&mut self, number: usize) -> Verdict {
        let member = &self.members[number];
        if member.process.is_some() || member.retired || member.is_off {
            return Ok(());
        }
        if member.must_join() && !self.is_listed(number) {
            self.plan_in(JOIN_PAUSE, Next::Start(number));
            return Ok(());
        }
        // The previous release refuses the directory.
        if member.setup.level < member.disk.level {
            self.upgrade(number);
        }
        let seed = self.dice.number();
        let member = &self.members[number];
        let damaged = member.disk.is_damaged() || member.known.rebuild.is_some();
        let interrupted = damaged && self.dice.below(3) == 0;
        let planted = self.options.planted;
        match self.members[number].start(self.now, seed, planted, interrupted) {
            Ok(_) if self.members[number].is_misplaced() => Err(broken(
                Promise::OwnDirectory,
                format_args!("member {number} starts on another member's directory"),
            )),
            Ok(Started { misread: true, .. }) => Err(broken(
                Promise::DamageNoticed,
                format_args!("member {number} starts on a damaged checkpoint"),
            )),
            // The member knows of the loss and does not count itself whole.
            Ok(Started { lost: true, .. }) if self.members[number].known.rebuild.is_none() => {
                Err(broken(
                    Promise::DamageNoticed,
                    format_args!(
                        "member {number} starts without files of its log as if it had them"
                    ),
                ))
            }
            Ok(Started {
                torn,
                cut,
                unusable,
                lost,
                ..
            }) => {
                if lost {
                    self.statistics.lost_logs += 1;
                }
                if (cut || unusable > 0) && !damaged {
                    return Err(broken(
                        Promise::DamageNoticed,
                        format_args!("member {number} finds damage where there is none"),
                    ));
                }
                if cut {
                    self.statistics.damage_found += 1;
                    let process = self.members[number].process.as_ref();
                    let log = process.map(|process| process.shard.raft().last_index());
                    let last_index = log.map_or(0, |index| index.0);
                    self.line(number, What::Rebuilds { last_index });
                }
                if unusable > 0 {
                    self.statistics.bad_checkpoints += unusable as u64;
                    self.line(number, What::CheckpointsUnusable(unusable));
                }
                if let Some((segment, offset)) = torn {
                    self.statistics.torn_tails += 1;
                    self.line(number, What::TornTail { segment, offset });
                }
                self.started(number)
            }
            Err((failure @ (StartFailure::ReadError | StartFailure::CutInterrupted), _)) => {
                self.line(number, What::StartFailed(failure));
                let after = self.dice.around(self.conditions.down_max);
                self.plan_in(after, Next::Start(number));
                Ok(())
            }
            Err((failure, words)) => {
                self.line(number, What::StartFailed(failure));
                if self.members[number].is_misplaced() {
                    self.statistics.foreign_directories += 1;
                    let after = self.dice.around(self.conditions.down_max);
                    self.plan_in(after, Next::Unwipe(number));
                    return Ok(());
                }
                if !damaged {
                    return Err(broken(
                        Promise::DamageNoticed,
                        format_args!(
                            "member {number} does not start on a disk without damage: {words}"
                        ),
                    ));
                }
                // No other member can repair it: an operator restores the directory.
                self.statistics.damage_found += 1;
                let disk = &mut self.members[number].disk;
                if disk.has_lost() {
                    self.statistics.lost_logs += 1;
                }
                disk.undo_damage();
                self.line(number, What::Restored);
                let after = self.dice.around(self.conditions.down_max);
                self.plan_in(after, Next::Start(number));
                Ok(())
            }
        }
    }

    /// Returns whether a running member lists this one for joining.
    fn is_listed(&self, number: usize) -> bool {
        let running = self
            .members
            .iter()
            .filter_map(|member| member.process.as_ref());
        running
            .flat_map(|process| {
                [
                    &process.admission.members,
                    &process.admission.uncommitted_members,
                ]
            })
            .flatten()
            .any(|listed| listed.id == member_id(number))
    }

    fn started(&mut self, number: usize) -> Verdict {
        self.statistics.starts += 1;
        // The disk's remaining faults keep the new process from sealing its log, too.
        self.disturb(number);
        let member = &self.members[number];
        let life = member.life;
        let Process { shard, flags, .. } = member.process.as_ref().expect("just started");
        let last_index = shard.keyspace().applied_index();
        let commit = shard.keyspace().committed_index().0;
        self.line(
            number,
            What::Started {
                life,
                last_index: last_index.0,
                commit,
                election_timeout: flags.election_timeout,
                pre_vote: flags.pre_vote,
            },
        );
        if self.members.len() == 1 {
            self.replicas.lone_restart(number, last_index)?;
        }
        self.recall(number)?;
        self.observe(number)?;
        self.plan_more(number);
        for peer in self.peers(number) {
            self.plan_in(CONNECT_TIME, Next::Disconnected(peer, number));
        }
        Ok(())
    }

    pub(crate) fn crash(&mut self, number: usize, power: Option<Tear>) {
        if self.members[number].process.is_some() {
            self.statistics.crashes += 1;
            self.statistics.unknown += self
                .asked
                .extract_if(.., |_, asked| asked.member == number)
                .count() as u64;
            self.operator_forgets(number);
            self.siblings.refuse_open(number);
            let after = self.dice.around(self.conditions.down_max);
            self.plan_in(after, Next::Start(number));
            // The kernel of a running machine closes the connections of its dead processes.
            if power.is_none() {
                for peer in self.peers(number) {
                    self.plan_in(CONNECT_TIME, Next::Disconnected(peer, number));
                }
            }
        }
        self.line(number, power.map_or(What::Killed, What::PowerCut));
        self.members[number].die(power, &mut self.dice, self.now);
    }

    /// Returns whether a member has its own directory back, and most peers know only the emptied directory.
    fn is_mistaken(&self, number: usize) -> bool {
        let (member, id) = (&self.members[number], member_id(number));
        let is_mistaken = |peer: &&Member| {
            let admits = |process: &Process| {
                process
                    .admission
                    .peer_incarnations
                    .admit(id, member.incarnation(), false)
            };
            let stored = peer.known.incarnations.get(&id);
            stored.is_some_and(|stored| *stored != member.incarnation())
                || !peer.process.as_ref().is_none_or(admits)
        };
        let others = member.voters().iter().filter(|voter| **voter != id).count();
        let mistaken = self.members.iter().filter(is_mistaken).count();
        !member.is_displaced() && mistaken >= majority_size(others)
    }

    /// Handles a member's decision that it must not go on.
    pub(crate) fn ended(&mut self, number: usize, reason: EndReason) -> Verdict {
        let is_mistaken = self.is_mistaken(number);
        let (words, expected) = match reason {
            EndReason::Removed => ("removed", self.group.is_removed(member_id(number))),
            EndReason::OtherDirectory => {
                let member = &self.members[number];
                let unsettled = (member.adopted || is_mistaken) && !member.log_names_own();
                ("other directory", member.is_wiped() || unsettled)
            }
            EndReason::Diverged { outcome, .. } => ("diverged", self.expects_divergence(outcome)),
            EndReason::RebuildFailed { .. } | EndReason::CorruptValue { .. } => ("corrupt", false),
            EndReason::CheckpointUnreadable { .. } => (
                "checkpoint unreadable",
                self.members[number].disk.is_damaged(),
            ),
        };
        self.line(number, What::Ended(words));
        if !expected {
            return Err(broken(
                Promise::OneHistory,
                format_args!("member {number} gives up: {reason}"),
            ));
        }
        if reason == EndReason::Removed {
            self.statistics.removals += 1;
            self.retire(number);
        } else if let EndReason::Diverged { outcome, .. } = reason {
            self.restart_diverged(number, outcome);
        } else if let EndReason::CheckpointUnreadable { .. } = reason {
            self.crash(number, None);
        } else {
            self.unwipe(number);
            // The cluster may not have committed this directory everywhere yet.
            let adopted = self.members[number].adopted;
            if adopted || is_mistaken || self.members[number].is_displaced() {
                self.crash(number, None);
            }
        }
        Ok(())
    }

    /// Stops a member for good.
    pub(crate) fn retire(&mut self, number: usize) {
        self.crash(number, None);
        let member = &mut self.members[number];
        member.unwipe();
        member.retired = true;
        self.line(number, What::Retired);
    }

    /// Returns the other members that run or will run again.
    pub(crate) fn peers(&self, number: usize) -> Vec<usize> {
        let there = |&peer: &usize| peer != number && !self.members[peer].retired;
        (0..self.members.len()).filter(there).collect()
    }

    /// Returns the members that run or will run again.
    pub(crate) fn present(&self) -> Vec<usize> {
        let there = |&number: &usize| !self.members[number].retired;
        (0..self.members.len()).filter(there).collect()
    }
}

#[cfg(test)]
mod tests {
    use kontiki_engine::base::planted::Planted;
    use kontiki_engine::base::{Incarnation, Index};

    use super::*;
    use crate::Options;
    use crate::disk::Damage;
    use crate::operator::runbooks::Runbook;

    /// Goal: a member that starts on a slow disk counts as disturbed until that ends, because its last writes have no seal yet.
    #[test]
    fn a_start_ends_no_disturbance() {
        let mut cluster = Cluster::new(Options::of_seed(1), kontiki_engine::base::ShardId::ROOT);
        let slow_until = cluster.now.after(Duration::from_secs(4));
        cluster.members[0].faults.slow_until = slow_until;
        cluster.start(0).expect("an empty disk");
        let member = &cluster.members[0];
        assert!(member.process.is_some());
        assert_eq!(member.undisturbed_since, member.clock.read(slow_until));
    }

    /// Goal: damage that an own checkpoint covers is remembered after a start, because a later start may find it.
    #[test]
    fn covered_damage_is_remembered() {
        let mut cluster = Cluster::scripted(1);
        cluster.plan_in(Duration::ZERO, Next::Burst);
        // A checkpoint may end with its segment, and a damaged page may lie behind the checkpoint.
        let is_remembered = (1..=20).any(|count| {
            cluster.run_until(|cluster| cluster.statistics.checkpoints >= count);
            let before = cluster.members[0].clock.read(cluster.now);
            cluster.run_for(Duration::from_millis(200));
            let (now, dice) = (cluster.now, &mut cluster.dice);
            let mut copy = Member::new(0, 1, &cluster.conditions, dice, now);
            copy.disk = cluster.members[0].disk.clone();
            copy.disk.spoil(Damage::Flip, before, dice)
                && copy.start(now, 1, Planted::NOTHING, false).is_ok()
                && copy.disk.is_damaged()
        });
        assert!(is_remembered);
    }

    /// Goal: a member on its own directory may exit only if most peers have met an emptied directory instead. It is restarted.
    #[test]
    fn rejected_by_mistaken_peers() {
        for (peers, may_exit) in [(1, false), (2, true)] {
            let mut cluster = Cluster::scripted(3);
            for peer in &mut cluster.members[1..=peers] {
                peer.known
                    .incarnations
                    .insert(member_id(0), Incarnation(99));
            }
            cluster.start(0).expect("an empty disk");
            let verdict = cluster.ended(0, EndReason::OtherDirectory);
            assert_eq!(verdict.is_ok(), may_exit, "{verdict:?}");
            assert_eq!(cluster.statistics.crashes, u64::from(may_exit));
        }
    }

    /// Goal: a restored member without its checkpoint never begins as an empty one, with or without a record. It stops if
    /// it is alone, and waits to be rebuilt otherwise.
    #[test]
    fn restored_without_its_checkpoint() {
        for (founders, was_started) in [(1, false), (1, true), (3, false), (3, true)] {
            let mut cluster =
                Cluster::new(Options::of_seed(1), kontiki_engine::base::ShardId::ROOT);
            cluster.conditions.runbook = Some(Runbook::Restore);
            let (now, dice) = (cluster.now, &mut cluster.dice);
            let mut member = Member::new(0, founders, &cluster.conditions, dice, now);
            let start = |member: &mut Member| member.start(now, 1, Planted::NOTHING, false);
            if was_started {
                start(&mut member).expect("a whole directory");
                member.die(None, dice, now);
                // The record alone has to tell.
                member.known.just_cut = false;
            }
            member.disk.remove_checkpoints_before(Index(u64::MAX));
            assert_eq!(start(&mut member).is_ok(), founders > 1);
            let through = member.known.rebuild.map(|rebuild| rebuild.through);
            assert_eq!(through, (founders > 1).then_some(Index(2)));
        }
    }
}
